//! A small map: the rows of a table under one key of a [`Joint`](super::Joint).
//!
//! Rows are not stored inline, because every entry would then reserve room for them. An emptied map keeps its memory,
//! and a joint map reuses it with the slot, so inserting and removing keys allocates nothing.

use super::map::Map;
use std::hash::Hash;

/// The maximum number of rows that are searched linearly.
const FEW: usize = 12;

/// Values by key.
#[derive(Clone, Debug)]
pub enum Pairs<S, V> {
    /// A few, in no order.
    Few(Vec<(S, V)>),
    /// More, or what is left of more.
    Many(Box<Map<S, V>>),
}

impl<S, V> Default for Pairs<S, V> {
    fn default() -> Self {
        Pairs::Few(Vec::new())
    }
}

impl<S, V> Pairs<S, V> {
    /// The number of rows.
    #[inline(always)]
    pub fn len(&self) -> usize {
        match self {
            Pairs::Few(rows) => rows.len(),
            Pairs::Many(rows) => rows.len(),
        }
    }
    /// Whether there are none.
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// All rows, in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (&S, &V)> {
        let (few, many) = match self {
            Pairs::Few(rows) => (Some(rows), None),
            Pairs::Many(rows) => (None, Some(rows)),
        };
        let few = few.into_iter().flatten().map(|(s, v)| (s, v));
        few.chain(many.into_iter().flat_map(|rows| rows.iter()))
    }
}

impl<S: Hash + Eq + Clone, V: Clone> Pairs<S, V> {
    /// The value under a key.
    #[inline(always)]
    pub fn get(&self, key: &S) -> Option<&V> {
        match self {
            Pairs::Few(rows) => rows.iter().find(|row| row.0 == *key).map(|row| &row.1),
            Pairs::Many(rows) => Self::get_among_many(rows, key),
        }
    }
    /// Inserts the result of `make` if the key is absent. Otherwise returns the existing value.
    #[inline(always)]
    pub fn try_insert_with(&mut self, key: S, make: impl FnOnce() -> V) -> Option<&V> {
        let Pairs::Few(rows) = self else { return self.try_insert_among_many(key, make) };
        if rows.iter().any(|row| row.0 == key) {
            return self.get(&key);
        }
        if rows.len() >= FEW {
            return self.try_insert_among_many(key, make);
        }
        rows.push((key, make()));
        None
    }
    /// Inserts a value, and returns the previous one.
    #[inline(always)]
    pub fn insert(&mut self, key: S, value: V) -> Option<V> {
        match self {
            Pairs::Few(rows) => match rows.iter_mut().find(|row| row.0 == key) {
                Some(row) => Some(std::mem::replace(&mut row.1, value)),
                None => {
                    self.try_insert_with(key, || value);
                    None
                }
            },
            Pairs::Many(rows) => rows.insert(key, value),
        }
    }
    /// Removes a row, and returns its value.
    #[inline(always)]
    pub fn remove(&mut self, key: &S) -> Option<V> {
        match self {
            Pairs::Few(rows) => {
                let at = rows.iter().position(|row| row.0 == *key)?;
                Some(rows.swap_remove(at).1)
            }
            Pairs::Many(rows) => Self::remove_among_many(rows, key),
        }
    }

    // Inlined, the code for a map would take the registers of the usual path.

    #[inline(never)]
    fn get_among_many<'a>(rows: &'a Map<S, V>, key: &S) -> Option<&'a V> {
        rows.get(key)
    }
    #[inline(never)]
    fn try_insert_among_many(&mut self, key: S, make: impl FnOnce() -> V) -> Option<&V> {
        if let Pairs::Few(rows) = self {
            let mut many = Box::<Map<S, V>>::default();
            rows.drain(..).for_each(|(key, value)| _ = many.insert(key, value));
            *self = Pairs::Many(many);
        }
        let Pairs::Many(rows) = self else { unreachable!("the rows were just moved to a map") };
        rows.try_insert_with(key, make)
    }
    #[inline(never)]
    fn remove_among_many(rows: &mut Map<S, V>, key: &S) -> Option<V> {
        rows.remove(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeMap;

    #[test]
    fn behaves_as_a_btree_map() {
        for (seed, keys) in [(1, 4), (2, 12), (3, 40)] {
            let mut rng = Rng(seed);
            let (mut pairs, mut twin) = (Pairs::<u64, u64>::default(), BTreeMap::new());
            for step in 0..5000 {
                let key = rng.below(keys);
                match rng.below(5) {
                    0 => assert_eq!(pairs.insert(key, step), twin.insert(key, step)),
                    1 | 2 => {
                        let there = pairs.try_insert_with(key, || step).copied();
                        assert_eq!(there, twin.get(&key).copied());
                        twin.entry(key).or_insert(step);
                    }
                    _ => assert_eq!(pairs.remove(&key), twin.remove(&key)),
                }
                assert_eq!(pairs.get(&key), twin.get(&key));
                assert_eq!((pairs.len(), pairs.is_empty()), (twin.len(), twin.is_empty()));
                let all: BTreeMap<_, _> = pairs.iter().map(|(s, v)| (*s, *v)).collect();
                assert_eq!(all, twin);
            }
        }
    }
}
