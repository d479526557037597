//! The requests of one session. A client has one window, or one for each shard of a sharded protocol.

use super::Pending;
use super::alarms::{Alarm, Alarms};
use super::spread::Run;
use crate::sessions::REMEMBERED;
use std::collections::VecDeque;
use std::time::Duration;

/// A client [acknowledges](Window::acknowledge) responses after this many bytes of them.
const ACKNOWLEDGE_BYTES: usize = 256 << 10;

/// Identifies a request within its client.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    pub window: usize,
    pub number: u64,
}

pub(super) struct Window {
    pub session: u64,
    /// Consecutive requests, starting with number `first`. Completed ones are `None`.
    pub pending: VecDeque<Option<Pending>>,
    pub first: u64,
    /// Whether request numbers serve as timestamps, and are more than [`MOST_LAG_US`](super::MOST_LAG_US) behind the
    /// clock.
    pub lags: bool,
    /// The size of the responses since the last acknowledgement.
    pub response_bytes: usize,
    /// The moving average of the response time.
    pub(crate) usual_ns: u64,
    /// When the last response arrived.
    pub(crate) answered_at: Duration,
    pub alarms: Alarms,
    /// By role: the instance that last seemed to be the leader.
    pub preferred: Vec<u32>,
    pub turn: u32,
    pub run: Run,
}

impl Window {
    pub fn new(session: u64, preferred: Vec<u32>, turn: u32) -> Window {
        let (pending, alarms, answered_at) = Default::default();
        Window {
            session,
            pending,
            first: 1,
            lags: false,
            response_bytes: 0,
            usual_ns: 0,
            answered_at,
            alarms,
            preferred,
            turn,
            run: Run::default(),
        }
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.first + self.pending.len() as u64
    }

    /// Gives a request the next number.
    #[inline(always)]
    pub fn queue(&mut self, pending: Pending) {
        self.alarms.push((pending.deadline, self.next_number(), Alarm::Deadline));
        self.pending.push_back(Some(pending));
    }

    #[inline(always)]
    pub fn slot(&mut self, number: u64) -> Option<&mut Option<Pending>> {
        self.pending.get_mut(number.checked_sub(self.first)? as usize)
    }

    /// Whether replicas may keep enough responses that an acknowledgement is worthwhile.
    #[inline(always)]
    pub fn should_acknowledge(&self) -> bool {
        self.response_bytes >= ACKNOWLEDGE_BYTES
    }

    /// Skips numbers, so that replicas drop the responses to completed requests: they keep only those within
    /// [`REMEMBERED`] of the newest number. Half of that range stays free for requests that overtake the oldest open
    /// one. Numbers are also timestamps, so the skip ends at `clock_us`.
    #[cold]
    pub fn acknowledge(&mut self, clock_us: u64) {
        let length = clock_us.saturating_sub(self.first).min(REMEMBERED / 2) as usize;
        self.pending.resize_with(length.max(self.pending.len()), || None);
        self.advance();
        self.response_bytes = 0;
    }

    /// Drops the completed requests at the front.
    #[inline]
    pub fn advance(&mut self) {
        while let Some(None) = self.pending.front() {
            self.pending.pop_front();
            self.first += 1;
        }
    }

    /// See [`Client::is_far_ahead`](super::Client::is_far_ahead).
    #[inline]
    pub fn is_far_ahead(&self) -> bool {
        self.lags && !self.pending.is_empty()
            || self.pending.len() as u64 >= REMEMBERED
                && self.pending.front().and_then(Option::as_ref).is_some_and(|oldest| oldest.resend)
    }
}
