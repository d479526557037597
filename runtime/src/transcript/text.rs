//! Prints and parses values in transcripts, with short names for ids and requests.

use anabranch_core::data::{Schema, TextError};
use anabranch_core::id::{Id, Req};
use anabranch_core::value::Value;
use std::collections::BTreeMap;

/// The short names assigned so far.
pub(super) struct Names {
    ids: BTreeMap<Id, usize>,
    /// The protocol's roles.
    pub roles: &'static [&'static str],
}

impl Names {
    /// An empty set of names.
    pub fn new(roles: &'static [&'static str]) -> Names {
        Names { ids: BTreeMap::new(), roles }
    }
}

/// The `Req` with this number in the session of the transcript's only client.
pub(super) fn request(number: u64) -> Req {
    Req { session: 1, number }
}

impl Names {
    /// A row as `(a, b)`.
    pub fn row(&mut self, columns: &[(&'static str, Schema)], row: &Value) -> String {
        let Value::Tuple(items) = row else { return format!("({row:?})") };
        let parts: Vec<String> =
            columns.iter().zip(items.iter()).map(|((_, s), v)| self.value(s, v)).collect();
        format!("({})", parts.join(", "))
    }

    /// A value in the notation of the command line.
    pub fn value(&mut self, schema: &Schema, value: &Value) -> String {
        match (schema, value) {
            (_, Value::Id(id)) => {
                let next = self.ids.len() + 1;
                format!("id{}", self.ids.entry(*id).or_insert(next))
            }
            (_, Value::Req(req)) if req.session == 1 => format!("r{}", req.number),
            (Schema::Tuple(parts), Value::Tuple(items)) => {
                let list = self.list(parts.iter().zip(items.iter()));
                if items.len() == 1 { format!("({list},)") } else { format!("({list})") }
            }
            (Schema::List(inner), Value::List(items)) => {
                format!("[{}]", self.list(items.iter().map(|v| (&**inner, v))))
            }
            (Schema::Option(inner), Value::Option(Some(value))) => {
                format!("Some({})", self.value(inner, value))
            }
            (Schema::Struct(name, fields), Value::Tuple(items)) => self.fields(name, fields, items),
            (Schema::Enum(_, variants), Value::Variant(index, name, items)) => {
                let fields = variants.get(*index as usize).map_or(&[][..], |v| &v.1[..]);
                self.fields(name, fields, items)
            }
            _ => schema.print(value, self.roles),
        }
    }

    fn list<'a>(&mut self, items: impl Iterator<Item = (&'a Schema, &'a Value)>) -> String {
        let parts: Vec<String> = items.map(|(s, v)| self.value(s, v)).collect();
        parts.join(", ")
    }

    fn fields(&mut self, name: &str, fields: &[(String, Schema)], items: &[Value]) -> String {
        if fields.is_empty() {
            return name.to_string();
        }
        if fields[0].0 == "0" {
            return format!("{name}({})", self.list(fields.iter().map(|f| &f.1).zip(items)));
        }
        let parts: Vec<String> =
            fields.iter().zip(items).map(|((n, s), v)| format!("{n}: {}", self.value(s, v))).collect();
        format!("{name} {{ {} }}", parts.join(", "))
    }

    /// Parses a value, in which names such as `id1` stand for ids.
    pub fn parse(&self, schema: &Schema, text: &str) -> Result<Value, TextError> {
        let mut spelled = text.to_owned();
        loop {
            // The parser fails at each short name, but not at similar text inside a string.
            let error = match schema.parse(&spelled, self.roles) {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let word = spelled
                .get(error.at..)
                .and_then(|rest| rest.split(|c: char| !c.is_alphanumeric()).next())
                .unwrap_or("");
            let Some((id, _)) = self.ids.iter().find(|(_, n)| word == format!("id{n}")) else {
                return Err(error);
            };
            spelled.replace_range(
                error.at..error.at + word.len(),
                &Schema::Id.print(&Value::Id(*id), self.roles),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch_core::data::Data;

    #[test]
    fn printed_values_parse_back() {
        type Row = (String, Option<Id>, Vec<Id>);
        let id = |serial| Id { route: 3, node: 1, serial };
        let row: Row = ("id1".into(), Some(id(7)), vec![id(8), id(7)]);
        let mut names = Names::new(&[]);
        let text = names.value(&Row::schema(), &row.to_value());
        assert_eq!(text, r#"("id1", Some(id1), [id2, id1])"#);
        assert_eq!(names.parse(&Row::schema(), &text), Ok(row.to_value()));
        assert!(names.parse(&Schema::Id, "id3").is_err() && names.parse(&Schema::Bool, "id1").is_err());
    }
}
