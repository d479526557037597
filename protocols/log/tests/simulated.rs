//! Simulates the log under all faults. The shipped rules must pass, and each bug injected into the functions that they
//! call must be detected. `SEEDS=10000` runs more seeds.

use anabranch_core::data::{Bytes, Data};
use anabranch_core::node::{Layout, Protocol, partition_of};
use anabranch_core::value::Value;
use anabranch_log::steps::Entry;
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::campaign::{AtEnd, Options, campaign, must_pass};
use anabranch_verifier::sim::faults::Point;
use anabranch_verifier::sim::{
    CheckMaker, Fault, FaultKind, Faults, Kind, Outcome, RunEnd, Shape, Tester, Workload,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The shipped rules, compiled against this file's [`steps`].
#[path = "../src/rules.rs"]
mod rules;

/// The functions that the rules call, with one injected bug at a time.
pub mod steps {
    use anabranch_log::steps as shipped;
    pub use anabranch_log::steps::{
        AppendRequest, Entry, Stands, appended_by, incarnation_of, kth_largest, refusal, truncate_response,
        truncate_votes,
    };
    use std::sync::atomic::{AtomicU8, Ordering};

    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[repr(u8)]
    pub enum Bug {
        /// Writers of a sealed epoch can still append.
        Unfenced = 1,
        /// One store is a quorum.
        OneStore,
        /// A new leader does not propose the entries that it finds again.
        Forgets,
        /// Stores advance their commit index across holes.
        SkipsHoles,
        /// Stores that lost their disks skip recovery.
        AsksNobody,
    }

    /// The active bug. It is global, because the functions that rules call take no context. A run depends on no other
    /// state.
    static ACTIVE_BUG: AtomicU8 = AtomicU8::new(0);

    pub fn inject(bug: Bug) {
        ACTIVE_BUG.store(bug as u8, Ordering::SeqCst);
    }
    fn is_active(bug: Bug) -> bool {
        ACTIVE_BUG.load(Ordering::SeqCst) == bug as u8
    }

    pub fn admit(
        next: u64,
        epoch: u64,
        requests: Vec<AppendRequest>,
    ) -> Vec<(anabranch_core::id::Req, u64, Entry)> {
        shipped::admit(next, if is_active(Bug::Unfenced) { 0 } else { epoch }, requests)
    }
    pub fn quorum_size(stores: u64) -> u64 {
        if is_active(Bug::OneStore) { 1 } else { shipped::quorum_size(stores) }
    }
    pub fn recovery_quorum_size(stores: u64) -> u64 {
        if is_active(Bug::AsksNobody) { 0 } else { shipped::recovery_quorum_size(stores) }
    }
    pub fn value_to_propose(latest: Option<Option<Entry>>) -> Option<Entry> {
        if is_active(Bug::Forgets) { None } else { shipped::value_to_propose(latest) }
    }
    pub fn first_missing(from: u64, offsets: &[u64]) -> u64 {
        match offsets.last() {
            Some(last) if is_active(Bug::SkipsHoles) => from.max(last + 1),
            _ => shipped::first_missing(from, offsets),
        }
    }
}
use steps::Bug;

#[test]
fn the_rules_have_no_diagnostics() {
    let found = anabranch_lang::parse_file(include_str!("../src/rules.rs"));
    let diagnostics: Vec<_> = found.iter().flat_map(|protocol| &protocol.outcome.diagnostics).collect();
    assert!(found.len() == 1 && diagnostics.is_empty(), "{diagnostics:#?}");
}

fn typed<T: Data>(value: &Value) -> T {
    T::from_value(value).expect("a value of this column")
}

/// Checks that every read that covers an acknowledged offset returns the acknowledged records.
fn read_as_written() -> CheckMaker {
    let check = |end: &RunEnd<'_>| {
        let mut written: BTreeMap<(String, u64), Vec<Bytes>> = BTreeMap::new();
        let mut pages: Vec<(String, u64, u64, Vec<(u64, Entry)>)> = Vec::new();
        for call in end.calls {
            let (args, Some(reply)) = (end.args(call), end.reply(call)) else { continue };
            match (&args[..], &reply[..]) {
                ([log, _, _, records], [offset]) => {
                    if let Some(offset) = typed::<Option<u64>>(offset)
                        && let Some(other) = written.insert((typed(log), offset), typed(records))
                    {
                        return Err(format!("two appends were told {log:?} {offset}, one of them {other:?}"));
                    }
                }
                ([log, _, _], [first, next, entries]) => {
                    pages.push((typed(log), typed(first), typed(next), typed(entries)));
                }
                _ => {}
            }
        }
        for (log, first, next, entries) in pages {
            for ((_, offset), records) in written.range((log.clone(), first)..(log.clone(), next)) {
                let found = entries.iter().find(|(at, _)| at == offset).map(|(_, entry)| &*entry.records);
                if found != Some(records) {
                    return Err(format!("{log} {offset} has {records:?}, and a reader found {found:?}"));
                }
            }
        }
        Ok(())
    };
    Arc::new(move || Box::new(AtEnd { name: "read as written", rest_us: 0, check }))
}

fn tester(protocol: &'static dyn Protocol) -> Result<Tester, Vec<String>> {
    // Small pages, so that a store needs several to catch up.
    let page = [("page".to_string(), Value::Int(3))].into();
    let mut layout = Layout::of(&[2, 3]);
    layout.roles.iter_mut().for_each(|role| role.partitions = if protocol.is_sharded { 2 } else { 1 });
    Ok(Tester::new(protocol, layout, page)?.with_check(read_as_written()))
}

const LOGS: [&str; 2] = ["a", "b"];

/// Two logs. Epochs increase during a run, and some writers use an outdated one.
fn workload(protocol: &'static dyn Protocol) -> Workload {
    let ask = |rng: &mut Rng, number: u32| {
        let log = Value::str(LOGS[rng.below(2)]);
        let int = |n: usize| Value::Int(n as i128);
        match rng.below(12) {
            0..8 => {
                let epoch = int((number as usize / 20).saturating_sub(rng.below(2)));
                let at = rng.percent(20).then(|| Box::new(int(rng.below(1 + number as usize / 2))));
                let record = Value::Bytes(Bytes::from(format!("v{number}")));
                ("append".to_string(), vec![log, epoch, Value::Option(at), Value::List([record].into())])
            }
            8..11 => {
                let (from, wait) = (int(rng.below(1 + number as usize / 3)), Value::Bool(rng.percent(50)));
                ("read".to_string(), vec![log, from, wait])
            }
            _ => ("trim".to_string(), vec![log, int(rng.below(1 + number as usize / 6))]),
        }
    };
    Workload::of(protocol, tester(protocol).unwrap().layout, Arc::new(ask))
}

fn options(seeds: u64) -> Options {
    let faults = Faults::all().with(Kind::Replace, 1.0);
    let shape = Shape { clients: 8, requests: 80, faults, ..Shape::default() };
    Options { seeds, threads: 2, compare: 30, shape, ..Options::default() }
}

#[test]
fn logs_are_right_under_all_faults() {
    is_right_under_all_faults(anabranch_log::log::protocol());
}

#[test]
fn sharded_logs_are_right_under_all_faults() {
    let sharded = anabranch_log::log_sharded::log_sharded::protocol();
    let shard = |log: &str| {
        let mut arguments = Vec::new();
        (log.to_string(), 0u64).encode(&mut arguments);
        let route = sharded.requests.iter().find(|request| request.name == "trim").unwrap().route.unwrap();
        let req = anabranch_core::id::Req { session: 0, number: 0 };
        partition_of(route(req, &mut anabranch_core::wire::Reader::new(&arguments)).unwrap(), 2)
    };
    assert_ne!(shard(LOGS[0]), shard(LOGS[1]), "the workload must use both shards");
    is_right_under_all_faults(sharded);
}

/// `Logs` uses the typed client of `log` for both.
#[test]
fn both_protocols_have_the_same_requests() {
    let requests = |protocol: &dyn Protocol| {
        Vec::from_iter(
            protocol.requests.iter().map(|it| (it.name, it.tag, it.args.clone(), it.reply.clone())),
        )
    };
    assert_eq!(
        requests(anabranch_log::log::protocol()),
        requests(anabranch_log::log_sharded::log_sharded::protocol())
    );
}

fn is_right_under_all_faults(shipped: &'static dyn Protocol) {
    let seeds = std::env::var("SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(20);
    let options = Options { least_faults: 5, least_answered: 20, ..options(seeds) };
    let report = must_pass(&|| tester(shipped), &workload(shipped), &options);
    println!("{report}");
    assert!(report.compared > 0);
}

#[test]
fn a_store_alone_acknowledges_no_trim() {
    let shipped = anabranch_log::log::protocol();
    let tester = tester(shipped).unwrap();
    let shape = Shape { clients: 12, requests: 120, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload(shipped), 1);
    let trim = shipped.requests.iter().find(|request| request.name == "trim").expect("a request").tag;
    plan.clients.iter_mut().for_each(|asks| asks.retain(|ask| ask.tag == trim));
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 500_000);
    plan.vary.uneven = false;
    let dead = |node| FaultKind::Crash { node, point: Point::Now, power: false, down_us: 4_000_000 };
    plan.faults = [3, 4].map(|node| Fault { at_us: 10_000, what: dead(node) }).into();
    plan.calm_us = 5_000_000;
    let outcome = tester.run(&plan);
    assert_eq!(outcome.violation, None);
    assert!(outcome.calls.iter().any(|call| call.invoked_us < 3_000_000), "some are asked in time");
    assert!(outcome.calls.iter().all(|call| call.ended_us > 4_000_000));
}

/// Serializes the tests that inject bugs, since the active bug is global.
fn alone() -> MutexGuard<'static, ()> {
    static ONE: Mutex<()> = Mutex::new(());
    ONE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Checks that one of the properties `by` detects the bug. Which one depends on the order of the checks.
fn assert_detected(bug: Bug, by: &[&str]) {
    let _alone = alone();
    steps::inject(bug);
    let broken = rules::log::protocol();
    // This seed finds the bug fifty times sooner than seed 0.
    let first = if bug == Bug::SkipsHoles { 205 } else { 0 };
    // Skip shrinking, which takes a hundred times as long as finding the bug.
    let options = Options { compare: 0, shrink: 0, first, ..options(2000) };
    let report = campaign(&|| tester(broken), &workload(broken), &options, &|_| {}).unwrap();
    let events = report.events;
    let failure = report.failure.unwrap_or_else(|| panic!("{bug:?} got away: {events} events"));
    println!("{bug:?}, {events} events: {failure}");
    let (_, violation) = failure.smallest();
    assert!(by.contains(&&*violation.property), "{bug:?}: {violation}");
}

#[test]
fn a_writer_of_a_sealed_epoch_that_goes_on_is_noticed() {
    assert_detected(Bug::Unfenced, &["fenced"]);
}

#[test]
fn entries_at_one_store_only_are_noticed() {
    assert_detected(Bug::OneStore, &["disagree", "lost", "twice", "fenced", "read as written"]);
}

#[test]
fn a_leader_that_does_not_repeat_what_it_finds_is_noticed() {
    assert_detected(Bug::Forgets, &["disagree", "lost", "read as written"]);
}

#[test]
fn a_store_that_skips_holes_is_noticed() {
    assert_detected(Bug::SkipsHoles, &["disagree", "lost", "read as written"]);
}

/// Runs a steady workload with only these faults.
fn under(faults: &[(u64, FaultKind)], protocol: &'static dyn Protocol, seed: u64) -> Outcome {
    let tester = tester(protocol).unwrap();
    let workload = workload(protocol);
    let shape = Shape { clients: 6, requests: 300, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload, seed);
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 100_000);
    plan.vary.uneven = false;
    plan.faults = faults.iter().map(|(at_us, what)| Fault { at_us: *at_us, what: what.clone() }).collect();
    plan.calm_us = 7_000_000;
    tester.run(&plan)
}

/// This holds whether or not the other leader hears it. Clients reach all nodes.
#[test]
fn a_leader_that_reaches_no_majority_steps_down() {
    let shipped = anabranch_log::log::protocol();
    let append = shipped.requests.iter().find(|request| request.name == "append").expect("a request").tag;
    for to in [vec![3, 4], vec![1, 3, 4]] {
        let cut = FaultKind::Partition { from: vec![0], to, both: true, broken: true, for_us: 7_000_000 };
        let outcome = under(&[(0, cut)], shipped, 1);
        assert_eq!(outcome.violation, None);
        let served = outcome
            .calls
            .iter()
            .filter(|call| call.tag == append && (4_000_000..6_000_000).contains(&call.ended_us));
        assert!(served.count() > 30);
    }
}

#[test]
fn leaders_stop_stepping_down_if_stores_take_seconds() {
    let shipped = anabranch_log::log::protocol();
    let tester = tester(shipped).unwrap();
    let shape = Shape { clients: 2, requests: 40, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload(shipped), 1);
    plan.clients.iter_mut().flatten().for_each(|ask| ask.think_us = 1_000_000);
    plan.vary.uneven = false;
    let slow = |node| FaultKind::Disk { node, by_us: 3_000_000, for_us: 60_000_000 };
    plan.faults = [2, 3, 4].map(|node| Fault { at_us: 500_000, what: slow(node) }).into();
    plan.calm_us = 61_000_000;
    let (outcome, trace) = tester.trace(&plan);
    assert_eq!(outcome.violation, None);
    let last_us = |name| trace.sent(name).last().expect(name).0;
    assert!(last_us("majority_lost") < 30_000_000 && last_us("write") > 50_000_000);
}

/// A lost disk breaks a leader's majority, and a late promise completes it again.
#[test]
fn a_leader_takes_over_once() {
    let (lost, late) = (2, 4);
    let slow = FaultKind::Partition {
        from: vec![0, 1, lost, 3],
        to: vec![late],
        both: true,
        broken: false,
        for_us: 3_000_000,
    };
    let faults = [(0, slow), (1_500_000, FaultKind::Replace { node: lost, down_us: 50_000 })];
    for seed in 0..3 {
        assert_eq!(under(&faults, anabranch_log::log::protocol(), seed).violation, None, "seed {seed}");
    }
}

/// One store loses its disk while the second lacks the last entries and the third is down. The leaders restart.
fn a_disk_is_lost(protocol: &'static dyn Protocol, seed: u64) -> Outcome {
    let (leaders, [lost, away, lagging]) = ([0, 1], [2, 3, 4]);
    let dead = |node: u32, down_us: u64| FaultKind::Crash { node, point: Point::Now, power: false, down_us };
    let cut = FaultKind::Partition {
        from: vec![0, 1, lost, away],
        to: vec![lagging],
        both: true,
        broken: true,
        for_us: 1_100_000,
    };
    let faults = [
        (1_000_000, cut),
        (2_000_000, dead(leaders[0], 200_000)),
        (2_000_000, dead(leaders[1], 200_000)),
        (2_000_000, dead(away, 4_000_000)),
        (2_000_000, FaultKind::Replace { node: lost, down_us: 50_000 }),
    ];
    under(&faults, protocol, seed)
}

#[test]
fn a_store_that_forgets_with_its_disk_is_noticed() {
    for seed in 0..3 {
        let outcome = a_disk_is_lost(anabranch_log::log::protocol(), seed);
        assert!(outcome.violation.is_none(), "seed {seed}: {:?}", outcome.violation);
    }
    let _alone = alone();
    steps::inject(Bug::AsksNobody);
    let caught = (0..10).find_map(|seed| a_disk_is_lost(rules::log::protocol(), seed).violation);
    println!("{}", caught.expect("some run shows it"));
}
