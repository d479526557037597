//! What the compiler tells the runtime and the tools about a protocol: its roles, relations and parameters.

use super::Functions;
#[cfg(doc)]
use super::{Leaves, Outbox, TimerRow, partition_of};
use crate::data::Schema;
use crate::id::Req;
use crate::value::Value;
use crate::wire::{Reader, WireError};
use std::sync::Arc;

/// The description of a compiled protocol.
#[derive(Clone, Default)]
pub struct Descriptor {
    /// Its name.
    pub name: &'static str,
    /// The Rust path of its module, starting with the crate name.
    pub module: &'static str,
    /// Its canonical text, which tools parse. The runtime does not read it.
    pub text: &'static str,
    /// The source location (`file:line`) of each rule of the canonical text.
    pub rule_places: &'static [&'static str],
    /// A hash of its rules and the schemas of its types. Nodes compare fingerprints when they connect.
    pub fingerprint: u64,
    /// The names of the roles, in order.
    pub roles: &'static [&'static str],
    /// The descriptions of the roles, in order.
    pub role_infos: &'static [RoleInfo],
    /// Whether it is declared `sharded`. The partitions with one number then form a *shard*: an independent copy of the protocol.
    pub is_sharded: bool,
    /// The tags of the requests of a sharded protocol that name their shard, instead of having a key.
    pub per_shard_requests: &'static [u16],
    /// The tags of the requests that any instance of their role can respond to. A busy client spreads them.
    pub spread_requests: &'static [u16],
    /// Durable state that one part copies to another.
    pub copies: &'static [CopyInfo],
    /// Durable variables of which each partition holds a partial result.
    pub totals: &'static [TotalInfo],
    /// A summary of the rules, which shows whether an upgrade can roll.
    pub derivations: &'static [Derivation],
    /// The `rename` and `drop` statements, in order.
    pub migrations: &'static [Migration],
    /// The state machines, in the order of [`Leaves::machine`].
    pub machines: &'static [MachineInfo],
    /// The parameters that must have the same value at all nodes.
    pub agreed_params: &'static [&'static str],
    /// Whether it may use the numbers of requests as timestamps: in a state machine with sessions, or in its rules.
    pub request_numbers_are_timestamps: bool,
    /// For a service whose requests set its time: how to read that time. Nodes then check it against their clocks.
    pub request_time: Option<RequestTime>,
    /// Requests.
    pub requests: Vec<RequestInfo>,
    /// Messages.
    pub messages: Vec<MessageInfo>,
    /// Parameters.
    pub params: Vec<ParamInfo>,
    /// Tables and views.
    pub tables: Vec<TableInfo>,
    /// Timers.
    pub timers: Vec<TimerInfo>,
    /// Durable events, which nodes emit to the application. Their tags are those in [`Outbox::events`].
    pub events: Vec<MessageInfo>,
    /// The external functions that nodes call. Their tags are those in [`Outbox::calls`].
    pub calls: Vec<CallInfo>,
    /// The implementations of the external functions, if the program has registered them.
    pub functions: Option<Arc<dyn Functions>>,
    /// The relations that appear in WAL records: durable tables, events and state machines.
    pub logged: Vec<LoggedInfo>,
}

impl Descriptor {
    /// The description of a role.
    pub fn role(&self, role: u16) -> &RoleInfo {
        &self.role_infos[usize::from(role)]
    }

    /// The role that `role` is a part of, or `role` itself.
    pub fn whole(&self, role: u16) -> u16 {
        self.role(role).whole.unwrap_or(role)
    }
}

/// Given a request's tag and encoded arguments, returns the time that it sets, in milliseconds since 1970, or 0.
pub(crate) type RequestTime = fn(u16, &[u8]) -> u64;

/// A rule, or another source of rows, such as a timer.
#[derive(Clone, Copy, Debug)]
pub struct Derivation {
    /// The index of the rule in [`Descriptor::rule_places`].
    pub rule: Option<usize>,
    /// The name of the relation that gets a row, or of the request that gets a response.
    pub name: &'static str,
    /// The tag of that relation or request.
    pub head: u16,
    /// The tags of the relations that must have rows, events first.
    pub needs: &'static [u16],
    /// The variants that those rows must have, each after its relation and the type of its column.
    pub patterns: &'static [(u16, fn() -> Schema, &'static str)],
    /// The derived values whose types may contain an enum.
    pub values: &'static [(fn() -> Schema, Term)],
}

/// Where a derived value comes from.
#[derive(Clone, Copy, Debug)]
pub enum Term {
    /// Some part of a row of the relation with this tag.
    Read(u16),
    /// Code that may return any value, with its description.
    Opaque(&'static str),
    /// A constructor and its fields. Its name is `()` for a tuple, `[]` for a list, and `..` for a type's default.
    Build(&'static str, &'static [(&'static str, Term)]),
    /// One of these.
    Any(&'static [Term]),
}

/// A `rename` or `drop` statement.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The role, with all its parts.
    pub role: &'static str,
    /// The stored relation. With a column, the relation's current name.
    pub relation: &'static str,
    /// The stored column.
    pub column: Option<&'static str>,
    /// The new name, or `None` to drop.
    pub to: Option<&'static str>,
}

/// A state machine's description.
#[derive(Clone, Copy, Debug)]
pub struct MachineInfo {
    /// Its name, which is also that of its commands in the WAL.
    pub name: &'static str,
    /// Its role.
    pub role: u16,
    /// Whether the keys of its commands route the requests of a sharded protocol.
    pub is_sharded: bool,
    /// Whether its type is built from [`Sessions`](crate::sessions::Sessions).
    pub has_sessions: bool,
    /// The tag of its relation `next`.
    pub next: u16,
}

/// A role's description.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RoleInfo {
    /// The role that this part was split from. The part has the same instances and addresses as that role.
    pub whole: Option<u16>,
    /// Whether an instance may consist of several nodes.
    pub partitioned: bool,
    /// Whether its nodes restart together with those of the other parts of their instance that share fate.
    pub shares_fate: bool,
    /// Whether the protocol uses `majority()` of it, or of the role that it is a part of.
    pub uses_majority: bool,
    /// Whether the protocol counts its votes: it uses the role's majority, or has a list of its members.
    pub votes: bool,
    /// Whether it runs a state machine.
    pub has_machine: bool,
    /// Whether one of its rules reads `replaced()`, to recover from the loss of its durable state.
    pub reads_replaced: bool,
    /// Whether a key chooses among its instances, in `role.of(key)` or in a request `by` a key.
    pub is_chosen_by_key: bool,
    /// Whether it freezes the partitions of its instance, to apply a change to all of them in one order.
    pub is_sequencer: bool,
}

/// Computes a request's routing value ([`partition_of`]) from its id and encoded arguments. Returns `None` if the
/// arguments are malformed, or if a request to a sharded protocol has no key.
pub type RequestRoute = fn(Req, &mut Reader<'_>) -> Option<u64>;

/// Computes the routing value ([`partition_of`]) of a row, given as a tuple. `None` if the row does not fit the table.
pub type RowRoute = fn(&Value) -> Option<u64>;

/// A request's description.
#[derive(Clone, Debug)]
pub struct RequestInfo {
    /// Its name.
    pub name: &'static str,
    /// Its doc comment.
    pub docs: &'static str,
    /// Its canonical declaration, on which nodes of different versions must agree.
    pub declaration: &'static str,
    /// Its tag on the wire.
    pub tag: u16,
    /// The role that receives it.
    pub role: u16,
    /// Whether a client may retry it at any instance.
    pub resend: bool,
    /// Whether replies and refusals leave without waiting for the responding node's WAL.
    pub early: bool,
    /// The argument whose stable hash chooses the instance.
    pub by: Option<usize>,
    /// Selects the partition, if the role is partitioned.
    pub route: Option<RequestRoute>,
    /// Arguments, without the `Req`.
    pub args: Vec<(&'static str, Schema)>,
    /// The columns of the reply.
    pub reply: Vec<(&'static str, Schema)>,
    /// Type of a refusal.
    pub error: Option<Schema>,
    /// The roles with a rule that responds to it. A client connects to all of them.
    pub answered_by: Vec<u16>,
    /// The tag of the message that reports that the client has gone, if a rule reads that message.
    pub gone: Option<u16>,
}

/// Encodes the message which reports that the client of `req` has gone. `tag` is [`RequestInfo::gone`].
pub fn gone(tag: u16, req: Req, args: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    crate::wire::put_varint(tag.into(), &mut out);
    crate::data::Data::encode(&req, &mut out);
    out.extend_from_slice(args);
    out
}

/// A message's description.
#[derive(Clone, Debug)]
pub struct MessageInfo {
    /// Its name.
    pub name: &'static str,
    /// Its canonical declaration, on which nodes of different versions must agree. Empty unless nodes send it.
    pub declaration: &'static str,
    /// Its tag on the wire.
    pub tag: u16,
    /// The role that receives it.
    pub role: u16,
    /// Columns.
    pub columns: Vec<(&'static str, Schema)>,
}

/// Describes an external function that nodes call. Its results arrive as messages at the calling node.
#[derive(Clone, Debug)]
pub struct CallInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag in [`Outbox::calls`].
    pub tag: u16,
    /// The role that calls it.
    pub role: u16,
    /// How many leading arguments form the key, which the result messages include.
    pub key: usize,
    /// Arguments, the key included.
    pub args: Vec<(&'static str, Schema)>,
    /// Columns of the result.
    pub reply: Vec<(&'static str, Schema)>,
    /// The tag of the success message, which carries the key and the result.
    pub done: u16,
    /// The tag of the failure message, which carries the key and the error.
    pub failed: u16,
}

impl CallInfo {
    /// Parses a row of [`Outbox::calls`]. Returns the call, its encoded key, and all its encoded arguments.
    pub fn of<'c, 'r>(
        calls: &'c [CallInfo],
        row: &'r [u8],
    ) -> Result<(&'c CallInfo, &'r [u8], &'r [u8]), WireError> {
        let mut input = Reader::new(row);
        let tag = input.varint()?;
        let call = calls.iter().find(|call| u64::from(call.tag) == tag);
        let call = call.ok_or(WireError::UnknownTag(u16::try_from(tag).unwrap_or(u16::MAX)))?;
        let args = input.rest();
        for (_, schema) in &call.args[..call.key] {
            schema.decode(&mut input)?;
        }
        Ok((call, &args[..args.len() - input.rest().len()], args))
    }

    /// An id that is equal exactly for calls with the same deployment, name and key, on any node. It depends only on
    /// values, so it survives changes of types and of the wire format.
    pub fn id(&self, deployment: u64, mut key: &[u8]) -> Result<u128, WireError> {
        let mut halves = [5, 6].map(crate::data::StableHasher::new);
        for half in &mut halves {
            half.word(deployment);
            half.bytes(self.name.as_bytes());
        }
        for (_, schema) in &self.args[..self.key] {
            let mut input = Reader::new(key);
            let value = schema.decode(&mut input)?;
            key = input.rest();
            halves.iter_mut().for_each(|half| value.stable_hash(half));
        }
        Ok(u128::from(halves[0].finish()) << 64 | u128::from(halves[1].finish()))
    }

    /// Encodes the message that completes a call, from the encoded result columns or an error.
    pub fn answer(&self, key: &[u8], result: Result<&[u8], &str>) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 + key.len() + result.map_or(0, <[u8]>::len));
        let tag = if result.is_ok() { self.done } else { self.failed };
        crate::wire::put_varint(tag.into(), &mut out);
        out.extend_from_slice(key);
        match result {
            // A function that returns `()` does not know whether the protocol declares that as a column.
            Ok([]) if self.reply.len() == 1 => crate::data::Data::encode(&(), &mut out),
            Ok(result) => out.extend_from_slice(result),
            Err(why) => crate::data::Data::encode(&why.to_string(), &mut out),
        }
        out
    }
}

/// A parameter's description.
#[derive(Clone, Debug)]
pub struct ParamInfo {
    /// Its name.
    pub name: &'static str,
    /// Its type as written.
    pub ty: &'static str,
    /// Its shape.
    pub schema: Schema,
    /// Its default.
    pub default: Option<Value>,
}

/// A state relation's description.
#[derive(Clone, Debug)]
pub struct TableInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag in WAL records.
    pub tag: u16,
    /// Its role.
    pub role: u16,
    /// Survives a crash.
    pub durable: bool,
    /// Only the verifier keeps its rows.
    pub ghost: bool,
    /// Whether each row belongs to a partition, and to which.
    pub routing: TableRouting,
    /// What its declaration says of each row, after `where`.
    pub equations: &'static [Equation],
    /// Columns.
    pub columns: Vec<(&'static str, Schema)>,
}

/// An equation between the columns of a table, on which routings may rely.
#[derive(Clone, Copy, Debug)]
pub struct Equation {
    /// As it is written.
    pub text: &'static str,
    /// Gives 1 for a row that keeps it.
    pub value: RowRoute,
}

impl Equation {
    /// Whether a row keeps it.
    pub fn holds(&self, row: &Value) -> bool {
        (self.value)(row) == Some(1)
    }
}

/// A table or view of which another part keeps a durable copy. The copy receives each row when it is new.
#[derive(Clone, Copy, Debug)]
pub struct CopyInfo {
    /// The role that has the original.
    pub role: u16,
    /// The name of the original.
    pub source: &'static str,
    /// The table in which that role keeps rows until they have arrived.
    pub outbox: &'static str,
    /// The relations in the WAL from which the original is derived, or the original itself.
    pub stored: &'static [&'static str],
    /// The rules of the views that derive it; none for a table.
    pub rules: &'static [&'static str],
}

/// A durable variable of which each partition holds a partial result.
#[derive(Clone, Copy, Debug)]
pub struct TotalInfo {
    /// Its role.
    pub role: u16,
    /// Its name.
    pub name: &'static str,
    /// What combines the partial results: `sum`, `max` or `min`. A sum counts the initial value once.
    pub function: &'static str,
}

/// A relation whose changes are written to the WAL.
#[derive(Clone, Debug)]
pub struct LoggedInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag in WAL records.
    pub tag: u16,
    /// Its role.
    pub role: u16,
    /// How many columns the record of a deletion has.
    pub key: usize,
    /// Columns.
    pub columns: Vec<(&'static str, Schema)>,
    /// For each column, the declared default for stored rows that lack the column.
    pub firsts: Vec<Option<Value>>,
    /// What its rows are.
    pub purpose: Purpose,
}

/// What the rows of a durable relation are. The compiler states it for a program; for stored data,
/// [`Catalog::purpose`](crate::wal::Catalog::purpose) infers it.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Purpose {
    /// A table, variable or event of the user.
    Data,
    /// The commands of the state machine with this name.
    MachineCommands(String),
    /// The snapshots that this state machine has loaded.
    MachineSnapshots(String),
    /// The pieces of a snapshot that this state machine is receiving.
    MachineParts(String),
    /// Unacknowledged `logged` messages of the channel with this name. They are addressed by partition number.
    Outbox(String),
    /// The receiver's record of that channel. It is not needed once the outbox is empty, since later incarnations
    /// restart the numbering.
    Receipts(String),
    /// Rows that `carry` has taken to another partition.
    Carried,
}

impl Purpose {
    /// Whether rows of such a relation are work that has not finished.
    pub fn is_in_flight(&self) -> bool {
        matches!(self, Purpose::Outbox(_) | Purpose::Carried)
    }

    /// Whether such a relation only tracks `logged` messages.
    pub fn is_of_channel(&self) -> bool {
        matches!(self, Purpose::Outbox(_) | Purpose::Receipts(_))
    }
}

/// Which partitions keep the rows of a table.
#[derive(Clone, Copy, Debug)]
pub enum TableRouting {
    /// Not declared, or `routed to partition`. Rows cannot be moved when the number of partitions changes.
    Undeclared,
    /// Each row is stored in one partition.
    By(RowRoute),
    /// Every partition has the same rows.
    All,
}

/// A timer's description.
#[derive(Clone, Debug)]
pub struct TimerInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag in [`TimerRow::timer`].
    pub tag: u16,
    /// Its role.
    pub role: u16,
    /// Columns.
    pub columns: Vec<(&'static str, Schema)>,
}
