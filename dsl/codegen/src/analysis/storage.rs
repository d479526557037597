//! Chooses how each relation of a plan is stored, and the access path for each access to it.
//!
//! An event is a list. If it is probed, it also has indexes, which are chains of positions in the list. A state
//! relation is a list of indexes, each a map from the indexed columns to the others. A view also has an accumulator of
//! counts, net changes or groups.

use super::aggregate::group_columns;
use super::computed::is_computed;
use super::containers::{Attached, Kind, Physical, Place, physical, sized};
use super::plan::{accesses, only_delta};
use super::uses::Uses;
use anabranch_lang::ir;
use anabranch_lang::plan::{
    Class, Col, Dedup, Emit, IndexIx, InputKind, Op, PExpr, RelIx, Relation, RolePlan, Start, ViewKind,
    ViewStorage,
};

/// How a relation is stored.
#[derive(Clone, Debug)]
pub enum Shape {
    /// A list of one tick's rows.
    Event {
        /// Whether rows need deduplication, with an `EventSet` instead of a `Vec`.
        set: bool,
    },
    /// The instances of a role: a counter.
    Instances(usize),
    /// A table, variable or view.
    State {
        /// Where changes are accumulated.
        accumulator: Accumulator,
        /// Its indexes.
        indexes: Vec<Physical>,
    },
}

/// The container that accumulates the changes of a view until its release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Accumulator {
    /// A table: changes are applied at once.
    None,
    /// `Counted`, which holds the rows too.
    Counted,
    /// `Pending`.
    Pending,
    /// No accumulation: timer rows that correspond one-to-one to a keyed table's rows go directly to the timer's queue.
    Direct,
    /// A list of changes to the group sizes of another relation's index.
    Sizes,
    /// `Aggregated`, whose rows are applied directly.
    Groups,
    /// `Aggregated` into `Counted`: groups may give equal rows.
    GroupsCounted,
    /// Candidates of an insert-only recursive unit.
    Candidates,
    /// Member of a unit that is recomputed.
    Recomputed,
}

/// An access path: the physical operation that implements an access to a relation's index.
#[derive(Clone, Debug)]
pub enum AccessPath<'a> {
    /// A lookup in an index.
    Index(&'a Physical),
    /// The rows of a split table under a key of its shared map. The number is the length of that key.
    Under(&'a Physical, usize),
    /// All rows of an index.
    Scan(&'a Physical),
    /// Membership in the counts.
    CountedRow,
    /// All rows of the counts.
    CountedScan,
    /// Membership in a view that is computed on demand.
    Computed,
    /// A group of an aggregated view; gives the results.
    Group,
    /// All groups of an aggregated view.
    GroupScan,
}

/// A relation with its storage.
#[derive(Clone, Debug)]
pub struct Stored {
    /// How the relation is stored.
    pub shape: Shape,
    /// Whether the relation is probed by its own delta pipelines.
    pub self_probed: bool,
    /// Whether rows can be enumerated from storage.
    pub enumerable: bool,
    /// Whether membership is computed on demand: see [`super::computed`].
    pub computed: bool,
}

impl Stored {
    /// Chooses the storage of a relation.
    pub fn of(plan: &RolePlan, uses: &Uses<'_>, ix: RelIx, integer: &dyn Fn(&ir::Tokens) -> bool) -> Stored {
        let relation = plan.relation(ix);
        let self_probed = relation.deltas.iter().any(|p| accesses(p).any(|a| a == ix));
        let all: Vec<usize> = (0..relation.columns.len()).collect();
        let mut computed = false;
        let shape = match &relation.class {
            Class::Input(
                InputKind::Start | InputKind::Message | InputKind::Request { .. } | InputKind::Timer { .. },
            )
            | Class::Event { .. }
            | Class::MachineInput(_)
            | Class::MachineOutput(_) => {
                Shape::Event { set: relation.dedup != Dedup::Never || uses.in_fixpoint.contains(&ix) }
            }
            Class::Instances(role) => Shape::Instances(role.index()),
            Class::Table | Class::Var(_) | Class::MachineNext(_) => {
                let indexes = physical(relation, ix, &all, integer, |_| true, true);
                Shape::State { accumulator: Accumulator::None, indexes }
            }
            Class::View { kind, storage } => {
                let accumulator = match kind {
                    ViewKind::Aggregate(spec) if spec.merges || spec.plain.is_none() => {
                        Accumulator::GroupsCounted
                    }
                    ViewKind::Aggregate(_) => Accumulator::Groups,
                    ViewKind::Recursive(unit) if plan.recursive[*unit].insert_only => Accumulator::Candidates,
                    ViewKind::Recursive(_) => Accumulator::Recomputed,
                    ViewKind::Counted => match storage {
                        ViewStorage::Set | ViewStorage::Nothing => Accumulator::Pending,
                        _ => Accumulator::Counted,
                    },
                };
                // The plan also counts the validation of timer rows as a probe, but the timer's queue does that itself.
                computed = is_computed(plan, ix, integer);
                let probed = uses.probed.contains(&ix) && !computed;
                let accumulator = match storage {
                    ViewStorage::Projection { rel, index, .. }
                        if !probed && plan.relation(*rel).indexes[index.index()].unique =>
                    {
                        // The table never has two rows with one key, so no view row has two derivations, even
                        // temporarily. A queue can therefore follow each derivation directly.
                        let table = matches!(plan.relation(*rel).class, Class::Table);
                        let alone = relation.source.is_none()
                            && relation.deltas.is_empty()
                            && relation.dirties.is_empty()
                            && !relation.track.new
                            && !relation.track.old;
                        if table && alone { Accumulator::Direct } else { Accumulator::Pending }
                    }
                    ViewStorage::Nothing | ViewStorage::Set if !probed && carried(plan, ix).is_some() => {
                        Accumulator::Direct
                    }
                    ViewStorage::GroupSize { rel, index, lags: false, .. }
                        if !probed
                            // Such a view passes through every intermediate size, and a row that appears and disappears
                            // during the deletion phase would stay new.
                            && !relation.track.new
                            && !relation.track.old
                            && sized(plan, ix, *rel, *index, integer)
                            && group_columns(relation).is_some() =>
                    {
                        Accumulator::Sizes
                    }
                    _ => accumulator,
                };
                let group = group_columns(relation);
                let needs = |columns: &[usize]| match accumulator {
                    _ if self_probed => true,
                    Accumulator::Counted | Accumulator::GroupsCounted => {
                        !columns.is_empty() && columns.len() < all.len()
                    }
                    Accumulator::Groups => !columns.is_empty() && Some(columns) != group.as_deref(),
                    _ => true,
                };
                let recursive = matches!(accumulator, Accumulator::Candidates | Accumulator::Recomputed);
                let bare = computed
                    || !probed
                        && matches!(
                            accumulator,
                            Accumulator::Pending | Accumulator::Sizes | Accumulator::Direct
                        )
                    || matches!(storage, ViewStorage::Nothing) && !recursive
                    || matches!(
                        accumulator,
                        Accumulator::Counted | Accumulator::GroupsCounted | Accumulator::Groups
                    ) && !self_probed;
                let indexes = match bare && !probed {
                    _ if computed => Vec::new(),
                    true if matches!(
                        accumulator,
                        Accumulator::Pending | Accumulator::Sizes | Accumulator::Direct
                    ) =>
                    {
                        Vec::new()
                    }
                    _ => physical(relation, ix, &all, integer, needs, !bare),
                };
                Shape::State { accumulator, indexes }
            }
        };
        let enumerable = match &shape {
            Shape::State { accumulator: Accumulator::Pending, indexes } => !indexes.is_empty(),
            Shape::State { accumulator: Accumulator::Sizes | Accumulator::Direct, .. } => false,
            _ => true,
        };
        Stored { shape, self_probed, enumerable, computed }
    }

    /// The access path for an access by `index`.
    pub(crate) fn access_path(&self, relation: &Relation, index: IndexIx) -> AccessPath<'_> {
        let Shape::State { accumulator, indexes } = &self.shape else { unreachable!("only state has doors") };
        if self.computed {
            return AccessPath::Computed;
        }
        let columns = &relation.indexes[index.index()].columns;
        let member = columns.len() == relation.columns.len();
        if let Some(exact) = indexes.iter().find(|p| p.prefix == *columns && !p.prefix.is_empty()) {
            return AccessPath::Index(exact);
        }
        if let (true, Some(one)) = (columns.is_empty(), indexes.iter().find(|p| p.kind == Kind::One)) {
            return AccessPath::Index(one);
        }
        if !self.self_probed {
            match accumulator {
                Accumulator::Counted | Accumulator::GroupsCounted if member => return AccessPath::CountedRow,
                Accumulator::Counted | Accumulator::GroupsCounted if columns.is_empty() => {
                    return AccessPath::CountedScan;
                }
                Accumulator::Groups if columns.is_empty() => return AccessPath::GroupScan,
                Accumulator::Groups if group_columns(relation).as_deref() == Some(columns) => {
                    return AccessPath::Group;
                }
                _ => {}
            }
        }
        // Use an index whose prefix columns are all known. The other columns are compared, or looked up if all are
        // known.
        let known = |prefix: &[usize]| prefix.iter().all(|c| columns.contains(c));
        let part = indexes.iter().filter(|p| known(&p.prefix)).max_by_key(|p| p.prefix.len());
        if let Some(first @ Physical { place: Some(Place { key, split: true, .. }), .. }) = indexes.first()
            && known(&first.prefix[..*key])
            && part.is_none_or(|part| part.prefix.len() < *key)
        {
            return AccessPath::Under(first, *key);
        }
        if let Some(part) = part
            && (!part.prefix.is_empty() || part.kind == Kind::One || member)
        {
            return AccessPath::Index(part);
        }
        AccessPath::Scan(indexes.first().expect("a probed relation has storage"))
    }

    /// The access path that enumerates all rows, if there is one.
    pub fn scan(&self) -> Option<AccessPath<'_>> {
        let Shape::State { accumulator, indexes } = &self.shape else { return None };
        match (indexes.first(), accumulator) {
            (Some(first), _) => Some(AccessPath::Scan(first)),
            (None, Accumulator::Counted | Accumulator::GroupsCounted) => Some(AccessPath::CountedScan),
            (None, Accumulator::Groups) => Some(AccessPath::GroupScan),
            _ => None,
        }
    }
}

/// Attaches timers to the tables whose rows they mirror, so that the table rows store the timer handles.
///
/// The timer's view includes the table's whole key, so a table row appears and disappears exactly when the timer's row
/// does.
pub fn attach(plan: &RolePlan, stored: &mut [Stored]) {
    for (i, relation) in plan.relations.iter().enumerate() {
        let Class::Input(InputKind::Timer { rows: view }) = relation.class else { continue };
        let Shape::State { accumulator: Accumulator::Direct, .. } = stored[view.index()].shape else {
            continue;
        };
        let (rel, columns) = match &plan.relation(view).class {
            Class::View { storage: ViewStorage::Projection { rel, columns, .. }, .. } => {
                (*rel, columns.clone())
            }
            _ => match carried(plan, view) {
                Some(carried) => carried,
                None => continue,
            },
        };
        let table = &mut stored[rel.index()];
        let Shape::State { indexes, .. } = &mut table.shape else { continue };
        let Some(first) = indexes.first_mut() else { continue };
        let whole = first.prefix.iter().all(|c| columns.contains(c));
        if !matches!(first.kind, Kind::Set | Kind::Map) || !whole {
            continue;
        }
        first.handles.push(Attached { timer: RelIx(i as u32), view, columns });
    }
}

/// If a view's rows correspond one-to-one to a keyed table's (it has the whole key, and no other condition), returns
/// the table, and the table's column for each column of the view.
fn carried(plan: &RolePlan, view: RelIx) -> Option<(RelIx, Vec<usize>)> {
    let relation = plan.relation(view);
    let alone = relation.source.is_none()
        && relation.deltas.is_empty()
        && relation.dirties.is_empty()
        && !relation.track.new
        && !relation.track.old
        && !plan.init.iter().flat_map(|p| &p.tails).any(|t| t.emit.now() == Some(view));
    if !alone {
        return None;
    }
    let (rel, p) = only_delta(plan, view)?;
    let table = plan.relation(rel);
    let (Start::Rows { cols, .. }, [tail]) = (&p.start, &p.tails[..]) else { return None };
    let Emit::Row { args, .. } = &tail.emit else { return None };
    let plain = cols.iter().all(|c| matches!(c, Col::Bind(_) | Col::Skip));
    if !matches!(table.class, Class::Table) || p.negated || !plain {
        return None;
    }
    // A duration that comes from a column is bound to an alias.
    let alias = |op: &Op| match op {
        Op::Let(Col::Bind(name), PExpr::Var(of)) => Some((*name, *of)),
        _ => None,
    };
    let aliases: Vec<_> = p.ops.iter().chain(&tail.ops).map(alias).collect::<Option<_>>()?;
    let column = |e: &PExpr| {
        let PExpr::Var(s) = e else { return None };
        let s = aliases.iter().find(|(name, _)| name == s).map_or(s, |(_, of)| of);
        cols.iter().position(|c| matches!(c, Col::Bind(x) if x == s))
    };
    let columns = args.iter().map(column).collect::<Option<Vec<_>>>()?;
    (0..table.key?).all(|c| columns.contains(&c)).then_some((rel, columns))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::choose_storage;
    use anabranch_lang::plan::lower::lower;

    /// Evaluates `question` on the relation `name` of a small protocol's first role.
    fn ask<T>(rules: &str, name: &str, question: impl FnOnce(&RolePlan, &[Stored], RelIx) -> T) -> T {
        let text = format!(
            "protocol p; role a; request r(x: u64) -> () at a; message m(x: u64, y: u64) to a; message d(x: u64) to a;
            message out(x: u64) to a; at a {{ {rules} }}"
        );
        let outcome = anabranch_lang::parse_str(&text);
        let protocol = outcome.protocol.unwrap_or_else(|| panic!("{:#?}", outcome.diagnostics));
        let plan = lower(&protocol, ir::RoleId(0));
        let (stored, _) = choose_storage(&protocol, &plan, &Uses::of(&plan));
        let rel = plan.relations.iter().position(|r| r.name == name).expect("it is declared");
        question(&plan, &stored, RelIx(rel as u32))
    }

    fn is_attached(stored: &[Stored], timer: RelIx) -> bool {
        stored.iter().any(|stored| {
            let Shape::State { indexes, .. } = &stored.shape else { return false };
            indexes.first().is_some_and(|first| first.handles.iter().any(|a| a.timer == timer))
        })
    }

    #[test]
    fn timers_attach_only_to_tables_with_the_same_rows() {
        let handles = |rules: &str| {
            let timer = format!("{rules} out(x) @ me <~ late(x);");
            ask(&timer, "late", |_, stored, late| is_attached(stored, late))
        };
        let keyed = "table k(x: u64 => y: u64); k(x, y) <= m(x, y); k(x, _) <- d(x);";
        assert!(handles(&format!("{keyed} timer late(x: u64) after 10ms while k(x, _);")));
        // With more columns than the key.
        let timer = format!(
            "{keyed} timer late(y: u64, x: u64) after 10ms while k(x, y); out(x) @ me <~ late(_, x);"
        );
        assert!(ask(&timer, "late", |_, stored, late| is_attached(stored, late)));
        // Not attached: the timer row can end while the table row stays, or stands for several, or lacks the key.
        assert!(!handles(&format!("{keyed} timer late(x: u64) after 10ms while k(x, y), if y > 3;")));
        assert!(!handles(&format!("{keyed} timer late(x: u64) after 10ms while k(x, 3);")));
        assert!(!handles(&format!("{keyed} timer late(y: u64) after 10ms while k(_, y);")));
        let set = "table t(x: u64, y: u64); t(x, y) <= m(x, y); t(x, y) <- m(y, x);";
        assert!(!handles(&format!("{set} timer late(x: u64) after 10ms while t(x, _);")));
        // The timer's rows also depend on another table.
        assert!(!handles(&format!(
            "{keyed} table l(x: u64); l(x) <= d(x); timer late(x: u64) after 10ms while k(x, _), !l(x);"
        )));
    }

    #[test]
    fn membership_is_computed_if_it_depends_only_on_group_size() {
        let computed = |rules: &str| {
            let votes = "table t(x: u64, y: u64); t(x, y) <= m(x, y); t(x, _) <- d(x);
                view n(x => count(y)) <= t(x, y);";
            ask(&format!("{votes} {rules}"), "enough", |_, stored, view| stored[view.index()].computed)
        };
        let enough = "view enough(x) <= n(x, c), if c >= 2;";
        assert!(computed(&format!("{enough} out(x) @ me <~ d(x), !enough(x);")));
        assert!(computed(&format!("{enough} out(x) @ me <~ new enough(x); out(x) @ me <~ d(x), enough(x);")));
        // Read with `old`, scanned, read by another view, or never probed.
        assert!(!computed(&format!("{enough} out(x) @ me <~ d(x), !old enough(x);")));
        assert!(!computed(&format!("{enough} out(x) @ me <~ d(_), enough(x);")));
        assert!(!computed(&format!(
            "{enough} view both(x) <= enough(x), t(_, x); out(x) @ me <~ d(x), enough(x), both(x);"
        )));
        assert!(!computed(&format!("{enough} out(x) @ me <~ new enough(x);")));
        // Membership depends on more than the size, or the view has two rules.
        let out = "out(x) @ me <~ d(x), !enough(x);";
        assert!(!computed(&format!("view enough(x) <= n(x, c), t(x, 7), if c >= 2; {out}")));
        assert!(!computed(&format!("view enough(x) <= n(x, 2); {out}")));
        assert!(!computed(&format!("view enough(x) <= n(x, c), if c > 2; enough(x) <= t(x, 9); {out}")));
    }

    #[test]
    fn a_row_whose_columns_are_all_known_is_looked_up() {
        for (table, row) in [("t(x: u64)", "t(x)"), ("t(x: u64, y: u64)", "t(x, x)")] {
            let rules = format!("table {table}; out(x) @ me <~ d(x), {row};");
            let scanned = ask(&rules, "t", |plan, stored, t| {
                let last = plan.relation(t).indexes.len() - 1;
                matches!(
                    stored[t.index()].access_path(plan.relation(t), IndexIx(last as u32)),
                    AccessPath::Scan(_)
                )
            });
            assert!(!scanned, "{table}");
        }
    }

    #[test]
    fn sizes_of_groups_need_the_columns_in_order() {
        let sizes = |view: &str| {
            let rules = format!(
                "table t(x: u64, y: u64, z: u64); t(x, y, x) <= m(x, y); {view}
                view big(x) <= n(x, _, c), if c > 1; out(x) @ me <~ new big(x);"
            );
            ask(&rules, "n", |_, stored, n| {
                matches!(stored[n.index()].shape, Shape::State { accumulator: Accumulator::Sizes, .. })
            })
        };
        assert!(sizes("view n(x, y => count(z)) <= t(x, y, z);"));
        assert!(!sizes("view n(y, x => count(z)) <= t(x, y, z);"));
    }
}
