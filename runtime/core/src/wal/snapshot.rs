//! Writes snapshots in the background while the WAL continues.

use super::format::{self, Sum, number, snapshot_name, spare_name};
use super::write::{SPARES, SYNC_BYTES};
use super::{Identity, Log};
use crate::disk::{Disk, DiskError};

/// The name of a snapshot file until it is complete and durable.
const TEMPORARY: &str = "snapshot.tmp";

/// A snapshot in progress. If it fails, nothing is lost, because the records that it would replace still exist.
#[derive(Debug)]
pub struct Snapshot {
    identity: Identity,
    last: u64,
    tick: u64,
    /// The segment that holds or will hold the first record after the snapshot. All earlier segments become obsolete.
    first: u64,
    /// The obsolete segments to recycle, with their lengths.
    spares: Vec<(u64, u64)>,
}

impl Snapshot {
    pub(super) fn new<D: Disk>(log: &Log<D>, last: u64, tick: u64) -> Snapshot {
        let segments = log.previous.iter().map(|(first, _)| *first).chain([log.first()]);
        let first = segments.filter(|first| *first <= last + 1).max().unwrap_or(0);
        let missing = if log.options.reserve_bytes > 0 { SPARES - log.spares.len() } else { 0 };
        let covered = log.previous.iter().filter(|(other, _)| *other < first);
        // Do not recycle oversized segments, such as one that held a state machine snapshot.
        let covered = covered
            .filter(|(_, length)| *length <= 2 * log.options.segment_bytes + log.options.reserve_bytes);
        let spares = covered.take(missing).copied().collect();
        Snapshot { identity: log.identity.clone(), last, tick, first, spares }
    }

    /// Writes the state as `image` produces its chunks, then removes the obsolete files. Returns the state's length. A
    /// WAL may have at most one snapshot in progress.
    pub fn write<D: Disk>(
        &self,
        disk: &mut D,
        image: impl FnOnce(&mut dyn FnMut(&[u8])),
    ) -> Result<u64, DiskError> {
        self.try_write(disk, |put| {
            image(put);
            Ok(())
        })
    }

    /// Like [`Snapshot::write`], for an `image` that may fail.
    pub fn try_write<D: Disk>(
        &self,
        disk: &mut D,
        image: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<(), DiskError>,
    ) -> Result<u64, DiskError> {
        let written = self.write_file(disk, image);
        // The partial file may be what filled the disk.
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
        image: impl FnOnce(&mut dyn FnMut(&[u8])) -> Result<(), DiskError>,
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
        })?;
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
