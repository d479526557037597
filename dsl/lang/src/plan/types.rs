//! Describes each relation of a plan: its columns, its indexes, how its rows are stored, and what must run when a row
//! changes. Lowering fills in these types, and the code generator and the verifier's executor read them.
//!
//! The [parent module](super) describes a tick. These of its terms are used here:
//!
//! | Term | Meaning |
//! |---|---|
//! | hidden relation | a relation that lowering adds, and that no rule names |
//! | probe | a search for the rows that have given values in some columns |
//! | delta pipeline | code that takes one inserted or deleted row, and computes the resulting changes to a view |
//! | release | makes a view's accumulated changes visible to the rules that read it |
//! | unit | a view, or a group of mutually recursive views, that is released in one step |
//! | standing rule | a rule that inserts into a table and reads no event, so it holds in every tick |
//! | phases C, A, B | the parts of a tick, in order: evaluate the rules; apply deletions (`<-`); apply insertions (`<+`) |
//! | *before* | the state at the start of the tick |

use super::pipeline::PExpr;
use crate::ir;
use crate::keys::body::{Columns, Dependency, close};

macro_rules! indices {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub struct $name(pub u32);
        impl $name {
            /// The number as an index into a vector.
            pub fn index(self) -> usize {
                self.0 as usize
            }
        }
    )*};
}
indices! {
    /// Identifies a relation by its position in [`RolePlan::relations`](super::RolePlan::relations).
    RelIx
    /// Identifies one of a relation's indexes by its position in [`Relation::indexes`].
    IndexIx
}

/// A relation of a role, or a hidden one that lowering introduced.
#[derive(Clone, Debug)]
pub struct Relation {
    /// The name in the rules. A hidden relation's name begins with `__`, and is unique in the plan.
    pub name: String,
    /// The declaration, or `None` for a hidden relation.
    pub source: Option<ir::RelId>,
    /// The columns. `ty` is `None` where only rustc can infer it (columns of hidden events).
    pub columns: Vec<Column>,
    /// `Some(k)` if the first k columns are a key at all times, even while changes are applied.
    ///
    /// - In a table, two different rows for one key in one tick stop the node. There are two exceptions: `<+` replaces
    ///   the old row, and lattice columns merge.
    /// - In a derived event, two such rows stop the node.
    /// - An aggregated view has one row per group by construction.
    pub key: Option<usize>,
    /// `Some(k)` for a view that declares its first k columns as a key, but has no [`key`](Self::key) by construction.
    /// The view may have two rows for a key while changes are applied. If it still does once all rules are evaluated,
    /// the node stops.
    pub checked_key: Option<usize>,
    /// The functional dependencies among the columns. They hold among the rows of any one state or, for an event, of one
    /// tick. See [`crate::keys`].
    pub dependencies: Vec<Dependency>,
    /// Whether this is a message that never arrives twice with equal contents, so the inbox needs no deduplication.
    pub arrives_once: bool,
    /// The kind of relation.
    pub class: Class,
    /// For a table, or a state machine's `next`: whether its rows survive a crash. For an event: whether its rows are
    /// output to the application, as those of durable events and calls are.
    pub durable: bool,
    /// Whether only properties and other ghost relations read it.
    pub ghost: bool,
    /// One index for each set of columns by which the relation is probed.
    pub indexes: Vec<Index>,
    /// The ordered indexes, for [ranges](super::Range). Each is the list of columns that it sorts by. They determine
    /// the row: they are all columns, or contain a table's key.
    pub ordered: Vec<Vec<usize>>,
    /// The index that stores the rows, and so can test whether a row exists. It also serves all indexes that have
    /// [`Index::membership`], which therefore need no storage.
    ///
    /// - With a key, it is the index on the key.
    /// - Without one, it is the index with the fewest columns, but at least one. A test searches the rows that agree in
    ///   those columns.
    /// - It is `None` for an event or view that is never probed.
    pub primary: Option<IndexIx>,
    /// The delta pipelines to run whenever a row appears or vanishes. Each starts from
    /// [`Source::Change`](super::Source::Change) of this relation, and updates a counted view, an aggregated view, an
    /// insert-only recursive view or a standing rule.
    pub deltas: Vec<super::Pipeline>,
    /// The recursive units that a change of this relation marks as dirty, as positions in
    /// [`RolePlan::recursive`](super::RolePlan::recursive). A dirty unit is recomputed at its next release.
    pub dirties: Vec<usize>,
    /// The standing rules that write this table, as positions in [`RolePlan::standing`](super::RolePlan::standing). When
    /// a row is deleted, they insert it again if they still derive it.
    pub watchers: Vec<usize>,
    /// Which changes must be recorded, for `new`, `old` and timers.
    pub track: Track,
    /// Whether a row can ever vanish: be deleted, replaced, merged or retracted. If not, an engine may omit all handling
    /// of deletions.
    pub removable: bool,
    /// A view whose rules may stop the node by an overflow, so they must see every change.
    pub may_overflow: bool,
    /// Whether a delta pipeline or a recomputation probes the relation. These run while some views are not yet released.
    /// If none does, the relation is read only when it is up to date.
    pub probed_by_deltas: bool,
    /// Whether anything reads the stored rows, and not only their changes: a probe, a lookup, a scan, or the check that
    /// a fired timer's row still holds. If nothing does, a view needs storage only for inspection.
    pub probed: bool,
    /// Whether the host reads all rows, because the relation is an alarm or a warning.
    pub read_by_host: bool,
    /// For events, whether rows need deduplication.
    pub dedup: Dedup,
}

impl Relation {
    /// Whether the number of rows that agree in the columns `given` is bounded by the deployment.
    pub(crate) fn has_few(
        &self,
        protocol: &ir::Protocol,
        dependencies: &[Dependency],
        given: impl Iterator<Item = usize>,
    ) -> bool {
        let width = self.columns.len();
        let small = |c: &usize| {
            let ty = self.columns[*c].ty.as_ref().map(|ty| ty.stream().to_string());
            ty.is_some_and(|ty| ty == "bool" || protocol.roles.iter().any(|role| role.name == ty))
        };
        let given: Vec<usize> = given.chain((0..width).filter(small)).collect();
        let key = self.key.or(self.checked_key).unwrap_or(width);
        (0..key).all(|c| given.contains(&c))
            || width < Columns::WIDEST
                && close(dependencies, given.into_iter().fold(Columns::NOW, Columns::with))
                    .has(Columns::all(width))
    }

    /// The minimal sets of columns that determine a row. The set of all columns is omitted, unless it is empty.
    pub fn keys(&self) -> Vec<Vec<usize>> {
        let width = self.columns.len();
        let all = Columns::all(width.min(Columns::WIDEST - 1));
        let found = crate::keys::smallest(width.min(Columns::WIDEST - 1), |columns| {
            close(&self.dependencies, columns.and(Columns::NOW)).has(all)
        });
        let proper = found.into_iter().filter(|key| *key != all || width == 0);
        proper.map(|key| (0..width).filter(|c| key.contains(*c)).collect()).collect()
    }
}

/// A column of a plan relation.
#[derive(Clone, Debug)]
pub struct Column {
    /// The name, unique in the relation.
    pub name: String,
    /// The type of its values, if it can be inferred.
    pub ty: Option<ir::Tokens>,
    /// How two values for one key merge, if this is a lattice column.
    pub lattice: Option<ir::Lattice>,
}

/// The kind of a plan relation.
#[derive(Clone, Debug)]
pub enum Class {
    /// An event that comes from outside the rules. Rows are in the inbox when the tick begins.
    Input(InputKind),
    /// A derived event: a list that is empty when the tick begins, except for rows scheduled by `<+`.
    Event {
        /// For an aggregated head: its rule only contributes to this, and
        /// [`Step::Finish`](super::Step::Finish) appends the rows.
        aggregate: Option<AggregateSpec>,
    },
    /// A table. It may have a [`Relation::key`]. If one column is a lattice, all columns outside the key are.
    Table,
    /// A table of one row, with its initial value (`None`: the default of its type, in lattice variables).
    Var(Option<PExpr>),
    /// A view. Hidden views hold the rows that a standing rule derives, the rows of a timer, or a projection for `new`.
    View {
        /// How it is maintained.
        kind: ViewKind,
        /// What must be stored.
        storage: ViewStorage,
    },
    /// The static relation of a role's instances. Its addresses exist before any other row.
    Instances(ir::RoleId),
    /// `kv(slot, command)`, `kv.load(n, bytes)`, `kv.save(tag)`, `kv.ask(command)`: collected for
    /// [`Step::Machine`](super::Step::Machine) and [`Step::Answers`](super::Step::Answers).
    MachineInput(ir::MachineId),
    /// `kv.done(..)`, `kv.saved(..)`, `kv.answer(..)`: events, filled by these steps.
    MachineOutput(ir::MachineId),
    /// `kv.next(n)`: state of one row, updated by the state machine's step. It starts at 0, or at the restored value.
    MachineNext(ir::MachineId),
}

/// The kind of an input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InputKind {
    /// `start(n)`.
    Start,
    /// A message to this role.
    Message,
    /// A request to this role. A `Req` is taken once in a tick, so rows are distinct.
    Request {
        /// The request is declared `resend`, so a `Req` may be taken in several ticks.
        resend: bool,
    },
    /// A timer. A fired row is accepted if it is in `rows` at the start of the tick. Rows start and stop waiting
    /// according to the net change of `rows` from the end of one tick to the end of the next.
    Timer {
        /// The hidden view of rows that hold.
        rows: RelIx,
    },
}

/// How a view is maintained.
#[derive(Clone, Debug)]
pub enum ViewKind {
    /// Delta pipelines add ±1 per derivation to a row's count; the row is true while the count is positive.
    Counted,
    /// Delta pipelines add or remove one combination of a group; see [`AggregateSpec`].
    Aggregate(AggregateSpec),
    /// Member of a recursive unit (position in [`RolePlan::recursive`](super::RolePlan::recursive)).
    Recursive(usize),
}

/// What a view needs to store. Decided by `facts`; an executor may always store more.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ViewStorage {
    /// Rows with their number of derivations.
    Counts,
    /// Rows without counts, because no row has two derivations in any state of the view's inputs. While changes
    /// accumulate, a count may transiently be 2 or negative, so a release sums the net changes.
    Set,
    /// As `Set`, and nothing probes the rows: it suffices to pass on net changes.
    Nothing,
    /// The view is `v(x..) <= r(x.., _..)`, a renaming or projection of one relation: a row is true iff that
    /// group of that index is not empty, and changes when the group becomes empty or ceases to be. `columns`
    /// says which column of `rel` each column of the view is. Never probed by delta pipelines, so
    /// that the group may be read instead of a copy.
    Projection {
        /// The relation.
        rel: RelIx,
        /// Its index on exactly the projected columns.
        index: IndexIx,
        /// For each column of the view, the column of `rel`.
        columns: Vec<usize>,
    },
    /// The view is `v(g.. => count())` or `v(g.. => count(x))` over one relation, whose index on the columns `g..` has
    /// exactly one row per counted item in each group. The count is then the group's size. `columns` gives the order of
    /// the group's columns and the count in the view.
    GroupSize {
        /// The relation.
        rel: RelIx,
        /// Its index on the group's columns.
        index: IndexIx,
        /// For each column of the view, the column of `rel`, or `None` for the count.
        columns: Vec<Option<usize>>,
        /// Whether delta pipelines probe the view. The visible count must then be stored separately, because it lags
        /// behind the group's size until the release.
        lags: bool,
    },
}

/// An aggregated head.
///
/// The state maps each value of `group` to the aggregates' accumulators. A contribution (weight ±1, or +1 for events)
/// is an `Emit::Contribute`: group values, arguments of each aggregate, and the binding for `index()`. A group exists
/// while it has matches. A group of an aggregated view is dirty if it received contributions since its last release.
/// The release replaces its old row, if any, by the new one, if any, where they differ. Arguments of aggregates are
/// evaluated on contribution, and lookups in an event's head when the event is finished.
#[derive(Clone, Debug)]
pub struct AggregateSpec {
    /// The rule.
    pub rule: ir::RuleId,
    /// The group variables, each with its name and, if it can be inferred, its type.
    pub group: Vec<(String, Option<ir::Tokens>)>,
    /// The aggregates, in order of appearance in the head.
    pub functions: Vec<AggregateColumn>,
    /// The head's columns over slots: first the group variables, then the results of `functions`. `unique()` and
    /// `random()` give one value per group: their binding is the group's variables, ordered by name.
    pub head: Vec<PExpr>,
    /// The slot of each column, if every column is just a group variable or an aggregate's result.
    pub plain: Option<Vec<usize>>,
    /// Whether different groups may give equal rows, so that rows of the view must be counted.
    pub merges: bool,
    /// `Index` or `IndexBy` occurs: each group gives one row for each of its bindings (`Index`) or different
    /// arguments (`IndexBy`) instead of one row. Numbers run through all contributions of the tick, whatever
    /// their group: `assign(b, index(), req)` numbers the requests.
    pub enumerates: bool,
}

/// One aggregate of a head.
#[derive(Clone, Debug)]
pub struct AggregateColumn {
    /// The aggregate function.
    pub function: ir::AggregateFn,
    /// The types of its arguments, if they can be inferred.
    pub args: Vec<Option<ir::Tokens>>,
    /// For `count(x)`: whether no two matches of a group have the same `x`. A counter can then replace the set of values.
    pub each_once: bool,
    /// Whether a match may be retracted (in views over removable relations). `min` must then keep all values, not only
    /// the least.
    pub retracts: bool,
    /// The expression of the head that it is part of, if an arithmetic error in that stops the node.
    pub stops: Option<ir::LeafId>,
}

/// A set of columns that are probed together. Columns are sorted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Index {
    /// The columns. Empty: the whole relation is scanned.
    pub columns: Vec<usize>,
    /// At most one row has given values of the columns.
    pub unique: bool,
    /// The columns are all columns (or contain the key): a test of membership, which any index can answer.
    pub membership: bool,
    /// Probed in version [`Old`](super::Version::Old) too: rows that vanished since *before* must be found by it.
    pub old: bool,
    /// Probed in version [`New`](super::Version::New) too: `news` must be found by it.
    pub new: bool,
}

/// The net changes of visible rows that are tracked for a state relation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Track {
    /// Whether rules read `new` of the relation. The engine then compares with the rows *carried over* from the last
    /// tick, which are those that survived its phase A, and keeps two sets:
    ///
    /// - `news` has the rows that exist and were not carried over.
    /// - `lost` has the rows that were carried over and no longer exist.
    ///
    /// An insertion removes the row from `lost` if it is there, and otherwise adds it to `news`. A deletion does the
    /// reverse. Both sets are cleared when phase A begins, and `lost` again when it ends.
    pub new: bool,
    /// Whether rules read `old` of the relation. The engine then keeps the rows `added` and `removed` since the tick
    /// began; opposite changes of a row cancel. `old` is the current rows, without `added`, with `removed`.
    pub old: bool,
    /// Net change from end of tick to end of tick, for a timer.
    pub timer: bool,
}

/// Whether a relation needs deduplication within a tick.
///
/// Events are sets, but a duplicate may remain where it has no observable effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dedup {
    /// Duplicates cannot occur, or have no observable effect, so rows are simply appended.
    Never,
    /// Each rule by itself gives distinct rows; two rules might give the same one (rows scheduled by `<+`
    /// count as a rule).
    BetweenRules,
    /// Every row must be checked for a duplicate.
    Always,
}
