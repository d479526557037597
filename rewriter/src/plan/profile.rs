//! The work that a protocol does per operation of a workload: the input of the [`search`](super::search).
//!
//! A list of figures has one entry for each instance of the role, summed over that instance's partitions. A list with a
//! single entry stands for every instance.

use super::columns::Columns;
use super::traffic::Traffic;
use crate::routing::Routings;
use anabranch_lang::ir::{Head, Protocol, RelId};
use std::collections::BTreeMap;

/// Counts and times per operation, measured or estimated.
#[derive(Clone, Debug, Default)]
pub struct Profile {
    /// By rule: how often it fires. For a rule that sends, the number of messages.
    pub firings: Vec<Vec<f64>>,
    /// CPU time inside the rules.
    pub timed: Vec<Timed>,
    /// Messages and requests, by name.
    pub inputs: BTreeMap<String, Input>,
    /// By role: the CPU time of its nodes in nanoseconds, system calls included. Empty in an estimate.
    pub cpu_ns: BTreeMap<String, Vec<f64>>,
    /// Whether durable tables are written to disk.
    pub durable: bool,
    /// The share of the requests whose commands have the most frequent `Machine::key`; 0 if that is not known. Commands
    /// without a key count as having the same one.
    pub hottest_command_key: f64,
}

/// The time of rules that are evaluated in one loop.
#[derive(Clone, Debug, Default)]
pub struct Timed {
    /// Their numbers.
    pub rules: Vec<usize>,
    /// Nanoseconds.
    pub ns: Vec<f64>,
}

/// A message or request, as its receivers see it.
#[derive(Clone, Debug, Default)]
pub struct Input {
    /// How many arrive.
    pub received: Vec<f64>,
    /// The values of each column. Empty if none were sampled.
    pub columns: Vec<Values>,
}

/// The values of a column.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Values {
    /// The share of the most frequent value: near 0 for a key that spreads, 1 for a constant.
    pub commonest: f64,
    /// The mean encoded size.
    pub bytes: f64,
}

impl Profile {
    /// An estimate from the rules alone. All requests are equally frequent, and all functions equally expensive.
    pub fn estimate(p: &Protocol, instances: &BTreeMap<String, u32>) -> Profile {
        Traffic::with_instances(p, instances.clone()).profile()
    }

    /// Whether the figures come from a run.
    pub(crate) fn is_measured(&self) -> bool {
        !self.cpu_ns.is_empty()
    }

    /// Scales the firings of sending rules to the messages that arrived. Compiled rules count a broadcast only once.
    pub fn count_messages(&mut self, p: &Protocol) {
        for (name, input) in &self.inputs {
            let sends = |rule: &usize| matches!(p.rules[*rule].head, Head::Send { rel, .. } if p.relation(rel).name == *name);
            let senders: Vec<usize> = (0..self.firings.len()).filter(sends).collect();
            let fired: f64 = senders.iter().flat_map(|rule| &self.firings[*rule]).sum();
            let factor = if fired > 0.0 { input.received.iter().sum::<f64>() / fired } else { 1.0 };
            for rule in senders {
                self.firings[rule].iter_mut().for_each(|firings| *firings *= factor);
            }
        }
    }
}

/// Whether the rules suggest that most inputs would go to one partition under these routings, as they do by ballot.
pub(crate) fn is_skewed(p: &Protocol, routings: &Routings) -> bool {
    let profile = Traffic::of(p).profile();
    let firings: Vec<f64> = profile.firings.iter().map(|firings| at(firings, 0)).collect();
    let rate =
        |rel: RelId| profile.inputs.get(&p.relation(rel).name).map_or(0.0, |input| at(&input.received, 0));
    let routings = routings.0.iter().map(|(rel, routing)| (*rel, routing, rate(*rel)));
    Columns::new(p, &profile, &firings).skew(routings).is_some_and(|skew| skew >= super::moves::SKEWED)
}

/// The figure of one instance.
pub(super) fn at(figures: &[f64], instance: usize) -> f64 {
    match figures {
        [all] => *all,
        _ => figures.get(instance).copied().unwrap_or(0.0),
    }
}
