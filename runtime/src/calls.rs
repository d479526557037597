//! Functions outside that nodes call: what a `call` of the language runs.
//!
//! ```
//! use anabranch::calls::{Function, equip};
//! use anabranch::core::id::Req;
//! use anabranch::core::node::Protocol;
//! use std::time::Duration;
//!
//! anabranch::protocol! {
//!     protocol weather;
//!     role desk;
//!     request ask(place: String) -> (heat: Option<i64>) at desk;
//!     call measure(question: Req => place: String) -> (heat: i64) at desk;
//!     at desk {
//!         measure(req, place) <~ ask(req, place);
//!         reply ask(req, Some(heat)) <~ measure.done(req, heat);
//!         reply ask(req, None) <~ measure.failed(req, _);
//!     }
//! }
//!
//! /// The protocol with the function that its nodes call: what `anabranch_cli::main!` and `LocalCluster` take.
//! fn protocol() -> &'static dyn Protocol {
//!     let measure = Function::new("measure", |_id, (_question, place): (Req, String)| async move {
//!         if place == "hall" { Ok(21_i64) } else { Err(format!("there is no thermometer in {place}")) }
//!     });
//!     equip(weather::protocol(), [measure.within(Duration::from_secs(10))])
//! }
//!
//! # fn main() {
//! assert_eq!(protocol().name(), "weather");
//! # }
//! ```
//!
//! A node's calls run on a thread of their own, so that a function which takes its time, or panics, holds up no tick. The node
//! does not wait for them when it ends, and a crash forgets them: whoever must have something done keeps it in a durable
//! table and calls again. Then the [`CallId`] is the same.

use crate::linger::Linger;
use crate::metrics::CallStats;
use anabranch_core::data::{Data, Schema};
use anabranch_core::node::{Batch, CallBounds, CallInfo, Called, Equipped, Functions, Protocol, Seat};
use anabranch_core::wire::WireError;
use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, Semaphore};

/// What a call may take, unless its function says otherwise.
const BOUNDS: CallBounds = CallBounds { within: Duration::from_secs(30), at_once: 64, early: false };

/// Equal for calls of one name and key in deployments of one `name`, whichever node makes them and however often, and different for all
/// others: what services call an idempotency key. Printed, it is 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub u128);

impl fmt::Display for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// A function for the calls of one name.
pub struct Function {
    name: String,
    takes: Schema,
    gives: Schema,
    run: Box<dyn Fn(CallId, &[u8]) -> Called + Send + Sync>,
    model: Option<Model>,
    bounds: CallBounds,
    inside: Vec<(String, Schema)>,
}

struct Model {
    takes: Schema,
    gives: Schema,
    run: Box<dyn Fn(&[u8]) -> Result<Vec<u8>, String> + Send + Sync>,
}

impl Function {
    /// An async function. It takes the call's columns and gives those of the result: one column is itself, several are a tuple
    /// (of eight at most), none is `()`. An error, a panic and too long a time reach the node as `name.failed(key, why)`.
    pub fn new<A: Data, R: Data, E: fmt::Display + 'static, O>(
        name: &str,
        function: impl Fn(CallId, A) -> O + Send + Sync + 'static,
    ) -> Function
    where
        O: Future<Output = Result<R, E>> + Send + 'static,
    {
        let run = move |id, args: &[u8]| -> Called {
            match decoded(args) {
                Ok(args) => {
                    let result = function(id, args);
                    Box::pin(async move { result.await.map(|r| given(&r)).map_err(|e| e.to_string()) })
                }
                Err(error) => Box::pin(std::future::ready(Err(error.to_string()))),
            }
        };
        Function {
            name: name.to_string(),
            takes: A::schema(),
            gives: R::schema(),
            run: Box::new(run),
            model: None,
            bounds: BOUNDS,
            inside: Vec::new(),
        }
    }

    /// For simulators and transcripts, which call nobody: a pure function that stands for this one. Without it, `verify` tries
    /// any result of the type.
    pub fn model<A: Data, R: Data>(
        mut self,
        model: impl Fn(A) -> Result<R, String> + Send + Sync + 'static,
    ) -> Function {
        let run = move |args: &[u8]| {
            let args = decoded(args).map_err(|error| error.to_string())?;
            model(args).map(|result| given(&result))
        };
        self.model = Some(Model { takes: A::schema(), gives: R::schema(), run: Box::new(run) });
        self
    }

    /// Says what values of this name look like that the calls carry as `Bytes`, so that tools can read and write them.
    pub fn carries(mut self, name: String, schema: Schema) -> Function {
        self.inside.push((name, schema));
        self
    }

    /// After so long a call is given up, and has failed. 30 seconds, unless this is said.
    pub fn within(mut self, time: Duration) -> Function {
        self.bounds.within = time;
        self
    }

    /// So many of these calls a node makes at a time; the others wait their turn. 64, unless this is said.
    pub fn at_once(mut self, calls: usize) -> Function {
        self.bounds.at_once = calls.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Says that it does nothing outside the node's process. Then it need not wait until what its arguments rest on is on the disk: if a crash
    /// loses that, it ends this call, too. Under speculative durability its arguments may be of a state that turns out void: then its answer is
    /// dropped, and it must have kept nothing.
    pub fn early(mut self) -> Function {
        self.bounds.early = true;
        self
    }
}

/// A protocol with the functions that its nodes call. It lives as long as the program.
pub fn equip(
    protocol: &'static dyn Protocol,
    functions: impl IntoIterator<Item = Function>,
) -> &'static dyn Protocol {
    let functions = Box::new(Registry(functions.into_iter().collect()));
    Box::leak(Box::new(Equipped { protocol, functions }))
}

/// Gives a scaled protocol the functions of its original, which is the protocol of that name in a list.
pub fn equip_like(
    scaled: &'static dyn Protocol,
    original: &str,
    protocols: &[&'static dyn Protocol],
) -> &'static dyn Protocol {
    match protocols.iter().copied().filter(|p| p.name() == original).find_map(|p| p.functions()) {
        Some(functions) => {
            Box::leak(Box::new(Equipped { protocol: scaled, functions: Box::new(Borrowed(functions)) }))
        }
        None => scaled,
    }
}

/// What prevents a protocol's calls from being carried out.
pub(crate) fn check(protocol: &dyn Protocol) -> Vec<String> {
    let calls = protocol.calls();
    match protocol.functions() {
        Some(functions) => functions.check(&calls),
        None => Registry(Vec::new()).check(&calls),
    }
}

/// The functions of another protocol.
struct Borrowed(&'static dyn Functions);

impl Functions for Borrowed {
    fn check(&self, calls: &[CallInfo]) -> Vec<String> {
        self.0.check(calls)
    }
    fn call(&self, name: &str, id: u128, args: &[u8]) -> Called {
        self.0.call(name, id, args)
    }
    fn bounds(&self, name: &str) -> CallBounds {
        self.0.bounds(name)
    }
    fn model(&self, name: &str, args: &[u8]) -> Option<Result<Vec<u8>, String>> {
        self.0.model(name, args)
    }
    fn inside(&self, name: &str) -> Option<Schema> {
        self.0.inside(name)
    }
}

struct Registry(Vec<Function>);

impl Registry {
    fn find(&self, name: &str) -> Option<&Function> {
        self.0.iter().find(|function| function.name == name)
    }
}

impl Functions for Registry {
    fn check(&self, calls: &[CallInfo]) -> Vec<String> {
        let mut problems = Vec::new();
        for call in calls {
            let (name, takes, gives) = (call.name, shape(&call.args), shape(&call.reply));
            let Some(function) = self.find(name) else {
                problems.push(format!(
                    "nodes call `{name}`, and the program has no function for it\n  help: \
                     `calls::equip(protocol, [Function::new(\"{name}\", ..)])`, where it takes `{takes}` and gives `{gives}`"
                ));
                continue;
            };
            let model = function.model.iter().map(|model| ("the model of", &model.takes, &model.gives));
            for (what, a, b) in [("the function", &function.takes, &function.gives)].into_iter().chain(model)
            {
                if *a != takes {
                    problems.push(format!("{what} `{name}` takes `{a}`, and nodes call it with `{takes}`"));
                }
                if *b != gives {
                    problems.push(format!("{what} `{name}` gives `{b}`, and nodes expect `{gives}`"));
                }
            }
        }
        for (i, Function { name, .. }) in self.0.iter().enumerate() {
            if !calls.iter().any(|call| call.name == name) {
                problems.push(format!("there is a function `{name}`, and the protocol has no such call"));
            }
            if self.0[..i].iter().any(|other| other.name == *name) {
                problems.push(format!("there are two functions `{name}`"));
            }
        }
        problems
    }

    fn call(&self, name: &str, id: u128, args: &[u8]) -> Called {
        match self.find(name) {
            Some(function) => (function.run)(CallId(id), args),
            None => Box::pin(std::future::ready(Err(format!("the program has no function `{name}`")))),
        }
    }

    fn bounds(&self, name: &str) -> CallBounds {
        self.find(name).map_or(BOUNDS, |function| function.bounds)
    }

    fn inside(&self, name: &str) -> Option<Schema> {
        let mut all = self.0.iter().flat_map(|function| &function.inside);
        all.find(|(known, _)| known == name).map(|(_, schema)| schema.clone())
    }

    fn model(&self, name: &str, args: &[u8]) -> Option<Result<Vec<u8>, String>> {
        let model = self.find(name)?.model.as_ref()?;
        Some((model.run)(args))
    }
}

/// Columns as one value.
fn shape(columns: &[(&'static str, Schema)]) -> Schema {
    match columns {
        [] => Schema::Unit,
        [(_, one)] => one.clone(),
        several => Schema::Tuple(several.iter().map(|(_, schema)| schema.clone()).collect()),
    }
}

/// No columns have no bytes, unlike `()`.
fn decoded<A: Data>(columns: &[u8]) -> Result<A, WireError> {
    if columns.is_empty() { A::decode_all(&encoded(&())) } else { A::decode_all(columns) }
}

/// The columns of a result: the other way round.
fn given<R: Data>(result: &R) -> Vec<u8> {
    if TypeId::of::<R>() == TypeId::of::<()>() { Vec::new() } else { encoded(result) }
}

fn encoded(value: &impl Data) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    value.encode(&mut out);
    out
}

/// Calls of one name that have failed since one of them did as it should.
struct Failing {
    since: Instant,
    last: Instant,
    why: String,
}

/// What has not been called for so long is forgotten when another call does as it should: it may well do so, too.
const FORGOTTEN: Duration = Duration::from_secs(15);

/// How often a node looks whether the thread of its calls takes any, and after how many looks in vain it says so.
const WATCH: Duration = Duration::from_secs(1);
const BLOCKED: u32 = 3;

/// The calls of a running node. Dropping this gives them up.
pub(crate) struct Calling {
    made: UnboundedSender<Batch>,
    shared: Arc<Shared>,
    /// Calls have begun since it was last asked.
    begun: bool,
    /// When it next looks whether the thread takes calls, and how often in a row it has not.
    watch_at: Duration,
    missed: u32,
}

/// What a node has in common with the tasks of its calls.
struct Shared {
    protocol: Arc<dyn Protocol>,
    deployment: u64,
    calls: Vec<CallInfo>,
    /// By tag: what bounds the calls, and room for so many.
    room: BTreeMap<u16, (CallBounds, Semaphore)>,
    /// Some functions stay within the process: they and the node take turns within microseconds.
    lingers: bool,
    /// The thread has taken calls since the node last looked.
    takes: AtomicBool,
    answers: Mutex<Vec<(u64, Vec<u8>)>>,
    answered: Notify,
    /// What fails, by name.
    fails: Mutex<BTreeMap<&'static str, Failing>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Calling {
    /// `None` if the node calls nobody. `wake` ends the node's wait when there are answers.
    pub fn start(
        protocol: &Arc<dyn Protocol>,
        seat: Seat,
        deployment: u64,
        node: &str,
        wake: impl Fn() + Send + 'static,
    ) -> io::Result<Option<Calling>> {
        let calls = protocol.calls();
        if !calls.iter().any(|call| call.role == seat.role) {
            return Ok(None);
        }
        let room = |call: &CallInfo| {
            let bounds = protocol.functions().map_or(BOUNDS, |functions| functions.bounds(call.name));
            (call.tag, (bounds, Semaphore::new(bounds.at_once)))
        };
        let room: BTreeMap<_, _> = calls.iter().map(room).collect();
        let shared = Arc::new(Shared {
            protocol: protocol.clone(),
            deployment,
            lingers: room.values().any(|(bounds, _)| bounds.early),
            room,
            calls,
            takes: AtomicBool::new(true),
            answers: Mutex::default(),
            answered: Notify::new(),
            fails: Mutex::default(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (made, batches) = unbounded_channel();
        let theirs = shared.clone();
        std::thread::Builder::new().name(format!("{node}.calls")).spawn(move || {
            runtime.block_on(carry_out(theirs, batches, wake));
            // Whoever blocks a thread keeps it, and nobody waits.
            runtime.shutdown_background();
        })?;
        Ok(Some(Calling { made, shared, begun: false, watch_at: WATCH, missed: 0 }))
    }

    /// Begins calls.
    pub fn make(&mut self, calls: &Batch) {
        self.begun = true;
        // The thread ends after this is dropped.
        let _ = self.made.send(calls.clone());
    }

    /// Looks whether the thread goes on, if that is due. Time limits are kept by that thread, so they do not end what blocks it.
    pub fn watch(&mut self, now: Duration, node: &str) {
        if now < self.watch_at {
            return;
        }
        self.watch_at = now + WATCH;
        self.missed = if self.shared.takes.swap(false, Relaxed) { 0 } else { self.missed.saturating_add(1) };
        match self.missed {
            0 => _ = self.made.send(Batch::default()),
            BLOCKED => self.warning().iter().for_each(|why| tracing::warn!(%node, "{why}")),
            _ => {}
        }
    }

    /// What there is to say if it does not.
    pub fn warning(&self) -> Option<String> {
        let why = "a function blocks the thread that all calls of this node share, so all calls stall: it \
             should use `spawn_blocking`";
        (self.missed >= BLOCKED).then(|| why.into())
    }

    /// Whether the node should [linger](Linger) before it sleeps.
    pub fn lingers(&self) -> bool {
        self.shared.lingers
    }

    /// Whether calls have begun since this was last asked.
    pub fn has_begun(&mut self) -> bool {
        std::mem::take(&mut self.begun)
    }

    /// The answers that have come since, as messages to the node, with the numbers of the calls in the order in which they began.
    pub fn answers(&self) -> Vec<(u64, Vec<u8>)> {
        std::mem::take(&mut locked(&self.shared.answers))
    }

    /// Calls that keep failing.
    pub fn failing(&self) -> Vec<CallStats> {
        let told = |(name, failing): (&&str, &Failing)| CallStats {
            call: name.to_string(),
            failing_ms: (failing.last - failing.since).as_millis() as u64,
            why: failing.why.clone(),
        };
        locked(&self.shared.fails).iter().map(told).collect()
    }
}

/// Carries out a node's calls until it ends.
async fn carry_out(
    shared: Arc<Shared>,
    mut batches: UnboundedReceiver<Batch>,
    wake: impl Fn() + Send + 'static,
) {
    let (mut number, mut found, mut linger) = (0, None, Linger::default());
    loop {
        let batch = match found.take() {
            Some(batch) => batch,
            None => tokio::select! {
                biased;
                () = shared.answered.notified() => {
                    // Behind the calls that can go on now: those wake the node once, together.
                    tokio::task::yield_now().await;
                    wake();
                    continue;
                }
                batch = batches.recv() => match batch {
                    Some(batch) => batch,
                    None => return,
                },
            },
        };
        if batches.is_closed() {
            return;
        }
        shared.takes.store(true, Relaxed);
        let (mut start, mut answered) = (0, false);
        for end in batch.ends {
            let call = shared.clone().answer(number, batch.bytes[start..end as usize].to_vec());
            (number, start) = (number + 1, end as usize);
            // Most are over at once, and need no task.
            let mut call = Box::pin(call);
            match catch_unwind(AssertUnwindSafe(|| {
                call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            })) {
                Ok(Poll::Pending) => {
                    let shared = shared.clone();
                    tokio::spawn(async move {
                        let _tells = Tells(&shared.answered);
                        call.await;
                    });
                }
                _ => answered = true,
            }
        }
        if answered {
            wake();
        }
        // Calls that wait, and whatever functions have begun beside them, have their turn.
        tokio::task::yield_now().await;
        if answered && shared.lingers {
            found = linger.until(|| batches.try_recv().ok());
        }
    }
}

/// Says that a call is over, also if it panics as it is dropped.
struct Tells<'a>(&'a Notify);

impl Drop for Tells<'_> {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl Shared {
    /// One call, from its row to its answer.
    async fn answer(self: Arc<Shared>, number: u64, row: Vec<u8>) {
        let (call, key, args) =
            CallInfo::of(&self.calls, &row).expect("a node makes the calls that it declares");
        let id = call.id(self.deployment, key).expect("a node understands its own calls");
        let (CallBounds { within, .. }, room) = &self.room[&call.tag];
        let _place = room.acquire().await.expect("nobody closes it");
        let begun = Instant::now();
        // It is dropped after the answer has left, since that may panic, too.
        let mut called = pin!(async {
            let functions = self.protocol.functions();
            let functions =
                functions.ok_or_else(|| format!("the program has no function `{}`", call.name))?;
            functions.call(call.name, id, args).await
        });
        let caught = poll_fn(|cx| {
            let polled = catch_unwind(AssertUnwindSafe(|| called.as_mut().poll(cx)));
            polled.unwrap_or_else(|panic| Poll::Ready(Err(panicked(&*panic))))
        });
        let result = tokio::time::timeout(*within, caught).await;
        let result = result.unwrap_or_else(|_| Err(format!("no response within {within:?}")));
        if let Err(why) = &result {
            tracing::debug!(call = call.name, id = %CallId(id), "failed: {why}");
        }
        self.note(call.name, begun, &result);
        let answer = call.answer(key, result.as_deref().map_err(String::as_str));
        locked(&self.answers).push((number, answer));
    }

    /// One that does as it should is the end of those that failed before.
    fn note(&self, name: &'static str, begun: Instant, result: &Result<Vec<u8>, String>) {
        let mut fails = locked(&self.fails);
        let Err(why) = result else {
            fails.retain(|other, failing| *other != name && failing.last.elapsed() < FORGOTTEN);
            return;
        };
        let since = fails.get(name).map_or(begun, |failing| failing.since);
        fails.insert(name, Failing { since, last: Instant::now(), why: why.clone() });
    }
}

/// What is said of a function that panicked.
pub fn panicked(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("the function panicked: {}", text.unwrap_or("without a word"))
}
