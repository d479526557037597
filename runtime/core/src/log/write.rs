//! The running log: group commit, rotation.

use super::format::{self, Kind, Life, segment_name};
use super::{Batch, Identity, LogError, Recovered, Snapshot};
use crate::disk::{Disk, DiskError, DiskErrorKind};
use crate::session::points::{WHOLE, push_end};

/// Sizes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogOptions {
    /// A segment that has reached this many bytes is followed by another.
    pub segment_bytes: u64,
    /// A segment is lengthened by up to this many bytes of zeros ahead of its records; 0: never.
    pub reserve_bytes: u64,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions { segment_bytes: 16 << 20, reserve_bytes: 1 << 20 }
    }
}

/// What a segment is lengthened by at first, bytes; later by as much as it has.
const FIRST_RESERVE: u64 = 64 << 10;
/// For longer groups, writing zeros first costs more than lengthening the file does.
const LONG_GROUP: usize = 256 << 10;
/// Segments that are needed no more and are kept to be written over: about as many as come between two snapshots. Writing over them
/// takes half the writes, and does not wait for the file system's journal.
pub(super) const SPARES: usize = 8;
/// What is longer, as an image is, is synced part by part: other logs on the same disk wait for all that it was given before.
pub(super) const SYNC_BYTES: usize = 8 << 20;
/// A new segment, until it is durable with what it begins with.
const NEW: &str = "segment.tmp";

/// An open log: the only writer of its folder, but for snapshots.
#[derive(Debug)]
pub struct Log<D> {
    disk: D,
    pub(super) identity: Identity,
    pub(super) options: LogOptions,
    life: Life,
    nonce: u64,
    segment: String,
    first: u64,
    size: u64,
    /// The segment's length: beyond it a write lengthens the file.
    reserved: u64,
    /// The segments before this one in the same life: their first records and their lengths.
    pub(super) previous: Vec<(u64, u64)>,
    /// The spare segments: the first records that they had, and their lengths.
    pub(super) spares: Vec<(u64, u64)>,
    next: u64,
    since_snapshot: u64,
    /// What the last mark said: the number of the next record.
    marked: u64,
    failed: Option<DiskError>,
}

/// Replaces the `node` file.
pub(super) fn write_node_file<D: Disk>(
    disk: &mut D,
    identity: &Identity,
    life: &Life,
) -> Result<(), DiskError> {
    disk.create("node.tmp")?;
    disk.write("node.tmp", 0, &format::node_file(identity, life))?;
    disk.sync("node.tmp")?;
    disk.rename("node.tmp", "node")?;
    disk.sync_dir()
}

impl<D: Disk> Log<D> {
    /// A log that has no segment yet, and whose first record will be `next`.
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
            life: Life {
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
    /// The last record that is stable: all that were written are.
    pub fn stable(&self) -> u64 {
        self.next - 1
    }
    /// Bytes of records since the last snapshot or start.
    pub fn since_snapshot(&self) -> u64 {
        self.since_snapshot
    }
    /// The first record of the newest segment.
    pub(super) fn first(&self) -> u64 {
        self.first
    }
    /// Another handle on the folder, for [`Snapshot::write`].
    pub fn beside(&self) -> Result<Box<dyn Disk>, DiskError> {
        self.disk.beside()
    }

    /// Begins a new segment with these records in it. It gets its name once it is durable, so that one with a name is whole,
    /// and so are those before it.
    pub(super) fn rotate(&mut self, mut opening: Batch) -> Result<(), DiskError> {
        let (first, next) = (opening.next() - opening.records(), opening.next());
        let stable = first - 1;
        opening.put(Kind::Catalog, 0, &self.identity.catalog, stable);
        opening.put(Kind::Mark, 0, &[], next - 1);
        let mut bytes =
            format::segment_header(&self.identity, self.nonce, self.life.incarnation, first).to_vec();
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
        // From here on the segment is missed if it is gone.
        self.life.segment = first;
        write_node_file(&mut self.disk, &self.identity, &self.life)?;
        if self.first > 0 {
            self.previous.push((self.first, self.reserved));
        }
        (self.segment, self.first, self.next, self.marked) = (name, first, next, next);
        self.size = bytes.len() as u64;
        self.reserved = length.max(self.size);
        Ok(())
    }

    /// Removes files that are needed no more.
    pub(super) fn remove(&mut self, names: &[String]) -> Result<(), DiskError> {
        names.iter().try_for_each(|name| self.disk.remove(name))
    }

    /// Writes a batch and syncs it: one write and one sync for however many ticks. Gives the last stable
    /// record.
    pub fn commit(&mut self, batch: &Batch) -> Result<u64, LogError> {
        self.guard(|log| log.write(batch))?;
        Ok(self.stable())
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

    /// Writes behind what the segment holds.
    fn append(&mut self, bytes: &[u8]) -> Result<(), DiskError> {
        self.disk.write(&self.segment, self.size, bytes)?;
        self.size += bytes.len() as u64;
        self.reserved = self.reserved.max(self.size);
        Ok(())
    }

    /// Lengthens the segment unless it has room for a mark. A sync of bytes that lie within the file's length writes
    /// just them; one that makes the file longer also waits for the file system's journal, which all nodes of a
    /// machine share.
    fn reserve(&mut self) -> Result<(), DiskError> {
        if self.size + format::RECORD as u64 <= self.reserved {
            return Ok(());
        }
        let ahead = self.size.max(FIRST_RESERVE).min(self.options.reserve_bytes);
        // Linux caches a file in pieces as long as its first writes, and each later write and sync goes through a whole piece.
        let zeros = vec![0; ahead.min(FIRST_RESERVE) as usize];
        let write = |at: u64| {
            self.disk.write(&self.segment, self.size + at, &zeros[..FIRST_RESERVE.min(ahead - at) as usize])
        };
        match (0..ahead.max(1)).step_by(FIRST_RESERVE as usize).try_for_each(write) {
            Ok(()) => self.reserved = self.size + ahead,
            // What little room is left is for records.
            Err(error) if error.kind == DiskErrorKind::Full => self.options.reserve_bytes = 0,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Says on the disk that all records so far are stable, so that damage to the last group is not taken for a torn
    /// tail. Meant for the time after a commit was reported; not synced, since the next commit does that. If it
    /// fails, so will the next commit.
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

    /// Keeps the durable state after all records so far, and forgets the records.
    pub fn snapshot(&mut self, tick: u64, image: &[u8]) -> Result<(), LogError> {
        self.snapshot_at(self.stable(), tick, image)
    }

    /// The same for the state after an earlier record: later ones stay.
    pub fn snapshot_at(&mut self, last: u64, tick: u64, image: &[u8]) -> Result<(), LogError> {
        let snapshot = self.begin_snapshot(last, tick);
        self.guard(|log| snapshot.write(&mut log.disk, |put| put(image)).map(drop))?;
        self.end_snapshot(snapshot);
        Ok(())
    }

    /// Begins a snapshot of the state after a stable record. [`Snapshot::write`] does the work, beside the log.
    pub fn begin_snapshot(&mut self, last: u64, tick: u64) -> Snapshot {
        assert!(last <= self.stable(), "an image holds what is stable");
        self.since_snapshot = 0;
        Snapshot::new(self, last, tick)
    }

    /// Takes over what a snapshot that was written has left.
    pub fn end_snapshot(&mut self, snapshot: Snapshot) {
        self.previous.retain(|(first, _)| *first >= snapshot.first());
        self.spares.extend(snapshot.into_spares());
    }

    /// Gives up all records after this one, of which the node learns that others have gone on without them: as if they had never been
    /// written. Nothing more is written in this life. If it is interrupted, some of them may be there at the next start, whose ends then differ from the others' again.
    pub fn end_at(&mut self, last: u64) -> Result<(), LogError> {
        self.guard(|log| {
            // What a snapshot holds cannot be given up. A node with nothing to lose may be told an end that another folder had.
            let names = log.disk.list()?;
            let stays = names.iter().filter_map(|name| format::number(name, ".snap")).fold(last, u64::max);
            if stays < log.next - 1 {
                log.truncate(stays)?;
            }
            // Last, since ends that agree with the others' say that nothing is left to give up.
            let own = log.life.ends.iter_mut().filter(|(_, record)| *record != WHOLE);
            own.for_each(|(_, record)| *record = last.min(*record));
            write_node_file(&mut log.disk, &log.identity, &log.life)
        })
    }

    fn truncate(&mut self, last: u64) -> Result<(), DiskError> {
        let names = self.disk.list()?;
        let mut later: Vec<u64> = names.iter().filter_map(|name| format::number(name, ".log")).collect();
        let stay = later.iter().position(|&first| first > last).unwrap_or(later.len());
        self.life.segment = later[..stay].last().copied().unwrap_or(0);
        write_node_file(&mut self.disk, &self.identity, &self.life)?;
        // The last one first, each for certain: recovery misses one between two others.
        for first in later.drain(stay..).rev() {
            self.disk.remove(&segment_name(first))?;
            self.disk.sync_dir()?;
        }
        // What is still behind that record does not count once a segment begins there.
        self.next = last + 1;
        self.rotate(self.batch())
    }

    /// Says that this life ends at a record that the arbiter has vouched for, behind which there is nothing that counts. No decision of the
    /// arbiter's can take anything from it then.
    pub fn settle(&mut self, last: u64) -> Result<(), LogError> {
        self.guard(|log| {
            push_end(&mut log.life.ends, log.life.incarnation, last);
            write_node_file(&mut log.disk, &log.identity, &log.life)
        })
    }

    /// Whether the folder is still there ([`Disk::check`]).
    pub fn check(&mut self) -> Result<(), LogError> {
        self.guard(|log| log.disk.check())
    }

    /// Ends the log in good order: says on the disk, for certain, that all its records are stable.
    pub fn close(mut self) -> Result<(), LogError> {
        self.mark();
        self.guard(|log| log.disk.sync(&log.segment))
    }

    /// After one failure nothing more is tried.
    fn guard(&mut self, act: impl FnOnce(&mut Self) -> Result<(), DiskError>) -> Result<(), LogError> {
        if let Some(error) = &self.failed {
            return Err(LogError::Disk(error.clone()));
        }
        act(self).map_err(|error| {
            self.failed = Some(error.clone());
            LogError::Disk(error)
        })
    }
}
