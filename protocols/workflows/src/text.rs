//! [`Text`], an immutable string that is cheap to clone.

use anabranch::core::data::{Schema, StableHasher};
use anabranch::core::value::Value;
use anabranch::core::wire::{Reader, WireError};
use anabranch::{Bytes, Data};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;

/// An immutable string that clones without allocating. As in [`Bytes`], short strings are stored inline, and clones of
/// long ones share memory. Use it for values that rules copy between rows, such as keys. It is encoded like a `String`.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(Bytes);

impl Hash for Text {
    // Equal strings are either both inline or both on the heap, so they hash alike.
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self.0.in_place() {
            Some(place) => state.write(place),
            None => self.0.hash(state),
        }
    }
}

impl Deref for Text {
    type Target = str;
    #[inline]
    fn deref(&self) -> &str {
        std::str::from_utf8(&self.0).expect("it was made of a text")
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}
impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

impl From<&str> for Text {
    #[inline]
    fn from(text: &str) -> Text {
        Text(Bytes::copy_from_slice(text.as_bytes()))
    }
}
impl From<String> for Text {
    #[inline]
    fn from(text: String) -> Text {
        Text(text.into())
    }
}
impl From<Text> for String {
    fn from(text: Text) -> String {
        text.to_string()
    }
}
impl PartialEq<str> for Text {
    fn eq(&self, other: &str) -> bool {
        self.0 == *other.as_bytes()
    }
}
impl PartialEq<&str> for Text {
    fn eq(&self, other: &&str) -> bool {
        *self == **other
    }
}

impl Data for Text {
    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
    #[inline]
    fn decode(input: &mut Reader<'_>) -> Result<Self, WireError> {
        let bytes = input.bytes()?;
        match bytes.is_ascii() || std::str::from_utf8(bytes).is_ok() {
            true => Ok(Text(Bytes::copy_from_slice(bytes))),
            false => Err(WireError::Invalid("Text: not UTF-8")),
        }
    }
    fn schema() -> Schema {
        Schema::Str
    }
    fn to_value(&self) -> Value {
        Value::str(self)
    }
    fn from_value(value: &Value) -> Option<Self> {
        if let Value::Str(text) = value { Some(Text::from(&**text)) } else { None }
    }
    fn stable_hash(&self, hasher: &mut StableHasher) {
        hasher.bytes(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_and_formats_like_a_string() {
        let long = "ä".repeat(30);
        for text in ["", "Ada", &long] {
            let (name, string) = (Text::from(text), text.to_string());
            let (mut a, mut b) = (Vec::new(), Vec::new());
            name.encode(&mut a);
            string.encode(&mut b);
            assert_eq!((&a, name.route()), (&b, string.route()));
            assert_eq!((Text::decode_all(&a), name.to_value()), (Ok(name.clone()), string.to_value()));
            assert_eq!(Text::from_value(&string.to_value()), Some(name.clone()));
            assert_eq!(
                (format!("{name:?} {name:>5}"), String::from(name)),
                (format!("{text:?} {text:>5}"), string)
            );
        }
        assert!(Text::decode_all(&[1, 0xff]).is_err());
    }
}
