//! The client's logic without its event loop: it turns requests into frames, and frames into completions.
//!
//! The event loop (tokio or mio) dials the nodes that [`Client::dials`] returns, reports ready sockets, and calls
//! [`Client::flush`] before it waits. While any request is open, requests are numbered consecutively, except for a
//! [`detour`] or an acknowledgement of long responses. They are kept in a window indexed by number, so that a
//! response finds its request without hashing.
//!
//! Each shard of a sharded protocol has a window of its own, with its own session, leader and response time. So a
//! stalled shard delays only its own keys, and no two shards see the same `Req`.

mod alarms;
mod detour;
mod error;
mod follow;
mod late;
mod speculate;
mod spread;
mod take;
mod window;

pub use error::{AdmitError, LinkError};

use super::clock::Lead;
use super::conn::{Conn, Sock};
use super::receive::ACK_BYTES;
use super::{HEARD, LEFT, Pace};
use crate::data::Bytes;
use crate::id::Req;
use crate::link::additions::Additions;
use crate::link::directory::Directory;
use crate::link::frame::{Cause, Header, Kind, Tail};
use crate::link::hello::{self, Dialler, Refusal};
use crate::link::placement::Placement;
use crate::link::search::Search;
use crate::link::stream::Stream;
use crate::link::version::Version;
use crate::node::{
    Layout, NodeIndex, Protocol, RequestRoute, RoleLayout, instance_of, partition_of, shard_of, shards,
};
use crate::replica::Slots;
use crate::sessions::REMEMBERED_FOR;
use crate::wire::Reader;
use alarms::Alarm;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use window::{Ticket, Window};

const SILENT: Duration = Duration::from_secs(5);
/// A `resend` request is retried at another instance after this time without a response, or once the response is
/// [`OVERDUE`] if that is later. The timeout doubles with each retry, and is extended while a queue drains
/// (`late.rs`).
const RETRY_AFTER: Duration = Duration::from_millis(300);
/// A response is overdue after this many times the usual response time.
const OVERDUE: u64 = 4;
/// The retry timeout is at least this much per byte of the request, up to half of the request's remaining time.
const PER_BYTE: Duration = Duration::from_micros(2);
/// How many redirects are followed immediately. Later ones are delayed, since no node seems to know the leader.
const QUICK_REDIRECTS: u32 = 3;
/// The delay for later redirects, and for a redirect back to the same node.
const REDIRECT_PAUSE: Duration = Duration::from_millis(20);
/// If more bytes than this are queued for a node, further requests for it wait as if it were unreachable.
const QUEUE_BYTES: usize = 4 << 20;
/// How far request numbers may lag behind the clock. While requests are open, numbers increase only by one, so replicas
/// would expire a session that is never idle, and reject its requests.
const MOST_LAG_US: u64 = REMEMBERED_FOR.as_micros() as u64 / 5;
/// How often a client that reaches no node tries the spare member slots of its deployment file. All other nodes may
/// have left.
const SPARE_PAUSE: Duration = Duration::from_millis(500);
/// The size limit for a frame with several requests. A node reads whole frames, so it can start on the first while
/// the next is in flight.
const FRAME: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Down,
    Dialled,
    HelloSent,
    /// The handshake is complete, but the node has not yet said whether it speculates.
    Met,
    Up,
}

struct Remote<S> {
    name: String,
    phase: Phase,
    conn: Option<Conn<S>>,
    stream: Stream,
    boot: Option<u64>,
    dial_at: Option<Duration>,
    backoff: Duration,
    /// Requests that wait for the connection, or for room in it.
    waiting: Vec<u64>,
    dirty: bool,
    problem: Option<LinkError>,
    refusal: Option<Refusal>,
    /// The node's member slot is empty.
    absent: bool,
    /// The node's incarnation when it was last reached.
    incarnation: u64,
    /// The boot id of that incarnation. It is kept after the node is gone.
    last_boot: Option<u64>,
    /// The node does not speculate: its responses are committed, and it accepts only requests without dependencies.
    certain: bool,
    /// How far the time that the node reports is ahead of `now`.
    clock: Lead,
    /// Present if the node has replicas.
    search: Option<Box<Search>>,
    /// The primary is handing over. It responds to the requests that it has, and takes no more.
    is_leaving: bool,
    /// The node runs a version without the client's additions.
    is_older: bool,
    /// The node was late, and no [run](spread) begins there before this time.
    avoided_until: Duration,
}

impl<S> Remote<S> {
    fn new(name: String, now: Duration) -> Remote<S> {
        Remote {
            name,
            phase: Phase::Down,
            conn: None,
            stream: Stream::default(),
            boot: None,
            dial_at: Some(now),
            backoff: Duration::ZERO,
            waiting: Vec::new(),
            dirty: false,
            problem: None,
            refusal: None,
            absent: false,
            incarnation: 0,
            last_boot: None,
            certain: false,
            clock: Lead::default(),
            search: None,
            is_leaving: false,
            is_older: false,
            avoided_until: Duration::ZERO,
        }
    }

    /// Whether the node has missed a heartbeat.
    fn is_overdue(&self, pace: Pace, now: Duration) -> bool {
        self.conn
            .as_ref()
            .is_some_and(|conn| now.saturating_sub(conn.last_heard) > pace.beat + 2 * pace.housekeeping)
    }

    /// Whether a request can be sent now.
    fn takes(&self) -> bool {
        self.phase == Phase::Up && !self.is_leaving && self.stream.queued() <= QUEUE_BYTES
    }
}

#[derive(Clone, Debug)]
struct RequestKind {
    role: u16,
    answered_by: Vec<u16>,
    resend: bool,
    /// Whether nodes must be told if the client received the response or abandoned the request.
    watched: bool,
    by: bool,
    route: Option<RequestRoute>,
    /// Its route is the number of a shard.
    is_per_shard: bool,
    /// Its role has several instances, and each can respond to it.
    is_spread: bool,
}

struct Pending {
    token: u64,
    tag: u16,
    /// The node that the request was sent to, or is waiting for.
    node: u32,
    /// The instance that the caller specified.
    named: Option<u32>,
    sent: bool,
    /// The position of the frame that it was last sent in.
    frame: u64,
    resend: bool,
    watched: bool,
    /// Kept for retries and redirects.
    args: Bytes,
    /// How often the request was retried or redirected.
    tries: u32,
    /// How often the request got no response in time.
    repeats: u32,
    /// The request's original number, if it is traced.
    traced: Option<NonZeroU64>,
    since: Duration,
    deadline: Duration,
    /// When the next retry is due, if any.
    retry_at: Option<Duration>,
    /// Whether that retry has no other reason than a timeout.
    is_timeout: bool,
}

/// A client of a deployment. It has a session with each node that accepts or responds to requests.
pub struct Client<S> {
    deployment: u64,
    version: Version,
    added: Option<Arc<Additions>>,
    layout: Arc<Layout>,
    layout_hash: u64,
    directory: Directory,
    frame_bytes: usize,
    is_sharded: bool,
    /// Whether the client asks for the placement of a rescaled deployment, and the one that it was last offered.
    follows: bool,
    offer: Option<Placement>,
    /// The number of handshakes started.
    handshakes: u64,
    /// One in every `traced` requests is traced. 0 disables tracing.
    traced: u64,
    /// By tag.
    kinds: Vec<Option<RequestKind>>,
    /// By node index. `None` for nodes that clients do not talk to.
    remotes: Vec<Option<Remote<S>>>,
    /// By shard.
    windows: Vec<Window>,
    /// The Unix time at which `now` was zero, if request numbers follow the clock.
    epoch: Option<Duration>,
    numbers_are_timestamps: bool,
    open: usize,
    /// Completed requests. The caller drains this.
    pub done: Vec<Completion>,
    /// Present if the client speculates.
    thread: Option<speculate::Thread>,
    /// Finished barriers ([`Client::barrier`]): the number of each, and whether the earlier responses are committed
    /// (true) or rolled back. The caller drains this.
    pub passed: Vec<(u64, bool)>,
    house_at: Duration,
    /// The intervals for heartbeats and connection checks.
    pub pace: Pace,
}

/// An effectively infinite timeout, which can still be added to any clock without overflow.
const FOR_EVER: Duration = Duration::from_hours(100 * 365 * 24);

/// The session of a client's requests to a shard. That of shard 0 is the client's own.
pub fn shard_session(session: u64, shard: u32) -> u64 {
    session ^ u64::from(shard) << 32
}

/// Converts to nanoseconds. A `u64` is large enough for [`FOR_EVER`].
fn nanos(time: Duration) -> u64 {
    time.as_nanos() as u64
}

/// The instance that a request is sent to first. That instance may redirect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// The client chooses.
    Any,
    /// The instance that the last redirect named, or the next one if that instance is silent or has left a request
    /// without a response.
    Leader,
    /// The instance that owns a key, given the route of the `by` argument.
    Key(u64),
    /// The given instance. If it is down, the request waits for it.
    Instance(u32),
}

impl From<Option<u64>> for To {
    #[inline]
    fn from(route: Option<u64>) -> To {
        route.map_or(To::Any, To::Key)
    }
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// The token that was passed to [`Client::submit`].
    pub token: u64,
    /// The encoded reply columns, or the encoded error.
    pub outcome: Result<Bytes, CallError<Bytes>>,
}

/// Why a request ended without a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError<E> {
    /// The protocol refused the request. It was not executed, and will not be.
    Refused(E),
    /// The request was not executed: it never left this client, it was redirected until its deadline, or it is new in
    /// an upgrade that has not finished.
    NotSent(String),
    /// The request was sent, but no response arrived. It may have been executed, or may be executed later.
    Unknown(String),
}

impl<E> CallError<E> {
    /// Converts the protocol's error.
    pub fn map<F>(self, f: impl FnOnce(E) -> F) -> CallError<F> {
        match self {
            CallError::Refused(error) => CallError::Refused(f(error)),
            CallError::NotSent(why) => CallError::NotSent(why),
            CallError::Unknown(why) => CallError::Unknown(why),
        }
    }
}

impl<E: fmt::Debug> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::Refused(error) => write!(f, "refused: {error:?}"),
            CallError::NotSent(why) => write!(f, "not done: {why}"),
            CallError::Unknown(why) => write!(f, "unknown whether it was done: {why}"),
        }
    }
}
impl<E: fmt::Debug> std::error::Error for CallError<E> {}

impl<S: Sock> Client<S> {
    /// Creates a client for the nodes of `layout`. `names` are the nodes' names, and `deployment` is their deployment
    /// id. No other client may ever use the same `session`.
    pub fn new(
        protocol: &dyn Protocol,
        layout: Arc<Layout>,
        names: &[String],
        deployment: u64,
        frame_bytes: usize,
        session: u64,
        now: Duration,
    ) -> Client<S> {
        let requests = &protocol.requests;
        let mut roles: Vec<u16> =
            requests.iter().flat_map(|r| r.answered_by.iter().copied().chain([r.role])).collect();
        roles.sort_unstable();
        roles.dedup();
        let remote = |(i, name): (usize, &String)| {
            let position = layout.position(NodeIndex(i as u32)).expect("a name per node");
            roles.contains(&position.role).then(|| Remote::new(name.clone(), now))
        };
        let remotes = names.iter().enumerate().map(remote).collect();
        let mut kinds = vec![None; requests.iter().map(|r| usize::from(r.tag) + 1).max().unwrap_or(0)];
        for r in requests {
            kinds[usize::from(r.tag)] = Some(RequestKind {
                role: r.role,
                answered_by: r.answered_by.clone(),
                resend: r.resend,
                watched: r.gone.is_some(),
                by: r.by.is_some(),
                route: r.route,
                is_per_shard: protocol.per_shard_requests.contains(&r.tag),
                is_spread: protocol.spread_requests.contains(&r.tag)
                    && layout.roles[usize::from(r.role)].instances > 1,
            });
        }
        // Start the round robin so that instance 0 is next.
        let window =
            |shard| Window::new(shard_session(session, shard), vec![0; layout.roles.len()], u32::MAX);
        Client {
            deployment,
            version: Version::new(protocol, Dialler::Client(session)),
            added: None,
            layout_hash: hello::layout_hash(&layout),
            windows: (0..shards(protocol, &layout)).map(window).collect(),
            layout,
            directory: Directory::default(),
            frame_bytes,
            is_sharded: protocol.is_sharded,
            follows: false,
            offer: None,
            handshakes: 0,
            traced: 0,
            kinds,
            remotes,
            epoch: None,
            numbers_are_timestamps: protocol.request_numbers_are_timestamps
                && protocol.requests.iter().any(|request| request.resend),
            open: 0,
            done: Vec::new(),
            thread: None,
            passed: Vec::new(),
            house_at: now,
            pace: Pace::default(),
        }
    }

    /// Creates another client of the same deployment, with its own session. Its clock starts at zero.
    pub fn another(&self, session: u64) -> Client<S> {
        let remote = |known: &Remote<S>| {
            let (absent, search) = (known.absent, known.search.as_deref().map(Search::another));
            Remote { absent, search, ..Remote::new(known.name.clone(), Duration::ZERO) }
        };
        let window = |(shard, known): (u32, &Window)| {
            Window::new(shard_session(session, shard), known.preferred.clone(), known.turn)
        };
        Client {
            deployment: self.deployment,
            version: self.version.clone(),
            added: self.added.clone(),
            layout: self.layout.clone(),
            layout_hash: self.layout_hash,
            frame_bytes: self.frame_bytes,
            is_sharded: self.is_sharded,
            follows: false,
            offer: None,
            handshakes: 0,
            traced: self.traced,
            directory: self.directory.clone(),
            kinds: self.kinds.clone(),
            remotes: self.remotes.iter().map(|known| known.as_ref().map(remote)).collect(),
            epoch: None,
            numbers_are_timestamps: self.numbers_are_timestamps,
            open: 0,
            windows: (0..).zip(&self.windows).map(window).collect(),
            done: Vec::new(),
            thread: None,
            passed: Vec::new(),
            house_at: Duration::ZERO,
            pace: self.pace,
        }
    }

    /// Sets the member slots of each node's replicas, as the deployment file has them. Call it before the client dials.
    pub fn set_replicas(&mut self, replicas: &[Slots]) {
        for (node, remote) in self.remotes.iter_mut().enumerate() {
            remote.iter_mut().for_each(|remote| remote.search = Search::new(replicas.get(node)));
        }
    }

    /// Sets the instance of each role to try first, instead of instance 0.
    pub fn set_preferred_instances(&mut self, instances: Vec<u32>) {
        for window in &mut self.windows {
            (window.turn, window.preferred) = (instances.iter().sum(), instances.clone());
        }
    }

    /// Uses one session for all shards, so that requests have the `Req`s that they would have without shards. Call it
    /// before the client connects.
    #[doc(hidden)]
    pub fn share_session(&mut self) {
        self.windows.truncate(1);
    }

    /// Accepts nodes with these other fingerprints, provided that they know this client's requests except for what
    /// was `added`. Call it once, before the client dials.
    pub fn set_compatible(&mut self, versions: &[u64], added: Option<Additions>) {
        self.version.compatible = versions.to_vec();
        if let Some(added) = added {
            self.version = added.announced(&self.version, Dialler::Client(self.session()));
            self.added = Some(Arc::new(added));
        }
    }

    /// Merges `directory`, which lists empty member slots and the addresses of moved nodes. Connected nodes send such
    /// updates too.
    pub fn learn(&mut self, directory: &Directory, now: Duration) {
        for slot in self.directory.merge(directory) {
            let absent = self.directory.is_absent(slot);
            let Some(Some(remote)) = self.remotes.get_mut(slot as usize) else { continue };
            remote.absent = absent;
            (remote.refusal, remote.backoff) = (None, Duration::ZERO);
            let waiting = std::mem::take(&mut remote.waiting);
            self.broken(slot as usize, now);
            if absent {
                self.lost(slot as usize, now);
            }
            // These requests go to another instance, or wait again.
            waiting.into_iter().for_each(|number| self.retry_at(self.ticket(slot, number), now));
        }
    }

    /// The known membership: empty member slots, and the addresses of moved nodes.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Traces one in every `one_in` requests. 0 disables tracing.
    pub fn trace(&mut self, one_in: u64) {
        self.traced = one_in;
    }

    /// Derives request numbers from the clock, where `epoch` is the Unix time at which `now` was zero. State machines
    /// use these numbers to expire idle sessions. Without this call, numbers count from 1.
    pub fn number_by_time(&mut self, epoch: Duration) {
        self.epoch = Some(epoch);
    }

    /// For a [service whose requests set its time](Protocol::request_time): the time in milliseconds at which `now` was
    /// zero, by the most cautious of the connected nodes. No node refuses a request for claiming a time that follows.
    pub fn agreed_epoch_ms(&self) -> Option<u64> {
        let known =
            |remote: &Remote<S>| Some((remote.phase != Phase::Up, u64::try_from(remote.clock.0?).ok()?));
        self.remotes.iter().flatten().filter_map(known).min().map(|(_, epoch)| epoch)
    }

    /// A value that changes whenever this client meets a new incarnation of a node.
    pub fn boots(&self) -> u64 {
        self.remotes.iter().flatten().filter_map(|remote| remote.last_boot).fold(0, u64::wrapping_add)
    }

    /// The session's number. Further shards have [sessions of their own](shard_session).
    pub fn session(&self) -> u64 {
        self.windows[0].session
    }

    /// A hash of the layout, which determines how nodes are numbered.
    pub fn layout_hash(&self) -> u64 {
        self.layout_hash
    }

    /// The number of requests that have not completed.
    pub fn open(&self) -> usize {
        self.open
    }

    /// Whether the caller must stop submitting for now. Either an open `resend` request is so far behind that replicas
    /// would not recognise its retry, or request numbers must catch up with the clock, which would put all open
    /// requests that far behind.
    pub fn is_far_ahead(&self) -> bool {
        self.windows.iter().any(Window::is_far_ahead)
    }

    /// The number of windows: one for each shard.
    pub fn windows(&self) -> usize {
        self.windows.len()
    }

    /// The window that a request will be in.
    pub fn window_for(&self, tag: u16, args: &[u8]) -> usize {
        if self.windows.len() > 1 { self.shard(tag, args).unwrap_or(0) as usize } else { 0 }
    }

    /// [`Client::is_far_ahead`] for one window. Requests for the others may still be submitted.
    pub fn is_window_full(&self, window: usize) -> bool {
        self.windows[window].is_far_ahead()
    }

    /// Whether the client [is far ahead](Client::is_far_ahead), or the queue to some node is full.
    pub fn is_backlogged(&self) -> bool {
        self.is_far_ahead() || self.remotes.iter().flatten().any(|r| r.stream.queued() > QUEUE_BYTES)
    }

    /// Returns whether some request can be made, because each role that accepts or responds to it has a connected node,
    /// and whether all nodes are connected.
    ///
    /// Fails if no request can be made because all nodes of a role reject this client. The error gives one such node
    /// and its reason. If only some nodes of a role reject the client, they count as down.
    pub fn connected(&self) -> Result<(bool, bool), (NodeIndex, Refusal)> {
        let nodes =
            self.remotes.iter().zip(0..).filter_map(|(remote, i)| Some((NodeIndex(i), remote.as_ref()?)));
        let nodes: Vec<_> = nodes.filter(|(_, remote)| !remote.absent).collect();
        let role = |node: NodeIndex| self.layout.position(node).expect("a known node").role;
        let up = |(_, remote): &(NodeIndex, &Remote<S>)| remote.phase == Phase::Up;
        let (mut missing, mut refusing, mut refused) = (Vec::new(), Vec::new(), None);
        for fellows in nodes.chunk_by(|a, b| role(a.0) == role(b.0)) {
            let (first, remote) = fellows[0];
            if let Some(refusal) = &remote.refusal
                && fellows.iter().all(|(_, remote)| remote.refusal.is_some())
            {
                refusing.push(role(first));
                refused.get_or_insert((first, refusal.clone()));
            }
            if !fellows.iter().any(up) {
                missing.push(role(first));
            }
        }
        let without = |roles: &[u16]| {
            let needs = |kind: &RequestKind| {
                kind.answered_by.iter().chain([&kind.role]).any(|role| roles.contains(role))
            };
            roles.is_empty() || !self.kinds.iter().flatten().all(needs)
        };
        if let Some(refused) = refused.filter(|_| !without(&refusing) && self.offer.is_none()) {
            return Err(refused);
        }
        let enough = without(&missing);
        Ok((enough, nodes.iter().all(up)))
    }

    /// Whether every node is connected, absent, or has failed to connect.
    pub fn has_tried_all(&self) -> bool {
        let open =
            |remote: &Remote<S>| remote.phase != Phase::Up && !remote.absent && remote.problem.is_none();
        !self.remotes.iter().flatten().any(open)
    }

    /// The first node that is not connected, and why.
    pub fn unreachable(&self) -> Option<(NodeIndex, LinkError)> {
        let down = |remote: &Remote<S>| remote.phase != Phase::Up && !remote.absent;
        let i = self.remotes.iter().position(|remote| remote.as_ref().is_some_and(down))?;
        let problem = self.remotes[i].as_ref()?.problem.clone();
        Some((NodeIndex(i as u32), problem.unwrap_or(LinkError::NoResponse)))
    }

    /// The nodes to dial now. Report each attempt with [`Client::dialled`].
    pub fn dials(&mut self, now: Duration) -> Vec<usize> {
        let mut dials = Vec::new();
        let is_due = |remote: &Remote<S>| remote.dial_at.is_some_and(|at| at <= now);
        // A connected node announces new members, so empty slots need no dialling.
        let announces = |remote: &Remote<S>| remote.phase == Phase::Up && !remote.absent;
        for i in 0..self.remotes.len() {
            if !self.remotes[i].as_ref().is_some_and(is_due) {
                continue;
            }
            let announced = self.remotes_of(self.window_of(i as u32)).any(announces);
            let remote = self.remote(i as u32);
            remote.dial_at = (remote.absent && announced).then_some(now + SPARE_PAUSE);
            if remote.dial_at.is_none() {
                dials.push(i);
            }
        }
        dials
    }

    /// What to dial for a node of [`Client::dials`]: the node itself, or the replica whose turn it is.
    pub fn next_replica(&mut self, node: usize, now: Duration) -> NodeIndex {
        let search = self.remotes[node].as_mut().and_then(|remote| remote.search.as_mut());
        search.map_or(NodeIndex(node as u32), |search| search.next(node as u32, &self.directory, now))
    }

    /// Reports that a connection attempt has started, or has failed to start.
    pub fn dialled(&mut self, node: usize, socket: io::Result<S>, now: Duration) {
        let Some(remote) = &mut self.remotes[node] else { return };
        match socket {
            Ok(socket) => {
                remote.conn = Some(Conn::new(socket, now));
                remote.phase = Phase::Dialled;
            }
            Err(error) => {
                remote.problem = Some(error.into());
                self.broken(node, now);
            }
        }
    }

    /// The socket of a node's connection.
    pub fn socket(&mut self, node: usize) -> Option<&mut S> {
        self.remotes[node].as_mut()?.conn.as_mut().map(|conn| &mut conn.sock)
    }

    /// Whether a node's connection waits for its socket to become writable or to finish connecting.
    pub fn wants_write(&self, node: usize) -> bool {
        let Some(Some(remote)) = self.remotes.get(node) else { return false };
        remote.phase == Phase::Dialled || remote.conn.as_ref().is_some_and(|conn| conn.blocked)
    }

    /// The number of nodes, including those that this client does not talk to.
    pub fn nodes(&self) -> usize {
        self.remotes.len()
    }

    /// Queues a request; its completion carries the token.
    pub fn submit(
        &mut self,
        tag: u16,
        args: &[u8],
        to: impl Into<To>,
        token: u64,
        timeout: Duration,
        now: Duration,
    ) {
        self.submit_shared(tag, Bytes::copy_from_slice(args), to, token, timeout, now);
    }

    /// Like [`Client::submit`], but does not copy the arguments.
    #[inline]
    pub fn submit_shared(
        &mut self,
        tag: u16,
        args: Bytes,
        to: impl Into<To>,
        token: u64,
        timeout: Duration,
        now: Duration,
    ) {
        if self.is_rolled_back(token) {
            return;
        }
        let kind =
            self.kinds.get(usize::from(tag)).and_then(Option::as_ref).expect("a request of this protocol");
        let role = kind.role;
        let (resend, watched) = (kind.resend, kind.watched);
        let RoleLayout { instances, partitions } = self.layout.roles[usize::from(role)];
        let shard = match self.admit(tag, &args) {
            Ok(shard) => shard,
            Err(why) => {
                return self
                    .done
                    .push(Completion { token, outcome: Err(CallError::NotSent(why.to_string())) });
            }
        };
        // The node indices of the first instance equal their shard numbers.
        let index = shard.map_or(0, |shard| self.window_of(shard));
        let window = &mut self.windows[index];
        if let (Some(epoch), true) = (self.epoch, window.pending.is_empty()) {
            (window.first, window.lags) = (window.first.max((epoch + now).as_micros() as u64), false);
        }
        if window.should_acknowledge()
            && self.numbers_are_timestamps
            && let Some(epoch) = self.epoch
        {
            window.acknowledge((epoch + now).as_micros() as u64);
        }
        let preferred = window.preferred[usize::from(role)];
        let mut ticket = Ticket { window: index, number: window.next_number() };
        let Some(partition) = shard.or_else(|| self.partition(tag, ticket, &args)) else {
            let why = "the arguments do not fit the request".to_string();
            return self.done.push(Completion { token, outcome: Err(CallError::NotSent(why)) });
        };
        let to = to.into();
        let mut node = match to {
            To::Key(route) if kind.by => self.node(role, instance_of(route as u32, instances), partition),
            To::Instance(instance) if instance < instances => self.node(role, instance, partition),
            To::Instance(instance) => {
                let why = format!(
                    "there is no instance {instance}: the deployment has {instances}, counted from 0"
                );
                return self.done.push(Completion { token, outcome: Err(CallError::NotSent(why)) });
            }
            To::Leader => self.first_up(role, partition, preferred, now),
            _ if resend => {
                let instance =
                    if kind.is_spread { self.spread(index, role, partition, now) } else { preferred };
                let last = self.node(role, instance, partition);
                if self.remote(last).phase == Phase::Up { last } else { self.next_up(role, partition, now) }
            }
            _ => self.next_up(role, partition, now),
        };
        if partitions > 1 && self.has_failed(node, now) {
            node = self.detour(tag, &args, node, now).unwrap_or(node);
            ticket.number = self.windows[index].next_number();
        }
        let number = ticket.number;
        self.open += 1;
        // Replicas might not recognise a later retry as a duplicate.
        let timeout = timeout.min(if resend { REMEMBERED_FOR / 2 } else { FOR_EVER });
        let deadline = now + timeout;
        let traced = self.traced > 0 && number.is_multiple_of(self.traced);
        // The fast path of `send`, inlined before the request is stored.
        let remote = self.remote(node);
        let sent = remote.takes()
            && remote.waiting.is_empty()
            && !remote.is_older
            && !traced
            && self.thread.is_none();
        let mut frame = 0;
        if sent {
            self.remote(node).stream.headed(&[], false);
            frame = self.write(ticket, tag, node, &args);
        }
        let fresh = Pending {
            token,
            tag,
            node,
            named: if let To::Instance(instance) = to { Some(instance) } else { None },
            sent,
            frame,
            resend,
            watched,
            args,
            tries: 0,
            repeats: 0,
            traced: NonZeroU64::new(number).filter(|_| traced),
            since: now,
            deadline,
            retry_at: None,
            is_timeout: false,
        };
        self.windows[index].queue(fresh);
        if resend {
            self.schedule_retry(ticket, now);
        }
        if !sent {
            self.send(ticket);
        }
    }

    /// Schedules a retry in case the response is late. A long request gets more time, since it is slower and costs more
    /// to resend.
    fn schedule_retry(&mut self, ticket: Ticket, now: Duration) {
        let usual_ns = self.windows[ticket.window].usual_ns;
        let Some(pending) = self.pending_mut(ticket) else { return };
        // Multiplying a `Duration` costs a division.
        let travel = (nanos(PER_BYTE) * pending.args.len() as u64)
            .min(nanos(pending.deadline.saturating_sub(now)) / 2);
        let timeout = nanos(RETRY_AFTER).max(OVERDUE * usual_ns) << pending.repeats.min(4);
        self.set_retry(ticket, now + Duration::from_nanos(timeout.max(travel)), true);
    }

    /// The window of the requests that go to a node.
    #[inline]
    fn window_of(&self, node: u32) -> usize {
        shard_of(NodeIndex(node), self.windows.len() as u32) as usize
    }

    /// The ticket of the request that `node` knows by `number`.
    #[inline]
    fn ticket(&self, node: u32, number: u64) -> Ticket {
        Ticket { window: self.window_of(node), number }
    }

    /// The requests of a window, completed ones included.
    fn tickets(&self, window: usize) -> impl Iterator<Item = Ticket> + use<S> {
        let numbers = self.windows[window].first..self.windows[window].next_number();
        numbers.map(move |number| Ticket { window, number })
    }

    /// The requests of all windows, completed ones included.
    fn all_tickets(&self) -> impl Iterator<Item = Ticket> + use<S> {
        Vec::from_iter((0..self.windows.len()).map(|window| self.tickets(window))).into_iter().flatten()
    }

    /// The nodes that the requests of a window go to.
    fn remotes_of(&self, window: usize) -> impl Iterator<Item = &Remote<S>> {
        self.remotes.iter().skip(window).step_by(self.windows.len()).flatten()
    }

    /// Checks that a request can ever be sent. Returns its shard, if the protocol is sharded.
    #[inline(always)]
    pub fn admit(&self, tag: u16, args: &[u8]) -> Result<Option<u32>, AdmitError> {
        let room = self.frame_bytes.saturating_sub(64);
        if args.len() > room {
            return Err(AdmitError::TooLarge { bytes: args.len(), room });
        }
        self.is_sharded.then(|| self.shard(tag, args)).transpose()
    }

    /// The shard that takes a request of a sharded protocol, or why there is none.
    fn shard(&self, tag: u16, args: &[u8]) -> Result<u32, AdmitError> {
        let kind = self.kinds[usize::from(tag)].as_ref().expect("a known request");
        let shards = self.layout.roles[usize::from(kind.role)].partitions;
        match kind.route.and_then(|route| route(Req { session: 0, number: 0 }, &mut Reader::new(args))) {
            None => Err(AdmitError::NoKey),
            Some(shard) if kind.is_per_shard && shard >= shards.into() => {
                Err(AdmitError::NoSuchShard { shard, shards })
            }
            Some(route) => Ok(partition_of(route, shards)),
        }
    }

    /// The partition that accepts a request, at any instance. `None` if the arguments are malformed.
    #[inline]
    fn partition(&self, tag: u16, Ticket { window, number }: Ticket, args: &[u8]) -> Option<u32> {
        let kind = self.kinds[usize::from(tag)].as_ref().expect("a known request");
        let Some(by) = kind.route else { return Some(0) };
        let partitions = self.layout.roles[usize::from(kind.role)].partitions;
        let by = by(Req { session: self.windows[window].session, number }, &mut Reader::new(args))?;
        Some(partition_of(by, partitions))
    }

    #[inline]
    fn node(&self, role: u16, instance: u32, partition: u32) -> u32 {
        self.layout.first(role) + instance * self.layout.roles[usize::from(role)].partitions + partition
    }

    /// Picks the next available instance, round robin.
    fn next_up(&mut self, role: u16, partition: u32, now: Duration) -> u32 {
        let window = self.window_of(partition);
        let turn = self.windows[window].turn.wrapping_add(1);
        self.windows[window].turn = turn;
        self.first_up(role, partition, turn, now)
    }

    /// Starting at instance `from`, finds the first that is responsive, or else connected, or else a member.
    fn first_up(&self, role: u16, partition: u32, from: u32, now: Duration) -> u32 {
        let instances = self.layout.roles[usize::from(role)].instances;
        if instances == 1 {
            return self.node(role, 0, partition);
        }
        let nth = |i: u32| self.node(role, from.wrapping_add(i) % instances, partition);
        let find = |is: &dyn Fn(&Remote<S>) -> bool| {
            (0..instances).map(nth).find(|&node| self.remotes[node as usize].as_ref().is_some_and(is))
        };
        let is_up = |remote: &Remote<S>| remote.phase == Phase::Up && !remote.absent;
        find(&|remote| is_up(remote) && !remote.is_overdue(self.pace, now))
            .or_else(|| find(&is_up))
            .or_else(|| find(&|remote| !remote.absent))
            .unwrap_or(nth(0))
    }

    fn remote(&mut self, node: u32) -> &mut Remote<S> {
        self.remotes[node as usize].as_mut().expect("clients know the nodes that take requests")
    }

    #[inline(always)]
    fn pending_mut(&mut self, ticket: Ticket) -> Option<&mut Pending> {
        self.windows[ticket.window].slot(ticket.number)?.as_mut()
    }

    /// Sends a stored request, or queues it until its node can accept it.
    fn send(&mut self, ticket @ Ticket { window, number }: Ticket) {
        let session = self.windows[window].session;
        let Some(pending) = self.pending_mut(ticket) else { return };
        let (node, tag, traced, tries) = (pending.node, pending.tag, pending.traced, pending.tries);
        let args = pending.args.clone();
        let remote = self.remote(node);
        if !remote.takes() || !remote.waiting.is_empty() {
            return remote.waiting.push(number);
        }
        if remote.is_older && self.added.as_ref().is_some_and(|added| added.is_new(tag, &args)) {
            return self.await_upgrade(ticket);
        }
        let cause =
            traced.map(|first| Cause { trace: u128::from(session) << 64 | u128::from(first.get()), span: 0 });
        let Some(head) = self.head(node, cause) else {
            let name = &self.remote(node).name;
            let why = format!(
                "{name} does not accept speculative requests: wait for a barrier before you send it a request"
            );
            let outcome = if tries == 0 { CallError::NotSent(why) } else { CallError::Unknown(why) };
            return self.complete(ticket, Err(outcome));
        };
        if let Some(thread) = &mut self.thread {
            // The request returns to a node that redirected it, and that node must keep watching it.
            thread.unsure.remove(&(number, node));
        }
        self.remote(node).stream.headed(&head, false);
        let frame = self.write(ticket, tag, node, &args);
        let pending = self.pending_mut(ticket).expect("seen above");
        (pending.sent, pending.frame) = (true, frame);
    }

    /// Ends a request that some node or standby could not read yet.
    #[cold]
    fn await_upgrade(&mut self, ticket: Ticket) {
        let Some(pending) = self.pending_mut(ticket) else { return };
        let why = "the request is new, and not all nodes and standbys are known to be upgraded: \
                   `anabranch status` shows their versions"
            .to_string();
        // Another node may have taken an earlier attempt.
        let is_unknown = pending.resend && pending.tries > 0;
        self.complete(
            ticket,
            Err(if is_unknown { CallError::Unknown(why) } else { CallError::NotSent(why) }),
        );
    }

    /// Sends the requests that wait for `node`, as far as its queue has room.
    fn send_waiting(&mut self, node: u32) {
        for number in std::mem::take(&mut self.remote(node).waiting) {
            let ticket = self.ticket(node, number);
            if self.pending_mut(ticket).is_some_and(|p| p.node == node && !p.sent) {
                self.send(ticket);
            }
        }
    }

    /// Appends a request to a node's stream, and returns the position of its frame.
    #[inline]
    fn write(&mut self, Ticket { window, number }: Ticket, tag: u16, node: u32, args: &Bytes) -> u64 {
        let (low, soft) = (self.windows[window].first, FRAME.min(self.frame_bytes));
        let remote = self.remote(node);
        let stream = &mut remote.stream;
        if stream.open_len() > 0 && stream.open_len() + args.len() + 64 > soft {
            stream.close(false);
        }
        let (fresh, frame) = (stream.open_len() == 0, stream.next_seq());
        let payload = stream.payload(Kind::Requests);
        if fresh {
            payload.extend_from_slice(&low.to_le_bytes());
        }
        let head = u128::from(number) | u128::from(tag) << 64 | u128::from(args.len() as u32) << 80;
        // Whole words are written, since a load that spans two recent stores would stall.
        payload.extend_from_slice(&head.to_le_bytes());
        payload.truncate(payload.len() - 2);
        if args.len() < Tail::LEAST {
            args.append_to(payload);
        } else {
            stream.put_shared(Kind::Requests, &[Tail::new(args.clone())], usize::MAX, false);
            stream.close(false);
        }
        remote.dirty = true;
        frame
    }

    #[inline(always)]
    fn complete(&mut self, ticket: Ticket, outcome: Result<Bytes, CallError<Bytes>>) {
        let Some(&mut Pending { token, watched, .. }) = self.pending_mut(ticket) else { return };
        if watched {
            self.notify(
                ticket,
                if matches!(outcome, Ok(_) | Err(CallError::Refused(_))) { HEARD } else { LEFT },
            );
        }
        let window = &mut self.windows[ticket.window];
        window.pending[(ticket.number - window.first) as usize] = None;
        window.advance();
        self.open -= 1;
        self.done.push(Completion { token, outcome });
    }

    /// Tells the node that watches a request about its outcome (`HEARD` or `LEFT`). The notice is ordered after the
    /// request, even across reconnects.
    fn notify(&mut self, ticket @ Ticket { number, .. }: Ticket, word: u16) {
        let Some(node) = self.pending_mut(ticket).filter(|p| p.watched && p.sent).map(|p| p.node) else {
            return;
        };
        let thread = self.thread.as_mut().filter(|_| word == HEARD);
        if let Some((number, node)) =
            thread.map_or(Some((number, node)), |thread| thread.heard((number, node)))
        {
            self.notify_node(node, number, word);
        }
    }

    fn notify_node(&mut self, node: u32, number: u64, word: u16) {
        if self.remote(node).boot.is_some() {
            // The notice has no dependencies, and is not traced.
            self.remote(node).stream.headed(&[], false);
            self.write(self.ticket(node, number), word, node, &Bytes::new());
            // A node ticks after the frame with this notice, and must see it before later requests.
            if word == LEFT {
                self.remote(node).stream.close(false);
            }
        }
    }

    /// Abandons the watched requests whose tokens match `is_abandoned`.
    pub fn abandon(&mut self, is_abandoned: impl Fn(u64) -> bool) {
        for ticket in self.all_tickets() {
            if self.pending_mut(ticket).is_some_and(|p| p.watched && is_abandoned(p.token)) {
                self.complete(ticket, Err(CallError::Unknown("nobody waits for it".into())));
            }
        }
    }

    /// Closes open frames, and writes them to the sockets.
    pub fn flush(&mut self, now: Duration) {
        for node in 0..self.remotes.len() {
            if self.remotes[node].as_ref().is_some_and(|remote| !remote.waiting.is_empty() && remote.takes())
            {
                self.send_waiting(node as u32);
            }
            let Some(remote) = &mut self.remotes[node] else { continue };
            if !remote.dirty || remote.phase != Phase::Up {
                continue;
            }
            remote.dirty = false;
            if remote.stream.open_len() > 0 {
                remote.stream.close(false);
            }
            remote.stream.release_all();
            let Some(conn) = &mut remote.conn else { continue };
            if conn.flush(Some(&mut remote.stream), now).is_err() {
                self.broken(node, now);
            }
        }
    }

    /// Tells the nodes that this client is closing, so that they can drop its buffered responses.
    pub fn bye(&mut self, now: Duration) {
        self.flush(now);
        for remote in self.remotes.iter_mut().flatten() {
            if let (Some(conn), Phase::Up) = (&mut remote.conn, remote.phase) {
                conn.push(Header::side(Kind::Bye), &[]);
                // Best effort: nothing depends on this frame.
                let _ = conn.flush(Some(&mut remote.stream), now);
            }
        }
    }
}
