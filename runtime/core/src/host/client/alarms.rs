//! When requests are to be repeated or given up.
//!
//! Nearly all alarms of a kind are set in the order in which they are due. Those wait in a queue, and only the others in a heap, which
//! took a quarter of a busy client's time when it held them all.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Alarm {
    Retry,
    Deadline,
}

/// When, for the request with which number, and what.
type Due = (Duration, u64, Alarm);

#[derive(Default)]
pub(super) struct Alarms {
    /// By kind.
    in_order: [VecDeque<Due>; 2],
    others: BinaryHeap<Reverse<Due>>,
}

impl Alarms {
    #[inline]
    pub fn push(&mut self, due: Due) {
        let queue = &mut self.in_order[due.2 as usize];
        match queue.back().is_none_or(|last| *last <= due) {
            true => queue.push_back(due),
            false => self.others.push(Reverse(due)),
        }
    }

    /// The earliest.
    #[inline]
    pub fn first(&self) -> Option<Due> {
        let [retries, deadlines] = &self.in_order;
        let earlier = |a: Option<&Due>, b: Option<Due>| match (a, b) {
            (Some(&a), Some(b)) => Some(a.min(b)),
            (a, b) => b.or(a.copied()),
        };
        earlier(retries.front(), earlier(deadlines.front(), self.others.peek().map(|due| due.0)))
    }

    /// Removes what [`Alarms::first`] gave.
    #[inline]
    pub fn remove(&mut self, first: Due) {
        if self.in_order[first.2 as usize].pop_front_if(|front| *front == first).is_none() {
            self.others.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_come_as_from_one_heap() {
        let mut dice = crate::store::tests::Dice::new(3);
        let (mut alarms, mut heap) = (Alarms::default(), BinaryHeap::new());
        for now in 0..10_000 {
            for _ in 0..dice.below(3) {
                let alarm = [Alarm::Retry, Alarm::Deadline][dice.below(2) as usize];
                let due = (Duration::from_millis(now + dice.below(5)), dice.below(3), alarm);
                alarms.push(due);
                heap.push(Reverse(due));
            }
            let first = alarms.first();
            assert_eq!(first, heap.pop().map(|due| due.0));
            first.into_iter().for_each(|first| alarms.remove(first));
        }
    }
}
