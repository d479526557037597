//! How the JSON rows of HTTP functions are stored.

use crate::failure::Failure;
use crate::step::{Given, Op, Place};
use anabranch::json::Json;
use anabranch::{Bytes, kept};
use serde_json::Value;

/// A function's tables belong to the part of its name before the first dot. No other function can name them.
pub(super) fn place(function: &str, table: &str, key: &Value) -> Place {
    let owner = function.split_once('.').map_or(function, |(owner, _)| owner);
    Place { table: format!("{owner}.{table}").into(), key: kept::encode(&Json(key.to_string())) }
}

/// Null is an absent row. Integers are stored as `i64`, so that the row's node can add to them.
pub(super) fn encode(value: &Value) -> Option<Bytes> {
    match value.as_i64() {
        Some(number) => Some(kept::encode(&number)),
        None if value.is_null() => None,
        None => Some(kept::encode(&Json(value.to_string()))),
    }
}

fn decode(bytes: &[u8]) -> Result<Value, Failure> {
    if let Ok(number) = kept::decode::<i64>(bytes) {
        return Ok(Value::from(number));
    }
    let Json(text) =
        kept::decode::<Json>(bytes).map_err(|_| Failure::new("the row holds a Rust value, not JSON"))?;
    serde_json::from_str(&text).map_err(Failure::new)
}

/// The result of an operation as the function receives it: a value, or a final error.
pub(super) fn outcome(op: &Op, given: Given) -> Result<Value, Failure> {
    let found = match given {
        Given::Value(bytes) => Some(bytes),
        _ => None,
    };
    match (op, found) {
        (Op::Replace(expected, _), found) => Ok(Value::Bool(found == *expected)),
        (Op::Add(_), None) => Err(Failure::new("the sum overflows 64 bits, so the row is unchanged")),
        (_, None) => Ok(Value::Null),
        (Op::Add(_), Some(sum)) => kept::decode::<i64>(&sum)
            .map(Value::from)
            .map_err(|_| Failure::new("cannot add to a row that does not hold a 64-bit integer")),
        (_, Some(bytes)) => decode(&bytes),
    }
}
