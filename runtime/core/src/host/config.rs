//! The settings of a host.

use super::SpeculationConfig;
use super::shard::Shard;
use crate::data::Schema;
use crate::link::additions::Additions;
use crate::link::directory::Directory;
use crate::link::extent::{Extent, PeerIncarnation};
use crate::link::hello::{self, Dialler};
use crate::link::version::{Version, between_nodes};
use crate::node::{Layout, NodeIndex, NodePosition, Protocol, RequestTime, fate_of, shards};
use crate::replica::Slots;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Bounds on what a node receives, queues and logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The bytes that are read from one connection for one tick.
    pub batch_bytes: usize,
    /// A longer frame from a client closes its connection. Nodes split their output into as many frames as it needs.
    pub frame_bytes: usize,
    /// Backpressure: while more is queued for any receiver, no node takes requests.
    pub pressure_bytes: usize,
    /// A receiver is evicted, and must restart, if more is queued for it and it does not catch up.
    pub queue_bytes: usize,
    /// The WAL bytes after which a snapshot is taken.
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

/// The intervals of housekeeping and heartbeats, for a host or a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The interval of housekeeping.
    pub housekeeping: Duration,
    /// A connection that is idle for this long gets a heartbeat. It must be well below the timeout of five seconds.
    pub beat: Duration,
}

impl Pace {
    /// The pace of a primary. Peers and clients look for another one if it misses a few heartbeats.
    pub const PRIMARY: Pace =
        Pace { housekeeping: Duration::from_millis(50), beat: Duration::from_millis(60) };
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { housekeeping: Duration::from_millis(100), beat: Duration::from_millis(400) }
    }
}

/// What a host knows at its start about itself and the other nodes.
pub struct Config {
    /// The names of all nodes, by number.
    pub names: Arc<[String]>,
    /// The role of each node.
    pub roles: Vec<u16>,
    /// By node: the member slots of its replicas in the deployment file. Empty if no node has replicas.
    pub replicas: Arc<[Slots]>,
    /// By role: whether it [votes](crate::node::RoleInfo::votes), and so makes progress without a minority.
    pub votes: Vec<bool>,
    /// This node's number.
    pub me: u32,
    /// The nodes that this node may connect to, and itself.
    pub(super) shard: Shard,
    /// The partitions of each instance of this node's role.
    pub partitions: u32,
    /// The hash of the `agreed` parameters, or 0 if there are none. Nodes that differ in it refuse each other.
    pub agreed_params: u64,
    /// Identifies the archive that the node was restored from, or is 0. Nodes from different ones refuse each other.
    pub archive: u64,
    /// Whether a majority has contradicted the node's state machine in an earlier incarnation.
    pub has_diverged: bool,
    /// Reads the time that a request claims, if requests do.
    pub request_time: Option<RequestTime>,
    /// The deployment's id, or 0 if it has none.
    pub deployment: u64,
    /// The program's version, and the versions that it is compatible with.
    pub version: Version,
    /// What the program has appended since those versions.
    pub added: Option<Additions>,
    /// By tag: the columns of the messages between nodes.
    pub(super) messages: BTreeMap<u16, Vec<Schema>>,
    /// The hash of the layout, which all nodes share.
    pub layout: u64,
    /// The hash of the durability settings: whether nodes have WALs, which of them speculate, and whether there is an
    /// fencing coordinator. Nodes that differ in it refuse each other. It is 0 under group commit.
    pub durability: u64,
    /// This node's address in its deployment file. Peers refuse the node if they know that it has moved from there.
    pub address: Option<std::net::SocketAddr>,
    /// The number of this incarnation.
    pub incarnation: u64,
    /// Whether the node starts without its state, and the protocol is notified of that.
    pub replaced: bool,
    /// The nodes that share fate with this one, including itself.
    pub fate: Vec<NodeIndex>,
    /// The boot id: a number that no other incarnation of any node has.
    pub boot: u64,
    /// By tag: whether the request may be retried.
    pub resend: Vec<bool>,
    /// By tag: whether the response is sent before the changes behind it are durable.
    pub(crate) early_answers: Vec<bool>,
    /// By tag of a request: the tag of its event `gone`, if a rule reads that.
    pub gone: BTreeMap<u16, u16>,
    /// Whether the numbers of requests are used as timestamps, so that none may come from the future.
    pub numbers_are_timestamps: bool,
    /// The tags of calls that start before the changes behind them are durable.
    pub early: Vec<u16>,
    /// Bounds on memory and frames.
    pub limits: Limits,
    /// A constant bound on the requests of a round, for simulations. Without it, the bound follows their cost.
    pub requests_per_round: Option<u64>,
    /// The greatest number of connected clients.
    pub guests: usize,
    /// The number of ticks after which a macro-step counts as endless.
    pub endless: u32,
    /// The intervals of housekeeping and heartbeats.
    pub pace: Pace,
    /// The settings of speculative durability, if this node uses it.
    pub speculates: Option<SpeculationConfig>,
    /// The empty member slots and the addresses of moved nodes, as far as they are known.
    pub directory: Directory,
    /// The position of the WAL at the start.
    pub extent: Extent,
    /// The role has nothing durable. Its WAL holds only notes, so its outputs depend neither on that WAL nor on the
    /// inputs of earlier incarnations.
    pub stateless: bool,
    /// By peer: the last incarnation that this node met before it restarted
    /// ([`Environment::met`](super::Environment::met)).
    pub met: BTreeMap<u32, PeerIncarnation>,
}

impl Config {
    pub(super) fn name(&self) -> &str {
        self.name_of(self.me)
    }

    pub(super) fn name_of(&self, node: u32) -> &str {
        self.names.get(node as usize).map_or("?", String::as_str)
    }

    /// The default settings for the node at `position`.
    pub fn new(
        protocol: &dyn Protocol,
        layout: &Layout,
        position: NodePosition,
        names: Arc<[String]>,
        incarnation: u64,
        boot: u64,
    ) -> Config {
        let requests = &protocol.requests;
        let mut resend = vec![false; requests.iter().map(|r| usize::from(r.tag) + 1).max().unwrap_or(0)];
        let mut early_answers = resend.clone();
        for request in requests {
            let tag = usize::from(request.tag);
            (resend[tag], early_answers[tag]) = (request.resend, request.early);
        }
        let early =
            |name: &str| protocol.functions.as_deref().is_some_and(|functions| functions.bounds(name).early);
        let me = layout.index(position).0;
        let mut roles = Vec::with_capacity(layout.nodes() as usize);
        for (role, size) in (0u16..).zip(&layout.roles) {
            roles.extend(std::iter::repeat_n(role, (size.instances * size.partitions) as usize));
        }
        Config {
            names,
            roles,
            replicas: Arc::default(),
            votes: protocol.role_infos.iter().map(|role| role.votes).collect(),
            me,
            shard: Shard::of(me, layout.nodes(), shards(protocol, layout)),
            partitions: layout.roles[usize::from(position.role)].partitions,
            agreed_params: 0,
            archive: 0,
            has_diverged: false,
            request_time: protocol.request_time,
            deployment: 0,
            version: Version::new(protocol, Dialler::Node(me)),
            added: None,
            messages: between_nodes(protocol.descriptor())
                .map(|message| (message.tag, message.columns.iter().map(|column| column.1.clone()).collect()))
                .collect(),
            layout: hello::layout_hash(layout),
            durability: 0,
            address: None,
            incarnation,
            replaced: false,
            fate: fate_of(protocol.role_infos, layout, NodeIndex(me)),
            boot,
            resend,
            early_answers,
            gone: requests.iter().filter_map(|r| Some((r.tag, r.gone?))).collect(),
            numbers_are_timestamps: protocol.request_numbers_are_timestamps,
            early: protocol.calls.iter().filter(|call| early(call.name)).map(|call| call.tag).collect(),
            limits: Limits::default(),
            requests_per_round: None,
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
