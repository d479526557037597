//! Tests `anabranch verify` and `anabranch replay` from a user's view: verdicts, exit codes and files.
//!
//! The protocols are defined in this file, so the test binary acts as the command: the other tests start it to run only
//! [`as_command`], which executes the command line in `ANABRANCH_LINE`.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

anabranch::protocol! {
    /// Draws numbers, and forgets at a crash how far it was.
    protocol leaky;
    role server;
    request draw() -> (n: u64) at server;
    at server {
        var next(n: u64) = 1;
        durable var highest(n: Max<u64>);
        event drawn(index(), req) <= draw(req);
        on drawn(i, req), next(n) {
            highest(n + i) <=;
            next(n + count(req)) <+;
            reply draw(req, n + i) <~;
        }
    }
    never again(h) <= next(n) at _, highest(h) at _, if h >= n;
    sometimes far() <= next(n) at _, if n > 3;
}

anabranch::protocol! {
    /// As it should be.
    protocol sound;
    role server;
    request draw() -> (n: u64) at server;
    at server {
        durable var next(n: u64) = 1;
        event drawn(index(), req) <= draw(req);
        on drawn(i, req), next(n) {
            next(n + count(req)) <+;
            reply draw(req, n + i) <~;
        }
    }
    sometimes far() <= next(n) at _, if n > 3;
}

anabranch::protocol! {
    /// Leaves numbers out.
    protocol skipping;
    role server;
    request draw() -> (n: u64) at server;
    at server {
        durable var next(n: u64) = 1;
        event drawn(index(), req) <= draw(req);
        on drawn(i, req), next(n) {
            next(n + 2 * count(req)) <+;
            reply draw(req, n + i) <~;
        }
    }
}

anabranch::protocol! {
    /// Lets most clients of `wait` wait for ever.
    protocol waiting;
    role server;
    request wait(n: u64) -> () at server;
    request look() -> () at server;
    at server {
        table waits(req: Req, n: u64);
        waits(req, n) <= wait(req, n);
        reply wait(req) <~ new waits(req, 0);
        reply look(req) <~ look(req);
    }
}

anabranch::protocol! {
    /// Keeps what is put for a while, and says that it never does.
    protocol brief;
    role server;
    request put(k: u64) -> () at server;
    at server {
        durable table kept(k: u64);
        kept(k) <= put(_, k), if k > 1_000_000;
        kept(k) <+ put(_, k), if k <= 1_000_000;
        reply put(req) <~ put(req, _);
        timer expiry(k: u64) after 1s while kept(k);
        kept(k) <- expiry(k);
    }
    eventually always empty() within 1ms <= server(_), !kept(_) at _;
}

anabranch::protocol! {
    /// Never lets go of odd keys.
    protocol hoard;
    role server;
    request put(k: u64) -> () at server;
    at server {
        durable table kept(k: u64);
        durable table even(k: u64);
        kept(k) <= put(_, k);
        even(k) <= put(_, k), if k % 2 == 0;
        reply put(req) <~ put(req, _);
    }
    eventually always none() within 1s <= server(_), let n = count(<= kept(k) at _, !even(k) at _), if n == 0;
}

#[test]
fn a_violated_count_lists_its_rows() {
    let dir = directory("hoard");
    let printed = check(&["verify", "hoard", "--out", dir.to_str().unwrap()], 1);
    assert!(printed.contains("at the end it counts kept(") && !printed.contains("even("), "{printed}");
    assert!(printed.contains("`if n == 0` fails for n = 1"), "{printed}");
}

#[test]
fn firings_that_are_used_up_violate_nothing() {
    let line = |firings| {
        ["verify", "brief", "--exhaustive", "--ask", "put(1)", "--ask", "put(2)", "--firings", firings]
    };
    check(&line("expiry=2"), 0);
    assert!(check(&line("expiry=1"), 5).contains("INCOMPLETE: `empty` did not become true"));
}

#[test]
fn replay_names_the_rule_that_gave_a_row() {
    let dir = directory("origins");
    let out = dir.to_str().unwrap();
    check(&["verify", "brief", "--seeds", "9", "--faults", "none", "--arg", "k=7", "--out", out], 1);
    let file = std::fs::read_dir(&dir).unwrap().next().expect("a file is saved").unwrap().path();
    let printed = check(&["replay", file.to_str().unwrap()], 1);
    assert!(printed.contains("kept(k) <+ put") && !printed.contains("kept(k) <= put"), "{printed}");
}

anabranch::protocol! {
    /// Counts each request once, and has clients wait for as long as they like.
    protocol counting;
    role server;
    request add(k: u64) -> (n: u64) at server by k, resend;
    request wait() -> () at server;
    at server {
        use module sessions(add, (k: u64), (), first, (n: u64), done);
        done(r, k, 1) <= first(r, k);
        durable ghost table taken(req: Req);
        ghost table twice(req: Req);
        taken(r) <= first(r, _);
        twice(r) <= first(r, _), old taken(r);
        table waits(req: Req);
        waits(r) <= wait(r);
        reply wait(r) <~ new waits(r), if false;
    }
    never done_twice(r) <= twice(r) at _;
}

#[test]
fn sessions_are_not_forgotten_while_clients_retry() {
    let line = ["verify", "counting", "--exhaustive", "--ask", "add(1)", "--crashes", "1"];
    assert!(check(&line, 0).contains("`sessions_expiry` does not fire"));
    assert!(
        check(&[&line[..], &["--firings", "sessions_expiry=1", "--timers", "1"]].concat(), 1)
            .contains("done_twice")
    );
}

#[test]
#[ignore = "slow; `.ci/campaigns` runs it"]
fn a_run_lasts_until_all_clients_have_timed_out() {
    let line = ["verify", "counting", "--seeds", "60", "--faults", "none", "--may-wait", "wait"];
    assert!(!printed(&anabranch(&line)).contains("violated"));
}

anabranch::protocol! {
    /// Takes back the tokens that it has given.
    protocol tokens;
    role server;
    request give() -> (token: Option<Id>) at server;
    request take(token: Id) -> () at server;
    at server {
        table given(token: Id);
        table taken(token: Id);
        on give(req), let token = unique() {
            given(token) <=;
            reply give(req, Some(token)) <~;
        }
        taken(token) <= take(_, token), given(token);
        reply take(req) <~ take(req, _);
    }
    sometimes back(token) <= taken(token) at _;
}

#[test]
fn a_request_uses_the_id_of_an_earlier_response() {
    let line = |take| ["verify", "tokens", "--exhaustive", "--ask", "give()", "--ask", take];
    check(&line("take(id1)"), 0);
    check(&line("take(#0.0.0)"), 4);
    assert!(check(&line("take(id2)"), 2).contains("not an earlier request"));
    // The generated request lists also use ids from responses.
    check(&["verify", "tokens", "--exhaustive"], 0);
}

anabranch::protocol! {
    /// Takes a receipt back that it has given, and pays out less than came in; neither may be, by `fault`.
    protocol till;
    role server;
    param fault: u64 = 0;
    request refund(receipt: u64) -> () at server;
    request pay(amount: u64) -> (receipt: u64) at server;
    request draw(amount: u64) -> () at server;
    request give(from: String, to: String) -> () at server;
    at server {
        table gave(from: String, to: String);
        gave(a, b) <= give(_, a, b), if a != b;
        wrong(3) <= give(_, a, b), gave(b, a);
        reply give(req) <~ give(req, ..);
        table paid(amount: u64);
        table wrong(which: u64);
        paid(amount) <= pay(_, amount);
        wrong(1) <= refund(_, receipt), paid(amount), if receipt == 1000 + amount;
        wrong(2) <= draw(_, amount), paid(had), if amount < had;
        reply pay(req, 1000 + amount) <~ pay(req, amount);
        reply refund(req) <~ refund(req, _);
        reply draw(req) <~ draw(req, _);
    }
    never broken(which) <= wrong(which) at _, if which == fault;
}

#[test]
fn model_checking_tries_numbers_from_responses_and_decreasing_ones() {
    let printed = |fault| check(&["verify", "till", "--exhaustive", "--param", fault], 1);
    assert!(printed("fault=1").contains("refund(<from its answer 1>)"));
    assert!(printed("fault=2").contains("pay(2); client.1 asks draw(1)"));
    assert!(printed("fault=3").contains(r#"give("a", "b"); client.1 asks give("b", "a")"#));
}

anabranch::protocol! {
    /// Gives a key a second value, in a table or in an event.
    protocol clash;
    role server;
    request keep(n: u64) -> () at server;
    request tell(n: u64) -> () at server;
    at server {
        table kept(key: u64 => n: u64);
        event told(key: u64 => n: u64);
        kept(0, n) <= keep(_, n);
        told(0, n + i) <= tell(_, n), for i in 0..2;
        reply keep(req) <~ keep(req, _);
        reply tell(req) <~ tell(req, n), told(0, n);
    }
}

#[test]
fn two_rows_for_a_key_are_both_shown() {
    let printed =
        |first, second| check(&["verify", "clash", "--exhaustive", "--ask", first, "--ask", second], 1);
    assert!(printed("keep(5)", "keep(6)").contains("(6), where it has (5)"));
    assert!(printed("tell(5)", "keep(6)").contains("(5) and (6)"));
}

anabranch::protocol! {
    /// What a site is told second may come first.
    protocol sites;
    role site;
    param spare: u64 = 0;
    require site.len() as u64 > spare;
    request add() -> () at site;
    request remove() -> () at site;
    message put() to site;
    message del() to site;
    at site {
        table mine();
        table has();
        table lacks();
        on add(req) {
            mine() <=;
            put() @ s <~ site(s), if s != me;
            reply add(req) <~;
        }
        del() @ s <~ remove(_), mine(), site(s), if s != me;
        reply remove(req) <~ remove(req);
        has() <= put();
        lacks() <= del();
        mine() <- remove(_);
    }
    never overtaken() <= lacks() at p, !has() at p;
}

#[test]
fn model_checking_also_sends_all_requests_to_one_instance() {
    let search =
        |add, remove, code| check(&["verify", "sites", "--exhaustive", "--ask", add, "--ask", remove], code);
    let printed = search("add()", "remove()", 1);
    assert!(printed.contains("client.0 asks add() at site.0, remove() at site.0\n"), "{printed}");
    search("add() at site.1", "remove() at site.1", 1);
    search("add() at site.1", "remove() at site.0", 4); // nothing is deleted, so `overtaken` meets no row
    assert!(search("add() at site.2", "remove()", 2).contains("instance 2, but there are only 2"));
    assert!(search("add() at server.0", "remove()", 2).contains("write `at site.0`"));
}

#[test]
fn model_checking_reports_refusals_and_arithmetic_errors() {
    let search = |asks: &[&str], code| {
        let asks = asks.iter().flat_map(|ask| ["--ask", ask]);
        check(&["verify", "halves", "--exhaustive"].into_iter().chain(asks).collect::<Vec<_>>(), code)
    };
    assert!(search(&["share(0)"], 4).contains("except by a refusal"));
    let printed = search(&["share(0)", "share(2)"], 0);
    assert!(printed.contains("refusal: share(0)") && !printed.contains("refusal: share(2)"), "{printed}");
    assert!(search(&["share(1)"], 1).contains("arithmetic error"));
}

anabranch::protocol! {
    /// Divides by one less.
    protocol halves;
    role server;
    request share(n: u64) -> (part: u64) else String at server;
    at server {
        refuse share(req, String::from("nothing")) <~ share(req, 0);
        reply share(req, 8 / (n - 1)) <~ share(req, n), if n > 0;
    }
}

anabranch::protocol! {
    /// Says that it never throws a head, or never a tail.
    protocol coin;
    role server;
    param side: u64 = 0;
    request toss() -> (shown: u64) at server;
    at server {
        table thrown(shown: u64);
        on toss(req), let n = random() % 2 {
            thrown(n) <=;
            reply toss(req, n) <~;
        }
    }
    never shows(n) <= thrown(n) at _, if n == side;
}

anabranch::protocol! {
    /// The same coin, whose `random()` stands at another place.
    protocol other_coin;
    role server;
    param side: u64 = 0;
    request toss() -> (shown: u64) at server;
    at server {
        event asked(req) <= toss(req), if side < 9;
        reply toss(req, random() % 2 + 2 * side) <~ asked(req);
    }
}

#[test]
fn compiled_protocols_get_the_same_random_values() {
    let with = |side, code| {
        check(&["verify", "other_coin", "--against", "coin", "--max-states", "20000", "--param", side], code)
    };
    with("side=0", 0);
    assert!(with("side=1", 1).contains("could only answer: 0 or 1"));
}

anabranch::protocol! {
    /// Gives the lease to a second holder once it has run out, which its property forbids.
    protocol lease;
    role server;
    param term: Duration = 5s;
    request take() -> () at server;
    at server {
        table given(req: Req => until: u64);
        event held() <= take(_), old given(_, until), if now_ms() < until;
        given(req, now_ms() + term.as_millis() as u64) <+ take(req), !held();
        reply take(req) <~ take(req);
    }
    never again(a, b) <= given(_, a) at _, given(_, b) at _, if a < b;
}

anabranch::protocol! {
    /// Tells all gateways, however many there are.
    protocol fan;
    role origin;
    role gateway;
    request ping() -> () at gateway;
    message hello() to gateway;
    at origin { hello() @ g <~ start(_), gateway(g); }
    at gateway { table greeted(); greeted() <= hello(); reply ping(req) <~ ping(req); }
}

#[test]
fn a_role_that_rules_iterate_over_has_several_instances() {
    assert!(check(&["verify", "fan", "--exhaustive"], 0).contains("2 gateway"));
    assert!(printed(&anabranch(&["verify", "fan", "--seeds=20"])).contains("3 gateway"));
}

anabranch::protocol! {
    /// Repeats `take` until it hears of it, and then says `give`. A repeat that comes after that takes for good.
    protocol borrower;
    role client;
    role owner;
    require owner.len() == 1;
    request borrow() -> () at client;
    message take(req: Req, from: client) to owner;
    message taken(req: Req) to client;
    message give(req: Req) to owner;
    at client {
        table wants(req: Req);
        on borrow(req) { wants(req) <=; take(req, me) @ owner.at(0) <~; }
        timer again(req: Req) every 200ms while wants(req);
        take(req, me) @ owner.at(0) <~ again(req);
        on taken(req), wants(req) { wants(req) <-; give(req) @ owner.at(0) <~; reply borrow(req) <~; }
    }
    at owner {
        table lent(req: Req);
        table back(req: Req);
        on take(req, from) { lent(req) <=; taken(req) @ from <~; }
        on give(req) { lent(req) <-; back(req) <+; }
    }
    never twice(req) <= lent(req) at _, back(req) at _;
}

#[test]
fn a_message_is_overtaken_by_what_its_retry_sets_off() {
    let dir = directory("borrower");
    check(
        &["verify", "borrower", "--faults", "reorder", "--seeds", "100", "--out", dir.to_str().unwrap()],
        1,
    );
}

anabranch::protocol! {
    /// Sells a seat to all who ask for it in one tick.
    protocol oversold;
    role server;
    request book(seat: u64) -> () at server;
    at server {
        table sold(seat: u64, req: Req);
        sold(seat, req) <+ book(req, seat), !sold(seat, _);
        reply book(req) <~ book(req, _);
    }
    never twice(seat) <= sold(seat, a) at _, sold(seat, b) at _, if a != b;
}

anabranch::protocol! {
    /// Only its last kind of request does harm, and only the second time. Few requests lead to a message.
    protocol third;
    role server;
    role archive;
    request look() -> () at server;
    request note(n: u64) -> () at server;
    request enter(guest: u64) -> () at server;
    param room: u64 = 1;
    message noted(n: u64) to archive;
    at server {
        table inside(guest: u64);
        reply look(req) <~ look(req);
        reply note(req) <~ note(req, _);
        on enter(req, guest) {
            inside(guest) <=;
            reply enter(req) <~;
        }
        noted(guest) @ archive.at(0) <~ new inside(guest);
    }
    at archive {
        table notes(n: u64);
        notes(n) <= noted(n);
    }
    never crowded() <= server(_), if count(<= inside(_) at _) > room;
    sometimes used() <= inside(_) at _;
}

anabranch::protocol! {
    /// Only a clock that goes on ends the wait, and only the third request is wrong.
    protocol unjudged;
    role server;
    request wait() -> () at server;
    request look() -> () at server;
    request spoil(with: Option<u64>) -> () at server;
    at server {
        table until(t: u64);
        table spoilt(n: u64);
        timer poll(t: u64) every 100ms while until(t);
        until(now_ms() + 1000) <= wait(_);
        until(t) <- poll(t), if now_ms() >= t;
        spoilt(1) <= spoil(_, None);
        reply wait(req) <~ wait(req);
        reply look(req) <~ look(req);
        reply spoil(req) <~ spoil(req, _);
    }
    never wrong(n) <= spoilt(n) at _;
    eventually always over() within 10s <= server(_), !until(_) at _;
}

#[test]
fn model_checking_continues_after_an_incomplete_list() {
    check(&["verify", "unjudged", "--exhaustive", "--ask", "wait()"], 5);
    assert!(check(&["verify", "unjudged", "--exhaustive"], 1).contains("spoil(None)"));
}

#[test]
fn model_checking_tries_every_choice_of_requests() {
    let printed = check(&["verify", "third", "--exhaustive"], 1);
    assert!(printed.contains("client.0 asks enter(1); client.1 asks enter(2)\n"), "{printed}");
    assert!(printed.contains("it counts inside(1) at server.0, inside(2) at server.0"), "{printed}");
    // A `sometimes` needs to hold for only one request list.
    let roomy = ["verify", "third", "--exhaustive", "--param", "room=2"];
    let printed = check(&roomy, 0);
    assert!(printed.contains("every other choice of requests") && !printed.contains("VACUOUS"), "{printed}");
    let printed = check(&[&roomy[..], &["--max-states", "100"]].concat(), 4);
    assert!(
        printed.contains("not tried: further request sequences") && printed.contains("`sometimes used`"),
        "{printed}"
    );
    let printed = check(&[&roomy[..], &["--max-states", "5000"]].concat(), 0);
    assert!(!printed.contains("VACUOUS"), "{printed}");
}

#[test]
fn a_fault_that_rarely_takes_effect_is_injected_more_often() {
    let line = [
        "verify",
        "third",
        "--param",
        "room=1000",
        "--nodes",
        "archive=1",
        "--seeds",
        "10",
        "--faults",
        "reorder=0.2",
    ];
    let printed = check(&line, 0);
    assert!(
        printed.contains("; 0 to 0, median 0 faults"),
        "it struck in none of the runs as they were: {printed}"
    );
}

anabranch::protocol! {
    /// Settles a deal both ways if it is confirmed in the tick of its deadline.
    protocol escrow;
    role agent;
    request pay(deal: u64) -> () at agent by deal;
    request confirm(deal: u64) -> () at agent by deal;
    param patience: Duration = 2s;
    at agent {
        table open(deal: u64);
        table settled(deal: u64, paid: bool);
        timer deadline(deal: u64) after patience while open(deal);
        reply pay(req) <~ pay(req, _);
        reply confirm(req) <~ confirm(req, _);
        open(deal) <+ pay(_, deal), !open(deal), !settled(deal, _);
        settled(deal, true) <+ confirm(_, deal), open(deal);
        settled(deal, false) <+ deadline(deal), open(deal);
        open(deal) <- confirm(_, deal), open(deal);
        open(deal) <- deadline(deal);
    }
    never both(deal) <= settled(deal, true) at _, settled(deal, false) at _;
}

#[test]
fn a_request_meets_a_timer_in_one_tick() {
    let dir = directory("escrow");
    let line =
        ["verify", "escrow", "--faults", "none", "--param", "patience=3s", "--out", dir.to_str().unwrap()];
    let printed = check(&line, 1);
    assert!(printed.contains("patience=3000ms") && printed.contains("nodes: 1,"), "{printed}");
}

#[test]
fn a_counterexample_omits_an_irrelevant_crash() {
    let printed = check(&["verify", "third", "--exhaustive", "--crashes", "1"], 1);
    assert!(printed.contains(" 0 crashes") && printed.contains("answers req 2.1 of client.1"), "{printed}");
}

#[test]
fn requests_meet_in_one_tick_without_any_fault() {
    let dir = directory("oversold");
    check(&["verify", "oversold", "--faults", "none", "--seeds", "30", "--out", dir.to_str().unwrap()], 1);
}

#[test]
fn a_search_lets_time_pass() {
    let printed = check(&["verify", "lease", "--exhaustive"], 1);
    assert!(printed.contains("advances by 5001 ms") && printed.contains("5001 ms pass"), "{printed}");
}

#[test]
fn model_checking_tries_several_random_seeds() {
    for side in ["side=0", "side=1"] {
        let printed = check(&["verify", "coin", "--exhaustive", "--requests", "1", "--param", side], 1);
        assert!(printed.contains("are tried with 4 seeds"), "{printed}");
    }
}

#[test]
fn params_of_the_command_line_decide_what_is_required() {
    let with =
        |param, code| check(&["verify", "sites", "--exhaustive", "--ask", "add()", "--param", param], code);
    assert!(with("spare=3", 4).contains("4 site\n"));
    assert!(with("spare=many", 2).contains("param `spare: u64`"));
    assert!(with("other=1", 2).contains("has the params `spare`"));
}

#[test]
fn replay_names_the_rule_that_deleted_a_row() {
    let dir = directory("deletions");
    check(&["verify", "sites", "--faults", "reorder=5,lag=5", "--out", dir.to_str().unwrap()], 1);
    let file = std::fs::read_dir(&dir).unwrap().next().expect("a file is saved").unwrap().path();
    let printed = check(&["replay", file.to_str().unwrap()], 1);
    assert!(
        printed.lines().any(|line| line.contains("gone") && line.contains("mine() <- remove")),
        "{printed}"
    );
}

#[test]
fn as_command() {
    let Some(line) = std::env::var_os("ANABRANCH_LINE") else { return };
    let line = line.into_string().expect("the tests write text");
    let protocols = [
        leaky::protocol(),
        sound::protocol(),
        skipping::protocol(),
        waiting::protocol(),
        brief::protocol(),
        counting::protocol(),
        tokens::protocol(),
        till::protocol(),
        clash::protocol(),
        coin::protocol(),
        other_coin::protocol(),
        lease::protocol(),
        fan::protocol(),
        oversold::protocol(),
        third::protocol(),
        unjudged::protocol(),
        escrow::protocol(),
        borrower::protocol(),
        hoard::protocol(),
        sites::protocol(),
        halves::protocol(),
    ];
    let words = std::iter::once("anabranch").chain(line.split('\n'));
    let code = anabranch_cli::run_with(&protocols, words.map(Into::into));
    // `ExitCode` has no accessor for its value.
    let codes =
        (0..=255u8).find(|c| format!("{:?}", std::process::ExitCode::from(*c)) == format!("{code:?}"));
    std::process::exit(i32::from(codes.expect("one of them")));
}

/// The faults that can affect a single node. No node sends it messages that could be reordered.
const FAULTS: &str = "crash,power,break,slow";

fn anabranch(line: &[&str]) -> Output {
    let own = std::env::current_exe().expect("this test");
    let mut command = Command::new(own);
    command.args(["verify::as_command", "--exact", "--nocapture"]).env("ANABRANCH_LINE", line.join("\n"));
    command.output().expect("it starts")
}

fn printed(out: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr))
}

/// Runs a command that must exit with `code`, and returns its output.
fn check(line: &[&str], code: i32) -> String {
    let out = anabranch(line);
    assert_eq!(out.status.code(), Some(code), "{line:?}\n{}", printed(&out));
    printed(&out)
}

/// The one line of a command's output that is JSON.
fn json(line: &[&str], code: i32) -> serde_json::Value {
    let printed = check(line, code);
    let line = printed.lines().find_map(|l| l.find('{').map(|at| &l[at..]));
    serde_json::from_str(line.unwrap_or_else(|| panic!("no JSON in\n{printed}"))).expect("JSON")
}

fn directory(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = std::fs::remove_dir_all(&path);
    std::fs::create_dir_all(&path).unwrap();
    path
}

#[test]
fn a_campaign_that_finds_nothing() {
    let printed = check(&["verify", "sound", "--seeds", "60", "--faults", FAULTS], 0);
    assert!(printed.contains("no violation found") && printed.contains("held in some run: far"), "{printed}");
    let report = json(&["verify", "sound", "--seeds", "60", "--faults", FAULTS, "--json"], 0);
    assert_eq!(report["verdict"], "no violation found");
    assert_eq!(report["passed"], 60);
    assert!(report["faults"]["crash"].as_u64() > Some(0), "{report}");
    // Without crashes, `leaky` loses no state.
    check(&["verify", "leaky", "--seeds", "20", "--faults", "slow,break"], 0);
}

#[test]
fn a_failing_campaign_saves_a_counterexample_for_replay() {
    let dir = directory("found");
    let out = dir.to_str().unwrap();
    let printed = check(&["verify", "leaky", "--seeds", "50", "--faults", FAULTS, "--out", out], 1);
    assert!(
        printed.contains("`again(1)` holds") && printed.contains("requests: 1, faults: 1, nodes: 1"),
        "{printed}"
    );
    let file = std::fs::read_dir(&dir).unwrap().next().expect("a file is saved").unwrap().path();
    let file = file.to_str().unwrap();
    assert!(printed.contains(&format!("anabranch replay {file}")), "{printed}");

    let (html, test) = (dir.join("run.html"), dir.join("test.rs"));
    let line = ["replay", file, "--diagram", html.to_str().unwrap(), "--test", test.to_str().unwrap()];
    let printed = check(&line, 1);
    assert!(printed.contains("violated: again: `again(1)` holds"), "{printed}");
    assert!(printed.contains("highest(1)") && printed.contains("CRASHES"), "{printed}");
    let page = std::fs::read_to_string(html).unwrap();
    assert!(page.contains("<svg") && page.contains("server"), "a page with a drawing");

    // The exported test is the one that `tests/exported.rs` compiles and runs.
    let exported = std::fs::read_to_string(test).unwrap().replace(file, "tests/counterexamples/leaky.json");
    assert_eq!(exported, include_str!("counterexamples/leaky.rs").replace("crate::", "main::verify::"));
    let saved = std::fs::read_to_string(file).unwrap();
    if std::env::var_os("ANABRANCH_UPDATE").is_some() {
        std::fs::write("tests/counterexamples/leaky.json", &saved).unwrap();
    }
    let kept = std::fs::read_to_string("tests/counterexamples/leaky.json").unwrap();
    assert_eq!(saved, kept, "`ANABRANCH_UPDATE=1` keeps the new one");

    let report = json(&["verify", "leaky", "--seeds", "50", "--faults", FAULTS, "--out", out, "--json"], 1);
    assert_eq!(report["verdict"], "violated");
    assert_eq!(report["failure"]["property"], "again");
    assert_eq!(report["failure"]["file"], file);
    let account = check(&["replay", file, "--format", "json"], 1);
    assert!(account.contains("\"steps\""), "{account}");
}

#[test]
fn replay_handles_fixed_and_invalid_counterexamples() {
    let dir = directory("files");
    let kept = std::fs::read_to_string("tests/counterexamples/leaky.json").unwrap();
    let fixed = kept.replace("\"leaky\"", "\"sound\"");
    let path = dir.join("fixed.json");
    std::fs::write(&path, &fixed).unwrap();
    let printed = check(&["replay", path.to_str().unwrap()], 4);
    assert!(printed.contains("violated `again`, which is not checked here"), "{printed}");
    std::fs::write(&path, fixed.replace("\"again\"", "\"answered\"")).unwrap();
    let printed = check(&["replay", path.to_str().unwrap()], 0);
    assert!(printed.contains("this counterexample no longer fails"), "{printed}");
    assert!(printed.contains("has changed since this counterexample was found"), "{printed}");
    std::fs::write(&path, "{}").unwrap();
    check(&["replay", path.to_str().unwrap()], 2);
    check(&["replay", "there/is/no.json"], 3);
}

#[test]
fn a_check_that_exercises_nothing_is_vacuous() {
    let line = ["verify", "sound", "--seeds", "3", "--faults", "crash,skew=0.000001", "--threads", "1"];
    let printed = check(&line, 4);
    assert!(printed.contains("vacuous: no fault of kind `skew` ever happened"), "{printed}");
    let line = ["verify", "sound", "--requests", "1", "--clients", "1", "--faults", "none", "--seeds", "3"];
    let printed = check(&line, 4);
    assert!(printed.contains("vacuous: `sometimes far` never held"), "{printed}");
    let few = ["--requests", "4", "--clients", "1", "--faults", "none", "--seeds", "3"];
    let line = [&["verify", "sound", "--least-answered", "9"], &few[..]].concat();
    assert!(check(&line, 4).contains("fewer than 9 responses"));
    check(&["verify", "sound", "--exhaustive", "--requests", "1"], 4);
}

#[test]
fn one_kind_of_request_may_wait() {
    let out = concat!(env!("CARGO_TARGET_TMPDIR"), "/may-wait");
    let line =
        |name| ["verify", "waiting", "--seeds", "9", "--faults", "none", "--out", out, "--may-wait", name];
    check(&line("wait"), 0);
    assert!(check(&line("look"), 1).contains("--may-wait wait"));
    assert!(check(&line("nothing"), 2).contains("no request `nothing`"));
    // With `n=0`, `wait` gets a response.
    let given = |arg| [&line("look")[..], &["--arg", arg]].concat();
    check(&given("n=0"), 0);
    assert!(check(&given("n=x"), 2).contains("is not a valid u64"));
    assert!(check(&given("m=0"), 2).contains("no request has an argument `m`"));
}

#[test]
fn ask_sets_the_requests() {
    let printed = check(&["verify", "waiting", "--exhaustive", "--ask", "wait(0)", "--ask", "look()"], 0);
    assert!(printed.contains("client.0 asks wait(0), look()\n"), "{printed}");
    let two = ["verify", "waiting", "--exhaustive", "--ask", "wait(0)", "--ask", "look()", "--clients", "2"];
    assert!(check(&two, 0).contains("client.0 asks wait(0); client.1 asks look()\n"));
    // Both protocols return the same first number.
    let against = ["verify", "skipping", "--against", "sound", "--ask", "draw()", "--ask", "draw()"];
    assert!(check(&against[..6], 0).contains("sequences of up to 1 requests"));
    assert!(check(&against, 1).contains("could only answer: 2"));
    assert!(check(&["verify", "sound", "--ask", "draw()"], 2).contains("`--ask` is for"));
    assert!(
        check(&["verify", "waiting", "--exhaustive", "--ask", "wait()"], 2).contains("arguments of `wait()`")
    );
}

#[test]
fn invalid_options_are_usage_errors() {
    assert!(check(&["verify", "sound", "--exhaustive", "--rust", "more.rs"], 2).contains("`--rust` is for"));
    let part =
        ["verify", "protocols/two_pc/src/two_pc_scaled.rs", "--exhaustive", "--nodes", "broadcaster=5"];
    assert!(check(&part, 2).contains("is a part of `coordinator`"));
    assert!(check(&["verify", "nothing"], 2).contains("nothing"));
    assert!(check(&["verify", "sound", "--faults", "flood"], 2).contains("no kind of fault `flood`"));
    assert!(check(&["verify", "sound", "--nodes", "client=2"], 2).contains("no role `client`"));
    assert!(check(&["verify", "sound", "--nodes", "server=0"], 2).contains("not a valid number of nodes"));
    check(&["verify", "sound", "--exhaustive", "--seeds", "3"], 2);
}

#[test]
fn searches_finish_or_are_incomplete() {
    let line = ["verify", "sound", "--exhaustive", "--requests", "4", "--json"];
    let report = json(&line, 0);
    assert_eq!((&report["verdict"], &report["stopped_by"]), (&"passed".into(), &serde_json::Value::Null));
    let printed = check(&["verify", "sound", "--exhaustive", "--requests", "4", "--max-states", "3"], 5);
    assert!(printed.contains("INCOMPLETE: stopped by the bound on states"), "{printed}");
    let printed = check(&["verify", "leaky", "--exhaustive", "--crashes", "1"], 1);
    assert!(printed.contains("`again(1)` holds") && printed.contains("then server.0 has "), "{printed}");
}

#[test]
fn a_file_is_searched_like_its_compiled_protocol() {
    for (name, code) in [("sound", 0), ("leaky", 1)] {
        let [compiled, source] = [name.into(), format!("{}:{name}", file!())].map(|given: String| {
            json(&["verify", &given, "--exhaustive", "--requests", "3", "--crashes", "1", "--json"], code)
        });
        assert_eq!(compiled["searches"], source["searches"]);
    }
}

/// Writes a protocol whose rule for `take` ends with `rest`, followed by the code `rust`. Returns the file's path.
fn counter(name: &str, rest: &str, rust: &str) -> String {
    let text = format!(
        "anabranch::protocol! {{
            protocol {name}; use crate::*; role a; param least: u64 = 1; require a.len() < 3;
            request take(n: u64) -> (left: u64) at a;
            at a {{ reply take(req, left) <~ take(req, n), {rest}; }}
        }} {rust}"
    );
    let path = directory(name).join("rules.rs");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn rust_that_cannot_be_interpreted_gives_no_verdict() {
    let search =
        |file: &str, more: &[&str], code| check(&[&["verify", file, "--exhaustive"], more].concat(), code);
    let minus = counter("minus", "let left = n - least", "");
    assert!(search(&minus, &["--param", "least=2"], 1).contains("arithmetic error"));
    search(&minus, &["--param", "least=0"], 0);
    assert!(search(&minus, &["--param", "most=0"], 2).contains("`most=0`"));
    assert!(search(&minus, &["--nodes", "a=3"], 2).contains("does not hold"));
    assert!(check(&["verify", &minus], 2).contains("simulation needs a compiled protocol"));
    assert!(
        search(&counter("panics", "let left = n.checked_sub(2).unwrap()", ""), &[], 1).contains("panics")
    );
    assert!(search(&counter("elsewhere", "let left = f(n)", ""), &[], 2).contains("`f`: it is not built in"));

    for (rust, why) in [
        ("mod m { fn f(n: u64) -> u64 { 0 } } fn f(n: u64) -> u64 { n }", "several of that name"),
        ("use other::g as f; mod m { fn f(n: u64) -> u64 { 0 } }", "another name"),
        ("#[cfg(not(test))] use other::f; #[cfg(test)] fn f(n: u64) -> u64 { 0 }", "`f`"),
        ("fn f(n: u64) -> u64 { other::g(n) } fn g(n: u64) -> u64 { n }", "other :: g"),
        ("fn f(n: u64) -> u64 { u64::from(Reverse(n) < Reverse(1)) }", "`Reverse`: its declaration"),
        ("fn f(n: u64) -> u64 { R(n).0 } struct R(u64); impl PartialEq for R { fn eq() {} }", "by hand"),
        ("fn f(n: u64) -> u64 { #[cfg(unix)] let n = 0; n }", "`cfg`"),
        ("fn f(mut n: u64) -> u64 { [1].iter().map(|_| n += 1); n }", "a change of `n`"),
        ("fn f(n: u64) -> u64 { assert!(n > 1); n }", "it panics"),
        ("fn f(n: u64) -> u64 { let mut p = (n,); let ref mut q = p; q.0 = 0; p.0 }", "ref mut"),
        ("enum E { One } fn f(n: u64) -> u64 { u64::from(E::One == E::Once) }", "`Once` does not fit"),
    ] {
        let printed = search(&counter("unsure", "let left = f(n)", rust), &[], 2);
        assert!(printed.contains(why), "{printed}");
    }

    search(
        &counter("uncalled", "let left = S(n).0", "struct S(u64); impl S { fn take(&mut self) {} }"),
        &[],
        0,
    );
    let [one, two] = [1, 2].map(|n| {
        counter(&format!("plus{n}"), "let left = f(n)", &format!("fn f(n: u64) -> u64 {{ n + {n} }}"))
    });
    search(&one, &[], 0);
    assert!(check(&["verify", &one, "--against", &two], 2).contains("several of that name"));
    assert!(check(&["verify", &one, "--against", &minus], 1).contains("DIFFERENT"));
}

#[test]
fn model_checking_tries_the_constants_of_the_rules() {
    let file = counter("constant", "let left = if n > 40 { 7 - n } else { n }", "");
    assert!(check(&["verify", &file, "--exhaustive"], 1).contains("take(41)"));
    let file = counter("silent", "let left = n; reply take(req, 9) <~ take(req, n), if n < n", "");
    assert!(check(&["verify", &file, "--exhaustive"], 0).contains("never fired: 1"));
}

#[test]
fn a_default_that_cannot_be_run_has_to_be_given() {
    let file = counter("listed", "let left = u64::from(least[0])", "");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("u64 = 1", "Vec<u8> = f()"))
        .unwrap();
    assert!(check(&["verify", &file, "--exhaustive"], 2).contains("the param `least`"));
    for (value, code) in [("least=[3]", 0), ("least=[]", 1), ("least=[300]", 2)] {
        check(&["verify", &file, "--exhaustive", "--param", value], code);
    }
}

#[test]
fn the_requested_scope_must_be_exercised() {
    let compare =
        |more: &[&str], code| check(&[&["verify", "waiting", "--against", "waiting"], more].concat(), code);
    let printed = compare(&["--ask", "wait(0)", "--ask", "wait(1)", "--ask", "wait(0)"], 4);
    assert!(printed.contains("more than 2 of the 3 requests"), "{printed}");
    assert!(
        compare(&["--clients", "3", "--requests", "2"], 2)
            .contains("3 clients need at least one request each")
    );
    assert!(check(&["verify", "sound", "--exhaustive", "--clients", "3"], 0).contains("client.2 asks"));
}

#[test]
fn unknown_names_are_errors_and_graph_does_not_overwrite_rules() {
    let file = counter("unknown", "let left = avg(Lot, |f| f(n), None)", "");
    check(&["check", &file], 0);
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace("use crate::*;", "")).unwrap();
    let printed = check(&["check", &file], 1);
    assert!(
        printed.contains("`avg` is not known")
            && printed.contains("`Lot` is not known")
            && printed.contains("2 errors"),
        "{printed}"
    );
    assert!(check(&["graph", &file, "--format", "svg", "-o", &file], 2).contains("would be overwritten"));
}

#[test]
#[ignore = "slow; CI runs it"]
fn comparisons_match_or_do_not() {
    let printed = check(&["verify", "sound", "--against", "sound"], 0);
    assert!(printed.contains("matched"), "{printed}");
    let report = json(&["verify", "skipping", "--against", "sound", "--json"], 1);
    assert_eq!(report["verdict"], "counterexample");
    // Even with the smallest budget, one request is compared, and the report claims no more than that.
    let report = json(&["verify", "sound", "--against", "sound", "--max-states", "2", "--json"], 0);
    assert_eq!(report["scripts"], serde_json::json!({ "all_orders": 1, "some_orders": 0 }));
    assert!(report["histories"]["complete"].as_u64().is_some_and(|n| n > 0), "{report}");
    let report = json(&["verify", "skipping", "--against", "sound", "--seeds", "20", "--json"], 1);
    assert_eq!(report["verdict"], "counterexample");
    assert_eq!(
        json(&["verify", "sound", "--against", "sound", "--seeds", "20", "--json"], 0)["verdict"],
        "matched"
    );
}

#[test]
fn no_option_is_ignored() {
    for option in [
        ["--crashes", "1"],
        ["--together", "2"],
        ["--partitions", "server=2"],
        ["--exhaustive", "--against=sound"],
    ] {
        check(&[&["verify", "sound"], &option[..]].concat(), 2);
    }
    let printed = check(&["verify", "sound", "--seeds", "2", "--faults", "none", "--speculative"], 0);
    assert!(printed.contains("(0 compared with the interpreter)"), "{printed}");
}

/// Model-checks a file whose role `a` has `rules`, and responds to `go(x)`, where `x` has the type `ty`.
fn searched(name: &str, ty: &str, [rules, outside, rust]: [&str; 3], more: &str, code: i32) -> String {
    let path = directory(name).join("rules.rs");
    let text = format!(
        "anabranch::protocol! {{ protocol p; use crate::*; role a; request go(x: {ty}) -> () at a;
            at a {{ reply go(r) <~ go(r, _); {rules} }} {outside} }} {rust}"
    );
    std::fs::write(&path, text).unwrap();
    check(
        &[vec!["verify", path.to_str().unwrap(), "--exhaustive"], more.split_whitespace().collect()].concat(),
        code,
    )
}

#[test]
fn model_checking_tries_every_variant_and_address() {
    let rust = "enum Op { One, Two, Three(u64), Four(Order) } struct Order { to: p::a }";
    let rules = "table seen(x: Op); seen(x) <= go(_, x); table large(n: u64); large(n) <= go(_, Op::Three(n)), if n > 40;";
    for (seen, asked) in [
        ("seen(Op::Four(o)) at _, if o.to.index() == 1", "seen(Four(Order { to: a.1 }))"),
        ("large(_) at _", "go(Three(41))"),
        ("seen(Op::Two) at _, seen(Op::Three(_)) at _", "go(Three(1))"),
    ] {
        let texts = [rules, &format!("never bad() <= {seen};"), rust];
        let printed = searched("variants", "Op", texts, "--nodes a=2", 1);
        assert!(printed.contains(asked), "{printed}");
    }
}

#[test]
fn a_property_that_compares_instances_gets_several() {
    let rules = "table t(x: u64); t(x) <= go(_, x);";
    let both = "never both(x) <= t(x) at p, t(x) at q, if p != q;";
    assert!(searched("compared", "u64", [rules, both, ""], "", 1).contains("\n2 a\n"));
}

#[test]
fn a_violation_names_the_row_that_is_missing() {
    let rules = "table t(x: u64); table u(x: u64, y: u64); t(x) <= go(_, x); u(x, x) <= go(_, x), if x > 1;";
    let printed = searched("missing", "u64", [rules, "never bad() <= t(x) at p, !u(x, _) at p;", ""], "", 1);
    assert!(printed.contains("and no u(1, _) at a.0"), "{printed}");
}

#[test]
fn a_search_begins_without_an_id_where_one_is_optional() {
    let path = directory("parents").join("rules.rs");
    let text = "anabranch::protocol! { protocol p; role a; request post(parent: Option<Id>) -> (id: Id) else () at a;
        at a { table posts(id: Id => parent: Option<Id>); event ok(req: Req);
            ok(req) <= post(req, None); ok(req) <= post(req, Some(p)), old posts(p, _);
            on post(req, parent), ok(req), let id = unique() { posts(id, parent) <=; reply post(req, id) <~; }
            refuse post(req, ()) <~ post(req, _), !ok(req); }
        never answered() <= posts(_, Some(_)) at _; }";
    std::fs::write(&path, text).unwrap();
    assert!(check(&["verify", path.to_str().unwrap(), "--exhaustive"], 1).contains("post(None)"));
}

#[test]
fn a_retry_that_generates_no_id_gives_no_new_state() {
    let rules = |once: &str| {
        format!(
            "table asked(x: u64); table ids(x: u64, id: Id); asked(x) <= go(_, x); timer again(x: u64) every 1s while asked(x);
            m(x) @ me <~ again(x); ids(x, unique()) <+ m(x){once};"
        )
    };
    let outside = "message m(x: u64) to a; never two(x) <= ids(x, i) at p, ids(x, j) at p, if i != j;";
    let more = "--nodes a=1 --max-states 20000";
    searched("ignored", "u64", [&rules(", !ids(x, _)"), outside, ""], more, 0);
    searched("drawn_again", "u64", [&rules(""), outside, ""], more, 1);
}

#[test]
fn a_search_runs_changes_of_fields() {
    let rust = "struct S { n: u64, all: Vec<u64> }
        impl S { fn less(mut self) -> S { self.all.push(self.n); self.n *= 3; self.n = self.n.saturating_add_signed(-1); self } }";
    let rules = "table t(is: S, was: S); t(x.clone().less(), x) <= go(_, x);";
    let printed = searched("fields", "S", [rules, "never bad() <= t(..) at _;", rust], "", 1);
    assert!(printed.contains("t(S { n: 2, all: [1, 1] }, S { n: 1, all: [1] })"), "{printed}");
}

#[test]
fn a_forget_of_other_keys_is_tried_in_all_orders() {
    let rules = "m(k) @ me <~ go(_, k); n(k) @ me <~ m(k); table done(k: u64); done(k) <= n(k);
        table s(k: u64); s(k) <= m(k); forget s(_) <- n(_); table l(k: u64); l(k) <= n(k), !s(k);";
    let outside = "message m(k: u64) to a; message n(k: u64) to a; never bad(k) <= l(k) at _;";
    let printed =
        searched("forget", "u64", [rules, outside, ""], "--nodes a=1 --ask go(1) --ask go(2) --clients 2", 1);
    assert!(printed.contains("VIOLATION: `bad("), "{printed}");
}

#[test]
fn limits_of_the_model_are_not_reported_as_violations() {
    let rules = "m(k) @ me <~ go(_, k); m(k) @ me <~ m(k); table s(k: u64); s(k) <= m(k);
        timer t(k: u64) after 1s while s(k); table d(k: u64); d(k) <= t(k);";
    let outside = "message m(k: u64) to a, once; eventually fired() within 10s <= d(_) at _;";
    assert!(
        searched("starved", "u64", [rules, outside, ""], "--ask go(1) --crashes 0", 5)
            .contains("messages are always in flight")
    );
    for edge in ["if f[k] == Some(1)", "f(k, 1)"] {
        let rules = format!(
            "m(k) @ me <~ go(_, k); table one(k: u64); one(0) <= go(..); table f(k: u64 => v: u64); f(0, k) <+ m(k);
             event e(i: Id); e(unique()) <= new (one(k), {edge}); table ids(i: Id); ids(i) <= e(i); table two(i: Id); two(i) <= e(i), old ids(i);"
        );
        let outside = "message m(k: u64) to a; never bad(i) <= two(i) at _;";
        searched(
            "ids",
            "u64",
            [&rules, outside, ""],
            "--nodes a=1 --crashes 0 --together 1 --ask go(2) --ask go(1) --ask go(2) --ask go(1)",
            0,
        );
    }
}

#[test]
fn backoff_resets_after_a_failure_in_the_tick_of_its_timer() {
    let outside = "param d: Duration = 1s; use module backoff(a, u64, b, t, d, memory = 1s);
        eventually always calm() within 100s <= t(x) at _, if x == d;";
    let scope = "--nodes a=1 --ask go(1) --ask go(1) --ask go(2) --ask go(2) --timers 2 --together 2";
    searched("backoff", "u64", ["event b(x) <= go(_, x);", outside, ""], scope, 0);
}

#[test]
fn a_session_has_one_result() {
    let rules = "use module sessions(get, (k: u64), (), first, (y: u64), done); done(r, k, y) <= first(r, k), for y in 7u64..9;
        table asked(r: Req); asked(r) <= get(r, _);";
    let outside = "request get(k: u64) -> (y: u64) at a by k, resend; never shown() <= asked(_) at _;";
    let printed = searched("session", "u64", [rules, outside, ""], "--ask get(1)", 1);
    assert!(printed.contains("client.0: 7") && !printed.contains("client.0: 8"), "{printed}");
    let rules = "use module sessions(get, (k: u64), (), first, (), done); done(r, k) <= first(r, k);";
    searched(
        "session",
        "u64",
        [rules, "request get(k: u64) -> () at a by k, resend;", ""],
        "--ask get(1)",
        0,
    );
}

#[test]
fn comparisons_try_arguments_that_distinguish_two_files() {
    for (ty, base, derived) in [
        ("u64", "true", "x < 50"),
        ("u64", "x <= 1 << 10", "true"),
        ("Duration", "x <= Duration::from_secs(60)", "true"),
        ("String", "x.len() <= 8", "x.len() < 8"),
        ("String", "x.starts_with('/')", "x == \"/\""),
        ("a", "true", "x.index() == 0"),
        ("Id", "true", "b.of(x).index() == 0"),
        ("bool", "true", "a.len() + b.len() < 4"),
    ] {
        let [base, derived] = [("base", base), ("derived", derived)].map(|(name, answer)| {
            let path = directory(name).join("rules.anabranch");
            let rules = format!(
                "request go(x: {ty}) -> (is: bool) at a; at a {{ reply go(r, {answer}) <~ go(r, x); }}"
            );
            std::fs::write(&path, format!("protocol {name}; role a; role b; {rules}")).unwrap();
            path.display().to_string()
        });
        assert!(check(&["verify", &derived, "--against", &base], 1).contains("DIFFERENT"), "{ty}");
    }
}

#[test]
fn model_checking_covers_the_nondeterminism_of_the_language() {
    let two = "never two() <= t(x) at n, t(y) at n, if x != y;";
    for (rules, property, scope) in [
        ("table t(x: u64); t(random()) <= go(..);", two, "--ask go(2)"),
        (
            "table up(x: u64); up(1) <= a(_); durable table t(x: Id); t(unique()) <= new up(_); on start(_) {}",
            two,
            "--crashes 1",
        ),
        (
            "timer x every 1s; timer y every 1s; table t(x: u64); t(1) <= x(), y();",
            "eventually met() within 9s <= t(_) at _;",
            "--together 2",
        ),
    ] {
        let printed = searched(
            "freedoms",
            "u64",
            [rules, property, ""],
            &format!("--nodes a=1 --ask go(1) {scope}"),
            1,
        );
        assert!(printed.contains("VIOLATION"), "{printed}");
    }
}

#[test]
fn a_counterexample_names_lost_messages_and_has_one_verdict() {
    let path = directory("lost").join("rules.rs");
    let text = "anabranch::protocol! { protocol p; role a; request go() -> () at a; message m() to a;
        at a { durable table open(n: u64); open(1) <= go(_); m() @ me <~ go(_); open(_) <- m(); }
        eventually always quiet() within 9s <= a(_), !open(_) at _; }";
    std::fs::write(&path, text).unwrap();
    let line = [
        "verify",
        path.to_str().unwrap(),
        "--exhaustive",
        "--requests",
        "1",
        "--crashes",
        "1",
        "--nodes",
        "a=1",
    ];
    let printed = check(&line, 1);
    assert!(printed.contains("which may lose m() to a.0") && !printed.contains("VACUOUS"), "{printed}");
}

/// A crash of the part loses a response, and also an earlier request for which the same client timed out. A crash of
/// the original must be allowed to lose both too.
#[test]
fn a_lost_response_leaves_earlier_requests_at_risk() {
    let directory = directory("abandoned");
    let (base, plan) = (directory.join("rules.rs"), directory.join("plan.toml"));
    let text = "anabranch::protocol! { protocol p; role desk;
        request wait(topic: String) -> () at desk by topic; request wake(topic: String) -> () at desk by topic;
        at desk {
            table waiting(topic: String, req: Req);
            waiting(topic, req) <= wait(req, topic); waiting(topic, req) <- wait.gone(req, topic);
            on wake(_, topic), waiting(topic, req) { reply wait(req) <~; waiting(topic, req) <-; }
            reply wake(req) <~ wake(req, _);
        } }";
    std::fs::write(&base, text).unwrap();
    let steps = r#"name = "q"
        step = [{ rewrite = "functional", role = "desk", part = "part", move = ["wake"] }]"#;
    std::fs::write(&plan, steps).unwrap();
    check(&["rewrite", base.to_str().unwrap(), "--plan", plan.to_str().unwrap()], 0);
}

#[test]
fn two_guests_ask_for_one_seat() {
    let rules = "table t(seat: u64, guest: String); t(s, g) <= book(_, g, s); reply book(r) <~ book(r, ..);";
    let outside = "request book(guest: String, seat: u64) -> () at a;
        never double(s) <= t(s, g) at _, t(s, h) at _, if g != h;";
    let printed = searched("seat", "u64", [rules, outside, ""], "", 1);
    assert!(printed.contains(r#"book("a", 1); client.1 asks book("b", 1)"#), "{printed}");
}

#[test]
fn a_search_has_keys_at_different_nodes() {
    for (ty, nodes) in [("Bytes", "--nodes b=2"), ("Id", "--nodes b=2"), ("u64", "--nodes b=3")] {
        let outside = format!(
            "role b; message m(x: {ty}) to b; at b {{ table t(x: {ty}); t(x) <= m(x); }}
            never apart() <= t(_) at p, t(_) at q, if p != q;"
        );
        searched("apart", ty, ["m(x.clone()) @ b.of(x) <~ go(_, x);", &outside, ""], nodes, 1);
    }
}

#[test]
fn a_response_distinguishes_symmetric_instances() {
    let [base, derived] = [("first_seat", "worker.at(0)"), ("first_heard", "w")].map(|(name, who)| {
        let path = directory(name).join("rules.anabranch");
        let text = format!(
            "protocol {name}; role front; role worker; request place() -> (who: worker) at front;
            message poll(req: Req, from: front) to worker; message free(req: Req, who: worker) to front;
            at worker {{ free(r, me) @ f <~ poll(r, f); }}
            at front {{
                table heard(req: Req, who: worker); table first(req: Req, who: worker);
                poll(r, me) @ w <~ place(r), worker(w); heard(r, w) <= free(r, w);
                first(r, w) <= free(r, w), !old heard(r, _); view votes(r => count(w)) <= heard(r, w);
                reply place(r, {who}) <~ new votes(r, 2), first(r, w);
            }}"
        );
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    });
    let printed =
        check(&["verify", &derived, "--against", &base, "--ask", "place()", "--nodes", "worker=2"], 1);
    assert!(printed.contains("DIFFERENT"), "{printed}");
}

#[test]
fn json_says_that_most_requests_were_refused() {
    let mut line =
        vec!["verify", "halves", "--seeds", "20", "--requests", "10", "--faults", "none", "--json"];
    line.extend(["n=0", "n=0", "n=0", "n=0", "n=2"].into_iter().flat_map(|value| ["--arg", value]));
    let report = json(&line, 0);
    assert!(report["not_tried"].to_string().contains("most requests were refused"), "{report}");
}
