//! Pipelines: one start, then probes, filters and bindings in a fixed order, then heads.

use super::types::{IndexIx, RelIx};
use crate::ir;

/// A variable of a pipeline: position in [`Pipeline::vars`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Slot(pub u32);

impl Slot {
    /// As a position in a vector.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A variable. Every slot is bound exactly once on every path, before it is used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Variable {
    /// The name in the rule (expressions refer to it by this name). Hidden ones begin with `__`.
    pub name: String,
    /// An occurrence that binds it, for spans.
    pub place: ir::Place,
    /// Its type, if it is bound to a column.
    pub ty: Option<ir::Tokens>,
    /// Whether the type is annotated at the binding, so that it does not depend on which rules share the binding.
    pub sure: bool,
}

/// A nested loop: for each row of the start, carry out `ops` in order, then every tail.
#[derive(Clone, Debug)]
pub struct Pipeline {
    /// The source rule, for messages. Several rules of one `on` block may share a pipeline: see `tails`.
    pub rule: Option<ir::RuleId>,
    /// Its variables.
    pub vars: Vec<Variable>,
    /// The outermost loop.
    pub start: Start,
    /// The operations that all tails share.
    pub ops: Vec<Op>,
    /// Continuations, each with a head; independent of each other.
    pub tails: Vec<Tail>,
    /// Delta pipelines: the changed atom is negated in the rule, so weights change sign.
    pub negated: bool,
}

/// The continuation of a pipeline for one head, after the shared operations.
#[derive(Clone, Debug)]
pub struct Tail {
    /// The rule.
    pub rule: Option<ir::RuleId>,
    /// More probes and filters.
    pub ops: Vec<Op>,
    /// The head.
    pub emit: Emit,
    /// Whether this tail emits no duplicates in one run over all start rows, provided that those are distinct.
    pub distinct: bool,
}

/// The outermost loop.
#[derive(Clone, Debug)]
pub enum Start {
    /// Runs once, without a row.
    Unit,
    /// Runs for each row of a relation.
    Rows {
        /// The relation.
        rel: RelIx,
        /// Which of its rows.
        source: Source,
        /// What to do with each column.
        cols: Vec<Col>,
    },
}

/// Which rows a pipeline starts from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// All rows: an event's list, or a scan of a state relation.
    All,
    /// `news` of a tracked state relation.
    New,
    /// The one row that is being applied (or, in a [`Fixpoint`](super::Fixpoint), the fact taken from its queue).
    Change,
}

/// One operation.
#[derive(Clone, Debug)]
pub enum Op {
    /// For each matching row.
    Probe(Access),
    /// Continues if there is no matching row. The access has no [`Col::Bind`].
    Absent(Access),
    /// Continues if the condition holds.
    If(PExpr),
    /// Continues if the value matches.
    Let(Col, PExpr),
    /// For each item that matches.
    For(Col, PExpr),
}

/// An access to rows of a relation by an index.
#[derive(Clone, Debug)]
pub struct Access {
    /// The relation.
    pub rel: RelIx,
    /// Which version of it.
    pub version: Version,
    /// The index. Its columns all have [`Col::Check`] (if it has none: a scan).
    pub index: IndexIx,
    /// What to do with each column. Order of evaluation: probe with the `Check`s of the index's columns, then,
    /// from left to right, compare other `Check`s and `Same`s, bind `Bind`s, match `Match`es.
    pub cols: Vec<Col>,
    /// Leave out the row that the pipeline started from (self-joins, and last or first matches of negated
    /// atoms; the start is a [`Source::Change`] of the same relation).
    pub exclude_start: bool,
    /// At most one row matches.
    pub unique: bool,
    /// One match is enough, because the access binds nothing and heads are sets.
    pub once: bool,
    /// The only rows that matter, if an ordered index can find them. [`Access::index`] is then a scan.
    pub range: Option<Range>,
    /// The span of the atom, if it comes from a rule.
    pub place: ir::Place,
}

/// The part of an ordered index that an access reads. An engine may ignore it, because the conditions that it comes
/// from stay in the pipeline.
#[derive(Clone, Debug)]
pub struct Range {
    /// A position in [`Relation::ordered`](super::Relation::ordered). The index begins with all columns that have
    /// [`Col::Check`].
    pub index: usize,
    /// Conditions that fail for the rows before the range, and hold for all later rows with the checked values. They
    /// read only columns of the index, and cannot panic. One that has an arithmetic error counts as true.
    pub lower: Vec<PExpr>,
    /// Likewise, conditions that fail for the rows after the range.
    pub upper: Vec<PExpr>,
    /// Set if the head needs only the first or last rows of the range.
    pub page: Option<Page>,
}

/// A range that feeds `least`, `greatest`, `min` or `max` in the order of the aggregated values. Reading can stop once
/// enough distinct values have contributed.
#[derive(Clone, Copy, Debug)]
pub struct Page {
    /// The number of the index's first columns that order the values. Reading stops only where they change.
    pub columns: usize,
    /// Whether the greatest values are wanted.
    pub is_descending: bool,
}

/// Which rows of a relation an access sees.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Version {
    /// Visible rows; for events the list.
    Now,
    /// Visible rows as of *before*.
    Old,
    /// `news`.
    New,
    /// In pipelines of a recursive unit that is being recomputed: the new rows of its members so far.
    Work,
}

/// What to do with one value: a column of a row, or the value of a `let` or `for`.
#[derive(Clone, Debug)]
pub enum Col {
    /// Nothing (`_`).
    Skip,
    /// Bind a variable.
    Bind(Slot),
    /// Compare with a value that is known before the access: a bound variable, or an expression over bound
    /// variables, constants, parameters and `me`. In a start or `let`/`for`: compare afterwards.
    Check(PExpr),
    /// Compare with a variable that another column of the same access binds (further to the left).
    Same(Slot),
    /// Match a Rust pattern. For each variable of [`ir::NestedPattern::vars`], in order: its slot, and whether it is
    /// bound here (`true`) or compared (`false`).
    Match(ir::NestedPattern, Vec<(Slot, bool)>),
}

/// An expression over slots.
#[derive(Clone, Debug)]
pub enum PExpr {
    /// A variable.
    Var(Slot),
    /// Rust.
    Rust(RustExpr),
    /// In view rules, a successful lookup in this relation by an [`Op::Probe`]: `Some` of these slots (a tuple if there
    /// are several).
    Found(RelIx, Vec<Slot>),
    /// In view rules, a lookup in this relation for which an [`Op::Absent`] found no row: `None`.
    Missing(RelIx),
    /// Evaluates everything that the rules of an `on` block compute from its prefix. It is `true`, unless one of these
    /// has an arithmetic error, which then cancels the match.
    Sound(Vec<Calculated>),
}

/// An expression that a rule of an `on` block computes only from the variables of the block's prefix.
#[derive(Clone, Debug)]
pub struct Calculated {
    /// The rule's own conditions that guard the expression.
    pub conditions: Vec<PExpr>,
    /// The expression.
    pub value: PExpr,
    /// Its type.
    pub ty: ir::Tokens,
}

/// A Rust expression over slots.
#[derive(Clone, Debug)]
pub struct RustExpr {
    /// The expression; its variables are slots by name ([`RustExpr::vars`]).
    pub expr: ir::Expr,
    /// The slot of each variable of [`ir::Expr::vars`].
    pub vars: Vec<Slot>,
    /// The source of each hole's value.
    pub holes: Vec<Hole>,
    /// The expression is evaluated before a literal to its left in the rule, which may be meant to guard it. An
    /// arithmetic error then still cancels the match, but is not reported.
    pub early: bool,
    /// An arithmetic error stops the node; in a rule over state, an overflow that [lasts](crate::effects::lasting). Such an
    /// expression is never `early`.
    pub stops: bool,
}

/// The value of a hole.
#[derive(Clone, Debug)]
pub enum Hole {
    /// Probe at evaluation (event rules): `Some` of the value columns of the row with that key, in version
    /// `Now`. Several value columns give a tuple.
    Lookup {
        /// The keyed relation.
        rel: RelIx,
        /// Its index on the key columns.
        index: IndexIx,
        /// The key.
        key: Vec<PExpr>,
    },
    /// The value of a slot: a look-up that the pipeline has made (view rules), or the result of an aggregate
    /// (in [`AggregateSpec::head`](super::AggregateSpec::head)).
    Slot(Slot),
    /// `unique()`: one id per distinct value of `binding`. The stable hash of `route` is the routing value.
    Unique {
        /// All named variables of the body that precede the expression.
        binding: Vec<Slot>,
        /// The first column of the first positive event of the body.
        route: Option<Slot>,
        /// No two evaluations in a tick have equal bindings, so each can generate a new id. Otherwise the id of each
        /// binding must be remembered for the tick.
        fresh: bool,
    },
    /// `random()`: one number per distinct value of `binding`.
    Random {
        /// All named variables of the body that precede the expression.
        binding: Vec<Slot>,
    },
    /// `now_ms()`.
    NowMs,
}

/// What a tail does for each binding.
#[derive(Clone, Debug)]
pub enum Emit {
    /// Events and machine inputs: append. Tables: insert (phase C: conflict if a keyed row differs, merge if
    /// lattice). Views: accumulate the row with the pipeline's weight; recursive views: a candidate.
    Row {
        /// The relation.
        rel: RelIx,
        /// Its columns.
        args: Vec<PExpr>,
    },
    /// Contribute to an aggregated event or view.
    Contribute {
        /// The relation.
        rel: RelIx,
        /// Values of [`AggregateSpec::group`](super::AggregateSpec::group).
        group: Vec<Slot>,
        /// The arguments of each aggregate.
        args: Vec<Vec<PExpr>>,
        /// The tuple that `index()` numbers: all named variables of the body, in order of first appearance (empty
        /// if `index()` does not occur).
        binding: Vec<Slot>,
    },
    /// `<+`: schedule a row. Events: it is in the list when the next tick begins. Tables: phase B.
    Next {
        /// The relation.
        rel: RelIx,
        /// Its columns.
        args: Vec<PExpr>,
    },
    /// `<-`: schedule the deletion of all rows of *now* with these values. It suffices to keep the key and to
    /// look for rows in phase A, before anything is changed.
    Delete {
        /// The table.
        rel: RelIx,
        /// Its index on the given columns.
        index: IndexIx,
        /// The value of each column, or `None` for `_`.
        args: Vec<Option<PExpr>>,
        /// `forget`: the deletion may happen late, row by row, or never. An engine may also apply it at once.
        forget: bool,
    },
    /// `<~`: send.
    Send {
        /// The message.
        rel: ir::RelId,
        /// Its columns.
        args: Vec<PExpr>,
        /// The receiver.
        to: PExpr,
    },
    /// `reply`.
    Reply {
        /// The request.
        rel: ir::RelId,
        /// The `Req` that is responded to.
        req: PExpr,
        /// The columns of the reply.
        args: Vec<PExpr>,
    },
    /// `refuse`.
    Refuse {
        /// The request.
        rel: ir::RelId,
        /// The `Req` that is responded to.
        req: PExpr,
        /// The error.
        error: PExpr,
    },
    /// `redirect`.
    Redirect {
        /// The request.
        rel: ir::RelId,
        /// The `Req` that is responded to.
        req: PExpr,
        /// The instance to try.
        to: PExpr,
    },
}
