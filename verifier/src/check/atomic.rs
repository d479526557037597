//! Read atomicity: a transaction that sees one write of transaction V sees all of V's writes, or newer versions. It
//! sees nothing of transactions that did not commit (Bailis et al. 2014, *RAMP*; the guarantee of AFT).
//!
//! If T reads x from V, which also wrote y, and T reads y from W, then V's y must not be newer than W's.
//! - If versions reveal their order (lists, or ordered values), the condition is checked directly.
//! - Otherwise some version order must exist. "V before W" is an edge, as is every read, and a cycle means that no
//!   order exists (Biswas and Enea 2019, without their sessions: read atomicity guarantees nothing across
//!   transactions).
//! - The initial version is older than all others, so finding y unwritten is a violation by itself.
//!
//! Reads of a transaction's own writes, and repeated reads, are checked too: see [`super::txn`].

use super::Verdict;
use super::cycle::Graph;
use super::txn::{Facts, Read, Shape};
use crate::history::History;
use std::collections::{BTreeMap, BTreeSet};

/// How the versions of a register are ordered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Versions {
    /// The order is inferred from the reads.
    Inferred,
    /// The order is that of the written values, which may for example start with a timestamp.
    ByValue,
}

/// Why a writer precedes another transaction: `read` saw the writer's version.
#[derive(Clone, Copy)]
struct Reason<'a> {
    read: &'a Read,
    /// The same reader's read of the later transaction's version, of a key that both transactions wrote. `None` if the
    /// later transaction is the reader itself.
    beside: Option<&'a Read>,
}

impl Reason<'_> {
    fn describe(self, facts: &Facts, writer: usize) -> String {
        let (Reason { read, beside }, wrote) = (self, &facts.writes[writer]);
        match beside {
            None => format!("it wrote the {:?} that the other read of {:?}", wrote[&read.key], read.key),
            Some(Read { key, saw, .. }) => format!(
                "{} read {:?} from it and {key:?} from the other, so its {:?} is older than {saw}",
                facts.name(read.by),
                read.key,
                wrote[key]
            ),
        }
    }
}

/// Checks that no read is fractured.
pub fn read_atomic(history: &History, versions: Versions) -> Verdict {
    let facts = match Facts::of(history) {
        Ok(facts) => facts,
        Err(verdict) => return verdict,
    };
    let mut graph = Graph::new(facts.txns.len(), |r: &Reason| r.beside.is_some().into());
    let mut by_txn: BTreeMap<usize, Vec<&Read>> = BTreeMap::new();
    for read in &facts.reads {
        by_txn.entry(read.by).or_default().push(read);
        for &from in &read.writers {
            graph.add(from, read.by, Reason { read, beside: None });
        }
    }
    for reads in by_txn.values() {
        for (a, &v) in reads.iter().flat_map(|a| a.writers.iter().map(move |v| (a, v))) {
            for b in reads.iter().filter(|b| b.key != a.key && b.from != Some(v)) {
                let Some(written) = facts.writes[v].get(&b.key) else { continue };
                let fractured = match (b.from, facts.shape, versions) {
                    (None, ..) => true,
                    (Some(w), Shape::Lists, _) => position(&facts, b, w) < position(&facts, b, v),
                    (Some(w), Shape::Registers, Versions::ByValue) => facts.writes[w][&b.key] < *written,
                    (Some(w), Shape::Registers, Versions::Inferred) => {
                        graph.add(v, w, Reason { read: a, beside: Some(b) });
                        false
                    }
                };
                if fractured {
                    return fracture(&facts, a, b, v);
                }
            }
        }
    }
    let Some(cycle) = graph.cycle(|_| true) else { return Verdict::Ok };
    let txns: BTreeSet<usize> = cycle.iter().flat_map(|(t, reason)| [*t, reason.read.by]).collect();
    let because = cycle
        .iter()
        .enumerate()
        .map(|(i, (from, reason))| {
            let to = cycle[(i + 1) % cycle.len()].0;
            format!("{} precedes {}: {}", facts.name(*from), facts.name(to), reason.describe(&facts, *from))
        })
        .collect();
    let fractured = cycle.iter().any(|(_, reason)| reason.beside.is_some());
    facts.violation(
        if fractured { "fractured read" } else { "G1c circular information flow" },
        &txns,
        because,
    )
}

/// The position of a writer's version in a list's order. A version that was never read comes last.
fn position(facts: &Facts, read: &Read, writer: usize) -> usize {
    let order = &facts.orders[&read.key];
    order.iter().rposition(|&t| t == writer).unwrap_or(order.len())
}

fn fracture(facts: &Facts, a: &Read, b: &Read, v: usize) -> Verdict {
    let txns: BTreeSet<usize> = [a.by, v].into_iter().chain(b.from).collect();
    let because = vec![format!(
        "{} sees {}'s {:?} of {:?}, but of {:?} it sees {}, which is older than {}'s {:?}",
        facts.name(a.by),
        facts.name(v),
        facts.writes[v][&a.key],
        a.key,
        b.key,
        b.saw,
        facts.name(v),
        facts.writes[v][&b.key],
    )];
    facts.violation("fractured read", &txns, because)
}
