//! Serializability: some serial order of the transactions explains every read. *Strict* serializability also requires
//! that order to respect real time, so that a transaction sees all transactions that completed before it began.
//!
//! The edges are Adya's dependencies (1999): *ww* from the writer of a version to the writer of the next, *wr* from a
//! version's writer to its readers, *rw* from those readers to the writer of the next version, and *rt* for real time.
//! A cycle means that no order exists, and its edges explain why, as in Elle (Kingsbury and Alvaro 2020).
//!
//! - Reads of lists reveal the version order, so all edges are known. If there is no cycle, any topological order is a
//!   serial order.
//! - Reads of registers do not. The checker infers, to a fixpoint, the version orders that every serial order must have
//!   (as Biswas and Enea 2019 do for weaker models). A search decides the rest, and may run out of budget.
//!
//! Not checked: predicate reads, and the order within a process (which strict serializability implies).

use super::cycle::Graph;
use super::txn::{Facts, Shape};
use super::{Budget, Verdict};
use crate::history::History;
use std::collections::BTreeSet;

mod edges;
mod place;

use edges::{Edge, RT, RW, WR, WW};

/// The consistency model to check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// Some serial order explains all responses.
    Serializable,
    /// Some serial order that respects real time explains all responses.
    Strict,
}

/// Checks with the default budget.
pub fn check(history: &History, promise: Consistency) -> Verdict {
    check_with(history, promise, Budget::default())
}

/// Checks with the given budget.
pub fn check_with(history: &History, promise: Consistency, budget: Budget) -> Verdict {
    let facts = match Facts::of(history) {
        Ok(facts) => facts,
        Err(verdict) => return verdict,
    };
    let plain = judge(&facts, false, budget);
    // Prefer an explanation that does not involve real time.
    match promise {
        Consistency::Strict if !matches!(plain, Verdict::Violated(_)) => judge(&facts, true, budget),
        _ => plain,
    }
}

fn judge(facts: &Facts, strict: bool, budget: Budget) -> Verdict {
    let mut graph = Graph::new(facts.txns.len(), Edge::rank);
    edges::known(facts, strict, &mut graph);
    if let Some(verdict) = cycle(facts, &graph, strict) {
        return verdict;
    }
    if facts.shape == Shape::Lists {
        return Verdict::Ok;
    }
    edges::infer(facts, &mut graph);
    if let Some(verdict) = cycle(facts, &graph, strict) {
        return verdict;
    }
    match place::place(facts, &graph, budget) {
        Some(true) => Verdict::Ok,
        Some(false) => facts.violation(
            if strict { "no serial order in real time" } else { "no serial order" },
            &(0..facts.txns.len()).collect(),
            vec!["no order of these transactions gives every read what it saw; all were tried".into()],
        ),
        None => Verdict::undecided(format!("no order found within {} steps", budget.steps)),
    }
}

/// Finds a cycle, and names it by its edges as Adya does. The most severe kind is searched for first.
fn cycle(facts: &Facts, graph: &Graph<Edge>, strict: bool) -> Option<Verdict> {
    let plain: [(&str, &[u8]); 2] = [("G0 write cycle", &[WW]), ("G1c circular information flow", &[WW, WR])];
    let suffix = if strict { ", in real time" } else { "" };
    // Every kind of cycle may include real-time edges, but cycles without them are preferred.
    for timed in [false, true] {
        let also = |kinds: &'static [u8]| move |k: u8| kinds.contains(&k) || (timed && k == RT);
        for (name, kinds) in plain {
            if let Some(cycle) = graph.cycle(also(kinds)) {
                return Some(report(facts, &format!("{name}{suffix}"), &cycle));
            }
        }
        if let Some(cycle) = graph.cycle_with_one(RW, also(&[WW, WR])) {
            return Some(report(facts, &format!("G-single read skew{suffix}"), &cycle));
        }
        if let Some(cycle) = graph.cycle(also(&[WW, WR, RW])) {
            return Some(report(facts, &format!("G2 anti-dependency cycle{suffix}"), &cycle));
        }
    }
    None
}

fn report(facts: &Facts, anomaly: &str, cycle: &[(usize, Edge)]) -> Verdict {
    let txns: BTreeSet<usize> =
        cycle.iter().flat_map(|(t, edge)| std::iter::once(*t).chain(edge.witness)).collect();
    let mut because = Vec::new();
    for (i, (from, edge)) in cycle.iter().enumerate() {
        let to = cycle[(i + 1) % cycle.len()].0;
        let then = if i + 1 == cycle.len() { "but " } else { "" };
        because.push(format!("{then}{} precedes {}: {}", facts.name(*from), facts.name(to), edge.why));
    }
    facts.violation(anomaly, &txns, because)
}
