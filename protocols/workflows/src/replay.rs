//! Running a function up to its next step.
//!
//! At a step that is not known yet the function waits, and a node hears what the step is. Its future is kept until the node says what the
//! step gave, so that a step costs the same however many there were. If the future is gone, after a crash, say, a new one is played
//! all steps so far, and comes to the same place.

use crate::ctx::{Ctx, Signal, TimedOut};
use crate::elsewhere::Remote;
use crate::rules::workflows;
use crate::signature::{Shape, Signature, Signatures};
use crate::step::{
    ABORT, Given, NO_LIMIT, Next, Owner, Place, RUN, Report, Step, Text, Told, Turn, Write, marked, shown,
};
use crate::workers::Elsewhere;
use anabranch::calls::{CallId, Function, equip, panicked};
use anabranch::core::data::StableHasher;
use anabranch::core::id::Req;
use anabranch::core::node::Protocol;
use anabranch::json::Json;
use anabranch::{Bytes, Data, kept};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::{pending, poll_fn};
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// How long a function may take from one step to the next, and what it does outside with it.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);
/// How many functions a node has run at a time.
const AT_ONCE: usize = 1024;
/// How many functions that wait for their next step are kept. The others are played their steps again.
pub(crate) const KEPT: usize = 10_000;

/// The name of a function with its types: what a run is begun by.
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
    /// Runs are kept under this name: it must not change while there are any.
    pub const fn new(name: &'static str) -> Workflow<A, R> {
        Workflow { name, types: PhantomData }
    }

    /// The name.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// The function that has this name.
    ///
    /// Of what is not `Send` (an `Rc`, a lock's guard), it must have let go when it awaits something.
    pub fn is<O>(self, function: impl Fn(Ctx, A) -> O + Send + Sync + 'static) -> Definition
    where
        O: Future<Output = R> + Send + 'static,
    {
        let begin = move |ctx, args: &Bytes| -> Result<Running, String> {
            let args = kept::decode(args).map_err(|why| format!("its arguments: {why}"))?;
            let result = function(ctx, args);
            Ok(Box::pin(async move { kept::encode(&result.await) }))
        };
        Definition::new(self.signature(None), Box::new(begin))
    }

    pub(crate) fn signature(self, remote: Option<Remote>) -> Arc<Signature> {
        Arc::new(Signature { name: self.name, arguments: Shape::of::<A>(), result: Shape::of::<R>(), remote })
    }
}

/// A function with its name.
pub struct Definition {
    signature: Arc<Signature>,
    /// The shapes of what it takes, gives and is told, for tools.
    pub(crate) shapes: Vec<(String, Shape)>,
    begin: Begin,
}

type Begin = Box<dyn Fn(Ctx, &Bytes) -> Result<Running, String> + Send + Sync>;

impl Definition {
    pub(crate) fn new(signature: Arc<Signature>, begin: Begin) -> Definition {
        let shapes = vec![
            (args_of(signature.name), signature.arguments.clone()),
            (result_of(signature.name), signature.result.clone()),
        ];
        Definition { signature, shapes, begin }
    }

    /// Says that the function waits for this signal, so that people can answer it with `anabranch workflows signal` and over HTTP.
    pub fn hears<T: Data>(mut self, signal: Signal<T>) -> Definition {
        self.shapes.push((answer_to(signal.name(), self.signature.name), Shape::of::<T>()));
        self
    }

    /// It waits for signals that only it knows.
    pub(crate) fn hears_anything(mut self) -> Definition {
        self.shapes.push((answer_to(ANY, self.signature.name), Shape::of::<Json>()));
        self
    }
}

/// In the place of a signal's name.
pub(crate) const ANY: &str = "any signal";

/// Under which name tools find the shape of a function's arguments ([`Functions::inside`](anabranch::core::node::Functions::inside)).
pub(crate) fn args_of(function: &str) -> String {
    format!("arguments of {function}")
}

/// The same for its result.
pub(crate) fn result_of(function: &str) -> String {
    format!("result of {function}")
}

/// The same for the answer to a signal that it waits for.
pub(crate) fn answer_to(signal: &str, function: &str) -> String {
    format!("answer to {signal} in {function}")
}

pub(crate) type Running = Pin<Box<dyn Future<Output = Bytes> + Send>>;

/// The arguments of the calls: a [`Turn`], but for what it may do.
type Advance = (Text, u64, u64, u64, Told);

/// The protocol with these functions: for `anabranch_cli::main!`, and for simulators, which run the functions themselves.
///
/// # Panics
/// If two functions have one name.
pub fn protocol(definitions: impl IntoIterator<Item = Definition>) -> &'static dyn Protocol {
    with_rules(workflows::protocol(), definitions)
}

/// The same with rules that were changed, to see that a test finds mistakes in them.
///
/// # Panics
/// If two functions have one name.
pub fn with_rules(
    rules: &'static dyn Protocol,
    definitions: impl IntoIterator<Item = Definition>,
) -> &'static dyn Protocol {
    let worker = Arc::new(Worker::new(definitions));
    let elsewhere = Arc::new(Elsewhere::default());
    let function = |name, may: bool| {
        let turn = move |(run, born, at, now, told): Advance| Turn { run, born, at, now, may, told };
        let (here, pure, elsewhere) = (worker.clone(), worker.clone(), elsewhere.clone());
        let function = Function::new(name, move |_, args: Advance| {
            let (here, elsewhere, turn) = (here.clone(), elsewhere.clone(), turn(args));
            async move {
                let is_here = match &turn.told {
                    Told::All(function, ..) => here.all.contains_key(&**function),
                    _ => !elsewhere.keeps(&turn),
                };
                let next =
                    if is_here { here.advance(turn).await } else { Box::pin(elsewhere.advance(turn)).await };
                // That a function fails says nothing of its node.
                Ok::<_, String>(next.unwrap_or_else(|why| Next::Fails(why, NO_LIMIT)))
            }
        });
        function.model(move |args| pure.model(turn(args))).within(PATIENCE).at_once(AT_ONCE)
    };
    let mut advance = function("advance", false).early();
    for (name, shape) in worker.all.values().flat_map(|definition| definition.shapes.clone()) {
        advance = advance.carries(name, shape.schema);
    }
    let outside = function("outside", true);
    let meet = Function::new("meet", move |_, (_, _, report): (u64, Req, Report)| {
        let elsewhere = elsewhere.clone();
        async move { Ok::<_, String>(elsewhere.meet(report).await) }
    });
    let nobody = |_: (u64, Req, Report)| Ok(Vec::<(u64, Turn)>::new());
    equip(rules, [advance, outside, meet.model(nobody).early().at_once(usize::MAX)])
}

/// Runs functions.
pub(crate) struct Worker {
    all: BTreeMap<&'static str, Definition>,
    signatures: Signatures,
    kept: Mutex<Kept>,
}

impl Worker {
    /// # Panics
    /// If two functions have one name.
    pub fn new(definitions: impl IntoIterator<Item = Definition>) -> Worker {
        let (mut all, mut signatures) = (BTreeMap::new(), BTreeMap::new());
        for definition in definitions {
            let name = definition.signature.name;
            signatures.insert(name, definition.signature.clone());
            assert!(all.insert(name, definition).is_none(), "there are two workflows `{name}`");
        }
        Worker { all, signatures: Arc::new(signatures), kept: Mutex::default() }
    }

    /// The names of its functions.
    pub fn functions(&self) -> Vec<Text> {
        self.all.keys().map(|&name| name.into()).collect()
    }

    /// What a function does next. Of two turns of one run the later one counts, by the order of these calls.
    pub fn advance(self: Arc<Worker>, turn: Turn) -> impl Future<Output = Result<Next, String>> {
        let key = (turn.run.clone(), turn.born);
        let (number, kept, gives_way) = self.kept().lend(&key);
        async move {
            drop(gives_way);
            let went = self.go_on(kept, turn).await;
            let (next, replay) =
                went.map_or_else(|why| (Err(why), None), |(next, replay)| (Ok(next), replay));
            let outdated = self.kept().give_back(&key, number, replay);
            drop(outdated);
            next
        }
    }

    /// What a simulator asks must not depend on what it has asked before: nothing is kept, and all is played again after each step.
    fn model(&self, turn: Turn) -> Result<Next, String> {
        let may = turn.may;
        let Some(mut replay) = self.resume(None, turn)? else { return Ok(Next::Forgotten) };
        match replay.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(next) => next,
            // A `read` that is not ready at once.
            Poll::Pending if !may => Ok(Next::Outside(locked(&replay.past).scope.sheltered)),
            Poll::Pending => {
                Err("the function waits for an external side effect, which deterministic simulation does not provide".into())
            }
        }
    }

    /// What the function does next, and the function, unless it is over.
    async fn go_on(&self, kept: Option<Replay>, turn: Turn) -> Result<(Next, Option<Replay>), String> {
        let Some(mut replay) = self.resume(kept, turn)? else { return Ok((Next::Forgotten, None)) };
        let mut polled = |cx: &mut Context<'_>| catch_unwind(AssertUnwindSafe(|| replay.poll(cx)));
        let next =
            poll_fn(|cx| polled(cx).unwrap_or_else(|panic| Poll::Ready(Err(panicked(&*panic))))).await?;
        let over = replay.over || matches!(next, Next::Fails(..));
        Ok((next, (!over).then_some(replay)))
    }

    /// The function, ready for its turn; `None` if it has to be told everything.
    fn resume(&self, kept: Option<Replay>, turn: Turn) -> Result<Option<Replay>, String> {
        let Turn { run, born, at, now, may, told } = turn;
        let (replay, last) = match told {
            // What a function that was kept has been told may never have come to the disk.
            Told::All(function, args, log) => {
                drop(kept);
                (Some(self.begin(run, born, &function, &args, log, at)?), None)
            }
            // Who goes back begins anew.
            Told::Last(_, Given::Back(_)) => (None, None),
            Told::Last(name, given) => {
                (kept.filter(|replay| replay.is_at(at.wrapping_sub(1))), Some((name, given)))
            }
            Told::Go => (kept.filter(|replay| replay.is_at(at)), None),
        };
        Ok(replay.inspect(|replay| replay.tell(may, at, now, last)))
    }

    /// Nobody's code runs while this is held: what is taken out is dropped after it.
    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin(
        &self,
        run: Text,
        born: u64,
        function: &str,
        args: &Bytes,
        log: Vec<(u64, Text, Given)>,
        at: u64,
    ) -> Result<Replay, String> {
        let definition =
            self.all.get(function).ok_or_else(|| format!("the program has no workflow `{function}`"))?;
        let (steps, functions) = (what_counts(log), self.signatures.clone());
        let past = Arc::new(Mutex::new(Past { run, born, functions, at, steps, ..Past::default() }));
        let running = (definition.begin)(Ctx::new(past.clone()), args)?;
        Ok(Replay { past, running, over: false })
    }
}

/// Functions that wait for what their last step gives, by run. If there are too many, the one that has waited for longest gives way.
///
/// Where nodes speculate, a call from a void state may still be at work when the next one for its run begins. What that function was told
/// never happened, so only the last call that began gives one back.
#[derive(Default)]
struct Kept {
    /// The number of the last call, and the function unless that call has it.
    functions: HashMap<(Text, u64), (u64, Option<Replay>)>,
    by_age: BTreeMap<u64, (Text, u64)>,
    count: u64,
}

impl Kept {
    /// A call begins: gives its number, the run's function, and one that is no longer kept.
    fn lend(&mut self, run: &(Text, u64)) -> (u64, Option<Replay>, Option<Replay>) {
        self.count += 1;
        self.by_age.insert(self.count, run.clone());
        if let Some((before, replay)) = self.functions.insert(run.clone(), (self.count, None)) {
            self.by_age.remove(&before);
            return (self.count, replay, None);
        }
        let oldest = (self.functions.len() > KEPT).then(|| self.by_age.pop_first()).flatten();
        (self.count, None, oldest.and_then(|(_, run)| self.functions.remove(&run)?.1))
    }

    /// The call with this number ends. Gives the function if it is not kept.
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

/// A function on its way.
struct Replay {
    past: Arc<Mutex<Past>>,
    running: Running,
    /// It has ended, and is not polled again.
    over: bool,
}

impl Replay {
    /// Whether this step is its next.
    fn is_at(&self, at: u64) -> bool {
        locked(&self.past).at == at
    }

    /// Its next step has this number, and the one before it gave this, unless it knows that already.
    fn tell(&self, may: bool, at: u64, now: u64, last: Option<(Text, Given)>) {
        let waker = {
            let mut past = locked(&self.past);
            past.steps.extend(last.map(|(name, given)| (at - 1, name, given)));
            (past.at, past.may, past.now) = (at, may, now);
            past.waker.take()
        };
        // Who waits may be one of several futures that the function has joined.
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Next, String>> {
        let mut result = self.running.as_mut().poll(cx).map(Some);
        self.over = result.is_ready();
        {
            let mut past = locked(&self.past);
            if let Some(next) = past.next.take() {
                return Poll::Ready(next);
            }
            if result.is_pending() && past.take_cancelled() {
                result = Poll::Ready(None);
            }
        }
        let Poll::Ready(result) = result else { return Poll::Pending };
        self.over = true;
        // Its transaction, if it was in one, is left as it is dropped.
        self.running = Box::pin(pending());
        Poll::Ready(locked(&self.past).end(result.is_none()).unwrap_or(Ok(Next::Done(result))))
    }
}

/// Without the steps of transactions that went back.
fn what_counts(log: Vec<(u64, Text, Given)>) -> VecDeque<(u64, Text, Given)> {
    let mut steps: VecDeque<(u64, Text, Given)> = VecDeque::new();
    for step in log {
        match step.2 {
            Given::Back(first) => steps.retain(|(at, ..)| *at < first),
            _ => steps.push_back(step),
        }
    }
    steps
}

/// What a function does whose step has its old name and another mark.
const ANOTHER: &str = "that with another row or run, or another kind of step of that name";

/// What holds for the steps within `uninterrupted` and `within`.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scope {
    /// They cannot be cancelled.
    pub sheltered: bool,
    /// When their time is over.
    pub limit: Option<u64>,
}

impl Scope {
    pub const UNINTERRUPTED: Scope = Scope { sheltered: true, limit: None };
}

/// What a function has behind it.
#[derive(Default)]
pub(crate) struct Past {
    /// The run's key.
    pub run: Text,
    /// When it began.
    pub born: u64,
    /// The functions that it can call by name.
    pub functions: Signatures,
    /// The time at its node when this turn began.
    pub now: u64,
    /// It may do one thing outside.
    may: bool,
    /// By name, how many steps outside it has behind it.
    done: BTreeMap<String, u64>,
    /// The number of the first step that is not known.
    at: u64,
    /// Steps that it has still to be played.
    steps: VecDeque<(u64, Text, Given)>,
    /// A transaction that was dropped, with its rows.
    pub left: Option<(Owner, Vec<Place>)>,
    /// Why the function goes no further now.
    next: Option<Result<Next, String>>,
    /// It goes no further since the run is cancelled, and has not heeded that yet.
    pub cancelled: bool,
    /// It goes no further since a time limit has ended, and has not heeded that yet.
    pub timed_out: Option<TimedOut>,
    pub scope: Scope,
    /// Of who waits for a step.
    waker: Option<Waker>,
}

/// Nothing panics while it holds this; and if something did, the function is run anew.
pub(crate) fn locked(past: &Mutex<Past>) -> MutexGuard<'_, Past> {
    past.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Past {
    /// The number of the function's next step.
    pub fn number(&self) -> u64 {
        self.steps.front().map_or(self.at, |(at, ..)| *at)
    }

    /// The next step with what it gave, if it is known. If it was another one, the function cannot go on.
    pub fn known(&mut self, name: &str) -> Option<(u64, Given)> {
        if self.cancelled {
            return None;
        }
        let (at, was, given) = self.steps.pop_front()?;
        if given == Given::Cancelled {
            // It stands in the place of any step, and the function did not get to that one.
            self.cancelled = true;
            return None;
        }
        // Earlier versions kept no marks.
        if was == name || was == shown(name) {
            return Some((at, given));
        }
        let (was, name) = (shown(&was), shown(name));
        let does = if was == name { ANOTHER.into() } else { format!("`{name}`") };
        self.fail(format!("step {at} was `{was}`, and the function now does {does}"));
        None
    }

    /// What the next step gave, or what it is if that is not known.
    pub fn step(&mut self, name: &str, step: &Step, waker: &Waker) -> Poll<(u64, Given)> {
        let name = step.named(name);
        if let Some(known) = self.known(&name) {
            return Poll::Ready(known);
        }
        if !self.is_stopped() {
            self.next = Some(Ok(Next::Step(name, step.clone(), self.scope.sheltered)));
        }
        self.waker = Some(waker.clone());
        Poll::Pending
    }

    /// What a step outside gave, or the id with which it is to be done now.
    pub fn outside(&mut self, name: &str, waker: &Waker) -> Poll<Result<(u64, Given), CallId>> {
        if let Some(known) = self.known(&marked(name, RUN)) {
            return Poll::Ready(Ok(known));
        }
        if !self.is_stopped() {
            if std::mem::take(&mut self.may) {
                return Poll::Ready(Err(self.id(name)));
            }
            self.next = Some(Ok(Next::Outside(self.scope.sheltered)));
        }
        self.waker = Some(waker.clone());
        Poll::Pending
    }

    /// What the next step of this name is known by outside. It does not go by the step's number: a step that fails may be tried again by
    /// a program that does something else before it.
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

    /// A step outside has its result.
    pub fn did(&mut self, name: &str) {
        *self.done.entry(name.into()).or_default() += 1;
    }

    /// Takes back the last [`did`](Past::did): the next step of this name gets the same id.
    pub fn did_not(&mut self, name: &str) {
        if let Some(count) = self.done.get_mut(name) {
            *count = count.saturating_sub(1);
        }
    }

    /// The function fails: the first reason counts.
    pub fn fail(&mut self, why: String) {
        self.next.get_or_insert(Err(why));
    }

    /// A step outside fails. A time limit ends that, so it must be tried again by then.
    pub fn fail_outside(&mut self, why: String) {
        self.next.get_or_insert(match self.scope.limit {
            Some(until) => Ok(Next::Fails(why, until)),
            None => Err(why),
        });
    }

    pub fn is_stopped(&self) -> bool {
        self.next.is_some() || self.cancelled
    }

    /// Whether the function was just cancelled. Who asks heeds it.
    pub fn take_cancelled(&mut self) -> bool {
        std::mem::take(&mut self.cancelled)
    }

    /// The step that frees the rows of a transaction that was dropped. They are `left` until it is done.
    pub fn leave(&self) -> Option<Step> {
        let (owner, places) = self.left.clone()?;
        Some(Step::Release(owner, places.into_iter().map(|place| (place, Write::Keep)).collect()))
    }

    /// The function has ended, perhaps since it was `cancelled`. Gives what there is still to do, or what is wrong with that.
    fn end(&mut self, cancelled: bool) -> Option<Result<Next, String>> {
        self.too_late();
        if let Some(step) = self.leave()
            && let name = step.named(ABORT)
            && self.known(&name).is_none()
        {
            return Some(self.next.take().unwrap_or_else(|| Ok(Next::Step(name, step, true))));
        }
        self.too_late();
        let (at, name, _) = self.steps.front()?;
        let place = if cancelled { ", where it is cancelled" } else { "" };
        Some(Err(format!("step {at} was `{}`, and the function now ends before it{place}", shown(name))))
    }

    /// Who has nothing left to do is not cancelled any more.
    fn too_late(&mut self) {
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
    fn steps_of_a_transaction_that_went_back_do_not_count() {
        let step = |at: u64, given| (at, Text::from(format!("step {at}")), given);
        let log = vec![
            step(0, Given::Nothing),
            step(1, Given::Nothing),
            step(2, Given::Died),
            step(3, Given::Nothing),
            step(4, Given::Back(1)),
            step(5, Given::Late),
        ];
        let numbers: Vec<u64> = what_counts(log).iter().map(|(at, ..)| *at).collect();
        assert_eq!(numbers, [0, 5]);
    }

    const FUNCTION: Workflow<(), i64> = Workflow::new("function");
    const TABLE: Table<u64, i64> = Table::new("table");
    const ANSWER: Signal<i64> = Signal::new("answer");

    /// Steps of all kinds; it is cancelled while it waits for an answer.
    async fn function(mut ctx: Ctx, _: ()) -> i64 {
        ctx.put(TABLE, 1u64, 1).await;
        let two = ctx.run("two", |_| ready(Ok::<i64, String>(2))).await;
        let mut tx = ctx.begin();
        let n = tx.get(TABLE, 1u64).await.unwrap_or(0);
        tx.put(TABLE, 2u64, n + two).await;
        tx.commit().await;
        ctx.sleep(Duration::from_secs(1)).await;
        let answer = ctx.unless_cancelled(async |ctx| {
            // It is dropped with its row, which the next step frees.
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

    /// It is cancelled at the same place, and hears of it later.
    async fn patient(mut ctx: Ctx, _: ()) -> i64 {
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

    /// What a function does, if it is kept between its steps or played from the beginning each time.
    fn steps(definition: Definition, kept: bool) -> Vec<Next> {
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
                Some((_, name, given)) if kept => advance(Told::Last(name.clone(), given.clone())),
                _ => advance(everything.clone()),
            };
            if next == Next::Forgotten {
                next = advance(everything);
            }
            all.push(next.clone());
            let Next::Step(name, step, sheltered) = next else { return all };
            // It is cancelled while it waits for the answer, and hears of it at the next step that can be.
            let waited = shown(&name) == "signal answer"
                || log.iter().any(|(_, name, _)| shown(name) == "signal answer");
            let heard = log.iter().any(|(.., given)| *given == Given::Cancelled);
            let given = match shown(&name) {
                _ if waited && !heard && !sheltered => Given::Cancelled,
                "sleep" => Given::Late,
                _ => step.at_once().unwrap_or_else(|| Given::Value(kept::encode(&5i64))),
            };
            log.push((at, name, given));
        }
    }

    #[track_caller]
    fn does(definition: impl Fn() -> Definition, expected: &str) -> Option<Next> {
        let all = steps(definition(), true);
        assert_eq!(all, steps(definition(), false));
        let name = |next: &Next| match next {
            Next::Step(name, ..) => shown(name).to_string(),
            other => format!("{other:?}"),
        };
        let names: Vec<String> = all[..all.len() - 1].iter().map(name).collect();
        assert_eq!(names.join(", "), expected);
        all.last().cloned()
    }

    #[test]
    fn a_function_that_was_kept_does_the_same() {
        let expected = "put table, two, lock table, lock table, commit, sleep, lock table, abort, signal answer, lock table, abort";
        let last = does(|| FUNCTION.is(function), expected);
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
            log.push((log.len() as u64, name, step.at_once().unwrap_or(Given::Value(kept::encode(&5i64)))));
        }
        let differs = |at, name| format!("step {at} was `{name}`, and the function now does {ANOTHER}");
        assert_eq!(next(1, 0, &log), Err(differs(2, "lock table")));
        assert_eq!(next(0, 1, &log), Err(differs(4, "join")));
        // Folders have such names.
        assert_eq!(log[2].1, "lock table\x1f=_GLF");
        log.iter_mut().for_each(|(_, name, _)| *name = shown(name).into());
        assert_eq!(next(0, 0, &log), Ok(Next::Done(Some(kept::encode(&5i64)))));
    }

    #[test]
    fn what_was_read_was_not_run() {
        let reads =
            FUNCTION.is(async |mut ctx: Ctx, _: ()| ctx.read("x", || ready(Ok::<_, String>(1))).await);
        let runs = FUNCTION.is(async |mut ctx: Ctx, _: ()| ctx.run("x", |_| ready(Ok::<_, String>(1))).await);
        let Next::Step(name, step, _) = steps(reads, true).remove(0) else { panic!("it reads") };
        let log = vec![(0, name, step.at_once().expect("what it found"))];
        let next = Worker::new([runs]).model(turn(
            false,
            1,
            Told::All(FUNCTION.name().into(), kept::encode(&()), log),
        ));
        assert!(next.is_err_and(|why| why.contains(ANOTHER)));
    }

    /// A node went back while a call was at work, and has told the function something else since.
    #[test]
    fn a_call_that_was_overtaken_keeps_nothing() {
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
        let mut void = call(1, found(1));
        assert!(void.as_mut().poll(cx).is_pending());
        let Poll::Ready(Ok(Next::Step(name, step, _))) = call(1, found(2)).as_mut().poll(cx) else {
            panic!("it looks")
        };
        SLOW.store(false, Relaxed);
        assert!(void.as_mut().poll(cx).is_ready());
        let last = call(2, Told::Last(name, step.at_once().expect("what it found"))).as_mut().poll(cx);
        assert_eq!(last, Poll::Ready(Ok(Next::Done(Some(kept::encode(&2i64))))));
    }

    #[test]
    fn cancelling_waits_for_what_it_must_not_interrupt() {
        let last = does(|| FUNCTION.is(patient), "signal answer, put table, put table, put table");
        assert_eq!(last, Some(Next::Done(Some(kept::encode(&0i64)))));
    }
}
