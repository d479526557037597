//! A host's view of time: the current round, its own pauses, and the cluster's clock.
//!
//! [State machines expire sessions](crate::sessions) by the numbers of requests, which are timestamps. A number from
//! the future would make all later ones look like old retries, so it is refused. If each node judged that by its own
//! clock, a slow clock would refuse every client, and a fast one would admit such a number. So nodes exchange their
//! clocks in the handshake, and use the median.
//!
//! Where [requests set a service's time](crate::node::Descriptor::request_time), minutes are too coarse. Nodes then
//! exchange their clocks periodically, and tell clients the *agreed time*: the latest that a majority of a voting role
//! has reached. A request may not claim a later time, so no client and no minority of nodes can advance it.

use super::membership::Membership;
use super::shard::{ByNode, Shard};
use super::{Config, PROGRESS_TIMEOUT};
use crate::link::hello::Refusal;
use crate::sessions::REMEMBERED_FOR;
use std::time::Duration;

/// How many microseconds the number of a request may be ahead.
const AHEAD: u64 = REMEMBERED_FOR.as_micros() as u64 / 2;

/// How many milliseconds the time that a request claims may be ahead. Nodes' estimates differ by the network's delays.
const CLAIM_AHEAD_MS: u64 = 250;

/// An estimate of how many milliseconds another clock is ahead of this one.
#[derive(Clone, Copy, Default)]
pub(super) struct Lead(pub Option<i64>);

impl Lead {
    /// Takes a heartbeat's payload, and returns whether it is a clock reading. A delay only makes a reading too low,
    /// so the estimate is the highest one, and sinks slowly to follow drift.
    pub fn read(&mut self, payload: &[u8], own_ms: u64) -> bool {
        let Ok(reading) = payload.try_into().map(u64::from_le_bytes) else { return false };
        self.0 = self.0.map(|lead| lead.saturating_sub(1)).max(Some(reading.wrapping_sub(own_ms) as i64));
        true
    }
}

pub(super) struct Clock {
    /// When the current round began, and what rules saw as the time then.
    now: Duration,
    wall_ms: u64,
    started_at: Duration,
    resumed_at: Duration,
    /// By peer: how far its clock is ahead of this node's.
    leads: ByNode<Lead>,
    /// How far the agreed time is ahead, if enough clocks are known.
    agreed: Lead,
    /// How far this node's clock is behind the median of all nodes.
    behind_ms: i64,
}

impl Clock {
    pub fn new(shard: Shard, now: Duration) -> Clock {
        let (leads, agreed) = (ByNode::new(shard, |_| Lead::default()), Lead::default());
        Clock { now, wall_ms: 0, started_at: now, resumed_at: now, leads, agreed, behind_ms: 0 }
    }

    /// Begins a round, and returns how long the node was paused before it. Rounds are normally at most `interval`
    /// apart.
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
    pub(crate) fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    pub(crate) fn started_at(&self) -> Duration {
        self.started_at
    }

    /// When the node started, or last resumed after a pause or a long tick. Earlier silence says nothing about peers.
    pub(crate) fn resumed_at(&self) -> Duration {
        self.resumed_at
    }

    /// Forgets a peer's clock, which may have been set before a restart.
    pub(crate) fn reconnected(&mut self, peer: u32) {
        self.leads[peer] = Lead::default();
    }

    /// Records the payload of a peer's heartbeat, if it is a clock. Clocks do not jump while a node runs, so the
    /// difference stays valid.
    pub(crate) fn on_heartbeat(&mut self, peer: u32, payload: &[u8], config: &Config, members: &Membership) {
        if !self.leads[peer].read(payload, self.wall_ms) {
            return;
        }
        self.agree(config, members);
        let mut all: Vec<i64> = self.leads.iter().filter_map(|(_, lead)| lead.0).chain([0]).collect();
        all.sort_unstable();
        // Of two middle values, use the earlier: refusing a request does no lasting harm.
        self.behind_ms = all[(all.len() - 1) / 2];
    }

    /// Takes the agreed time from the largest voting role of which a majority has told its clocks.
    fn agree(&mut self, config: &Config, members: &Membership) {
        let of_role = |role: usize| {
            let is_member =
                |node: &u32| usize::from(config.roles[*node as usize]) == role && !members.is_absent(*node);
            let lead = |node: u32| if node == config.me { Some(0) } else { self.leads[node].0 };
            let mut leads = Vec::from_iter(config.shard.numbers().filter(is_member).map(lead));
            leads.sort_unstable_by_key(|lead| std::cmp::Reverse(*lead));
            Some((leads.len(), (*leads.get(leads.len() / 2)?)?))
        };
        let voting = (0..config.votes.len()).filter(|role| config.votes[*role]);
        let largest = voting.filter_map(of_role).max_by_key(|&(size, lead)| (size, std::cmp::Reverse(lead)));
        self.agreed.0 = largest.map(|(_, lead)| lead).or(self.agreed.0);
    }

    /// The agreed time, in milliseconds since 1970.
    pub(crate) fn agreed_ms(&self) -> Option<u64> {
        self.agreed.0.map(|lead| self.wall_ms.saturating_add_signed(lead))
    }

    /// The greatest timestamp that a request may have as its number.
    #[inline]
    pub(crate) fn latest_number(&self) -> u64 {
        self.wall_ms.saturating_add_signed(self.behind_ms).saturating_mul(1000).saturating_add(AHEAD)
    }

    /// Fails if a client's clock, in microseconds, is minutes off. Its requests would look like old retries, or make
    /// those of others look so.
    pub(crate) fn check_client(&self, clock_us: u64) -> Result<(), Refusal> {
        let ahead_us = clock_us.checked_signed_diff(self.latest_number() - AHEAD).unwrap_or(i64::MAX);
        if ahead_us.unsigned_abs() > AHEAD {
            Err(Refusal::Clock { ahead_ms: ahead_us / 1000 })
        } else {
            Ok(())
        }
    }

    /// Fails if a request claims a time that the nodes have not reached.
    pub(crate) fn check_claim(&self, claimed_ms: u64) -> Result<(), Refusal> {
        match claimed_ms.saturating_sub(self.agreed_ms().unwrap_or(0)) {
            0..=CLAIM_AHEAD_MS => Ok(()),
            ahead_ms => Err(Refusal::Clock { ahead_ms: ahead_ms.try_into().unwrap_or(i64::MAX) }),
        }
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
