//! Values as text: what `call` reads from the shell and `inspect` prints, close to Rust's own notation.
//!
//! `42`, `true`, `1.5ms`, `"text"`, `b"\x00raw"` or `0x00ff`, `(1, 2)`, `[1, 2]`, `None`, `Some(3)`, `Point { x: 1, y: 2 }`,
//! `Shape::Circle(4)` or just `Circle(4)`, `replica.2` or `@2` for addresses, `#route.node.serial` for ids, `session.number`
//! for requests. A `String` or `Bytes` argument that makes up the whole text may be unquoted, and is then taken
//! literally.

mod parser;

use super::Schema;
use crate::data::Bytes;
use crate::value::Value;
use std::fmt::{self, Write};
use std::time::Duration;

/// The error for text that does not parse as a value of the schema.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("expected {expected} at column {}", .at + 1)]
pub struct TextError {
    /// The byte offset of the error.
    pub at: usize,
    /// What was expected at that offset.
    pub expected: String,
}

/// Reads a duration such as `500ms`, `1.5s`, `20µs`, `3min`, `1h`, which must be whole nanoseconds.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_')?;
    let (number, unit) = text.split_at(split);
    let scale: u128 = match unit.trim() {
        "ns" => 1,
        "us" | "µs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "min" | "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };
    let number = number.replace('_', "");
    let (whole, part) = number.split_once('.').unwrap_or((&number, "0"));
    let part = part.trim_end_matches('0');
    let divisor = 10u128.checked_pow(part.len() as u32)?;
    let part = if part.is_empty() { 0 } else { part.parse::<u128>().ok()?.checked_mul(scale)? };
    if part % divisor != 0 {
        return None;
    }
    let nanos = whole.parse::<u128>().ok()?.checked_mul(scale)?.checked_add(part / divisor)?;
    let second = 1_000_000_000;
    Some(Duration::new(u64::try_from(nanos / second).ok()?, (nanos % second) as u32))
}

impl Schema {
    /// Reads a value from text. `roles` are the protocol's, for addresses.
    pub fn parse(&self, text: &str, roles: &[&str]) -> Result<Value, TextError> {
        let bare = text.trim();
        match self {
            Schema::Str if !bare.starts_with('"') => return Ok(Value::str(text)),
            Schema::Bytes if !["\"", "b\"", "0x"].iter().any(|p| bare.starts_with(p)) => {
                return Ok(Value::Bytes(Bytes::copy_from_slice(text.as_bytes())));
            }
            _ => {}
        }
        parser::parse(self, text, roles)
    }

    /// Formats a value so that [`Schema::parse`] can read it back. A value that does not match the schema is formatted
    /// with `Debug`.
    pub fn print(&self, value: &Value, roles: &[&str]) -> String {
        let mut out = String::new();
        self.write(value, roles, &mut out);
        out
    }

    fn write(&self, value: &Value, roles: &[&str], out: &mut String) {
        let fields = |schemas: &[(String, Schema)], items: &[Value], out: &mut String| {
            let tuple = schemas.first().is_some_and(|(name, _)| name == "0");
            if schemas.is_empty() {
                return;
            }
            out.push_str(if tuple { "(" } else { " { " });
            for (i, ((name, schema), item)) in schemas.iter().zip(items).enumerate() {
                out.push_str(if i > 0 { ", " } else { "" });
                if !tuple {
                    let _ = write!(out, "{name}: ");
                }
                schema.write(item, roles, out);
            }
            out.push_str(if tuple { ")" } else { " }" });
        };
        match (self, value) {
            (Schema::Addr(_), Value::Addr(role, index)) => {
                let _ = match roles.get(usize::from(*role)) {
                    Some(name) => write!(out, "{name}.{index}"),
                    None => write!(out, "@{index}"),
                };
            }
            (Schema::Duration, Value::Int(ms)) => {
                let _ = write!(out, "{ms}ms");
            }
            (_, Value::Id(id)) => {
                let _ = write!(out, "{id:?}");
            }
            (_, Value::Req(req)) => {
                let _ = write!(out, "{req:?}");
            }
            (Schema::Int { .. }, Value::Bytes(bytes)) if bytes.len() == 16 => {
                let _ = write!(out, "{}", u128::from_be_bytes(bytes[..].try_into().expect("16 bytes")));
            }
            (Schema::Tuple(schemas), Value::Tuple(items)) if schemas.len() == items.len() => {
                out.push('(');
                for (i, (schema, item)) in schemas.iter().zip(&**items).enumerate() {
                    out.push_str(if i > 0 { ", " } else { "" });
                    schema.write(item, roles, out);
                }
                out.push_str(if items.len() == 1 { ",)" } else { ")" });
            }
            (Schema::Option(schema), Value::Option(Some(item))) => {
                out.push_str("Some(");
                schema.write(item, roles, out);
                out.push(')');
            }
            (Schema::List(schema), Value::List(items)) => {
                out.push('[');
                for (i, item) in items.iter().enumerate() {
                    out.push_str(if i > 0 { ", " } else { "" });
                    schema.write(item, roles, out);
                }
                out.push(']');
            }
            (Schema::Struct(name, schemas), Value::Tuple(items)) if schemas.len() == items.len() => {
                out.push_str(name);
                fields(schemas, items, out);
            }
            (Schema::Enum(_, variants), Value::Variant(index, name, items)) => {
                out.push_str(name);
                if let Some((_, schemas)) = variants.get(*index as usize) {
                    fields(schemas, items, out);
                }
            }
            _ => {
                let _ = write!(out, "{value:?}");
            }
        }
    }
}

/// Formats the type in Rust syntax.
impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_type(f, &[])
    }
}

impl Schema {
    /// Formats the type as the program writes it, with role names for addresses.
    pub fn named(&self, roles: &[&str]) -> String {
        fmt::from_fn(|f| self.write_type(f, roles)).to_string()
    }

    fn write_type(&self, f: &mut fmt::Formatter<'_>, roles: &[&str]) -> fmt::Result {
        match self {
            Schema::Unit => f.write_str("()"),
            Schema::Bool => f.write_str("bool"),
            Schema::Int { signed, bits } => write!(f, "{}{bits}", if *signed { 'i' } else { 'u' }),
            Schema::Duration => f.write_str("Duration"),
            Schema::Str => f.write_str("String"),
            Schema::Bytes => f.write_str("Bytes"),
            Schema::Addr(role) => match roles.get(usize::from(*role)) {
                Some(name) => f.write_str(name),
                None => write!(f, "an address of role {role}"),
            },
            Schema::Id => f.write_str("Id"),
            Schema::Req => f.write_str("Req"),
            Schema::Tuple(items) => {
                f.write_char('(')?;
                for (i, item) in items.iter().enumerate() {
                    write!(f, "{}{}", if i > 0 { ", " } else { "" }, item.named(roles))?;
                }
                f.write_str(if items.len() == 1 { ",)" } else { ")" })
            }
            Schema::Option(item) => write!(f, "Option<{}>", item.named(roles)),
            Schema::List(item) => write!(f, "Vec<{}>", item.named(roles)),
            Schema::Struct(name, _) | Schema::Enum(name, _) => f.write_str(name),
        }
    }
}
