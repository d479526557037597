use anabranch_campaigns::pairs;
use anabranch_core::value::Value;
use anabranch_verifier::equivalence::comparison::Evidence;
use anabranch_verifier::equivalence::sample::{Runs, sampled};
use anabranch_verifier::equivalence::*;
use anabranch_verifier::model::{Scope, System};
use anabranch_verifier::workload::Call;

/// Random runs, each matched by a search, find most of the differences that the exhaustive comparison finds, and no
/// others.
#[test]
fn random_runs_are_matched_or_refuted() {
    let (mut refuted, mut wrong) = (0, 0);
    for case in pairs::all() {
        let pair = case.pair(true).expect("a pair");
        let runs = Runs { count: 30, moves: 30, ..Runs::default() };
        let compared = sampled(&pair, runs, Budget { derived: 10_000, base: 10_000 }).expect("runs");
        wrong += usize::from(!case.correct);
        refuted += usize::from(compared.verdict.refuted());
        assert!(!(case.correct && compared.verdict.refuted()), "{}: {compared}", case.name);
        if let Verdict::Counterexample(found) = &compared.verdict {
            assert!(found.moves.len() <= 8, "{}: not small: {compared}", case.name);
        }
        if case.correct {
            assert!(compared.verdict.matched(), "{}: {compared}", case.name);
        }
    }
    assert!(refuted + 1 >= wrong, "only {refuted} of {wrong} were found");
}

/// Two-phase commit is equivalent to itself, also when a node crashes.
#[test]
fn a_protocol_matches_itself() {
    let system = || System::planned(super::explore::TWO_PC, &[1, 2]).expect("a program");
    let scope = Scope { clients: vec![vec![super::explore::commit(1)]], crashes: 1, ..Scope::default() };
    let pair = Pair { base: system(), derived: system(), scope };
    let compared = exhaustive(&pair, Budget::default()).expect("worlds");
    println!("{compared}");
    assert!(compared.verdict.matched(), "{compared}");
    assert!(compared.histories.1 > 1, "a crash makes more than one complete history: {compared}");
}

/// An unfinished search is not a pass.
#[test]
fn a_stopped_search_does_not_match() {
    let system = || System::planned(super::explore::TWO_PC, &[1, 2]).expect("a program");
    let scope = Scope { clients: vec![vec![super::explore::commit(1)]], ..Scope::default() };
    let pair = Pair { base: system(), derived: system(), scope };
    for budget in [Budget { derived: 5, base: 1000 }, Budget { derived: 1000, base: 5 }] {
        let compared = exhaustive(&pair, budget).expect("worlds");
        assert!(matches!(compared.verdict, Verdict::NotMatched { .. }), "{compared}");
        assert_eq!(compared.verdict.exit_code(), 5);
    }
}

/// The original can make any choice that the rewrite makes, under some seed. Few seeds are tried, and their choices are
/// arbitrary.
#[test]
fn a_choice_is_no_difference() {
    use anabranch_core::value::Value;
    use anabranch_verifier::model::{Scope, System};
    use anabranch_verifier::workload::Call;
    let ask = || vec![Call { request: "set".into(), at: 0, args: vec![Value::Int(1)] }];
    let system = |idle: usize| {
        let roles: String = (0..idle).map(|i| format!("role idle{i}; ")).collect();
        let text = "role n; request set(k: u64) -> () at n; at n { event turn(choose(r)) <= set(r, _); reply set(r) <~ turn(r); }";
        System::planned(&format!("protocol p; {roles}{text}"), &vec![1; idle + 1]).expect("a program")
    };
    for idle in 0..6 {
        let scope = Scope { clients: vec![ask(), ask()], together: 2, ..Scope::default() };
        let compared = exhaustive(&Pair { base: system(0), derived: system(idle), scope }, Budget::default());
        let compared = compared.expect("worlds");
        assert!(compared.verdict.matched(), "{idle} idle roles: {compared}");
    }
}

/// A message lost in a crash shows if nothing resends it. A crash before the only `begin` would stall the original,
/// too.
#[test]
fn a_missing_retry_is_a_difference() {
    use anabranch_core::value::Value;
    use anabranch_verifier::model::{Scope, System};
    use anabranch_verifier::workload::Call;
    let again = "store(r) @ p <~ again(r), peer(p);";
    let text = format!(
        "protocol p; role node; role peer; request put(k: u64) -> () at node;
         message store(r: Req) to peer; message stored(r: Req) to node;
         at node {{ table open(r: Req); table ready(x: u64); timer begin every 1s; timer again(r: Req) every 1s while open(r);
         open(r) <= put(r, _); ready(1) <= begin(); store(r) @ p <~ new (open(r), ready(_)), peer(p); {again}
         on stored(r) {{ open(r) <-; reply put(r) <~; }} }}
         at peer {{ stored(r) @ n <~ store(r), node(n); }}"
    );
    let firings =
        |begin: u32, again: u32| [("begin".to_string(), begin), ("again".to_string(), again)].into();
    let scope = Scope {
        clients: vec![vec![Call { request: "put".into(), at: 0, args: vec![Value::Int(1)] }]],
        crashes: 1,
        crashing_role: Some("peer".into()),
        limits: firings(1, 0),
        limits_after_crash: firings(0, 1),
        ..Scope::default()
    };
    let compared = |derived: &str| {
        let system = |text: &str| System::planned(text, &[1, 1]).expect("a program");
        let pair = Pair { base: system(&text), derived: system(derived), scope: scope.clone() };
        exhaustive(&pair, Budget::default()).expect("worlds")
    };
    let right = compared(&text);
    assert!(right.verdict.matched(), "{right}");
    let wrong = compared(&text.replace(again, "on again(_) {}"));
    assert!(wrong.verdict.refuted(), "{wrong}");
}

/// External calls return late, with several results, and not after a crash. Their results depend on their arguments.
#[test]
fn calls_get_equal_responses_and_expose_their_arguments() {
    use anabranch_core::value::Value;
    use anabranch_verifier::model::{Scope, System};
    use anabranch_verifier::workload::Call;
    let text = "protocol p; role shop; request buy(cents: u64) -> (n: u64) at shop;
        call charge(cents: u64 => tip: u64) -> (n: u64) at shop;
        at shop { table open(r: Req, cents: u64); open(r, c) <= buy(r, c); charge(c, 1) <~ buy(_, c);
        on charge.done(c, n), open(r, c) { reply buy(r, n) <~; open(r, c) <-; }
        on charge.failed(c, _), open(r, c) { reply buy(r, 1000) <~; open(r, c) <-; } }";
    let buy = |cents: i128| Call { request: "buy".into(), at: 0, args: vec![Value::Int(cents)] };
    let compared = |crashes: u32, from: &str, to: &str| {
        assert!(text.contains(from), "{from}");
        let system = |text: &str| System::planned(text, &[1]).expect("a program");
        let scope = Scope { clients: vec![vec![buy(7), buy(7)]], crashes, ..Scope::default() };
        let pair = Pair { base: system(text), derived: system(&text.replace(from, to)), scope };
        exhaustive(&pair, Budget::default()).expect("worlds")
    };
    // Two requests, each with one of several responses, or with none after a crash.
    for (crashes, least) in [(0, 4), (1, 5)] {
        let same = compared(crashes, "", "");
        assert!(same.verdict.matched() && same.histories.1 >= least, "{same}");
    }
    for (from, to) in [
        ("charge(c, 1)", "charge(c, 2)"),
        (
            "on charge.failed(c, _), open(r, c) { reply buy(r, 1000) <~; open(r, c) <-; }",
            "on charge.failed(..) {}",
        ),
    ] {
        let wrong = compared(0, from, to);
        assert!(wrong.verdict.refuted(), "{to}: {wrong}");
    }
}

/// A response needs more timer firings than any small scope has, and the timer never stops.
#[test]
fn late_responses_are_compared_in_long_runs() {
    use comparison::Judgement;
    let text = "protocol p; role node; request get() -> (n: u64) at node, resend;
        at node { var beats(n: u64) = 0; timer beat every 50ms; beats(n + 1) <+ beat(), beats(n);
        table open(r: Req); open(r) <= get(r);
        on beat(), beats(n), if n > 9, open(r) { reply get(r, 7) <~; open(r) <-; } }";
    let compared = |from, to| against_changed(text, from, to, 100_000);
    // A later response is not a difference.
    let right = compared("n > 9", "n > 14");
    assert!(right.judgement() != Judgement::Different && right.long_runs > 0, "{right}");
    for (from, to, expected_text) in
        [("r, 7", "r, 8", "always answered:   7"), ("n > 9", "n == 9", "is never answered")]
    {
        let wrong = compared(from, to);
        assert!(
            matches!(wrong.evidence, Evidence::Sample(_)) && wrong.to_string().contains(expected_text),
            "{to}: {wrong}"
        );
    }
}

/// The difference needs six requests for one key in one order, which no random list has.
#[test]
fn lists_grow_while_they_lead_somewhere() {
    use comparison::{Judgement, Options, of_sources};
    let step = |n: u32| {
        format!(
            "request step{n}(k: u64) -> () at node;
             at node {{ table done{n}(k: u64); done{n}(k) <= step{n}(_, k), done{}(k); reply step{n}(r) <~ step{n}(r, _); }}",
            n - 1
        )
    };
    let program = |answer: u32| {
        let text = format!(
            "protocol p; role node; request open(k: u64) -> () at node; request look(k: u64) -> (n: Option<u64>) at node; {}
             at node {{ table done0(k: u64); done0(k) <= open(_, k); reply open(r) <~ open(r, _);
             reply look(r, Some({answer})) <~ look(r, k), done4(k); reply look(r, None) <~ look(r, k), !done4(k); }}",
            (1..=4).map(step).collect::<String>()
        );
        anabranch_lang::parse_str(&text).protocol.expect("a program")
    };
    let compared = |answer: u32| {
        let options = Options { budget: 200_000, ..Options::default() };
        of_sources(&program(7), &program(answer), &Default::default(), &options).expect("two programs")
    };
    let right = compared(7);
    assert!(right.judgement() == Judgement::Matched && right.longest >= 6, "{right}");
    let wrong = compared(8);
    assert!(
        !matches!(wrong.evidence, Evidence::Sample(_))
            && wrong.to_string().contains("could only answer: Some(7)"),
        "{wrong}"
    );
}

/// Compares a program with a copy in which `from` is replaced by `to`.
fn against_changed(text: &str, from: &str, to: &str, budget: usize) -> comparison::Checked {
    assert!(text.contains(from), "{from}");
    let program = |text: &str| anabranch_lang::parse_str(text).protocol.expect("a program");
    let options = comparison::Options { budget, ..Default::default() };
    comparison::of_sources(&program(text), &program(&text.replace(from, to)), &Default::default(), &options)
        .expect("two programs")
}

/// Without the guard, a `take` and its timeout in the same tick are both recorded.
#[test]
fn a_timer_meets_the_request_of_a_single_client() {
    let text = "protocol p; role node; request open() -> () at node; request offer() -> () at node; request take() -> () at node;
        at node { table opened(x: u64); table offered(x: u64); table end(x: u64 => taken: bool); view runs(x) <= offered(x), !end(x, _);
        timer late(x: u64) after 2s while runs(x); opened(0) <= open(_); offered(x) <= offer(_), old opened(x);
        end(x, true) <+ take(_), old offered(x), runs(x), !late(x); end(x, false) <+ late(x);
        reply open(r) <~ open(r); reply offer(r) <~ offer(r); reply take(r) <~ take(r); }";
    let program = |text: &str| anabranch_lang::parse_str(text).protocol.expect("a program");
    let asks = ["open", "offer", "take"]
        .map(|request| Call { request: request.into(), at: 0, args: Vec::new() })
        .to_vec();
    for asks in [asks, Vec::new()] {
        let options = comparison::Options { budget: 50_000, clients: Some(1), asks, ..Default::default() };
        let (right, wrong) = (program(text), program(&text.replace(", !late(x)", "")));
        let compared = |derived| {
            comparison::of_sources(&right, derived, &Default::default(), &options).expect("two programs")
        };
        assert!(compared(&right).different.is_none() && compared(&wrong).different.is_some());
    }
}

/// No new relation gets rows after the first request, and the difference needs seven requests.
#[test]
fn a_long_list_is_cut_down_to_what_differs() {
    let text = "protocol p; role node; request add(k: String) -> () at node; request get(k: String) -> (n: u64) at node;
        at node { table all(k: String, r: Req); all(k, r) <= add(r, k); reply add(r) <~ add(r, _);
        view size(k => count(r)) <= all(k, r); reply get(r, size[k].unwrap_or(0)) <~ get(r, k); }";
    let wrong = against_changed(text, "unwrap_or(0)", "unwrap_or(0) % 6", 200_000);
    let talk = wrong.different.as_ref().map_or("", |found| &found.client_view);
    assert!(!matches!(wrong.evidence, Evidence::Sample(_)) && talk.matches(" asks ").count() == 7, "{wrong}");
}

/// The original, too, may be read before its copy has arrived.
#[test]
fn a_lost_change_differs_from_a_late_one() {
    let text = "protocol p; role front; role back; request add(k: u64) -> () at front; request has(k: u64) -> (yes: bool) at back;
        message copy(k: u64) to back; at front { copy(k) @ b <~ add(_, k), back(b); reply add(r) <~ add(r, _); }
        at back { table kept(k: u64); kept(k) <= copy(k); reply has(r, true) <~ has(r, k), kept(k); reply has(r, false) <~ has(r, k), !kept(k); }";
    let wrong = against_changed(text, "kept(k) <= copy(k)", "kept(k) <= copy(k), if k > 0", 50_000);
    assert!(
        wrong.evidence == Evidence::AtRest && wrong.to_string().contains("could only answer: true"),
        "{wrong}"
    );
}

/// `take` finds nothing until earlier requests have filled the key, so the race needs three requests.
#[test]
fn two_clients_meet_in_a_state_that_took_requests() {
    let text = "protocol p; role node; request open(k: String) -> () at node; request fill(k: String) -> () at node;
        request take(k: String) -> (got: bool) at node;
        at node { table opened(k: String); table full(k: String);
        on open(r, k) { opened(k) <+; reply open(r) <~; } reply fill(r) <~ fill(r, _); full(k) <+ fill(_, k), opened(k);
        event wins(k, choose(r)) <= take(r, k), full(k); full(k) <- wins(k, _);
        reply take(r, true) <~ wins(_, r); reply take(r, false) <~ take(r, k), !wins(k, r); }";
    let wrong = against_changed(text, "choose(r)", "r", 100_000);
    assert_eq!(wrong.judgement(), comparison::Judgement::Different, "{wrong}");
}

#[test]
fn a_timer_may_have_another_name() {
    let text = "protocol p; role node; request lock() -> (was: bool) at node;
        at node { durable table held(n: u64); timer expire after 1s while held(_); held(_) <- expire();
        held(1) <+ lock(_); reply lock(r, true) <~ lock(r), held(_); reply lock(r, false) <~ lock(r), !held(_); }";
    let same = against_changed(text, "expire", "release", 50_000);
    assert_eq!(same.judgement(), comparison::Judgement::Matched, "{same}");
    // The original also loses the row if its timer fires.
    let wrong = against_changed(text, "durable ", "", 50_000);
    assert!(wrong.to_string().contains("(`--firings`): expire=0"), "{wrong}");
}

#[test]
fn a_named_list_is_compared_at_rest_and_params_are_reported() {
    let text = "protocol p; role front; role back; param most: u64 = 20; request add(k: u64) -> () at front; request has(k: u64) -> (yes: bool) at back;
        message copy(k: u64) to back; at front { copy(k) @ b <~ add(_, k), back(b); reply add(r) <~ add(r, _); }
        at back { table kept(k: u64); kept(k) <= copy(k); reply has(r, true) <~ has(r, k), kept(k); reply has(r, false) <~ has(r, k), !kept(k); }";
    let program = |text: &str| anabranch_lang::parse_str(text).protocol.expect("a program");
    let call = |request: &str| Call { request: request.into(), at: 0, args: vec![Value::Int(0)] };
    let options = comparison::Options { asks: vec![call("add"), call("has")], ..Default::default() };
    let lossy = program(&text.replace("<= copy(k)", "<= copy(k), if k > 0"));
    let wrong =
        comparison::of_sources(&program(text), &lossy, &Default::default(), &options).expect("two programs");
    assert_eq!(wrong.evidence, Evidence::AtRest, "{wrong}");
    let wrong = against_changed(text, "<= copy(k)", "<= copy(k), if most > 1", 50_000);
    assert!(wrong.to_string().contains("reduced in both protocols: --param most=1\n"), "{wrong}");
}

#[test]
fn the_second_of_two_writes_may_overtake_the_first() {
    let text = "protocol p; role front; role back; request up(k: u64) -> () at front; request off(k: u64) -> () at front;
        request is(k: u64) -> (yes: bool) at back; message copy(k: u64, state: (u64, bool)) to back;
        at front { table version(k: u64 => n: u64); event wish(k: u64, to: bool); wish(k, true) <= up(_, k); wish(k, false) <= off(_, k);
        event last(k => max(to)) <= wish(k, to); reply up(r) <~ up(r, _); reply off(r) <~ off(r, _);
        on last(k, to), let n = version[k].unwrap_or(0) + 1, back(b) { version(k, n) <+; copy(k, (n, to)) @ b <~; } }
        at back { table kept(k: u64 => state: (u64, bool)); kept(k, max(s)) <+ copy(k, s), if Some(s) > kept[k];
        reply is(r, kept[k].is_some_and(|s| s.1)) <~ is(r, k); }";
    let wrong = against_changed(text, ", if Some(s) > kept[k]", "", 100_000);
    assert_eq!(wrong.judgement(), comparison::Judgement::Different, "{wrong}");
}

#[test]
fn a_majority_is_tried_where_it_is_not_all() {
    let text = "protocol p; role front; role back; request least() -> (n: u64) at front;
        at front { reply least(r, back.majority() as u64) <~ least(r); }";
    let wrong = against_changed(text, "back.majority()", "back.len()", 100_000);
    assert_eq!(wrong.judgement(), comparison::Judgement::Different, "{wrong}");
}

#[test]
fn long_lists_have_restarts() {
    let text = "protocol p; role node; request add(k: String) -> () at node; request many(k: String) -> (yes: bool) at node;
        at node { durable table all(k: String, r: Req); all(k, r) <= add(r, k); reply add(r) <~ add(r, _);
        view size(k => count(r)) <= all(k, r); reply many(r, size[k].unwrap_or(0) >= 4) <~ many(r, k); }";
    let wrong = against_changed(text, "durable table", "table", comparison::QUICK);
    assert!(wrong.lockstep > 0 && wrong.to_string().contains("crashes and restarts"), "{wrong}");
}

/// A single run shows only one of two permitted responses, and only the case in which `forget` took effect.
#[test]
fn nondeterminism_is_no_difference_at_rest() {
    let twice = "protocol p; role node; request ask() -> (n: u64) at node; at node { reply ask(r, 1) <~ ask(r); reply ask(r, 2) <~ ask(r); }";
    let forgets = "protocol p; role node; request set(k: u64) -> () at node; request has(k: u64) -> (yes: bool) at node;
        at node { table kv(k: u64 => v: bool); kv(k, true) <+ set(_, k); forget kv(j, _) <- set(_, k), kv(j, _), if j != k; reply set(r) <~ set(r, _);
        reply has(r, kv[k].is_some()) <~ has(r, k); }";
    for (text, from, to) in [(twice, "ask(r, 1)", "ask(r, 2)"), (forgets, "j != k", "j > k")] {
        let right = against_changed(text, from, to, 100_000);
        assert_eq!(right.judgement(), comparison::Judgement::Matched, "{right}");
    }
}

/// Long runs must try several seeds: with one seed, the original would make the same choice every time.
#[test]
fn a_long_row_of_choices_is_no_difference() {
    let text = "protocol p; role n; request go(k: u64) -> (x: u64) at n; at n { reply go(r, choose(x)) <~ go(r, _), for x in 0..5u64; }";
    let whole = "role n; request go(k: u64) -> (x: u64) at n;";
    let parts = "role n, partitioned; request go(k: u64) -> (x: u64) at n routed by k;";
    let right = against_changed(text, whole, parts, comparison::Options::default().budget);
    assert_eq!(right.judgement(), comparison::Judgement::Matched, "{right}");
}

/// The responding part may crash and lose the response, as the unsplit role may.
#[test]
fn a_client_gives_up_on_another_role() {
    let text = "protocol p; role s; role o; role part of o; request put() -> () at s; request has() -> (n: u64) at o;
        message m(r: Req) to o; message on_(r: Req) to part;
        at s { m(r) @ o.at(0) <~ put(r); }
        at o { durable var n(n: Max<u64>); n(1) <= m(_); reply has(r, n) <~ has(r), n(n); reply put(r) <~ m(r); }
        at part { reply put(r) <~ on_(r); }";
    let right = against_changed(text, "reply put(r) <~ m(r)", "on_(r) @ me <~ m(r)", 100_000);
    assert_eq!(right.judgement(), comparison::Judgement::Matched, "{right}");
}

#[test]
fn time_passes_between_requests() {
    let text = "protocol p; role node; param term: u64 = 400; request take() -> (got: bool) at node; require node.len() == 1;
        at node { var until(t: u64) = 0; event won(choose(r)) <= take(r), until(t), if now_ms() >= t;
        until(now_ms() + term) <+ won(_); reply take(r, true) <~ won(r); reply take(r, false) <~ take(r), !won(r); }";
    let right = against_changed(text, "now_ms() >= t", "t <= now_ms()", 50_000);
    assert!(right.judgement() == comparison::Judgement::Matched && right.pause > 400, "{right}");
    for (from, to) in
        [("now_ms() >= t", "t == 0"), ("now_ms() >= t", "now_ms() > t"), ("+ term", "+ term / 2 + 1")]
    {
        let wrong = against_changed(text, from, to, 50_000);
        assert!(wrong.different.is_some() && wrong.to_string().contains(" ms pass"), "{to}: {wrong}");
    }
}

/// A single instance has no peer to send to. The state machine's `Sessions` has another name here.
#[test]
fn instances_that_talk_are_compared_with_several() {
    use comparison::{Judgement, Options, of_sources};
    let program = |copied: &str| {
        let text = format!(
            "protocol p; use crate::Counted; role node; request add(n: u64) -> (copies: u64) at node;
             message copy(req: Req, from: node) to node; message copied(req: Req, by: node) to node;
             at node {{ machine m(slot: u64, c: Option<(Req, u64)>) -> (done: Option<(Req, u64)>) = Counted;
             event numbered(index(), r, n) <= add(r, n); m(s + i, Some((r, n))) <= numbered(i, r, n), old m.next(s);
             table has(req: Req, by: node); has(r, me) <= m.done(_, Some((r, _))); has(r, by) <= copied(r, by);
             copy(r, me) @ other <~ m.done(_, Some((r, _))), node(other), if other != me;
             copied(r, me) @ from <~ copy(r, from), if {copied};
             view all(r => count(by)) <= has(r, by); reply add(r, n) <~ new all(r, n), if n >= node.len(); }}"
        );
        anabranch_lang::parse_str(&text).protocol.expect("a program")
    };
    let compared = |copied: &str| {
        let options = Options { budget: 100_000, ..Options::default() };
        of_sources(&program("true"), &program(copied), &Default::default(), &options).expect("two programs")
    };
    let right = compared("true");
    assert!(right.judgement() == Judgement::Matched && right.sizes["node"].contains(&3), "{right}");
    let wrong = compared("node.len() < 3");
    assert!(wrong.judgement() == Judgement::Different, "{wrong}");
}

/// Generated values differ between protocols whose ticks have different facts. That is not a difference.
#[test]
fn chosen_and_generated_values_are_no_difference() {
    use comparison::{Judgement, Options, of_sources};
    let compared = |base: &str, derived: &str| {
        let program = |answer: &str, first: &str| {
            let text = format!(
                "protocol p; role node; {first} request draw(k: u64) -> (card: String) at node;
                 at node {{ table used(k: u64); used(k) <= draw(_, k); {answer}; }}"
            );
            anabranch_lang::parse_str(&text).protocol.expect("a program")
        };
        let options = Options { budget: 50_000, ..Options::default() };
        let (base, derived) = (program(base, ""), program(derived, "message other() to node;"));
        of_sources(&base, &derived, &Default::default(), &options).expect("two programs").judgement()
    };
    let chooses = r#"event card(r, choose(c)) <= draw(r, _), for c in 0..20u64; reply draw(r, format!("{c}")) <~ card(r, c)"#;
    let prints = r#"reply draw(r, format!("no. {:?}!", id)) <~ draw(r, _), let id = unique()"#;
    for (base, from, to) in [(chooses, "0..20", "20..40"), (prints, "}!", "}?")] {
        assert_eq!(compared(base, base), Judgement::Matched, "{base}");
        assert_eq!(compared(base, &base.replace(from, to)), Judgement::Different, "{base}");
    }
}

/// With each of these constants, all the default seeds put two requests of a tick in the same order.
#[test]
fn an_order_that_few_seeds_do_not_give_is_no_difference() {
    use comparison::{Judgement, Options, of_sources};
    let program = |constant: u64| {
        let text = format!(
            "protocol p; role n; request q() -> (i: u64) at n;
             at n {{ event e(r: Req, s: u64); e(r, {constant}) <= q(r); reply q(r, index() + s - s) <~ e(r, s); }}"
        );
        anabranch_lang::parse_str(&text).protocol.expect("a program")
    };
    for constant in [4, 5, 10] {
        let options = Options { budget: 20_000, ..Options::default() };
        let compared =
            of_sources(&program(constant), &program(0), &Default::default(), &options).expect("two programs");
        assert!(compared.judgement() == Judgement::Matched, "{compared}");
    }
}

#[test]
fn constants_are_found_in_products_and_in_the_rust_around() {
    use comparison::{Judgement, Options, of_sources};
    let items = anabranch_verifier::eval::Items::of_file(
        "const _: () = (); const LIMIT: u64 = 5000; const NEVER: bool = false; fn big(x: u64) -> bool { x > LIMIT }",
    );
    let program = |condition: &str| {
        let text = format!(
            "protocol p; use crate::{{big, NEVER}}; role node; request ask(x: u64) -> (yes: bool) at node;
             at node {{ reply ask(r, {condition}) <~ ask(r, x); }}"
        );
        anabranch_lang::parse_str(&text).protocol.expect("a program")
    };
    let options = Options { budget: 50_000, ..Options::default() };
    let compared =
        |base| of_sources(&program(base), &program("false"), &items, &options).expect("two programs");
    assert_eq!(compared("big(x)").judgement(), Judgement::Different);
    assert_eq!(compared("x > 60 * 1000").judgement(), Judgement::Different);
    assert_eq!(compared("NEVER").judgement(), Judgement::Matched);
}

/// No small scope has ten timer firings, and the client gets its response before them.
#[test]
fn a_node_that_stops_in_any_run_is_a_difference() {
    let text = "protocol p; role node; request get() -> () at node;
        at node { var beats(n: u64) = 0; timer beat every 50ms; beats(n + 1) <+ beat(), beats(n);
        table t(=> v: u64); t(1) <= beat(); t(1) <= beats(n), if n > 9; reply get(r) <~ get(r); }";
    let wrong = against_changed(text, "t(1) <= beats", "t(2) <= beats", 100_000);
    assert!(
        wrong.judgement() == comparison::Judgement::Different && !wrong.derived_halt_errors.is_empty(),
        "{wrong}"
    );
}

#[test]
fn uninterpreted_expressions_are_reported() {
    let text = "protocol p; role node; request get(xs: Vec<u64>) -> (n: u64) at node;
        at node { reply get(r, (0..1_000_000u64).count() as u64) <~ get(r, _); }";
    let same = against_changed(text, "p;", "q;", 5000);
    assert!(matches!(&same.symbols[..], [range] if range.contains("1_000_000")), "{same}");
}
