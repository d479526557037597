//! Reads JSON text into the wire form of a schema, without building a tree.

use super::{Format, JsonError, in_some, is_json, is_unnamed, parse};
use anabranch_core::data::{Bytes, Data, Schema};
use anabranch_core::value::Value;
use anabranch_core::wire::put_varint;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// How deeply the arrays and objects of a [`Json`](super::Json) value may nest.
const DEPTH: usize = 128;

/// The start of a text, for a message.
fn shortened(text: &str) -> Cow<'_, str> {
    text.char_indices().nth(200).map_or(text.into(), |(end, _)| format!("{}…", &text[..end]).into())
}

/// Wraps an error that may quote a long value.
fn brief(source: impl std::error::Error + Send + Sync + 'static) -> JsonError {
    let error = JsonError::caused("", source);
    JsonError { message: shortened(&error.message).into_owned(), source: error.source }
}

/// A [`JsonError`] with a formatted message.
macro_rules! invalid {
    ($($message:tt)*) => { JsonError::new(format!($($message)*)) };
}

impl Format<'_> {
    /// Encodes the members of a JSON object as these columns.
    ///
    /// # Errors
    /// If the text is no JSON, is ambiguous, or does not match. The message names the field.
    pub fn read_columns(&self, columns: &[(&str, Schema)], text: &str) -> Result<Vec<u8>, JsonError> {
        let raw = serde_json::from_str::<&RawValue>(text).map_err(JsonError::syntax)?.get();
        if !raw.starts_with('{') {
            return Err(JsonError::new(
                "the body must be a JSON object, with a member for each argument".into(),
            ));
        }
        let mut out = Vec::new();
        self.read_members(columns, raw, &mut out).map(|()| out)
    }

    /// Appends the wire form of `raw`, which is valid JSON without whitespace around it.
    pub(super) fn read(&self, schema: &Schema, raw: &str, out: &mut Vec<u8>) -> Result<(), JsonError> {
        let mismatch = || invalid!("`{schema}` is expected, not {}", shortened(raw));
        match (schema, raw.as_bytes()[0]) {
            _ if is_json(schema) => {
                let mut text = String::new();
                normalize(raw, DEPTH, &mut text)?;
                text.encode(out);
            }
            (Schema::Unit, b'n') => ().encode(out),
            (Schema::Bool, first @ (b't' | b'f')) => (first == b't').encode(out),
            (Schema::Option(_), b'n') => out.push(0),
            (Schema::Option(inner), _) => {
                out.push(1);
                self.read(inner, in_some(raw).unwrap_or(raw), out)?;
            }
            (Schema::List(inner), b'[') => {
                let (start, mut count, mut length) = (out.len(), 0, Vec::new());
                each(raw, |_, item| {
                    count += 1;
                    self.read(inner, item, out)?;
                    let most = self.most_bytes.filter(|most| out.len() > *most);
                    most.map_or(Ok(()), |most| Err(invalid!("the encoded arguments exceed {most} bytes")))
                })?;
                put_varint(count, &mut length);
                out.splice(start..start, length);
            }
            (Schema::Tuple(parts), b'[') => {
                out.extend(parts.is_empty().then_some(0));
                self.read_items(parts.iter(), raw, out, &mismatch)?;
            }
            (Schema::Struct(_, fields), _) => {
                out.extend(fields.is_empty().then_some(0));
                self.read_fields(schema, fields, raw, out)?;
            }
            (Schema::Enum(_, variants), first @ (b'"' | b'{')) => {
                let mut only = if first == b'"' { Some((string(raw)?.into_owned(), "{}")) } else { None };
                let several = || invalid!("`{schema}` is an object with one member, not {}", shortened(raw));
                if first == b'{' {
                    each(raw, |name, inside| {
                        only.replace((name.into(), inside)).map_or(Ok(()), |_| Err(several()))
                    })?;
                }
                let (name, inside) = only.ok_or_else(several)?;
                let index = variants.iter().position(|(known, _)| *known == name);
                let index = index
                    .ok_or_else(|| invalid!("there is no variant `{}` in `{schema}`", shortened(&name)))?;
                put_varint(index as u64, out);
                self.read_fields(schema, &variants[index].1, inside, out)?;
            }
            (Schema::Int { .. }, b'-' | b'0'..=b'9') => {
                let n = integer(raw).ok_or_else(|| invalid!("{} is not an integer", shortened(raw)))?;
                schema.encode(&Value::Int(n), out).map_err(|_| invalid!("{n} does not fit `{schema}`"))?;
            }
            (_, b'"') => self.read_string(schema, &string(raw)?, out)?,
            _ => return Err(mismatch()),
        }
        Ok(())
    }

    fn read_string(&self, schema: &Schema, text: &str, out: &mut Vec<u8>) -> Result<(), JsonError> {
        let value = match (schema, self.bytes) {
            (Schema::Str, _) => Value::str(text),
            (Schema::Bytes, Some(encoding)) => {
                let bytes = (encoding.decode)(text);
                Value::Bytes(
                    bytes.ok_or_else(|| invalid!("{:?} is not {}", shortened(text), encoding.name))?.into(),
                )
            }
            // `Schema::parse` would skip whitespace before a literal.
            (Schema::Bytes, None) if text.starts_with(char::is_whitespace) => {
                Value::Bytes(Bytes::copy_from_slice(text.as_bytes()))
            }
            // In a string, these would have their bytes in the other encoding.
            (Schema::Tuple(_) | Schema::List(_), Some(_)) => {
                return Err(invalid!("`{schema}` is an array, not the string {:?}", shortened(text)));
            }
            // Large integers, durations, bytes, ids and addresses.
            _ => schema.parse(text, self.roles).map_err(brief)?,
        };
        self.layout.map_or(Ok(()), |layout| layout.has_all(&value, self.roles)).map_err(brief)?;
        schema.encode(&value, out).map_err(brief)
    }

    /// Reads the fields of the struct or enum `of`.
    fn read_fields(
        &self,
        of: &Schema,
        fields: &[(String, Schema)],
        raw: &str,
        out: &mut Vec<u8>,
    ) -> Result<(), JsonError> {
        let mismatch = || invalid!("`{of}` is expected, not {}", shortened(raw));
        match (fields, is_unnamed(fields), raw.as_bytes()[0]) {
            ([(_, only)], true, _) => self.read(only, raw, out),
            (_, true, b'[') => self.read_items(fields.iter().map(|(_, field)| field), raw, out, &mismatch),
            (_, false, b'{') => self.read_members(fields, raw, out),
            _ => Err(mismatch()),
        }
    }

    fn read_items<'s>(
        &self,
        mut parts: impl Iterator<Item = &'s Schema>,
        raw: &str,
        out: &mut Vec<u8>,
        mismatch: &dyn Fn() -> JsonError,
    ) -> Result<(), JsonError> {
        each(raw, |_, item| self.read(parts.next().ok_or_else(mismatch)?, item, out))?;
        parts.next().map_or(Ok(()), |_| Err(mismatch()))
    }

    fn read_members(
        &self,
        fields: &[(impl AsRef<str>, Schema)],
        raw: &str,
        out: &mut Vec<u8>,
    ) -> Result<(), JsonError> {
        let mut members = vec![None; fields.len()];
        each(raw, |name, member| {
            let at = fields.iter().position(|(known, _)| known.as_ref() == name).ok_or_else(|| {
                let known = Vec::from_iter(fields.iter().map(|(known, _)| known.as_ref())).join(", ");
                invalid!("there is no field `{}` among ({known})", shortened(name))
            })?;
            members[at].replace(member).map_or(Ok(()), |_| Err(twice(name)))
        })?;
        fields.iter().zip(members).try_for_each(|((name, schema), member)| {
            let name = name.as_ref();
            match member {
                Some(member) => {
                    self.read(schema, member, out).map_err(|why| JsonError::caused(&format!("{name}: "), why))
                }
                // Optional fields may be omitted.
                None => self.read(schema, "null", out).map_err(|_| invalid!("the field `{name}` is missing")),
            }
        })
    }
}

fn twice(name: &str) -> JsonError {
    invalid!("the member `{}` is given twice", shortened(name))
}

fn string(raw: &str) -> Result<Cow<'_, str>, JsonError> {
    match raw.contains('\\') {
        true => serde_json::from_str::<String>(raw)
            .map(Cow::from)
            .map_err(|error| JsonError::caused("in a string: ", error)),
        false => Ok(raw[1..raw.len() - 1].into()),
    }
}

/// The value of a number, if it is exactly an integer. `1200.0` and `1.2e3` count where an `f64` is exact.
fn integer(raw: &str) -> Option<i128> {
    let digits = |number: &str| number.replace(['-', '.'], "").trim_matches('0').to_string();
    raw.parse().ok().or_else(|| {
        let n = raw.parse::<f64>().ok().filter(|n| n.abs() < 2f64.powi(53) && n.fract() == 0.0)? as i128;
        (digits(raw.split(['e', 'E']).next()?) == digits(&n.to_string())).then_some(n)
    })
}

/// Appends JSON without whitespace and with sorted members, so that equal values have equal text.
fn normalize(raw: &str, depth: usize, out: &mut String) -> Result<(), JsonError> {
    let Some(end) = ['}', ']'].into_iter().find(|end| raw.ends_with(*end)) else {
        return parse(raw.as_bytes()).map(|value| *out += &value.to_string()).map_err(brief);
    };
    let depth = depth.checked_sub(1).ok_or_else(|| invalid!("more than {DEPTH} levels are nested"))?;
    out.push_str(&raw[..1]);
    let (start, mut members) = (out.len(), BTreeMap::new());
    let mut append = |name: Option<String>, value| {
        out.extend((out.len() > start).then_some(','));
        out.extend(name.map(|name| format!("{}:", serde_json::Value::from(name))));
        normalize(value, depth, out)
    };
    each(raw, |name, value| match end {
        '}' => members.insert(name.to_string(), value).map_or(Ok(()), |_| Err(twice(name))),
        _ => append(None, value),
    })?;
    members.into_iter().try_for_each(|(name, value)| append(Some(name), value))?;
    out.push(end);
    Ok(())
}

/// Visits the members of an object, or the items of an array, whose names are empty. `raw` is valid JSON.
///
/// Each level of nesting passes over its text, and serde would validate long strings again each time.
fn each<'t>(
    raw: &'t str,
    mut visit: impl FnMut(&str, &'t str) -> Result<(), JsonError>,
) -> Result<(), JsonError> {
    let (mut name, mut start, mut at, mut depth) = (Cow::Borrowed(""), 1, 1, 0_usize);
    while at < raw.len() {
        match (raw.as_bytes()[at], depth) {
            (b'"', _) => at = closing_quote(raw, at),
            (b':', 0) => (name, start) = (string(raw[start..at].trim_ascii())?, at + 1),
            (b',' | b']' | b'}', 0) => {
                let value = raw[start..at].trim_ascii();
                if !value.is_empty() {
                    visit(&name, value)?;
                }
                start = at + 1;
            }
            (b'[' | b'{', _) => depth += 1,
            (b']' | b'}', _) => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    Ok(())
}

/// The end of the string that opens at `at` in valid JSON.
fn closing_quote(raw: &str, mut at: usize) -> usize {
    loop {
        at += 1 + raw[at + 1..].find('"').expect("the JSON is valid");
        if raw[..at].bytes().rev().take_while(|&byte| byte == b'\\').count().is_multiple_of(2) {
            return at;
        }
    }
}
