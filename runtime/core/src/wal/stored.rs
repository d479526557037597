//! A snapshot read from disk. Its chunks are freed as a node loads them, so the state is not in memory twice.

use crate::code::read_log;
use crate::data::Bytes;
use crate::node::Node;
use crate::wire::{Reader, WireError};
use std::collections::VecDeque;

/// A queue of non-empty byte chunks, consumed from the front.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotChunks(pub(super) VecDeque<Bytes>);

impl FromIterator<Vec<u8>> for SnapshotChunks {
    fn from_iter<I: IntoIterator<Item = Vec<u8>>>(pieces: I) -> SnapshotChunks {
        SnapshotChunks(pieces.into_iter().filter(|piece| !piece.is_empty()).map(Bytes::from).collect())
    }
}

impl From<Vec<u8>> for SnapshotChunks {
    fn from(whole: Vec<u8>) -> SnapshotChunks {
        SnapshotChunks::from_iter([whole])
    }
}

impl SnapshotChunks {
    /// The total length in bytes.
    pub fn length(&self) -> usize {
        self.0.iter().map(|piece| piece.len()).sum()
    }

    /// Concatenates the chunks.
    pub fn whole(self) -> Vec<u8> {
        let mut whole = Vec::with_capacity(self.length());
        self.0.into_iter().for_each(|piece| whole.extend_from_slice(&piece));
        whole
    }

    /// Takes the first `n` bytes, or all if there are fewer.
    pub(super) fn take(&mut self, n: usize) -> Vec<u8> {
        let mut taken = Vec::new();
        while let Some(piece) = self.piece(n - taken.len()) {
            taken.extend_from_slice(&piece);
        }
        taken
    }

    /// Takes the first chunk, or its first `most` bytes.
    fn piece(&mut self, most: usize) -> Option<Bytes> {
        let first = self.0.front_mut().filter(|_| most > 0)?;
        if first.len() <= most {
            return self.0.pop_front();
        }
        let (head, tail) = (first.slice_ref(&first[..most]), first.slice_ref(&first[most..]));
        *first = tail;
        Some(head)
    }

    /// Replays the snapshot into `node`, whose `replay` must leave the reader at the start of an entry that it cannot
    /// decode. Entries with a tag in `images` are state machine snapshots, and go to [`Node::load_part`].
    pub fn replay(mut self, node: &mut dyn Node, images: &[u64]) -> Result<(), WireError> {
        while let Some(piece) = self.0.pop_front() {
            let mut input = Reader::new(&piece);
            let Err(error) = node.replay(&mut input) else {
                assert!(input.is_empty(), "a node reads all that it replays");
                continue;
            };
            let Some(following) = self.0.front().map(|piece| piece.len()) else { return Err(error) };
            let entry = input.rest();
            self.0.push_front(piece.slice_ref(entry));
            if let (Ok((tag, _)), Ok(next), Ok(length)) =
                (read_log(&mut input), input.varint(), input.varint())
                && images.contains(&tag)
            {
                self.piece(entry.len() - input.rest().len());
                self.image(node, tag, next, length)?;
            } else {
                // At least double the buffer, so that a long entry is not parsed from its start many times.
                let longer = self.take(entry.len() + following.max(entry.len()));
                self.0.push_front(longer.into());
            }
        }
        Ok(())
    }

    fn image(&mut self, node: &mut dyn Node, tag: u64, next: u64, length: u64) -> Result<(), WireError> {
        let mut at = 0;
        loop {
            let bytes = self.piece((length - at) as usize).ok_or(WireError::Truncated)?;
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
