//! Nodes that join, leave and move while the others serve.
//!
//! A change starts at one node ([`Host::change`](super::Host::change)), and spreads in the
//! [directory](crate::link::directory). Messages to an empty member slot are dropped: to the protocol, that node is
//! down.
//!
//! **Invariant.** No message to a live node is dropped. A new node is live from the moment at which any node admits
//! it. The admitting node has by then sent the directory on all its connections, and sends it first on each later one.
//! So no message that results from the new node overtakes the news that it has joined. A node that starts with an old
//! deployment file drops nothing until it has heard from a peer.
//!
//! One gap remains. A client whose response resulted from the new node may call a node that has not read the news yet,
//! and what that node sends at once may be dropped.

use super::peers::Peers;
use super::shard::ByNode;
use super::{Config, PROGRESS_TIMEOUT};
use crate::link::directory::Directory;
use crate::link::hello::Refusal;
use std::net::SocketAddr;
use std::time::Duration;

/// The value of `by` in [`Exit::Superseded`](super::Exit::Superseded) when the node's member slot was changed.
pub const DEPLOYMENT: &str = "the deployment";

/// Why a node refuses to change a member slot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// The layout has no node with this index.
    #[error("there is no node {0}")]
    NoSuchNode(u32),
    /// The node with this name is the fencing coordinator.
    #[error(
        "{0} cannot be removed: it is the fencing coordinator, which decides where the WAL of a silent node \
         ends; to run it elsewhere, use `member move`"
    )]
    FencingCoordinator(String),
    /// The node with this name speculates, is down, and was not fenced.
    #[error(
        "{0} cannot be removed while it is down: other nodes may depend on its WAL, and only it knows where \
         that WAL ends. Start the node once more, then remove it. Before that start, run `anabranch member \
         move` if its machine is lost, and `anabranch replace` if its disk is lost"
    )]
    Down(String),
}

pub(super) struct Membership {
    me: u32,
    /// This node's address according to its own deployment file.
    address: Option<SocketAddr>,
    directory: Directory,
    /// Changes that the end of this round's input adopts.
    news: Directory,
    /// Whether each member slot has a node.
    is_taken: ByNode<bool>,
    /// Since when the directory is as recent as a peer's: this node has met a peer, or has none.
    informed_at: Option<Duration>,
    /// This node has met all peers at some time.
    met_all: bool,
    /// The node has moved away from this address, so this process only passes that news on.
    misplaced: bool,
    /// The node is leaving the deployment for good, and runs no more ticks.
    leaving: bool,
    /// A peer has other durability settings.
    disagrees: bool,
}

impl Membership {
    /// Takes the directory out of `config`.
    pub fn new(config: &mut Config, now: Duration) -> Membership {
        let (me, directory) = (config.me, std::mem::take(&mut config.directory));
        let is_taken = ByNode::new(config.shard, |peer| !directory.is_absent(peer));
        let alone = is_taken.iter().all(|(peer, is_taken)| peer == me || !is_taken);
        let mut members = Membership {
            me,
            address: config.address,
            directory,
            news: Directory::default(),
            is_taken,
            informed_at: alone.then_some(now),
            met_all: alone,
            misplaced: false,
            leaving: false,
            disagrees: false,
        };
        members.check_address(config);
        members
    }

    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// The directory as it will be from the next round on.
    pub fn next_directory(&self) -> Directory {
        let mut directory = self.directory.clone();
        directory.merge(&self.news);
        directory
    }

    /// Whether the member slot is empty, or belongs to another shard.
    #[inline]
    pub fn is_absent(&self, peer: u32) -> bool {
        self.is_taken.get(peer) != Some(&true)
    }

    /// Whether `node` is another node of this node's shard.
    pub(crate) fn is_peer(&self, node: u32) -> bool {
        node != self.me && self.is_taken.get(node).is_some()
    }

    /// Whether this node dials the peer while they have no connection.
    pub fn dials(&self, peer: u32) -> bool {
        let has_moved = || self.directory.address(self.me).is_some();
        self.is_peer(peer) && !self.directory.is_absent(peer) && (peer < self.me || has_moved())
    }

    pub(crate) fn has_met_all(&self) -> bool {
        self.met_all
    }

    pub(crate) fn is_informed(&self) -> bool {
        self.informed_at.is_some()
    }

    /// Whether messages to the peer may be dropped, because its member slot is certainly empty.
    pub(crate) fn may_drop_for(&self, peer: u32, now: Duration) -> bool {
        self.is_absent(peer) && self.informed_at.is_some_and(|at| now.saturating_sub(at) >= PROGRESS_TIMEOUT)
    }

    /// Records a completed handshake with a peer.
    pub fn connected(&mut self, peers: &Peers, now: Duration) {
        self.informed_at.get_or_insert(now);
        self.check_met_all(peers);
    }

    /// Records a handshake that either side refused.
    pub fn refused(&mut self, refusal: &Refusal) {
        self.disagrees |= *refusal == Refusal::Durability;
    }

    /// Whether this node may have the wrong durability settings, so that its responses might not be durable.
    #[inline]
    pub(crate) fn may_be_misconfigured(&self) -> bool {
        self.disagrees && self.informed_at.is_none()
    }

    /// Whether this process must not act as the node any more.
    #[inline]
    pub(crate) fn is_retired(&self) -> bool {
        self.leaving || self.misplaced
    }

    pub(crate) fn is_misplaced(&self) -> bool {
        self.misplaced
    }

    #[inline]
    pub fn is_leaving(&self) -> bool {
        self.leaving
    }

    pub(crate) fn begin_leaving(&mut self) {
        self.leaving = true;
    }

    /// Queues changes that another node has sent.
    pub fn learn(&mut self, changes: &Directory) {
        self.news.merge(changes);
    }

    /// Queues a move of `node` to `address`, or its removal. `incarnation` is its last known one.
    pub fn set(&mut self, node: u32, address: Option<SocketAddr>, incarnation: u64, clock_ms: u64) {
        let mut directory = self.next_directory();
        if directory.entry(node).map(|entry| entry.address) != Some(address) {
            directory.set(node, address, incarnation, clock_ms);
            self.learn(&directory.changes());
        }
    }

    /// Queues the removal of a speculating node, whose WAL has these `ends`.
    pub(crate) fn vacate(&mut self, node: u32, ends: Vec<(u64, u64)>, clock_ms: u64) {
        let incarnation = ends.last().map_or(0, |(last, _)| *last);
        let mut directory = self.next_directory();
        directory.leave(node, incarnation, ends, clock_ms);
        self.learn(&directory.changes());
    }

    #[inline]
    pub(crate) fn has_news(&self) -> bool {
        !self.news.is_empty()
    }

    /// Whether a queued change concerns the peer.
    #[inline]
    pub(crate) fn has_news_of(&self, peer: u32) -> bool {
        self.has_news() && self.news.entry(peer) > self.directory.entry(peer)
    }

    /// Adopts the queued changes, and returns the nodes that they concern.
    pub(crate) fn adopt_news(&mut self) -> Vec<u32> {
        let changed = self.directory.merge(&std::mem::take(&mut self.news));
        for &node in &changed {
            if self.is_peer(node) {
                self.is_taken[node] = !self.directory.is_absent(node);
            }
        }
        changed
    }

    /// Reviews this node's own position after the nodes in `changed` have changed. Returns whether it must exit.
    pub fn is_superseded(&mut self, changed: &[u32], peers: &Peers, config: &Config) -> bool {
        self.check_met_all(peers);
        let removed = changed.contains(&self.me) && self.directory.is_absent(self.me);
        // This data directory was left behind. Its incarnations must not outnumber the node's, which may move back.
        let moved = self.check_address(config) && !config.replaced;
        removed || moved || config.incarnation < self.directory.since(self.me)
    }

    fn check_met_all(&mut self, peers: &Peers) {
        self.met_all |=
            peers.numbers().all(|peer| peer == self.me || self.is_absent(peer) || peers[peer].boot.is_some());
    }

    /// Returns whether the node has just turned out to be elsewhere.
    ///
    /// A process at an address that its node has left must not act as the node, even towards peers that have not heard
    /// of the move. A process that starts with such a directory waits: its data directory may have been copied from
    /// that other address, and the next news may be that the node has moved here.
    fn check_address(&mut self, config: &Config) -> bool {
        let elsewhere =
            self.directory.address(self.me).zip(self.address).is_some_and(|(is, here)| is != here);
        let is_new = !std::mem::replace(&mut self.misplaced, elsewhere) && elsewhere;
        if is_new {
            tracing::warn!(node = %config.name(), "this node stays idle unless it learns of a later move: {}", Refusal::Moved);
        }
        is_new
    }
}
