//! Deterministic simulation of nodes with `replicas`, with the production hosts, clients, WALs and consensus.

mod net;
mod process;
mod world;

use anabranch::core::{node::Protocol, replica::Bug};
use std::collections::BTreeMap;
use world::run;

anabranch::protocol! {
    /// A store. A request without a value only reads.
    protocol single;
    role store;
    request access(key: u64, value: Option<u64>) -> (before: Option<u64>) at store;
    at store {
        durable table data(key: u64 => value: u64);
        data(key, max(value)) <+ access(_, key, Some(value));
        reply access(req, data[key]) <~ access(req, key, _);
    }
}

anabranch::protocol! {
    /// The store behind an `ordered` stream, whose batches have the sender's incarnation and a number.
    protocol streamed;
    role front, shares fate;
    role store of front, shares fate;
    request access(key: u64, value: Option<u64>) -> (before: Option<u64>) at front;
    message pass(req: Req, key: u64, value: Option<u64>, sender: u64, number: u64) to store, ordered;
    at front {
        table sent(sender: u64 => count: u64);
        sent(n, 0) <+ start(n);
        #[allow(lost-update)]
        sent(n, k + 1) <+ access(..), sent(n, k);
        pass(req, key, value, n, k) @ me <~ access(req, key, value), sent(n, k);
    }
    at store {
        table taken(sender: u64 => number: u64);
        #[allow(unused)]
        table gaps(sender: u64, number: u64);
        durable table data(key: u64 => value: u64);
        taken(n, k) <+ pass(_, _, _, n, k);
        gaps(n, k) <+ pass(_, _, _, n, k), if k != taken[n].map_or(0, |last| last + 1);
        data(key, max(value)) <+ pass(_, key, Some(value), _, _);
        reply access(req, data[key]) <~ pass(req, key, _, _, _);
    }
}

/// Runs `least` seeds, and more until all that is `wanted` has happened, and each kind of fault.
fn survives(protocol: &'static dyn Protocol, least: u64, wanted: &[&'static str]) {
    let faults =
        ["failovers", "handovers", "lost disks", "lost writes", "snapshot transfers", "snapshots of WALs"];
    let mut counts = BTreeMap::new();
    let is_covered = (0..least + 20).any(|seed| {
        let run = run(protocol, None, seed);
        assert!(run.violations.is_empty(), "seed {seed}: {:#?}", run.violations);
        run.counts.into_iter().for_each(|(what, count)| *counts.entry(what).or_insert(0) += count);
        seed + 1 >= least && wanted.iter().chain(&faults).all(|what| counts.get(what) > Some(&0))
    });
    assert!(is_covered, "{counts:#?}");
}

#[test]
fn a_replicated_store_is_linearizable() {
    survives(single::protocol(), 4, &["records of deposed primaries"]);
}

#[test]
fn ordered_messages_stay_within_an_incarnation_of_their_group() {
    survives(streamed::protocol(), 2, &["ordered batches", "resets"]);
}

#[test]
#[ignore = "a long campaign"]
fn replicas_survive_a_long_campaign() {
    [single::protocol(), streamed::protocol()].into_iter().for_each(|protocol| survives(protocol, 150, &[]));
}

#[test]
fn a_seed_repeats_its_run() {
    let [one, other] = [1, 1].map(|seed| run(single::protocol(), None, seed));
    assert!(one.history.history() == other.history.history() && one.counts == other.counts);
}

#[test]
fn bugs_in_fencing_and_takeover_are_found() {
    for bug in [Bug::Unfenced, Bug::EarlyTakeover, Bug::EarlyCommit, Bug::StaleReads] {
        let check = if bug == Bug::EarlyTakeover { "takeover" } else { "linearizable" };
        let is_found = |seed| run(single::protocol(), Some(bug), seed).violations.contains_key(check);
        assert!((0..60).any(is_found), "{bug:?} never violates `{check}`");
    }
}
