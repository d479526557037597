//! The clock against which request numbers are checked. State machines use those numbers to
//! [expire sessions](crate::sessions).
//!
//! A request number far in the future would make all later requests look like old duplicates, so it is refused. If each
//! node checked against its own clock, a slow clock would refuse all requests, and a fast one would admit such a
//! number. So nodes exchange clock readings when they connect, and use the median.

use super::{Host, Link, Outside, With};
use crate::sessions::REMEMBERED_FOR;

/// How far a request number may be ahead of the clock, in microseconds.
const AHEAD: u64 = REMEMBERED_FOR.as_micros() as u64 / 2;

/// Whether a protocol may interpret request numbers as time, in a state machine with sessions or in its rules.
pub(super) fn numbers_tell_time(protocol: &dyn crate::node::Protocol) -> bool {
    let mut lines = protocol.text().lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.any(|line| line.contains("machine ") || line.contains("req.number"))
}

impl<O: Outside> Host<O> {
    /// Sends this node's clock to a newly connected peer.
    pub(super) fn introduce_clock(&mut self, link: &mut Link<O::Sock>) {
        if let (With::Node(peer), true) = (link.with, self.config.numbers_tell_time) {
            let beat = self.peers[peer as usize].stream.beat(self.pressed);
            link.conn.push(beat, &self.clock_ms.to_le_bytes());
        }
    }

    /// Handles the clock reading in a peer's heartbeat. Clocks do not jump while a node runs, so the offset stays
    /// valid.
    pub(super) fn hear_clock(&mut self, peer: u32, said: &[u8]) {
        let Ok(clock_ms) = said.try_into().map(u64::from_le_bytes) else { return };
        self.peers[peer as usize].ahead_ms = Some(clock_ms.wrapping_sub(self.clock_ms) as i64);
        let mut all: Vec<i64> = self.peers.iter().filter_map(|peer| peer.ahead_ms).chain([0]).collect();
        all.sort_unstable();
        // Take the lower of two medians, because refusing a request does no lasting harm.
        self.behind_ms = all[(all.len() - 1) / 2];
    }

    /// The greatest number that a request may have.
    pub(super) fn latest_number(&self) -> u64 {
        if !self.config.numbers_tell_time {
            return u64::MAX;
        }
        self.clock_ms.saturating_add_signed(self.behind_ms).saturating_mul(1000).saturating_add(AHEAD)
    }
}
