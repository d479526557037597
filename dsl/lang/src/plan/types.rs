//! Relations of a plan.

use super::pipeline::PExpr;
use crate::ir;
use crate::keys::body::{Columns, Dependency, close};

macro_rules! indices {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        pub struct $name(pub u32);
        impl $name {
            /// As a position in a vector.
            pub fn index(self) -> usize {
                self.0 as usize
            }
        }
    )*};
}
indices! {
    /// A relation of the plan: position in [`RolePlan::relations`](super::RolePlan::relations).
    RelIx
    /// An index of a relation: position in [`Relation::indexes`].
    IndexIx
}

/// A relation of a role, or a hidden one that lowering introduced.
#[derive(Clone, Debug)]
pub struct Relation {
    /// The name in rules; hidden ones have names that begin with `__`, unique in the plan.
    pub name: String,
    /// Its declaration; `None` for hidden ones.
    pub source: Option<ir::RelId>,
    /// The columns. `ty` is `None` where only rustc can infer it (columns of hidden events).
    pub columns: Vec<Column>,
    /// `Some(k)`: the first k columns are a key in every state, even while changes are applied. For tables it is
    /// enforced: two different rows for a key in one tick stop the node, except that a scheduled insertion replaces and
    /// lattice columns merge. It is also enforced for derived events, and holds by construction for aggregated views.
    pub key: Option<usize>,
    /// For other keyed views, `Some(k)`: two rows that agree in the first k columns at the end of phase C stop the
    /// node. Intermediate states may have such rows.
    pub checked_key: Option<usize>,
    /// The functional dependencies among the rows of any one state or, for events, of one tick. See [`crate::keys`].
    pub known: Vec<Dependency>,
    /// Whether this is a message that never arrives twice with equal contents.
    pub single: bool,
    /// The kind of relation.
    pub class: Class,
    /// For tables and the `next` of state machines: it survives a crash. For events: its rows leave the node.
    pub durable: bool,
    /// Read only by properties and other ghost state.
    pub ghost: bool,
    /// All sets of columns under which it is probed, each once.
    pub indexes: Vec<Index>,
    /// The index that decides membership and holds the rows. It is the key for keyed relations, and otherwise the
    /// non-empty index with the fewest columns, whose groups are then searched. Other indexes with
    /// [`Index::membership`] need no storage, because the primary index serves them. `None` for relations that are
    /// never probed: events and views of which only the list or the changes are read.
    pub primary: Option<IndexIx>,
    /// Pipelines into counted, aggregated and (insert-only) recursive views and standing rules, each with
    /// [`Source::Change`](super::Source::Change) of this relation as start. To be run on each visible change.
    pub deltas: Vec<super::Pipeline>,
    /// Units to be recomputed at their next release once this relation changed
    /// (positions in [`RolePlan::recursive`](super::RolePlan::recursive)).
    pub dirties: Vec<usize>,
    /// Standing rules to be checked when one of this table's rows is deleted
    /// (positions in [`RolePlan::standing`](super::RolePlan::standing)).
    pub watchers: Vec<usize>,
    /// Which net changes must be kept.
    pub track: Track,
    /// Whether a visible row can ever vanish (deleted, replaced, merged, retracted). If not, an engine may omit all
    /// handling of deletions.
    pub removable: bool,
    /// Whether rows are probed by delta pipelines of views (or by recomputations), that is, in states in which
    /// other relations are not yet released. If not, it is read only when it is final.
    pub probed_by_deltas: bool,
    /// Whether anything at all reads its rows other than as changes or news: probes, look-ups, scans,
    /// acceptance of timer rows. A view without it needs no storage except for inspection.
    pub probed: bool,
    /// The host reads all its rows: an alarm or a warning.
    pub shown: bool,
    /// For events, whether rows need deduplication.
    pub dedup: Dedup,
}

impl Relation {
    /// Smallest sets of columns that determine the row.
    pub fn keys(&self) -> Vec<Vec<usize>> {
        let width = self.columns.len();
        let all = Columns::all(width.min(Columns::WIDEST - 1));
        let found = crate::keys::smallest(width.min(Columns::WIDEST - 1), |columns| {
            close(&self.known, columns.and(Columns::NOW)).has(all)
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
    /// Merges instead of conflicting.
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
    /// A table. Keyed iff [`Relation::key`]; lattice iff a column merges (then all columns outside the key do).
    Table,
    /// A table of one row, with its initial value (`None`: the default of its type, in lattice variables).
    Var(Option<PExpr>),
    /// A view, or a hidden one: a standing rule's derivations, rows of a timer, projections for `new`.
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
    /// If the head is nothing but group variables and results: for each column its slot.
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
    /// `CountDistinct` only: within a group, each combination has its own `x`, so a counter suffices.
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
    /// `news`: rows that are true and not carried over, and `lost`: rows carried over that are not true.
    /// On +r: out of `lost` if it is there, else into `news`. On −r: out of `news` if it is there, else into
    /// `lost`. Both are cleared when phase A begins; `lost` again when it ends.
    pub new: bool,
    /// Net change since *before*: on +r, out of `removed` or into `added`; on −r the reverse. Both are cleared
    /// when a tick begins. Version `Old` is: visible, less `added`, plus `removed`.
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
