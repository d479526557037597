//! The physical plan of a role, which is the stage between rules and Rust.
//!
//! Lowering turns the checked rules of one role into a [`RolePlan`]: relations (hidden ones included), one
//! [index](types::Index) per set of columns that is ever probed, [pipelines](pipeline::Pipeline) with a join order
//! chosen from bound variables, and the [steps](step::Step) of a tick in stratified order. Two engines run plans: the
//! verifier's executor, over type-erased values, and generated Rust. The plan specifies everything that both need, so
//! they differ only in implementation.
//!
//! # State between ticks
//! Between ticks a node holds the state *before*: its tables, and views that are consistent with them. The rows that a
//! relation currently holds are its *visible* rows. With `track.new`, a relation also has `news` and `lost`. With
//! `track.old`, it has its net change since *before*. See [`types::Track`].
//!
//! # Changing a state relation
//! Whenever a table's row is inserted or deleted, and whenever a view's row appears or vanishes, the change is
//! *applied*, one row at a time, by this procedure ([`types::Relation`] names the fields):
//! 1. insertion: put the row into storage (all indexes);
//! 2. run each pipeline of `deltas` from the row, with weight +1 for insertion and −1 for deletion (times −1
//!    if the pipeline is `negated`); whatever a pipeline emits into a view is only *accumulated* there;
//! 3. deletion: take the row out of storage;
//! 4. update `news`/`lost`, the net change against *before*, and the timer's net change; mark the
//!    recomputed units in `dirties`; for each of `watchers`, on deletion, note the rows to insert again.
//!
//! The accumulated changes of a view become visible when its [unit](step::Unit) is *released*: rows whose membership
//! has changed are applied by the same procedure. A view's counts therefore always match the visible rows of its
//! inputs, whatever the order of changes ("eager derivation, lazy release"): every application is one term of a
//! telescoping sum. A release applies deletions first, so that a keyed view never shows two rows for a key.
//!
//! A replaced row (keyed `<+`, merged lattice) is a deletion, then an insertion.
//!
//! # A tick
//! 1. Event lists are cleared; inputs and the events that the last tick scheduled are appended. Timer rows
//!    that do not hold now (in the timer's rows view) are dropped. Net changes against *before* are cleared.
//! 2. *Phase C*: [`RolePlan::steps`], in order. The state is then *now*.
//! 3. *Phase A*: `news` and `lost` are cleared. All scheduled deletions (rows that match in *now*, less the
//!    scheduled insertions) and all rows which keyed scheduled insertions replace are applied as deletions.
//!    All units are released in order ([`RolePlan::units`]). Then every `lost` is cleared, so the remaining rows
//!    are the *carried* ones.
//! 4. *Phase B*: scheduled insertions are applied, and all units are released. The state is then *after*.
//! 5. Timers: rows start or stop waiting, according to the net change of each timer's rows view over the tick.
//!
//! A tick must follow at once if tables changed between *now* and *after*, or if events were scheduled.
//!
//! # Initialisation
//! Starting with no rows: run [`RolePlan::init`] (emissions are accumulated as usual), apply all static rows and
//! initial values of variables, apply restored durable rows, and release all units. Then clear all `news`, `lost` and
//! net changes. Timers keep their net changes, so all their rows start waiting at the end of the first tick.
//!
//! Plans do not describe WAL records or wire formats. The code generator takes those from the IR.

pub mod cost;
pub mod display;
pub mod facts;
pub mod lower;
pub mod pipeline;
pub mod step;
pub mod types;

pub use lower::lower;
pub use pipeline::{
    Access, Col, Emit, Hole, Op, PExpr, Page, Pipeline, Range, RustExpr, Slot, Source, Start, Tail, Variable,
    Version,
};
pub use step::{Fixpoint, RolePlan, Standing, Step, Unit};
pub use types::{
    AggregateColumn, AggregateSpec, Class, Column, Dedup, Index, IndexIx, InputKind, RelIx, Relation, Track,
    ViewKind, ViewStorage,
};

#[cfg(test)]
mod tests;
