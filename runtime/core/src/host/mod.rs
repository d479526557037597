//! The host: a node's life without I/O, and a client's.
//!
//! Whatever keeps a node safe among others is decided here: greetings and incarnations, sessions, macro-steps, what
//! leaves and when, pressure, limits, when to take a snapshot. [`Outside`] is what the host needs of the world (a network,
//! a disk, an application to tell); time is an argument. The TCP runtime and the simulator are shells around it, so that what
//! the simulator tries is what runs.
//!
//! A [`Host::round`] takes what has arrived (up to a bound), runs a macro-step on it, and writes once to each destination.
//! Batching is adaptive by itself: what arrives during a round is the next round's batch. At a small load a round finds the processor's
//! caches cold, and costs by the code that it runs through: so what few rounds need is kept out of line (`#[cold]`).
//!
//! **Durability.** A round's log record is appended; its frames are closed but not released until the record is stable.
//! The host goes on ticking meanwhile, so that many rounds share a sync. Where nodes speculate (`speculate.rs`), only
//! what leaves the system waits.
//!
//! **Pressure.** Messages between nodes are always taken, so cycles of messages cannot block. What is throttled is
//! the source: while any receiver is slow, or the disk, the node before it says so to all others (*pressed*), and no node
//! takes requests. That lasts only as long as it helps: a receiver or a disk that makes no progress for half a second, or has not
//! caught up after five, and a node that was not heard for a while, hold nobody up. Nor does a minority of a role that votes, for more than a
//! tenth of the time: catching up between pauses, it would set the pace of all. If too much waits for such a receiver, it
//! is given up: what waits for it is dropped, and its incarnation is refused from then on, which is a crash of the receiver as
//! far as the protocol can tell. However long a single message is, that is no falling behind.

mod ahead;
mod arbiter;
mod barrier;
pub mod client;
mod clock;
mod conn;
mod counters;
mod ends;
mod give;
mod gone;
mod house;
mod journal;
mod links;
mod members;
mod speculate;
mod take;
mod trace;

pub use arbiter::Breach;
pub use conn::{Fill, Sock, append_by};
pub use counters::Counters;
pub use gone::{HEARD, LEFT};
pub use links::STRANGERS;
pub use members::DEPLOYMENT;
pub use speculate::Speculates;
pub use trace::{Input, Span};

use crate::id::Req;
use crate::node::{
    Batch, Broken, Layout, Node, NodeIndex, Outbox, Protocol, Seat, TickArgs, TimerRow, fate_of, shard_of,
    votes,
};
use crate::session::Fate;
use crate::session::directory::Directory;
use crate::session::extent::{Extent, Life};
use crate::session::frame::Cause;
use crate::session::hello::{self, Refusal, Who};
use crate::session::points::Points;
use crate::session::stream::Stream;
use crate::session::version::Version;
use crate::wire::{Reader, WireError};
use conn::Conn;
use rustc_hash::FxHashMap;
use speculate::Speculation;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// Timer rows fired per macro-step.
const TIMERS_AT_ONCE: usize = 4096;
/// Macro-steps on messages to itself before the network is looked at again.
const SELF_STEPS: u32 = 16;
/// So often the log says again what goes on: that arithmetic has no value, say.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Whoever makes no progress for so long holds nobody up any more.
pub const PATIENCE: Duration = Duration::from_millis(500);
/// Nor does whoever has too much to do for so long on end: it is slower than the others.
const CATCHES_UP: Duration = Duration::from_secs(5);

/// See [`Peer::lagged_at`].
const NOT_AGAIN: Duration = Duration::from_secs(60);
/// A node that others can do without is waited for during one in so many seconds, and for [`PATIENCE`] at a stretch.
const SPARED: u32 = 10;

/// Whether it is worth waiting for one that last made progress at `moved_at`, and last had little to do at `little_at`.
fn waiting_helps(now: Duration, moved_at: Duration, little_at: Duration) -> bool {
    now.saturating_sub(moved_at) < PATIENCE && now.saturating_sub(little_at) < CATCHES_UP
}

/// What a host needs of the world.
pub trait Outside {
    /// A connection.
    type Sock: Sock;
    /// Why the node cannot go on.
    type Error;

    /// Begins to connect to another node. `link` is the connection's number in [`Host::ready`].
    fn dial(&mut self, node: u32, link: usize) -> io::Result<Self::Sock>;
    /// A connection is over.
    fn hang_up(&mut self, _sock: Self::Sock) {}
    /// Some nodes came, left or moved: from now on they are dialled where this says, also after a restart.
    fn moved(&mut self, _directory: &Directory) -> Result<(), Self::Error> {
        Ok(())
    }

    /// It knows more of the lives of other nodes. After a restart these should be in [`Config::met`]; nothing waits until that is so.
    fn met(&mut self, _lives: &BTreeMap<u32, Life>) {}

    /// Whether nothing is logged: the node's durable state need not survive.
    fn forgets(&self) -> bool;
    /// Whether another start of the node may have taken its place unnoticed. Then what needs no record waits for one all the same:
    /// once it is stable, nobody had.
    fn contested(&self) -> bool {
        false
    }
    /// Appends a round's record to the log, and gives its number, from 1. It may take the bytes out of it.
    fn append(&mut self, record: &mut Vec<u8>) -> u64;
    /// Begins to make stable what was appended so far. Worlds whose disks do that by themselves need not say how.
    fn sync(&mut self) {}
    /// The last record that is stable.
    fn stable(&mut self) -> Result<u64, Self::Error>;
    /// Bytes appended and not stable.
    fn unstable_bytes(&self) -> usize;
    /// Whether the log has grown enough to be replaced by an image of the node, beyond the bytes that are `coming`
    /// ([`Node::coming_bytes`]): a snapshot would only write those again.
    fn wants_snapshot(&self, coming: u64) -> bool;
    /// Replaces all records up to this one by an image of the node as it was then, which is this one.
    fn snapshot(&mut self, node: &dyn Node, record: u64);

    /// Whether anybody wants to hear of durable events.
    fn listens(&self) -> bool;
    /// Hands rows of durable events to the application, which has taken them over when this returns.
    fn tell(&mut self, events: &Batch) -> Result<(), Self::Error>;

    /// Whether anybody wants to hear of traced requests.
    fn traces(&self) -> bool {
        false
    }
    /// The time within a round, for traces and for what work costs.
    fn clock(&self) -> Duration {
        Duration::ZERO
    }
    /// What a macro-step on a traced request gave has left the node.
    fn traced(&mut self, _span: &Span) {}
    /// Begins calls of functions outside ([`Outbox::calls`]). Their answers come by [`Host::answered`], if at all, with the number of the call:
    /// they are counted from 0 in the order in which they begin.
    fn call(&mut self, calls: &Batch);
}

/// Looks on while a host works, and may let things come about in another way that the language permits too. Nodes that serve
/// have none: `()`. Where nodes speculate, work is done again without it, from what the host has noted: then it must change neither messages nor
/// what ticks give.
pub trait Onlooker {
    /// Whether it needs all messages of a tick in the batches of their receivers. If not, long ones to several nodes are not copied for each.
    const READS_BATCHES: bool = true;

    /// Messages have come from a node, or from itself: gives those that it takes now.
    fn messages<'a>(&mut self, _from: u32, messages: &'a [u8]) -> Cow<'a, [u8]> {
        Cow::Borrowed(messages)
    }
    /// It has taken so many.
    fn taken(&mut self, _from: u32, _messages: u32) {}
    /// The node takes a request.
    fn request(&mut self, _tag: u16, _req: Req, _args: &[u8]) {}
    /// The node takes the message that a client has gone.
    fn gone(&mut self, _message: &[u8]) {}
    /// Timer rows may be due: puts them into the node's inbox and says how many. If they are not all that are due, they are noted.
    fn fire(&mut self, node: &mut dyn Node, now_ms: u64, _fired: &mut Vec<TimerRow>) -> usize {
        match node.next_due_ms().is_some_and(|due| due <= now_ms) {
            true => node.fire_due(now_ms, TIMERS_AT_ONCE),
            false => 0,
        }
    }
    /// The seed of the next tick, if it is not the host's own.
    fn seed(&mut self) -> Option<u64> {
        None
    }
    /// A tick is about to run.
    fn before(&mut self, _node: &dyn Node) {}
    /// A tick has run; what it wants done has not been looked at yet.
    fn after(&mut self, _args: &TickArgs, _result: &Result<(), Broken>, _out: &mut Outbox, _node: &dyn Node) {
    }
    /// The node has gone back to the state after this log record, since another one has lost what came later.
    fn undone(&mut self, _record: u64) {}
    /// A macro-step has ended.
    fn stepped(&mut self, _node: &dyn Node) {}
}

impl Onlooker for () {
    const READS_BATCHES: bool = false;
}

/// Bounds on what a node takes, keeps and sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Bytes taken from one connection per tick.
    pub batch_bytes: usize,
    /// A client's frame that is longer closes the connection. What nodes send takes as many frames as it needs.
    pub frame_bytes: usize,
    /// With more than this waiting for any receiver, no node takes requests.
    pub pressure_bytes: usize,
    /// With more than this waiting for a receiver that does not catch up, the receiver is given up: its incarnation must end.
    pub queue_bytes: usize,
    /// Log bytes after which a snapshot is taken.
    pub snapshot_bytes: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            batch_bytes: 256 << 10,
            frame_bytes: 16 << 20,
            pressure_bytes: 4 << 20,
            queue_bytes: 256 << 20,
            snapshot_bytes: 16 << 20,
        }
    }
}

/// How often a host or a client looks after its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// Between two looks.
    pub look: Duration,
    /// A connection that carried nothing for so long gets a sign of life. Well below the five seconds after which a silent one is
    /// taken for broken.
    pub beat: Duration,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { look: Duration::from_millis(100), beat: Duration::from_millis(400) }
    }
}

/// A record's length has 32 bits, and notes need some room.
const RECORD_BYTES: usize = 4_000_000_000;

#[cold]
fn too_much_to_log() -> Broken {
    Broken {
        message:
            "4 GB of durable rows or snapshots changed at once, which is more than one WAL record can hold"
                .into(),
    }
}

/// What a host is told about itself and the others.
pub struct Config {
    /// Names of all nodes, by number.
    pub names: Arc<[String]>,
    /// The role of each node.
    pub roles: Vec<u16>,
    /// By role: whether it [votes], and so gets on without a minority.
    pub votes: Vec<bool>,
    /// Its own number.
    pub me: u32,
    /// The deployment's id; 0 if it has none.
    pub deployment: u64,
    /// Its program, and which others it gets on with.
    pub version: Version,
    /// Of the layout that all have.
    pub layout: u64,
    /// Stands for what makes a change certain in this deployment: whether nodes have logs, which speculate, and whether one is the arbiter.
    /// Nodes that differ in it do not talk. 0 under group commit.
    pub durability: u64,
    /// Where its deployment file has it. Others refuse it if they know that it has moved from there.
    pub address: Option<std::net::SocketAddr>,
    /// Which start of the node this is.
    pub incarnation: u64,
    /// Whether it begins without its state, and the protocol is told so.
    pub replaced: bool,
    /// The nodes that begin and end together with it, and it itself.
    pub fate: Vec<NodeIndex>,
    /// A number that no other incarnation of any node has.
    pub boot: u64,
    /// By tag: whether the request may be repeated.
    pub resend: Vec<bool>,
    /// By tag: whether it is answered before the disk has what led to the answer.
    pub early_answers: Vec<bool>,
    /// By tag: that of the message which says that its client has gone, if a rule reads that.
    pub gone: BTreeMap<u16, u16>,
    /// Numbers of requests are taken for the time, by machines that forget sessions: none may come from the future.
    pub numbers_tell_time: bool,
    /// Tags of calls that begin before what they rest on is on the disk.
    pub early: Vec<u16>,
    /// Bounds.
    pub limits: Limits,
    /// Clients that may be connected at a time.
    pub guests: usize,
    /// Ticks after which a macro-step is taken to be endless.
    pub endless: u32,
    /// How often it looks after its connections.
    pub pace: Pace,
    /// How it speculates, if it does.
    pub speculates: Option<Speculates>,
    /// Which seats are empty, and where nodes are that have moved, as far as that is known.
    pub directory: Directory,
    /// How far its log went when it started.
    pub extent: Extent,
    /// Its role has nothing durable. Its log holds only notes, so what it sends rests neither on that log nor on what earlier lives took.
    pub stateless: bool,
    /// By node: the last life that earlier ones of this node have met ([`Outside::met`]).
    pub met: BTreeMap<u32, Life>,
}

impl Config {
    /// Whether this node is elsewhere by the directory than by its own deployment file.
    fn is_misplaced(&self) -> bool {
        self.directory.address(self.me).zip(self.address).is_some_and(|(is, here)| is != here)
    }

    /// Whether this node dials another one while they have no connection.
    fn dials(&self, peer: u32) -> bool {
        let (me, directory) = (self.me, &self.directory);
        !directory.is_absent(peer) && (peer < me || peer > me && directory.address(me).is_some())
    }

    /// For a seat in a deployment of a protocol.
    pub fn new(
        protocol: &dyn Protocol,
        layout: &Layout,
        seat: Seat,
        names: Arc<[String]>,
        incarnation: u64,
        boot: u64,
    ) -> Config {
        let requests = protocol.requests();
        let mut resend = vec![false; requests.iter().map(|r| usize::from(r.tag) + 1).max().unwrap_or(0)];
        let mut early_answers = resend.clone();
        for request in &requests {
            let tag = usize::from(request.tag);
            (resend[tag], early_answers[tag]) = (request.resend, request.early);
        }
        let early = |name: &str| protocol.functions().is_some_and(|functions| functions.bounds(name).early);
        let me = layout.index(seat).0;
        Config {
            names,
            roles: (0..layout.nodes()).filter_map(|node| Some(layout.seat(NodeIndex(node))?.role)).collect(),
            votes: (0..protocol.roles().len() as u16).map(|role| votes(protocol, role)).collect(),
            me,
            deployment: 0,
            version: Version::new(protocol, Who::Node(me)),
            layout: hello::layout_hash(layout),
            durability: 0,
            address: None,
            incarnation,
            replaced: false,
            fate: fate_of(&protocol.role_infos(), layout, NodeIndex(me)),
            boot,
            resend,
            early_answers,
            gone: requests.iter().filter_map(|r| Some((r.tag, r.gone?))).collect(),
            numbers_tell_time: clock::numbers_tell_time(protocol),
            early: protocol.calls().iter().filter(|call| early(call.name)).map(|call| call.tag).collect(),
            limits: Limits::default(),
            guests: usize::MAX,
            endless: 1_000_000,
            pace: Pace::default(),
            speculates: None,
            directory: Directory::default(),
            extent: Extent::default(),
            stateless: false,
            met: BTreeMap::new(),
        }
    }
}

/// Why a node ends that was not told to.
#[derive(Debug)]
pub enum Exit<E> {
    /// The program broke one of its own rules.
    Broken(Broken),
    /// Messages were dropped, which has to be a crash of their receiver or of their sender.
    GivenUp {
        /// The node that dropped them; `None` if this one did.
        by: Option<String>,
    },
    /// The node was started again since, somewhere else, or it was removed or moved.
    Superseded {
        /// Who knows that.
        by: String,
    },
    /// It was silent for too long, and the others have gone on without what it did after this record of its log, which it has to give up
    /// before it starts again.
    CutOff {
        /// The last record that stays.
        record: u64,
    },
    /// A node that shares its fate has restarted. The shell resets this node as after a crash, with a new host.
    Outlived {
        /// That node.
        fellow: String,
    },
    /// Work that was done again gave something else than before.
    Differs,
    /// The world failed it.
    Outside(E),
}

impl<E> From<Broken> for Exit<E> {
    fn from(broken: Broken) -> Exit<E> {
        Exit::Broken(broken)
    }
}

/// Another node, as seen from here.
#[derive(Default)]
struct Peer {
    stream: Stream,
    link: Option<usize>,
    /// Its incarnation, once met.
    boot: Option<u64>,
    /// The [number](crate::session::frame::Header::greeting) of the last greeting of that which was taken.
    greeting: u64,
    /// The last life that was met, also before this node was restarted.
    life: Life,
    /// It asks for no more requests.
    pressed: bool,
    /// Whether it was given up.
    fate: Fate,
    /// What it has said to have received, and when that last grew, or little waited for it.
    acked: u64,
    moved_at: Duration,
    /// When little last waited for it.
    little_at: Duration,
    /// When a connection with it last ended while much waited for it, or it was waited for too often. It is not waited for again soon, or each of
    /// its lives would hold everybody up.
    lagged_at: Option<Duration>,
    /// Since when it is waited for though others could do without it, as far as that is not in `owes_until` yet.
    waited_since: Option<Duration>,
    /// When it will have made up for that: see [`SPARED`].
    owes_until: Duration,
    /// When something last came from it, over a connection that is gone; or when it took its seat.
    heard_at: Duration,
    /// When to dial next, and how long to wait after that.
    dial_at: Option<Duration>,
    backoff: Duration,
    /// Why the two have not talked since they last did, if one of them has said why.
    refusal: Option<String>,
    /// Its member slot is empty, or it is `foreign`.
    absent: bool,
    /// It belongs to another shard, so the two nodes never connect.
    foreign: bool,
    /// How far its clock was ahead of this node's when they last met, if it said so.
    ahead_ms: Option<i64>,
}

impl Peer {
    /// Whether more than so many bytes wait for it that are not under way.
    fn lacks_more_than(&self, bytes: usize) -> bool {
        let queued = self.stream.queued();
        queued > bytes && queued - self.stream.under_way() > bytes
    }

    fn has_lagged(&self, now: Duration) -> bool {
        self.lagged_at.is_some_and(|at| now < at + NOT_AGAIN)
    }
}

/// A client, connected or gone a short while ago.
struct Client {
    session: u64,
    stream: Stream,
    link: Option<usize>,
    boot: Option<u64>,
    greeting: u64,
    /// Numbers of requests that may be repeated and were taken for the macro-step after so many, in order: in one a
    /// request is taken once.
    seen: Vec<u64>,
    seen_for: u64,
    /// It sent something malformed, asked for too much, or has said good-bye.
    banned: bool,
    lost_at: Duration,
    /// The last frame that it has acknowledged, and when it was last seen to read, or to have nothing to read.
    read: (u64, Duration),
    dirty: bool,
    /// It has said that it wants answers at once, and its requests say what they rest on.
    speculates: bool,
    /// Its answers say what they rest on, and leave at once.
    at_once: bool,
    /// Among its answers that have not left is one that waits for the disk.
    waits: bool,
}

/// Whom a connection is with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum With {
    /// Accepted, not introduced.
    Stranger,
    /// Connecting to a node.
    Dialled(u32),
    /// Connected to a node that has not agreed yet.
    Greeted(u32),
    Node(u32),
    /// By number in [`Host::clients`].
    Client(usize),
    Tool,
}

struct Link<S> {
    conn: Conn<S>,
    with: With,
    /// The socket may hold more.
    readable: bool,
    opened: Duration,
    /// For how many rounds its next frame, a traced one, has waited.
    waited: u32,
}

/// Outputs that wait for the log.
struct Held {
    /// The round they came of, and when that was.
    round: u64,
    at: Duration,
    /// The record they wait for, and those of other nodes.
    record: u64,
    on: Points,
    /// Where they end, by peer and by client.
    peers: Vec<(u32, u64)>,
    clients: Vec<(usize, u64)>,
    /// What the application is told then.
    events: Batch,
    spans: Vec<Span>,
    /// What is called then.
    calls: Batch,
}

/// A node with all that it needs among others.
pub struct Host<O: Outside> {
    config: Config,
    /// The network, the disk, the application.
    pub outside: O,

    node: Box<dyn Node>,
    out: Outbox,
    self_inbox: Vec<u8>,
    self_count: u64,
    seed: u64,

    links: Vec<Option<Box<Link<O::Sock>>>>,
    free: Vec<usize>,
    /// Connections that have not said whose they are: when they came, and their numbers.
    strangers: BTreeSet<(Duration, usize)>,
    /// The same for those of tools.
    tools: BTreeSet<(Duration, usize)>,
    /// When the log may say again that they are too many.
    crowded_at: Duration,
    /// Connections of clients.
    guests: usize,
    /// Links whose socket may hold more, or whose buffer does.
    readable: Vec<usize>,
    peers: Vec<Peer>,
    clients: Vec<Option<Client>>,
    free_clients: Vec<usize>,
    sessions: FxHashMap<u64, usize>,
    watched: gone::Watched,
    dirty_peers: Vec<u32>,
    dirty_clients: Vec<usize>,
    questions: Vec<(usize, String)>,

    held: VecDeque<Held>,
    record: Vec<u8>,
    /// The last record appended, the last known to be stable, and when that last grew, or little waited for it.
    appended: u64,
    stable: u64,
    stable_at: Duration,
    /// The last record that outputs rest on: later ones hold only notes.
    changed: u64,
    /// When little last waited for the disk.
    little_at: Duration,
    /// What this round tells the application.
    events: Batch,
    /// A traced input, which is all that the next macro-step takes; the connection with another one that had to wait.
    traced: Option<(Cause, Input)>,
    traced_next: Option<usize>,
    /// When the next request of a client may be traced.
    trace_at: Duration,
    /// What the outputs of the macro-step come of, and what this round traced.
    cause: Option<Cause>,
    spans: Vec<Span>,
    /// What it calls, and how many calls have begun.
    calls: Batch,
    calls_begun: u64,
    speculation: Option<Box<Speculation>>,
    /// The dependency header of the macro-step's frames to nodes that speculate, too.
    head: Vec<u8>,
    /// A snapshot waits until the application has been told what happened.
    telling: bool,

    pressed: bool,
    /// The disk is behind: this node takes no requests, whatever others do.
    behind: bool,
    stopping: Option<Duration>,
    /// It leaves the deployment for good, and works on nothing more.
    leaves: bool,
    /// It knows that the node has moved away from here, so it only passes that on.
    misplaced: bool,
    /// When this round began, and what the clock said then.
    now: Duration,
    clock_ms: u64,
    /// How far that is behind the median of all nodes.
    behind_ms: i64,
    began_at: Duration,
    /// When it next dials the higher nodes that it has no connection with.
    ask_at: Duration,
    quiet_since: Duration,
    /// When it last went on after it had been stopped. What it did not hear before that says nothing of others.
    awake_at: Duration,
    /// How often it has greeted.
    greetings: u64,
    /// It has met one of many nodes that it has dropped messages for, and ends [in their place](Host::is_outnumbered).
    yields: bool,
    /// A node that shares its fate, of which it has met a second life.
    outlived: Option<u32>,
    /// Present until the node has passed the restart barrier of its group.
    waiting: Option<Box<barrier::Waiting>>,
    ready: bool,
    /// When the world is told next what it knows of other nodes' lives, if that is more than [`Config::met`].
    met_at: Duration,
    /// What others have said of the directory and this round takes over.
    news: Directory,
    /// Since when it knows of the directory what others know: it has met one of them, or has nobody to meet.
    informed_at: Option<Duration>,
    /// Another node has not agreed with it on what makes a change certain.
    disagrees: bool,
    counters: Counters,
    house_at: Duration,
    /// Until when nothing more is said of arithmetic without a value.
    lost_at: Duration,
    /// The same of connections that are turned away.
    complain_at: Duration,
    inputs: u64,
    /// The first tick comes unasked: a recovered node may have something to tell.
    fresh: bool,
}

impl<O: Outside> Host<O> {
    /// A host for a node that is ready for its first tick. `now` is the time since some beginning, here and everywhere.
    pub fn new(
        mut config: Config,
        node: Box<dyn Node>,
        mut outside: O,
        now: Duration,
    ) -> Result<Host<O>, O::Error> {
        let (me, nodes) = (config.me, config.names.len() as u32);
        let shard = |number| shard_of(NodeIndex(number), node.shards());
        let peer = |peer: u32| {
            let foreign = shard(peer) != shard(me);
            let absent = foreign || config.directory.is_absent(peer);
            let life = config.met.get(&peer).copied().unwrap_or_default();
            let dial_at = (!foreign && config.dials(peer)).then_some(now);
            Peer { dial_at, absent, foreign, life, ..Peer::default() }
        };
        let peers: Vec<Peer> = (0..nodes).map(peer).collect();
        let alone = (0..nodes).all(|peer| peer == me || peers[peer as usize].absent);
        let mut out = Outbox::default();
        out.batches.resize_with(nodes as usize, Default::default);
        let appended = outside.stable()?;
        let speculates = config.speculates.take();
        let mut speculation =
            speculates.map(|speculates| Box::new(Speculation::new(speculates, &config, &*node, appended)));
        speculation.iter_mut().for_each(|speculation| speculation.follow(&config.directory));
        let unheard = speculation.as_ref().is_some_and(|speculation| speculation.arbiter.is_unheard());
        let mut host = Host {
            node,
            out,
            self_inbox: Vec::new(),
            self_count: 0,
            seed: config.boot,
            links: Vec::new(),
            free: Vec::new(),
            strangers: BTreeSet::new(),
            tools: BTreeSet::new(),
            crowded_at: now,
            guests: 0,
            readable: Vec::new(),
            peers,
            clients: Vec::new(),
            free_clients: Vec::new(),
            sessions: FxHashMap::default(),
            watched: gone::Watched::default(),
            dirty_peers: Vec::new(),
            dirty_clients: Vec::new(),
            questions: Vec::new(),
            held: VecDeque::new(),
            record: Vec::new(),
            appended,
            changed: if config.stateless { 0 } else { appended },
            stable: if unheard { 0 } else { appended },
            stable_at: now,
            little_at: now,
            events: Batch::default(),
            calls: Batch::default(),
            calls_begun: 0,
            telling: false,
            traced: None,
            traced_next: None,
            trace_at: now,
            cause: None,
            spans: Vec::new(),
            speculation,
            head: Vec::new(),
            now,
            clock_ms: 0,
            behind_ms: 0,
            pressed: false,
            behind: false,
            stopping: None,
            leaves: false,
            misplaced: false,
            began_at: now,
            // A whole group would wait for the backoff of the nodes that dial this one.
            ask_at: if config.fate.len() > 1 { now } else { now + house::SILENT },
            quiet_since: now,
            awake_at: now,
            greetings: 0,
            yields: false,
            outlived: None,
            waiting: barrier::Waiting::new(&config),
            // A single node has nobody to meet.
            ready: alone,
            met_at: now,
            news: Directory::default(),
            informed_at: alone.then_some(now),
            disagrees: false,
            counters: Counters::default(),
            house_at: now,
            lost_at: now,
            complain_at: now,
            inputs: 0,
            fresh: true,
            config,
            outside,
        };
        host.see_place();
        Ok(host)
    }

    /// The node.
    pub fn node(&self) -> &dyn Node {
        &*self.node
    }

    /// When its next timer is due, by its clock.
    pub fn next_due_ms(&mut self) -> Option<u64> {
        self.node.next_due_ms()
    }

    /// Whether it has met all others, and does not wait for its group.
    pub fn is_ready(&self) -> bool {
        self.ready && !self.is_waiting()
    }

    /// What it has counted, open connections included.
    pub fn counted(&self) -> Counters {
        let mut counters = self.counters.clone();
        for link in self.links.iter().flatten() {
            counters.bytes_in += link.conn.bytes_in;
            counters.bytes_out += link.conn.bytes_out;
        }
        counters
    }

    /// The last rule of which a match was given up since its arithmetic had no value.
    pub fn lost_rule(&self) -> Option<&str> {
        Some(&*self.counters.no_value_rule).filter(|rule| !rule.is_empty())
    }

    /// How long the oldest output has waited for logs.
    pub fn lag(&self, now: Duration) -> Duration {
        self.held.front().map_or(Duration::ZERO, |held| now.saturating_sub(held.at))
    }

    /// Rounds whose outputs wait for the log.
    pub fn held(&self) -> usize {
        self.held.len()
    }

    /// A round: takes what has arrived, ticks, logs, writes. `clock_ms` is what rules take for the time.
    pub fn round<L: Onlooker>(
        &mut self,
        now: Duration,
        clock_ms: u64,
        look: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        let paused = now.saturating_sub(self.now + self.config.pace.look + PATIENCE);
        if !paused.is_zero() {
            self.awake(now, paused);
        }
        (self.now, self.clock_ms) = (now, clock_ms);
        self.counters.rounds += 1;
        self.take_all(now, look)?;
        if let Some(fellow) = self.outlived {
            return Err(Exit::Outlived { fellow: self.peer_name(fellow).into() });
        }
        if self.yields {
            return Err(Exit::GivenUp { by: None });
        }
        if !self.news.is_empty() {
            self.take_news(now)?;
        }
        if self.is_waiting() {
            self.advance_barrier(now);
        }
        self.step(clock_ms, look)?;
        self.give(now)?;
        if self.leaves {
            self.leave();
        }
        if now >= self.house_at {
            self.house(now)?;
        } else if self.speculation.as_ref().is_some_and(|speculation| speculation.has_grown(now)) {
            self.advance();
        }
        Ok(())
    }

    /// Puts messages into the node's inbox that come in another way than by a connection: any time after they were sent. Gives
    /// how many they are.
    pub fn hand(&mut self, messages: &[u8]) -> Result<u32, WireError> {
        self.hand_on(messages, Points::default())
    }

    fn hand_on(&mut self, messages: &[u8], on: Points) -> Result<u32, WireError> {
        let count = self.node.deliver(&mut Reader::new(messages))?;
        self.inputs += u64::from(count);
        if let Some(speculation) = &mut self.speculation {
            speculation.on.unite(&on);
            speculation.journal.messages(messages, on);
        }
        Ok(count)
    }

    /// Puts the answer to a call into the node's inbox, unless the state is void in which it was made: see [`Outside::call`]. Gives whether it did.
    pub fn answered(&mut self, call: u64, answer: &[u8]) -> Result<bool, WireError> {
        match self.speculation.as_mut().map_or(Some(Points::default()), |s| s.answered(call)) {
            Some(on) => self.hand_on(answer, on).map(|_| true),
            None => Ok(false),
        }
    }

    /// The same for a request.
    pub fn ask(&mut self, tag: u16, req: Req, args: &[u8]) -> Result<(), WireError> {
        self.ask_on(tag, req, args, &Points::default())
    }

    fn ask_on(&mut self, tag: u16, req: Req, args: &[u8], on: &Points) -> Result<(), WireError> {
        self.node.request(tag, req, &mut Reader::new(args))?;
        self.inputs += 1;
        if let Some(speculation) = &mut self.speculation {
            speculation.on.unite(on);
            speculation.journal.request(tag, req, args, on);
        }
        Ok(())
    }

    /// How long there is nothing to do, unless something arrives.
    pub fn idle(&mut self, now: Duration, clock_ms: u64) -> Duration {
        let still = self.stands_still();
        let works =
            self.fresh || self.watched.any_gone() || !self.self_inbox.is_empty() || self.node.has_input();
        if works && !still || !self.news.is_empty() || self.may_read(now) {
            return Duration::ZERO;
        }
        let mut wait = self.house_at.saturating_sub(now);
        if self.stopping.is_some() {
            wait = wait.min(Duration::from_millis(10));
        }
        if let Some(due) = self.node.next_due_ms()
            && !still
            && !self.holds_timers()
        {
            wait = wait.min(Duration::from_millis(due.saturating_sub(clock_ms)));
        }
        if let Some(at) = self.speculation.as_ref().and_then(|speculation| speculation.settle_at) {
            wait = wait.min(at.saturating_sub(now));
        }
        wait
    }

    /// Runs a macro-step on what has arrived and on what is due.
    fn step<L: Onlooker>(&mut self, now_ms: u64, look: &mut L) -> Result<(), Exit<O::Error>> {
        if self.speculation.is_some() {
            self.face_losses(look)?;
        }
        if self.stands_still() {
            return Ok(());
        }
        match self.work(now_ms, look) {
            Err(Exit::Broken(broken)) => self.broken(broken),
            other => other,
        }
    }

    /// Where nodes speculate: draws the consequences of what was heard of their logs.
    #[inline(never)]
    fn face_losses<L: Onlooker>(&mut self, look: &mut L) -> Result<(), Exit<O::Error>> {
        self.was_cut_off()?;
        if let Some(record) = self.undo_lost()? {
            look.undone(record);
        }
        self.judge_broken()
    }

    /// Who is about to end begins nothing: the heartbeats of a leader would keep others from taking over. Nor does one whose journal
    /// is full: it would grow for as long as another node is away.
    fn holds_timers(&self) -> bool {
        self.stopping.is_some() || self.behind && self.is_full()
    }

    fn work<L: Onlooker>(&mut self, now_ms: u64, look: &mut L) -> Result<(), Exit<O::Error>> {
        // Before timers fire: they may have ended them in time.
        if self.speculation.as_ref().is_some_and(|speculation| !speculation.journal.retaken.is_empty()) {
            self.take_again(now_ms, look)?;
        }
        if let Some(traced) = self.traced.take() {
            return self.traced_step(traced, now_ms, look);
        }
        let mut rows = Vec::new();
        let fired =
            if self.holds_timers() { 0 } else { look.fire(&mut *self.node, now_ms, &mut rows) as u64 };
        if let (1.., Some(speculation)) = (fired, &mut self.speculation) {
            speculation.journal.fired(now_ms, rows);
        }
        self.counters.timers_fired += fired;
        self.inputs += fired;
        self.steps(now_ms, look)?;
        if self.watched.any_gone() {
            self.tell_gone(look);
            self.steps(now_ms, look)?;
        }
        Ok(())
    }

    /// Runs a macro-step on what is in the inbox, and further ones on what the node sends to itself.
    fn steps<L: Onlooker>(&mut self, now_ms: u64, look: &mut L) -> Result<(), Exit<O::Error>> {
        self.out.shared = (!L::READS_BATCHES).then(Vec::new);
        self.out.discards_events = !L::READS_BATCHES && !self.outside.listens();
        self.head.clear();
        if let Some(cause) = self.cause {
            self.head.extend(cause.bytes());
        }
        if let Some(speculation) = &mut self.speculation {
            speculation.push_head(&mut self.head);
        }
        for _ in 0..SELF_STEPS {
            if !self.self_inbox.is_empty() {
                let inbox = std::mem::take(&mut self.self_inbox);
                let taken = look.messages(self.config.me, &inbox);
                let taken = self.node.deliver(&mut Reader::new(&taken));
                look.taken(self.config.me, taken.expect("a node understands its own messages"));
                self.inputs += std::mem::take(&mut self.self_count);
                self.self_inbox = inbox;
                self.self_inbox.clear();
                if let Some(speculation) = &mut self.speculation {
                    speculation.journal.own();
                }
            }
            if !self.node.has_input() && !std::mem::take(&mut self.fresh) {
                return Ok(());
            }
            let inputs = std::mem::take(&mut self.inputs);
            self.counters.batch(inputs);
            self.counters.steps += 1;
            let mut ticks = 0;
            loop {
                self.seed = look.seed().unwrap_or(self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15));
                let args = TickArgs { now_ms, seed: self.seed };
                look.before(&*self.node);
                let result = self.tick(&args);
                look.after(&args, &result, &mut self.out, &*self.node);
                result?;
                if let Some(speculation) = &mut self.speculation {
                    speculation.journal.tick(args, &self.out);
                }
                ticks += 1;
                self.counters.ticks += 1;
                if let Some((count, rule)) = self.out.lost.take() {
                    self.lost(count, rule);
                }
                if self.record.len() + self.out.log.len() > RECORD_BYTES && !self.outside.forgets() {
                    return Err(too_much_to_log().into());
                }
                self.collect();
                if !self.node.deferred() {
                    break;
                }
                if ticks == self.config.endless {
                    let message = format!(
                        "a macro-step of {} did not end within {ticks} ticks: a rule keeps deferring to the next tick (`<+` fed by its own effect)",
                        self.name()
                    );
                    return Err(Broken { message }.into());
                }
            }
            look.stepped(&*self.node);
            if self.self_inbox.is_empty() || self.has_long_answers() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Whether the round has so much for some client that it should be written before more is made.
    fn has_long_answers(&self) -> bool {
        let mut clients = self.dirty_clients.iter().filter_map(|&slot| self.clients[slot].as_ref());
        clients.any(|client| client.stream.queued() > self.config.limits.pressure_bytes)
    }

    /// The arithmetic of some matches had no value. Said at once for a new rule, and then once in a while.
    #[cold]
    fn lost(&mut self, count: u64, rule: &str) {
        self.counters.no_value += count;
        if self.counters.no_value_rule == rule && self.now < self.lost_at {
            return;
        }
        self.lost_at = self.now + WARN_EVERY;
        self.counters.no_value_rule = rule.to_owned();
        tracing::warn!(
            node = %self.name(), %rule, so_far = self.counters.no_value,
            "arithmetic error (overflow or division by zero): the rule derived nothing for that match"
        );
    }

    fn name(&self) -> &str {
        &self.config.names[self.config.me as usize]
    }

    fn peer_name(&self, peer: u32) -> &str {
        self.config.names.get(peer as usize).map_or("?", String::as_str)
    }

    fn refused(&mut self, refusal: &Refusal) {
        self.counters.refused += 1;
        self.counters.refused_reason = refusal.to_string();
        self.disagrees |= *refusal == Refusal::Durability;
    }

    /// Whether it may have been started with the wrong durability: what it told clients might not stand.
    fn is_odd_one_out(&self) -> bool {
        self.disagrees && self.informed_at.is_none()
    }

    /// The connection of a peer that agreed to talk.
    fn connection(&self, peer: u32) -> Option<&Link<O::Sock>> {
        let number = self.peers[peer as usize].link?;
        self.links[number].as_deref().filter(|link| link.with == With::Node(peer))
    }

    /// The other nodes that this one may connect to: all of its shard.
    pub fn peers(&self) -> impl Iterator<Item = NodeIndex> {
        let others = (0..).zip(&self.peers).filter(|(node, peer)| *node != self.config.me && !peer.foreign);
        others.map(|(node, _)| NodeIndex(node))
    }

    /// What another node is to this one.
    pub fn peer(&self, node: NodeIndex, now: Duration) -> Seen<'_> {
        let peer = &self.peers[node.0 as usize];
        let connection = self.connection(node.0);
        let arbiter = self.speculation.as_ref().map(|speculation| &speculation.arbiter);
        Seen {
            name: self.peer_name(node.0),
            connected: connection.is_some(),
            silent: now.saturating_sub(connection.map_or(peer.heard_at, |link| link.conn.last_heard)),
            queued: peer.stream.due(),
            pressed: self.holds_up(node.0 as usize, now),
            given_up: connection.is_none() && peer.fate.is_given_up(peer.boot),
            awaited: self.waits_for().any(|other| other == node.0),
            arbiter: arbiter.is_some_and(|arbiter| arbiter.other() == Some(node.0)),
            cut_off: arbiter.is_some_and(|arbiter| arbiter.has_cut_off(node.0)),
            stuck: arbiter.is_some_and(|arbiter| arbiter.is_stuck(node.0)),
            absent: peer.absent,
            refusal: peer.refusal.as_deref(),
        }
    }

    /// Whether it has as many clients as it has room for.
    pub fn is_crowded(&self) -> bool {
        self.guests >= self.config.guests
    }

    /// Whether too much waits for a node or for the disk, so that no node takes requests.
    pub fn is_pressed(&self) -> bool {
        self.pressed
    }
}

/// Another node, as one knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Seen<'a> {
    /// Its name.
    pub name: &'a str,
    /// Whether there is a connection to it.
    pub connected: bool,
    /// How long nothing has come from it.
    pub silent: Duration,
    /// Bytes that wait for it, or for its word that they have arrived.
    pub queued: usize,
    /// It asks for no more requests.
    pub pressed: bool,
    /// Messages to it were dropped, so that it must start anew.
    pub given_up: bool,
    /// Answers wait for its log, which under speculative durability they rest on.
    pub awaited: bool,
    /// It is the arbiter.
    pub arbiter: bool,
    /// This node, the arbiter, has cut it off.
    pub cut_off: bool,
    /// It has told this node, the arbiter, that its disk hangs.
    pub stuck: bool,
    /// The deployment has no such node now.
    pub absent: bool,
    /// Why the two have not talked since they last did, if one of them has said why.
    pub refusal: Option<&'a str>,
}

impl<E: fmt::Display> fmt::Display for Exit<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exit::Broken(broken) => write!(f, "the program broke its own rules: {broken}"),
            Exit::GivenUp { by: Some(by) } => {
                write!(f, "fell too far behind: {by} dropped messages to this node, which must be restarted")
            }
            Exit::GivenUp { by: None } => f.write_str(
                "most nodes of a role have not accepted this node's messages, so its own network link \
                 may be at fault: it dropped the messages, and must be restarted",
            ),
            Exit::Superseded { by } if by == DEPLOYMENT => f.write_str(
                "this node was removed or moved to another address (`anabranch member`): stop any \
                 supervisor that restarts it here. If it is meant to take a member slot that another node \
                 used before, run `anabranch replace` for it first",
            ),
            Exit::Superseded { by } => {
                write!(
                    f,
                    "this process exited because {by} has seen writes of this node that its data \
                     directory lacks, or a later incarnation of this node. Check that the node runs only \
                     once, with its latest, complete data directory (with `storage`: the same log \
                     service). If a data directory on a local disk is lost, run `anabranch replace`, even \
                     if you have run it before (a node without durable state only needs a restart). If \
                     the node's clock was ahead at an earlier start, wait for as long as it was ahead, or \
                     also restart the other nodes after deleting the file `met` from their data \
                     directories"
                )
            }
            Exit::CutOff { record } => write!(
                f,
                "this node was fenced, because it or its disk was silent for too long: the other nodes \
                 continued without its changes after WAL record {record}, so it discards those changes \
                 and must be restarted"
            ),
            Exit::Outlived { fellow } => write!(
                f,
                "{fellow}, which shares fate with this node, was restarted without it, so this node restarts too"
            ),
            Exit::Differs => f.write_str(
                "replaying earlier work gave a different result: a function that a rule calls is not \
                 pure; the node must be restarted",
            ),
            Exit::Outside(error) => write!(f, "{error}"),
        }
    }
}
