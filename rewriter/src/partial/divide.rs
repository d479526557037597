//! Assigns a role's relations and rules to the sequencer or the partitions, and finds those that connect the two.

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

/// Where a rule runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// At the sequencer: it reads and writes nothing with the key.
    Sequencer,
    /// At the partitions, on their own events, while they are not frozen.
    Partition,
    /// At the partitions, when they apply a step. An event of the sequencer triggers the rule.
    Applied,
    /// Like `Applied`, but derives a partition's partial result of an aggregate over all keys.
    Part,
    /// At the sequencer, when the partial results of all partitions have arrived.
    Sealed,
}

/// How a role is divided between the sequencer and the partitions.
pub struct Division {
    /// Relations of the sequencer.
    pub shared: BTreeSet<RelId>,
    /// The first keyed input that was assigned to the sequencer because it writes shared state, and the location of
    /// that write.
    pub pulled: Option<(RelId, Place)>,
    /// Each rule's kind.
    pub kinds: BTreeMap<RuleId, Kind>,
    /// Aggregates over all keys: events, totals, and what is derived from totals.
    pub parts: BTreeSet<RelId>,
    /// Which of these are totals, or derived from them.
    pub totals: Totals,
    /// State of the sequencer that partitions read.
    pub copied: BTreeSet<RelId>,
    /// Events of the sequencer that partitions see.
    pub seen: BTreeSet<RelId>,
    /// All relations of the sequencer that may affect partitions, directly or indirectly.
    pub leads: BTreeSet<RelId>,
    /// Inputs and timers of the sequencer that may affect partitions, and so wait for a step.
    pub stepped: BTreeSet<RelId>,
    /// Routings of the partitions' relations.
    pub routings: Routings,
    /// See [`Proposal::typed`].
    pub typed: Routings,
    /// The dependencies of the original protocol.
    pub known: Dependencies,
}

impl Division {
    /// Divides a role by a key, with or without [`Totals`]. `None`: no relation has the key.
    pub fn of(p: &Protocol, role: RoleId, key: &Key, with_totals: bool) -> Option<Division> {
        let mut pulled = None;
        let known = Dependencies::of(p);
        let mut uses = Uses::of_part(p, role, &known);
        let start = Start::of(p, &uses, key)?;
        let routings = infer::search(&mut uses, &start, |_, _| Ok::<(), ()>(())).0.routings;
        let mut parts: BTreeSet<RelId> = p.rules_of(role).filter_map(|(_, r)| part(p, r)).collect();
        let totals = if with_totals { Totals::of(&uses, &routings) } else { Totals::default() };
        parts.retain(|r| !routings.0.contains_key(r) && !totals.feeding.contains(r));
        parts.extend(&totals.partial | &totals.combined);
        let mut shared = &totals.asking - &parts;
        let Proposal { routings, typed } = loop {
            let masked = mask(p, role, &shared, &parts, &totals, &BTreeMap::new());
            let mut uses = Uses::of_part(&masked, role, &known);
            let Some(start) = Start::of(&masked, &uses, key) else { break Proposal::default() };
            let (Proposal { routings, typed }, _) = infer::search(&mut uses, &start, |_, _| Ok::<(), ()>(()));
            let before = shared.len();
            let open = uses.needs.keys().filter(|r| !routings.0.contains_key(r) && !parts.contains(r));
            // An aggregate over the keys does not become state of the sequencer.
            shared.extend(open.copied());
            for (_, rule) in p.rules_of(role) {
                if local_head(rule).is_some_and(|h| shared.contains(&h)) {
                    for read in crate::analysis::walk::mentions(rule) {
                        let relation = p.relation(read.rel);
                        let keyed = routings.0.contains_key(&read.rel);
                        let follows = relation.role == Some(role) && (is_input(relation) || !keyed);
                        if follows && !uses.same.contains(&read.rel) && shared.insert(read.rel) && keyed {
                            pulled.get_or_insert((read.rel, rule.place));
                        }
                    }
                }
            }
            // A view over only the sequencer's state belongs to the sequencer, even if no rule reads it.
            for view in p.rules_of(role).filter_map(|(_, rule)| local_head(rule)) {
                let rules = p.rules_of(role).filter(|(_, rule)| local_head(rule) == Some(view));
                let reads: Vec<_> =
                    rules.flat_map(|(_, rule)| crate::analysis::walk::mentions(rule)).collect();
                let unread =
                    crate::analysis::walk::readers(p, view).is_empty() && !routings.0.contains_key(&view);
                if p.relation(view).kind == RelationKind::View
                    && unread
                    && !reads.is_empty()
                    && reads.iter().all(|read| shared.contains(&read.rel))
                {
                    shared.insert(view);
                }
            }
            shared.retain(|r| p.relation(*r).role == Some(role) && !parts.contains(r));
            if shared.len() == before {
                break Proposal { routings, typed };
            }
        };
        // An aggregate can be sealed only if an event of the sequencer triggers it.
        let is_total = |r: &RelId| totals.partial.contains(r) || totals.combined.contains(r);
        let (sealed, open) = parts.into_iter().partition(|r| is_total(r) || behind(p, role, *r, &shared));
        let parts: BTreeSet<RelId> = sealed;
        let open: BTreeSet<RelId> = open;
        shared.extend(open);
        let mut d = Division {
            shared,
            pulled,
            kinds: BTreeMap::new(),
            parts,
            totals,
            copied: BTreeSet::new(),
            seen: BTreeSet::new(),
            leads: BTreeSet::new(),
            stepped: BTreeSet::new(),
            routings,
            typed,
            known,
        };
        d.routings.0.retain(|r, _| !d.shared.contains(r) && !d.parts.contains(r));
        let uses = Uses::of_part(p, role, &d.known);
        d.kinds(&uses);
        d.crossing(&uses);
        Some(d)
    }

    fn kinds(&mut self, uses: &Uses<'_>) {
        let p = uses.p;
        for scope in &uses.scopes {
            let Some((id, rule)) = scope.rule else { continue };
            let reads: Vec<&Read> =
                scope.closure.reads.iter().filter(|r| !uses.same.contains(&r.rel)).collect();
            let shared = reads.iter().any(|r| self.shared.contains(&r.rel));
            let driven = reads.iter().any(|r| self.shared.contains(&r.rel) && r.drives(p));
            let keyed = reads.iter().any(|r| !self.shared.contains(&r.rel) && !self.parts.contains(&r.rel));
            let sealed = reads.iter().any(|r| self.parts.contains(&r.rel));
            let head = local_head(rule);
            let kind = match head {
                Some(h) if self.totals.is_local(h) && driven => Kind::Applied,
                Some(h) if self.totals.is_local(h) => Kind::Partition,
                Some(h) if self.totals.combined.contains(&h) => Kind::Sealed,
                _ if sealed => Kind::Sealed,
                Some(h) if self.parts.contains(&h) => Kind::Part,
                Some(h) if self.shared.contains(&h) => Kind::Sequencer,
                _ if driven && (keyed || head.is_some()) => Kind::Applied,
                None if shared && !keyed => Kind::Sequencer,
                _ => Kind::Partition,
            };
            self.kinds.insert(id, kind);
        }
    }

    /// Finds the sequencer's relations that partitions read, and the inputs that lead to them.
    fn crossing(&mut self, uses: &Uses<'_>) {
        let p = uses.p;
        let mut leads: BTreeSet<RelId> = BTreeSet::new();
        for scope in &uses.scopes {
            let Some((id, _)) = scope.rule else { continue };
            let kind = self.kinds[&id];
            for read in scope.closure.reads.iter().filter(|r| self.shared.contains(&r.rel)) {
                match kind {
                    Kind::Sequencer => continue,
                    Kind::Sealed => {}
                    _ if p.relation(read.rel).is_event() => {
                        self.seen.insert(read.rel);
                    }
                    _ => {
                        self.copied.insert(read.rel);
                    }
                }
                // Sealed rules read state as well, which does not make its writers steps.
                if kind != Kind::Sealed || read.drives(p) {
                    leads.insert(read.rel);
                }
            }
        }
        loop {
            let before = leads.len();
            let led: Vec<&Scope<'_>> =
                uses.scopes.iter().filter(|s| s.writes.is_some_and(|w| leads.contains(&w))).collect();
            for scope in led {
                leads.extend(scope.closure.reads.iter().map(|r| r.rel).filter(|r| self.shared.contains(r)));
            }
            if leads.len() == before {
                break;
            }
        }
        let waits =
            |r: &RelId| is_input(p.relation(*r)) || matches!(p.relation(*r).kind, RelationKind::Timer(_));
        self.stepped = leads.iter().copied().filter(waits).collect();
        self.leads = leads;
    }

    /// The role from the partitions' point of view: the sequencer's relations count as replicated.
    pub fn partitions(&self, p: &Protocol, role: RoleId) -> Protocol {
        mask(p, role, &self.shared, &self.parts, &self.totals, &self.kinds)
    }
}

/// The event in which a rule aggregates.
fn part(p: &Protocol, rule: &Rule) -> Option<RelId> {
    let rel = local_head(rule)?;
    let relation = p.relation(rel);
    let event = relation.kind == RelationKind::Event && !relation.durable;
    (event && crate::analysis::walk::aggregates(rule)).then_some(rel)
}

/// Whether an event of the sequencer leads to `rel`, directly or indirectly.
fn behind(p: &Protocol, role: RoleId, rel: RelId, shared: &BTreeSet<RelId>) -> bool {
    let mut all = BTreeSet::from([rel]);
    loop {
        let before = all.len();
        for (_, rule) in p.rules_of(role) {
            if local_head(rule).is_some_and(|h| all.contains(&h)) {
                let events = crate::analysis::walk::mentions(rule)
                    .into_iter()
                    .filter(|m| p.relation(m.rel).is_event());
                all.extend(events.map(|m| m.rel));
            }
        }
        if all.len() == before {
            return all.iter().any(|r| shared.contains(r));
        }
    }
}

fn mask(
    p: &Protocol,
    role: RoleId,
    shared: &BTreeSet<RelId>,
    parts: &BTreeSet<RelId>,
    totals: &Totals,
    kinds: &BTreeMap<RuleId, Kind>,
) -> Protocol {
    let mut out = p.clone();
    for rel in shared.iter().chain(parts).chain(&totals.feeding) {
        out.relations[rel.index()].replicated = true;
    }
    for (i, rule) in out.rules.iter_mut().enumerate().filter(|(_, r)| r.role == role) {
        let head = local_head(rule);
        match kinds.get(&RuleId(i as u32)) {
            _ if head.is_some_and(|h| totals.is_local(h)) => {
                // A view is read in all partitions at once, so each of its rows must be in only one.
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
                behead(rule);
            }
            Some(Kind::Sequencer | Kind::Sealed) => crate::cohash::near::blank(rule),
            Some(Kind::Part) => behead(rule),
            Some(Kind::Partition | Kind::Applied) => {}
            None if head.is_some_and(|h| shared.contains(&h) || parts.contains(&h)) => behead(rule),
            None => {}
        }
    }
    for rel in shared {
        if let RelationKind::Timer(timer) = &mut out.relations[rel.index()].kind {
            timer.rows.clear();
        }
    }
    out
}

/// Removes a rule's head, but keeps its look-ups, which must still be co-located with the body.
fn behead(rule: &mut Rule) {
    let head = std::mem::replace(&mut rule.head, Head::Nothing);
    for e in anabranch_lang::ir::query::head_exprs(&head) {
        if walk::holes(e).iter().any(|hole| matches!(hole, Hole::Lookup { .. })) {
            rule.body.push(Literal::Let(Pattern::Wild(e.place), e.clone()));
        }
    }
}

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

/// Whether a read is an edge of state.
pub(super) fn edge(p: &Protocol, read: &Read) -> bool {
    read.mode == Mode::Positive && read.version == Version::New && !p.relation(read.rel).is_event()
}

/// Whether a scope is driven by any event.
pub(super) fn driven(p: &Protocol, scope: &Scope<'_>) -> bool {
    scope.closure.reads.iter().any(|r| r.drives(p))
}
