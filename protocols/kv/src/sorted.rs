//! A sorted map whose growth never stalls and whose copies share what has not changed.
//!
//! A node takes a copy of its state for each snapshot, between two ticks. Rows lie in runs of limited length; a copy shares
//! them, and whoever changes a row copies its run first.

use std::collections::BTreeMap;
use std::sync::Arc;

/// Rows at which a run is split.
const FULL: usize = 256;

/// The map.
#[derive(Clone, Debug)]
pub struct Sorted<K, V> {
    /// Each with its least possible key, which says nothing for the first. None is empty.
    runs: Vec<(K, Arc<BTreeMap<K, V>>)>,
    len: usize,
}

impl<K, V> Sorted<K, V> {
    /// Without rows.
    pub const fn new() -> Sorted<K, V> {
        Sorted { runs: Vec::new(), len: 0 }
    }
    /// The number of rows.
    pub fn len(&self) -> usize {
        self.len
    }
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl<K, V> Default for Sorted<K, V> {
    fn default() -> Sorted<K, V> {
        Sorted::new()
    }
}

impl<K: Ord + Clone, V: Clone> Sorted<K, V> {
    /// The run that has a key, if any has.
    fn run(&self, key: &K) -> usize {
        self.runs.partition_point(|(least, _)| least <= key).saturating_sub(1)
    }
    /// The value under a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.runs.get(self.run(key))?.1.get(key)
    }
    /// The value under a key, to be changed.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let run = self.run(key);
        Arc::make_mut(&mut self.runs.get_mut(run)?.1).get_mut(key)
    }
    /// Puts a value under a key and gives the one before.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let run = self.run(&key);
        if self.runs.is_empty() {
            self.runs.push((key.clone(), Arc::default()));
        }
        let rows = Arc::make_mut(&mut self.runs[run].1);
        let old = rows.insert(key, value);
        if old.is_none() {
            self.len += 1;
        }
        if rows.len() > FULL {
            let middle = rows.keys().nth(FULL / 2).expect("it has more rows").clone();
            let upper = rows.split_off(&middle);
            self.runs.insert(run + 1, (middle, Arc::new(upper)));
        }
        old
    }
    /// Takes a row out.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let run = self.run(key);
        let rows = Arc::make_mut(&mut self.runs.get_mut(run)?.1);
        let old = rows.remove(key)?;
        if rows.is_empty() {
            self.runs.remove(run);
        }
        self.len -= 1;
        Some(old)
    }
    /// The first row.
    pub fn first(&self) -> Option<(&K, &V)> {
        self.runs.first()?.1.first_key_value()
    }
    /// All rows in order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.runs.iter().flat_map(|(_, rows)| rows.iter())
    }
    /// The rows from a key on.
    pub fn rows_from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        let runs = self.runs.get(self.run(&key)..).unwrap_or_default();
        runs.iter().flat_map(move |(_, rows)| rows.range(key.clone()..))
    }
}

/// Rows that come in order, as those of an image do, are not looked for: they make one run after the other.
impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Sorted<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(rows: I) -> Sorted<K, V> {
        let (mut sorted, mut rows) = (Sorted::<K, V>::new(), rows.into_iter().fuse());
        loop {
            // With room for more.
            let run: BTreeMap<K, V> = rows.by_ref().take(FULL * 3 / 4).collect();
            let Some((least, _)) = run.first_key_value() else { return sorted };
            let last = sorted.runs.last().and_then(|(_, before)| before.last_key_value());
            if last.is_none_or(|(last, _)| last < least) {
                sorted.len += run.len();
                sorted.runs.push((least.clone(), Arc::new(run)));
            } else {
                run.into_iter().for_each(|(key, value)| drop(sorted.insert(key, value)));
            }
        }
    }
}
