//! Runs a function up to its next step, and replays it when needed.
//!
//! At a step without a recorded result, the function suspends, and the worker reports the step to a node. The worker
//! keeps the future until the node sends the result, so a step's cost does not depend on the number of earlier steps.
//! If the future is lost, for example in a crash, a new one replays the recorded steps to reach the same point.

use crate::ctx::{Ctx, Signal, TimedOut};
use crate::error::{ReplayError, ValueError};
use crate::remote::{self, Apps, RemoteFunction};
use crate::rules::workflows;
use crate::signature::{Shape, Signature, Signatures};
use crate::step::{
    ABORT, BETWEEN_STEPS, Given, NO_LIMIT, Next, Owner, Place, RUN, Report, Step, Text, Told, Turn, Write,
    marked, without_mark,
};
use crate::workers::RemoteWorkers;
use anabranch::calls::{CallId, Function, equip, panic_message};
use anabranch::core::data::StableHasher;
use anabranch::core::id::Req;
use anabranch::core::node::Protocol;
use anabranch::json::Json;
use anabranch::{Bytes, Data, kept};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// Timeout for running a function from one step to the next, including any external effect.
pub(crate) const TURN_TIMEOUT: Duration = Duration::from_secs(90);
/// Maximum number of functions that a node runs concurrently.
const MAX_CONCURRENT: usize = 1024;
/// The same if all are HTTP functions. Most then only wait for their turn at a slow function, and must leave room for
/// the others.
const MAX_CONCURRENT_REMOTE: usize = 16 * MAX_CONCURRENT;
/// Maximum number of suspended functions that are kept. The others are replayed.
pub(crate) const MAX_SUSPENDED: usize = 10_000;

/// The typed name of a workflow function, used to start runs.
pub struct Workflow<A, R> {
    name: &'static str,
    types: PhantomData<fn(A) -> R>,
}

impl<A, R> Clone for Workflow<A, R> {
    fn clone(&self) -> Workflow<A, R> {
        *self
    }
}
impl<A, R> Copy for Workflow<A, R> {}

impl<A: Data, R: Data> Workflow<A, R> {
    /// Declares a workflow. Runs are stored under `name`, so it must not change while any exist.
    pub const fn new(name: &'static str) -> Workflow<A, R> {
        Workflow { name, types: PhantomData }
    }

    /// The workflow's name.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Binds this name to `function`.
    ///
    /// The function must not hold a value that is not `Send`, such as an `Rc` or a lock guard, across an await.
    pub fn is<O>(self, function: impl Fn(Ctx, A) -> O + Send + Sync + 'static) -> Definition
    where
        O: Future<Output = R> + Send + 'static,
    {
        let begin = move |ctx, args: &Bytes| -> Result<Running, ValueError> {
            let args = kept::decode(args)?;
            let result = function(ctx, args);
            Ok(Box::pin(async move { kept::encode(&result.await) }))
        };
        Definition::new(self.signature(None), Box::new(begin))
    }

    pub(crate) fn signature(self, remote: Option<RemoteFunction>) -> Arc<Signature> {
        Arc::new(Signature { name: self.name, arguments: Shape::of::<A>(), result: Shape::of::<R>(), remote })
    }
}

/// A workflow function, bound to its name.
pub struct Definition {
    signature: Arc<Signature>,
    /// If this is set, the definition stands for all functions of these apps, and has no name.
    pub(crate) apps: Option<Arc<Apps>>,
    /// The types of its arguments, result and signals, for tools.
    pub(crate) shapes: Vec<(String, Shape)>,
    begin: Begin,
}

type Begin = Box<dyn Fn(Ctx, &Bytes) -> Result<Running, ValueError> + Send + Sync>;

impl Definition {
    pub(crate) fn new(signature: Arc<Signature>, begin: Begin) -> Definition {
        let shapes = vec![
            (args_of(signature.name), signature.arguments.clone()),
            (result_of(signature.name), signature.result.clone()),
        ];
        Definition { signature, apps: None, shapes, begin }
    }

    /// Declares that the function waits for `signal`, so that `anabranch workflows signal` and the HTTP API can send
    /// it.
    pub fn with_signal<T: Data>(mut self, signal: Signal<T>) -> Definition {
        self.shapes.push((signal_of(signal.name(), self.signature.name), Shape::of::<T>()));
        self
    }

    /// Declares that the function accepts signals of any name, with JSON values.
    pub(crate) fn accepts_any_signal(mut self) -> Definition {
        self.shapes.push((signal_of(ANY_SIGNAL, self.signature.name), Shape::of::<Json>()));
        self
    }
}

/// The wildcard for a signal's name.
pub(crate) const ANY_SIGNAL: &str = "any signal";

/// The name under which tools find a function's argument type
/// ([`Functions::inside`](anabranch::core::node::Functions::inside)).
pub(crate) fn args_of(function: &str) -> String {
    format!("arguments of {function}")
}

/// Like [`args_of`], for the result type.
pub(crate) fn result_of(function: &str) -> String {
    format!("result of {function}")
}

/// Like [`args_of`], for the type of a signal.
pub(crate) fn signal_of(signal: &str, function: &str) -> String {
    format!("answer to {signal} in {function}")
}

pub(crate) type Running = Pin<Box<dyn Future<Output = Bytes> + Send>>;

/// The arguments of the calls `advance` and `outside`: a [`Turn`] without `may`.
type Advance = (Text, u64, u64, u64, Told);

/// Returns the protocol with these functions, for `anabranch_cli::main!` and for simulators, which run the functions
/// too.
///
/// # Panics
/// If two functions have the same name.
pub fn protocol(definitions: impl IntoIterator<Item = Definition>) -> &'static dyn Protocol {
    with_rules(workflows::protocol(), definitions)
}

/// Like [`protocol`], with modified rules. Tests use it to check that they find injected bugs.
///
/// # Panics
/// If two functions have the same name.
pub fn with_rules(
    rules: &'static dyn Protocol,
    definitions: impl IntoIterator<Item = Definition>,
) -> &'static dyn Protocol {
    let worker = Arc::new(Worker::new(definitions));
    let (remote_workers, key_types) =
        (Arc::new(RemoteWorkers::default()), Arc::new(crate::key_types::KeyTypes::default()));
    let max_concurrent = if worker.signatures.are_remote() { MAX_CONCURRENT_REMOTE } else { MAX_CONCURRENT };
    let function = |name, may: bool| {
        let turn = move |(run, born, at, now, told): Advance| Turn { run, born, at, now, may, told };
        let (local, simulated, remote_workers) = (worker.clone(), worker.clone(), remote_workers.clone());
        let key_types = key_types.clone();
        let function = Function::new(name, move |_, args: Advance| {
            let (local, remote_workers, turn) = (local.clone(), remote_workers.clone(), turn(args));
            let key_types = key_types.clone();
            async move {
                let is_local = match &turn.told {
                    Told::All(function, ..) => local.signatures.get(function).is_some(),
                    _ => !remote_workers.has_run(&turn),
                };
                let next = if is_local {
                    local.advance(turn).await
                } else {
                    Box::pin(remote_workers.advance(turn)).await
                };
                // A function's failure is returned as a value, because it says nothing about the node's health.
                let next = next.and_then(|next| key_types.check(next).map_err(|error| error.to_string()));
                Ok::<_, Infallible>(next.unwrap_or_else(|error| Next::Fails(error, NO_LIMIT)))
            }
        });
        function
            .model(move |args| simulated.model(turn(args)))
            .within(TURN_TIMEOUT)
            .max_concurrent(max_concurrent)
    };
    let mut advance = function("advance", false).early();
    for (name, shape) in worker.all.values().flat_map(|definition| definition.shapes.clone()) {
        advance = advance.carries(name, shape.schema);
    }
    let outside = function("outside", true).on_recovery(move |node| key_types.learn(node));
    let meet = Function::new("meet", move |_, (_, _, report): (u64, Req, Report)| {
        let remote_workers = remote_workers.clone();
        async move { Ok::<_, Infallible>(remote_workers.meet(report).await) }
    });
    let no_turns = |_: (u64, Req, Report)| Ok(Vec::<(u64, Turn)>::new());
    equip(rules, [advance, outside, meet.model(no_turns).early().max_concurrent(usize::MAX)])
}

/// Runs functions.
pub(crate) struct Worker {
    all: BTreeMap<&'static str, Definition>,
    signatures: Signatures,
    suspended: Mutex<Suspended>,
}

impl Worker {
    /// # Panics
    /// If two functions have the same name.
    pub fn new(definitions: impl IntoIterator<Item = Definition>) -> Worker {
        let (mut all, mut signatures, mut apps) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for definition in definitions {
            if let Some(more) = definition.apps {
                apps.push(more);
                continue;
            }
            let name = definition.signature.name;
            signatures.insert(name, definition.signature.clone());
            assert!(all.insert(name, definition).is_none(), "there are two workflows `{name}`");
        }
        Worker { all, signatures: Signatures::new(signatures, apps), suspended: Mutex::default() }
    }

    /// The names of the worker's functions.
    pub fn functions(&self) -> Vec<Text> {
        self.signatures.names().into_iter().map(Text::from).collect()
    }

    /// Runs a function to its next step. If two turns of one run overlap, the one whose call began later wins.
    pub fn advance(self: Arc<Worker>, turn: Turn) -> impl Future<Output = Result<Next, String>> {
        let key = (turn.run.clone(), turn.born);
        let (number, suspended, evicted) = self.suspended().lend(&key);
        async move {
            drop(evicted);
            let outcome = self.run_turn(suspended, turn).await;
            let (next, replay) =
                outcome.map_or_else(|why| (Err(why), None), |(next, replay)| (Ok(next), replay));
            let outdated = self.suspended().give_back(&key, number, replay);
            drop(outdated);
            next
        }
    }

    /// Like `advance`, for simulators. Its result must not depend on earlier calls, so it keeps nothing and always
    /// replays.
    fn model(&self, turn: Turn) -> Result<Next, String> {
        let may = turn.may;
        let Some(mut replay) = self.resume(None, turn).map_err(|error| error.to_string())? else {
            return Ok(Next::Forgotten);
        };
        match replay.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(next) => next,
            // A `read` that is not ready at once.
            Poll::Pending if !may => Ok(Next::Outside(locked(&replay.state).scope.defers_cancel)),
            Poll::Pending => {
                Err("the function waits for an external side effect, which deterministic simulation does not provide".into())
            }
        }
    }

    /// Returns the function's next action and, unless it has finished or failed, the suspended function.
    async fn run_turn(
        &self,
        suspended: Option<Replay>,
        turn: Turn,
    ) -> Result<(Next, Option<Replay>), String> {
        let Some(mut replay) = self.resume(suspended, turn).map_err(|error| error.to_string())? else {
            return Ok((Next::Forgotten, None));
        };
        let mut polled = |cx: &mut Context<'_>| catch_unwind(AssertUnwindSafe(|| replay.poll(cx)));
        let next =
            poll_fn(|cx| polled(cx).unwrap_or_else(|panic| Poll::Ready(Err(panic_message(&*panic))))).await?;
        let is_finished = replay.is_finished || matches!(next, Next::Fails(..));
        Ok((next, (!is_finished).then_some(replay)))
    }

    /// Prepares the function for its turn. Returns `None` if the worker needs the whole history.
    fn resume(&self, suspended: Option<Replay>, turn: Turn) -> Result<Option<Replay>, ReplayError> {
        let Turn { run, born, at, now, may, told } = turn;
        let (replay, last) = match told {
            // Discards a suspended function, because it may have seen results that never became durable.
            Told::All(function, args, log) => {
                drop(suspended);
                (Some(self.begin(run, born, &function, &args, log, at)?), None)
            }
            // A transaction restarts, so the function must be replayed.
            Told::Last(_, Given::Back(_)) => (None, None),
            Told::Last(name, given) => {
                (suspended.filter(|replay| replay.is_at(at.wrapping_sub(1))), Some((name, given)))
            }
            Told::Go => (suspended.filter(|replay| replay.is_at(at)), None),
        };
        Ok(replay.inspect(|replay| replay.resume_at(may, at, now, last)))
    }

    /// User code must not run under this lock, so removed futures are dropped after it is released.
    fn suspended(&self) -> MutexGuard<'_, Suspended> {
        self.suspended.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(
        &self,
        run: Text,
        born: u64,
        function: &str,
        args: &Bytes,
        log: Vec<(u64, Text, Given)>,
        at: u64,
    ) -> Result<Replay, ReplayError> {
        let signature = self
            .signatures
            .get(function)
            .ok_or_else(|| ReplayError::UnknownFunction(function.to_string()))?;
        let is_remote = signature.remote.is_some();
        let (steps, functions) = (without_rolled_back(log), self.signatures.clone());
        let state = Arc::new(Mutex::new(ReplayState {
            run,
            born,
            functions,
            is_remote,
            at,
            steps,
            ..ReplayState::default()
        }));
        let running = match self.all.get(function) {
            Some(definition) => (definition.begin)(Ctx::new(state.clone()), args),
            None => remote::begin(Ctx::new(state.clone()), signature, args),
        };
        Ok(Replay { state, running: running.map_err(ReplayError::Arguments)?, is_finished: false })
    }
}

/// Suspended functions that wait for a step's result, by run. If there are too many, the oldest is evicted.
///
/// Under speculative durability, a call from a rolled-back state may still be running when the run's next call begins.
/// Its function has seen results that never happened, so only the latest call may put its function back.
#[derive(Default)]
struct Suspended {
    /// The number of the run's latest call, and its function unless that call is using it.
    functions: HashMap<(Text, u64), (u64, Option<Replay>)>,
    by_age: BTreeMap<u64, (Text, u64)>,
    count: u64,
}

impl Suspended {
    /// Begins a call. Returns its number, the run's suspended function, and any function that was evicted.
    fn lend(&mut self, run: &(Text, u64)) -> (u64, Option<Replay>, Option<Replay>) {
        self.count += 1;
        self.by_age.insert(self.count, run.clone());
        if let Some((before, replay)) = self.functions.insert(run.clone(), (self.count, None)) {
            self.by_age.remove(&before);
            return (self.count, replay, None);
        }
        let oldest = (self.functions.len() > MAX_SUSPENDED).then(|| self.by_age.pop_first()).flatten();
        (self.count, None, oldest.and_then(|(_, run)| self.functions.remove(&run)?.1))
    }

    /// Ends the call `number`. Returns the function if it is not kept.
    fn give_back(&mut self, run: &(Text, u64), number: u64, replay: Option<Replay>) -> Option<Replay> {
        let Some((_, place)) = self.functions.get_mut(run).filter(|(last, _)| *last == number) else {
            return replay;
        };
        *place = replay;
        if place.is_none() {
            self.functions.remove(run);
            self.by_age.remove(&number);
        }
        None
    }
}

/// A running or suspended function.
struct Replay {
    state: Arc<Mutex<ReplayState>>,
    running: Running,
    /// Whether the function has ended, and must not be polled again.
    is_finished: bool,
}

impl Replay {
    /// Whether the function's next step has the number `at`.
    fn is_at(&self, at: u64) -> bool {
        locked(&self.state).at == at
    }

    /// Moves the function to step `at`. `last` is the result of the previous step, unless the function already has it.
    fn resume_at(&self, may: bool, at: u64, now: u64, last: Option<(Text, Given)>) {
        let waker = {
            let mut state = locked(&self.state);
            state.steps.extend(last.map(|(name, given)| (at - 1, name, given)));
            (state.at, state.effect_allowed, state.now) = (at, may, now);
            state.waker.take()
        };
        // The waiting step may be in one of several futures that the function has joined.
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, String>> {
        let mut result = self.running.as_mut().poll(cx).map(Some);
        self.is_finished = result.is_ready();
        {
            let mut state = locked(&self.state);
            if let Some(next) = state.next.take() {
                return Poll::Ready(next);
            }
            if result.is_pending() && state.take_cancelled() {
                result = Poll::Ready(None);
            }
        }
        let Poll::Ready(result) = result else { return Poll::Pending };
        self.is_finished = true;
        // Dropping the future also drops any open transaction, which marks its locks for release.
        self.running = Box::pin(pending());
        Poll::Ready(locked(&self.state).end(result.is_none()).unwrap_or(Ok(Next::Done(result))))
    }
}

/// Removes the steps of restarted transactions from the log.
fn without_rolled_back(log: Vec<(u64, Text, Given)>) -> VecDeque<(u64, Text, Given)> {
    let mut steps: VecDeque<(u64, Text, Given)> = VecDeque::new();
    for step in log {
        match step.2 {
            Given::Back(first) => steps.retain(|(at, ..)| *at < first),
            _ => steps.push_back(step),
        }
    }
    steps
}

/// Describes a replay mismatch in which the step has the same name but a different mark.
const DIFFERENT_MARK: &str = "that with another row or run, or another kind of step of that name";

/// The settings that `uninterrupted` and `within` apply to the steps inside them.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scope {
    /// Whether cancellation is deferred.
    pub(crate) defers_cancel: bool,
    /// The deadline, in milliseconds since 1970.
    pub limit: Option<u64>,
}

impl Scope {
    pub(crate) const UNINTERRUPTED: Scope = Scope { defers_cancel: true, limit: None };
}

/// A function's history and replay state, shared between its [`Ctx`] and the worker.
#[derive(Default)]
pub(crate) struct ReplayState {
    /// The run's key.
    pub run: Text,
    /// The run's start time.
    pub born: u64,
    /// The functions that this one can call by name.
    pub functions: Signatures,
    /// Whether this is an HTTP function. Its requests have a time limit of their own, and may span turns.
    pub is_remote: bool,
    /// Whether the failure that is about to be reported has had no effect.
    pub(crate) fails_between_steps: bool,
    /// The node's time at the start of this turn.
    pub now: u64,
    /// Whether the function may perform one external effect in this turn.
    effect_allowed: bool,
    /// The number of completed external steps, by name.
    done: BTreeMap<String, u64>,
    /// The number of the first step without a recorded result.
    at: u64,
    /// Recorded steps that remain to be replayed.
    steps: VecDeque<(u64, Text, Given)>,
    /// A dropped transaction, with the rows that it still locks.
    pub(crate) dropped_tx: Option<(Owner, Vec<Place>)>,
    /// The next step or the error at which the function has stopped.
    next: Option<Result<Next, String>>,
    /// Whether the function has stopped at a cancellation that it has not handled yet.
    pub cancelled: bool,
    /// Set if the function has stopped at a timeout that it has not handled yet.
    pub timed_out: Option<TimedOut>,
    pub scope: Scope,
    /// Wakes the future that waits for a step.
    waker: Option<Waker>,
}

/// Ignores poisoning: nothing panics under this lock, and a function that did would be replayed from the start.
pub(crate) fn locked(state: &Mutex<ReplayState>) -> MutexGuard<'_, ReplayState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ReplayState {
    /// The number of the function's next step.
    pub fn step_number(&self) -> u64 {
        self.steps.front().map_or(self.at, |(at, ..)| *at)
    }

    /// Takes the next recorded step's number and result, if there is one. Fails the function if that step has another
    /// name.
    pub(crate) fn take_recorded(&mut self, name: &str) -> Option<(u64, Given)> {
        if self.cancelled {
            return None;
        }
        let (at, was, given) = self.steps.pop_front()?;
        if given == Given::Cancelled {
            // A cancellation can replace any step, so the names are not compared.
            self.cancelled = true;
            return None;
        }
        // Existing logs may have step names without marks.
        if was == name || was == without_mark(name) {
            return Some((at, given));
        }
        let (was, name) = (without_mark(&was), without_mark(name));
        let does = if was == name { DIFFERENT_MARK.into() } else { format!("`{name}`") };
        self.fail(format!("step {at} was `{was}`, and the function now does {does}"));
        None
    }

    /// Returns the next step's recorded result. If there is none, reports the step to the node and suspends.
    pub fn step(&mut self, name: &str, step: &Step, waker: &Waker) -> Poll<(u64, Given)> {
        let name = step.named(name);
        if let Some(recorded) = self.take_recorded(&name) {
            return Poll::Ready(recorded);
        }
        if !self.is_stopped() {
            self.next = Some(Ok(Next::Step(name, step.clone(), self.scope.defers_cancel)));
        }
        self.waker = Some(waker.clone());
        Poll::Pending
    }

    /// Returns an external step's recorded result, or `Err` with the ID under which to perform the step now.
    pub(crate) fn external_step(&mut self, name: &str, waker: &Waker) -> Poll<Result<(u64, Given), CallId>> {
        if let Some(recorded) = self.take_recorded(&marked(name, RUN)) {
            return Poll::Ready(Ok(recorded));
        }
        if !self.is_stopped() {
            if std::mem::take(&mut self.effect_allowed) {
                return Poll::Ready(Err(self.id(name)));
            }
            self.next = Some(Ok(Next::Outside(self.scope.defers_cancel)));
        }
        self.waker = Some(waker.clone());
        Poll::Pending
    }

    /// The idempotency key of the next external step called `name`. It does not depend on the step's number, because a
    /// failing step may be retried by a changed program that inserts steps before it.
    pub fn id(&self, name: &str) -> CallId {
        let half = |seed| {
            let mut hasher = StableHasher::new(seed);
            hasher.bytes(self.run.as_bytes());
            hasher.word(self.born);
            hasher.bytes(name.as_bytes());
            hasher.word(self.done.get(name).copied().unwrap_or(0));
            u128::from(hasher.finish())
        };
        CallId(half(0) << 64 | half(1))
    }

    /// Counts an external step as completed.
    pub(crate) fn count_completed(&mut self, name: &str) {
        *self.done.entry(name.into()).or_default() += 1;
    }

    /// Reverts the last [`count_completed`](Self::count_completed), so that the next step of this name gets the same ID.
    pub(crate) fn uncount_completed(&mut self, name: &str) {
        if let Some(count) = self.done.get_mut(name) {
            *count = count.saturating_sub(1);
        }
    }

    /// Fails the function. Only the first reason is kept.
    pub fn fail(&mut self, why: String) {
        self.next.get_or_insert(Err(why));
    }

    /// Fails an external step. Under a timeout, the retry must come by the deadline, so that the timeout can end the
    /// step.
    pub(crate) fn fail_external_step(&mut self, why: String) {
        let why = if self.fails_between_steps { format!("{BETWEEN_STEPS}{why}") } else { why };
        self.next.get_or_insert(match self.scope.limit {
            Some(until) => Ok(Next::Fails(why, until)),
            None => Err(why),
        });
    }

    pub fn is_stopped(&self) -> bool {
        self.next.is_some() || self.cancelled
    }

    /// Takes the pending cancellation. If this returns true, the caller must handle it.
    pub(crate) fn take_cancelled(&mut self) -> bool {
        std::mem::take(&mut self.cancelled)
    }

    /// The step that releases the locks of a dropped transaction. `dropped_tx` stays set until that step has completed.
    pub(crate) fn release_step(&self) -> Option<Step> {
        let (owner, places) = self.dropped_tx.clone()?;
        Some(Step::Release(owner, places.into_iter().map(|place| (place, Write::Keep)).collect()))
    }

    /// Handles the function's end, which may be a cancellation. Returns a step that is still needed, or a replay
    /// mismatch.
    fn end(&mut self, cancelled: bool) -> Option<Result<Next, String>> {
        self.discard_late_cancellations();
        if let Some(step) = self.release_step()
            && let name = step.named(ABORT)
            && self.take_recorded(&name).is_none()
        {
            return Some(self.next.take().unwrap_or_else(|| Ok(Next::Step(name, step, true))));
        }
        self.discard_late_cancellations();
        let (at, name, _) = self.steps.front()?;
        let place = if cancelled { ", where it is cancelled" } else { "" };
        Some(Err(format!(
            "step {at} was `{}`, and the function now ends before it{place}",
            without_mark(name)
        )))
    }

    /// Discards cancellations that came after the function's last step.
    fn discard_late_cancellations(&mut self) {
        self.cancelled = false;
        while self.steps.front().is_some_and(|(.., given)| *given == Given::Cancelled) {
            self.steps.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctx::Table;
    use std::future::ready;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    #[test]
    fn steps_of_a_restarted_transaction_are_not_replayed() {
        let step = |at: u64, given| (at, Text::from(format!("step {at}")), given);
        let log = vec![
            step(0, Given::Nothing),
            step(1, Given::Nothing),
            step(2, Given::Died),
            step(3, Given::Nothing),
            step(4, Given::Back(1)),
            step(5, Given::Late),
        ];
        let numbers: Vec<u64> = without_rolled_back(log).iter().map(|(at, ..)| *at).collect();
        assert_eq!(numbers, [0, 5]);
    }

    const FUNCTION: Workflow<(), i64> = Workflow::new("function");
    const TABLE: Table<u64, i64> = Table::new("table");
    const ANSWER: Signal<i64> = Signal::new("answer");

    /// Takes steps of all kinds, and is cancelled while it waits for a signal.
    async fn function(mut ctx: Ctx, _: ()) -> i64 {
        ctx.put(TABLE, 1u64, 1).await;
        let two = ctx.run("two", |_| ready(Ok::<i64, String>(2))).await;
        let mut tx = ctx.begin();
        let n = tx.get(TABLE, 1u64).await.unwrap_or(0);
        tx.put(TABLE, 2u64, n + two).await;
        tx.commit().await;
        ctx.sleep(Duration::from_secs(1)).await;
        let answer = ctx.unless_cancelled(async |ctx| {
            // The transaction is dropped with its lock, which the next step releases.
            let mut tx = ctx.begin();
            tx.get(TABLE, 3u64).await;
            drop(tx);
            ctx.signal(ANSWER).await
        });
        let answer = answer.await;
        let mut tx = ctx.begin();
        tx.get(TABLE, 4u64).await;
        answer.unwrap_or(n)
    }

    /// Is cancelled at the same point, but defers the cancellation.
    async fn defers_cancellation(mut ctx: Ctx, _: ()) -> i64 {
        let done = ctx.unless_cancelled(async |ctx| {
            let both = ctx.uninterrupted(async |ctx| {
                let answer = ctx.signal(ANSWER).await;
                ctx.put(TABLE, 1u64, answer).await;
                answer
            });
            let answer = both.await;
            ctx.put(TABLE, 2u64, answer).await;
            answer
        });
        let done = done.await;
        ctx.put(TABLE, 3u64, 3).await;
        done.unwrap_or(0)
    }

    fn turn(may: bool, at: u64, told: Told) -> Turn {
        Turn { run: "run".into(), born: 7, at, now: 7, may, told }
    }

    /// Returns a function's steps, either with the function suspended between steps or replayed for each.
    fn steps(definition: Definition, suspended: bool) -> Vec<Next> {
        let worker = Arc::new(Worker::new([definition]));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        let mut log: Vec<(u64, Text, Given)> = Vec::new();
        let mut all = Vec::new();
        loop {
            let at = log.len() as u64;
            let advance = |told| {
                let mut next = runtime.block_on(worker.clone().advance(turn(false, at, told)));
                if matches!(next, Ok(Next::Outside(_))) {
                    next = runtime.block_on(worker.clone().advance(turn(true, at, Told::Go)));
                }
                next.expect("it goes on")
            };
            let everything = Told::All(FUNCTION.name().into(), kept::encode(&()), log.clone());
            let mut next = match log.last() {
                Some((_, name, given)) if suspended => advance(Told::Last(name.clone(), given.clone())),
                _ => advance(everything.clone()),
            };
            if next == Next::Forgotten {
                next = advance(everything);
            }
            all.push(next.clone());
            let Next::Step(name, step, defers_cancel) = next else { return all };
            // The cancellation arrives during the wait for the signal, and is delivered at the next interruptible step.
            let waited = without_mark(&name) == "signal answer"
                || log.iter().any(|(_, name, _)| without_mark(name) == "signal answer");
            let is_delivered = log.iter().any(|(.., given)| *given == Given::Cancelled);
            let given = match without_mark(&name) {
                _ if waited && !is_delivered && !defers_cancel => Given::Cancelled,
                "sleep" => Given::Late,
                _ => step.immediate_result().unwrap_or_else(|| Given::Value(kept::encode(&5i64))),
            };
            log.push((at, name, given));
        }
    }

    #[track_caller]
    fn assert_steps(definition: impl Fn() -> Definition, expected: &str) -> Option<Next> {
        let all = steps(definition(), true);
        assert_eq!(all, steps(definition(), false));
        let name = |next: &Next| match next {
            Next::Step(name, ..) => without_mark(name).to_string(),
            other => format!("{other:?}"),
        };
        let names: Vec<String> = all[..all.len() - 1].iter().map(name).collect();
        assert_eq!(names.join(", "), expected);
        all.last().cloned()
    }

    #[test]
    fn suspended_and_replayed_functions_take_the_same_steps() {
        let expected = "put table, two, lock table, lock table, commit, sleep, lock table, abort, signal answer, lock table, abort";
        let last = assert_steps(|| FUNCTION.is(function), expected);
        assert_eq!(last, Some(Next::Done(Some(kept::encode(&5i64)))));
    }

    #[test]
    fn a_step_about_another_row_or_run_is_another_step() {
        let next = |row: u64, run: usize, log: &[(u64, Text, Given)]| {
            let function = move |mut ctx: Ctx, _: ()| async move {
                let runs = [ctx.spawn(FUNCTION, ()).await, ctx.spawn(FUNCTION, ()).await];
                ctx.begin().get(TABLE, row).await;
                ctx.join(runs[run].clone()).await
            };
            let all = Told::All(FUNCTION.name().into(), kept::encode(&()), log.to_vec());
            Worker::new([FUNCTION.is(function)]).model(turn(false, log.len() as u64, all))
        };
        let mut log = Vec::new();
        while let Ok(Next::Step(name, step, _)) = next(0, 0, &log) {
            log.push((
                log.len() as u64,
                name,
                step.immediate_result().unwrap_or(Given::Value(kept::encode(&5i64))),
            ));
        }
        let mismatch =
            |at, name| format!("step {at} was `{name}`, and the function now does {DIFFERENT_MARK}");
        assert_eq!(next(1, 0, &log), Err(mismatch(2, "lock table")));
        assert_eq!(next(0, 1, &log), Err(mismatch(4, "join")));
        // Existing data directories contain such names, so the mark must not change.
        assert_eq!(log[2].1, "lock table\x1f=_GLF");
        log.iter_mut().for_each(|(_, name, _)| *name = without_mark(name).into());
        assert_eq!(next(0, 0, &log), Ok(Next::Done(Some(kept::encode(&5i64)))));
    }

    #[test]
    fn a_recorded_read_does_not_match_a_run_step() {
        let reads =
            FUNCTION.is(async |mut ctx: Ctx, _: ()| ctx.read("x", || ready(Ok::<_, String>(1))).await);
        let runs = FUNCTION.is(async |mut ctx: Ctx, _: ()| ctx.run("x", |_| ready(Ok::<_, String>(1))).await);
        let Next::Step(name, step, _) = steps(reads, true).remove(0) else { panic!("it reads") };
        let log = vec![(0, name, step.immediate_result().expect("what it found"))];
        let next = Worker::new([runs]).model(turn(
            false,
            1,
            Told::All(FUNCTION.name().into(), kept::encode(&()), log),
        ));
        assert!(next.is_err_and(|why| why.contains(DIFFERENT_MARK)));
    }

    /// A node rolled back during a call, and has since given the function a different result.
    #[test]
    fn a_superseded_call_does_not_keep_its_function() {
        static SLOW: AtomicBool = AtomicBool::new(true);
        let function = async |mut ctx: Ctx, _: ()| {
            let n = ctx.get(TABLE, 1u64).await.unwrap_or(0);
            let waits = move || n == 1 && SLOW.load(Relaxed);
            let look = move || {
                poll_fn(move |_| if waits() { Poll::Pending } else { Poll::Ready(Ok::<(), String>(())) })
            };
            ctx.read("look", look).await;
            n
        };
        let worker = Arc::new(Worker::new([FUNCTION.is(function)]));
        let call = |at, told| Box::pin(worker.clone().advance(turn(false, at, told)));
        let found = |n: i64| {
            let log = vec![(0, "get table".into(), Given::Value(kept::encode(&n)))];
            Told::All(FUNCTION.name().into(), kept::encode(&()), log)
        };
        let cx = &mut Context::from_waker(Waker::noop());
        let mut rolled_back = call(1, found(1));
        assert!(rolled_back.as_mut().poll(cx).is_pending());
        let Poll::Ready(Ok(Next::Step(name, step, _))) = call(1, found(2)).as_mut().poll(cx) else {
            panic!("it looks")
        };
        SLOW.store(false, Relaxed);
        assert!(rolled_back.as_mut().poll(cx).is_ready());
        let last =
            call(2, Told::Last(name, step.immediate_result().expect("what it found"))).as_mut().poll(cx);
        assert_eq!(last, Poll::Ready(Ok(Next::Done(Some(kept::encode(&2i64))))));
    }

    #[test]
    fn cancellation_waits_for_an_uninterrupted_block() {
        let last = assert_steps(
            || FUNCTION.is(defers_cancellation),
            "signal answer, put table, put table, put table",
        );
        assert_eq!(last, Some(Next::Done(Some(kept::encode(&0i64)))));
    }
}
