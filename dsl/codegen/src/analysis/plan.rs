//! Queries on a plan: its pipelines, and the relations and variables that they use.

use anabranch_lang::plan::{Col, Hole, Op, PExpr, Pipeline, RelIx, RolePlan, Start, Step};

/// All pipelines of a plan.
pub fn pipelines(plan: &RolePlan) -> impl Iterator<Item = &Pipeline> {
    let steps = plan.steps.iter().flat_map(|step| -> Box<dyn Iterator<Item = &Pipeline>> {
        match step {
            Step::Run(all) => Box::new(all.iter()),
            Step::Fixpoint(f) => Box::new(f.seeds.iter().chain(f.deltas.iter().map(|d| &d.pipeline))),
            _ => Box::new(std::iter::empty()),
        }
    });
    let deltas = plan.relations.iter().flat_map(|r| &r.deltas);
    let units = plan.recursive.iter().flat_map(|u| u.seeds.iter().chain(&u.steps));
    steps.chain(deltas).chain(units).chain(&plan.init)
}

/// The relations that a pipeline probes, including lookups.
pub fn accesses(p: &Pipeline) -> impl Iterator<Item = RelIx> + '_ {
    let ops = || p.ops.iter().chain(p.tails.iter().flat_map(|t| &t.ops));
    let probed = ops().filter_map(|op| match op {
        Op::Probe(a) | Op::Absent(a) => Some(a.rel),
        Op::If(_) | Op::Let(..) | Op::For(..) => None,
    });
    let compared = |cols: &'_ [Col]| -> Vec<RelIx> {
        cols.iter()
            .filter_map(|c| if let Col::Check(e) = c { Some(e) } else { None })
            .flat_map(|e| looked_up([e]))
            .collect()
    };
    let mut out: Vec<RelIx> = probed.collect();
    if let Start::Rows { cols, .. } = &p.start {
        out.extend(compared(cols));
    }
    for op in ops() {
        match op {
            Op::Probe(a) | Op::Absent(a) => out.extend(compared(&a.cols)),
            Op::If(e) => out.extend(looked_up([e])),
            Op::Let(c, e) | Op::For(c, e) => {
                out.extend(looked_up([e]));
                out.extend(compared(std::slice::from_ref(c)));
            }
        }
    }
    out.extend(p.tails.iter().flat_map(|t| looked_up(t.emit.exprs())));
    out.into_iter()
}

/// The relations that evaluating `exprs` looks up.
pub fn looked_up<'e>(exprs: impl IntoIterator<Item = &'e PExpr>) -> Vec<RelIx> {
    let mut out = Vec::new();
    let mut open: Vec<&PExpr> = exprs.into_iter().collect();
    while let Some(e) = open.pop() {
        let PExpr::Rust(rust) = e else { continue };
        for hole in &rust.holes {
            if let Hole::Lookup { rel, key, .. } = hole {
                out.push(*rel);
                open.extend(key);
            }
        }
    }
    out
}

/// The slots that an expression uses.
pub fn slots(e: &PExpr) -> Vec<anabranch_lang::plan::Slot> {
    match e {
        PExpr::Var(s) => vec![*s],
        PExpr::Found(_, slots) => slots.clone(),
        PExpr::Missing(_) => vec![],
        PExpr::Sound(_) => e.slots(),
        PExpr::Rust(r) => {
            let holes = r.holes.iter().flat_map(|h| match h {
                Hole::Lookup { key, .. } => key.iter().flat_map(slots).collect(),
                Hole::Slot(s) => vec![*s],
                Hole::Unique { binding, .. } | Hole::Random { binding } => binding.clone(),
                Hole::NowMs => vec![],
            });
            r.vars.iter().copied().chain(holes).collect()
        }
    }
}

/// The columns for which a deletion gives values: the columns of its index, and possibly more for a keyed table.
pub fn given(args: &[Option<PExpr>]) -> Vec<usize> {
    (0..args.len()).filter(|&c| args[c].is_some()).collect()
}

/// If exactly one delta pipeline writes a view, returns the relation that it starts from, and the pipeline.
pub(crate) fn only_delta(plan: &RolePlan, view: RelIx) -> Option<(RelIx, &Pipeline)> {
    let mut all = plan.relations.iter().enumerate().flat_map(|(i, r)| {
        let leads = move |p: &&Pipeline| p.tails.iter().any(|t| t.emit.now() == Some(view));
        r.deltas.iter().filter(leads).map(move |p| (RelIx(i as u32), p))
    });
    let first = all.next()?;
    all.next().is_none().then_some(first)
}
