//! The client without its event loop: requests to streams, frames to completions.
//!
//! The loop around it (tokio or mio) dials what [`Client::dials`] asks for, says which sockets are ready, and
//! calls [`Client::flush`] before it waits. Requests are numbered one after the other while any is open, and kept in a window
//! indexed by number, so that a completion is found without hashing.
//!
//! Each shard of a sharded protocol has a window of its own, with its own session, leader and response time. So a stalled shard
//! delays only its own keys, and no two shards see the same `Req`.

mod alarms;
mod late;
mod speculate;
mod take;
mod window;

use super::conn::{Conn, Sock};
use super::receive::ACK_BYTES;
use super::{HEARD, LEFT, Pace};
use crate::data::Bytes;
use crate::id::Req;
use crate::node::{Layout, NodeIndex, Protocol, RequestRoute, instance_of, partition_of, shard_of, shards};
use crate::session::directory::Directory;
use crate::session::frame::{Cause, Header, Kind, Tail};
use crate::session::hello::{self, Refusal, Who};
use crate::session::stream::Stream;
use crate::session::version::Version;
use crate::sessions::REMEMBERED_FOR;
use crate::wire::Reader;
use alarms::Alarm;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use window::{Ticket, Window};

const SILENT: Duration = Duration::from_secs(5);
/// A request that may be repeated goes to another instance after this time without an answer, or after four times what
/// answers take; and again after twice as long.
const RETRY_AFTER: Duration = Duration::from_millis(300);
/// Nor sooner than so long for each of its bytes, within half of the time that it has left.
const PER_BYTE: Duration = Duration::from_micros(2);
/// Redirects followed at once; later ones wait a little, since nobody seems to know.
const QUICK_REDIRECTS: u32 = 3;
/// How long they wait, and those to the node that was just asked.
const REDIRECT_PAUSE: Duration = Duration::from_millis(20);
/// With more than this on its way to a node, further requests for it wait, as if it were out of reach.
const QUEUE_BYTES: usize = 4 << 20;
/// While requests are open, numbers go up by one. Replicas would forget a session that is never idle, and take none of its requests any more.
const MOST_LAG_US: u64 = REMEMBERED_FOR.as_micros() as u64 / 5;
/// So often a client that reaches nobody tries the seats that its deployment file calls spare: all others may have left.
const SPARE_PAUSE: Duration = Duration::from_millis(500);
/// A frame of several requests has so many bytes at most: a node takes it whole, and can begin on the first while the next is on its way.
const FRAME: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Down,
    Dialled,
    Greeted,
    /// It has agreed to talk, and has yet to say whether it speculates.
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
    problem: Option<String>,
    refusal: Option<Refusal>,
    /// Its seat is empty.
    absent: bool,
    /// Which start of the node it is, or was when it was last reached.
    incarnation: u64,
    /// The boot of that one. It stays when the node is gone.
    last_boot: Option<u64>,
    /// What it says is certain, and it takes only what is.
    certain: bool,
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
        }
    }

    /// Whether it has missed a sign of life.
    fn is_overdue(&self, pace: Pace, now: Duration) -> bool {
        self.conn.as_ref().is_some_and(|conn| now.saturating_sub(conn.last_heard) > pace.beat + 2 * pace.look)
    }

    /// Whether a request can be sent now.
    fn takes(&self) -> bool {
        self.phase == Phase::Up && self.stream.queued() <= QUEUE_BYTES
    }
}

#[derive(Clone, Debug)]
struct RequestKind {
    role: u16,
    answered_by: Vec<u16>,
    resend: bool,
    /// Nodes want to hear what became of it.
    watched: bool,
    by: bool,
    route: Option<RequestRoute>,
    /// Its route is the number of a shard.
    is_per_shard: bool,
}

struct Pending {
    token: u64,
    tag: u16,
    /// Where it is, or waits to go.
    node: u32,
    /// The instance that its caller has named.
    named: Option<u32>,
    sent: bool,
    resend: bool,
    watched: bool,
    /// Kept, since it may have to be sent again, or elsewhere.
    args: Bytes,
    /// How often it was repeated or redirected.
    tries: u32,
    /// How often it got no answer in time.
    repeats: u32,
    /// If it is traced: the number that it had first.
    traced: Option<NonZeroU64>,
    since: Duration,
    deadline: Duration,
    /// When it is repeated, if it is.
    retry_at: Option<Duration>,
}

/// A client of a deployment: a session with each node that takes or answers requests.
pub struct Client<S> {
    deployment: u64,
    version: Version,
    layout: Arc<Layout>,
    layout_hash: u64,
    directory: Directory,
    frame_bytes: usize,
    is_sharded: bool,
    /// How often it has greeted.
    greetings: u64,
    /// One request in so many is traced; 0: none.
    traced: u64,
    /// By tag.
    kinds: Vec<Option<RequestKind>>,
    /// By node number; only those that a client talks to.
    remotes: Vec<Option<Remote<S>>>,
    /// By shard.
    windows: Vec<Window>,
    /// How long after 1970 time began, if numbers follow the time.
    epoch: Option<Duration>,
    numbers_tell_time: bool,
    open: usize,
    /// Requests that have ended since this was emptied.
    pub done: Vec<Completion>,
    /// If it speculates.
    thread: Option<speculate::Thread>,
    /// Barriers that have ended since this was emptied ([`Client::barrier`]): whether what was answered before is certain, or lost.
    pub passed: Vec<(u64, bool)>,
    house_at: Duration,
    /// How often it looks after its connections.
    pub pace: Pace,
}

/// Longer than anybody waits, and short enough to be added to any clock.
const FOR_EVER: Duration = Duration::from_hours(100 * 365 * 24);

/// The session of a client's requests to a shard. That of shard 0 is the client's own.
pub fn shard_session(session: u64, shard: u32) -> u64 {
    session ^ u64::from(shard) << 32
}

/// Enough for [`FOR_EVER`].
fn nanos(time: Duration) -> u64 {
    time.as_nanos() as u64
}

/// Which instance is asked first. It may redirect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// The client chooses.
    Any,
    /// The one that the last redirect has named; the next one if that is not heard, or has left a request unanswered.
    Leader,
    /// The one that a key belongs to, by the route of the `by` argument.
    Key(u64),
    /// This one. If it is down, the request waits for it.
    Instance(u32),
}

impl From<Option<u64>> for To {
    fn from(route: Option<u64>) -> To {
        route.map_or(To::Any, To::Key)
    }
}

/// The end of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// What was given to [`Client::submit`].
    pub token: u64,
    /// The encoded reply columns, or the encoded error.
    pub outcome: Result<Bytes, CallError<Bytes>>,
}

/// How a call ended, if not with an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError<E> {
    /// The protocol refused: it was not done and will not be.
    Refused(E),
    /// It was not done: it never left this client, or whoever it was sent to redirected it until time ran out.
    NotSent(String),
    /// It was sent, and then no answer came: it may have been done, or may yet be.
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
    /// A client of the nodes of a layout. `names` are those of the nodes, `deployment` is the id that they know; no other client may
    /// ever have the same `session`.
    pub fn new(
        protocol: &dyn Protocol,
        layout: Arc<Layout>,
        names: &[String],
        deployment: u64,
        frame_bytes: usize,
        session: u64,
        now: Duration,
    ) -> Client<S> {
        let requests = protocol.requests();
        let mut roles: Vec<u16> =
            requests.iter().flat_map(|r| r.answered_by.iter().copied().chain([r.role])).collect();
        roles.sort_unstable();
        roles.dedup();
        let remote = |(i, name): (usize, &String)| {
            let seat = layout.seat(NodeIndex(i as u32)).expect("a name per node");
            roles.contains(&seat.role).then(|| Remote::new(name.clone(), now))
        };
        let remotes = names.iter().enumerate().map(remote).collect();
        let mut kinds = vec![None; requests.iter().map(|r| usize::from(r.tag) + 1).max().unwrap_or(0)];
        for r in &requests {
            kinds[usize::from(r.tag)] = Some(RequestKind {
                role: r.role,
                answered_by: r.answered_by.clone(),
                resend: r.resend,
                watched: r.gone.is_some(),
                by: r.by.is_some(),
                route: r.route,
                is_per_shard: protocol.per_shard_requests().contains(&r.tag),
            });
        }
        // The turn is such that instance 0 is next.
        let window =
            |shard| Window::new(shard_session(session, shard), vec![0; layout.roles.len()], u32::MAX);
        Client {
            deployment,
            version: Version::new(protocol, Who::Client(session)),
            layout_hash: hello::layout_hash(&layout),
            windows: (0..shards(protocol, &layout)).map(window).collect(),
            layout,
            directory: Directory::default(),
            frame_bytes,
            is_sharded: protocol.is_sharded(),
            greetings: 0,
            traced: 0,
            kinds,
            remotes,
            epoch: None,
            numbers_tell_time: super::clock::numbers_tell_time(protocol)
                && protocol.requests().iter().any(|request| request.resend),
            open: 0,
            done: Vec::new(),
            thread: None,
            passed: Vec::new(),
            house_at: now,
            pace: Pace::default(),
        }
    }

    /// A new client of the same deployment, with a session of its own, for which time begins now.
    pub fn another(&self, session: u64) -> Client<S> {
        let remote = |known: &Remote<S>| {
            let absent = known.absent;
            Remote { absent, ..Remote::new(known.name.clone(), Duration::ZERO) }
        };
        let window = |(shard, known): (u32, &Window)| {
            Window::new(shard_session(session, shard), known.preferred.clone(), known.turn)
        };
        Client {
            deployment: self.deployment,
            version: self.version.clone(),
            layout: self.layout.clone(),
            layout_hash: self.layout_hash,
            frame_bytes: self.frame_bytes,
            is_sharded: self.is_sharded,
            greetings: 0,
            traced: self.traced,
            directory: self.directory.clone(),
            kinds: self.kinds.clone(),
            remotes: self.remotes.iter().map(|known| known.as_ref().map(remote)).collect(),
            epoch: None,
            numbers_tell_time: self.numbers_tell_time,
            open: 0,
            windows: (0..).zip(&self.windows).map(window).collect(),
            done: Vec::new(),
            thread: None,
            passed: Vec::new(),
            house_at: Duration::ZERO,
            pace: self.pace,
        }
    }

    /// Begins with these instances, by role, and not with the first ones.
    pub fn begin_with(&mut self, instances: Vec<u32>) {
        for window in &mut self.windows {
            (window.turn, window.preferred) = (instances.iter().sum(), instances.clone());
        }
    }

    /// Uses one session for all shards, so that requests have the `Req`s that they would have without shards. Call it before the
    /// client connects.
    #[doc(hidden)]
    pub fn share_session(&mut self) {
        self.windows.truncate(1);
    }

    /// Lets nodes be of other versions, by fingerprint, as far as they know the requests of this one.
    pub fn get_on_with(&mut self, versions: &[u64]) {
        self.version.compatible = versions.to_vec();
    }

    /// Takes over which seats are empty, and where nodes are that have moved. Those that it talks to tell it, too.
    pub fn learn(&mut self, directory: &Directory, now: Duration) {
        for seat in self.directory.merge(directory) {
            let absent = self.directory.is_absent(seat);
            let Some(Some(remote)) = self.remotes.get_mut(seat as usize) else { continue };
            remote.absent = absent;
            (remote.refusal, remote.backoff) = (None, Duration::ZERO);
            let waiting = std::mem::take(&mut remote.waiting);
            self.broken(seat as usize, now);
            if absent {
                self.lost(seat as usize, now);
            }
            // They go to another instance, or wait again.
            waiting.into_iter().for_each(|number| self.retry_at(self.ticket(seat, number), now));
        }
    }

    /// Which seats are empty, and where nodes are that have moved.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// Has one request in so many traced; 0: none.
    pub fn trace(&mut self, one_in: u64) {
        self.traced = one_in;
    }

    /// Lets the numbers of requests follow the time, of which 0 was so long after 1970: by them, machines tell for how long a
    /// session was silent, and when to forget it. Otherwise they count from 1.
    pub fn number_by_time(&mut self, epoch: Duration) {
        self.epoch = Some(epoch);
    }

    /// The session's number. Further shards have [sessions of their own](shard_session).
    pub fn session(&self) -> u64 {
        self.windows[0].session
    }

    /// Stands for how the nodes are numbered.
    pub fn layout_hash(&self) -> u64 {
        self.layout_hash
    }

    /// Requests without a completion.
    pub fn open(&self) -> usize {
        self.open
    }

    /// Whether no more may be submitted: an old request that is repeated would be so far behind that replicas take it for forgotten. Or
    /// numbers have to catch up with the time, which would put all open requests that far behind.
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

    /// Whether it [is far ahead](Client::is_far_ahead), or requests for some node would only pile up here.
    pub fn clogged(&self) -> bool {
        self.is_far_ahead() || self.remotes.iter().flatten().any(|r| r.stream.queued() > QUEUE_BYTES)
    }

    /// Whether some request can be made, since each role that takes or answers it has a node that agreed to talk; and whether all nodes have.
    ///
    /// Fails if none can since all nodes of a role refuse to talk to this client, with one of them and its reason. To a client, one that refuses beside others
    /// is down.
    pub fn connected(&self) -> Result<(bool, bool), (NodeIndex, Refusal)> {
        let nodes =
            self.remotes.iter().zip(0..).filter_map(|(remote, i)| Some((NodeIndex(i), remote.as_ref()?)));
        let nodes: Vec<_> = nodes.filter(|(_, remote)| !remote.absent).collect();
        let role = |node: NodeIndex| self.layout.seat(node).expect("a known node").role;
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
        if let Some(refused) = refused.filter(|_| !without(&refusing)) {
            return Err(refused);
        }
        let enough = without(&missing);
        Ok((enough, nodes.iter().all(up)))
    }

    /// Whether each node is connected, or is known not to be there.
    pub fn has_tried_all(&self) -> bool {
        let open =
            |remote: &Remote<S>| remote.phase != Phase::Up && !remote.absent && remote.problem.is_none();
        !self.remotes.iter().flatten().any(open)
    }

    /// The first node that is not connected, and why.
    pub fn unreachable(&self) -> Option<(NodeIndex, String)> {
        let down = |remote: &Remote<S>| remote.phase != Phase::Up && !remote.absent;
        let i = self.remotes.iter().position(|remote| remote.as_ref().is_some_and(down))?;
        let problem = self.remotes[i].as_ref()?.problem.clone();
        Some((NodeIndex(i as u32), problem.unwrap_or_else(|| "no response".into())))
    }

    /// Nodes to dial now. Answer each with [`Client::dialled`].
    pub fn dials(&mut self, now: Duration) -> Vec<usize> {
        let mut dials = Vec::new();
        let is_due = |remote: &Remote<S>| remote.dial_at.is_some_and(|at| at <= now);
        // Whoever is connected says who has joined.
        let tells = |remote: &Remote<S>| remote.phase == Phase::Up && !remote.absent;
        for i in 0..self.remotes.len() {
            if !self.remotes[i].as_ref().is_some_and(is_due) {
                continue;
            }
            let told = self.remotes_of(self.window_of(i as u32)).any(tells);
            let remote = self.remote(i as u32);
            remote.dial_at = (remote.absent && told).then_some(now + SPARE_PAUSE);
            if remote.dial_at.is_none() {
                dials.push(i);
            }
        }
        dials
    }

    /// A connect was begun, or could not be.
    pub fn dialled(&mut self, node: usize, socket: io::Result<S>, now: Duration) {
        let Some(remote) = &mut self.remotes[node] else { return };
        match socket {
            Ok(socket) => {
                remote.conn = Some(Conn::new(socket, now));
                remote.phase = Phase::Dialled;
            }
            Err(error) => {
                remote.problem = Some(error.to_string());
                self.broken(node, now);
            }
        }
    }

    /// The socket of a node's connection.
    pub fn socket(&mut self, node: usize) -> Option<&mut S> {
        self.remotes[node].as_mut()?.conn.as_mut().map(|conn| &mut conn.sock)
    }

    /// Whether a node's connection waits for its socket to take more, or to be connected.
    pub fn wants_write(&self, node: usize) -> bool {
        let Some(Some(remote)) = self.remotes.get(node) else { return false };
        remote.phase == Phase::Dialled || remote.conn.as_ref().is_some_and(|conn| conn.blocked)
    }

    /// The number of nodes, those included that this client does not talk to.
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

    /// The same without a copy of the arguments.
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
        if self.is_void(token) {
            return;
        }
        let kind =
            self.kinds.get(usize::from(tag)).and_then(Option::as_ref).expect("a request of this protocol");
        let role = kind.role;
        let (resend, watched) = (kind.resend, kind.watched);
        let instances = self.layout.roles[usize::from(role)].instances;
        let room = self.frame_bytes.saturating_sub(64);
        if args.len() > room {
            let why =
                format!("{} bytes of arguments exceed the frame limit, which leaves {room}", args.len());
            self.done.push(Completion { token, outcome: Err(CallError::NotSent(why)) });
            return;
        }
        let shard = match self.is_sharded.then(|| self.shard(tag, &args)).transpose() {
            Ok(shard) => shard,
            Err(why) => return self.done.push(Completion { token, outcome: Err(CallError::NotSent(why)) }),
        };
        // The nodes of the first instance have the numbers of their shards.
        let index = shard.map_or(0, |shard| self.window_of(shard));
        let window = &mut self.windows[index];
        if let (Some(epoch), true) = (self.epoch, window.pending.is_empty()) {
            (window.first, window.lags) = (window.first.max((epoch + now).as_micros() as u64), false);
        }
        let (number, preferred) = (window.next_number(), window.preferred[usize::from(role)]);
        let ticket = Ticket { window: index, number };
        let Some(partition) = shard.or_else(|| self.partition(tag, ticket, &args)) else {
            let why = "the arguments do not fit the request".to_string();
            return self.done.push(Completion { token, outcome: Err(CallError::NotSent(why)) });
        };
        let to = to.into();
        let node = match to {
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
                let last = self.node(role, preferred, partition);
                if self.remote(last).phase == Phase::Up { last } else { self.next_up(role, partition, now) }
            }
            _ => self.next_up(role, partition, now),
        };
        self.open += 1;
        // Later repeats might not be recognised.
        let patience = timeout.min(if resend { REMEMBERED_FOR / 2 } else { FOR_EVER });
        let deadline = now + patience;
        let traced = self.traced > 0 && number.is_multiple_of(self.traced);
        // The usual case of `send`, before the request is stored.
        let remote = self.remote(node);
        let sent = remote.takes() && remote.waiting.is_empty() && !traced && self.thread.is_none();
        if sent {
            self.remote(node).stream.headed(&[], false);
            self.write(ticket, tag, node, &args);
        }
        let fresh = Pending {
            token,
            tag,
            node,
            named: if let To::Instance(instance) = to { Some(instance) } else { None },
            sent,
            resend,
            watched,
            args,
            tries: 0,
            repeats: 0,
            traced: NonZeroU64::new(number).filter(|_| traced),
            since: now,
            deadline,
            retry_at: None,
        };
        self.windows[index].queue(fresh);
        if resend {
            self.repeat_later(ticket, now);
        }
        if !sent {
            self.send(ticket);
        }
    }

    /// Has a request repeated if its answer is late. A long one may take longer, and costs more to repeat.
    fn repeat_later(&mut self, ticket: Ticket, now: Duration) {
        let usual_ns = self.windows[ticket.window].usual_ns;
        let Some(pending) = self.pending_mut(ticket) else { return };
        // Multiplying a `Duration` costs a division.
        let travel = (nanos(PER_BYTE) * pending.args.len() as u64)
            .min(nanos(pending.deadline.saturating_sub(now)) / 2);
        let patience = nanos(RETRY_AFTER).max(4 * usual_ns) << pending.repeats.min(4);
        self.retry_at(ticket, now + Duration::from_nanos(patience.max(travel)));
    }

    /// The window of the requests that go to a node.
    #[inline]
    fn window_of(&self, node: u32) -> usize {
        shard_of(NodeIndex(node), self.windows.len() as u32) as usize
    }

    /// The request that a node knows by this number.
    #[inline]
    fn ticket(&self, node: u32, number: u64) -> Ticket {
        Ticket { window: self.window_of(node), number }
    }

    /// The requests of a window, completed ones included.
    fn tickets(&self, window: usize) -> impl Iterator<Item = Ticket> + use<S> {
        let numbers = self.windows[window].first..self.windows[window].next_number();
        numbers.map(move |number| Ticket { window, number })
    }

    /// The same for all windows.
    fn all_tickets(&self) -> impl Iterator<Item = Ticket> + use<S> {
        Vec::from_iter((0..self.windows.len()).map(|window| self.tickets(window))).into_iter().flatten()
    }

    /// The nodes that the requests of a window go to.
    fn remotes_of(&self, window: usize) -> impl Iterator<Item = &Remote<S>> {
        self.remotes.iter().skip(window).step_by(self.windows.len()).flatten()
    }

    /// The shard that takes a request of a sharded protocol, or why there is none.
    fn shard(&self, tag: u16, args: &[u8]) -> Result<u32, String> {
        let kind = self.kinds[usize::from(tag)].as_ref().expect("a known request");
        let shards = self.layout.roles[usize::from(kind.role)].partitions;
        match kind.route.and_then(|route| route(Req { session: 0, number: 0 }, &mut Reader::new(args))) {
            None => Err("the request has no key (see `Machine::key`), so no shard takes it".into()),
            Some(shard) if kind.is_per_shard && shard >= shards.into() => {
                Err(format!("there is no shard {shard}: the deployment has {shards}, counted from 0"))
            }
            Some(route) => Ok(partition_of(route, shards)),
        }
    }

    /// The partition that takes a request, at whichever instance; `None` if the arguments are malformed.
    fn partition(&self, tag: u16, Ticket { window, number }: Ticket, args: &[u8]) -> Option<u32> {
        let kind = self.kinds[usize::from(tag)].as_ref().expect("a known request");
        let Some(by) = kind.route else { return Some(0) };
        let partitions = self.layout.roles[usize::from(kind.role)].partitions;
        let by = by(Req { session: self.windows[window].session, number }, &mut Reader::new(args))?;
        Some(partition_of(by, partitions))
    }

    fn node(&self, role: u16, instance: u32, partition: u32) -> u32 {
        self.layout.first(role) + instance * self.layout.roles[usize::from(role)].partitions + partition
    }

    /// The instances in turn, as far as they are there.
    fn next_up(&mut self, role: u16, partition: u32, now: Duration) -> u32 {
        let window = self.window_of(partition);
        let turn = self.windows[window].turn.wrapping_add(1);
        self.windows[window].turn = turn;
        self.first_up(role, partition, turn, now)
    }

    /// From an instance on, the first that is heard; or else connected; or else has a seat.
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

    /// Sends a request that keeps its arguments, or lets it wait for its node.
    fn send(&mut self, ticket @ Ticket { window, number }: Ticket) {
        let session = self.windows[window].session;
        let Some(pending) = self.pending_mut(ticket) else { return };
        let (node, tag, traced, tries) = (pending.node, pending.tag, pending.traced, pending.tries);
        let args = pending.args.clone();
        let remote = self.remote(node);
        if !remote.takes() || !remote.waiting.is_empty() {
            return remote.waiting.push(number);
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
            // It was redirected from there, and is to be watched on.
            thread.unsure.remove(&(number, node));
        }
        self.remote(node).stream.headed(&head, false);
        self.write(ticket, tag, node, &args);
        self.pending_mut(ticket).expect("seen above").sent = true;
    }

    /// Sends what waits for a node, as far as it takes that.
    fn send_waiting(&mut self, node: u32) {
        for number in std::mem::take(&mut self.remote(node).waiting) {
            let ticket = self.ticket(node, number);
            if self.pending_mut(ticket).is_some_and(|p| p.node == node && !p.sent) {
                self.send(ticket);
            }
        }
    }

    #[inline]
    fn write(&mut self, Ticket { window, number }: Ticket, tag: u16, node: u32, args: &Bytes) {
        let (low, soft) = (self.windows[window].first, FRAME.min(self.frame_bytes));
        let remote = self.remote(node);
        let stream = &mut remote.stream;
        if stream.open_len() > 0 && stream.open_len() + args.len() + 64 > soft {
            stream.close(false);
        }
        let fresh = stream.open_len() == 0;
        let payload = stream.payload(Kind::Requests);
        if fresh {
            payload.extend_from_slice(&low.to_le_bytes());
        }
        let head = u128::from(number) | u128::from(tag) << 64 | u128::from(args.len() as u32) << 80;
        payload.extend_from_slice(&head.to_le_bytes()[..14]);
        if args.len() < Tail::LEAST {
            args.append_to(payload);
        } else {
            stream.put_shared(Kind::Requests, &[Tail::new(args.clone())], usize::MAX, false);
            stream.close(false);
        }
        remote.dirty = true;
    }

    #[inline(always)]
    fn complete(&mut self, ticket: Ticket, outcome: Result<Bytes, CallError<Bytes>>) {
        let Some(&mut Pending { token, watched, .. }) = self.pending_mut(ticket) else { return };
        if watched {
            self.tell(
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

    /// Tells the node that watches a request what became of it. The word follows the request, also over another connection.
    fn tell(&mut self, ticket @ Ticket { number, .. }: Ticket, word: u16) {
        let Some(node) = self.pending_mut(ticket).filter(|p| p.watched && p.sent).map(|p| p.node) else {
            return;
        };
        let thread = self.thread.as_mut().filter(|_| word == HEARD);
        if let Some((number, node)) =
            thread.map_or(Some((number, node)), |thread| thread.heard((number, node)))
        {
            self.tell_node(node, number, word);
        }
    }

    fn tell_node(&mut self, node: u32, number: u64, word: u16) {
        if self.remote(node).boot.is_some() {
            // It rests on nothing, and is not traced.
            self.remote(node).stream.headed(&[], false);
            self.write(self.ticket(node, number), word, node, &Bytes::new());
            // A node takes a frame whole, and is to hear this before what follows.
            if word == LEFT {
                self.remote(node).stream.close(false);
            }
        }
    }

    /// Gives up the watched requests for whose tokens nobody waits any more.
    pub fn abandon(&mut self, unwanted: impl Fn(u64) -> bool) {
        for ticket in self.all_tickets() {
            if self.pending_mut(ticket).is_some_and(|p| p.watched && unwanted(p.token)) {
                self.complete(ticket, Err(CallError::Unknown("nobody waits for it".into())));
            }
        }
    }

    /// Closes frames and writes.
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

    /// Says good-bye, so that nodes need not keep answers.
    pub fn bye(&mut self, now: Duration) {
        self.flush(now);
        for remote in self.remotes.iter_mut().flatten() {
            if let (Some(conn), Phase::Up) = (&mut remote.conn, remote.phase) {
                conn.push(Header::side(Kind::Bye), &[]);
                // Nothing depends on it.
                let _ = conn.flush(Some(&mut remote.stream), now);
            }
        }
    }
}
