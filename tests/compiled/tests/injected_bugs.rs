//! The verifier must find bugs in protocols and in the runtime. Snapshots pin the number of events until each bug is
//! found, and the size of its shrunk counterexample. The correct variants must pass.

mod commit;
mod lock;
mod money;
mod paxos;
mod poll;
mod split;
mod tally;

use anabranch_core::node::{Layout, Protocol};
use anabranch_core::value::Value;
use anabranch_verifier::explore::search::search;
use anabranch_verifier::model::{Scope, System, World};
use anabranch_verifier::sim::campaign::{AtEnd, Options, campaign, must_pass};
use anabranch_verifier::sim::checks::AtomicCommit;
use anabranch_verifier::sim::file::{Counterexample, rerun};
use anabranch_verifier::sim::shrink::shrink;
use anabranch_verifier::sim::{CheckMaker, End, Faults, Kind, RunEnd, Runtime, Shape, Tester, Workload};
use anabranch_verifier::workload::Call;
use std::sync::Arc;

/// A protocol with its layout, checks and faults.
struct Case {
    protocol: &'static dyn Protocol,
    layout: &'static [u32],
    checks: Vec<CheckMaker>,
    faults: Faults,
    runtime: Runtime,
    /// The first seed.
    first: u64,
}

impl Case {
    fn of(protocol: &'static dyn Protocol, layout: &'static [u32]) -> Case {
        let (faults, runtime) = (Faults::all(), Runtime::default());
        Case { protocol, layout, checks: Vec::new(), faults, runtime, first: 0 }
    }
    fn tester(&self) -> Result<Tester, Vec<String>> {
        let tester = Tester::new(self.protocol, Layout::of(self.layout), Default::default())?;
        Ok(self.checks.iter().fold(tester, |tester, check| tester.with_check(check.clone())))
    }
    fn options(&self, seeds: u64) -> Options {
        let shape = Shape {
            clients: 6,
            requests: 30,
            faults: self.faults.clone(),
            runtime: self.runtime,
            ..Shape::default()
        };
        Options { seeds, first: self.first, compare: 0, shape, ..Options::default() }
    }
    fn assert_passes(&self, seeds: u64) {
        let workload = Workload::random(self.protocol, self.tester().unwrap().layout);
        let make = || self.tester();
        must_pass(&make, &workload, &self.options(seeds));
    }
    /// Finds the bug, and checks that the saved counterexample reproduces it. The snapshot pins the number of events
    /// that this takes and the size of the shrunk counterexample.
    fn assert_caught(&self, seeds: u64) {
        let tester = self.tester().unwrap();
        let workload = Workload::random(self.protocol, tester.layout.clone());
        let make = || self.tester();
        let report = campaign(&make, &workload, &self.options(seeds), &|_| {}).unwrap();
        let events = report.events;
        let failure = report
            .failure
            .unwrap_or_else(|| panic!("{} was not detected: {events} events", self.protocol.name));
        let (plan, violation) = failure.smallest();
        let shrunk = failure.shrunk.as_ref().expect("it was shrunk");
        let file = Counterexample::new(&tester, plan, violation);
        assert_eq!(Counterexample::parse(&file.text()).unwrap(), file);
        let read = file.plan(self.protocol).unwrap();
        let (outcome, trace) = tester.replay(&read);
        assert_eq!(outcome.violation.as_ref(), Some(violation), "what is replayed is what was found");
        assert_eq!(trace.problems(), [""; 0]);
        // The file does not store checks written in Rust, and gives no verdict without them.
        assert!(rerun(self.protocol, &self.checks, &file.text()).unwrap().violation.is_some());
        assert_eq!(rerun(self.protocol, &[], &file.text()).is_ok(), self.checks.is_empty());

        let Runtime { releases_early, takes_twice, loses_a_record, .. } = self.runtime;
        let with = [
            (releases_early, "-releases-early"),
            (takes_twice, "-takes-twice"),
            (loses_a_record, "-loses-a-record"),
        ];
        let with: String = with.iter().filter(|(on, _)| *on).map(|(_, name)| *name).collect();
        let found = format!(
            "caught within {events} events\n{} requests, {} faults, {} nodes, {} messages\n{}\n",
            plan.requests(),
            plan.faults.len(),
            plan.layout.nodes(),
            shrunk.messages,
            violation.property,
        );
        insta::with_settings!({
            snapshot_path => "snapshots/injected_bugs",
            prepend_module_to_snapshot => false,
            omit_expression => true,
        }, {
            insta::assert_snapshot!(format!("{}{with}", self.protocol.name), found);
        });
    }
}

fn atomic() -> CheckMaker {
    AtomicCommit::maker("commit", "applied", 1, "participant")
}

/// Checks that all responses are equal.
fn agreement() -> CheckMaker {
    let check = |end: &RunEnd<'_>| {
        let mut responses: Vec<_> = end.calls.iter().filter_map(|call| end.reply(call)).collect();
        responses.dedup();
        if responses.len() > 1 {
            Err(format!("clients were told {:?} and {:?}", responses[0], responses[1]))
        } else {
            Ok(())
        }
    };
    Arc::new(move || Box::new(AtEnd { name: "agreement", rest_us: 0, check }))
}

#[test]
fn a_coordinator_that_answers_before_all_votes_are_in() {
    let case = Case { checks: vec![atomic()], ..Case::of(commit::hasty::protocol(), &[1, 3]) };
    case.assert_caught(200);
}

#[test]
fn a_coordinator_that_forgets_too_soon() {
    let case = Case { checks: vec![atomic()], ..Case::of(commit::forgetful::protocol(), &[1, 3]) };
    case.assert_caught(500);
}

#[test]
fn a_participant_that_votes_before_its_wal_is_durable() {
    let runtime = Runtime { releases_early: true, ..Runtime::default() };
    let shipped = anabranch_protocols::two_pc::two_pc::protocol();
    let case = Case { checks: vec![atomic()], runtime, ..Case::of(shipped, &[1, 3]) };
    case.assert_caught(500);
}

#[test]
fn a_wal_that_loses_a_durable_record() {
    let runtime = Runtime { loses_a_record: true, ..Runtime::default() };
    let shipped = anabranch_protocols::two_pc::two_pc::protocol();
    let case = Case { checks: vec![atomic()], runtime, ..Case::of(shipped, &[1, 3]) };
    case.assert_caught(500);
}

#[test]
fn a_duplicate_delivered_twice() {
    let case = Case::of(money::money::protocol(), &[1, 1]);
    case.assert_passes(60);
    let runtime = Runtime { takes_twice: true, ..Runtime::default() };
    let case = Case { runtime, faults: Faults::none(), ..case };
    case.assert_caught(200);
}

/// The node sends one copy; the language permits two.
#[test]
fn a_receiver_that_counts_duplicate_messages() {
    let faults = Faults::none();
    Case { faults: faults.clone(), ..Case::of(tally::tally_once::protocol(), &[1, 1]) }.assert_passes(60);
    let case = Case { faults, ..Case::of(tally::tally::protocol(), &[1, 1]) };
    let workload = Workload::random(case.protocol, case.tester().unwrap().layout);
    let report = campaign(&|| case.tester(), &workload, &case.options(60), &|_| {}).unwrap();
    let failure = report.failure.expect("it is caught");
    let (plan, violation) = failure.smallest();
    assert_eq!(violation.property, "invented");
    let outcome = case.tester().unwrap().run_closely(plan);
    assert_eq!(outcome.violation.as_ref(), Some(violation));
    assert!(outcome.faults.0[&Kind::Repeat] > 0, "{}", outcome.faults);
}

#[test]
fn a_quorum_of_f() {
    let case = Case { checks: vec![agreement()], ..Case::of(paxos::paxos::protocol(), &[2, 3]) };
    case.assert_passes(100);
    let case = Case::of(paxos::paxos_f::protocol(), &[2, 3]);
    case.assert_caught(200);
}

#[test]
fn an_acceptor_that_forgets_its_promise_and_its_vote() {
    Case::of(paxos::paxos_amnesia::protocol(), &[2, 3]).assert_caught(2000);
}

/// Only the promise is lost. A proposer must collect its promises, and request votes only after one acceptor has
/// promised a higher ballot and then crashed, while another acceptor has not seen that ballot. None of 8,000 runs with
/// faults spread over seconds hits this. Short runs with some very slow links do: from seed 0, after about 4,450 runs,
/// which take a minute.
#[test]
fn an_acceptor_that_forgets_its_promise_alone() {
    let case = Case { first: 4400, ..Case::of(paxos::paxos_unpromised::protocol(), &[2, 3]) };
    case.assert_caught(100);
}

/// Finds a shortest counterexample for the same bug by model checking, with two requests and one crash.
/// `cargo test -p anabranch-compiled-tests injected_bugs:: -- --ignored --nocapture` takes some seconds, for 763,998 states.
#[test]
#[ignore = "a search by hand"]
fn an_acceptor_that_forgets_its_promise_alone_in_all_orders() {
    let system = System::compiled(paxos::paxos_unpromised::protocol(), &[2, 3], Default::default()).unwrap();
    let call =
        |at: u32| Call { request: "propose".into(), at, args: vec![Value::Bytes(vec![at as u8].into())] };
    let clients = vec![vec![call(0)], vec![call(1)]];
    let scope = Scope { clients, crashes: 1, quiet_timers: false, ..Scope::default() };
    let mut world = World::new(system, scope).unwrap();
    let report = search(&mut world, &Default::default());
    println!("{report}");
    let found = report.violations.first().expect("it is found");
    println!("{}", world.describe_moves(&found.moves));
    assert_eq!((found.name.as_str(), found.moves.len()), ("disagree", 18));
}

#[test]
fn a_lock_whose_store_ignores_fencing_tokens() {
    let right = Case::of(lock::lock::protocol(), &[1, 3, 1]);
    right.assert_passes(100);
    let case = Case::of(lock::lock_unfenced::protocol(), &[1, 3, 1]);
    case.assert_caught(500);
}

/// Checks that both columns of a response are equal, as the two tables of the unsplit node always are.
fn equal_columns() -> CheckMaker {
    let check = |end: &RunEnd<'_>| {
        let replies = end.calls.iter().filter_map(|call| Some((call, end.reply(call)?)));
        let mut torn = replies.filter(|(_, reply)| reply.len() == 2 && reply[0] != reply[1]);
        match torn.next() {
            Some((call, reply)) => Err(format!("client.{} was told {reply:?}", call.client)),
            None => Ok(()),
        }
    };
    Arc::new(move || Box::new(AtEnd { name: "alike", rest_us: 0, check }))
}

#[test]
fn a_split_whose_halves_see_messages_in_different_orders() {
    let mild = Faults::delay().with(Kind::Disk, 0.0).with(Kind::Crash, 1.0);
    Case { checks: vec![equal_columns()], faults: mild, ..Case::of(split::whole::protocol(), &[2, 1]) }
        .assert_passes(60);
    let faults = Faults::delay();
    let case =
        Case { checks: vec![equal_columns()], faults, ..Case::of(split::halves::protocol(), &[2, 1, 1]) };
    case.assert_caught(200);
}

#[test]
fn a_collector_that_drops_votes_before_a_forwarded_fact_arrives() {
    let none = Faults::none();
    Case { faults: none.clone(), ..Case::of(poll::keeping::protocol(), &[1, 1, 3]) }.assert_passes(60);
    let case = Case { faults: none, ..Case::of(poll::dropping::protocol(), &[1, 1, 3]) };
    case.assert_caught(200);
}

#[test]
fn a_failing_test_prints_the_command_that_replays_it() {
    let case = Case::of(poll::dropping::protocol(), &[1, 1, 3]);
    let workload = Workload::random(case.protocol, case.tester().unwrap().layout);
    let options = Options { first: 5, ..case.options(3) };
    let run = std::panic::AssertUnwindSafe(|| must_pass(&|| case.tester(), &workload, &options));
    let failed = std::panic::catch_unwind(run);
    let message = *failed.expect_err("it fails").downcast::<String>().expect("a message");
    let file = message.split_once("replay it with: cargo anabranch replay ").expect("the command").1;
    let text = std::fs::read_to_string(file).expect("the run is saved");
    assert!(rerun(case.protocol, &[], &text).unwrap().violation.is_some());
    std::fs::remove_file(file).unwrap();
}

/// No request is still open when a run ends.
#[test]
fn all_requests_end() {
    let case = Case::of(money::money::protocol(), &[1, 1]);
    let tester = case.tester().unwrap();
    let workload = Workload::random(case.protocol, tester.layout.clone());
    let outcome = tester.run(&tester.plan(&case.options(1).shape, &workload, 7));
    assert!(outcome.calls.iter().all(|call| call.end != End::Open));
    assert_eq!(outcome.calls.len(), 30);
}

/// Shrinking is deterministic, and its cost is bounded by a number of events on any machine.
#[test]
fn shrinking_keeps_to_its_budget() {
    let case = Case { checks: vec![atomic()], ..Case::of(commit::forgetful::protocol(), &[1, 3]) };
    let tester = case.tester().unwrap();
    let workload = Workload::random(case.protocol, tester.layout.clone());
    let options = Options { shrink: 0, ..case.options(500) };
    let failure = campaign(&|| case.tester(), &workload, &options, &|_| {}).unwrap().failure.unwrap();
    let outcome = tester.run(&failure.plan);
    let mut last = usize::MAX;
    for budget in [0, 1, 3_000, 30_000, 300_000] {
        let shrunk = shrink(&tester, &failure.plan, &outcome, budget, &|_| {});
        let again = shrink(&tester, &failure.plan, &outcome, budget, &|_| {});
        assert!(shrunk.work <= budget, "{} events, {budget} were allowed", shrunk.work);
        assert_eq!((shrunk.runs, shrunk.work, shrunk.messages), (again.runs, again.work, again.messages));
        let parts = shrunk.plan.requests() + shrunk.plan.faults.len();
        assert!(parts <= last, "{parts} parts with {budget} events, {last} with fewer");
        last = parts;
    }
    assert!(last < 10, "{last} parts");
}
