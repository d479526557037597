//! Accumulates the pending changes of a view whose rows never have more than one derivation.

use super::positions::{FEW, HashAt, Positions};
use super::row::{Row, hash_row};
use smallvec::SmallVec;

/// Added and retracted derivations. The net change of each row is +1, −1 or 0.
#[derive(Debug)]
pub struct Pending<R> {
    plus: Vec<R>,
    minus: Vec<R>,
    /// Finds the rows that cancel.
    index: Positions,
}

super::clone_container!(Pending<R> { [plus, minus], index });

impl<R> Default for Pending<R> {
    fn default() -> Self {
        Pending { plus: Vec::new(), minus: Vec::new(), index: Positions::default() }
    }
}

impl<R: Row + Clone> Pending<R> {
    /// Adds a derivation, or retracts one.
    #[inline]
    pub fn add(&mut self, row: R, derivations: i64) {
        debug_assert!(derivations.abs() == 1, "a change is one derivation");
        if derivations < 0 {
            self.minus.push(row);
        // A count that grows beyond a quorum retracts the row and immediately derives it again. Cancelling here avoids
        // a search later.
        } else if self.minus.pop_if(|last| *last == row).is_none() {
            self.plus.push(row);
        }
    }
    /// Whether anything may have changed.
    #[inline]
    pub fn is_dirty(&self) -> bool {
        !self.plus.is_empty() || !self.minus.is_empty()
    }
    /// Takes the net changes: rows lost and rows gained. Hand the vectors back to [`Pending::recycle`].
    #[inline]
    pub fn take(&mut self) -> (Vec<R>, Vec<R>) {
        // Rows on one side only cannot cancel, and cannot repeat: no row has two derivations.
        if !self.plus.is_empty() && !self.minus.is_empty() {
            self.cancel();
        }
        (std::mem::take(&mut self.minus), std::mem::take(&mut self.plus))
    }
    fn cancel(&mut self) {
        let (plus, all) = (self.plus.len(), self.plus.len() + self.minus.len());
        let row = |at: u32| match at as usize {
            at if at < plus => &self.plus[at],
            at => &self.minus[at - plus],
        };
        let hash_at = |at, columns| hash_row(row(at), columns);
        let mut kept = kept(&mut self.index, plus, all, &hash_at, &|a, b| row(a) == row(b)).into_iter();
        let mut keep = |rows: &mut Vec<R>| rows.retain(|_| kept.next() == Some(true));
        keep(&mut self.plus);
        keep(&mut self.minus);
    }
    /// Keeps the vectors' memory for the next time.
    #[inline]
    pub fn recycle(&mut self, mut lost: Vec<R>, mut gained: Vec<R>) {
        lost.clear();
        gained.clear();
        if self.minus.is_empty() {
            self.minus = lost;
        }
        if self.plus.is_empty() {
            self.plus = gained;
        }
    }
    /// Removes all changes.
    pub fn clear(&mut self) {
        self.plus.clear();
        self.minus.clear();
    }
}

/// Decides which of `all` changes survive cancellation. The first `plus` add a derivation, and the others retract one.
/// Among equal rows that do not cancel, it keeps the first with the prevailing sign, which preserves the derivation
/// order.
fn kept(
    index: &mut Positions,
    plus: usize,
    all: usize,
    hash_at: HashAt<'_>,
    equal: &dyn Fn(u32, u32) -> bool,
) -> SmallVec<bool, FEW> {
    let mut distinct: Vec<u32> = Vec::new();
    let first = |at: u32| {
        if all <= FEW {
            return (0..at).find(|&other| equal(other, at)).unwrap_or(at);
        }
        let hash_of_distinct = |n: u32, columns| hash_at(distinct[n as usize], columns);
        let hash = hash_at(at, index.catch_up(distinct.len(), &hash_of_distinct));
        match index.find_or_add(hash, |&n| equal(distinct[n as usize], at), &hash_of_distinct) {
            Some(n) => distinct[n],
            None => *distinct.push_mut(at),
        }
    };
    let firsts: SmallVec<u32, FEW> = (0..all as u32).map(first).collect();
    index.clear();
    let changes =
        || firsts.iter().enumerate().map(|(at, &first)| (first as usize, if at < plus { 1 } else { -1 }));
    let mut sums: SmallVec<i32, FEW> = std::iter::repeat_n(0, all).collect();
    changes().for_each(|(first, sign)| sums[first] += sign);
    debug_assert!(sums.iter().all(|sum| sum.abs() <= 1), "a row that should have one derivation has more");
    changes().map(|(first, sign)| (sums[first] == sign).then(|| sums[first] = 0).is_some()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeSet;

    #[test]
    fn sums_up_to_the_difference() {
        let mut rng = Rng(21);
        let (mut pending, mut now) = (Pending::<(u64,)>::default(), BTreeSet::new());
        for _ in 0..2_000 {
            let before = now.clone();
            for _ in 0..rng.below(12) {
                let row = (rng.below(8),);
                // The retraction may come before the derivation, as pipelines of several atoms give them.
                if now.contains(&row) && rng.below(3) == 0 {
                    pending.add(row, 1);
                    pending.add(row, -1);
                } else if now.insert(row) {
                    pending.add(row, 1);
                } else {
                    now.remove(&row);
                    pending.add(row, -1);
                }
            }
            let (lost, gained) = pending.take();
            assert_eq!(lost.iter().copied().collect::<BTreeSet<_>>(), &before - &now);
            assert_eq!(gained.iter().copied().collect::<BTreeSet<_>>(), &now - &before);
            assert_eq!(lost.len() + gained.len(), (&before ^ &now).len());
            pending.recycle(lost, gained);
        }
    }
}
