//! A hash index over the positions of a list's rows.
//!
//! At first it hashes only the [scalar columns](super::Row). When several rows have one hash, it adds the first column
//! that tells them apart. So a payload is not hashed while other columns determine the row, and no input makes lookups
//! slow.

use super::row::Columns;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// Hashes the row at a position, with further columns. It is a trait object, so that the code for growth is compiled
/// once for all row types.
pub type HashAt<'a> = &'a dyn Fn(u32, Columns) -> u64;

/// Indexes a prefix of a list. The list is append-only, until both are cleared.
#[derive(Clone, Debug, Default)]
pub struct Positions {
    table: HashTable<u32>,
    columns: Columns,
    /// The last row may share its hash with [`CROWD`] others.
    is_crowded: bool,
}

/// Up to this many rows, a linear search is faster.
pub const FEW: usize = 8;
/// Fewer rows with one hash are tolerated, such as the old and the new row of a key.
const CROWD: usize = 3;

impl Positions {
    /// The number of indexed rows.
    #[inline]
    pub fn len(&self) -> usize {
        self.table.len()
    }
    /// Extends the index to the first `rows` rows of the list. Returns the columns to hash for a lookup.
    #[inline]
    pub fn catch_up(&mut self, rows: usize, hash_at: HashAt<'_>) -> Columns {
        if self.len() < rows || self.is_crowded {
            self.extend(rows, hash_at);
        }
        self.columns
    }
    /// The columns to hash for a lookup.
    #[inline]
    pub fn columns(&self) -> Columns {
        self.columns
    }
    fn extend(&mut self, rows: usize, hash_at: HashAt<'_>) {
        loop {
            if std::mem::take(&mut self.is_crowded) {
                self.add_column(hash_at);
            }
            if self.len() >= rows {
                return;
            }
            self.find_or_add(hash_at(self.len() as u32, self.columns), |_| false, hash_at);
        }
    }
    /// If the last row does share its hash with a crowd, adds a column to the hash, and empties the index.
    #[cold]
    fn add_column(&mut self, hash_at: HashAt<'_>) {
        let (last, columns) = (self.len() as u32 - 1, self.columns);
        let hash = hash_at(last, columns);
        let crowd = Vec::from_iter(self.table.iter_hash(hash).filter(|at| hash_at(**at, columns) == hash));
        let distinguishes =
            |more: &Columns| crowd.iter().any(|at| hash_at(**at, *more) != hash_at(last, *more));
        if crowd.len() > CROWD
            && let Some(more) = (0..Columns::BITS).map(|column| columns | 1 << column).find(distinguishes)
        {
            self.columns = more;
            self.table.clear();
        }
    }
    /// The position of a row.
    #[inline]
    pub fn find(&self, hash: u64, is: impl Fn(&u32) -> bool) -> Option<usize> {
        Some(*self.table.find(hash, is)? as usize)
    }
    /// Like `find`, but indexes an absent row at the next position.
    #[inline]
    pub fn find_or_add(
        &mut self,
        hash: u64,
        is: impl Fn(&u32) -> bool,
        hash_at: HashAt<'_>,
    ) -> Option<usize> {
        let (next, mut compared) = (self.len() as u32, 0);
        let is = |at: &u32| {
            compared += 1;
            is(at)
        };
        match self.table.entry(hash, is, rehash(hash_at, self.columns)) {
            Entry::Occupied(found) => Some(*found.get() as usize),
            Entry::Vacant(gap) => {
                gap.insert(next);
                self.is_crowded = compared >= CROWD;
                None
            }
        }
    }
    /// Empties the index, and keeps the memory and the columns.
    #[inline]
    pub fn clear(&mut self) {
        if !self.table.is_empty() {
            self.table.clear();
            self.is_crowded = false;
        }
    }
}

/// One closure type for all callers.
#[inline(always)]
fn rehash(hash_at: HashAt<'_>, columns: Columns) -> impl Fn(&u32) -> u64 {
    move |at| hash_at(*at, columns)
}
