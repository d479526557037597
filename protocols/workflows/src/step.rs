//! The types that functions, workers and nodes exchange about steps, and the helper functions that the rules call.

use anabranch::core::data::StableHasher;
use anabranch::{Bytes, Data, kept};
use std::sync::Arc;
use std::time::Duration;

pub use crate::text::Text;

/// The address of a row in a workflow table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Place {
    /// The table's name.
    pub table: Text,
    /// The row's key, encoded.
    pub key: Bytes,
}

/// A transaction that holds or requests a lock. Owners sort by age, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Owner {
    /// The run's start time, in milliseconds since 1970.
    pub born: u64,
    /// The run's key.
    pub run: Text,
    /// The number of the transaction's first step. Step numbers are never reused, so no two transactions are equal.
    pub first: u64,
}

/// An operation on a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Op {
    /// Reads the row.
    Get,
    /// Writes or removes the row.
    Put(Option<Bytes>),
    /// Compare-and-swap with an expected and a new value. Returns the previous value.
    Replace(Option<Bytes>, Option<Bytes>),
    /// Adds to an integer, and returns the sum. An absent row counts as 0.
    Add(i64),
    /// Reads and locks the row. `true` means that the transaction holds no other lock yet, and so may wait for any
    /// holder.
    Lock(bool),
    /// Waits until the row is unlocked. The run then rolls back to before the step with this number.
    GoBack(u64),
}

/// A step's request for an operation on a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Job {
    /// The requesting transaction.
    pub owner: Owner,
    /// The step's number.
    pub at: u64,
    /// The operation.
    pub op: Op,
}

/// The effect of an operation or a transaction on a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Write {
    /// The row is unchanged.
    Keep,
    /// The row gets this value.
    Put(Bytes),
    /// The row is removed.
    Remove,
}

/// A worker's response: the function's next action.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Next {
    /// A step, with its name. `true` means that cancellation does not interrupt it.
    Step(Text, Step, bool),
    /// The function has finished with this result, or with `None` if it was cancelled.
    Done(Option<Bytes>),
    /// The function requests an external side effect, which must wait until all earlier steps are durable. `true` means
    /// that cancellation does not interrupt it.
    Outside(bool),
    /// The worker does not have the suspended function, and needs the whole history.
    Forgotten,
    /// The function has failed with this error, and must be retried by this time at the latest.
    Fails(String, u64),
}

/// A request for a worker to run a function to its next step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Turn {
    /// The run's key.
    pub run: Text,
    /// The run's start time.
    pub born: u64,
    /// The number of the run's next step.
    pub at: u64,
    /// The node's time, in milliseconds since 1970.
    pub now: u64,
    /// Whether the function may perform one external side effect.
    pub may: bool,
    /// The results of earlier steps.
    pub told: Told,
}

/// A message from a remote worker to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Report {
    /// A poll for turns: the worker's ID, the poll's number, and the worker's functions. A repeated poll gets the same
    /// response.
    Ready(u64, u64, Vec<Text>),
    /// The outcome of the turn with this number.
    Did(u64, Arc<Result<Next, String>>),
}

/// The history that a worker receives with a turn.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Told {
    /// The whole history: the function's name, its arguments, and its steps so far.
    All(Text, Bytes, Vec<(u64, Text, Given)>),
    /// Only the last step's name and result, for a worker that still has the suspended function.
    Last(Text, Given),
    /// Only the permission for the requested external effect, for a worker that still has the suspended function.
    Go,
}

/// A step that a function asks a node to execute or record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Step {
    /// Records the result of an external operation.
    Ran(Bytes),
    /// Executes an operation on a row.
    Touch(Place, Arc<Job>),
    /// Ends a transaction: applies these writes atomically, and releases the locks.
    Release(Owner, Vec<(Place, Write)>),
    /// Waits for mail (a signal or a child's result) of this name, with a timeout in milliseconds; 0 means no timeout.
    /// If the list is not empty, waits for any name in it, and returns that name's index.
    Wait(Text, u64, Vec<Text>),
    /// Starts a child run, given its key, its function's name and its arguments.
    Begin(Text, Text, Bytes),
    /// Records that an external operation had no result when a timeout expired.
    Late,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Given {
    /// The step has no value, the row is absent, or a sum overflows.
    Nothing,
    /// A value.
    Value(Bytes),
    /// An older transaction holds the row, so this transaction must abort and release its locks (wait-die).
    Died,
    /// The steps from this number on are rolled back.
    Back(u64),
    /// The time has expired.
    Late,
    /// The run was cancelled, or a child that it awaited was.
    Cancelled,
}

/// Why a run has no result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data, thiserror::Error)]
pub enum NoResult {
    /// The request is invalid, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The run was cancelled.
    #[error("the run was cancelled")]
    Cancelled,
}

/// The state of a run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum State {
    /// The function is running.
    Runs,
    /// The run waits for the named step.
    Waits(Text),
    /// The function is failing with this error, and is being retried.
    Fails(String),
    /// The run is being cancelled, and waits for its current step. Holds a description.
    Stops(String),
    /// The run has finished with this result.
    Done(Bytes),
    /// The run has ended without a result.
    Cancelled,
}

/// The current state and history of a run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Run {
    /// The function's name.
    pub function: Text,
    /// The encoded arguments.
    pub args: Bytes,
    /// The start time, in milliseconds since 1970.
    pub born: u64,
    /// The run's state.
    pub state: State,
    /// The steps so far: number, name, result and completion time. They are deleted some time after the run ends.
    pub steps: Vec<(u64, Text, Given, u64)>,
}

impl State {
    /// The state of an unfinished run, given its pending step and its function's error.
    pub fn of(step: Option<(u64, Text)>, error: Option<String>) -> State {
        match (step, error) {
            (Some((_, name)), _) => State::Waits(without_mark(&name).into()),
            (None, Some(why)) if why.starts_with("it was cancelled, ") => {
                State::Fails(format!("{why}. Its compensation is retried until it succeeds; {BY_FORCE}"))
            }
            (None, Some(why)) => State::Fails(why),
            (None, None) => State::Runs,
        }
    }

    /// The state of a run whose cancellation has not been delivered yet.
    pub fn stopping(error: Option<String>) -> State {
        match error {
            Some(why) if why.starts_with(BETWEEN_STEPS) => {
                State::Fails(format!("it is being cancelled, and {why}"))
            }
            Some(why) => State::Fails(format!(
                "it is being cancelled, and {why}. The step may have had an effect, so it is retried until it succeeds; {BY_FORCE}"
            )),
            None => State::Stops("is being cancelled, and waits for its step".into()),
        }
    }

    /// The state of a finished run.
    pub fn finished(result: Option<Bytes>) -> State {
        result.map_or(State::Cancelled, State::Done)
    }
}

impl Run {
    /// Builds a `Run`, and removes the marks from its steps' names.
    pub fn of(
        function: Text,
        args: Bytes,
        born: u64,
        state: State,
        steps: Option<Vec<(u64, Text, Given, u64)>>,
    ) -> Run {
        let mut steps = steps.unwrap_or_default();
        steps.iter_mut().for_each(|(_, name, ..)| *name = without_mark(name).into());
        Run { function, args, born, state, steps }
    }
}

impl Next {
    /// Whether the function has made progress.
    pub fn made_progress(&self) -> bool {
        matches!(self, Next::Step(..) | Next::Done(_))
    }
    /// Whether a pending cancellation replaces this step. The result of an external effect is still recorded, and a
    /// child is still awaited. A run that is ended by `force` takes no further step.
    pub fn yields_to_cancel(&self, force: bool) -> bool {
        match self {
            Next::Done(_) => false,
            Next::Step(_, Step::Ran(_) | Step::Late, _) => force,
            Next::Step(_, Step::Wait(what, ..), _) if is_child(what) => force,
            Next::Step(_, _, false) => true,
            Next::Fails(why, _) if why.starts_with(BETWEEN_STEPS) => true,
            _ => force,
        }
    }
}

/// The retry deadline in [`Next::Fails`] for a function without a timeout.
pub const NO_LIMIT: u64 = u64::MAX;

/// The start of the error of a run whose function neither the node nor any worker has.
pub const NO_WORKER: &str = "neither the node's program nor a worker has a workflow";

/// The start of the error of an HTTP function that fails outside any external step, where cancellation may interrupt it.
pub(crate) const BETWEEN_STEPS: &str = "between steps, ";

/// The remedy for a run that cancellation cannot end.
pub(crate) const BY_FORCE: &str = "`anabranch workflows cancel --force` ends the run without compensation";

/// The error of a run whose worker has timed out.
pub const WORKER_GONE: &str = "its worker is gone";

/// The result of a `first` step: the index of the alternative that is ready.
pub fn index_result(number: u64) -> Given {
    Given::Value(kept::encode(&number))
}

/// The name of the step that cancels a child, and waits for its end.
pub const CANCEL: &str = "cancel a run";

/// Converts mail to a step's result. A cancelled child sends no value, which cancels the parent too, unless this is the
/// step that cancelled the child.
pub fn mail_result(step: &str, value: Option<Bytes>) -> Given {
    value.map_or(if without_mark(step) == CANCEL { Given::Nothing } else { Given::Cancelled }, Given::Value)
}

impl From<Option<Bytes>> for Given {
    fn from(value: Option<Bytes>) -> Given {
        value.map_or(Given::Nothing, Given::Value)
    }
}

impl From<Option<Bytes>> for Write {
    fn from(value: Option<Bytes>) -> Write {
        value.map_or(Write::Remove, Write::Put)
    }
}

/// Separates a stored step name from its *mark*, which identifies the step's kind, or its row or child. The mark keeps
/// a changed function from receiving the value of a different step with the same name.
const MARK: char = '\x1f';

/// The mark of a `run` step. The function executes this kind of step itself, as it does [`READ`] and [`RECORDED`] steps.
pub const RUN: [char; 1] = ['o'];
/// The mark of a `read` step.
pub const READ: [char; 1] = ['r'];
/// The mark of a step that records a time-dependent value.
pub(crate) const RECORDED: [char; 1] = ['n'];

/// Returns a step's name without its mark.
pub fn without_mark(name: &str) -> &str {
    name.rsplit_once(MARK).map_or(name, |(name, _)| name)
}

/// Returns a step's name with a mark.
pub fn marked(name: &str, mark: impl IntoIterator<Item = char>) -> Text {
    let mut marked = String::with_capacity(name.len() + 6);
    marked.push_str(name);
    marked.extend([MARK].into_iter().chain(mark));
    marked.into()
}

impl Step {
    /// The step's name as it is stored, with its mark. Steps that the function executes itself are already marked.
    pub fn named(&self, name: &str) -> Text {
        let mut hasher = StableHasher::new(0);
        match self {
            Step::Ran(_) | Step::Late => return name.into(),
            Step::Touch(place, _) => hasher.bytes(&place.key),
            Step::Wait(run, ..) if is_child(run) => hasher.bytes(run.as_bytes()),
            _ => return marked(name, []),
        }
        // Five characters of six bits each, so that most names stay short enough to be stored inline.
        let hash = hasher.finish();
        marked(name, (0..5).map(|at| char::from(b'0' + (hash >> (6 * at) & 63) as u8)))
    }

    /// The step's result, if the step completes as soon as the node records it.
    pub fn immediate_result(&self) -> Option<Given> {
        match self {
            Step::Ran(value) => Some(Given::Value(value.clone())),
            Step::Release(..) | Step::Begin(..) => Some(Given::Nothing),
            Step::Late => Some(Given::Late),
            Step::Touch(..) | Step::Wait(..) => None,
        }
    }
}

impl Job {
    /// The key of the run that waits for this job.
    pub fn run(&self) -> Text {
        self.owner.run.clone()
    }

    /// Identifies the job's step: the run's key, its start time, and the step's number.
    pub fn step(&self) -> (Text, u64, u64) {
        (self.run(), self.owner.born, self.at)
    }

    /// The transaction that holds the row's lock after this job, if any.
    pub fn holds(&self) -> Option<Owner> {
        matches!(self.op, Op::Lock(_)).then(|| self.owner.clone())
    }

    /// Whether this job must abort instead of waiting for `holder` (*wait-die*). A transaction that holds locks waits
    /// only for younger ones, which prevents deadlock. It may also wait for an earlier transaction of the same run,
    /// which has ended and is about to release its locks.
    pub fn must_abort(&self, holder: &Owner) -> bool {
        self.op == Op::Lock(false) && *holder < self.owner && holder.run != self.owner.run
    }

    /// Applies the operation to a row's value. Returns the step's result and the write.
    pub fn apply(&self, value: Option<Bytes>) -> (Given, Write) {
        match &self.op {
            Op::Get | Op::Lock(_) => (value.into(), Write::Keep),
            Op::Put(new) => (Given::Nothing, new.clone().into()),
            Op::Replace(expected, new) => {
                let write = if value == *expected { new.clone().into() } else { Write::Keep };
                (value.into(), write)
            }
            Op::Add(n) => {
                let old = match value.as_deref().map(kept::decode::<i64>) {
                    None => 0,
                    Some(Ok(old)) => old,
                    // The row was written with another type. The function detects that when it decodes the value.
                    Some(Err(_)) => return (value.into(), Write::Keep),
                };
                let Some(new) = old.checked_add(*n).map(|sum| kept::encode(&sum)) else {
                    return (Given::Nothing, Write::Keep);
                };
                (Given::Value(new.clone()), Write::Put(new))
            }
            Op::GoBack(step) => (Given::Back(*step), Write::Keep),
        }
    }
}

/// The name prefix of steps that start a child run.
pub(crate) const BEGIN: &str = "begin ";

/// Whether a recorded step started a child run. A user's step with such a name is distinguished by having a value.
pub fn begins_run(name: &str, given: &Given) -> bool {
    *given == Given::Nothing && name.starts_with(BEGIN)
}

/// The delay before a run resumes after a restart. Delays are staggered, so that the first runs proceed while others
/// wait.
pub fn stagger(key: &str) -> Duration {
    let mut hasher = StableHasher::new(0);
    hasher.bytes(key.as_bytes());
    Duration::from_millis(hasher.finish() % 256)
}

/// The time from `from_ms` to `to_ms`, or zero if `to_ms` is earlier.
pub fn time_between(from_ms: u64, to_ms: u64) -> Duration {
    Duration::from_millis(to_ms.saturating_sub(from_ms))
}

/// The key of the child started at step `at`. It includes `born`, so a later run that reuses the key has different
/// children.
pub fn child(run: &str, born: u64, at: u64) -> Text {
    format!("{run}/{born}-{at}").into()
}

/// Whether `name` is the key of a child run, rather than the name of a signal.
pub fn is_child(name: &str) -> bool {
    name.contains('/')
}

/// The key of a run's parent, if it has one.
pub fn parent(run: &str) -> Option<Text> {
    run.rsplit_once('/').map(|(parent, _)| parent.into())
}

/// The name of the step that commits a transaction.
pub const COMMIT: &str = "commit";
/// The name of the step that aborts a transaction.
pub(crate) const ABORT: &str = "abort";

/// Whether clients may use `key` as the key of a run or the name of a signal.
pub fn is_valid_name(key: &str) -> bool {
    !key.is_empty() && !key.contains('/')
}

/// The error message for a key that [`is_valid_name`] rejects.
pub fn invalid_key_message(key: &str) -> String {
    match key {
        "" => "a run's key is not empty".into(),
        _ => format!("the key {key:?} contains a `/`, which keys of runs begun by other runs have"),
    }
}

/// The error message if a request names an existing run, but with a different function or different arguments.
pub fn mismatch_message(key: &str, requested: (&Text, &Bytes), existing: (&Text, &Bytes)) -> Option<String> {
    match requested {
        _ if requested == existing => None,
        (function, args) if function == existing.0 => {
            // Encoded arguments begin with a fingerprint of their type.
            let what = if args.get(..4) == existing.1.get(..4) {
                "other arguments"
            } else {
                "arguments of another type"
            };
            Some(format!("there is a run {key:?}, which was begun with {what}"))
        }
        _ => Some(format!("the run {key:?} is one of `{}`", existing.0)),
    }
}
