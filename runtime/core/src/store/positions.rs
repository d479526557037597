//! Finding rows in a list by their hash.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// The hash of the row at a position. Behind a pointer, so that growing is compiled once and not for each type of row.
pub type HashAt<'a> = &'a dyn Fn(&u32) -> u64;

/// The positions of a list's first rows. The list only grows, until both are cleared.
#[derive(Clone, Debug, Default)]
pub struct Positions(HashTable<u32>);

/// Up to this many rows are better searched one by one.
pub const FEW: usize = 8;

impl Positions {
    /// How many rows it knows.
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }
    /// Adds the rows that it lacks of a list with so many.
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
    /// The same; a row that is not there gets the next position.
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
    /// Forgets all, keeping memory.
    #[inline]
    pub fn clear(&mut self) {
        if !self.0.is_empty() {
            self.0.clear();
        }
    }
}
