//! Detects that a table's key type has changed. Its rows would not be found, and the table would look empty.

use crate::error::KeyTypeChanged;
use crate::step::{Next, Place, Step, Text};
use anabranch::Data;
use anabranch::core::node::Node;
use anabranch::core::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{PoisonError, RwLock};

/// An encoded key begins with this many bytes that identify its type.
const MARK: usize = 4;

/// By table: the key types of the rows that this process's nodes had at their start.
#[derive(Default)]
pub(crate) struct KeyTypes(RwLock<BTreeMap<Text, BTreeSet<Vec<u8>>>>);

fn mark(place: &Place) -> &[u8] {
    place.key.get(..MARK).unwrap_or_default()
}

impl KeyTypes {
    pub fn learn(&self, node: &dyn Node) {
        const PAGE_ROWS: usize = 1 << 16;
        let mut tables = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let pages = (0..).map_while(|page| {
            node.some_rows("row", page * PAGE_ROWS, PAGE_ROWS).filter(|rows| !rows.is_empty())
        });
        for row in pages.flatten() {
            if let Value::Tuple(columns) = row
                && let Some(place) = columns.first().and_then(Place::from_value)
            {
                tables.entry(place.table.clone()).or_default().insert(mark(&place).to_vec());
            }
        }
    }

    /// Fails if the step uses a table whose rows have another key type.
    pub fn check(&self, next: Next) -> Result<Next, KeyTypeChanged> {
        let Next::Step(_, Step::Touch(place, _), _) = &next else { return Ok(next) };
        match self.0.read().unwrap_or_else(PoisonError::into_inner).get(&place.table) {
            Some(marks) if !marks.contains(mark(place)) => Err(KeyTypeChanged(place.table.clone())),
            _ => Ok(next),
        }
    }
}
