//! The stored form of a `String`.

use super::Stored;
use crate::data::{Bytes, Data, Schema, StableHasher};
use crate::value::Value;
use crate::wire::{Reader, WireError, put_varint};
use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::num::NonZeroU64;
use std::sync::Arc;

const INLINE: usize = Bytes::IN_PLACE;
/// Set in the length byte of an inline string, so that its last word is not zero.
const MARK: u64 = 1 << 63;
/// Clear in every word of ASCII text.
const NOT_ASCII: u64 = 0x8080_8080_8080_8080;

/// Up to this length, copying a string costs less than the cache miss for a second allocation.
const MEDIUM: usize = 256;

/// An immutable string. Every string of up to 23 bytes is inline, and clones of longer ones share memory.
#[derive(Clone, PartialEq, Eq)]
pub struct Text(Repr);

#[derive(Clone, PartialEq, Eq)]
enum Repr {
    /// The bytes in little-endian words, padded with zeros. The last byte holds the length.
    Inline(u64, u64, NonZeroU64),
    Shared(Heap),
}

/// Its comparison and its clone are not inlined, so that those of a [`Text`] are small enough to be.
#[derive(Eq)]
enum Heap {
    /// Up to [`MEDIUM`] bytes, as keys have.
    Medium(Arc<str>),
    /// A `String`, so that expressions can borrow it.
    Long(Arc<String>),
}

impl Heap {
    #[inline(always)]
    fn as_str(&self) -> &str {
        match self {
            Heap::Medium(text) => text,
            Heap::Long(text) => text,
        }
    }
}

impl Clone for Heap {
    #[inline(never)]
    fn clone(&self) -> Heap {
        match self {
            Heap::Medium(text) => Heap::Medium(Arc::clone(text)),
            Heap::Long(text) => Heap::Long(Arc::clone(text)),
        }
    }
}

impl PartialEq for Heap {
    #[inline(never)]
    fn eq(&self, other: &Heap) -> bool {
        let (own, other) = (self.as_str(), other.as_str());
        std::ptr::eq(own, other) || own == other
    }
}

impl Stored for Text {
    type User = String;

    #[inline]
    fn from_user(text: String) -> Text {
        if text.len() <= MEDIUM {
            Text::of_str(&text)
        } else {
            Text(Repr::Shared(Heap::Long(Arc::new(text))))
        }
    }
    #[inline]
    fn copy_of(text: &String) -> Text {
        Text::of_str(text)
    }
    fn view(&self) -> Cow<'_, String> {
        match &self.0 {
            Repr::Shared(Heap::Long(text)) => Cow::Borrowed(text),
            Repr::Shared(Heap::Medium(text)) => Cow::Owned(String::from(&**text)),
            Repr::Inline(..) => {
                Cow::Owned(String::from_utf8(self.with_bytes(<[u8]>::to_vec)).expect("it is UTF-8"))
            }
        }
    }
}

impl Text {
    /// As [`str::starts_with`], without a conversion.
    pub fn starts_with(&self, prefix: &Text) -> bool {
        self.with_bytes(|own| prefix.with_bytes(|prefix| own.starts_with(prefix)))
    }

    fn of_str(text: &str) -> Text {
        match text.len() {
            ..=INLINE => {
                Text::inline(Bytes::copy_from_slice(text.as_bytes()).in_place().expect("it is short"))
            }
            length if length <= MEDIUM => Text(Repr::Shared(Heap::Medium(text.into()))),
            _ => Text(Repr::Shared(Heap::Long(Arc::new(text.to_owned())))),
        }
    }

    /// From the inline buffer of a [`Bytes`] that holds UTF-8.
    #[inline(always)]
    fn inline(buffer: &[u8; INLINE + 1]) -> Text {
        let word = |at: usize| u64::from_le_bytes(buffer.as_chunks::<8>().0[at]);
        Text(Repr::Inline(word(0), word(1), NonZeroU64::new(word(2) | MARK).expect("it is marked")))
    }

    #[inline(always)]
    fn with_bytes<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        match &self.0 {
            Repr::Shared(text) => read(text.as_str().as_bytes()),
            Repr::Inline(a, b, c) => {
                read(&[*a, *b, c.get()].map(u64::to_le_bytes).as_flattened()[..length(*c)])
            }
        }
    }

    #[inline(never)]
    fn cmp_bytes(&self, other: &Text) -> Ordering {
        self.with_bytes(|own| other.with_bytes(|other| own.cmp(other)))
    }

    #[inline(never)]
    fn of_bytes(bytes: &[u8]) -> Result<Text, WireError> {
        std::str::from_utf8(bytes).map(Text::of_str).map_err(|_| WireError::Invalid("String: not UTF-8"))
    }
}

#[inline(always)]
fn length(last: NonZeroU64) -> usize {
    ((last.get() & !MARK) >> 56) as usize
}

impl Default for Text {
    fn default() -> Text {
        Text::of_str("")
    }
}

impl PartialEq<String> for Text {
    fn eq(&self, other: &String) -> bool {
        self.with_bytes(|own| own == other.as_bytes())
    }
}

impl PartialOrd for Text {
    #[inline]
    fn partial_cmp(&self, other: &Text) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Text {
    #[inline]
    fn cmp(&self, other: &Text) -> Ordering {
        match (&self.0, &other.0) {
            (Repr::Inline(a, b, c), Repr::Inline(x, y, z)) => {
                let key =
                    |a: &u64, b: &u64, c: &NonZeroU64| (a.swap_bytes(), b.swap_bytes(), c.get().swap_bytes());
                key(a, b, c).cmp(&key(x, y, z))
            }
            _ => self.cmp_bytes(other),
        }
    }
}

impl Hash for Text {
    #[inline(always)]
    fn hash<H: Hasher>(&self, state: &mut H) {
        match &self.0 {
            // The length fits into the unused last byte.
            Repr::Inline(a, _, c) if length(*c) < 8 => state.write_u64(a | c.get()),
            Repr::Inline(a, b, c) => [*a, *b, c.get()].into_iter().for_each(|word| state.write_u64(word)),
            Repr::Shared(text) => state.write(text.as_str().as_bytes()),
        }
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.view().fmt(f)
    }
}

impl Data for Text {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        match &self.0 {
            Repr::Shared(text) => {
                put_varint(text.as_str().len() as u64, out);
                out.extend_from_slice(text.as_str().as_bytes());
            }
            // A copy of constant length needs no call to `memcpy`.
            Repr::Inline(a, b, c) => {
                let (length, c) = (length(*c), c.get());
                let words = [a << 8 | (length as u64) << 1, a >> 56 | b << 8, b >> 56 | c << 8];
                let end = out.len() + 1 + length;
                out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
                out.truncate(end);
            }
        }
    }
    #[inline]
    fn decode(input: &mut Reader<'_>) -> Result<Text, WireError> {
        let length = input.length()?;
        let padded = input.rest().first_chunk().filter(|_| length <= INLINE);
        let bytes = input.take(length)?;
        if let Some(padded) = padded
            && let Some(buffer) = Bytes::beginning_of(padded, length).in_place()
            && buffer.as_chunks::<8>().0.iter().all(|word| u64::from_le_bytes(*word) & NOT_ASCII == 0)
        {
            return Ok(Text::inline(buffer));
        }
        Text::of_bytes(bytes)
    }
    fn schema() -> Schema {
        Schema::Str
    }
    fn to_value(&self) -> Value {
        Value::str(&self.view())
    }
    fn from_value(value: &Value) -> Option<Text> {
        if let Value::Str(text) = value { Some(Text::of_str(text)) } else { None }
    }
    fn stable_hash(&self, hasher: &mut StableHasher) {
        self.with_bytes(|bytes| hasher.bytes(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::map::hash_of;

    fn samples() -> Vec<String> {
        let ends = ["", "\0", "\0\0", "b", "é", "\u{7f}", "\u{10ffff}"];
        (0..27).chain(MEDIUM - 3..MEDIUM + 2).flat_map(|n| ends.map(|end| "a".repeat(n) + end)).collect()
    }

    fn encoded(value: &impl Data) -> Vec<u8> {
        let mut bytes = vec![];
        value.encode(&mut bytes);
        bytes
    }

    #[test]
    fn a_text_is_as_small_as_a_string() {
        assert_eq!(size_of::<Text>(), size_of::<String>());
    }

    #[test]
    fn a_text_is_stored_and_routed_like_a_string() {
        for string in samples() {
            let text = Text::copy_of(&string);
            assert_eq!(encoded(&text), encoded(&string), "{string:?}");
            assert_eq!((text.route(), text.to_value()), (string.route(), string.to_value()));
            assert_eq!(format!("{text:?}"), format!("{string:?}"));
            assert!(text == string && *text.view() == string && text.to_user() == string);
            for rest in [0, 30] {
                let bytes = [encoded(&string), vec![0xff; rest]].concat();
                let mut input = Reader::new(&bytes);
                for other in [Text::decode(&mut input).unwrap(), Text::from_user(string.clone())] {
                    assert_eq!((&other, hash_of(&other)), (&text, hash_of(&text)));
                }
                assert_eq!(input.rest().len(), rest);
            }
        }
    }

    #[test]
    fn the_order_is_that_of_strings() {
        for (a, b) in samples().iter().flat_map(|a| samples().into_iter().map(move |b| (a, b))) {
            let (x, y) = (Text::copy_of(a), Text::copy_of(&b));
            assert_eq!((x.cmp(&y), x == y), (a.cmp(&b), *a == b), "{a:?} {b:?}");
            assert_eq!(x.starts_with(&y), a.starts_with(&b), "{a:?} {b:?}");
        }
    }

    #[test]
    fn invalid_utf8_is_rejected() {
        for length in [1, 8, 23, 24] {
            for at in 0..length {
                let mut bytes = [encoded(&"a".repeat(length)), vec![0; 30]].concat();
                bytes[1 + at] = 0xff;
                let expected = String::decode(&mut Reader::new(&bytes)).unwrap_err();
                assert_eq!(Text::decode(&mut Reader::new(&bytes)), Err(expected));
            }
        }
    }
}
