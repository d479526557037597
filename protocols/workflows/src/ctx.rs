//! [`Ctx`], through which a workflow function takes its steps, and the types that those steps use.

use crate::failure;
use crate::replay::{ReplayState, Scope, TURN_TIMEOUT, Workflow, locked};
use crate::step::{
    ABORT, BEGIN, CANCEL, Given, Job, Op, Owner, Place, READ, RECORDED, RUN, Step, Text, child, marked,
};
use crate::tx::Tx;
use anabranch::calls::CallId;
use anabranch::core::data::StableHasher;
use anabranch::{Bytes, Data, kept};
use std::convert::Infallible;
use std::fmt::Display;
use std::future::{pending, poll_fn};
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Maximum duration of a Rust function's external step under a timeout. It expires before the node's own limit, which ignores the
/// timeout.
const LONGEST_EFFECT: Duration = TURN_TIMEOUT.saturating_sub(Duration::from_secs(1));

/// Rounds up to whole milliseconds, capped at about a thousand years.
fn millis(time: Duration) -> u64 {
    time.as_micros().div_ceil(1000).min(1 << 45) as u64
}

/// A typed handle to a table. Any code with the handle can change the table, so keep it private to the owning module.
pub struct Table<K, V> {
    name: &'static str,
    types: PhantomData<fn(K) -> V>,
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Table<K, V> {
        *self
    }
}
impl<K, V> Copy for Table<K, V> {}

impl<K: Data, V: Data> Table<K, V> {
    /// Declares a table. Its rows are stored under `name`.
    pub const fn new(name: &'static str) -> Table<K, V> {
        Table { name, types: PhantomData }
    }
    pub(crate) fn place(self, key: &K) -> Place {
        Place { table: self.name.into(), key: kept::encode(key) }
    }
}

/// A typed name for a value that a run waits for, and that a client sends.
pub struct Signal<T> {
    name: &'static str,
    types: PhantomData<fn() -> T>,
}

impl<T> Clone for Signal<T> {
    fn clone(&self) -> Signal<T> {
        *self
    }
}
impl<T> Copy for Signal<T> {}

impl<T: Data> Signal<T> {
    /// Declares a signal. Its values are stored under `name`, which must not be empty or contain a `/`.
    pub const fn new(name: &'static str) -> Signal<T> {
        assert!(!name.is_empty(), "a signal has a name");
        let mut i = 0;
        while i < name.len() {
            assert!(name.as_bytes()[i] != b'/', "a signal's name contains a `/`, which keys of runs have");
            i += 1;
        }
        Signal { name, types: PhantomData }
    }

    /// The signal's name.
    pub const fn name(self) -> &'static str {
        self.name
    }
}

/// A handle to a child run.
pub struct Child<R> {
    key: Text,
    types: PhantomData<fn() -> R>,
}

impl<R> Clone for Child<R> {
    fn clone(&self) -> Child<R> {
        Child { key: self.key.clone(), types: PhantomData }
    }
}

impl<R> Child<R> {
    /// The child's key, by which clients can also address it.
    pub fn key(&self) -> &str {
        &self.key
    }
}

/// An event that [`Ctx::first`] can wait for: the end of a child run, or a signal.
pub trait Awaited: Sync {
    /// The name under which the child's result or the signal's value is delivered.
    fn mail(&self) -> &str;
}

impl<R> Awaited for Child<R> {
    fn mail(&self) -> &str {
        &self.key
    }
}

impl<T> Awaited for Signal<T> {
    fn mail(&self) -> &str {
        self.name
    }
}

/// The run was cancelled, or a child that it awaited was.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the run was cancelled")]
pub struct Cancelled;

/// The timeout of [`Ctx::within`] has expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the time limit has ended")]
pub struct TimedOut {
    /// The ID of the external step that was abandoned, if any. Its effect may have happened, or may still happen.
    pub unknown: Option<CallId>,
}

/// Why a step did not happen.
pub(crate) enum Interrupt {
    Cancelled,
    TimedOut(TimedOut),
}

/// Runs `steps` until they complete or are interrupted. For callers that manage their own [`Scope`].
pub(crate) async fn interruptible<F: Future>(
    state: &Mutex<ReplayState>,
    steps: F,
) -> Result<F::Output, Interrupt> {
    let mut steps = pin!(steps);
    poll_fn(|cx| {
        if let Poll::Ready(value) = steps.as_mut().poll(cx) {
            return Poll::Ready(Ok(value));
        }
        let mut state = locked(state);
        if state.take_cancelled() {
            return Poll::Ready(Err(Interrupt::Cancelled));
        }
        state
            .timed_out
            .take()
            .map_or(Poll::Pending, |timed_out| Poll::Ready(Err(Interrupt::TimedOut(timed_out))))
    })
    .await
}

/// Lets an external step yield while it waits; see [`Ctx::yielder`].
pub(crate) struct Yielder {
    state: Arc<Mutex<ReplayState>>,
    name: &'static str,
}

impl Yielder {
    /// Yields to the node, and returns when the step may continue. Meanwhile, other functions run and cancellation is
    /// processed.
    pub(crate) async fn yield_turn(&self) {
        let may_continue =
            |cx: &mut Context<'_>| match locked(&self.state).external_step(self.name, cx.waker()) {
                Poll::Ready(Err(_)) => Poll::Ready(()),
                _ => Poll::Pending,
            };
        poll_fn(may_continue).await;
    }

    /// Like [`yield_turn`](Yielder::yield_turn), for a step that may have had its effect: cancellation must wait for its result.
    pub(crate) async fn yield_in_flight(&self) {
        let was = std::mem::replace(&mut locked(&self.state).scope.defers_cancel, true);
        self.yield_turn().await;
        locked(&self.state).scope.defers_cancel = was;
    }

    /// Declares that the step is about to fail without any effect, so that cancellation may replace it.
    pub(crate) fn fails_without_effect(&self) {
        locked(&self.state).fails_between_steps = true;
    }
}

/// A function's access to state, time and external effects. Each method is a *step*: its result is recorded once, and
/// is returned immediately on replay.
pub struct Ctx {
    state: Arc<Mutex<ReplayState>>,
}

impl Ctx {
    pub(crate) fn new(state: Arc<Mutex<ReplayState>>) -> Ctx {
        Ctx { state }
    }

    pub(crate) fn state(&self) -> Arc<Mutex<ReplayState>> {
        self.state.clone()
    }

    pub(crate) fn scope(&self) -> Scope {
        locked(&self.state).scope
    }

    /// Sets the scope of the following steps, and returns the previous scope.
    pub(crate) fn enter(&mut self, scope: Scope) -> Scope {
        std::mem::replace(&mut locked(&self.state).scope, scope)
    }

    /// Returns a handle with which the external step `name` can yield while it waits.
    pub(crate) fn yielder(&self, name: &'static str) -> Yielder {
        Yielder { state: self.state.clone(), name }
    }

    /// The run's key.
    pub fn key(&self) -> String {
        locked(&self.state).run.to_string()
    }

    /// Performs an external side effect at least once, and records one result.
    ///
    /// The effect is retried with backoff after an `Err`, and after a crash that precedes the recording. Pass the ID on
    /// as an idempotency key. Return a final error as a result: `Ok(Err(..))`.
    pub async fn run<T: Data, E: Display, O>(&mut self, name: &str, effect: impl FnOnce(CallId) -> O) -> T
    where
        O: Future<Output = Result<T, E>>,
    {
        self.release_dropped_tx().await;
        let (at, given) = match poll_fn(|cx| locked(&self.state).external_step(name, cx.waker())).await {
            Ok(recorded) => recorded,
            Err(id) => self.perform(name, RUN, || effect(id)).await,
        };
        let unknown = (given == Given::Late).then(|| locked(&self.state).id(name));
        locked(&self.state).count_completed(name);
        self.result(at, name, given, unknown).await
    }

    /// Performs an external read that has no side effects. It is like [`run`](Ctx::run), but faster, because it does
    /// not wait for earlier steps to be durable.
    pub async fn read<T: Data, E: Display, O>(&mut self, name: &str, effect: impl FnOnce() -> O) -> T
    where
        O: Future<Output = Result<T, E>>,
    {
        self.release_dropped_tx().await;
        let (at, given) = match self.take_recorded(&marked(name, READ)) {
            Some(recorded) => recorded,
            None if locked(&self.state).is_stopped() => pending().await,
            None => self.perform(name, READ, effect).await,
        };
        self.result(at, name, given, None).await
    }

    /// Performs an external operation within the current timeout, and records its outcome as a step.
    async fn perform<T: Data, E: Display, O>(
        &mut self,
        name: &str,
        kind: [char; 1],
        effect: impl FnOnce() -> O,
    ) -> (u64, Given)
    where
        O: Future<Output = Result<T, E>>,
    {
        // Neither the value nor the error is held across an await, so they need not be `Send`.
        let done = async || match effect().await {
            Ok(value) => Ok(Step::Ran(kept::encode(&value))),
            Err(error) => Err(format!("`{name}`: {error}")),
        };
        let longest = if locked(&self.state).is_remote { Duration::MAX } else { LONGEST_EFFECT };
        let step = match self.time_left() {
            None => done().await,
            Some(0) => Ok(Step::Late),
            // Deterministic simulation has no runtime, and its operations take no time.
            Some(_) if Handle::try_current().is_err() => done().await,
            Some(ms) => match timeout(Duration::from_millis(ms).min(longest), done()).await {
                Ok(done) => done,
                Err(_) if ms <= millis(longest) => Ok(Step::Late),
                Err(_) => Err(format!("`{name}`: no response within {LONGEST_EFFECT:?}")),
            },
        };
        match step {
            Ok(step) => self.step(&marked(name, kind), step).await,
            Err(why) => {
                locked(&self.state).fail_external_step(why);
                pending().await
            }
        }
    }

    /// Milliseconds until the current timeout expires, if there is one.
    fn time_left(&self) -> Option<u64> {
        let state = locked(&self.state);
        Some(state.scope.limit?.saturating_sub(state.now))
    }

    /// Returns a step's value, or interrupts the function if the timeout expired at that step.
    async fn result<T: Data>(&self, at: u64, name: &str, given: Given, unknown: Option<CallId>) -> T {
        match (given, self.time_left()) {
            (Given::Late, Some(_)) => self.time_out(unknown).await,
            (Given::Late, None) => {
                self.fail(format!(
                    "step {at}, `{name}`, was ended by a time limit, and the function has none there now"
                ))
                .await
            }
            (given, _) => self.value(at, name, given).await,
        }
    }

    async fn time_out<T>(&self, unknown: Option<CallId>) -> T {
        locked(&self.state).timed_out = Some(TimedOut { unknown });
        pending().await
    }

    /// Runs `steps` with a timeout, which elapses even while the program is stopped.
    ///
    /// The timeout interrupts a wait (`sleep`, `signal`, `join`, `call`) or a running or failing external step, and the
    /// remaining steps are skipped. It does not interrupt table steps or `uninterrupted` blocks.
    ///
    /// Of nested timeouts, the earliest fires. After the deadline, `spawn` and `call` start nothing, and a wait whose
    /// result is ready still returns it. If only steps that are not interrupted remain, the block returns `Ok`. A
    /// timeout ends a panicking step at its next retry, but not a panic between steps.
    ///
    /// To stop a child on timeout, `spawn` it before the block and `cancel` it afterwards, under another timeout. The
    /// child stays cancelled if that expires.
    ///
    /// ```
    /// # use anabranch_workflows::Ctx;
    /// # use std::time::Duration;
    /// # async fn ask_carrier() -> Result<u64, String> { Ok(7) }
    /// async fn quote(mut ctx: Ctx, _: ()) -> u64 {
    ///     let asked = ctx.within(Duration::from_secs(30), async |ctx| ctx.read("quote", ask_carrier).await);
    ///     asked.await.unwrap_or(500)
    /// }
    /// # let _ = anabranch_workflows::Workflow::<(), u64>::new("quote").is(quote);
    /// ```
    ///
    /// # Errors
    /// [`TimedOut`]. An awaited child keeps running; see [`cancel`](Ctx::cancel).
    pub async fn within<T>(
        &mut self,
        time: Duration,
        steps: impl AsyncFnOnce(&mut Ctx) -> T,
    ) -> Result<T, TimedOut> {
        let until = self.deadline(time).await;
        let outer = locked(&self.state).scope;
        // Of nested timeouts, the earliest fires.
        let is_first = outer.limit.is_none_or(|limit| until < limit);
        let scope = Scope { limit: if is_first { Some(until) } else { outer.limit }, ..outer };
        self.scoped(scope, steps, |state| state.timed_out.take_if(|_| is_first)).await
    }

    /// Records and returns the deadline of a timeout that starts at this step.
    pub(crate) async fn deadline(&mut self, time: Duration) -> u64 {
        let now = locked(&self.state).now;
        self.record_value("time limit", now + millis(time)).await
    }

    /// Runs `steps` in `scope` until they complete, or until `stop_reason` returns a reason to drop them.
    async fn scoped<T, E>(
        &mut self,
        scope: Scope,
        steps: impl AsyncFnOnce(&mut Ctx) -> T,
        stop_reason: impl Fn(&mut ReplayState) -> Option<E>,
    ) -> Result<T, E> {
        let state = self.state.clone();
        let outer = std::mem::replace(&mut locked(&state).scope, scope);
        let mut steps = pin!(steps(self));
        let ended = poll_fn(|cx| match steps.as_mut().poll(cx) {
            Poll::Ready(value) => Poll::Ready(Ok(value)),
            Poll::Pending => {
                stop_reason(&mut locked(&state)).map_or(Poll::Pending, |why| Poll::Ready(Err(why)))
            }
        });
        let ended = ended.await;
        locked(&state).scope = outer;
        ended
    }

    /// Records a time-dependent value, so that replay returns the value of the first execution.
    async fn record_value<T: Data>(&mut self, name: &str, value: T) -> T {
        let value = kept::encode(&value);
        self.release_dropped_tx().await;
        let (at, given) = self.step(&marked(name, RECORDED), Step::Ran(value)).await;
        self.value(at, name, given).await
    }

    /// Runs `steps`, and catches a [cancellation](crate::Workflows::cancel). The block then ends in place of its next
    /// step, and the code after it can compensate. A run that is cancelled outside such a block ends there.
    ///
    /// ```
    /// # use anabranch_workflows::{Ctx, Signal};
    /// # const READY: Signal<bool> = Signal::new("ready");
    /// # async fn pay(_: &mut Ctx) -> u64 { 7 }
    /// # async fn refund(_: &mut Ctx, _: u64) {}
    /// async fn order(mut ctx: Ctx, _: ()) -> bool {
    ///     let mut paid = None;
    ///     let done = ctx.unless_cancelled(async |ctx| {
    ///         paid = Some(pay(ctx).await);
    ///         ctx.signal(READY).await
    ///     });
    ///     let Ok(ready) = done.await else {
    ///         if let Some(receipt) = paid {
    ///             refund(&mut ctx, receipt).await;
    ///         }
    ///         return false;
    ///     };
    ///     ready
    /// }
    /// # let _ = anabranch_workflows::Workflow::<(), bool>::new("order").is(order);
    /// ```
    ///
    /// # Errors
    /// [`Cancelled`]. A run is cancelled only once, but each wait for a cancelled child also causes this error.
    pub async fn unless_cancelled<T>(
        &mut self,
        steps: impl AsyncFnOnce(&mut Ctx) -> T,
    ) -> Result<T, Cancelled> {
        let scope = locked(&self.state).scope;
        self.scoped(scope, steps, |state| state.take_cancelled().then_some(Cancelled)).await
    }

    /// Runs `steps`, and defers cancellation and outer timeouts until they complete. Use it for compensation, and for
    /// steps that may need to be compensated.
    pub async fn uninterrupted<T>(&mut self, steps: impl AsyncFnOnce(&mut Ctx) -> T) -> T {
        let Ok(value) = self.scoped(Scope::UNINTERRUPTED, steps, |_| None::<Infallible>).await;
        value
    }

    /// Returns the time at the run's node. Replay returns the same value.
    pub async fn now(&mut self) -> SystemTime {
        let now = Duration::from_millis(locked(&self.state).now);
        UNIX_EPOCH + self.record_value("now", now).await
    }

    /// Returns a random number, which is the same on replay. It is not for secrets: it derives from the run's key, its
    /// start time and the step, so that simulations are reproducible.
    pub async fn random(&mut self) -> u64 {
        let mut hasher = StableHasher::new(0);
        self.owner().stable_hash(&mut hasher);
        self.record_value("random", hasher.finish()).await
    }

    /// Reads a row.
    pub async fn get<K: Data, V: Data>(&mut self, table: Table<K, V>, key: impl Into<K>) -> Option<V> {
        self.touch("get", table, key.into(), Op::Get).await
    }

    /// Writes a row.
    pub async fn put<K: Data, V: Data>(&mut self, table: Table<K, V>, key: impl Into<K>, value: V) {
        let _: Option<V> = self.touch("put", table, key.into(), Op::Put(Some(kept::encode(&value)))).await;
    }

    /// Removes a row.
    pub async fn remove<K: Data, V: Data>(&mut self, table: Table<K, V>, key: impl Into<K>) {
        let _: Option<V> = self.touch("remove", table, key.into(), Op::Put(None)).await;
    }

    /// Compare-and-swap: writes a row if its value is `expected` (`None` means absent). Returns whether it wrote.
    pub async fn replace<K: Data, V: Data>(
        &mut self,
        table: Table<K, V>,
        key: impl Into<K>,
        expected: Option<V>,
        value: V,
    ) -> bool {
        let op = Op::Replace(expected.as_ref().map(kept::encode), Some(kept::encode(&value)));
        let was: Option<V> = self.touch("replace", table, key.into(), op).await;
        was == expected
    }

    /// Adds `n` to a row, and returns the sum. An absent row counts as 0. If the sum overflows, the row is unchanged and
    /// the function fails.
    pub async fn add<K: Data>(&mut self, table: Table<K, i64>, key: impl Into<K>, n: i64) -> i64 {
        let name = table.name;
        match self.touch("add", table, key.into(), Op::Add(n)).await {
            Some(sum) => sum,
            None => self.fail(format!("adding {n} to a row of `{name}` overflows 64 bits")).await,
        }
    }

    /// Begins a transaction. It borrows the `Ctx`, so no other step can run in it: an external effect could not be
    /// rolled back.
    pub fn begin(&mut self) -> Tx<'_> {
        Tx::new(self)
    }

    /// Waits for `time`, which elapses even while the program is stopped.
    pub async fn sleep(&mut self, time: Duration) {
        self.wait("sleep", Text::default(), time).await;
    }

    /// Waits until a client sends the signal ([`Workflows::signal`](crate::Workflows::signal)). A run receives one
    /// value per signal: the first to arrive, even if it arrived before this step.
    ///
    /// After a value of the wrong type, only [force](crate::Workflows::end) ends the run.
    pub async fn signal<T: Data>(&mut self, signal: Signal<T>) -> T {
        let step = format!("signal {}", signal.name);
        let (at, given) = self.wait(&step, signal.name.into(), Duration::ZERO).await;
        self.value(at, &step, given).await
    }

    /// Like [`signal`](Ctx::signal), but returns `None` after `time`.
    pub async fn signal_within<T: Data>(&mut self, signal: Signal<T>, time: Duration) -> Option<T> {
        self.signal_by_name(signal.name, time.max(Duration::from_millis(1))).await
    }

    /// Like `signal_within`, for a name that is known only at run time. A `time` of zero means no timeout.
    pub(crate) async fn signal_by_name<T: Data>(&mut self, signal: &str, time: Duration) -> Option<T> {
        let step = format!("signal {signal}");
        match self.wait(&step, signal.into(), time).await {
            (_, Given::Late) => None,
            (at, given) => Some(self.value(at, &step, given).await),
        }
    }

    /// Starts a child run, and does not wait for it. Children run concurrently.
    pub async fn spawn<A: Data, R: Data>(&mut self, workflow: Workflow<A, R>, args: A) -> Child<R> {
        let args = kept::encode(&args);
        let key = self.begin_run(workflow.name(), args).await;
        Child { key, types: PhantomData }
    }

    /// Starts a child run, and returns its key.
    pub(crate) async fn begin_run(&mut self, function: &str, args: Bytes) -> Text {
        self.release_dropped_tx().await;
        if let Some(left) = self.time_left()
            && self.record_value("time is over", left == 0).await
        {
            return self.time_out(None).await;
        }
        let Owner { born, run, first } = self.owner();
        let key = child(&run, born, first);
        let begin = Step::Begin(key.clone(), function.into(), args);
        self.step(&format!("{BEGIN}{function}"), begin).await;
        key
    }

    /// Waits for a child's result.
    ///
    /// If the child was cancelled, this run is cancelled at this step ([`Ctx::unless_cancelled`]). If this run is
    /// cancelled while it waits, the child is cancelled too, and is still awaited.
    pub async fn join<R: Data>(&mut self, run: Child<R>) -> R {
        let (at, given) = self.wait("join", run.key, Duration::ZERO).await;
        self.value(at, "join", given).await
    }

    /// Waits until one of the children has ended or one of the signals has arrived, and returns its index. If several
    /// are ready, the lowest index wins. The other children keep running. Use `join` or `signal` to get the value.
    ///
    /// An empty list fails the run.
    ///
    /// ```
    /// # use anabranch_workflows::{Ctx, Workflow};
    /// # const OFFER: Workflow<String, u64> = Workflow::new("offer");
    /// async fn soonest(mut ctx: Ctx, _: ()) -> u64 {
    ///     let (rail, road) = (ctx.spawn(OFFER, "rail".into()).await, ctx.spawn(OFFER, "road".into()).await);
    ///     let (first, other) = if ctx.first(&[&rail, &road]).await == 0 { (rail, road) } else { (road, rail) };
    ///     ctx.cancel(other).await;
    ///     ctx.join(first).await
    /// }
    /// # let _ = Workflow::<(), u64>::new("soonest").is(soonest);
    /// ```
    pub async fn first(&mut self, of: &[&dyn Awaited]) -> usize {
        if of.is_empty() {
            return self.fail("`first` of nothing would wait for ever".into()).await;
        }
        // The step's name includes the list, so that replay detects a changed list.
        let labels: Vec<&str> =
            of.iter().map(|one| one.mail().rsplit('/').next().unwrap_or_default()).collect();
        let step = format!("first of {}", labels.join(", "));
        let names = of.iter().map(|one| one.mail().into()).collect();
        let (at, given) = self.wait_for(&step, Text::default(), 0, names).await;
        self.value::<u64>(at, &step, given).await as usize
    }

    /// Cancels a child, and waits for its end. Returns the child's result if it has one anyway, because the
    /// cancellation came too late, or because the child compensated and returned a value.
    pub async fn cancel<R: Data>(&mut self, run: Child<R>) -> Option<R> {
        match self.wait(CANCEL, run.key, Duration::ZERO).await {
            (_, Given::Nothing) => None,
            (at, given) => Some(self.value(at, CANCEL, given).await),
        }
    }

    /// Runs a function as a child run, and waits for its result. A helper that takes `&mut Ctx` can be called directly
    /// instead.
    pub async fn call<A: Data, R: Data>(&mut self, workflow: Workflow<A, R>, args: A) -> R {
        let run = self.spawn(workflow, args).await;
        self.join(run).await
    }

    pub(crate) async fn wait(&mut self, step: &str, mail: Text, time: Duration) -> (u64, Given) {
        self.wait_for(step, mail, millis(time), Vec::new()).await
    }

    async fn wait_for(&mut self, step: &str, mail: Text, ms: u64, either: Vec<Text>) -> (u64, Given) {
        self.release_dropped_tx().await;
        if mail.is_empty() && either.is_empty() && ms == 0 {
            return (self.step_number(), Given::Late);
        }
        // This is recorded as a step, so that replay knows whether the wait's own limit or the outer timeout expired.
        let left = match self.time_left() {
            Some(left) => {
                self.record_value("time left", Some(left).filter(|left| ms == 0 || *left < ms)).await
            }
            None => None,
        };
        match self.step(step, Step::Wait(mail, left.map_or(ms, |left| left.max(1)), either)).await {
            (_, Given::Late) if left.is_some() => self.time_out(None).await,
            ended => ended,
        }
    }

    async fn touch<K: Data, V: Data>(&mut self, what: &str, table: Table<K, V>, key: K, op: Op) -> Option<V> {
        let (name, place) = (format!("{what} {}", table.name), table.place(&key));
        match self.touch_row(&name, place, op).await {
            (_, Given::Nothing) => None,
            (at, given) => Some(self.value(at, &name, given).await),
        }
    }

    /// Executes one operation on a row, as the step `name`.
    pub(crate) async fn touch_row(&mut self, name: &str, place: Place, op: Op) -> (u64, Given) {
        self.release_dropped_tx().await;
        let job = Job { owner: self.owner(), at: self.step_number(), op };
        self.step(name, Step::Touch(place, job.into())).await
    }

    /// The lock owner for a transaction that begins now, or for a single table step.
    pub(crate) fn owner(&self) -> Owner {
        let state = locked(&self.state);
        Owner { born: state.born, run: state.run.clone(), first: state.step_number() }
    }

    pub(crate) fn step_number(&self) -> u64 {
        locked(&self.state).step_number()
    }

    fn take_recorded(&self, name: &str) -> Option<(u64, Given)> {
        locked(&self.state).take_recorded(name)
    }

    /// Takes one step. Unless its result is already recorded, the function suspends until a node has executed the step.
    pub(crate) async fn step(&mut self, name: &str, step: Step) -> (u64, Given) {
        poll_fn(|cx| locked(&self.state).step(name, &step, cx.waker())).await
    }

    /// Fails this attempt. The function is retried later.
    pub(crate) async fn fail<T>(&self, why: String) -> T {
        locked(&self.state).fail(why);
        pending().await
    }

    /// Ends the run as cancelled.
    pub(crate) async fn end_as_cancelled<T>(&self) -> T {
        locked(&self.state).cancelled = true;
        pending().await
    }

    /// Releases the locks of a transaction that was dropped without `commit`, if there is one.
    pub(crate) async fn release_dropped_tx(&mut self) {
        let step = locked(&self.state).release_step();
        if let Some(release) = step {
            self.step(ABORT, release).await;
            locked(&self.state).dropped_tx = None;
        }
    }

    pub(crate) fn note_dropped_tx(&mut self, owner: Owner, places: Vec<Place>) {
        locked(&self.state).dropped_tx = Some((owner, places));
    }

    /// Decodes a step's result as the type that the current program expects. A mismatch fails the function.
    pub(crate) async fn value<T: Data>(&self, at: u64, name: &str, given: Given) -> T {
        let decoded = match &given {
            Given::Value(bytes) => failure::decode(bytes).map_err(|error| error.to_string()),
            Given::Late => Err("its time ran out, and the function has no limit there now".into()),
            other => Err(format!("{other:?}")),
        };
        match decoded {
            Ok(value) => value,
            Err(why) => self.fail(format!("what step {at}, `{name}`, gave: {why}")).await,
        }
    }
}
