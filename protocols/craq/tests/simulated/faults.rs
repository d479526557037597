//! Tests with slow or lost disks and broken links, shared by the protocols with one keeper and three servers.

use anabranch_verifier::sim::{End, Fault, FaultKind, Faults, Kind, Shape, Tester, Workload};
use std::collections::BTreeSet;

/// Each server and the keeper lose their disks in turn. Each recovers before the next loss.
pub fn are_lost_one_after_the_other(tester: &Tester, workload: &Workload) {
    let shape = Shape { clients: 6, requests: 600, faults: Faults::none(), ..Shape::default() };
    for seed in 0..3 {
        let mut plan = tester.plan(&shape, workload, seed);
        plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 360_000);
        plan.vary.uneven = false;
        let lost = [1, 2, 0, 3, 1].into_iter().zip(0..);
        plan.faults = lost
            .map(|(node, round)| Fault {
                at_us: 2_000_000 + round * 6_000_000,
                what: FaultKind::Replace { node, down_us: 50_000 },
            })
            .collect();
        plan.calm_us = plan.faults.iter().map(Fault::ends_us).max().unwrap_or(0);
        let outcome = tester.run(&plan);
        assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
        assert_eq!(outcome.faults.0[&Kind::Replace], 5);
        let answered = outcome.calls.iter().filter(|call| matches!(call.end, End::Ok(_))).count();
        assert!(answered > 550, "seed {seed}: {answered} of 600 answered");
    }
}

/// Cuts links between servers. All servers still reach the keeper.
pub fn links_are_cut(tester: &Tester, workload: &Workload) {
    let shape = Shape { clients: 6, requests: 180, faults: Faults::none(), ..Shape::default() };
    for (seed, (from, to)) in (0..).zip([(vec![1], vec![2]), (vec![1], vec![2, 3]), (vec![3], vec![1, 2])]) {
        let mut plan = tester.plan(&shape, workload, seed);
        plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 360_000);
        plan.vary.uneven = false;
        let what = FaultKind::Partition { from, to, both: true, broken: false, for_us: 28_000_000 };
        (plan.faults, plan.calm_us) = (vec![Fault { at_us: 2_000_000, what }], 30_000_000);
        let outcome = tester.run(&plan);
        assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
        let answered = outcome
            .calls
            .iter()
            .filter(|call| matches!(call.end, End::Ok(_)) && call.ended_us < plan.calm_us);
        assert_eq!(answered.count(), 180, "seed {seed}");
    }
}

/// Disks are so slow that retry timers fire, but nothing is lost. No value may be sent twice to the same node.
pub fn late_values_are_sent_once(tester: &Tester, workload: &Workload, message: &str) {
    let shape = Shape { clients: 6, requests: 6, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, workload, 1);
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 1_000_000);
    (plan.vary.uneven, plan.vary.repeats, plan.vary.speculates, plan.vary.beat_us) = (false, false, false, 0);
    let slow =
        |node| Fault { at_us: 900_000, what: FaultKind::Disk { node, by_us: 250_000, for_us: 1_000_000 } };
    (plan.faults, plan.calm_us) = ([1, 2, 3].map(slow).into(), 2_000_000);
    let (outcome, trace) = tester.trace(&plan);
    assert_eq!(outcome.violation, None);
    let values = Vec::from_iter(trace.sent(message).map(|(_, to, fact)| format!("{fact:?} to {to:?}")));
    assert!(!values.is_empty() && trace.sent("poll").count() > 0);
    assert_eq!(values.len(), BTreeSet::from_iter(&values).len(), "{values:#?}");
}
