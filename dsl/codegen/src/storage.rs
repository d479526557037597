//! Chooses the containers that store each relation of a plan, and names their fields.
//!
//! An event is a list. If it is probed, it also has indexes, which are chains of positions in the list. A state
//! relation is a list of indexes, each a map from the indexed columns to the others. A view also has an accumulator of
//! counts, net changes or groups.

use super::uses::Uses;
use anabranch_lang::ir;
use anabranch_lang::plan::{
    Class, Col, Dedup, Emit, IndexIx, InputKind, Op, PExpr, Pipeline, RelIx, Relation, RolePlan, Start,
    ViewKind, ViewStorage,
};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

/// The physical layout of one index.
#[derive(Clone, Debug)]
pub struct Physical {
    /// The container.
    pub kind: Kind,
    /// The indexed columns.
    pub prefix: Vec<usize>,
    /// The other columns, in order.
    pub rest: Vec<usize>,
    /// The field of the node.
    pub field: Ident,
    /// The attached timers, whose rows correspond one-to-one to the relation's. Their handles are stored after the
    /// other columns. Only the first index has them.
    pub handles: Vec<Attached>,
    /// The index's position in a shared map. Only the first index can have one.
    pub place: Option<Place>,
    /// The columns that a `Multi` does not hash if they are in `rest`.
    pub unhashed: Vec<usize>,
    /// Whether the `Multi` is in a `LazyIndex`.
    pub is_lazy: bool,
}

/// The position of an index in a map that tables share.
#[derive(Clone, Debug)]
pub struct Place {
    /// The number of the map.
    pub joint: usize,
    /// The number of the table's part in each entry of the map.
    pub part: usize,
    /// The number of columns of the map's key.
    pub key: usize,
    /// Whether the index's prefix is longer than the map's key. The remaining columns are then the key within the part.
    pub split: bool,
}

/// A timer whose rows correspond one-to-one to a table's rows.
#[derive(Clone, Debug)]
pub struct Attached {
    /// The timer.
    pub timer: RelIx,
    /// The view of its rows.
    pub view: RelIx,
    /// For each column of the view, the corresponding column of the table.
    pub columns: Vec<usize>,
}

/// The container of an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `One<S>`: at most one row.
    One,
    /// `Map<P, ()>`: the prefix is the row.
    Set,
    /// `Map<P, S>`, or `Ring<S>` if the key is a number: one row for each prefix.
    Map,
    /// `Multi<P, S>`.
    Multi,
    /// `Ranges<P, T>`: the last column is an integer.
    Ranges,
}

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
pub enum Accumulator {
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
        let self_probed = relation.deltas.iter().any(|p| super::accesses(p).any(|a| a == ix));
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
                computed = super::computed::is_computed(plan, ix, integer);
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
    pub fn access_path(&self, relation: &Relation, index: IndexIx) -> AccessPath<'_> {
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

/// If exactly one delta pipeline writes a view, returns the relation that it starts from, and the pipeline.
pub fn only_delta(plan: &RolePlan, view: RelIx) -> Option<(RelIx, &Pipeline)> {
    let mut all = plan.relations.iter().enumerate().flat_map(|(i, r)| {
        let leads = move |p: &&Pipeline| p.tails.iter().any(|t| t.emit.now() == Some(view));
        r.deltas.iter().filter(leads).map(move |p| (RelIx(i as u32), p))
    });
    let first = all.next()?;
    all.next().is_none().then_some(first)
}

/// Whether `index` is a table's first index, which decides membership, and tracks the group sizes that `view` needs.
pub fn sized(
    plan: &RolePlan,
    view: RelIx,
    rel: RelIx,
    index: IndexIx,
    integer: &dyn Fn(&ir::Tokens) -> bool,
) -> bool {
    let relation = plan.relation(rel);
    if !matches!(relation.class, Class::Table) {
        return false;
    }
    // The group's variables must be in the order of the index.
    let Class::View { kind: ViewKind::Aggregate(spec), storage: ViewStorage::GroupSize { columns, .. } } =
        &plan.relation(view).class
    else {
        return false;
    };
    let Some(plain) = &spec.plain else { return false };
    let column = |g: usize| plain.iter().position(|s| *s == g).and_then(|c| columns[c]);
    let group: Option<Vec<usize>> = (0..spec.group.len()).map(column).collect();
    if group.as_ref() != Some(&relation.indexes[index.index()].columns) {
        return false;
    }
    let all: Vec<usize> = (0..relation.columns.len()).collect();
    let first = physical(relation, rel, &all, integer, |_| true, true).into_iter().next();
    first.is_some_and(|p| {
        p.prefix == relation.indexes[index.index()].columns && matches!(p.kind, Kind::Multi | Kind::Ranges)
    })
}

/// The columns of an aggregated view that are group variables, if the head has only group variables and results.
pub fn group_columns(relation: &Relation) -> Option<Vec<usize>> {
    let Class::View { kind: ViewKind::Aggregate(spec), .. } = &relation.class else { return None };
    let plain = spec.plain.as_ref()?;
    let group = spec.group.len();
    // Each group variable must appear in exactly one column.
    let columns: Vec<usize> = (0..plain.len()).filter(|&c| plain[c] < group).collect();
    (columns.len() == group && !spec.merges).then_some(columns)
}

fn physical(
    relation: &Relation,
    ix: RelIx,
    all: &[usize],
    integer: &dyn Fn(&ir::Tokens) -> bool,
    needs: impl Fn(&[usize]) -> bool,
    at_least_one: bool,
) -> Vec<Physical> {
    let mut out: Vec<Physical> = Vec::new();
    let mut add = |columns: &[usize], unique: bool, kind: Option<Kind>| {
        if out.iter().any(|p| p.prefix == columns) {
            return;
        }
        let rest: Vec<usize> = all.iter().copied().filter(|c| !columns.contains(c)).collect();
        let kind = kind.unwrap_or(match () {
            _ if relation.key == Some(0) && columns.is_empty() => Kind::One,
            _ if rest.is_empty() => Kind::Set,
            _ if unique => Kind::Map,
            _ => Kind::Multi,
        });
        let field = format_ident!("__t{}_{}", ix.0, out.len());
        out.push(Physical {
            kind,
            prefix: columns.to_vec(),
            rest,
            field,
            handles: vec![],
            place: None,
            unhashed: vec![],
            is_lazy: false,
        });
    };
    // The first index decides membership.
    let last = relation.columns.last();
    let ranges = relation.key.is_none()
        && matches!(relation.class, Class::Table)
        && last.is_some_and(|c| c.ty.as_ref().is_some_and(integer));
    if let Some(key) = relation.key {
        if at_least_one {
            add(&all[..key], true, None);
        }
    } else if ranges {
        add(&all[..all.len() - 1], false, Some(Kind::Ranges));
    } else if at_least_one {
        let first = relation.indexes.iter().find(|i| !i.columns.is_empty());
        match first {
            Some(index) => add(&index.columns, index.unique, None),
            None => add(all, true, None),
        }
    }
    for index in &relation.indexes {
        // The first index serves membership tests, and any index serves scans.
        let covered =
            (index.membership || index.columns.is_empty()) && (at_least_one || !needs(&index.columns));
        if !covered && needs(&index.columns) {
            add(&index.columns, index.unique, None);
        }
    }
    out
}

/// The field that holds an event's rows.
pub fn event_field(ix: RelIx) -> Ident {
    format_ident!("__e{}", ix.0)
}
/// The field that holds an input's next rows.
pub fn inbox_field(ix: RelIx) -> Ident {
    format_ident!("__in{}", ix.0)
}
/// The field that holds the chains of an event's index.
pub fn chain_field(ix: RelIx, index: IndexIx) -> Ident {
    format_ident!("__e{}_{}", ix.0, index.0)
}
/// The name of the field of a given kind for a relation.
pub fn field(kind: &str, ix: RelIx) -> Ident {
    format_ident!("__{}{}", kind, ix.0)
}

/// Builds a tuple of tokens, with any number of elements.
pub fn tuple(items: impl IntoIterator<Item = TokenStream>) -> TokenStream {
    let items = items.into_iter();
    quote!((#(#items,)*))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Cx;
    use anabranch_lang::plan::lower::lower;

    /// Evaluates `question` on the relation `name` of a small protocol's first role.
    fn ask<T>(rules: &str, name: &str, question: impl FnOnce(&Cx<'_>, RelIx) -> T) -> T {
        let text = format!(
            "protocol p; role a; request r(x: u64) -> () at a; message m(x: u64, y: u64) to a; message d(x: u64) to a;
            message out(x: u64) to a; at a {{ {rules} }}"
        );
        let outcome = anabranch_lang::parse_str(&text);
        let protocol = outcome.protocol.unwrap_or_else(|| panic!("{:#?}", outcome.diagnostics));
        let plan = lower(&protocol, ir::RoleId(0));
        let cx = Cx::new(&protocol, &plan);
        let rel = cx.all().find(|r| cx.name(*r) == name).expect("it is declared");
        question(&cx, rel)
    }

    #[test]
    fn timers_attach_only_to_tables_with_the_same_rows() {
        let handles = |rules: &str| {
            let timer = format!("{rules} out(x) @ me <~ late(x);");
            ask(&timer, "late", |cx, late| cx.attached(late).is_some())
        };
        let keyed = "table k(x: u64 => y: u64); k(x, y) <= m(x, y); k(x, _) <- d(x);";
        assert!(handles(&format!("{keyed} timer late(x: u64) after 10ms while k(x, _);")));
        // With more columns than the key.
        let timer = format!(
            "{keyed} timer late(y: u64, x: u64) after 10ms while k(x, y); out(x) @ me <~ late(_, x);"
        );
        assert!(ask(&timer, "late", |cx, late| cx.attached(late).is_some()));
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
            ask(&format!("{votes} {rules}"), "enough", |cx, view| cx.store(view).computed)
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
            let scanned = ask(&rules, "t", |cx, t| {
                let last = cx.rel(t).indexes.len() - 1;
                matches!(cx.store(t).access_path(cx.rel(t), IndexIx(last as u32)), AccessPath::Scan(_))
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
            ask(&rules, "n", |cx, n| cx.accumulator(n) == Accumulator::Sizes)
        };
        assert!(sizes("view n(x, y => count(z)) <= t(x, y, z);"));
        assert!(!sizes("view n(y, x => count(z)) <= t(x, y, z);"));
    }
}
