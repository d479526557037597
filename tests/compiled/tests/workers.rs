//! Nodes that share workers, in the simulator: multiplexed connections, the shared journal, and crashes of whole workers.

use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use anabranch_verifier::sim::campaign::{Options, Report, campaign};
use anabranch_verifier::sim::checks::AtomicCommit;
use anabranch_verifier::sim::file::Counterexample;
use anabranch_verifier::sim::kv::{Linearizable, Store, commands_and_reads};
use anabranch_verifier::sim::{Faults, Kind, Plan, Runtime, Shape, Tester, Workload};

type Make = fn() -> Result<Tester, Vec<String>>;

fn two_pc() -> Result<Tester, Vec<String>> {
    let protocol = anabranch_protocols::two_pc::two_pc::protocol();
    let tester = Tester::new(protocol, Layout::of(&[1, 3]), Default::default())?;
    Ok(tester.with_check(AtomicCommit::maker("commit", "applied", 1, "participant")))
}

fn multi_paxos() -> Result<Tester, Vec<String>> {
    let protocol = anabranch_protocols::multi_paxos::multi_paxos::protocol();
    let tester = Tester::new(protocol, Layout::of(&[2, 3, 2]), [("keep".to_string(), Value::Int(6))].into())?;
    Ok(tester.with_check(Linearizable::maker(Store)))
}

fn workload(tester: &Tester) -> Workload {
    match tester.protocol.name {
        "multi_paxos" => Workload::of(tester.protocol, tester.layout.clone(), commands_and_reads()),
        _ => Workload::random(tester.protocol, tester.layout.clone()),
    }
}

fn shape(speculates: bool) -> Shape {
    let faults = Faults::all().with(Kind::Power, 3.0).with(Kind::Break, 4.0);
    Shape { workers: 3, speculates, faults, ..Shape::default() }
}

/// Runs a campaign, which must find no violation although journals were recovered and trimmed.
fn survives(make: Make, speculates: bool, seeds: u64) -> Report {
    let (shape, workload) = (shape(speculates), workload(&make().unwrap()));
    let options = Options { seeds, threads: 2, compare: 0, shrink: 200_000, shape, ..Options::default() };
    let report = campaign(&make, &workload, &options, &|_| {}).unwrap();
    if let Some(failure) = &report.failure {
        panic!("{failure}");
    }
    let on = report.workers;
    let counts =
        [on.power_failures, on.recovered_records, on.checkpoints, on.long_groups, on.broken_connections];
    assert!(!counts.contains(&0) && report.requests[0] > 10 * seeds, "{on:?}\n{report}");
    report
}

#[test]
fn two_phase_commit_is_atomic() {
    let on = survives(two_pc, false, 40).workers;
    assert!(on.interrupted_recoveries > 0 && on.lone_exits > 0, "{on:?}");
}

#[test]
fn multi_paxos_is_linearizable() {
    survives(multi_paxos, false, 6);
}

#[test]
fn groups_that_share_fate_converge() {
    assert!(survives(crate::fate::scaled, false, 20).workers.lone_exits > 0);
}

#[test]
fn speculating_nodes_roll_back_and_are_fenced() {
    let report = survives(two_pc, true, 40);
    assert!(report.undone > 0 && report.cut_off > 0, "{report}");
}

#[test]
#[ignore = "a campaign of some minutes"]
fn protocols_survive_long_campaigns_on_workers() {
    for speculates in [false, true] {
        survives(two_pc, speculates, 2000);
        survives(crate::fate::scaled, speculates, 500);
        survives(multi_paxos, speculates, 100);
    }
}

#[test]
fn tracing_and_comparing_do_not_change_a_run() {
    let tester = two_pc().unwrap();
    for seed in 0..3 {
        let plan = tester.plan(&shape(false), &workload(&tester), seed);
        let (traced, trace) = tester.replay(&plan);
        assert_eq!((traced.violation, traced.hash), (None, tester.run(&plan).hash), "seed {seed}");
        assert_eq!(trace.problems(), [""; 0], "seed {seed}");
    }
}

#[test]
fn bugs_in_the_use_of_the_journal_are_found_and_replayed() {
    let tester = two_pc().unwrap();
    let (workload, faults) = (workload(&tester), Faults::none().with(Kind::Power, 6.0));
    for runtime in [
        Runtime { reports_journal_early: true, ..Runtime::default() },
        Runtime { trims_journal_early: true, ..Runtime::default() },
    ] {
        let shape = Shape { workers: 2, faults: faults.clone(), runtime, ..shape(false) };
        let mut plans = (0..200).map(|seed| tester.plan(&shape, &workload, seed));
        let found = plans.find_map(|plan| Some((tester.run(&plan).violation?, plan)));
        let (violation, plan) = found.unwrap_or_else(|| panic!("not detected: {runtime:?}"));
        let file = Counterexample::parse(&Counterexample::new(&tester, &plan, &violation).text()).unwrap();
        assert_eq!(tester.run(&file.plan(tester.protocol).unwrap()).violation, Some(violation));
        assert_eq!(tester.run(&Plan { runtime: Runtime::default(), ..plan }).violation, None);
    }
}
