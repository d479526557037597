//! The `Data` trait, which every column type implements.
//!
//! Implemented for `()`, `bool`, `u8` to `u128`, `i8` to `i128`, `String`, `Bytes`, [`Id`](crate::id::Id),
//! [`Req`](crate::id::Req), `Duration`, tuples up to twelve, arrays, `Option`, `Result`, `Vec`,
//! `BTreeSet`, `BTreeMap`, and every [`Address`]. Structs and enums derive it. It is not implemented for `usize` (its
//! width depends on the machine), floats (no total order) or recursive types (a [`Schema`] and the depth of decoding
//! must be finite).

mod address;
mod bytes;
mod compound;
mod dynamic;
pub mod laws;
mod prims;
mod schema;
mod stable;
mod text;

pub use self::bytes::Bytes;
pub use address::Address;
pub use anabranch_derive::Data;
pub use dynamic::Mismatch;
pub use schema::Schema;
pub use stable::StableHasher;
pub(crate) use stable::mix;
pub use text::{TextError, parse_duration};

use crate::value::Value;
use crate::wire::{Reader, WireError};
use std::hash::Hash;

/// A column type. Derived with `#[derive(Data)]` for structs and enums.
///
/// Implementations must obey these laws, which tests can check with [`laws::check`]:
/// - `decode(encode(x)) == x`, and an encoding takes at least one byte, so that the input's length bounds the memory
///   that decoding uses;
/// - `from_value(to_value(x)) == Some(x)`, and `to_value` preserves order and equality;
/// - `stable_hash` depends only on `to_value(x)`, as [`Value::stable_hash`] does, and is the same on every machine and
///   in every version.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is no type for a column, a key, or what `let` and `for` take apart",
    label = "this does not implement `anabranch::Data`",
    note = "derive `Data` for a type of yours; convert others, as by `as u64`, `.cloned()`, `.to_string()` or `.ok()`"
)]
pub trait Data: Clone + Eq + Ord + Hash + std::fmt::Debug + Send + 'static {
    /// Refers to the same constant of all nested types, so that rustc reports a cycle for mutually recursive types.
    #[doc(hidden)]
    const NOT_RECURSIVE: () = ();

    /// Appends the wire form.
    fn encode(&self, out: &mut Vec<u8>);
    /// Reads the wire form.
    fn decode(input: &mut Reader<'_>) -> Result<Self, WireError>;
    /// The shape of the type; part of the protocol's fingerprint.
    fn schema() -> Schema;
    /// Erases the type.
    fn to_value(&self) -> Value;
    /// The inverse of `to_value`; `None` if the value has another shape.
    fn from_value(value: &Value) -> Option<Self>;
    /// Feeds a hasher whose result decides routing, `choose`, `index()` and `random()`. Integers of all
    /// widths hash alike, so that it agrees with [`Value`]'s.
    fn stable_hash(&self, hasher: &mut StableHasher);
    /// The routing value, which selects an instance ([`instance_of`](crate::node::instance_of)) and a partition
    /// ([`partition_of`](crate::node::partition_of)). It is the low 32 bits of the stable hash with seed 0, except that
    /// an [`Id`](crate::id::Id) carries its own.
    fn route(&self) -> u32 {
        let mut hasher = StableHasher::new(0);
        self.stable_hash(&mut hasher);
        hasher.finish() as u32
    }
    /// Decodes a value, and fails if any input remains.
    fn decode_all(input: &[u8]) -> Result<Self, WireError> {
        let mut reader = Reader::new(input);
        let value = Self::decode(&mut reader)?;
        if reader.is_empty() { Ok(value) } else { Err(WireError::Trailing) }
    }
}
