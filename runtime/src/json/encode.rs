//! Writes the wire form of a schema as JSON text, without building a tree.

use super::{Format, is_json, is_none, is_unnamed};
use anabranch_core::data::{Data, Schema};
use anabranch_core::value::Value;
use anabranch_core::wire::{Reader, WireError};
use serde_json::value::RawValue;
use std::fmt::Write;

/// Appends a JSON string.
fn quote(text: &str, out: &mut String) {
    // Without an early exit, this loop is vectorised.
    match text.bytes().fold(false, |found, byte| found | (byte < b' ') | (byte == b'"') | (byte == b'\\')) {
        true => *out += &serde_json::to_string(text).expect("a string is JSON"),
        false => out.extend(["\"", text, "\""]),
    }
}

impl Format<'_> {
    /// Appends an object with a member for each column.
    ///
    /// # Errors
    /// If the input does not have these columns.
    pub fn write_columns(
        &self,
        columns: &[(impl AsRef<str>, Schema)],
        input: &mut Reader<'_>,
        out: &mut String,
    ) -> Result<(), WireError> {
        out.push('{');
        for (at, (name, schema)) in columns.iter().enumerate() {
            // Names are identifiers, which need no escapes.
            out.extend([if at == 0 { "\"" } else { ",\"" }, name.as_ref(), "\":"]);
            self.write(schema, input, out)?;
        }
        out.push('}');
        Ok(())
    }

    /// Appends a value. Ids, addresses, and integers that not every JSON parser represents exactly become strings.
    ///
    /// # Errors
    /// If the input does not have this schema.
    pub fn write(&self, schema: &Schema, input: &mut Reader<'_>, out: &mut String) -> Result<(), WireError> {
        match schema {
            _ if is_json(schema) => {
                let text = String::decode(input)?;
                match serde_json::from_str::<&RawValue>(&text) {
                    Ok(raw) => *out += raw.get(),
                    Err(_) => quote(&text, out),
                }
            }
            Schema::Str => quote(
                str::from_utf8(input.bytes()?).map_err(|_| WireError::Invalid("String: not UTF-8"))?,
                out,
            ),
            Schema::Bytes if let Some(encoding) = self.bytes => {
                quote(&(encoding.encode)(input.bytes()?), out)
            }
            Schema::Option(_) if !bool::decode(input)? => *out += "null",
            Schema::Option(inner) => {
                let start = out.len();
                self.write(inner, input, out)?;
                if is_none(&out[start..]) {
                    out.insert_str(start, "{\"Some\":");
                    out.push('}');
                }
            }
            Schema::List(inner) => {
                self.write_items(std::iter::repeat_n(&**inner, input.length()?), input, out)?
            }
            Schema::Tuple(parts) => {
                input.take(parts.is_empty().into())?;
                self.write_items(parts.iter(), input, out)?;
            }
            Schema::Struct(_, fields) => {
                input.take(fields.is_empty().into())?;
                self.write_fields(fields, input, out)?;
            }
            Schema::Enum(_, variants) => {
                let variant = usize::try_from(input.varint()?).ok().and_then(|index| variants.get(index));
                let (name, fields) = variant.ok_or(WireError::Invalid("enum"))?;
                if fields.is_empty() {
                    out.extend(["\"", name, "\""]);
                } else {
                    out.extend(["{\"", name, "\":"]);
                    self.write_fields(fields, input, out)?;
                    out.push('}');
                }
            }
            _ => match schema.decode(input)? {
                Value::Unit => *out += "null",
                Value::Bool(yes) => *out += if yes { "true" } else { "false" },
                Value::Int(n) if n.unsigned_abs() < 1 << 53 => _ = write!(out, "{n}"),
                Value::Int(n) => _ = write!(out, "\"{n}\""),
                value => quote(&schema.print(&value, self.roles), out),
            },
        }
        Ok(())
    }

    /// Named fields are an object, several unnamed fields an array, and a single unnamed field stands for itself.
    fn write_fields(
        &self,
        fields: &[(String, Schema)],
        input: &mut Reader<'_>,
        out: &mut String,
    ) -> Result<(), WireError> {
        match (fields, is_unnamed(fields)) {
            ([(_, only)], true) => self.write(only, input, out),
            (_, true) => self.write_items(fields.iter().map(|(_, field)| field), input, out),
            (_, false) => self.write_columns(fields, input, out),
        }
    }

    fn write_items<'s>(
        &self,
        items: impl Iterator<Item = &'s Schema>,
        input: &mut Reader<'_>,
        out: &mut String,
    ) -> Result<(), WireError> {
        out.push('[');
        for (at, schema) in items.enumerate() {
            out.extend((at > 0).then_some(','));
            self.write(schema, input, out)?;
        }
        out.push(']');
        Ok(())
    }
}
