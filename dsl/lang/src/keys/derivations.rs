//! Determines whether a fact has one derivation in a tick, or possibly several (`docs/language.md`, *Messages*).

use super::body::{Columns, NOW};
use super::rule::{Compiled, Mark};
use super::{Keys, alone};
use crate::ir::{Head, Literal, RelId, RelationKind, RoleId, Rule};
use std::collections::{BTreeMap, BTreeSet};

impl Keys<'_> {
    /// The messages that never reach a node twice with equal contents: each determines the tick that sends it, and that
    /// tick sends one copy. Only [`Keys::of`] knows the senders.
    pub(crate) fn sent_once(&self) -> BTreeSet<RelId> {
        let repeated = self.repeated();
        let known = |rel: RelId| &self.known[rel.index()][..];
        let once = |rel: &RelId| {
            let (message, writers) = (self.p.relation(*rel), &self.writers[rel.index()]);
            message.kind == RelationKind::Message
                && !message.delivery.logged
                && (message.delivery.is_once() || !repeated.contains(rel))
                && !writers.is_empty()
                && alone(writers, Columns::all(message.columns.len().min(Columns::WIDEST - 1)))
                && writers.iter().all(|w| w.fixed(known, w.head.clone()).has(NOW))
        };
        (0..self.p.relations.len() as u32).map(RelId).filter(once).collect()
    }

    /// The events and messages that may have several derivations in a tick. The result is conservative.
    pub fn repeated(&self) -> BTreeSet<RelId> {
        let mut written: BTreeMap<(RoleId, RelId), Vec<(&Rule, Compiled)>> = BTreeMap::new();
        for (number, rule) in self.p.rules.iter().enumerate() {
            if let Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Send { rel, .. } = &rule.head
                && matches!(self.p.relation(*rel).kind, RelationKind::Event | RelationKind::Message)
            {
                let rules = written.entry((rule.role, *rel)).or_default();
                rules.push((rule, Compiled::rule(self.p, number, rule)));
            }
        }
        let known = |rel: RelId| &self.known[rel.index()][..];
        let mut open = Vec::new();
        // For each event, the relations derived from it. A received message counts once, however many copies arrived.
        let mut derived: BTreeMap<RelId, Vec<RelId>> = BTreeMap::new();
        for ((_, rel), rules) in &written {
            for literal in rules.iter().flat_map(|(rule, _)| &rule.body) {
                if let Literal::Atom(a) = literal
                    && !a.negated
                    && self.p.relation(a.rel).kind == RelationKind::Event
                {
                    derived.entry(a.rel).or_default().push(*rel);
                }
            }
            let apart = |(i, (_, a)): (usize, &(&Rule, Compiled))| {
                rules[..i].iter().all(|(_, b)| a.marks.iter().zip(&b.marks).any(|(a, b)| Mark::apart(a, b)))
            };
            if !(rules.iter().all(|(_, of)| of.once(known)) && rules.iter().enumerate().all(apart)) {
                open.push(*rel);
            }
        }
        let mut found = BTreeSet::new();
        while let Some(rel) = open.pop() {
            found.insert(rel);
            open.extend(derived.remove(&rel).unwrap_or_default());
        }
        found
    }
}
