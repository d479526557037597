//! The driver: one event loop per node, the TCP shell around a [host](anabranch_core::host).
//!
//! A round waits once for the network, then lets the host work. One thread does all of it, without locks and without tasks,
//! since at small loads every further wake-up costs more than the tick.
//!
//! Not here: what a node does among others (the host), how the log is kept (`store`), processes (`launch`).

mod tools;

use crate::calls::Calling;
use crate::deploy::directory::{DirectoryFile, move_to};
use crate::linger::Linger;
use crate::monitor::Board;
use crate::observe::Telling;
use crate::store::{Store, StoreError};
use crate::traces::{self, Traces};
use crate::transport::Tcp;
use crate::transport::channel::{Channel, Security};
use anabranch_core::data::Schema;
use anabranch_core::host::{self, Config, Host, Outside};
use anabranch_core::node::{Batch, Broken, Node, NodeIndex, Protocol, Seat};
use anabranch_core::session::directory::Directory;
use anabranch_core::session::extent::Life;
use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

const LISTENER: Token = Token(usize::MAX);
const WAKER: Token = Token(usize::MAX - 1);
/// After a connection could not be accepted, the next is tried so much later.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
/// The same if the host had no room for it.
const ROOM_AGAIN: Duration = Duration::from_millis(4);

/// Why a node ended.
#[derive(Debug)]
pub enum Exit {
    /// It was told to.
    Stopped,
    /// The program broke one of its own rules.
    Broken(Broken),
    /// Messages were dropped, which has to be a crash of their receiver or of their sender.
    GivenUp {
        /// The node that dropped them; `None` if this one did.
        by: Option<String>,
    },
    /// It was started again since, somewhere else.
    Superseded {
        /// The node that knows the later start.
        by: String,
    },
    /// It was silent for too long: it has given up what it did after this record of its log, and is to be restarted.
    CutOff {
        /// The last record that stays.
        record: u64,
    },
    /// A node that shares its fate has restarted. A node process resets instead of exiting with this.
    Outlived {
        /// That node.
        fellow: String,
    },
    /// Work that was done again gave something else than before.
    Differs,
    /// The log cannot be written.
    Store(StoreError),
    /// The operating system failed it.
    Io(io::Error),
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exit::Stopped => f.write_str("stopped"),
            Exit::Broken(broken) => write!(f, "the program broke its own rules: {broken}"),
            Exit::GivenUp { by } => write!(f, "{}", host::Exit::<io::Error>::GivenUp { by: by.clone() }),
            Exit::Superseded { by } => {
                write!(f, "{}", host::Exit::<io::Error>::Superseded { by: by.clone() })
            }
            Exit::CutOff { record } => write!(f, "{}", host::Exit::<io::Error>::CutOff { record: *record }),
            Exit::Outlived { fellow } => {
                write!(f, "{}", host::Exit::<io::Error>::Outlived { fellow: fellow.clone() })
            }
            Exit::Differs => write!(f, "{}", host::Exit::<io::Error>::Differs),
            Exit::Store(error) => write!(f, "{error}"),
            Exit::Io(error) => write!(f, "{error}"),
        }
    }
}
impl std::error::Error for Exit {}

impl From<io::Error> for Exit {
    fn from(error: io::Error) -> Exit {
        Exit::Io(error)
    }
}
impl From<StoreError> for Exit {
    fn from(error: StoreError) -> Exit {
        Exit::Store(error)
    }
}
impl From<host::Exit<Exit>> for Exit {
    fn from(exit: host::Exit<Exit>) -> Exit {
        match exit {
            host::Exit::Broken(broken) => Exit::Broken(broken),
            host::Exit::GivenUp { by } => Exit::GivenUp { by },
            host::Exit::Superseded { by } => Exit::Superseded { by },
            host::Exit::CutOff { record } => Exit::CutOff { record },
            host::Exit::Outlived { fellow } => Exit::Outlived { fellow },
            host::Exit::Differs => Exit::Differs,
            host::Exit::Outside(exit) => exit,
        }
    }
}

/// What other threads may ask of a running driver.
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
    /// Asks for an orderly end.
    pub fn stop(&self) {
        self.shared.stop.store(true, Ordering::Release);
        self.wake();
    }
    /// Ends at once, as a crash would.
    pub fn abort(&self) {
        self.shared.abort.store(true, Ordering::Release);
        self.wake();
    }
    /// Ends the current wait.
    pub fn wake(&self) {
        // A failing wake-up means that the loop is gone.
        let _ = self.shared.waker.wake();
    }
    /// Whether the node has met all others.
    pub fn ready(&self) -> bool {
        self.shared.ready.load(Ordering::Acquire)
    }
}

/// The host's world: sockets, files, and the application.
struct World {
    registry: Registry,
    addresses: Vec<SocketAddr>,
    /// Where it keeps which nodes there are, if it does.
    directory: Option<DirectoryFile>,
    security: Security,
    store: Option<Store>,
    telling: Option<Telling>,
    traces: Option<Traces>,
    calling: Option<Calling>,
}

impl Outside for World {
    type Sock = Channel<Tcp>;
    type Error = Exit;

    fn dial(&mut self, node: u32, link: usize) -> io::Result<Channel<Tcp>> {
        let mut socket = mio::net::TcpStream::connect(self.addresses[node as usize])?;
        self.registry.register(&mut socket, Token(link), Interest::READABLE | Interest::WRITABLE)?;
        self.security.dialled(Tcp(socket), node)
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
    fn met(&mut self, lives: &BTreeMap<u32, Life>) {
        self.store.iter_mut().for_each(|store| store.keep_met(lives));
    }
    fn forgets(&self) -> bool {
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
    fn stable(&mut self) -> Result<u64, Exit> {
        Ok(self.store.as_mut().map_or(Ok(0), Store::stable)?)
    }
    fn unstable_bytes(&self) -> usize {
        self.store.as_ref().map_or(0, Store::waiting_bytes)
    }
    fn wants_snapshot(&self, coming: u64) -> bool {
        self.store.as_ref().is_some_and(|store| store.wants_snapshot(coming))
    }
    fn snapshot(&mut self, node: &dyn Node, record: u64) {
        if let Some(store) = &mut self.store {
            store.snapshot(node, record);
        }
    }
    fn listens(&self) -> bool {
        self.telling.is_some()
    }
    fn tell(&mut self, events: &Batch) -> Result<(), Exit> {
        match &mut self.telling {
            Some(telling) => Ok(telling.tell(events)?),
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
        self.traces.iter().for_each(|traces| traces.tell(span));
    }
    fn call(&mut self, calls: &Batch) {
        let calling = self.calling.as_mut();
        calling.expect("a node that calls has somebody who carries that out").make(calls);
    }
}

/// What a driver needs to know besides its host's [`Config`].
pub(crate) struct Setting {
    pub protocol: Arc<dyn Protocol>,
    pub seat: Seat,
    pub addresses: Vec<SocketAddr>,
    /// Where it keeps which nodes there are, if it does.
    pub directory: Option<DirectoryFile>,
    pub security: Security,
    /// Whether CPU time is the thread's or the process's.
    pub shares_process: bool,
    /// What the node was recovered from, if it is durable; its waker must end this loop's wait.
    pub store: Option<Store>,
    /// Who is told of durable events.
    pub telling: Option<Telling>,
    /// Who is told of traced requests.
    pub traces: Option<Traces>,
    /// Who carries out the node's calls, if it makes any; its waker must end this loop's wait.
    pub calling: Option<Calling>,
}

pub(crate) struct Driver {
    host: Host<World>,
    poll: Poll,
    /// Its waits for the answers of calls, and for the disk.
    for_calls: Linger,
    for_disk: Linger,
    listener: TcpListener,
    /// When to accept again, after that failed.
    accept_at: Option<Duration>,
    shared: Arc<Shared>,
    board: Option<Arc<Board>>,
    publish_at: Duration,
    started: Instant,
    base_ms: u64,
    name: String,
    /// The program's, for tools.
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
        let tables =
            setting.protocol.tables().into_iter().filter(|t| t.role == setting.seat.role && !t.ghost);
        let tables = tables.map(|t| {
            let columns = t.columns.into_iter().map(|(_, schema)| schema).collect();
            (t.name.to_string(), Schema::Tuple(columns))
        });
        let base = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        let world = World {
            registry: poll.registry().try_clone()?,
            addresses: setting.addresses,
            directory: setting.directory,
            security: setting.security,
            store: setting.store,
            telling: setting.telling,
            traces: setting.traces,
            calling: setting.calling,
        };
        let (name, incarnation) = (config.names[config.me as usize].clone(), config.incarnation);
        let host = Host::new(config, node, world, Duration::ZERO)?;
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
            board: None,
            publish_at: Duration::ZERO,
            started: Instant::now(),
            base_ms: base.as_millis() as u64,
            name,
            version: format!("{:016x}", setting.protocol.fingerprint()),
            incarnation,
            peers,
            shares_process: setting.shares_process,
            role: setting.protocol.roles()[usize::from(setting.seat.role)],
            tables: tables.collect(),
        })
    }

    /// Publishes figures for whoever looks after the node.
    pub fn with_board(&mut self, board: Arc<Board>) {
        self.board = Some(board);
    }

    /// A handle for other threads.
    pub fn remote(&self) -> Remote {
        Remote { shared: self.shared.clone() }
    }

    /// Runs until told to stop, or until something breaks.
    pub fn run(mut self) -> Exit {
        let mut events = Events::with_capacity(1024);
        loop {
            match self.round(&mut events) {
                Ok(false) => {}
                Ok(true) if self.shared.abort.load(Ordering::Acquire) => return Exit::Stopped,
                Ok(true) => {
                    let settled = self.host.settled();
                    let closed = self.host.outside.store.map_or(Ok(()), |store| store.close(settled));
                    return closed.map_or_else(Exit::Store, |()| Exit::Stopped);
                }
                Err(exit) => {
                    // A disk that hangs may keep this process from ever saying why it ends.
                    let hangs = self
                        .host
                        .outside
                        .store
                        .as_ref()
                        .is_some_and(|store| store.busy_for() > host::PATIENCE);
                    if hangs || matches!(exit, Exit::CutOff { .. }) {
                        tracing::warn!(node = %self.name, "exiting as soon as pending disk writes finish: {exit}");
                    }
                    if let (Exit::Superseded { by }, Some(store)) = (&exit, &mut self.host.outside.store) {
                        store.supersede(by);
                    }
                    let Exit::CutOff { record } = exit else { return exit };
                    let ended = self.host.outside.store.map_or(Ok(()), |store| store.end_at(record));
                    return ended.map_or_else(Exit::Store, |()| exit);
                }
            }
        }
    }

    /// The time since the driver began, and what rules take for the time.
    fn now(&self) -> (Duration, u64) {
        let now = self.started.elapsed();
        (now, self.base_ms + now.as_millis() as u64)
    }

    /// Polls for a moment without sleeping, if the node takes turns with functions and waits for those or for its disk.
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

    /// Whether it was the last round.
    fn round(&mut self, events: &mut Events) -> Result<bool, Exit> {
        let (now, clock_ms) = self.now();
        let wait = self.host.idle(now, clock_ms);
        let wait = self.accept_at.map_or(wait, |at| wait.min(at.saturating_sub(now)));
        let lingered = if wait.is_zero() { None } else { self.linger(events) };
        match lingered.unwrap_or_else(|| self.poll.poll(events, Some(wait))) {
            // As after SIGCONT: much may have arrived.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(false),
            other => other?,
        }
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
        self.host.round(now, clock_ms, &mut ())?;
        self.host.outside.calling.iter_mut().for_each(|calling| calling.watch(now, &self.name));
        for (link, question) in self.host.questions() {
            let answer = self.answer(&question, now);
            self.host.answer(link, &[answer], now);
        }
        if let Some(board) = self.board.as_ref().filter(|_| now >= self.publish_at) {
            self.publish_at = board.publish(now, || self.stats(now));
        }
        if self.host.is_ready() && !self.shared.ready.load(Ordering::Relaxed) {
            self.shared.ready.store(true, Ordering::Release);
        }
        Ok(self.host.drained(now))
    }

    #[cold]
    fn accept(&mut self, now: Duration) {
        // The poller does not tell again of who waits.
        self.accept_at = Some(now + ROOM_AGAIN);
        while self.host.make_room(now) {
            let accepted = match self.listener.accept() {
                Ok((mut socket, _)) => self.host.accept(now, |world, link| {
                    // Without it the connection works, only slower.
                    let _ = socket.set_nodelay(true);
                    let interest = Interest::READABLE | Interest::WRITABLE;
                    world.registry.register(&mut socket, Token(link), interest)?;
                    world.security.accepted(Tcp(socket))
                }),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.accept_at = None;
                    return;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => Err(error),
            };
            if let Err(error) = accepted {
                // Out of descriptors, say. Those that are open go on.
                tracing::warn!(node = %self.name, %error, "a connection could not be accepted: is the limit of open files too low?");
                self.accept_at = Some(now + ACCEPT_AGAIN);
                return;
            }
        }
    }
}
