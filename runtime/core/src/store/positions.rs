//! A hash index over the positions of a list's rows.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// Hashes the row at a position. It is a trait object, so that the growth code is compiled once for all row types.
pub type HashAt<'a> = &'a dyn Fn(&u32) -> u64;

/// Indexes a prefix of a list. The list is append-only, until both are cleared.
#[derive(Clone, Debug, Default)]
pub struct Positions(HashTable<u32>);

/// Up to this many rows, a linear search is faster.
pub const FEW: usize = 8;

impl Positions {
    /// The number of indexed rows.
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }
    /// Extends the index to the first `rows` rows of the list.
    #[inline]
    pub fn catch_up(&mut self, rows: usize, hash_at: HashAt<'_>) {
        for at in self.len() as u32..rows as u32 {
            self.0.insert_unique(hash_at(&at), at, hash_at);
        }
    }
    /// The position of a row.
    #[inline]
    pub fn find(&self, hash: u64, is: impl Fn(&u32) -> bool) -> Option<usize> {
        Some(*self.0.find(hash, is)? as usize)
    }
    /// Like `find`, but indexes an absent row at the next position.
    #[inline]
    pub fn find_or_add(
        &mut self,
        hash: u64,
        is: impl Fn(&u32) -> bool,
        hash_at: HashAt<'_>,
    ) -> Option<usize> {
        let next = self.len() as u32;
        match self.0.entry(hash, is, hash_at) {
            Entry::Occupied(found) => Some(*found.get() as usize),
            Entry::Vacant(gap) => {
                gap.insert(next);
                None
            }
        }
    }
    /// Empties the index, and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        if !self.0.is_empty() {
            self.0.clear();
        }
    }
}
