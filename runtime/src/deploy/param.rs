//! Converts parameter values in deployment files from TOML to [`Value`], according to the parameter's schema.

use anabranch_core::data::Schema;
use anabranch_core::node::{ParamInfo, Protocol};
use anabranch_core::value::Value;
use std::num::IntErrorKind;
use toml_edit::Value as Toml;

/// Parses a duration such as `500ms`, `2s`, `1.5s`, `3min` or `1h`, and returns it in milliseconds.
pub fn parse_duration(text: &str) -> Option<u64> {
    let duration = anabranch_core::data::parse_duration(text)?;
    let whole = duration.subsec_nanos().is_multiple_of(1_000_000);
    u64::try_from(duration.as_millis()).ok().filter(|_| whole)
}

/// Reads `NAME=VALUE`. The value is written as in a deployment file, but text and durations need no quotes.
pub fn parse_param(protocol: &dyn Protocol, given: &str) -> Result<(String, Value), ParamError> {
    let malformed = || ParamError { message: format!("`{given}` is no NAME=VALUE"), help: None };
    let (name, text) = given.split_once('=').ok_or_else(malformed)?;
    let (name, text) = (name.trim(), text.trim());
    let info = named(protocol, name)?;
    let as_text = || typed(&info, &Toml::from(text));
    let value = match text.parse::<Toml>() {
        Ok(found) => typed(&info, &found).or_else(|wrong| as_text().map_err(|_| wrong)),
        Err(_) => as_text(),
    };
    Ok((name.to_owned(), value?))
}

/// Whether `text` is a decimal integer that TOML, whose integers have 64 bits and a sign, cannot hold.
pub(super) fn exceeds_toml_integer(text: &str) -> bool {
    let parsed = text.replace('_', "").parse::<i64>();
    parsed.is_err_and(|error| matches!(error.kind(), IntErrorKind::PosOverflow | IntErrorKind::NegOverflow))
}

/// The parameter with this name.
pub(super) fn named(protocol: &dyn Protocol, name: &str) -> Result<ParamInfo, ParamError> {
    let infos = &protocol.params;
    let names: Vec<&str> = infos.iter().map(|info| info.name).collect();
    infos.iter().find(|info| info.name == name).cloned().ok_or_else(|| ParamError {
        message: format!("there is no param `{name}`"),
        help: Some(match names.is_empty() {
            true => format!("{} has no params", protocol.name),
            false => format!("{} has the params {}", protocol.name, super::file::list(&names)),
        }),
    })
}

/// Converts a TOML value to a parameter's type.
pub(super) fn typed(info: &ParamInfo, found: &Toml) -> Result<Value, ParamError> {
    value(found, &info.schema, info.ty.trim() == "Duration").map_err(|wrong| ParamError {
        message: format!("param `{}: {}`: {}", info.name, info.ty, wrong.message),
        ..wrong
    })
}

/// A parameter does not exist, or a value does not match its type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}{}", .help.as_ref().map_or(String::new(), |help| format!("\n  help: {help}")))]
pub struct ParamError {
    pub(super) message: String,
    pub(super) help: Option<String>,
}

/// Converts a TOML value to `schema`. If `duration` is set, the result is a number of milliseconds.
fn value(found: &Toml, schema: &Schema, duration: bool) -> Result<Value, ParamError> {
    if duration {
        let text = found
            .as_str()
            .ok_or_else(|| expected("a duration", found, Some("write it as \"500ms\" or \"2s\"")))?;
        let bad = || ParamError {
            message: format!("{text:?} is not a duration of whole milliseconds"),
            help: Some("write it as \"500ms\", \"2s\" or \"1min\"".into()),
        };
        return parse_duration(text).map(|ms| Value::Int(ms.into())).ok_or_else(bad);
    }
    if let (Schema::Struct(..) | Schema::Enum(..), Some(Ok(value))) =
        (schema, found.as_str().map(|text| schema.parse(text, &[])))
    {
        return Ok(value);
    }
    let items = |what: &str| found.as_array().ok_or_else(|| expected(what, found, None));
    Ok(match schema {
        Schema::Unit => Value::Unit,
        Schema::Bool => Value::Bool(found.as_bool().ok_or_else(|| expected("true or false", found, None))?),
        Schema::Int { signed, bits } => {
            let n = match found.as_str().filter(|text| exceeds_toml_integer(text)) {
                Some(text) => text
                    .replace('_', "")
                    .parse::<i128>()
                    .map_err(|_| ParamError { message: format!("{text} is too large"), help: None })?,
                None => i128::from(found.as_integer().ok_or_else(|| expected("an integer", found, None))?),
            };
            let (low, high) = int_range(*signed, *bits);
            if n < low || n > high {
                let message = format!("{n} does not fit: the type holds {low} to {high}");
                return Err(ParamError { message, help: None });
            }
            Value::Int(n)
        }
        Schema::Duration => {
            let text = found.as_str().ok_or_else(|| expected("a duration", found, None))?;
            let bad = || ParamError { message: format!("{text:?} is not a duration"), help: None };
            Value::Duration(anabranch_core::data::parse_duration(text).ok_or_else(bad)?)
        }
        Schema::Str => Value::str(found.as_str().ok_or_else(|| expected("a string", found, None))?),
        Schema::Bytes => {
            let text = found.as_str().ok_or_else(|| expected("a string", found, None))?;
            Value::Bytes(anabranch_core::data::Bytes::copy_from_slice(text.as_bytes()))
        }
        Schema::Option(inner) => match found.as_array() {
            Some(items) if items.is_empty() => Value::Option(None),
            _ => Value::Option(Some(Box::new(value(found, inner, false)?))),
        },
        Schema::List(inner) => {
            let items = items("an array")?.iter().map(|item| value(item, inner, false));
            Value::List(items.collect::<Result<_, _>>()?)
        }
        Schema::Tuple(shapes) => {
            let items = items("an array, one item per tuple field")?;
            if items.len() != shapes.len() {
                let message = format!("expected {} items, found {}", shapes.len(), items.len());
                return Err(ParamError { message, help: None });
            }
            let items = items.iter().zip(shapes).map(|(item, shape)| value(item, shape, false));
            Value::Tuple(items.collect::<Result<_, _>>()?)
        }
        Schema::Struct(name, fields) => {
            let table = found
                .as_inline_table()
                .ok_or_else(|| expected(&format!("a table with the fields of {name}"), found, None))?;
            if let Some(other) =
                table.iter().map(|(key, _)| key).find(|key| fields.iter().all(|(field, _)| field != key))
            {
                return Err(ParamError { message: format!("{name} has no field `{other}`"), help: None });
            }
            let field = |(field, shape): &(String, Schema)| match table.get(field.as_str()) {
                Some(found) => value(found, shape, false),
                None => Err(ParamError {
                    message: format!("the field `{field}` of {name} is missing"),
                    help: None,
                }),
            };
            Value::Tuple(fields.iter().map(field).collect::<Result<_, _>>()?)
        }
        Schema::Enum(name, variants) => {
            let text = found
                .as_str()
                .ok_or_else(|| expected(&format!("a variant of {name} as a string"), found, None))?;
            let variant = variants.iter().position(|(variant, fields)| variant == text && fields.is_empty());
            let names = || {
                variants.iter().filter(|v| v.1.is_empty()).map(|v| format!("{:?}", v.0)).collect::<Vec<_>>()
            };
            let index = variant.ok_or_else(|| ParamError {
                message: format!("{text:?} is no variant of {name} without fields"),
                help: Some(format!("choose from {}", names().join(", "))),
            })?;
            Value::Variant(index as u32, text.into(), [].into())
        }
        Schema::Addr(_) | Schema::Id | Schema::Req => {
            return Err(ParamError {
                message: "a parameter of this type cannot be given in a file".into(),
                help: None,
            });
        }
    })
}

fn expected(what: &str, found: &Toml, help: Option<&str>) -> ParamError {
    ParamError {
        message: format!("expected {what}, found {}", kind(found.type_name())),
        help: help.map(str::to_string),
    }
}

/// Describes a type, given as `toml_edit` names it, for messages.
pub(super) fn kind(type_name: &str) -> &'static str {
    match type_name {
        "string" => "a string",
        "integer" => "an integer",
        "float" => "a float",
        "boolean" => "a boolean",
        "datetime" => "a date",
        "array" | "array of tables" => "an array",
        _ => "a table",
    }
}

fn int_range(signed: bool, bits: u8) -> (i128, i128) {
    match (signed, bits) {
        (true, 128) => (i128::MIN, i128::MAX),
        (true, bits) => (-(1i128 << (bits - 1)), (1i128 << (bits - 1)) - 1),
        (false, bits) if bits >= 127 => (0, i128::MAX),
        (false, bits) => (0, (1i128 << bits) - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structs_have_their_fields_and_no_others() {
        let pair = Schema::Tuple(vec![Schema::Bool; 2]);
        let schema = Schema::Struct("Two".into(), vec![("both".into(), pair)]);
        let read = |text: &str| value(&text.parse().unwrap(), &schema, false).map_err(|why| why.message);
        assert_eq!(read("'Two { both: [true, false] }'"), Ok(read("{ both = [true, false] }").unwrap()));
        assert_eq!(read("{ both = [true, false], more = 1 }"), Err("Two has no field `more`".into()));
    }

    #[test]
    fn only_an_integer_beyond_the_range_of_toml_is_quoted() {
        let read = |text: &str| value(&text.into(), &Schema::Int { signed: false, bits: 64 }, false);
        assert_eq!(read("18446744073709551615"), Ok(Value::Int(u64::MAX.into())));
        assert_eq!(read("7").unwrap_err().message, "expected an integer, found a string");
    }

    #[test]
    fn durations() {
        let check = |text: &str, expect: Option<u64>| assert_eq!(parse_duration(text), expect, "{text}");
        check("500ms", Some(500));
        check("2s", Some(2000));
        check("1.5s", Some(1500));
        check("3min", Some(180_000));
        check("1h", Some(3_600_000));
        check("500", None);
        check("0.5ms", None);
        check("s", None);
        check("-1s", None);
    }
}
