//! Describes how format 2 stored a durable relation, and converts single rows.
//!
//! Values have the same encoding in both formats, with two exceptions:
//! - A `Duration` was a number of milliseconds.
//! - The snapshot of a `Sessions` state machine had no timestamps.

use crate::exit::Result;
use anabranch::core::code::{PUT, log};
use anabranch::core::data::{Bytes, Data, Schema};
use anabranch::core::node::Purpose;
use anabranch::core::node::{LoggedInfo, Protocol};
use anabranch::core::sessions::REMEMBERED_FOR;
use anabranch::core::value::Value;
use anabranch::core::wire::{Reader, WireError, put_varint};
use anyhow::{Context, bail};

/// The kind of data that a relation stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A table or a variable.
    Table,
    /// A durable event. Its rows are in WAL records only.
    Event,
    /// The commands of a state machine: slot and command.
    Command,
    /// The snapshot of a state machine (`NAME.load`): next slot and bytes.
    MachineSnapshot,
}

/// Converts a format 2 value to the current type of its column.
pub type Upgrade = Box<dyn Fn(Value) -> Result<Value>>;

/// A column as format 2 stored it.
pub struct Column {
    /// The column's type in format 2.
    pub schema: Schema,
    /// Converts the column's values.
    pub upgrade: Upgrade,
}

impl Column {
    /// A column whose values need no conversion.
    pub fn plain(schema: Schema) -> Column {
        Column { schema, upgrade: Box::new(anyhow::Ok::<Value>) }
    }
}

/// A durable relation as format 2 stored it.
pub struct Relation {
    /// The relation's name.
    pub name: &'static str,
    /// The kind of data that the relation stores.
    pub kind: Kind,
    /// The tag in format 2 WAL records, if it is known without reading them.
    pub tag: Option<u64>,
    /// The number of columns in a deletion.
    pub key: usize,
    /// The columns in format 2.
    pub columns: Vec<Column>,
    /// The relation of this program that receives the rows. With `None`, the rows are dropped.
    pub target: Option<LoggedInfo>,
}

/// The fingerprint that format 2 stored for a program with this text and these types.
pub fn format2_fingerprint(protocol: &dyn Protocol) -> u64 {
    let requests =
        protocol.requests.iter().map(|r| format!("{} {:?} {:?} {:?}", r.name, r.args, r.reply, r.error));
    let messages = protocol.messages.iter().map(|m| format!("{} {:?}", m.name, m.columns));
    let params = protocol.params.iter().map(|p| format!("{} {:?}", p.name, p.schema));
    let tables = protocol.tables.iter().map(|t| format!("{} {:?}", t.name, t.columns));
    let mut hasher = anabranch::core::data::StableHasher::new(1);
    hasher.bytes(protocol.text.as_bytes());
    requests.chain(messages).chain(params).chain(tables).for_each(|text| hasher.bytes(text.as_bytes()));
    hasher.finish()
}

impl Relation {
    /// The durable relations of a role in declaration order, assuming that their declarations are unchanged.
    pub fn all(protocol: &dyn Protocol, role: u16) -> Vec<Relation> {
        let uses_sessions = |machine: &str| {
            protocol
                .machines
                .iter()
                .any(|info| info.role == role && info.name == machine && info.has_sessions)
                && protocol
                    .logged
                    .iter()
                    .any(|info| info.name == machine && is_session_command(&info.columns[1].1))
        };
        let mut relations = Vec::new();
        for info in protocol.logged.iter().filter(|info| info.role == role) {
            let mut columns: Vec<Column> =
                info.columns.iter().map(|(_, schema)| Column::plain(stored_schema(schema))).collect();
            let kind = match &info.purpose {
                // Format 2 had no snapshots in parts.
                Purpose::MachineParts(_) => continue,
                Purpose::MachineSnapshots(machine) => {
                    if uses_sessions(machine) {
                        let outcomes = reply_schemas(protocol);
                        columns[1].upgrade = Box::new(move |snapshot| upgrade_sessions(&snapshot, &outcomes));
                    }
                    Kind::MachineSnapshot
                }
                Purpose::MachineCommands(machine) => {
                    if uses_sessions(machine) {
                        columns[1].upgrade = Box::new(check_session_command);
                    }
                    Kind::Command
                }
                _ if protocol.tables.iter().any(|table| table.tag == info.tag) => Kind::Table,
                _ => Kind::Event,
            };
            let target = Some(info.clone());
            relations.push(Relation { name: info.name, kind, tag: None, key: info.key, columns, target });
        }
        relations
    }

    /// Sets the tag for a program whose text is exactly the text of the program that wrote the data.
    ///
    /// Tags count all declared relations. The only difference is that each state machine has two more relations, `ask`
    /// and `answer`. They follow `load`, whose tag is that of `next` plus 3.
    pub fn derive_tag(&mut self, protocol: &dyn Protocol) {
        let Some(target) = &self.target else { return };
        let machines = protocol.machines.iter().filter(|machine| machine.next + 3 < target.tag).count();
        self.tag = Some(u64::from(target.tag) - 2 * machines as u64);
    }

    /// Decodes an inserted row, or the key of a deleted row.
    pub fn decode(
        &self,
        operation: u8,
        input: &mut Reader<'_>,
    ) -> std::result::Result<Vec<Value>, WireError> {
        let columns = match (operation, self.kind) {
            (PUT, _) => &self.columns[..],
            (_, Kind::Table) => &self.columns[..self.key],
            _ => return Err(WireError::Invalid("deletion")),
        };
        columns.iter().map(|column| column.schema.decode(input)).collect()
    }

    /// Appends a result of [`Relation::decode`] to `out`, as an entry of the current format.
    pub fn encode(&self, operation: u8, row: Vec<Value>, out: &mut Vec<u8>) -> Result<()> {
        let Some(target) = &self.target else { return Ok(()) };
        log(out, target.tag.into(), operation);
        for ((value, column), (name, schema)) in row.into_iter().zip(&self.columns).zip(&target.columns) {
            let in_column = || format!("column `{name}` of `{}`", self.name);
            let value = (column.upgrade)(value).with_context(in_column)?;
            schema.encode(&value, out).with_context(in_column)?;
        }
        Ok(())
    }
}

/// Replaces each `Duration` with `u64`. [`Schema::encode`] accepts an integer for a `Duration`, as milliseconds.
fn stored_schema(schema: &Schema) -> Schema {
    fn fields(fields: &[(String, Schema)]) -> Vec<(String, Schema)> {
        fields.iter().map(|(name, schema)| (name.clone(), stored_schema(schema))).collect()
    }
    match schema {
        Schema::Duration => u64::schema(),
        Schema::Tuple(items) => Schema::Tuple(items.iter().map(stored_schema).collect()),
        Schema::Option(item) => Schema::Option(Box::new(stored_schema(item))),
        Schema::List(item) => Schema::List(Box::new(stored_schema(item))),
        Schema::Struct(name, all) => Schema::Struct(name.clone(), fields(all)),
        Schema::Enum(name, variants) => {
            let variants = variants.iter().map(|(variant, all)| (variant.clone(), fields(all)));
            Schema::Enum(name.clone(), variants.collect())
        }
        other => other.clone(),
    }
}

/// Whether this is `Option<(Req, _)>`, the command type of `Sessions`.
fn is_session_command(schema: &Schema) -> bool {
    let Schema::Option(item) = schema else { return false };
    matches!(item.as_ref(), Schema::Tuple(items) if matches!(items[..], [Schema::Req, _]))
}

/// Refuses a command that `Sessions` could treat differently than it did with format 2.
///
/// Format 2 clients numbered their requests from 1. `Sessions` reads these numbers as microseconds, and skips a request
/// of an unknown session that is [`REMEMBERED_FOR`] older than the newest request. Below that limit it skips none.
pub fn check_session_command(command: Value) -> Result<Value> {
    let limit = REMEMBERED_FOR.as_micros() as u64;
    if let Value::Option(Some(pair)) = &command
        && let [Value::Req(req), _] = pair.columns()
        && req.number >= limit
    {
        bail!(
            "one client sent more than {limit} requests, and replaying them could skip requests of other clients\n  help: \
             restart the clients, and run the old program until each node has written a new snapshot"
        );
    }
    Ok(command)
}

/// The types that requests return. A [`Protocol`] does not describe the outcomes of its state machines, but a program
/// uses `Sessions` in order to return them to clients.
fn reply_schemas(protocol: &dyn Protocol) -> Vec<Schema> {
    let mut schemas = Vec::new();
    for request in &protocol.requests {
        let columns: Vec<Schema> = request.reply.clone().into_iter().map(|(_, schema)| schema).collect();
        schemas.extend(columns.iter().cloned());
        schemas.push(Schema::Tuple(columns));
    }
    schemas
}

/// Converts the snapshot of a `Sessions` with the first outcome type that decodes it. The state machine checks the
/// result with the real type when the converted data is replayed.
fn upgrade_sessions(snapshot: &Value, outcomes: &[Schema]) -> Result<Value> {
    let converted = Bytes::from_value(snapshot)
        .and_then(|old| outcomes.iter().find_map(|outcome| add_timestamps(&old, outcome)));
    let converted =
        converted.context("the outcomes in this `Sessions` snapshot have the type of no reply")?;
    Ok(Value::Bytes(converted.into()))
}

/// Adds the time of the newest request and the last use of each session. Both are 0, so the old sessions keep
/// filtering duplicates until the first request of a current client arrives.
fn add_timestamps(old: &[u8], outcome: &Schema) -> Option<Vec<u8>> {
    let outcomes = Schema::List(Box::new(Schema::Tuple(vec![u64::schema(), outcome.clone()])));
    let stored_outcomes = stored_schema(&outcomes);
    let (mut input, mut out) = (Reader::new(old), Vec::new());
    Bytes::decode(&mut input).ok()?.encode(&mut out);
    0u64.encode(&mut out);
    let sessions = input.length().ok()?;
    put_varint(sessions as u64, &mut out);
    for _ in 0..sessions {
        (u64::decode(&mut input).ok()?, 0u64).encode(&mut out);
        outcomes.encode(&stored_outcomes.decode(&mut input).ok()?, &mut out).ok()?;
    }
    input.is_empty().then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use anabranch::Req;
    use std::time::Duration;

    #[test]
    fn durations_are_read_as_milliseconds() {
        let (mut old, mut new) = (Vec::new(), Vec::new());
        vec![Some(1500u64)].encode(&mut old);
        let schema = <Vec<Option<Duration>>>::schema();
        let value = stored_schema(&schema).decode(&mut Reader::new(&old)).unwrap();
        schema.encode(&value, &mut new).unwrap();
        assert_eq!(<Vec<Option<Duration>>>::decode_all(&new), Ok(vec![Some(Duration::from_millis(1500))]));
    }

    #[test]
    fn request_numbers_that_would_expire_sessions_are_refused() {
        let command = |number: u64| Some((Req { session: 1, number }, 7u8)).to_value();
        let limit = REMEMBERED_FOR.as_micros() as u64;
        assert!(check_session_command(command(limit - 1)).is_ok());
        assert!(check_session_command(command(limit)).is_err());
    }
}
