//! Which tails give distinct rows, and where equal facts must be looked for.
//!
//! A repeated event does harm only where it shows: an answer or a message that is `once` would leave twice, an aggregate
//! that goes by combinations would count twice. Everything else (tables, deletions) takes repetitions as they come. So the
//! question goes backwards: what must not repeat needs rules that give distinct rows from starts that do not repeat,
//! or else is looked after.
//!
//! A plain message may leave as often as a tick has ways to give it. Rules and events on the way to it may repeat it as they
//! like; only what they all start from, the messages taken, must be there once each: equal ones are one fact.
//!
//! An event that follows from itself, within a tick or by `<+`, is always a set: its copies could double in each round.

use super::closure::{Body, visible};
use crate::components::components;
use crate::ir;
use crate::plan::lower::aggregate;
use crate::plan::pipeline::*;
use crate::plan::step::{RolePlan, Step};
use crate::plan::types::*;
use std::collections::{BTreeMap, BTreeSet};

/// Something that must or need not be free of repetitions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Target {
    Event(RelIx),
    Send(ir::RelId),
    Answer(ir::RelId),
    /// Contributions that go by combinations.
    Sum(RelIx),
    /// Ids: one per binding, also if an event is there twice.
    Draw,
}

/// A tail that writes a target.
struct Writer {
    distinct: bool,
    /// Events that it starts from or probes.
    reads: Vec<RelIx>,
}

/// Sets [`Tail::distinct`], [`Relation::dedup`], [`RolePlan::sends`] and [`RolePlan::answers`].
pub(crate) fn decide(protocol: &ir::Protocol, plan: &mut RolePlan) {
    let relations = std::mem::take(&mut plan.relations);
    for p in pipelines_mut(&mut plan.steps) {
        for t in 0..p.tails.len() {
            let tail = &p.tails[t];
            let known: Vec<Slot> = tail.emit.exprs().into_iter().flat_map(visible).collect();
            let sets = !matches!(tail.emit, Emit::Contribute { .. });
            let distinct = sets && Body::of_tail(&relations, p, tail).determined_by(known);
            p.tails[t].distinct = distinct;
        }
    }
    // In a recursive stratum several pipelines may come to one binding.
    for step in &mut plan.steps {
        if let Step::Run(all) = step {
            all.iter_mut().for_each(|p| fresh(&relations, p));
        }
    }
    plan.relations = relations;

    let mut writers: BTreeMap<Target, Vec<Writer>> = BTreeMap::new();
    let mut recursive: BTreeSet<RelIx> = BTreeSet::new();
    // A group is one way to give a fact, however many of its numbers come to that fact.
    let mut numbered: BTreeSet<Target> = BTreeSet::new();
    for step in &plan.steps {
        let pipelines: Vec<&Pipeline> = match step {
            Step::Run(all) => all.iter().collect(),
            Step::Fixpoint(fix) => {
                recursive.extend(&fix.members);
                vec![]
            }
            _ => vec![],
        };
        for p in pipelines {
            for tail in &p.tails {
                if let Some(target) = target(plan, &tail.emit) {
                    let writer = Writer { distinct: tail.distinct, reads: events(plan, p, tail) };
                    writers.entry(target).or_default().push(writer);
                    let numbers = matches!(&p.start, Start::Rows { rel, .. }
                        if aggregate(&plan.relation(*rel).class).is_some_and(|s| s.enumerates && Some(s.rule) == tail.rule));
                    numbered.extend((numbers && !tail.distinct).then_some(target));
                }
                if tail_exprs(p, tail).into_iter().any(draws) {
                    let writer = Writer { distinct: true, reads: events(plan, p, tail) };
                    writers.entry(Target::Draw).or_default().push(writer);
                }
            }
        }
    }

    recursive.extend(follow_from_themselves(&writers, plan.relations.len()));

    // From the outside inwards: first what must not repeat at all, then what may as often as it has ways, up to where
    // nothing repeats anyway.
    let by_ways = |t: &Target| matches!(t, Target::Send(rel) if !protocol.relation(*rel).delivery.is_once());
    let told = |rel: &RelIx| {
        let relation = plan.relation(*rel);
        relation.durable && matches!(relation.class, Class::Event { .. })
    };
    let may_repeat = |rel: &RelIx| {
        let relation = plan.relation(*rel);
        matches!(relation.class, Class::Input(InputKind::Message)) && !relation.single
    };
    let ends = writers.keys().filter(|t| !matches!(t, Target::Event(rel) if !told(rel))).copied();
    let (plain, mut strict): (Vec<Target>, Vec<Target>) =
        ends.filter(|t| !numbered.contains(t)).partition(by_ways);
    strict.extend(&numbered);
    let mut dedup: BTreeMap<Target, Dedup> = BTreeMap::new();
    let mut needed: BTreeSet<Target> = BTreeSet::new();
    for (mut open, sets) in [(strict, true), (plain, false)] {
        needed.extend(&open);
        while let Some(target) = open.pop() {
            let own = writers.get(&target).map_or(&[][..], Vec::as_slice);
            let (how, passes_on) = match target {
                // Contributions are not looked at: what they come from must not repeat.
                Target::Sum(_) | Target::Draw => (Dedup::Never, true),
                Target::Event(rel) => match &plan.relation(rel).class {
                    _ if may_repeat(&rel) => (Dedup::Always, false),
                    Class::Input(_) | Class::MachineOutput(_) => (Dedup::Never, false),
                    _ if recursive.contains(&rel) => (Dedup::Always, false),
                    // A rule that drops columns of a message often takes few of them: it is cheaper to look at what it gives.
                    _ if !sets && own.iter().any(|w| !w.distinct && w.reads.iter().any(may_repeat)) => {
                        (Dedup::Always, false)
                    }
                    _ if !sets => (Dedup::Never, true),
                    class => {
                        let spec = aggregate(class);
                        let apart = spec.is_none_or(|s| !s.merges);
                        let sources = own.len() + usize::from(spec.is_some());
                        by_writers(own, sources, apart)
                    }
                },
                _ if !sets => (Dedup::Never, true),
                _ => by_writers(own, own.len(), true),
            };
            dedup.insert(target, how);
            if passes_on {
                for rel in own.iter().flat_map(|w| &w.reads) {
                    if needed.insert(Target::Event(*rel)) {
                        open.push(Target::Event(*rel));
                    }
                }
            }
        }
    }

    for i in 0..plan.relations.len() {
        let rel = RelIx(i as u32);
        let how = dedup.get(&Target::Event(rel)).copied().unwrap_or(Dedup::Never);
        let event = crate::plan::lower::is_event(&plan.relations[i].class);
        plan.relations[i].dedup = if event && recursive.contains(&rel) { Dedup::Always } else { how };
    }
    for (target, how) in dedup {
        match target {
            Target::Send(rel) => {
                plan.sends.insert(rel, how);
            }
            Target::Answer(rel) => {
                plan.answers.insert(rel, how);
            }
            _ => {}
        }
    }
}

/// The events that lie on a cycle, among `count` relations.
fn follow_from_themselves(writers: &BTreeMap<Target, Vec<Writer>>, count: usize) -> Vec<RelIx> {
    let reads = |event: usize| -> Vec<usize> {
        let own = writers.get(&Target::Event(RelIx(event as u32))).into_iter().flatten();
        own.flat_map(|w| &w.reads).map(|rel| rel.index()).collect()
    };
    let needs: Vec<Vec<usize>> = (0..count).map(reads).collect();
    let cycles = components(&needs).into_iter().filter(|c| c.len() > 1 || needs[c[0]].contains(&c[0]));
    cycles.flatten().map(|event| RelIx(event as u32)).collect()
}

fn by_writers(own: &[Writer], sources: usize, apart: bool) -> (Dedup, bool) {
    match own.iter().all(|w| w.distinct) && apart {
        false => (Dedup::Always, false),
        true if sources > 1 => (Dedup::BetweenRules, true),
        true => (Dedup::Never, true),
    }
}

fn target(plan: &RolePlan, emit: &Emit) -> Option<Target> {
    use ir::AggregateFn as F;
    Some(match emit {
        Emit::Row { rel, .. } | Emit::Next { rel, .. }
            if matches!(plan.relation(*rel).class, Class::Event { .. }) =>
        {
            Target::Event(*rel)
        }
        Emit::Contribute { rel, .. } => {
            let spec = aggregate(&plan.relation(*rel).class)?;
            let by_combination = |f: &AggregateColumn| matches!(f.function, F::Count | F::Sum | F::Collect);
            spec.functions.iter().any(by_combination).then_some(Target::Sum(*rel))?
        }
        Emit::Send { rel, .. } => Target::Send(*rel),
        Emit::Reply { rel, .. } | Emit::Refuse { rel, .. } | Emit::Redirect { rel, .. } => {
            Target::Answer(*rel)
        }
        _ => return None,
    })
}

/// The events that a tail's rows come from.
#[doc(hidden)]
pub fn events(plan: &RolePlan, p: &Pipeline, tail: &Tail) -> Vec<RelIx> {
    let mut out = vec![];
    if let Start::Rows { rel, source: Source::All, .. } = &p.start {
        out.push(*rel);
    }
    for op in p.ops.iter().chain(&tail.ops) {
        if let Op::Probe(a) = op
            && !a.once
            && a.version == Version::Now
            && crate::plan::lower::is_event(&plan.relation(a.rel).class)
        {
            out.push(a.rel);
        }
    }
    out
}

/// Marks ids that are drawn once per binding anyway.
fn fresh(relations: &[Relation], p: &mut Pipeline) {
    let decide = |e: &mut PExpr, body: &Body| {
        if let PExpr::Rust(e) = e {
            for hole in &mut e.holes {
                if let Hole::Unique { binding, fresh, .. } = hole {
                    *fresh = body.determined_by(binding.iter().copied());
                }
            }
        }
    };
    // What is drawn on the way is drawn once for all that follows.
    let mut ops = std::mem::take(&mut p.ops);
    for i in 0..ops.len() {
        let body = Body::of_ops(relations, p, &ops[..i], &[]);
        if let Op::If(e) | Op::Let(_, e) | Op::For(_, e) = &mut ops[i] {
            decide(e, &body);
        }
    }
    let mut tails = std::mem::take(&mut p.tails);
    for tail in &mut tails {
        for i in 0..tail.ops.len() {
            let body = Body::of_ops(relations, p, &ops, &tail.ops[..i]);
            if let Op::If(e) | Op::Let(_, e) | Op::For(_, e) = &mut tail.ops[i] {
                decide(e, &body);
            }
        }
        let body = Body::of_ops(relations, p, &ops, &tail.ops);
        tail.emit.exprs_mut().into_iter().for_each(|e| decide(e, &body));
    }
    (p.ops, p.tails) = (ops, tails);
}

fn tail_exprs<'p>(p: &'p Pipeline, tail: &'p Tail) -> Vec<&'p PExpr> {
    let ops = p.ops.iter().chain(&tail.ops).filter_map(|op| match op {
        Op::If(e) | Op::Let(_, e) | Op::For(_, e) => Some(e),
        Op::Probe(_) | Op::Absent(_) => None,
    });
    ops.chain(tail.emit.exprs()).collect()
}

fn draws(e: &PExpr) -> bool {
    matches!(e, PExpr::Rust(e) if e.holes.iter().any(|h| matches!(h, Hole::Unique { .. })))
}

/// All pipelines of phase C.
pub(crate) fn pipelines_mut(steps: &mut [Step]) -> Vec<&mut Pipeline> {
    let mut out = vec![];
    for step in steps {
        match step {
            Step::Run(all) => out.extend(all.iter_mut()),
            Step::Fixpoint(fix) => {
                out.extend(fix.seeds.iter_mut());
                out.extend(fix.deltas.iter_mut().map(|d| &mut d.pipeline));
            }
            _ => {}
        }
    }
    out
}
