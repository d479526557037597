//! The wire format's primitives: a checked reader and variable-length integers.
//!
//! An integer takes one to nine bytes. The number of trailing one bits in the first byte gives the number of bytes that
//! follow. Unlike with continuation bits, the length is thus known after one byte, and one load reads the whole
//! integer. Each number has exactly one encoding; overlong encodings are rejected.

use crate::data::Bytes;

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
    #[inline]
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
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
    /// Whether everything has been read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }
    /// Takes n bytes.
    #[inline(always)]
    pub fn take(&mut self, n: usize) -> Result<&'a [u8], WireError> {
        let (head, rest) = self.rest.split_at_checked(n).ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }
    /// Takes n bytes as a payload.
    #[inline(always)]
    pub(crate) fn take_bytes(&mut self, n: usize) -> Result<Bytes, WireError> {
        let padded = self.rest.first_chunk().filter(|_| n <= Bytes::IN_PLACE);
        let part = self.take(n)?;
        let short = padded.map(|place| Bytes::beginning_of(place, n)).or_else(|| Bytes::short(part));
        Ok(short.unwrap_or_else(|| long_payload(part, self.shared)))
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
    #[inline(always)]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(*head)
    }
    /// Takes one byte.
    #[inline(always)]
    pub fn byte(&mut self) -> Result<u8, WireError> {
        let (&head, rest) = self.rest.split_first().ok_or(WireError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }
    /// Takes an integer written by [`put_varint`].
    #[inline(always)]
    pub fn varint(&mut self) -> Result<u64, WireError> {
        let (&first, rest) = self.rest.split_first().ok_or(WireError::Truncated)?;
        if first & 1 == 0 {
            self.rest = rest;
            return Ok(u64::from(first >> 1));
        }
        let more = first.trailing_ones() as usize;
        let n = match self.rest.first_chunk::<8>() {
            Some(word) if more < 8 => in_word(u64::from_le_bytes(*word), more),
            _ => longest_or_last(self.rest, more),
        };
        self.rest = rest.get(more..).ok_or(WireError::Truncated)?;
        if n >> (7 * more) == 0 { Err(WireError::Invalid("integer: too long")) } else { Ok(n) }
    }
    /// Like [`Reader::varint`], but faster for an integer of one byte, and slower for others.
    #[inline(always)]
    pub fn small_varint(&mut self) -> Result<u64, WireError> {
        #[cold]
        #[inline(never)]
        fn long(bytes: &[u8]) -> Result<(u64, &[u8]), WireError> {
            let mut input = Reader::new(bytes);
            Ok((input.varint()?, input.rest))
        }
        let n;
        (n, self.rest) = match self.rest {
            [first, rest @ ..] if first & 1 == 0 => (u64::from(first >> 1), rest),
            bytes => long(bytes)?,
        };
        Ok(n)
    }
    /// Takes a length, and checks that at least that many bytes remain.
    #[inline(always)]
    pub fn length(&mut self) -> Result<usize, WireError> {
        let n = self.varint()?;
        if n > self.rest.len() as u64 { Err(WireError::Truncated) } else { Ok(n as usize) }
    }
}

// The slow paths take no reference to the reader, so that it can stay in registers.

#[inline(never)]
fn long_payload(part: &[u8], shared: Option<(&Bytes, usize)>) -> Bytes {
    match shared {
        Some((whole, short)) if part.len() > short => whole.slice_ref(part),
        _ => Bytes::copy_from_slice(part),
    }
}

/// The integer in the first `more + 1` bytes of a word.
#[inline(always)]
fn in_word(word: u64, more: usize) -> u64 {
    word << (56 - 8 * more) >> (57 - 7 * more)
}

/// An integer of nine bytes, or one near the end of the input. Missing bytes count as zeros.
#[inline(never)]
fn longest_or_last(input: &[u8], more: usize) -> u64 {
    let word = |bytes: &[u8]| match bytes.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => short_word(bytes),
    };
    if more == 8 { word(&input[1..]) } else { in_word(word(input), more) }
}

/// Fewer than eight bytes as a little-endian word, by overlapping loads.
#[inline(always)]
pub(crate) fn short_word(bytes: &[u8]) -> u64 {
    let n = bytes.len();
    let at = |at: usize| u64::from(bytes[at]) << (8 * at);
    match (bytes.first_chunk(), bytes.last_chunk()) {
        (Some(low), Some(high)) => {
            u64::from(u32::from_le_bytes(*low)) | u64::from(u32::from_le_bytes(*high)) << (8 * (n - 4))
        }
        _ if n == 0 => 0,
        _ => at(0) | at(n / 2) | at(n - 1),
    }
}

/// The bytes after the last whole word, as a little-endian word.
#[inline(always)]
pub(crate) fn last_word(bytes: &[u8]) -> u64 {
    match bytes.last_chunk() {
        Some(last) => u64::from_le_bytes(*last) >> 8 >> (56 - 8 * (bytes.len() % 8)),
        None => short_word(bytes),
    }
}

/// Appends an integer in one to nine bytes.
#[inline(always)]
pub fn put_varint(n: u64, out: &mut Vec<u8>) {
    if n < 1 << 7 {
        out.push((n as u8) << 1);
    } else {
        put_long(n, out);
    }
}

/// The multi-byte case of [`put_varint`].
fn put_long(n: u64, out: &mut Vec<u8>) {
    /// By the position of an integer's highest bit: the number of bytes after the first.
    const MORE: [u8; 64] = {
        let (mut more, mut bit) = ([0; 64], 0);
        while bit < 64 {
            (more[bit], bit) = ((bit / 7) as u8, bit + 1);
        }
        more
    };
    /// The general case is out of line, so that the usual one saves no registers.
    #[inline(never)]
    fn longest_or_full(n: u64, out: &mut Vec<u8>) {
        out.reserve(9);
        if n < 1 << 56 {
            return put_long(n, out);
        }
        out.push(0xff);
        out.extend_from_slice(&n.to_le_bytes());
    }
    if n >= 1 << 56 || out.capacity() - out.len() < 8 {
        return longest_or_full(n, out);
    }
    let more = usize::from(MORE[(n | 1).ilog2() as usize]);
    let word = ((2 * n + 1) << more) - 1;
    // Writing a whole word is a single store. The excess bytes are then truncated.
    let end = out.len() + more + 1;
    out.extend_from_slice(&word.to_le_bytes());
    out.truncate(end);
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
pub fn move_bytes(from: &mut Vec<u8>, to: &mut Vec<u8>) {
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
pub(crate) fn zigzag(n: i64) -> u64 {
    (n << 1 ^ n >> 63) as u64
}

/// The inverse of [`zigzag`].
#[inline]
pub(crate) fn unzigzag(n: u64) -> i64 {
    (n >> 1) as i64 ^ -((n & 1) as i64)
}

/// Why bytes could not be decoded.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
// With a narrower tag, each `Result` packs its value into the tag's register, and decoding is spent on shifts and masks.
#[repr(usize)]
pub enum WireError {
    /// The input ends within a value.
    #[error("the input ends within a value")]
    Truncated,
    /// The bytes are not a valid value of the named type.
    #[error("invalid {0}")]
    Invalid(&'static str),
    /// No message or request has this tag here.
    #[error("no message or request here has the tag {0}")]
    UnknownTag(u16),
    /// More input follows the end of the value.
    #[error("more input than the value takes")]
    Trailing,
}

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
                    for read in [Reader::varint, Reader::small_varint] {
                        let mut reader = Reader::new(&out);
                        assert_eq!(read(&mut reader), Ok(n), "{n:x}");
                        assert_eq!(reader.rest().len(), tail);
                    }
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
