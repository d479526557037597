//! Type-erased access to rows, for tools and the verifier. Generated code only lists the columns; the rest is compiled
//! once.

use crate::data::Data;
use crate::value::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A column of any type.
pub trait Column {
    /// See [`Data::to_value`].
    fn erase(&self) -> Value;
}

impl<T: Data> Column for T {
    fn erase(&self) -> Value {
        self.to_value()
    }
}

/// A column of any type, for snapshots.
pub trait Encode {
    /// See [`Data::encode`].
    fn encode_to(&self, out: &mut Vec<u8>);
}

impl<T: Data> Encode for T {
    fn encode_to(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }
}

/// Appends a row of the table `tag` to a snapshot, and hands `out` to `put` once it is large enough.
pub fn save_row(tag: u64, columns: &[&dyn Encode], out: &mut Vec<u8>, put: &mut dyn FnMut(&[u8])) {
    crate::code::log(out, tag, crate::code::PUT);
    columns.iter().for_each(|column| column.encode_to(out));
    crate::code::pass_on(out, put);
}

/// A row as a tuple.
pub fn row(columns: &[&dyn Column]) -> Value {
    Value::tuple(columns.iter().map(|column| column.erase()))
}

/// The rows of a view that no rule probes. They are kept only while a node is traced.
#[derive(Clone, Default)]
pub struct Traced(BTreeSet<Value>);

impl Traced {
    /// A row appears.
    #[cold]
    pub fn insert(&mut self, columns: &[&dyn Column]) {
        self.0.insert(row(columns));
    }
    /// A row disappears.
    #[cold]
    pub fn remove(&mut self, columns: &[&dyn Column]) {
        self.0.remove(&row(columns));
    }
    /// Fills an empty page.
    pub fn fill(&self, page: &mut Page) {
        page.rows.extend(self.0.iter().skip(page.skip).take(page.most).cloned());
    }
}

/// A page of a relation's rows, being collected.
pub struct Page {
    /// The first columns of the wanted rows. The page also accepts other rows.
    pub key: Vec<Value>,
    skip: usize,
    most: usize,
    rows: Vec<Value>,
}

impl Page {
    /// Skips the next row if it comes before the page, and returns whether it did.
    pub fn skips(&mut self) -> bool {
        self.skip.checked_sub(1).map(|left| self.skip = left).is_some()
    }
    /// Skips or adds the next row; false if the page was full.
    #[inline(never)]
    pub fn offer(&mut self, columns: &[&dyn Column]) -> bool {
        self.skips() || self.add(columns)
    }
    /// Adds a row; false if the page was full.
    pub fn add(&mut self, columns: &[&dyn Column]) -> bool {
        (self.rows.len() < self.most).then(|| self.rows.push(row(columns))).is_some()
    }
}

/// Fills a page with rows of the relation at this index in a list of names. Returns false if the node does not keep
/// them.
pub type Scan<'a> = &'a dyn Fn(usize, &mut Page) -> bool;

/// See [`crate::node::Node::candidate_rows`].
pub fn candidate_rows(
    names: &[&str],
    scan: Scan<'_>,
    name: &str,
    key: &[Value],
    skip: usize,
    most: usize,
) -> Option<Vec<Value>> {
    let mut page = Page { key: key.to_vec(), skip, most, rows: Vec::new() };
    scan(names.iter().position(|known| *known == name)?, &mut page).then_some(page.rows)
}

/// See [`crate::node::Node::facts`].
pub type Facts = BTreeMap<&'static str, Vec<Value>>;

/// All rows, sorted, of the relations that have any.
pub fn facts(names: &[&'static str], scan: Scan<'_>) -> Facts {
    let mut facts = Facts::new();
    for (number, name) in names.iter().enumerate() {
        let mut page = Page { key: Vec::new(), skip: 0, most: usize::MAX, rows: Vec::new() };
        if scan(number, &mut page) && !page.rows.is_empty() {
            page.rows.sort_unstable();
            page.rows.dedup();
            facts.insert(name, page.rows);
        }
    }
    facts
}
