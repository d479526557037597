//! Simulates the protocol over a storage that fails in the middle of batches. Checks the reads, the acknowledged
//! commits and the order of writes. Then repeats this with bugs injected into the rules, each of which must be found.

mod world;

use anabranch::core::node::{Layout, Protocol};
use anabranch::core::value::Value;
use anabranch_read_atomic::read_atomic;
use anabranch_read_atomic::versions::{Versions, over};
use anabranch_verifier::random::Rng;
use anabranch_verifier::sim::campaign::{Options, Report, campaign};
use anabranch_verifier::sim::{Check, Faults, Shape, Tester, Workload};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use world::{Transactions, World};

const CLIENTS: u32 = 6;
/// Number of requests per transaction.
const STEPS: u32 = 10;
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

/// The workload: each client runs one transaction after another.
fn workload(protocol: &'static dyn Protocol, layout: Arc<Layout>) -> Workload {
    let generator = |rng: &mut Rng, number: u32| {
        let (client, n) = (number % CLIENTS, number / CLIENTS);
        let txn = Value::Int(i128::from(1 + client + CLIENTS * (n / STEPS)));
        let &key = rng.pick(&KEYS);
        let key = Value::str(key);
        match n % STEPS {
            0 => ("begin".to_string(), vec![txn]),
            3 | 4 => ("put".to_string(), vec![txn, key, Value::Bytes(format!("{number}").into())]),
            9 => (if rng.percent(10) { "abort" } else { "commit" }.to_string(), vec![txn]),
            _ => ("get".to_string(), vec![txn, key]),
        }
    };
    Workload::of(protocol, layout, Arc::new(generator))
}

/// The number of transactions per client, and the gossip interval in milliseconds.
type Pace = (u32, u64);
const BUSY: Pace = (4, 50);

/// Runs the shipped rules, or the mutant with one of its bugs switched on.
fn run(bug: Option<&str>, faults: Faults, (each, gossip): Pace, options: Options) -> Report {
    let ms = |name: &str, ms| (name.to_string(), Value::Duration(Duration::from_millis(ms)));
    let protocol =
        if bug.is_some() { anabranch_mutants::read_atomic::protocol() } else { read_atomic::protocol() };
    let mut params = BTreeMap::from([
        ms("gossip_every", gossip),
        ms("survey_every", 1000),
        ms("retention", 20),
        ms("remember", 100),
    ]);
    params.extend(bug.map(|name| (name.to_string(), Value::Bool(true))));
    let make = || -> Result<Tester, Vec<String>> {
        // Each thread has its own storage, and each run starts with it empty.
        let world = Arc::new(World::default());
        let protocol = over(protocol, &Arc::new(Versions::new(world.clone(), 0)));
        let tester = Tester::new(protocol, Layout::of(&[3, 1]), params.clone())?;
        let maker = move || -> Box<dyn Check> {
            world.clear();
            Box::new(Transactions(world.clone()))
        };
        Ok(tester.with_check(Arc::new(maker)))
    };
    let workload = workload(protocol, make().expect("a layout that suits").layout);
    let shape = Shape { clients: CLIENTS, requests: CLIENTS * STEPS * each, faults, ..Shape::default() };
    campaign(&make, &workload, &Options { shape, ..options }, &|_| {}).expect("a campaign")
}

/// The failure's description, if there is one.
fn failure_text(report: &Report) -> String {
    report.failure.as_ref().map(ToString::to_string).unwrap_or_default()
}

#[test]
fn no_read_is_fractured() {
    let options = Options { seeds: 25, ..Options::default() };
    let report = run(None, Faults::all(), BUSY, options);
    assert!(report.pass(), "{report}\n{:?}\n{}", report.vacuous, failure_text(&report));
}

#[test]
fn without_faults_every_request_gets_a_response() {
    let options = Options { seeds: 10, ..Options::default() };
    let report = run(None, Faults::none(), BUSY, options);
    assert!(report.failure.is_none(), "{report}\n{}", failure_text(&report));
}

#[track_caller]
fn found(bug: &str, pace: Pace, property: &str) {
    // Any failing run is enough, so it is not shrunk.
    let options = Options { seeds: 2000, compare: 0, shrink: 0, ..Options::default() };
    let report = run(Some(bug), Faults::all(), pace, options);
    let failure = report.failure.as_ref().unwrap_or_else(|| panic!("nothing was found: {report}"));
    assert_eq!(failure.smallest().1.property, property, "{report}\n{failure}");
}

#[test]
fn reading_an_incompatible_version_is_found() {
    found("takes_the_newest", BUSY, "read atomicity");
}

#[test]
fn a_record_before_its_versions_is_found() {
    found("record_at_once", BUSY, "read atomicity");
}

#[test]
fn deletion_without_every_shim_is_found() {
    found("deletes_too_soon", BUSY, "deleted_while_newest");
}

#[test]
fn expiring_a_version_in_use_is_found() {
    found("forgets_what_is_read", BUSY, "read atomicity");
}

/// A shim crashes before announcing a commit. There are few transactions, because a later commit of the same keys would
/// hide the bug. Gossip is slow, so that a crash hits that window without hundreds of runs.
#[test]
fn a_lost_announcement_is_found() {
    found("tells_nobody_again", (1, 2000), "converged");
}
