//! Each injected bug must be detected in a run that passes without the bug. Random faults rarely leave two active
//! leaders, each with its own clients and replicas, so the faults are scripted and the seed generates the rest.

use anabranch::core::node::Layout;
use anabranch::core::value::Value;
use anabranch_broken_paxos::{Bug, multi_paxos};
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::faults::Point;
use anabranch_verifier::sim::kv::{Linearizable, Store, commands_and_reads};
use anabranch_verifier::sim::{Fault, FaultKind, Faults, Outcome, Shape, Tester, Workload};
use std::sync::Arc;

const P: [u32; 2] = [0, 1];
const A: [u32; 5] = [2, 3, 4, 5, 6];
const R: [u32; 3] = [7, 8, 9];
const CLIENTS: [u32; 4] = [10, 11, 12, 13];
const MS: u64 = 1000;

/// A run's faults. Their times are in milliseconds after the first second, by which a leader has been elected.
type Script = fn(u64) -> Vec<(u64, FaultKind)>;

/// Runs two proposers, three replicas, and five acceptors of which three vote. The workload is designed to expose
/// `sought`, whether or not that bug is injected.
fn run(sought: Bug, injected: bool, script: Script, seed: u64) -> Outcome {
    let (bug, grows) = (if injected { sought as u64 } else { 0 }, sought == Bug::TwoChangesAtOnce);
    let protocol = multi_paxos::protocol();
    let params = [("bug", bug), ("acceptors", 3), ("keep", 6)];
    let params = params.map(|(name, n)| (name.to_string(), Value::Int(n.into()))).into();
    let tester = Tester::new(protocol, Layout::of(&[2, 5, 3]), params).expect("a deployment");
    let mut tester = tester.with_check(Linearizable::of(Store, &["submit", "read"]));
    // A bug must show in responses or in diverging logs, not in an unanswered request.
    tester.answers = false;
    let commands = commands_and_reads();
    let joining = Value::List([3, 4].map(|i| Value::Addr(1, i)).into());
    let generator = move |rng: &mut Rng, number: u32| match number {
        0 if grows => ("membership".into(), vec![joining.clone(), Value::List([].into()), Value::Bool(true)]),
        _ => commands(rng, number),
    };
    let workload = Workload::of(protocol, tester.layout.clone(), Arc::new(generator));
    let shape = Shape { clients: 4, requests: 160, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, seed);
    plan.vary.uneven = false;
    for asks in &mut plan.clients {
        asks.iter_mut().for_each(|ask| ask.think_us = 50 * MS);
        asks[0].think_us = 1000 * MS;
    }
    if sought == Bug::UnconfirmedRead {
        // One client only reads, for as long as the others need to find the new leader.
        let read = protocol.requests.iter().find(|request| request.name == "read").expect("it has reads").tag;
        let reads = plan.clients.iter().flatten().filter(|ask| ask.tag == read);
        plan.clients[0] = reads.cloned().collect();
        plan.clients[0].iter_mut().for_each(|ask| ask.think_us = 200 * MS);
    }
    let fault = |(ms, what)| Fault { at_us: (1000 + ms) * MS, what };
    plan.faults = script(seed).into_iter().map(fault).collect();
    plan.calm_us = plan.faults.iter().map(Fault::ends_us).max().unwrap_or(0);
    tester.run(&plan)
}

/// Finds a run that detects the bug. Returns the violated property and its message.
fn noticed(bug: Bug, script: Script) -> (String, String) {
    let caught = (0..60).find_map(|seed| Some((seed, run(bug, true, script, seed).violation?)));
    let (seed, violation) = caught.unwrap_or_else(|| panic!("{bug:?} was not detected"));
    println!("{bug:?}: `{}` in run {seed}", violation.property);
    assert!(["linearizable", "disagree", "broken"].contains(&violation.property.as_str()), "{violation}");
    assert_eq!(run(bug, false, script, seed).violation, None, "the same run without the bug");
    (violation.property, violation.text)
}

/// Partitions `these` from `those` for `ms` milliseconds.
fn apart(these: &[u32], those: &[u32], ms: u64) -> FaultKind {
    let (from, to) = (these.to_vec(), those.to_vec());
    FaultKind::Partition { from, to, both: true, broken: false, for_us: ms * MS }
}

/// Partitions `these` and half of the clients from all others.
fn alone(these: &[u32], ms: u64) -> FaultKind {
    let these = [these, &CLIENTS[..2]].concat();
    let those: Vec<u32> = (0..=CLIENTS[3]).filter(|node| !these.contains(node)).collect();
    apart(&these, &those, ms)
}

fn dead(node: u32, ms: u64) -> FaultKind {
    FaultKind::Crash { node, point: Point::Now, power: false, down_us: ms * MS }
}

/// Isolates one proposer, which leads in half of the runs, with one acceptor and one replica.
fn minority(_: u64) -> Vec<(u64, FaultKind)> {
    vec![(300, alone(&[P[0], A[0], R[0]], 2000))]
}

#[test]
fn a_leader_that_does_not_repropose_accepted_values() {
    // Only one replica knows the latest chosen values.
    noticed(Bug::NoReproposal, |_| vec![(300, apart(&[P[0], R[0]], &R[1..], 2000)), (600, dead(P[0], 2000))]);
}

#[test]
fn a_promise_that_is_not_durable() {
    // An acceptor that has elected the new leader restarts on the old leader's side of the partition.
    noticed(Bug::VolatilePromise, |_| {
        vec![
            (300, alone(&[P[0], A[0], R[0]], 1200)),
            (1400, dead(A[1], 100)),
            (1450, alone(&[P[0], A[0], A[1], R[0]], 1500)),
            (1450, apart(&[A[1]], &[P[1]], 1500)),
        ]
    });
}

#[test]
fn a_quorum_of_one() {
    noticed(Bug::QuorumOfOne, minority);
}

#[test]
fn execution_out_of_order() {
    noticed(Bug::OutOfOrder, |_| {
        vec![(300, FaultKind::Reorder { node: R[0], by_us: 100 * MS, for_us: 1000 * MS })]
    });
}

#[test]
fn a_snapshot_without_session_records() {
    // A client gets no responses and retries its command, while a replica misses the command and skips it by a
    // snapshot.
    noticed(Bug::NoRecordsInImage, |_| {
        vec![
            (200, apart(&[R[0]], &P, 700)),
            (300, apart(&R, &CLIENTS[..2], 2500)),
            (800, dead(R[0], 100)),
            (2700, apart(&R[1..], &CLIENTS, 1500)),
        ]
    });
}

#[test]
fn a_snapshot_that_lacks_a_key() {
    // A replica misses so much that it needs a snapshot.
    let (property, text) =
        noticed(Bug::NoKeyInImage, |_| vec![(200, apart(&[R[0]], &P, 700)), (800, dead(R[0], 100))]);
    assert_eq!(property, "linearizable");
    assert!(text.contains("of key b\"c\""), "{text}");
}

#[test]
fn two_changes_of_members_at_once() {
    // The old majority stays with the old leader, which must have had the change chosen but not learned that it took
    // effect.
    noticed(Bug::TwoChangesAtOnce, |seed| {
        vec![(200 + seed % 12 * 10, alone(&[P[0], A[0], A[1], R[0]], 2000))]
    });
}

#[test]
fn a_deposed_leader_that_answers_reads() {
    // The old leader keeps one replica, and has no pending command to wait for. Clients write to the new leader and
    // read from the old.
    noticed(Bug::UnconfirmedRead, |_| {
        vec![
            (250, apart(&[P[0]], &CLIENTS, 6000)),
            (300, apart(&[P[0], A[0], R[0]], &[P[1], A[1], A[2], A[3], A[4], R[1], R[2]], 6000)),
            (300, apart(&R[1..], &CLIENTS[..1], 6000)),
        ]
    });
}
