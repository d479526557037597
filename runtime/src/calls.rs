//! External functions: the async Rust code that a `call` in the rules runs.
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
//! assert_eq!(protocol().name, "weather");
//! # }
//! ```
//!
//! A node's calls run on a separate thread, so a slow or panicking function does not delay ticks. The node does not
//! wait for its calls when it exits, and a crash loses them. To guarantee that a call happens, record it in a durable
//! table and retry it. The retry has the same [`CallId`].

use crate::linger::Linger;
use crate::metrics::CallStats;
use crate::slow;
use anabranch_core::data::{Data, Schema};
use anabranch_core::node::{
    Batch, CallBounds, CallFuture, CallInfo, Customized, Descriptor, Functions, Node, NodePosition, Protocol,
};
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

/// The default limits of a call.
const BOUNDS: CallBounds = CallBounds { within: Duration::from_secs(30), at_once: 64, early: false };

/// An idempotency key for a call, displayed as 32 hexadecimal digits.
///
/// It depends only on the call's name, its key and the deployment's `name`. It is the same for every retry and on every
/// node, and differs for all other calls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct CallId(pub u128);

impl fmt::Display for CallId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The implementation of one `call`.
pub struct Function {
    name: String,
    takes: Schema,
    gives: Schema,
    run: Box<dyn Fn(CallId, &[u8]) -> CallFuture + Send + Sync>,
    model: Option<Model>,
    bounds: CallBounds,
    inside: Vec<(String, Schema)>,
    on_recovery: Option<Box<dyn Fn(&dyn Node) + Send + Sync>>,
}

struct Model {
    takes: Schema,
    gives: Schema,
    run: Box<dyn Fn(&[u8]) -> Result<Vec<u8>, String> + Send + Sync>,
}

impl Function {
    /// Implements the call `name` with an async function, which takes the call's columns and returns the result's
    /// columns.
    ///
    /// One column is passed as a plain value, several (at most eight) as a tuple, and none as `()`. An error, a panic
    /// or a timeout reaches the node as `name.failed(key, why)`.
    pub fn new<A: Data, R: Data, E: fmt::Display + 'static, O>(
        name: &str,
        function: impl Fn(CallId, A) -> O + Send + Sync + 'static,
    ) -> Function
    where
        O: Future<Output = Result<R, E>> + Send + 'static,
    {
        let run = move |id, args: &[u8]| -> CallFuture {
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
            on_recovery: None,
        }
    }

    /// Sets a pure function that replaces this one in simulations and transcripts, which make no external calls.
    /// Without a model, `verify` tries arbitrary results of the result type.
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

    /// Declares the schema of the values called `name` that the calls carry as `Bytes`, so that tools can read and
    /// write them.
    pub fn carries(mut self, name: String, schema: Schema) -> Function {
        self.inside.push((name, schema));
        self
    }

    /// Shows `hook` the state of each node that starts in this process, before its first tick.
    #[doc(hidden)]
    pub fn on_recovery(self, hook: impl Fn(&dyn Node) + Send + Sync + 'static) -> Function {
        Function { on_recovery: Some(Box::new(hook)), ..self }
    }

    /// Sets the timeout, after which a call is cancelled and fails. The default is 30 seconds.
    pub fn within(mut self, time: Duration) -> Function {
        self.bounds.within = time;
        self
    }

    /// Sets the maximum number of concurrent calls per node. Further calls are queued. The default is 64.
    pub fn max_concurrent(mut self, calls: usize) -> Function {
        self.bounds.at_once = calls.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Declares that the function has no side effects outside the node's process.
    ///
    /// The call then starts before the writes that its arguments depend on are durable: a crash that loses them also
    /// ends the call. Under speculative durability, the arguments may come from a state that is later rolled back. The
    /// result is then dropped, so the function must not retain anything from the call.
    pub fn early(mut self) -> Function {
        self.bounds.early = true;
        self
    }
}

/// Attaches the functions that a protocol's nodes call. The result is leaked, and lives until the program exits.
pub fn equip(
    protocol: &'static dyn Protocol,
    functions: impl IntoIterator<Item = Function>,
) -> &'static dyn Protocol {
    with_functions(protocol, Arc::new(Registry(functions.into_iter().collect())))
}

fn with_functions(rules: &'static dyn Protocol, functions: Arc<dyn Functions>) -> &'static dyn Protocol {
    let descriptor = Descriptor { functions: Some(functions), ..rules.descriptor().clone() };
    Box::leak(Box::new(Customized { rules, descriptor }))
}

/// Gives `scaled` the functions of its original, the protocol named `original` in `protocols`.
pub fn equip_like(
    scaled: &'static dyn Protocol,
    original: &str,
    protocols: &[&'static dyn Protocol],
) -> &'static dyn Protocol {
    let functions = protocols.iter().filter(|p| p.name == original).find_map(|p| p.functions.clone());
    functions.map_or(scaled, |functions| with_functions(scaled, functions))
}

/// Returns the mismatches between a protocol's calls and its functions.
pub(crate) fn check(protocol: &dyn Protocol) -> Vec<String> {
    let calls = &protocol.calls;
    match protocol.functions.as_deref() {
        Some(functions) => functions.check(calls),
        None => Registry(Vec::new()).check(calls),
    }
}

struct Registry(Vec<Function>);

impl Registry {
    fn find(&self, name: &str) -> Option<&Function> {
        self.0.iter().find(|function| function.name == name)
    }
}

impl Functions for Registry {
    fn recovered(&self, node: &dyn Node) {
        self.0.iter().filter_map(|function| function.on_recovery.as_ref()).for_each(|hook| hook(node));
    }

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

    fn call(&self, name: &str, id: u128, args: &[u8]) -> CallFuture {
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

/// The schema of `columns` as a single value.
fn shape(columns: &[(&'static str, Schema)]) -> Schema {
    match columns {
        [] => Schema::Unit,
        [(_, one)] => one.clone(),
        several => Schema::Tuple(several.iter().map(|(_, schema)| schema.clone()).collect()),
    }
}

/// Decodes a call's arguments. Zero columns are encoded as zero bytes, unlike `()`.
fn decoded<A: Data>(columns: &[u8]) -> Result<A, WireError> {
    if columns.is_empty() { A::decode_all(&encoded(&())) } else { A::decode_all(columns) }
}

/// Encodes a result as columns: the inverse of [`decoded`].
fn given<R: Data>(result: &R) -> Vec<u8> {
    if TypeId::of::<R>() == TypeId::of::<()>() { Vec::new() } else { encoded(result) }
}

fn encoded(value: &impl Data) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    value.encode(&mut out);
    out
}

/// The failures of one call name since its last success.
struct Failing {
    since: Instant,
    last: Instant,
    why: String,
}

/// A failure older than this is forgotten when any other call succeeds, since the failing call may have recovered too.
const FORGOTTEN: Duration = Duration::from_secs(15);

/// How often a node checks that its call thread is responsive. It warns after [`BLOCKED`] failed checks.
const WATCH: Duration = Duration::from_secs(1);
const BLOCKED: u32 = 3;

/// The calls of a running node. Dropping this value cancels them.
pub(crate) struct Calling {
    made: UnboundedSender<Batch>,
    shared: Arc<Shared>,
    /// Whether calls have started since the last [`Calling::has_begun`].
    begun: bool,
    /// The time of the next check of the call thread. `missed` counts consecutive failed checks.
    watch_at: Duration,
    missed: u32,
}

/// State shared between a node and the tasks of its calls.
struct Shared {
    protocol: Arc<dyn Protocol>,
    deployment: u64,
    calls: Vec<CallInfo>,
    /// Each call's limits and concurrency semaphore, by tag.
    room: BTreeMap<u16, (CallBounds, Semaphore)>,
    /// Whether some functions are [`Function::early`]. These alternate with the node within microseconds.
    lingers: bool,
    /// Whether the thread has received a batch since the last check.
    takes: AtomicBool,
    answers: Mutex<Vec<(u64, Vec<u8>)>>,
    answered: Notify,
    /// Failing calls, by name.
    fails: Mutex<BTreeMap<&'static str, Failing>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Calling {
    /// Starts the call thread, or returns `None` if the node's role has no calls. `wake` wakes the node when results
    /// are ready.
    pub fn start(
        protocol: &Arc<dyn Protocol>,
        position: NodePosition,
        deployment: u64,
        node: &str,
        wake: impl Fn() + Send + 'static,
    ) -> io::Result<Option<Calling>> {
        let calls = &protocol.calls;
        if !calls.iter().any(|call| call.role == position.role) {
            return Ok(None);
        }
        let room = |call: &CallInfo| {
            let bounds =
                protocol.functions.as_deref().map_or(BOUNDS, |functions| functions.bounds(call.name));
            (call.tag, (bounds, Semaphore::new(bounds.at_once)))
        };
        let room: BTreeMap<_, _> = calls.iter().map(room).collect();
        let shared = Arc::new(Shared {
            protocol: protocol.clone(),
            deployment,
            lingers: room.values().any(|(bounds, _)| bounds.early),
            room,
            calls: calls.clone(),
            takes: AtomicBool::new(true),
            answers: Mutex::default(),
            answered: Notify::new(),
            fails: Mutex::default(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (made, batches) = unbounded_channel();
        let theirs = shared.clone();
        std::thread::Builder::new().name(format!("{node}.calls")).spawn(move || {
            runtime.block_on(run_calls(theirs, batches, wake));
            // Do not wait for functions that block a thread.
            runtime.shutdown_background();
        })?;
        Ok(Some(Calling { made, shared, begun: false, watch_at: WATCH, missed: 0 }))
    }

    /// Starts a batch of calls.
    pub fn make(&mut self, calls: &Batch) {
        self.begun = true;
        // The thread exits only after `self` is dropped.
        let _ = self.made.send(calls.clone());
    }

    /// Checks, when due, that the call thread makes progress. That thread enforces the timeouts, so they cannot stop a
    /// function that blocks it.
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

    /// A warning if the call thread is blocked.
    pub fn warning(&self) -> Option<String> {
        let why = "a function blocks the thread that all calls of this node share, so all calls stall: it \
             should use `spawn_blocking`";
        (self.missed >= BLOCKED).then(|| why.into())
    }

    /// Whether the node should [linger](Linger) before it sleeps.
    pub(crate) fn lingers(&self) -> bool {
        self.shared.lingers
    }

    /// Whether calls have started since this method was last called.
    pub(crate) fn has_begun(&mut self) -> bool {
        std::mem::take(&mut self.begun)
    }

    /// Takes the results that have arrived, as messages to the node. Each has its call's number, counted in starting
    /// order.
    pub fn answers(&self) -> Vec<(u64, Vec<u8>)> {
        std::mem::take(&mut locked(&self.shared.answers))
    }

    /// Calls that keep failing.
    pub fn failing(&self) -> Vec<CallStats> {
        let call_stats = |(name, failing): (&&str, &Failing)| CallStats {
            call: name.to_string(),
            failing_ms: (failing.last - failing.since).as_millis() as u64,
            why: failing.why.clone(),
        };
        locked(&self.shared.fails).iter().map(call_stats).collect()
    }
}

/// Runs a node's calls until the node exits.
async fn run_calls(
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
                    // Let the other runnable calls finish first, so that they wake the node only once.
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
            // Most calls finish immediately, and need no task.
            let mut call = Box::pin(call);
            match catch_unwind(AssertUnwindSafe(|| {
                call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            })) {
                Ok(Poll::Pending) => {
                    let shared = shared.clone();
                    tokio::spawn(async move {
                        let _tells = NotifyOnDrop(&shared.answered);
                        call.await;
                    });
                }
                _ => answered = true,
            }
        }
        if answered {
            wake();
        }
        // Let pending calls, and tasks that functions have spawned, run.
        tokio::task::yield_now().await;
        if answered && shared.lingers {
            found = linger.until(|| batches.try_recv().ok());
        }
    }
}

/// Signals the end of a call, even if dropping the call panics.
struct NotifyOnDrop<'a>(&'a Notify);

impl Drop for NotifyOnDrop<'_> {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl Shared {
    /// Runs one call, and queues its result.
    async fn answer(self: Arc<Shared>, number: u64, row: Vec<u8>) {
        let (call, key, args) =
            CallInfo::of(&self.calls, &row).expect("a node makes the calls that it declares");
        let id = call.id(self.deployment, key).expect("a node understands its own calls");
        let (CallBounds { within, .. }, room) = &self.room[&call.tag];
        let _place = room.acquire().await.expect("the semaphore is never closed");
        let (begun, slept) = (Instant::now(), slow::slept());
        // Drop the future only after the result is queued, since dropping may panic too.
        let mut called = pin!(async {
            let functions = self.protocol.functions.as_deref();
            let functions =
                functions.ok_or_else(|| format!("the program has no function `{}`", call.name))?;
            functions.call(call.name, id, args).await
        });
        let caught = poll_fn(|cx| {
            let polled = catch_unwind(AssertUnwindSafe(|| called.as_mut().poll(cx)));
            polled.unwrap_or_else(|panic| Poll::Ready(Err(panic_message(&*panic))))
        });
        let result = tokio::time::timeout(*within, caught).await;
        let result = result.unwrap_or_else(|_| Err(format!("no response within {within:?}")));
        if slow::is_slowed() {
            let took = begun.elapsed().saturating_sub(slow::slept() - slept);
            slow::pay();
            // A shorter call was computing, which the thread has just paid for.
            if took >= Duration::from_millis(1) {
                tokio::time::sleep(slow::delay(took)).await;
            }
        }
        if let Err(why) = &result {
            tracing::debug!(call = call.name, id = %CallId(id), "failed: {why}");
        }
        self.note(call.name, begun, &result);
        let answer = call.answer(key, result.as_deref().map_err(String::as_str));
        locked(&self.answers).push((number, answer));
    }

    /// Records a call's outcome. A success clears the earlier failures.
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

/// The error message for a function that panicked.
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("the function panicked: {}", text.unwrap_or("no message"))
}
