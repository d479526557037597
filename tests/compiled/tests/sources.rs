//! Any source file can be interpreted without compiling it: the library's protocols, the examples, and the programs in
//! `testdata/programs`, which were written from the documentation alone.

use anabranch_campaigns::mutants::{Scaled, justified};
use anabranch_core::id::Id;
use anabranch_core::value::Value;
use anabranch_lang::ir::Protocol;
use anabranch_verifier::equivalence::comparison::{Judgement, Options, USUAL, of_sources};
use anabranch_verifier::eval::Items;
use anabranch_verifier::workload::{Call, response_part};
use std::path::{Path, PathBuf};

fn files(directory: &Path, out: &mut Vec<PathBuf>) {
    let mut entries: Vec<PathBuf> =
        std::fs::read_dir(directory).expect("a folder").map(|e| e.expect("an entry").path()).collect();
    entries.sort();
    for path in entries {
        match path.is_dir() {
            // Skip the protocols that belong to tests.
            true if path.ends_with("tests") => {}
            true => files(&path, out),
            false if path.extension().is_some_and(|e| e == "rs") => out.push(path),
            false => {}
        }
    }
}

/// All protocols in the Rust files of those directories, each with its file's Rust items.
fn protocols() -> Vec<(Protocol, Items)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut all = Vec::new();
    ["../verifier/testdata/programs", "../protocols", "../benches/paper/src/micro", "../examples"]
        .iter()
        .for_each(|f| files(&root.join(f), &mut all));
    let mut out = Vec::new();
    for path in all {
        let text = std::fs::read_to_string(&path).expect("a file");
        let found = anabranch_lang::parse_file(&text).into_iter().filter_map(|f| f.outcome.protocol);
        out.extend(found.map(|protocol| (protocol, Items::of_file(&text))));
    }
    out
}

/// Compares each protocol with itself: there is no difference, requests get responses, and most rules fire.
#[test]
fn every_protocol_runs_from_its_source() {
    let all = protocols();
    assert!(all.len() >= 24, "{} protocols", all.len());
    let (mut wrong, mut silent) = (Vec::new(), Vec::new());
    // Scaled protocols are compared with their originals below, and by `tests/against.rs`.
    let is_original = |p: &Protocol| {
        p.name != "objects_scaled" && !p.is_sharded() && p.roles.iter().all(|r| r.part_of.is_none())
    };
    for (protocol, items) in all.into_iter().filter(|(p, _)| is_original(p)) {
        let began = std::time::Instant::now();
        let budget = if protocol.rules.len() > 50 { 60_000 } else { 20_000 };
        let options = Options { budget, ..Options::default() };
        let checked = of_sources(&protocol, &protocol, &items, &options);
        let seconds = began.elapsed().as_secs_f64();
        match checked {
            Ok(checked) => {
                println!("{} ({} rules, {seconds:.1} s): {checked}", protocol.name, protocol.rules.len());
                match checked.judgement() {
                    Judgement::Matched => {}
                    Judgement::Different => wrong.push(protocol.name),
                    Judgement::Vacuous | Judgement::Incomplete => silent.push(protocol.name),
                }
            }
            Err(what) => wrong.push(format!("{}: {what}", protocol.name)),
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
    // With this small budget, protocols that first elect a leader or wait for a configuration may not respond.
    assert!(silent.len() <= 3, "{silent:?}");
}

/// A sample of the `mutants` command: mutants of small protocols, most of which clients can observe.
#[test]
fn injected_bugs_are_found() {
    let all = Scaled::checked_in();
    let argued = justified();
    let small = Scaled::order(&all).into_iter().map(|(scaled, rule)| (&all[scaled], rule));
    let small = small.filter(|(scaled, _)| scaled.derived.rules.len() < 25);
    let (mut found, mut missed) = (0, Vec::new());
    for (scaled, mutant) in small.filter_map(|(scaled, rule)| Some((scaled, scaled.mutant(rule)?))).take(6) {
        let options = Options { budget: 60_000, ..Options::default() };
        let checked = scaled.compare(&mutant.protocol, &options).expect("a comparison");
        match checked.judgement() {
            Judgement::Different => found += 1,
            _ if argued.contains_key(&mutant.what) => {}
            _ => missed.push(mutant.what),
        }
    }
    assert!(found > missed.len(), "{found} found, but not {missed:?}");
}

/// The bug needs a write while one leader and one replica are paused, and then a read that only those two receive.
#[test]
fn a_stale_read_is_found_in_turns() {
    let all = Scaled::checked_in();
    let scaled = all.iter().find(|scaled| scaled.derived.name == "multi_paxos_scaled").expect("checked in");
    let text = anabranch_lang::print::print(&scaled.derived);
    let wrong = text
        .replace("confirm_read_index(b, n, r, batch), promised(b);", "confirm_read_index(b, n, r, batch);");
    assert_ne!(wrong, text);
    let wrong = anabranch_lang::parse_str(&wrong).protocol.expect("a protocol");
    let checked =
        scaled.compare(&wrong, &Options { budget: USUAL, ..Options::default() }).expect("a comparison");
    assert!(
        checked
            .different
            .as_ref()
            .is_some_and(|found| found.client_view.contains("answers:           asked(")),
        "{checked}"
    );
}

/// The bug needs two requests for one order, and a crash while the response to the second is in flight.
#[test]
fn a_repair_that_is_missing_is_found() {
    let text = "protocol p; role shop; role depot; role bank;
        request place(order: u64) -> () at shop;
        request cancel(order: u64) -> (done: bool) at shop;
        request look(order: u64) -> (there: bool) at bank;
        use module deliver(shop, depot, (order: u64, stop: bool), tell, told) as work;
        use module deliver(depot, shop, (order: u64), report, reported) as news;
        use module deliver(shop, bank, (order: u64), bill, billed) as money;
        at shop {
            durable table placed(order: u64);
            durable table ended(order: u64);
            table waiting(order: u64, req: Req);
            event tell(to: depot, order: u64, stop: bool);
            event bill(to: bank, order: u64);
            on place(req, o) { placed(o) <=; tell(d, o, false) <= depot(d); bill(b, o) <= bank(b); reply place(req) <~; }
            on cancel(req, o), placed(o) { waiting(o, req) <=; tell(d, o, true) <= depot(d); }
            reply cancel(req, false) <~ cancel(req, o), !placed(o);
            ended(o) <= reported(_, o);
            reply cancel(req, true) <~ new (waiting(o, req), ended(o));
        }
        at depot {
            durable table stopped(order: u64, by: shop);
            event report(to: shop, order: u64);
            stopped(o, s) <= told(s, o, true);
            report(s, o) <= new stopped(o, s);
        }
        at bank {
            durable table due(order: u64);
            due(o) <= billed(_, o);
            reply look(req, true) <~ look(req, o), due(o);
            reply look(req, false) <~ look(req, o), !due(o);
        }";
    let base = anabranch_lang::parse_str(text).protocol.expect("a protocol");
    let text = anabranch_lang::print::print(&base);
    let wrong: Vec<&str> = text.lines().filter(|line| !line.contains("<~ news_again")).collect();
    assert_eq!(wrong.len() + 1, text.lines().count());
    let wrong = anabranch_lang::parse_str(&wrong.join("\n")).protocol.expect("a protocol");
    let checked = of_sources(&base, &wrong, &Items::default(), &Options::default()).expect("it runs");
    assert_eq!(checked.judgement(), Judgement::Different, "{checked}");
}

/// An id belongs to the partition of the request that generated it, so a request list must be tried with other `Req`s.
#[test]
fn ids_are_tried_at_both_partitions() {
    let text = "protocol p; role issuer, partitioned; role gate, partitioned;
        request login() -> (token: Id) at issuer routed by req;
        request logout(token: Id) -> () at issuer routed by token;
        request check(token: Id) -> (valid: bool) at gate routed by token;
        message revoke(token: Id, req: Req, from: issuer) to gate routed by token;
        message heard(token: Id, req: Req) to issuer routed by token;
        at issuer {
            reply login(req, unique()) <~ login(req);
            revoke(t, req, me) @ gate.at(0) <~ logout(req, t);
            reply logout(req) <~ heard(_, req);
        }
        at gate {
            table dead(token: Id);
            on revoke(t, req, from) { dead(t) <=; heard(t, req) @ from <~; }
            reply check(req, false) <~ check(req, t), dead(t);
            reply check(req, true) <~ check(req, t), !dead(t);
        }";
    let parse = |text: &str| anabranch_lang::parse_str(text).protocol.expect("a protocol");
    let call = |request: &str, args| Call { request: request.into(), at: 0, args };
    let token = || vec![response_part(0, &[], Value::Id(Id { route: 0, node: 0, serial: 0 }))];
    let asks = vec![call("login", Vec::new()), call("logout", token()), call("check", token())];
    for partition in 0..2 {
        let wrong =
            parse(&text.replace("to gate routed by token", &format!("to gate routed to {partition}")));
        let options = Options { asks: asks.clone(), ..Options::default() };
        let checked = of_sources(&parse(text), &wrong, &Items::default(), &options).expect("it runs");
        assert_eq!(checked.judgement(), Judgement::Different, "{partition}: {checked}");
    }
}

const IMPATIENT: &str = "protocol p; role s; request put() -> (n: u64) at s; message done(req: Req) to s;
    at s {
        table open(req: Req);
        timer late(req: Req) after 1s while open(req);
        on put(req) { open(req) <=; done(req) @ me <~; }
        on done(req), open(req) { reply put(req, 1) <~; open(req) <-; }
        on late(req), !done(req) { reply put(req, 2) <~; open(req) <-; }
    }";

#[test]
fn a_timer_overtakes_a_message_in_a_named_list() {
    let parse = |text: &str| anabranch_lang::parse_str(text).protocol.expect("a protocol");
    let options =
        Options { asks: vec![Call { request: "put".into(), at: 0, args: Vec::new() }], ..Options::default() };
    let wrong = parse(&IMPATIENT.replace("req, 2", "req, 3"));
    let checked = of_sources(&parse(IMPATIENT), &wrong, &Items::default(), &options).expect("it runs");
    assert_eq!(checked.judgement(), Judgement::Different, "{checked}");
}

#[test]
fn untested_concurrent_pairs_are_reported() {
    let protocol = anabranch_lang::parse_str(IMPATIENT).protocol.expect("a protocol");
    for scripts in [Some(1), None] {
        let options = Options { scripts, budget: 5_000, ..Options::default() };
        let message =
            of_sources(&protocol, &protocol, &Items::default(), &options).expect("it runs").to_string();
        assert_eq!(
            message.contains("never sent concurrently by two clients: put with put"),
            scripts.is_some(),
            "{message}"
        );
    }
}

/// Each protocol matches itself, and differs from itself with one change.
#[test]
fn repeats_timers_and_pauses_tell_protocols_apart() {
    let counter = "request add() -> (n: u64) at s, resend;
        at s {
            durable var total(n: u64) = 0;
            durable table done(req: Req => n: u64);
            on add(req), !old done(req, _), total(n) { done(req, n) <=; total(n + 1) <+; }
            reply add(req, n) <~ add(req), done(req, n);
        }";
    let relay = "role back; request put() -> () at s, resend; message work(req: Req, from: s) to back; message ack(req: Req) to s;
        at s {
            durable table seen(req: Req);
            seen(req) <= put(req);
            work(req, me) @ back.at(0) <~ put(req), seen(req);
            reply put(req) <~ ack(req);
        }
        at back { ack(req) @ from <~ work(req, from); }";
    let lease = "request take() -> () at s; request valid() -> (is: bool) at s;
        at s {
            table since(=> ms: u64);
            since(now_ms()) <+ take(_);
            reply take(req) <~ take(req);
            reply valid(req, since[].is_some_and(|ms| now_ms() < ms + 100)) <~ valid(req);
            var epoch(n: u64) = 0;
            timer beat every 1s;
            epoch(n + 1) <+ beat(), epoch(n);
        }";
    for (rules, (from, to), asks, repeats) in [
        (counter, ("durable table", "table"), &[][..], 1),
        (counter, ("reply", "done(req, _) <- add(req); reply"), &["add", "add"], 2),
        (relay, (", seen(req)", ", !old seen(req)"), &[], 1),
        (lease, ("100", "1000"), &["take", "valid"], 1),
        (lease, ("timer", "since(_) <- beat(); timer"), &["take", "valid"], 1),
    ] {
        let parse = |rules: &str| {
            let parsed =
                anabranch_lang::parse_str(&format!("protocol p; role s; require s.len() == 1; {rules}"));
            parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics))
        };
        let asks = asks.iter().map(|&name| Call { request: name.into(), at: 0, args: Vec::new() }).collect();
        let options = Options { asks, repeats, budget: 100_000, ..Options::default() };
        for (other, judgement) in
            [(rules, Judgement::Matched), (&rules.replace(from, to), Judgement::Different)]
        {
            let checked =
                of_sources(&parse(rules), &parse(other), &Items::default(), &options).expect("it runs");
            assert_eq!(checked.judgement(), judgement, "{to}: {checked}");
        }
    }
}

/// The comparison continues with an arbitrary value, and reports the expression.
#[test]
fn panicking_expressions_are_reported() {
    let text = "protocol p; role s; request put(a: u64) -> (b: u64) at s;
        at s { reply put(r, a.checked_sub(1).unwrap()) <~ put(r, a), if a == 0; }";
    let protocol = anabranch_lang::parse_str(text).protocol.expect("a protocol");
    let options = Options { budget: 5_000, ..Options::default() };
    let checked = of_sources(&protocol, &protocol, &Items::default(), &options).expect("it runs");
    assert!(matches!(&checked.panics[..], [text] if text.contains("checked_sub")), "{checked}");
}

/// Choosing three of 60 messages for a tick gives 36,000 macro-steps per move, all of which are stored. If `go` is too
/// large to compare, equal responses to `ping` must not count as a match.
#[test]
fn a_request_that_sets_off_many_messages_is_compared_within_bounds() {
    let parse = |jobs: usize, answer: &str| {
        let text = format!(
            "protocol p; role s; role w; require s.len() == 1 && w.len() == 1;
            request go() -> (n: u64) at s; message job(req: Req, i: u64) to w; message done(req: Req, n: u64) to s;
            request ping() -> () at s;
            at s {{ reply ping(req) <~ ping(req); job(req, i) @ w.at(0) <~ go(req), for i in 0..{jobs}u64; reply go(req, {answer}) <~ done(req, n); }}
            at w {{
                table seen(req: Req, i: u64); seen(req, i) <= job(req, i);
                view all(req => count(i)) <= seen(req, i);
                done(req, n) @ s.at(0) <~ new all(req, n), if n == {jobs};
            }}"
        );
        let parsed = anabranch_lang::parse_str(&text);
        parsed.protocol.unwrap_or_else(|| panic!("{:?}", parsed.diagnostics))
    };
    let options = Options { budget: 50_000, ..Options::default() };
    for (jobs, answer, judgement) in [
        (60, "n", Judgement::Matched),
        (60, "n + 1", Judgement::Different),
        (1000, "n + 1", Judgement::Incomplete),
    ] {
        let checked = of_sources(&parse(jobs, "n"), &parse(jobs, answer), &Items::default(), &options)
            .expect("it runs");
        assert_eq!(checked.judgement(), judgement, "{jobs}, {answer}: {checked}");
    }
}
