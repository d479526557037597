//! A snapshot as a stream. It is read in pieces as a node loads it, so the state is not in memory twice.

use crate::code::read_log;
use crate::data::Bytes;
use crate::disk::{DiskError, Source};
use crate::machine::PIECE;
use crate::node::Node;
use crate::wire::{Reader, WireError};
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// A stream of bytes, consumed from the front. A clone shares them.
#[derive(Clone, Default)]
pub struct SnapshotChunks(VecDeque<Chunk>);

/// Never empty.
#[derive(Clone)]
enum Chunk {
    Loaded(Bytes),
    Stored(Arc<dyn Source>, Range<u64>),
}

impl FromIterator<Vec<u8>> for SnapshotChunks {
    fn from_iter<I: IntoIterator<Item = Vec<u8>>>(pieces: I) -> SnapshotChunks {
        let pieces = pieces.into_iter().filter(|piece| !piece.is_empty());
        SnapshotChunks(pieces.map(|piece| Chunk::Loaded(piece.into())).collect())
    }
}

impl From<Vec<u8>> for SnapshotChunks {
    fn from(whole: Vec<u8>) -> SnapshotChunks {
        SnapshotChunks::from_iter([whole])
    }
}

impl PartialEq for SnapshotChunks {
    fn eq(&self, other: &SnapshotChunks) -> bool {
        self.clone().take(usize::MAX) == other.clone().take(usize::MAX)
    }
}

impl Eq for SnapshotChunks {}

impl fmt::Debug for SnapshotChunks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.length())
    }
}

/// The error for a file that was valid when it was opened.
pub(super) const UNREADABLE: WireError =
    WireError::Invalid("file: it has changed since it was opened, or the disk failed to read it again");

impl SnapshotChunks {
    /// All bytes of `source`.
    pub fn of(source: Arc<dyn Source>) -> SnapshotChunks {
        let (mut chunks, length) = (SnapshotChunks::default(), source.length());
        chunks.push(source, 0..length);
        chunks
    }

    /// Appends a range of `source`.
    pub fn push(&mut self, source: Arc<dyn Source>, range: Range<u64>) {
        self.0.extend((!range.is_empty()).then_some(Chunk::Stored(source, range)));
    }

    /// Appends another stream.
    pub fn append(&mut self, other: SnapshotChunks) {
        self.0.extend(other.0);
    }

    /// The total length in bytes.
    pub fn length(&self) -> usize {
        let length = |chunk: &Chunk| match chunk {
            Chunk::Loaded(bytes) => bytes.len(),
            Chunk::Stored(_, range) => (range.end - range.start) as usize,
        };
        self.0.iter().map(length).sum()
    }

    /// Reads all bytes into memory.
    pub fn whole(mut self) -> Result<Vec<u8>, WireError> {
        self.take(usize::MAX).map_err(|_| UNREADABLE)
    }

    /// Takes the next bytes, unless there are none.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, WireError> {
        self.piece(PIECE).map_err(|_| UNREADABLE)
    }

    /// Takes the first `n` bytes, or all if there are fewer.
    pub(super) fn take(&mut self, n: usize) -> Result<Vec<u8>, DiskError> {
        let mut taken = Vec::new();
        while let Some(piece) = self.piece(n - taken.len())? {
            taken.extend_from_slice(&piece);
        }
        Ok(taken)
    }

    /// Takes at most `most` bytes of the first chunk.
    pub(super) fn piece(&mut self, most: usize) -> Result<Option<Bytes>, DiskError> {
        let (piece, is_used_up) = match self.0.front_mut().filter(|_| most > 0) {
            None => return Ok(None),
            Some(Chunk::Loaded(bytes)) => {
                let (head, tail) = bytes.split_at(most.min(bytes.len()));
                let (head, tail) = (bytes.slice_ref(head), bytes.slice_ref(tail));
                *bytes = tail;
                (head, bytes.is_empty())
            }
            Some(Chunk::Stored(source, range)) => {
                let piece =
                    source.read(range.start, most.min(PIECE).min((range.end - range.start) as usize))?;
                range.start += piece.len() as u64;
                (piece.into(), range.is_empty())
            }
        };
        self.0.pop_front_if(|_| is_used_up);
        Ok(Some(piece))
    }

    /// Returns an incomplete `entry` to the front, joined with at least as many bytes again. A long entry is thus not
    /// parsed from its start many times.
    fn lengthen(&mut self, entry: &[u8]) -> Result<(), WireError> {
        let mut longer = entry.to_vec();
        while longer.len() < 2 * entry.len()
            && let Some(piece) = self.next_piece()?
        {
            longer.extend_from_slice(&piece);
        }
        self.0.push_front(Chunk::Loaded(longer.into()));
        Ok(())
    }

    /// Passes all bytes to `consume`, which returns how many it has used. It gets the others again, with more.
    pub(super) fn feed<E: From<WireError>>(
        mut self,
        mut consume: impl FnMut(&[u8]) -> Result<usize, E>,
    ) -> Result<(), E> {
        while let Some(piece) = self.piece(usize::MAX).map_err(|_| UNREADABLE)? {
            match &piece[consume(&piece)?..] {
                [] => {}
                _ if self.0.is_empty() => return Err(WireError::Truncated.into()),
                rest => self.lengthen(rest)?,
            }
        }
        Ok(())
    }

    /// Replays the snapshot into `node`, whose `replay` must leave the reader at the start of an entry that it cannot
    /// decode. Entries with a tag in `images` are state machine snapshots, and go to [`Node::load_part`].
    pub fn replay(mut self, node: &mut dyn Node, images: &[u64]) -> Result<(), WireError> {
        while let Some(piece) = self.piece(usize::MAX).map_err(|_| UNREADABLE)? {
            let mut input = Reader::new(&piece);
            let Err(error) = node.replay(&mut input) else {
                assert!(input.is_empty(), "a node reads all that it replays");
                continue;
            };
            if self.0.is_empty() {
                return Err(error);
            }
            let entry = input.rest();
            if let (Ok((tag, _)), Ok(next), Ok(length)) =
                (read_log(&mut input), input.varint(), input.varint())
                && images.contains(&tag)
            {
                if !input.is_empty() {
                    self.0.push_front(Chunk::Loaded(piece.slice_ref(input.rest())));
                }
                self.image(node, tag, next, length)?;
            } else {
                self.lengthen(entry)?;
            }
        }
        Ok(())
    }

    fn image(&mut self, node: &mut dyn Node, tag: u64, next: u64, length: u64) -> Result<(), WireError> {
        let mut at = 0;
        loop {
            let bytes = self.piece((length - at) as usize).map_err(|_| UNREADABLE)?;
            let bytes = bytes.or((length == 0).then(Bytes::new)).ok_or(WireError::Truncated)?;
            let end = at + bytes.len() as u64;
            if !node.load_part(tag, &(next, length, at, bytes)) {
                return Err(WireError::Invalid("state machine snapshot"));
            }
            if end == length {
                return Ok(());
            }
            at = end;
        }
    }
}
