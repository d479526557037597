//! Converts values to and from JSON, according to their [`Schema`].

use crate::kept;
use anabranch_core::data::{Bytes, Data, Schema};
use anabranch_core::value::Value;
use serde_json::{Map, json};

/// Arbitrary JSON, stored as text: for data from programs in other languages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
#[data(crate = anabranch_core)]
pub struct Json(pub String);

/// Parses JSON. Rejects integers that do not fit in 64 bits, since they would be rounded.
pub fn parse(text: &[u8]) -> Result<serde_json::Value, String> {
    let value = serde_json::from_slice(text).map_err(|error| format!("this is no JSON: {error}"))?;
    // Blank out strings, which are delimited by unescaped quotes.
    let (mut within, mut escaped) = (false, false);
    let outside = text.iter().map(|&byte| {
        let quote = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        within ^= quote;
        if within || quote { b' ' } else { byte }
    });
    let outside: Vec<u8> = outside.collect();
    let words = outside.split(|byte| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte));
    for word in words.filter(|word| word.len() > 18).filter_map(|word| std::str::from_utf8(word).ok()) {
        let whole = word.trim_start_matches('-').bytes().all(|byte| byte.is_ascii_digit());
        if whole && word.parse::<i64>().is_err() && word.parse::<u64>().is_err() {
            return Err(format!("{word} has more than 64 bits, and would be rounded: write it as a string"));
        }
    }
    Ok(value)
}

/// Converts a row to a JSON object, keyed by column name.
pub fn object(columns: &[(&'static str, Schema)], row: &Value, roles: &[&str]) -> serde_json::Value {
    let Value::Tuple(items) = row else { return json!(format!("{row:?}")) };
    let members = columns
        .iter()
        .zip(items.iter())
        .map(|((name, schema), item)| (name.to_string(), to_json(schema, item, roles)));
    serde_json::Value::Object(members.collect())
}

/// Converts a value to JSON. Ids, addresses, and integers that not every JSON parser represents exactly become strings.
pub fn to_json(schema: &Schema, value: &Value, roles: &[&str]) -> serde_json::Value {
    let all = |schemas: &mut dyn Iterator<Item = &Schema>, items: &[Value]| -> serde_json::Value {
        schemas.zip(items).map(|(s, v)| to_json(s, v, roles)).collect()
    };
    match (schema, value) {
        (_, Value::Tuple(items)) if *schema == Json::schema() => match &items[..] {
            [Value::Str(text)] => serde_json::from_str(text).unwrap_or_else(|_| json!(&**text)),
            _ => serde_json::Value::Null,
        },
        (_, Value::Unit) => serde_json::Value::Null,
        (_, Value::Bool(b)) => json!(b),
        (_, Value::Int(n)) => match i64::try_from(*n).ok().filter(|n| n.unsigned_abs() < 1 << 53) {
            Some(n) => json!(n),
            None => json!(n.to_string()),
        },
        (_, Value::Str(s)) => json!(&**s),
        (Schema::Tuple(parts), Value::Tuple(items)) => all(&mut parts.iter(), items),
        (Schema::List(inner), Value::List(items)) => all(&mut std::iter::repeat(&**inner), items),
        (Schema::Option(_), Value::Option(None)) => serde_json::Value::Null,
        (Schema::Option(inner), Value::Option(Some(value))) => match to_json(inner, value, roles) {
            json if is_none(&json) => json!({ "Some": json }),
            json => json,
        },
        (Schema::Struct(_, fields), Value::Tuple(items)) => inside(fields, items, roles),
        (Schema::Enum(_, variants), Value::Variant(index, name, items)) => {
            let fields = variants.get(*index as usize).map_or(&[][..], |v| &v.1[..]);
            match fields.is_empty() {
                true => json!(&**name),
                false => json!({ &**name: inside(fields, items, roles) }),
            }
        }
        _ => json!(schema.print(value, roles)),
    }
}

/// The content of an explicit `{"Some": …}`, which is needed for values such as `Some(None)`.
fn in_some(json: &serde_json::Value) -> Option<&serde_json::Value> {
    json.as_object().filter(|members| members.len() == 1)?.get("Some").filter(|inner| is_none(inner))
}

/// Whether `json` is `None`, nested in any number of `Some`s.
fn is_none(json: &serde_json::Value) -> bool {
    json.is_null() || in_some(json).is_some()
}

/// Converts the fields of a struct or variant: named fields to an object, several unnamed fields to an array, and a
/// single unnamed field to its value.
fn inside(fields: &[(String, Schema)], items: &[Value], roles: &[&str]) -> serde_json::Value {
    let mut values = fields.iter().zip(items).map(|((_, schema), item)| to_json(schema, item, roles));
    match fields {
        [_] if unnamed(fields) => values.next().unwrap_or_default(),
        _ if unnamed(fields) => serde_json::Value::Array(values.collect()),
        _ => serde_json::Value::Object(fields.iter().map(|(name, _)| name.clone()).zip(values).collect()),
    }
}

fn unnamed(fields: &[(String, Schema)]) -> bool {
    fields.first().is_some_and(|(name, _)| name == "0")
}

/// The inverse of [`to_json`]. Values that are written as strings may use any syntax that `anabranch call` accepts.
///
/// # Errors
/// If the JSON does not match the schema. The message names the field.
pub fn from_json(schema: &Schema, json: &serde_json::Value) -> Result<Value, String> {
    from_json_with_roles(schema, json, &[])
}

/// Like [`from_json`], and also reads addresses such as `"acceptor.1"`, given the protocol's role names.
///
/// # Errors
/// If the JSON does not match the schema. The message names the field.
pub fn from_json_with_roles(
    schema: &Schema,
    json: &serde_json::Value,
    roles: &[&str],
) -> Result<Value, String> {
    let from_json = |schema: &Schema, json: &serde_json::Value| from_json_with_roles(schema, json, roles);
    type J = serde_json::Value;
    let fields = |fields: &[(String, Schema)], json: &J| -> Result<Vec<Value>, String> {
        let members = match json {
            _ if unnamed(fields) && fields.len() == 1 => return Ok(vec![from_json(&fields[0].1, json)?]),
            J::Array(items) if unnamed(fields) && fields.len() == items.len() => {
                return fields.iter().zip(items).map(|((_, schema), item)| from_json(schema, item)).collect();
            }
            J::Object(members) if !unnamed(fields) => members,
            _ => return Err(format!("`{schema}` is expected, not {json}")),
        };
        if let Some(name) = members.keys().find(|name| fields.iter().all(|(known, _)| known != *name)) {
            return Err(format!("there is no field `{name}` in `{schema}`"));
        }
        // Optional fields may be omitted.
        let value = |(name, schema): &(String, Schema)| match members.get(name) {
            Some(member) => from_json(schema, member).map_err(|why| format!("{name}: {why}")),
            None => from_json(schema, &J::Null).map_err(|_| format!("the field `{name}` is missing")),
        };
        fields.iter().map(value).collect()
    };
    if *schema == Json::schema() {
        return Ok(Value::tuple([Value::str(&json.to_string())]));
    }
    match (schema, json) {
        (Schema::Unit, J::Null) => Ok(Value::Unit),
        (Schema::Bool, J::Bool(yes)) => Ok(Value::Bool(*yes)),
        (Schema::Str, J::String(text)) => Ok(Value::str(text)),
        (Schema::Option(_), J::Null) => Ok(Value::Option(None)),
        (Schema::Option(inner), _) => {
            Ok(Value::Option(Some(Box::new(from_json(inner, in_some(json).unwrap_or(json))?))))
        }
        (Schema::List(inner), J::Array(items)) => {
            let items: Result<Vec<Value>, String> = items.iter().map(|item| from_json(inner, item)).collect();
            Ok(Value::List(items?.into()))
        }
        (Schema::Tuple(parts), J::Array(items)) if parts.len() == items.len() => {
            let items: Result<Vec<Value>, String> =
                parts.iter().zip(items).map(|(schema, item)| from_json(schema, item)).collect();
            Ok(Value::tuple(items?))
        }
        (Schema::Struct(_, parts), _) => Ok(Value::tuple(fields(parts, json)?)),
        (Schema::Enum(_, variants), J::String(_) | J::Object(_)) => {
            let nothing = J::Object(Map::new());
            let (name, inside) = match json {
                J::String(name) => (name, &nothing),
                J::Object(only) if only.len() == 1 => only.iter().next().expect("it has one"),
                _ => return Err(format!("`{schema}` is an object with one member, not {json}")),
            };
            let found = variants.iter().position(|(known, _)| known == name);
            let index = found.ok_or_else(|| format!("there is no variant `{name}` in `{schema}`"))?;
            let items = fields(&variants[index].1, inside)?;
            Ok(Value::Variant(index as u32, name.as_str().into(), items.into()))
        }
        // `Schema::parse` would skip whitespace before a literal.
        (Schema::Bytes, J::String(text)) if text.starts_with(char::is_whitespace) => {
            Ok(Value::Bytes(Bytes::copy_from_slice(text.as_bytes())))
        }
        (Schema::Int { .. }, J::Number(number)) if number.is_f64() => {
            Err(format!("{number} is not an integer"))
        }
        (Schema::Int { .. }, J::Number(number)) => {
            schema.parse(&number.to_string(), &[]).map_err(|error| error.to_string())
        }
        // Large integers, durations, bytes, ids and addresses.
        (_, J::String(text)) => schema.parse(text, roles).map_err(|error| error.to_string()),
        _ => Err(format!("`{schema}` is expected, not {json}")),
    }
}

/// Decodes a [`kept`] value of this schema to JSON.
///
/// # Errors
/// If the value was written with another schema.
pub fn read(schema: &Schema, bytes: &[u8]) -> Result<serde_json::Value, String> {
    Ok(to_json(schema, &kept::decode_value(schema, bytes)?, &[]))
}

/// Encodes JSON as a [`kept`] value of this schema.
///
/// # Errors
/// If the JSON does not match the schema. The message names the field.
pub fn write(schema: &Schema, json: &serde_json::Value) -> Result<Bytes, String> {
    kept::encode_value(schema, &from_json(schema, json)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
    #[data(crate = anabranch_core)]
    enum Way {
        Foot,
        Bus { line: u64, seat: Option<String> },
        Taxi(String),
        Train(u64, u64),
    }

    #[track_caller]
    fn round_trip<T: Data + PartialEq + std::fmt::Debug>(value: T, text: &str) {
        let bytes = kept::encode(&value);
        let json: serde_json::Value = serde_json::from_str(text).expect("JSON");
        assert_eq!(read(&T::schema(), &bytes), Ok(json.clone()));
        assert_eq!(write(&T::schema(), &json), Ok(bytes));
    }

    #[test]
    fn values_round_trip() {
        round_trip((), "null");
        round_trip((String::from("a"), -3i64, true), r#"["a", -3, true]"#);
        round_trip(vec![Some(1u64), None], "[1, null]");
        round_trip(vec![Some(Some(1u64)), Some(None), None], r#"[1, {"Some": null}, null]"#);
        round_trip(Some(Some(())), r#"{"Some": {"Some": null}}"#);
        round_trip(u64::MAX, r#""18446744073709551615""#);
        round_trip(Duration::from_millis(1500), r#""1.5s""#);
        round_trip(Way::Foot, r#""Foot""#);
        round_trip(Way::Bus { line: 7, seat: None }, r#"{"Bus": {"line": 7, "seat": null}}"#);
        round_trip(Way::Taxi("7".into()), r#"{"Taxi": "7"}"#);
        round_trip(Way::Train(7, 12), r#"{"Train": [7, 12]}"#);
        round_trip(Ok::<u64, String>(7), r#"{"Ok": 7}"#);
        round_trip(Json(r#"{"a":[1,2.5]}"#.into()), r#"{"a": [1, 2.5]}"#);
    }

    #[test]
    fn omitted_fields_are_none() {
        let json = json!({ "Bus": { "line": 7 } });
        let bytes = kept::encode(&Way::Bus { line: 7, seat: None });
        assert_eq!(write(&Way::schema(), &json), Ok(bytes));
    }

    #[track_caller]
    fn refused(json: serde_json::Value, why: &str) {
        let error = write(&Way::schema(), &json).expect_err("it is wrong");
        assert!(error.contains(why), "{error}");
    }

    #[test]
    fn errors_name_the_mismatch() {
        refused(json!("Ship"), "no variant `Ship`");
        refused(json!("Taxi"), "expected, not {}");
        refused(json!({ "Train": [7] }), "expected, not [7]");
        refused(json!({ "Bus": { "line": 7, "colour": 1 } }), "no field `colour`");
        refused(json!({ "Bus": { "line": "x" } }), "line: ");
        refused(json!({ "Bus": {} }), "the field `line` is missing");
        refused(json!(3), "expected, not 3");
    }

    #[test]
    fn no_number_is_rounded() {
        for text in [
            "[18446744073709551615, -9223372036854775808]",
            r#"{"a\\": "20000000000000000001"}"#,
            "1.00000000000000000001",
            "2e19",
        ] {
            assert!(parse(text.as_bytes()).is_ok(), "{text}");
        }
        for text in ["20000000000000000001", r#"{"a\"": [-9223372036854775809]}"#] {
            assert!(parse(text.as_bytes()).is_err_and(|why| why.contains("as a string")), "{text}");
        }
    }
}
