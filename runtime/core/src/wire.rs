//! The wire format's primitives: a checked reader and variable-length integers.
//!
//! An integer takes one to nine bytes. The number of trailing one bits in the first byte gives the number of bytes that
//! follow. Unlike with continuation bits, the length is thus known after one byte, and one load reads the whole
//! integer. Each number has exactly one encoding; overlong encodings are rejected.

use crate::data::Bytes;
use std::fmt;

/// Reads encoded data; every read is checked.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// The buffer that contains `rest`, and the length above which a payload shares that buffer instead of being
    /// copied.
    shared: Option<(&'a Bytes, usize)>,
}

impl<'a> Reader<'a> {
    /// Reads from the beginning of `bytes`; payloads are copied out.
    pub fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes, shared: None }
    }
    /// Reads from the beginning of `bytes`; payloads share its memory. A retained payload keeps all of `bytes` alive,
    /// so use [`Reader::new`] to read from large buffers into long-lived state.
    pub fn shared(bytes: &'a Bytes) -> Reader<'a> {
        Reader { rest: bytes, shared: Some((bytes, 0)) }
    }
    /// Reads `bytes`, which may be a slice of `whole`. A payload that covers most of `whole` shares its memory; others
    /// are copied.
    #[inline]
    pub(crate) fn within(bytes: &'a [u8], whole: Option<&'a Bytes>) -> Reader<'a> {
        let whole = whole.filter(|whole| whole.as_ptr_range().contains(&bytes.as_ptr()));
        Reader { rest: bytes, shared: whole.map(|whole| (whole, whole.len() / 8 * 7)) }
    }
    /// The unread input.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
    /// Whether everything has been read.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
    /// Takes n bytes.
    #[inline]
    pub fn take(&mut self, n: usize) -> Result<&'a [u8], WireError> {
        let (head, rest) = self.rest.split_at_checked(n).ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }
    /// Takes n bytes as a payload.
    #[inline]
    pub fn take_bytes(&mut self, n: usize) -> Result<Bytes, WireError> {
        if n <= Bytes::IN_PLACE
            && let Some(place) = self.rest.first_chunk()
        {
            self.rest = &self.rest[n..];
            return Ok(Bytes::beginning_of(place, n));
        }
        self.take_long_or_last(n)
    }
    #[inline(never)]
    fn take_long_or_last(&mut self, n: usize) -> Result<Bytes, WireError> {
        let part = self.take(n)?;
        Ok(match self.shared {
            Some((whole, short)) if n > short => whole.slice_ref(part),
            _ => Bytes::copy_from_slice(part),
        })
    }
    /// Takes a length-prefixed byte string, without copying.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], WireError> {
        let len = self.length()?;
        self.take(len)
    }
    /// Takes the next `n` bytes as a separate reader.
    pub fn part(&mut self, n: usize) -> Result<Reader<'a>, WireError> {
        Ok(Reader { rest: self.take(n)?, shared: self.shared })
    }
    /// Takes an array.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }
    /// Takes one byte.
    #[inline]
    pub fn byte(&mut self) -> Result<u8, WireError> {
        let (&head, rest) = self.rest.split_first().ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }
    /// Takes an integer written by [`put_varint`].
    #[inline]
    pub fn varint(&mut self) -> Result<u64, WireError> {
        let first = *self.rest.first().ok_or(WireError::Truncated)?;
        if first & 1 == 0 {
            self.rest = &self.rest[1..];
            return Ok(u64::from(first >> 1));
        }
        self.long_varint(first.trailing_ones() as usize)
    }
    #[inline]
    fn long_varint(&mut self, more: usize) -> Result<u64, WireError> {
        if more == 8 {
            let bytes = self.rest.get(1..9).ok_or(WireError::Truncated)?;
            let n = u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
            self.rest = &self.rest[9..];
            return if n >> 56 == 0 { Err(WireError::Invalid("integer: too long")) } else { Ok(n) };
        }
        let word = match self.rest.first_chunk::<8>() {
            Some(chunk) => u64::from_le_bytes(*chunk),
            None if self.rest.len() > more => {
                let mut chunk = [0; 8];
                chunk[..=more].copy_from_slice(&self.rest[..=more]);
                u64::from_le_bytes(chunk)
            }
            None => return Err(WireError::Truncated),
        };
        let n = word << (56 - 8 * more) >> (57 - 7 * more);
        self.rest = &self.rest[more + 1..];
        if n >> (7 * more) == 0 { Err(WireError::Invalid("integer: too long")) } else { Ok(n) }
    }
    /// Takes a length, and checks that at least that many bytes remain.
    #[inline]
    pub fn length(&mut self) -> Result<usize, WireError> {
        let n = self.varint()?;
        if n > self.rest.len() as u64 { Err(WireError::Truncated) } else { Ok(n as usize) }
    }
}

/// Appends an integer in one to nine bytes.
#[inline]
pub fn put_varint(n: u64, out: &mut Vec<u8>) {
    if n < 1 << 7 {
        out.push((n as u8) << 1);
    } else {
        put_long(n, out);
    }
}

/// The multi-byte case of [`put_varint`].
fn put_long(n: u64, out: &mut Vec<u8>) {
    if n < 1 << 56 {
        let more = (63 - n.leading_zeros() as usize) / 7;
        let word = n << (more + 1) | ((1 << more) - 1);
        // Writing a whole word is a single store. The excess bytes are then truncated.
        let end = out.len() + more + 1;
        out.extend_from_slice(&word.to_le_bytes());
        out.truncate(end);
    } else {
        out.push(0xff);
        out.extend_from_slice(&n.to_le_bytes());
    }
}

/// Only a record that contains a snapshot, or something of similar size, exceeds this length.
const LONG: usize = 32 << 20;

/// Clears a reusable buffer. Frees it if a long record has made it large.
#[inline]
pub(crate) fn empty(buffer: &mut Vec<u8>) {
    match buffer.capacity() > LONG {
        true => *buffer = Vec::new(),
        false => buffer.clear(),
    }
}

/// Moves the bytes of `from` to the end of `to`. If `from` is long and has spare capacity for the contents of `to`, its
/// allocation is reused.
#[inline]
pub fn hand_over(from: &mut Vec<u8>, to: &mut Vec<u8>) {
    if from.len() > LONG && from.capacity() - from.len() >= to.len() {
        from.splice(..0, to.drain(..));
        std::mem::swap(from, to);
    } else {
        to.extend_from_slice(from);
    }
    empty(from);
}

/// How many bytes [`put_varint`] appends.
pub fn varint_len(n: u64) -> usize {
    if n < 1 << 56 { (63 - (n | 1).leading_zeros() as usize) / 7 + 1 } else { 9 }
}

/// Maps signed to unsigned integers so that small ones stay small.
#[inline]
pub fn zigzag(n: i64) -> u64 {
    (n << 1 ^ n >> 63) as u64
}

/// The inverse of [`zigzag`].
#[inline]
pub fn unzigzag(n: u64) -> i64 {
    (n >> 1) as i64 ^ -((n & 1) as i64)
}

/// Why bytes could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WireError {
    /// The input ends within a value.
    Truncated,
    /// The bytes are not a valid value of the named type.
    Invalid(&'static str),
    /// No message or request has this tag here.
    UnknownTag(u16),
    /// More input follows the end of the value.
    Trailing,
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WireError::Truncated => f.write_str("the input ends within a value"),
            WireError::Invalid(what) => write!(f, "invalid {what}"),
            WireError::UnknownTag(tag) => write!(f, "no message or request here has the tag {tag}"),
            WireError::Trailing => f.write_str("more input than the value takes"),
        }
    }
}
impl std::error::Error for WireError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_round_trip_at_every_width_with_any_tail() {
        for bits in 0..64 {
            for n in [(1u64 << bits) - 1, 1 << bits, (1 << bits) + 1, u64::MAX >> bits] {
                for tail in 0..10 {
                    let mut out = Vec::new();
                    put_varint(n, &mut out);
                    assert_eq!(out.len(), varint_len(n), "{n:x}");
                    out.extend(vec![0xaa; tail]);
                    let mut reader = Reader::new(&out);
                    assert_eq!(reader.varint(), Ok(n), "{n:x}");
                    assert_eq!(reader.rest().len(), tail);
                }
            }
        }
    }

    #[test]
    fn each_integer_has_one_encoding() {
        // Zero in two to nine bytes.
        for more in 1..8 {
            let mut long = vec![0; more + 1];
            long[0] = (1u16 << more) as u8 - 1;
            for tail in [0, 9] {
                long.resize(more + 1 + tail, 0);
                assert!(matches!(Reader::new(&long).varint(), Err(WireError::Invalid(_))), "{long:?}");
            }
        }
        assert!(Reader::new(&[0xff, 1, 0, 0, 0, 0, 0, 0, 0]).varint().is_err());
        for cut in 0..9 {
            assert_eq!(Reader::new(&[0xff; 9][..cut]).varint(), Err(WireError::Truncated));
        }
    }

    #[test]
    fn zigzag_round_trips() {
        for n in [0, 1, -1, 63, -64, i64::MAX, i64::MIN] {
            assert_eq!(unzigzag(zigzag(n)), n);
        }
        assert_eq!(zigzag(-1), 1);
    }

    #[test]
    fn shared_payloads_are_not_copied() {
        let frame = Bytes::from(vec![7; 100]);
        let mut reader = Reader::shared(&frame);
        reader.take(10).unwrap();
        let payload = reader.take_bytes(50).unwrap();
        assert_eq!(payload.as_ptr(), frame[10..].as_ptr());
        assert_ne!(Reader::new(&frame).take_bytes(50).unwrap().as_ptr(), frame.as_ptr());
    }
}
