//! Decides which relations and rules of a role go to the sequencer, and which stay in the partitions.
//!
//! [`super`] describes the rewrite. A relation is *keyed* if the partition key gives it a routing, so that each of its rows
//! belongs to one partition. The sequencer is one node that holds the other state. It changes that state in *steps*: it
//! freezes the partitions, runs its rules, and sends the results to all partitions, which apply them.
//!
//! [`Division::of`] works in four stages:
//!
//! 1. Set aside the aggregates over all keys. Each partition computes a partial result, which the sequencer combines.
//! 2. Give the sequencer each relation that needs a routing and has none, and the inputs and unkeyed relations from which
//!    it is derived. Infer the routings again without those relations, and repeat until nothing is added.
//! 3. Give each rule a [`Placement`], by what the rule reads and writes.
//! 4. Find what a step must send to the partitions, and the inputs that must wait for a step.
//!
//! This file refuses nothing. `check.rs` and `sealing.rs` decide whether the division is sound.

use super::totals::Totals;
use crate::analysis::walk;
use crate::cohash::infer::{self, Proposal, Start};
use crate::cohash::uses::{Scope, Uses};
use crate::dependencies::Dependencies;
use crate::keys::{Mode, Read};
use crate::routing::{Key, Routings, is_input};
use anabranch_lang::ir::{
    Atom, Head, Hole, Literal, Pattern, Place, Protocol, RelId, RelationKind, RoleId, Rule, RuleId, Version,
};
use std::collections::{BTreeMap, BTreeSet};

/// Where and when a rule runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    /// At the sequencer. The rule reads and writes no keyed relation.
    Sequencer,
    /// In each partition, on the partition's own events, while it is not frozen.
    Partition,
    /// In each partition, when the partition applies a step. An event of the sequencer triggers the rule.
    InStep,
    /// Like `InStep`, but the rule derives the partition's partial result of an aggregate over all keys.
    PartialResult,
    /// At the sequencer, once the partial results of all partitions have arrived.
    Sealed,
}

/// How a role is divided between the sequencer and the partitions.
pub(crate) struct Division {
    /// The relations that the sequencer holds.
    pub(crate) at_sequencer: BTreeSet<RelId>,
    /// The first input that is keyed, but went to the sequencer because it writes the sequencer's state; and the rule
    /// that writes.
    pub(crate) keyed_writer: Option<(RelId, Place)>,
    /// The placement of each of the role's rules.
    pub(crate) placements: BTreeMap<RuleId, Placement>,
    /// The aggregates over all keys: aggregated events, totals, and the relations that are derived from totals.
    pub(crate) aggregates: BTreeSet<RelId>,
    /// The totals among the `aggregates`, and the relations that depend on them.
    pub totals: Totals,
    /// The sequencer's tables and views that rules of the partitions read. Each partition keeps a copy.
    pub(crate) copied_state: BTreeSet<RelId>,
    /// The sequencer's events that rules of the partitions read. Each step sends them to all partitions.
    pub(crate) forwarded_events: BTreeSet<RelId>,
    /// The sequencer's relations that may affect the partitions, directly or through other rules.
    pub(crate) affects_partitions: BTreeSet<RelId>,
    /// The inputs and timers among `affects_partitions`. The sequencer queues them until the next step.
    pub(crate) queued_inputs: BTreeSet<RelId>,
    /// The routings of the partitions' relations.
    pub(crate) routings: Routings,
    /// The routings that are written into the protocol with explicit types: see [`Proposal::typed`].
    pub(crate) typed_routings: Routings,
    /// The equations that hold in every row of a relation of the original protocol.
    pub dependencies: Dependencies,
}

impl Division {
    /// Divides a role by a key. Without `with_totals`, [`Totals`] count as ordinary state. Returns `None` if no relation
    /// has the key.
    pub fn of(p: &Protocol, role: RoleId, key: &Key, with_totals: bool) -> Option<Division> {
        let mut keyed_writer = None;
        let dependencies = Dependencies::of(p);
        let mut uses = Uses::of_part(p, role, &dependencies);
        let start = Start::of(p, &uses, key)?;
        let routings = infer::search(&mut uses, &start, |_, _| Ok::<(), ()>(())).0.routings;
        // Stage 1: the aggregates over all keys.
        let mut aggregates: BTreeSet<RelId> =
            p.rules_of(role).filter_map(|(_, r)| aggregated_event(p, r)).collect();
        let totals = if with_totals { Totals::of(&uses, &routings) } else { Totals::default() };
        aggregates.retain(|r| !routings.0.contains_key(r) && !totals.feeding.contains(r));
        aggregates.extend(&totals.partial | &totals.combined);
        // Stage 2: the sequencer's relations.
        let mut at_sequencer = &totals.asking - &aggregates;
        let Proposal { routings, typed } = loop {
            let masked = without_sequencer(p, role, &at_sequencer, &aggregates, &totals, &BTreeMap::new());
            let mut uses = Uses::of_part(&masked, role, &dependencies);
            let Some(start) = Start::of(&masked, &uses, key) else { break Proposal::default() };
            let (Proposal { routings, typed }, _) = infer::search(&mut uses, &start, |_, _| Ok::<(), ()>(()));
            let before = at_sequencer.len();
            let unrouted =
                uses.needs.keys().filter(|r| !routings.0.contains_key(r) && !aggregates.contains(r));
            at_sequencer.extend(unrouted.copied());
            // A rule that writes the sequencer's state runs there, so its inputs and unkeyed reads move too.
            for (_, rule) in p.rules_of(role) {
                if local_head(rule).is_some_and(|h| at_sequencer.contains(&h)) {
                    for read in walk::mentions(rule) {
                        let relation = p.relation(read.rel);
                        let keyed = routings.0.contains_key(&read.rel);
                        let moves_too = relation.role == Some(role) && (is_input(relation) || !keyed);
                        if moves_too
                            && !uses.same.contains(&read.rel)
                            && at_sequencer.insert(read.rel)
                            && keyed
                        {
                            keyed_writer.get_or_insert((read.rel, rule.place));
                        }
                    }
                }
            }
            // A view over only the sequencer's state belongs to the sequencer, even if no rule reads it.
            let heads = p.rules_of(role).filter_map(|(_, rule)| local_head(rule));
            for view in heads
                .filter(|rel| p.relation(*rel).kind == RelationKind::View && !routings.0.contains_key(rel))
            {
                let rules = p.rules_of(role).filter(|(_, rule)| local_head(rule) == Some(view));
                let reads: Vec<_> = rules.flat_map(|(_, rule)| walk::mentions(rule)).collect();
                if !reads.is_empty()
                    && reads.iter().all(|read| at_sequencer.contains(&read.rel))
                    && walk::readers(p, view).is_empty()
                {
                    at_sequencer.insert(view);
                }
            }
            at_sequencer.retain(|r| p.relation(*r).role == Some(role) && !aggregates.contains(r));
            if at_sequencer.len() == before {
                break Proposal { routings, typed };
            }
        };
        // Partial results are gathered only in a step. An aggregated event that no step triggers goes to the sequencer.
        let is_total = |r: &RelId| totals.partial.contains(r) || totals.combined.contains(r);
        let (aggregates, ungathered): (BTreeSet<RelId>, BTreeSet<RelId>) =
            aggregates.into_iter().partition(|r| is_total(r) || is_triggered_by(p, role, *r, &at_sequencer));
        at_sequencer.extend(ungathered);
        let mut division = Division {
            at_sequencer,
            keyed_writer,
            placements: BTreeMap::new(),
            aggregates,
            totals,
            copied_state: BTreeSet::new(),
            forwarded_events: BTreeSet::new(),
            affects_partitions: BTreeSet::new(),
            queued_inputs: BTreeSet::new(),
            routings,
            typed_routings: typed,
            dependencies,
        };
        division
            .routings
            .0
            .retain(|r, _| !division.at_sequencer.contains(r) && !division.aggregates.contains(r));
        let uses = Uses::of_part(p, role, &division.dependencies);
        division.place_rules(&uses);
        division.find_crossings(&uses);
        Some(division)
    }

    /// Stage 3: fills `placements`. Relations that are the same in every partition (`uses.same`) do not count as reads.
    fn place_rules(&mut self, uses: &Uses<'_>) {
        let p = uses.p;
        for scope in &uses.scopes {
            let Some((id, rule)) = scope.rule else { continue };
            let reads: Vec<&Read> =
                scope.closure.reads.iter().filter(|r| !uses.same.contains(&r.rel)).collect();
            let is_at_sequencer = |read: &Read| self.at_sequencer.contains(&read.rel);
            let reads_sequencer = reads.iter().any(|r| is_at_sequencer(r));
            let is_triggered_by_step = reads.iter().any(|r| is_at_sequencer(r) && r.drives(p));
            let reads_keyed = reads.iter().any(|r| !is_at_sequencer(r) && !self.aggregates.contains(&r.rel));
            let reads_aggregate = reads.iter().any(|r| self.aggregates.contains(&r.rel));
            let head = local_head(rule);
            let placement = match head {
                Some(h) if self.totals.is_local(h) && is_triggered_by_step => Placement::InStep,
                Some(h) if self.totals.is_local(h) => Placement::Partition,
                Some(h) if self.totals.combined.contains(&h) => Placement::Sealed,
                _ if reads_aggregate => Placement::Sealed,
                Some(h) if self.aggregates.contains(&h) => Placement::PartialResult,
                Some(h) if self.at_sequencer.contains(&h) => Placement::Sequencer,
                _ if is_triggered_by_step && (reads_keyed || head.is_some()) => Placement::InStep,
                None if reads_sequencer && !reads_keyed => Placement::Sequencer,
                _ => Placement::Partition,
            };
            self.placements.insert(id, placement);
        }
    }

    /// Stage 4: finds the sequencer's relations that partitions read, and the relations that those are derived from.
    fn find_crossings(&mut self, uses: &Uses<'_>) {
        let p = uses.p;
        let mut affects_partitions: BTreeSet<RelId> = BTreeSet::new();
        for scope in &uses.scopes {
            let Some((id, _)) = scope.rule else { continue };
            let placement = self.placements[&id];
            for read in scope.closure.reads.iter().filter(|r| self.at_sequencer.contains(&r.rel)) {
                match placement {
                    Placement::Sequencer => continue,
                    Placement::Sealed => {}
                    _ if p.relation(read.rel).is_event() => {
                        self.forwarded_events.insert(read.rel);
                    }
                    _ => {
                        self.copied_state.insert(read.rel);
                    }
                }
                // A sealed rule runs at the sequencer, so only its trigger needs a step, and not the state that it reads.
                if placement != Placement::Sealed || read.drives(p) {
                    affects_partitions.insert(read.rel);
                }
            }
        }
        loop {
            let before = affects_partitions.len();
            let writers: Vec<&Scope<'_>> = uses
                .scopes
                .iter()
                .filter(|s| s.writes.is_some_and(|w| affects_partitions.contains(&w)))
                .collect();
            for scope in writers {
                affects_partitions.extend(
                    scope.closure.reads.iter().map(|r| r.rel).filter(|r| self.at_sequencer.contains(r)),
                );
            }
            if affects_partitions.len() == before {
                break;
            }
        }
        let is_input_or_timer =
            |r: &RelId| is_input(p.relation(*r)) || matches!(p.relation(*r).kind, RelationKind::Timer(_));
        self.queued_inputs = affects_partitions.iter().copied().filter(is_input_or_timer).collect();
        self.affects_partitions = affects_partitions;
    }

    /// The role from the partitions' point of view: the sequencer's relations count as replicated.
    pub(crate) fn as_seen_by_partitions(&self, p: &Protocol, role: RoleId) -> Protocol {
        without_sequencer(p, role, &self.at_sequencer, &self.aggregates, &self.totals, &self.placements)
    }
}

/// A rule's head, if the rule aggregates and the head is a volatile event.
fn aggregated_event(p: &Protocol, rule: &Rule) -> Option<RelId> {
    let rel = local_head(rule)?;
    let relation = p.relation(rel);
    let event = relation.kind == RelationKind::Event && !relation.durable;
    (event && walk::aggregates(rule)).then_some(rel)
}

/// Whether `rel` is derived from an event of the sequencer, directly or through other events.
fn is_triggered_by(p: &Protocol, role: RoleId, rel: RelId, at_sequencer: &BTreeSet<RelId>) -> bool {
    let mut causes = BTreeSet::from([rel]);
    loop {
        let before = causes.len();
        for (_, rule) in p.rules_of(role) {
            if local_head(rule).is_some_and(|h| causes.contains(&h)) {
                let events = walk::mentions(rule).into_iter().filter(|m| p.relation(m.rel).is_event());
                causes.extend(events.map(|m| m.rel));
            }
        }
        if causes.len() == before {
            return causes.iter().any(|r| at_sequencer.contains(r));
        }
    }
}

/// A copy of the protocol on which co-hashing can analyse the partitions alone. The sequencer's relations and the
/// aggregates count as replicated, and no rule writes them. `placements` is empty while they are not known.
fn without_sequencer(
    p: &Protocol,
    role: RoleId,
    at_sequencer: &BTreeSet<RelId>,
    aggregates: &BTreeSet<RelId>,
    totals: &Totals,
    placements: &BTreeMap<RuleId, Placement>,
) -> Protocol {
    let mut out = p.clone();
    for rel in at_sequencer.iter().chain(aggregates).chain(&totals.feeding) {
        out.relations[rel.index()].replicated = true;
    }
    for (i, rule) in out.rules.iter_mut().enumerate().filter(|(_, r)| r.role == role) {
        let head = local_head(rule);
        match placements.get(&RuleId(i as u32)) {
            _ if head.is_some_and(|h| totals.is_local(h)) => {
                // All partitions contribute to a total, so each match of its view must be in only one. With `start` as
                // its event, co-hashing checks the rule for that.
                if !walk::is_driven(p, rule) {
                    let (rel, place) = (p.role(role).start, rule.place);
                    let args = vec![Pattern::Wild(place)];
                    rule.body.push(Literal::Atom(Atom {
                        rel,
                        version: Version::Now,
                        negated: false,
                        args,
                        at: None,
                        place,
                    }));
                }
                remove_head(rule);
            }
            Some(Placement::Sequencer | Placement::Sealed) => crate::cohash::nearest_key::blank(rule),
            Some(Placement::PartialResult) => remove_head(rule),
            Some(Placement::Partition | Placement::InStep) => {}
            None if head.is_some_and(|h| at_sequencer.contains(&h) || aggregates.contains(&h)) => {
                remove_head(rule)
            }
            None => {}
        }
    }
    for rel in at_sequencer {
        if let RelationKind::Timer(timer) = &mut out.relations[rel.index()].kind {
            timer.rows.clear();
        }
    }
    out
}

/// Removes a rule's head, but keeps its look-ups, which must still be co-located with the body.
fn remove_head(rule: &mut Rule) {
    let head = std::mem::replace(&mut rule.head, Head::Nothing);
    for e in anabranch_lang::ir::query::head_exprs(&head) {
        if walk::holes(e).iter().any(|hole| matches!(hole, Hole::Lookup { .. })) {
            rule.body.push(Literal::Let(Pattern::Wild(e.place), e.clone()));
        }
    }
}

/// The relation that a rule writes within its node; `None` for messages and responses.
pub(super) fn local_head(rule: &Rule) -> Option<RelId> {
    match &rule.head {
        Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Delete { rel, .. } => Some(*rel),
        Head::Send { .. }
        | Head::Reply { .. }
        | Head::Refuse { .. }
        | Head::Redirect { .. }
        | Head::Nothing => None,
    }
}

/// Whether a read is `new` of a table or view, which fires when a row appears.
pub(super) fn is_state_edge(p: &Protocol, read: &Read) -> bool {
    read.mode == Mode::Positive && read.version == Version::New && !p.relation(read.rel).is_event()
}

/// Whether an event or a `new` triggers a rule or timer.
pub(super) fn is_driven(p: &Protocol, scope: &Scope<'_>) -> bool {
    scope.closure.reads.iter().any(|r| r.drives(p))
}
