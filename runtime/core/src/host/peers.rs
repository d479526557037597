//! The sessions with other nodes, and what this node knows of their incarnations.
//!
//! **Invariant.** A session belongs to one incarnation of the peer, and outlives connections. Every peer whose stream
//! or connection has new output is in the dirty list until the round's write.

use super::PROGRESS_TIMEOUT;
use super::shard::{ByNode, Shard};
use crate::link::Eviction;
use crate::link::directory::Directory;
use crate::link::extent::PeerIncarnation;
use crate::link::stream::Stream;
use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::time::Duration;

/// The longest interval between two saves of the peers' WAL positions. A new or lost connection causes one, too.
const SAVE_EVERY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Peer {
    pub stream: Stream,
    /// The boot id from the peer's last accepted handshake.
    pub boot: Option<u64>,
    /// The [number](crate::link::frame::Header::hello) of that handshake.
    pub handshake: u64,
    /// The last known incarnation. This node may have met it before its own restart.
    pub(crate) last_known: PeerIncarnation,
    /// Whether the peer was evicted.
    pub fate: Eviction,
    /// When something last arrived over a connection that has since closed, or when the peer took its member slot.
    pub(crate) heard_at: Duration,
    /// The reason for the last refused handshake since the last accepted one.
    pub refusal: Option<String>,
}

impl Peer {
    /// Whether more than `bytes` are queued for the peer and not yet in flight.
    #[inline]
    pub(crate) fn backlog_exceeds(&self, bytes: usize) -> bool {
        let queued = self.stream.queued();
        queued > bytes && queued - self.stream.oldest_payload_bytes() > bytes
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.fate.is_evicted(self.boot)
    }
}

pub(super) struct Peers {
    /// The entry of this node itself stays unused.
    peers: ByNode<Peer>,
    dirty: Vec<u32>,
    /// The incarnations that were last saved, and when the next save is due.
    saved: BTreeMap<u32, PeerIncarnation>,
    save_at: Duration,
}

impl Peers {
    pub fn new(shard: Shard, saved: BTreeMap<u32, PeerIncarnation>, now: Duration) -> Peers {
        let peer =
            |peer| Peer { last_known: saved.get(&peer).copied().unwrap_or_default(), ..Peer::default() };
        Peers { peers: ByNode::new(shard, peer), dirty: Vec::new(), saved, save_at: now }
    }

    /// The nodes of this node's shard.
    #[inline]
    pub fn numbers(&self) -> impl Iterator<Item = u32> + use<> {
        self.peers.shard().numbers()
    }

    #[inline]
    pub fn get(&self, peer: u32) -> Option<&Peer> {
        self.peers.get(peer)
    }

    pub fn get_mut(&mut self, peer: u32) -> Option<&mut Peer> {
        self.peers.get_mut(peer)
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (u32, &Peer)> {
        self.peers.iter()
    }

    /// The last known incarnation of a peer, unless it may have run at an address that the peer had already left.
    pub(crate) fn last_incarnation(&self, peer: u32, directory: &Directory) -> Option<PeerIncarnation> {
        let last_known = self.get(peer)?.last_known;
        let counts = last_known.slot_version >= directory.version(peer)
            || last_known.incarnation < directory.since(peer);
        (last_known.incarnation > 0 && counts).then_some(last_known)
    }

    #[inline]
    pub(crate) fn mark_dirty(&mut self, peer: u32) {
        self.dirty.push(peer);
    }

    /// The peers with new output. A peer may occur more than once.
    #[inline]
    pub fn dirty(&self) -> &[u32] {
        &self.dirty
    }

    #[inline]
    pub(crate) fn each_dirty(&mut self, mut visit: impl FnMut(u32, &mut Stream)) {
        for &peer in &self.dirty {
            visit(peer, &mut self.peers[peer].stream);
        }
    }

    pub(crate) fn sort_dirty(&mut self) {
        self.dirty.sort_unstable();
        self.dirty.dedup();
    }

    /// Ends the round's write.
    #[inline]
    pub(crate) fn clear_dirty(&mut self) {
        self.dirty.clear();
    }

    pub(crate) fn save_soon(&mut self, now: Duration) {
        self.save_at = now;
    }

    pub(crate) fn is_save_due(&self, now: Duration) -> bool {
        now >= self.save_at
    }

    /// Schedules the next save, and returns the incarnations if they have changed since the last one.
    pub(crate) fn unsaved(
        &mut self,
        now: Duration,
        resumed_at: Duration,
    ) -> Option<&BTreeMap<u32, PeerIncarnation>> {
        // Saves are frequent at first: only its first records distinguish a young WAL from an empty one.
        self.save_at = now + now.saturating_sub(resumed_at).clamp(PROGRESS_TIMEOUT, SAVE_EVERY);
        let known = self.iter().map(|(peer, state)| (peer, state.last_known));
        let known = known.filter(|(_, last_known)| last_known.incarnation > 0).collect();
        (std::mem::replace(&mut self.saved, known) != self.saved).then_some(&self.saved)
    }
}

impl Index<u32> for Peers {
    type Output = Peer;

    #[inline]
    fn index(&self, peer: u32) -> &Peer {
        &self.peers[peer]
    }
}

impl IndexMut<u32> for Peers {
    #[inline]
    fn index_mut(&mut self, peer: u32) -> &mut Peer {
        &mut self.peers[peer]
    }
}
