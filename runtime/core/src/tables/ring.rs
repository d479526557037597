//! A [`Map`] for integer keys that are mostly sequential, such as log slots. A row's index is its key modulo the ring's
//! size, so consecutive rows are adjacent in memory and nothing is hashed. Colliding rows go into an overflow map.

use super::Map;

/// The maximum size of the ring, which bounds the pause for growing it.
const MOST: usize = 1 << 14;

type Key = (u64,);

/// The map.
#[derive(Debug)]
pub struct Ring<V> {
    /// The length is zero or a power of two.
    places: Vec<Option<(Key, V)>>,
    /// A bitmap of the occupied positions, so that a scan skips 64 empty ones at a time.
    taken: Vec<u64>,
    /// The number of occupied positions.
    placed: usize,
    beside: Map<Key, V>,
}

super::clone_container!(Ring<V> { [places], taken, placed, beside });

impl<V> Default for Ring<V> {
    fn default() -> Self {
        Ring { places: Vec::new(), taken: Vec::new(), placed: 0, beside: Map::default() }
    }
}

impl<V: Clone> Ring<V> {
    #[inline]
    fn place(&self, key: &Key) -> usize {
        key.0 as usize & self.places.len().wrapping_sub(1)
    }
    /// The row at the position of `key`. It may have another key.
    #[inline]
    fn there(&self, key: &Key) -> Option<&(Key, V)> {
        self.places.get(self.place(key))?.as_ref()
    }
    /// The value under a key.
    #[inline]
    pub fn get(&self, key: &Key) -> Option<&V> {
        self.there(key).filter(|row| row.0 == *key).map(|row| &row.1).or_else(|| self.beside.get(key))
    }
    /// Whether the key is present.
    #[inline]
    pub fn contains(&self, key: &Key) -> bool {
        self.get(key).is_some()
    }
    /// As [`Map::is_large`].
    #[inline]
    pub fn is_large(&self) -> bool {
        self.beside.is_large()
    }
    /// As [`Map::warm`].
    #[inline]
    pub fn warm(&self, key: &Key) -> usize {
        self.beside.warm(key)
    }
    /// Inserts a value, and returns the previous one.
    #[inline]
    pub fn insert(&mut self, key: Key, value: V) -> Option<V> {
        let before = self.remove(&key);
        self.add(key, value);
        before
    }
    /// Inserts a value if the key is absent. Otherwise returns the existing value.
    #[inline]
    pub fn try_insert(&mut self, key: Key, value: V) -> Option<&V> {
        if self.contains(&key) {
            return self.get(&key);
        }
        self.add(key, value);
        None
    }
    /// Adds a key that is absent.
    #[inline]
    fn add(&mut self, key: Key, value: V) {
        if self.placed * 2 >= self.places.len() && self.places.len() < MOST {
            self.grow();
        }
        let at = self.place(&key);
        if self.places[at].is_some() {
            self.beside.insert(key, value);
        } else {
            self.places[at] = Some((key, value));
            self.taken[at / 64] |= 1 << (at % 64);
            self.placed += 1;
        }
    }
    #[cold]
    fn grow(&mut self) {
        let size = (2 * self.places.len()).max(2);
        let rows = std::mem::replace(&mut self.places, vec![None; size]);
        (self.taken, self.placed) = (vec![0; size.div_ceil(64)], 0);
        rows.into_iter().flatten().for_each(|(key, value)| self.add(key, value));
    }
    /// Removes a row, and returns its value.
    #[inline]
    pub fn remove(&mut self, key: &Key) -> Option<V> {
        if self.there(key).is_none_or(|row| row.0 != *key) {
            return self.beside.remove(key);
        }
        let at = self.place(key);
        self.taken[at / 64] &= !(1 << (at % 64));
        self.placed -= 1;
        self.places[at].take().map(|row| row.1)
    }
    /// All rows, in arbitrary order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &V)> {
        let (mut left, mut word, mut bits) = (self.placed, 0, self.taken.first().copied().unwrap_or(0));
        let placed = std::iter::from_fn(move || {
            left = left.checked_sub(1)?;
            while bits == 0 {
                word += 1;
                bits = self.taken[word];
            }
            let at = 64 * word + bits.trailing_zeros() as usize;
            bits &= bits - 1;
            self.places[at].as_ref().map(|(key, value)| (key, value))
        });
        placed.chain((!self.beside.is_empty()).then(|| self.beside.iter()).into_iter().flatten())
    }
    /// The number of rows.
    #[inline]
    pub fn len(&self) -> usize {
        self.placed + self.beside.len()
    }
    /// Whether there are no rows.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Removes all rows.
    pub fn clear(&mut self) {
        *self = Ring::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeMap;

    #[test]
    fn behaves_as_a_map_for_sequential_and_colliding_keys() {
        for (stride, width) in [(1, 50), (1, 3 * MOST as u64), (1 << 20, 300), (6, 2000)] {
            let (mut ring, mut model, mut rng) = (Ring::default(), BTreeMap::new(), Rng(stride));
            for step in 0..60_000 {
                let key = (u64::MAX - (step / 8 + rng.below(width)) * stride,);
                match rng.below(4) {
                    0 => assert_eq!(ring.remove(&key), model.remove(&key)),
                    1 => assert_eq!(ring.insert(key, step), model.insert(key, step)),
                    2 => {
                        assert_eq!(ring.try_insert(key, step), model.get(&key));
                        model.entry(key).or_insert(step);
                    }
                    _ => assert_eq!(ring.get(&key), model.get(&key)),
                }
                assert_eq!(ring.len(), model.len());
            }
            assert_eq!(ring.iter().count(), model.len());
            assert_eq!(BTreeMap::from_iter(ring.iter()), BTreeMap::from_iter(&model));
        }
    }
}
