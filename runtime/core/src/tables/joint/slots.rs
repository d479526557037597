//! The storage and key index of a [`Joint`](super::Joint) map.
//!
//! Entries are stored in slots, which are reused in FIFO order, so sequential keys walk through memory in order. While
//! there are few entries, a direct-mapped table of *cells* gives a key's slot, and only keys whose cell is taken go
//! into a hash map. Sequential keys such as ids are thus found, inserted and removed with one load and one comparison.
//! With more entries, all keys are in the hash map, and the cells cache recent lookups.

use super::super::chunked::Chunked;
use super::super::map::{Map, hash_of};
use super::super::words::{Words, hash_by};
use std::cell::Cell;
use std::collections::VecDeque;
use std::hash::Hash;

/// A key with its entry, or a free slot.
#[derive(Clone, Debug)]
struct Slot<K, E> {
    key: K,
    entry: E,
}

/// Slots by key.
#[derive(Clone, Debug)]
pub struct Slots<K, E> {
    /// The slots of keys that own no cell, or of all keys if `many`.
    index: Index<K>,
    slots: Chunked<Slot<K, E>>,
    free: VecDeque<u32>,
    /// Indexed by some bits of a key: the slot of the key that owns the cell or, if `many`, of the key last looked up.
    /// A cell never points to a free slot whose stale key maps to that cell.
    cells: Vec<Cell<u32>>,
    many: bool,
    /// The slot that was last found or allocated, unless it has been freed. An insertion usually follows a lookup or
    /// an insertion of the same key.
    last: Cell<u32>,
}

/// Maps keys to slot numbers. To save memory, a wide key is indexed by its hash, unless another key has the same hash.
#[derive(Clone, Debug)]
struct Index<K> {
    by_key: Map<K, u32>,
    by_hash: Map<u64, u32>,
}

impl<K: Hash + Eq + Clone> Index<K> {
    const WIDE: bool = size_of::<K>() > 32;

    #[inline(always)]
    fn is_empty(&self) -> bool {
        self.by_key.is_empty() && (!Self::WIDE || self.by_hash.is_empty())
    }
    #[inline(always)]
    fn get<E>(&self, key: &K, slots: &Chunked<Slot<K, E>>) -> Option<u32> {
        if Self::WIDE {
            let found = self.by_hash.get(&hash_of(key)).filter(|at| slots[**at as usize].key == *key);
            if found.is_some() || self.by_key.is_empty() {
                return found.copied();
            }
        }
        self.by_key.get(key).copied()
    }
    /// Inserts a key, which must be absent.
    #[inline(always)]
    fn insert(&mut self, key: &K, at: u32) {
        if !Self::WIDE || self.by_hash.try_insert(hash_of(key), at).is_some() {
            self.by_key.insert(key.clone(), at);
        }
    }
    /// Removes a key, which must be present.
    #[inline(always)]
    fn remove(&mut self, key: &K) {
        let is_by_key = (!Self::WIDE || !self.by_key.is_empty()) && self.by_key.remove(key).is_some();
        if Self::WIDE && !is_by_key {
            self.by_hash.remove(&hash_of(key));
        }
    }
}

/// No slot.
const NONE: u32 = u32::MAX;
/// The minimum number of cells.
const LEAST: usize = 16;
/// The maximum number of cells.
const MOST: usize = 8192;
/// The maximum number of slots that cells may own. A larger map frees its memory when it becomes empty.
const FEW: usize = MOST / 2;

impl<K, E> Default for Slots<K, E> {
    fn default() -> Self {
        Slots {
            index: Index { by_key: Map::default(), by_hash: Map::default() },
            slots: Chunked::default(),
            free: VecDeque::new(),
            cells: vec![Cell::new(NONE); LEAST],
            many: false,
            last: Cell::new(NONE),
        }
    }
}

/// The hash that selects a cell. Consecutive numbers get adjacent cells, for locality.
#[derive(Default)]
struct Chooser(u64);

impl Words for Chooser {
    #[inline(always)]
    fn word(&mut self, word: u64) {
        self.0 = self.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ word;
    }
    #[inline(always)]
    fn hash(&self) -> u64 {
        let folded = self.0 ^ self.0 >> 32;
        folded ^ folded >> 16
    }
}

impl<K: Hash + Eq + Clone, E: Default> Slots<K, E> {
    /// The cell of a key.
    #[inline(always)]
    fn cell(&self, key: &K) -> &Cell<u32> {
        &self.cells[self.place(key)]
    }
    #[inline(always)]
    fn place(&self, key: &K) -> usize {
        hash_by::<Chooser>(key) as usize & (self.cells.len() - 1)
    }
    /// The slot of a key.
    #[inline(always)]
    pub fn spot(&self, key: &K) -> Option<usize> {
        let cell = self.cell(key);
        let at = cell.get() as usize;
        if self.slots.get(at).is_some_and(|slot| slot.key == *key) {
            self.last.set(at as u32);
            return Some(at);
        }
        if self.index.is_empty() { None } else { self.look_up(key, cell) }
    }
    #[inline(never)]
    fn look_up(&self, key: &K, cell: &Cell<u32>) -> Option<usize> {
        let at = self.index.get(key, &self.slots)?;
        if self.many {
            cell.set(at);
        }
        Some(at as usize)
    }
    /// The slot of a key, which is allocated if the key is absent.
    #[inline(always)]
    pub fn make(&mut self, key: K) -> usize {
        let last = self.last.get() as usize;
        if self.slots.get(last).is_some_and(|slot| slot.key == key) {
            return last;
        }
        let at = self.open(key);
        self.last.set(at as u32);
        at
    }
    #[inline]
    fn open(&mut self, key: K) -> usize {
        let cell = &self.cells[self.place(&key)];
        if self.slots.get(cell.get() as usize).is_some_and(|slot| slot.key == key) {
            return cell.get() as usize;
        }
        if cell.get() == NONE
            && !self.many
            && self.index.is_empty()
            && let Some(at) = self.free.pop_front()
        {
            cell.set(at);
            self.slots[at as usize].key = key;
            return at as usize;
        }
        // With a clone, the usual path keeps the key in registers.
        self.open_or_find(key.clone())
    }
    #[inline(never)]
    fn open_or_find(&mut self, key: K) -> usize {
        if self.slots.len() * 2 >= self.cells.len() && self.cells.len() < MOST {
            self.spread();
        }
        if self.slots.len() >= FEW && !self.many && self.free.is_empty() {
            self.map_all();
        }
        let free = self.cell(&key).get() == NONE;
        if free && !self.many && (self.index.is_empty() || self.index.get(&key, &self.slots).is_none()) {
            let at = self.take(key);
            self.cell(&self.slots[at as usize].key).set(at);
            return at as usize;
        }
        if let Some(at) = self.index.get(&key, &self.slots) {
            if self.many {
                self.cell(&key).set(at);
            }
            return at as usize;
        }
        let at = self.take(key);
        let key = &self.slots[at as usize].key;
        self.index.insert(key, at);
        if self.many {
            self.cell(key).set(at);
        }
        at as usize
    }
    /// Allocates a slot for a key.
    #[inline(always)]
    fn take(&mut self, key: K) -> u32 {
        match self.free.pop_front() {
            Some(at) => {
                self.slots[at as usize].key = key;
                at
            }
            None => {
                self.slots.push(Slot { key, entry: E::default() });
                self.slots.len() as u32 - 1
            }
        }
    }
    /// Doubles the number of cells.
    #[cold]
    fn spread(&mut self) {
        let cells = vec![Cell::new(NONE); self.cells.len() * 2];
        let owned: Vec<u32> =
            std::mem::replace(&mut self.cells, cells).into_iter().map(Cell::into_inner).collect();
        // Keys with different cells keep different ones.
        for at in owned.into_iter().filter(|at| *at != NONE) {
            self.cell(&self.slots[at as usize].key).set(at);
        }
    }
    /// Switches to `many`: adds all keys to the hash map.
    #[cold]
    fn map_all(&mut self) {
        self.many = true;
        for cell in &self.cells {
            let at = cell.get();
            if at != NONE {
                self.index.insert(&self.slots[at as usize].key, at);
            }
        }
    }
    /// Frees the slot of a key.
    #[inline(never)]
    pub fn close(&mut self, key: &K, at: usize) {
        let cell = self.cell(key);
        let owned = cell.get() == at as u32;
        if owned {
            cell.set(NONE);
        }
        if self.many || !owned {
            self.index.remove(key);
        }
        self.free.push_back(at as u32);
        self.last.set(NONE);
        if self.slots.len() > FEW && self.index.is_empty() {
            *self = Slots::default();
        }
    }
    /// The entry in a slot.
    #[inline(always)]
    pub fn entry(&self, at: usize) -> &E {
        &self.slots[at].entry
    }
    /// The entry in a slot, mutably.
    #[inline(always)]
    pub fn entry_mut(&mut self, at: usize) -> &mut E {
        &mut self.slots[at].entry
    }
    /// All entries, including free slots, which are empty.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &E)> {
        self.slots.iter().map(|slot| (&slot.key, &slot.entry))
    }
    /// How many keys there are.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }
    /// See [`Map::is_large`].
    #[inline(always)]
    pub fn is_large(&self) -> bool {
        if Index::<K>::WIDE { self.index.by_hash.is_large() } else { self.index.by_key.is_large() }
    }
    /// The slot of a key, by the map alone: see [`Map::warm`].
    #[inline(always)]
    pub fn warm(&self, key: &K) -> Option<&E> {
        self.index.get(key, &self.slots).map(|at| self.entry(at as usize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::mix;
    use std::collections::BTreeMap;

    /// A wide key. Every three consecutive keys have the same hash.
    #[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
    struct Wide([u64; 5]);

    impl Hash for Wide {
        fn hash<H: std::hash::Hasher>(&self, hasher: &mut H) {
            (self.0[0] / 3).hash(hasher);
        }
    }

    #[test]
    fn wide_keys_are_told_apart_though_their_hashes_agree() {
        let (mut slots, mut model) = (Slots::<Wide, ()>::default(), BTreeMap::new());
        for step in 0..100_000 {
            let key = Wide([mix(step) % (4 * FEW as u64); 5]);
            assert_eq!(slots.spot(&key), model.get(&key).copied());
            match model.remove(&key) {
                Some(at) => slots.close(&key, at),
                None => _ = model.insert(key.clone(), slots.make(key)),
            }
        }
        assert!(slots.many && !slots.index.by_key.is_empty() && slots.len() == model.len());
    }
}
