//! A hash map that grows without long pauses.
//!
//! It uses extendible hashing (Fagin et al. 1979): the upper bits of a hash select a segment, a small `hashbrown`
//! table, which is split in two when it is full. Segments never merge, but an empty one frees its memory. If colliding
//! hashes make a split useless, the segment grows instead, so memory is proportional to the number of rows for any
//! keys.
//!
//! Sequential keys (slots, ids, the requests of a session) are inserted and removed in order. The hash keeps eight
//! consecutive keys adjacent, so a batch of them touches a few memory regions instead of one per key.

use super::words::{Words, hash_by, mix, secret};
use hashbrown::HashTable;
use hashbrown::hash_table::{self, Entry, OccupiedEntry};
use std::hash::Hash;

/// Rows at which a segment is split: a `hashbrown` table of 8192 buckets is full then.
const FULL: usize = 7168;
/// Spreads hashes over the directory: the segments themselves use the hash's own lowest and highest bits.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The maximum ratio of directory entries to segments. Well-distributed hashes need only a small ratio.
const SPARSE: usize = 8;

/// The number of low bits of a key's last word that go into its hash unchanged.
const NEIGHBOURS: u32 = 3;

/// A multiplicative hash of all but the lowest bits of the last word. For any set of keys, most multipliers give few
/// collisions (Dietzfelbinger et al. 1997). The lowest bits select one of the adjacent buckets, and also change the tag
/// by which `hashbrown` distinguishes the rows of a group.
struct Near {
    secret: u64,
    /// The hash of the words before the last one.
    mixed: u64,
    last: u64,
    /// Whether `last` is set.
    some: bool,
}

impl Default for Near {
    #[inline(always)]
    fn default() -> Near {
        Near { secret: secret(), mixed: 0, last: 0, some: false }
    }
}

impl Words for Near {
    #[inline(always)]
    fn word(&mut self, word: u64) {
        if self.some {
            self.mixed = mix(self.mixed ^ self.last, self.secret);
        }
        (self.last, self.some) = (word, true);
    }
    #[inline(always)]
    fn hash(&self) -> u64 {
        // The product's lower half hardly depends on the word's highest bits, so the upper half counts too.
        let product = u128::from(self.mixed.wrapping_add(self.last >> NEIGHBOURS)) * u128::from(self.secret);
        let mixed = product as u64 ^ (product >> 64) as u64;
        let near = self.last & ((1 << NEIGHBOURS) - 1);
        (mixed.rotate_left(26) << NEIGHBOURS | near) ^ near << 57
    }
}

/// The hash of a key in a map, and of a row in the lists of a tick.
#[inline]
pub fn hash_of<Q: Hash + ?Sized>(key: &Q) -> u64 {
    // With one caller, the `Hash` of a wide tuple is inlined, and the hasher stays in registers.
    #[inline(never)]
    fn wide<Q: Hash + ?Sized>(key: &Q) -> u64 {
        hash_by::<Near>(key)
    }
    if size_of_val(key) > 24 { wide(key) } else { hash_by::<Near>(key) }
}

/// The hash that indexes the directory. It ignores the lowest bits and the tag, so consecutive keys share a segment.
#[inline(always)]
fn spread(hash: u64) -> u64 {
    (hash << 7 >> (7 + NEIGHBOURS)).wrapping_mul(SPREAD)
}

/// Maps hashes to segments.
#[derive(Clone, Debug, Default)]
struct Directory {
    /// Segment numbers by the upper `depth` bits of the spread hash; empty while there is one segment.
    entries: Vec<u32>,
    depth: u32,
}

impl Directory {
    #[inline]
    fn place(&self, hash: u64) -> usize {
        if self.depth == 0 {
            return 0;
        }
        self.entries[(spread(hash) >> (64 - self.depth)) as usize] as usize
    }

    /// Assigns half of the hashes of segment `place` to a new segment with the index `segments`. Returns false if the
    /// directory would grow too large.
    fn split(&mut self, place: usize, segments: usize) -> bool {
        if self.entries.is_empty() {
            self.entries.push(0);
        }
        // A segment's entries are contiguous.
        let mut runs = self.entries.chunk_by_mut(|a, b| a == b);
        let own = runs.find(|run| run[0] as usize == place).expect("every segment has an entry");
        if let half @ 1.. = own.len() / 2 {
            own[half..].fill(segments as u32);
            return true;
        }
        if self.entries.len() >= SPARSE * segments {
            return false;
        }
        self.entries = self.entries.iter().flat_map(|&segment| [segment, segment]).collect();
        self.depth += 1;
        self.split(place, segments)
    }
}

/// The segmented map.
#[derive(Debug)]
pub struct Map<K, V> {
    segments: Vec<HashTable<(K, V)>>,
    directory: Directory,
    len: usize,
}

super::clone_container!(Map<K, V> { [segments], directory, len });

/// A set of rows: a map without values.
pub type Table<R> = Map<R, ()>;

impl<K, V> Default for Map<K, V> {
    #[inline(never)]
    fn default() -> Self {
        Map { segments: vec![HashTable::new()], directory: Directory::default(), len: 0 }
    }
}

/// The rows of a [`Map`].
pub struct Iter<'a, K, V> {
    rows: hash_table::Iter<'a, (K, V)>,
    rest: &'a [HashTable<(K, V)>],
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.rows.next() {
                return Some((key, value));
            }
            let [next, rest @ ..] = self.rest else { return None };
            (self.rows, self.rest) = (next.iter(), rest);
        }
    }
}

impl<K, V> Map<K, V> {
    /// The number of rows.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }
    /// Whether there are no rows.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
    /// All rows, in arbitrary order.
    #[inline]
    pub fn iter(&self) -> Iter<'_, K, V> {
        let [first, rest @ ..] = self.segments.as_slice() else { unreachable!("a map has a segment") };
        Iter { rows: first.iter(), rest }
    }
}

#[inline(always)]
fn has_key<K: Eq, V>(key: &K) -> impl Fn(&(K, V)) -> bool {
    move |row| row.0 == *key
}

#[inline]
fn hash_of_row<K: Hash, V>(row: &(K, V)) -> u64 {
    hash_of(&row.0)
}

impl<K: Hash + Eq + Clone, V: Clone> Map<K, V> {
    /// The value under a key.
    #[inline(always)]
    pub fn get(&self, key: &K) -> Option<&V> {
        if self.is_empty() { None } else { self.look_up(key) }
    }
    #[inline]
    fn look_up(&self, key: &K) -> Option<&V> {
        self.find(hash_of(key), has_key(key))
    }
    /// Like [`Map::get`], for a key with this hash that `is` recognises.
    #[inline(always)]
    pub(super) fn find(&self, hash: u64, is: impl Fn(&(K, V)) -> bool) -> Option<&V> {
        Some(&self.segments[self.directory.place(hash)].find(hash, is)?.1)
    }
    /// The stored key that equals `key`, and its value.
    #[inline]
    pub fn get_key_value(&self, key: &K) -> Option<&(K, V)> {
        let hash = hash_of(key);
        self.segments[self.directory.place(hash)].find(hash, has_key(key))
    }
    /// Whether the key is present.
    #[inline]
    pub fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }
    /// Whether the map exceeds the CPU's nearest caches, so that [`Map::warm`] pays off.
    #[inline]
    pub fn is_large(&self) -> bool {
        self.segments.len() > 2
    }
    /// Prefetches a key by looking it up. The cache misses of consecutive, independent lookups overlap.
    #[inline]
    pub fn warm(&self, key: &K) -> usize {
        usize::from(self.contains(key))
    }
    /// The value under a key, mutably.
    #[inline]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let hash = hash_of(key);
        Some(&mut self.segments[self.directory.place(hash)].find_mut(hash, has_key(key))?.1)
    }
    /// The entry for a key. A vacant entry is already counted in `len`, so the caller must fill it.
    #[inline(always)]
    fn entry(&mut self, key: &K) -> Entry<'_, (K, V)> {
        let hash = hash_of(key);
        let mut place = self.directory.place(hash);
        if self.segments[place].len() >= FULL {
            place = self.make_room(hash);
        }
        let entry = self.segments[place].entry(hash, has_key(key), hash_of_row);
        if let Entry::Vacant(_) = entry {
            self.len += 1;
        }
        entry
    }
    /// The value under a key. Inserts the result of `make` if the key is absent.
    #[inline]
    pub fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        match self.entry(&key) {
            Entry::Occupied(found) => &mut found.into_mut().1,
            Entry::Vacant(gap) => &mut gap.insert((key, make())).into_mut().1,
        }
    }
    /// Inserts a value, and returns the previous one.
    #[inline]
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.entry(&key) {
            Entry::Occupied(found) => Some(std::mem::replace(&mut found.into_mut().1, value)),
            Entry::Vacant(gap) => {
                gap.insert((key, value));
                None
            }
        }
    }
    /// Inserts a value if the key is absent. Otherwise returns the existing value.
    #[inline]
    pub fn try_insert(&mut self, key: K, value: V) -> Option<&V> {
        self.try_insert_with(key, || value)
    }
    /// Like [`Map::try_insert`], but calls `make` only if the key is absent.
    #[inline]
    pub fn try_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> Option<&V> {
        match self.entry(&key) {
            Entry::Occupied(found) => Some(&found.into_mut().1),
            Entry::Vacant(gap) => {
                gap.insert((key, make()));
                None
            }
        }
    }
    /// Removes a row, and returns its value.
    #[inline]
    pub fn remove(&mut self, key: &K) -> Option<V> {
        if self.is_empty() {
            return None;
        }
        let hash = hash_of(key);
        let rows = &mut self.segments[self.directory.place(hash)];
        let Ok(found) = rows.find_entry(hash, has_key(key)) else { return None };
        self.len -= 1;
        Some(Self::take(found, &self.directory))
    }
    /// Calls `change` on the value under a key, and removes the row if it returns false. Returns whether the key was
    /// present.
    #[inline]
    pub fn update_or_remove(&mut self, key: &K, change: impl FnOnce(&mut V) -> bool) -> bool {
        self.update_found(hash_of(key), has_key(key), change)
    }
    /// Like [`Map::update_or_remove`], for a key with this hash that `is` recognises.
    #[inline(always)]
    pub(super) fn update_found(
        &mut self,
        hash: u64,
        is: impl Fn(&(K, V)) -> bool,
        change: impl FnOnce(&mut V) -> bool,
    ) -> bool {
        let rows = &mut self.segments[self.directory.place(hash)];
        let Ok(mut found) = rows.find_entry(hash, is) else { return false };
        if !change(&mut found.get_mut().1) {
            self.len -= 1;
            Self::take(found, &self.directory);
        }
        true
    }
    #[inline(always)]
    fn take(found: OccupiedEntry<'_, (K, V)>, directory: &Directory) -> V {
        let ((_, value), gap) = found.remove();
        let rows = gap.into_table();
        if directory.depth > 0 && rows.is_empty() {
            *rows = HashTable::new();
        }
        value
    }
    /// Removes all rows. A small map keeps its memory.
    pub fn clear(&mut self) {
        if self.directory.depth == 0 {
            self.segments[0].clear();
            self.len = 0;
        } else {
            *self = Map::default();
        }
    }

    /// Splits the segment for `hash` until it has room (nearly always once), or until that takes too large a directory.
    #[cold]
    fn make_room(&mut self, hash: u64) -> usize {
        loop {
            let place = self.directory.place(hash);
            let rows = self.segments[place].len();
            if rows < FULL || !self.directory.split(place, self.segments.len()) {
                return place;
            }
            self.segments.push(HashTable::with_capacity(rows / 2));
            for row in std::mem::replace(&mut self.segments[place], HashTable::with_capacity(rows / 2)) {
                let hash = hash_of_row(&row);
                self.segments[self.directory.place(hash)].insert_unique(hash, row, hash_of_row);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeMap;

    #[test]
    fn keys_that_differ_only_in_high_bits_are_spread() {
        for shift in [22, 40, 48, 52] {
            let bucket = |n: u64| {
                let mut near = Near { secret: SPREAD, ..Near::default() };
                near.word(n << shift);
                near.hash() % 8192
            };
            // Keys with equal lowest bits start in an eighth of the buckets.
            let filled = std::collections::BTreeSet::from_iter((0..4096).map(bucket)).len();
            assert!(filled > 500, "{filled} with a shift of {shift}");
        }
    }

    #[test]
    fn behaves_as_a_btree_map() {
        for (seed, keys, steps) in [(1, 50, 4000), (2, 40_000, 200_000)] {
            let mut rng = Rng(seed);
            let (mut map, mut twin) = (Map::<(u64, u32), u64>::default(), BTreeMap::new());
            let mut copies = Vec::new();
            for step in 0..steps {
                let key = (rng.below(keys) << 5, 7);
                match rng.below(9) {
                    8 => {
                        let found = match rng.below(2) {
                            0 => map.try_insert(key, step),
                            _ => map.try_insert_with(key, || step),
                        };
                        assert_eq!(found.copied(), twin.get(&key).copied());
                        twin.entry(key).or_insert(step);
                    }
                    0..4 => assert_eq!(map.insert(key, step), twin.insert(key, step)),
                    4 | 5 => assert_eq!(map.remove(&key), twin.remove(&key)),
                    6 => assert_eq!(*map.get_or_insert_with(key, || step), *twin.entry(key).or_insert(step)),
                    _ => {
                        let keep = rng.below(2) == 0;
                        let found = map.update_or_remove(&key, |v| {
                            *v += 1;
                            keep
                        });
                        assert_eq!(found, twin.contains_key(&key));
                        if keep {
                            twin.entry(key).and_modify(|v| *v += 1);
                        } else {
                            twin.remove(&key);
                        }
                    }
                }
                assert_eq!(map.get(&key), twin.get(&key));
                assert_eq!(map.len(), twin.len());
                if step % (steps / 4) == 17 {
                    copies.push((map.clone(), twin.clone()));
                }
            }
            copies.push((map, twin));
            for (map, twin) in copies {
                let rows: BTreeMap<_, _> = map.iter().map(|(k, v)| (*k, *v)).collect();
                assert_eq!(rows, twin);
            }
        }
    }

    #[test]
    fn emptied_segments_give_memory_back() {
        let mut map = Map::<u64, ()>::default();
        (0..100_000).for_each(|k| assert!(map.insert(k, ()).is_none()));
        assert!(map.segments.len() > 10);
        (0..100_000).for_each(|k| assert!(map.remove(&k).is_some()));
        assert!(map.segments.iter().all(|s| s.capacity() == 0));
        map.clear();
        assert_eq!(map.segments.len(), 1);
    }

    /// A key type whose hashes all collide, as an attacker who knew the secret could arrange.
    #[derive(Clone, PartialEq, Eq, Debug)]
    struct Same(u64);
    impl Hash for Same {
        fn hash<H: std::hash::Hasher>(&self, _: &mut H) {}
    }

    #[test]
    fn colliding_keys_use_memory_proportional_to_their_number() {
        let (mut map, keys) = (Map::<Same, u64>::default(), FULL as u64 + 9);
        (0..keys).for_each(|k| assert!(map.insert(Same(k), k).is_none()));
        assert!(
            map.directory.entries.len() <= 2 * SPARSE * map.segments.len(),
            "{}",
            map.directory.entries.len()
        );
        let room: usize = map.segments.iter().map(|s| s.capacity()).sum();
        assert!(
            map.segments.len() < 10 && room < 10 * FULL,
            "{} segments for {room} rows",
            map.segments.len()
        );
        assert_eq!(map.len() as u64, keys);
        assert_eq!(map.get(&Same(keys - 1)), Some(&(keys - 1)));
        assert_eq!(map.remove(&Same(3)), Some(3));
        assert_eq!(map.get(&Same(3)), None);
    }

    /// For any key stride, the directory and the tables stay balanced, so probe sequences stay short.
    #[test]
    fn spaced_keys_do_not_pile_up() {
        for shift in 0..40 {
            let keys: Vec<u64> = (0..8192u64).map(|k| k << shift).collect();
            let mut hashes: Vec<u64> = keys.iter().map(hash_of).collect();
            // Home buckets in a table of twice the size: groups of 16 see no more than a few times their share.
            let mut groups = vec![0u32; 1024];
            hashes.iter().for_each(|hash| groups[(*hash as usize & 0x3fff) / 16] += 1);
            let most = groups.iter().max().expect("there are groups");
            assert!(*most <= 40, "shift {shift}: {most} keys in a group");
            let mut parts = [0u32; 16];
            hashes.iter().for_each(|hash| parts[(spread(*hash) >> 60) as usize] += 1);
            assert!(parts.iter().all(|n| (200..=1000).contains(n)), "shift {shift}: {parts:?}");
            hashes.sort_unstable();
            hashes.dedup();
            assert!(hashes.len() + 1 >= keys.len(), "shift {shift}");
        }
    }

    #[test]
    fn consecutive_keys_are_adjacent_and_have_distinct_tags() {
        for first in (0..4000u64).step_by(8) {
            let hashes: Vec<u64> = (first..first + 8).map(|k| hash_of(&k)).collect();
            assert!(hashes.windows(2).all(|two| (two[0] & 0xff) + 1 == two[1] & 0xff), "{first}");
            assert!(hashes.windows(2).all(|two| spread(two[0]) == spread(two[1])), "{first}");
            let mut tags: Vec<u64> = hashes.iter().map(|hash| hash >> 57).collect();
            tags.sort_unstable();
            tags.dedup();
            assert_eq!(tags.len(), 8, "{first}");
        }
    }
}
