//! A host's view of time: the current round, its own pauses, and the cluster's clock.
//!
//! [State machines expire sessions](crate::sessions) by the numbers of requests, which are timestamps. A number from
//! the future would make all later ones look like old retries, so it is refused. If each node judged that by its own
//! clock, a slow clock would refuse every client, and a fast one would admit such a number. So nodes exchange their
//! clocks in the handshake, and use the median.

use super::PROGRESS_TIMEOUT;
use crate::sessions::REMEMBERED_FOR;
use std::time::Duration;

/// How many microseconds the number of a request may be ahead.
const AHEAD: u64 = REMEMBERED_FOR.as_micros() as u64 / 2;

/// Whether a protocol may use the numbers of requests as timestamps: in a state machine with sessions, or in its rules.
pub(super) fn numbers_tell_time(protocol: &dyn crate::node::Protocol) -> bool {
    let mut lines = protocol.text().lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.any(|line| line.contains("machine ") || line.contains("req.number"))
}

pub(super) struct Clock {
    /// When the current round began, and what rules saw as the time then.
    now: Duration,
    wall_ms: u64,
    started_at: Duration,
    resumed_at: Duration,
    /// By peer: how far its clock was ahead of this node's at their last handshake.
    ahead_ms: Vec<Option<i64>>,
    /// How far this node's clock is behind the median of all nodes.
    behind_ms: i64,
}

impl Clock {
    pub fn new(nodes: u32, now: Duration) -> Clock {
        let ahead_ms = vec![None; nodes as usize];
        Clock { now, wall_ms: 0, started_at: now, resumed_at: now, ahead_ms, behind_ms: 0 }
    }

    /// Begins a round, and returns how long the node was paused before it. Rounds are normally at most `interval` apart.
    #[inline]
    pub fn advance(&mut self, now: Duration, wall_ms: u64, interval: Duration) -> Duration {
        let paused = now.saturating_sub(self.now + interval + PROGRESS_TIMEOUT);
        if !paused.is_zero() {
            self.resumed_at = now;
        }
        (self.now, self.wall_ms) = (now, wall_ms);
        paused
    }

    #[inline]
    pub fn now(&self) -> Duration {
        self.now
    }

    #[inline]
    pub fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    pub fn started_at(&self) -> Duration {
        self.started_at
    }

    /// When the node started, or last resumed after a pause or a long tick. Earlier silence says nothing about peers.
    pub fn resumed_at(&self) -> Duration {
        self.resumed_at
    }

    /// Records the payload of a peer's heartbeat, if it is a clock. Clocks do not jump while a node runs, so the
    /// difference stays valid.
    pub fn on_heartbeat(&mut self, peer: u32, payload: &[u8]) {
        let Ok(wall_ms) = payload.try_into().map(u64::from_le_bytes) else { return };
        self.ahead_ms[peer as usize] = Some(wall_ms.wrapping_sub(self.wall_ms) as i64);
        let mut all: Vec<i64> = self.ahead_ms.iter().flatten().copied().chain([0]).collect();
        all.sort_unstable();
        // Of two middle values, use the earlier: refusing a request does no lasting harm.
        self.behind_ms = all[(all.len() - 1) / 2];
    }

    /// The greatest timestamp that a request may have as its number.
    #[inline]
    pub fn latest_number(&self) -> u64 {
        self.wall_ms.saturating_add_signed(self.behind_ms).saturating_mul(1000).saturating_add(AHEAD)
    }
}

/// Limits how often a warning is logged.
#[derive(Default)]
pub(super) struct Throttle {
    next_at: Duration,
}

impl Throttle {
    /// Whether the warning may be logged now. If so, the next one may be after `interval`.
    pub fn allows(&mut self, now: Duration, interval: Duration) -> bool {
        let allows = now >= self.next_at;
        if allows {
            self.next_at = now + interval;
        }
        allows
    }
}
