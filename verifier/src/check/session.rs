//! Session guarantees (Terry et al. 1994), as far as clients can observe them.
//!
//! | guarantee | a session that … | then … |
//! |---|---|---|
//! | read your writes | wrote v to k, and later reads k | sees v or a newer version |
//! | monotonic reads | saw v of k, and later reads k | sees v or a newer version |
//! | monotonic writes | wrote v, then w | v is older than w, if they have the same key; a transaction that sees w and reads v's key sees v or a newer version |
//! | writes follow reads | saw v, then wrote w | as for monotonic writes |
//!
//! "Newer" refers to the version order. That is the list order for lists, and the order of values with
//! [`Versions::ByValue`]. Otherwise it is any order in which all requested guarantees hold; a cycle shows that none
//! exists. The checker does not see which servers a session uses, so the last two guarantees constrain other readers
//! only within one transaction.
//!
//! A session is a client, identified by the process number modulo the number of clients, because an unknown outcome
//! ends a process but not its client. A write with an unknown outcome guarantees nothing to its session. If the write
//! is observed, it is ordered after the session's earlier operations.

use super::Verdict;
use super::atomic::Versions;
use super::cycle::Graph;
use super::txn::{Facts, Read, Shape};
use crate::history::History;
use anabranch_core::value::Value;
use std::collections::{BTreeMap, BTreeSet};

/// A session guarantee.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Guarantee {
    /// Reads see the session's earlier writes.
    ReadYourWrites,
    /// Reads do not go back in time.
    MonotonicReads,
    /// Writes take effect in the session's order.
    MonotonicWrites,
    /// Writes come after what the session saw before them.
    WritesFollowReads,
}

impl Guarantee {
    /// All four.
    pub const ALL: [Guarantee; 4] = [
        Guarantee::ReadYourWrites,
        Guarantee::MonotonicReads,
        Guarantee::MonotonicWrites,
        Guarantee::WritesFollowReads,
    ];
    /// The guarantee's name, for reports.
    pub fn name(self) -> &'static str {
        match self {
            Guarantee::ReadYourWrites => "read your writes",
            Guarantee::MonotonicReads => "monotonic reads",
            Guarantee::MonotonicWrites => "monotonic writes",
            Guarantee::WritesFollowReads => "writes follow reads",
        }
    }
}

/// A constraint on `key`: the version of `newer` (`None` for the initial version) must not be older than that of
/// `older`.
struct Demand {
    key: Value,
    older: usize,
    newer: Option<usize>,
    why: String,
    guarantee: Guarantee,
    witness: usize,
}

#[derive(Clone)]
struct Reason {
    why: String,
    guarantee: Guarantee,
    witness: usize,
}

/// Checks that all `guarantees` hold together, in a history of `clients` clients.
pub fn check(history: &History, clients: u64, guarantees: &[Guarantee], versions: Versions) -> Verdict {
    let facts = match Facts::of(history) {
        Ok(facts) => facts,
        Err(verdict) => return verdict,
    };
    let demands = demands(&facts, clients.max(1), guarantees);
    // A node for each version: a writer and a key.
    let mut nodes: BTreeMap<(&Value, usize), usize> = BTreeMap::new();
    for (t, keys) in facts.writes.iter().enumerate() {
        for key in keys.keys() {
            let next = nodes.len();
            nodes.insert((key, t), next);
        }
    }
    let mut graph = Graph::new(nodes.len(), |_: &Reason| 0);
    for d in &demands {
        let broken = match (d.newer, facts.shape, versions) {
            // A write that must follow itself was read before it was written.
            (Some(newer), ..) if newer == d.older => {
                newer == d.witness && d.guarantee == Guarantee::WritesFollowReads
            }
            (None, ..) => true,
            (Some(newer), Shape::Lists, _) => {
                let order = &facts.orders[&d.key];
                let last = |t| order.iter().rposition(|&o| o == t);
                // Appends may interleave. A read sees its writer's last append; a write is ordered by its first.
                let place =
                    if newer == d.witness { order.iter().position(|&o| o == newer) } else { last(newer) };
                // Versions that were never read come last, in an unknown order.
                match (last(d.older), place) {
                    (Some(older), Some(newer)) => newer < older,
                    (None, Some(_)) => true,
                    _ => false,
                }
            }
            (Some(newer), Shape::Registers, Versions::ByValue) => {
                facts.writes[newer][&d.key] < facts.writes[d.older][&d.key]
            }
            (Some(newer), Shape::Registers, Versions::Inferred) => {
                let reason = Reason { why: d.why.clone(), guarantee: d.guarantee, witness: d.witness };
                graph.add(nodes[&(&d.key, d.older)], nodes[&(&d.key, newer)], reason);
                false
            }
        };
        if broken {
            let txns = [d.older, d.witness].into_iter().chain(d.newer).collect();
            return facts.violation(&format!("not {}", d.guarantee.name()), &txns, vec![d.why.clone()]);
        }
    }
    let Some(cycle) = graph.cycle(|_| true) else { return Verdict::Ok };
    let txns: BTreeSet<usize> = cycle.iter().map(|(_, reason)| reason.witness).collect();
    let names: BTreeSet<&str> = cycle.iter().map(|(_, reason)| reason.guarantee.name()).collect();
    let names: Vec<&str> = names.into_iter().collect();
    let because = cycle.into_iter().map(|(_, reason)| reason.why).collect();
    facts.violation(&format!("not {}", names.join(" with ")), &txns, because)
}

/// Collects the constraints that the guarantees put on the version order, for each session.
fn demands(facts: &Facts, clients: u64, guarantees: &[Guarantee]) -> Vec<Demand> {
    let mut reads: Vec<Vec<&Read>> = vec![Vec::new(); facts.txns.len()];
    let mut readers: Vec<Vec<usize>> = vec![Vec::new(); facts.txns.len()];
    for read in &facts.reads {
        reads[read.by].push(read);
        read.writers.iter().for_each(|&writer| readers[writer].push(read.by));
    }
    let mut sessions: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for t in (0..facts.txns.len()).filter(|&t| facts.txns[t].op.outcome.is_ok() || !readers[t].is_empty()) {
        sessions.entry(facts.process(t).0 % clients).or_default().push(t);
    }
    let mut out = Out { facts, reads, readers, requested: guarantees, demands: Vec::new() };
    sessions.values().for_each(|session| out.session(session));
    out.demands
}

struct Out<'a> {
    facts: &'a Facts,
    reads: Vec<Vec<&'a Read>>,
    /// For each transaction, the transactions that read from it.
    readers: Vec<Vec<usize>>,
    requested: &'a [Guarantee],
    demands: Vec<Demand>,
}

impl<'a> Out<'a> {
    fn session(&mut self, session: &[usize]) {
        let facts = self.facts;
        // For each key: the session's writes so far, and the versions that it read, as (writer, reader).
        let mut wrote: BTreeMap<&Value, Vec<usize>> = BTreeMap::new();
        let mut saw: BTreeMap<&Value, Vec<(usize, usize)>> = BTreeMap::new();
        // The last version read is the newest only if reads are monotonic.
        let newest = if self.requested.contains(&Guarantee::MonotonicReads) { 1 } else { usize::MAX };
        for &t in session {
            for read in self.reads[t].clone() {
                let (key, name) = (&read.key, facts.name(t));
                for &own in wrote.get(key).map_or(&[][..], Vec::as_slice) {
                    let why = format!(
                        "{name} reads {} of {key:?}, after its session wrote {:?} in {}",
                        read.saw,
                        facts.writes[own][key],
                        facts.name(own)
                    );
                    self.demand(Guarantee::ReadYourWrites, key, own, read.from, why, t);
                }
                let seen = saw.entry(key).or_default();
                if let Some(&(version, reader)) = seen.last() {
                    let why = format!(
                        "{name} reads {} of {key:?}, after its session saw {:?} in {}",
                        read.saw,
                        facts.writes[version][key],
                        facts.name(reader)
                    );
                    self.demand(Guarantee::MonotonicReads, key, version, read.from, why, t);
                }
                seen.extend(read.from.map(|from| (from, t)));
            }
            for (key, value) in &facts.writes[t] {
                if let Some(&own) = wrote.get(key).and_then(|w| w.last()) {
                    let (name, before) = (facts.name(t), facts.name(own));
                    let why = format!(
                        "{name} writes {value:?} to {key:?}, after its session wrote {:?} in {before}",
                        facts.writes[own][key]
                    );
                    self.demand(Guarantee::MonotonicWrites, key, own, Some(t), why, t);
                }
                for &(version, reader) in saw.get(key).into_iter().flat_map(|s| s.iter().rev().take(newest)) {
                    let why = format!(
                        "{} writes {value:?} to {key:?}, after its session saw {:?} in {}",
                        facts.name(t),
                        facts.writes[version][key],
                        facts.name(reader)
                    );
                    self.demand(Guarantee::WritesFollowReads, key, version, Some(t), why, t);
                }
            }
            let earlier = wrote.iter().filter_map(|(key, w)| Some((*key, *w.last()?)));
            let earlier: Vec<_> = earlier.collect();
            self.observers(Guarantee::MonotonicWrites, t, &earlier, "wrote");
            let earlier: Vec<_> = saw
                .iter()
                .flat_map(|(key, s)| s.iter().rev().take(newest).map(|seen| (*key, seen.0)))
                .collect();
            self.observers(Guarantee::WritesFollowReads, t, &earlier, "saw");
            for key in facts.writes[t].keys().filter(|_| facts.txns[t].op.outcome.is_ok()) {
                wrote.entry(key).or_default().push(t);
            }
        }
    }

    /// Requires that a transaction that sees a write of `t` also sees the versions in `earlier`, or newer ones, if it
    /// reads their keys.
    fn observers(&mut self, guarantee: Guarantee, t: usize, earlier: &[(&'a Value, usize)], did: &str) {
        let facts = self.facts;
        if !self.requested.contains(&guarantee) {
            return;
        }
        let earlier = BTreeSet::from_iter(earlier.iter().copied());
        for reader in self.readers[t].clone() {
            for read in self.reads[reader].clone() {
                for &(key, version) in earlier.iter().filter(|(key, _)| **key == read.key) {
                    let why = format!(
                        "{} sees a write of {}, whose session {did} {:?} of {key:?} before, and reads {} of {key:?}",
                        facts.name(reader),
                        facts.name(t),
                        facts.writes[version][key],
                        read.saw
                    );
                    self.demand(guarantee, key, version, read.from, why, reader);
                }
            }
        }
    }

    fn demand(
        &mut self,
        guarantee: Guarantee,
        key: &Value,
        older: usize,
        newer: Option<usize>,
        why: String,
        witness: usize,
    ) {
        if self.requested.contains(&guarantee) {
            self.demands.push(Demand { key: key.clone(), older, newer, why, guarantee, witness });
        }
    }
}
