//! What a function does, step by step.

use crate::failure;
use crate::replay::{PATIENCE, Past, Scope, Workflow, locked};
use crate::step::{
    ABORT, BEGIN, CANCEL, Given, Job, NOTED, Op, Owner, Place, READ, RUN, Step, Text, child, marked,
};
use crate::tx::Tx;
use anabranch::calls::CallId;
use anabranch::core::data::StableHasher;
use anabranch::{Bytes, Data, kept};
use std::convert::Infallible;
use std::fmt::{self, Display};
use std::future::{pending, poll_fn};
use std::marker::PhantomData;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// What is done outside within a time limit fails after so long: before the node gives it up, which knows nothing of the limit.
const LONGEST: Duration = PATIENCE.saturating_sub(Duration::from_secs(1));

/// Whole milliseconds, and no more than a thousand years.
fn millis(time: Duration) -> u64 {
    time.as_micros().div_ceil(1000).min(1 << 45) as u64
}

/// The name of a table with its types. Who has it can change the table: keep it private to the module whose table it is.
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
    /// Rows are kept under this name.
    pub const fn new(name: &'static str) -> Table<K, V> {
        Table { name, types: PhantomData }
    }
    pub(crate) fn place(self, key: &K) -> Place {
        Place { table: self.name.into(), key: kept::encode(key) }
    }
}

/// The name of a question with the type of its answer, which a run waits for and somebody outside gives.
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
    /// Answers are kept under this name. It contains no `/`.
    pub const fn new(name: &'static str) -> Signal<T> {
        assert!(!name.is_empty(), "a signal has a name");
        let mut i = 0;
        while i < name.len() {
            assert!(name.as_bytes()[i] != b'/', "a signal's name contains a `/`, which keys of runs have");
            i += 1;
        }
        Signal { name, types: PhantomData }
    }

    /// The name.
    pub const fn name(self) -> &'static str {
        self.name
    }
}

/// A run that this one has begun.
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
    /// Its key, by which it is known outside as well.
    pub fn key(&self) -> &str {
        &self.key
    }
}

/// What a run can wait for beside other things ([`Ctx::first`]): a run that it has begun, or a signal.
pub trait Awaited: Sync {
    /// The name under which its end, or its answer, comes.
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

/// The run was cancelled, or the one that it waited for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cancelled;

impl Display for Cancelled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the run was cancelled")
    }
}
impl std::error::Error for Cancelled {}

/// A time limit has ended ([`Ctx::within`]).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimedOut {
    /// The id of the step outside that was given up, if it ended at one. That may have been done, or may yet be.
    pub unknown: Option<CallId>,
}

impl Display for TimedOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the time limit has ended")
    }
}
impl std::error::Error for TimedOut {}

/// Why a step did not happen.
pub(crate) enum Interrupt {
    Cancelled,
    TimedOut(TimedOut),
}

/// Runs steps until they are over or interrupted. For callers that keep track of their own [`Scope`].
pub(crate) async fn interruptible<F: Future>(past: &Mutex<Past>, steps: F) -> Result<F::Output, Interrupt> {
    let mut steps = pin!(steps);
    poll_fn(|cx| {
        if let Poll::Ready(value) = steps.as_mut().poll(cx) {
            return Poll::Ready(Ok(value));
        }
        let mut past = locked(past);
        if past.take_cancelled() {
            return Poll::Ready(Err(Interrupt::Cancelled));
        }
        past.timed_out
            .take()
            .map_or(Poll::Pending, |timed_out| Poll::Ready(Err(Interrupt::TimedOut(timed_out))))
    })
    .await
}

/// See [`Ctx::way`].
pub(crate) struct Way {
    past: Arc<Mutex<Past>>,
    name: &'static str,
}

impl Way {
    /// Comes back when it may go on. Other functions of the node have their turn meanwhile, and who cancels the run is heard.
    pub async fn give(&self) {
        let outside = |cx: &mut Context<'_>| match locked(&self.past).outside(self.name, cx.waker()) {
            Poll::Ready(Err(_)) => Poll::Ready(()),
            _ => Poll::Pending,
        };
        poll_fn(outside).await;
    }
}

/// What a function does everything through. Each method is a step: it happens once, and is not waited for again after a crash.
pub struct Ctx {
    past: Arc<Mutex<Past>>,
}

impl Ctx {
    pub(crate) fn new(past: Arc<Mutex<Past>>) -> Ctx {
        Ctx { past }
    }

    pub(crate) fn past(&self) -> Arc<Mutex<Past>> {
        self.past.clone()
    }

    pub(crate) fn scope(&self) -> Scope {
        locked(&self.past).scope
    }

    /// Sets the scope of the following steps, and gives the previous one.
    pub(crate) fn enter(&mut self, scope: Scope) -> Scope {
        std::mem::replace(&mut locked(&self.past).scope, scope)
    }

    /// For what is done outside in the step of this name, and has to wait there.
    pub(crate) fn way(&self, name: &'static str) -> Way {
        Way { past: self.past.clone(), name }
    }

    /// The run's key.
    pub fn key(&self) -> String {
        locked(&self.past).run.to_string()
    }

    /// Does something outside, and keeps the one result that it gives. After an error, and after a crash that comes before the
    /// result is kept, it is done again, after pauses that grow: hand the id to whoever must recognise that. An error that is
    /// final is a result: `Ok(Err(..))`.
    pub async fn run<T: Data, E: Display, O>(&mut self, name: &str, outside: impl FnOnce(CallId) -> O) -> T
    where
        O: Future<Output = Result<T, E>>,
    {
        self.leave().await;
        let (at, given) = match poll_fn(|cx| locked(&self.past).outside(name, cx.waker())).await {
            Ok(known) => known,
            Err(id) => self.keep(name, RUN, || outside(id)).await,
        };
        let unknown = (given == Given::Late).then(|| locked(&self.past).id(name));
        locked(&self.past).did(name);
        self.result(at, name, given, unknown).await
    }

    /// Finds out something outside, and changes nothing there. It is like [`run`](Ctx::run), and faster: it need not wait until the steps before it are
    /// on the disk.
    pub async fn read<T: Data, E: Display, O>(&mut self, name: &str, outside: impl FnOnce() -> O) -> T
    where
        O: Future<Output = Result<T, E>>,
    {
        self.leave().await;
        let (at, given) = match self.known(&marked(name, READ)) {
            Some(known) => known,
            None if locked(&self.past).is_stopped() => pending().await,
            None => self.keep(name, READ, outside).await,
        };
        self.result(at, name, given, None).await
    }

    /// What comes of this within the time limit is what the step gave.
    async fn keep<T: Data, E: Display, O>(
        &mut self,
        name: &str,
        kind: [char; 1],
        outside: impl FnOnce() -> O,
    ) -> (u64, Given)
    where
        O: Future<Output = Result<T, E>>,
    {
        // Neither value nor error is held while the function waits: they need not be `Send`.
        let done = async || match outside().await {
            Ok(value) => Ok(Step::Ran(kept::encode(&value))),
            Err(error) => Err(format!("`{name}`: {error}")),
        };
        let step = match self.time_left() {
            None => done().await,
            Some(0) => Ok(Step::Late),
            // A simulated world has no runtime, and nothing that takes time.
            Some(_) if Handle::try_current().is_err() => done().await,
            Some(ms) => match timeout(Duration::from_millis(ms).min(LONGEST), done()).await {
                Ok(done) => done,
                Err(_) if ms <= millis(LONGEST) => Ok(Step::Late),
                Err(_) => Err(format!("`{name}`: no response within {LONGEST:?}")),
            },
        };
        match step {
            Ok(step) => self.step(&marked(name, kind), step).await,
            Err(why) => {
                locked(&self.past).fail_outside(why);
                pending().await
            }
        }
    }

    /// Milliseconds until the time limit ends, if there is one.
    fn time_left(&self) -> Option<u64> {
        let past = locked(&self.past);
        Some(past.scope.limit?.saturating_sub(past.now))
    }

    /// What a step gave, unless the time limit ended there.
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
        locked(&self.past).timed_out = Some(TimedOut { unknown });
        pending().await
    }

    /// Steps with a time limit, which goes on whether anything runs meanwhile or not. It ends a wait (`sleep`, `signal`, `join`, `call`), and what
    /// is done outside or fails there; the steps behind that one do not happen. Steps on tables are waited for, as is what is `uninterrupted`.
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
    /// [`TimedOut`]. A run that was waited for goes on: see [`cancel`](Ctx::cancel).
    pub async fn within<T>(
        &mut self,
        time: Duration,
        steps: impl AsyncFnOnce(&mut Ctx) -> T,
    ) -> Result<T, TimedOut> {
        let until = self.deadline(time).await;
        let outer = locked(&self.past).scope;
        // Of two limits the earlier one ends first.
        let is_first = outer.limit.is_none_or(|limit| until < limit);
        let scope = Scope { limit: if is_first { Some(until) } else { outer.limit }, ..outer };
        self.scoped(scope, steps, |past| past.timed_out.take_if(|_| is_first)).await
    }

    /// When a time limit ends that begins at this step.
    pub(crate) async fn deadline(&mut self, time: Duration) -> u64 {
        let now = locked(&self.past).now;
        self.noted("time limit", now + millis(time)).await
    }

    /// Runs steps until they are over, or `ends` finds a reason to drop them.
    async fn scoped<T, E>(
        &mut self,
        scope: Scope,
        steps: impl AsyncFnOnce(&mut Ctx) -> T,
        ends: impl Fn(&mut Past) -> Option<E>,
    ) -> Result<T, E> {
        let past = self.past.clone();
        let outer = std::mem::replace(&mut locked(&past).scope, scope);
        let mut steps = pin!(steps(self));
        let ended = poll_fn(|cx| match steps.as_mut().poll(cx) {
            Poll::Ready(value) => Poll::Ready(Ok(value)),
            Poll::Pending => ends(&mut locked(&past)).map_or(Poll::Pending, |why| Poll::Ready(Err(why))),
        });
        let ended = ended.await;
        locked(&past).scope = outer;
        ended
    }

    /// A value that follows from the time, as it was when the function came here first.
    async fn noted<T: Data>(&mut self, name: &str, value: T) -> T {
        let value = kept::encode(&value);
        self.leave().await;
        let (at, given) = self.step(&marked(name, NOTED), Step::Ran(value)).await;
        self.value(at, name, given).await
    }

    /// Does something that can be cancelled ([`Workflows::cancel`](crate::Workflows::cancel)): its next step does not happen then, and
    /// what is behind `unless_cancelled` undoes what there is to undo. A run that is cancelled elsewhere ends there.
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
    /// [`Cancelled`], once in a run's life, but for runs that it waits for: each that was cancelled says so to who waits.
    pub async fn unless_cancelled<T>(
        &mut self,
        steps: impl AsyncFnOnce(&mut Ctx) -> T,
    ) -> Result<T, Cancelled> {
        let scope = locked(&self.past).scope;
        self.scoped(scope, steps, |past| past.take_cancelled().then_some(Cancelled)).await
    }

    /// Steps that neither cancelling nor a time limit around them interrupts: these wait until they are over. For steps that undo something, and those
    /// after which something is to be undone.
    pub async fn uninterrupted<T>(&mut self, steps: impl AsyncFnOnce(&mut Ctx) -> T) -> T {
        let Ok(value) = self.scoped(Scope::UNINTERRUPTED, steps, |_| None::<Infallible>).await;
        value
    }

    /// The time at the run's node, as it was when the function came here first.
    pub async fn now(&mut self) -> SystemTime {
        let now = Duration::from_millis(locked(&self.past).now);
        UNIX_EPOCH + self.noted("now", now).await
    }

    /// A random number, drawn once. Not for secrets: it follows from the run's key, its beginning and the step, so that a simulated world
    /// draws the same when it is run again.
    pub async fn random(&mut self) -> u64 {
        let mut hasher = StableHasher::new(0);
        self.owner().stable_hash(&mut hasher);
        self.noted("random", hasher.finish()).await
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

    /// Writes a row if it is as expected (`None`: if there is none). Says whether it was.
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

    /// Adds to a number, which is 0 if there is none, and gives the sum.
    pub async fn add<K: Data>(&mut self, table: Table<K, i64>, key: impl Into<K>, n: i64) -> i64 {
        self.touch("add", table, key.into(), Op::Add(n)).await.unwrap_or_default()
    }

    /// Begins a transaction. Until it has ended there is nothing else to do: what happens outside could not be taken back.
    pub fn begin(&mut self) -> Tx<'_> {
        Tx::new(self)
    }

    /// Waits for so long, whether anything runs meanwhile or not.
    pub async fn sleep(&mut self, time: Duration) {
        self.wait("sleep", Text::default(), time).await;
    }

    /// Waits until somebody outside answers ([`Workflows::signal`](crate::Workflows::signal)). A run has one answer to each signal: the
    /// first that comes, also if it came before.
    pub async fn signal<T: Data>(&mut self, signal: Signal<T>) -> T {
        let step = format!("signal {}", signal.name);
        let (at, given) = self.wait(&step, signal.name.into(), Duration::ZERO).await;
        self.value(at, &step, given).await
    }

    /// The same for so long at most.
    pub async fn signal_within<T: Data>(&mut self, signal: Signal<T>, time: Duration) -> Option<T> {
        self.answer(signal.name, time.max(Duration::from_millis(1))).await
    }

    /// The same for a name that is known only now, and without an end if the time is none.
    pub(crate) async fn answer<T: Data>(&mut self, signal: &str, time: Duration) -> Option<T> {
        let step = format!("signal {signal}");
        match self.wait(&step, signal.into(), time).await {
            (_, Given::Late) => None,
            (at, given) => Some(self.value(at, &step, given).await),
        }
    }

    /// Begins a run of a function and goes on. Several of them run at the same time.
    pub async fn spawn<A: Data, R: Data>(&mut self, workflow: Workflow<A, R>, args: A) -> Child<R> {
        let args = kept::encode(&args);
        let key = self.begin_run(workflow.name(), args).await;
        Child { key, types: PhantomData }
    }

    /// Begins a child run, and gives its key.
    pub(crate) async fn begin_run(&mut self, function: &str, args: Bytes) -> Text {
        self.leave().await;
        if let Some(left) = self.time_left()
            && self.noted("time is over", left == 0).await
        {
            return self.time_out(None).await;
        }
        let Owner { born, run, first } = self.owner();
        let key = child(&run, born, first);
        let begin = Step::Begin(key.clone(), function.into(), args);
        self.step(&format!("{BEGIN}{function}"), begin).await;
        key
    }

    /// Waits for its result. If it was cancelled, it is here as if this run were ([`Ctx::unless_cancelled`]). If this run is cancelled
    /// meanwhile, so is that one, and its end is waited for.
    pub async fn join<R: Data>(&mut self, run: Child<R>) -> R {
        let (at, given) = self.wait("join", run.key, Duration::ZERO).await;
        self.value(at, "join", given).await
    }

    /// Waits until one of these runs is over, or one of these signals has its answer, and says which. Of several that are there it is the foremost. The others
    /// go on; `join` and `signal` give the values.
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
        // Who changes the list changes the step.
        let shown: Vec<&str> =
            of.iter().map(|one| one.mail().rsplit('/').next().unwrap_or_default()).collect();
        let step = format!("first of {}", shown.join(", "));
        let names = of.iter().map(|one| one.mail().into()).collect();
        let (at, given) = self.wait_for(&step, Text::default(), 0, names).await;
        self.value::<u64>(at, &step, given).await as usize
    }

    /// Cancels a run that this one has begun, and waits for its end. Gives its result if it has one all the same: it was too late, or its function has
    /// undone things and returned something.
    pub async fn cancel<R: Data>(&mut self, run: Child<R>) -> Option<R> {
        match self.wait(CANCEL, run.key, Duration::ZERO).await {
            (_, Given::Nothing) => None,
            (at, given) => Some(self.value(at, CANCEL, given).await),
        }
    }

    /// Runs a function as a run of its own and waits for its result. (Plain functions that take a `&mut Ctx` need none of this.)
    pub async fn call<A: Data, R: Data>(&mut self, workflow: Workflow<A, R>, args: A) -> R {
        let run = self.spawn(workflow, args).await;
        self.join(run).await
    }

    pub(crate) async fn wait(&mut self, step: &str, mail: Text, time: Duration) -> (u64, Given) {
        self.wait_for(step, mail, millis(time), Vec::new()).await
    }

    async fn wait_for(&mut self, step: &str, mail: Text, ms: u64, either: Vec<Text>) -> (u64, Given) {
        self.leave().await;
        if mail.is_empty() && either.is_empty() && ms == 0 {
            return (self.number(), Given::Late);
        }
        // It is a step, so that a function which is played again knows which of the two times ran out.
        let left = match self.time_left() {
            Some(left) => self.noted("time left", Some(left).filter(|left| ms == 0 || *left < ms)).await,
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

    /// One operation on a row, as the step of this name.
    pub(crate) async fn touch_row(&mut self, name: &str, place: Place, op: Op) -> (u64, Given) {
        self.leave().await;
        let job = Job { owner: self.owner(), at: self.number(), op };
        self.step(name, Step::Touch(place, job.into())).await
    }

    /// A transaction that begins now, or a step that is one by itself.
    pub(crate) fn owner(&self) -> Owner {
        let past = locked(&self.past);
        Owner { born: past.born, run: past.run.clone(), first: past.number() }
    }

    pub(crate) fn number(&self) -> u64 {
        locked(&self.past).number()
    }

    fn known(&self, name: &str) -> Option<(u64, Given)> {
        locked(&self.past).known(name)
    }

    /// One step. Where it is not known yet, the function waits here until a node has carried it out.
    pub(crate) async fn step(&mut self, name: &str, step: Step) -> (u64, Given) {
        poll_fn(|cx| locked(&self.past).step(name, &step, cx.waker())).await
    }

    /// The function ends here for now, and is tried again.
    pub(crate) async fn fail<T>(&self, why: String) -> T {
        locked(&self.past).fail(why);
        pending().await
    }

    /// The run ends as one that was cancelled.
    pub(crate) async fn give_up<T>(&self) -> T {
        locked(&self.past).cancelled = true;
        pending().await
    }

    /// A transaction was dropped without `commit`: its rows are freed.
    pub(crate) async fn leave(&mut self) {
        let left = locked(&self.past).leave();
        if let Some(release) = left {
            self.step(ABORT, release).await;
            locked(&self.past).left = None;
        }
    }

    pub(crate) fn left(&mut self, owner: Owner, places: Vec<Place>) {
        locked(&self.past).left = Some((owner, places));
    }

    /// What a step gave, as the function's program understands it now.
    pub(crate) async fn value<T: Data>(&self, at: u64, name: &str, given: Given) -> T {
        let decoded = match &given {
            Given::Value(bytes) => failure::decode(bytes),
            Given::Late => Err("its time ran out, and the function has no limit there now".into()),
            other => Err(format!("{other:?}")),
        };
        match decoded {
            Ok(value) => value,
            Err(why) => self.fail(format!("what step {at}, `{name}`, gave: {why}")).await,
        }
    }
}
