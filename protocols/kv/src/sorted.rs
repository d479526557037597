//! A sorted map whose growth never stalls and whose copies share what has not changed.
//!
//! A node takes a copy of its state for each snapshot, between two ticks. This is a B+ tree: a copy shares its nodes, and whoever
//! changes a row first copies those on the way to it. A node goes when it is empty; none are merged.

use anabranch::Bytes;
use std::slice::Iter;
use std::sync::Arc;

/// The most rows of a node.
const FULL: usize = 32;
/// So many has one of rows that came in order.
const LOADED: usize = FULL * 3 / 4;

/// What rows are sorted by: a number, and a name for those with the same. So most comparisons follow no pointer.
pub type Place<'a> = (u64, &'a [u8]);

/// The map.
#[derive(Clone, Debug)]
pub struct Sorted<V> {
    root: Option<Arc<Node<V>>>,
}

/// None is empty.
#[derive(Clone, Debug)]
enum Node<V> {
    Leaf(Vec<Row<V>>),
    /// Each child has its least possible place, which says nothing for the first. With the number of rows below them.
    Inner(Vec<Child<V>>, usize),
}

type Child<V> = Row<Arc<Node<V>>>;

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

/// Where a row is, or would be. One after the other: the processor then fetches several at a time, which it cannot in a binary search.
fn find<T>(rows: &[Row<T>], (number, name): Place) -> Result<usize, usize> {
    let less = rows.iter().take_while(|row| row.number < number).count();
    let same = rows[less..].iter().take_while(|row| row.number == number).count();
    let found = rows[less..less + same].binary_search_by(|row| row.name[..].cmp(name));
    found.map(|at| less + at).map_err(|at| less + at)
}

/// The child that has a place, if any has.
fn child<V>(children: &[Child<V>], place: Place) -> usize {
    find(&children[1..], place).map_or_else(|at| at, |at| at + 1)
}

/// Adds a row, and gives the upper half of the rows if they have become too many.
fn add<T>(rows: &mut Vec<Row<T>>, at: usize, row: Row<T>) -> Option<Vec<Row<T>>> {
    // Most memory of a store with short values is in rows: so they do not grow by doubling.
    if rows.len() == rows.capacity() {
        rows.reserve_exact(rows.len().clamp(1, FULL / 4));
    }
    rows.insert(at, row);
    (rows.len() >= FULL).then(|| {
        let upper = rows.split_off(FULL / 2);
        rows.shrink_to(FULL * 3 / 4);
        upper
    })
}

fn take<T>(rows: &mut Vec<Row<T>>, at: usize) -> T {
    let row = rows.remove(at);
    if rows.len() < rows.capacity() / 4 {
        rows.shrink_to_fit();
    }
    row.value
}

impl<V> Node<V> {
    fn above(children: Vec<Child<V>>) -> Node<V> {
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
                for child in children {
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

    /// Gives the value before; or else the node that was split off, if one was.
    fn insert(&mut self, place: Place, name: impl FnOnce() -> Bytes, value: V) -> Result<V, Option<Node<V>>> {
        match self {
            Node::Leaf(rows) => match find(rows, place) {
                Ok(at) => Ok(std::mem::replace(&mut rows[at].value, value)),
                Err(at) => {
                    let row = Row { number: place.0, name: name(), value };
                    Err(add(rows, at, row).map(Node::Leaf))
                }
            },
            Node::Inner(children, len) => {
                let at = child(children, place);
                let inserted = Arc::make_mut(&mut children[at].value).insert(place, name, value);
                inserted.map_err(|upper| {
                    *len += 1;
                    let upper = Node::above(add(children, at + 1, upper?.into_child())?);
                    *len -= upper.len();
                    Some(upper)
                })
            }
        }
    }

    fn last(&self) -> Option<Place<'_>> {
        match self {
            Node::Leaf(rows) => Some(rows.last()?.place()),
            Node::Inner(children, _) => children.last()?.value.last(),
        }
    }

    /// Adds a leaf behind all others. If there is no room, gives a node as high as this one that has it.
    fn append(&mut self, leaf: Node<V>) -> Option<Node<V>> {
        let Node::Inner(children, len) = self else { return Some(leaf) };
        let (rows, last) = (leaf.len(), children.len() - 1);
        if let Some(next) = Arc::make_mut(&mut children[last].value).append(leaf) {
            if children.len() >= LOADED {
                return Some(Node::above(vec![next.into_child()]));
            }
            children.push(next.into_child());
        }
        *len += rows;
        None
    }

    /// Gives the value, and whether it was the last one here.
    fn remove(&mut self, place: Place) -> Option<(V, bool)> {
        match self {
            Node::Leaf(rows) => {
                let at = find(rows, place).ok()?;
                Some((take(rows, at), rows.is_empty()))
            }
            Node::Inner(children, len) => {
                let at = child(children, place);
                let (value, was_last) = Arc::make_mut(&mut children[at].value).remove(place)?;
                *len -= 1;
                if was_last {
                    take(children, at);
                }
                Some((value, children.is_empty()))
            }
        }
    }
}

impl<V> Sorted<V> {
    /// Without rows.
    pub const fn new() -> Sorted<V> {
        Sorted { root: None }
    }
    /// The number of rows.
    pub fn len(&self) -> usize {
        self.root.as_ref().map_or(0, |root| root.len())
    }
    /// The name of the row that has so many before it.
    pub fn nth(&self, n: usize) -> Option<&Bytes> {
        self.root.as_ref()?.nth(n)
    }
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.root.is_none()
    }
}

impl<V> Default for Sorted<V> {
    fn default() -> Sorted<V> {
        Sorted::new()
    }
}

impl<V: Clone> Sorted<V> {
    /// The value at a place.
    pub fn get(&self, place: Place) -> Option<&V> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(rows) => return Some(&rows[find(rows, place).ok()?].value),
                Node::Inner(children, _) => node = &children[child(children, place)].value,
            }
        }
    }
    /// The value at a place, to be changed.
    pub fn get_mut(&mut self, place: Place) -> Option<&mut V> {
        let mut node = self.root.as_mut()?;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(rows) => return find(rows, place).ok().map(|at| &mut rows[at].value),
                Node::Inner(children, _) => {
                    let at = child(children, place);
                    node = &mut children[at].value;
                }
            }
        }
    }
    /// Puts a value at a place and gives the one before.
    pub fn insert(&mut self, place: Place, value: V) -> Option<V> {
        self.insert_named(place, || Bytes::copy_from_slice(place.1), value)
    }
    /// The same with a name that may be shared.
    pub fn insert_shared(&mut self, (number, name): (u64, &Bytes), value: V) -> Option<V> {
        self.insert_named((number, name), || name.clone(), value)
    }
    fn insert_named(&mut self, place: Place, name: impl FnOnce() -> Bytes, value: V) -> Option<V> {
        let root = self.root.get_or_insert_with(|| Arc::new(Node::Leaf(Vec::new())));
        match Arc::make_mut(root).insert(place, name, value) {
            Ok(old) => return Some(old),
            Err(None) => {}
            Err(Some(upper)) => self.grow(upper),
        }
        None
    }
    /// Puts a node beside the root.
    fn grow(&mut self, upper: Node<V>) {
        self.root = Some(Arc::new(match self.root.take() {
            Some(value) => {
                Node::above(vec![Row { number: 0, name: Bytes::new(), value }, upper.into_child()])
            }
            None => upper,
        }));
    }
    fn append(&mut self, rows: Vec<Row<V>>) {
        let upper = match &mut self.root {
            Some(root) => Arc::make_mut(root).append(Node::Leaf(rows)),
            None => Some(Node::Leaf(rows)),
        };
        upper.into_iter().for_each(|upper| self.grow(upper));
    }
    /// Takes a row out.
    pub fn remove(&mut self, place: Place) -> Option<V> {
        let (value, was_last) = Arc::make_mut(self.root.as_mut()?).remove(place)?;
        self.root.take_if(|_| was_last);
        while let Some(Node::Inner(children, _)) = self.root.as_deref()
            && let [only] = &children[..]
        {
            self.root = Some(only.value.clone());
        }
        Some(value)
    }
    /// The first place.
    pub fn first(&self) -> Option<(u64, &Bytes)> {
        let mut node = self.root.as_deref()?;
        loop {
            match node {
                Node::Leaf(rows) => return Some((rows[0].number, &rows[0].name)),
                Node::Inner(children, _) => node = &children[0].value,
            }
        }
    }
    /// All rows in order.
    pub fn iter(&self) -> Rows<'_, V> {
        self.rows_from(0)
    }
    /// The rows from a number on.
    pub fn rows_from(&self, number: u64) -> Rows<'_, V> {
        let mut rows = Rows { above: Vec::new(), leaf: [].iter() };
        self.root.iter().for_each(|root| rows.descend(root, number));
        rows
    }
}

/// Rows in order.
pub struct Rows<'a, V> {
    /// On the way to the leaf: the children that come later.
    above: Vec<Iter<'a, Child<V>>>,
    leaf: Iter<'a, Row<V>>,
}

impl<'a, V> Rows<'a, V> {
    fn descend(&mut self, node: &'a Node<V>, number: u64) {
        match node {
            Node::Leaf(rows) => self.leaf = rows[find(rows, (number, &[])).unwrap_or_else(|at| at)..].iter(),
            Node::Inner(children, _) => {
                let at = child(children, (number, &[]));
                self.above.push(children[at + 1..].iter());
                self.descend(&children[at].value, number);
            }
        }
    }
}

impl<'a, V> Iterator for Rows<'a, V> {
    type Item = ((u64, &'a Bytes), &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(row) = self.leaf.next() {
                return Some(((row.number, &row.name), &row.value));
            }
            match self.above.last_mut()?.next() {
                Some(child) => self.descend(&child.value, 0),
                None => drop(self.above.pop()),
            }
        }
    }
}

/// Rows that come in order, as those of an image do, are not looked for: they make one leaf after the other.
impl<V: Clone> Extend<(u64, Bytes, V)> for Sorted<V> {
    fn extend<I: IntoIterator<Item = (u64, Bytes, V)>>(&mut self, rows: I) {
        let (mut leaf, mut others) = (Vec::<Row<V>>::with_capacity(LOADED), Vec::new());
        for (number, name, value) in rows {
            let row = Row { number, name, value };
            let last = leaf.last().map(Row::place).or_else(|| self.root.as_ref()?.last());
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
