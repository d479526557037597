//! Tests of a campaign's coverage: programs that would pass if the simulator did not reach or check some case.

use anabranch_core::node::{Layout, NodePosition, Protocol, Setup};
use anabranch_core::value::Value;
use anabranch_verifier::check::Model;
use anabranch_verifier::compiled::Compiled;
use anabranch_verifier::engine::Engine;
use anabranch_verifier::equivalence::comparison::{self, Judgement, of_compiled};
use anabranch_verifier::model::System;
use anabranch_verifier::sim::campaign::{Options, Report, campaign};
use anabranch_verifier::sim::file::Counterexample;
use anabranch_verifier::sim::{Ask, Faults, Kind, Runtime, Shape, Tester, Workload};
use std::sync::Arc;

fn shape(faults: Faults) -> Shape {
    Shape { clients: 4, requests: 40, faults, ..Shape::default() }
}

fn run(protocol: &'static dyn Protocol, instances: &[u32], seeds: u64, shape: Shape) -> Report {
    let make = || Tester::new(protocol, Layout::of(instances), Default::default());
    let workload = Workload::random(protocol, make().unwrap().layout);
    let options = Options { seeds, compare: 10, shape, ..Options::default() };
    campaign(&make, &workload, &options, &|_| {}).unwrap()
}

fn passes(report: &Report) {
    assert!(report.pass(), "{report}\n{:?}\n{:?}", report.vacuous, report.failure);
}

#[track_caller]
fn fails(report: &Report, property: &str) -> String {
    let failure =
        report.failure.as_ref().unwrap_or_else(|| panic!("`{property}` was not violated: {report}"));
    let (_, violation) = failure.smallest();
    assert_eq!(violation.property, property, "{violation}");
    violation.text.clone()
}

mod queue {
    anabranch::protocol! {
        /// Jobs are taken with a token, which ends them.
        protocol queue;
        role shard;
        request enqueue(queue: String, size: u64) -> (job: u64) at shard by queue;
        request lease(queue: String) -> (leases: Vec<(u64, Id)>) at shard by queue;
        request ack(queue: String, job: u64, token: Id) -> () else String at shard by queue;
        at shard {
            durable table jobs(queue: String, job: u64 => size: u64);
            durable table leased(queue: String, job: u64 => token: Id);
            durable table done(queue: String, job: u64);
            durable var made(n: u64) = 0;
            event make(index(), req, queue, size) <= enqueue(req, queue, size);
            on make(i, req, queue, size), made(n) {
                jobs(queue, n + i, size) <=;
                made(n + count(req)) <+;
                reply enqueue(req, n + i) <~;
            }
            event turn(queue => min(req)) <= lease(req, queue);
            event given(queue, job, unique()) <= turn(queue, _), jobs(queue, job, _), !old leased(queue, job, _);
            leased(queue, job, token) <= given(queue, job, token);
            event parcel(queue => collect((job, token))) <= given(queue, job, token);
            reply lease(req, parcel[queue].unwrap_or_default()) <~ lease(req, queue), turn(queue, req);
            reply lease(req, Vec::new()) <~ lease(req, queue), !turn(queue, req);
            event end(req, queue, job) <= ack(req, queue, job, token), old leased(queue, job, token);
            on end(req, queue, job) {
                done(queue, job) <=;
                jobs(queue, job, _) <-;
                leased(queue, job, _) <-;
                reply ack(req) <~;
            }
            refuse ack(req, String::from("no such lease")) <~ ack(req, ..), !end(req, ..);
        }
        never revived(q, j) <= done(q, j) at _, jobs(q, j, _) at _;
        sometimes acked(j) <= done(_, j) at _;
    }
}

/// `ack` needs the job and the token from a `lease` response, and the queue from that request.
#[test]
fn requests_use_values_from_earlier_responses() {
    let report = run(queue::queue::protocol(), &[3], 40, shape(Faults::none()));
    passes(&report);
    assert!(report.untried.iter().all(|what| !what.text.contains("`ack`")), "{:?}", report.untried);
}

mod bank {
    anabranch::protocol! {
        /// Money goes from one account to another; what is sent again is credited again.
        protocol bank;
        role branch;
        request deposit(account: String, amount: u32) -> () at branch by account;
        request transfer(from: String, to: String, amount: u32) -> (done: bool) at branch by from;
        message credit(id: Id, to: String, amount: u32) to branch;
        message credited(id: Id) to branch;
        at branch {
            durable table balance(account: String => n: i64);
            durable table paid(req: Req => n: i64);
            durable table owed(id: Id => to: String, amount: u32);
            event change(account: String, by: i64, why: Id);
            event turn(account => min(req)) <= transfer(req, account, _, _);
            on deposit(req, account, amount), let id = unique() {
                change(account, i64::from(amount), id) <=;
                paid(req, i64::from(amount)) <=;
                reply deposit(req) <~;
            }
            event go(unique(), req, from, to, n) <= turn(from, req), transfer(req, from, to, n), balance(from, have),
                if have >= i64::from(n);
            on go(id, req, from, to, n) {
                change(from, -i64::from(n), id) <=;
                owed(id, to, n) <=;
                reply transfer(req, true) <~;
            }
            reply transfer(req, false) <~ transfer(req, ..), !go(_, req, ..);
            timer again(id: Id, to: String, amount: u32) every 300ms while owed(id, to, amount);
            credit(id, to, n) @ branch.of(to.clone()) <~ new owed(id, to, n);
            credit(id, to, n) @ branch.of(to.clone()) <~ again(id, to, n);
            // The bug: nothing checks whether this id was already credited.
            change(to, i64::from(n), id) <= credit(id, to, n);
            credited(id) @ b <~ credit(id, ..), branch(b);
            owed(id, ..) <- credited(id);
            event sums(account => sum(by)) <= change(account, by, _);
            balance(a, balance[a].unwrap_or(0) + by) <+ sums(a, by);
        }
        never minted(has, paid) <= let has = sum(n <= balance(_, n) at _), let paid = sum(n <= paid(_, n) at _),
            if has > paid;
        sometimes elsewhere(a, b) <= balance(a, n) at p, balance(b, m) at q, if p != q && n != 0 && m != 0;
    }
}

/// Money moves between accounts on several nodes. A duplicate credit shows only in the sum over all nodes.
#[test]
fn a_double_credit_is_seen_in_the_sum_over_all_nodes() {
    let report = run(bank::bank::protocol(), &[3], 400, shape(Faults::all()));
    let text = fails(&report, "minted");
    assert!(text.starts_with("`minted("), "{text}");
}

mod watch {
    anabranch::protocol! {
        /// Who is not heard of for two seconds is dead, and stays so: the mistake.
        protocol watch;
        role member;
        request ask() -> (dead: u64) at member;
        message beat(from: member) to member;
        at member {
            timer pulse every 200ms;
            beat(me) @ m <~ pulse(), member(m), if m != me;
            table heard(who: member, n: u64);
            var beats(n: u64) = 0;
            beats(n + count(m)) <+ beat(m), beats(n);
            heard(m, 0) <= start(_), member(m), if m != me;
            heard(m, o) <- beat(m), heard(m, o);
            heard(m, n + 1) <+ beat(m), beats(n);
            timer silent(who: member, n: u64) after 2s while heard(who, n);
            table dead(who: member);
            dead(m) <= silent(m, _);
            view deaths(=> count(m)) <= dead(m);
            reply ask(req, deaths[].unwrap_or(0)) <~ ask(req);
        }
        sometimes death(m) <= dead(m) at _;
        eventually always trusted() within 5s <= member(_), !dead(_) at _;
    }
}

/// Faults last long enough for the protocol's timers to notice them.
#[test]
fn a_failure_detector_sees_deaths() {
    let faults = Faults::none().with(Kind::Crash, 2.0).with(Kind::Partition, 2.0);
    let report = run(watch::watch::protocol(), &[3], 100, shape(faults));
    fails(&report, "trusted");
}

mod leader {
    anabranch::protocol! {
        /// The first to start leads; after its crash nobody does.
        protocol leader;
        role server;
        request ask() -> (leads: bool) at server;
        message hello(from: server, incarnation: u64) to server;
        at server {
            table leads(who: server);
            durable table once(incarnation: u64);
            event up(n) <= start(n);
            once(n) <= up(n);
            leads(me) <= up(1), if me == server.at(0);
            hello(me, n) @ s <~ up(n), server(s);
            leads(s) <= hello(s, 1), if s == server.at(0);
            reply ask(req, true) <~ ask(req), leads(_);
            reply ask(req, false) <~ ask(req), !leads(_);
        }
        eventually led() within 5s <= leads(_) at _;
        eventually known() within 5s <= leads(s) at _, leads(s) at every server;
    }
}

/// `eventually` must hold after the faults. A leader that existed only before them does not count.
#[test]
fn a_state_from_before_the_faults_does_not_satisfy_eventually() {
    let calm = run(leader::leader::protocol(), &[2], 20, shape(Faults::none()));
    passes(&calm);
    let report = run(leader::leader::protocol(), &[1], 100, shape(Faults::none().with(Kind::Crash, 2.0)));
    fails(&report, "led");
}

#[test]
fn at_every_means_all_instances() {
    let report = run(leader::leader::protocol(), &[3], 200, shape(Faults::none().with(Kind::Crash, 1.0)));
    fails(&report, "known");
}

mod limit {
    anabranch::protocol! {
        /// A rule for large numbers, which has a mistake.
        protocol limit;
        role server;
        request put(y: u64, level: String) -> () at server;
        at server {
            table small(y: u64);
            small(y) <= put(_, y, _), if y < 1000;
            small(y) <= put(_, y, "debug"), if y > 1000;
            reply put(req) <~ put(req, ..);
        }
        never large(y) <= small(y) at _, if y > 1000;
        never served(i, y) <= server(i), small(y) at i, if y == 999;
    }
}

/// Arguments come from the program's constants and their neighbours, `server(i)` has rows in properties, and rule
/// locations refer to this file.
#[test]
fn conditions_are_met_and_properties_see_the_instances_of_a_role() {
    let report = run(limit::limit::protocol(), &[1], 100, shape(Faults::none()));
    let failure = report.failure.as_ref().expect("large numbers are small");
    let (plan, violation) = failure.smallest();
    assert!(["large", "served"].contains(&&*violation.property), "{violation}");
    let line =
        include_str!("reach.rs").lines().position(|l| l.contains("small(y) <= put(_, y, _)")).unwrap() + 1;
    assert!(violation.text.contains(&format!("reach.rs:{line}")), "{violation}");
    // With enough seeds, both violations are found.
    let tester = Tester::new(limit::limit::protocol(), Layout::of(&[1]), Default::default()).unwrap();
    let workload = Workload::random(limit::limit::protocol(), tester.layout.clone());
    let found: std::collections::BTreeSet<String> = (0..200)
        .filter_map(|seed| {
            tester.run_closely(&tester.plan(&shape(Faults::none()), &workload, seed)).violation
        })
        .map(|violation| violation.property)
        .collect();
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(plan.requests() == 1);
}

mod sender {
    anabranch::protocol! {
        /// Sends clients on, twice.
        protocol sender;
        role server;
        request put(x: u64) -> () at server;
        message late(req: Req) to server;
        at server {
            durable table kept(x: u64);
            redirect put(req, server.at(1)) <~ put(req, _), if me == server.at(0);
            late(req) @ me <~ put(req, _), if me == server.at(0);
            redirect put(req, server.at(2)) <~ late(req);
            kept(x) <= put(_, x), if me != server.at(0);
            table open(req: Req);
            open(req) <= put(req, _), if me != server.at(0);
            timer slow(req: Req) after 20ms while open(req);
            reply put(req) <~ slow(req);
            open(req) <- slow(req);
        }
        never nothing(x) <= kept(x) at p, if p == server.at(0);
    }
}

/// A request without `resend` is executed once, however often it is redirected. A second delivery is a violation.
#[test]
fn a_request_without_resend_is_taken_once() {
    let shape = shape(Faults::none());
    passes(&run(sender::sender::protocol(), &[3], 20, shape.clone()));
    let runtime = Runtime { asks_twice: true, ..Runtime::default() };
    fails(&run(sender::sender::protocol(), &[3], 20, Shape { runtime, ..shape }), "once");
}

mod empty {
    anabranch::protocol! {
        /// Its property speaks of what never is.
        protocol empty;
        role server;
        request put(x: u64) -> () at server;
        at server {
            durable table kept(x: u64);
            durable table lost(x: u64);
            kept(x) <= put(_, x);
            lost(x) <= put(_, x), kept(x), if false;
            reply put(req) <~ put(req, _);
        }
        never both(x) <= kept(x) at _, lost(x) at _;
        never large(x) <= lost(x) at _, if x > 3;
        never any(x) <= lost(x) at _;
    }
}

/// A property that was never exercised makes a campaign vacuous. A partly exercised property and an unused rule are
/// only reported. The default faults omit the kinds that need messages.
#[test]
fn an_unexercised_property_is_vacuous() {
    let report = run(empty::empty::protocol(), &[1], 60, shape(Faults::all()));
    assert_eq!(report.vacuous, ["`never large` reads `lost(x) at _`: no such row ever existed"], "{report}");
    assert_eq!(report.left_out, ["reorder: no rule sends a message"]);
    let assert_mentions = |text: &str| {
        assert!(report.untried.iter().any(|what| what.text.contains(text)), "{:?}", report.untried)
    };
    assert_mentions("lost(x) <= put(_, x)");
    assert_mentions("`never both` reads `lost(x) at _`");
}

/// A run whose requests use earlier responses is the same after a round trip through a file.
#[test]
fn runs_with_answers_are_kept_in_files() {
    let protocol = queue::queue::protocol();
    let tester = Tester::new(protocol, Layout::of(&[2]), Default::default()).unwrap();
    let workload = Workload::random(protocol, tester.layout.clone());
    let mut plans = (0..20).map(|seed| tester.plan(&shape(Faults::all()), &workload, seed));
    let token = |ask: &Ask| ask.after.as_ref().is_some_and(|after| after.takes.len() == 3);
    let plan = plans.find(|plan| plan.clients.iter().flatten().any(token)).expect("some run ends a lease");
    let violation = anabranch_verifier::sim::Violation {
        property: "x".into(),
        text: String::new(),
        time_us: 0,
        nodes: Vec::new(),
    };
    let text = Counterexample::new(&tester, &plan, &violation).text();
    assert!(text.contains("\"leases[].1\"") && text.contains("\"lease(queue)\""), "{text}");
    let again = Counterexample::parse(&text).unwrap().plan(protocol).unwrap();
    assert_eq!(again.clients, plan.clients);
    assert_eq!(tester.run(&again).hash, tester.run(&plan).hash);
}

mod lapse {
    anabranch::protocol! {
        protocol lapse;
        role node;
        request put(key: u64) -> () at node;
        at node {
            table open(key: u64);
            timer over(key: u64) after 200ms while open(key);
            open(key) <= put(_, key);
            open(key) <- over(key);
            reply put(req) <~ put(req, _);
        }
        eventually always idle() within 20s <= node(_), !open(_) at _;
    }
}

/// A campaign evaluates properties after every fourth macro-step, and may not do so again before the run ends.
#[test]
fn a_deadline_is_met_even_if_evaluated_late() {
    let protocol = lapse::lapse::protocol();
    let tester = Tester::new(protocol, Layout::of(&[1]), Default::default()).unwrap();
    let workload = Workload::random(protocol, tester.layout.clone());
    let shape = Shape { faults: Faults::none(), ..Shape::default() };
    for seed in 0..20 {
        assert_eq!(tester.run(&tester.plan(&shape, &workload, seed)).violation, None, "seed {seed}");
    }
}

mod verdicts {
    anabranch::protocol! {
        protocol blink;
        role s;
        request put(k: u64) -> () at s;
        at s {
            var lit(yes: bool) = false;
            timer flip every 50ms;
            lit(!b) <+ flip(), lit(b);
            reply put(req) <~ put(req, _);
        }
        eventually shines() within 5s <= lit(true) at _;
    }
    anabranch::protocol! {
        protocol ttl;
        role s;
        request put(k: u64) -> () at s;
        at s {
            table item(k: u64 => until: u64);
            timer sweep every 1s;
            item(k, now_ms() + 300_000) <+ put(_, k);
            item(k, _) <- sweep(), item(k, until), if until <= now_ms();
            reply put(req) <~ put(req, _);
        }
        eventually always empty() within 10min <= s(_), !item(_, _) at _;
    }
    anabranch::protocol! {
        protocol late;
        role s;
        request put(k: u64) -> () at s;
        at s {
            var started(yes: bool) = true;
            table ready(yes: bool);
            timer warm after 8s while started(_);
            ready(true) <= warm();
            reply put(req) <~ put(req, _);
        }
        eventually quick() within 100ms <= ready(_) at _;
        eventually other() within 20s <= started(_) at _;
    }
    anabranch::protocol! {
        protocol noleader;
        role s;
        request put(k: u64) -> () at s;
        at s {
            table leader(k: u64);
            leader(k) <= put(_, k), if k != k;
            reply put(req) <~ put(req, _);
        }
        never leaderless() <= s(_), !leader(_) at _;
    }
    anabranch::protocol! {
        protocol flag;
        role s;
        request put(k: u64) -> () at s;
        at s {
            table seen(req: Req);
            ghost var broken(yes: bool) = false;
            seen(req) <= put(req, _);
            broken(true) <+ put(req, _), old seen(req);
            reply put(req) <~ put(req, _);
        }
        never repeated() <= broken(true) at _;
    }
    anabranch::protocol! {
        protocol selforder;
        role s;
        request put(k: u64) -> () at s;
        message first(req: Req) to s;
        message second(req: Req) to s;
        at s {
            table got(req: Req);
            ghost table early(req: Req);
            event next(req: Req);
            first(req) @ me <~ put(req, _);
            next(req) <+ put(req, _);
            second(req) @ me <~ next(req);
            got(req) <= first(req);
            early(req) <= second(req), !got(req);
            reply put(req) <~ second(req);
        }
        never overtaken(r) <= early(r) at _;
    }
    anabranch::protocol! {
        protocol poll;
        role s;
        param wait: Duration = 10s;
        request poll(k: u64) -> () at s;
        at s {
            table open(req: Req);
            timer over(req: Req) after wait * 2 while open(req);
            open(req) <= poll(req, _);
            reply poll(req) <~ over(req);
            open(req) <- over(req);
        }
    }
}

/// Properties that hold for one macro-step or after a long time, a flag that stays unset, and a response after a
/// computed delay.
#[test]
fn correct_protocols_pass() {
    use verdicts::{blink, flag, poll, ttl};
    for protocol in [blink::protocol(), ttl::protocol(), flag::protocol(), poll::protocol()] {
        passes(&run(protocol, &[1], 50, shape(Faults::all())));
    }
}

/// A missed deadline beside a property with a longer one, a violation in the initial state, and reordered messages to
/// self.
#[test]
fn incorrect_protocols_fail() {
    use verdicts::{late, noleader, selforder};
    let wrong = [
        (late::protocol(), "quick"),
        (noleader::protocol(), "leaderless"),
        (selforder::protocol(), "overtaken"),
    ];
    for (protocol, property) in wrong {
        fails(&run(protocol, &[1], 50, shape(Faults::all())), property);
    }
}

mod expressions {
    anabranch::protocol! {
        /// Each of these gave another value, or did not compile.
        protocol expressions;
        role node;
        request go() -> () at node;
        at node {
            table is(got: Vec<u64>, expected: Vec<u64>);
            on go(req), let xs = vec![3u64, 1, 2] {
                is({ let mut ys = xs; let mut all = ys.iter_mut(); *all.next().unwrap() += 10; ys }, vec![13, 1, 2]) <=;
                is({ let mut ys = vec![xs]; ys[0][1] += 7; ys[0].sort_unstable(); ys.remove(0) }, vec![2, 3, 8]) <=;
                is({ let (mut ys, mut i) = (xs, 9); ys[i] = { i = 1; 5 }; ys }, vec![3, 5, 2]) <=;
                reply go(req) <~;
            }
            event went() <= go(_);
            is(collect(y), vec![2, 4, 6]) <= went(), let xs = vec![3u64, 1, 2], for y in xs.iter().map(|x| x * 2);
            view all(count(got)) <= is(got, _);
        }
        never wrong(got, expected) <= is(got, expected) at _, if got != expected;
        sometimes four() <= all(4) at _;
    }
}

#[test]
fn expressions_mean_what_they_do_in_rust() {
    passes(&run(expressions::expressions::protocol(), &[1], 2, shape(Faults::none())));
}

mod clock {
    anabranch::protocol! {
        /// It takes the time for something that only grows.
        protocol clock;
        role node;
        request look() -> () at node;
        at node {
            durable var latest(t: Max<u64>);
            table back(by: u64);
            latest(now_ms()) <= look(_);
            back(t - now) <= look(_), old latest(t), let now = now_ms(), if now < t;
            reply look(req) <~ look(req);
        }
        never backwards(by) <= back(by) at _;
    }
}

#[test]
fn a_clock_goes_back_only_at_a_restart() {
    let with = |faults: &str| run(clock::clock::protocol(), &[1], 40, shape(Faults::parse(faults).unwrap()));
    assert!(with("skew").failure.is_none());
    fails(&with("skew,crash"), "backwards");
}

mod forgetful {
    anabranch::protocol! {
        /// With a `mistake`, a crash loses a request for good (1), or a number is used again (2).
        protocol forgetful;
        role desk;
        param mistake: u64 = 0;
        request ask() -> () at desk, resend;
        message note(number: u64 => req: Req) to desk;
        at desk {
            durable table seen(req: Req);
            table open(req: Req);
            timer done(req: Req) after 100ms while open(req);
            seen(req) <= ask(req);
            open(req) <= ask(req), !old seen(req);
            open(req) <= ask(req), if mistake != 1;
            on done(req) {
                reply ask(req) <~;
                open(req) <-;
            }
            var next(n: u64) = 0;
            next(n + 1) <+ done(_), next(n);
            note(n, min(req)) @ me <~ done(req), next(n), if mistake == 2;
            on note(..) {}
        }
    }
}

fn forgets(mistake: i128, compare: u64) -> Report {
    let protocol = forgetful::forgetful::protocol();
    let params = || [("mistake".to_string(), anabranch_core::value::Value::Int(mistake))].into();
    let make = || Tester::new(protocol, Layout::of(&[1]), params());
    let shape = Shape { speculates: false, ..shape(Faults::none().with(Kind::Crash, 1.0)) };
    let options = Options { seeds: 30, compare, shrink: 0, shape, ..Options::default() };
    campaign(&make, &Workload::random(protocol, make().unwrap().layout), &options, &|_| {}).unwrap()
}

/// Every request sent after the faults gets a response, so only the request that the crash lost shows the bug.
#[test]
fn a_retried_request_needs_a_response_across_a_crash() {
    fails(&forgets(1, 0), "answered");
    let right = forgets(0, 10);
    passes(&right);
    assert!(
        matches!(&right.untried[..], [off] if off.text.ends_with("needs another `--param`")),
        "{:?}",
        right.untried
    );
}

#[test]
fn the_key_of_a_message_is_checked_without_the_interpreter() {
    assert!(fails(&forgets(2, 0), "broken").starts_with("`note` came with two values"));
}

mod hoarder {
    anabranch::protocol! {
        /// It answers only while it has nothing, and its timer takes longer than any client repeats.
        protocol hoarder;
        role desk;
        request ask() -> () at desk, resend;
        at desk {
            table seen(req: Req);
            timer stale(req: Req) after 600s while seen(req);
            seen(req) <+ ask(req);
            seen(req) <- stale(req), !ask(req);
            reply ask(req) <~ ask(req), !seen(_);
        }
    }
}

#[test]
fn a_long_timer_excuses_no_missing_answer() {
    let shape = Shape { requests: 4, ..shape(Faults::none()) };
    fails(&run(hoarder::hoarder::protocol(), &[1], 3, shape), "answered");
}

mod chores {
    anabranch::protocol! {
        /// Chores are passed on after the answer, and never done.
        protocol chores;
        role desk;
        role worker;
        request add() -> () at desk;
        request decline() -> () else String at desk;
        message chore(req: Req) to worker;
        at desk {
            table noted(req: Req);
            timer later(req: Req) after 100ms while noted(req);
            on add(req) {
                noted(req) <=;
                reply add(req) <~;
            }
            chore(req) @ w <~ later(req), worker(w);
            refuse decline(req, String::from("no")) <~ decline(req);
        }
        at worker {
            durable table open(req: Req);
            open(req) <= chore(req);
        }
        eventually done() within 5s <= let n = count(<= open(_) at _), if n == 0;
    }
}

#[test]
fn nothing_left_to_do_does_not_count_before_the_work_has_begun() {
    for speculates in [false, true] {
        fails(
            &run(chores::chores::protocol(), &[1, 1], 3, Shape { speculates, ..shape(Faults::none()) }),
            "done",
        );
    }
}

#[test]
fn unexercised_checks_and_properties_are_reported() {
    use anabranch_verifier::sim::kv::{Linearizable, Store};
    let protocol = chores::chores::protocol();
    let make = || {
        let tester = Tester::new(protocol, Layout::of(&[1, 1]), Default::default())?;
        Ok(tester.with_check(Linearizable::of(Store, &["add"])).with_check(Linearizable::maker(Store)))
    };
    let layout = Arc::new(Layout::of(&[1, 1]));
    let workload = Workload::of(protocol, layout, Arc::new(|_, _| ("decline".to_string(), Vec::new())));
    let options = Options { seeds: 2, shape: shape(Faults::none()), ..Options::default() };
    let report = campaign(&make, &workload, &options, &|_| {}).unwrap();
    for request in ["checks `add`", "checks `decline`"] {
        assert!(report.vacuous.iter().any(|why| why.contains(request)), "{:?}", report.vacuous);
    }
    assert!(report.untried.iter().any(|why| why.text.contains("`eventually done`")), "{:?}", report.untried);
}

/// A model in which every request is refused with this text.
#[derive(Clone)]
struct Refusing(&'static str);

impl Model for Refusing {
    type State = ();

    fn initial(&self) {}
    fn apply(&self, _: &(), _: &str, _: &Value) -> Option<((), Value)> {
        Some(((), Value::str(self.0)))
    }
    fn refusal(&self, _: &str, error: &Value) -> Option<Value> {
        Some(error.clone())
    }
}

#[test]
fn a_model_checks_refusals() {
    use anabranch_verifier::sim::kv::Linearizable;
    let protocol = chores::chores::protocol();
    let layout = Arc::new(Layout::of(&[1, 1]));
    let workload = Workload::of(protocol, layout, Arc::new(|_, _| ("decline".to_string(), Vec::new())));
    let options = Options { seeds: 1, shape: shape(Faults::none()), ..Options::default() };
    let [right, wrong] = ["no", "never"].map(|error| {
        let make = || {
            let tester = Tester::new(protocol, Layout::of(&[1, 1]), Default::default())?;
            Ok(tester.with_check(Linearizable::maker(Refusing(error))))
        };
        campaign(&make, &workload, &options, &|_| {}).unwrap()
    });
    assert!(right.failure.is_none(), "{right}");
    assert!(fails(&wrong, "linearizable").contains("it would return \"never\""));
}

#[test]
fn a_run_lasts_until_nothing_left_to_do_counts() {
    let tester = Tester::new(chores::chores::protocol(), Layout::of(&[1, 1]), Default::default()).unwrap();
    let adds = Arc::new(|_: &mut _, _| ("add".to_string(), Vec::new()));
    let shape = Shape { requests: 1, ..shape(Faults::none()) };
    let mut plan = tester.plan(&shape, &Workload::of(tester.protocol, tester.layout.clone(), adds), 0);
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 0);
    (plan.calm_us, plan.settle_us, plan.vary.uneven, plan.vary.beat_us) = (0, 60_000, false, 0);
    assert_eq!(tester.run(&plan).violation.expect("the chore comes after 100 ms").property, "done");
}

mod pending {
    anabranch::protocol! {
        /// As `chores`, with a variable.
        protocol pending;
        role desk;
        request add() -> () at desk;
        at desk {
            table noted(req: Req);
            var busy(is: bool) = false;
            timer later(req: Req) after 100ms while noted(req);
            noted(req) <= add(req);
            busy(true) <+ later(_);
            reply add(req) <~ add(req);
        }
        eventually idle() within 1s <= busy(false) at every desk;
    }
}

mod resting {
    anabranch::protocol! {
        /// As `pending`, with a view.
        protocol resting;
        role desk;
        request add() -> () at desk;
        at desk {
            table noted(req: Req);
            var busy(is: bool) = false;
            view rests() <= busy(false);
            timer later(req: Req) after 100ms while noted(req);
            noted(req) <= add(req);
            busy(true) <+ later(_);
            reply add(req) <~ add(req);
        }
        eventually idle() within 1s <= rests() at every desk;
    }
}

#[test]
fn a_search_sees_the_views_of_a_node_that_has_not_ticked() {
    let system = System::compiled(resting::resting::protocol(), &[1], Default::default()).unwrap();
    let rests = system.protocol.relations.iter().position(|relation| relation.name == "rests").unwrap();
    let setup = Setup::first(system.layout, NodePosition { role: 0, instance: 0, partition: 0 });
    let node = Compiled::new(system.protocol, resting::resting::protocol(), &setup);
    assert!(node.resting().keys().any(|rel| rel.index() == rests));
}

#[test]
fn a_first_value_does_not_count_before_the_work_has_begun() {
    fails(&run(pending::pending::protocol(), &[1], 1, shape(Faults::none())), "idle");
    fails(&run(resting::resting::protocol(), &[1], 1, shape(Faults::none())), "idle");
}

mod expiring {
    anabranch::protocol! {
        /// The newest row goes, too, once nobody asks any more.
        protocol expiring;
        role desk;
        request put() -> () at desk;
        at desk {
            table kept(req: Req);
            timer expire(req: Req) after 30s while kept(req);
            kept(req) <= put(req);
            kept(req) <- expire(req);
            reply put(req) <~ put(req);
        }
        eventually always some_kept() within 1s <= kept(_) at _;
    }
}

#[test]
fn timers_can_fire_after_the_last_response() {
    let busy = Shape { requests: 400, ..shape(Faults::none()) };
    fails(&run(expiring::expiring::protocol(), &[1], 12, busy), "some_kept");
}

mod door {
    anabranch::protocol! {
        /// With a `code` of two digits nobody gets in.
        protocol door;
        role desk;
        param code: u64 = 0;
        request get(n: u64) -> (n: u64) else String at desk;
        at desk {
            reply get(req, n) <~ get(req, n), if code < 10;
            refuse get(req, String::from("no")) <~ get(req, _), if code >= 10;
        }
    }
    anabranch::protocol! {
        /// Changed by hand: wrong at a number of its own, or beyond a limit of its own.
        protocol edited;
        role desk;
        param code: u64 = 0;
        param keep: u64 = 10_000;
        require desk.len() > 0 && keep > 1;
        request get(n: u64) -> (n: u64) else String at desk;
        at desk {
            var asked(times: u64) = 0;
            asked(k + 1) <+ get(..), asked(k);
            reply get(req, n ^ u64::from(code == 1 && n == 7777 || code == 2 && k >= keep)) <~ get(req, n), asked(k),
                if code < 10;
            refuse get(req, String::from("no")) <~ get(req, _), if code >= 10;
        }
    }
}

#[test]
fn a_comparison_tries_the_numbers_of_both_and_needs_more_than_refusals() {
    use Judgement::{Different, Matched, Vacuous};
    for (code, judgement) in [(0, Matched), (1, Different), (2, Different), (10, Vacuous)] {
        let params = [("code".to_string(), anabranch_core::value::Value::Int(code))].into();
        let options = comparison::Options { budget: 100_000, ..comparison::Options::default() };
        let checked =
            of_compiled(door::door::protocol(), door::edited::protocol(), &params, &options).unwrap();
        assert_eq!(checked.judgement(), judgement, "{code}: {checked}");
    }
}

mod hourly {
    anabranch::protocol! {
        /// A quick timer beside a slow one.
        protocol hourly;
        role node;
        request lease() -> () at node;
        at node {
            table leases(req: Req);
            timer beat every 10ms;
            timer expires(req: Req) after 1h while leases(req);
            on beat() {}
            leases(req) <= lease(req);
            leases(req) <- expires(req);
            reply lease(req) <~ lease(req);
        }
        never shared(req) <= leases(req) at p, leases(req) at q, if p != q;
    }
}

#[test]
fn a_missing_instance_and_a_timer_that_no_run_outlasts_are_named() {
    let report = run(hourly::hourly::protocol(), &[1], 1, shape(Faults::none()));
    assert!(report.untried[0].text.starts_with("`shared` compares two"), "{:?}", report.untried);
    assert!(report.untried[1].text.starts_with("`expires` waits 3600s"), "{:?}", report.untried);
}

mod restless {
    anabranch::protocol! {
        /// Its last change is never on the disk.
        protocol restless;
        role node;
        request ping() -> () at node;
        message turn(n: u64) to node;
        at node {
            durable var turns(n: Max<u64>);
            turn(1) @ node.after(me) <~ start(_);
            turn(n + 1) @ node.after(me) <~ turn(n);
            turns(n) <= turn(n);
            reply ping(req) <~ ping(req);
        }
        eventually rests() within 100ms <= turns(0) at _;
    }
}

#[test]
fn an_eventually_that_saw_no_certain_state_does_not_pass() {
    let protocol = restless::restless::protocol();
    let make = || Tester::new(protocol, Layout::of(&[3]), Default::default());
    let shape = Shape { speculates: true, requests: 4, ..shape(Faults::none()) };
    let options = Options { seeds: 1, compare: 0, shrink: 0, shape, ..Options::default() };
    let workload = Workload::random(protocol, make().unwrap().layout);
    let report = campaign(&make, &workload, &options, &|_| {}).unwrap();
    assert!(report.vacuous.iter().any(|why| why.contains("`eventually rests`")), "{report:?}");
}

mod purse {
    anabranch::protocol! {
        /// Each node begins with money, and keeps keys of bytes.
        protocol purse;
        role store;
        request put(key: Bytes) -> () at store;
        request get(expected: Option<Bytes>) -> () at store;
        at store {
            var balance(n: u64) = 100;
            table has(key: Bytes);
            table found(key: Bytes);
            has(k) <= put(_, k);
            found(k) <= get(_, Some(k)), has(k);
            reply put(req) <~ put(req, _);
            reply get(req) <~ get(req, _);
        }
        never lost(all) <= let all = sum(n <= balance(n) at _), if all != 300;
        sometimes met(k) <= found(k) at _;
    }
}

#[test]
fn byte_strings_meet_as_keys() {
    passes(&run(purse::purse::protocol(), &[3], 10, shape(Faults::none())));
}

#[test]
fn a_node_that_has_not_begun_is_not_taken_for_empty() {
    let tester = Tester::new(purse::purse::protocol(), Layout::of(&[3]), Default::default()).unwrap();
    let plan =
        tester.plan(&shape(Faults::none()), &Workload::random(tester.protocol, tester.layout.clone()), 0);
    assert_eq!(tester.run_closely(&plan).violation, None);
}

mod school {
    anabranch::protocol! {
        /// Notes the shapes of requests that it has seen.
        protocol school;
        role office;
        param ttl: Duration = 300s;
        request admit() -> (student: Id) at office;
        request offer() -> (course: Id, tag: String) at office;
        request enrol(student: Id, course: Id, tag: Option<String>) -> () at office;
        request pair(left: Id, right: Id) -> () at office;
        request group(all: Vec<Id>, name: String) -> () at office;
        at office {
            table students(id: Id => since: u64);
            table courses(id: Id => tag: String);
            table seen(shape: u8);
            on admit(req), let id = unique() {
                students(id, now_ms()) <=;
                reply admit(req, id) <~;
            }
            on offer(req), let id = unique(), let tag = format!("{id:?}") {
                courses(id, tag) <=;
                reply offer(req, id, tag) <~;
            }
            seen(0) <= enrol(_, s, c, Some(tag)), students(s, _), courses(c, tag);
            seen(1) <= pair(_, a, b), students(a, _), students(b, _), if a != b;
            seen(2) <= group(_, all, _), for a in all.clone(), for b in all.clone(), students(a, _), students(b, _), if a != b;
            seen(3) <= group(_, all, name), if all.len() > 3 && name.is_empty();
            seen(4) <= pair(_, a, _), students(a, since), if now_ms() > since + ttl.as_millis() as u64;
            reply enrol(req) <~ enrol(req, ..);
            reply pair(req) <~ pair(req, ..);
            reply group(req) <~ group(req, ..);
        }
        sometimes two_kinds_of_answers() <= seen(0) at _;
        sometimes two_answers_of_a_kind() <= seen(1) at _;
        sometimes two_in_a_list() <= seen(2) at _;
        sometimes long_and_empty() <= seen(3) at _;
        sometimes expired() <= seen(4) at _;
    }
}

#[test]
fn requests_combine_answers_and_outlast_deadlines() {
    passes(&run(school::school::protocol(), &[1], 100, shape(Faults::none().with(Kind::Skew, 1.0))));
}

mod till {
    anabranch::protocol! {
        /// Nothing says that a deposit is positive.
        protocol till;
        role desk;
        request deposit(n: i64) -> () at desk;
        at desk {
            table paid(n: i64);
            paid(n) <= deposit(_, n);
            reply deposit(req) <~ deposit(req, _);
        }
        never negative(n) <= paid(n) at _, if n < 0;
    }
}

#[test]
fn signed_arguments_are_negative_at_times() {
    fails(&run(till::till::protocol(), &[1], 3, shape(Faults::none())), "negative");
}

#[test]
fn timers_of_one_length_may_follow_each_other() {
    let text = "protocol p; role n; request go(x: u64) -> () at n;
        at n {
            table suspect(x: u64); table evicted(x: u64);
            timer evict(x: u64) after 60s while suspect(x);
            timer purge(x: u64) after 60s while evicted(x);
            suspect(x) <= go(_, x); evicted(x) <= evict(x); evicted(x) <- purge(x);
            reply go(req) <~ go(req, _);
        }";
    let protocol = anabranch_lang::parse_str(text).protocol.expect("a protocol");
    assert_eq!(
        anabranch_verifier::sim::pace::Pace::of(&protocol, &Default::default()).whole_us(),
        120_000_000
    );
}
