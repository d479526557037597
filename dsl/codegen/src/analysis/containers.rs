//! Chooses the container and the layout of each index of a state relation.

use anabranch_lang::ir;
use anabranch_lang::plan::{Class, IndexIx, RelIx, Relation, RolePlan, ViewKind, ViewStorage};
use proc_macro2::Ident;
use quote::format_ident;

/// The physical layout of one index.
#[derive(Clone, Debug)]
pub(crate) struct Physical {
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
    pub(crate) handles: Vec<Attached>,
    /// The index's position in a shared map. Only the first index can have one.
    pub place: Option<Place>,
    /// The columns that a `Multi` does not hash if they are in `rest`.
    pub(crate) unhashed: Vec<usize>,
    /// Whether the `Multi` is in a `LazyIndex`.
    pub(crate) is_lazy: bool,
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
pub(crate) struct Attached {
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

/// Chooses the containers for the indexes of a relation.
pub(crate) fn physical(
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

/// Whether `index` is a table's first index, which decides membership, and tracks the group sizes that `view` needs.
pub(crate) fn sized(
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
