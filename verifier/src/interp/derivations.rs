//! Counts the derivations of a tick's messages, which bound how many copies of each may arrive.
//!
//! A derivation is a rule with a combination of rows that satisfies it. A row of a derived event counts as often as it
//! was itself derived, in this tick or by `<+` in the last one. Every other row counts once, and so does each group of
//! an aggregate.

use super::body::{Moment, World};
use super::head::rows;
use super::walk::{atoms, exprs_of, lookups};
use super::{Interp, Program};
use crate::engine::MAX_DERIVATIONS;
use crate::engine::{Facts, Row, Sent};
use anabranch_core::node::TickArgs;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of derivations of each row, by event. Rows of relations that are absent count once.
pub(crate) type Derivations = BTreeMap<RelId, BTreeMap<Row, u32>>;

/// Adds to a derivation count, saturating at [`MAX_DERIVATIONS`].
pub fn add(to: &mut u32, more: u32) {
    *to = to.saturating_add(more).min(MAX_DERIVATIONS);
}

/// The events of a role whose derivations must be counted, because messages that are not `once` derive from them.
pub fn counted(protocol: &Protocol, role: RoleId) -> BTreeSet<RelId> {
    let mut found = BTreeSet::new();
    loop {
        let known = found.len();
        for (_, rule) in protocol.rules_of(role) {
            let matters = match &rule.head {
                Head::Send { rel, .. } => !protocol.relation(*rel).delivery.is_once(),
                Head::Now { rel, .. } | Head::Next { rel, .. } => found.contains(rel),
                _ => false,
            };
            for literal in rule.body.iter().filter(|_| matters) {
                if let Literal::Atom(atom) = literal
                    && !atom.negated
                    && protocol.relation(atom.rel).kind == RelationKind::Event
                {
                    found.insert(atom.rel);
                }
            }
        }
        if found.len() == known {
            return found;
        }
    }
}

impl Program {
    /// Whether a rule affects the derivation counts of messages.
    fn matters(&self, rule: &Rule) -> bool {
        match &rule.head {
            Head::Send { rel, .. } => !self.protocol.relation(*rel).delivery.is_once(),
            Head::Now { rel, .. } | Head::Next { rel, .. } => self.counted.contains(rel),
            _ => false,
        }
    }

    /// Counts the derivations of each event in a tick whose fixpoint is known. `scheduled` holds the counts from the
    /// last tick's `<+`.
    pub(crate) fn derivations(
        &self,
        scheduled: &Derivations,
        world: &World<'_>,
        moment: Moment,
    ) -> Derivations {
        let nothing = || self.counted.iter().map(|rel| (*rel, BTreeMap::new())).collect::<Derivations>();
        let mut derivations = nothing();
        if !self.counted.iter().any(|rel| world.now.contains_key(rel)) {
            return derivations;
        }
        loop {
            let mut next = nothing();
            next.extend(scheduled.iter().map(|(rel, rows)| (*rel, rows.clone())));
            for (_, rule) in self.protocol.rules_of(self.role) {
                if let Head::Now { rel, args } = &rule.head
                    && let Some(into) = next.get_mut(rel)
                {
                    let exprs: Vec<Option<&Expr>> = args.iter().map(Some).collect();
                    let world = World { derivations: &derivations, ..*world };
                    for (row, n) in rows(self.head_rows(rule, &exprs, &world, moment)) {
                        add(into.entry(row).or_default(), n);
                    }
                }
            }
            if next == derivations {
                return derivations;
            }
            derivations = next;
        }
    }
}

/// Counts the derivations of a node's messages from the facts that the node derived, without deriving them again.
///
/// It may undercount in the later ticks of a macro-step. If a deletion makes a view row false and an insertion makes it
/// true again in the same tick, the row is not recognized as new.
#[derive(Clone)]
pub(crate) struct DerivationCounter {
    program: Arc<Program>,
    /// The state relations that are read through `old` or `new`.
    reads: BTreeSet<RelId>,
    /// The state at the fixpoint of the macro-step's last tick.
    last: Option<Facts>,
    scheduled: Derivations,
}

impl DerivationCounter {
    /// Creates an observer for nodes of the same program as `like`. `repeated` holds the messages that may have several
    /// derivations ([`Keys::repeated`](anabranch_lang::keys::Keys::repeated)).
    ///
    /// Returns `None` if the node never sends such a message.
    pub fn new(like: &Interp, repeated: &BTreeSet<RelId>) -> Option<DerivationCounter> {
        let program = like.program.clone();
        let sends = |rule: &Rule| {
            matches!(&rule.head, Head::Send { rel, .. } if repeated.contains(rel)) && program.matters(rule)
        };
        if !program.protocol.rules_of(program.role).any(|(_, rule)| sends(rule)) {
            return None;
        }
        let mut reads = BTreeSet::new();
        for (_, rule) in program.protocol.rules_of(program.role) {
            for (atom, joined) in atoms(&rule.body) {
                if program.matters(rule) && (joined || atom.version != Version::Now) {
                    reads.insert(atom.rel);
                }
            }
            for literal in rule.body.iter().filter(|l| matches!(l, Literal::NewJoin(..))) {
                let mut exprs = Vec::new();
                exprs_of(std::slice::from_ref(literal), &mut exprs);
                reads.extend(exprs.into_iter().flat_map(lookups).map(|l| l.0));
            }
        }
        Some(DerivationCounter { program, reads, last: None, scheduled: Derivations::new() })
    }

    /// The state relations whose rows before a tick must be passed to [`DerivationCounter::look`].
    pub fn reads(&self) -> &BTreeSet<RelId> {
        &self.reads
    }

    /// Resets the observer at the end of a macro-step.
    pub fn rest(&mut self) {
        (self.last, self.scheduled) = (None, Derivations::new());
    }

    /// The messages of a tick, with their derivation counts. `before` holds the relations of [`DerivationCounter::reads`] as the
    /// last tick left them, and `facts` is this tick's fixpoint.
    pub fn look(
        &mut self,
        before: &Facts,
        facts: &Facts,
        (args, incarnation, tick): (TickArgs, u64, u64),
    ) -> BTreeMap<Sent, u32> {
        let program = self.program.clone();
        let with_instances = |facts: &Facts| {
            let mut all = program.instances();
            all.extend(facts.iter().map(|(rel, rows)| (*rel, rows.clone())));
            all
        };
        let (now, before) = (with_instances(facts), with_instances(before));
        let last = self.last.take().unwrap_or_else(|| before.clone());
        let moment = Moment { args, incarnation, tick };
        let world = World {
            now: &now,
            before: &before,
            last: &last,
            kept: &before,
            derivations: &Derivations::new(),
            errors: &Default::default(),
        };
        let derivations = program.derivations(&std::mem::take(&mut self.scheduled), &world, moment);
        let world = World { derivations: &derivations, ..world };
        let Ok(effects) = program.effects(&world, moment, |rule| program.matters(rule)) else {
            return BTreeMap::new();
        };
        self.scheduled = effects.derivations;
        self.last = Some(program.state_of(now));
        effects.sent
    }
}
