//! Decides which tails emit distinct rows, and which relations need deduplication.
//!
//! A duplicate event row matters only where it is observable: a response or a `once` message would be sent twice, or an
//! aggregate over matches would count twice. Tables and deletions are idempotent. The analysis therefore works
//! backwards: a target that must have no duplicates needs either rules that derive distinct rows from duplicate-free
//! inputs, or deduplication.
//!
//! A plain message may be sent once per derivation, so the rules and events that lead to it may have duplicates. Only
//! the received messages that they start from must be deduplicated, because equal ones are one fact.
//!
//! An event that depends on itself, within a tick or through `<+`, is always deduplicated. Otherwise its copies could
//! double in each round.

use super::closure::{Body, recoverable_slots};
use crate::components::components;
use crate::ir;
use crate::plan::lower::aggregate;
use crate::plan::pipeline::*;
use crate::plan::step::{RolePlan, Step};
use crate::plan::types::*;
use std::collections::{BTreeMap, BTreeSet};

/// An output of a tail that may need to be free of duplicates.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Target {
    Event(RelIx),
    Send(ir::RelId),
    Answer(ir::RelId),
    /// Contributions to an aggregate over matches (`count()`, `sum`, `collect`).
    Sum(RelIx),
    /// Generated ids. Each binding gets one, even if an event row is duplicated.
    GeneratedId,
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
            let known: Vec<Slot> = tail.emit.exprs().into_iter().flat_map(recoverable_slots).collect();
            let sets = !matches!(tail.emit, Emit::Contribute { .. });
            let distinct = sets && Body::of_tail(&relations, p, tail).determined_by(known);
            p.tails[t].distinct = distinct;
        }
    }
    // Recursive strata are skipped, because several of their pipelines may reach the same binding.
    for step in &mut plan.steps {
        if let Step::Run(all) = step {
            all.iter_mut().for_each(|p| fresh(&relations, p));
        }
    }
    plan.relations = relations;

    let mut writers: BTreeMap<Target, Vec<Writer>> = BTreeMap::new();
    let mut recursive: BTreeSet<RelIx> = BTreeSet::new();
    // A group counts as one derivation, however many of its `index` numbers give the same fact.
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
                if tail_exprs(p, tail).into_iter().any(generates_id) {
                    let writer = Writer { distinct: true, reads: events(plan, p, tail) };
                    writers.entry(Target::GeneratedId).or_default().push(writer);
                }
            }
        }
    }

    recursive.extend(cyclic_events(&writers, plan.relations.len()));

    // Work backwards from the outputs: first those that allow no duplicates, then those that allow one per derivation.
    // Stop where duplicates cannot occur.
    let allows_copies =
        |t: &Target| matches!(t, Target::Send(rel) if !protocol.relation(*rel).delivery.is_once());
    let is_output = |rel: &RelIx| {
        let relation = plan.relation(*rel);
        relation.durable && matches!(relation.class, Class::Event { .. })
    };
    let may_repeat = |rel: &RelIx| {
        let relation = plan.relation(*rel);
        matches!(relation.class, Class::Input(InputKind::Message)) && !relation.arrives_once
    };
    let ends = writers.keys().filter(|t| !matches!(t, Target::Event(rel) if !is_output(rel))).copied();
    let (plain, mut strict): (Vec<Target>, Vec<Target>) =
        ends.filter(|t| !numbered.contains(t)).partition(allows_copies);
    strict.extend(&numbered);
    let mut dedup: BTreeMap<Target, Dedup> = BTreeMap::new();
    let mut needed: BTreeSet<Target> = BTreeSet::new();
    for (mut open, sets) in [(strict, true), (plain, false)] {
        needed.extend(&open);
        while let Some(target) = open.pop() {
            let own = writers.get(&target).map_or(&[][..], Vec::as_slice);
            let (how, passes_on) = match target {
                // Contributions are not deduplicated, so their sources must be.
                Target::Sum(_) | Target::GeneratedId => (Dedup::Never, true),
                Target::Event(rel) => match &plan.relation(rel).class {
                    _ if may_repeat(&rel) => (Dedup::Always, false),
                    Class::Input(_) | Class::MachineOutput(_) => (Dedup::Never, false),
                    _ if recursive.contains(&rel) => (Dedup::Always, false),
                    // If a rule drops columns of a message, it is often cheaper to deduplicate the rule's narrower
                    // output.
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

/// The events that are on a cycle, among `count` relations.
fn cyclic_events(writers: &BTreeMap<Target, Vec<Writer>>, count: usize) -> Vec<RelIx> {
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

/// Marks the `unique()` calls that are evaluated at most once per binding.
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
    // An id generated by an operation is shared by all later operations.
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

fn generates_id(e: &PExpr) -> bool {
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
