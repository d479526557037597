//! Counts and latencies of responses, by request and outcome.
//!
//! Requests and responses are handled in groups, so that each costs a few comparisons. The requests that a round takes
//! from a client share one [`Arrival`], and similar responses share one [`Unreleased`]. Times are in microseconds.
//!
//! **Invariant.** A response is counted once, when it is released. Nothing here affects what the host does.

use crate::node::Reply;
use std::time::Duration;

/// The number of buckets that have an upper bound.
const BOUNDS: usize = 16;
/// The most arrivals that a session keeps.
const MAX_ARRIVALS: usize = 1024;
/// Arrivals are merged if that changes their age by at most one part in this many.
const PRECISION: u64 = 16;
/// How many of the last groups a response may join.
const LOOK_BACK: usize = 4;

/// The released responses to one request with one outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Responses {
    /// All of them, including those whose latency is unknown.
    pub count: u64,
    /// The known latencies by [bound](Responses::BOUNDS_US), not cumulative. The last bucket has no bound.
    pub buckets: [u64; BOUNDS + 1],
    /// The sum of the known latencies, in microseconds.
    pub sum_us: u64,
}

impl Responses {
    /// The inclusive upper bounds of the buckets, in microseconds.
    pub const BOUNDS_US: [u64; BOUNDS] = [
        100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
        2_500_000, 5_000_000, 10_000_000,
    ];

    /// The number of responses whose latency is known.
    pub fn timed(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// The statistics of all sessions.
#[derive(Default)]
pub(super) struct Latencies {
    /// By tag: replies, refusals and redirects. Most tags are not those of requests.
    by_tag: Vec<Option<Box<[Responses; 3]>>>,
    /// The last round that took requests, and when it took the first.
    arrived: (u64, u64),
}

impl Latencies {
    /// The arrival time of a round's requests. The clock is read once for the round.
    #[inline]
    pub fn arrival(&mut self, round: u64, clock: impl FnOnce() -> Duration) -> u64 {
        if self.arrived.0 != round {
            self.arrived = (round, clock().as_micros() as u64);
        }
        self.arrived.1
    }

    pub fn of(&self, tag: u16) -> [Responses; 3] {
        self.by_tag.get(usize::from(tag)).and_then(Option::as_deref).cloned().unwrap_or_default()
    }

    /// Counts a session's responses that begin before the position `released` of its stream.
    #[inline]
    pub fn release(&mut self, timing: &mut Timing, released: u64, now: u64) {
        let end = timing.unreleased.partition_point(|group| group.position < released);
        for Unreleased { tag, outcome, arrived, count, .. } in timing.unreleased.drain(..end) {
            let tag = usize::from(tag);
            if self.by_tag.len() <= tag {
                self.by_tag.resize(tag + 1, None);
            }
            let responses = &mut self.by_tag[tag].get_or_insert_default()[usize::from(outcome)];
            responses.count += count;
            if let Some(latency) = arrived.map(|arrived| now.saturating_sub(arrived)) {
                responses.buckets[Responses::BOUNDS_US.partition_point(|&bound| bound < latency)] += count;
                responses.sum_us = responses.sum_us.saturating_add(latency.saturating_mul(count));
            }
        }
    }
}

/// When the node took the requests numbered from `first` to `last`. The client may have sent some of these to other
/// nodes, at about the same time.
struct Arrival {
    first: u64,
    last: u64,
    at: u64,
}

/// Responses that wait for their release.
struct Unreleased {
    /// Where they begin in the client's stream.
    position: u64,
    tag: u16,
    outcome: u8,
    /// When the node took their requests, if it did.
    arrived: Option<u64>,
    count: u64,
}

/// The requests and responses in flight in one session.
#[derive(Default)]
pub(super) struct Timing {
    /// Sorted by number, and disjoint.
    arrivals: Vec<Arrival>,
    /// Sorted by position.
    unreleased: Vec<Unreleased>,
}

impl Timing {
    /// Forgets the requests before `lowest`, which the client no longer waits for. This includes those that other nodes
    /// have responded to.
    #[inline]
    pub fn forget_before(&mut self, lowest: u64) {
        let end = self.arrivals.partition_point(|arrival| arrival.last < lowest);
        self.arrivals.drain(..end);
    }

    /// Records that the node takes a request. A retry keeps the time of its first attempt.
    #[inline]
    pub fn take(&mut self, number: u64, now: u64) {
        match self.arrivals.last_mut() {
            Some(arrival) if arrival.at == now && arrival.last < number => arrival.last = number,
            _ => self.insert(number, now),
        }
    }

    fn insert(&mut self, number: u64, now: u64) {
        let Err(index) = self.find(number) else { return };
        self.arrivals.insert(index, Arrival { first: number, last: number, at: now });
        if self.arrivals.len() == MAX_ARRIVALS {
            self.compact(now);
        }
    }

    /// Halves the arrivals at least. Dropping the oldest would hide the slowest requests, so that is the last resort.
    #[cold]
    fn compact(&mut self, now: u64) {
        self.arrivals.dedup_by(|next, kept| {
            let is_near = kept.at.abs_diff(next.at) <= now.saturating_sub(next.at) / PRECISION;
            if is_near {
                kept.last = next.last;
            }
            is_near
        });
        self.arrivals.drain(..self.arrivals.len().saturating_sub(MAX_ARRIVALS / 2));
    }

    /// The index of a request's arrival, or else the index at which it belongs.
    #[inline]
    fn find(&self, number: u64) -> Result<usize, usize> {
        let index = self.arrivals.partition_point(|arrival| arrival.last < number);
        self.arrivals.get(index).filter(|arrival| arrival.first <= number).map(|_| index).ok_or(index)
    }

    /// Records responses that are about to be written at `position` of the client's stream.
    #[inline]
    pub fn respond(&mut self, replies: &[Reply], position: u64) {
        let (earlier, mut arrival) = (self.unreleased.len(), None::<&Arrival>);
        for reply in replies {
            let (number, tag, outcome) = (reply.req.number, reply.request, reply.answer.kind());
            if !arrival.is_some_and(|arrival| (arrival.first..=arrival.last).contains(&number)) {
                arrival = self.find(number).ok().map(|index| &self.arrivals[index]);
            }
            let arrived = arrival.map(|arrival| arrival.at);
            let mut recent = self.unreleased[earlier..].iter_mut().rev().take(LOOK_BACK);
            match recent.find(|group| (group.tag, group.outcome, group.arrived) == (tag, outcome, arrived)) {
                Some(group) => group.count += 1,
                None => self.unreleased.push(Unreleased { position, tag, outcome, arrived, count: 1 }),
            }
        }
    }

    /// Whether a response begins before the position `released`, and is not counted yet.
    #[inline]
    pub fn has_released(&self, released: u64) -> bool {
        self.unreleased.first().is_some_and(|group| group.position < released)
    }

    /// Forgets the responses that a rollback has removed from the stream, which now has this `end`.
    pub fn withdraw(&mut self, end: u64) {
        self.unreleased.retain(|group| group.position < end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unanswered_requests_take_bounded_memory_and_keep_their_age() {
        let (mut timing, now) = (Timing::default(), 10_000_000);
        (0..100_000).for_each(|number| timing.take(number, 100 * number));
        assert!(timing.arrivals.len() < MAX_ARRIVALS);
        for number in [0, 777, 50_000, 99_000, 99_999] {
            let at = timing.arrivals[timing.find(number).expect("it is kept")].at;
            assert!(100 * number - at <= (now - 100 * number) / 8, "{number} arrived at {at}");
        }
        timing.forget_before(100_000);
        assert!(timing.arrivals.is_empty());
    }
}
