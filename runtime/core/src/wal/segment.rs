//! A complete segment whose records stay on disk until they are needed, so that recovery holds only one at a time.

use super::format::{Kind, RECORD, SEGMENT, record};
use super::rebuild::has_only_ticks;
use super::stored::UNREADABLE;
use super::{Recovered, SnapshotChunks};
use crate::disk::Source;
use crate::wire::WireError;
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

/// Shorter segments are kept in memory.
const LONG: usize = 1 << 20;

/// Some records of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoredSegment {
    file: SnapshotChunks,
    nonce: u64,
    records: Range<u64>,
    bytes: usize,
}

fn bytes(records: &[(u64, Vec<u8>)]) -> usize {
    records.iter().map(|(_, body)| RECORD + body.len()).sum()
}

impl StoredSegment {
    /// Whether these records should stay on disk. Records with notes cannot, because rollbacks count them.
    pub(super) fn is_worthwhile(records: &[(u64, Vec<u8>)]) -> bool {
        bytes(records) >= LONG && records.iter().all(|(_, body)| has_only_ticks(body))
    }

    /// For the `records` of a file that precede the record `end`.
    pub(super) fn new(
        file: Arc<dyn Source>,
        nonce: u64,
        records: &[(u64, Vec<u8>)],
        end: u64,
    ) -> StoredSegment {
        let (bytes, records) = (bytes(records), end - records.len() as u64..end);
        StoredSegment { file: SnapshotChunks::of(file), nonce, records, bytes }
    }

    /// Reads the records again, and joins them into one.
    fn read(&self) -> Result<Vec<u8>, WireError> {
        let (mut file, mut at, mut joined, mut next) =
            (self.file.clone().whole()?, SEGMENT, 0, self.records.start);
        while next < self.records.end {
            let found = file.get(at..).and_then(|rest| record(self.nonce, rest));
            let found = found.filter(|found| found.index <= next).ok_or(UNREADABLE)?;
            let (body, is_next) = (at + RECORD..at + RECORD + found.body.len(), found.index == next);
            at = body.end;
            if is_next && found.kind == Kind::Tick {
                file.copy_within(body.clone(), joined);
                (joined, next) = (joined + body.len(), next + 1);
            }
        }
        file.truncate(joined);
        Ok(file)
    }
}

impl Recovered {
    /// The body of the record at an index of [`Recovered::records`].
    pub(super) fn body(&self, at: usize) -> Result<Cow<'_, [u8]>, WireError> {
        self.segments.get(&at).map_or(Ok(Cow::Borrowed(&self.records[at].1)), |it| it.read().map(Cow::Owned))
    }

    /// The bytes of all records after the snapshot.
    pub fn wal_bytes(&self) -> u64 {
        (bytes(&self.records) + self.segments.values().map(|segment| segment.bytes).sum::<usize>()) as u64
    }
}
