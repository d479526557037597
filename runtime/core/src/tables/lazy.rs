//! A secondary index that a small table maintains only while rules read it.
//!
//! Many indexes serve only rules that rarely run, such as those of a leader change. An index is dropped once it has had
//! more updates since its last read than rebuilding it would cost, so a rebuild is paid for in advance. Large tables
//! always keep their indexes, so no rebuild causes a long pause.

use super::Multi;
use std::hash::Hash;
use std::ops::Deref;

/// The index of a table with more rows is built at the end of the tick.
const LARGE: usize = 4096;
/// The unread updates, beyond two for each row, after which an index is dropped.
const SLACK: usize = 16;

/// The index. It dereferences to its rows, which must have been [built](LazyIndex::read).
#[derive(Clone, Debug)]
pub struct LazyIndex<P, S> {
    rows: Multi<P, S>,
    is_built: bool,
    /// The number of rows of the table.
    len: usize,
    /// The updates since the last read.
    unread: usize,
}

impl<P, S> Default for LazyIndex<P, S> {
    fn default() -> Self {
        LazyIndex { rows: Multi::default(), is_built: false, len: 0, unread: 0 }
    }
}

impl<P, S> Deref for LazyIndex<P, S> {
    type Target = Multi<P, S>;

    #[inline(always)]
    fn deref(&self) -> &Multi<P, S> {
        assert!(self.is_built, "an index is read before it is built");
        &self.rows
    }
}

impl<P: Hash + Eq + Clone, S: Hash + Eq + Clone> LazyIndex<P, S> {
    /// The table has gained a row. Returns the rows to update, if the index is built.
    #[inline(always)]
    pub fn gained(&mut self) -> Option<&mut Multi<P, S>> {
        self.len += 1;
        self.updated()
    }
    /// The table has lost a row. Returns the rows to update, if the index is built.
    #[inline(always)]
    pub fn lost(&mut self) -> Option<&mut Multi<P, S>> {
        self.len -= 1;
        self.updated()
    }
    #[inline(always)]
    fn updated(&mut self) -> Option<&mut Multi<P, S>> {
        self.unread += 1;
        self.is_built.then_some(&mut self.rows)
    }
    /// Announces reads, which may continue until the end of the tick. Returns whether the caller must first
    /// [build](LazyIndex::build) the index.
    #[inline(always)]
    pub fn read(&mut self) -> bool {
        self.unread = 0;
        !self.is_built
    }
    /// Returns the empty index, into which the caller must insert all rows of the table.
    pub fn build(&mut self) -> &mut Multi<P, S> {
        self.is_built = true;
        &mut self.rows
    }
    /// Ends a tick. Returns whether the caller must [build](LazyIndex::build) the index.
    #[inline(always)]
    pub fn rest(&mut self) -> bool {
        self.unread > SLACK && self.review()
    }
    #[inline(never)]
    fn review(&mut self) -> bool {
        if !self.is_built || self.len > LARGE / 2 {
            self.unread = 0;
        } else if self.unread > 2 * self.len + SLACK {
            self.is_built = false;
            self.rows.clear();
        }
        !self.is_built && self.len > LARGE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_kept_while_it_is_read_or_its_table_is_large() {
        let mut index = LazyIndex::<(u64,), (u64,)>::default();
        let churn = |index: &mut LazyIndex<_, _>| {
            (0..100).for_each(|_| _ = (index.gained().is_some(), index.lost().is_some()));
        };
        assert!(index.read());
        index.build();
        churn(&mut index);
        assert!(!index.read() && !index.rest() && index.is_built);
        churn(&mut index);
        assert!(!index.rest() && !index.is_built);

        (0..=LARGE).for_each(|_| assert!(index.gained().is_none()));
        assert!(index.rest());
        index.build();
        (0..1000).for_each(|_| churn(&mut index));
        assert!(!index.rest() && index.is_built);
    }
}
