//! The net changes of a relation since some point in time. `new`, `old` and timers read them.

use super::event::EventIndex;
use super::map::hash_of;
use super::positions::{FEW, Positions};
use super::row::{Row, hash_row};
use std::hash::Hash;

/// Rows that appeared and rows that disappeared, each at most once, none on both sides.
///
/// Changes must alternate for each row, as visible changes of a relation do. So as long as rows only appear,
/// none can repeat, and nothing is looked up.
#[derive(Debug)]
pub struct Net<R> {
    /// All rows that changed, with +1, −1 or 0 (changed back).
    rows: Vec<(R, i8)>,
    index: Positions,
    /// Positions of the rows whose first change was to disappear.
    gone: Vec<usize>,
    /// Indexes for [`Net::disappeared_with`]: for each set of columns, the positions in `gone` by the hash of those
    /// columns.
    by: Vec<(&'static [usize], EventIndex<u64>)>,
    /// Whether a row ever disappeared.
    lost: bool,
}

super::clone_container!(Net<R> { [rows], index, gone, by, lost });

impl<R> Default for Net<R> {
    fn default() -> Self {
        Net { rows: Vec::new(), index: Positions::default(), gone: Vec::new(), by: Vec::new(), lost: false }
    }
}

impl<R: Row + Clone> Net<R> {
    #[inline]
    fn find(&mut self, row: &R) -> Option<usize> {
        if self.rows.len() <= FEW {
            return self.rows.iter().position(|r| r.0 == *row);
        }
        let hash_at = |at: u32, columns| hash_row(&self.rows[at as usize].0, columns);
        let hash = hash_row(row, self.index.catch_up(self.rows.len(), &hash_at));
        self.index.find(hash, |&at| self.rows[at as usize].0 == *row)
    }
    /// Notes that a row appeared.
    #[inline]
    pub fn plus(&mut self, row: &R) {
        if self.lost {
            self.note(row, 1);
        } else {
            self.rows.push((row.clone(), 1));
        }
    }
    /// Notes that a row disappeared.
    #[inline]
    pub fn minus(&mut self, row: &R) {
        self.lost = true;
        self.note(row, -1);
    }
    /// Notes a change of sign `sign`.
    #[inline]
    fn note(&mut self, row: &R, sign: i8) {
        match self.find(row) {
            Some(at) => {
                self.rows[at].1 += sign;
                debug_assert!(self.rows[at].1.abs() <= 1, "a row appeared or disappeared twice");
            }
            None => {
                if sign < 0 {
                    self.gone.push(self.rows.len());
                }
                self.rows.push((row.clone(), sign));
            }
        }
    }
    /// +1 if the row appeared, −1 if it disappeared, else 0.
    #[inline]
    pub fn sign(&mut self, row: &R) -> i8 {
        self.find(row).map_or(0, |at| self.rows[at].1)
    }
    /// The number of entries, including rows that changed back. It is the bound for [`Net::entry`].
    #[inline]
    pub fn entries(&self) -> usize {
        self.rows.len()
    }
    /// An entry by position: entries are only added at the end.
    #[inline]
    pub fn entry(&self, at: usize) -> (&R, i8) {
        (&self.rows[at].0, self.rows[at].1)
    }
    /// Rows that appeared.
    #[inline]
    pub fn appeared(&self) -> impl Iterator<Item = &R> {
        self.rows.iter().filter(|r| r.1 > 0).map(|r| &r.0)
    }
    /// Rows that disappeared.
    #[inline]
    pub fn disappeared(&self) -> impl Iterator<Item = &R> {
        self.gone.iter().map(|&at| &self.rows[at]).filter(|r| r.1 < 0).map(|r| &r.0)
    }
    /// The disappeared rows that have `key` in `columns`, and possibly a few others. `old` calls this for every lookup.
    #[inline]
    pub fn disappeared_with<K: Hash>(
        &mut self,
        columns: &'static [usize],
        key: impl FnOnce() -> K,
        key_of: fn(&R) -> K,
    ) -> impl Iterator<Item = &R> {
        let (few, many) = match self.gone.len() {
            few @ ..=FEW => (0..few, Vec::new()),
            _ => (0..0, self.gone_with(columns, hash_of(&key()), &|row| hash_of(&key_of(row)))),
        };
        few.chain(many).map(|at| &self.rows[self.gone[at]]).filter(|r| r.1 < 0).map(|r| &r.0)
    }
    /// The positions in `gone` of the rows whose `columns` have this `hash`.
    fn gone_with(&mut self, columns: &'static [usize], hash: u64, of: &dyn Fn(&R) -> u64) -> Vec<usize> {
        let index = match self.by.iter().position(|by| by.0 == columns) {
            Some(at) => &mut self.by[at].1,
            None => &mut self.by.push_mut((columns, EventIndex::default())).1,
        };
        self.gone[index.len()..].iter().for_each(|&at| index.push(of(&self.rows[at].0)));
        index.group(&hash).collect()
    }
    /// Whether nothing was noted.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
    /// Removes all changes, and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        self.index.clear();
        super::clear(&mut self.rows);
        if std::mem::take(&mut self.lost) {
            super::clear(&mut self.gone);
            self.by.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeSet;

    #[test]
    fn is_the_difference_of_two_sets() {
        let mut rng = Rng(9);
        let mut now = BTreeSet::new();
        let mut net = Net::<(u64,)>::default();
        for _ in 0..3_000 {
            let before = now.clone();
            let span = [5, 40][rng.below(2) as usize];
            for _ in 0..rng.below(30) {
                let row = (rng.below(span),);
                if now.insert(row) {
                    net.plus(&row);
                } else {
                    now.remove(&row);
                    net.minus(&row);
                }
            }
            assert!(net.appeared().copied().collect::<BTreeSet<_>>().iter().eq(now.difference(&before)));
            assert!(net.disappeared().copied().collect::<BTreeSet<_>>().iter().eq(before.difference(&now)));
            for n in 0..40 {
                let sign = i8::from(now.contains(&(n,))) - i8::from(before.contains(&(n,)));
                assert_eq!(net.sign(&(n,)), sign);
                assert_eq!(net.disappeared_with(&[0], || n, |row| row.0).any(|row| row.0 == n), sign < 0);
            }
            net.clear();
        }
    }
}
