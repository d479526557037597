//! Builds values from schemas. Each generator chooses the scalars, lengths and variants, and [`compose`] does the rest.

use super::made_up_id;
use anabranch_core::data::Schema;
use anabranch_core::id::Req;
use anabranch_core::value::Value;

/// Builds a value of a type that is not a scalar, from the values that `part` returns for its fields or items.
///
/// `choice` is the length of a list or an option, or the index of a variant modulo the number of variants. A type
/// without parts, such as an empty enum, gives `()`.
pub fn compose(schema: &Schema, choice: usize, mut part: impl FnMut(&Schema) -> Value) -> Value {
    match schema {
        Schema::Tuple(items) => Value::tuple(items.iter().map(part)),
        Schema::Struct(_, fields) => Value::tuple(fields.iter().map(|(_, field)| part(field))),
        Schema::Option(item) => Value::Option((choice > 0).then(|| Box::new(part(item)))),
        Schema::List(item) => Value::List((0..choice).map(|_| part(item)).collect()),
        Schema::Enum(_, variants) if !variants.is_empty() => {
            let index = choice % variants.len();
            let (name, fields) = &variants[index];
            let fields = fields.iter().map(|(_, field)| part(field)).collect();
            Value::Variant(index as u32, name.as_str().into(), fields)
        }
        _ => Value::Unit,
    }
}

/// A small value of a type. Every second payload of bytes begins with `no`, which two-phase commit refuses.
pub(super) fn sample(schema: &Schema, number: usize) -> Value {
    match schema {
        Schema::Bool => Value::Bool(number.is_multiple_of(2)),
        Schema::Int { .. } => Value::Int(number as i128 % 100 + 1),
        Schema::Duration => Value::Duration(std::time::Duration::from_millis(number as u64 + 1)),
        Schema::Str => Value::str(&char::from(b'a' + (number % 26) as u8).to_string()),
        Schema::Bytes => Value::Bytes(
            (["yes", "no!"][number % 2].to_owned() + &"!".repeat(number / 2)).into_bytes().into(),
        ),
        Schema::Id => made_up_id(number),
        Schema::Req => Value::Req(Req { session: 0, number: number as u64 }),
        Schema::Addr(role) => Value::Addr(*role, 0),
        // All commands of a store use the same key, because otherwise their order could not be observed.
        Schema::Enum(..) => compose(schema, number, |field| sample(field, 0)),
        _ => compose(schema, 1, |part| sample(part, number)),
    }
}
