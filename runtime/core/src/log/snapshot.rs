//! Snapshots, written beside the log while it goes on.

use super::format::{self, Sum, number, snapshot_name, spare_name};
use super::write::{SPARES, SYNC_BYTES};
use super::{Identity, Log};
use crate::disk::{Disk, DiskError};

/// A snapshot, until it is whole and durable.
const TEMPORARY: &str = "snapshot.tmp";

/// An image of the durable state, on its way to the disk. If it does not get there nothing is lost: the records that it
/// was to replace are there.
#[derive(Debug)]
pub struct Snapshot {
    identity: Identity,
    last: u64,
    tick: u64,
    /// The newest segment that holds a later record, or will: all before it go.
    first: u64,
    /// Those of them that are kept for the log to write over, and their lengths.
    spares: Vec<(u64, u64)>,
}

impl Snapshot {
    pub(super) fn new<D: Disk>(log: &Log<D>, last: u64, tick: u64) -> Snapshot {
        let segments = log.previous.iter().map(|(first, _)| *first).chain([log.first()]);
        let first = segments.filter(|first| *first <= last + 1).max().unwrap_or(0);
        let wanted = if log.options.reserve_bytes > 0 { SPARES - log.spares.len() } else { 0 };
        let covered = log.previous.iter().filter(|(other, _)| *other < first);
        // Not one that had an image in it.
        let covered = covered
            .filter(|(_, length)| *length <= 2 * log.options.segment_bytes + log.options.reserve_bytes);
        let spares = covered.take(wanted).copied().collect();
        Snapshot { identity: log.identity.clone(), last, tick, first, spares }
    }

    /// Writes the image as its pieces are made, then removes what it replaces. Gives its length. At most one snapshot of a log may be under way.
    pub fn write<D: Disk>(
        &self,
        disk: &mut D,
        image: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> Result<u64, DiskError> {
        let written = self.write_file(disk, image);
        // What there is of it may be what fills the disk.
        let length = written.inspect_err(|_| drop(disk.remove(TEMPORARY)))?;
        disk.rename(TEMPORARY, &snapshot_name(self.last))?;
        disk.sync_dir()?;
        for other in disk.list()? {
            let segment = number(&other, ".log").filter(|first| *first < self.first);
            match segment {
                Some(first) if self.spares.iter().any(|(spare, _)| *spare == first) => {
                    disk.rename(&other, &spare_name(first))?;
                }
                None if number(&other, ".snap").is_none_or(|last| last >= self.last) => {}
                _ => disk.remove(&other)?,
            }
        }
        Ok(length)
    }

    fn write_file<D: Disk>(
        &self,
        disk: &mut D,
        image: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> Result<u64, DiskError> {
        let Snapshot { identity, last, tick, .. } = self;
        let header = |sum: &Sum| format::snapshot_header(identity, *last, *tick, &identity.catalog, sum);
        let mut sum = Sum::default();
        let room = header(&sum);
        disk.create(TEMPORARY)?;
        disk.write(TEMPORARY, 0, &room)?;
        let (mut written, mut synced) = (Ok(()), 0);
        image(&mut |piece| {
            for part in piece.chunks(SYNC_BYTES) {
                if written.is_ok() {
                    written = disk.write(TEMPORARY, room.len() as u64 + sum.length, part);
                    sum.add(part);
                }
                if written.is_ok() && sum.length - synced >= SYNC_BYTES as u64 {
                    (written, synced) = (disk.sync(TEMPORARY), sum.length);
                }
            }
        });
        written?;
        disk.write(TEMPORARY, 0, &header(&sum))?;
        disk.sync(TEMPORARY)?;
        Ok(sum.length)
    }

    pub(super) fn first(&self) -> u64 {
        self.first
    }
    pub(super) fn into_spares(self) -> Vec<(u64, u64)> {
        self.spares
    }
}
