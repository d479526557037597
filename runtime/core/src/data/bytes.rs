//! `Bytes`: an immutable byte string that stores short strings inline.
//!
//! Protocols move many small keys and values, and a fact's columns are copied several times as it is decoded, joined,
//! stored and sent. On the heap, each value costs two allocations (the bytes, and a reference count at the first clone)
//! and atomic increments. Inline, a clone copies 32 bytes. Longer strings use the `bytes` crate, whose clones share
//! memory.

use crate::wire::{last_word, put_varint};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;

/// An immutable byte string. Up to 23 bytes are stored inline; clones of longer strings share memory.
pub struct Bytes(Repr);

enum Repr {
    Short(Short),
    Long(::bytes::Bytes),
}

/// Three words, with the length in the last byte. It is written in whole words, because a CPU stalls when it loads a
/// word that it has just stored in smaller pieces.
#[derive(Clone, Copy)]
#[repr(align(8))]
struct Short([u8; Bytes::IN_PLACE + 1]);

impl Short {
    /// Words that compare like the strings: the padding is zeros, and the length comes last.
    #[inline]
    fn words(&self) -> (u64, u64, u64) {
        let word = |at: usize| u64::from_be_bytes(self.0.as_chunks::<8>().0[at]);
        (word(0), word(1), word(2))
    }
}

impl Clone for Bytes {
    #[inline(always)]
    fn clone(&self) -> Bytes {
        Bytes(match &self.0 {
            Repr::Short(short) => Repr::Short(*short),
            Repr::Long(bytes) => Repr::Long(bytes.clone()),
        })
    }
}

impl Bytes {
    /// The maximum length of an inline string.
    pub const IN_PLACE: usize = 23;

    /// The empty string.
    #[inline]
    pub const fn new() -> Bytes {
        Bytes(Repr::Short(Short([0; Bytes::IN_PLACE + 1])))
    }

    /// Wraps a static slice without copying it.
    pub const fn from_static(bytes: &'static [u8]) -> Bytes {
        Bytes(Repr::Long(::bytes::Bytes::from_static(bytes)))
    }

    /// A copy of `bytes`.
    #[inline]
    pub fn copy_from_slice(bytes: &[u8]) -> Bytes {
        match Bytes::short(bytes) {
            Some(short) => short,
            None => Bytes(Repr::Long(::bytes::Bytes::copy_from_slice(bytes))),
        }
    }

    /// The first `n` of `bytes`, for `n` up to `IN_PLACE`. Uses masks instead of branches, because lengths are hard to
    /// predict.
    #[inline(always)]
    pub(crate) fn beginning_of(bytes: &[u8; Bytes::IN_PLACE + 1], n: usize) -> Bytes {
        const MASKS: [[u64; 3]; 24] = {
            let (mut masks, mut n) = ([[0; 3]; 24], 1);
            while n < masks.len() {
                masks[n] = masks[n - 1];
                masks[n][(n - 1) / 8] |= 0xff << (8 * ((n - 1) % 8));
                n += 1;
            }
            masks
        };
        let word = |at: usize| u64::from_le_bytes(bytes.as_chunks::<8>().0[at]) & MASKS[n][at];
        Bytes::of_words([word(0), word(1), word(2)], n)
    }

    /// An inline string of `n` bytes. The rest of the words must be zero.
    #[inline]
    fn of_words([a, b, c]: [u64; 3], n: usize) -> Bytes {
        let words = [a.to_le_bytes(), b.to_le_bytes(), (c | (n as u64) << 56).to_le_bytes()];
        Bytes(Repr::Short(Short(words.as_flattened().try_into().expect("three words"))))
    }

    /// Converts `part`, a subslice of this string, to `Bytes`. A long part shares memory. Panics if `part` is not
    /// within this string.
    #[inline]
    pub fn slice_ref(&self, part: &[u8]) -> Bytes {
        match (Bytes::short(part), &self.0) {
            (Some(short), _) => short,
            (None, Repr::Long(whole)) => Bytes(Repr::Long(whole.slice_ref(part))),
            (None, Repr::Short(..)) => panic!("a part is not longer than the whole"),
        }
    }

    /// The whole inline buffer, if the string is inline: the bytes, zero padding, and the length. It is faster to hash
    /// than the slice.
    #[inline]
    pub fn in_place(&self) -> Option<&[u8; Bytes::IN_PLACE + 1]> {
        if let Repr::Short(Short(place)) = &self.0 { Some(place) } else { None }
    }

    /// Appends the string to a buffer.
    #[inline(always)]
    pub(crate) fn append_to(&self, out: &mut Vec<u8>) {
        match &self.0 {
            // A copy of constant length needs no call to `memcpy`.
            Repr::Short(Short(place)) => {
                let end = out.len() + usize::from(place[Bytes::IN_PLACE]);
                out.extend_from_slice(place);
                out.truncate(end);
            }
            Repr::Long(bytes) => out.extend_from_slice(bytes),
        }
    }

    /// Appends the length and the string to a buffer.
    #[inline(always)]
    pub(crate) fn append_with_length(&self, out: &mut Vec<u8>) {
        #[inline(never)]
        fn long(bytes: &[u8], out: &mut Vec<u8>) {
            put_varint(bytes.len() as u64, out);
            out.extend_from_slice(bytes);
        }
        match &self.0 {
            Repr::Short(Short(place)) => {
                out.push(place[Bytes::IN_PLACE] << 1);
                self.append_to(out);
            }
            Repr::Long(bytes) => long(bytes, out),
        }
    }

    /// Whether both point to the same memory. This shortcut matters: rows are compared on every overwrite, and a column
    /// may hold a gigabyte.
    #[inline]
    fn shares(&self, other: &Bytes) -> bool {
        matches!((&self.0, &other.0), (Repr::Long(a), Repr::Long(b)) if std::ptr::eq::<[u8]>(&**a, &**b))
    }

    #[inline(always)]
    pub(crate) fn short(bytes: &[u8]) -> Option<Bytes> {
        if bytes.len() > Bytes::IN_PLACE {
            return None;
        }
        let (word, last) = (|word: &[u8; 8]| u64::from_le_bytes(*word), last_word(bytes));
        let words = match bytes.as_chunks::<8>().0 {
            [] => [last, 0, 0],
            [a] => [word(a), last, 0],
            [a, b, ..] => [word(a), word(b), last],
        };
        Some(Bytes::of_words(words, bytes.len()))
    }

    #[inline]
    fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Repr::Short(Short(place)) => &place[..usize::from(place[Bytes::IN_PLACE])],
            Repr::Long(bytes) => bytes,
        }
    }
}

impl Default for Bytes {
    fn default() -> Bytes {
        Bytes::new()
    }
}

impl Deref for Bytes {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}
impl AsRef<[u8]> for Bytes {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}
impl Borrow<[u8]> for Bytes {
    #[inline]
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl PartialEq for Bytes {
    #[inline]
    fn eq(&self, other: &Bytes) -> bool {
        match (&self.0, &other.0) {
            (Repr::Short(a), Repr::Short(b)) => a.0 == b.0,
            _ => self.shares(other) || **self == **other,
        }
    }
}
impl Eq for Bytes {}
impl PartialOrd for Bytes {
    #[inline]
    fn partial_cmp(&self, other: &Bytes) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Bytes {
    #[inline]
    fn cmp(&self, other: &Bytes) -> Ordering {
        match (&self.0, &other.0) {
            (Repr::Short(a), Repr::Short(b)) => a.words().cmp(&b.words()),
            _ if self.shares(other) => Ordering::Equal,
            _ => (**self).cmp(&**other),
        }
    }
}
impl Hash for Bytes {
    // Must equal the slice's hash, as `Borrow` requires.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl PartialEq<[u8]> for Bytes {
    fn eq(&self, other: &[u8]) -> bool {
        **self == *other
    }
}
impl PartialEq<&[u8]> for Bytes {
    fn eq(&self, other: &&[u8]) -> bool {
        **self == **other
    }
}
impl<const N: usize> PartialEq<[u8; N]> for Bytes {
    fn eq(&self, other: &[u8; N]) -> bool {
        **self == *other
    }
}
impl<const N: usize> PartialEq<&[u8; N]> for Bytes {
    fn eq(&self, other: &&[u8; N]) -> bool {
        **self == **other
    }
}

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("b\"")?;
        for byte in self.iter() {
            match byte {
                0 => f.write_str("\\0")?,
                _ => write!(f, "{}", byte.escape_ascii())?,
            }
        }
        f.write_str("\"")
    }
}

impl From<::bytes::Bytes> for Bytes {
    fn from(bytes: ::bytes::Bytes) -> Bytes {
        Bytes::short(&bytes).unwrap_or(Bytes(Repr::Long(bytes)))
    }
}
impl From<Bytes> for ::bytes::Bytes {
    fn from(bytes: Bytes) -> ::bytes::Bytes {
        match bytes.0 {
            Repr::Long(bytes) => bytes,
            Repr::Short(_) => ::bytes::Bytes::copy_from_slice(&bytes),
        }
    }
}
impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Bytes {
        Bytes::short(&bytes).unwrap_or_else(|| Bytes(Repr::Long(bytes.into())))
    }
}
impl From<String> for Bytes {
    fn from(text: String) -> Bytes {
        text.into_bytes().into()
    }
}
impl From<&'static [u8]> for Bytes {
    fn from(bytes: &'static [u8]) -> Bytes {
        Bytes::from_static(bytes)
    }
}
impl From<&'static str> for Bytes {
    fn from(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }
}
impl FromIterator<u8> for Bytes {
    fn from_iter<I: IntoIterator<Item = u8>>(bytes: I) -> Bytes {
        bytes.into_iter().collect::<Vec<u8>>().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashMap;

    #[test]
    fn inline_storage_does_not_increase_the_size() {
        assert_eq!(size_of::<Bytes>(), size_of::<::bytes::Bytes>());
    }

    #[test]
    fn equal_bytes_are_equal_wherever_they_are_kept() {
        let text = b"what is long enough to be kept elsewhere";
        for len in 0..text.len() {
            let part = &text[..len];
            let whole = Bytes::copy_from_slice(text);
            let all = [
                Bytes::copy_from_slice(part),
                Bytes::from_static(part),
                part.to_vec().into(),
                whole.slice_ref(&whole[..len]),
                crate::wire::Reader::new(text).take_bytes(len).unwrap(),
                crate::wire::Reader::new(part).take_bytes(len).unwrap(),
            ];
            let found: HashMap<Bytes, ()> = HashMap::from([(all[0].clone(), ())]);
            for bytes in &all {
                assert_eq!(*bytes, part);
                assert_eq!(*bytes, all[0]);
                assert_eq!(bytes.cmp(&all[1]), Ordering::Equal);
                assert!(found.contains_key(bytes) && found.contains_key(&bytes[..]));
                assert_eq!(::bytes::Bytes::from(bytes.clone()), part);
            }
        }
        assert!(Bytes::from("ab") < Bytes::from("b"));
    }

    #[test]
    fn the_order_is_that_of_slices() {
        let ends = [&[][..], &[0], &[0, 0], &[1], &[0, 255], &[255]];
        let all: Vec<Vec<u8>> = (0..26).flat_map(|n| ends.map(|end| [&vec![1; n], end].concat())).collect();
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let (x, y) = (Bytes::copy_from_slice(a), Bytes::copy_from_slice(b));
            assert_eq!((x.cmp(&y), x == y), (a.cmp(b), a == b), "{a:?} {b:?}");
        }
    }

    #[test]
    fn long_parts_share_memory() {
        let whole = Bytes::from(vec![7; 100]);
        assert_eq!(whole.slice_ref(&whole[10..60]).as_ptr(), whole[10..].as_ptr());
        assert_eq!(whole.clone().as_ptr(), whole.as_ptr());
    }
}
