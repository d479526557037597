//! The plan of a role, and the steps of its tick.

use super::pipeline::Pipeline;
use super::types::{Dedup, IndexIx, RelIx, Relation};
use crate::ir;
use std::collections::BTreeMap;

/// The plan of one role.
#[derive(Clone, Debug)]
pub struct RolePlan {
    /// The role.
    pub role: ir::RoleId,
    /// All relations that its rules read or write, and hidden ones.
    pub relations: Vec<Relation>,
    /// Maps each declared relation to its relation in the plan.
    pub of: BTreeMap<ir::RelId, RelIx>,
    /// Pipelines that run once at initialisation, for rules whose only positive atoms are role instances.
    pub init: Vec<Pipeline>,
    /// All units of views, each after those that it reads: the order of release in phases A and B and at the
    /// beginning.
    pub units: Vec<Unit>,
    /// Units of recursive views.
    pub recursive: Vec<RecursiveUnit>,
    /// Standing rules: `<=` rules for tables that have no event.
    pub standing: Vec<Standing>,
    /// Phase C.
    pub steps: Vec<Step>,
    /// For each message that the role sends, whether equal messages to one receiver need deduplication within a tick.
    pub sends: BTreeMap<ir::RelId, Dedup>,
    /// The same for the responses to each request. A client takes the first response, so an engine may keep duplicates.
    pub answers: BTreeMap<ir::RelId, Dedup>,
}

/// A step of phase C. When a step begins, everything that it reads from other steps is final.
#[derive(Clone, Debug)]
pub enum Step {
    /// Runs pipelines whose heads are events, tables, machine inputs or sinks (`<+`, `<-`, `<~`, answers),
    /// none of which they read in version `Now` or `New`. Rows emitted into tables are applied as they come.
    /// (Pipelines do not start from or probe the tables that they insert into; a view above those tables is
    /// released by a later step.)
    Run(Vec<Pipeline>),
    /// Appends the rows of an aggregated event, after all its contributions.
    Finish(RelIx),
    /// Releases a view's unit.
    Release(Unit),
    /// Inserts the rows of a standing rule that its table lacks (position in [`RolePlan::standing`]).
    Stand(usize),
    /// Runs a state machine. It applies the greatest `load` with n > next, then the available commands in slot order,
    /// appends `done` rows and updates `next`. Commands for later slots are buffered, and those for earlier slots are
    /// ignored. Two different commands for one slot stop the node.
    Machine(ir::MachineId),
    /// Runs a state machine's queries. Each distinct `save(tag)` gives a row `saved(tag, next, image)`, and each
    /// distinct read-only `ask(command)` gives a row `answer(command, output)`. This is a separate step, since both may
    /// depend on the state machine's `next`.
    Answers(ir::MachineId),
    /// A recursive stratum.
    Fixpoint(Fixpoint),
}

/// A view, or a group of mutually recursive ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// A counted or aggregated view.
    View(RelIx),
    /// A recursive unit: position in [`RolePlan::recursive`].
    Recursive(usize),
}

/// Views that depend on each other.
///
/// Insert-only: each visible change of an input runs the input's `deltas`, whose emissions are
/// candidates. At the release, while there are candidates: one that is not visible is applied as an insertion,
/// which runs `deltas` of the member, hence gives more candidates.
///
/// Otherwise: if an input changed (`dirties`), all members are recomputed at the release from nothing: `seeds` are
/// run, then each row new to the work set runs those of `steps` that start from its relation
/// (storing it first, so that probes in version `Work` see it), until nothing is new. The difference to the
/// visible rows is applied, deletions first.
#[derive(Clone, Debug)]
pub struct RecursiveUnit {
    /// The views.
    pub members: Vec<RelIx>,
    /// No input ever loses a row, and nothing is negated: rows are only ever added.
    pub insert_only: bool,
    /// Recomputation: pipelines of rules without members in their bodies. (Insert-only: empty; they are deltas of the
    /// inputs and [`RolePlan::init`].)
    pub seeds: Vec<Pipeline>,
    /// Recomputation: one pipeline per member atom of each rule, starting from its `Change`. (Insert-only: empty;
    /// they are deltas of the members.)
    pub steps: Vec<Pipeline>,
}

/// A `<=` rule for a table that has no event. Its body is the hidden view `view`, whose rows are all inserted in every
/// tick.
///
/// An engine keeps a list `pending`. It holds the view's rows that became visible since the last [`Step::Stand`]. After
/// a deletion from the table (in any phase, including the old value of a merged row), it also holds the view's rows
/// that agree with the deleted row in the columns of `index` (the table's key, or all columns). The step inserts the
/// pending rows that are still visible, as `<=` does, and empties `pending`.
#[derive(Clone, Debug)]
pub struct Standing {
    /// The rule.
    pub rule: ir::RuleId,
    /// The table.
    pub table: RelIx,
    /// The hidden view, columns as those of the table.
    pub view: RelIx,
    /// The view's index on the table's key columns.
    pub index: IndexIx,
}

/// A recursive stratum: events, tables and views that feed each other within the tick. Nothing in it is
/// strict, so facts only grow (a merged lattice row is replaced by a greater one).
///
/// First `units` are released, so that nothing is derived from rows that lower strata deleted. The stratum then runs
/// with a queue of facts:
/// - The queue starts with the rows already in member events (scheduled by `<+`), then the rows that `seeds` emit.
/// - A new event row is appended and queued. A table row is applied as usual and queued.
/// - Taking a fact from the queue runs all `deltas` of its relation, with `Source::Change`. A pipeline that starts from
///   `new r` runs only if the row is in `news`.
/// - When the queue is empty, `units` are released and `standing` rules are inserted, in order. Each visible insertion
///   into a member view is queued too. The stratum ends if the queue stays empty.
#[derive(Clone, Debug)]
pub struct Fixpoint {
    /// The relations.
    pub members: Vec<RelIx>,
    /// For each event or table rule of the stratum, one evaluation over the rows present when the step begins.
    pub seeds: Vec<Pipeline>,
    /// Per event and table rule of the stratum and per atom over a member: a pipeline that starts from one fact.
    pub deltas: Vec<FixpointDelta>,
    /// The stratum's units of views, in release order.
    pub units: Vec<Unit>,
    /// The stratum's standing rules.
    pub standing: Vec<usize>,
}

/// A pipeline of a recursive stratum.
#[derive(Clone, Debug)]
pub struct FixpointDelta {
    /// Starts from a fact of this member.
    pub rel: RelIx,
    /// Only if the fact is `new` (the atom is `new r(..)`).
    pub new: bool,
    /// Start is `Source::Change` of `rel`.
    pub pipeline: Pipeline,
}

impl RolePlan {
    /// The relation with this index.
    pub fn relation(&self, rel: RelIx) -> &Relation {
        &self.relations[rel.index()]
    }
}
