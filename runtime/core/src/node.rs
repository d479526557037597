//! The interface between a compiled role and its driver: the TCP runtime, the simulator, or a test.
//!
//! A node does no I/O. The driver passes it messages, requests and due timer rows, runs a tick, and carries out the
//! effects that the tick put into the [`Outbox`]. The driver must:
//! - tick again while [`Node::deferred`] holds, before it passes any new input (a *macro-step*);
//! - hold a tick's messages and replies until its WAL record and all earlier ones are durable;
//! - after a crash, call `restore`, `replay` for each record in order, and `begin`, all before the first tick.

mod descriptor;

pub use descriptor::Descriptor;
#[doc(hidden)]
pub use descriptor::*;

use crate::id::Req;
use crate::machine::History;
use crate::tables::machine::Part;
use crate::value::Value;
use crate::wal::SnapshotChunks;
use crate::wire::{Reader, WireError};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An address names an instance that the [`Layout`] does not have.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("there is no {address}: the deployment has {instances}, counted from 0")]
#[doc(hidden)]
pub struct UnknownNode {
    address: String,
    instances: u32,
}

/// How many instances and partitions each role has; numbers all nodes densely from 0.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Layout {
    /// By role, in the protocol's order.
    pub roles: Vec<RoleLayout>,
}

/// The size of one role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoleLayout {
    /// The number of instances: the value of `role.len()`.
    pub instances: u32,
    /// Partitions of each instance.
    pub partitions: u32,
}

/// A node's position in the layout: its role, instance and partition.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodePosition {
    /// The role, by index.
    pub role: u16,
    /// The instance: the value of `me`.
    pub instance: u32,
    /// The partition of that instance.
    pub partition: u32,
}

/// A node's dense index in a layout.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, serde::Serialize, serde::Deserialize)]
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
    /// The index of the first node of a role.
    #[inline]
    pub fn first(&self, role: u16) -> u32 {
        self.roles[..usize::from(role)].iter().map(|r| r.instances * r.partitions).sum()
    }
    /// The index of the node at `position`.
    pub fn index(&self, position: NodePosition) -> NodeIndex {
        let partitions = self.roles[usize::from(position.role)].partitions;
        NodeIndex(self.first(position.role) + position.instance * partitions + position.partition)
    }
    /// The position of the node with `index`, or `None` if the index is out of range.
    pub fn position(&self, index: NodeIndex) -> Option<NodePosition> {
        let mut rest = index.0;
        for (role, size) in self.roles.iter().enumerate() {
            let nodes = size.instances * size.partitions;
            if rest < nodes {
                let (instance, partition) = (rest / size.partitions, rest % size.partitions);
                return Some(NodePosition { role: role as u16, instance, partition });
            }
            rest -= nodes;
        }
        None
    }
    /// Checks that every address in `value` names an existing instance. `roles` gives the role names for the error.
    pub fn has_all(&self, value: &Value, roles: &[&str]) -> Result<(), UnknownNode> {
        match value {
            Value::Addr(role, instance) => match self.roles[usize::from(*role)].instances {
                n if *instance < n => Ok(()),
                instances => Err(UnknownNode { address: value.named(roles), instances }),
            },
            Value::Tuple(items) | Value::List(items) | Value::Variant(_, _, items) => {
                items.iter().try_for_each(|item| self.has_all(item, roles))
            }
            Value::Option(Some(item)) => self.has_all(item, roles),
            _ => Ok(()),
        }
    }
    /// The name of the node at `position`, such as `participant.2`. It includes the partition only if there are
    /// several.
    pub fn node_name(&self, role: &str, position: NodePosition) -> String {
        match self.roles[usize::from(position.role)].partitions {
            1 => format!("{role}.{}", position.instance),
            _ => format!("{role}.{}.{}", position.instance, position.partition),
        }
    }
}

/// The instance that owns a key, given the key's [`Data::route`](crate::data::Data::route). This defines `role.of(key)`
/// and `by key`.
///
/// The route is hashed again, so that the instance is independent of the partition. Otherwise 4 instances of 4
/// partitions would spread keys over 4 nodes instead of 16.
#[inline]
#[doc(hidden)]
pub fn instance_of(route: u32, instances: u32) -> u32 {
    (crate::data::mix(route.into()) % u64::from(instances.max(1))) as u32
}

/// The partition that owns the routing value `by`, which is a route or a partition number, modulo `partitions`.
#[inline]
#[doc(hidden)]
pub fn partition_of(by: u64, partitions: u32) -> u32 {
    (by % u64::from(partitions.max(1))) as u32
}

/// The arguments for creating a node.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Setup {
    /// The whole deployment's layout.
    pub layout: Arc<Layout>,
    /// Which node this is.
    pub position: NodePosition,
    /// Deployment parameters by name; absent ones take their default. Integers given for a `Duration` are milliseconds.
    pub params: BTreeMap<String, Value>,
    /// Starts at 1 and increases with each restart. It is the argument of `start`.
    pub incarnation: u64,
    /// The node lost its durable state and was allowed to start empty. Its first tick has the fact `replaced()`.
    pub replaced: bool,
    /// How `unique()` generates ids.
    pub ids: Ids,
}

impl Setup {
    /// The setup for a node's first incarnation, with default parameters.
    pub fn first(layout: Arc<Layout>, position: NodePosition) -> Setup {
        Setup {
            layout,
            position,
            params: BTreeMap::new(),
            incarnation: 1,
            replaced: false,
            ids: Ids::Counted { name: 0 },
        }
    }
}

/// How `unique()` generates ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum Ids {
    /// From a counter. This is fast, but ids depend on the order of evaluation.
    Counted {
        /// In a deployment, a random number of this start. The node's index and incarnation alone are not unique: they
        /// recur in other deployments, and after a restore.
        name: u16,
    },
    /// From a stable hash of node, incarnation, tick, call site and binding, so that two evaluators of a tick generate
    /// the same ids. Used in simulation, and to compare the engine with the interpreter.
    Hashed,
    /// From a stable hash of node, tick seed, call site and binding. Ids do not depend on history, so a model checker
    /// recognizes a state that it reaches in another order. No two ticks of a node may have the same seed.
    Seeded,
}

/// The arguments of a tick.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct TickArgs {
    /// The value of `now_ms()`, and the start time of new timers.
    pub now_ms: u64,
    /// The seed for `choose`, `index()`, `random()` and timer jitter.
    pub seed: u64,
}

/// The outputs of a tick. It is reused across ticks, and the driver clears what it has consumed.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Outbox {
    /// Messages by receiving node ([`NodeIndex`]); empty batches are common.
    pub batches: Vec<Batch>,
    /// The indices of the non-empty batches, in order of first use.
    pub dirty: Vec<NodeIndex>,
    /// Responses to clients.
    pub replies: Vec<Reply>,
    /// Client sessions whose responses were dropped, because the tick exceeded its limit on response bytes.
    pub(crate) flooded: Vec<u64>,
    /// The tick's WAL record. It is empty if the tick made no durable changes.
    pub log: Vec<u8>,
    /// Rows of durable events for the application, each encoded as the relation's tag (its index in the protocol) and
    /// its columns. Deliver them once the WAL record is durable. They are also in the record, so the first tick after
    /// recovery emits the events of replayed records again.
    pub events: Batch,
    /// Calls to external functions, encoded like messages: the relation's tag, then its columns. They start once the
    /// WAL record is durable. They are not in the record, so a crash loses them.
    pub calls: Batch,
    /// Rule matches that were discarded because of an arithmetic error ([`crate::arith`]).
    pub lost: crate::arith::Lost,
    /// Whether the driver ignores `events`, so that the node may leave it empty.
    pub discards_events: bool,
    /// Multicast messages that compiled code has yet to copy in this tick.
    pub(crate) late: crate::code::Late,
    /// Long runs of multicast messages, which are in none of the receivers' batches. `None` unless the host supports
    /// them.
    pub(crate) shared: Option<Vec<(crate::code::Nodes, Batch)>>,
}

/// Encoded messages to one node. Each message is its relation's tag, then its columns.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct Batch {
    /// The messages, concatenated.
    pub bytes: Vec<u8>,
    /// The end offset of each message in `bytes`.
    pub ends: Vec<u32>,
}

/// A response to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct Reply {
    /// The request's id.
    pub req: Req,
    /// The request's tag.
    pub request: u16,
    /// The content of the response.
    pub answer: Answer,
}

/// The content of a response. Only the first response to a request counts.
#[derive(Clone, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub enum Answer {
    /// The encoded reply columns.
    Reply(crate::data::Bytes),
    /// The encoded error. The request was not executed, and will not be.
    Refuse(crate::data::Bytes),
    /// The client should retry at this instance of the request's role.
    Redirect(u32),
}

impl Answer {
    /// Its number on the wire: 0 for a reply, 1 for a refusal, and 2 for a redirect.
    #[inline]
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Answer::Reply(_) => 0,
            Answer::Refuse(_) => 1,
            Answer::Redirect(_) => 2,
        }
    }
}

/// A row of a timer that may fire.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[doc(hidden)]
pub struct TimerRow {
    /// When it is due, in the clock of [`TickArgs::now_ms`].
    pub due_ms: u64,
    /// The timer's tag.
    pub timer: u16,
    /// Its columns, as a tuple.
    pub row: Value,
}

/// A violated invariant of the program. The node must stop.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
#[doc(hidden)]
pub struct Broken {
    /// Describes the violation in the protocol's terms, and names the rules by file and line.
    pub message: String,
}

/// See [`Node::split_snapshot`].
#[doc(hidden)]
pub struct SplitSnapshot {
    /// The tags of the durable tables.
    pub tables: &'static [u64],
    /// Passes the snapshots of the state machines to its argument. It holds clones of them.
    pub machines: WriteOnce,
}

type WriteOnce = Box<dyn FnOnce(&mut dyn FnMut(&[u8])) + Send>;

/// One instance of a role, or one partition of an instance.
#[doc(hidden)]
pub trait Node: Send {
    /// Decodes messages into the next tick's inbox, and returns their number. If any is malformed, none takes effect.
    fn deliver(&mut self, messages: &mut Reader<'_>) -> Result<u32, WireError>;
    /// Puts a client's request into the next tick's inbox.
    fn request(&mut self, tag: u16, req: Req, args: &mut Reader<'_>) -> Result<(), WireError>;
    /// Runs one tick on the contents of the inbox.
    fn tick(&mut self, args: &TickArgs, out: &mut Outbox) -> Result<(), Broken>;
    /// Whether the last tick must be followed at once by another.
    fn deferred(&self) -> bool;
    /// Whether the inbox holds anything.
    fn has_input(&self) -> bool;

    /// When the next timer row is due.
    fn next_due_ms(&mut self) -> Option<u64>;
    /// Moves at most `limit` due timer rows into the inbox, and returns their number.
    fn fire_due(&mut self, now_ms: u64, limit: usize) -> usize;
    /// All pending timer rows, due or not, in a fixed order. For simulators.
    fn waiting(&self) -> Vec<TimerRow>;
    /// Moves one pending timer row into the inbox, due or not. Returns false if the row is not pending.
    fn fire(&mut self, timer: u16, row: &Value) -> bool;

    /// Passes the durable state to `put` in chunks. Together they form a WAL record that rebuilds the state from empty.
    fn snapshot(&self, put: &mut dyn FnMut(&[u8]));
    /// Divides a snapshot into the tables, which can be [merged](crate::wal::Compaction) from the WAL, and the rest.
    fn split_snapshot(&self) -> Option<SplitSnapshot> {
        None
    }
    /// The approximate number of durable rows that a fork must copy. It excludes ranges and state machines, whose rows
    /// are not stored individually.
    fn durable_rows(&self) -> usize {
        0
    }
    /// The size of the snapshots that the node's durable state machines are receiving incrementally. It is `u64::MAX` if
    /// the node cannot write a snapshot meanwhile.
    fn incoming_snapshot_bytes(&self) -> u64 {
        0
    }
    /// The whole durable state as one snapshot.
    fn image(&self) -> Vec<u8> {
        let mut image = Vec::new();
        self.snapshot(&mut |piece| image.extend_from_slice(piece));
        image
    }
    /// Restores the state from a snapshot.
    fn restore(&mut self, snapshot: SnapshotChunks) -> Result<(), WireError> {
        self.replay(&mut Reader::new(&snapshot.whole()?))
    }
    /// Says whether [`Node::replay`] gets only parts of a state. Rules must not be evaluated on those, except monotone ones.
    fn set_restoring(&mut self, _on: bool) {}
    /// For [`SnapshotChunks::replay`]: loads a part of the state machine snapshot under `tag`. Returns false if it is
    /// not such a part.
    fn load_part(&mut self, _tag: u64, _part: &Part) -> bool {
        false
    }
    /// Applies a WAL record.
    fn replay(&mut self, record: &mut Reader<'_>) -> Result<(), WireError>;
    /// Ends recovery: restored rows count as carried over from an earlier tick, and `start` is in the inbox.
    fn begin(&mut self);

    /// Gives a node that has not begun the incarnation and the ids of `setup`.
    fn renew(&mut self, _setup: &Setup) {}
    /// Takes the durable events of the replayed records, which the first tick would emit again.
    fn take_replayed_events(&mut self) -> Batch {
        Batch::default()
    }

    /// Stops writing WAL records, for nodes whose durable tables need not survive a crash.
    fn without_log(&mut self) {}

    /// The high-water mark of the counter behind `unique()`.
    fn ids_generated(&self) -> u64 {
        0
    }
    /// Skips the ids up to this count, which a discarded copy of the node has already generated.
    fn skip_ids(&mut self, _upto: u64) {}

    /// Makes the `replicated` state machines keep a [`History`]. Call it before recovery.
    fn record_histories(&mut self) {}
    /// The histories that are being kept.
    fn histories(&self) -> Vec<&History> {
        Vec::new()
    }
    /// Removes the keys of other shards from the durable state machines by which requests are routed. Returns false if
    /// one of them does not implement [`Machine::retain`](crate::machine::Machine::retain).
    fn prune_machines(&mut self) -> bool {
        true
    }

    /// An independent copy of the node, for model checking.
    fn fork(&self) -> Box<dyn Node>;
    /// The rows of a state relation of this role, sorted, each a tuple; `None` for an unknown name.
    fn rows(&self, relation: &str) -> Option<Vec<Value>> {
        let mut rows = self.some_rows(relation, 0, usize::MAX)?;
        rows.sort_unstable();
        rows.dedup();
        Some(rows)
    }
    /// At most `most` rows of a relation, after the first `skip`. The order is arbitrary, but fixed until the next
    /// tick. Skipped rows cost almost nothing.
    fn some_rows(&self, relation: &str, skip: usize, most: usize) -> Option<Vec<Value>>;
    /// Like [`Node::some_rows`], but may omit rows whose first columns differ from `key`. A table uses its first index
    /// if `key` includes the indexed columns.
    fn candidate_rows(&self, relation: &str, _key: &[Value], skip: usize, most: usize) -> Option<Vec<Value>> {
        self.some_rows(relation, skip, most)
    }
    /// The name and the number of rows of each table. This reads no rows.
    fn table_sizes(&self) -> Vec<(&'static str, usize)> {
        Vec::new()
    }
    /// Facts of the last tick, for comparison with an interpreter: every event and state relation that has rows, by
    /// name, as it was at the tick's fixpoint. Only kept when [`Node::trace`] was called.
    fn facts(&self) -> BTreeMap<&'static str, Vec<Value>>;
    /// Starts or stops keeping [`Node::facts`].
    fn trace(&mut self, on: bool);
    /// Starts or stops keeping ghost tables, which only invariants read; [`Node::trace`] keeps them too. From the
    /// first tick on, or not at all.
    fn ghosts(&mut self, _on: bool) {}
    /// Sets whether `forget` rules permanently skip some of their events, as the language permits. The tick's seed
    /// determines which ones. For simulators.
    fn lazy(&mut self, _on: bool) {}
    /// The indices of the rules that have derived a fact since the last call. See [`Descriptor::rule_places`].
    fn fired(&mut self) -> Vec<u32> {
        Vec::new()
    }
}

/// A compiled protocol. `dyn Protocol` dereferences to its [`Descriptor`].
pub trait Protocol: Send + Sync {
    /// What the compiler knows about it.
    fn descriptor(&self) -> &Descriptor;
    /// Checks layout and parameters (`require`, types, missing ones); one message per problem.
    fn check(&self, layout: &Layout, params: &BTreeMap<String, Value>) -> Vec<String>;
    /// Creates a node. Call `check` first.
    fn node(&self, setup: Setup) -> Box<dyn Node>;
    /// The program's Rust expressions, for interpreters.
    fn leaves(&self) -> &dyn Leaves;
}

impl std::ops::Deref for dyn Protocol + '_ {
    type Target = Descriptor;
    #[inline]
    fn deref(&self) -> &Descriptor {
        self.descriptor()
    }
}

/// Lets a reference act as a protocol: `protocol!` provides a static value, but runtimes hold shared pointers.
impl<P: Protocol + ?Sized> Protocol for &P {
    fn descriptor(&self) -> &Descriptor {
        (**self).descriptor()
    }
    fn check(&self, layout: &Layout, params: &BTreeMap<String, Value>) -> Vec<String> {
        (**self).check(layout, params)
    }
    fn node(&self, setup: Setup) -> Box<dyn Node> {
        (**self).node(setup)
    }
    fn leaves(&self) -> &dyn Leaves {
        (**self).leaves()
    }
}

/// The nodes of a protocol with another descriptor, such as one that has a new name or the functions for its calls.
#[doc(hidden)]
pub struct Customized {
    /// The protocol that creates the nodes.
    pub rules: &'static dyn Protocol,
    /// What replaces its descriptor.
    pub descriptor: Descriptor,
}

impl Protocol for Customized {
    fn descriptor(&self) -> &Descriptor {
        &self.descriptor
    }
    fn check(&self, layout: &Layout, params: &BTreeMap<String, Value>) -> Vec<String> {
        self.rules.check(layout, params)
    }
    fn node(&self, setup: Setup) -> Box<dyn Node> {
        self.rules.node(setup)
    }
    fn leaves(&self) -> &dyn Leaves {
        self.rules.leaves()
    }
}

/// The number of shards of a deployment; 1 unless the protocol [is sharded](Descriptor::is_sharded).
#[doc(hidden)]
pub fn shards(protocol: &dyn Protocol, layout: &Layout) -> u32 {
    layout.roles.first().filter(|_| protocol.is_sharded).map_or(1, |role| role.partitions.max(1))
}

/// The shard of a node. Every instance has one node in each shard, and they are numbered consecutively.
#[inline]
#[doc(hidden)]
pub fn shard_of(node: NodeIndex, shards: u32) -> u32 {
    if shards > 1 { node.0 % shards } else { 0 }
}

/// The groups of nodes that share fate: the parts and partitions of one instance whose roles declare it.
///
/// A group has one incarnation, which each member numbers separately. When one member restarts, all do. None ticks
/// before all have restarted (a *barrier*), because a member that has not noticed the restart could send a client a
/// response that cannot be retracted. Nodes outside all groups restart independently. Groups have at least two nodes,
/// and are sorted by their first node.
#[doc(hidden)]
pub fn fate_groups(roles: &[RoleInfo], layout: &Layout) -> Vec<Vec<NodeIndex>> {
    let mut groups: BTreeMap<(u16, u32), Vec<NodeIndex>> = BTreeMap::new();
    for node in (0..layout.nodes()).map(NodeIndex) {
        let Some(position) = layout.position(node) else { continue };
        let Some(role) = roles.get(usize::from(position.role)).filter(|role| role.shares_fate) else {
            continue;
        };
        groups.entry((role.whole.unwrap_or(position.role), position.instance)).or_default().push(node);
    }
    let mut groups: Vec<_> = groups.into_values().filter(|group| group.len() > 1).collect();
    groups.sort();
    groups
}

/// The group in [`fate_groups`] that contains `node`, or the node alone if there is none.
#[doc(hidden)]
pub fn fate_of(roles: &[RoleInfo], layout: &Layout, node: NodeIndex) -> Vec<NodeIndex> {
    let whole = |role: u16| {
        roles.get(usize::from(role)).filter(|info| info.shares_fate).map(|info| info.whole.unwrap_or(role))
    };
    let Some(own) = layout.position(node).filter(|own| whole(own.role).is_some()) else { return vec![node] };
    let mut group = Vec::new();
    for (role, size) in (0u16..).zip(&layout.roles) {
        if whole(role) == whole(own.role) && own.instance < size.instances {
            let first = layout.index(NodePosition { role, instance: own.instance, partition: 0 }).0;
            group.extend((first..first + size.partitions).map(NodeIndex));
        }
    }
    group
}

#[cfg(test)]
mod fate {
    use super::*;

    #[test]
    fn groups_are_the_parts_and_partitions_of_an_instance() {
        let role =
            |whole, shares_fate| RoleInfo { whole, partitioned: true, shares_fate, ..RoleInfo::default() };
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

/// The functions that a program registers for the calls of its nodes.
#[doc(hidden)]
pub trait Functions: Send + Sync {
    /// Lists mismatches with a protocol's calls: missing functions, wrong types, and unknown names.
    fn check(&self, calls: &[CallInfo]) -> Vec<String>;
    /// Starts a call. `id` is equal for calls with the same name and key. Dropping the future cancels the call.
    fn call(&self, name: &str, id: u128, args: &[u8]) -> CallFuture;
    /// The limits for calls of the function `name`.
    fn bounds(&self, name: &str) -> CallBounds;
    /// For simulators: the encoded result or the error that a pure model of the function gives for `args`. `None` means
    /// that there is no model, and any result is possible.
    fn model(&self, name: &str, args: &[u8]) -> Option<Result<Vec<u8>, String>>;
    /// Shows the functions a node's recovered state, before its first tick.
    fn recovered(&self, node: &dyn Node);
    /// For tools: the schema of the values called `name` that calls carry as `Bytes`, if the program declares it.
    fn inside(&self, name: &str) -> Option<crate::data::Schema>;
}

/// A call in flight. It resolves to the encoded result columns, or to an error.
#[doc(hidden)]
pub type CallFuture = std::pin::Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// The limits for calls of one function: timeout, concurrency, and when they may start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[doc(hidden)]
pub struct CallBounds {
    /// The timeout, after which a call is cancelled and fails.
    pub within: std::time::Duration,
    /// The maximum number of concurrent calls on a node. Further calls wait.
    pub at_once: usize,
    /// Whether calls have no effect outside the process, and so may start before the state they depend on is durable.
    pub early: bool,
}

/// What expressions may refer to besides their variables.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Env {
    /// The layout.
    pub layout: Arc<Layout>,
    /// The node's position, which gives the value of `me`.
    pub position: NodePosition,
    /// All parameters, defaults filled in.
    pub params: BTreeMap<String, Value>,
}

/// The Rust expressions of a program as functions over erased values, by their number in the IR
/// (`anabranch_lang::ir::LeafId`).
#[doc(hidden)]
pub trait Leaves: Send + Sync {
    /// Evaluates an expression. `values` holds its variables in the order of `ir::Expr::vars`, then its holes. A `for`
    /// expression gives a list.
    fn eval(&self, leaf: u32, values: &[Value], env: &Env) -> Result<Value, crate::arith::Error>;
    /// Matches a nested pattern. Returns the values of its variables in order, or `Some(None)` if it does not match.
    fn matches(&self, leaf: u32, value: &Value, env: &Env) -> Option<Option<Vec<Value>>>;
    /// Creates a state machine, given its index in the IR.
    fn machine(&self, machine: u32) -> Option<Box<dyn crate::machine::ErasedMachine>>;
}
