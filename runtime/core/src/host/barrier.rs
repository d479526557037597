//! The restart barrier of a group of nodes that share fate.
//!
//! A member's *view* is its own boot id, and the boot id of each other member from their last accepted handshake.
//!
//! 1. A member confirms its view to all others: when the view is complete, when it changes, and on each new connection.
//! 2. A member runs no tick, and accepts no message or client, until all others have confirmed the view that it has.
//! 3. From then on its view is fixed. A handshake that would change the view resets the node ([`super::Exit::Outlived`]).
//!
//! **Invariant.** All ticks of an incarnation run under one view, which every member has confirmed.
//! `docs/internals/shared-fate.md` argues that this is safe and that it converges.

use super::Config;
use super::conn::Sock;
use super::group::{GroupPolicy, RECONNECT};
use super::membership::Membership;
use super::network::Network;
use super::peers::Peers;
use crate::data::StableHasher;
use crate::link::frame::Kind;
use crate::node::NodeIndex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A confirmation is a heartbeat whose payload is this prefix and the hash of a view. Versions without the barrier
/// ignore such a payload.
const CONFIRMATION: &[u8] = b"fate";

/// The state of a node that waits at the barrier.
#[derive(Default)]
struct Waiting {
    /// By member: the last view that it has confirmed since its last handshake. The delayed handshake of a dead
    /// process therefore cannot revive an abandoned view.
    confirmed: BTreeMap<u32, u64>,
    /// The last view that this node confirmed.
    announced: Option<u64>,
}

pub(super) struct Barrier {
    me: u32,
    boot: u64,
    /// The group, including this node.
    group: Vec<u32>,
    /// Present until the node has passed the barrier.
    waiting: Option<Box<Waiting>>,
    /// The node waits, or has [halted](super::group).
    is_closed: bool,
    /// Peers whose messages were skipped without an acknowledgement. They resend those on the next connection.
    /// Leaving the messages in the socket would block the control frames behind them.
    skipped: BTreeSet<u32>,
    /// The node does not halt before this time.
    open_until: Duration,
    pub policy: GroupPolicy,
    /// A member that has restarted since this node passed the barrier.
    restarted: Option<u32>,
}

impl Barrier {
    pub fn new(config: &Config) -> Barrier {
        let group = config.fate.iter().map(|node| node.0).collect();
        let waiting = (config.fate.len() > 1).then(Box::default);
        Barrier {
            me: config.me,
            boot: config.boot,
            group,
            is_closed: waiting.is_some(),
            waiting,
            skipped: BTreeSet::new(),
            open_until: Duration::ZERO,
            policy: GroupPolicy::default(),
            restarted: None,
        }
    }

    /// Whether the node runs no ticks, and takes neither messages nor clients.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub fn is_halted(&self) -> bool {
        self.is_closed && !self.is_waiting()
    }

    /// Closes the barrier again, with the same view. Returns whether that has happened now.
    pub fn halt(&mut self, now: Duration) -> bool {
        now >= self.open_until && !std::mem::replace(&mut self.is_closed, true)
    }

    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    pub(crate) fn includes(&self, peer: u32) -> bool {
        self.group.contains(&peer)
    }

    /// The member whose restart forces this node to reset.
    #[inline]
    pub(crate) fn restarted_member(&self) -> Option<u32> {
        self.restarted
    }

    /// Records a handshake from another incarnation of the peer than the last one. Streams and sequencers rely on no
    /// message passing from one incarnation of the group into another.
    pub(crate) fn peer_restarted(&mut self, peer: u32) {
        if self.includes(peer) && !self.is_waiting() {
            self.restarted = Some(peer);
        }
    }

    /// Discards the peer's confirmation, because it has sent a new handshake.
    pub(crate) fn reconnected(&mut self, peer: u32) {
        if let Some(waiting) = &mut self.waiting {
            waiting.confirmed.remove(&peer);
        }
    }

    /// Records that the node has skipped messages of the peer, because the barrier is closed.
    pub fn skipped(&mut self, peer: u32) {
        self.skipped.insert(peer);
    }

    /// Passes the barrier, and returns the peers whose messages were skipped. Their connections must be closed.
    pub fn pass(&mut self, now: Duration) -> BTreeSet<u32> {
        (self.waiting, self.is_closed) = (None, false);
        if self.skipped.iter().any(|peer| self.includes(*peer)) {
            self.open_until = now + RECONNECT;
        }
        std::mem::take(&mut self.skipped)
    }

    /// The members that a waiting node is not connected to. If it is connected to all, the members that have not
    /// confirmed its view.
    pub fn awaited<S: Sock>(&self, net: &Network<S>, members: &Membership) -> Vec<NodeIndex> {
        let disconnected = |member: &u32| self.is_waiting() && net.links.connection(*member).is_none();
        let missing: Vec<NodeIndex> = self.others().filter(disconnected).map(NodeIndex).collect();
        let unconfirmed = self.unconfirmed(self.view(&net.peers, members));
        if missing.is_empty() { unconfirmed.map(NodeIndex).collect() } else { missing }
    }

    pub fn others(&self) -> impl Iterator<Item = u32> {
        self.group.iter().copied().filter(|node| *node != self.me)
    }

    /// The hash of the view, once it is complete. A process at an address that its node has left has none.
    fn view(&self, peers: &Peers, members: &Membership) -> Option<u64> {
        let mut hasher = StableHasher::new(0);
        for &member in &self.group {
            hasher.word(if member == self.me { self.boot } else { peers.get(member)?.boot? });
        }
        (!members.is_misplaced()).then(|| hasher.finish())
    }

    fn unconfirmed(&self, view: Option<u64>) -> impl Iterator<Item = u32> {
        self.others().filter(move |member| {
            let waiting = self.waiting.as_ref();
            waiting.is_some_and(|waiting| view.is_none() || waiting.confirmed.get(member) != view.as_ref())
        })
    }

    /// The payload that confirms the current view to a peer, if that peer is a member.
    pub(crate) fn confirmation(&self, peer: u32, peers: &Peers, members: &Membership) -> Option<Vec<u8>> {
        let view = self.includes(peer).then(|| self.view(peers, members))??;
        Some([CONFIRMATION, &view.to_le_bytes()].concat())
    }

    /// Records the payload of a peer's heartbeat, if it is a confirmation.
    pub(crate) fn on_heartbeat(&mut self, peer: u32, payload: &[u8]) {
        if let Some(waiting) = &mut self.waiting
            && let Some(Ok(view)) = payload.strip_prefix(CONFIRMATION).map(<[u8; 8]>::try_from)
        {
            waiting.confirmed.insert(peer, u64::from_le_bytes(view));
        }
    }

    /// Confirms the view if it has changed. Returns whether all members have confirmed it.
    #[cold]
    pub fn confirm<S: Sock>(&mut self, net: &mut Network<S>, members: &Membership) -> bool {
        let view = self.view(&net.peers, members);
        if self
            .waiting
            .as_mut()
            .is_some_and(|waiting| std::mem::replace(&mut waiting.announced, view) != view)
        {
            for member in self.others() {
                if let Some(payload) = self.confirmation(member, &net.peers, members) {
                    net.notify(member, Kind::Beat, &payload);
                }
            }
        }
        self.unconfirmed(view).next().is_none()
    }
}
