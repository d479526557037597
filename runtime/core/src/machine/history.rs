//! A running hash of a state machine's commands and outputs, by which replicas detect that they have diverged.
//!
//! The hash is a sum over slots. So two replicas can compare any range that both have applied, although each began to
//! sum at its own last snapshot: their sums must differ by the same amount at both ends of the range.

use crate::data::mix;
use crate::wire::last_word;
use std::collections::VecDeque;

/// The sum is kept for this many of the latest slots, and for this many earlier ones that are multiples of [`STRIDE`].
const KEPT: usize = 4096;
const STRIDE: u64 = 1024;

/// A slot, and the sum of the slots before it.
pub(crate) type Point = (u64, u64);

/// The sums of a state machine since its last snapshot was loaded.
#[derive(Clone, Debug)]
pub struct History {
    next: u64,
    /// The sum before `next`.
    sum: u64,
    /// The latest sums, by slot modulo [`KEPT`].
    recent: Box<[u64; KEPT]>,
    /// Never empty. The first is the oldest slot that can be compared.
    sparse: VecDeque<Point>,
}

impl History {
    /// A history that begins before the slot `next`.
    pub fn new(next: u64) -> History {
        History { next, sum: 0, recent: Box::new([0; KEPT]), sparse: [(next, 0)].into() }
    }

    /// Adds the next slot.
    #[inline]
    pub fn push(&mut self, digest: &[u8]) {
        // Each step is a bijection, so a difference in one word always shows.
        let step = |hash: u64, word: u64| (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        let words = digest.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));
        let whole = words.fold(step(self.next, (digest.len() as u64) << 32), step);
        self.sum = self.sum.wrapping_add(mix(whole ^ last_word(digest)));
        self.next += 1;
        self.recent[self.next as usize % KEPT] = self.sum;
        if self.next.is_multiple_of(STRIDE) {
            self.keep_sparse();
        }
    }

    #[cold]
    fn keep_sparse(&mut self) {
        if self.sparse.len() == KEPT {
            self.sparse.pop_front();
        }
        self.sparse.push_back((self.next, self.sum));
    }

    /// The first slot that it covers, and the first that is not yet applied.
    pub(crate) fn range(&self) -> (u64, u64) {
        (self.sparse[0].0, self.next)
    }

    fn sum(&self, slot: u64) -> Option<u64> {
        match slot >= self.sparse[0].0 && self.next.checked_sub(slot)? < KEPT as u64 {
            true => Some(self.recent[slot as usize % KEPT]),
            false => Some(self.sparse[self.sparse.binary_search_by_key(&slot, |p| p.0).ok()?].1),
        }
    }

    /// The points to send to a replica whose history has this range.
    pub(crate) fn points(&self, (first, next): (u64, u64)) -> Vec<Point> {
        let (low, high) = (first.max(self.sparse[0].0), next.min(self.next));
        let slots = [low, low.checked_next_multiple_of(STRIDE).unwrap_or(low), high - high % STRIDE, high];
        slots.into_iter().filter_map(|slot| Some((slot, self.sum(slot)?))).collect()
    }

    /// A range of slots in which another replica's points contradict this history.
    pub(crate) fn contradiction(&self, points: &[Point]) -> Option<(u64, u64)> {
        let offset = |&(slot, sum): &Point| Some((slot, sum.wrapping_sub(self.sum(slot)?)));
        let mut offsets = Vec::from_iter(points.iter().filter_map(offset));
        offsets.sort_unstable();
        offsets.windows(2).find(|pair| pair[0].1 != pair[1].1).map(|pair| (pair[0].0, pair[1].0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(slots: std::ops::Range<u64>, wrong: Option<u64>) -> History {
        let mut history = History::new(slots.start);
        slots.for_each(|slot| history.push(&(slot + u64::from(Some(slot) == wrong)).to_le_bytes()));
        history
    }

    fn differ(one: &History, other: &History) -> bool {
        one.contradiction(&other.points(one.range())).is_some()
    }

    #[test]
    fn replicas_compare_the_slots_that_both_have_applied() {
        for (ours, theirs, wrong) in [(0..3, 0..5, 2), (7..40, 20..31, 20), (100..50_000, 3000..49_990, 9000)]
        {
            let (right, other) = (history(ours, None), history(theirs.clone(), None));
            assert!(!differ(&right, &other) && !differ(&other, &right));
            let diverged = history(theirs, Some(wrong));
            assert!(differ(&right, &diverged) && differ(&diverged, &right), "{wrong}");
        }
        assert!(!differ(&history(0..10, Some(3)), &history(20..30, None)));
    }
}
