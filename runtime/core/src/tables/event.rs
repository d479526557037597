//! Containers for the events of one tick.

use super::map::hash_of;
use super::positions::{FEW, Positions};
use super::row::{Row, hash_row};
use hashbrown::HashTable;
use std::cell::Cell;
use std::hash::{Hash, Hasher};

/// A deduplicating set, for events that may be derived more than once. Other events use plain vectors.
///
/// In most ticks all events come from one rule, which often cannot produce duplicates. Such rows are appended
/// unchecked, and hashed only when another rule adds to the set. Rows are also not hashed while they arrive in
/// ascending order.
#[derive(Debug)]
pub struct EventSet<R> {
    rows: Vec<R>,
    index: Positions,
    /// The rule that produced all rows, if there is one and it cannot produce duplicates.
    only: Option<u32>,
    /// How many rows at the beginning are known to ascend.
    ascending: usize,
}

super::clone_container!(EventSet<R> { [rows], index, only, ascending });

/// Captures the leading integers of a row's scalar columns. For an id, they exclude the route.
#[derive(Default)]
struct Lead {
    words: [u64; 3],
    len: usize,
}

impl Hasher for Lead {
    fn finish(&self) -> u64 {
        self.words[0]
    }
    #[inline(always)]
    fn write(&mut self, _: &[u8]) {
        self.len = self.words.len();
    }
    #[inline(always)]
    fn write_u32(&mut self, n: u32) {
        self.write_u64(n.into());
    }
    #[inline(always)]
    fn write_u64(&mut self, n: u64) {
        if let Some(word) = self.words.get_mut(self.len) {
            *word = n;
            self.len += 1;
        }
    }
}

/// Whether `first` precedes `second` in a total order in which ids ascend as they are generated. The `Ord` of `Id`
/// compares the route first, which is scattered.
#[inline(always)]
fn ascend<R: Row + Ord>(first: &R, second: &R) -> bool {
    let lead = |row: &R| {
        let mut lead = Lead::default();
        row.hash_columns(0, &mut lead);
        let [a, b, c] = lead.words;
        (a, b, c)
    };
    lead(first).cmp(&lead(second)).then_with(|| first.cmp(second)).is_lt()
}

impl<R> Default for EventSet<R> {
    fn default() -> Self {
        EventSet { rows: Vec::new(), index: Positions::default(), only: None, ascending: 0 }
    }
}

impl<R: Row + Ord> EventSet<R> {
    /// An empty set with capacity for `rows` rows.
    pub fn with_capacity(rows: usize) -> Self {
        EventSet { rows: Vec::with_capacity(rows), ..Self::default() }
    }
    /// Adds an event; false if it was there.
    #[inline(always)]
    pub fn insert(&mut self, row: R) -> bool {
        self.only = None;
        if self.ascending == self.rows.len() && self.rows.last().is_none_or(|last| ascend(last, &row)) {
            self.rows.push(row);
            self.ascending += 1;
            return true;
        }
        // With a copy for the call, the usual path keeps the row in registers.
        self.insert_unordered(std::hint::black_box(row))
    }
    #[inline(never)]
    fn insert_unordered(&mut self, row: R) -> bool {
        if self.rows.len() <= FEW {
            if self.rows.contains(&row) {
                return false;
            }
            self.rows.push(row);
            return true;
        }
        let rows = &self.rows;
        let hash_at = |at: u32, columns| hash_row(&rows[at as usize], columns);
        let hash = hash_row(&row, self.index.catch_up(rows.len(), &hash_at));
        if self.index.find_or_add(hash, |&at| rows[at as usize] == row, &hash_at).is_some() {
            return false;
        }
        self.rows.push(row);
        true
    }
    /// Moves all rows of a list here.
    #[inline(never)]
    pub fn take(&mut self, rows: &mut Vec<R>) {
        if self.rows.is_empty() && rows.is_sorted_by(|first, second| ascend(first, second)) {
            (self.only, self.ascending) = (None, rows.len());
            return std::mem::swap(&mut self.rows, rows);
        }
        rows.drain(..).for_each(|row| _ = self.insert(row));
    }
    /// Whether a row is there.
    pub fn contains(&mut self, row: &R) -> bool {
        if self.rows.len() <= FEW {
            return self.rows.contains(row);
        }
        let columns =
            self.index.catch_up(self.rows.len(), &|at, columns| hash_row(&self.rows[at as usize], columns));
        self.index.find(hash_row(row, columns), |&at| self.rows[at as usize] == *row).is_some()
    }
    /// Adds an event from `rule`, which produces no duplicates. Returns false if the event was already present.
    #[inline(always)]
    pub fn insert_distinct(&mut self, rule: u32, row: R) -> bool {
        if self.rows.is_empty() {
            self.only = Some(rule);
        }
        if self.only == Some(rule) {
            self.rows.push(row);
            return true;
        }
        self.insert(row)
    }
    /// All events, in order of insertion.
    #[inline]
    pub fn as_slice(&self) -> &[R] {
        &self.rows
    }
    /// All events, in order of insertion.
    pub fn into_rows(self) -> Vec<R> {
        self.rows
    }
    /// The number of events.
    #[inline]
    pub fn len(&self) -> usize {
        self.rows.len()
    }
    /// Whether there are none.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
    /// Removes all events, and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        self.index.clear();
        super::clear(&mut self.rows);
        (self.only, self.ascending) = (None, 0);
    }
}

impl<R: Row + Ord> FromIterator<R> for EventSet<R> {
    fn from_iter<I: IntoIterator<Item = R>>(rows: I) -> Self {
        let mut set = EventSet::default();
        rows.into_iter().for_each(|row| _ = set.insert(row));
        set
    }
}

/// An index over a tick's events: chains of positions by prefix.
#[derive(Clone, Debug)]
pub struct EventIndex<P> {
    /// The prefixes by position, while they strictly ascend, as the requests of a session do. Nothing is hashed then.
    ascending: Vec<P>,
    /// The position in `ascending` after the one that was found last.
    cursor: Cell<usize>,
    /// First position by prefix.
    first: HashTable<(P, u32)>,
    /// Next position with the same prefix, by position.
    next: Vec<u32>,
}

const END: u32 = u32::MAX;

impl<P> Default for EventIndex<P> {
    fn default() -> Self {
        EventIndex { ascending: Vec::new(), cursor: Cell::new(0), first: HashTable::new(), next: Vec::new() }
    }
}

impl<P: Hash + Ord> EventIndex<P> {
    /// How many rows are indexed.
    #[inline]
    pub fn len(&self) -> usize {
        self.ascending.len() + self.next.len()
    }
    /// Whether no rows are indexed.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Indexes the row at position [`EventIndex::len`].
    #[inline(always)]
    pub fn push(&mut self, prefix: P) {
        if self.next.is_empty() && self.ascending.last().is_none_or(|last| *last < prefix) {
            return self.ascending.push(prefix);
        }
        if !self.ascending.is_empty() {
            self.hash_all();
        }
        self.push_hashed(prefix);
    }
    #[cold]
    fn hash_all(&mut self) {
        let mut prefixes = std::mem::take(&mut self.ascending);
        prefixes.drain(..).for_each(|prefix| self.push_hashed(prefix));
        self.ascending = prefixes;
    }
    fn push_hashed(&mut self, prefix: P) {
        use hashbrown::hash_table::Entry;
        let at = self.next.len() as u32;
        match self.first.entry(hash_of(&prefix), |e| e.0 == prefix, |e| hash_of(&e.0)) {
            Entry::Occupied(mut found) => {
                self.next.push(found.get().1);
                found.get_mut().1 = at;
            }
            Entry::Vacant(gap) => {
                self.next.push(END);
                gap.insert((prefix, at));
            }
        }
    }
    /// Positions of the rows with a prefix, latest first.
    #[inline(always)]
    pub fn group(&self, prefix: &P) -> impl Iterator<Item = usize> {
        let first = match self.cursor.get() {
            at if self.ascending.get(at) == Some(prefix) => Some(at),
            _ if self.is_empty() => None,
            _ => self.search(prefix),
        };
        let first = first.inspect(|at| self.cursor.set(at + 1));
        std::iter::successors(first, |&at| self.next.get(at).filter(|&&at| at != END).map(|&at| at as usize))
    }
    fn search(&self, prefix: &P) -> Option<usize> {
        match self.next.is_empty() {
            true => self.ascending.binary_search(prefix).ok(),
            false => self.first.find(hash_of(prefix), |e| e.0 == *prefix).map(|e| e.1 as usize),
        }
    }
    /// Empties the index, and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        self.ascending.clear();
        self.cursor.set(0);
        self.first.clear();
        self.next.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_test_support::Rng;
    use std::collections::BTreeSet;

    #[test]
    fn ids_in_generation_order_are_not_hashed() {
        let row =
            |serial: u64| (7u32, crate::id::Id { route: (serial * 37 % 64) as u32, node: 1, serial }, true);
        let mut set: EventSet<_> = (0..100).map(row).collect();
        assert_eq!((set.len(), set.index.len()), (100, 0));
        assert!((0..100).all(|serial| !set.insert(row(serial))));
    }

    /// Counts how often it is hashed and compared.
    #[derive(Clone, Debug, Eq, PartialOrd, Ord)]
    struct Payload(Box<u64>);

    thread_local!(static HASHED_AND_COMPARED: std::cell::Cell<(u64, u64)> = const { std::cell::Cell::new((0, 0)) });

    impl Hash for Payload {
        fn hash<H: Hasher>(&self, state: &mut H) {
            HASHED_AND_COMPARED.with(|counts| counts.update(|(hashed, compared)| (hashed + 1, compared)));
            self.0.hash(state);
        }
    }

    impl PartialEq for Payload {
        fn eq(&self, other: &Payload) -> bool {
            HASHED_AND_COMPARED.with(|counts| counts.update(|(hashed, compared)| (hashed, compared + 1)));
            self.0 == other.0
        }
    }

    #[test]
    fn a_payload_is_hashed_only_if_other_columns_do_not_determine_it() {
        let scattered = || (0..2000).map(|n| n * 7919 % 1000);
        let by_number: EventSet<_> = scattered().map(|n| (n, Payload(n.into()))).collect();
        let by_name: EventSet<_> = scattered().map(|n| (n.to_string(), Payload(n.into()))).collect();
        assert_eq!((by_number.len(), by_name.len(), HASHED_AND_COMPARED.take().0), (1000, 1000, 0));

        let by_payload: EventSet<_> = scattered().map(|n| (7, Payload(n.into()))).collect();
        let (hashed, compared) = HASHED_AND_COMPARED.take();
        assert_eq!(by_payload.len(), 1000);
        assert!(hashed > 0 && compared < 2000, "{hashed} hashed, {compared} compared");
    }

    #[test]
    fn each_event_once_and_found_by_prefix() {
        let mut rng = Rng(11);
        let (mut set, mut index) = (EventSet::<(u64, u64)>::default(), EventIndex::<(u64,)>::default());
        for _ in 0..500 {
            let mut twin = BTreeSet::new();
            // Either a rule without duplicates comes first, or other rules insert from the start.
            let distinct = rng.below(40) * rng.below(2);
            for n in 0..distinct {
                assert!(set.insert_distinct(3, (n, 7)) && twin.insert((n, 7)));
            }
            for n in 0..rng.below(2) * 20 {
                assert_eq!(set.insert((n, 5)), twin.insert((n, 5)));
            }
            for _ in 0..rng.below(60) {
                let row = (rng.below(6), rng.below(8));
                assert_eq!(set.insert(row), twin.insert(row));
            }
            assert_eq!(set.insert_distinct(3, (100, 7)), twin.insert((100, 7)));
            assert_eq!(set.as_slice().iter().copied().collect::<BTreeSet<_>>(), twin);
            assert_eq!(set.len(), twin.len());
            set.as_slice().iter().for_each(|row| index.push((row.0,)));
            for n in 0..6 {
                let group: BTreeSet<_> = index.group(&(n,)).map(|at| set.as_slice()[at]).collect();
                assert_eq!(group, twin.iter().filter(|r| r.0 == n).copied().collect());
                assert!(!set.insert((n, n)) || twin.insert((n, n)));
            }
            set.clear();
            index.clear();
        }
    }
}
