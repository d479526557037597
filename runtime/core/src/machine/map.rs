//! A map for the state of a large state machine, which snapshots and state transfers do not copy.

use super::{PIECE, Pieces};
use crate::data::{Bytes, Data};
use crate::tables::Map;
use crate::tables::sorted::{Place, Sorted};
use crate::wire::{Reader, put_varint, varint_len};
use std::iter::{from_fn, once};
use std::sync::Arc;

/// Up to this many rows are in a hash map, which is faster than a tree, and takes only milliseconds to copy and sort.
const SMALL: usize = 1 << 17;
/// How many postponed changes each write merges into the tree.
const MERGED: usize = 8;

/// A map of byte strings whose clones share memory, with the methods that a [`Machine`](super::Machine) needs for
/// incremental snapshots. A state machine forwards `pieces`, `load_some`, `load_rest` and `retain` to it, and
/// implements `save` with [`whole`](super::whole).
///
/// While a clone or a snapshot of a large map exists, only the rows written meanwhile take further memory. A snapshot
/// is the encoding of a `BTreeMap<Bytes, Bytes>`, so equal maps have equal snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotMap(Repr);

#[derive(Clone, Debug)]
enum Repr {
    Small(Map<Bytes, Bytes>),
    Large(Large),
}

#[derive(Clone, Debug, Default)]
struct Large {
    tree: Arc<Sorted<Bytes>>,
    /// The changes that were postponed because a clone shared the tree; `None` is a deletion. Writing to a shared tree
    /// copies a whole leaf, so a few random writes for each leaf would copy all of it.
    changes: Sorted<Option<Bytes>>,
    /// The number of rows, and the length of their encodings.
    len: usize,
    bytes: usize,
    /// During an incremental load, the number of rows that have not arrived.
    missing: u64,
}

/// The position of a key in a tree. Positions have the order of their keys.
fn place(key: &[u8]) -> Place<'_> {
    (u32::from_be_bytes(std::array::from_fn(|at| key.get(at).copied().unwrap_or(0))).into(), key)
}

fn encoded_len(key: &[u8], value: &[u8]) -> usize {
    varint_len(key.len() as u64) + key.len() + varint_len(value.len() as u64) + value.len()
}

fn write(tree: &mut Sorted<Bytes>, key: &[u8], value: Option<Bytes>) -> Option<Bytes> {
    match value {
        Some(value) => tree.insert(place(key), value),
        None => tree.remove(place(key)),
    }
}

impl Large {
    fn of(map: &Map<Bytes, Bytes>) -> Large {
        let mut rows = Vec::from_iter(map.iter());
        rows.sort_unstable_by_key(|row| row.0);
        let bytes = rows.iter().map(|(key, value)| encoded_len(key, value)).sum();
        let tree = rows.into_iter().map(|(key, value)| (place(key).0, key.clone(), value.clone())).collect();
        Large { tree: Arc::new(tree), len: map.len(), bytes, ..Large::default() }
    }

    fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.changes.get(place(key)).map_or_else(|| self.tree.get(place(key)), Option::as_ref)
    }

    /// Writes or removes a key, and returns its previous value.
    fn set(&mut self, key: &[u8], value: Option<Bytes>) -> Option<Bytes> {
        if let Some(value) = &value {
            (self.len, self.bytes) = (self.len + 1, self.bytes + encoded_len(key, value));
        }
        // The limit makes the tree free overwritten values even if clones always overlap.
        let postpones = Arc::strong_count(&self.tree) > 1 && self.changes.len() < self.tree.len() / 2;
        let (stored, changed) = if postpones {
            let stored = self.tree.get(place(key)).cloned();
            match (&stored, &value) {
                (None, None) => (stored, self.changes.remove(place(key))),
                _ => (stored, self.changes.insert(place(key), value)),
            }
        } else {
            self.merge(MERGED);
            (write(Arc::make_mut(&mut self.tree), key, value), self.changes.remove(place(key)))
        };
        let old = changed.unwrap_or(stored)?;
        (self.len, self.bytes) = (self.len - 1, self.bytes - encoded_len(key, &old));
        Some(old)
    }

    /// Moves at most `most` postponed changes into the tree.
    fn merge(&mut self, most: usize) {
        for _ in 0..most {
            let Some(key) = self.changes.first().map(|(_, key)| key.clone()) else { return };
            write(Arc::make_mut(&mut self.tree), &key, self.changes.remove(place(&key)).flatten());
        }
    }

    /// The rows from the key `first` on, in order.
    fn rows<'a>(&'a self, first: &[u8]) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> + use<'a> {
        let mut stored = self.tree.rows_at(place(first)).map(|((_, key), value)| (key, value)).peekable();
        let mut changes = self.changes.rows_at(place(first)).map(|((_, key), value)| (key, value)).peekable();
        from_fn(move || {
            while let Some(&(key, value)) = changes.peek() {
                if let Some(earlier) = stored.next_if(|row| row.0 < key) {
                    return Some(earlier);
                }
                stored.next_if(|row| row.0 == key);
                changes.next();
                if let Some(value) = value {
                    return Some((key, value));
                }
            }
            stored.next()
        })
    }

    /// Appends the complete rows at the start of `bytes`, as long as their keys ascend. Returns their length.
    fn append(&mut self, bytes: &[u8]) -> usize {
        let (mut input, mut taken) = (Reader::new(bytes), 0);
        let before = self.tree.last().map(|(_, key)| key.to_vec());
        let mut last = before.as_deref();
        Arc::make_mut(&mut self.tree).extend(from_fn(|| {
            let missing = self.missing.checked_sub(1)?;
            let (key, value) = (input.bytes().ok().filter(|key| Some(*key) > last)?, input.bytes().ok()?);
            (self.missing, last, taken) = (missing, Some(key), bytes.len() - input.rest().len());
            Some((place(key).0, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)))
        }));
        (self.len, self.bytes) = (self.tree.len(), self.bytes + taken);
        taken
    }

    /// The map, in the representation that suits its size.
    fn into_map(self) -> SnapshotMap {
        if self.len > SMALL {
            return SnapshotMap(Repr::Large(self));
        }
        let mut map = Map::default();
        for (key, value) in self.rows(&[]) {
            map.insert(key.clone(), value.clone());
        }
        SnapshotMap(Repr::Small(map))
    }
}

impl Default for SnapshotMap {
    fn default() -> SnapshotMap {
        SnapshotMap(Repr::Small(Map::default()))
    }
}

impl SnapshotMap {
    /// The value under a key.
    #[inline]
    pub fn get(&self, key: &Bytes) -> Option<&Bytes> {
        match &self.0 {
            Repr::Small(map) => map.get(key),
            Repr::Large(large) => large.get(key),
        }
    }

    /// Writes a key, and returns its previous value. A new key is copied, because a slice would keep its whole message
    /// alive.
    #[inline]
    pub fn insert(&mut self, key: &Bytes, value: Bytes) -> Option<Bytes> {
        let map = match &mut self.0 {
            Repr::Small(map) => map,
            Repr::Large(large) => return large.set(key, Some(value)),
        };
        if let Some(old) = map.get_mut(key) {
            return Some(std::mem::replace(old, value));
        }
        map.insert(Bytes::copy_from_slice(key), value);
        if map.len() > SMALL {
            self.0 = Repr::Large(Large::of(map));
        }
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove(&mut self, key: &Bytes) -> Option<Bytes> {
        match &mut self.0 {
            Repr::Small(map) => map.remove(key),
            Repr::Large(large) => large.set(key, None),
        }
    }

    fn to_large(&self) -> Large {
        match &self.0 {
            Repr::Small(map) => Large::of(map),
            Repr::Large(large) => large.clone(),
        }
    }

    /// Removes the keys for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(&[u8]) -> bool) {
        let mut large = std::mem::take(self).to_large();
        large.merge(usize::MAX);
        Arc::make_mut(&mut large.tree).retain(keep);
        large.len = large.tree.len();
        large.bytes = large.rows(&[]).map(|(key, value)| encoded_len(key, value)).sum();
        *self = large.into_map();
    }

    /// See [`Machine::pieces`](super::Machine::pieces).
    pub fn pieces(&self) -> (usize, impl Pieces + use<>) {
        let (large, mut head, mut next) = (self.to_large(), Vec::new(), Some(Bytes::new()));
        put_varint(large.len as u64 + large.missing, &mut head);
        let length = head.len() + large.bytes;
        let piece = move || {
            let (first, mut piece) = (next.take()?, Vec::with_capacity(PIECE.min(length)));
            for (key, value) in large.rows(&first) {
                // Leaves headroom, because a row that exceeds the capacity reallocates the piece.
                if piece.len() >= PIECE - PIECE / 8 {
                    next = Some(key.clone());
                    break;
                }
                key.encode(&mut piece);
                value.encode(&mut piece);
            }
            (!piece.is_empty()).then(|| Bytes::from(piece))
        };
        (length, once(Bytes::from(head)).chain(from_fn(piece)))
    }

    /// See [`Machine::load`](super::Machine::load).
    pub fn load(snapshot: &[u8]) -> Option<SnapshotMap> {
        SnapshotMap::default().load_rest(0, snapshot)
    }

    /// See [`Machine::load_some`](super::Machine::load_some).
    pub fn load_some(&mut self, at: usize, bytes: &[u8]) -> usize {
        let mut input = Reader::new(bytes);
        if at == 0 {
            let Ok(missing) = input.varint() else { return 0 };
            self.0 = Repr::Large(Large { missing, ..Large::default() });
        }
        let Repr::Large(large) = &mut self.0 else { return 0 };
        bytes.len() - input.rest().len() + large.append(input.rest())
    }

    /// See [`Machine::load_rest`](super::Machine::load_rest).
    pub fn load_rest(mut self, at: usize, rest: &[u8]) -> Option<SnapshotMap> {
        let taken = self.load_some(at, rest);
        match self.0 {
            Repr::Large(large) if taken == rest.len() && large.missing == 0 => Some(large.into_map()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::whole;
    use anabranch_test_support::Rng;
    use std::collections::BTreeMap;

    fn encoded(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Bytes {
        let mut snapshot = Vec::new();
        Vec::from_iter(rows).encode(&mut snapshot);
        snapshot.into()
    }

    fn saved(map: &SnapshotMap) -> Bytes {
        let snapshot = whole(map.pieces());
        assert_eq!(snapshot.len(), map.pieces().0);
        snapshot
    }

    /// Keys of many lengths, among them the empty one and some that end in zeros.
    fn key(n: u64) -> Bytes {
        [&n.to_le_bytes()[..(n % 3) as usize], &vec![0; (n % 31) as usize][..]].concat().into()
    }

    #[test]
    fn clones_keep_their_rows_and_snapshots_are_those_of_a_btree_map() {
        for mut map in [SnapshotMap::default(), SnapshotMap(Repr::Large(Large::default()))] {
            let (mut rng, mut twin, mut clone) =
                (Rng(1), BTreeMap::<Bytes, Bytes>::new(), None::<(SnapshotMap, Bytes)>);
            for step in 0..30_000_u64 {
                let (key, value) = (key(rng.below(3000)), Bytes::from(step.to_string().repeat(60)));
                match rng.below(4) {
                    0 => assert_eq!(map.remove(&key), twin.remove(&key)),
                    1 => assert_eq!(map.get(&key), twin.get(&key)),
                    _ => assert_eq!(map.insert(&key, value.clone()), twin.insert(key, value)),
                }
                if rng.below(600) == 0 {
                    let now = (map.clone(), encoded(twin.clone()));
                    assert!(clone.iter().chain([&now]).all(|(map, snapshot)| saved(map) == *snapshot));
                    clone = (rng.below(3) > 0).then_some(now);
                }
            }
            map.retain(|key| key.len() < 16);
            twin.retain(|key, _| key.len() < 16);
            assert!(saved(&map) == encoded(twin));
        }
    }

    #[test]
    fn writes_during_a_snapshot_do_not_copy_a_large_map() {
        let (mut map, key) = (SnapshotMap::default(), |n: usize| Bytes::from(n.to_string()));
        (0..=SMALL).for_each(|n| assert!(map.insert(&key(n), key(n)).is_none()));
        let (snapshot, tree) = (map.pieces(), Arc::as_ptr(&map.to_large().tree));
        (0..1000).for_each(|n| assert_eq!(map.insert(&key(100 * n), key(0)), Some(key(100 * n))));
        assert!(Arc::as_ptr(&map.to_large().tree) == tree && map.to_large().changes.len() == 1000);
        drop(snapshot);
        (0..1000 / MERGED).for_each(|n| assert_eq!(map.remove(&key(100 * n)), Some(key(0))));
        assert!(Arc::as_ptr(&map.to_large().tree) == tree && map.to_large().changes.is_empty());
    }

    #[test]
    fn a_partly_loaded_map_saves_the_bytes_that_it_has_consumed() {
        let rows = BTreeMap::from_iter((0..300).map(|n| (key(n), key(n + 1))));
        let snapshot = encoded(rows.clone());
        for step in [1, 1000] {
            let (mut map, mut at) = (SnapshotMap::default(), 0);
            for end in (0..snapshot.len()).step_by(step) {
                let taken = map.load_some(at, &snapshot[at..end]);
                at += taken;
                assert!(end - at < 100 && (taken == 0 || saved(&map) == snapshot[..at]));
            }
            assert!(map.load_rest(at, &snapshot[at..]).is_some_and(|map| saved(&map) == snapshot));
        }
        let (descending, longer) = (encoded(rows.into_iter().rev()), [&snapshot[..], &[0][..]].concat());
        for invalid in [&snapshot[..0], &snapshot[..snapshot.len() - 1], &descending[..], &longer[..]] {
            assert!(SnapshotMap::load(invalid).is_none());
        }
    }
}
