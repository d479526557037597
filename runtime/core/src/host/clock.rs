//! What time it is for the numbers of requests, by which [machines forget sessions](crate::sessions).
//!
//! A number from the future has all later ones taken for old repeats, so it is refused. If each node judged that by its own clock, one
//! that is behind would refuse everybody, and one that is ahead would let such a number in. So nodes tell each other their clocks when they
//! meet, and go by the median.

use super::{Host, Link, Outside, With};
use crate::sessions::REMEMBERED_FOR;

/// The numbers of requests may be so many microseconds ahead.
const AHEAD: u64 = REMEMBERED_FOR.as_micros() as u64 / 2;

/// Whether a protocol may take the numbers of requests for the time: in a machine with sessions, or in its rules.
pub(super) fn numbers_tell_time(protocol: &dyn crate::node::Protocol) -> bool {
    let mut lines = protocol.text().lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.any(|line| line.contains("machine ") || line.contains("req.number"))
}

impl<O: Outside> Host<O> {
    /// Tells a node that has just been met what this one's clock says.
    pub(super) fn introduce_clock(&mut self, link: &mut Link<O::Sock>) {
        if let (With::Node(peer), true) = (link.with, self.config.numbers_tell_time) {
            let beat = self.peers[peer as usize].stream.beat(self.pressed);
            link.conn.push(beat, &self.clock_ms.to_le_bytes());
        }
    }

    /// Takes what comes with a node's sign of life. Clocks do not jump while a node runs, so the difference stays.
    pub(super) fn hear_clock(&mut self, peer: u32, said: &[u8]) {
        let Ok(clock_ms) = said.try_into().map(u64::from_le_bytes) else { return };
        self.peers[peer as usize].ahead_ms = Some(clock_ms.wrapping_sub(self.clock_ms) as i64);
        let mut all: Vec<i64> = self.peers.iter().filter_map(|peer| peer.ahead_ms).chain([0]).collect();
        all.sort_unstable();
        // Of two the earlier one: to refuse a request does no lasting harm.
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
