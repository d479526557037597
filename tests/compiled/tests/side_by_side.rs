//! Compares compiled nodes with the reference interpreter and the plan executor, for every protocol of the library, an
//! example, and the template of `anabranch new`. One node of each role runs at a time, with random inputs, tick
//! boundaries, timer firings and crashes.
//!
//! Random programs cover the language's constructs. These tests cover real programs, with their Rust types and
//! functions. `sim.rs` compares whole deployments with the interpreter.

use anabranch_campaigns::campaign::echo::{self, Echo};
use anabranch_campaigns::campaign::run::{Inputs, Program, run};
use anabranch_core::node::{Layout, Protocol};
use anabranch_core::value::Value;
use anabranch_lang::ir::RoleId;
use anabranch_lang::plan::{RolePlan, lower};
use anabranch_paper::micro;
use anabranch_protocols::{multi_paxos, two_pc, voting};
use anabranch_verifier::compiled::Compiled;
use anabranch_verifier::engine::Engine;
use anabranch_verifier::exec::Exec;
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::{End, Faults, Shape, Tester, Workload};
use std::collections::BTreeSet;
use std::sync::Arc;

#[path = "../../../examples/replicated_counter/src/lib.rs"]
mod counter;
#[path = "../../../src/writing/template/src/lib.rs.in"]
mod template;

mod arithmetic {
    anabranch::protocol! {
        /// Arithmetic that often cancels a match, wherever a rule may calculate.
        protocol calculations;
        use std::convert::identity;
        role node;
        request ask(x: u64, y: u64) -> (rest: u64) at node;
        message list(xs: Vec<u8>, n: u8) to node;
        message note(a: u64, b: u64) to node;
        at node {
            table less(by: u64);
            table parts(x: u8, n: u8);
            event picked(at: u8, most: Option<u8>);
            // An arithmetic error in one rule cancels both.
            on ask(req, x, y) {
                less(or_cancel!(x - y)) <=;
                reply ask(req, or_cancel!(x % y)) <~;
            }
            list(vec![a, b], a) @ me <~ ask(_, x, y), let Some(a) = u8::try_from(x).ok(), let Some(b) = u8::try_from(y).ok();
            parts(x, n) <= list(xs, n), for x in xs, if or_cancel!(x << n > 1);
            picked(or_cancel!(xs[usize::from(n)]), or_cancel!(xs.iter().map(|x| x - n).max())) <= list(xs, n);
            note(u64::from(at), or_cancel!(7 / u64::from(at))) @ me <~ picked(at, _);
            view ratio(n, 6 / (n - 1)) <= less(n);
            view sums(n => sum(x * 50)) <= parts(x, n);
            note(a, b) @ me <~ new ratio(a, b);
            note(u64::from(n), u64::from(s)) @ me <~ new sums(n, s);
            on note(..) {}
            table other(n: u8);
            other(or_cancel!(vec![xs][0][usize::from(n)])) <= list(xs, n);
            other(or_cancel!([1, 2][usize::from(n)] + "a".as_bytes()[usize::from(n)])) <= list(_, n);
            other(or_cancel!(vec![n - 1; 2][1])) <= list(_, n);
            other(or_cancel!({ let mut p = 1u8; while p < n.max(200) { p *= 2; } p })) <= list(_, n);
            view gap(first_gap(x)) <= less(1), for x in 0..=255u8;
            // An atom guards the literals after it, and a pattern's names are scoped to its rule.
            event may(o: Option<u8>);
            table is(o: Option<u8>);
            may(n.checked_sub(1)) <= list(_, n);
            is(Some(n)) <= list(_, n);
            other(v) <= may(o), is(o), let v = o.unwrap();
            event inner(identity) <= may(Some(identity));
            other(identity(x)) <= inner(x);
            table corners(at: (u8, u8));
            corners(or_cancel!((n % 2, 0))) <= list(_, n);
            view free(x) <= other(x), !corners((x, 0) | (0, x));
            other(or_cancel!(match n { v if 9 / v > 4 => 1, _ => 0 })) <= list(_, n);
            other(or_cancel!(std::num::NonZeroU8::new((n - 1) | n).unwrap().get())) <= list(_, n);
            on list(..), for z in 199..200 { parts(or_cancel!(z + z), 0) <=; other(z) <=; }
        }
    }
}

mod stops {
    anabranch::protocol! {
        /// Errors that would cancel only a part of a request, in each position of a rule.
        protocol halves;
        role node;
        request pay(case: bool, k: u8, n: u8) -> () at node;
        request add(n: u8) -> () at node;
        at node {
            durable table purse(k: u8 => n: u8);
            table marks(n: u8);
            purse(k, purse[k].unwrap_or(100) - max(n)) <+ pay(_, true, k, n);
            marks(rest) <= pay(_, false, k, n), purse(_, have), if have > k, let rest = n - 1, !purse(rest, _);
            marks(n) <= purse(k, _), if k + 250 > 251, pay(_, false, 7, n);
            on pay(_, false, k, n), if k == 3 { marks(n * 90) <= if n > 1; marks(k) <=; }
            reply pay(req) <~ pay(req, ..);
            marks(sum(n)) <= add(_, n), for _ in 0..90;
            reply add(req) <~ add(req, _);
        }
    }
}

mod mixes {
    anabranch::protocol! {
        /// Views whose arithmetic has no value while only some of a tick's rows have come, and an alarm of one rule.
        protocol halfway;
        role node;
        request put(x: u64) -> () at node;
        at node {
            reply put(req) <~ put(req, _);
            var low(n: Max<u64>);
            var high(n: Max<u64>);
            low(x) <= put(_, x);
            high(x) <= put(_, x);
            view over(h - l) <= high(h), low(l);
            view under(l - h) <= high(h), low(l);
            table pairs(x: u64, i: u64);
            pairs(x, i) <= put(_, x), for i in 0..2;
            view size(x => count(i)) <= pairs(x, i);
            view extra(x, n - 2) <= size(x, n);
            table incarnations(n: u64);
            incarnations(n) <= start(n);
            view alarm(why: String);
            alarm(format!("life {n}")) <= incarnations(n);
        }
        never odd() <= over(a) at _, under(b) at _, extra(_, c) at _, if a + b + c > 0;
    }
}

/// Totals over all runs of a protocol.
#[derive(Default, Debug)]
pub struct Seen {
    ticks: usize,
    crashes: usize,
    broken: usize,
    sent: usize,
    answered: usize,
    rows: usize,
}

/// Runs each role on all three engines, `runs` times for `steps` macro-steps, and panics at a difference. A relation
/// that never had a row shows a gap in the inputs, and is allowed only if it is listed in `idle`.
pub fn compare(
    descriptor: &'static dyn Protocol,
    instances: &[u32],
    runs: u64,
    steps: usize,
    idle: &[&str],
) -> Seen {
    let mut seen = Seen::default();
    let mut alive = BTreeSet::new();
    let mut all = BTreeSet::new();
    let mut layout = Layout::of(instances);
    for (role, info) in layout.roles.iter_mut().zip(descriptor.role_infos) {
        role.partitions = if info.partitioned { 2 } else { 1 };
    }
    for role in 0..instances.len() as u16 {
        let program = echo::program(descriptor, layout.clone(), role).expect("its own text");
        let own = |r: &&anabranch_lang::ir::Relation| r.role.is_some_and(|r| r.0 == u32::from(role));
        all.extend(program.protocol.relations.iter().filter(own).map(|r| (role, r.name.clone())));
        let compiled = |p: &Program| -> Box<dyn Engine> {
            Box::new(Compiled::new(p.protocol.clone(), descriptor, &p.setup))
        };
        let plan: Arc<RolePlan> = lower(&program.protocol, RoleId(u32::from(role))).into();
        let executor = |p: &Program| -> Box<dyn Engine> {
            let (protocol, leaves) = (p.protocol.clone(), p.leaves.clone());
            Box::new(Exec::with_plan(protocol, plan.clone(), leaves, &p.setup, &p.defaults))
        };
        for seed in 0..runs {
            let mut echo = Echo::new(descriptor, &program, Rng::part(seed, u64::from(role)), steps);
            let ran = run(&program, Inputs::Echo(&mut echo), Some(&compiled), &mut |_, outcome, _| {
                for (rel, rows) in &outcome.facts {
                    alive.insert((role, program.protocol.relation(*rel).name.clone()));
                    seen.rows += rows.len();
                }
                seen.sent += outcome.sent.len();
                seen.answered += outcome.answered.len();
            });
            let name = descriptor.name;
            if let Some(difference) = ran.difference {
                panic!("{name} compiled, role {role}, seed {seed}: {difference}\n{}", ran.script);
            }
            let again = run(&program, Inputs::Script(&ran.script), Some(&executor), &mut |_, _, _| {});
            if let Some(difference) = again.difference {
                panic!("{name} executed, role {role}, seed {seed}: {difference}\n{}", ran.script);
            }
            seen.ticks += ran.ticks;
            seen.crashes += ran.crashes;
            seen.broken += ran.broken;
        }
    }
    let quiet: Vec<&str> = all.difference(&alive).map(|(_, name)| name.as_str()).collect();
    println!("{}: {seen:?}, idle: {quiet:?}", descriptor.name);
    assert!(quiet.iter().all(|name| idle.contains(name)), "never had a row: {quiet:?}");
    assert!(seen.crashes > 0 && seen.sent + seen.answered > 0);
    seen
}

#[test]
fn two_phase_commit() {
    compare(two_pc::two_pc::protocol(), &[2, 2], 50, 60, &[]);
    compare(two_pc::two_pc_scaled::two_pc_scaled::protocol(), &[2, 2, 2], 25, 50, &[]);
}

#[test]
fn multi_paxos() {
    // Relations of a leader or candidate, which must know the members and have promises from a majority of them. Random
    // inputs do not get that far. See the next test.
    let leading = [
        "accepts",
        "member_warnings",
        "old_vote_count",
        "slot_offset",
        "last_offset",
        "progress_check",
        "backing_voters",
        "first_new_slot",
        "campaign",
        "promise_quorum",
        "stepped_down",
        "responsive_count",
        "last_voted_slot",
        "stable_ballot_timer",
        "highest_vote",
        "leading",
        "large_in_flight",
        "open",
        "reporter_count",
        "old_votes",
        "recent_progress",
        "promises",
        "propose",
        "heartbeat_timer",
        "resend_timer",
        "promise_tally",
        "to_propose",
        "batch_ready",
        "held_promises",
        "reelection_timer",
        "owns_top",
        "serving",
        "stalled_floor",
        "floor_stuck",
        "held_count",
        "admitted",
        "next_chunk",
        "live_acceptors",
        "warning",
        "is_large",
        "complete_promise",
        "won",
        "step_down",
    ];
    // No disk is lost here. See `linearizable.rs`.
    let lost = [
        "recovering",
        "abstains",
        "alarm",
        "back",
        "known_losses",
        "lost",
        "losses_before",
        "recovery_timer",
        "rejoined",
        "replaced",
    ];
    // Reads need a majority's confirmation, and the log never exceeds `keep_bytes`.
    let rare = [
        "executed_change",
        "changes",
        "read_queue_full",
        "queue_full",
        "misconfigured",
        "change_timeout",
        "abort_change",
        "read_index",
        "confirmed_by_quorum",
        "log_over_limit",
        "log_over_double",
        "overload_check",
        "overloaded",
        "kv.answer",
        "kv.ask",
        "read_index_known",
        "read_timeout",
        "awaiting_execution",
    ];
    // Random pieces never form a complete snapshot either.
    let images = [
        "send_chunks",
        "outgoing_snapshots",
        "snapshot_installed",
        "kv.image",
        "kv.load",
        "kv.save",
        "early_chunks",
        "send_timeout",
    ];
    let idle = [&leading[..], &lost, &rare, &images].concat();
    compare(multi_paxos::multi_paxos::protocol(), &[2, 3, 3], 15, 60, &idle);
}

/// Compares every tick of a whole deployment under all faults. Replicas keep few slots, so a lagging one gets a
/// snapshot.
#[test]
fn multi_paxos_as_a_whole() {
    let protocol = multi_paxos::multi_paxos::protocol();
    let params =
        [("keep", 4), ("piece_bytes", 10), ("at_once", 2)].map(|(name, n)| (name.to_string(), Value::Int(n)));
    let tester = Tester::new(protocol, Layout::of(&[2, 3, 3]), params.into()).expect("its own text");
    let workload = Workload::random(tester.protocol, tester.layout.clone());
    let shape = Shape { clients: 4, requests: 40, faults: Faults::all(), ..Shape::default() };
    let (mut compared, mut answered, mut faults) = (0, 0, 0);
    for seed in 0..3 {
        let outcome = tester.run_compared(&tester.plan(&shape, &workload, seed));
        assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
        compared += outcome.compared;
        answered += outcome.calls.iter().filter(|call| matches!(call.end, End::Ok(_))).count();
        faults += outcome.faults.total();
    }
    println!(
        "multi_paxos as a whole: {compared} ticks compared, {answered} requests answered, {faults} faults"
    );
    assert!(compared > 3_000 && answered > 50 && faults > 15);
}

#[test]
fn votes() {
    compare(voting::voting::protocol(), &[2, 2], 25, 40, &[]);
    compare(voting::voting_scaled::voting_scaled::protocol(), &[2, 2, 2, 2], 25, 40, &[]);
}

#[test]
fn microbenchmarks() {
    compare(micro::independent::independent::protocol(), &[1, 2], 15, 30, &[]);
    compare(micro::independent_scaled::independent_scaled::protocol(), &[1, 2, 1], 15, 30, &[]);
    compare(micro::functional::functional::protocol(), &[1], 15, 30, &[]);
    compare(micro::functional_scaled::functional_scaled::protocol(), &[1, 1], 15, 30, &[]);
    compare(micro::monotone::monotone::protocol(), &[1, 2], 15, 30, &[]);
    compare(micro::monotone_scaled::monotone_scaled::protocol(), &[1, 2, 1], 15, 30, &[]);
    compare(micro::state_machine::state_machine::protocol(), &[1], 15, 30, &[]);
    compare(micro::state_machine_scaled::state_machine_scaled::protocol(), &[1, 1], 15, 30, &[]);
    compare(micro::cohash::cohash::protocol(), &[1, 2], 15, 30, &[]);
    compare(micro::cohash_scaled::cohash_scaled::protocol(), &[1, 2], 15, 30, &[]);
    compare(micro::dependencies::dependencies::protocol(), &[1, 2], 15, 30, &[]);
    compare(micro::dependencies_scaled::dependencies_scaled::protocol(), &[1, 2], 15, 30, &[]);
    compare(micro::partial::partial::protocol(), &[1, 2], 15, 30, &[]);
    compare(micro::partial_scaled::partial_scaled::protocol(), &[1, 2, 2], 15, 30, &[]);
}

#[test]
fn arithmetic_errors() {
    compare(arithmetic::calculations::protocol(), &[2], 60, 50, &["gap"]);
}

#[test]
fn all_engines_stop_in_the_same_ticks() {
    assert!(compare(stops::halves::protocol(), &[1], 60, 50, &[]).broken > 50);
}

/// The violation names the rule.
#[test]
fn an_arithmetic_error_is_a_violation() {
    let protocol = arithmetic::calculations::protocol();
    let tester = Tester::new(protocol, Layout::of(&[2]), Default::default()).expect("its own text");
    let workload = Workload::random(tester.protocol, tester.layout.clone());
    let shape = Shape { clients: 2, requests: 20, ..Shape::default() };
    let violation =
        (0..10).find_map(|seed| tester.run_compared(&tester.plan(&shape, &workload, seed)).violation);
    let violation = violation.expect("somebody divides by zero");
    assert_eq!(violation.property, "no-value", "{}", violation.text);
    assert!(violation.text.contains("side_by_side.rs:"), "{}", violation.text);
}

#[test]
fn errors_in_intermediate_states_are_no_violation() {
    let tester =
        Tester::new(mixes::halfway::protocol(), Layout::of(&[1]), Default::default()).expect("its own text");
    let workload = Workload::random(tester.protocol, tester.layout.clone());
    let outcome = tester.run_compared(&tester.plan(&Shape::default(), &workload, 0));
    assert!(outcome.violation.is_none(), "{:?}", outcome.violation);
    assert!(outcome.calls.iter().any(|call| matches!(call.end, End::Ok(_))));
}

/// Traced nodes keep all their rows for the comparison, but deployed nodes do not.
#[test]
fn an_alarm_is_seen_without_tracing() {
    use anabranch_core::node::{NodePosition, Outbox, Setup, TickArgs};
    let position = NodePosition { role: 0, instance: 0, partition: 0 };
    let mut node = mixes::halfway::protocol().node(Setup::first(Arc::new(Layout::of(&[1])), position));
    node.tick(&TickArgs { now_ms: 0, seed: 0 }, &mut Outbox::default()).expect("nothing breaks");
    assert_eq!(node.rows("alarm").map(|rows| rows.len()), Some(1));
}

#[test]
fn the_example_and_the_template() {
    compare(counter::replicated_counter::protocol(), &[1, 3], 40, 50, &[]);
    compare(template::kv::protocol(), &[2], 40, 50, &[]);
}
