//! Simulates primary-backup. It must be linearizable under all faults, including successive lost disks. Each bug
//! injected into the functions that the rules call must be detected. `SEEDS=10000` runs more seeds.

use anabranch_core::node::{Layout, Protocol};
use anabranch_verifier::sim::campaign::{Options, campaign, must_pass};
use anabranch_verifier::sim::kv::{Linearizable, Store, commands};
use anabranch_verifier::sim::{Faults, Shape, Tester, Workload};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, PoisonError};

#[path = "../../craq/tests/simulated/faults.rs"]
mod faults;

/// The shipped rules, compiled against this file's functions with injected bugs.
#[path = "../src/lib.rs"]
#[allow(dead_code, unused_imports, reason = "the functions that they are shipped with")]
mod rules;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Bug {
    /// Servers accept messages of any epoch.
    Unfenced = 1,
    /// A command is executed although one server lacks it.
    OneLacks,
}

/// The active bug. It is global, because the functions that rules call take no context. A run depends on no other
/// state.
static ACTIVE_BUG: AtomicU8 = AtomicU8::new(0);

fn is_active(bug: Bug) -> bool {
    ACTIVE_BUG.load(Ordering::SeqCst) == bug as u8
}
pub fn is_current_epoch(message: (u64, u64), current: (u64, u64)) -> bool {
    is_active(Bug::Unfenced) || anabranch_protocols::primary_backup::is_current_epoch(message, current)
}
pub fn stored_by_all(missing: u64) -> bool {
    anabranch_protocols::primary_backup::stored_by_all(
        missing.saturating_sub(u64::from(is_active(Bug::OneLacks))),
    )
}

fn tester(protocol: &'static dyn Protocol) -> Result<Tester, Vec<String>> {
    let tester = Tester::new(protocol, Layout::of(&[1, 3]), Default::default())?;
    Ok(tester.with_check(Linearizable::maker(Store)))
}

fn workload(protocol: &'static dyn Protocol) -> Workload {
    Workload::of(protocol, tester(protocol).unwrap().layout, commands())
}

fn options(seeds: u64) -> Options {
    let shape = Shape { clients: 8, requests: 80, faults: Faults::all(), ..Shape::default() };
    Options { seeds, threads: 2, compare: 30, shape, ..Options::default() }
}

#[test]
fn it_is_linearizable_under_all_faults() {
    let shipped = anabranch_protocols::primary_backup::primary_backup::protocol();
    let seeds = std::env::var("SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(20);
    let options = Options { least_faults: 5, least_answered: 40, ..options(seeds) };
    let report = must_pass(&|| tester(shipped), &workload(shipped), &options);
    println!("{report}");
    assert!(report.compared > 0);
}

#[test]
fn disks_may_be_lost_one_after_the_other() {
    let shipped = anabranch_protocols::primary_backup::primary_backup::protocol();
    faults::are_lost_one_after_the_other(&tester(shipped).unwrap(), &workload(shipped));
}

#[test]
fn late_values_are_sent_once() {
    let shipped = anabranch_protocols::primary_backup::primary_backup::protocol();
    faults::late_values_are_sent_once(&tester(shipped).unwrap(), &workload(shipped), "store");
}

#[test]
fn it_serves_while_servers_do_not_reach_each_other() {
    let shipped = anabranch_protocols::primary_backup::primary_backup::protocol();
    faults::links_are_cut(&tester(shipped).unwrap(), &workload(shipped));
}

fn assert_detected(bug: Bug) {
    static ONE: Mutex<()> = Mutex::new(());
    let _alone = ONE.lock().unwrap_or_else(PoisonError::into_inner);
    ACTIVE_BUG.store(bug as u8, Ordering::SeqCst);
    let broken = rules::primary_backup::protocol();
    // Skip shrinking, which takes a hundred times as long as finding the bug.
    let options = Options { compare: 0, shrink: 0, ..options(3000) };
    let report = campaign(&|| tester(broken), &workload(broken), &options, &|_| {}).unwrap();
    let events = report.events;
    let failure = report.failure.unwrap_or_else(|| panic!("{bug:?} got away: {events} events"));
    println!("{bug:?}, {events} events: {failure}");
    let (_, violation) = failure.smallest();
    assert!(["linearizable", "disagree", "broken"].contains(&&*violation.property), "{bug:?}: {violation}");
}

#[test]
fn a_server_that_stores_for_earlier_epochs_is_noticed() {
    assert_detected(Bug::Unfenced);
}

#[test]
fn a_command_that_one_server_lacks_is_noticed() {
    assert_detected(Bug::OneLacks);
}
