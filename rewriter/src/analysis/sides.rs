//! How a cut divides a role: the side of each rule, relation and input, and the facts that cross.
//!
//! Everything follows from the rules that move. A relation is on the side of the rules that write it. A relation that
//! the role does not write (a message, request, timer or `start`) is on the side that reads it, or upstream if both do.
//! Static relations, which never change, are on both sides.

use super::violation::Violation;
use super::walk::{self, Form, Mention};
use crate::cut::Cut;
pub use anabranch_lang::ir::summary::local_head;
use anabranch_lang::ir::{
    Head, Literal, Pattern, Place, Protocol, RelId, Relation, RelationKind, RoleId, Rule, RuleId, Version,
};
use std::collections::{BTreeMap, BTreeSet};

/// One half of a role that is cut.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Side {
    /// The remaining part, which keeps the role's name.
    Stays,
    /// The new part.
    Moves,
}

impl Side {
    /// The other half.
    pub fn other(self) -> Side {
        match self {
            Side::Stays => Side::Moves,
            Side::Moves => Side::Stays,
        }
    }
}

/// The form in which a relation crosses the split.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum CrossingKind {
    /// As an event, which lasts for one tick.
    Event,
    /// `new r(..)`, evaluated upstream; `true` marks the columns that the reader projects out.
    Edge(Vec<bool>),
    /// `new (..)` over upstream relations only, identified by its source text.
    Join(String),
    /// As state.
    Level,
}

/// A relation of one side that the other one reads.
#[derive(Clone, Debug)]
pub struct Crossing {
    /// The relation; for [`CrossingKind::Join`] the first one of the join.
    pub rel: RelId,
    /// How it is read.
    pub kind: CrossingKind,
    /// The side that reads it.
    pub to: Side,
    /// The rules that read it in this way.
    pub rules: BTreeSet<RuleId>,
    /// The timers whose rows read it.
    pub timers: BTreeSet<RelId>,
    /// A source location where it is read.
    pub place: Place,
}

/// A role cut in two.
#[derive(Clone, Debug)]
pub struct Sides<'p> {
    /// The protocol.
    pub p: &'p Protocol,
    /// The role that is cut.
    pub role: RoleId,
    /// The upstream side, whose facts the other side may read.
    pub up: Side,
    /// The role's rules.
    pub rules: BTreeMap<RuleId, Side>,
    /// The role's relations that are not static.
    pub relations: BTreeMap<RelId, Side>,
    /// Relations that never change: instances, variables that nothing writes, and views over these.
    pub(crate) statics: BTreeSet<RelId>,
    /// Unread tables without a key or deletions. Each side may write its own copy.
    pub(crate) unread: BTreeSet<RelId>,
    /// Messages, requests, timers and the like that rules of both sides read.
    pub shared: BTreeSet<RelId>,
    /// The crossings, ordered by relation.
    pub crossings: Vec<Crossing>,
    /// The part has no inputs of its own: inputs that only the part reads are received upstream, and cross too.
    pub(crate) relayed: bool,
    /// The facts that cross in one tick form one unit of an `ordered` stream.
    pub(crate) streamed: bool,
}

impl<'p> Sides<'p> {
    /// Cuts a role; `up` is the side that takes the inputs that both read.
    pub fn of(p: &'p Protocol, cut: &Cut, up: Side) -> Result<Sides<'p>, Violation> {
        Sides::cut(p, cut, up, false)
    }

    /// Like [`Sides::of`], but facts cross in a stream, and the upstream side receives all messages and requests.
    pub(crate) fn relayed(p: &'p Protocol, cut: &Cut, up: Side) -> Result<Sides<'p>, Violation> {
        let sides = Sides::cut(p, cut, up, true)?;
        Ok(Sides { streamed: true, ..sides })
    }

    /// Cuts a role so that facts cross in a stream. The upstream side is the one that reads nothing of the other, or
    /// the remaining part if that holds for both.
    pub fn fed(p: &'p Protocol, cut: &Cut) -> Result<Sides<'p>, Violation> {
        let one_way = |s: &Sides<'_>| s.crossings.iter().all(|c| c.to != s.up);
        let stays = Sides::cut(p, cut, Side::Stays, false)?;
        let sides = if one_way(&stays) {
            stays
        } else {
            let moves = Sides::cut(p, cut, Side::Moves, false)?;
            if one_way(&moves) { moves } else { stays }
        };
        Ok(Sides { streamed: true, ..sides })
    }

    /// An uncut role, for analyses that examine a single side.
    pub fn whole(p: &'p Protocol, role: RoleId) -> Sides<'p> {
        Sides {
            p,
            role,
            up: Side::Stays,
            rules: p.rules_of(role).map(|(id, _)| (id, Side::Stays)).collect(),
            relations: BTreeMap::new(),
            statics: statics(p),
            unread: unread(p, role),
            shared: BTreeSet::new(),
            crossings: Vec::new(),
            relayed: false,
            streamed: false,
        }
    }

    fn cut(p: &'p Protocol, cut: &Cut, up: Side, relayed: bool) -> Result<Sides<'p>, Violation> {
        let role = role_named(p, cut)?;
        let moved = moved_rules(p, role, cut)?;
        let mut sides = Sides { up, relayed, ..Sides::whole(p, role) };
        sides.rules.extend(moved.iter().map(|id| (*id, Side::Moves)));
        sides.owners();
        sides.empty_blocks();
        if sides.rules.values().all(|s| *s == Side::Moves) {
            let place = p.role(role).place;
            return Err(Violation::new("cut", place, format!("no rule of `{}` would stay", cut.role))
                .help("leave at least one rule in the original role"));
        }
        let is_copied =
            |id: RuleId| sides.rule(id).head.relation().is_some_and(|rel| sides.statics.contains(&rel));
        if moved.iter().all(|id| is_copied(*id)) {
            return Err(Violation::new(
                "cut",
                p.role(role).place,
                "nothing moves: constant relations are copied to every part that reads them",
            )
            .help("name the heads of rules that read it"));
        }
        sides.cross();
        Ok(sides)
    }

    /// A relation of the protocol.
    pub fn relation(&self, rel: RelId) -> &'p Relation {
        self.p.relation(rel)
    }
    /// A relation's name.
    pub fn name(&self, rel: RelId) -> &'p str {
        &self.p.relation(rel).name
    }
    /// A rule of the protocol.
    pub fn rule(&self, id: RuleId) -> &'p Rule {
        &self.p.rules[id.index()]
    }
    /// The rules of one side.
    pub(crate) fn rules_on(&self, side: Side) -> impl Iterator<Item = RuleId> {
        self.rules.iter().filter(move |(_, s)| **s == side).map(|(id, _)| *id)
    }
    /// The side of a relation; `None` for static relations and those of other roles.
    pub fn side(&self, rel: RelId) -> Option<Side> {
        if self.statics.contains(&rel) { None } else { self.relations.get(&rel).copied() }
    }
    /// Whether a relation never changes.
    pub(crate) fn is_static(&self, rel: RelId) -> bool {
        self.statics.contains(&rel)
    }
    /// A rule of the role that derives a relation.
    pub(crate) fn written_at(&self, rel: RelId) -> Option<RuleId> {
        self.rules.keys().copied().find(|id| local_head(self.p, self.rule(*id)) == Some(rel))
    }
    /// The non-static relations that a rule reads.
    pub fn reads(&self, id: RuleId) -> Vec<Mention<'p>> {
        self.moving(walk::mentions(self.rule(id)))
    }
    /// The non-static relations that the rows of a timer read.
    pub(crate) fn timer_reads(&self, timer: RelId) -> Vec<Mention<'p>> {
        self.moving(walk::timer_mentions(self.p, timer))
    }
    fn moving(&self, all: Vec<Mention<'p>>) -> Vec<Mention<'p>> {
        all.into_iter().filter(|m| !self.statics.contains(&m.rel)).collect()
    }
    /// A crossing by which a side reads a relation, in any form.
    pub fn crossing(&self, rel: RelId, to: Side) -> Option<&Crossing> {
        self.crossings.iter().find(|c| c.rel == rel && c.to == to)
    }

    /// The first relation and the text of a `new (..)` whose relations are all on the other side.
    pub(crate) fn crossing_join(&self, literal: &Literal, side: Side) -> Option<(RelId, String)> {
        let Literal::NewJoin(body, _) = literal else { return None };
        let inside = self.moving(walk::body_mentions(std::slice::from_ref(literal)));
        let foreign = |rel: RelId| self.side(rel).is_some_and(|s| s != side);
        let all = !inside.is_empty() && inside.iter().all(|m| foreign(m.rel) && m.form != Form::Lookup);
        all.then(|| (inside[0].rel, anabranch_lang::print::body_text(self.p, body)))
    }

    fn local(&self) -> Vec<RelId> {
        let own = |id: &RelId| self.p.relation(*id).role == Some(self.role);
        (0..self.p.relations.len()).map(|i| RelId(i as u32)).filter(own).collect()
    }

    /// The sides that `by_relation` has for `rel`, and for the other relations of its state machine, which must be on
    /// the same side.
    fn of_bundle(&self, by_relation: &[BTreeSet<Side>], rel: RelId) -> BTreeSet<Side> {
        let machine = self.p.machines.iter().find(|m| m.has(rel));
        let bundle = machine.map_or_else(|| vec![rel], |m| m.relations());
        bundle.iter().flat_map(|rel| &by_relation[rel.index()]).copied().collect()
    }

    fn owners(&mut self) {
        // By relation: the sides whose rules write it, and those whose rules read it.
        let mut written = vec![BTreeSet::<Side>::new(); self.p.relations.len()];
        let mut read = written.clone();
        for (id, side) in self.rules.iter().filter(|(id, _)| self.rule(**id).head != Head::Nothing) {
            if let Some(head) = local_head(self.p, self.rule(*id)) {
                written[head.index()].insert(*side);
            }
            for m in walk::mentions(self.rule(*id)) {
                read[m.rel.index()].insert(*side);
            }
        }
        let mut open = Vec::new();
        for rel in self.local() {
            if self.statics.contains(&rel) {
                continue;
            }
            let found = self.of_bundle(&written, rel);
            match found.len() {
                0 => open.push(rel),
                1 => {
                    self.relations.insert(rel, *found.first().expect("one side"));
                }
                _ => {
                    self.relations.insert(rel, self.up);
                }
            }
        }
        // Assign timers first, since a relation that only timers read follows them.
        open.sort_by_key(|rel| !matches!(self.relation(*rel).kind, RelationKind::Timer(_)));
        let mut timed = vec![BTreeSet::<Side>::new(); self.p.relations.len()];
        for (timer, side) in &self.relations {
            walk::timer_mentions(self.p, *timer).iter().for_each(|m| _ = timed[m.rel.index()].insert(*side));
        }
        for rel in open {
            let found = &self.of_bundle(&read, rel) | &timed[rel.index()];
            let input = matches!(self.relation(rel).kind, RelationKind::Message | RelationKind::Request(_));
            let side = match found.len() {
                _ if self.relayed && input => self.up,
                0 => Side::Stays,
                1 => *found.first().expect("one side"),
                _ => {
                    self.shared.insert(rel);
                    self.up
                }
            };
            self.relations.insert(rel, side);
            walk::timer_mentions(self.p, rel).iter().for_each(|m| _ = timed[m.rel.index()].insert(side));
        }
    }

    /// `on e(..) {}` stays with its event.
    fn empty_blocks(&mut self) {
        let empty: Vec<RuleId> =
            self.rules.keys().copied().filter(|id| self.rule(*id).head == Head::Nothing).collect();
        for id in empty {
            let driver = self.reads(id).into_iter().find(|m| m.drives(self.p));
            if let Some(side) = driver.and_then(|m| self.side(m.rel)) {
                self.rules.insert(id, side);
            }
        }
    }

    fn cross(&mut self) {
        let mut found: BTreeMap<(RelId, Side, CrossingKind), Crossing> = BTreeMap::new();
        let mut add =
            |rel: RelId, to: Side, kind: CrossingKind, reader: Result<RuleId, RelId>, place: Place| {
                let entry = found.entry((rel, to, kind.clone())).or_insert_with(|| Crossing {
                    rel,
                    kind,
                    to,
                    rules: BTreeSet::new(),
                    timers: BTreeSet::new(),
                    place,
                });
                match reader {
                    Ok(rule) => entry.rules.insert(rule),
                    Err(timer) => entry.timers.insert(timer),
                };
            };
        for (id, side) in &self.rules {
            let rule = self.rule(*id);
            if rule.head.relation().is_some_and(|h| self.statics.contains(&h)) {
                continue;
            }
            let foreign = |rel: RelId| self.side(rel).is_some_and(|s| s != *side);
            for literal in &rule.body {
                let inside = self.moving(walk::body_mentions(std::slice::from_ref(literal)));
                if let Some((rel, text)) = self.crossing_join(literal, *side) {
                    add(rel, *side, CrossingKind::Join(text), Ok(*id), inside[0].place);
                    continue;
                }
                for m in inside.iter().filter(|m| foreign(m.rel)) {
                    add(m.rel, *side, crossing_kind(self.p, m), Ok(*id), m.place);
                }
            }
            let in_head = walk::mentions(rule).into_iter().skip(walk::body_mentions(&rule.body).len());
            for m in in_head.filter(|m| foreign(m.rel)) {
                add(m.rel, *side, crossing_kind(self.p, &m), Ok(*id), m.place);
            }
        }
        for (rel, side) in &self.relations {
            for m in self.timer_reads(*rel) {
                if self.side(m.rel).is_some_and(|s| s != *side) {
                    add(m.rel, *side, CrossingKind::Level, Err(*rel), m.place);
                }
            }
        }
        self.crossings = found.into_values().collect();
    }
}

/// The form in which a mention of the other side's relation crosses. Does not cover a `new (..)` that crosses as a
/// whole.
pub(crate) fn crossing_kind(p: &Protocol, m: &Mention<'_>) -> CrossingKind {
    if p.relation(m.rel).is_event() {
        return CrossingKind::Event;
    }
    match (m.form, m.atom) {
        (Form::Atom { version: Version::New, negated: false, joined: false }, Some(atom)) => {
            CrossingKind::Edge(atom.args.iter().map(|a| matches!(a, Pattern::Wild(_))).collect())
        }
        _ => CrossingKind::Level,
    }
}

fn role_named(p: &Protocol, cut: &Cut) -> Result<RoleId, Violation> {
    let found = p.roles.iter().position(|r| r.name == cut.role);
    let Some(role) = found else {
        let roles: Vec<&str> = p.roles.iter().map(|r| r.name.as_str()).collect();
        return Err(Violation::new("cut", p.place, format!("there is no role `{}`", cut.role))
            .help(format!("the roles are {}", roles.join(", "))));
    };
    let role = RoleId(role as u32);
    if p.role(role).partitioned {
        return Err(Violation::new(
            "cut",
            p.role(role).place,
            format!("`{}` is partitioned already", cut.role),
        )
        .help("split a role first, then partition its parts"));
    }
    if p.role(role).held {
        let message = format!("`{}` is held: its output waits for its stream", cut.role);
        return Err(Violation::new("cut", p.role(role).place, message)
            .help("do all other splits before the asymmetric step"));
    }
    if p.role(role).sequencer {
        let message = format!("`{}` is a sequencer: its steps form a single order", cut.role);
        return Err(Violation::new("cut", p.role(role).place, message)
            .help("split a role first, then partition its parts"));
    }
    Ok(role)
}

fn moved_rules(p: &Protocol, role: RoleId, cut: &Cut) -> Result<BTreeSet<RuleId>, Violation> {
    // A head is named by its relation, or by the state machine or call that the relation belongs to.
    let mut named: BTreeMap<&str, Vec<RuleId>> = BTreeMap::new();
    for (id, rule) in p.rules_of(role) {
        let Some(name) = rule.head.relation().map(|rel| p.relation(rel).name.as_str()) else { continue };
        for name in std::iter::once(name).chain(name.split_once('.').map(|(whole, _)| whole)) {
            named.entry(name).or_default().push(id);
        }
    }
    let mut moved = BTreeSet::new();
    for requested in &cut.heads {
        let all = named.get(requested.head.as_str()).cloned().unwrap_or_default();
        let found = match requested.rule {
            None => all.clone(),
            Some(n) => all.get(n).copied().into_iter().collect(),
        };
        if found.is_empty() {
            let message = match requested.rule {
                Some(n) if !all.is_empty() => {
                    format!(
                        "`{}` has {} rules in `{}`, counted from 0, so there is no `#{n}`",
                        requested.head,
                        all.len(),
                        cut.role
                    )
                }
                _ => format!("no rule of `{}` has the head `{}`", cut.role, requested.head),
            };
            return Err(Violation::new("cut", p.role(role).place, message).help(
                "a head is a relation of the role, a message that it sends, or a request that it answers",
            ));
        }
        moved.extend(found);
    }
    if moved.is_empty() {
        return Err(
            Violation::new("cut", p.role(role).place, "nothing moves").help("name the heads that move")
        );
    }
    Ok(moved)
}

/// Relations that never change.
pub(crate) fn statics(p: &Protocol) -> BTreeSet<RelId> {
    let (mut out, writers) = (BTreeSet::new(), walk::all_writers(p));
    let all: Vec<RelId> = (0..p.relations.len()).map(|i| RelId(i as u32)).collect();
    for rel in &all {
        let fixed = match p.relation(*rel).kind {
            RelationKind::Instances(_) => true,
            // The rules that write a copy may be those of a sequencer.
            RelationKind::Var(_) => writers[rel.index()].is_empty() && !p.relation(*rel).replicated,
            _ => false,
        };
        if fixed {
            out.insert(*rel);
        }
    }
    loop {
        let more: Vec<RelId> = all
            .iter()
            .copied()
            .filter(|rel| !out.contains(rel) && matches!(p.relation(*rel).kind, RelationKind::View))
            .filter(|rel| {
                let rules = &writers[rel.index()];
                // A rule of an all-or-nothing block cannot be copied by itself.
                let fixed = |id: &RuleId| {
                    let rule = &p.rules[id.index()];
                    walk::mentions(rule).iter().all(|m| out.contains(&m.rel))
                        && !rule.on.is_some_and(|(block, _)| crate::obligations::all_or_nothing(p, block))
                };
                !rules.is_empty() && rules.iter().all(fixed)
            })
            .collect();
        if more.is_empty() {
            return out;
        }
        out.extend(more);
    }
}

/// Relations that may have rows before a new node's first tick: instances, variables, the positions of state machines,
/// and views over these.
pub fn given(p: &Protocol) -> BTreeSet<RelId> {
    let has = |rel: &RelId| {
        matches!(
            p.relation(*rel).kind,
            RelationKind::Instances(_) | RelationKind::Var(_) | RelationKind::MachineNext(_)
        )
    };
    let first = (0..p.relations.len() as u32).map(RelId).filter(has).collect();
    without_input(p, first, |rel| p.relation(rel).kind == RelationKind::View)
}

/// Relations that may have rows before a node takes any input: those of [`given`], durable state, and relations derived
/// from these.
pub fn initial(p: &Protocol) -> BTreeSet<RelId> {
    let kept = |rel: &RelId| p.relation(*rel).durable && !p.relation(*rel).is_event();
    let first = (0..p.relations.len() as u32).map(RelId).filter(kept).chain(given(p)).collect();
    without_input(p, first, |_| true)
}

/// Extends `out` with the relations that satisfy `some` and are derived from `out` without an event.
fn without_input(p: &Protocol, mut out: BTreeSet<RelId>, some: impl Fn(RelId) -> bool) -> BTreeSet<RelId> {
    loop {
        let before = out.len();
        for rule in &p.rules {
            let derived = derived_without_input(p, rule, &out);
            out.extend(derived.filter(|rel| some(*rel)));
        }
        if out.len() == before {
            return out;
        }
    }
}

/// The relation that a rule writes, if the rule has no event and needs only rows of `initial`.
pub(crate) fn derived_without_input(p: &Protocol, rule: &Rule, initial: &BTreeSet<RelId>) -> Option<RelId> {
    let Head::Now { rel, .. } = &rule.head else { return None };
    walk::mentions(rule).iter().all(|m| !m.drives(p) && m.may_hold(initial)).then_some(*rel)
}

/// Relations that may change in a node's first tick without any input: tables with [`derived_without_input`] rules, and relations
/// derived from them without an event.
pub(crate) fn spontaneous(p: &Protocol, initial: &BTreeSet<RelId>) -> BTreeSet<RelId> {
    let mut out = BTreeSet::new();
    loop {
        let more = p.rules.iter().find_map(|rule| {
            let rel = derived_without_input(p, rule, initial).filter(|rel| !out.contains(rel))?;
            (p.relation(rel).is_table() || walk::mentions(rule).iter().any(|m| out.contains(&m.rel)))
                .then_some(rel)
        });
        match more {
            Some(rel) => out.insert(rel),
            None => return out,
        };
    }
}

/// Whether the inputs of a tick can only add matches of a rule in that tick.
pub(crate) fn only_gains_matches(p: &Protocol, rule: &Rule, statics: &BTreeSet<RelId>) -> bool {
    let (mut open, mut seen) = (vec![rule], BTreeSet::new());
    while let Some(rule) = open.pop() {
        for m in walk::mentions(rule).iter().filter(|m| !statics.contains(&m.rel)) {
            let relation = p.relation(m.rel);
            let merges = relation.columns.iter().any(|column| column.lattice.is_some());
            let replaced = merges || matches!(relation.kind, RelationKind::MachineNext(_));
            if replaced
                || walk::aggregates(rule)
                || !matches!(m.form, walk::Form::Atom { negated: false, .. })
            {
                return false;
            }
            if relation.kind == RelationKind::View && seen.insert(m.rel) {
                open.extend(walk::writers(p, m.rel).iter().map(|id| &p.rules[id.index()]));
            }
        }
    }
    true
}

/// Tables that nothing reads, and that have neither a key nor deletions.
fn unread(p: &Protocol, role: RoleId) -> BTreeSet<RelId> {
    let all = (0..p.relations.len()).map(|i| RelId(i as u32));
    let by_timers = all.clone().flat_map(|timer| walk::timer_mentions(p, timer));
    let read = BTreeSet::from_iter(p.rules.iter().flat_map(walk::mentions).chain(by_timers).map(|m| m.rel));
    let writers = walk::all_writers(p);
    all.filter(|rel| {
        let (relation, written) = (p.relation(*rel), &writers[rel.index()]);
        matches!(relation.kind, RelationKind::Table)
            && relation.role == Some(role)
            && relation.key.is_none()
            && !written.is_empty()
            && !written.iter().any(|id| matches!(p.rules[id.index()].head, Head::Delete { .. }))
            && !read.contains(rel)
            && !walk::observed(p, *rel)
    })
    .collect()
}
