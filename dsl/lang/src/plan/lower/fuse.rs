//! Fuses the rules of one `on` block so that they share their prefix: one loop over the event, one set of probes, and
//! several tails.
//!
//! Two pipelines are fused if they come from the same block and start with the same operations. Slots bound by the
//! shared part have equal numbers in both, because prefixes are translated first. The other slots are renumbered. Where
//! the numbers differ (for example, if only one rule generates ids and needs a hidden routing variable), sharing stops.

use super::super::pipeline::*;
use crate::ir;
use std::collections::BTreeMap;

/// Fuses the pipelines of a step where possible. `blocks` gives the block of each pipeline.
pub(crate) fn fuse(pipelines: Vec<Pipeline>, blocks: &[Option<ir::GroupId>]) -> Vec<Pipeline> {
    let mut out: Vec<Pipeline> = vec![];
    let mut first: BTreeMap<ir::GroupId, usize> = BTreeMap::new();
    for (pipeline, block) in pipelines.into_iter().zip(blocks) {
        let at = block.map_or(out.len(), |block| *first.entry(block).or_insert(out.len()));
        match out.get(at).and_then(|earlier| join(earlier, &pipeline)) {
            Some(joined) => out[at] = joined,
            None => out.push(pipeline),
        }
    }
    out
}

/// Merges two pipelines into one. Returns `None` if their starts differ.
fn join(a: &Pipeline, b: &Pipeline) -> Option<Pipeline> {
    let start = match (&a.start, &b.start) {
        (Start::Rows { rel, source, cols }, Start::Rows { rel: rel_b, source: source_b, cols: cols_b })
            if rel == rel_b && source == source_b =>
        {
            Start::Rows { rel: *rel, source: *source, cols: same_columns((a, cols), (b, cols_b))? }
        }
        _ => return None,
    };
    let ops: Vec<Op> = a.ops.iter().zip(&b.ops).map_while(|(x, y)| same_op((a, x), (b, y))).collect();
    // Operations that are already shared must stay shared, or the earlier tails would lose them.
    if ops.len() < a.ops.len() && a.tails.len() > 1 {
        return None;
    }
    let shared = bound_by(&start, &ops);
    let mut joined = Pipeline { start, vars: a.vars.clone(), ..a.clone() };
    let rest = |p: &Pipeline| p.ops[ops.len()..].to_vec();
    for tail in &mut joined.tails {
        tail.ops.splice(0..0, rest(a));
    }
    let mut renumbered: BTreeMap<Slot, Slot> = BTreeMap::new();
    for (i, var) in b.vars.iter().enumerate() {
        let slot = Slot(i as u32);
        if !shared.contains(&slot) {
            renumbered.insert(slot, Slot(joined.vars.len() as u32));
            joined.vars.push(var.clone());
        }
    }
    for tail in &b.tails {
        let mut tail = tail.clone();
        tail.ops.splice(0..0, rest(b));
        let mut renumber = |slot: &mut Slot| {
            if let Some(new) = renumbered.get(slot) {
                *slot = *new;
            }
        };
        tail.ops.iter_mut().for_each(|op| op.each_slot_mut(&mut renumber));
        tail.emit.each_slot_mut(&mut renumber);
        joined.tails.push(tail);
    }
    joined.ops = ops;
    Some(joined)
}

/// Slots that columns bind.
fn bound(cols: &[Col]) -> Vec<Slot> {
    let slots = |c: &Col| match c {
        Col::Bind(s) => vec![*s],
        Col::Match(_, vars) => vars.iter().filter(|(_, binds)| *binds).map(|(s, _)| *s).collect(),
        _ => vec![],
    };
    cols.iter().flat_map(slots).collect()
}

/// Merges the columns of two accesses. A column that only one of them binds is bound.
fn same_columns(a: (&Pipeline, &[Col]), b: (&Pipeline, &[Col])) -> Option<Vec<Col>> {
    let (p, q) = (a.0, b.0);
    // Equal literals are different values if the rules give them different types.
    let alike = |x: &Slot| match (p.vars.get(x.index()), q.vars.get(x.index())) {
        (Some(own), Some(other)) => own.name == other.name && own.sure == other.sure && own.ty == other.ty,
        _ => false,
    };
    let unbound = |p: &Pipeline, x: &Slot| p.tails.iter().all(|tail| !bound_before_head(p, tail).contains(x));
    a.1.iter()
        .zip(b.1)
        .map(|(a, b)| match (a, b) {
            (Col::Skip, Col::Skip) => Some(Col::Skip),
            (Col::Bind(x), Col::Skip) if alike(x) && unbound(q, x) => Some(a.clone()),
            (Col::Skip, Col::Bind(x)) if alike(x) && unbound(p, x) => Some(b.clone()),
            (Col::Bind(x), Col::Bind(y)) if x == y && alike(x) => Some(a.clone()),
            (Col::Same(x), Col::Same(y)) if x == y => Some(a.clone()),
            (Col::Check(x), Col::Check(y)) if same_expr(x, y) => Some(a.clone()),
            (Col::Match(x, vars), Col::Match(y, others))
                if x.tokens == y.tokens && vars == others && vars.iter().all(|(x, _)| alike(x)) =>
            {
                Some(a.clone())
            }
            _ => None,
        })
        .collect()
}

/// The slots that are bound on the path to a head, once for each binding.
pub(crate) fn bound_before_head(p: &Pipeline, tail: &Tail) -> Vec<Slot> {
    let mut slots = bound_by(&p.start, &p.ops);
    slots.extend(bound_by(&Start::Unit, &tail.ops));
    slots
}

fn bound_by(start: &Start, ops: &[Op]) -> Vec<Slot> {
    let start = match start {
        Start::Rows { cols, .. } => &cols[..],
        Start::Unit => &[],
    };
    let cols = ops.iter().map(|op| match op {
        Op::Probe(access) => &access.cols[..],
        Op::Let(col, _) | Op::For(col, _) => std::slice::from_ref(col),
        Op::If(_) | Op::Absent(_) => &[],
    });
    [start].into_iter().chain(cols).flat_map(bound).collect()
}

fn same_op((p, a): (&Pipeline, &Op), (q, b): (&Pipeline, &Op)) -> Option<Op> {
    let columns = |a: &[Col], b: &[Col]| same_columns((p, a), (q, b));
    let value = |a: &Col, b: &Col| {
        columns(std::slice::from_ref(a), std::slice::from_ref(b)).map(|mut cols| cols.remove(0))
    };
    let access = |a: &Access, b: &Access| {
        let alike = a.rel == b.rel
            && a.version == b.version
            && a.index == b.index
            && a.range.is_none()
            && b.range.is_none()
            && !a.exclude_start
            && !b.exclude_start;
        let cols = columns(&a.cols, &b.cols).filter(|_| alike)?;
        let once = a.once && b.once && bound(&cols).is_empty();
        Some(Access { cols, once, ..a.clone() })
    };
    match (a, b) {
        (Op::Probe(a), Op::Probe(b)) => access(a, b).map(Op::Probe),
        (Op::Absent(a), Op::Absent(b)) => access(a, b).map(Op::Absent),
        (Op::If(x), Op::If(y)) if same_expr(x, y) => Some(a.clone()),
        (Op::Let(c, x), Op::Let(d, y)) if same_expr(x, y) => value(c, d).map(|c| Op::Let(c, x.clone())),
        (Op::For(c, x), Op::For(d, y)) if same_expr(x, y) => value(c, d).map(|c| Op::For(c, x.clone())),
        _ => None,
    }
}

/// Whether two expressions are equal, ignoring leaf numbers.
fn same_expr(a: &PExpr, b: &PExpr) -> bool {
    match (a, b) {
        (PExpr::Var(x), PExpr::Var(y)) => x == y,
        (PExpr::Rust(x), PExpr::Rust(y)) => {
            let holes = x.holes.len() == y.holes.len();
            x.expr.tokens == y.expr.tokens
                && x.vars == y.vars
                && x.stops == y.stops
                && holes
                && x.holes.iter().zip(&y.holes).all(|(x, y)| match (x, y) {
                    (Hole::Lookup { rel: r, key: k, .. }, Hole::Lookup { rel: s, key: l, .. }) => {
                        r == s && k.len() == l.len() && k.iter().zip(l).all(|(x, y)| same_expr(x, y))
                    }
                    (Hole::NowMs, Hole::NowMs) => true,
                    _ => false,
                })
        }
        (PExpr::Sound(x), PExpr::Sound(y)) => {
            let parts = |all: &[Calculated]| -> Vec<PExpr> {
                all.iter().flat_map(|c| c.conditions.iter().chain([&c.value])).cloned().collect()
            };
            let (x, y) = (parts(x), parts(y));
            x.len() == y.len() && x.iter().zip(&y).all(|(x, y)| same_expr(x, y))
        }
        _ => false,
    }
}
