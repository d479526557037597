//! Writes to an open WAL: group commit and segment rotation.

use super::format::{self, Kind, NodeFile, segment_name};
use super::{Batch, Identity, LogError, Recovered, Snapshot};
use crate::disk::{Disk, DiskError, DiskErrorKind, replace_file};
use crate::link::points::{ALL_RECORDS, push_end};

/// Size limits of WAL segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// The size in bytes at which a new segment is started.
    pub segment_bytes: u64,
    /// The maximum number of zero bytes to preallocate ahead of the records. 0 disables preallocation.
    pub reserve_bytes: u64,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions { segment_bytes: 16 << 20, reserve_bytes: 1 << 20 }
    }
}

/// The size of a segment's first preallocation, in bytes. Later ones double the segment.
const FIRST_RESERVE: u64 = 64 << 10;
/// For longer groups, preallocation costs more than extending the file does.
const LONG_GROUP: usize = 256 << 10;
/// How many obsolete segments are kept for recycling: about as many as fill between two snapshots. Recycling halves the
/// writes, and does not wait for the file system's journal.
pub(super) const SPARES: usize = 8;
/// Longer writes, such as snapshots, are fsynced in parts of this size, because other WALs on the same disk wait for
/// all earlier writes.
pub(super) const SYNC_BYTES: usize = 8 << 20;
/// The name of a new segment until its initial contents are durable.
const NEW: &str = "segment.tmp";

/// An open WAL. Apart from snapshots, it is the only writer of its data directory.
#[derive(Debug)]
pub struct Log<D> {
    pub(super) disk: D,
    pub(super) identity: Identity,
    pub(super) options: LogOptions,
    pub(super) node_file: NodeFile,
    pub(super) nonce: u64,
    segment: String,
    first: u64,
    size: u64,
    /// The segment's file length. A write beyond it extends the file.
    reserved: u64,
    /// The earlier segments of this incarnation: the first record and the length of each.
    pub(super) previous: Vec<(u64, u64)>,
    /// The segments kept for recycling: the former first record and the length of each.
    pub(super) spares: Vec<(u64, u64)>,
    next: u64,
    since_snapshot: u64,
    /// The value of `next` when the last mark was written.
    marked: u64,
    failed: Option<DiskError>,
}

/// Replaces the `node` file.
pub(super) fn write_node_file<D: Disk>(
    disk: &mut D,
    identity: &Identity,
    node_file: &NodeFile,
) -> Result<(), DiskError> {
    replace_file(disk, "node", &format::node_file(identity, node_file))
}

impl<D: Disk> Log<D> {
    /// A WAL that has no segment yet, and whose first record will be `next`.
    pub(super) fn start(
        mut disk: D,
        identity: &Identity,
        recovered: &Recovered,
        replaced: bool,
        next: u64,
        options: LogOptions,
    ) -> Log<D> {
        Log {
            nonce: disk.nonce(),
            disk,
            identity: identity.clone(),
            options,
            node_file: NodeFile {
                incarnation: recovered.incarnation,
                segment: 0,
                replaced,
                ends: recovered.ends.clone(),
            },
            segment: String::new(),
            first: 0,
            size: 0,
            reserved: 0,
            previous: Vec::new(),
            spares: Vec::new(),
            next,
            since_snapshot: 0,
            marked: 0,
            failed: None,
        }
    }

    /// An empty batch for this log's next records.
    pub fn batch(&self) -> Batch {
        Batch::new(self.nonce, self.next)
    }
    /// The last durable record. All committed batches are durable.
    pub fn durable(&self) -> u64 {
        self.next - 1
    }
    /// Bytes of records since the last snapshot or start.
    pub fn since_snapshot(&self) -> u64 {
        self.since_snapshot
    }
    /// The first record of the newest segment.
    pub fn first(&self) -> u64 {
        self.first
    }
    /// Another handle to the data directory, for [`Snapshot::write`].
    pub fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        self.disk.beside()
    }

    /// Starts a new segment with the records in `opening`. It gets its name only once it is durable, so a named segment
    /// and all earlier ones are complete.
    pub(super) fn rotate(&mut self, mut opening: Batch) -> Result<(), DiskError> {
        let (first, next) = (opening.next() - opening.records(), opening.next());
        let durable = first - 1;
        opening.put(Kind::Catalog, 0, &self.identity.catalog, durable);
        opening.put(Kind::Mark, 0, &[], next - 1);
        let mut bytes =
            format::segment_header(&self.identity, self.nonce, self.node_file.incarnation, first).to_vec();
        bytes.extend_from_slice(opening.bytes());
        let (file, length) = match self.spares.pop() {
            Some((first, length)) => (format::spare_name(first), length),
            None => {
                self.disk.create(NEW)?;
                (NEW.to_owned(), 0)
            }
        };
        let name = segment_name(first);
        self.disk.write(&file, 0, &bytes)?;
        self.disk.sync(&file)?;
        self.disk.rename(&file, &name)?;
        self.disk.sync_dir()?;
        // From here on, recovery detects the loss of this segment.
        self.node_file.segment = first;
        write_node_file(&mut self.disk, &self.identity, &self.node_file)?;
        if self.first > 0 {
            self.previous.push((self.first, self.reserved));
        }
        (self.segment, self.first, self.next, self.marked) = (name, first, next, next);
        self.size = bytes.len() as u64;
        self.reserved = length.max(self.size);
        Ok(())
    }

    /// Removes obsolete files.
    pub(super) fn remove(&mut self, names: &[String]) -> Result<(), DiskError> {
        names.iter().try_for_each(|name| self.disk.remove(name))
    }

    /// Group commit: writes and fsyncs a batch of any number of ticks. Returns the last durable record.
    pub fn commit(&mut self, batch: &Batch) -> Result<u64, LogError> {
        self.guard(|log| log.write(batch))?;
        Ok(self.durable())
    }

    fn write(&mut self, batch: &Batch) -> Result<(), DiskError> {
        if batch.is_empty() {
            return Ok(());
        }
        assert_eq!(batch.next() - batch.records(), self.next, "batches come in order");
        if self.size >= self.options.segment_bytes && self.next > self.first {
            self.rotate(self.batch())?;
        }
        for (at, part) in batch.bytes().chunks(SYNC_BYTES).enumerate() {
            if at > 0 {
                self.disk.sync(&self.segment)?;
            }
            self.append(part)?;
        }
        if batch.bytes().len() < LONG_GROUP {
            self.reserve()?;
        }
        self.disk.sync(&self.segment)?;
        self.since_snapshot += batch.bytes().len() as u64;
        self.next = batch.next();
        Ok(())
    }

    /// Writes after the segment's last record.
    fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.disk.write(&self.segment, self.size, bytes)?;
        self.size += bytes.len() as u64;
        self.reserved = self.reserved.max(self.size);
        Ok(())
    }

    /// Preallocates space unless the segment has room for a mark. An fsync within the file's length writes only the
    /// data. One that extends the file also waits for the file system's journal, which all nodes of a machine share.
    fn reserve(&mut self) -> Result<(), DiskError> {
        if self.size + format::RECORD as u64 <= self.reserved {
            return Ok(());
        }
        let ahead = self.size.max(FIRST_RESERVE).min(self.options.reserve_bytes);
        // Write in small pieces: Linux sizes a file's page cache units by its first writes, and each later write and
        // fsync processes a whole unit.
        let zeros = vec![0; ahead.min(FIRST_RESERVE) as usize];
        let write = |at: u64| {
            self.disk.write(&self.segment, self.size + at, &zeros[..FIRST_RESERVE.min(ahead - at) as usize])
        };
        match (0..ahead.max(1)).step_by(FIRST_RESERVE as usize).try_for_each(write) {
            Ok(()) => self.reserved = self.size + ahead,
            // Leave the remaining space for records.
            Err(error) if error.kind == DiskErrorKind::Full => self.options.reserve_bytes = 0,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Writes a mark that all records so far are durable, so that damage to the last group is not mistaken for a torn
    /// tail. Call it after a commit was reported. The mark is not fsynced until the next commit. If it fails, so does
    /// that commit.
    pub fn mark(&mut self) {
        if self.marked == self.next {
            return;
        }
        let mut mark = self.batch();
        mark.put(Kind::Mark, 0, &[], self.next - 1);
        if self.guard(|log| log.append(mark.bytes())).is_ok() {
            self.marked = self.next;
        }
    }

    /// Saves `image` as the state after all records so far, and discards those records.
    pub fn snapshot(&mut self, tick: u64, image: &[u8]) -> Result<(), LogError> {
        self.snapshot_at(self.durable(), tick, image)
    }

    /// Like [`Log::snapshot`], for the state after record `last`. Later records are kept.
    pub fn snapshot_at(&mut self, last: u64, tick: u64, image: &[u8]) -> Result<(), LogError> {
        let snapshot = self.begin_snapshot(last, tick);
        self.guard(|log| snapshot.write(&mut log.disk, |put| put(image)).map(drop))?;
        self.end_snapshot(snapshot);
        Ok(())
    }

    /// Starts a snapshot of the state after the durable record `last`. [`Snapshot::write`] does the work in the
    /// background.
    pub fn begin_snapshot(&mut self, last: u64, tick: u64) -> Snapshot {
        assert!(last <= self.durable(), "an image holds what is stable");
        self.since_snapshot = 0;
        Snapshot::new(self, last, tick)
    }

    /// Completes a written snapshot, and takes over the segments that it left for recycling.
    pub fn end_snapshot(&mut self, snapshot: Snapshot) {
        self.previous.retain(|(first, _)| *first >= snapshot.first());
        self.spares.extend(snapshot.into_spares());
    }

    /// Discards all records after `last`, because the node was fenced there and the others continued without them. This
    /// incarnation must write nothing more. If this is interrupted, some of the records may remain, and the next start
    /// again finds that its ends differ from its peers'.
    pub fn end_at(&mut self, last: u64) -> Result<(), LogError> {
        self.guard(|log| {
            // Records in a snapshot cannot be discarded. A node without durable state may be told an end from another
            // data directory.
            let names = log.disk.list()?;
            let stays = names.iter().filter_map(|name| format::number(name, ".snap")).fold(last, u64::max);
            if stays < log.next - 1 {
                log.truncate(stays)?;
            }
            // Update the ends last, because ends that match the peers' mean that nothing is left to discard.
            let own = log.node_file.ends.iter_mut().filter(|(_, record)| *record != ALL_RECORDS);
            own.for_each(|(_, record)| *record = last.min(*record));
            write_node_file(&mut log.disk, &log.identity, &log.node_file)
        })
    }

    fn truncate(&mut self, last: u64) -> Result<(), DiskError> {
        let names = self.disk.list()?;
        let mut later: Vec<u64> = names.iter().filter_map(|name| format::number(name, ".log")).collect();
        let stay = later.iter().position(|&first| first > last).unwrap_or(later.len());
        self.node_file.segment = later[..stay].last().copied().unwrap_or(0);
        write_node_file(&mut self.disk, &self.identity, &self.node_file)?;
        // Remove the newest segment first, and make each removal durable, because recovery rejects a gap between
        // segments.
        for first in later.drain(stay..).rev() {
            self.disk.remove(&segment_name(first))?;
            self.disk.sync_dir()?;
        }
        // Recovery ignores the records after `last` once a new segment begins there.
        self.next = last + 1;
        self.rotate(self.batch())
    }

    /// Records that this incarnation ends at `last`, which the fencing coordinator has acknowledged, and after which no
    /// record matters. No fencing decision can then remove any of its records.
    pub fn settle(&mut self, last: u64) -> Result<(), LogError> {
        self.guard(|log| {
            push_end(&mut log.node_file.ends, log.node_file.incarnation, last);
            write_node_file(&mut log.disk, &log.identity, &log.node_file)
        })
    }

    /// Checks that the data directory still exists ([`Disk::check`]).
    pub fn check(&mut self) -> Result<(), LogError> {
        self.guard(|log| log.disk.check())
    }

    /// Closes the WAL gracefully: writes and fsyncs a mark that all its records are durable.
    pub fn close(mut self) -> Result<(), LogError> {
        self.mark();
        self.guard(|log| log.disk.sync(&log.segment))
    }

    /// Runs `act`, unless an earlier operation has failed. The first error is permanent.
    pub(super) fn guard(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<(), DiskError>,
    ) -> Result<(), LogError> {
        if let Some(error) = &self.failed {
            return Err(LogError::Disk(error.clone()));
        }
        act(self).map_err(|error| {
            self.failed = Some(error.clone());
            LogError::Disk(error)
        })
    }
}
