//! An ordered index, whose ranges are given by predicates, and the count that ends a page.

use super::lazy::Index;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

/// A sorted set of tuples of columns.
///
/// A range is given by two predicates: `is_before` holds for a prefix of the entries, and `is_after` for a suffix. The
/// range has the entries for which neither holds. One predicate guides the search, and the other ends the iteration.
#[derive(Clone, Debug)]
pub struct Tree<E> {
    entries: BTreeSet<Entry<E>>,
    /// The entries that were removed in this tick, and are still in `entries`. A replaced row usually inserts its entry
    /// again, which then needs no search in the large set.
    removed: BTreeSet<E>,
}

/// The limit on [`Tree::removed`], and so on the entries that a range skips.
const MAX_REMOVED: usize = 1024;

impl<E> Default for Tree<E> {
    fn default() -> Self {
        Tree { entries: BTreeSet::new(), removed: BTreeSet::new() }
    }
}

impl<E: Ord> Index for Tree<E> {
    /// An update costs several times that of a hash index, so an unread tree is dropped for longer. The limit keeps a
    /// build to tens of milliseconds, also if each comparison follows pointers.
    const LARGE: usize = if std::mem::needs_drop::<E>() { 1 << 14 } else { 1 << 17 };

    #[inline]
    fn end_tick(&mut self) {
        while let Some(entry) = self.removed.pop_first() {
            self.entries.remove(&Entry(entry));
        }
    }
}

impl<E: Ord> Tree<E> {
    /// Adds an entry.
    #[inline(never)]
    pub fn insert(&mut self, entry: E) {
        if !self.removed.remove(&entry) {
            self.entries.insert(Entry(entry));
        }
    }
    /// Removes an entry, which must be present.
    #[inline(never)]
    pub fn remove(&mut self, entry: E) {
        match self.removed.len() < MAX_REMOVED {
            true => self.removed.insert(entry),
            false => self.entries.remove(&Entry(entry)),
        };
    }
    /// The entries of a range, from the least.
    pub fn ascending(
        &self,
        is_before: impl Fn(&E) -> bool,
        is_after: impl Fn(&E) -> bool,
    ) -> impl Iterator<Item = &E> {
        let start: &dyn Located<E> = &Cut(is_before);
        let rest = self.entries.range::<dyn Located<E>, _>((Included(start), Unbounded));
        rest.map(|entry| &entry.0)
            .take_while(move |entry| !is_after(entry))
            .filter(|entry| !self.removed.contains(entry))
    }
    /// The entries of a range, from the greatest.
    pub fn descending(
        &self,
        is_before: impl Fn(&E) -> bool,
        is_after: impl Fn(&E) -> bool,
    ) -> impl Iterator<Item = &E> {
        let end: &dyn Located<E> = &Cut(|entry: &E| !is_after(entry));
        let rest = self.entries.range::<dyn Located<E>, _>((Unbounded, Included(end)));
        rest.rev()
            .map(|entry| &entry.0)
            .take_while(move |entry| !is_before(entry))
            .filter(|entry| !self.removed.contains(entry))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry<E>(E);

/// The position after the entries for which the predicate holds.
struct Cut<F>(F);

/// An entry or a cut. A `BTreeSet` searches only for a type that its entries can be borrowed as.
trait Located<E> {
    fn location(&self) -> Location<'_, E>;
}

enum Location<'a, E> {
    At(&'a E),
    After(&'a dyn Fn(&E) -> bool),
}

impl<E> Located<E> for Entry<E> {
    fn location(&self) -> Location<'_, E> {
        Location::At(&self.0)
    }
}

impl<E, F: Fn(&E) -> bool> Located<E> for Cut<F> {
    fn location(&self) -> Location<'_, E> {
        Location::After(&self.0)
    }
}

impl<'a, E: 'a> Borrow<dyn Located<E> + 'a> for Entry<E> {
    fn borrow(&self) -> &(dyn Located<E> + 'a) {
        self
    }
}

impl<E: Ord> Ord for dyn Located<E> + '_ {
    fn cmp(&self, other: &Self) -> Ordering {
        let side = |is_before: bool| if is_before { Ordering::Less } else { Ordering::Greater };
        match (self.location(), other.location()) {
            (Location::At(a), Location::At(b)) => a.cmp(b),
            (Location::At(entry), Location::After(cut)) => side(cut(entry)),
            (Location::After(cut), Location::At(entry)) => side(cut(entry)).reverse(),
            // A search has one cut.
            (Location::After(_), Location::After(_)) => Ordering::Equal,
        }
    }
}

impl<E: Ord> PartialOrd for dyn Located<E> + '_ {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E: Ord> PartialEq for dyn Located<E> + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<E: Ord> Eq for dyn Located<E> + '_ {}

/// Counts the distinct values of a range's leading columns whose rows have contributed to a page.
#[derive(Debug)]
pub struct Paging<K> {
    current: Option<K>,
    /// The length of the page, if a row with the current values has contributed.
    length: Option<usize>,
    count: usize,
}

impl<K> Default for Paging<K> {
    fn default() -> Self {
        Paging { current: None, length: None, count: 0 }
    }
}

impl<K: PartialEq> Paging<K> {
    /// Whether the page is complete without the next row, which has these leading values.
    #[inline]
    pub fn is_full(&mut self, leading: K) -> bool {
        if self.current.as_ref() == Some(&leading) {
            return false;
        }
        // Contributions before the first row come from outside the index, so they are not in order.
        let (Some(_), Some(length)) = (self.current.replace(leading), self.length.take()) else {
            return false;
        };
        self.count += 1;
        self.count >= length
    }
    /// Notes that the current row has contributed to a page of this length.
    #[inline]
    pub fn contributed(&mut self, length: usize) {
        self.length = Some(length);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn a_range_costs_its_length_and_a_search() {
        let mut tree = Tree::default();
        (0..100_000u64).for_each(|n| tree.insert(n * 7919 % 100_000));
        (1..100_000).step_by(2).for_each(|n| tree.remove(n));
        tree.end_tick();
        for (low, high) in [(0, 0), (0, 9), (501, 700), (99_990, 200_000), (700, 500), (200_000, 300_000)] {
            let tests = Cell::new(0);
            let counted = |result: bool| {
                tests.update(|tests| tests + 1);
                result
            };
            let (is_before, is_after) = (|n: &u64| counted(*n < low), |n: &u64| counted(*n > high));
            let expected = Vec::from_iter((low..=high.min(99_999)).filter(|n| n % 2 == 0));
            assert!(tree.ascending(is_before, is_after).eq(&expected));
            assert!(tree.descending(is_before, is_after).eq(expected.iter().rev()));
            assert!(tests.get() <= 2 * (expected.len() + 80), "{tests:?}");
        }
    }

    #[test]
    fn removals_show_at_once_and_can_be_undone() {
        let (mut tree, all) = (Tree::default(), 0..3 * MAX_REMOVED);
        all.clone().for_each(|n| tree.insert(n));
        all.clone().filter(|n| n % 3 > 0).for_each(|n| tree.remove(n));
        all.clone().filter(|n| n % 3 == 1).for_each(|n| tree.insert(n));
        let expected = Vec::from_iter(all.filter(|n| n % 3 < 2));
        for _ in 0..2 {
            assert!(tree.ascending(|_| false, |_| false).eq(&expected));
            assert!(tree.descending(|_| false, |_| false).eq(expected.iter().rev()));
            tree.end_tick();
        }
        assert_eq!(tree.entries.len(), expected.len());
    }

    #[test]
    fn a_page_ends_between_distinct_values_that_contributed() {
        let mut paging = Paging::default();
        paging.contributed(2);
        let rows = [(1, false), (2, true), (2, true), (3, false), (4, true), (4, false), (5, true)];
        let end = rows.iter().position(|&(value, contributes)| {
            let is_full = paging.is_full(value);
            if contributes {
                paging.contributed(2);
            }
            is_full
        });
        assert_eq!(end, Some(6));
    }
}
