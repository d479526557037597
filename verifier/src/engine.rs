//! One interface over everything that can run a role: reference interpreter, plan executor, and (through an
//! adapter) compiled nodes. Whoever compares them hands the same [`Input`]s to each and compares [`Outcome`]s.
//!
//! All parts are sets in a fixed order, so outcomes are compared with `==`. What the language leaves open is
//! left out or made comparable: `unique()` draws by hash ([`core::node::Ids::Hashed`]), jitter is taken out
//! of [`Waiting::due_ms`] by the comparison (see [`Outcome::without_jitter`]).
//!
//! Omitted: log records, wire bytes, partitions. They belong to the runtime's tests.
//!
//! [`core::node::Ids::Hashed`]: anabranch_core::node::Ids::Hashed

use anabranch_core::id::Req;
use anabranch_core::node::{Broken, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Protocol, RelId, RelationKind, Schedule};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A row: one value per column.
pub type Row = Vec<Value>;

/// Rows by relation. A relation without rows may be absent or have an empty set; see [`tidy`].
pub type Facts = BTreeMap<RelId, BTreeSet<Row>>;

/// What one tick is given.
#[derive(Clone, Debug)]
pub struct Input {
    /// Time and seed.
    pub args: TickArgs,
    /// Messages and requests (the `Req` is the first column). As facts are sets, equal ones are one.
    pub arrived: Facts,
    /// Timer rows that fire. Those that do not wait are dropped silently.
    pub fired: Facts,
}

impl Input {
    /// A tick of nothing but time, as a deferred tick is.
    pub fn empty(args: TickArgs) -> Input {
        Input { args, arrived: Facts::new(), fired: Facts::new() }
    }
}

/// What a tick did.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcome {
    /// The fixpoint (*now*): rows of every named relation of the role, events and state. Relations without
    /// rows are absent; instances of roles (`RelationKind::Instances`) are left out.
    pub facts: Facts,
    /// Messages. The interpreter says in how many ways each is given (up to [`MANY`]), hence how often it may
    /// arrive; others, how often they send it.
    pub sent: BTreeMap<Sent, u32>,
    /// Answers to requests.
    pub answered: BTreeSet<Answered>,
    /// Whether a tick of exactly what this one scheduled must follow at once (an [`Input::empty`]).
    pub deferred: bool,
    /// Timer rows that wait after this tick.
    pub waiting: BTreeSet<Waiting>,
}

/// A message with its receiver.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Sent {
    /// The message.
    pub rel: RelId,
    /// The instance of the message's role.
    pub to: u32,
    /// The columns.
    pub row: Row,
}

/// An answer with the request that it answers.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Answered {
    /// The request's relation.
    pub rel: RelId,
    /// Which request.
    pub req: Req,
    /// What is said.
    pub answer: Answer,
}

/// What is said to a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Answer {
    /// The reply's columns.
    Reply(Row),
    /// The error.
    Refuse(Value),
    /// The instance to try instead.
    Redirect(u32),
}

/// A timer row that waits.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Waiting {
    /// The timer.
    pub timer: RelId,
    /// Its columns.
    pub row: Row,
    /// When it is due, in the clock of [`TickArgs::now_ms`].
    pub due_ms: u64,
}

/// Something that runs one node of a role.
///
/// Obligations of the caller, as for [`anabranch_core::node::Node`]: after an outcome with `deferred`, the next input is
/// empty (except for time and seed); after [`Broken`] only [`Engine::crash`] may follow.
pub trait Engine {
    /// Runs a tick. The first one of an incarnation sees `start(n)` without being handed it.
    fn tick(&mut self, input: &Input) -> Result<Outcome, Broken>;

    /// The state between ticks, as the last tick left it after its `<-` and `<+` (*before* of the next one):
    /// rows of all tables, variables, views and `next` of machines; relations without rows are absent.
    fn resting(&self) -> Facts;

    /// A copy that goes its own way.
    fn fork(&self) -> Box<dyn Engine>;

    /// What the node's future depends on between two macro-steps besides [`Engine::resting`], the timer rows that
    /// wait and the incarnation: the insides of machines. `None` if that cannot be told.
    fn hidden(&self) -> Option<Vec<Value>>;

    /// Crashes and restarts: what is left are the durable tables, variables and machines as after the last
    /// tick that did not break, all of it carried over. The incarnation grows by one, timers start anew.
    fn crash(&mut self);

    /// Breaks off a tick in which a relation has more than so many rows ([`endless`]). False if it cannot: then it
    /// must not be given what the reference did not finish.
    fn bound(&mut self, rows: usize) -> bool {
        let _ = rows;
        false
    }

    /// Has a tick break in which arithmetic has no value ([`no_value`]). The interpreter does not know of that, nor the executor in views and sums.
    fn insist(&mut self) {}
}

/// A tick in which a declared relation has more rows than this is taken for one that never ends, in campaigns.
/// Random programs come nowhere near it unless they draw ids in a circle, and whoever evaluates naively pays for
/// every row. Outside of campaigns nothing is bounded.
pub const ROWS: usize = 300;

const ENDLESS: &str = "this tick does not end: ";

/// The fault of a tick whose fixpoint has no end, as far as its rows tell. A bound on rows, not on work or time:
/// rows do not depend on who evaluates.
pub fn endless(relation: &str, rows: usize) -> Broken {
    Broken { message: format!("{ENDLESS}`{relation}` has more than {rows} rows") }
}

/// What is said of a rule, at its place, that gave up a match.
pub fn no_value(rule: &str) -> String {
    format!("{rule}: arithmetic error (overflow or division by zero), so the rule does not fire")
}

/// Whether a tick broke because it does not end.
pub fn is_endless(broken: &Broken) -> bool {
    broken.message.starts_with(ENDLESS)
}

/// Removes empty sets, so that facts can be compared.
pub fn tidy(mut facts: Facts) -> Facts {
    facts.retain(|_, rows| !rows.is_empty());
    facts
}

impl Outcome {
    /// The rows that wait, without the due times of timers with jitter, which evaluators draw as they like.
    pub fn without_jitter(&self, protocol: &Protocol) -> BTreeSet<Waiting> {
        let jittery = |rel: RelId| match &protocol.relation(rel).kind {
            RelationKind::Timer(timer) => match &timer.schedule {
                Schedule::After { jitter, .. } | Schedule::Every { jitter, .. } => jitter.is_some(),
            },
            _ => false,
        };
        self.waiting
            .iter()
            .cloned()
            .map(|w| if jittery(w.timer) { Waiting { due_ms: 0, ..w } } else { w })
            .collect()
    }
}

/// How a tick and the state after it differ from what was expected.
pub fn difference(
    protocol: &Protocol,
    expected: &Outcome,
    resting: &Facts,
    found: &Outcome,
    after: &Facts,
) -> Option<String> {
    facts(protocol, "now", &expected.facts, &found.facts)
        .or_else(|| sent(&expected.sent, &found.sent))
        .or_else(|| parts("answered", &expected.answered, &found.answered))
        .or_else(|| parts("deferred", &expected.deferred, &found.deferred))
        .or_else(|| facts(protocol, "after", resting, after))
        .or_else(|| parts("waiting", &expected.without_jitter(protocol), &found.without_jitter(protocol)))
}

/// Each message must be sent, and at most as often as there are ways to give it.
fn sent(ways: &BTreeMap<Sent, u32>, found: &BTreeMap<Sent, u32>) -> Option<String> {
    let permitted = |m: &Sent, copies: u32| ways.get(m).is_some_and(|n| copies <= *n || *n == MANY);
    let missing = ways.keys().any(|m| !found.contains_key(m));
    let wrong = missing || found.iter().any(|(m, copies)| !permitted(m, *copies));
    wrong.then(|| format!("sent: expected, each in so many ways, {ways:?}, found {found:?}"))
}

fn parts<X: PartialEq + std::fmt::Debug>(what: &str, expected: &X, found: &X) -> Option<String> {
    (expected != found).then(|| format!("{what}: expected {expected:?}, found {found:?}"))
}

fn facts(protocol: &Protocol, what: &str, expected: &Facts, found: &Facts) -> Option<String> {
    let none = Default::default();
    for rel in expected.keys().chain(found.keys()) {
        let (e, f) = (expected.get(rel).unwrap_or(&none), found.get(rel).unwrap_or(&none));
        if e != f {
            let missing: Vec<_> = e.difference(f).collect();
            let extra: Vec<_> = f.difference(e).collect();
            let name = &protocol.relation(*rel).name;
            return Some(format!("{what}, `{name}`: missing {missing:?}, extra {extra:?}"));
        }
    }
    None
}

/// Runs something that may panic; the panic's message.
pub fn caught<X>(f: impl FnOnce() -> X) -> Result<X, String> {
    catch_unwind(AssertUnwindSafe(f)).map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        text.or(payload.downcast_ref::<&str>().copied()).unwrap_or("(no message)").to_string()
    })
}

/// Derivations are counted up to this number, since a recursive event has infinitely many.
pub const MANY: u32 = 8;

/// For each rule, whether it has ever fired.
pub type Fired = std::sync::Arc<[std::sync::atomic::AtomicBool]>;

thread_local! {
    static QUIET: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Catches a panic without printing it. The caller reports it as a finding.
pub(crate) fn catch_quietly<X>(f: impl FnOnce() -> X) -> Result<X, String> {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if !QUIET.get() {
                usual(info);
            }
        }));
    });
    QUIET.set(true);
    let result = caught(f);
    QUIET.set(false);
    result
}
