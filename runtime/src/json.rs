//! Converts values to and from JSON, according to their [`Schema`].

mod decode;
mod encode;

use crate::kept;
use anabranch_core::data::{Bytes, Data, Schema};
use anabranch_core::node::Layout;
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use serde_json::json;
use serde_json::value::RawValue;
use std::error::Error;
use std::sync::Arc;

/// JSON is malformed, or does not match a schema. The message names the field.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct JsonError {
    message: String,
    source: Option<Arc<dyn Error + Send + Sync>>,
}

impl JsonError {
    fn new(message: String) -> JsonError {
        JsonError { message, source: None }
    }

    /// An error whose message is `prefix`, followed by that of its source.
    fn caused(prefix: &str, source: impl Error + Send + Sync + 'static) -> JsonError {
        JsonError { message: format!("{prefix}{source}"), source: Some(Arc::new(source)) }
    }

    fn syntax(source: serde_json::Error) -> JsonError {
        JsonError::caused("this is no JSON: ", source)
    }
}

/// Compares the messages, which include those of the sources.
impl PartialEq for JsonError {
    fn eq(&self, other: &JsonError) -> bool {
        self.message == other.message
    }
}

/// The settings of a conversion between JSON text and the wire form.
#[doc(hidden)]
#[derive(Clone, Copy, Default)]
pub struct Format<'a> {
    /// The names of the roles, for addresses.
    pub roles: &'a [&'a str],
    /// If set, an address must be that of an instance in it.
    pub layout: Option<&'a Layout>,
    /// By default, `Bytes` have the syntax of `anabranch call`.
    pub bytes: Option<&'a BytesEncoding>,
    /// A list is read no further once the wire form exceeds this.
    pub most_bytes: Option<usize>,
}

/// How `Bytes` are written as strings.
#[doc(hidden)]
pub struct BytesEncoding {
    pub name: &'static str,
    pub encode: fn(&[u8]) -> String,
    pub decode: fn(&str) -> Option<Vec<u8>>,
}

/// Arbitrary JSON, stored as text: for data from programs in other languages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
#[data(crate = anabranch_core)]
pub struct Json(pub String);

/// Parses JSON. Rejects integers that do not fit in 64 bits, since they would be rounded.
pub fn parse(text: &[u8]) -> Result<serde_json::Value, JsonError> {
    let value = serde_json::from_slice(text).map_err(JsonError::syntax)?;
    if !has_huge_number(&value) {
        return Ok(value);
    }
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
            let message = format!("{word} has more than 64 bits, and would be rounded: write it as a string");
            return Err(JsonError::new(message));
        }
    }
    Ok(value)
}

/// Whether a number is so large that it may be a rounded integer.
fn has_huge_number(value: &serde_json::Value) -> bool {
    match value {
        serde_json::Value::Array(items) => items.iter().any(has_huge_number),
        serde_json::Value::Object(members) => members.values().any(has_huge_number),
        _ => value.as_f64().is_some_and(|number| number.abs() > 9e18),
    }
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
    let (format, mut wire, mut text) = (Format { roles, ..Format::default() }, Vec::new(), String::new());
    if let (true, [Value::Str(text)]) = (is_json(schema), value.columns()) {
        return serde_json::from_str(text).unwrap_or_else(|_| json!(&**text));
    }
    let written = schema
        .encode(value, &mut wire)
        .ok()
        .and_then(|()| format.write(schema, &mut Reader::new(&wire), &mut text).ok());
    written
        .and_then(|()| serde_json::from_str(&text).ok())
        .unwrap_or_else(|| json!(schema.print(value, roles)))
}

/// Whether this is the schema of [`Json`].
#[doc(hidden)]
pub fn is_json(schema: &Schema) -> bool {
    matches!(schema, Schema::Struct(name, _) if name == "Json") && *schema == Json::schema()
}

/// The content of an explicit `{"Some": …}`, which is needed for values such as `Some(None)`.
fn in_some(text: &str) -> Option<&str> {
    #[derive(serde::Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Explicit<'t> {
        #[serde(borrow, rename = "Some")]
        inner: &'t RawValue,
    }
    // No type has that many levels of `Option`.
    let is_candidate = text.starts_with('{') && text.len() < 4096 && text.contains("null");
    let explicit: Explicit<'_> = is_candidate.then(|| serde_json::from_str(text).ok())??;
    Some(explicit.inner.get()).filter(|inner| is_none(inner))
}

/// Whether JSON text is `None`, nested in any number of `Some`s.
fn is_none(text: &str) -> bool {
    text == "null" || in_some(text).is_some()
}

fn is_unnamed(fields: &[(String, Schema)]) -> bool {
    fields.first().is_some_and(|(name, _)| name == "0")
}

/// The inverse of [`to_json`]. Values that are written as strings may use any syntax that `anabranch call` accepts.
///
/// # Errors
/// If the JSON does not match the schema. The message names the field.
pub fn from_json(schema: &Schema, json: &serde_json::Value) -> Result<Value, JsonError> {
    let (text, mut wire) = (json.to_string(), Vec::new());
    if is_json(schema) {
        return Ok(Value::tuple([Value::str(&text)]));
    }
    Format::default().read(schema, &text, &mut wire)?;
    schema.decode(&mut Reader::new(&wire)).map_err(|error| JsonError::caused("", error))
}

/// Decodes a [`kept`] value of this schema to JSON.
///
/// # Errors
/// If the value was written with another schema.
pub fn read(schema: &Schema, bytes: &[u8]) -> Result<serde_json::Value, JsonError> {
    Ok(to_json(
        schema,
        &kept::decode_value(schema, bytes).map_err(|error| JsonError::caused("", error))?,
        &[],
    ))
}

/// Encodes JSON as a [`kept`] value of this schema.
///
/// # Errors
/// If the JSON does not match the schema. The message names the field.
pub fn write(schema: &Schema, json: &serde_json::Value) -> Result<Bytes, JsonError> {
    kept::encode_value(schema, &from_json(schema, json)?).map_err(|error| JsonError::caused("", error))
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
        assert!(error.message.contains(why), "{error}");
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

    fn read_one<T: Data>(text: &str) -> Result<T, JsonError> {
        let wire = Format::default().read_columns(&[("x", T::schema())], &format!(r#"{{"x": {text}}}"#))?;
        Ok(T::decode_all(&wire).expect("it has this schema"))
    }

    #[test]
    fn a_number_is_an_integer_only_if_it_is_exactly_one() {
        for (text, n) in [("1200.0", 1200), ("1.2e3", 1200), ("-0.0", 0), ("-9223372036854775808", i64::MIN)]
        {
            assert_eq!(read_one(text), Ok(n));
        }
        for text in ["1.5", "1200.00000000000000001", "1e-400", "9007199254740993.0", "9223372036854775808"] {
            assert!(read_one::<i64>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn ambiguous_text_is_refused() {
        for text in [
            r#""Foot", "x": "Foot""#,
            r#"{"Taxi": "a", "Taxi": "b"}"#,
            r#"{"Bus": {"line": 1, "l\u0069ne": 2}}"#,
        ] {
            assert!(read_one::<Way>(text).is_err(), "{text}");
        }
        assert!(read_one::<Json>(r#"[{"a": 1, "a": 2}]"#).is_err_and(|why| why.message.contains("twice")));
        assert_eq!(read_one(r#"{"b": [1, {}], "a": "\u0041"}"#), Ok(Json(r#"{"a":"A","b":[1,{}]}"#.into())));
    }

    #[test]
    fn strings_and_whitespace_do_not_split_values() {
        for text in ["", "\"", "\\", "\\\"", "\\\\", "],:}{[", "\n\u{1f}", "é\u{7f}"] {
            let value = json!({ text: [text, [], {}, { text: text }, 1] });
            assert_eq!(read_one(&format!("{value:#}")), Ok(Json(value.to_string())));
            round_trip(vec![String::from(text); 2], &json!([text, text]).to_string());
        }
        assert_eq!(read_one("[ \r\n\t]"), Ok(Vec::<u64>::new()));
        assert_eq!(read_one(r#"{ "Train" : [ 7 , 12 ] }"#), Ok(Way::Train(7, 12)));
    }

    #[test]
    fn large_and_deep_text_gets_a_short_error() {
        let (long, deep) = (format!("[{}0]", "0,".repeat(100_000)), "[".repeat(10_000) + &"]".repeat(10_000));
        assert!(read_one::<Way>(&long).is_err_and(|why| why.message.len() < 500));
        assert!(read_one::<Json>(&deep).is_err_and(|why| why.message.contains("nested")));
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
            assert!(parse(text.as_bytes()).is_err_and(|why| why.message.contains("as a string")), "{text}");
        }
    }
}
