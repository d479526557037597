//! Coverage statistics: how often each language construct had an effect.

use super::constructs;
use anabranch_lang::ir::*;
use anabranch_verifier::engine::{Facts, Outcome};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Counts by construct name.
#[derive(Clone, Default, Debug)]
pub struct Stats(pub BTreeMap<String, Count>);

/// The counts for one construct.
#[derive(Clone, Copy, Default, Debug)]
pub struct Count {
    /// Programs with a rule that uses the construct.
    pub programs: u64,
    /// Rows that such rules derived, over all ticks. For `<-`, the number of patterns.
    pub derived: u64,
    /// Rows that were deleted, replaced or retracted in relations with such a rule.
    pub gone: u64,
}

impl Stats {
    /// Adds another campaign's numbers.
    pub fn merge(&mut self, other: &Stats) {
        for (name, count) in &other.0 {
            let own = self.0.entry(name.clone()).or_default();
            own.programs += count.programs;
            own.derived += count.derived;
            own.gone += count.gone;
        }
    }
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:24} {:>9} {:>12} {:>12}", "construct", "programs", "derived", "gone")?;
        for (name, c) in &self.0 {
            writeln!(f, "{name:24} {:>9} {:>12} {:>12}", c.programs, c.derived, c.gone)?;
        }
        Ok(())
    }
}

/// Watches the ticks of one program.
pub struct StatsCollector<'a> {
    protocol: &'a Protocol,
    constructs: Vec<BTreeSet<String>>,
    /// For each state relation, the constructs of the rules that can remove its rows.
    removing_constructs: BTreeMap<RelId, BTreeSet<String>>,
    last: Facts,
    /// The counts so far.
    pub stats: Stats,
}

impl<'a> StatsCollector<'a> {
    /// Creates a watcher for `protocol`.
    pub fn new(protocol: &'a Protocol) -> StatsCollector<'a> {
        let constructs: Vec<BTreeSet<String>> =
            protocol.rules.iter().map(|r| constructs::of_rule(protocol, r)).collect();
        let mut stats = Stats::default();
        for name in constructs.iter().flatten().collect::<BTreeSet<_>>() {
            stats.0.entry(name.clone()).or_default().programs += 1;
        }
        let mut removing_constructs: BTreeMap<RelId, BTreeSet<String>> = BTreeMap::new();
        for (rule, names) in protocol.rules.iter().zip(&constructs) {
            let rel = match &rule.head {
                Head::Now { rel, .. } if protocol.relation(*rel).kind == RelationKind::View => *rel,
                Head::Delete { rel, .. } => *rel,
                Head::Next { rel, .. } if protocol.relation(*rel).key.is_some() => *rel,
                _ => continue,
            };
            removing_constructs.entry(rel).or_default().extend(names.iter().cloned());
        }
        StatsCollector { protocol, constructs, removing_constructs, last: Facts::new(), stats }
    }

    /// Records a tick, given the row count of each rule, the tick's facts, and the state that remains after it.
    pub fn tick(&mut self, derived: &BTreeMap<RuleId, u64>, outcome: &Outcome, resting: &Facts) {
        for (rule, rows) in derived {
            for name in &self.constructs[rule.index()] {
                self.stats.0.entry(name.clone()).or_default().derived += rows;
            }
        }
        let none = BTreeSet::new();
        for (rel, names) in &self.removing_constructs {
            // Views lose rows at any point between two fixpoints, tables after a tick.
            let view = self.protocol.relation(*rel).kind == RelationKind::View;
            let (from, to) = if view { (&self.last, &outcome.facts) } else { (&outcome.facts, resting) };
            let (from, to) = (from.get(rel).unwrap_or(&none), to.get(rel).unwrap_or(&none));
            let gone = from.difference(to).count() as u64;
            if gone > 0 {
                for name in names {
                    self.stats.0.entry(name.clone()).or_default().gone += gone;
                }
            }
        }
        self.last = outcome.facts.clone();
    }
}
