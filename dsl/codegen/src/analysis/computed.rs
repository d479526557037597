//! Decides which views have their membership computed on demand instead of stored.
//!
//! This applies if rows are only tested one at a time, and a row leads to its derivation by lookups: to the size of one
//! group of a table, as in `enough(k) <= votes(k, n), if n >= 3`, or to one row of a table, as in
//! `valid(k) <= lease(k, until), if until > now`.
//!
//! Only rules in a tick's ordinary steps may test the view. The tables are final then, so they determine the view's
//! rows. No rule may read the view with `old`, and no other view may look up its rows.

use super::aggregate::group_columns;
use super::containers::sized;
use super::plan::{accesses, only_delta};
use anabranch_lang::ir;
use anabranch_lang::plan::{
    Access, Class, Col, Emit, Op, PExpr, Pipeline, RelIx, RolePlan, Slot, Source, Start, Step, Tail, Version,
    ViewKind, ViewStorage,
};

/// Whether a view is computed on demand.
pub(crate) fn is_computed(plan: &RolePlan, ix: RelIx, integer: &dyn Fn(&ir::Tokens) -> bool) -> bool {
    let relation = plan.relation(ix);
    let stored =
        matches!(&relation.class, Class::View { kind: ViewKind::Counted, storage: ViewStorage::Set });
    let plain = !relation.track.old
        && !relation.read_by_host
        && !relation.may_overflow
        && !relation.track.timer
        && relation.checked_key.is_none()
        && relation.key.is_none()
        && relation.dirties.is_empty()
        && !plan.standing.iter().any(|s| s.view == ix)
        && !plan.init.iter().flat_map(|p| &p.tails).any(|t| t.emit.now() == Some(ix));
    stored
        && plain
        && asked(plan, ix).is_some()
        && (relation.deltas.is_empty() && follows_group_size(plan, ix, integer) || source(plan, ix).is_some())
}

/// Whether a view is a condition on the size of a table's group.
fn follows_group_size(plan: &RolePlan, ix: RelIx, integer: &dyn Fn(&ir::Tokens) -> bool) -> bool {
    let Some((of, p)) = only_delta(plan, ix) else { return false };
    let Class::View { storage: ViewStorage::GroupSize { rel, index, lags: false, .. }, .. } =
        &plan.relation(of).class
    else {
        return false;
    };
    let Start::Rows { cols, .. } = &p.start else { return false };
    let (Some(group), [tail]) = (group_columns(plan.relation(of)), &p.tails[..]) else { return false };
    let Emit::Row { args, .. } = &tail.emit else { return false };
    // The row must determine the group, and membership must depend only on the group's size.
    let in_row = |c: &usize| matches!(&cols[*c], Col::Bind(s) if args.iter().any(|a| matches!(a, PExpr::Var(x) if x == s)));
    let plain_args = args.iter().all(|a| match a {
        PExpr::Var(s) => group.iter().any(|&c| matches!(&cols[c], Col::Bind(x) if x == s)),
        _ => false,
    });
    let filters = p.ops.iter().chain(&tail.ops).all(|op| matches!(op, Op::If(_)));
    !p.negated
        && group.iter().all(in_row)
        && plain_args
        && args.len() == group.len()
        && filters
        && accesses(p).next().is_none()
        && cols.iter().all(|c| matches!(c, Col::Bind(_) | Col::Skip))
        && sized(plan, of, *rel, *index, integer)
}

/// A way to derive a view's row from a row of a table, with the view's column for each column of the table's key.
pub struct Derivation<'a> {
    pub pipeline: &'a Pipeline,
    pub tail: &'a Tail,
    pub head: Vec<Slot>,
    pub key: Vec<usize>,
}

/// A table that all derivations of a view use once, and whose key is among the view's columns.
pub fn source(plan: &RolePlan, view: RelIx) -> Option<(RelIx, Vec<Derivation<'_>>)> {
    let deltas =
        (0..).map(RelIx).zip(&plan.relations).flat_map(|(ix, r)| r.deltas.iter().map(move |p| (ix, p)));
    let tails = deltas.flat_map(|(start, p)| p.tails.iter().map(move |tail| (start, p, tail)));
    let all = Vec::from_iter(tails.filter(|(.., tail)| tail.emit.now() == Some(view)));
    all.iter().find_map(|&(table, ..)| {
        let relation = plan.relation(table);
        let width = relation.key.filter(|width| *width > 0 && matches!(relation.class, Class::Table))?;
        let joins = |op: &Op| matches!(op, Op::Probe(a) if a.rel == table);
        let (own, others): (Vec<_>, Vec<_>) = all.iter().copied().partition(|(start, ..)| *start == table);
        if !others.iter().all(|(_, p, tail)| p.ops.iter().chain(&tail.ops).any(joins)) {
            return None;
        }
        let derivations = own.into_iter().map(|(_, p, tail)| derivation(p, tail, table, width));
        Some((table, derivations.collect::<Option<_>>()?))
    })
}

fn derivation<'a>(
    pipeline: &'a Pipeline,
    tail: &'a Tail,
    table: RelIx,
    width: usize,
) -> Option<Derivation<'a>> {
    let (Start::Rows { cols, .. }, Emit::Row { args, .. }) = (&pipeline.start, &tail.emit) else {
        return None;
    };
    let is_cheap = |op: &Op| match op {
        Op::Probe(a) | Op::Absent(a) => a.unique,
        Op::If(_) | Op::Let(..) => true,
        Op::For(..) => false,
    };
    if pipeline.negated
        || accesses(pipeline).any(|rel| rel == table)
        || !pipeline.ops.iter().chain(&tail.ops).all(is_cheap)
    {
        return None;
    }
    let head = args.iter().map(|arg| if let PExpr::Var(s) = arg { Some(*s) } else { None });
    let head = head.collect::<Option<Vec<_>>>()?;
    let in_head = |col: &Col| head.iter().position(|s| matches!(col, Col::Bind(bound) if bound == s));
    let key = cols[..width].iter().map(in_head).collect::<Option<_>>()?;
    Some(Derivation { pipeline, tail, head, key })
}

/// Returns `Some` if a view is read, and only by lookups of whole rows in ordinary steps.
fn asked(plan: &RolePlan, view: RelIx) -> Option<()> {
    let width = plan.relation(view).columns.len();
    let mut found = None;
    let whole = |a: &Access| {
        a.version == Version::Now
            && a.cols.len() == width
            && a.cols.iter().all(|c| matches!(c, Col::Check(_)))
    };
    let reads = |p: &Pipeline| accesses(p).any(|r| r == view);
    if plan.relations.iter().any(|r| r.deltas.iter().any(reads)) || plan.init.iter().any(reads) {
        return None;
    }
    if plan.recursive.iter().any(|u| u.members.contains(&view) || u.seeds.iter().chain(&u.steps).any(reads)) {
        return None;
    }
    for step in &plan.steps {
        match step {
            Step::Run(all) => {
                for p in all {
                    if matches!(&p.start, Start::Rows { rel, source: Source::All, .. } if *rel == view) {
                        return None;
                    }
                    let ops = p.ops.iter().chain(p.tails.iter().flat_map(|t| &t.ops));
                    let mut here = 0;
                    for op in ops {
                        if let Op::Probe(a) | Op::Absent(a) = op
                            && a.rel == view
                        {
                            here += 1;
                            found = Some(());
                            if !whole(a) {
                                return None;
                            }
                        }
                    }
                    // Lookups in expressions need a keyed relation, and this view has no key.
                    if accesses(p).filter(|r| *r == view).count() != here {
                        return None;
                    }
                }
            }
            Step::Fixpoint(fix) => {
                let mut all = fix.seeds.iter().chain(fix.deltas.iter().map(|d| &d.pipeline));
                let starts = |p: &Pipeline| matches!(&p.start, Start::Rows { rel, .. } if *rel == view);
                if fix.members.contains(&view) || all.any(|p| reads(p) || starts(p)) {
                    return None;
                }
            }
            _ => {}
        }
    }
    found
}
