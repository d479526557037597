//! The timer queue for the retries and deadlines of requests.
//!
//! Nearly all alarms of one kind are set in the order in which they are due. They go into a FIFO queue, and only the
//! others into a heap. A heap for all of them would take a quarter of a busy client's time.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Alarm {
    Retry,
    Deadline,
}

/// The due time, the request number, and the kind of alarm.
type Due = (Duration, u64, Alarm);

#[derive(Default)]
pub(super) struct Alarms {
    /// By kind: a time, and the requests that are due then. Requests that are submitted together share an entry.
    in_order: [VecDeque<(Duration, Range<u64>)>; 2],
    others: BinaryHeap<Reverse<Due>>,
}

impl Alarms {
    #[inline(always)]
    pub fn push(&mut self, due @ (at, number, alarm): Due) {
        let queue = &mut self.in_order[alarm as usize];
        match queue.back_mut() {
            Some((last, numbers)) if *last == at && numbers.end == number => numbers.end += 1,
            Some((last, numbers)) if (*last, numbers.end) > (at, number) => self.others.push(Reverse(due)),
            _ => queue.push_back((at, number..number + 1)),
        }
    }

    /// The earliest alarm.
    #[inline]
    pub fn first(&self) -> Option<Due> {
        let earlier = |a: Option<Due>, b: Option<Due>| a.zip(b).map_or(a.or(b), |(a, b)| Some(a.min(b)));
        earlier(
            self.front(Alarm::Retry),
            earlier(self.front(Alarm::Deadline), self.others.peek().map(|due| due.0)),
        )
    }

    fn front(&self, alarm: Alarm) -> Option<Due> {
        self.in_order[alarm as usize].front().map(|(at, numbers)| (*at, numbers.start, alarm))
    }

    /// Removes the alarm that [`Alarms::first`] returned. May also remove alarms of requests before `oldest`, which
    /// have completed.
    #[inline]
    pub fn remove(&mut self, first @ (.., alarm): Due, oldest: u64) {
        if self.front(alarm) != Some(first) {
            self.others.pop();
            return;
        }
        self.in_order[alarm as usize].pop_front_if(|(_, numbers)| {
            numbers.start = oldest.max(numbers.start + 1);
            numbers.start >= numbers.end
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_ordered_as_by_a_single_heap() {
        let mut rng = anabranch_test_support::Rng(3);
        let (mut alarms, mut heap) = (Alarms::default(), BinaryHeap::new());
        for now in 0..10_000 {
            for _ in 0..rng.below(3) {
                let alarm = [Alarm::Retry, Alarm::Deadline][rng.below(2) as usize];
                let due = (Duration::from_millis(now + rng.below(5)), rng.below(3), alarm);
                alarms.push(due);
                heap.push(Reverse(due));
            }
            let first = alarms.first();
            assert_eq!(first, heap.pop().map(|due| due.0));
            first.into_iter().for_each(|first| alarms.remove(first, 0));
        }
    }

    #[test]
    fn only_completed_requests_of_a_batch_are_skipped() {
        let (mut alarms, due) = (Alarms::default(), |number| (Duration::ZERO, number, Alarm::Deadline));
        (0..10).for_each(|number| alarms.push(due(number)));
        alarms.remove(due(0), 7);
        assert_eq!(alarms.first(), Some(due(7)));
        alarms.remove(due(7), 12);
        assert_eq!(alarms.first(), None);
    }
}
