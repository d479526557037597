//! Converts single rows between catalogs, for tools that move rows to other nodes.

use super::{Catalog, Migrations, New, Relation, Source, Translation};
use crate::code::{PUT, log};
use crate::data::Schema;
use crate::wal::RebuildError;
use crate::wire::{Reader, WireError};

/// Given a relation, a column and its type, returns the encoded value for rows that were written without that column.
pub(crate) type Defaults<'a> = dyn Fn(&str, &str, &Schema) -> Option<Vec<u8>> + 'a;

/// Turns the stored rows of one relation into WAL entries of another catalog.
#[derive(Debug)]
pub struct RowConversion {
    columns: Vec<Schema>,
    new: New,
    is_identity: bool,
    /// The names of the columns that the other catalog lacks.
    pub dropped: Vec<String>,
}

impl RowConversion {
    /// Appends the entry that inserts `row`, and returns the offset at which its columns start.
    pub fn convert(&self, row: &[u8], out: &mut Vec<u8>) -> Result<usize, WireError> {
        log(out, self.new.tag, PUT);
        let start = out.len();
        if self.is_identity {
            out.extend_from_slice(row);
            return Ok(start);
        }
        let (mut input, mut columns) = (Reader::new(row), Vec::new());
        for schema in &self.columns {
            let before = input.rest();
            schema.skip(&mut input)?;
            columns.push(&before[..before.len() - input.rest().len()]);
        }
        for source in &self.new.columns {
            out.extend_from_slice(match source {
                Source::Kept(column) => columns[*column],
                Source::First(first) => first,
            });
        }
        Ok(start)
    }
}

#[doc(hidden)]
impl Catalog {
    /// The names of the protocol's roles. Empty if the role has no durable relations.
    pub fn role_names(&self) -> &[String] {
        &self.roles
    }

    /// The names of the durable relations, followed by those of the markers of copied views.
    pub fn relation_names(&self) -> impl Iterator<Item = &str> {
        self.relations.iter().map(|relation| &*relation.name)
    }

    /// The names of a relation's columns.
    pub(crate) fn column_names(&self, relation: &str) -> Vec<&str> {
        self.find(relation).iter().flat_map(|found| &found.columns).map(|(name, _)| &**name).collect()
    }

    /// The conversion of the relation `name` to the relation of that name in `other`, or all incompatibilities.
    pub fn conversion(
        &self,
        name: &str,
        other: &Catalog,
        defaults: &Defaults<'_>,
    ) -> Result<RowConversion, Vec<String>> {
        let (Some(old), Some(new)) = (self.find(name), other.find(name)) else {
            return Err(vec![format!("there is no durable relation `{name}`")]);
        };
        let mut problems = Vec::new();
        let firsts = |name: &str, column: usize| other.default_of(name, column, defaults);
        let plan = self.relation(old, other, new, &firsts, &mut problems);
        problems.extend(plan.narrowed.iter().map(|(.., why)| why.clone()));
        if !problems.is_empty() {
            return Err(problems);
        }
        let is_dropped = |name: &&String| new.columns.iter().all(|(other, _)| other != *name);
        Ok(RowConversion {
            is_identity: plan.columns.iter().map(Source::kept).eq((0..old.columns.len()).map(Some)),
            dropped: old.columns.iter().map(|(name, _)| name).filter(is_dropped).cloned().collect(),
            columns: old.columns.iter().map(|(_, schema)| schema.clone()).collect(),
            new: plan,
        })
    }

    /// The translation from the catalog of an earlier version to this one.
    pub(in crate::wal) fn upgrade_from(
        &self,
        earlier: &Catalog,
        migrations: &Migrations,
        defaults: &Defaults<'_>,
    ) -> Result<Translation, RebuildError> {
        let firsts = |name: &str, column: usize| self.default_of(name, column, defaults);
        let is_copy =
            |table: &str| earlier.relation_names().any(|name| name.starts_with(&format!("{table}_to_")));
        earlier.translation(self, migrations, &firsts, &|_| None, &is_copy).map_err(RebuildError::Changed)
    }

    pub(in crate::wal) fn relations(&self) -> &[Relation] {
        &self.relations
    }

    pub(super) fn find(&self, name: &str) -> Option<&Relation> {
        self.relations.iter().find(|relation| relation.name == name)
    }

    fn default_of(&self, relation: &str, column: usize, defaults: &Defaults<'_>) -> Option<Vec<u8>> {
        let (name, schema) = self.find(relation)?.columns.get(column)?;
        defaults(relation, name, schema)
    }
}
