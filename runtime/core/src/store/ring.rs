//! A [`Map`] whose keys are numbers. These mostly count up, as slots of a log do, so a row's place is the remainder of its key: rows
//! that come and go in order then lie in order, and nothing is hashed. Those whose place is taken are in a map beside.

use super::Map;

/// The ring grows no further, so that no growth takes long.
const MOST: usize = 1 << 14;

type Key = (u64,);

/// The map.
#[derive(Debug)]
pub struct Ring<V> {
    /// None, or a power of two.
    places: Vec<Option<(Key, V)>>,
    /// A bit for each place that has a row: a scan skips the others by the sixty-four.
    taken: Vec<u64>,
    /// How many have one.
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
    /// The row in the place of a key, which may be another key's.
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
    /// Puts a value under a key and returns the one before.
    #[inline]
    pub fn insert(&mut self, key: Key, value: V) -> Option<V> {
        let before = self.remove(&key);
        self.add(key, value);
        before
    }
    /// Puts a value under a key unless there is one, which is returned then.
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
    /// Takes a row out.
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
    /// All rows, in an order that means nothing.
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
    /// Takes all rows out.
    pub fn clear(&mut self) {
        *self = Ring::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tests::Dice;
    use std::collections::BTreeMap;

    #[test]
    fn it_is_a_map_whether_keys_count_up_or_share_their_place() {
        for (stride, width) in [(1, 50), (1, 3 * MOST as u64), (1 << 20, 300), (6, 2000)] {
            let (mut ring, mut model, mut dice) = (Ring::default(), BTreeMap::new(), Dice::new(stride));
            for step in 0..60_000 {
                let key = (u64::MAX - (step / 8 + dice.below(width)) * stride,);
                match dice.below(4) {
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
