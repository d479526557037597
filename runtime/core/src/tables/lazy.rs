//! A secondary index that a small table maintains only while rules read it.
//!
//! Many indexes serve only rules that rarely run, such as those of a leader change. An index is dropped once it has had
//! more updates since its last read than rebuilding it would cost, so a rebuild is paid for in advance. Large tables
//! always keep their indexes, so no rebuild causes a long pause.

use super::Multi;
use std::cell::{Cell, OnceCell};
use std::ops::Deref;

/// The unread updates, beyond two for each row, after which an index is dropped.
const SLACK: usize = 16;

/// The container of a [`LazyIndex`].
pub trait Index: Default {
    /// The index of a table with more rows is built at the end of the tick.
    const LARGE: usize;

    /// Finishes the work that the tick's updates have deferred.
    #[inline(always)]
    fn end_tick(&mut self) {}
}

impl<P, S> Index for Multi<P, S> {
    const LARGE: usize = 4096;
}

/// The index. It dereferences to its rows, which must have been [built](LazyIndex::read).
#[derive(Clone, Debug, Default)]
pub struct LazyIndex<I> {
    rows: OnceCell<I>,
    /// The number of rows of the table.
    len: usize,
    /// The updates since the last read.
    unread: Cell<usize>,
}

impl<I> Deref for LazyIndex<I> {
    type Target = I;

    #[inline(always)]
    fn deref(&self) -> &I {
        self.rows.get().expect("an index is built before it is read")
    }
}

impl<I: Index> LazyIndex<I> {
    /// The table has gained a row. Returns the rows to update, if the index is built.
    #[inline(always)]
    pub fn gained(&mut self) -> Option<&mut I> {
        self.len += 1;
        self.updated()
    }
    /// The table has lost a row. Returns the rows to update, if the index is built.
    #[inline(always)]
    pub fn lost(&mut self) -> Option<&mut I> {
        self.len -= 1;
        self.updated()
    }
    #[inline(always)]
    fn updated(&mut self) -> Option<&mut I> {
        *self.unread.get_mut() += 1;
        self.rows.get_mut()
    }
    /// Announces reads, which may continue until the end of the tick. Returns whether the caller must first
    /// [build](LazyIndex::build) the index.
    #[inline(always)]
    pub fn read(&mut self) -> bool {
        self.unread.set(0);
        self.rows.get().is_none()
    }
    /// Returns the empty index, into which the caller must insert all rows of the table.
    pub fn build(&mut self) -> &mut I {
        self.rows = OnceCell::from(I::default());
        self.rows.get_mut().expect("it was just set")
    }
    /// Reads the index without an announcement. If it is not built, `fill` must insert all rows of the table.
    #[inline]
    pub fn built(&self, fill: impl FnOnce(&mut I)) -> &I {
        self.unread.set(0);
        self.rows.get_or_init(|| {
            let mut rows = I::default();
            fill(&mut rows);
            rows
        })
    }
    /// Ends a tick. Returns whether the caller must [build](LazyIndex::build) the index.
    #[inline(always)]
    pub fn rest(&mut self) -> bool {
        if let Some(rows) = self.rows.get_mut() {
            rows.end_tick();
        }
        self.unread.get() > SLACK && self.review()
    }
    #[inline(never)]
    fn review(&mut self) -> bool {
        if self.rows.get().is_none() || self.len > I::LARGE {
            self.unread.set(0);
        } else if self.unread.get() > 2 * self.len + SLACK {
            self.rows.take();
        }
        self.rows.get().is_none() && self.len > I::LARGE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_is_kept_while_it_is_read_or_its_table_is_large() {
        let mut index = LazyIndex::<Multi<(u64,), (u64,)>>::default();
        let churn = |index: &mut LazyIndex<Multi<_, _>>| {
            (0..100).for_each(|_| _ = (index.gained().is_some(), index.lost().is_some()));
        };
        assert!(index.read());
        index.build();
        churn(&mut index);
        assert!(!index.read() && !index.rest() && index.rows.get().is_some());
        churn(&mut index);
        assert!(!index.rest() && index.rows.get().is_none());

        (0..=Multi::<(u64,), (u64,)>::LARGE).for_each(|_| assert!(index.gained().is_none()));
        assert!(index.rest());
        index.build();
        (0..1000).for_each(|_| churn(&mut index));
        assert!(!index.rest() && index.rows.get().is_some());
    }
}
