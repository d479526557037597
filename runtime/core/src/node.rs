//! What a compiled role is to its driver: the TCP runtime, the simulator, or a test.
//!
//! A node does no I/O. The driver hands it messages, requests and due timer rows, asks it to run a tick,
//! and carries out what the tick put into the [`Outbox`]. Obligations of the driver:
//! - while [`Node::deferred`] holds, tick again before handing over anything that newly arrived
//!   (a *macro-step*);
//! - hold a tick's messages and replies until its log record and every earlier one are stable;
//! - after a crash: `restore`, `replay` each record in order, then `begin`, all before the first tick.

use crate::id::Req;
use crate::log::Stored;
use crate::store::machine::Part;
use crate::value::Value;
use crate::wire::{Reader, WireError};
use std::collections::BTreeMap;
use std::sync::Arc;

/// How many instances and partitions each role has; numbers all nodes densely from 0.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Layout {
    /// By role, in the protocol's order.
    pub roles: Vec<RoleLayout>,
}

/// The size of one role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleLayout {
    /// Instances: what `role.len()` says.
    pub instances: u32,
    /// Partitions of each instance.
    pub partitions: u32,
}

/// Where a node stands in the layout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Seat {
    /// The role, by index.
    pub role: u16,
    /// The instance: what `me` is.
    pub instance: u32,
    /// The partition of that instance.
    pub partition: u32,
}

/// A node's dense number in a layout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeIndex(pub u32);

impl Layout {
    /// A layout without partitions.
    pub fn of(instances: &[u32]) -> Layout {
        Layout { roles: instances.iter().map(|&instances| RoleLayout { instances, partitions: 1 }).collect() }
    }
    /// The number of nodes.
    pub fn nodes(&self) -> u32 {
        self.roles.iter().map(|r| r.instances * r.partitions).sum()
    }
    /// The number of the first node of a role.
    #[inline]
    pub fn first(&self, role: u16) -> u32 {
        self.roles[..usize::from(role)].iter().map(|r| r.instances * r.partitions).sum()
    }
    /// A seat's number.
    pub fn index(&self, seat: Seat) -> NodeIndex {
        let partitions = self.roles[usize::from(seat.role)].partitions;
        NodeIndex(self.first(seat.role) + seat.instance * partitions + seat.partition)
    }
    /// The seat with a number; `None` beyond the last node.
    pub fn seat(&self, index: NodeIndex) -> Option<Seat> {
        let mut rest = index.0;
        for (role, size) in self.roles.iter().enumerate() {
            let nodes = size.instances * size.partitions;
            if rest < nodes {
                let (instance, partition) = (rest / size.partitions, rest % size.partitions);
                return Some(Seat { role: role as u16, instance, partition });
            }
            rest -= nodes;
        }
        None
    }
    /// Whether there are all instances that a value names. If not, says which one is missing, by these names of roles.
    pub fn has_all(&self, value: &Value, roles: &[&str]) -> Result<(), String> {
        match value {
            Value::Addr(role, instance) => match self.roles[usize::from(*role)].instances {
                n if *instance < n => Ok(()),
                n => {
                    Err(format!("there is no {}: the deployment has {n}, counted from 0", value.named(roles)))
                }
            },
            Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => {
                items.iter().try_for_each(|item| self.has_all(item, roles))
            }
            Value::Option(Some(item)) => self.has_all(item, roles),
            _ => Ok(()),
        }
    }
    /// A seat's name, as in `participant.2`, in a role of this name; the partition is named only where there are several.
    pub fn seat_name(&self, role: &str, seat: Seat) -> String {
        match self.roles[usize::from(seat.role)].partitions {
            1 => format!("{role}.{}", seat.instance),
            _ => format!("{role}.{}.{}", seat.instance, seat.partition),
        }
    }
}

/// The instance that a key belongs to, by its route ([`Data::route`](crate::data::Data::route)): what `role.of(key)`
/// and `by key` mean.
///
/// The route is hashed once more, lest the instance tell the partition: 4 instances of 4 partitions have 16 nodes for
/// keys, and not 4.
#[inline]
pub fn instance_of(route: u32, instances: u32) -> u32 {
    (crate::data::mix(route.into()) % u64::from(instances.max(1))) as u32
}

/// The partition of an instance that takes what is routed by a value: a route, or a partition's number, counted round.
#[inline]
pub fn partition_of(by: u64, partitions: u32) -> u32 {
    (by % u64::from(partitions.max(1))) as u32
}

/// Everything a node needs to know when it is made.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The whole deployment's layout.
    pub layout: Arc<Layout>,
    /// Which node this is.
    pub seat: Seat,
    /// Deployment parameters by name; absent ones take their default. Integers given for a `Duration` are milliseconds.
    pub params: BTreeMap<String, Value>,
    /// Grows with each restart, from 1; the argument of `start`.
    pub incarnation: u64,
    /// The node had durable state, lost it, and was let begin without: its first tick has the fact `replaced()`.
    pub replaced: bool,
    /// How `unique()` draws.
    pub ids: Ids,
}

impl Setup {
    /// For a node's first life, with parameters as they are declared.
    pub fn first(layout: Arc<Layout>, seat: Seat) -> Setup {
        Setup {
            layout,
            seat,
            params: BTreeMap::new(),
            incarnation: 1,
            replaced: false,
            ids: Ids::Counted { name: 0 },
        }
    }
}

/// How `unique()` draws ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ids {
    /// From a counter: fast; ids depend on the order of evaluation.
    Counted {
        /// A hash of the node's name. Its number may have been another node's, when the deployment had other roles or sizes.
        name: u16,
    },
    /// By a stable hash of node, incarnation, tick, place and binding: two evaluators of the same tick draw
    /// the same ids. For simulation and for comparing engine with interpreter.
    Hashed,
    /// By a stable hash of node, the tick's seed, place and binding: what happened before does not count, so that
    /// explorers recognise a state that they reach in another order. No two ticks of a node may have one seed.
    Seeded,
}

/// The arguments of a tick.
#[derive(Clone, Copy, Debug)]
pub struct TickArgs {
    /// What `now_ms()` says, and what timers are started by.
    pub now_ms: u64,
    /// What `choose`, `index()`, `random()` and jitter depend on.
    pub seed: u64,
}

/// What a tick wants done. Reused from tick to tick; the driver clears what it has taken.
#[derive(Clone, Debug, Default)]
pub struct Outbox {
    /// Messages by receiving node ([`NodeIndex`]); empty batches are common.
    pub batches: Vec<Batch>,
    /// Numbers of the non-empty batches, in order of first use.
    pub dirty: Vec<NodeIndex>,
    /// Answers to clients.
    pub replies: Vec<Reply>,
    /// Sessions of clients to which answers were left out, since the tick had no room for them.
    pub flooded: Vec<u64>,
    /// Durable changes: this tick's log record, empty if there were none.
    pub log: Vec<u8>,
    /// Rows of durable events, for the application: each the relation's tag (its number in the protocol), then its
    /// columns. To be handed over once the log record is stable. They are in the record too, so that the first
    /// tick after a recovery gives again those of replayed records.
    pub events: Batch,
    /// Calls of functions outside, written like messages: the relation's tag, then its columns. They leave once the log record
    /// is stable, and are not in it: a crash forgets them.
    pub calls: Batch,
    /// Matches of rules that were given up since their arithmetic had no value ([`crate::arith`]).
    pub lost: crate::arith::Lost,
    /// Whether nobody reads `events`, so that a node may leave it empty.
    pub discards_events: bool,
    /// Of compiled code, within a tick: what is still to be copied.
    pub(crate) late: crate::code::Late,
    /// Long runs of messages to several nodes, which stand in none of their batches. `None` unless a host takes them so.
    pub(crate) shared: Option<Vec<(crate::code::Nodes, Batch)>>,
}

/// Encoded messages to one node. Each message is its relation's tag, then its columns.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    /// The messages, one behind the other.
    pub bytes: Vec<u8>,
    /// Where each ends in `bytes`.
    pub ends: Vec<u32>,
}

/// An answer to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// Which request.
    pub req: Req,
    /// The request's tag.
    pub request: u16,
    /// What to say.
    pub answer: Answer,
}

/// What a node says to a request. The first answer counts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The encoded reply columns.
    Reply(crate::data::Bytes),
    /// The encoded error: it was not done, and will not be.
    Refuse(crate::data::Bytes),
    /// Ask this instance of the request's role.
    Redirect(u32),
}

/// A row of a timer that may fire.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TimerRow {
    /// When it is due, in the clock of [`TickArgs::now_ms`].
    pub due_ms: u64,
    /// The timer's tag.
    pub timer: u16,
    /// Its columns, as a tuple.
    pub row: Value,
}

/// A broken invariant of the program: the node must stop.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Broken {
    /// What happened, in the protocol's words, naming the rules by file and line.
    pub message: String,
}

impl std::fmt::Display for Broken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}
impl std::error::Error for Broken {}

/// One instance (later: one partition of an instance) of a role.
pub trait Node: Send {
    /// Decodes messages into the next tick's inbox and says how many they were. If any is malformed, none
    /// takes effect.
    fn deliver(&mut self, messages: &mut Reader<'_>) -> Result<u32, WireError>;
    /// Puts a client's request into the next tick's inbox.
    fn request(&mut self, tag: u16, req: Req, args: &mut Reader<'_>) -> Result<(), WireError>;
    /// Runs one tick on what is in the inbox.
    fn tick(&mut self, args: &TickArgs, out: &mut Outbox) -> Result<(), Broken>;
    /// Whether the last tick must be followed at once by another.
    fn deferred(&self) -> bool;
    /// Whether the inbox holds anything.
    fn has_input(&self) -> bool;

    /// When the next timer row is due.
    fn next_due_ms(&mut self) -> Option<u64>;
    /// Puts at most `limit` due rows into the inbox and says how many.
    fn fire_due(&mut self, now_ms: u64, limit: usize) -> usize;
    /// All rows that wait, due or not, in a fixed order: for simulators.
    fn waiting(&self) -> Vec<TimerRow>;
    /// Puts one waiting row into the inbox, due or not; false if it does not wait.
    fn fire(&mut self, timer: u16, row: &Value) -> bool;

    /// Gives the durable state, piece by piece: a log record that makes it from nothing.
    fn snapshot(&self, put: &mut dyn FnMut(&[u8]));
    /// About how many durable rows lie in memory one by one, which those of ranges and machines do not: what a fork has to copy.
    fn durable_rows(&self) -> usize {
        0
    }
    /// The length of the images that its durable machines are getting part by part.
    fn coming_bytes(&self) -> u64 {
        0
    }
    /// The durable state, whole.
    fn image(&self) -> Vec<u8> {
        let mut image = Vec::new();
        self.snapshot(&mut |piece| image.extend_from_slice(piece));
        image
    }
    /// Takes over a snapshot.
    fn restore(&mut self, snapshot: Stored) -> Result<(), WireError> {
        self.replay(&mut Reader::new(&snapshot.whole()))
    }
    /// For [`Stored::replay`]: takes over a part of the image that a snapshot has under a tag. False if it is none.
    fn load_part(&mut self, _tag: u64, _part: &Part) -> bool {
        false
    }
    /// Takes over a log record.
    fn replay(&mut self, record: &mut Reader<'_>) -> Result<(), WireError>;
    /// Ends recovery: what was restored counts as carried over, and `start` is in the inbox.
    fn begin(&mut self);

    /// Stops writing log records, for nodes whose durable tables need not survive.
    fn without_log(&mut self) {}

    /// How far `unique()` has counted.
    fn ids_drawn(&self) -> u64 {
        0
    }
    /// Draws no ids up to this count: a copy of the node, which went on from here and is given up, has drawn them.
    fn skip_ids(&mut self, _upto: u64) {}

    /// The number of [shards](Protocol::is_sharded) in its deployment.
    fn shards(&self) -> u32 {
        1
    }

    /// A copy that goes its own way: for explorers.
    fn fork(&self) -> Box<dyn Node>;
    /// The rows of a state relation of this role, sorted, each a tuple; `None` for an unknown name.
    fn rows(&self, relation: &str) -> Option<Vec<Value>> {
        let mut rows = self.some_rows(relation, 0, usize::MAX)?;
        rows.sort_unstable();
        rows.dedup();
        Some(rows)
    }
    /// At most `most` of them after the first `skip`, in an order that means nothing and lasts until the next tick. The
    /// work is for those rows, and next to none for the ones before.
    fn some_rows(&self, relation: &str, skip: usize, most: usize) -> Option<Vec<Value>>;
    /// Facts of the last tick, for comparison with an interpreter: every event and state relation that has rows, by name,
    /// as it was at the tick's fixpoint. Only kept when [`Node::trace`] was called.
    fn facts(&self) -> BTreeMap<&'static str, Vec<Value>>;
    /// Starts or stops keeping [`Node::facts`].
    fn trace(&mut self, on: bool);
    /// Starts or stops keeping ghost tables, which only invariants read; [`Node::trace`] keeps them too. From the
    /// first tick on, or not at all.
    fn ghosts(&mut self, _on: bool) {}
    /// Whether `forget` rules let some of their events pass by for ever, as the language permits: which ones follows
    /// from the tick's seed. For simulators.
    fn lazy(&mut self, _on: bool) {}
    /// Which rules have given something since the last call, by number: see [`Protocol::rule_place`].
    fn fired(&mut self) -> Vec<u32> {
        Vec::new()
    }
}

/// A compiled protocol, as the runtime, the tools and the tests see it.
pub trait Protocol: Send + Sync {
    /// Its name.
    fn name(&self) -> &'static str;
    /// The Rust path of its module, from the name of its crate on.
    fn module(&self) -> &'static str {
        std::any::type_name::<Self>().rsplit_once("::").map_or("", |(module, _)| module)
    }
    /// Its canonical text.
    fn text(&self) -> &'static str;
    /// Where a rule stands in the user's source (`file:line`), by its number in the canonical text.
    fn rule_place(&self, _rule: u32) -> Option<&'static str> {
        None
    }
    /// Hash over canonical text and the schemas of all types in it: nodes with different ones never talk.
    fn fingerprint(&self) -> u64;
    /// Roles, in order.
    fn roles(&self) -> &'static [&'static str];
    /// The same roles' descriptions. By default none is a part, none is partitioned.
    fn role_infos(&self) -> Vec<RoleInfo> {
        let plain = RoleInfo { whole: None, partitioned: false, shares_fate: false };
        vec![plain; self.roles().len()]
    }
    /// Whether it is declared `sharded`. The partitions with one number then form a *shard*: an independent copy of the protocol.
    fn is_sharded(&self) -> bool {
        false
    }
    /// The tags of the requests of a sharded protocol that name their shard, instead of having a key.
    fn per_shard_requests(&self) -> &'static [u16] {
        &[]
    }
    /// Durable state that one part copies to another.
    fn copies(&self) -> &'static [CopyInfo] {
        &[]
    }
    /// Requests.
    fn requests(&self) -> Vec<RequestInfo>;
    /// Messages.
    fn messages(&self) -> Vec<MessageInfo>;
    /// Parameters.
    fn params(&self) -> Vec<ParamInfo>;
    /// State relations by role.
    fn tables(&self) -> Vec<TableInfo>;
    /// Timers by role.
    fn timers(&self) -> Vec<TimerInfo> {
        Vec::new()
    }
    /// Durable events: what nodes tell the application. Tags are those in [`Outbox::events`].
    fn events(&self) -> Vec<MessageInfo> {
        Vec::new()
    }
    /// Functions outside that nodes call. Tags are those in [`Outbox::calls`].
    fn calls(&self) -> Vec<CallInfo> {
        Vec::new()
    }
    /// What carries out those calls, if the program has registered it.
    fn functions(&self) -> Option<&dyn Functions> {
        None
    }
    /// What log records are about: durable tables, events and machines.
    fn logged(&self) -> Vec<LoggedInfo> {
        Vec::new()
    }
    /// Checks layout and parameters (`require`, types, missing ones); one message per problem.
    fn check(&self, layout: &Layout, params: &BTreeMap<String, Value>) -> Vec<String>;
    /// Makes a node. Call `check` first.
    fn node(&self, setup: Setup) -> Box<dyn Node>;
    /// The program's Rust expressions, for interpreters.
    fn leaves(&self) -> &dyn Leaves;
}

/// A role's description.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleInfo {
    /// The role that it is a part of: it has the same instances, and its addresses are that role's.
    pub whole: Option<u16>,
    /// Whether an instance may consist of several nodes.
    pub partitioned: bool,
    /// Whether its nodes restart together with those of the other parts of their instance that share fate.
    pub shares_fate: bool,
}

/// The number of shards of a deployment; 1 unless the protocol [is sharded](Protocol::is_sharded).
pub fn shards(protocol: &dyn Protocol, layout: &Layout) -> u32 {
    layout.roles.first().filter(|_| protocol.is_sharded()).map_or(1, |role| role.partitions.max(1))
}

/// The shard of a node. Every instance has one node in each shard, and they are numbered consecutively.
#[inline]
pub fn shard_of(node: NodeIndex, shards: u32) -> u32 {
    if shards > 1 { node.0 % shards } else { 0 }
}

/// Whether the protocol asks for a majority of a role's instances, or of the role's that it is a part of.
pub fn asks_majority(protocol: &dyn Protocol, role: u16) -> bool {
    let (text, whole) = (protocol.text(), protocol.role_infos()[usize::from(role)].whole);
    let whole_word = |at: usize| !text[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
    [Some(role), whole].into_iter().flatten().any(|role| {
        let asked = format!("{}.majority()", protocol.roles()[usize::from(role)]);
        text.match_indices(&asked).any(|(at, _)| whole_word(at))
    })
}

/// Whether votes of a role are counted, or of the one that it is a part of: those of all instances, or of members, of which the
/// protocol has lists.
pub fn votes(protocol: &dyn Protocol, role: u16) -> bool {
    let whole = protocol.role_infos()[usize::from(role)].whole.unwrap_or(role);
    let members = format!("Vec<{}>", protocol.roles()[usize::from(whole)]);
    asks_majority(protocol, role) || protocol.text().contains(&members)
}

/// Nodes that share fate: the parts and partitions of one instance whose roles say so. They have one life, which each counts for itself:
/// when one of them restarts, all do, and none ticks before all have restarted (a *barrier*), since what a
/// half that has not noticed says to a client cannot be taken back. Nodes in none of the groups restart by
/// themselves. Groups are in order of their first node, and have at least two.
pub fn fate_groups(roles: &[RoleInfo], layout: &Layout) -> Vec<Vec<NodeIndex>> {
    let mut groups: BTreeMap<(u16, u32), Vec<NodeIndex>> = BTreeMap::new();
    for node in (0..layout.nodes()).map(NodeIndex) {
        let Some(seat) = layout.seat(node) else { continue };
        let Some(role) = roles.get(usize::from(seat.role)).filter(|role| role.shares_fate) else { continue };
        groups.entry((role.whole.unwrap_or(seat.role), seat.instance)).or_default().push(node);
    }
    let mut groups: Vec<_> = groups.into_values().filter(|group| group.len() > 1).collect();
    groups.sort();
    groups
}

/// The group of a node among [`fate_groups`]; if it is in none, the node alone.
pub fn fate_of(roles: &[RoleInfo], layout: &Layout, node: NodeIndex) -> Vec<NodeIndex> {
    let groups = fate_groups(roles, layout);
    groups.into_iter().find(|group| group.contains(&node)).unwrap_or_else(|| vec![node])
}

#[cfg(test)]
mod fate {
    use super::*;

    #[test]
    fn groups_are_the_parts_and_partitions_of_an_instance() {
        let role = |whole, shares_fate| RoleInfo { whole, partitioned: true, shares_fate };
        let roles = [role(None, true), role(None, false), role(Some(0), true), role(Some(0), false)];
        let mut layout = Layout::of(&[2, 3, 2, 2]);
        layout.roles[2].partitions = 2;
        // Nodes: 0 1 | 2 3 4 | 5 6, 7 8 | 9 10.
        let nodes = |all: &[u32]| all.iter().copied().map(NodeIndex).collect::<Vec<_>>();
        assert_eq!(fate_groups(&roles, &layout), [nodes(&[0, 5, 6]), nodes(&[1, 7, 8])]);
        assert_eq!(fate_of(&roles, &layout, NodeIndex(6)), nodes(&[0, 5, 6]));
        assert_eq!(fate_of(&roles, &layout, NodeIndex(9)), nodes(&[9]));
        assert!(fate_groups(&[role(None, true)], &Layout::of(&[3])).is_empty(), "nobody to share with");
    }
}

/// What a request is routed by ([`partition_of`]), from its identity and its encoded arguments. `None` if the arguments
/// are malformed, or if a request to a sharded protocol has no key.
pub type RequestRoute = fn(Req, &mut Reader<'_>) -> Option<u64>;

/// What a row (a tuple) is routed by ([`partition_of`]). `None` if the row does not fit the table.
pub type RowRoute = fn(&Value) -> Option<u64>;

/// A request's description.
#[derive(Clone, Debug)]
pub struct RequestInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag on the wire.
    pub tag: u16,
    /// The role that takes it.
    pub role: u16,
    /// May be repeated at any instance.
    pub resend: bool,
    /// Replies and refusals do not wait for the disk of the node that gives them.
    pub early: bool,
    /// The argument whose stable hash chooses the instance.
    pub by: Option<usize>,
    /// What chooses the partition, if the role is partitioned.
    pub route: Option<RequestRoute>,
    /// Arguments, without the `Req`.
    pub args: Vec<(&'static str, crate::data::Schema)>,
    /// Columns of the answer.
    pub reply: Vec<(&'static str, crate::data::Schema)>,
    /// Type of a refusal.
    pub error: Option<crate::data::Schema>,
    /// Roles with a rule that answers it: a client connects to all of them.
    pub answered_by: Vec<u16>,
    /// The tag of the message that says that its client has gone, if a rule reads that.
    pub gone: Option<u16>,
}

/// The message with this tag ([`RequestInfo::gone`]) for one request.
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
    /// Its tag on the wire.
    pub tag: u16,
    /// The role that receives it.
    pub role: u16,
    /// Columns.
    pub columns: Vec<(&'static str, crate::data::Schema)>,
}

/// The description of a function outside that nodes call. Its answers are messages to the node that called.
#[derive(Clone, Debug)]
pub struct CallInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag in [`Outbox::calls`].
    pub tag: u16,
    /// The role that calls it.
    pub role: u16,
    /// How many of the arguments are the key, which answers repeat.
    pub key: usize,
    /// Arguments, the key included.
    pub args: Vec<(&'static str, crate::data::Schema)>,
    /// Columns of the result.
    pub reply: Vec<(&'static str, crate::data::Schema)>,
    /// The tag of the message that brings key and result.
    pub done: u16,
    /// The tag of the message that brings the key, and why there is no result.
    pub failed: u16,
}

impl CallInfo {
    /// The call that a row of [`Outbox::calls`] makes, with its encoded key and all its encoded arguments.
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

    /// What is equal for calls of one name and key in one deployment, whichever node makes them, and for no others. It
    /// depends on values alone, so that it outlives changes of types and of the wire format.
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

    /// The message that answers a call: with the encoded columns of the result, or why there is none.
    pub fn answer(&self, key: &[u8], result: Result<&[u8], &str>) -> Vec<u8> {
        let mut out = Vec::with_capacity(8 + key.len() + result.map_or(0, <[u8]>::len));
        let tag = if result.is_ok() { self.done } else { self.failed };
        crate::wire::put_varint(tag.into(), &mut out);
        out.extend_from_slice(key);
        match result {
            // A function that gives `()` does not know whether that is a column.
            Ok([]) if self.reply.len() == 1 => crate::data::Data::encode(&(), &mut out),
            Ok(result) => out.extend_from_slice(result),
            Err(why) => crate::data::Data::encode(&why.to_string(), &mut out),
        }
        out
    }
}

/// The functions that a program registers for the calls of its nodes.
pub trait Functions: Send + Sync {
    /// What does not suit the calls of a protocol: missing functions, other types, names that it does not have.
    fn check(&self, calls: &[CallInfo]) -> Vec<String>;
    /// Begins a call. `id` is equal for calls of one name and key. Dropping the future gives up.
    fn call(&self, name: &str, id: u128, args: &[u8]) -> Called;
    /// What bounds the calls of this name.
    fn bounds(&self, name: &str) -> CallBounds;
    /// For simulators: the result that a pure model gives for some arguments, encoded, or why it gives none. `None`: there
    /// is no model, and any result may come.
    fn model(&self, name: &str, args: &[u8]) -> Option<Result<Vec<u8>, String>>;
    /// What values of this name look like that calls carry as `Bytes`, if the program says so: for tools.
    fn inside(&self, name: &str) -> Option<crate::data::Schema>;
}

/// A call under way: it gives the encoded columns of its result, or why there is none.
pub type Called = std::pin::Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// How long a call may take, how many of its name a node makes at a time, and when they begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CallBounds {
    /// After so long it is given up, and has failed.
    pub within: std::time::Duration,
    /// The others wait.
    pub at_once: usize,
    /// They do nothing outside the node's process, and need not wait until what they rest on is on its disk.
    pub early: bool,
}

/// A parameter's description.
#[derive(Clone, Debug)]
pub struct ParamInfo {
    /// Its name.
    pub name: &'static str,
    /// Its type as written.
    pub ty: &'static str,
    /// Its shape.
    pub schema: crate::data::Schema,
    /// Its default.
    pub default: Option<Value>,
}

/// A state relation's description.
#[derive(Clone, Debug)]
pub struct TableInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag in log records.
    pub tag: u16,
    /// Its role.
    pub role: u16,
    /// Survives a crash.
    pub durable: bool,
    /// Only the verifier keeps its rows.
    pub ghost: bool,
    /// Whether each row belongs to a partition, and to which.
    pub routing: TableRouting,
    /// Columns.
    pub columns: Vec<(&'static str, crate::data::Schema)>,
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

/// A relation whose changes are in log records.
#[derive(Clone, Debug)]
pub struct LoggedInfo {
    /// Its name.
    pub name: &'static str,
    /// Its tag in log records.
    pub tag: u16,
    /// Its role.
    pub role: u16,
    /// How many columns the record of a deletion has.
    pub key: usize,
    /// Columns.
    pub columns: Vec<(&'static str, crate::data::Schema)>,
    /// By column, what was declared for rows that an earlier version wrote without it.
    pub firsts: Vec<Option<Value>>,
}

/// Which partitions keep the rows of a table.
#[derive(Clone, Copy, Debug)]
pub enum TableRouting {
    /// Not said: rows cannot be moved when the number of partitions changes.
    Unsaid,
    /// Each row lies in one partition.
    By(RowRoute),
    /// Every partition has the same rows.
    All,
}

/// A timer's description.
#[derive(Clone, Debug)]
pub struct TimerInfo {
    /// Its name.
    pub name: &'static str,
    /// What [`TimerRow::timer`] says.
    pub tag: u16,
    /// Its role.
    pub role: u16,
    /// Columns.
    pub columns: Vec<(&'static str, crate::data::Schema)>,
}

/// What expressions may refer to besides their variables.
#[derive(Clone, Debug)]
pub struct Env {
    /// The layout.
    pub layout: Arc<Layout>,
    /// What `me` is.
    pub seat: Seat,
    /// All parameters, defaults filled in.
    pub params: BTreeMap<String, Value>,
}

/// The Rust expressions of a program as functions over erased values, by their number in the IR
/// (`anabranch_dsl::ir::LeafId`).
pub trait Leaves: Send + Sync {
    /// Evaluates an expression: values of its variables in the order of `ir::Expr::vars`, then those of its
    /// holes. A `for` expression gives a list. `None` if it has no value on these, as when a sum is beyond its type.
    fn eval(&self, leaf: u32, values: &[Value], env: &Env) -> Option<Value>;
    /// Matches a nested pattern: values of its variables in order, or `None` within if it does not match.
    fn matches(&self, leaf: u32, value: &Value, env: &Env) -> Option<Option<Vec<Value>>>;
    /// A fresh machine, by index in the IR.
    fn machine(&self, machine: u32) -> Option<Box<dyn crate::machine::ErasedMachine>>;
}

/// All that another protocol says, except its functions.
macro_rules! as_said_by {
    ($this:ident, $to:expr) => {
        fn name(&$this) -> &'static str {
            $to.name()
        }
        fn module(&$this) -> &'static str {
            $to.module()
        }
        fn text(&$this) -> &'static str {
            $to.text()
        }
        fn rule_place(&$this, rule: u32) -> Option<&'static str> {
            $to.rule_place(rule)
        }
        fn fingerprint(&$this) -> u64 {
            $to.fingerprint()
        }
        fn roles(&$this) -> &'static [&'static str] {
            $to.roles()
        }
        fn role_infos(&$this) -> Vec<RoleInfo> {
            $to.role_infos()
        }
        fn is_sharded(&$this) -> bool {
            $to.is_sharded()
        }
        fn per_shard_requests(&$this) -> &'static [u16] {
            $to.per_shard_requests()
        }
        fn copies(&$this) -> &'static [CopyInfo] {
            $to.copies()
        }
        fn requests(&$this) -> Vec<RequestInfo> {
            $to.requests()
        }
        fn messages(&$this) -> Vec<MessageInfo> {
            $to.messages()
        }
        fn params(&$this) -> Vec<ParamInfo> {
            $to.params()
        }
        fn tables(&$this) -> Vec<TableInfo> {
            $to.tables()
        }
        fn timers(&$this) -> Vec<TimerInfo> {
            $to.timers()
        }
        fn events(&$this) -> Vec<MessageInfo> {
            $to.events()
        }
        fn calls(&$this) -> Vec<CallInfo> {
            $to.calls()
        }
        fn logged(&$this) -> Vec<LoggedInfo> {
            $to.logged()
        }
        fn check(&$this, layout: &Layout, params: &BTreeMap<String, Value>) -> Vec<String> {
            $to.check(layout, params)
        }
        fn node(&$this, setup: Setup) -> Box<dyn Node> {
            $to.node(setup)
        }
        fn leaves(&$this) -> &dyn Leaves {
            $to.leaves()
        }
    };
}

/// A protocol by reference: what `protocol!` offers is static, what runtimes keep is shared.
impl<P: Protocol + ?Sized> Protocol for &P {
    as_said_by!(self, (**self));
    fn functions(&self) -> Option<&dyn Functions> {
        (**self).functions()
    }
}

/// A protocol with the functions that its nodes call.
pub struct Equipped {
    /// The protocol.
    pub protocol: &'static dyn Protocol,
    /// What carries out its calls.
    pub functions: Box<dyn Functions>,
}

impl Protocol for Equipped {
    as_said_by!(self, self.protocol);
    fn functions(&self) -> Option<&dyn Functions> {
        Some(&*self.functions)
    }
}
