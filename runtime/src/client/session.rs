//! The asynchronous client: a task on the caller's tokio runtime, and handles to it.
//!
//! On a current-thread runtime, a call wakes no other thread. The task exits when the last handle is dropped and all
//! requests have completed.

use super::{CallError, Completion, ConnectError, Core};
use crate::deploy::Deployment;
use crate::transport;
use anabranch_core::data::StableHasher;
use anabranch_core::data::{Bytes, Schema};
use anabranch_core::host::client::To;
use anabranch_core::host::{Fill, Sock};
use anabranch_core::link::points::Points;
use anabranch_core::node::{Protocol, RequestInfo};
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

/// The capacity of the task's queue. Further callers wait for space.
const QUEUE: usize = 1024;
/// The default response timeout.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A client of a running deployment. Clones share its session and connections.
#[derive(Clone)]
pub struct Client {
    calls: mpsc::Sender<Ask>,
    requests: Arc<Vec<RequestInfo>>,
    timeout: Duration,
    /// The target of requests that have no key.
    to: To,
    session: u64,
    /// Identifies the node numbering: hashes of the layout and of the node names.
    pub(super) numbering: [u64; 2],
    /// Set on a speculative handle, which may send requests only while the lease is alive. So a retained handle cannot
    /// get a speculative response past a barrier.
    pub(super) lease: Option<Weak<()>>,
}

/// A command from a handle to the task.
enum Ask {
    Call(Call),
    /// A caller has dropped a call whose node must be notified of that.
    Dropped,
    /// Reports why a request can never be sent.
    Admit(u16, Bytes, oneshot::Sender<Option<String>>),
    /// Reports the nodes' agreed time.
    Time(oneshot::Sender<Option<(u64, u64)>>),
    /// Reports, once it is known, whether all responses so far are committed.
    Barrier(oneshot::Sender<bool>),
    /// Adds these dependencies, and reports all of the session's dependencies.
    Rest(Points, oneshot::Sender<Points>),
    /// Creates a speculative client of the same deployment.
    Speculate(oneshot::Sender<Result<Core<Tokio>, ConnectError>>),
}

struct Call {
    tag: u16,
    args: Bytes,
    to: To,
    timeout: Duration,
    answer: oneshot::Sender<Result<Bytes, CallError<Bytes>>>,
}

/// A pending response.
struct Awaited<'c> {
    client: &'c Client,
    tag: u16,
    answer: oneshot::Receiver<Result<Bytes, CallError<Bytes>>>,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let watched = |r: &RequestInfo| r.tag == self.tag && r.gone.is_some();
        if !self.answer.is_terminated() && self.client.requests.iter().any(watched) {
            self.answer.close();
            // If the queue is full, the node is notified when the call times out.
            let _ = self.client.calls.try_send(Ask::Dropped);
        }
    }
}

impl Client {
    /// Connects to all nodes that receive or respond to requests. At least one node of each such role must be reachable
    /// within ten seconds. Must be called within a tokio runtime with I/O and time enabled.
    pub async fn connect(protocol: &dyn Protocol, deployment: &Deployment) -> Result<Client, ConnectError> {
        Client::connect_at(protocol, deployment, 0).await
    }

    /// Like [`Client::connect`], but starts with the instance `first`, modulo each role's number of instances. Use it
    /// to spread several clients over equivalent instances.
    pub async fn connect_at(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        first: u32,
    ) -> Result<Client, ConnectError> {
        let mut core = Core::new(protocol, deployment)?;
        let layout = deployment.layout();
        core.client
            .set_preferred_instances(layout.roles.iter().map(|role| first % role.instances.max(1)).collect());
        Client::connected(protocol, core).await
    }

    /// Like [`Client::connect`], with a timeout. Waits for unresponsive nodes that are not essential
    /// for one second, or half of `timeout` if that is shorter.
    pub async fn connect_within(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        timeout: Duration,
    ) -> Result<Client, ConnectError> {
        Client::connected(protocol, Core { timeout, ..Core::new(protocol, deployment)? }).await
    }

    async fn connected(protocol: &dyn Protocol, core: Core<Tokio>) -> Result<Client, ConnectError> {
        let (ready, connected) = oneshot::channel();
        let client = Client::begin(core, Arc::new(protocol.requests.clone()), TIMEOUT, Some(ready));
        connected.await.expect("the task answers before it ends")?;
        Ok(client)
    }

    /// Spawns the task. Without `ready`, it accepts requests immediately, and holds them until their nodes are
    /// connected.
    fn begin(
        core: Core<Tokio>,
        requests: Arc<Vec<RequestInfo>>,
        timeout: Duration,
        ready: Option<oneshot::Sender<Result<(), ConnectError>>>,
    ) -> Client {
        let (calls, queue) = mpsc::channel(QUEUE);
        let names = StableHasher::of_text(0, &core.deployment.node_names().join(" "));
        let (session, numbering) = (core.client.session(), [core.client.layout_hash(), names]);
        let task = Task {
            held: (0..core.client.windows()).map(|_| VecDeque::new()).collect(),
            core,
            queue,
            ready,
            waiting: FxHashMap::default(),
            expire_at: Duration::ZERO,
            barriers: FxHashMap::default(),
            token: 0,
            closed: false,
        };
        tokio::spawn(task.run());
        Client { calls, requests, timeout, to: To::Any, session, numbering, lease: None }
    }

    /// Creates a speculative client with its own session, whose responses arrive immediately but may be rolled back.
    pub(super) async fn quick(&self) -> Result<Client, ConnectError> {
        if self.lease.is_some() {
            return Err(
                io::Error::other("this client is a thread's, and a participant needs a plain one").into()
            );
        }
        let core = self.ask(Ask::Speculate).await??;
        Ok(Client { to: self.to, ..Client::begin(core, self.requests.clone(), self.timeout, None) })
    }

    /// Runs `work` with a handle that is valid only until `work` finishes.
    pub(super) async fn lend<W: Future>(&self, work: impl FnOnce(Client) -> W) -> W::Output {
        let lease = Arc::new(());
        work(Client { lease: Some(Arc::downgrade(&lease)), ..self.clone() }).await
    }

    /// Waits until all responses so far are committed (`true`), or one is rolled back (`false`).
    pub(super) async fn barrier(&self) -> Result<bool, ConnectError> {
        self.ask(Ask::Barrier).await
    }

    /// Adds `on` to the session's dependencies, as a response would, and returns all of them.
    pub(super) async fn add_dependencies(&self, on: Points) -> Result<Points, ConnectError> {
        self.ask(|answer| Ask::Rest(on, answer)).await
    }

    /// For a [service whose requests set its time](Protocol::request_time): the time that a majority of its nodes has
    /// reached, in milliseconds since 1970. `None` until a node has told it. The second value changes whenever a node
    /// has restarted.
    #[doc(hidden)]
    pub async fn agreed_time_ms(&self) -> Option<(u64, u64)> {
        self.ask(Ask::Time).await.ok()?
    }

    async fn ask<T>(&self, what: impl FnOnce(oneshot::Sender<T>) -> Ask) -> Result<T, ConnectError> {
        let (answer, answered) = oneshot::channel();
        let gone = || ConnectError::Io(io::Error::other("the client's runtime has ended"));
        self.calls.send(what(answer)).await.map_err(|_| gone())?;
        answered.await.map_err(|_| gone())
    }

    /// Sets how long calls wait for a response before they fail with [`CallError::Unknown`]. The default is ten
    /// seconds. For a `resend` request, it is capped at five minutes.
    ///
    /// - If a node stalls, only calls to that node wait. Those already sent return `Unknown`. Once the node counts as
    ///   silent, new calls wait unsent, and return [`CallError::NotSent`] on timeout.
    /// - Once 4096 requests have overtaken an open `resend` request, further calls wait for it, and return `NotSent` on
    ///   timeout. A call that gets its turn has its full timeout again. Each shard has its own window.
    pub fn with_timeout(mut self, timeout: Duration) -> Client {
        self.timeout = timeout;
        self
    }

    /// Why no retry of a request that was not sent can help, if none can.
    #[doc(hidden)]
    pub async fn permanent_error(&self, tag: u16, args: Bytes) -> Option<String> {
        self.ask(|answer| Ask::Admit(tag, args, answer)).await.ok()?
    }

    /// Pins calls to `instance`; they wait for it if it is down. A request `by` a key still goes to the key's instance,
    /// and redirects are still followed.
    pub fn at(mut self, instance: u32) -> Client {
        self.to = To::Instance(instance);
        self
    }

    /// Makes calls stay with the target of the last redirect for as long as it responds, instead of going round robin.
    pub fn at_leader(mut self) -> Client {
        self.to = To::Leader;
        self
    }

    /// The session's number: `Req::session` of all its requests. Each further shard of a sharded protocol has
    /// [another one](anabranch_core::host::client::shard_session).
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Sends a request by tag with encoded arguments, and returns the encoded reply columns. `route` is the route
    /// ([`Data::route`](anabranch_core::data::Data::route)) of the argument named by `by`, for requests that have one.
    pub async fn call_raw(
        &self,
        tag: u16,
        args: Bytes,
        route: Option<u64>,
    ) -> Result<Bytes, CallError<Bytes>> {
        let ended = || self.lease.as_ref().is_some_and(|lease| lease.strong_count() == 0);
        if ended() {
            return Err(CallError::NotSent(
                "this client was given to work in a thread, which has ended".into(),
            ));
        }
        let (answer, answered) = oneshot::channel();
        let call = Call { tag, args, to: route.map_or(self.to, To::Key), timeout: self.timeout, answer };
        if self.calls.send(Ask::Call(call)).await.is_err() {
            return Err(CallError::NotSent("the client's runtime has ended".into()));
        }
        let mut awaited = Awaited { client: self, tag, answer: answered };
        match (&mut awaited.answer).await {
            // The session's barrier has not waited for this response, so it may still be rolled back.
            Ok(Ok(_) | Err(CallError::Refused(_))) if ended() => {
                Err(CallError::Unknown("the thread's work ended before a response arrived".into()))
            }
            Ok(outcome) => outcome,
            Err(_) => Err(CallError::Unknown("the client's runtime ended before a response arrived".into())),
        }
    }

    /// Sends a request by name with dynamically typed arguments, and returns the reply columns as a tuple.
    ///
    /// Panics if there is no such request, or if the arguments do not match it. Check with [`Client::request`] first.
    pub async fn call(&self, name: &str, args: &[Value]) -> Result<Value, CallError<Value>> {
        let info = self.request(name).unwrap_or_else(|| panic!("there is no request `{name}`"));
        assert_eq!(args.len(), info.args.len(), "number of arguments of `{name}`");
        let mut bytes = Vec::new();
        for ((column, schema), value) in info.args.iter().zip(args) {
            if let Err(mismatch) = schema.encode(value, &mut bytes) {
                panic!("`{column}` of `{name}`: {mismatch}");
            }
        }
        let route = info.by.map(|by| u64::from(args[by].route()));
        match self.call_raw(info.tag, bytes.into(), route).await {
            Ok(reply) => {
                // Decode column by column: a response without columns has no bytes, unlike an empty tuple.
                let mut input = Reader::new(&reply);
                let columns = info.reply.iter().map(|(_, schema)| schema.decode(&mut input));
                let columns: Result<Vec<Value>, _> = columns.collect();
                columns
                    .map(Value::tuple)
                    .map_err(|e| CallError::Unknown(format!("the response is malformed: {e}")))
            }
            Err(CallError::Refused(error)) => {
                let schema = info.error.clone().unwrap_or(Schema::Unit);
                Err(match decode(&schema, &error) {
                    Ok(error) => CallError::Refused(error),
                    Err(malformed) => malformed,
                })
            }
            Err(CallError::NotSent(why)) => Err(CallError::NotSent(why)),
            Err(CallError::Unknown(why)) => Err(CallError::Unknown(why)),
        }
    }

    /// A request's description.
    pub fn request(&self, name: &str) -> Option<&RequestInfo> {
        self.requests.iter().find(|info| info.name == name)
    }
}

fn decode(schema: &Schema, bytes: &[u8]) -> Result<Value, CallError<Value>> {
    let malformed = |error| CallError::Unknown(format!("the response is malformed: {error}"));
    schema.decode(&mut Reader::new(bytes)).map_err(malformed)
}

/// A socket of the caller's tokio runtime.
struct Tokio(TcpStream);

impl Tokio {
    /// Runs a read into `room` bytes. A short read has drained the socket, and tokio is told so. Otherwise the socket
    /// would stay ready until a further system call finds nothing.
    fn read_with(&self, room: usize, read: impl FnOnce() -> rustix::io::Result<usize>) -> io::Result<usize> {
        let mut short = None;
        let full = self.0.try_io(Interest::READABLE, || {
            let count = read()?;
            short = (0 < count && count < room).then_some(count);
            if short.is_some() { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(count) }
        });
        short.map_or(full, Ok)
    }
}

impl Sock for Tokio {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.read_with(into.len(), || rustix::io::read(&self.0, into))
    }
    fn append(&mut self, to: &mut Vec<u8>) -> io::Result<Fill> {
        let room = to.capacity() - to.len();
        let count = self.read_with(room, || rustix::io::read(&self.0, rustix::buffer::spare_capacity(to)))?;
        Ok(Fill::of(count, room))
    }
    fn write(&mut self, from: &[IoSlice<'_>]) -> io::Result<usize> {
        match from {
            [one] => self.0.try_write(one),
            _ => self.0.try_write_vectored(from),
        }
    }
    fn connected(&mut self) -> io::Result<bool> {
        transport::connected(self.0.take_error()?, self.0.peer_addr())
    }
}

struct Task {
    core: Core<Tokio>,
    queue: mpsc::Receiver<Ask>,
    ready: Option<oneshot::Sender<Result<(), ConnectError>>>,
    waiting: FxHashMap<u64, oneshot::Sender<Result<Bytes, CallError<Bytes>>>>,
    /// For each window, the calls that wait while it [is full](anabranch_core::host::client::Client::is_window_full),
    /// with their deadlines.
    held: Vec<VecDeque<(Duration, Call)>>,
    expire_at: Duration,
    barriers: FxHashMap<u64, oneshot::Sender<bool>>,
    token: u64,
    /// All handles are gone.
    closed: bool,
}

impl Task {
    async fn run(mut self) {
        loop {
            self.core.dial(|_, address| begin_connect(address).map(Tokio));
            let now = self.core.now();
            if self.held.len() != self.core.client.windows() {
                self.regroup();
            }
            self.core.client.flush(now);
            if let Some(ready) = self.ready.take() {
                match self.core.connected(self.core.timeout) {
                    Some(connected @ Err(_)) => return drop(ready.send(connected)),
                    Some(connected) => drop(ready.send(connected)),
                    None => self.ready = Some(ready),
                }
            }
            for Completion { token, outcome } in std::mem::take(&mut self.core.client.done) {
                if let Some(answer) = self.waiting.remove(&token) {
                    // The caller may have dropped the call.
                    let _ = answer.send(outcome);
                }
            }
            for (token, certain) in std::mem::take(&mut self.core.client.passed) {
                if let Some(answer) = self.barriers.remove(&token) {
                    let _ = answer.send(certain);
                }
            }
            if self.closed && self.core.client.open() == 0 && self.held.iter().all(VecDeque::is_empty) {
                return self.core.client.bye(now);
            }
            let mut pause = self.core.client.next_alarm().saturating_sub(now);
            if self.ready.is_some() {
                pause = pause.min(Duration::from_millis(20));
            }
            let mut alarm = pin!(tokio::time::sleep(pause));
            poll_fn(|cx| {
                self.poll(cx).is_ready().then_some(()).map_or_else(|| alarm.as_mut().poll(cx), Poll::Ready)
            })
            .await;
            let now = self.core.now();
            self.core.client.alarms(now);
            if now >= self.expire_at {
                self.expire_at = now + self.core.client.pace.housekeeping;
                self.expire(now);
            }
        }
    }

    /// Assigns the held calls to the windows of a new number of shards.
    fn regroup(&mut self) {
        let windows = (0..self.core.client.windows()).map(|_| VecDeque::new()).collect();
        for (until, call) in std::mem::replace(&mut self.held, windows).into_iter().flatten() {
            self.held[self.core.client.window_for(call.tag, &call.args)].push_back((until, call));
        }
    }

    fn expire(&mut self, now: Duration) {
        self.barriers.retain(|number, answer| {
            let is_given_up = answer.is_closed();
            if is_given_up {
                self.core.client.abandon_barrier(*number);
            }
            !is_given_up
        });
        for held in &mut self.held {
            for (until, call) in std::mem::take(held) {
                if until > now {
                    held.push_back((until, call));
                } else {
                    let why = "it waited behind a much earlier request that has no response";
                    let _ = call.answer.send(Err(CallError::NotSent(why.into())));
                }
            }
        }
    }

    /// Submits a window's held calls in arrival order, and returns whether there were any. Each gets its full timeout
    /// again: after a long queue, too little would be left for a response.
    fn submit(&mut self, window: usize, now: Duration) -> bool {
        let before = self.token;
        while !self.core.client.is_window_full(window)
            && let Some((_, call)) = self.held[window].pop_front()
        {
            self.token += 1;
            self.waiting.insert(self.token, call.answer);
            self.core.client.submit_shared(call.tag, call.args, call.to, self.token, call.timeout, now);
        }
        before < self.token
    }

    fn abandon(&mut self) {
        self.core.client.abandon(|token| self.waiting.get(&token).is_some_and(|answer| answer.is_closed()));
    }

    /// Accepts calls and services the sockets. Returns `Ready` if anything happened.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let now = self.core.now();
        let (mut busy, mut dropped) = (false, false);
        for window in 0..self.held.len() {
            busy |= self.submit(window, now);
        }
        while !self.closed && self.ready.is_none() {
            match self.queue.poll_recv(cx) {
                Poll::Ready(Some(Ask::Speculate(answer))) => {
                    // The caller may be gone.
                    let _ = answer.send(self.core.speculative());
                }
                Poll::Ready(Some(Ask::Time(answer))) => {
                    let time = self.core.client.agreed_epoch_ms().map(|ms| ms + now.as_millis() as u64);
                    let _ = answer.send(time.map(|time| (time, self.core.client.boots())));
                }
                Poll::Ready(Some(Ask::Rest(on, answer))) => {
                    let _ = answer.send(self.core.client.depend_on(&on));
                }
                Poll::Ready(Some(Ask::Barrier(answer))) => {
                    self.token += 1;
                    self.barriers.insert(self.token, answer);
                    self.core.client.barrier(self.token);
                    busy = true;
                }
                Poll::Ready(Some(Ask::Call(call))) => {
                    if std::mem::take(&mut dropped) {
                        self.abandon();
                    }
                    let window = self.core.client.window_for(call.tag, &call.args);
                    self.held[window].push_back((now.saturating_add(call.timeout), call));
                    busy |= self.submit(window, now);
                }
                Poll::Ready(Some(Ask::Admit(tag, args, answer))) => {
                    let _ =
                        answer.send(self.core.client.admit(tag, &args).err().map(|error| error.to_string()));
                }
                Poll::Ready(Some(Ask::Dropped)) => (busy, dropped) = (true, true),
                Poll::Ready(None) => {
                    self.closed = true;
                    busy = true;
                }
                Poll::Pending => break,
            }
        }
        if dropped {
            self.abandon();
        }
        for node in 0..self.core.client.nodes() {
            let wants_write = self.core.client.wants_write(node);
            let Some(channel) = self.core.client.socket(node) else { continue };
            let readable = channel.socket.0.poll_read_ready(cx).is_ready();
            let writable = wants_write && channel.socket.0.poll_write_ready(cx).is_ready();
            if readable || writable {
                self.core.client.ready(node, now);
                busy = true;
            }
        }
        if busy { Poll::Ready(()) } else { Poll::Pending }
    }
}

/// Starts a non-blocking connect.
fn begin_connect(address: std::net::SocketAddr) -> io::Result<TcpStream> {
    let socket = mio::net::TcpStream::connect(address)?;
    // Without `TCP_NODELAY` the connection still works, only more slowly.
    let _ = socket.set_nodelay(true);
    TcpStream::from_std(std::net::TcpStream::from(socket))
}
