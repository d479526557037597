//! A vector that grows a chunk at a time, so that no push copies more than one chunk.

use std::ops::{Index, IndexMut};

/// The number of items in a chunk.
const CHUNK: usize = 1 << 14;

/// The vector.
#[derive(Debug)]
pub struct Chunked<T> {
    /// The first chunk. A short vector is thus indexed as fast as a `Vec`.
    first: Vec<T>,
    /// The other chunks. All but the last are full.
    rest: Vec<Vec<T>>,
    len: usize,
}

super::clone_container!(Chunked<T> { [first], rest, len });

impl<T> Default for Chunked<T> {
    fn default() -> Self {
        Chunked { first: Vec::new(), rest: Vec::new(), len: 0 }
    }
}

impl<T> Chunked<T> {
    /// The number of items.
    #[inline(always)]
    pub fn len(&self) -> usize {
        self.len
    }
    /// The item at an index.
    #[inline(always)]
    pub fn get(&self, at: usize) -> Option<&T> {
        match self.first.get(at) {
            None => self.rest.get((at / CHUNK).wrapping_sub(1))?.get(at % CHUNK),
            found => found,
        }
    }
    /// The item at an index, mutably.
    #[inline(always)]
    pub fn get_mut(&mut self, at: usize) -> Option<&mut T> {
        match self.first.get_mut(at) {
            None => self.rest.get_mut((at / CHUNK).wrapping_sub(1))?.get_mut(at % CHUNK),
            found => found,
        }
    }
    /// Appends an item.
    #[inline]
    pub fn push(&mut self, item: T) {
        if self.len == (self.rest.len() + 1) * CHUNK {
            self.rest.push(Vec::with_capacity(CHUNK));
        }
        self.rest.last_mut().unwrap_or(&mut self.first).push(item);
        self.len += 1;
    }
    /// All items, in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        (0..self.len).map(|at| &self[at])
    }
}

impl<T> Index<usize> for Chunked<T> {
    type Output = T;
    #[inline(always)]
    fn index(&self, at: usize) -> &T {
        self.get(at).expect("the index is in bounds")
    }
}

impl<T> IndexMut<usize> for Chunked<T> {
    #[inline(always)]
    fn index_mut(&mut self, at: usize) -> &mut T {
        self.get_mut(at).expect("the index is in bounds")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_keep_their_indexes_across_chunks() {
        let mut items = Chunked::default();
        for at in 0..=3 * CHUNK {
            assert!(items.get(at).is_none() && items.get_mut(u32::MAX as usize).is_none());
            items.push(at);
            items[at] += 1;
        }
        assert!(items.clone().iter().copied().eq(1..=items.len()));
        assert!(items.rest.iter().chain([&items.first]).all(|chunk| chunk.capacity() == CHUNK));
    }
}
