//! Tests workflows under deterministic simulation. Nodes crash, messages and calls are lost, and functions are
//! interrupted after any step. The functions run unchanged, but their external operations must complete immediately.
//!
//! ```
//! use anabranch_workflows::{Ctx, Table, Workflow};
//! use anabranch_workflows_testing::{Ask, History, Simulations};
//!
//! const VISIT: Workflow<String, i64> = Workflow::new("visit");
//! const VISITS: Table<String, i64> = Table::new("visits");
//!
//! async fn visit(mut ctx: Ctx, page: String) -> i64 {
//!     ctx.add(VISITS, &page, 1).await
//! }
//!
//! fn check(history: &History<'_>) -> Result<(), String> {
//!     let mut numbers: Vec<i64> = history.runs(VISIT).into_iter().filter_map(|run| run.result).collect();
//!     numbers.sort_unstable();
//!     if numbers.is_sorted_by(|a, b| a < b) { Ok(()) } else { Err(format!("two visits have one number: {numbers:?}")) }
//! }
//!
//! Simulations::new([VISIT.is(visit)], |_, n| Ask::run(VISIT, &format!("visit-{n}"), "home".into()), check).pass(100);
//! ```
//!
//! Each simulation starts from empty tables, and fails if a run never finishes. Keep waits to seconds, because
//! heartbeats are simulated meanwhile. [`Simulations::crash_at_every_step`] has one client, so begin runs that await
//! signals with [`Ask::start`].
//!
//! To check external effects, capture a mock and inspect it after [`Simulations::pass`], as `tests/books.rs` does. All
//! simulations share the mock, so it should depend only on the request. IDs differ between simulations.
//!
//! `anabranch verify workflows` lacks your functions, so it reports unfinished runs.

mod serial;

pub use anabranch_verifier::random::Rng;
pub use serial::{Operation, Transaction, strictly_serializable};

use anabranch::core::node::{Layout, Protocol, RoleLayout};
use anabranch::core::value::Value;
use anabranch::{Data, kept};
use anabranch_verifier::sim::campaign::{AtEnd, Options, campaign, print_violation};
use anabranch_verifier::sim::faults::Point;
use anabranch_verifier::sim::{
    Call, End, Fault, FaultKind, Faults, Outcome, Plan, RunEnd, Shape, Tester, Vary, Workload,
};
use anabranch_verifier::trace::What;
use anabranch_workflows::{Definition, Signal, Workflow, protocol};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A client's request.
#[derive(Clone, Debug)]
pub struct Ask {
    request: &'static str,
    args: Vec<Value>,
}

impl Ask {
    /// Starts a run unless it exists, and waits for its result.
    pub fn run<A: Data, R: Data>(workflow: Workflow<A, R>, key: &str, args: A) -> Ask {
        let args = vec![Value::str(key), Value::str(workflow.name()), Value::Bytes(kept::encode(&args))];
        Ask { request: "run", args }
    }
    /// Starts a run, and does not wait for its result.
    pub fn start<A: Data, R: Data>(workflow: Workflow<A, R>, key: &str, args: A) -> Ask {
        Ask { request: "launch", ..Ask::run(workflow, key, args) }
    }
    /// Cancels a run.
    pub fn cancel(key: &str) -> Ask {
        Ask { request: "cancel", args: vec![Value::str(key), Value::Bool(false)] }
    }
    /// Sends a signal to a run.
    pub fn signal<T: Data>(key: &str, signal: Signal<T>, value: T) -> Ask {
        let args = vec![Value::str(key), Value::str(signal.name()), Value::Bytes(kept::encode(&value))];
        Ask { request: "signal", args }
    }
}

/// The history of one simulation: the clients' requests, and the responses that they received.
pub struct History<'a>(&'a RunEnd<'a>);

/// A run as clients observed it. Times are in simulated microseconds.
#[derive(Clone, Debug)]
pub struct Run<A, R> {
    /// The run's key.
    pub key: String,
    /// The run's arguments.
    pub args: A,
    /// When a client first requested the run.
    pub requested_us: u64,
    /// When a client first received the run's result.
    pub responded_us: Option<u64>,
    /// The result, or `None` if no client received it or the run was cancelled. Such a run may have had effects, or
    /// have them later.
    pub result: Option<R>,
}

impl History<'_> {
    /// The runs of `workflow` that clients requested. Requests with the same key count as one run.
    ///
    /// # Panics
    /// If the recorded arguments or results do not have the types of `workflow`.
    pub fn runs<A: Data, R: Data>(&self, workflow: Workflow<A, R>) -> Vec<Run<A, R>> {
        let mut runs: BTreeMap<String, Run<A, R>> = BTreeMap::new();
        for call in self.0.calls.iter().filter(|call| self.0.shapes.request(call.tag).name == "run") {
            let columns = self.0.args(call);
            let [Value::Str(key), Value::Str(function), Value::Bytes(args)] = &columns[..] else { continue };
            if **function != *workflow.name() {
                continue;
            }
            let run = runs.entry(key.to_string()).or_insert_with(|| Run {
                key: key.to_string(),
                args: kept::decode(args).expect("the arguments of this function"),
                requested_us: call.invoked_us,
                responded_us: None,
                result: None,
            });
            run.requested_us = run.requested_us.min(call.invoked_us);
            if let Some([Value::Bytes(result)]) = self.0.reply(call).as_deref() {
                run.responded_us = Some(run.responded_us.map_or(call.ended_us, |at| at.min(call.ended_us)));
                run.result = Some(kept::decode(result).expect("a result of this function"));
            }
        }
        runs.into_values().collect()
    }
}

/// Disables all random variation, so that every simulation is the same.
const NO_VARIATION: Vary = Vary {
    delays: false,
    batches: false,
    timers: false,
    forgets: false,
    uneven: false,
    repeats: false,
    speculates: false,
    committing: 0,
    cuts_off: false,
    insists: true,
    beat_us: 0,
    silence_us: 0,
    requests_per_tick: 0,
};

/// The results of external operations take longer than this to arrive.
const AFTER_EFFECT_US: u64 = 20;

/// The name of the property that is reported when the user's check fails.
const CHECK: &str = "told";

type Check = fn(&History<'_>) -> Result<(), String>;

/// A campaign of simulations with two nodes and eight clients. Each simulation has its own faults.
pub struct Simulations {
    protocol: &'static dyn Protocol,
    workload: Workload,
    check: Check,
    requests: u32,
}

impl Simulations {
    /// Creates a campaign. `ask` generates the n-th request of a simulation. `check` returns an error if its history is
    /// wrong.
    pub fn new(
        functions: impl IntoIterator<Item = Definition>,
        ask: impl Fn(&mut Rng, u32) -> Ask + Send + Sync + 'static,
        check: Check,
    ) -> Simulations {
        let protocol = protocol(functions);
        let generator = move |rng: &mut Rng, number: u32| {
            let Ask { request, args } = ask(rng, number);
            (request.to_string(), args)
        };
        let workload = Workload::of(protocol, Arc::new(layout()), Arc::new(generator));
        Simulations { protocol, workload, check, requests: 40 }
    }

    /// Sets the number of requests per simulation (default 40). They are sent within the same simulated time.
    pub fn requests(self, requests: u32) -> Simulations {
        Simulations { requests, ..self }
    }

    /// Runs this many simulations.
    ///
    /// # Panics
    /// If a simulation fails. The message lists its requests and responses.
    pub fn pass(self, simulations: u64) {
        let report =
            campaign(&|| self.tester(), &self.workload, &self.options(simulations), &print_violation)
                .unwrap_or_else(|problems| panic!("{}", problems.join("\n")));
        if let Some(failure) = &report.failure {
            let help = match &*failure.violation.property {
                "all_done" => {
                    "A run has not ended within a minute: it fails, sleeps for longer, or waits for an answer that nobody gives.\n"
                }
                _ => "",
            };
            panic!("{failure}\n{help}{}", self.format_history(failure.smallest().0));
        }
        // The campaign's other coverage goals concern the library's rules, which have their own tests.
        let [answered, ..] = report.requests;
        assert!(answered > 0, "no client ever got a response, so nothing was checked\n{report}");
    }

    /// Formats a simulation's requests and responses, one request per line.
    fn format_history(&self, plan: &Plan) -> String {
        let Ok(tester) = self.tester_without_check() else { return String::new() };
        let end = RunEnd { plan, calls: &tester.run(plan).calls, shapes: &tester.shapes };
        let lines: String = end.calls.iter().map(|call| line(self.protocol, &end, call)).collect();
        format!("Clients asked and were told:\n{lines}")
    }

    /// Runs one simulation without faults, and then repeats it with a crash of each node at each moment at which a
    /// message is sent or delivered, or a record is written. Returns the number of simulations.
    ///
    /// The crash point cycles through three cases: before the node has written its record, after that, and after it has
    /// released its outputs. There is only one client, and a few requests are enough: a small workflow has a few
    /// hundred such moments.
    ///
    /// # Panics
    /// If a simulation fails.
    pub fn crash_at_every_step(self) -> usize {
        let tester = self.tester().unwrap_or_else(|problems| panic!("{}", problems.join("\n")));
        let shape =
            Shape { clients: 1, requests: self.requests, faults: Faults::none(), ..self.options(1).shape };
        let fault_free = Plan { vary: NO_VARIATION, ..tester.plan(&shape, &self.workload, 1) };
        let (outcome, trace) = tester.replay(&fault_free);
        let assert_passes = |outcome: Outcome, plan: &Plan| {
            if let Some(violation) = outcome.violation {
                panic!("{violation}\nwith {:?}\n{}", plan.faults, self.format_history(plan));
            }
        };
        assert_passes(outcome, &fault_free);
        // State that is neither sent nor written is lost whenever the node crashes, so idle periods need no crash
        // points.
        let is_crash_point = |what: &What| {
            matches!(
                what,
                What::Send { .. } | What::Deliver { .. } | What::Append { .. } | What::Stable { .. }
            )
        };
        let steps = trace.steps.iter().filter(|step| is_crash_point(&step.what));
        let moments: BTreeSet<u64> = steps.map(|step| step.time_us).collect();
        let turns = [Point::Unwritten, Point::Flushed, Point::Released].into_iter().cycle();
        let mut moments: Vec<(u64, Point)> = moments.into_iter().zip(turns).collect();
        // Also crashes after each external effect, before its result has arrived.
        let done = |what: &What| matches!(what, What::Send { from, to, fact, .. } if from == to && fact.relation.starts_with("outside"));
        let done = trace.steps.iter().filter(|step| done(&step.what));
        moments.extend(done.map(|step| (step.time_us + AFTER_EFFECT_US, Point::Now)));
        let (mut simulations, all) = (0, moments.len() * layout().nodes() as usize);
        for (at_us, point) in moments {
            for node in 0..layout().nodes() {
                let what = FaultKind::Crash { node, point, power: true, down_us: 1000 };
                let plan =
                    Plan { faults: vec![Fault { at_us, what }], calm_us: at_us + 1000, ..fault_free.clone() };
                assert_passes(tester.run(&plan), &plan);
                simulations += 1;
                if simulations % 200 == 1 {
                    eprintln!(
                        "{simulations} of {all} simulation runs; fewer `requests` make fewer and shorter ones"
                    );
                }
            }
        }
        assert!(simulations > 0, "nothing happened");
        simulations
    }

    /// Runs up to this many simulations, and asserts that the check finds an injected bug.
    ///
    /// # Panics
    /// If the check never fails, or if a different property fails first.
    pub fn fail(self, simulations: u64) {
        let options = Options { shrink: 0, ..self.options(simulations) };
        let report = campaign(&|| self.tester(), &self.workload, &options, &|_| {})
            .unwrap_or_else(|problems| panic!("{}", problems.join("\n")));
        match &report.failure {
            Some(failure) if failure.violation.property == CHECK => println!("{}", failure.violation),
            Some(failure) => panic!("this is something else: {failure}"),
            None => panic!("nothing was found: {report}"),
        }
    }

    fn options(&self, seeds: u64) -> Options {
        // Clients retry until they get a response, as `Workflows::start` and the other methods do.
        let shape = Shape { requests: self.requests, insists: true, repeats: false, ..Shape::default() };
        // The library's own tests cover duplicate messages, and compare the compiled rules with the interpreter.
        Options { seeds, shape, compare: 0, shrink: 100_000, ..Options::default() }
    }

    fn tester_without_check(&self) -> Result<Tester, Vec<String>> {
        let pauses = [("first_pause", 20), ("longest_pause", 500)];
        let pauses = pauses.map(|(name, ms)| (name.to_string(), Value::Int(ms)));
        let mut tester = Tester::new(self.protocol, layout(), pauses.into())?;
        // Checks the rules' properties rarely: a violation persists, and each check lists all locks and runs.
        tester.every = 64;
        Ok(tester)
    }

    fn tester(&self) -> Result<Tester, Vec<String>> {
        let check = self.check;
        let end = move |end: &RunEnd<'_>| check(&History(end));
        Ok(self
            .tester_without_check()?
            .with_check(Arc::new(move || Box::new(AtEnd { name: CHECK, rest_us: 0, check: end }))))
    }
}

/// Formats a request and its response.
fn line(protocol: &dyn Protocol, end: &RunEnd<'_>, call: &Call) -> String {
    let known = |what: String, bytes: &[u8]| {
        let schema = protocol.functions.as_deref().and_then(|functions| functions.inside(&what));
        let text =
            schema.and_then(|schema| Some(schema.print(&kept::decode_value(&schema, bytes).ok()?, &[])));
        text.unwrap_or_else(|| format!("{} bytes", bytes.len()))
    };
    let request = end.shapes.request(call.tag).name;
    let (mut description, mut function) = (request.to_string(), String::new());
    for (i, column) in end.args(call).iter().enumerate() {
        description += &match column {
            Value::Str(text) if i == 1 => {
                function = text.to_string();
                format!(" {text}")
            }
            Value::Str(text) => format!(" {text}"),
            Value::Bytes(bytes) if request == "run" => {
                format!(" {}", known(format!("arguments of {function}"), bytes))
            }
            Value::Bytes(bytes) => format!(" {} bytes", bytes.len()),
            other => format!(" {other:?}"),
        };
    }
    let response = match (&call.end, end.reply(call).as_deref()) {
        (_, Some([Value::Bytes(result)])) => known(format!("result of {function}"), result),
        (_, Some(columns)) => {
            columns.iter().map(|column| format!("{column:?}")).collect::<Vec<_>>().join(" ")
        }
        (End::Open, _) => "NO ANSWER: it waits still".into(),
        (other, None) => format!("{other:?}").to_lowercase(),
    };
    let ms = |us: u64| us as f64 / 1000.0;
    format!(
        "  {:.1} ms client.{}: {description} -> {:.1} ms: {response}\n",
        ms(call.invoked_us),
        call.client,
        ms(call.ended_us)
    )
}

fn layout() -> Layout {
    Layout { roles: vec![RoleLayout { instances: 1, partitions: 2 }] }
}
