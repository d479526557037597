//! Reads the rows of a data directory by its own catalog, without the program that wrote them.

use super::catalog::{Catalog, Defaults, Migrations, Missed};
use super::rebuild::{certain, parts};
use super::{RebuildError, Recovered};
use crate::code::{PUT, read_log};
use crate::wire::{Reader, WireError};
use std::collections::HashMap;

/// The durable state of a node.
#[derive(Debug, Default)]
pub struct Contents {
    /// The schema of all rows: the newest catalog that any data was written with, after the migrations.
    pub catalog: Catalog,
    /// The rows of each relation, in the order of [`Catalog::relation_names`].
    pub relations: Vec<Rows>,
    /// For each row of a state machine or a durable event, in WAL order: the index of its relation.
    pub order: Vec<usize>,
}

/// Encoded rows.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Rows {
    fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }

    /// The rows, each as its encoded columns.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        (0..self.ends.len()).map(|i| &self.bytes[i.checked_sub(1).map_or(0, |i| self.ends[i])..self.ends[i]])
    }
}

/// One entry of a record or snapshot.
struct Entry<'a> {
    relation: usize,
    key: &'a [u8],
    /// `None` for a deletion.
    row: Option<&'a [u8]>,
}

impl Recovered {
    /// The current rows of each table, and all logged rows of the other relations.
    ///
    /// `is_table` is asked about relations without key columns, which the catalog does not tell from events.
    /// `defaults` fills the columns that older records lack. Changes that may still be rolled back are left out.
    pub fn contents(
        self,
        migrations: &Migrations,
        is_table: &dyn Fn(&str) -> bool,
        defaults: &Defaults<'_>,
    ) -> Result<Contents, RebuildError> {
        let used = self.used_catalogs();
        let Some((_, newest)) = used.last().copied().or(self.catalogs.last()) else {
            return Ok(Contents::default());
        };
        let renamed = |written: &[u8]| {
            let mut catalog = Catalog::decode(written)?;
            migrations.rename(&mut catalog);
            Ok::<_, WireError>(catalog)
        };
        let catalog = migrations.without_dropped(renamed(newest)?);
        let (mut translations, mut missed) = (Vec::new(), Missed::default());
        for (from, written) in used {
            let written = renamed(written)?;
            let translation =
                (written != catalog).then(|| catalog.upgrade_from(&written, migrations, defaults));
            translations.push((*from, translation.transpose()?));
        }
        let mut translate = |at: Option<usize>, bytes: &[u8]| {
            let found = match at {
                Some(at) => translations.iter().rfind(|(from, _)| *from <= at),
                None => translations.first(),
            };
            let translation = found.and_then(|(_, translation)| translation.as_ref());
            translation.map(|translation| translation.entries(bytes, true, &mut missed)).transpose()
        };

        let snapshot = self.snapshot.map(|chunks| chunks.whole()).unwrap_or_default();
        let snapshot = translate(None, &snapshot)?.unwrap_or(snapshot);
        let (records, _) = parts(&self.records)?;
        let (committed, mut wal) = (certain(&records), Vec::new());
        for (at, (parts, (_, record))) in records.into_iter().zip(self.records).take(committed).enumerate() {
            for changes in parts.ticks.into_iter().map(|tick| &record[tick]) {
                wal.extend_from_slice(translate(Some(at), changes)?.as_deref().unwrap_or(changes));
            }
        }
        missed.check()?;
        Ok(compact(catalog, &snapshot, &wal, is_table)?)
    }
}

/// Applies the WAL to the snapshot. Only the WAL is indexed, since a snapshot has each key once.
fn compact(
    catalog: Catalog,
    snapshot: &[u8],
    wal: &[u8],
    is_table: &dyn Fn(&str) -> bool,
) -> Result<Contents, WireError> {
    let tables = Vec::from_iter(catalog.relations().iter().map(|r| r.key > 0 || is_table(&r.name)));
    let mut changes = Vec::new();
    entries(&catalog, wal, |entry| changes.push(entry))?;
    let mut last: Vec<HashMap<&[u8], usize>> = vec![HashMap::new(); tables.len()];
    for (at, entry) in changes.iter().enumerate().filter(|(_, entry)| tables[entry.relation]) {
        last[entry.relation].insert(entry.key, at);
    }
    let (mut relations, mut order) = (vec![Rows::default(); tables.len()], Vec::new());
    let mut keep = |entry: &Entry<'_>, at: Option<usize>| {
        let is_table = tables[entry.relation];
        if let Some(row) =
            entry.row.filter(|_| !is_table || last[entry.relation].get(entry.key).copied() == at)
        {
            relations[entry.relation].push(row);
            order.extend((!is_table).then_some(entry.relation));
        }
    };
    entries(&catalog, snapshot, |entry| keep(&entry, None))?;
    changes.iter().enumerate().for_each(|(at, entry)| keep(entry, Some(at)));
    Ok(Contents { catalog, relations, order })
}

fn entries<'a>(
    catalog: &Catalog,
    bytes: &'a [u8],
    mut visit: impl FnMut(Entry<'a>),
) -> Result<(), WireError> {
    let (mut input, relations) = (Reader::new(bytes), catalog.relations());
    while !input.is_empty() {
        let (tag, operation) = read_log(&mut input)?;
        let relation = relations.iter().position(|relation| relation.tag == tag);
        let relation = relation.ok_or(WireError::Invalid("table in a WAL record"))?;
        let (keys, values) = relations[relation].columns.split_at(relations[relation].key);
        let start = input.rest();
        keys.iter().try_for_each(|(_, schema)| schema.skip(&mut input))?;
        let key = &start[..start.len() - input.rest().len()];
        let mut row = None;
        if operation == PUT {
            values.iter().try_for_each(|(_, schema)| schema.skip(&mut input))?;
            row = Some(&start[..start.len() - input.rest().len()]);
        }
        visit(Entry { relation, key, row });
    }
    Ok(())
}
