//! The common interface of the reference interpreter, the plan executor and (through an adapter) compiled nodes. To
//! compare engines, give each the same [`Input`]s and compare their [`Outcome`]s.
//!
//! Outcomes consist of ordered sets, so they can be compared with `==`. Behaviour that the language leaves unspecified
//! is omitted or normalized: `unique()` generates ids by hashing ([`core::node::Ids::Hashed`]), and
//! [`Outcome::without_jitter`] removes jitter from [`Waiting::due_ms`].
//!
//! WAL records, wire bytes and partitions are not part of the interface. The runtime's tests cover them.
//!
//! [`core::node::Ids::Hashed`]: anabranch_core::node::Ids::Hashed

use anabranch_core::id::Req;
use anabranch_core::node::{Broken, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::ir::{LeafId, query::nested_exprs};
use anabranch_lang::ir::{Protocol, RelId, RelationKind, Schedule};
use anabranch_lang::print::rule_text;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A row: one value per column.
pub type Row = Vec<Value>;

/// Rows by relation. A relation without rows may be absent or have an empty set; see [`tidy`].
pub type Facts = BTreeMap<RelId, BTreeSet<Row>>;

/// The input of one tick.
#[derive(Clone, Debug)]
pub struct Input {
    /// The tick's time and seed.
    pub args: TickArgs,
    /// Messages and requests. A request's first column is its `Req`. Facts are sets, so duplicates are merged.
    pub arrived: Facts,
    /// The timer rows that fire. Rows that are not pending are ignored.
    pub fired: Facts,
}

impl Input {
    /// An input with no events, as for a deferred tick.
    pub fn empty(args: TickArgs) -> Input {
        Input { args, arrived: Facts::new(), fired: Facts::new() }
    }
}

/// The result of one tick.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcome {
    /// The fixpoint (*now*): the rows of all named relations of the role, both events and state. Empty relations and
    /// `RelationKind::Instances` are omitted.
    pub facts: Facts,
    /// The messages sent, each with a count. The interpreter reports the number of derivations (up to [`MAX_DERIVATIONS`]), which
    /// bounds the number of copies that may arrive. Other engines report the number of copies that they sent.
    pub sent: BTreeMap<Sent, u32>,
    /// Responses to requests.
    pub answered: BTreeSet<Answered>,
    /// Whether a deferred tick, with an [`Input::empty`], must follow immediately.
    pub deferred: bool,
    /// The timer rows that are pending after this tick.
    pub waiting: BTreeSet<Waiting>,
}

/// A message with its receiver.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Sent {
    /// The message's relation.
    pub rel: RelId,
    /// The receiving instance of the message's role.
    pub to: u32,
    /// The columns.
    pub row: Row,
}

/// A response, with the request that it belongs to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Answered {
    /// The request's relation.
    pub rel: RelId,
    /// The request's id.
    pub req: Req,
    /// The response.
    pub answer: Answer,
}

/// A response to a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Answer {
    /// The reply's columns.
    Reply(Row),
    /// The error.
    Refuse(Value),
    /// The instance to try instead.
    Redirect(u32),
}

/// A pending timer row.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Waiting {
    /// The timer.
    pub timer: RelId,
    /// The row's columns.
    pub row: Row,
    /// The time at which the row is due, on the clock of [`TickArgs::now_ms`].
    pub(crate) due_ms: u64,
}

/// Runs one node of a role.
///
/// The caller has the same obligations as for [`anabranch_core::node::Node`]. After an outcome with `deferred`, the
/// next input must be empty, except for the time and the seed. After [`Broken`], only [`Engine::crash`] may be called.
pub trait Engine {
    /// Runs a tick. The engine itself adds `start(n)` to the first tick of each incarnation.
    fn tick(&mut self, input: &Input) -> Result<Outcome, Broken>;

    /// The state between ticks, after the last tick's `<-` and `<+` (the *before* of the next tick): the rows of all
    /// tables, variables and views, and the `next` of each state machine. Empty relations are omitted.
    fn resting(&self) -> Facts;

    /// Returns an independent copy of the engine.
    fn fork(&self) -> Box<dyn Engine>;

    /// The internal state of the node's state machines, or `None` if the engine cannot expose it. Between macro-steps,
    /// this, [`Engine::resting`], the pending timer rows and the incarnation determine the node's future behaviour.
    fn hidden(&self) -> Option<Vec<Value>>;

    /// Crashes and restarts the node. Durable tables, variables and state machines keep their state from the last
    /// successful tick, and all of it counts as carried over. The incarnation increases by one, and timers restart.
    fn crash(&mut self);

    /// Like [`Engine::crash`], but these durable tables have other rows afterwards. Returns false if the engine does not
    /// support this.
    fn recover(&mut self, durable: &Facts) -> bool {
        let _ = durable;
        false
    }

    /// Makes a tick fail with [`endless`] when a relation exceeds `rows` rows. Returns false if the engine does not
    /// support this. Such an engine must not be given an input on which the reference interpreter hit the limit.
    fn bound(&mut self, rows: usize) -> bool {
        let _ = rows;
        false
    }

    /// Makes a tick fail on an arithmetic error ([`arithmetic_error`]). The interpreter detects only those that
    /// stop the node anyway, and in views the executor does so too.
    fn insist(&mut self) {}
}

/// In campaigns, a tick is considered non-terminating when a declared relation has more rows than this. Random programs
/// stay far below the limit unless they generate ids recursively, and each row slows down naive evaluation. There is no
/// limit outside campaigns.
pub const ROWS: usize = 300;

const ENDLESS: &str = "this tick does not end: ";

/// The error for a tick whose fixpoint appears to be infinite. The limit is on rows, not on work or time, because the
/// number of rows is the same for all engines.
pub fn endless(relation: &str, rows: usize) -> Broken {
    Broken { message: format!("{ENDLESS}`{relation}` has more than {rows} rows") }
}

/// The message for a rule that dropped a match because of an arithmetic error. `rule` is the rule's location.
pub(crate) fn arithmetic_error(rule: &str) -> String {
    format!("{rule}: arithmetic error (overflow or division by zero), so the rule does not fire")
}

/// An arithmetic error in a rule.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Failure {
    /// Whether the language makes it stop the node.
    pub stops: bool,
    pub leaf: LeafId,
}

impl Failure {
    pub fn broken(self, p: &Protocol) -> Broken {
        let rule = rule_with(p, self.leaf);
        if self.stops {
            anabranch_core::arith::stopped(&rule)
        } else {
            Broken { message: arithmetic_error(&rule) }
        }
    }
}

/// The error for an overflow in a rule without an event that has lasted to the end of a macro-step.
pub(crate) fn lasting_overflow(p: &Protocol, leaf: LeafId) -> Broken {
    anabranch_core::arith::Overflows::failure(&rule_with(p, leaf))
}

fn rule_with(p: &Protocol, leaf: LeafId) -> String {
    let rule = p.rules.iter().find(|rule| nested_exprs(rule).iter().any(|e| e.leaf == leaf));
    rule.map_or("a timer".into(), |rule| format!("`{}`", rule_text(p, rule).trim()))
}

/// Whether a tick failed with [`endless`].
pub fn is_endless(broken: &Broken) -> bool {
    broken.message.starts_with(ENDLESS)
}

/// Removes empty sets, so that facts can be compared.
pub fn tidy(mut facts: Facts) -> Facts {
    facts.retain(|_, rows| !rows.is_empty());
    facts
}

impl Outcome {
    /// The pending timer rows, with the due time set to 0 for timers with jitter, which each engine chooses freely.
    pub(crate) fn without_jitter(&self, protocol: &Protocol) -> BTreeSet<Waiting> {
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

/// Describes the first difference of a tick's outcome and resulting state from the expected ones, if there is any.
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

/// Checks that each derived message is sent, with at most as many copies as it has derivations.
fn sent(derivations: &BTreeMap<Sent, u32>, found: &BTreeMap<Sent, u32>) -> Option<String> {
    let permitted =
        |m: &Sent, copies: u32| derivations.get(m).is_some_and(|n| copies <= *n || *n == MAX_DERIVATIONS);
    let missing = derivations.keys().any(|m| !found.contains_key(m));
    let wrong = missing || found.iter().any(|(m, copies)| !permitted(m, *copies));
    wrong.then(|| format!("sent: expected (with derivation counts) {derivations:?}, found {found:?}"))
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

/// A panic that was caught, with its message.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Panic(pub String);

/// Runs `f`, and returns its panic as an error.
pub fn caught<X>(f: impl FnOnce() -> X) -> Result<X, Panic> {
    catch_unwind(AssertUnwindSafe(f)).map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        Panic(text.or(payload.downcast_ref::<&str>().copied()).unwrap_or("(no message)").to_string())
    })
}

/// Derivations are counted up to this number, since a recursive event has infinitely many.
pub(crate) const MAX_DERIVATIONS: u32 = 8;

/// For each rule, whether it has ever fired.
pub(crate) type Fired = std::sync::Arc<[std::sync::atomic::AtomicBool]>;

thread_local! {
    static QUIET: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Catches a panic without printing it. The caller reports it as a finding.
pub(crate) fn catch_quietly<X>(f: impl FnOnce() -> X) -> Result<X, Panic> {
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
