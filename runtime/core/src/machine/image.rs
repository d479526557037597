//! A state machine's snapshot as a column value, whose bytes are produced lazily.

use super::Pieces;
use crate::data::{Bytes, Data, Schema, StableHasher};
use crate::value::Value;
use crate::wire::{Reader, WireError};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex};

/// The value of `kv.image`: a lazy snapshot with the same bytes as `kv.saved`, meant to be read sequentially. Sending
/// or logging it materializes all of it.
#[derive(Clone)]
pub struct Image {
    length: usize,
    cursor: Arc<Mutex<dyn Read>>,
}

trait Read: Send {
    fn read(&mut self, at: usize, length: usize) -> Vec<u8>;
}

struct Cursor<P> {
    all: P,
    /// The chunk that was read last. `begin` is its offset, and `rest` yields the later chunks.
    piece: Bytes,
    begin: usize,
    rest: P,
}

impl<P: Pieces> Cursor<P> {
    fn new(all: P) -> Cursor<P> {
        Cursor { rest: all.clone(), all, piece: Bytes::new(), begin: 0 }
    }
}

impl<P: Pieces> Read for Cursor<P> {
    fn read(&mut self, at: usize, length: usize) -> Vec<u8> {
        if at < self.begin {
            *self = Cursor::new(self.all.clone());
        }
        let mut out = Vec::with_capacity(length);
        while out.len() < length {
            match self.piece.get(at + out.len() - self.begin..) {
                Some(some @ [_, ..]) => out.extend_from_slice(&some[..some.len().min(length - out.len())]),
                _ => {
                    self.begin += self.piece.len();
                    self.piece = self.rest.next().expect("a machine's pieces have the length that it says");
                }
            }
        }
        out
    }
}

impl Image {
    /// Wraps the result of [`Machine::pieces`](super::Machine::pieces).
    pub fn new((length, pieces): (usize, impl Pieces)) -> Image {
        Image { length, cursor: Arc::new(Mutex::new(Cursor::new(pieces))) }
    }
    /// The length in bytes.
    pub fn len(&self) -> usize {
        self.length
    }
    /// Whether the snapshot is empty.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }
    /// Reads at most `most` bytes from the offset `at`. Seeking backwards restarts from the beginning.
    pub fn read(&self, at: u64, most: u64) -> Bytes {
        let at = at.min(self.length as u64);
        let length = most.min(self.length as u64 - at);
        self.cursor.lock().expect("a panic ends the node").read(at as usize, length as usize).into()
    }
    fn whole(&self) -> Bytes {
        self.read(0, u64::MAX)
    }
}

impl From<Bytes> for Image {
    fn from(bytes: Bytes) -> Image {
        Image::new((bytes.len(), std::iter::once(bytes)))
    }
}

// Tables compare and hash their rows at every change, so avoid reading the bytes where possible.
impl Ord for Image {
    fn cmp(&self, other: &Image) -> Ordering {
        if Arc::ptr_eq(&self.cursor, &other.cursor) {
            return Ordering::Equal;
        }
        let places = (0..self.length.max(other.length) as u64).step_by(super::PIECE);
        let read = |image: &Image, at| image.read(at, super::PIECE as u64);
        places.clone().map(|at| read(self, at)).cmp(places.map(|at| read(other, at)))
    }
}
impl PartialOrd for Image {
    fn partial_cmp(&self, other: &Image) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl PartialEq for Image {
    fn eq(&self, other: &Image) -> bool {
        self.length == other.length && self.cmp(other).is_eq()
    }
}
impl Eq for Image {}
impl Hash for Image {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.length.hash(state);
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an image of {} bytes", self.length)
    }
}

impl Data for Image {
    fn encode(&self, out: &mut Vec<u8>) {
        self.whole().encode(out);
    }
    fn decode(input: &mut Reader<'_>) -> Result<Image, WireError> {
        Bytes::decode(input).map(Image::from)
    }
    fn schema() -> Schema {
        Schema::Bytes
    }
    fn to_value(&self) -> Value {
        Value::Bytes(self.whole())
    }
    fn from_value(value: &Value) -> Option<Image> {
        Bytes::from_value(value).map(Image::from)
    }
    fn stable_hash(&self, hasher: &mut StableHasher) {
        self.whole().stable_hash(hasher);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[test]
    fn reads_in_any_order_return_the_right_bytes() {
        let image = Image::new((7, ["ab", "", "c", "defg"].map(Bytes::from).into_iter()));
        for (at, most) in (0..200).map(|n| (n * 4 % 9, n % 10)) {
            let expected = &b"abcdefg"[at.min(7)..(at + most).min(7)];
            assert_eq!(image.read(at as u64, most as u64), expected);
        }
        for other in ["", "abc", "abcdefg", "abcdefgh", "b"] {
            assert_eq!(image.cmp(&Bytes::from(other).into()), "abcdefg".cmp(other));
        }
    }

    #[test]
    fn pieces_are_made_once_and_only_when_they_are_read() {
        static MADE: AtomicUsize = AtomicUsize::new(0);
        let piece = |_| Bytes::from(vec![MADE.fetch_add(1, Relaxed) as u8; 10]);
        let image = Image::new((100, (0..10).map(piece)));
        for at in (0..35).step_by(7) {
            assert!(image == image.clone());
            image.read(at, 7);
        }
        assert_eq!(MADE.load(Relaxed), 4);
    }
}
