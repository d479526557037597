//! The rule IR: a protocol after names and types are resolved and all checks have passed.
//!
//! All later stages (printer, plans, code generation, reference interpreter, rewriter) read only the IR. Expressions
//! and nested patterns are opaque *leaves* with known variables. Each has a [`LeafId`], under which generated code
//! provides it as a thunk. Every node has a span, but equality ignores spans, so that `parse(print(ir)) == ir`.

mod indexed;
mod instances;
mod number;
mod origin;
pub mod query;
mod reconstruction;
mod sharded;
pub mod summary;
mod tokens;
pub mod visit;

pub(crate) use indexed::Indexed;
pub use number::number_leaves;
pub use origin::Origins;
pub use reconstruction::{Combination, Reconstruction, TableSource};
pub use tokens::Tokens;

use proc_macro2::Span;
use std::fmt;

/// A source span that comparisons ignore.
#[derive(Clone, Copy)]
pub struct Place(pub Span);

impl PartialEq for Place {
    fn eq(&self, _: &Place) -> bool {
        true
    }
}
impl Eq for Place {}
impl fmt::Debug for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let start = self.0.start();
        write!(f, "{}:{}", start.line, start.column + 1)
    }
}
impl Default for Place {
    fn default() -> Place {
        Place(Span::call_site())
    }
}

macro_rules! ids {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub struct $name(pub u32);
        impl $name {
            /// The id as an index.
            pub fn index(self) -> usize {
                self.0 as usize
            }
        }
    )*};
}
ids! {
    /// A role: index into [`Protocol::roles`].
    RoleId
    /// A relation: index into [`Protocol::relations`].
    RelId
    /// A rule: index into [`Protocol::rules`].
    RuleId
    /// An `on` block: rules with the same id were written in one block.
    GroupId
    /// A state machine: index into [`Protocol::machines`].
    MachineId
    /// An expression or nested pattern, numbered in order of appearance in the canonical text.
    LeafId
}

/// A checked protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Protocol {
    /// The name after `protocol`, also the name of the generated module.
    pub name: String,
    /// Doc comment lines, without the slashes.
    pub docs: Vec<String>,
    /// `use` declarations, verbatim.
    pub uses: Vec<Tokens>,
    /// `type` declarations.
    pub aliases: Vec<Alias>,
    /// Roles, in order of declaration.
    pub roles: Vec<Role>,
    /// Deployment parameters.
    pub params: Vec<Param>,
    /// Conditions on the deployment (`require`).
    pub requires: Vec<Expr>,
    /// All relations, including the implicit ones of roles, state machines and incarnations.
    pub relations: Vec<Relation>,
    /// `machine` declarations.
    pub machines: Vec<Machine>,
    /// `rename` and `drop` statements, grouped by role and otherwise in source order.
    pub migrations: Vec<Migration>,
    /// All rules, in source order.
    pub rules: Vec<Rule>,
    /// Properties (`never`, `sometimes` and `eventually`).
    pub invariants: Vec<Invariant>,
    /// The span of the protocol's name.
    pub place: Place,
}

/// `rename a to b;`, `rename t.a to b;`, `drop a;` or `drop t.a;`: what becomes of rows that an earlier version stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Migration {
    /// The name of the role. It applies to all parts of that role.
    pub role: String,
    /// The stored relation. With a column, the relation's current name.
    pub relation: String,
    /// The stored column.
    pub column: Option<String>,
    /// The new name, or `None` to drop the rows or values.
    pub to: Option<String>,
    /// The statement.
    pub place: Place,
}

impl fmt::Display for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let column = self.column.as_ref().map_or(String::new(), |column| format!(".{column}"));
        match &self.to {
            Some(to) => write!(f, "rename {}{column} to {to}", self.relation),
            None => write!(f, "drop {}{column}", self.relation),
        }
    }
}

/// `type Ballot = (u64, proposer);`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Alias {
    /// The new name.
    pub name: String,
    /// The aliased type.
    pub ty: Tokens,
    /// The declaration.
    pub place: Place,
}

/// `role acceptor;`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Role {
    /// The name, also the name of the generated address type.
    pub name: String,
    /// Doc comment lines.
    pub docs: Vec<String>,
    /// The unary static relation `acceptor(a)` of all instances.
    pub relation: RelId,
    /// The relation `start(n)` of this role.
    pub start: RelId,
    /// The relation `replaced()`, if a rule of the role reads it.
    pub replaced: Option<RelId>,
    /// `role ender of coordinator`: the role that this one is a part of. A part has the same instances and addresses,
    /// and the message selects which part of an instance receives it. The named role is never itself a part: a part of
    /// a part names the root.
    pub part_of: Option<RoleId>,
    /// `partitioned`: an instance may consist of several nodes, and every input needs a routing.
    pub partitioned: bool,
    /// `shares fate`: restarts together with the other parts of its instance that share fate, behind a barrier.
    pub shares_fate: bool,
    /// `held`: a node's outputs wait until the receivers of its ordered streams have taken what it streamed to them in
    /// the same macro-step and earlier.
    pub held: bool,
    /// `sequencer`: its replicated tables are copied to all partitions of the role that it is a part of.
    pub sequencer: bool,
    /// The declaration.
    pub place: Place,
}

impl Role {
    /// A role as `role name;` declares it: neither a part nor partitioned.
    pub fn whole(name: String, docs: Vec<String>, relation: RelId, start: RelId, place: Place) -> Role {
        Role {
            name,
            docs,
            relation,
            start,
            replaced: None,
            part_of: None,
            partitioned: false,
            shares_fate: false,
            held: false,
            sequencer: false,
            place,
        }
    }
}

/// `param patience: Duration = 500ms;`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Param {
    /// The name.
    pub name: String,
    /// The type.
    pub ty: Tokens,
    /// The default; a deployment must give a value where there is none.
    pub default: Option<Constant>,
    /// `agreed`: nodes with different values refuse each other.
    pub agreed: bool,
    /// The declaration.
    pub place: Place,
}

/// A parameter's default.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Constant {
    /// A duration literal, in milliseconds.
    Millis(u64),
    /// Any other Rust expression.
    Rust(Tokens),
}

/// A relation of one role, or a message or request that the role receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Relation {
    /// The name as written in rules. Relations of state machines have a dot (`kv.done`).
    pub name: String,
    /// Doc comment lines.
    pub docs: Vec<String>,
    /// The role whose rules may read it. `None` for the static relations of roles, which every role may read.
    pub role: Option<RoleId>,
    /// The kind of relation.
    pub kind: RelationKind,
    /// Columns, types resolved.
    pub columns: Vec<Column>,
    /// `Some(k)`: the first k columns are a key of the rest (`Some(0)`: at most one row).
    /// `None`: a set of rows. Lattice columns are always outside the key.
    pub key: Option<usize>,
    /// Survives a crash.
    pub durable: bool,
    /// Read only by properties and other ghost state.
    pub ghost: bool,
    /// `routed ..`: which partition takes a message or request, or keeps a row of a table. `None` where the role is
    /// not partitioned, and for tables whose rows need not move when the number of partitions changes.
    pub routing: Option<Routing>,
    /// `where ..`: the equations that hold between the columns of each row of a table.
    pub equations: Vec<Expr>,
    /// The delivery options of a message.
    pub delivery: Delivery,
    /// `replicated table`: written by the sequencer, read by the partitions.
    pub replicated: bool,
    /// Its function within a `call`, if it belongs to one.
    pub call: Option<Call>,
    /// The rule that declared it (`event e(..) <= ..`), for printing.
    pub declared_by: Option<RuleId>,
    /// The declaration.
    pub place: Place,
}

/// Which partition of the receiving instance takes a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Routing {
    /// `routed by e`: the partition selected by the stable hash of an expression over the columns.
    By(Expr),
    /// `routed to e`: the partition with this number (`u64`, from 0).
    To(Expr),
    /// `routed to all`: every partition.
    All,
    /// `routed to partition`: each partition keeps the rows that it has written, and nothing moves them.
    Own,
}

/// `#[allow(placement)]`, as it is kept among the `docs` of a statement. No line of a comment has a line break.
pub const EXEMPT: &str = "#[allow(placement)]\n";

/// Whether the `docs` of a statement exempt it from the [check of placement](crate::placement).
pub fn is_exempt(docs: &[String]) -> bool {
    docs.iter().any(|line| line == EXEMPT)
}

/// The delivery options of a message. By default it arrives after any delay and in any order, and may be lost if the
/// sender or receiver crashes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Delivery {
    /// `once`: equal messages of one tick to one node arrive as exactly one, however many derivations they have.
    /// Without it, only a message with a single derivation is guaranteed to arrive once.
    pub once: bool,
    /// `ordered`: all ordered messages from one node to another form a stream of units. A unit is what one
    /// macro-step sent. Units arrive whole, in the sender's order, and at most one per macro-step.
    pub ordered: bool,
    /// `logged`: kept by the sender, across its crashes, until it is durable at the receiver.
    pub logged: bool,
    /// `sealed`: every partition of the sender sends its part; the receiver takes the combined whole.
    pub sealed: bool,
}

impl Delivery {
    /// Whether equal messages of one tick to one node arrive as exactly one. Ordered, logged and sealed messages travel
    /// in units, which are sets.
    pub fn is_once(self) -> bool {
        self.once || self.ordered || self.logged || self.sealed
    }
}

/// The kind of a relation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RelationKind {
    /// A static relation: the instances of a role.
    Instances(RoleId),
    /// `start(n)`, the event of an incarnation's first tick. Also `replaced()`, which occurs with it if the node
    /// started without the durable state of its earlier incarnations.
    Start,
    /// A message to a role.
    Message,
    /// A request by a client; the first column is its `Req`.
    Request(Request),
    /// A derived event.
    Event,
    /// A table.
    Table,
    /// A table of exactly one row (`key == Some(0)`), with its initial value. `None` is the bottom of a lattice.
    Var(Option<Expr>),
    /// A view.
    View,
    /// A timer.
    Timer(Timer),
    /// `kv(slot, command) <= …`: feeds a command to a state machine (head only).
    MachineFeed(MachineId),
    /// `kv.done(slot, reply)`: event.
    MachineDone(MachineId),
    /// `kv.next(n)`: state, the first slot not yet applied.
    MachineNext(MachineId),
    /// `kv.save(tag) <= …`: requests a snapshot (head only).
    MachineSave(MachineId),
    /// `kv.saved(tag, n, bytes)`, `kv.image(tag, n, image)`: event.
    MachineSaved(MachineId),
    /// `kv.load(n, bytes) <= …`, `kv.part(n, length, at, bytes) <= …`: installs a snapshot (head only).
    MachineLoad(MachineId),
    /// `kv.ask(command) <= …`: runs a read-only query (head only).
    MachineAsk(MachineId),
    /// `kv.answer(command, reply)`: event.
    MachineAnswer(MachineId),
}

impl RelationKind {
    /// The state machine that this relation belongs to.
    pub fn machine(&self) -> Option<MachineId> {
        use RelationKind::*;
        match self {
            MachineFeed(m) | MachineDone(m) | MachineNext(m) | MachineSave(m) | MachineSaved(m)
            | MachineLoad(m) | MachineAsk(m) | MachineAnswer(m) => Some(*m),
            _ => None,
        }
    }
    /// Whether this is an input of a state machine.
    pub fn is_machine_input(&self) -> bool {
        use RelationKind::*;
        matches!(self, MachineFeed(_) | MachineSave(_) | MachineLoad(_) | MachineAsk(_))
    }
}

/// The function of a relation within a call. `call f(key => args) -> (results) at role;` declares three relations: the
/// invocation and its two outcomes. Passes treat them as an event and as messages that no rule sends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// `f(key, args) <~ ..`: an event whose rows leave the node once their tick is durable.
    Made,
    /// `f.done(key, results)`: the function's result.
    Done,
    /// `f.failed(key, why)`: there is no result, and the function may or may not have run.
    Failed,
    /// `r.gone(req, args)`: the client of the request `r` has stopped waiting. The relation exists only if a rule reads
    /// it, and its id directly follows the request's.
    Gone,
}

/// The client's side of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The columns of the reply.
    pub reply: Vec<Column>,
    /// Type of a refusal (`else Error`).
    pub error: Option<Tokens>,
    /// The client may retry with the same `Req`, also at other instances.
    pub resend: bool,
    /// Replies and refusals do not wait until the node's changes are durable.
    pub early: bool,
    /// `at store by key`: the column whose hash chooses the instance.
    pub by: Option<usize>,
}

/// When a timer's rows fire.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Timer {
    /// Whether a row fires once or repeatedly, and after which delays.
    pub schedule: Schedule,
    /// The body whose matches are the timer's rows. If it is empty, the timer always has one row. It ends with a `let`
    /// for each [`Delay::Column`].
    pub rows: Vec<Literal>,
}

impl Timer {
    /// Splits `rows` into the literals after `while`, and the `let`s of the durations that are computed for each row.
    pub fn parts(&self) -> (&[Literal], &[Literal]) {
        self.rows.split_at(self.rows.len().saturating_sub(self.schedule.computed()))
    }
}

/// The delays of a timer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Schedule {
    /// `after d`: once per row.
    After {
        /// Delay since the row appeared.
        delay: Delay,
        /// The maximum random extra delay.
        jitter: Option<Delay>,
    },
    /// `every a..b`: repeatedly, the delay doubling from a to b (`every a`: always a).
    Every {
        /// First delay.
        from: Delay,
        /// Greatest delay.
        to: Option<Delay>,
        /// The maximum random extra delay for each firing.
        jitter: Option<Delay>,
    },
}

impl Schedule {
    /// All its durations.
    pub fn delays(&self) -> Vec<&Delay> {
        match self {
            Schedule::After { delay, jitter } => std::iter::once(delay).chain(jitter).collect(),
            Schedule::Every { from, to, jitter } => std::iter::once(from).chain(to).chain(jitter).collect(),
        }
    }
    /// Replaces a duration that was parsed as the computed column `column` by the parameter `param`.
    pub(crate) fn name(&mut self, column: &str, param: &proc_macro2::Ident) {
        let all = match self {
            Schedule::After { delay, jitter } => [Some(delay), None, jitter.as_mut()],
            Schedule::Every { from, to, jitter } => [Some(from), to.as_mut(), jitter.as_mut()],
        };
        for delay in all.into_iter().flatten().filter(|d| matches!(d, Delay::Column(c) if c == column)) {
            *delay = Delay::Param(param.to_string());
        }
    }
    /// The number of durations that are computed for each row.
    pub fn computed(&self) -> usize {
        self.delays().into_iter().filter(|d| matches!(d, Delay::Column(_))).count()
    }
}

/// A duration in a timer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Delay {
    /// Milliseconds.
    Millis(u64),
    /// The value of a parameter.
    Param(String),
    /// Computed for each row and stored in this column, which follows the columns that rules name. Code that moves,
    /// compares or stores rows therefore preserves their durations.
    Column(String),
}

/// A column.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Column {
    /// The name, either declared or derived from the defining rule.
    pub name: String,
    /// The type of the values in rows; for `Max<T>` this is `T`.
    pub ty: Tokens,
    /// A lattice column merges instead of conflicting.
    pub lattice: Option<Lattice>,
    /// The default for durable rows that were written before the column was added.
    pub first: Option<Constant>,
    /// Its span.
    pub place: Place,
}

/// How a lattice column merges.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lattice {
    /// `Max<T>`: the greater value stays.
    Max,
    /// `Min<T>`: the smaller value stays.
    Min,
}

/// `machine kv(slot: u64, value: Value) -> (done: T) = Type;`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Machine {
    /// The name, also that of the feeding relation.
    pub name: String,
    /// Where it runs.
    pub role: RoleId,
    /// Recovers to the same tick as the durable tables.
    pub durable: bool,
    /// `replicated`: all instances of the role apply the same command in each slot, and compare their results.
    pub replicated: bool,
    /// The Rust type, which implements the runtime's `Machine`.
    pub implementation: Tokens,
    /// `kv(slot, command)`.
    pub feed: RelId,
    /// `kv.done(slot, reply)`.
    pub done: RelId,
    /// `kv.next(n)`.
    pub next: RelId,
    /// `kv.save(tag)`.
    pub save: RelId,
    /// `kv.saved(tag, n, bytes)`.
    pub saved: RelId,
    /// Whether `saved` is `kv.image(tag, n, image)`, whose bytes are produced lazily.
    pub lazy: bool,
    /// `kv.load(n, bytes)`.
    pub load: RelId,
    /// `kv.part(n, length, at, bytes)`, which loads a snapshot in pieces. Present if a rule uses it.
    pub part: Option<RelId>,
    /// `kv.ask(command)`.
    pub ask: RelId,
    /// `kv.answer(command, reply)`.
    pub answer: RelId,
    /// The declaration.
    pub place: Place,
}

impl Machine {
    /// The input relations that change its state.
    pub fn writes(&self) -> Vec<RelId> {
        [self.feed, self.load].into_iter().chain(self.part).collect()
    }
    /// All its input relations.
    pub fn inputs(&self) -> Vec<RelId> {
        [self.writes(), vec![self.save, self.ask]].concat()
    }
    /// Its output relations.
    pub fn outputs(&self) -> [RelId; 4] {
        [self.done, self.next, self.saved, self.answer]
    }
    /// All relations that are part of it.
    pub fn relations(&self) -> Vec<RelId> {
        self.inputs().into_iter().chain(self.outputs()).collect()
    }
    /// Whether a relation is part of it.
    pub fn has(&self, rel: RelId) -> bool {
        self.relations().contains(&rel)
    }
}

/// A rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    /// The role that runs the rule.
    pub role: RoleId,
    /// The head.
    pub head: Head,
    /// The body. The literals of an enclosing `on` come first.
    pub body: Vec<Literal>,
    /// The enclosing `on` block and how many literals of `body` are its prefix.
    pub on: Option<(GroupId, usize)>,
    /// Doc comment and comment lines directly before the rule, kept for printing, and [`EXEMPT`].
    pub docs: Vec<String>,
    /// The whole rule.
    pub place: Place,
}

/// What a rule derives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Head {
    /// `<=`: now. Events, tables, views, machine inputs.
    Now {
        /// The relation.
        rel: RelId,
        /// One expression per column.
        args: Vec<Expr>,
    },
    /// `<+`: at the next tick. Events and tables.
    Next {
        /// The relation.
        rel: RelId,
        /// One expression per column.
        args: Vec<Expr>,
    },
    /// `<-`: delete after this tick. Tables.
    Delete {
        /// The table.
        rel: RelId,
        /// `None` is `_`, which matches anything.
        args: Vec<Option<Expr>>,
        /// `forget`: the deletion may happen late, row by row, or never.
        forget: bool,
    },
    /// `m(args) @ to <~`: send.
    Send {
        /// The message.
        rel: RelId,
        /// One expression per column.
        args: Vec<Expr>,
        /// The receiver, an address of the message's role.
        to: Expr,
    },
    /// `reply request(req, args) <~`.
    Reply {
        /// The request.
        rel: RelId,
        /// The `Req` that is responded to.
        req: Expr,
        /// One expression per reply column.
        args: Vec<Expr>,
    },
    /// `refuse request(req, error) <~`.
    Refuse {
        /// The request.
        rel: RelId,
        /// The `Req` that is responded to.
        req: Expr,
        /// The error.
        error: Expr,
    },
    /// `redirect request(req, other) <~`.
    Redirect {
        /// The request.
        rel: RelId,
        /// The `Req` that is responded to.
        req: Expr,
        /// The instance to try instead.
        to: Expr,
    },
    /// An `on` block with nothing inside: consumes an event and does nothing.
    Nothing,
}

/// An element of a body. Variables are bound from left to right, so an expression may use those to its left. Atoms may
/// be evaluated in any order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Literal {
    /// `r(..)`, `!r(..)`, `old r(..)`, `new r(..)`.
    Atom(Atom),
    /// `new (a, b, if c)`: `new` of the join, projected to its named variables. Holds only plain positive
    /// atoms over state, `if`, `let` and `for`.
    NewJoin(Vec<Literal>, Place),
    /// `if e`.
    If(Expr),
    /// `let P = e`: binds, and filters where refutable.
    Let(Pattern, Expr),
    /// `for p in e`: one binding per item.
    For(Pattern, Expr),
}

/// An atom.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Atom {
    /// The relation.
    pub rel: RelId,
    /// Which version of it.
    pub version: Version,
    /// `!`.
    pub negated: bool,
    /// One pattern per column.
    pub args: Vec<Pattern>,
    /// In properties, `at p`: the node that has the row. `None` elsewhere.
    pub at: Option<Pattern>,
    /// The atom.
    pub place: Place,
}

/// Which version of a relation an atom reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    /// The fixpoint of this tick.
    Now,
    /// The state at the start of the tick.
    Old,
    /// True now and not carried over.
    New,
}

/// A pattern for one value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Pattern {
    /// `_`.
    Wild(Place),
    /// A variable: binds at its first occurrence, compares at later ones.
    Var(Var),
    /// A literal, constant path, parameter or `me`: compares.
    Value(Expr),
    /// Any other Rust pattern.
    Nested(NestedPattern),
}

/// A variable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Var {
    /// The name.
    pub name: String,
    /// This occurrence.
    pub place: Place,
}

/// A Rust pattern such as `Some((req, _))`. Variables in it that are bound already compare.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NestedPattern {
    /// Its number.
    pub leaf: LeafId,
    /// The pattern.
    pub tokens: Tokens,
    /// The variables in it, in order.
    pub vars: Vec<Var>,
    /// The pattern.
    pub place: Place,
}

/// A Rust expression in which the parts that are not Rust (*holes*) are replaced by identifiers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expr {
    /// Its number.
    pub leaf: LeafId,
    /// Rust tokens. Hole number i appears as the identifier `__hole{i}`.
    pub tokens: Tokens,
    /// The parts that are not Rust.
    pub holes: Vec<Hole>,
    /// Variables of the rule that occur in `tokens` (not those inside holes), by first occurrence.
    pub vars: Vec<String>,
    /// `Some(v)` if the whole expression is the variable v.
    pub var: Option<String>,
    /// What an arithmetic error in it does, if that is written and not [inferred](crate::effects).
    pub on_error: Option<OnError>,
    /// The expression.
    pub place: Place,
}

/// What an arithmetic error does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum OnError {
    /// The match derives nothing.
    Cancel,
    /// The node stops.
    Stop,
}

impl OnError {
    /// The macro that marks an expression.
    pub fn name(self) -> &'static str {
        match self {
            OnError::Cancel => "or_cancel",
            OnError::Stop => "or_stop",
        }
    }
}

impl Expr {
    /// A variable.
    pub fn variable(name: &str, place: Place) -> Expr {
        Expr {
            tokens: Tokens::name(name),
            vars: vec![name.into()],
            var: Some(name.into()),
            ..Expr::me(place)
        }
    }
    /// The word `me`.
    pub fn me(place: Place) -> Expr {
        Expr {
            leaf: LeafId(0),
            tokens: Tokens::name("me"),
            holes: vec![],
            vars: vec![],
            var: None,
            on_error: None,
            place,
        }
    }
}

/// A part of an expression that the language defines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hole {
    /// `t[k1, k2]`: `Option` of the value columns under that key (`t[]` for no key).
    Lookup {
        /// A keyed relation.
        rel: RelId,
        /// One expression per key column.
        args: Vec<Expr>,
        /// The span of the lookup.
        place: Place,
    },
    /// An aggregate (heads only).
    Aggregate(Aggregate),
    /// `unique()`.
    Unique,
    /// `now_ms()`.
    NowMs,
    /// `random()`.
    Random,
}

/// An aggregate over the bindings that agree on the head's other variables. In a property, it ranges over its own body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Aggregate {
    /// The aggregate function.
    pub function: AggregateFn,
    /// Its arguments, at most two.
    pub args: Vec<Expr>,
    /// In properties, `sum(n <= t(n) at _)`: what it ranges over, at all nodes. Empty in heads.
    pub over: Vec<Literal>,
    /// The aggregate.
    pub place: Place,
}

/// Aggregate functions. `u64` results: `Count*`, `Index*`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, PartialOrd, Ord, Hash)]
pub enum AggregateFn {
    /// `count()`: matches.
    Count,
    /// `count(x)`: the number of distinct x.
    CountDistinct,
    /// `sum(n)`: once per combination of matched rows.
    Sum,
    /// `min(x)`.
    Min,
    /// `max(x)`.
    Max,
    /// `min(b => v)`: the v of the least b, ties by v.
    MinBy,
    /// `max(b => v)`: the v of the greatest b, ties by v.
    MaxBy,
    /// `collect(x)`: all, sorted, once per combination of matched rows, as `Vec`.
    Collect,
    /// `choose(x)`: one, by the tick's seed.
    Choose,
    /// `index()`: from 0, in seeded order.
    Index,
    /// `index(x)`: from 0, in order of x.
    IndexBy,
    /// `first_gap(n)`: least natural number missing.
    FirstGap,
    /// `least(n, x)`: the n least distinct x, ascending, as `Vec`. If n varies within a group, the smallest counts.
    Least,
    /// `greatest(n, x)`: the n greatest distinct x, descending.
    Greatest,
}

impl AggregateFn {
    /// Whether the result is a `Vec` of values of the last argument.
    pub fn is_list(self) -> bool {
        matches!(self, AggregateFn::Collect | AggregateFn::Least | AggregateFn::Greatest)
    }
}

/// The kind of a property, which says when its body must hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PropertyKind {
    /// `never`: in no state of any run.
    #[default]
    Never,
    /// `sometimes`: in some state of some run. Otherwise the test is vacuous.
    Sometimes,
    /// `eventually name(..) within d`: once faults have stopped, in some state within this many milliseconds.
    Eventually {
        /// The bound, in virtual time.
        within_ms: u64,
        /// `eventually always`: the body must also hold in all later states.
        always: bool,
    },
}

/// A property, such as `never name(args) <= body;`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Invariant {
    /// Which kind of property.
    pub kind: PropertyKind,
    /// The name.
    pub name: String,
    /// The values to report.
    pub args: Vec<Expr>,
    /// The condition that `kind` refers to. Its atoms have `at`.
    pub body: Vec<Literal>,
    /// Doc comment lines.
    pub docs: Vec<String>,
    /// The invariant.
    pub place: Place,
}

impl Protocol {
    /// The relation with this id.
    pub fn relation(&self, id: RelId) -> &Relation {
        &self.relations[id.index()]
    }
    /// The text of a type, or of the type that it is an alias of.
    pub fn resolved(&self, ty: &Tokens) -> String {
        let mut text = ty.stream().to_string();
        for _ in &self.aliases {
            let Some(alias) = self.aliases.iter().find(|alias| alias.name == text) else { break };
            text = alias.ty.stream().to_string();
        }
        text
    }
    /// The role with this id.
    pub fn role(&self, id: RoleId) -> &Role {
        &self.roles[id.index()]
    }
    /// The role that `id` is a part of, or `id` itself if it is not a part.
    pub fn family(&self, id: RoleId) -> RoleId {
        self.role(id).part_of.unwrap_or(id)
    }
    /// The relation `part` (`f`, `f.done` or `f.failed`) of the call that `relation` belongs to.
    pub fn of_call(&self, relation: &Relation, part: Call) -> Option<RelId> {
        let call = |r: &Relation| r.call.map(|_| r.name.split('.').next().unwrap_or_default().to_owned());
        let (name, all) = (call(relation)?, self.relations.iter());
        let found = all.enumerate().find(|(_, r)| r.call == Some(part) && call(r).as_ref() == Some(&name));
        found.map(|(i, _)| RelId(i as u32))
    }
    /// Each request whose `gone` event a rule reads, paired with that event.
    pub fn watched(&self) -> impl Iterator<Item = (RelId, RelId)> {
        let gone = (0..).zip(&self.relations).filter(|(_, r)| r.call == Some(Call::Gone));
        gone.map(|(i, _)| (RelId(i - 1), RelId(i)))
    }
    /// The local cause of an external input: the call for its `done` or `failed`, and the request for its `gone`.
    pub fn cause(&self, rel: RelId) -> Option<RelId> {
        match self.relation(rel).call? {
            Call::Made => None,
            Call::Done | Call::Failed => self.of_call(self.relation(rel), Call::Made),
            Call::Gone => Some(RelId(rel.0 - 1)),
        }
    }
    /// The rules of one role, with their ids.
    pub fn rules_of(&self, role: RoleId) -> impl Iterator<Item = (RuleId, &Rule)> {
        self.rules.iter().enumerate().filter(move |(_, r)| r.role == role).map(|(i, r)| (RuleId(i as u32), r))
    }
}

impl Relation {
    /// The number of columns that rules name, which excludes the computed durations of a timer.
    pub fn named(&self) -> usize {
        match &self.kind {
            RelationKind::Timer(timer) => self.columns.len() - timer.schedule.computed(),
            _ => self.columns.len(),
        }
    }
    /// The position of the column that holds a timer's computed duration.
    pub fn carried(&self, column: &str) -> usize {
        self.columns.iter().position(|c| c.name == column).expect("a timer's rows carry their durations")
    }
    /// Whether this is `alarm(why: String)` or `warning(why: String)`, whose rows the node reports to the operator.
    pub fn is_alarm(&self) -> bool {
        let kept = matches!(self.kind, RelationKind::Table | RelationKind::View) && !self.ghost;
        kept && matches!(&*self.name, "alarm" | "warning") && self.columns.len() == 1
    }
    /// Whether rows last for one tick only.
    pub fn is_event(&self) -> bool {
        use RelationKind::*;
        matches!(
            self.kind,
            Start
                | Message
                | Request(_)
                | Event
                | Timer(_)
                | MachineFeed(_)
                | MachineDone(_)
                | MachineSave(_)
                | MachineSaved(_)
                | MachineLoad(_)
                | MachineAsk(_)
                | MachineAnswer(_)
        )
    }
    /// Whether it is a table or variable.
    pub fn is_table(&self) -> bool {
        matches!(self.kind, RelationKind::Table | RelationKind::Var(_))
    }
}

impl Head {
    /// The relation that the rule writes or responds to.
    pub fn relation(&self) -> Option<RelId> {
        match self {
            Head::Now { rel, .. }
            | Head::Next { rel, .. }
            | Head::Delete { rel, .. }
            | Head::Send { rel, .. }
            | Head::Reply { rel, .. }
            | Head::Refuse { rel, .. }
            | Head::Redirect { rel, .. } => Some(*rel),
            Head::Nothing => None,
        }
    }
}
