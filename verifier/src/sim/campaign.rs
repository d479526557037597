//! Campaigns: many seeds, on several threads, until one fails or all have run.
//!
//! The result does not depend on the number of threads: seeds are started in order, and the lowest failing seed is
//! reported.

use super::faults::{Faults, Kind, Tally};
use super::file::Counterexample;
use super::oracle::Check;
use super::plan::{Plan, Shape};
use super::shrink::{Shrunk, shrink};
use super::tester::Tester;
use super::workload::Workload;
use super::{Coverage, End, Outcome, Untried, UntriedKind, Violation, WorkerCounts};
use crate::routing::place_name;
use anabranch_lang::ir::PropertyKind;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Options of a campaign.
#[derive(Clone, Debug)]
pub struct Options {
    /// The number of seeds.
    pub seeds: u64,
    /// The first seed.
    pub first: u64,
    /// The number of threads.
    pub threads: usize,
    /// Compare every `compare`-th run with the interpreter, tick by tick. 0 disables the comparison.
    pub compare: u64,
    /// Maximum number of extra ticks to compare, in other runs, while some rule has not fired in any compared run.
    pub watch: u64,
    /// Maximum number of events spent on shrinking a counterexample. 0 disables shrinking.
    pub shrink: u64,
    /// The size, length and faults of runs.
    pub shape: Shape,
    /// Minimum number of faults per run. A run with fewer is repeated with more faults planned.
    pub least_faults: u64,
    /// Minimum number of requests that must get a response in each run.
    pub least_answered: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            seeds: 1000,
            first: 0,
            threads: 1,
            compare: 50,
            watch: 0,
            shrink: SHRINK,
            shape: Shape::default(),
            least_faults: 0,
            least_answered: 0,
        }
    }
}

/// The default budget for shrinking, in events.
pub(crate) const SHRINK: u64 = 10_000_000;

/// Maximum number of times that a run is repeated with more faults to reach `least_faults`.
const MORE_FAULTS: u64 = 20;

/// The distribution of a number over runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Distribution(BTreeMap<u64, u64>);

impl Distribution {
    fn add(&mut self, n: u64) {
        *self.0.entry(n).or_default() += 1;
    }
    fn merge(&mut self, other: Distribution) {
        other.0.into_iter().for_each(|(n, runs)| *self.0.entry(n).or_default() += runs);
    }
    /// The minimum, median and maximum. `None` if there were no runs.
    pub fn range(&self) -> Option<[u64; 3]> {
        let runs: u64 = self.0.values().sum();
        let mut before = 0;
        let median = self.0.iter().find(|(_, n)| {
            before += **n;
            2 * before >= runs
        })?;
        Some([*self.0.first_key_value()?.0, *median.0, *self.0.last_key_value()?.0])
    }
    /// The number of runs in which the value was at least `n`.
    pub fn at_least(&self, n: u64) -> u64 {
        self.0.range(n..).map(|(_, runs)| runs).sum()
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [least, median, most] = self.range().unwrap_or_default();
        write!(f, "{least} to {most}, median {median}")
    }
}

/// A progress report from a campaign.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// Another seed has finished.
    Ran {
        /// The number of finished seeds.
        done: u64,
        /// The total number of seeds.
        seeds: u64,
        /// Messages so far.
        messages: u64,
        /// Time since the campaign started.
        elapsed: Duration,
    },
    /// A run failed, and shrinking starts.
    Found(&'a Failure),
    /// Shrinking found a smaller failing run.
    Smaller(&'a Shrunk),
}

/// A run that failed.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Its seed.
    pub seed: u64,
    /// The run as generated, before shrinking.
    pub plan: Plan,
    /// The violation in that run.
    pub violation: Violation,
    /// The number of events until the violation.
    pub events: u64,
    /// The smallest run found that fails in the same way.
    pub shrunk: Option<Shrunk>,
    roles: &'static [&'static str],
    /// Whether the protocol has durable ghosts.
    ghosts: bool,
}

impl Failure {
    /// The smallest known failing run, and its violation.
    pub fn smallest(&self) -> (&Plan, &Violation) {
        self.shrunk.as_ref().map_or((&self.plan, &self.violation), |s| (&s.plan, &s.violation))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (plan, violation) = self.smallest();
        write!(
            f,
            "seed {}: {violation}\nrequests: {}, faults: {}, nodes: {}",
            self.seed,
            plan.requests(),
            plan.faults.len(),
            plan.layout.nodes()
        )?;
        if let Some(shrunk) = &self.shrunk {
            let Shrunk { messages, runs, work, .. } = shrunk;
            let seconds = shrunk.took.as_secs_f64();
            write!(f, ", messages: {messages} (shrunk in {runs} runs, {work} events, {seconds:.1} s)")?;
        }
        if self.plan.vary.speculates && !plan.vary.speculates {
            write!(f, "\nthe violation also occurs without speculation: the shrunk run uses group commit")?;
        }
        if plan.workers > 0 {
            write!(f, "\nnodes share workers, so a fault may also hit the other nodes of a worker")?;
        } else if self.plan.workers > 0 {
            write!(f, "\nthe violation also occurs without workers: the shrunk run has none")?;
        }
        let name = |place: &u32| place_name(self.roles, &plan.layout, *place);
        plan.faults.iter().try_for_each(|fault| write!(f, "\n  {}", fault.describe(&name)))?;
        if self.shrunk.as_ref().is_some_and(|shrunk| shrunk.faults.0.contains_key(&Kind::Call)) {
            write!(
                f,
                "\nnote: calls fail while any fault is active, so this run may need its faults only to make a call fail"
            )?;
        }
        if self.ghosts && plan.faults.iter().any(|fault| fault.kind() == Kind::Replace) {
            write!(f, "\nnote: a replaced node also loses its durable ghosts")?;
        }
        Ok(())
    }
}

/// The results of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Runs without a violation.
    pub passed: u64,
    /// Messages received, including requests and replies.
    pub messages: u64,
    /// Simulation events of all runs.
    pub events: u64,
    /// Ticks.
    pub ticks: u64,
    /// Ticks that were compared with the interpreter.
    pub compared: u64,
    /// Under speculative durability, the number of rollbacks.
    pub undone: u64,
    /// Under speculative durability, the number of times that a node was fenced.
    pub cut_off: u64,
    /// What happened on workers.
    pub workers: WorkerCounts,
    /// Virtual time of all runs, in microseconds.
    pub span_us: u64,
    /// Requests by outcome: answered, failed, unknown.
    pub requests: [u64; 3],
    /// Requests that failed because the protocol refused them.
    pub refused: u64,
    /// Requests answered in each run.
    pub answered: Distribution,
    /// Faults that happened in each run.
    pub fault_counts: Distribution,
    /// The first seed whose run fell short of [`Options::least_faults`] or [`Options::least_answered`].
    pub below_minimum: Option<u64>,
    /// Faults that actually happened.
    pub faults: Tally,
    /// `sometimes` and `eventually` properties that held in some run.
    pub held: BTreeSet<String>,
    /// All `sometimes` properties.
    pub sometimes: BTreeSet<String>,
    /// The campaign's coverage of the protocol.
    pub coverage: Coverage,
    /// Requests, nodes and rules that were never exercised. These do not fail the campaign.
    pub untried: Vec<Untried>,
    /// Requested faults that cannot happen in this deployment.
    pub left_out: Vec<String>,
    /// Reasons that the campaign is vacuous: something that it should have exercised never happened.
    pub vacuous: Vec<String>,
    /// The first seed that failed.
    pub failure: Option<Failure>,
    /// The campaign's wall-clock time.
    pub elapsed: Duration,
}

impl Report {
    /// Whether the campaign found no violation and is not vacuous.
    pub fn pass(&self) -> bool {
        self.failure.is_none() && self.vacuous.is_empty()
    }

    /// Simulated messages per second, over all threads.
    pub fn rate(&self) -> f64 {
        self.messages as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    fn add(&mut self, tester: &Tester, options: &Options, seed: u64, outcome: &Outcome) {
        self.passed += u64::from(outcome.violation.is_none());
        self.messages += outcome.messages;
        self.events += outcome.events;
        self.ticks += outcome.ticks;
        self.compared += outcome.compared;
        self.undone += outcome.undone;
        self.refused += outcome.refused;
        self.cut_off += outcome.cut_off;
        self.workers.merge(outcome.workers);
        self.span_us += outcome.span_us;
        let mut answered = 0;
        for call in &outcome.calls {
            match call.end {
                End::Ok(_) => answered += 1,
                End::Refused(_) | End::NotSent(_) => self.requests[1] += 1,
                End::Unknown(_) | End::Open => self.requests[2] += 1,
            }
        }
        self.requests[0] += answered;
        let faults = outcome.faults.total();
        let below_minimum = faults < options.least_faults || answered < options.least_answered;
        if below_minimum
            && outcome.violation.is_none()
            && self.below_minimum.is_none_or(|earlier| seed < earlier)
        {
            self.below_minimum = Some(seed);
        }
        self.answered.add(answered);
        self.fault_counts.add(faults);
        self.faults.merge(&outcome.faults);
        self.coverage.merge(&outcome.coverage);
        let names = outcome.held.iter().map(|&i| tester.properties().of(i).0.to_string());
        self.held.extend(names);
    }

    fn merge(&mut self, other: Report) {
        let least = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
        self.passed += other.passed;
        self.messages += other.messages;
        self.events += other.events;
        self.ticks += other.ticks;
        self.compared += other.compared;
        self.undone += other.undone;
        self.refused += other.refused;
        self.cut_off += other.cut_off;
        self.workers.merge(other.workers);
        self.span_us += other.span_us;
        (0..3).for_each(|i| self.requests[i] += other.requests[i]);
        self.answered.merge(other.answered);
        self.fault_counts.merge(other.fault_counts);
        self.below_minimum = least(self.below_minimum, other.below_minimum);
        self.faults.merge(&other.faults);
        self.held.extend(other.held);
        self.coverage.merge(&other.coverage);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ok, fail, unknown] = self.requests;
        writeln!(
            f,
            "{} {} passed{}\nsimulated: {} messages (including those of clients), {} ticks ({} compared with the interpreter), {:.0} s of virtual time",
            self.passed,
            if self.passed == 1 { "run" } else { "runs" },
            if self.failure.is_some() { ", and one failed" } else { "" },
            self.messages,
            self.ticks,
            self.compared,
            self.span_us as f64 / 1e6
        )?;
        let (refused, undone) = (self.refused, fail.saturating_sub(self.refused));
        writeln!(f, "requests: {ok} answered, {refused} refused, {undone} not executed, {unknown} unknown")?;
        writeln!(f, "faults: {}", self.faults)?;
        if self.undone + self.cut_off > 0 {
            writeln!(
                f,
                "speculation: nodes rolled back {} times, and were fenced {} times",
                self.undone, self.cut_off
            )?;
        }
        if self.workers != WorkerCounts::default() {
            writeln!(f, "workers: {}", self.workers)?;
        }
        writeln!(f, "in each run: {} requests answered; {} faults", self.answered, self.fault_counts)?;
        write!(f, "{:.1} s, {:.0} messages/s", self.elapsed.as_secs_f64(), self.rate())
    }
}

/// If a kind of fault never happened, up to this number of seeds is rerun with [`DENSE`] times its rate.
const DENSE_RUNS: u64 = 50;
const DENSE: f64 = 25.0;

/// Runs a campaign. Each thread makes its own tester.
pub fn campaign(
    make: &(dyn Fn() -> Result<Tester, Vec<String>> + Sync),
    workload: &Workload,
    options: &Options,
    progress: &(dyn Fn(&Progress) + Sync),
) -> Result<Report, Vec<String>> {
    let tester = make()?;
    let started = Instant::now();
    let mut options = options.clone();
    let left_out = options.shape.faults.leave_out(&tester, options.shape.speculates);
    let options = &options;
    let next = AtomicU64::new(0);
    let (done, messages) = (AtomicU64::new(0), AtomicU64::new(0));
    // Runs with this number or a higher one are skipped.
    let stop = AtomicU64::new(options.seeds);
    let found: Mutex<Option<(u64, Plan, Outcome)>> = Mutex::new(None);
    let work = |tester: &Tester| {
        let mut report = Report::default();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= stop.load(Ordering::Relaxed) {
                return report;
            }
            let seed = options.first + number;
            let mut plan = tester.plan(&options.shape, workload, seed);
            let compare = options.compare > 0 && number.is_multiple_of(options.compare);
            // The interpreter does not support speculation, so the comparison then gets a separate run.
            let (compare, besides) = (compare && !plan.vary.speculates, compare && plan.vary.speculates);
            let run = |plan: &Plan| if compare { tester.run_compared(plan) } else { tester.run(plan) };
            let mut outcome = run(&plan);
            for more in 0..MORE_FAULTS {
                if outcome.violation.is_some() || outcome.faults.total() >= options.least_faults {
                    break;
                }
                plan.more_faults(tester.protocol, &options.shape, &tester.pace, more);
                outcome = run(&plan);
            }
            if besides && outcome.violation.is_none() {
                plan.vary.speculates = false;
                let plain = tester.run_compared(&plan);
                (outcome.coverage.fired, outcome.coverage.watched) = (plain.coverage.fired.clone(), 1);
                if plain.violation.is_some() {
                    outcome = plain;
                }
            }
            report.add(tester, options, seed, &outcome);
            let progress_now = Progress::Ran {
                done: done.fetch_add(1, Ordering::Relaxed) + 1,
                seeds: options.seeds,
                messages: messages.fetch_add(outcome.messages, Ordering::Relaxed) + outcome.messages,
                elapsed: started.elapsed(),
            };
            progress(&progress_now);
            if outcome.violation.is_some() {
                stop.fetch_min(number, Ordering::Relaxed);
                let mut found = found.lock().expect("no thread panics while it holds this");
                if found.as_ref().is_none_or(|(earlier, ..)| seed < *earlier) {
                    *found = Some((seed, plan, outcome));
                }
            }
        }
    };
    let mut report = Report { left_out, ..Report::default() };
    std::thread::scope(|scope| {
        let others: Vec<_> = (1..options.threads.max(1))
            .map(|_| scope.spawn(|| make().map(|tester| work(&tester)).unwrap_or_default()))
            .collect();
        report.merge(work(&tester));
        for other in others {
            report.merge(other.join().expect("what nodes do is caught, and the rest does not panic"));
        }
    });
    let mut found = found.into_inner().expect("as before");
    // Some kinds of faults take effect only while something is in flight, which is rare in a quiet protocol.
    for number in 0..options.seeds.min(DENSE_RUNS) {
        let faults = options.shape.faults.missing(&report.faults, DENSE);
        if found.is_some() || faults == Faults::none() {
            break;
        }
        let seed = options.first + number;
        let plan = tester.plan(&Shape { faults, ..options.shape.clone() }, workload, seed);
        let outcome = tester.run(&plan);
        report.faults.merge(&outcome.faults);
        found = outcome.violation.is_some().then_some((seed, plan, outcome));
    }
    let mut left = if found.is_none() && options.compare > 1 { options.watch } else { 0 };
    for number in (0..options.seeds).filter(|number| options.compare > 1 && number % options.compare > 0) {
        if left == 0 || report.coverage.unfired_rules(&tester).next().is_none() {
            break;
        }
        let mut plan = tester.plan(&options.shape, workload, options.first + number);
        plan.vary.speculates = false;
        let outcome = tester.run_compared(&plan);
        if outcome.violation.is_some() {
            found = Some((options.first + number, plan, outcome));
            break;
        }
        left = left.saturating_sub(outcome.compared.max(1));
        report.coverage.fired.extend(outcome.coverage.fired);
        report.coverage.watched += 1;
    }
    report.elapsed = started.elapsed();
    report.failure = found.map(|(seed, plan, outcome)| {
        let violation = outcome.violation.clone().expect("it was kept because of it");
        let mut failure = Failure {
            seed,
            plan,
            violation,
            events: outcome.events,
            shrunk: None,
            roles: tester.protocol.roles,
            ghosts: tester.ir().relations.iter().any(|r| r.ghost && r.durable),
        };
        progress(&Progress::Found(&failure));
        if options.shrink > 0 {
            let smaller = |shrunk: &Shrunk| progress(&Progress::Smaller(shrunk));
            failure.shrunk = Some(shrink(&tester, &failure.plan, &outcome, options.shrink, &smaller));
        }
        failure
    });
    judge(&tester, options, &mut report);
    Ok(report)
}

/// Runs a campaign in a test, and prints the entries of [`Report::untried`] about properties, requests and timers.
///
/// A failing run is saved in the directory that `ANABRANCH_COUNTEREXAMPLES` names, by default `counterexamples`.
///
/// # Panics
/// If the campaign is vacuous or finds a violation. For a violation, the message says how to replay the run.
pub fn must_pass(
    make: &(dyn Fn() -> Result<Tester, Vec<String>> + Sync),
    workload: &Workload,
    options: &Options,
) -> Report {
    let mut options = options.clone();
    // Use a smaller budget: test builds are not optimized, and the budget does not count the cost of their checks.
    options.shrink = options.shrink.min(SHRINK / 20);
    let report = campaign(make, workload, &options, &print_violation);
    let report = report.unwrap_or_else(|problems| panic!("{}", problems.join("\n")));
    if let Some(failure) = &report.failure {
        let directory = std::env::var_os("ANABRANCH_COUNTEREXAMPLES").unwrap_or("counterexamples".into());
        let saved = make().map_err(|p| p.join("\n")).and_then(|tester| {
            Counterexample::save(directory.as_ref(), &tester, failure).map_err(|error| error.to_string())
        });
        match saved {
            Ok(path) => panic!("{failure}\nreplay it with: cargo anabranch replay {}", path.display()),
            Err(error) => panic!("{failure}\n(it could not be saved: {error})"),
        }
    }
    assert!(report.vacuous.is_empty(), "vacuous: {}\n{report}", report.vacuous.join("; "));
    // Bypass the test's output capture, which hides a passing test's output. Skip rules: too few runs track their
    // coverage.
    for Untried { kind, text } in &report.untried {
        if matches!(kind, UntriedKind::Request | UntriedKind::Property | UntriedKind::Timer) {
            let _ = writeln!(std::io::stderr(), "not tried: {text}");
        }
    }
    report
}

/// A progress callback that prints a violation immediately, because shrinking may take minutes.
pub fn print_violation(progress: &Progress<'_>) {
    if let Progress::Found(failure) = progress {
        // The test harness would capture `eprintln!` until the test ends.
        let _ = writeln!(
            std::io::stderr(),
            "seed {}: {}\nShrinking the counterexample.",
            failure.seed,
            failure.violation
        );
    }
}

/// Fills in what the campaign did not exercise, and whether that makes it vacuous.
fn judge(tester: &Tester, options: &Options, report: &mut Report) {
    let properties = tester.properties();
    let sometimes = (0..properties.len()).map(|i| properties.of(i));
    report.sometimes = sometimes
        .filter(|(_, kind)| *kind == PropertyKind::Sometimes)
        .map(|(name, _)| name.to_string())
        .collect();
    if report.failure.is_some() {
        return;
    }
    let off = tester.ir().rules.iter().enumerate().filter(|(_, rule)| properties.is_switched_off(rule));
    report.untried = report.coverage.missing(tester);
    report.untried.extend(off.map(|(i, _)| {
        UntriedKind::DisabledRule
            .entry(format!("the rule at {}, which needs another `--param`", tester.place(i)))
    }));
    if !tester.protocol.calls.is_empty() && !report.faults.0.contains_key(&Kind::Call) {
        report
            .untried
            .insert(0, UntriedKind::Other.entry("no call failed: calls fail only while a fault is active"));
    }
    let [nothing, some] = report.coverage.unexercised_properties(tester);
    report.vacuous.extend(nothing);
    report.untried.splice(0..0, some.into_iter().map(|text| UntriedKind::Property.entry(text)));
    if report.faults.0.contains_key(&Kind::Replace) {
        let ghosts = tester.ir().relations.iter().filter(|r| r.ghost && r.durable);
        let lost = ghosts.map(|r| {
            UntriedKind::Other.entry(format!(
                "whether the rows of the ghost `{}` survive `replace`: they are lost with the disk",
                r.name
            ))
        });
        report.untried.splice(0..0, lost);
    }
    if options.shape.speculates && report.undone == 0 {
        report.untried.insert(0, UntriedKind::Other.entry("no node ever had to roll back"));
    }
    if !report.left_out.is_empty() && options.shape.faults.kinds().next().is_none() {
        report.vacuous.push("none of the requested faults can occur in this protocol".into());
    }
    if options.shape.speculates {
        report.left_out.push(
            "under speculation: duplicates, checks of message keys, and the comparison with the interpreter"
                .into(),
        );
    }
    for kind in options.shape.faults.kinds() {
        if !report.faults.0.contains_key(&kind) {
            let why = if kind == Kind::Reorder {
                ": it needs messages between nodes; try more `--requests`, or `--arg`"
            } else {
                ""
            };
            report.vacuous.push(format!("no fault of kind `{kind}` ever happened{why}"));
        }
    }
    for name in report.sometimes.difference(&report.held) {
        report.vacuous.push(format!("`sometimes {name}` never held"));
    }
    for i in (0..properties.len()).filter(|_| report.coverage.never_certain > 0) {
        if let (name, PropertyKind::Eventually { .. }) = properties.of(i) {
            report.vacuous.push(format!(
                "`eventually {name}` was not checked in {} runs, in which some node always had speculative state: check it without speculation",
                report.coverage.never_certain
            ));
        }
    }
    if let Some(seed) = report.below_minimum {
        report.vacuous.push(format!(
            "fewer than {} faults, or fewer than {} responses, in some run (the first has seed {seed})",
            options.least_faults, options.least_answered
        ));
    }
    for check in tester.checks.iter().map(|make| make()) {
        for request in &tester.protocol.requests {
            let asked = report.coverage.requests.get(&request.tag);
            let is_checked =
                check.requests().contains(&request.name) || check.is_about_all() && asked.is_some();
            if is_checked && asked.is_none_or(|[answered, _]| *answered == 0) {
                report.vacuous.push(format!(
                    "`{}` checks `{}`, which was never answered",
                    check.name(),
                    request.name
                ));
            }
        }
    }
    if report.requests[0] == 0 {
        report.vacuous.push("no request was ever answered".into());
    }
}

/// A check that calls a closure at the end of a run.
pub struct AtEnd<F> {
    /// The name under which a violation is reported.
    pub name: &'static str,
    /// See [`Check::rest_us`].
    pub rest_us: u64,
    /// The closure, which returns an error for a violation.
    pub check: F,
}

impl<F: FnMut(&super::RunEnd<'_>) -> Result<(), String>> Check for AtEnd<F> {
    fn name(&self) -> &'static str {
        self.name
    }
    fn rest_us(&self) -> u64 {
        self.rest_us
    }
    fn end(&mut self, end: &super::RunEnd<'_>) -> Result<(), String> {
        (self.check)(end)
    }
}
