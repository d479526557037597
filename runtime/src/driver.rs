//! The driver: connects one incarnation's [host](anabranch_core::host) to sockets, files and the application.
//!
//! The host decides how a node behaves towards its peers, `data_dir` keeps the WAL, and a [worker](crate::worker) runs
//! the rounds.

mod backup;
mod replica;
mod tools;

pub(crate) use replica::{Incarnation, Primary};

use crate::calls::Calling;
use crate::data_dir::{DIVERGED, ROUTING, Sampler, Store, StoreError};
use crate::deploy::directory::{DirectoryFile, move_to};
use crate::deploy::names::Names;
use crate::metrics::Usage;
use crate::monitor::Board;
use crate::observe::Subscription;
use crate::replicas::{self, Local};
use crate::rescale::drain::Drain;
use crate::slow;
use crate::traces::{self, Traces};
use crate::transport::channel::{Channel, Security};
use crate::transport::{Socket, Tcp};
use crate::worker::{self, Inbox, Station};
use anabranch_core::data::Schema;
use anabranch_core::host::{self, Config, Environment, GroupPolicy, Host};
use anabranch_core::link::directory::Directory;
use anabranch_core::link::extent::PeerIncarnation;
use anabranch_core::link::placement::Placement;
use anabranch_core::node::{Batch, Broken, Layout, Node, NodeIndex, NodePosition, Protocol};
use anabranch_core::replica::{Duty, Replica, STANDBY, Slots};
use mio::Interest;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, io};

/// Some events start a snapshot at short notice. With fewer rows, it is too brief to delay the other nodes of a worker.
const MANY_ROWS: usize = 10_000;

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
    /// A standby cannot replay what its primary has written, for this reason.
    Unreadable(String),
    /// The WAL cannot be written.
    Store(#[from] StoreError),
    /// An operating system error.
    Io(#[from] io::Error),
}

impl Exit {
    /// Whether the node was removed, or moved to another address.
    pub(crate) fn has_left(&self) -> bool {
        matches!(self, Exit::Superseded { by } if by == host::DEPLOYMENT)
    }

    /// The exit of a node whose code has panicked.
    pub(crate) fn panicked(panic: &(dyn std::any::Any + Send)) -> Exit {
        if let Some(broken) = panic.downcast_ref::<Broken>() {
            return Exit::Unreadable(broken.message.clone());
        }
        let reason = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
        Exit::Broken(Broken {
            message: format!("a function panicked: {}", reason.unwrap_or("it did not say why")),
        })
    }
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
            Exit::Unreadable(why) => f.write_str(why),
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

/// A handle with which other threads control one incarnation.
#[derive(Clone)]
pub(crate) struct Remote {
    shared: Arc<Shared>,
}

struct Shared {
    inbox: Arc<Inbox>,
    slot: usize,
    stop: AtomicBool,
    abort: AtomicBool,
    ready: AtomicBool,
}

impl Remote {
    /// A handle for the next incarnation of a worker's node.
    pub fn new(inbox: Arc<Inbox>, slot: usize) -> Remote {
        let [stop, abort, ready] = Default::default();
        Remote { shared: Arc::new(Shared { inbox, slot, stop, abort, ready }) }
    }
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
    /// Makes the worker run a round of the node.
    pub fn wake(&self) {
        self.shared.inbox.wake(self.shared.slot);
    }
    /// Whether the node has connected to all its peers.
    pub fn ready(&self) -> bool {
        self.shared.ready.load(Ordering::Acquire)
    }
}

/// The host's environment: sockets, files, and the application.
struct World {
    worker: Arc<Station>,
    /// The worker's number for the node, and the node's address at its start.
    slot: usize,
    address: SocketAddr,
    layout: Arc<Layout>,
    /// By node of the layout. Replicas are at the address in `located`, or at that in the membership directory.
    addresses: Arc<[SocketAddr]>,
    groups: Arc<[Slots]>,
    located: Arc<BTreeMap<NodeIndex, SocketAddr>>,
    moved: Directory,
    names: Names,
    /// The file that persists the membership, if any.
    directory: Option<DirectoryFile>,
    security: Security,
    store: Option<Store>,
    /// If the node is a replica or a part of one: that replica, and the part's role.
    replica: Option<(Arc<Local>, Option<u16>)>,
    /// At a primary: the last record that the host has seen committed.
    committed: u64,
    subscription: Option<Subscription>,
    traces: Option<Traces>,
    calling: Option<Calling>,
}

impl World {
    /// The replicated WAL, which stands in for a store.
    #[inline]
    fn replicated(&self) -> Option<&dyn Replica> {
        if let Some((local, None)) = &self.replica { Some(&*local.replica) } else { None }
    }

    /// The index by which the workers know a peer, and its address.
    fn locate(&self, node: u32) -> io::Result<(u32, SocketAddr)> {
        let peer = match &self.replica {
            Some((local, Some(_))) => local.part(node),
            _ => NodeIndex(node),
        };
        match &self.replica {
            _ if peer.slot().is_none() => Ok((node, self.addresses[node as usize])),
            Some((local, Some(_))) if local.index == peer.whole() => {
                Ok((peer.0, self.worker.network.address))
            }
            _ => Ok((peer.0, replicas::locate(peer.whole(), &self.located, self.moved.address(node))?)),
        }
    }

    fn register(&self, socket: &mut Tcp, link: usize) -> io::Result<()> {
        let token = worker::token(self.slot, link);
        self.worker.network.registry.register(&mut socket.0, token, Interest::READABLE | Interest::WRITABLE)
    }
}

impl Environment for World {
    type Sock = Channel<Socket>;
    type Error = Exit;

    fn dial(&mut self, node: u32, link: usize) -> io::Result<Channel<Socket>> {
        let ((node, given), network) = (self.locate(node)?, &self.worker.network);
        let (socket, address) = match &network.trunks {
            Some(trunks) if given == network.address => {
                let channel = trunks.open_local(node, (self.slot as u32, link));
                return Ok(Channel::local(Socket::Shared(channel)));
            }
            Some(trunks) => {
                let address = self.names.next(given)?;
                let channel = trunks.open(self.address, address, node, (self.slot as u32, link))?;
                (Socket::Shared(channel), address)
            }
            None => {
                let address = self.names.next(given)?;
                let mut socket = Tcp(mio::net::TcpStream::connect(address)?);
                self.register(&mut socket, link)?;
                (Socket::Own(socket, None), address)
            }
        };
        self.security.dialled(socket, node, address)
    }
    fn hang_up(&mut self, mut channel: Channel<Socket>) {
        if let Socket::Own(socket, _) = &mut channel.socket {
            let _ = self.worker.network.registry.deregister(&mut socket.0);
        }
    }
    fn moved(&mut self, directory: &Directory) -> Result<(), Exit> {
        move_to(directory, Arc::make_mut(&mut self.addresses));
        self.moved = directory.clone();
        self.directory.iter().try_for_each(|file| file.keep(directory))?;
        match &self.replica {
            Some((local, Some(_))) => local.merge_parts(directory),
            Some((local, None)) => local.merge(directory),
            None => {}
        }
        Ok(())
    }
    fn placement(&self) -> Option<Placement> {
        let mut addresses = Vec::new();
        for (node, &address) in (0..).map(NodeIndex).zip(self.addresses.iter()) {
            let slots = self.groups.get(node.0 as usize).copied().unwrap_or_default();
            addresses.extend(
                slots
                    .iter()
                    .map(|slot| self.located[&node.replica(slot)])
                    .chain(slots.is_empty().then_some(address)),
            );
        }
        addresses.iter_mut().for_each(|address| *address = self.names.locate(*address).unwrap_or(*address));
        Some(Placement { layout: Layout::clone(&self.layout), addresses, replicas: self.groups.to_vec() })
    }
    fn met(&mut self, incarnations: &BTreeMap<u32, PeerIncarnation>) {
        self.store.iter_mut().for_each(|store| store.keep_met(incarnations));
    }
    fn diverged(&mut self) {
        self.store.iter_mut().for_each(|store| store.note(DIVERGED, String::new()));
    }
    fn replica_versions(&self) -> Vec<Option<u64>> {
        self.replicated().map(Replica::versions).unwrap_or_default()
    }
    fn is_volatile(&self) -> bool {
        self.store.is_none() && self.replica.is_none()
    }
    fn contested(&self) -> bool {
        self.store.as_ref().map_or(self.replica.is_some(), Store::contested)
    }
    fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        match &mut self.store {
            Some(store) => store.append(record),
            None => self.replicated().map_or(0, |wal| wal.append(record)),
        }
    }
    fn sync(&mut self) {
        match &mut self.store {
            Some(store) => store.sync(),
            None => self.replicated().into_iter().for_each(Replica::sync),
        }
    }
    fn durable(&mut self) -> Result<u64, Exit> {
        let Some(store) = &mut self.store else {
            self.committed = self.replicated().map_or(0, Replica::durable);
            return Ok(self.committed);
        };
        Ok(store.durable()?)
    }
    fn unsynced_bytes(&self) -> usize {
        self.store
            .as_ref()
            .map_or_else(|| self.replicated().map_or(0, Replica::unsynced_bytes), Store::waiting_bytes)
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
    pub name: String,
    pub protocol: Arc<dyn Protocol>,
    pub position: NodePosition,
    pub layout: Arc<Layout>,
    pub addresses: Arc<[SocketAddr]>,
    pub groups: Arc<[Slots]>,
    pub located: Arc<BTreeMap<NodeIndex, SocketAddr>>,
    pub names: Names,
    /// Present if a rescale must drain the node.
    pub drain: Option<Drain>,
    /// The file that persists the membership, if any.
    pub directory: Option<DirectoryFile>,
    pub(crate) security: Security,
    /// Whether CPU time is the thread's or the process's.
    pub(crate) is_embedded: bool,
    pub has_workers: bool,
    pub worker: Arc<Station>,
    /// The store and the calls must wake the node through this.
    pub remote: Remote,
    /// The store that the node was recovered from, if it is durable.
    pub store: Option<Store>,
    /// If the node is a replica or a part of one: that replica, and the part's role.
    pub replica: Option<(Arc<Local>, Option<u16>)>,
    pub sampler: Sampler,
    /// The receiver of durable events.
    pub(crate) subscription: Option<Subscription>,
    /// The receiver of trace spans.
    pub traces: Option<Traces>,
    /// Runs the node's calls, if it has any.
    pub calling: Option<Calling>,
}

/// What a round leads to.
pub(crate) enum Next {
    /// The next round is due at this time of the worker's clock, unless input arrives.
    At(Duration),
    /// The driver must be [finished](Driver::finish).
    End(Result<(), Exit>),
}

/// What a node expects so soon that its worker should not sleep.
#[derive(Clone, Copy)]
pub(crate) enum Awaited {
    Call,
    Disk,
}

/// All times in its methods are those of the worker's clock.
pub(crate) struct Driver {
    host: Host<World>,
    remote: Remote,
    drain: Option<Drain>,
    backup: Option<Box<backup::Backup>>,
    sampler: Sampler,
    board: Option<Arc<Board>>,
    publish_at: Duration,
    tend_at: Duration,
    /// The time at which the host's clock read zero, by the worker's clock and in milliseconds since the Unix epoch.
    origin: Duration,
    base_ms: u64,
    name: String,
    index: NodeIndex,
    /// The program's fingerprint, for tools.
    version: String,
    incarnation: u64,
    /// The other nodes.
    peers: Vec<NodeIndex>,
    is_embedded: bool,
    has_workers: bool,
    policy: GroupPolicy,
    /// Present at a replica.
    primary: Option<Box<Primary>>,
    /// At a replica or a part: the version of the member slots that the host knows, and when it was asked to stop.
    members_version: u64,
    stopping_since: Option<Duration>,
    role: &'static str,
    /// Relations of this role, for tools.
    tables: BTreeMap<String, Schema>,
    /// The tags and names of the requests that this role responds to.
    requests: Vec<(u16, &'static str)>,
}

impl Driver {
    /// A driver for a node that is ready for its first tick.
    pub fn new(config: Config, setting: Setting, node: Box<dyn Node>) -> Result<Driver, Exit> {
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
        let requests =
            setting.protocol.requests.iter().filter(|r| r.answered_by.contains(&setting.position.role));
        let requests = requests.map(|request| (request.tag, request.name)).collect();
        let policy = GroupPolicy::of(&*setting.protocol, &setting.layout, setting.position.role);
        let world = World {
            slot: setting.remote.shared.slot,
            address: config.address.unwrap_or(setting.worker.network.address),
            worker: setting.worker,
            layout: setting.layout,
            addresses: setting.addresses,
            groups: setting.groups,
            located: setting.located,
            moved: config.directory.clone(),
            names: setting.names,
            directory: setting.directory,
            security: setting.security,
            store: setting.store,
            replica: setting.replica,
            committed: 0,
            subscription: setting.subscription,
            traces: setting.traces,
            calling: setting.calling,
        };
        let (name, incarnation) = (setting.name, config.incarnation);
        let index = NodeIndex(config.me);
        let mut host = Host::new(config, node, world, Duration::ZERO)?;
        host.set_group_policy(policy);
        let peers = host.peers().collect();
        setting
            .remote
            .shared
            .ready
            .store(host.is_ready() && host.outside.replica.is_none(), Ordering::Release);
        Ok(Driver {
            host,
            remote: setting.remote,
            drain: setting.drain,
            backup: None,
            sampler: setting.sampler,
            board: None,
            publish_at: Duration::ZERO,
            tend_at: Duration::ZERO,
            origin: Duration::ZERO,
            base_ms: 0,
            name,
            index,
            version: format!("{:016x}", setting.protocol.fingerprint),
            incarnation,
            peers,
            is_embedded: setting.is_embedded,
            has_workers: setting.has_workers,
            policy,
            primary: None,
            members_version: 0,
            stopping_since: None,
            role: setting.protocol.roles[usize::from(setting.position.role)],
            tables: tables.collect(),
            requests,
        })
    }

    /// Makes the driver publish its statistics to `board`, for monitoring.
    pub(crate) fn with_board(&mut self, board: Arc<Board>) {
        self.board = Some(board);
    }

    /// Hands the driver to its worker. `on_exit` is called from another thread, once the data directory is released.
    pub fn run(self, on_exit: impl FnOnce(Exit) + Send + 'static) -> Remote {
        let remote = self.remote.clone();
        remote.shared.inbox.run(remote.shared.slot, self, Box::new(on_exit));
        remote
    }

    /// Starts the host's clock. This precedes all the methods below.
    pub fn begin(&mut self, now: Duration) {
        let base = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        (self.origin, self.base_ms) = (now, base.as_millis() as u64);
    }

    /// See [`Host::ready`].
    pub fn ready(&mut self, link: usize, writable: bool, now: Duration) {
        self.host.ready(link, writable, now.saturating_sub(self.origin));
    }

    /// See [`Host::make_room`].
    pub fn make_room(&mut self, now: Duration) -> bool {
        self.host.make_room(now.saturating_sub(self.origin))
    }

    /// Accepts a connection for which there is room. One that `is_local` comes from a node of the same worker.
    pub fn accept(&mut self, mut socket: Socket, is_local: bool, now: Duration) -> io::Result<()> {
        let open = |world: &mut World, link| {
            let address = match &mut socket {
                Socket::Own(socket, _) => {
                    // Without `TCP_NODELAY` the connection still works, only more slowly.
                    let _ = socket.0.set_nodelay(true);
                    world.register(socket, link)?;
                    socket.0.local_addr()?
                }
                Socket::Shared(channel) => {
                    channel.accept((world.slot as u32, link));
                    world.address
                }
            };
            if is_local { Ok(Channel::local(socket)) } else { world.security.accepted(socket, address) }
        };
        self.host.accept(now.saturating_sub(self.origin), open).map(drop)
    }

    /// Whether the next round may copy or encode a large state for a snapshot.
    pub fn may_stall(&self, now: Duration) -> bool {
        let (node, store) = (self.host.node(), self.host.outside.store.as_ref());
        match &self.host.outside.replica {
            Some((local, None)) => return local.replica.duty() == Duty::Promote,
            Some((local, Some(STANDBY))) if local.replica.may_stall() => return true,
            _ => {}
        }
        store.is_some_and(|store| {
            store.wants_snapshot(0) && store.wants_snapshot(node.incoming_snapshot_bytes())
        }) && (self.host.is_housekeeping_due(now.saturating_sub(self.origin))
            || node.durable_rows() >= MANY_ROWS)
    }

    /// What a node with in-process functions is waiting for.
    pub fn awaited(&mut self) -> Option<Awaited> {
        match self.host.outside.calling.as_mut().filter(|calling| calling.lingers())?.has_begun() {
            true => Some(Awaited::Call),
            false => (self.host.held() > 0).then_some(Awaited::Disk),
        }
    }

    /// Runs one round. A panic ends only this node.
    pub fn round(&mut self, now: Duration) -> Next {
        // The state that a panic leaves is not used: the next incarnation recovers from the WAL.
        let round = catch_unwind(AssertUnwindSafe(|| match self.host.outside.replica {
            Some(_) => self.replica_round(now.saturating_sub(self.origin)),
            None => self.try_round(now.saturating_sub(self.origin)),
        }));
        match round {
            Ok(Ok(Some(wait))) => Next::At(now + wait),
            Ok(ended) => Next::End(ended.map(drop)),
            Err(panic) => Next::End(Err(Exit::panicked(&*panic))),
        }
    }

    /// Returns how long the node may sleep, or `None` if it has stopped.
    fn try_round(&mut self, now: Duration) -> Result<Option<Duration>, Exit> {
        let (shared, clock_ms) = (&self.remote.shared, self.clock_ms(now));
        if shared.abort.load(Ordering::Acquire) {
            return Ok(None);
        }
        if shared.stop.load(Ordering::Acquire) && self.host.outside.replica.is_none() {
            self.host.stop(now);
        }
        let calling = self.host.outside.calling.as_ref().filter(|_| !self.host.is_frozen());
        for (call, answer) in calling.map(Calling::answers).unwrap_or_default() {
            if let Err(error) = self.host.answered(call, &answer) {
                tracing::error!(node = %self.name, %error, "the response to a call cannot be decoded, and is lost");
            }
        }
        self.host.round(now, clock_ms, &mut self.sampler)?;
        self.keep_samples(Some(now));
        self.host.outside.calling.iter_mut().for_each(|calling| calling.watch(now, &self.name));
        if let Some(drain) = self.drain.as_mut().filter(|_| self.incarnation > 0) {
            let is_draining = drain.poll(self.host.node(), now);
            self.host.pause_requests(is_draining);
        }
        if self.backup.is_some() {
            self.tend_backup(now);
        }
        for (link, question) in self.host.questions() {
            let answer = slow::exempt(|| self.answer(&question, now));
            self.host.answer(link, &[answer], now);
        }
        if let Some(board) = self.board.as_ref().filter(|_| now >= self.publish_at) {
            self.publish_at = board.publish(now, || self.stats(now, Usage::recent(self.is_embedded)));
            let own = self.host.outside.replica.as_ref().map_or(self.index, |(local, _)| local.index);
            board.set_vacant(self.host.directory().is_absent(own.0));
        }
        if now >= self.tend_at {
            self.tend_at = now + Duration::from_secs(1);
            self.host.outside.store.iter_mut().for_each(Store::tend);
            self.tend_replica()?;
        }
        if !self.remote.shared.ready.load(Ordering::Relaxed) && self.is_ready() {
            self.remote.shared.ready.store(true, Ordering::Release);
        }
        Ok((!self.host.drained(now)).then(|| self.host.idle(now, clock_ms)))
    }

    /// Closes the WAL as the end of the last round requires. This waits for the disk.
    pub fn finish(mut self, ended: Result<(), Exit>) -> Exit {
        let Err(exit) = ended else {
            if self.remote.shared.abort.load(Ordering::Acquire) {
                return Exit::Stopped;
            }
            self.keep_samples(None);
            let settled = self.host.settled();
            let closed = self.host.outside.store.map_or(Ok(()), |store| store.close(settled));
            return closed.map_or_else(Exit::Store, |()| Exit::Stopped);
        };
        // Log the reason now: a hung disk may keep the process from ever reporting it.
        let store = self.host.outside.store.as_ref();
        if store.is_some_and(|store| store.busy_for() > host::PROGRESS_TIMEOUT)
            || matches!(exit, Exit::Fenced { .. })
        {
            tracing::warn!(node = %self.name, "exiting as soon as pending disk writes finish: {exit}");
        }
        if let (Exit::Superseded { by }, Some(store)) = (&exit, &mut self.host.outside.store) {
            store.supersede(by);
        }
        let Exit::Fenced { record } = exit else { return exit };
        let ended = self.host.outside.store.map_or(Ok(()), |store| store.end_at(record));
        ended.map_or_else(Exit::Store, |()| exit)
    }

    fn keep_samples(&mut self, now: Option<Duration>) {
        let Some(text) = self.sampler.poll(now) else { return };
        match &mut self.host.outside.store {
            Some(store) => store.note(ROUTING, text),
            None => {
                self.host.outside.replicated().into_iter().for_each(|wal| wal.note(ROUTING, text.clone()))
            }
        }
    }

    /// The clock that rules see at the host's time `now`.
    fn clock_ms(&self, now: Duration) -> u64 {
        self.base_ms + now.as_millis() as u64
    }
}
