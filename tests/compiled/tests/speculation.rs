//! Speculative durability in the simulator: responses are never rolled back, surviving states are consistent, and bugs
//! in the runtime are detected.

use anabranch_core::host::Breach;
use anabranch_core::node::Layout;
use anabranch_verifier::equivalence::speculative::against_group_commit;
use anabranch_verifier::sim::campaign::{AtEnd, Options, must_pass};
use anabranch_verifier::sim::checks::AtomicCommit;
use anabranch_verifier::sim::{Faults, Kind, Outcome, RunEnd, Runtime, Shape, Tester, Workload};
use std::collections::BTreeSet;
use std::sync::Arc;

anabranch::protocol! {
    /// A leader gives out numbers, each once, and its replicas hear of them before it has written them down.
    protocol numbers;
    role leader;
    role replica;
    require leader.len() == 1;
    request draw() -> (n: u64) at leader;
    message hold(n: u64) to replica;
    at leader {
        durable var next(n: u64) = 1;
        event number(index(), req) <= draw(req);
        on number(i, req), next(n) {
            hold(n + i) @ r <~ replica(r);
            reply draw(req, n + i) <~;
            next(n + count(req)) <+;
        }
    }
    at replica {
        durable var held(n: Max<u64>);
        held(n) <= hold(n);
    }
    never ahead(h) <= held(h) at _, next(n) at _, if h >= n;
}

fn commits() -> Result<Tester, Vec<String>> {
    let protocol = anabranch_protocols::two_pc::two_pc::protocol();
    let tester = Tester::new(protocol, Layout::of(&[1, 3]), Default::default())?;
    Ok(tester.with_check(AtomicCommit::maker("commit", "applied", 1, "participant")))
}

fn numbers() -> Result<Tester, Vec<String>> {
    let tester = Tester::new(numbers::protocol(), Layout::of(&[1, 3]), Default::default())?;
    let check = |end: &RunEnd<'_>| {
        let mut replies = BTreeSet::new();
        match end.calls.iter().filter_map(|call| end.reply(call)).find(|reply| !replies.insert(reply.clone()))
        {
            Some(twice) => Err(format!("two clients were told {twice:?}")),
            None => Ok(()),
        }
    };
    Ok(tester.with_check(Arc::new(move || Box::new(AtEnd { name: "twice", rest_us: 0, check }))))
}

fn shape(faults: Faults, runtime: Runtime) -> Shape {
    Shape { clients: 12, requests: 80, speculates: true, faults, runtime, ..Shape::default() }
}

/// The outcomes of some runs.
fn outcomes(
    tester: impl Fn() -> Result<Tester, Vec<String>>,
    shape: &Shape,
    seeds: u64,
) -> impl Iterator<Item = Outcome> {
    let tester = tester().expect("the protocol fits its layout");
    let workload = Workload::random(tester.protocol, tester.layout.clone());
    let shape = shape.clone();
    (0..seeds).map(move |seed| tester.run(&tester.plan(&shape, &workload, seed)))
}

fn passes(tester: fn() -> Result<Tester, Vec<String>>, seeds: u64) {
    let faults = Faults::all().with(Kind::Reorder, 0.0);
    let shape = shape(faults, Runtime::default());
    let happened: Vec<_> = outcomes(tester, &shape, seeds).map(|o| (o.undone, o.cut_off)).collect();
    assert!(happened.iter().any(|(undone, _)| *undone > 0), "no node ever had to roll back");
    assert!(happened.iter().any(|(_, cut_off)| *cut_off > 0), "no node was ever fenced");
    let workload = Workload::random(tester().unwrap().protocol, tester().unwrap().layout);
    must_pass(&tester, &workload, &Options { seeds, compare: 50, shape, ..Options::default() });
}

#[test]
fn commits_are_never_rolled_back() {
    passes(commits, 300);
}

/// The parts, including the arbiter, share fate, and have streams and held outputs.
#[test]
fn commits_of_a_scaled_protocol_are_never_rolled_back() {
    let scaled = || {
        let protocol = anabranch_protocols::two_pc::two_pc_ender::two_pc_ender::protocol();
        let mut layout = Layout::of(&[1, 2, 1, 1, 1]);
        layout.roles[0].partitions = 2;
        let tester = Tester::new(protocol, layout, Default::default())?;
        Ok(tester.with_check(AtomicCommit::maker("commit", "applied", 1, "participant")))
    };
    passes(scaled, 60);
}

#[test]
fn surviving_states_are_consistent() {
    passes(numbers, 300);
}

#[test]
fn histories_are_possible_under_group_commit() {
    for protocol in [anabranch_protocols::two_pc::two_pc::protocol(), numbers::protocol()] {
        let tester = Tester::new(protocol, Layout::of(&[1, 2]), Default::default()).expect("it fits");
        let came = against_group_commit(&tester, Runtime::default(), 100).expect("the model checker runs it");
        println!("{}: {came:?}", protocol.name);
        assert!(came.wrong.is_none() && came.undone > 0, "{came:?}");
    }
}

/// A node rolls back only after some node has crashed or was fenced.
#[test]
fn without_crashes_nothing_is_undone() {
    let faults = Faults::all().with(Kind::Reorder, 0.0).with(Kind::Crash, 0.0).with(Kind::Power, 0.0);
    let shape = shape(faults, Runtime::default());
    for outcome in outcomes(commits, &shape, 60).filter(|outcome| outcome.cut_off == 0) {
        assert_eq!((outcome.violation, outcome.undone), (None, 0));
    }
}

#[test]
fn equal_seeds_give_equal_runs() {
    let shape = shape(Faults::all().with(Kind::Reorder, 0.0), Runtime::default());
    let hashes = || outcomes(commits, &shape, 10).map(|outcome| outcome.hash).collect::<Vec<_>>();
    assert_eq!(hashes(), hashes());
}

/// Each injected bug breaks one rule that speculation depends on. `runtime/core/tests/breaches.rs` covers the other
/// rules.
#[test]
fn a_runtime_that_breaks_a_rule_is_caught() {
    let runtimes = [
        ("reports records as durable too early", Runtime { releases_early: true, ..Runtime::default() }),
        ("lacks its last durable record", Runtime { loses_a_record: true, ..Runtime::default() }),
        ("hides what it has lost", Runtime { hides_losses: true, ..Runtime::default() }),
        (
            "forgets its dependencies",
            Runtime { breach: Some(Breach::ForgetDependencies), ..Runtime::default() },
        ),
    ];
    let faults = Faults::none().with(Kind::Power, 3.0).with(Kind::Disk, 2.0).with(Kind::Partition, 2.0);
    let mut escaped = Vec::new();
    for (fault, runtime) in runtimes {
        let shape = shape(faults.clone(), runtime);
        let began = std::time::Instant::now();
        let mut all = outcomes(numbers, &shape, 1000).chain(outcomes(commits, &shape, 1000));
        let (runs, found) = match all.by_ref().enumerate().find(|(_, outcome)| outcome.violation.is_some()) {
            Some((run, outcome)) => (run + 1, outcome.violation.map_or(String::new(), |v| v.property)),
            None => {
                escaped.push(fault);
                (2000, "nothing".into())
            }
        };
        println!("{fault}: {found} after {runs} runs, {:.1} s", began.elapsed().as_secs_f64());
    }
    assert!(escaped.is_empty(), "a node that {} was not detected", escaped.join(", and one that "));
}
