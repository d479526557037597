//! Reads records and snapshots that another version of the program may have written, in this version's encoding.

use super::catalog::{Catalog, Migrations, Missed, Translation};
use super::rebuild::{RebuildError, push_tick, ticks};
use crate::code::{PUT, items, log, read_log};
use crate::data::Bytes;
use crate::node::{Node, Protocol, Purpose};
use crate::wire::{Reader, WireError};
use std::borrow::Cow;
use std::sync::Arc;

/// Translates from one catalog to another. The default leaves records unchanged.
#[derive(Debug, Default)]
pub struct Upgrade {
    written: Catalog,
    translation: Option<Translation>,
    renames: Vec<String>,
}

impl Upgrade {
    /// From the encoded catalog `written` to that of `protocol`. `node` is a new one.
    pub fn new(
        written: &[u8],
        protocol: &dyn Protocol,
        role: u16,
        node: &dyn Node,
    ) -> Result<Upgrade, RebuildError> {
        let catalog = Catalog::of(protocol, role);
        if written == catalog.encode() {
            return Ok(Upgrade::with(catalog, None));
        }
        // A new column gets its declared default, or else the value in a new node, which is a variable's initial value.
        let firsts = |name: &str, column: usize| {
            let relation = protocol.logged.iter().find(|l| l.role == role && l.name == name)?;
            let rows = node.rows(name).unwrap_or_default();
            let row = rows.first().and_then(|row| items(row, relation.columns.len()));
            let first = relation.firsts.get(column)?.as_ref().or(row.map(|row| &row[column]))?;
            let mut out = Vec::new();
            relation.columns[column].1.encode(first, &mut out).ok()?;
            Some(out)
        };
        let migrations = Migrations::of(protocol, protocol.roles[usize::from(role)]);
        let mut written = Catalog::decode(written)?;
        let renames = migrations.rename(&mut written);
        let stranded = |table: &str| written.stranded(table, protocol, role);
        let is_elsewhere = |table: &str| written.is_elsewhere(table, protocol, role);
        let translation = written.translation(&catalog, &migrations, &firsts, &stranded, &is_elsewhere);
        Ok(Upgrade { translation: Some(translation.map_err(RebuildError::Changed)?), written, renames })
    }

    pub(super) fn with(written: Catalog, translation: Option<Translation>) -> Upgrade {
        Upgrade { written, translation, renames: Vec::new() }
    }

    pub(super) fn translates(&self) -> bool {
        self.translation.is_some()
    }

    /// A message for each relation or column that is renamed or dropped.
    pub(super) fn changes(&self) -> impl Iterator<Item = String> {
        self.renames.iter().chain(self.translation.iter().flat_map(|it| &it.dropped)).cloned()
    }

    /// See [`Translation::entries`].
    pub(super) fn translate<'a>(
        &self,
        bytes: &'a [u8],
        certain: bool,
        missed: &mut Missed,
    ) -> Result<Cow<'a, [u8]>, WireError> {
        self.translation
            .as_ref()
            .map_or(Ok(bytes.into()), |it| it.entries(bytes, certain, missed).map(Cow::Owned))
    }

    /// Translates the entries of a tick. Fails if rows would be dropped without a `drop` statement.
    pub fn entries<'a>(&self, bytes: &'a [u8]) -> Result<Cow<'a, [u8]>, RebuildError> {
        let mut missed = Missed::default();
        let entries = self.translate(bytes, true, &mut missed)?;
        missed.check().map(|()| entries)
    }

    /// Translates concatenated records without notes.
    pub fn records(&self, records: &Bytes) -> Result<Bytes, RebuildError> {
        if !self.translates() {
            return Ok(records.clone());
        }
        let mut translated = Vec::new();
        for changes in ticks(records)? {
            push_tick(&mut translated, &mut self.entries(changes)?.into_owned());
        }
        Ok(translated.into())
    }
}

/// A translated part of a snapshot.
pub(super) enum Piece<'a> {
    /// Whole entries.
    Entries(&'a [u8]),
    /// Bytes of a state machine's snapshot, which one entry holds.
    Image(ImageEntry, &'a [u8]),
}

#[derive(Clone, Copy)]
pub(super) struct ImageEntry {
    pub tag: u64,
    pub next: u64,
    pub length: u64,
    /// The offset of the bytes.
    pub at: u64,
}

/// Translates a snapshot that arrives in pieces, which may end anywhere.
pub struct Loader {
    upgrade: Arc<Upgrade>,
    /// The tags of the entries that hold state machines' snapshots.
    images: Vec<u64>,
    /// The entry of that kind that is being read.
    image: Option<ImageEntry>,
    missed: Missed,
}

/// The tags of a catalog's entries that hold state machines' snapshots.
pub(super) fn image_tags(catalog: &Catalog) -> Vec<u64> {
    let all = catalog.relations().iter();
    all.filter(|it| matches!(catalog.purpose(&it.name), Purpose::MachineSnapshots(_)))
        .map(|it| it.tag)
        .collect()
}

impl Loader {
    /// For a snapshot that `upgrade` translates.
    pub fn new(upgrade: Arc<Upgrade>) -> Loader {
        Loader { images: image_tags(&upgrade.written), upgrade, image: None, missed: Missed::default() }
    }

    /// Loads a prefix of `bytes` into `node`, and returns its length. The next call must start with the rest.
    pub fn load(&mut self, bytes: &[u8], node: &mut dyn Node) -> Result<usize, WireError> {
        node.set_restoring(true);
        self.split(bytes, |piece| match piece {
            Piece::Entries(entries) => node.replay(&mut Reader::new(entries)),
            Piece::Image(ImageEntry { tag, next, length, at }, bytes) => node
                .load_part(tag, &(next, length, at, Bytes::copy_from_slice(bytes)))
                .ok_or(WireError::Invalid("state machine snapshot")),
        })
    }

    /// Fails if the snapshot is incomplete, or if rows were dropped without a `drop` statement.
    pub fn finish(self, node: &mut dyn Node) -> Result<(), RebuildError> {
        self.into_missed()?.check()?;
        node.set_restoring(false);
        Ok(())
    }

    pub(super) fn into_missed(self) -> Result<Missed, WireError> {
        if self.image.is_some() { Err(WireError::Truncated) } else { Ok(self.missed) }
    }

    /// Visits a prefix of `bytes`, and returns its length.
    pub(super) fn split<E: From<WireError>>(
        &mut self,
        bytes: &[u8],
        mut visit: impl FnMut(Piece<'_>) -> Result<(), E>,
    ) -> Result<usize, E> {
        let mut input = Reader::new(bytes);
        loop {
            if let Some(image) = self.image.filter(|image| !input.is_empty() || image.length == 0) {
                let part = input.take(input.rest().len().min((image.length - image.at) as usize))?;
                let at = image.at + part.len() as u64;
                self.image = (at < image.length).then_some(ImageEntry { at, ..image });
                // The translation of an empty snapshot has the new tag, unless the state machine is dropped.
                let mut empty = Vec::new();
                log(&mut empty, image.tag, PUT);
                empty.extend([0, 0]);
                let empty = self.upgrade.translate(&empty, true, &mut self.missed)?;
                if let Ok((tag, _)) = read_log(&mut Reader::new(&empty)) {
                    visit(Piece::Image(ImageEntry { tag, ..image }, part))?;
                }
            }
            let (start, mut ahead) = (input.rest(), input.clone());
            let image = loop {
                let Ok((tag, operation)) = read_log(&mut ahead) else { break None };
                if self.images.contains(&tag) {
                    let (Ok(next), Ok(length)) = (ahead.varint(), ahead.varint()) else { break None };
                    break Some(ImageEntry { tag, next, length, at: 0 });
                }
                match self.upgrade.written.entry(tag, operation, &mut ahead) {
                    Ok(_) => input = ahead.clone(),
                    Err(_) => break None,
                }
            };
            let entries = &start[..start.len() - input.rest().len()];
            if !entries.is_empty() {
                visit(Piece::Entries(&self.upgrade.translate(entries, true, &mut self.missed)?))?;
            }
            if image.is_none() {
                return Ok(bytes.len() - input.rest().len());
            }
            (self.image, input) = (image, ahead);
        }
    }
}
