//! Reads the rows of a data directory by its own catalog, without the program that wrote them.
//!
//! The files are streamed. A snapshot has each key once, so only the keys in the WAL are counted, by a hash. A row of
//! the snapshot is current if its key is not counted, and an entry of the WAL if it is the last with its key.

use super::catalog::{Catalog, Defaults, Entry, Migrations, Missed};
use super::rebuild::{certain, parts, ticks};
use super::upgrade::{ImageEntry, Loader, Piece, Upgrade, image_tags};
use super::{RebuildError, Recovered};
use crate::code::read_log;
use crate::tables::Map;
use crate::wire::{Reader, WireError};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;

/// The memory for counting a key, in bytes.
const COUNT_BYTES: usize = 32;
/// The number of keys that one pass may always count. Beyond it, the counts take at most a quarter of the files' size.
const FEW_KEYS: usize = if cfg!(test) { 8 } else { 1 << 20 };

/// The durable state of a node.
pub struct Contents {
    /// The schema of all rows: the newest catalog that any data was written with, after the migrations.
    pub catalog: Catalog,
    /// For each relation: whether it is a table.
    tables: Vec<bool>,
    recovered: Recovered,
    /// As in [`Recovered::catalogs`].
    upgrades: Vec<(usize, Arc<Upgrade>)>,
}

/// A stored row.
#[derive(Clone, Copy, Debug)]
pub enum Row<'a> {
    /// Its encoded columns.
    Whole(&'a [u8]),
    /// A part of a state machine's snapshot. The parts of a row are consecutive.
    Image {
        /// The first column: the slot after the snapshot.
        next: u64,
        /// The length of the whole snapshot.
        length: u64,
        /// The offset of `bytes` in it.
        at: u64,
        /// The part.
        bytes: &'a [u8],
    },
}

/// An error of the files, or of their visitor.
enum Stop<E> {
    Unreadable(WireError),
    Visitor(E),
}

impl<E> From<WireError> for Stop<E> {
    fn from(error: WireError) -> Stop<E> {
        Stop::Unreadable(error)
    }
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
        let renamed = |written: &[u8]| {
            let mut catalog = Catalog::decode(written)?;
            migrations.rename(&mut catalog);
            Ok::<_, WireError>(catalog)
        };
        let (used, mut upgrades) = (self.used_catalogs(), Vec::new());
        let catalog = match used.last().copied().or(self.catalogs.last()) {
            Some((_, newest)) => migrations.without_dropped(renamed(newest)?),
            None => Catalog::default(),
        };
        for (from, written) in used {
            let written = renamed(written)?;
            let translation =
                (written != catalog).then(|| catalog.upgrade_from(&written, migrations, defaults));
            upgrades.push((*from, Arc::new(Upgrade::with(written, translation.transpose()?))));
        }
        let tables = catalog.relations().iter().map(|it| it.key > 0 || is_table(&it.name)).collect();
        Ok(Contents::new(catalog, tables, self, upgrades))
    }
}

impl Contents {
    pub(super) fn new(
        catalog: Catalog,
        tables: Vec<bool>,
        recovered: Recovered,
        upgrades: Vec<(usize, Arc<Upgrade>)>,
    ) -> Contents {
        Contents { catalog, tables, recovered, upgrades }
    }

    /// Visits each row, with the index of its relation in [`Catalog::relation_names`]. The rows of state machines and
    /// durable events come in the order of the WAL. Fails if rows would be dropped without a `drop` statement.
    pub fn for_each<E: From<RebuildError>>(
        &self,
        mut visit: impl FnMut(usize, Row<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self.scan(&mut |relation, row| visit(relation, row).map_err(Stop::Visitor)) {
            Ok(missed) => Ok(missed.check()?),
            Err(Stop::Unreadable(error)) => Err(RebuildError::from(error).into()),
            Err(Stop::Visitor(error)) => Err(error),
        }
    }

    fn scan<E: From<WireError>>(
        &self,
        visit: &mut dyn FnMut(usize, Row<'_>) -> Result<(), E>,
    ) -> Result<Missed, E> {
        let (snapshot, secret) = (self.recovered.snapshot.clone().unwrap_or_default(), RandomState::new());
        let most = FEW_KEYS.max((snapshot.length() + self.recovered.wal_bytes() as usize) / 4 / COUNT_BYTES);
        // Two keys have the same 96 bits with a probability of 10⁻¹³, among a hundred million.
        let hash = |entry: &Entry<'_>| {
            let mut hasher = secret.build_hasher();
            hasher.write_usize(entry.relation);
            hasher.write(entry.key);
            let first = hasher.finish();
            hasher.write_u8(0);
            (first as u32, (first >> 32) as u32, hasher.finish() as u32)
        };
        let (images, mut pass, mut passes) = (image_tags(&self.catalog), 0, 1);
        loop {
            let (mut counts, mut total) = (Map::<(u32, u32, u32), u32>::default(), 0);
            let key = |entry: &Entry<'_>| Some(hash(entry)).filter(|key| key.0 as usize % passes == pass);
            self.each_tick(&mut Missed::default(), &mut |changes| {
                self.each_entry(changes, |entry| {
                    if self.tables[entry.relation] {
                        total += 1;
                        if let Some(key) = key(&entry).filter(|_| passes > 1 || counts.len() <= most) {
                            *counts.get_or_insert_with(key, || 0) += 1;
                        }
                    }
                    Ok::<(), WireError>(())
                })
            })?;
            if passes == 1 && counts.len() > most {
                passes = usize::div_ceil(total, most);
                continue;
            }

            let mut visit_piece = |piece: Piece<'_>, is_in_wal: bool| match piece {
                Piece::Image(..) if pass > 0 => Ok(()),
                Piece::Image(ImageEntry { tag, next, length, at }, bytes) => {
                    let relation = self.catalog.entry(tag, 0, &mut Reader::new(&[]))?.relation;
                    visit(relation, Row::Image { next, length, at, bytes })
                }
                Piece::Entries(entries) => self.each_entry(entries, |entry| {
                    let is_current = match self.tables[entry.relation].then(|| key(&entry)) {
                        None => pass == 0,
                        Some(None) => false,
                        Some(Some(key)) => match counts.get_mut(&key) {
                            Some(left) if is_in_wal => std::mem::replace(left, left.saturating_sub(1)) == 1,
                            count => count.is_none(),
                        },
                    };
                    let Some(row) = entry.row.filter(|_| is_current) else { return Ok(()) };
                    if !images.contains(&self.catalog.relations()[entry.relation].tag) {
                        return visit(entry.relation, Row::Whole(row));
                    }
                    let mut input = Reader::new(row);
                    let (next, bytes) = (input.varint()?, input.bytes()?);
                    visit(entry.relation, Row::Image { next, length: bytes.len() as u64, at: 0, bytes })
                }),
            };
            let mut loader = Loader::new(self.upgrades.first().map(|(_, it)| it.clone()).unwrap_or_default());
            snapshot.clone().feed(|bytes| loader.split(bytes, |piece| visit_piece(piece, false)))?;
            let mut missed = loader.into_missed()?;
            self.each_tick(&mut missed, &mut |changes| visit_piece(Piece::Entries(changes), true))?;
            pass += 1;
            if pass == passes {
                return Ok(missed);
            }
        }
    }

    /// Visits the translated changes of each committed tick in the WAL.
    fn each_tick<E: From<WireError>>(
        &self,
        missed: &mut Missed,
        visit: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let (records, _) = parts(&self.recovered.records)?;
        for at in (0..certain(&records)).filter(|at| !records[*at].rolled_back) {
            let upgrade = self.upgrades.iter().rfind(|(from, _)| *from <= at);
            for changes in ticks(&self.recovered.body(at)?)? {
                visit(&upgrade.map_or(Ok(changes.into()), |(_, it)| it.translate(changes, true, missed))?)?;
            }
        }
        Ok(())
    }

    fn each_entry<E: From<WireError>>(
        &self,
        entries: &[u8],
        mut visit: impl FnMut(Entry<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut input = Reader::new(entries);
        while !input.is_empty() {
            let (tag, operation) = read_log(&mut input)?;
            visit(self.catalog.entry(tag, operation, &mut input)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::code::{DELETE, PUT, log};
    use crate::data::Data;
    use crate::wal::push_tick;
    use anabranch_test_support::Rng;
    use std::collections::BTreeMap;

    #[test]
    fn current_rows_come_once_and_images_in_order_wherever_pieces_end() {
        // Without roles: the table `t(k: u64 => v: String)` with tag 1, and `m.load(n: u64, b: Bytes)` with tag 2.
        let catalog =
            b"\0\x04\x02t\x02\x02\x04\x02k\x02\0\x40\x02v\x04\x0cm.load\x04\0\x04\x02n\x02\0\x40\x02b\x05";
        let images = [vec![], vec![7; 500], vec![8; 30]];
        let load = |image: usize, out: &mut Vec<u8>| {
            log(out, 2, PUT);
            (image as u64, crate::data::Bytes::from(images[image].clone())).encode(out);
        };
        for (keys, piece) in [(5, 1), (5, 1000), (200, 7), (200, 64)] {
            let (mut rng, mut snapshot, mut records) = (Rng(keys), Vec::new(), Vec::new());
            let mut rows =
                BTreeMap::from_iter((0..keys / 2).map(|key| (key, "first".repeat(key as usize % 9))));
            load(0, &mut snapshot);
            for (key, value) in &rows {
                log(&mut snapshot, 1, PUT);
                (*key, value.clone()).encode(&mut snapshot);
            }
            load(1, &mut snapshot);
            for tick in 0..300 {
                let (key, mut changes, mut record) = (rng.below(keys), Vec::new(), Vec::new());
                if rows.remove(&key).is_some() {
                    log(&mut changes, 1, DELETE);
                    key.encode(&mut changes);
                }
                if rng.below(3) > 0 {
                    log(&mut changes, 1, PUT);
                    (key, rows.entry(key).or_insert(tick.to_string()).clone()).encode(&mut changes);
                }
                if tick == 100 {
                    load(2, &mut changes);
                }
                push_tick(&mut record, &mut changes);
                records.push((tick, record));
            }
            let (segments, cut, ends) = Default::default();
            let (snapshot, catalogs) =
                (Some(snapshot.chunks(piece).map(<[u8]>::to_vec).collect()), vec![(0, catalog.to_vec())]);
            let recovered = Recovered {
                incarnation: 1,
                replaced: false,
                snapshot,
                records,
                segments,
                catalogs,
                tick: 0,
                cut,
                ends,
            };

            let (mut found, mut loaded) = (BTreeMap::new(), Vec::new());
            let contents = recovered.contents(&Migrations::default(), &|_| false, &|_, _, _| None).unwrap();
            let visited = contents.for_each(|_, row| {
                match row {
                    Row::Whole(row) => {
                        let (key, value) = <(u64, String)>::decode(&mut Reader::new(row))?;
                        assert_eq!(found.insert(key, value), None);
                    }
                    Row::Image { next, at, bytes, .. } => {
                        loaded.extend((at == 0).then(Vec::new));
                        loaded[next as usize].extend_from_slice(bytes);
                    }
                }
                Ok::<(), RebuildError>(())
            });
            assert_eq!((visited, found, &loaded[..]), (Ok(()), rows, &images[..]));
        }
    }
}
