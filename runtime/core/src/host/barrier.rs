//! The restart barrier of a group of nodes that share fate.
//!
//! A member's *view* is its own boot id, and the boot id of each other member from their last accepted handshake.
//!
//! 1. A member confirms its view to all others: when the view is complete, when it changes, and on each new connection.
//! 2. A member runs no tick, and accepts no message or client, until all others have confirmed the view that it has.
//! 3. From then on its view is fixed. A handshake that would change the view resets the node ([`super::Exit::Outlived`]).
//!
//! `docs/internals/shared-fate.md` argues that this is safe and that it converges.

use super::{Config, Host, Outside};
use crate::data::StableHasher;
use crate::node::NodeIndex;
use crate::session::frame::Kind;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A confirmation is a heartbeat whose payload is this prefix and the hash of a view. Versions without the barrier
/// ignore such a payload.
const CONFIRMATION: &[u8] = b"fate";

/// The state of a node that waits at the barrier.
#[derive(Default)]
pub(super) struct Waiting {
    /// By member: the last view that it has confirmed since its last handshake. The delayed handshake of a dead
    /// process therefore cannot revive an abandoned view.
    pub confirmed: BTreeMap<u32, u64>,
    /// The last view that this node confirmed.
    announced: Option<u64>,
    /// Peers whose messages were skipped without an acknowledgement. They resend those on the next connection.
    /// Leaving the messages in the socket would block the control frames behind them.
    pub skipped: BTreeSet<u32>,
}

impl Waiting {
    /// `None` for a node that shares fate with no other.
    pub fn new(config: &Config) -> Option<Box<Waiting>> {
        (config.fate.len() > 1).then(Box::default)
    }
}

impl<O: Outside> Host<O> {
    /// Whether the node waits for the nodes that share its fate, and has therefore run no tick.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// The members that a waiting node is not connected to. If it is connected to all: those that have not
    /// confirmed its view.
    pub fn awaited_members(&self) -> Vec<NodeIndex> {
        let disconnected = |member: &u32| self.is_waiting() && self.connection(*member).is_none();
        let missing: Vec<NodeIndex> = self.other_members().filter(disconnected).map(NodeIndex).collect();
        if missing.is_empty() { self.unconfirmed().map(NodeIndex).collect() } else { missing }
    }

    /// Injects a bug for tests of the simulator: the node ticks without waiting for its group.
    #[doc(hidden)]
    pub fn skip_barrier(&mut self) {
        self.waiting = None;
    }

    fn other_members(&self) -> impl Iterator<Item = u32> {
        self.config.fate.iter().map(|node| node.0).filter(|node| *node != self.config.me)
    }

    /// The hash of the view, once it is complete. A process at an address that its node has left has none.
    fn view(&self) -> Option<u64> {
        let mut hasher = StableHasher::new(0);
        for &NodeIndex(member) in &self.config.fate {
            let is_me = member == self.config.me;
            hasher.word(if is_me { self.config.boot } else { self.peers[member as usize].boot? });
        }
        (!self.misplaced).then(|| hasher.finish())
    }

    fn unconfirmed(&self) -> impl Iterator<Item = u32> {
        let view = self.view();
        self.other_members().filter(move |member| {
            self.waiting
                .as_ref()
                .is_some_and(|waiting| view.is_none() || waiting.confirmed.get(member) != view.as_ref())
        })
    }

    /// The payload that confirms the current view to a peer, if that peer is a member.
    pub(super) fn confirmation(&self, peer: u32) -> Option<Vec<u8>> {
        let view = self.shares_fate(peer).then(|| self.view())??;
        Some([CONFIRMATION, &view.to_le_bytes()].concat())
    }

    /// Records the payload of a peer's heartbeat, if it is a confirmation.
    pub(super) fn hear_confirmation(&mut self, peer: u32, payload: &[u8]) {
        if let Some(waiting) = &mut self.waiting
            && let Some(Ok(view)) = payload.strip_prefix(CONFIRMATION).map(<[u8; 8]>::try_from)
        {
            waiting.confirmed.insert(peer, u64::from_le_bytes(view));
        }
    }

    /// Confirms a changed view, and passes the barrier if all members have confirmed it.
    #[cold]
    pub(super) fn advance_barrier(&mut self, now: Duration) {
        let view = self.view();
        let Some(waiting) = self.waiting.as_mut().filter(|_| self.stopping.is_none()) else { return };
        if std::mem::replace(&mut waiting.announced, view) != view {
            for member in self.other_members().collect::<Vec<_>>() {
                if let Some(payload) = self.confirmation(member) {
                    self.tell_node(member as usize, Kind::Beat, &payload);
                }
            }
        }
        if self.unconfirmed().next().is_some() {
            return;
        }
        tracing::debug!(node = %self.name(), "all nodes that share its fate have confirmed this start");
        for peer in self.waiting.take().into_iter().flat_map(|waiting| waiting.skipped) {
            if let Some(link) = self.peers[peer as usize].link {
                self.close(link, now);
            }
        }
    }
}
