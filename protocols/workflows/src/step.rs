//! What functions ask of nodes, and what they are given.

use anabranch::core::data::StableHasher;
use anabranch::{Bytes, Data, kept};
use std::sync::Arc;
use std::time::Duration;

pub use crate::text::Text;

/// A row of a table that functions share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Place {
    /// The table's name.
    pub table: Text,
    /// The row's key, encoded.
    pub key: Bytes,
}

/// Who holds a row, or wants it. The order is that of age: who is less is older.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Owner {
    /// When the run began, in milliseconds since 1970.
    pub born: u64,
    /// The run's key.
    pub run: Text,
    /// The number of the transaction's first step. Numbers are never used again, so that no two transactions are equal.
    pub first: u64,
}

/// What is done to a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Op {
    /// Reads it.
    Get,
    /// Writes or removes it.
    Put(Option<Bytes>),
    /// Writes or removes it if it is as expected. Gives what it was.
    Replace(Option<Bytes>, Option<Bytes>),
    /// Adds to a number, which is 0 if there is none. Gives the sum.
    Add(i64),
    /// Reads it and keeps it for a transaction. `true`: the transaction holds no other row yet, and may wait for anybody.
    Lock(bool),
    /// Waits until nobody holds it; then the run goes back to before the step with this number.
    GoBack(u64),
}

/// A step that waits for a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Job {
    /// On whose behalf.
    pub owner: Owner,
    /// The step's number.
    pub at: u64,
    /// What is to be done.
    pub op: Op,
}

/// What becomes of a row.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Write {
    /// It stays.
    Keep,
    /// It has this value.
    Put(Bytes),
    /// It is removed.
    Remove,
}

/// What a function does next.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Next {
    /// A step, with its name. `true`: it cannot be cancelled.
    Step(Text, Step, bool),
    /// Nothing: this is its result. `None`: it was cancelled.
    Done(Option<Bytes>),
    /// It wants to do something outside, which must not happen before all that came before is on the disk. `true`: it cannot be cancelled.
    Outside(bool),
    /// The worker has not kept the function: it must be told everything.
    Forgotten,
    /// It has failed for this reason, and is to be tried again at this time at the latest.
    Fails(String, u64),
}

/// A function's turn, as a worker is told of it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Turn {
    /// The run's key.
    pub run: Text,
    /// When it began.
    pub born: u64,
    /// The number of its next step.
    pub at: u64,
    /// The time at its node, in milliseconds since 1970.
    pub now: u64,
    /// It may do one thing outside.
    pub may: bool,
    /// What is known of its earlier steps.
    pub told: Told,
}

/// What a worker in another process says to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Report {
    /// The worker with this id asks for turns of these functions. It numbers its questions: one that it repeats has the same answer.
    Ready(u64, u64, Vec<Text>),
    /// What came of the turn with this number.
    Did(u64, Arc<Result<Next, String>>),
}

/// What a worker is told when a function may go on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Told {
    /// Everything: the function's name, its arguments, and its steps so far.
    All(Text, Bytes, Vec<(u64, Text, Given)>),
    /// The last step, and what it gave. The worker may have kept the function since.
    Last(Text, Given),
    /// What it wants to do outside may happen. The worker may have kept it here, too.
    Go,
}

/// A step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Step {
    /// Something outside was done, with this result.
    Ran(Bytes),
    /// Does something to a row.
    Touch(Place, Arc<Job>),
    /// Ends a transaction: its rows become this, all at once.
    Release(Owner, Vec<(Place, Write)>),
    /// Waits for mail of this name, for so many milliseconds at most; 0: for ever. Or until there is mail of one of these names: gives which.
    Wait(Text, u64, Vec<Text>),
    /// Begins a run: its key, the function's name and its arguments.
    Begin(Text, Text, Bytes),
    /// Something outside had no result when a time limit ended.
    Late,
}

/// What a step gave.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Given {
    /// Nothing, or there was no row.
    Nothing,
    /// A value.
    Value(Bytes),
    /// An older transaction holds the row: this one must let go of its own.
    Died,
    /// The steps from this number on count no more.
    Back(u64),
    /// Time ran out.
    Late,
    /// Nothing, since the run is cancelled, or the one that it waited for was.
    Cancelled,
}

/// Why a run has no result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum NoResult {
    /// The request makes no sense, for this reason.
    Refused(String),
    /// The run was cancelled.
    Cancelled,
}

/// What a run does.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum State {
    /// Its function runs.
    Runs,
    /// The step of this name is not over.
    Waits(Text),
    /// Its function fails, for this reason, and is tried again.
    Fails(String),
    /// It is being cancelled: for what it does outside is waited. In words.
    Stops(String),
    /// It is over, with this result.
    Done(Bytes),
    /// It is over without a result.
    Cancelled,
}

/// A run as it is now.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Run {
    /// The function's name.
    pub function: Text,
    /// Its arguments.
    pub args: Bytes,
    /// When it began, in milliseconds since 1970.
    pub born: u64,
    /// What it does.
    pub state: State,
    /// Its steps so far, which are forgotten some time after its end: number, name, what it gave, and when it was over.
    pub steps: Vec<(u64, Text, Given, u64)>,
}

impl State {
    /// Of a run that goes on, by the step that is not over and the reason why its function fails.
    pub fn of(step: Option<(u64, Text)>, trouble: Option<String>) -> State {
        match (step, trouble) {
            (Some((_, name)), _) => State::Waits(shown(&name).into()),
            (None, Some(why)) => State::Fails(why),
            (None, None) => State::Runs,
        }
    }

    /// Of a run that is being cancelled, and has not heard of it.
    pub fn stops(trouble: Option<String>) -> State {
        match trouble {
            Some(why) => State::Fails(format!("it is being cancelled, and {why}")),
            None => State::Stops("is being cancelled, and waits for its step".into()),
        }
    }

    /// Of a run that is over.
    pub fn over(result: Option<Bytes>) -> State {
        result.map_or(State::Cancelled, State::Done)
    }
}

impl Run {
    /// With its steps, if it has any.
    pub fn of(
        function: Text,
        args: Bytes,
        born: u64,
        state: State,
        steps: Option<Vec<(u64, Text, Given, u64)>>,
    ) -> Run {
        let mut steps = steps.unwrap_or_default();
        steps.iter_mut().for_each(|(_, name, ..)| *name = shown(name).into());
        Run { function, args, born, state, steps }
    }
}

impl Next {
    /// Whether the function has come further.
    pub fn gets_on(&self) -> bool {
        matches!(self, Next::Step(..) | Next::Done(_))
    }
    /// Whether a run that is cancelled hears of it in the place of this step. What was done outside is kept, and another run is waited for.
    /// One that is ended by `force` takes no further step.
    pub fn heeds(&self, force: bool) -> bool {
        match self {
            Next::Done(_) => false,
            Next::Step(_, Step::Ran(_) | Step::Late, _) => force,
            Next::Step(_, Step::Wait(what, ..), _) if is_child(what) => force,
            Next::Step(_, _, false) => true,
            _ => force,
        }
    }
}

/// When a function that fails is to be tried again at the latest, if it has no time limit.
pub const NO_LIMIT: u64 = u64::MAX;

/// What the reason begins with for which a run fails whose function nobody has.
pub const NO_WORKER: &str = "neither the node's program nor a worker has a workflow";

/// Why a run fails whose worker was given up.
pub const WORKER_GONE: &str = "its worker is gone";

/// What a step gives that has waited for the first of several things.
pub fn which(number: u64) -> Given {
    Given::Value(kept::encode(&number))
}

/// The name of the step that cancels another run, and waits for its end.
pub const CANCEL: &str = "cancel a run";

/// What mail gives to a step. Runs that were cancelled send some without a value: who did not ask for that is cancelled, too.
pub fn arrived(step: &str, value: Option<Bytes>) -> Given {
    value.map_or(if shown(step) == CANCEL { Given::Nothing } else { Given::Cancelled }, Given::Value)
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

/// In the name of a step as it is kept, before a mark of its kind and of the row or run that it is about. By that a function which has changed is not
/// given the value of another step with the same name.
const MARK: char = '\x1f';

/// The marks of steps that the function does itself: `run`, `read`, and values that follow from the time.
pub const RUN: [char; 1] = ['o'];
/// See [`RUN`].
pub const READ: [char; 1] = ['r'];
/// See [`RUN`].
pub const NOTED: [char; 1] = ['n'];

/// The name of a step without its mark.
pub fn shown(name: &str) -> &str {
    name.rsplit_once(MARK).map_or(name, |(name, _)| name)
}

/// The same with one.
pub fn marked(name: &str, mark: impl IntoIterator<Item = char>) -> Text {
    let mut marked = String::with_capacity(name.len() + 6);
    marked.push_str(name);
    marked.extend([MARK].into_iter().chain(mark));
    marked.into()
}

impl Step {
    /// Its name as it is kept. Who has done something itself has marked what kind that was.
    pub fn named(&self, name: &str) -> Text {
        let mut hasher = StableHasher::new(0);
        match self {
            Step::Ran(_) | Step::Late => return name.into(),
            Step::Touch(place, _) => hasher.bytes(&place.key),
            Step::Wait(run, ..) if is_child(run) => hasher.bytes(run.as_bytes()),
            _ => return marked(name, []),
        }
        // Five letters of six bits: most names stay short enough to be kept in place.
        let hash = hasher.finish();
        marked(name, (0..5).map(|at| char::from(b'0' + (hash >> (6 * at) & 63) as u8)))
    }

    /// What it gives if it is over as soon as the node knows of it.
    pub fn at_once(&self) -> Option<Given> {
        match self {
            Step::Ran(value) => Some(Given::Value(value.clone())),
            Step::Release(..) | Step::Begin(..) => Some(Given::Nothing),
            Step::Late => Some(Given::Late),
            Step::Touch(..) | Step::Wait(..) => None,
        }
    }
}

impl Job {
    /// The run that waits for it.
    pub fn run(&self) -> Text {
        self.owner.run.clone()
    }

    /// Which step of which run it is.
    pub fn step(&self) -> (Text, u64, u64) {
        (self.run(), self.owner.born, self.at)
    }

    /// The transaction that holds the row afterwards.
    pub fn holds(&self) -> Option<Owner> {
        matches!(self.op, Op::Lock(_)).then(|| self.owner.clone())
    }

    /// Whether it must not wait for this owner: *wait-die*. Who holds rows waits for younger ones only, so that nobody waits in a
    /// circle. An earlier transaction of the same run is over: its rows are about to be free.
    pub fn dies(&self, holder: &Owner) -> bool {
        self.op == Op::Lock(false) && *holder < self.owner && holder.run != self.owner.run
    }

    /// Carries it out on a row.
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
                    // The table had another type once. The function finds that out.
                    Some(Err(_)) => return (value.into(), Write::Keep),
                };
                let new = kept::encode(&old.saturating_add(*n));
                (Given::Value(new.clone()), Write::Put(new))
            }
            Op::GoBack(step) => (Given::Back(*step), Write::Keep),
        }
    }
}

/// What the name of a step that begins a run begins with.
pub const BEGIN: &str = "begin ";

/// Whether a run was begun with this step. (What a function calls so itself has a value.)
pub fn begins_run(name: &str, given: &Given) -> bool {
    *given == Given::Nothing && name.starts_with(BEGIN)
}

/// How long after a start a run is taken up: the first go on while the others still wait.
pub fn spread(key: &str) -> Duration {
    let mut hasher = StableHasher::new(0);
    hasher.bytes(key.as_bytes());
    Duration::from_millis(hasher.finish() % 256)
}

/// The time from one moment to another, if that is later.
pub fn between(from_ms: u64, to_ms: u64) -> Duration {
    Duration::from_millis(to_ms.saturating_sub(from_ms))
}

/// The key of the run that a run begins in a step. Another run that has the same key one day has other children.
pub fn child(run: &str, born: u64, at: u64) -> Text {
    format!("{run}/{born}-{at}").into()
}

/// Whether mail of this name is the result of a run.
pub fn is_child(name: &str) -> bool {
    name.contains('/')
}

/// The run that began this one.
pub fn parent(run: &str) -> Option<Text> {
    run.rsplit_once('/').map(|(parent, _)| parent.into())
}

/// The name of the step that ends a transaction whose writes count.
pub const COMMIT: &str = "commit";
/// The name of the step that ends any other one.
pub const ABORT: &str = "abort";

/// Whether a run of this key may be begun from outside.
pub fn is_free(key: &str) -> bool {
    !key.is_empty() && !key.contains('/')
}

/// Why a run is not begun.
pub fn bad_key(key: &str) -> String {
    match key {
        "" => "a run's key is not empty".into(),
        _ => format!("the key {key:?} contains a `/`, which keys of runs begun by other runs have"),
    }
}

/// What is wrong with asking for a run by its key, if it was begun as another function or with other arguments.
pub fn differs(key: &str, asked: (&Text, &Bytes), begun: (&Text, &Bytes)) -> Option<String> {
    match asked {
        _ if asked == begun => None,
        (function, args) if function == begun.0 => {
            // They begin with the mark of their type.
            let what = if args.get(..4) == begun.1.get(..4) {
                "other arguments"
            } else {
                "arguments of another type"
            };
            Some(format!("there is a run {key:?}, which was begun with {what}"))
        }
        _ => Some(format!("the run {key:?} is one of `{}`", begun.0)),
    }
}
