//! MultiPaxos as shipped is linearizable and answers every request under all faults. Broken variants are in `tests/paxos`.
//! `SEEDS=1000` tries more, `SEEDS=1000..2000` others.

use anabranch_core::node::{Layout, Protocol, RoleInfo, RoleLayout};
use anabranch_core::value::Value;
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::campaign::{AtEnd, Options, must_pass};
use anabranch_verifier::sim::faults::Point;
use anabranch_verifier::sim::kv::{Linearizable, Store, commands, commands_and_reads};
use anabranch_verifier::sim::{
    Check, End, Fault, FaultKind, Faults, Kind, Outcome, RunEnd, Runtime, Shape, Tester, Workload,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

fn tester(protocol: &'static dyn Protocol) -> Result<Tester, Vec<String>> {
    // Keep few slots, so that lagging replicas need snapshots, in several pieces. Execute few slots per tick.
    let few = [("keep", 6), ("piece_bytes", 100), ("pieces_ahead", 3), ("at_once", 2)];
    let few = few.map(|(name, n)| (name.to_string(), Value::Int(n))).into();
    let tester = Tester::new(protocol, Layout::of(&[3, 3, 3]), few)?;
    Ok(tester.with_check(Linearizable::maker(Store)))
}

fn workload(protocol: &'static dyn Protocol) -> Workload {
    Workload::of(protocol, tester(protocol).unwrap().layout, commands_and_reads())
}

fn options(seeds: u64) -> Options {
    let shape = Shape { clients: 8, requests: 80, faults: Faults::all(), ..Shape::default() };
    Options { seeds, threads: 2, compare: 60, shrink: 1_000_000, shape, ..Options::default() }
}

/// Like `options`, but uses the seeds in `SEEDS` if that is set.
fn asked_or(seeds: u64) -> Options {
    let Ok(asked) = std::env::var("SEEDS") else { return options(seeds) };
    let (first, end) = asked.split_once("..").unwrap_or(("0", &asked));
    let [first, end] = [first, end].map(|n| n.parse::<u64>().expect("SEEDS is a number or a range"));
    Options { first, ..options(end - first) }
}

#[test]
fn multi_paxos_is_linearizable_under_all_faults() {
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let options = Options { least_faults: 5, least_answered: 40, ..asked_or(10) };
    let report = must_pass(&|| tester(shipped), &workload(shipped), &options);
    println!("{report}");
    assert!(report.compared > 0);
}

/// Prepares a plan for timing tests: uniform links, no fencing, and only the proposers may speculate.
fn as_deployed(plan: &mut anabranch_verifier::sim::Plan) {
    (plan.vary.uneven, plan.vary.cuts_off) = (false, false);
    plan.vary.committing = if plan.vary.speculates { 0b110 } else { 0 };
}

/// The longest time without a response to any client, in milliseconds, if the fault `sick` starts after half a second.
fn longest_silence(shipped: &'static dyn Protocol, instances: &[u32], sick: FaultKind) -> u64 {
    let mut tester = Tester::new(shipped, Layout::of(instances), Default::default()).unwrap();
    // Other tests check that the logs agree. Here that check would dominate the run time.
    tester.every = 1000;
    let workload = Workload::of(shipped, tester.layout.clone(), commands());
    let shape = Shape { clients: 8, requests: 400, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, 1);
    // Each client sends fifty requests per second.
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 20_000);
    plan.vary.beat_us = 0;
    as_deployed(&mut plan);
    plan.faults = vec![Fault { at_us: 500_000, what: sick.clone() }];
    plan.calm_us = plan.faults[0].ends_us().max(5_000_000);
    let outcome = tester.run(&plan);
    assert!(outcome.violation.is_none(), "{sick:?}: {:?}", outcome.violation);
    let mut ends: Vec<u64> =
        outcome.calls.iter().map(|call| call.ended_us).filter(|&at| at > 450_000).collect();
    ends.sort_unstable();
    ends.windows(2).map(|two| two[1] - two[0]).max().unwrap_or(u64::MAX) / 1000
}

/// Whatever one node suffers from, the others go on.
#[test]
fn one_sick_node_does_not_stop_the_others() {
    let long = 4_000_000;
    let ways = |node: u32| {
        [
            ("dead", FaultKind::Crash { node, point: Point::Now, power: false, down_us: long }),
            ("stopped", FaultKind::Slow { node, by_us: long, for_us: long }),
            ("its disk hangs", FaultKind::Disk { node, by_us: long, for_us: long }),
        ]
    };
    for (name, node) in [("proposer.1", 1), ("acceptor.0", 2), ("replica.0", 5)] {
        for (how, sick) in ways(node) {
            let ms =
                longest_silence(anabranch_protocols::multi_paxos::multi_paxos::protocol(), &[2, 3, 3], sick);
            println!("{name} {how}: nobody is answered for {ms} ms");
            assert!(ms < 2000, "{name} {how}: {ms} ms");
        }
    }
}

/// The leader's heartbeats continue, so this failover takes longer.
#[test]
fn a_leader_whose_proxy_is_stopped_is_replaced() {
    let scaled = anabranch_protocols::multi_paxos::multi_paxos_scaled::multi_paxos_scaled::protocol();
    assert_eq!(scaled.roles[3], "proxy");
    let stopped = |node| FaultKind::Slow { node, by_us: 8_000_000, for_us: 8_000_000 };
    let longest = [6, 7].map(|proxy| longest_silence(scaled, &[2, 1, 3, 2, 1], stopped(proxy)));
    assert!((1000..2500).contains(&longest[0].max(longest[1])), "{longest:?} ms");
}

/// The proposers are partitioned from each other for three seconds, and both reach the acceptors.
#[test]
fn a_proposer_that_is_cut_off_deposes_nobody() {
    use anabranch_verifier::trace::What;
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let tester = Tester::new(shipped, Layout::of(&[2, 3, 1]), Default::default()).unwrap();
    let workload = Workload::of(shipped, tester.layout.clone(), commands());
    let shape = Shape { clients: 2, requests: 10, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, 1);
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 800_000);
    as_deployed(&mut plan);
    let what =
        FaultKind::Partition { from: vec![0], to: vec![1], both: true, broken: false, for_us: 3_000_000 };
    (plan.faults, plan.calm_us) = (vec![Fault { at_us: 1_000_000, what }], 4_000_000);
    let (outcome, trace) = tester.trace(&plan);
    assert_eq!(outcome.violation, None);
    let sent = |name: &str| {
        let since = trace.steps.iter().filter(|step| step.time_us > 1_000_000);
        since.filter(|step| matches!(&step.what, What::Send { fact, .. } if fact.relation == name)).count()
    };
    assert!(sent("pre_vote_request") > 0, "a proposer misses the leader");
    assert_eq!(sent("phase1a"), 0, "but it starts no election");
}

/// Runs two proposers, three acceptors and three replicas under `faults`, with a command every `think_us`. Every
/// command counts as long (`long_bytes` is 0). Returns the time and text of each message called `name`.
fn sent_under(faults: Vec<Fault>, requests: u32, think_us: u64, name: &str) -> Vec<(u64, String)> {
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let params = [("long_bytes".to_string(), Value::Int(0))].into();
    let tester = Tester::new(shipped, Layout::of(&[2, 3, 3]), params).unwrap();
    let workload = Workload::of(shipped, tester.layout.clone(), commands());
    let shape = Shape { clients: 1, requests, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, 1);
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = think_us);
    (plan.vary.beat_us, plan.vary.repeats) = (0, false);
    as_deployed(&mut plan);
    (plan.calm_us, plan.faults) = (faults.iter().map(Fault::ends_us).max().unwrap_or(0), faults);
    let (outcome, trace) = tester.trace(&plan);
    assert_eq!(outcome.violation, None);
    trace.sent(name).map(|(time_us, _, fact)| (time_us, format!("{fact:?}"))).collect()
}

/// The leader's timer fires, the client retries, and the other proposer forwards the retry.
#[test]
fn a_command_that_is_late_goes_to_each_acceptor_once() {
    let slow =
        |node| Fault { at_us: 900_000, what: FaultKind::Disk { node, by_us: 800_000, for_us: 600_000 } };
    let sent = sent_under([2, 3, 4].map(slow).into(), 1, 1_000_000, "phase2a");
    let values = sent.iter().filter(|(_, text)| text.contains("Ok(")).count();
    assert!(values == 3 && sent.len() > 3, "{sent:#?}");
}

#[test]
fn a_ballot_leads_though_phase_1_takes_seconds() {
    let slow =
        |node| Fault { at_us: 0, what: FaultKind::Disk { node, by_us: 2_000_000, for_us: 16_000_000 } };
    let beats = sent_under([2, 3, 4].map(slow).into(), 1, 16_000_000, "heartbeat");
    assert!(beats[0].0 < 16_000_000, "{:?}", beats[0]);
}

#[test]
fn leaders_stop_stepping_down_if_long_commands_take_seconds() {
    let slow =
        |node| Fault { at_us: 900_000, what: FaultKind::Disk { node, by_us: 2_700_000, for_us: 45_000_000 } };
    let ballots = sent_under([2, 3, 4].map(slow).into(), 14, 1_000_000, "phase1a");
    let last_us = ballots.last().unwrap().0;
    assert!((2_000_000..22_000_000).contains(&last_us), "{ballots:#?}");
}

/// All commands that were chosen during a partition reach the replica at once.
#[test]
fn a_replica_that_catches_up_executes_few_slots_in_a_tick() {
    use anabranch_verifier::trace::What;
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let params = [("at_once".to_string(), Value::Int(2))].into();
    let tester = Tester::new(shipped, Layout::of(&[1, 1, 3]), params).unwrap();
    let workload = Workload::of(shipped, tester.layout.clone(), commands());
    let shape = Shape { clients: 8, requests: 24, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, 1);
    plan.vary.uneven = false;
    let what = FaultKind::Partition {
        from: vec![0, 3, 4],
        to: vec![2],
        both: true,
        broken: false,
        for_us: 2_000_000,
    };
    (plan.faults, plan.calm_us) = (vec![Fault { at_us: 0, what }], 2_500_000);
    let (outcome, trace) = tester.trace(&plan);
    assert_eq!(outcome.violation, None);
    let (mut came, mut done) = (Vec::new(), Vec::new());
    for step in &trace.steps {
        if let What::Tick(tick) = &step.what
            && tick.node == 2
        {
            came.push(tick.inputs.iter().filter(|fact| fact.relation == "chosen").count());
            done.push(tick.derived.iter().filter(|derived| derived.fact.relation == "kv.done").count());
        }
    }
    assert!(came.iter().max() > Some(&2) && done.iter().sum::<usize>() >= 24, "{came:?} {done:?}");
    assert_eq!(done.iter().max(), Some(&2));
}

/// The leader reaches no majority of acceptors, or no replica. The other proposer still hears it, and reaches all
/// nodes.
#[test]
fn a_leader_that_reaches_no_majority_steps_down() {
    for others in [vec![2, 3], vec![5, 6, 7]] {
        let silence = |proposer| {
            let (from, to) = (vec![proposer], others.clone());
            let cut = FaultKind::Partition { from, to, both: true, broken: true, for_us: 9_500_000 };
            longest_silence(anabranch_protocols::multi_paxos::multi_paxos::protocol(), &[2, 3, 3], cut)
        };
        let ms = silence(0).max(silence(1));
        assert!((1000..8000).contains(&ms), "without {others:?} nobody is answered for {ms} ms");
    }
}

/// Any node may lose its disk, among all other faults. The leader must wait when it is 40 slots ahead of the replicas.
#[test]
fn a_lost_disk_is_survived_among_all_faults() {
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let make = || -> Result<Tester, Vec<String>> {
        // Replicas keep a bounded number of slots. For some commands, the limit in bytes applies first.
        let few = [("keep", 6), ("keep_bytes", 350), ("long_bytes", 0), ("window", 40), ("piece_bytes", 100)];
        let few = few.map(|(name, n)| (name.to_string(), Value::Int(n))).into();
        let tester = Tester::new(shipped, Layout::of(&[3, 3, 3]), few)?;
        Ok(tester.with_check(Linearizable::maker(Store)))
    };
    let shape = Shape { faults: Faults::all().with(Kind::Replace, 1.0), ..options(12).shape };
    let report = must_pass(&make, &workload(shipped), &Options { shape, ..options(12) });
    println!("{report}");
    assert!(report.compared > 0);
}

/// The acceptors lose their disks in turn, under load, each at a critical moment. The latest chosen values are then
/// known only to that acceptor, to an acceptor that is down for some seconds, and to a replica that cannot reach the
/// others. The next leader's quorum is thus the acceptor that lost its disk and one that never saw those values.
fn acceptors_lose_their_disks(seed: u64, hides_losses: bool) -> Outcome {
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let tester = Tester::new(shipped, Layout::of(&[1, 3, 3]), Default::default()).unwrap();
    let mut tester = tester.with_check(Linearizable::maker(Store));
    // Diverged logs stay diverged, so an occasional check is enough.
    tester.every = 50;
    let workload = Workload::of(shipped, tester.layout.clone(), commands());
    let runtime = Runtime { hides_losses, ..Runtime::default() };
    let shape = Shape { clients: 6, requests: 600, faults: Faults::none(), runtime, ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, seed);
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 360_000);
    plan.vary.uneven = false;
    let (proposer, acceptors, replicas) = (0, [1, 2, 3], [4, 5, 6]);
    let silent = |from: u32, to: Vec<u32>, for_us: u64| FaultKind::Partition {
        from: vec![from],
        to,
        both: false,
        broken: false,
        for_us,
    };
    let dead = |node: u32, down_us: u64| FaultKind::Crash { node, point: Point::Now, power: false, down_us };
    for round in 0..3 {
        let [lost, away, ignorant] = [0, 1, 2].map(|i| acceptors[(round + i) % 3]);
        let at_us = 1_500_000 + round as u64 * 12_000_000;
        let deaf = [&acceptors[..], &replicas[1..]].concat();
        let faults = [
            (0, silent(proposer, vec![ignorant, replicas[1], replicas[2]], 450_000)),
            (0, silent(replicas[0], deaf, 4_000_000)),
            (440_000, dead(proposer, 50_000)),
            (440_000, dead(away, 3_000_000)),
            (440_000, FaultKind::Replace { node: lost, down_us: 50_000 }),
        ];
        plan.faults.extend(faults.map(|(after, what)| Fault { at_us: at_us + after, what }));
    }
    plan.calm_us = plan.faults.iter().map(Fault::ends_us).max().unwrap_or(0);
    tester.run(&plan)
}

#[test]
fn acceptors_may_lose_their_disks_one_after_the_other() {
    for seed in 0..4 {
        let outcome = acceptors_lose_their_disks(seed, false);
        assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
        assert_eq!(outcome.faults.0[&Kind::Replace], 3);
        // Each acceptor must recover before the next loses its disk, or there would be no majority.
        let answered = outcome.calls.iter().filter(|call| matches!(call.end, End::Ok(_))).count();
        assert!(answered > 500, "seed {seed}: {answered} of 600 answered");
    }
}

/// These runs detect an acceptor that restarts with an empty disk as if it were new.
#[test]
fn an_acceptor_that_does_not_recover_is_noticed() {
    let caught = (0..10).find_map(|seed| acceptors_lose_their_disks(seed, true).violation);
    println!("{}", caught.expect("some run shows it").property);
}

/// Five acceptors and five replicas, of which three each are voting members at the start.
fn of_five(protocol: &'static dyn Protocol) -> Result<Tester, Vec<String>> {
    let params = [("keep", 6), ("long_bytes", 0), ("acceptors", 3), ("replicas", 3), ("fewest", 3)];
    let params = params.map(|(name, n)| (name.to_string(), Value::Int(n))).into();
    let tester = Tester::new(protocol, Layout::of(&[3, 5, 5]), params)?;
    let counts = Arc::new(|| -> Box<dyn Check> {
        Box::new(AtEnd { name: "wishes", rest_us: 0, check: count_wishes })
    });
    Ok(tester.with_check(Linearizable::of(Store, &["submit", "read"])).with_check(counts))
}

/// Generates store commands, and occasionally a request to add or remove up to two members of each role.
fn commands_and_members(tester: &Tester) -> Workload {
    let (commands, slots) = (commands_and_reads(), tester.layout.roles[1].instances as usize);
    let some = move |role: u16, rng: &mut Rng| {
        Value::List((0..rng.below(3)).map(|_| Value::Addr(role, rng.below(slots) as u32)).collect())
    };
    let generator = move |rng: &mut Rng, number: u32| match rng.below(12) {
        0 => ("membership".to_string(), vec![some(1, rng), some(2, rng), Value::Bool(rng.below(2) == 0)]),
        _ => commands(rng, number),
    };
    Workload::of(tester.protocol, tester.layout.clone(), Arc::new(generator))
}

/// The number of successful membership changes.
static GRANTED: AtomicUsize = AtomicUsize::new(0);

fn count_wishes(end: &RunEnd<'_>) -> Result<(), String> {
    let wishes = end.calls.iter().filter(|call| end.shapes.request(call.tag).name == "membership");
    GRANTED.fetch_add(wishes.filter(|call| matches!(call.end, End::Ok(_))).count(), Ordering::Relaxed);
    Ok(())
}

/// The scaled protocol, with two partitions for each acceptor and each proxy.
fn scaled(layout: &[u32], params: &[(&str, i128)]) -> Result<Tester, Vec<String>> {
    let protocol = anabranch_protocols::multi_paxos::multi_paxos_scaled::multi_paxos_scaled::protocol();
    let size = |(role, info): (usize, &RoleInfo)| RoleLayout {
        instances: layout[info.whole.map_or(role, usize::from)],
        partitions: if info.partitioned { 2 } else { 1 },
    };
    let roles = protocol.role_infos.iter().enumerate().map(size).collect();
    let params = params.iter().map(|(name, n)| (name.to_string(), Value::Int(*n))).collect();
    Ok(Tester::new(protocol, Layout { roles }, params)?
        .with_check(Linearizable::of(Store, &["submit", "read"])))
}

#[test]
fn the_scaled_protocol_changes_members_under_all_faults() {
    let make = || scaled(&[2, 4, 4], &[("keep", 6), ("acceptors", 3), ("replicas", 3), ("fewest", 3)]);
    let tester = make().unwrap();
    let shape = Shape { faults: Faults::all().with(Kind::Replace, 1.0), ..options(0).shape };
    let options = Options { shape, compare: 0, ..asked_or(5) };
    println!("{}", must_pass(&make, &commands_and_members(&tester), &options));
}

/// One partition of `acceptor.1` is unreachable while its arbiter runs. Removing `acceptor.2` would leave no quorum.
#[test]
fn an_acceptor_needs_all_its_partitions() {
    let tester = scaled(&[1, 3, 3], &[]).unwrap();
    let (commands, leaving) = (commands(), Value::List([Value::Addr(1, 2)].into()));
    let generator = move |rng: &mut Rng, number: u32| match number {
        0 => ("membership".to_string(), vec![leaving.clone(), Value::List([].into()), Value::Bool(false)]),
        _ => commands(rng, number),
    };
    let workload = Workload::of(tester.protocol, tester.layout.clone(), Arc::new(generator));
    let shape = Shape { clients: 1, requests: 2, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, 1);
    plan.clients[0].iter_mut().for_each(|ask| ask.think_us = 1_500_000);
    plan.vary.uneven = false;
    let long = 20_000_000;
    let to = (0..tester.layout.nodes()).filter(|&node| node != 3).collect();
    let what = FaultKind::Partition { from: vec![3], to, both: true, broken: false, for_us: long };
    plan.faults = vec![Fault { at_us: 1_000_000, what }];
    plan.calm_us = plan.faults[0].ends_us();
    let outcome = tester.run(&plan);
    assert_eq!(outcome.violation, None);
    let ends: Vec<_> =
        outcome.calls.iter().map(|call| (matches!(call.end, End::Ok(_)), call.ended_us < long)).collect();
    assert_eq!(ends, [(false, true), (true, true)], "the change is refused, and the command answered");
}

/// If the acceptor became a member before it had recovered, one more lost disk would leave two of four permanently.
#[test]
fn an_acceptor_counts_only_once_it_can_vote() {
    let tester = of_five(anabranch_protocols::multi_paxos::multi_paxos::protocol()).unwrap();
    let wish = vec![Value::List([Value::Addr(1, 3)].into()), Value::List([].into()), Value::Bool(true)];
    let generator = move |_: &mut Rng, _| ("membership".to_string(), wish.clone());
    let workload = Workload::of(tester.protocol, tester.layout.clone(), Arc::new(generator));
    let shape = Shape { clients: 1, requests: 1, faults: Faults::none(), ..Shape::default() };
    for (down_us, granted) in [(1000, true), (20_000_000, false)] {
        let mut plan = tester.plan(&shape, &workload, 1);
        plan.clients[0][0].think_us = 3_000_000;
        plan.vary.uneven = false;
        plan.faults = vec![Fault { at_us: 2_000_000, what: FaultKind::Replace { node: 6, down_us } }];
        plan.calm_us = plan.faults[0].ends_us();
        let outcome = tester.run(&plan);
        assert_eq!(outcome.violation, None);
        assert_eq!(matches!(outcome.calls[0].end, End::Ok(_)), granted);
    }
}

#[test]
fn members_change_among_all_faults() {
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let shape = Shape { faults: Faults::all().with(Kind::Replace, 1.0), ..options(0).shape };
    let report = must_pass(
        &|| of_five(shipped),
        &commands_and_members(&of_five(shipped).unwrap()),
        &Options { shape, compare: 0, ..asked_or(10) },
    );
    println!("{report}\n{} membership changes succeeded", GRANTED.load(Ordering::Relaxed));
}

/// A single replica whose messages to itself are not delivered, so that it executes only slot 0.
#[test]
#[allow(clippy::arc_with_non_send_sync)]
fn a_replica_drops_a_growing_backlog_that_others_have_executed() {
    use anabranch_core::data::Data;
    use anabranch_core::node::{NodeIndex, Setup, TickArgs};
    use anabranch_protocols::multi_paxos::kv::Command;
    use anabranch_verifier::compiled::Compiled;
    use anabranch_verifier::engine::{Engine, Facts, Input};
    let shipped = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let ir = Arc::new(anabranch_lang::parse_str(shipped.text).protocol.unwrap());
    let rel = |name: &str| {
        anabranch_lang::ir::RelId(ir.relations.iter().rposition(|r| r.name == name).unwrap() as u32)
    };
    let layout = Arc::new(Layout::of(&[1, 1, 2]));
    let params =
        [("keep_bytes", 10), ("at_once", 1)].map(|(name, n)| (name.to_string(), Value::Int(n))).into();
    let setup = Setup { params, ..Setup::first(layout.clone(), layout.position(NodeIndex(2)).unwrap()) };
    let mut replica = Compiled::new(ir.clone(), shipped, &setup);
    let mut slots_after = |arrived: Facts, fired: Facts| {
        let args = TickArgs { now_ms: 0, seed: 0 };
        let mut input = Input { args, arrived, fired };
        while replica.tick(&input).unwrap().deferred {
            input = Input::empty(args);
        }
        replica.resting().get(&rel("log")).map_or(0, |rows| rows.len())
    };
    let chosen = |slots: std::ops::Range<u64>| {
        let value = |number| {
            Ok::<_, ()>((anabranch_core::id::Req { session: 1, number }, Command::Get("key".into())))
        };
        Facts::from([(
            rel("chosen"),
            slots.map(|slot| vec![slot.to_value(), value(slot).to_value()]).collect(),
        )])
    };
    let period = std::time::Duration::from_secs(5).to_value();
    let (none, review) =
        (Facts::new, || Facts::from([(rel("overload_check"), [vec![period.clone()]].into())]));
    slots_after(none(), none());
    slots_after([(rel("replica_progress"), [vec![Value::Addr(2, 1), Value::Int(25)]].into())].into(), none());
    assert_eq!(slots_after(chosen(0..20), none()), 19);
    assert_eq!([0; 2].map(|_| slots_after(none(), review())), [19; 2], "it has not grown");
    assert_eq!(slots_after(chosen(20..30), none()), 29);
    assert_eq!(slots_after(none(), review()), 6, "the next slot, and those that nobody has executed");
}
