//! Simulates CRAQ. It must be linearizable under all faults, including successive lost disks. Each bug injected into
//! the functions that the rules call must be detected. `SEEDS=10000` runs more seeds.

use anabranch_core::node::{Layout, Protocol};
use anabranch_verifier::check::models::Builtin;
use anabranch_verifier::sim::campaign::{Options, Report, campaign, must_pass};
use anabranch_verifier::sim::file::{Counterexample, rerun};
use anabranch_verifier::sim::kv::{Linearizable, puts_and_gets};
use anabranch_verifier::sim::{Fault, FaultKind, Faults, Kind, Plan, Shape, Tester, Violation, Workload};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

mod faults;

/// The shipped rules, compiled against this file's functions with injected bugs.
#[path = "../src/lib.rs"]
#[allow(dead_code, reason = "the functions that they are shipped with")]
mod rules;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
enum Bug {
    /// Servers accept messages of any epoch.
    Unfenced = 1,
    /// A server serves reads without confirming its epoch.
    Unconfirmed,
    /// A server returns its committed value although the key has dirty writes.
    IgnoresDirty,
    /// A server that lost its disk serves a read from its empty state, on a response meant for its previous
    /// incarnation.
    Replaced,
}

/// The active bug. It is global, because the functions that rules call take no context. A run depends on no other
/// state.
static ACTIVE_BUG: AtomicU8 = AtomicU8::new(0);

fn is_active(bug: Bug) -> bool {
    ACTIVE_BUG.load(Ordering::SeqCst) == bug as u8
}
pub fn expiry_minute(number: u64) -> u64 {
    anabranch_protocols::craq::expiry_minute(number)
}
pub fn same_epoch(message: (u64, u64), current: (u64, u64)) -> bool {
    is_active(Bug::Unfenced) || anabranch_protocols::craq::same_epoch(message, current)
}
pub fn confirmed_by_all(missing: u64) -> bool {
    is_active(Bug::Unconfirmed) || anabranch_protocols::craq::confirmed_by_all(missing)
}
pub fn asks_tail(dirty: u64) -> bool {
    !is_active(Bug::IgnoresDirty) && anabranch_protocols::craq::asks_tail(dirty)
}
pub fn has_reached<V: Ord>(own: V, valid: V) -> bool {
    is_active(Bug::Replaced) || anabranch_protocols::craq::has_reached(own, valid)
}

fn tester(protocol: &'static dyn Protocol) -> Result<Tester, Vec<String>> {
    let tester = Tester::new(protocol, Layout::of(&[1, 3]), Default::default())?;
    Ok(tester.with_check(Linearizable::maker(Builtin::Map)))
}

fn workload(protocol: &'static dyn Protocol) -> Workload {
    Workload::of(protocol, tester(protocol).unwrap().layout, puts_and_gets())
}

/// Options for `seeds` runs under all faults. Every 30th run is also compared with the reference interpreter.
fn options(seeds: u64) -> Options {
    let shape = Shape { clients: 8, requests: 80, faults: Faults::all(), ..Shape::default() };
    Options { seeds, threads: 2, compare: 30, shape, ..Options::default() }
}

#[test]
fn it_is_linearizable_under_all_faults() {
    let shipped = anabranch_protocols::craq::craq::protocol();
    let seeds = std::env::var("SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(20);
    let options = Options { least_faults: 5, least_answered: 40, ..options(seeds) };
    let report = must_pass(&|| tester(shipped), &workload(shipped), &options);
    println!("{report}");
    assert!(report.compared > 0);
}

/// Runs storms (all faults, plus held messages) with lost disks. Responses are not required, since the only up-to-date
/// server may lose its disk.
fn storms(protocol: &'static dyn Protocol, options: Options) -> Report {
    let shape = Shape { faults: Faults::storm().with(Kind::Replace, 1.0), ..options.shape.clone() };
    let new_tester = || {
        let mut tester = tester(protocol)?;
        tester.answers = false;
        Ok(tester)
    };
    campaign(&new_tester, &workload(protocol), &Options { shape, compare: 0, shrink: 0, ..options }, &|_| {})
        .unwrap()
}

/// Delays the tail's responses while the head loses its disk, so that they reach its next incarnation. Storms almost
/// never generate this.
fn run_with_late_responses(protocol: &'static dyn Protocol, seed: u64) -> Option<(Plan, Violation)> {
    let tester = tester(protocol).unwrap();
    let shape = Shape { clients: 12, requests: 180, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload(protocol), seed);
    for (at, ask) in plan.clients.iter_mut().flat_map(|asks| asks.iter_mut().enumerate()) {
        ask.think_us = if at == 0 { 1_000_000 } else { 1_000 };
    }
    (plan.vary.uneven, plan.vary.speculates, plan.vary.beat_us) = (false, false, 0);
    // Node 0 is the keeper, node 1 the head and node 3 the tail.
    let hold =
        FaultKind::Hold { message: "version_response".into(), from: vec![3], to: vec![1], for_us: 110_000 };
    plan.faults = vec![
        Fault { at_us: 1_000_000, what: hold },
        Fault { at_us: 1_080_000, what: FaultKind::Replace { node: 1, down_us: 1_000 } },
    ];
    plan.calm_us = 1_110_000;
    tester.run(&plan).violation.map(|violation| (plan, violation))
}

#[test]
fn a_read_from_an_empty_disk_is_noticed() {
    let _alone = inject(Bug::Replaced);
    let (plan, violation) = (0..20)
        .find_map(|seed| run_with_late_responses(rules::craq::protocol(), seed))
        .expect("it is noticed");
    assert_eq!(violation.property, "linearizable", "{violation}");
    // A saved counterexample must be rejected if it names a message that the protocol does not have.
    let text = Counterexample::new(&tester(rules::craq::protocol()).unwrap(), &plan, &violation).text();
    let names = rules::craq::protocol().messages.iter().map(|message| format!("{:?}", message.name));
    let text = names.fold(text, |text, name| text.replace(&name, "\"other\""));
    let renamed = rerun(rules::craq::protocol(), &[], &text).map(drop);
    assert!(renamed.unwrap_err().to_string().contains("has no message `other`"));
    assert_eq!(
        run_with_late_responses(anabranch_protocols::craq::craq::protocol(), plan.seed)
            .map(|(_, wrong)| wrong),
        None
    );
}

#[test]
fn it_is_linearizable_in_storms() {
    let shipped = storms(anabranch_protocols::craq::craq::protocol(), options(5));
    assert!(shipped.failure.is_none(), "{shipped}");
}

#[test]
fn disks_may_be_lost_one_after_the_other() {
    let shipped = anabranch_protocols::craq::craq::protocol();
    faults::are_lost_one_after_the_other(&tester(shipped).unwrap(), &workload(shipped));
}

#[test]
fn late_values_are_sent_once() {
    let shipped = anabranch_protocols::craq::craq::protocol();
    faults::late_values_are_sent_once(&tester(shipped).unwrap(), &workload(shipped), "write");
}

#[test]
fn it_serves_while_servers_do_not_reach_each_other() {
    let shipped = anabranch_protocols::craq::craq::protocol();
    faults::links_are_cut(&tester(shipped).unwrap(), &workload(shipped));
}

/// Activates one bug, and excludes other tests' bugs until the guard is dropped.
fn inject(bug: Bug) -> MutexGuard<'static, ()> {
    static ONE: Mutex<()> = Mutex::new(());
    let alone = ONE.lock().unwrap_or_else(PoisonError::into_inner);
    ACTIVE_BUG.store(bug as u8, Ordering::SeqCst);
    alone
}

fn assert_detected(bug: Bug) {
    let _alone = inject(bug);
    let broken = rules::craq::protocol();
    // This seed finds the bug twenty times sooner than seed 0.
    let first = if bug == Bug::Unconfirmed { 190 } else { 0 };
    // Skip shrinking, which takes a hundred times as long as finding the bug.
    let options = Options { compare: 0, shrink: 0, first, ..options(3000) };
    let report = campaign(&|| tester(broken), &workload(broken), &options, &|_| {}).unwrap();
    let events = report.events;
    let failure = report.failure.unwrap_or_else(|| panic!("{bug:?} got away: {events} events"));
    println!("{bug:?}, {events} events: {failure}");
    let (_, violation) = failure.smallest();
    // `forked` is an invariant in the rules. `broken` is an error that halts a node, such as a key conflict.
    assert!(["linearizable", "forked", "broken"].contains(&&*violation.property), "{bug:?}: {violation}");
}

#[test]
fn a_chain_that_takes_writes_of_earlier_epochs_is_noticed() {
    assert_detected(Bug::Unfenced);
}

#[test]
fn a_member_that_answers_without_asking_the_others_is_noticed() {
    assert_detected(Bug::Unconfirmed);
}

#[test]
fn a_member_that_ignores_dirty_writes_is_noticed() {
    assert_detected(Bug::IgnoresDirty);
}

/// The slow server is repeatedly removed and readmitted. Each time is a new configuration, which stalls the others.
#[test]
fn a_server_whose_disk_stays_slow_joins_seldom() {
    let shipped = anabranch_protocols::craq::craq::protocol();
    let tester = tester(shipped).unwrap();
    let shape = Shape { clients: 1, requests: 120, faults: Faults::none(), ..Shape::default() };
    let mut plan = tester.plan(&shape, &workload(shipped), 1);
    plan.clients[0].iter_mut().for_each(|ask| ask.think_us = 400_000);
    (plan.vary.uneven, plan.vary.repeats, plan.vary.speculates, plan.vary.beat_us) = (false, false, false, 0);
    let what = FaultKind::Disk { node: 3, by_us: 2_000_000, for_us: 59_000_000 };
    (plan.faults, plan.calm_us) = (vec![Fault { at_us: 1_000_000, what }], 60_000_000);
    let (outcome, trace) = tester.trace(&plan);
    assert_eq!(outcome.violation, None);
    let [early, late] = [0..20_000_000, 40_000_000..60_000_000].map(|time| {
        let sent = trace.sent("configuration_install").filter(|(at_us, ..)| time.contains(at_us));
        std::collections::BTreeSet::from_iter(sent.map(|(.., fact)| fact.to_string())).len()
    });
    assert!(early > 8 && (1..=5).contains(&late), "{early} and then {late} configurations in 20 s");
}
