//! Inserts rows into relations, enforcing keys and merging lattices.

use super::Program;
use crate::engine::{Facts, Row};
use anabranch_lang::ir::*;

/// The existing row that has the same key as an inserted row, but another value.
#[derive(Debug)]
pub(crate) struct Conflict(pub Row);

impl Program {
    /// Inserts a row into a relation, as `<=` does, and returns whether that changed anything. Lattice columns are
    /// merged with the row that agrees in the other columns. Otherwise a key may have only one value.
    pub fn insert(&self, facts: &mut Facts, rel: RelId, row: Row) -> Result<bool, Conflict> {
        let relation = self.protocol.relation(rel);
        let rows = facts.entry(rel).or_default();
        if rows.contains(&row) {
            return Ok(false);
        }
        if is_lattice(relation) {
            let Some(old) = rows.iter().find(|old| same_key(relation, old, &row)).cloned() else {
                return Ok(rows.insert(row));
            };
            let merged = merge(relation, &old, &row);
            if merged == old {
                return Ok(false);
            }
            rows.remove(&old);
            return Ok(rows.insert(merged));
        }
        if relation.key.is_some()
            && let Some(other) = rows.iter().find(|other| same_key(relation, other, &row))
        {
            return Err(Conflict(other.clone()));
        }
        Ok(rows.insert(row))
    }
}

/// Whether a relation has lattice columns. If so, all its non-key columns are lattice columns.
pub(crate) fn is_lattice(relation: &Relation) -> bool {
    relation.columns.iter().any(|c| c.lattice.is_some())
}

/// Whether two rows agree in what identifies a row: the key columns, all columns that do not merge, or the whole row.
pub(crate) fn same_key(relation: &Relation, a: &Row, b: &Row) -> bool {
    match relation.key {
        _ if is_lattice(relation) => {
            (0..a.len()).all(|i| relation.columns[i].lattice.is_some() || a[i] == b[i])
        }
        Some(key) => a[..key] == b[..key],
        None => a == b,
    }
}

fn merge(relation: &Relation, a: &Row, b: &Row) -> Row {
    let columns = relation.columns.iter().zip(a.iter().zip(b));
    columns
        .map(|(column, (a, b))| match column.lattice {
            Some(Lattice::Max) => a.max(b).clone(),
            Some(Lattice::Min) => a.min(b).clone(),
            None => a.clone(),
        })
        .collect()
}
