//! A copy-on-write sorted map that grows without long pauses.
//!
//! A replica clones its state between two ticks for each snapshot. The map is a B+ tree whose clones share nodes: a
//! write first copies the shared nodes on the path to its row. Empty nodes are removed, and nodes are never merged.

use crate::data::Bytes;
use std::hint::black_box;
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// Maximum number of rows in a node.
const FULL: usize = 32;
/// Number of rows per node when bulk-loading sorted rows.
const LOADED: usize = FULL * 3 / 4;

/// The sort key of a row: a number, then a name to break ties. Most comparisons therefore follow no pointer.
pub type Place<'a> = (u64, &'a [u8]);

/// A sorted map from [`Place`] to `V` that is cheap to clone.
#[derive(Clone, Debug)]
pub struct Sorted<V> {
    root: Option<Arc<Node<V>>>,
}

/// A tree node, which is never empty.
#[derive(Clone, Debug)]
enum Node<V> {
    Leaf(Page<V>),
    /// The children, each with a lower bound of its sort keys (unused for the first), and the number of rows below
    /// them.
    Inner(Children<V>, usize),
}

type Child<V> = Row<Arc<Node<V>>>;
type Children<V> = Page<Arc<Node<V>>>;

#[derive(Clone, Debug)]
struct Row<T> {
    number: u64,
    name: Bytes,
    value: T,
}

impl<T> Row<T> {
    fn place(&self) -> Place<'_> {
        (self.number, &self.name)
    }
}

/// The rows of a node. In a large map, every cache line read is a miss, and a row is larger than a cache line. So rows
/// stay in insertion order, and searches read the compact `slots` array.
#[derive(Clone, Debug)]
struct Page<T> {
    /// For each row in sorted order: its [`prefix`] plus its index in `rows`.
    slots: [u32; FULL],
    rows: Vec<Row<T>>,
}

/// The bits of `number` that fit in a slot, which is nearly all of a key's hash.
#[inline]
fn prefix(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX) / FULL as u32 * FULL as u32
}

impl<T> Page<T> {
    fn of(sorted: Vec<Row<T>>) -> Page<T> {
        let slot = |at| sorted.get(at).map_or(0, |row: &Row<T>| prefix(row.number) + at as u32);
        Page { slots: std::array::from_fn(slot), rows: sorted }
    }

    fn len(&self) -> usize {
        self.rows.len()
    }

    fn get(&self, at: usize) -> Option<&Row<T>> {
        (at < self.len()).then(|| &self[at])
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = &Row<T>> {
        (0..self.len()).map(|at| &self[at])
    }

    /// Counts the rows from index `first` on whose prefix is less than that of `number`.
    fn below(&self, first: usize, number: u64) -> usize {
        self.slots[first..self.len()].iter().map(|slot| u32::from(*slot < prefix(number))).sum::<u32>()
            as usize
    }

    /// Searches the rows from index `first` on. The result is like that of `binary_search`.
    fn find(&self, first: usize, place: Place) -> Result<usize, usize> {
        let (slots, prefix) = (&self.slots[first..self.len()], prefix(place.0));
        let less = self.below(first, place.0);
        let same = slots[less..].iter().take_while(|slot| **slot - prefix < FULL as u32).count();
        let compare = |slot: &u32| self.rows[*slot as usize % FULL].place().cmp(&place);
        let found = slots[less..less + same].binary_search_by(compare);
        found.map(|at| first + less + at).map_err(|at| first + less + at)
    }

    /// The index of the child whose range includes `place`.
    fn child(&self, place: Place) -> usize {
        self.find(1, place).unwrap_or_else(|at| at - 1)
    }

    /// Inserts a row. If the page becomes full, splits it and returns the upper half.
    fn add(&mut self, at: usize, row: Row<T>) -> Option<Page<T>> {
        let len = self.len();
        // Grows in small steps instead of doubling, because rows take most of the memory when values are short.
        if len == self.rows.capacity() {
            self.rows.reserve_exact(len.clamp(1, FULL / 4));
        }
        self.slots.copy_within(at..len, at + 1);
        self.slots[at] = prefix(row.number) + len as u32;
        self.rows.push(row);
        (self.len() == FULL).then(|| self.split())
    }

    fn split(&mut self) -> Page<T> {
        let mut rows: Vec<_> = std::mem::take(&mut self.rows).into_iter().map(Some).collect();
        let mut half = |slots: &[u32]| {
            let mut half = Vec::with_capacity(LOADED);
            half.extend(slots.iter().filter_map(|slot| rows[*slot as usize % FULL].take()));
            Page::of(half)
        };
        let upper = half(&self.slots[FULL / 2..]);
        *self = half(&self.slots[..FULL / 2]);
        upper
    }

    fn take(&mut self, at: usize) -> T {
        let (index, last) = (self.slots[at] as usize % FULL, self.len() - 1);
        self.slots.copy_within(at + 1..=last, at);
        if let Some(moved) = self.slots[..last].iter_mut().find(|slot| **slot as usize % FULL == last) {
            *moved -= (last - index) as u32;
        }
        let row = self.rows.swap_remove(index);
        if self.len() < self.rows.capacity() / 4 {
            self.rows.shrink_to_fit();
        }
        row.value
    }
}

impl<T> Index<usize> for Page<T> {
    type Output = Row<T>;
    fn index(&self, at: usize) -> &Row<T> {
        &self.rows[self.slots[at] as usize % FULL]
    }
}

impl<T> IndexMut<usize> for Page<T> {
    fn index_mut(&mut self, at: usize) -> &mut Row<T> {
        &mut self.rows[self.slots[at] as usize % FULL]
    }
}

impl<V> Node<V> {
    fn above(children: Children<V>) -> Node<V> {
        let len = children.iter().map(|child| child.value.len()).sum();
        Node::Inner(children, len)
    }

    fn len(&self) -> usize {
        match self {
            Node::Leaf(rows) => rows.len(),
            Node::Inner(_, len) => *len,
        }
    }

    fn nth(&self, mut n: usize) -> Option<&Bytes> {
        match self {
            Node::Leaf(rows) => Some(&rows.get(n)?.name),
            Node::Inner(children, _) => {
                for child in children.iter() {
                    match n.checked_sub(child.value.len()) {
                        Some(rest) => n = rest,
                        None => return child.value.nth(n),
                    }
                }
                None
            }
        }
    }
}

impl<V: Clone> Node<V> {
    fn into_child(self) -> Child<V> {
        let (number, name) = match &self {
            Node::Leaf(rows) => (rows[0].number, rows[0].name.clone()),
            Node::Inner(children, _) => (children[0].number, children[0].name.clone()),
        };
        Row { number, name, value: Arc::new(self) }
    }

    /// Returns `Ok` with the replaced value. For a new row, returns `Err` with the node that was split off, if any.
    fn insert(
        &mut self,
        place: Place,
        name: impl FnOnce() -> Bytes,
        value: V,
    ) -> Result<V, Option<Child<V>>> {
        match self {
            Node::Leaf(rows) => match rows.find(0, place) {
                Ok(at) => Ok(std::mem::replace(&mut rows[at].value, value)),
                Err(at) => {
                    let row = Row { number: place.0, name: name(), value };
                    Err(rows.add(at, row).map(|upper| Node::Leaf(upper).into_child()))
                }
            },
            Node::Inner(children, len) => {
                let at = children.child(place);
                let inserted = Arc::make_mut(&mut children[at].value).insert(place, name, value);
                inserted.map_err(|upper| {
                    *len += 1;
                    let upper = Node::above(children.add(at + 1, upper?)?);
                    *len -= upper.len();
                    Some(upper.into_child())
                })
            }
        }
    }

    fn last(&self) -> Option<Place<'_>> {
        match self {
            Node::Leaf(rows) => Some(rows.iter().next_back()?.place()),
            Node::Inner(children, _) => children.iter().next_back()?.value.last(),
        }
    }

    /// Appends a leaf after all others. If this node has no room, returns a new sibling of the same height that holds
    /// the leaf.
    fn append(&mut self, leaf: Node<V>) -> Option<Node<V>> {
        let Node::Inner(children, len) = self else { return Some(leaf) };
        let (rows, last) = (leaf.len(), children.len() - 1);
        if let Some(next) = Arc::make_mut(&mut children[last].value).append(leaf) {
            if children.len() >= LOADED {
                return Some(Node::above(Page::of(vec![next.into_child()])));
            }
            children.add(last + 1, next.into_child());
        }
        *len += rows;
        None
    }

    /// Returns the removed value, and whether this node is now empty.
    fn remove(&mut self, place: Place) -> Option<(V, bool)> {
        match self {
            Node::Leaf(rows) => {
                let at = rows.find(0, place).ok()?;
                Some((rows.take(at), rows.len() == 0))
            }
            Node::Inner(children, len) => {
                let at = children.child(place);
                let (value, was_last) = Arc::make_mut(&mut children[at].value).remove(place)?;
                *len -= 1;
                if was_last {
                    children.take(at);
                }
                Some((value, children.len() == 0))
            }
        }
    }
}

impl<V> Sorted<V> {
    /// Creates an empty map.
    pub const fn new() -> Sorted<V> {
        Sorted { root: None }
    }
    /// The number of rows.
    pub fn len(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.len())
    }
    /// The name of the row at index `n` in sorted order.
    pub fn nth(&self, n: usize) -> Option<&Bytes> {
        self.root.as_ref()?.nth(n)
    }
    /// Whether the map has no rows.
    pub fn is_empty(&self) -> bool {
        self.root.is_none()
    }
    /// Prefetches the search paths to `numbers`. A single search has two cache misses per level. Here the misses of all
    /// searches overlap, because each loop has few instructions between its loads (Chen et al.: *Improving hash join
    /// performance through prefetching*, ICDE 2004).
    pub fn prefetch(&self, numbers: &[u64]) {
        let Some(root) = self.root.as_deref() else { return };
        let mut cursors = vec![(root, 0); numbers.len()];
        while !cursors.is_empty() {
            black_box(cursors.iter().fold(0, |all, (node, _)| match node {
                Node::Leaf(Page { slots, .. }) | Node::Inner(Page { slots, .. }, _) => {
                    all ^ slots[FULL / 2] ^ slots[FULL - 1]
                }
            }));
            for ((node, at), number) in cursors.iter_mut().zip(numbers) {
                *at = match node {
                    Node::Leaf(rows) => rows.below(0, *number).min(rows.len() - 1),
                    Node::Inner(children, _) => children.below(1, *number),
                };
            }
            cursors.retain_mut(|(node, at)| match node {
                Node::Leaf(rows) => {
                    black_box(rows[*at].number ^ rows.rows[rows.len() - 1].number);
                    false
                }
                Node::Inner(children, _) => {
                    *node = &children[*at].value;
                    true
                }
            });
        }
    }
}

impl<V> Default for Sorted<V> {
    fn default() -> Sorted<V> {
        Sorted::new()
    }
}

impl<V: Clone> Sorted<V> {
    /// Returns the value at `place`.
    pub fn get(&self, place: Place) -> Option<&V> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(rows) => return Some(&rows[rows.find(0, place).ok()?].value),
                Node::Inner(children, _) => node = &children[children.child(place)].value,
            }
        }
    }
    /// Returns the value at `place` for modification.
    pub fn get_mut(&mut self, place: Place) -> Option<&mut V> {
        let mut node = self.root.as_mut()?;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(rows) => return rows.find(0, place).ok().map(|at| &mut rows[at].value),
                Node::Inner(children, _) => {
                    let at = children.child(place);
                    node = &mut children[at].value;
                }
            }
        }
    }
    /// Inserts a value at `place`, and returns the previous value.
    pub fn insert(&mut self, place: Place, value: V) -> Option<V> {
        self.insert_named(place, || Bytes::copy_from_slice(place.1), value)
    }
    /// Like [`insert`](Self::insert), but shares the name's buffer instead of copying it.
    pub fn insert_shared(&mut self, (number, name): (u64, &Bytes), value: V) -> Option<V> {
        self.insert_named((number, name), || name.clone(), value)
    }
    fn insert_named(&mut self, place: Place, name: impl FnOnce() -> Bytes, value: V) -> Option<V> {
        let root = self.root.get_or_insert_with(|| Arc::new(Node::Leaf(Page::of(Vec::new()))));
        match Arc::make_mut(root).insert(place, name, value) {
            Ok(old) => return Some(old),
            Err(None) => {}
            Err(Some(upper)) => self.grow(upper),
        }
        None
    }
    /// Adds `upper` as a sibling of the root, under a new root.
    fn grow(&mut self, upper: Child<V>) {
        self.root = Some(match self.root.take() {
            Some(value) => {
                Arc::new(Node::above(Page::of(vec![Row { number: 0, name: Bytes::new(), value }, upper])))
            }
            None => upper.value,
        });
    }
    fn append(&mut self, rows: Vec<Row<V>>) {
        let leaf = Node::Leaf(Page::of(rows));
        let upper = match &mut self.root {
            Some(root) => Arc::make_mut(root).append(leaf),
            None => Some(leaf),
        };
        upper.into_iter().for_each(|upper| self.grow(upper.into_child()));
    }
    /// Removes the row at `place`, and returns its value.
    pub fn remove(&mut self, place: Place) -> Option<V> {
        let (value, was_last) = Arc::make_mut(self.root.as_mut()?).remove(place)?;
        self.root.take_if(|_| was_last);
        while let Some(Node::Inner(children, _)) = self.root.as_deref()
            && let [only] = &children.rows[..]
        {
            self.root = Some(only.value.clone());
        }
        Some(value)
    }
    /// The smallest sort key.
    pub fn first(&self) -> Option<(u64, &Bytes)> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(rows) => return Some((rows[0].number, &rows[0].name)),
                Node::Inner(children, _) => node = &children[0].value,
            }
        }
    }
    /// The greatest sort key.
    pub fn last(&self) -> Option<Place<'_>> {
        self.root.as_ref()?.last()
    }
    /// Removes the rows for whose names `keep` is false. Frees each old leaf as it fills the new ones.
    pub fn retain(&mut self, keep: impl Fn(&[u8]) -> bool) {
        let mut open = Vec::from_iter(self.root.take());
        let next = || {
            let (node, mut kept) = (open.pop()?, Vec::<Row<V>>::new());
            match &*node {
                Node::Leaf(rows) => kept.extend(rows.iter().filter(|row| keep(&row.name[..])).cloned()),
                Node::Inner(children, _) => open.extend(children.iter().rev().map(|row| row.value.clone())),
            }
            Some(kept)
        };
        self.extend(std::iter::from_fn(next).flatten().map(|row| (row.number, row.name, row.value)));
    }
    /// All rows in order.
    pub fn iter(&self) -> Rows<'_, V> {
        self.rows_from(0)
    }
    /// The rows whose number is at least `number`, in order.
    pub fn rows_from(&self, number: u64) -> Rows<'_, V> {
        self.rows_at((number, &[]))
    }
    /// The rows from `place` on, in order.
    pub fn rows_at(&self, place: Place) -> Rows<'_, V> {
        let mut rows = Rows { path: Vec::new() };
        self.root.iter().for_each(|root| rows.descend(root, place));
        rows
    }
}

/// An iterator over rows in sorted order.
pub struct Rows<'a, V> {
    /// The nodes on the path to the next row, each with the index to continue at.
    path: Vec<(&'a Node<V>, usize)>,
}

impl<'a, V> Rows<'a, V> {
    fn descend(&mut self, node: &'a Node<V>, place: Place) {
        match node {
            Node::Leaf(rows) => self.path.push((node, rows.find(0, place).unwrap_or_else(|at| at))),
            Node::Inner(children, _) => {
                let at = children.child(place);
                self.path.push((node, at + 1));
                self.descend(&children[at].value, place);
            }
        }
    }
}

impl<'a, V> Iterator for Rows<'a, V> {
    type Item = ((u64, &'a Bytes), &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (node, next) = self.path.last_mut()?;
            let at = std::mem::replace(next, *next + 1);
            match node {
                Node::Leaf(rows) if let Some(row) = rows.get(at) => {
                    return Some(((row.number, &row.name), &row.value));
                }
                Node::Inner(children, _) if let Some(child) = children.get(at) => {
                    // Prefetches the leaf sequentially, which is faster than reading it in the order of its slots.
                    if let Node::Leaf(page) = &*child.value {
                        black_box(page.rows.iter().fold(0, |all, row| all ^ row.number));
                    }
                    self.path.push((&child.value, 0));
                }
                _ => drop(self.path.pop()),
            }
        }
    }
}

/// Bulk-loads rows that arrive in sorted order, as those of a snapshot do: they fill leaf after leaf without a search.
impl<V: Clone> Extend<(u64, Bytes, V)> for Sorted<V> {
    fn extend<I: IntoIterator<Item = (u64, Bytes, V)>>(&mut self, rows: I) {
        let (mut leaf, mut others) = (Vec::<Row<V>>::with_capacity(LOADED), Vec::new());
        for (number, name, value) in rows {
            let row = Row { number, name, value };
            let last = leaf.last().map(Row::place).or_else(|| self.last());
            if last >= Some(row.place()) {
                others.push(row);
                continue;
            }
            if leaf.len() == LOADED {
                self.append(std::mem::replace(&mut leaf, Vec::with_capacity(LOADED)));
            }
            leaf.push(row);
        }
        if !leaf.is_empty() {
            leaf.shrink_to_fit();
            self.append(leaf);
        }
        others.into_iter().for_each(|row| drop(self.insert_shared((row.number, &row.name), row.value)));
    }
}

impl<V: Clone> FromIterator<(u64, Bytes, V)> for Sorted<V> {
    fn from_iter<I: IntoIterator<Item = (u64, Bytes, V)>>(rows: I) -> Sorted<V> {
        let mut sorted = Sorted::new();
        sorted.extend(rows);
        sorted
    }
}
