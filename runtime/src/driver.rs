//! The driver: a node's event loop, which connects a [host](anabranch_core::host) to TCP.
//!
//! Each round polls the network once, then runs the host. One thread does all of this, without locks or tasks, because
//! at low load each extra wake-up costs more than the tick.
//!
//! The host decides how a node behaves towards its peers, `store` keeps the WAL, and `launch` manages processes.

mod tools;

use crate::calls::Calling;
use crate::data_dir::{DIVERGED, ROUTING, Sampler, Store, StoreError};
use crate::deploy::directory::{DirectoryFile, move_to};
use crate::deploy::names::Names;
use crate::linger::Linger;
use crate::monitor::Board;
use crate::observe::Subscription;
use crate::rescale::drain::Drain;
use crate::slow;
use crate::traces::{self, Traces};
use crate::transport::Tcp;
use crate::transport::channel::{Channel, Security};
use anabranch_core::data::Schema;
use anabranch_core::host::{self, Config, Environment, GroupPolicy, Host};
use anabranch_core::link::directory::Directory;
use anabranch_core::link::extent::PeerIncarnation;
use anabranch_core::link::placement::Placement;
use anabranch_core::node::{Batch, Broken, Layout, Node, NodeIndex, NodePosition, Protocol};
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

const LISTENER: Token = Token(usize::MAX);
const WAKER: Token = Token(usize::MAX - 1);
/// The delay before `accept` is retried after an error.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
/// The delay before `accept` is retried when the host has no room for a connection.
const ROOM_AGAIN: Duration = Duration::from_millis(4);

/// Why a node exited.
#[derive(Debug, thiserror::Error)]
pub enum Exit {
    /// The node was asked to stop.
    Stopped,
    /// The program violated one of its own declarations, such as a key.
    Broken(#[source] Broken),
    /// Messages were evicted. Such a loss must appear as a crash of their receiver or their sender.
    Evicted {
        /// The node that dropped them; `None` if this one did.
        by: Option<String>,
    },
    /// A later incarnation of the node was started elsewhere.
    Superseded {
        /// The peer that knows the later incarnation.
        by: String,
    },
    /// The node was fenced for being silent too long. It has discarded its WAL after `record`, and must be restarted.
    Fenced {
        /// The last record that is kept.
        record: u64,
    },
    /// A node that shares its fate has restarted. A node process resets instead of exiting with this.
    Outlived {
        /// The node that restarted.
        fellow: String,
    },
    /// Re-executing earlier work produced a different result.
    Differs,
    /// The WAL cannot be written.
    Store(#[from] StoreError),
    /// An operating system error.
    Io(#[from] io::Error),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exit::Stopped => f.write_str("stopped"),
            Exit::Broken(broken) => write!(f, "the program broke its own rules: {broken}"),
            Exit::Evicted { by } => write!(f, "{}", host::Exit::<io::Error>::Evicted { by: by.clone() }),
            Exit::Superseded { by } => {
                write!(f, "{}", host::Exit::<io::Error>::Superseded { by: by.clone() })
            }
            Exit::Fenced { record } => write!(f, "{}", host::Exit::<io::Error>::Fenced { record: *record }),
            Exit::Outlived { fellow } => {
                write!(f, "{}", host::Exit::<io::Error>::Outlived { fellow: fellow.clone() })
            }
            Exit::Differs => write!(f, "{}", host::Exit::<io::Error>::Differs),
            Exit::Store(error) => write!(f, "{error}"),
            Exit::Io(error) => write!(f, "{error}"),
        }
    }
}

impl From<host::Exit<Exit>> for Exit {
    fn from(exit: host::Exit<Exit>) -> Exit {
        match exit {
            host::Exit::Broken(broken) => Exit::Broken(broken),
            host::Exit::Evicted { by } => Exit::Evicted { by },
            host::Exit::Superseded { by } => Exit::Superseded { by },
            host::Exit::Fenced { record } => Exit::Fenced { record },
            host::Exit::Outlived { fellow } => Exit::Outlived { fellow },
            host::Exit::Differs => Exit::Differs,
            host::Exit::Outside(exit) => exit,
        }
    }
}

/// A handle with which other threads control a running driver.
#[derive(Clone)]
pub(crate) struct Remote {
    shared: Arc<Shared>,
}

struct Shared {
    waker: Waker,
    stop: AtomicBool,
    abort: AtomicBool,
    ready: AtomicBool,
}

impl Remote {
    /// Requests a graceful shutdown.
    pub fn stop(&self) {
        self.shared.stop.store(true, Ordering::Release);
        self.wake();
    }
    /// Makes the node exit immediately, as in a crash.
    pub fn abort(&self) {
        self.shared.abort.store(true, Ordering::Release);
        self.wake();
    }
    /// Wakes the event loop.
    pub fn wake(&self) {
        // Waking fails only if the loop has exited.
        let _ = self.shared.waker.wake();
    }
    /// Whether the node has connected to all its peers.
    pub fn ready(&self) -> bool {
        self.shared.ready.load(Ordering::Acquire)
    }
}

/// The host's environment: sockets, files, and the application.
struct World {
    registry: Registry,
    layout: Arc<Layout>,
    addresses: Vec<SocketAddr>,
    names: Names,
    /// The file that persists the membership, if any.
    directory: Option<DirectoryFile>,
    security: Security,
    store: Option<Store>,
    subscription: Option<Subscription>,
    traces: Option<Traces>,
    calling: Option<Calling>,
}

impl Environment for World {
    type Sock = Channel<Tcp>;
    type Error = Exit;

    fn dial(&mut self, node: u32, link: usize) -> io::Result<Channel<Tcp>> {
        let address = self.names.next(self.addresses[node as usize])?;
        let mut socket = mio::net::TcpStream::connect(address)?;
        self.registry.register(&mut socket, Token(link), Interest::READABLE | Interest::WRITABLE)?;
        self.security.dialled(Tcp(socket), node, address)
    }
    fn hang_up(&mut self, mut channel: Channel<Tcp>) {
        let _ = self.registry.deregister(&mut channel.socket.0);
    }
    fn moved(&mut self, directory: &Directory) -> Result<(), Exit> {
        move_to(directory, &mut self.addresses);
        match &self.directory {
            Some(file) => Ok(file.keep(directory)?),
            None => Ok(()),
        }
    }
    fn placement(&self) -> Option<Placement> {
        let addresses = self.addresses.iter().map(|&address| self.names.locate(address).unwrap_or(address));
        Some(Placement { layout: Layout::clone(&self.layout), addresses: addresses.collect() })
    }
    fn met(&mut self, incarnations: &BTreeMap<u32, PeerIncarnation>) {
        self.store.iter_mut().for_each(|store| store.keep_met(incarnations));
    }
    fn diverged(&mut self) {
        self.store.iter_mut().for_each(|store| store.note(DIVERGED, String::new()));
    }
    fn is_volatile(&self) -> bool {
        self.store.is_none()
    }
    fn contested(&self) -> bool {
        self.store.as_ref().is_some_and(Store::contested)
    }
    fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        self.store.as_mut().map_or(0, |store| store.append(record))
    }
    fn sync(&mut self) {
        self.store.iter_mut().for_each(Store::sync);
    }
    fn durable(&mut self) -> Result<u64, Exit> {
        Ok(self.store.as_mut().map_or(Ok(0), Store::durable)?)
    }
    fn unsynced_bytes(&self) -> usize {
        self.store.as_ref().map_or(0, Store::waiting_bytes)
    }
    fn wants_snapshot(&self, incoming: u64) -> bool {
        self.store.as_ref().is_some_and(|store| store.wants_snapshot(incoming))
    }
    fn snapshot(&mut self, node: &dyn Node, record: u64) {
        if let Some(store) = &mut self.store {
            store.snapshot(node, record);
        }
    }
    fn has_subscriber(&self) -> bool {
        self.subscription.is_some()
    }
    fn deliver_events(&mut self, events: &Batch) -> Result<(), Exit> {
        match &mut self.subscription {
            Some(subscription) => Ok(subscription.deliver_events(events)?),
            None => Ok(()),
        }
    }
    fn traces(&self) -> bool {
        self.traces.is_some()
    }
    fn clock(&self) -> Duration {
        traces::clock()
    }
    fn traced(&mut self, span: &host::Span) {
        self.traces.iter().for_each(|traces| traces.record(span));
    }
    fn call(&mut self, calls: &Batch) {
        let calling = self.calling.as_mut();
        calling.expect("a node that makes calls has a call thread").make(calls);
    }
}

/// What a driver needs to know besides its host's [`Config`].
pub(crate) struct Setting {
    pub protocol: Arc<dyn Protocol>,
    pub position: NodePosition,
    pub layout: Arc<Layout>,
    pub addresses: Vec<SocketAddr>,
    pub names: Names,
    /// Present if a rescale must drain the node.
    pub drain: Option<Drain>,
    /// The file that persists the membership, if any.
    pub directory: Option<DirectoryFile>,
    pub(crate) security: Security,
    /// Whether CPU time is the thread's or the process's.
    pub(crate) shares_process: bool,
    /// The store that the node was recovered from, if it is durable. Its waker must wake this event loop.
    pub store: Option<Store>,
    pub sampler: Sampler,
    /// The receiver of durable events.
    pub(crate) subscription: Option<Subscription>,
    /// The receiver of trace spans.
    pub traces: Option<Traces>,
    /// Runs the node's calls, if it has any. Its waker must wake this event loop.
    pub calling: Option<Calling>,
}

pub(crate) struct Driver {
    host: Host<World>,
    poll: Poll,
    /// Busy-waiting state, for call results and for the disk.
    for_calls: Linger,
    for_disk: Linger,
    listener: TcpListener,
    /// When to retry a failed `accept`.
    accept_at: Option<Duration>,
    shared: Arc<Shared>,
    drain: Option<Drain>,
    sampler: Sampler,
    board: Option<Arc<Board>>,
    publish_at: Duration,
    clock: slow::Clock,
    base_ms: u64,
    name: String,
    index: NodeIndex,
    /// The program's fingerprint, for tools.
    version: String,
    incarnation: u64,
    /// The other nodes.
    peers: Vec<NodeIndex>,
    shares_process: bool,
    role: &'static str,
    /// Relations of this role, for tools.
    tables: BTreeMap<String, Schema>,
}

impl Driver {
    /// A driver for a node that is ready for its first tick.
    pub fn new(
        config: Config,
        setting: Setting,
        node: Box<dyn Node>,
        listener: std::net::TcpListener,
    ) -> Result<Driver, Exit> {
        let poll = Poll::new()?;
        listener.set_nonblocking(true)?;
        let mut listener = TcpListener::from_std(listener);
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        let shared = Shared {
            waker,
            stop: AtomicBool::new(false),
            abort: AtomicBool::new(false),
            ready: AtomicBool::new(false),
        };
        let tables = setting
            .protocol
            .tables
            .clone()
            .into_iter()
            .filter(|t| t.role == setting.position.role && !t.ghost);
        let tables = tables.map(|t| {
            let columns = t.columns.into_iter().map(|(_, schema)| schema).collect();
            (t.name.to_string(), Schema::Tuple(columns))
        });
        let base = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let policy = GroupPolicy::of(&*setting.protocol, &setting.layout, setting.position.role);
        let world = World {
            registry: poll.registry().try_clone()?,
            layout: setting.layout,
            addresses: setting.addresses,
            names: setting.names,
            directory: setting.directory,
            security: setting.security,
            store: setting.store,
            subscription: setting.subscription,
            traces: setting.traces,
            calling: setting.calling,
        };
        let (name, incarnation) = (config.names[config.me as usize].clone(), config.incarnation);
        let index = NodeIndex(config.me);
        let mut host = Host::new(config, node, world, Duration::ZERO)?;
        host.set_group_policy(policy);
        let peers = host.peers().collect();
        shared.ready.store(host.is_ready(), Ordering::Release);
        Ok(Driver {
            host,
            poll,
            for_calls: Linger::default(),
            for_disk: Linger::default(),
            listener,
            accept_at: None,
            shared: Arc::new(shared),
            drain: setting.drain,
            sampler: setting.sampler,
            board: None,
            publish_at: Duration::ZERO,
            clock: slow::Clock::start(),
            base_ms: base.as_millis() as u64,
            name,
            index,
            version: format!("{:016x}", setting.protocol.fingerprint),
            incarnation,
            peers,
            shares_process: setting.shares_process,
            role: setting.protocol.roles[usize::from(setting.position.role)],
            tables: tables.collect(),
        })
    }

    /// Makes the driver publish its statistics to `board`, for monitoring.
    pub(crate) fn with_board(&mut self, board: Arc<Board>) {
        self.board = Some(board);
    }

    /// A handle for other threads.
    pub fn remote(&self) -> Remote {
        Remote { shared: self.shared.clone() }
    }

    /// Runs until the node is stopped or fails.
    pub fn run(mut self) -> Exit {
        let mut events = Events::with_capacity(1024);
        loop {
            match self.round(&mut events) {
                Ok(false) => {}
                Ok(true) if self.shared.abort.load(Ordering::Acquire) => return Exit::Stopped,
                Ok(true) => {
                    self.keep_samples(None);
                    let settled = self.host.settled();
                    let closed = self.host.outside.store.map_or(Ok(()), |store| store.close(settled));
                    return closed.map_or_else(Exit::Store, |()| Exit::Stopped);
                }
                Err(exit) => {
                    // Log the reason now: a hung disk may keep the process from ever reporting it.
                    let hangs = self
                        .host
                        .outside
                        .store
                        .as_ref()
                        .is_some_and(|store| store.busy_for() > host::PROGRESS_TIMEOUT);
                    if hangs || matches!(exit, Exit::Fenced { .. }) {
                        tracing::warn!(node = %self.name, "exiting as soon as pending disk writes finish: {exit}");
                    }
                    if let (Exit::Superseded { by }, Some(store)) = (&exit, &mut self.host.outside.store) {
                        store.supersede(by);
                    }
                    let Exit::Fenced { record } = exit else { return exit };
                    let ended = self.host.outside.store.map_or(Ok(()), |store| store.end_at(record));
                    return ended.map_or_else(Exit::Store, |()| exit);
                }
            }
        }
    }

    fn keep_samples(&mut self, now: Option<Duration>) {
        if let (Some(text), Some(store)) = (self.sampler.poll(now), &mut self.host.outside.store) {
            store.note(ROUTING, text);
        }
    }

    /// The time since the driver started, and the clock that rules see, in milliseconds.
    fn now(&self) -> (Duration, u64) {
        let now = self.clock.now();
        (now, self.base_ms + now.as_millis() as u64)
    }

    /// Busy-polls briefly if the node has in-process functions, and is waiting for them or for its disk.
    fn linger(&mut self, events: &mut Events) -> Option<io::Result<()>> {
        let calling = self.host.outside.calling.as_mut().filter(|calling| calling.lingers())?;
        let linger = match calling.has_begun() {
            true => &mut self.for_calls,
            false if self.host.held() > 0 => &mut self.for_disk,
            false => return None,
        };
        linger.until(|| {
            let polled = self.poll.poll(events, Some(Duration::ZERO));
            (polled.is_err() || !events.is_empty()).then_some(polled)
        })
    }

    /// Runs one round. Returns `true` if it was the last.
    fn round(&mut self, events: &mut Events) -> Result<bool, Exit> {
        slow::pay();
        let (now, clock_ms) = self.now();
        let wait = self.host.idle(now, clock_ms);
        let wait = self.accept_at.map_or(wait, |at| wait.min(at.saturating_sub(now)));
        let lingered = if wait.is_zero() { None } else { self.linger(events) };
        match lingered.unwrap_or_else(|| self.poll.poll(events, Some(self.clock.real(wait)))) {
            // For example after SIGCONT. Poll again first, since much input may have arrived.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
            other => other?,
        }
        self.clock.set_factor(slow::factor());
        let (now, clock_ms) = self.now();
        if self.shared.abort.load(Ordering::Acquire) {
            return Ok(true);
        }
        if self.shared.stop.load(Ordering::Acquire) {
            self.host.stop(now);
        }
        for event in events.iter() {
            match event.token() {
                LISTENER => self.accept(now),
                WAKER => {}
                Token(link) => self.host.ready(link, event.is_writable(), now),
            }
        }
        if self.accept_at.is_some_and(|at| at <= now) {
            self.accept(now);
        }
        for (call, answer) in self.host.outside.calling.as_ref().map(Calling::answers).unwrap_or_default() {
            if let Err(error) = self.host.answered(call, &answer) {
                tracing::error!(node = %self.name, %error, "the response to a call cannot be decoded, and is lost");
            }
        }
        self.host.round(now, clock_ms, &mut self.sampler)?;
        self.keep_samples(Some(now));
        self.host.outside.calling.iter_mut().for_each(|calling| calling.watch(now, &self.name));
        if let Some(drain) = &mut self.drain {
            let is_draining = drain.poll(self.host.node(), now);
            self.host.pause_requests(is_draining);
        }
        for (link, question) in self.host.questions() {
            let answer = slow::exempt(|| self.answer(&question, now));
            self.host.answer(link, &[answer], now);
        }
        if let Some(board) = self.board.as_ref().filter(|_| now >= self.publish_at) {
            self.publish_at = board.publish(now, || self.stats(now));
            board.set_vacant(self.host.directory().is_absent(self.index.0));
        }
        if self.host.is_ready() && !self.shared.ready.load(Ordering::Relaxed) {
            self.shared.ready.store(true, Ordering::Release);
        }
        Ok(self.host.drained(now))
    }

    #[cold]
    fn accept(&mut self, now: Duration) {
        // The poller is edge-triggered, and does not report pending connections again.
        self.accept_at = Some(now + ROOM_AGAIN);
        while self.host.make_room(now) {
            let accepted = match self.listener.accept() {
                Ok((mut socket, _)) => self.host.accept(now, |world, link| {
                    // Without `TCP_NODELAY` the connection still works, only more slowly.
                    let _ = socket.set_nodelay(true);
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    world.registry.register(&mut socket, Token(link), interest)?;
                    let address = socket.local_addr()?;
                    world.security.accepted(Tcp(socket), address)
                }),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.accept_at = None;
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => Err(error),
            };
            if let Err(error) = accepted {
                // For example, the process is out of file descriptors. Open connections keep working.
                tracing::warn!(node = %self.name, %error, "a connection could not be accepted: is the limit of open files too low?");
                self.accept_at = Some(now + ACCEPT_AGAIN);
                return;
            }
        }
    }
}
