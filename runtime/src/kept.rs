//! A type-checked encoding for values that outlive the program that wrote them.
//!
//! Each value is prefixed with a four-byte hash of its schema. The plain encoding has no field names, so a later
//! program whose type has different fields could otherwise misread the value without an error.

use anabranch_core::data::{Bytes, Data, Mismatch, Schema};
use anabranch_core::value::Value;
use anabranch_core::wire::{Reader, WireError};
use std::any::TypeId;
use std::cell::RefCell;
use std::collections::HashMap;

/// Why a value cannot be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeptError {
    /// The type tag is not that of the named type.
    #[error("it was not written as `{0}`, as that is now")]
    OtherType(String),
    /// More bytes follow a value of the named type.
    #[error("there is more than one `{0}`")]
    Trailing(String),
    /// The bytes after the type tag are invalid.
    #[error("{0}")]
    Wire(#[from] WireError),
    /// The value to encode does not match its schema.
    #[error("{0}")]
    Mismatch(#[from] Mismatch),
}

type Mark = [u8; 4];

fn mark(schema: &Schema) -> Mark {
    (Schema::fingerprint("", [schema]) as u32).to_le_bytes()
}

thread_local!(static KNOWN: RefCell<HashMap<TypeId, (Mark, Schema)>> = RefCell::default());

/// The type tag of `T`, cached per thread.
fn mark_of<T: Data>() -> Mark {
    let new = || (mark(&T::schema()), T::schema());
    KNOWN.with_borrow_mut(|known| known.entry(TypeId::of::<T>()).or_insert_with(new).0)
}

/// The schema of an encoded value, if this thread has encoded or decoded a value of that type.
pub fn schema_of(bytes: &[u8]) -> Option<Schema> {
    KNOWN.with_borrow(|known| Some(known.values().find(|(mark, _)| bytes.starts_with(mark))?.1.clone()))
}

/// Checks and strips the type tag.
fn unmarked(bytes: &[u8], mark: Mark, schema: impl Fn() -> Schema) -> Result<&[u8], KeptError> {
    bytes.strip_prefix(&mark).ok_or_else(|| KeptError::OtherType(schema().to_string()))
}

/// Encodes a value with its type tag.
pub fn encode<T: Data>(value: &T) -> Bytes {
    let mut out = Vec::with_capacity(32);
    out.extend(mark_of::<T>());
    value.encode(&mut out);
    out.into()
}

/// Decodes a value that [`encode`] wrote.
///
/// # Errors
/// If the value was written with another type.
pub fn decode<T: Data>(bytes: &[u8]) -> Result<T, KeptError> {
    Ok(T::decode_all(unmarked(bytes, mark_of::<T>(), T::schema)?)?)
}

/// Like [`encode`], for a type that is known only by its schema.
///
/// # Errors
/// If the value does not match the schema.
pub fn encode_value(schema: &Schema, value: &Value) -> Result<Bytes, KeptError> {
    let mut out = mark(schema).to_vec();
    schema.encode(value, &mut out)?;
    Ok(out.into())
}

/// Like [`decode`], for a type that is known only by its schema.
///
/// # Errors
/// If the value was written with another type.
pub fn decode_value(schema: &Schema, bytes: &[u8]) -> Result<Value, KeptError> {
    let mut input = Reader::new(unmarked(bytes, mark(schema), || schema.clone())?);
    let value = schema.decode(&mut input)?;
    if !input.rest().is_empty() {
        return Err(KeptError::Trailing(schema.to_string()));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    mod before {
        use super::Data;
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
        #[data(crate = anabranch_core)]
        pub struct Order {
            pub count: i64,
            pub cents: i64,
        }
    }

    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
    #[data(crate = anabranch_core)]
    struct Order {
        cents: i64,
        count: i64,
    }

    #[test]
    fn a_type_that_has_changed_is_noticed() {
        let kept = encode(&before::Order { count: 2, cents: 500 });
        assert_eq!(decode(&kept), Ok(before::Order { count: 2, cents: 500 }));
        let why = decode::<Order>(&kept).expect_err("its fields have changed places");
        assert_eq!(why.to_string(), "it was not written as `Order`, as that is now");
        assert!(decode::<u64>(&encode(&7i64)).is_err());
        assert!(decode::<u64>(&[]).is_err());
    }

    #[test]
    fn untyped_encoding_matches_typed() {
        let (order, schema) = (Order { cents: 500, count: 2 }, Order::schema());
        let kept = encode(&order);
        assert_eq!(encode_value(&schema, &order.to_value()).as_ref(), Ok(&kept));
        assert_eq!(decode_value(&schema, &kept), Ok(order.to_value()));
        assert!(decode_value(&i64::schema(), &kept).is_err());
    }
}
