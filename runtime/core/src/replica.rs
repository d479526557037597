//! Replicated nodes: how replicas are numbered, and the interface to the consensus that replicates a WAL.
//!
//! A node with `replicas` has a *group* of replicas, each in one of [`SLOTS`] member slots. Every replica runs three
//! *parts*: a proposer, an acceptor and a standby, which replays the node's WAL records. One replica also runs the
//! node itself, as the *primary*. `docs/internals/replicas.md` has the design, and `anabranch-multi-paxos` implements
//! [`Replication`].

use crate::node::{Node, NodeIndex, Protocol, Setup};
use crate::wal::{RebuildError, Recovered};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The member slots of a group: five replicas, and one that joins before another leaves.
pub const SLOTS: u8 = 6;

/// The roles of a replica's parts, in [`Replication::protocol`].
pub const PARTS: [u16; 3] = [PROPOSER, 1, STANDBY];
/// The part that leads the group.
pub const PROPOSER: u16 = 0;
/// The part that holds the node's state.
pub const STANDBY: u16 = 2;

/// A set of member slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slots(pub u8);

impl Slots {
    /// The first `count` slots.
    pub fn first(count: u32) -> Slots {
        (0..SLOTS).take(count as usize).collect()
    }

    /// Whether `slot` is in the set.
    pub fn contains(self, slot: u8) -> bool {
        slot < SLOTS && self.0 >> slot & 1 == 1
    }

    /// The slots, in ascending order.
    pub fn iter(self) -> impl Iterator<Item = u8> + Clone {
        (0..SLOTS).filter(move |&slot| self.contains(slot))
    }

    /// The number of slots.
    pub fn len(self) -> usize {
        self.iter().count()
    }

    /// Whether the set has no slot.
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// How many more of these slots may fail while a majority is `live`. Negative if no majority is.
    pub fn tolerance(self, live: Slots) -> i32 {
        Slots(self.0 & live.0).len() as i32 - (self.len() / 2 + 1) as i32
    }
}

impl FromIterator<u8> for Slots {
    fn from_iter<I: IntoIterator<Item = u8>>(slots: I) -> Slots {
        Slots(slots.into_iter().filter(|&slot| slot < SLOTS).fold(0, |all, slot| all | 1 << slot))
    }
}

/// The letter that ends the name of a replica, as in `store.0b`.
pub fn letter(slot: u8) -> char {
    char::from(b'a' + slot)
}

/// A layout numbers at most 2¹⁶ nodes. The higher bits of an index select a replica of that node, and a part of it.
impl NodeIndex {
    /// The replica of this node in a member slot.
    pub fn replica(self, slot: u8) -> NodeIndex {
        NodeIndex(self.logical().0 | (u32::from(slot) + 1) << 16)
    }

    /// The node of the layout: this one, or the one that this is a replica of.
    pub fn logical(self) -> NodeIndex {
        NodeIndex(self.0 & 0xffff)
    }

    /// The member slot, if this is a replica or a part of one.
    pub fn slot(self) -> Option<u8> {
        ((self.0 >> 16 & 0xf) as u8).checked_sub(1)
    }

    /// A part of this replica.
    #[doc(hidden)]
    pub fn part(self, role: u16) -> NodeIndex {
        NodeIndex(self.whole().0 | (u32::from(role) + 1) << 20)
    }

    /// The role, if this is a part of a replica.
    #[doc(hidden)]
    pub fn part_role(self) -> Option<u16> {
        ((self.0 >> 20) as u16).checked_sub(1)
    }

    /// This node or replica, or the replica that this is a part of.
    #[doc(hidden)]
    pub fn whole(self) -> NodeIndex {
        NodeIndex(self.0 & 0xf_ffff)
    }
}

/// The consensus by which replicas agree on a WAL.
pub trait Replication: Send + Sync {
    /// The protocol of the parts. Each of its roles has [`SLOTS`] instances. Only [`Replica::parts`] creates nodes.
    fn protocol(&self) -> &'static dyn Protocol;
    /// Creates a replica, whose parts do not run yet.
    fn replica(&self, setup: ReplicaSetup) -> Arc<dyn Replica>;

    /// By role: writes the snapshot with which a part of a new group starts.
    fn seed(&self, seed: Seed) -> [WriteSnapshot; 3];
    /// Encodes what a replica knows of the end of its group's log. `None` if it is recovering from a lost disk.
    fn log_end(&self, acceptor: Recovered, standby: Recovered) -> Result<Option<Vec<u8>>, RebuildError>;
    /// Given a group's log ends by member slot, returns the member to [read](Replication::read), and the tail of
    /// the log that it lacks. If the group `is_stopped`, they hold all acknowledged records. `None` without a majority.
    fn complete_log(&self, log_ends: &[(u8, &[u8])], is_stopped: bool) -> Option<(u8, Vec<u8>)>;
    /// The WAL and the notes of the node that a standby holds. This does not need the program that wrote them.
    /// `until` selects an earlier state: a record that a primary has seen committed.
    fn read(
        &self,
        standby: Recovered,
        tail: Option<&[u8]>,
        until: Option<u64>,
    ) -> Result<(Recovered, Notes), RebuildError>;
}

/// Passes the pieces of a snapshot to its argument.
pub type WriteSnapshot = Box<dyn Fn(&mut dyn FnMut(&[u8]))>;

/// The state of a group that is founded with data.
pub struct Seed {
    /// The node, with its undelivered durable events.
    pub node: Box<dyn Node>,
    /// The node's encoded catalog.
    pub catalog: Vec<u8>,
    /// The node's notes.
    pub notes: Notes,
    /// The epoch of the node's WAL, at least 1. Each primary has a higher incarnation.
    pub incarnation: u64,
    /// The voting members.
    pub founders: Slots,
}

/// The arguments for creating a replica.
pub struct ReplicaSetup {
    /// The protocol of the replicated node.
    pub protocol: Arc<dyn Protocol>,
    /// The arguments for creating that node. Each primary gets another incarnation, and none a lower one than this.
    pub node: Setup,
    /// The replica's member slot.
    pub slot: u8,
    /// A number that no other start of any replica has.
    pub boot: u64,
    /// Selects the member that is the primary if all are healthy.
    pub turn: u32,
    /// Requests a round of the part with this role, or else of the host that runs the primary.
    pub wake: Box<dyn Fn(Option<u16>) + Send + Sync>,
    /// A directory for encoded states. Without it, they are kept in memory, and no thread is started.
    pub spool: Option<std::path::PathBuf>,
    /// An injected bug, for tests.
    pub bug: Option<Bug>,
}

/// A bug that the tests must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Standbys accept the records of a deposed primary.
    Unfenced,
    /// A leader becomes the primary without waiting for its takeover, so from an outdated state.
    EarlyTakeover,
    /// Records count as durable once they are submitted.
    EarlyCommit,
    /// An empty record counts as durable at once, so a deposed primary responds to reads.
    StaleReads,
}

/// Small texts that are replicated with a node's state, by name.
pub type Notes = BTreeMap<String, String>;

/// What the host of a replica must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// Run no node, and refer to the primary, if one is known.
    Standby(Option<u8>),
    /// Call [`Replica::promote`], which copies the whole state.
    Promote,
    /// Run the node.
    Serve,
    /// Keep the node, but refuse peers and clients: a majority may be electing another primary.
    Halt,
    /// Finish the open requests, and call [`Replica::resign`]. This member will be the next primary.
    HandOver(Option<u8>),
}

/// The start of a primary.
pub struct Promoted {
    /// The node, before [`Node::renew`] and [`Node::begin`].
    pub node: Box<dyn Node>,
    /// Higher than that of any earlier primary.
    pub incarnation: u64,
    /// The end of the node's WAL.
    pub extent: crate::link::extent::Extent,
}

/// One replica. Its parts and the host of its primary share it, possibly from different threads.
pub trait Replica: Send + Sync {
    /// The protocol from which this replica's parts are created.
    fn parts(self: Arc<Self>) -> Arc<dyn Protocol>;
    /// Shows the standby's state, unless it has none yet. The node is empty while another thread encodes it.
    fn inspect(&self, look: &mut dyn FnMut(&dyn Node, &Notes));
    /// Whether the next round of the standby may encode or decode a large state.
    fn may_stall(&self) -> bool;
    /// The state of the replica and of its group.
    fn status(&self) -> ReplicaStatus;
    /// For each member, the fingerprint of its program when it last reported, if it has.
    fn versions(&self) -> Vec<Option<u64>>;
    /// Sets the member slots that have been emptied. The leader takes their votes away, and gives one to each other
    /// replica that has caught up.
    fn set_removed(&self, slots: Slots);
    /// Asks a primary to hand over: to a given member, or to the best one.
    fn hand_over(&self, to: Option<u8>);
    /// Begins a graceful stop. Returns whether the parts may stop, because the replica no longer leads.
    fn stop(&self) -> bool;

    /// What the host must do now.
    fn duty(&self) -> Duty;
    /// Starts to be the primary, unless another replica has taken over meanwhile.
    fn promote(&self) -> Option<Promoted>;
    /// Stops being the primary, as in a crash.
    fn resign(&self);

    /// See [`Environment::append`](crate::host::Environment::append). This and the methods below are for a primary.
    fn append(&self, record: &mut Vec<u8>) -> u64;
    /// Starts to commit the appended records.
    fn sync(&self);
    /// The last committed record.
    fn durable(&self) -> u64;
    /// The bytes that are appended but not committed.
    fn unsynced_bytes(&self) -> usize;
    /// Sets a note with the next records.
    fn note(&self, name: &str, text: String);
    /// The durable events up to `record` need not be delivered again.
    fn forget_events(&self, record: u64);
}

/// A replica's view of itself and of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaStatus {
    /// Whether this replica is the primary, and hears from a majority.
    pub is_primary: bool,
    /// The primary's member slot, if this replica hears from it.
    pub primary: Option<u8>,
    /// The incarnation of the latest primary. It rises with each takeover.
    pub epoch: u64,
    /// The last record that this replica has replayed.
    pub record: u64,
    /// How many more records the primary has reported.
    pub lag: u64,
    /// Whether its parts run, and none is recovering from a lost disk.
    pub is_healthy: bool,
    /// The voting members.
    pub voting: Slots,
    /// The healthy replicas that this one hears from, including itself.
    pub live: Slots,
    /// The member slots that have a node, by the membership directory. The runtime fills in this field and the next.
    pub present: Slots,
    /// An incarnation above those of all parts of the group, for a replica that starts with empty state.
    pub next_incarnation: u64,
}
