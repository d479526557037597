//! Classifies a role's relations: which are the same in every partition, and which need a routing.

use crate::analysis::rust::may_stop;
use crate::dependencies::Dependencies;
use crate::keys::{Closure, Mode, Read, aggregates_of};
use crate::routing::is_input;
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{
    Call, Expr, Head, Literal, Pattern, Place, Protocol, RelId, RelationKind, RoleId, Rule, RuleId, Version,
};
use std::collections::{BTreeMap, BTreeSet};

/// One scope of terms: a rule, or a timer's `while`.
pub struct Scope<'p> {
    /// Its terms and reads.
    pub closure: Closure<'p>,
    /// The rule; `None` for a timer.
    pub rule: Option<(RuleId, &'p Rule)>,
    /// The local relation that it writes; `None` for messages, responses and empty heads.
    pub writes: Option<RelId>,
    /// Its source location.
    pub place: Place,
}

impl Scope<'_> {
    /// Whether it is a `forget` rule, which may see its events anywhere, late or never.
    pub fn forgets(&self) -> bool {
        matches!(self.rule, Some((_, Rule { head: Head::Delete { forget: true, .. }, .. })))
    }
    /// Whether it deletes.
    pub fn deletes(&self) -> bool {
        matches!(self.rule, Some((_, Rule { head: Head::Delete { .. }, .. })))
    }
}

/// Why a relation needs a routing.
#[derive(Clone, Debug)]
pub(crate) struct Need {
    /// The reason, as a phrase: `is joined here`.
    pub why: &'static str,
    /// The source location of that use.
    pub place: Place,
}

/// How a role's rules use its relations.
pub(crate) struct Uses<'p> {
    /// The protocol.
    pub p: &'p Protocol,
    /// The role.
    pub role: RoleId,
    /// Rules and timers of the role.
    pub scopes: Vec<Scope<'p>>,
    /// Prefixes of rules, timers and `new (..)` that end in a call that may panic. Each prefix must be co-located by
    /// itself.
    pub(crate) guards: Vec<Scope<'p>>,
    /// Relations that are the same in every partition: instances, replicated tables, and volatile state that is derived
    /// only from these.
    pub same: BTreeSet<RelId>,
    /// Relations that must have a routing, with the first reason.
    pub(crate) needs: BTreeMap<RelId, Need>,
    /// The plan's assumptions.
    pub assume: super::Assume,
}

impl<'p> Uses<'p> {
    /// Analyses a role.
    pub fn of(p: &'p Protocol, role: RoleId) -> Uses<'p> {
        Uses::of_part(p, role, &Dependencies::of(p))
    }

    /// Like [`Uses::of`], for a protocol from which rules were removed. `known` has the dependencies of the complete
    /// protocol.
    pub(crate) fn of_part(p: &'p Protocol, role: RoleId, known: &Dependencies) -> Uses<'p> {
        let mut scopes: Vec<Scope<'p>> = p
            .rules_of(role)
            .map(|(id, rule)| Scope {
                closure: Closure::of_rule(p, rule, known),
                rule: Some((id, rule)),
                writes: local_head(rule),
                place: rule.place,
            })
            .collect();
        for (i, relation) in p.relations.iter().enumerate() {
            if relation.role == Some(role) && matches!(relation.kind, RelationKind::Timer(_)) {
                let rel = RelId(i as u32);
                let closure = Closure::of_timer(p, rel, known);
                scopes.push(Scope { closure, rule: None, writes: Some(rel), place: relation.place });
            }
        }
        let guards = scopes.iter().flat_map(|scope| guards(p, role, scope, known)).collect();
        let (same, needs, assume) = Default::default();
        let mut uses = Uses { p, role, scopes, guards, same, needs, assume };
        uses.find_same();
        uses.find_needs();
        uses
    }

    /// The role's own relations.
    pub fn own(&self) -> impl Iterator<Item = RelId> + '_ {
        let all = self.p.relations.iter().enumerate();
        all.filter(|(_, r)| r.role == Some(self.role)).map(|(i, _)| RelId(i as u32))
    }

    /// The reads of a scope that must be in one partition. Relations that every partition has are exempt. So are the
    /// events of a `forget` rule, unless only they determine the partition: a row that is absent in one partition may
    /// exist in another.
    pub(crate) fn meeting<'s>(&'s self, scope: &'s Scope<'p>) -> Vec<&'s Read> {
        let all = scope.closure.reads.iter().filter(|r| !self.same.contains(&r.rel));
        if scope.forgets() {
            // An event that is derived from an absence may not have happened in the original at all.
            let everywhere = self.everywhere();
            let event = |r: &&Read| {
                r.mode == Mode::Positive && self.p.relation(r.rel).is_event() && !everywhere.contains(&r.rel)
            };
            let rest: Vec<&Read> = all.clone().filter(|r| !event(r)).collect();
            if rest.is_empty()
                || rest.iter().any(|r| r.mode == Mode::Positive && !everywhere.contains(&r.rel))
            {
                return rest;
            }
        }
        all.collect()
    }

    /// Whether a scope reads a row that is in exactly one partition. A negated atom does not count, since an absence
    /// holds in the other partitions too. Neither does a relation that is derived without such a row.
    pub fn placed(&self, scope: &Scope<'p>, everywhere: &BTreeSet<RelId>) -> bool {
        self.meeting(scope).iter().any(|r| r.mode == Mode::Positive && !everywhere.contains(&r.rel))
    }

    /// The relations that may hold in every partition, because a rule or timer derives them without a row that is in
    /// only one.
    pub fn everywhere(&self) -> BTreeSet<RelId> {
        let mut found = BTreeSet::new();
        loop {
            let next = self.scopes.iter().filter(|s| !s.deletes()).find_map(|s| {
                let rel = s.writes.filter(|rel| !self.same.contains(rel) && !found.contains(rel))?;
                (!self.placed(s, &found)).then_some(rel)
            });
            match next {
                Some(rel) => found.insert(rel),
                None => return found,
            };
        }
    }

    fn find_same(&mut self) {
        for (i, relation) in self.p.relations.iter().enumerate() {
            if matches!(relation.kind, RelationKind::Instances(_)) || relation.replicated {
                self.same.insert(RelId(i as u32));
            }
        }
        // Partitions that read `start` start together.
        self.same.insert(self.p.role(self.role).start);
        // State that is derived only from such relations, and never deleted, is the same everywhere. A durable table may
        // also have any rows that an earlier version has stored.
        loop {
            let found = self.own().find(|rel| {
                let relation = self.p.relation(*rel);
                let state = relation.is_table() && !relation.durable || relation.kind == RelationKind::View;
                let fixed = |s: &&Scope<'_>| {
                    let now = matches!(s.rule, Some((_, Rule { head: Head::Now { .. }, .. })));
                    let alike = |r: &Read| self.same.contains(&r.rel) && !r.drives(self.p);
                    now && s.closure.reads.iter().all(alike) && !s.closure.reads_clock
                };
                let mut writers = self.scopes.iter().filter(|s| s.writes == Some(*rel));
                state && !self.same.contains(rel) && writers.all(|s| fixed(&s))
            });
            match found {
                Some(rel) => self.same.insert(rel),
                None => return,
            };
        }
    }

    fn find_needs(&mut self) {
        let mut needs: BTreeMap<RelId, Need> = BTreeMap::new();
        let mut need = |rel: RelId, why: &'static str, place: Place| {
            needs.entry(rel).or_insert(Need { why, place });
        };
        for scope in &self.scopes {
            let meeting = self.meeting(scope);
            // An event that all partitions see triggers this rule in each, so a row that it reads must not be in two.
            let everywhere =
                scope.closure.reads.iter().any(|r| self.same.contains(&r.rel) && r.drives(self.p));
            let aggregated = scope.rule.is_some_and(|(_, r)| !aggregates_of(&r.head).is_empty());
            for read in &meeting {
                let why = match (read.mode, read.version) {
                    (Mode::Negated, _) => "is negated here",
                    (Mode::Lookup, _) => "is looked up here",
                    (_, Version::New) => "is read under `new` here",
                    _ if meeting.len() > 1 => "is joined here",
                    _ if everywhere => "is read here in every partition",
                    _ if aggregated => "is aggregated here",
                    _ => continue,
                };
                need(read.rel, why, read.place);
            }
        }
        for rel in self.own().filter(|rel| !self.same.contains(rel)) {
            let relation = self.p.relation(rel);
            let used = self
                .scopes
                .iter()
                .any(|s| s.writes == Some(rel) || s.closure.reads.iter().any(|r| r.rel == rel));
            if matches!(relation.kind, RelationKind::Timer(_)) {
                need(rel, "is a timer", relation.place);
            } else if relation.call == Some(Call::Made) && used {
                need(rel, "is answered where it was called", relation.place);
            } else if relation.columns.iter().any(|c| c.lattice.is_some()) && used {
                need(rel, "has a lattice column", relation.place);
            } else if relation.key.is_some() && used && !is_input(relation) {
                need(rel, "is keyed", relation.place);
            } else if relation.is_table() && relation.durable && !relation.ghost {
                need(rel, "is stored, and `rescale` must know where", relation.place);
            }
        }
        // A deletion must reach the partition that has the row, even if only an operator would see that row.
        for scope in self.scopes.iter().filter(|s| s.deletes() && !s.forgets()) {
            if let Some(rel) = scope.writes.filter(|rel| !self.same.contains(rel)) {
                need(rel, "is deleted from here", scope.place);
            }
        }
        // Invariants read the union of the partitions, so a deletion must reach the partition that has the row.
        for invariant in &self.p.invariants {
            for (atom, _) in anabranch_lang::ir::query::atoms(&invariant.body) {
                let of_role =
                    self.p.relation(atom.rel).role == Some(self.role) && !self.same.contains(&atom.rel);
                let deleted = self.scopes.iter().any(|s| s.writes == Some(atom.rel) && s.deletes());
                if of_role && deleted {
                    need(atom.rel, "is deleted from, and an invariant reads it", atom.place);
                }
            }
        }
        self.needs = needs;
    }
}

/// The prefixes of a scope that end in an expression that may panic or not terminate. That expression is evaluated for
/// every match of the prefix, so its look-ups and the negations that guard it must be correct without the rest of the
/// body.
fn guards<'p>(p: &'p Protocol, role: RoleId, scope: &Scope<'p>, known: &Dependencies) -> Vec<Scope<'p>> {
    fn beginnings(body: &[Literal], then: Vec<&Expr>) -> Vec<Vec<Literal>> {
        let (mut all, mut exprs) = (Vec::new(), Vec::new());
        for (i, literal) in body.iter().enumerate() {
            match literal {
                Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) => exprs.push((i, e)),
                Literal::NewJoin(inner, _) => all.extend(beginnings(inner, Vec::new())),
                Literal::Atom(_) => {}
            }
        }
        exprs.extend(then.into_iter().map(|e| (body.len(), e)));
        let beginning = |(i, e): (usize, &Expr)| {
            [&body[..i], &[Literal::Let(Pattern::Wild(e.place), e.clone())]].concat()
        };
        all.extend(exprs.into_iter().filter(|(_, e)| may_stop(e)).map(beginning));
        all
    }
    let Scope { rule, place, .. } = *scope;
    let bodies = match (rule, scope.writes.map(|rel| &p.relation(rel).kind)) {
        (Some((_, rule)), _) => beginnings(&rule.body, head_exprs(&rule.head)),
        (None, Some(RelationKind::Timer(timer))) => beginnings(&timer.rows, Vec::new()),
        (None, _) => Vec::new(),
    };
    let guard = |body| {
        let beginning = Rule { role, head: Head::Nothing, body, on: None, docs: Vec::new(), place };
        Scope { closure: Closure::of_rule(p, &beginning, known), rule, writes: None, place }
    };
    bodies.into_iter().map(guard).collect()
}

/// The local relation that a rule writes.
fn local_head(rule: &Rule) -> Option<RelId> {
    match &rule.head {
        Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Delete { rel, .. } => Some(*rel),
        Head::Send { .. }
        | Head::Reply { .. }
        | Head::Refuse { .. }
        | Head::Redirect { .. }
        | Head::Nothing => None,
    }
}
