//! Detects a node that restarts with a truncated or outdated WAL.
//!
//! A node cannot detect this itself: an empty data directory looks like a first start, a copy like the original, and
//! half a WAL like one that a crash truncated. Its peers can. Every frame carries the sender's durable position, which
//! the receiver remembers ([`PeerIncarnation`]). Every handshake carries the end of the sender's WAL ([`Extent`]). A
//! node that returns with less than a peer remembers is rejected, however often it retries.
//!
//! A peer that knows too little may still accept a wrong directory, and must not reject the right one afterwards. So a
//! node with a longer WAL is accepted, whatever its incarnation number.

use super::points::{ALL_RECORDS, last_lost};

/// A position in a node's WAL. Record numbers continue across the incarnations of a data directory. The default value
/// stands for a node without durable state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Extent {
    /// The first incarnation after the node was last allowed to start with empty state, or 1 if it never was.
    pub epoch: u64,
    /// The last record.
    pub record: u64,
}

impl Extent {
    /// The end of a WAL whose earlier incarnations have these [ends](super::points::WalStatus::ends), before the next
    /// one writes.
    pub fn of(ends: &[(u64, u64)]) -> Extent {
        let record = ends.last().map(|(_, record)| *record).filter(|record| *record != ALL_RECORDS);
        Extent { epoch: last_lost(ends) + 1, record: record.unwrap_or(0) }
    }

    /// Whether this WAL lacks records that `other` has. False unless both have durable state.
    pub fn lacks(self, other: Extent) -> bool {
        self.epoch > 0 && other.epoch > 0 && self < other
    }
}

/// What is known of one incarnation of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PeerIncarnation {
    /// The incarnation number, or 0 if the peer was never met.
    pub incarnation: u64,
    /// The boot id, which distinguishes incarnations with the same number from different data directories.
    pub boot: u64,
    /// The version of the peer's member slot in the directory when it was met.
    pub slot_version: u64,
    /// The durable position that the peer has reported, in this incarnation or an earlier one.
    pub durable: Extent,
}
