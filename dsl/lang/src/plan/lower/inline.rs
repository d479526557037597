//! Inlines events: the rules that an event drives run where the event is derived, so it needs no list.
//!
//! This applies if one rule derives the event without duplicates, and the driven rules read nothing else that changes
//! within a tick. Their heads are then written earlier than planned, which is safe because their readers still run in a
//! later step. The event's own head stays, for tracing. An event is not inlined if it is recursive, scheduled by `<+`,
//! output to the application, probed, or keyed (a conflict must be detected first).

use super::super::facts::closure::{Body, recoverable_slots};
use super::super::pipeline::*;
use super::super::step::{RolePlan, Step};
use super::super::types::*;
use std::collections::{BTreeMap, BTreeSet};

/// The position of a head: step, pipeline and tail.
type At = (usize, usize, usize);

/// Where relations are written and read.
#[derive(Default)]
struct Uses {
    /// The head that writes each relation.
    heads: BTreeMap<RelIx, At>,
    /// The pipelines that go over all rows of each relation: step and pipeline.
    drivers: BTreeMap<RelIx, Vec<(usize, usize)>>,
    /// Relations that need their list: several heads write them, or they are used in another way.
    listed: BTreeSet<RelIx>,
}

impl Uses {
    fn of(plan: &RolePlan) -> Uses {
        let mut uses = Uses::default();
        for (s, step) in plan.steps.iter().enumerate() {
            match step {
                Step::Run(all) => all.iter().enumerate().for_each(|(p, pipeline)| uses.add(s, p, pipeline)),
                Step::Fixpoint(fix) => {
                    uses.listed.extend(&fix.members);
                    for p in fix.seeds.iter().chain(fix.deltas.iter().map(|d| &d.pipeline)) {
                        uses.listed.extend(reads(p));
                        if let Start::Rows { rel, .. } = &p.start {
                            uses.listed.insert(*rel);
                        }
                    }
                }
                Step::Finish(rel) => {
                    if let Class::Event { aggregate: Some(spec) } = &plan.relation(*rel).class {
                        spec.head.iter().for_each(|e| e.lookups(&mut |r| _ = uses.listed.insert(r)));
                    }
                }
                _ => {}
            }
        }
        uses
    }

    fn add(&mut self, s: usize, p: usize, pipeline: &Pipeline) {
        self.listed.extend(reads(pipeline));
        match &pipeline.start {
            Start::Rows { rel, source: Source::All, .. } => {
                self.drivers.entry(*rel).or_default().push((s, p))
            }
            Start::Rows { rel, .. } => _ = self.listed.insert(*rel),
            Start::Unit => {}
        }
        for (t, tail) in pipeline.tails.iter().enumerate() {
            let listed = match &tail.emit {
                Emit::Row { rel, .. } => self.heads.insert(*rel, (s, p, t)).map(|_| *rel),
                Emit::Next { rel, .. } => Some(*rel),
                _ => None,
            };
            self.listed.extend(listed);
        }
    }
}

/// Inlines all eligible events.
pub(crate) fn events(plan: &mut RolePlan) {
    let Uses { mut heads, drivers, listed } = Uses::of(plan);
    // Inlined pipelines keep their places until the end, so that positions stay valid.
    let mut inlined: BTreeSet<(usize, usize)> = BTreeSet::new();
    for (event, drivers) in drivers {
        let Some(&(s, p, t)) = heads.get(&event) else { continue };
        if listed.contains(&event)
            || !writes_once(plan, event, (s, p, t))
            || !drivers.iter().all(|&(s, p)| is_steady(plan, &run(plan, s)[p]))
        {
            continue;
        }
        let before = run(plan, s)[p].tails.len();
        let taken = drivers.iter().map(|&at| take(plan, at)).collect();
        inline(plan, event, (s, p, t), taken);
        inlined.extend(drivers);
        for (t, tail) in run(plan, s)[p].tails.iter().enumerate().skip(before) {
            if let Emit::Row { rel, .. } = &tail.emit {
                heads.insert(*rel, (s, p, t));
            }
        }
    }
    for (s, p) in inlined.into_iter().rev() {
        if let Step::Run(all) = &mut plan.steps[s] {
            all.remove(p);
        }
    }
    plan.steps.retain(|s| !matches!(s, Step::Run(all) if all.is_empty()));
}

/// Whether the event is plain, and its only head gives each row once.
fn writes_once(plan: &RolePlan, event: RelIx, (s, p, t): At) -> bool {
    let relation = plan.relation(event);
    let plain = matches!(relation.class, Class::Event { aggregate: None });
    if !plain || relation.durable || relation.key.is_some() {
        return false;
    }
    let pipeline = &run(plan, s)[p];
    let tail = &pipeline.tails[t];
    let Emit::Row { args, .. } = &tail.emit else { return false };
    // The row's expressions must be evaluated only once, so they need a position that all tails share.
    let alone = pipeline.tails.len() == 1;
    let copied = args.iter().all(|a| matches!(a, PExpr::Var(_))) && !tail.ops.iter().any(generates_id);
    let once = Body::of_tail(&plan.relations, pipeline, tail)
        .determined_by(args.iter().flat_map(recoverable_slots).collect::<Vec<_>>());
    (alone || copied) && once
}

fn run(plan: &RolePlan, step: usize) -> &[Pipeline] {
    match &plan.steps[step] {
        Step::Run(all) => all,
        _ => &[],
    }
}

/// Whether a pipeline reads nothing that changes within a tick, besides its start.
fn is_steady(plan: &RolePlan, p: &Pipeline) -> bool {
    reads(p).iter().all(|r| matches!(plan.relation(*r).class, Class::Instances(_)))
        && (p.tails.len() == 1 || !p.ops.iter().any(generates_id))
}

/// Takes a pipeline out of a step, and leaves an empty one.
fn take(plan: &mut RolePlan, (s, p): (usize, usize)) -> Pipeline {
    let Step::Run(all) = &mut plan.steps[s] else { unreachable!("a driver is in a run") };
    let (ops, tails) = (std::mem::take(&mut all[p].ops), std::mem::take(&mut all[p].tails));
    let vars = std::mem::take(&mut all[p].vars);
    Pipeline { ops, tails, vars, ..all[p].clone() }
}

fn generates_id(op: &Op) -> bool {
    match op {
        Op::If(e) | Op::Let(_, e) | Op::For(_, e) => {
            matches!(e, PExpr::Rust(e) if e.holes.iter().any(|h| matches!(h, Hole::Unique { .. })))
        }
        Op::Probe(_) | Op::Absent(_) => false,
    }
}

/// What a pipeline reads besides its start.
fn reads(p: &Pipeline) -> Vec<RelIx> {
    let mut out = vec![];
    let col = |c: &Col, out: &mut Vec<RelIx>| {
        if let Col::Check(e) = c {
            e.lookups(&mut |r| out.push(r));
        }
    };
    if let Start::Rows { cols, .. } = &p.start {
        cols.iter().for_each(|c| col(c, &mut out));
    }
    for op in p.ops.iter().chain(p.tails.iter().flat_map(|t| &t.ops)) {
        match op {
            Op::Probe(a) | Op::Absent(a) => {
                out.push(a.rel);
                a.cols.iter().for_each(|c| col(c, &mut out));
            }
            Op::If(e) => e.lookups(&mut |r| out.push(r)),
            Op::Let(c, e) | Op::For(c, e) => {
                col(c, &mut out);
                e.lookups(&mut |r| out.push(r));
            }
        }
    }
    for e in p.tails.iter().flat_map(|t| t.emit.exprs()) {
        e.lookups(&mut |r| out.push(r));
    }
    out
}

/// Moves the rules that an event drives into the pipeline that derives it.
fn inline(plan: &mut RolePlan, event: RelIx, (s, p, t): At, drivers: Vec<Pipeline>) {
    let types: Vec<_> = plan.relation(event).columns.iter().map(|c| (c.name.clone(), c.ty.clone())).collect();
    let Step::Run(all) = &mut plan.steps[s] else { unreachable!("the writer is in a run") };
    let writer = &mut all[p];
    if let [tail] = &mut writer.tails[..] {
        writer.ops.append(&mut tail.ops);
        // Bind each argument that is not a variable to a new variable.
        let Emit::Row { args, .. } = &mut tail.emit else { unreachable!("the head writes the event") };
        for (arg, (name, ty)) in args.iter_mut().zip(types.iter().cloned()) {
            if !matches!(arg, PExpr::Var(_)) {
                let slot = Slot(writer.vars.len() as u32);
                let place = crate::ir::Place::default();
                writer.vars.push(Variable {
                    name: format!("__{name}{}", slot.0),
                    place,
                    sure: ty.is_some(),
                    ty,
                });
                writer.ops.push(Op::Let(Col::Bind(slot), std::mem::replace(arg, PExpr::Var(slot))));
            }
        }
    }
    let Emit::Row { args, .. } = &writer.tails[t].emit else { unreachable!("the head writes the event") };
    let values: Vec<Slot> = (args.iter())
        .map(|a| match a {
            PExpr::Var(s) => *s,
            _ => unreachable!("all columns are variables"),
        })
        .collect();
    // Annotate the types, because copies of the bindings are separate from the head that determined them.
    for (value, (_, ty)) in values.iter().zip(types).filter(|(_, (_, ty))| ty.is_some()) {
        let var = &mut writer.vars[value.index()];
        (var.ty, var.sure) = (ty, true);
    }
    let before = writer.tails[t].ops.clone();
    for driver in drivers {
        let Start::Rows { cols, .. } = driver.start else { unreachable!("driven by an event") };
        // Map the driver's variables: those that the event binds become the writer's, and the others are new.
        let mut slots: Vec<Option<Slot>> = vec![None; driver.vars.len()];
        for (col, value) in cols.iter().zip(&values) {
            if let Col::Bind(s) = col {
                slots[s.index()] = Some(*value);
            }
        }
        let slots: Vec<Slot> = (slots.into_iter().zip(driver.vars))
            .map(|(known, var)| {
                known.unwrap_or_else(|| {
                    writer.vars.push(var);
                    Slot(writer.vars.len() as u32 - 1)
                })
            })
            .collect();
        let mut renumber = |s: &mut Slot| *s = slots[s.index()];
        let mut ops = before.clone();
        let (checks, binds): (Vec<_>, Vec<_>) =
            cols.into_iter().zip(&values).partition(|(c, _)| matches!(c, Col::Check(_) | Col::Same(_)));
        // Bind variables first, because the comparisons may use them.
        for (col, value) in binds.into_iter().chain(checks) {
            let mut col = match col {
                Col::Skip | Col::Bind(_) => continue,
                Col::Same(s) => Col::Check(PExpr::Var(s)),
                col => col,
            };
            col.each_slot_mut(&mut renumber);
            ops.push(Op::Let(col, PExpr::Var(*value)));
        }
        for tail in driver.tails {
            let mut all: Vec<Op> = driver.ops.iter().cloned().chain(tail.ops).collect();
            all.iter_mut().for_each(|op| op.each_slot_mut(&mut renumber));
            let mut emit = tail.emit;
            emit.each_slot_mut(&mut renumber);
            let ops = ops.iter().cloned().chain(all).collect();
            writer.tails.push(Tail { rule: tail.rule, ops, emit, distinct: false });
        }
    }
}
