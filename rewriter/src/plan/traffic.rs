//! Estimates a role's work per request from the rules alone: the messages that it sends and receives, and its calls of
//! user functions. `explain` ranks cuts by this estimate, which also substitutes for a measured [`Profile`].
//!
//! Each kind of request is followed separately, and has one response. Work that only timers trigger is rare, and is
//! ignored.

use super::auto::INSTANCES;
use super::profile::{Input, Profile};
use crate::Cut;
use crate::analysis::{local_head, sides, walk};
use crate::routing::is_input;
use anabranch_lang::ir::{Expr, Head, Literal, Pattern, Protocol, RelId, RelationKind, RoleId, Rule, RuleId};
use std::collections::{BTreeMap, BTreeSet};

/// The relations of a protocol that requests lead to.
pub(crate) struct Traffic<'p> {
    p: &'p Protocol,
    requests: Vec<RequestEffects>,
    statics: BTreeSet<RelId>,
    /// By role, excluding parts.
    instances: BTreeMap<String, u32>,
    /// By rule: the relations that it reads.
    reads: Vec<Vec<RelId>>,
    /// By rule: its calls of the user's functions.
    calls: Vec<i64>,
    /// By relation: the rules that read it.
    readers: Vec<Vec<RuleId>>,
    /// By relation: the rules that send it.
    senders: Vec<Vec<RuleId>>,
    /// By relation: the indices of the requests that lead to it.
    led_by: Vec<Vec<usize>>,
    /// By role and head, as cuts name it.
    heads: Vec<BTreeMap<&'p str, Vec<RuleId>>>,
    /// The roles that clients call.
    called: BTreeSet<RoleId>,
}

/// A request, and the relations and rules that it leads to.
struct RequestEffects {
    request: RelId,
    live: BTreeSet<RelId>,
    fired: BTreeSet<RuleId>,
}

impl RequestEffects {
    /// A request leads to a rule through one of its events or, if it has none, through anything that it reads. Responses to
    /// other requests do not count. `triggers` has these rules by relation.
    fn of(p: &Protocol, request: RelId, triggers: &[Vec<RuleId>]) -> RequestEffects {
        let mut asked = RequestEffects { request, live: BTreeSet::from([request]), fired: BTreeSet::new() };
        let mut open = vec![request];
        while let Some(rel) = open.pop() {
            for id in &triggers[rel.index()] {
                let rule = &p.rules[id.index()];
                if answers(rule).is_some_and(|other| other != request) || !asked.fired.insert(*id) {
                    continue;
                }
                let adds = !matches!(rule.head, Head::Delete { .. }) && answers(rule).is_none();
                open.extend(rule.head.relation().filter(|head| adds && asked.live.insert(*head)));
            }
        }
        asked
    }
}

/// The request that a rule answers.
fn answers(rule: &Rule) -> Option<RelId> {
    match &rule.head {
        Head::Reply { rel, .. } | Head::Refuse { rel, .. } | Head::Redirect { rel, .. } => Some(*rel),
        _ => None,
    }
}

impl<'p> Traffic<'p> {
    /// Follows all requests.
    pub fn of(p: &'p Protocol) -> Traffic<'p> {
        Traffic::with_instances(p, p.permitted_instances(&Default::default(), |_| INSTANCES))
    }

    /// The same for given numbers of instances.
    pub(crate) fn with_instances(p: &'p Protocol, instances: BTreeMap<String, u32>) -> Traffic<'p> {
        let by_relation = || vec![Vec::new(); p.relations.len()];
        let (mut readers, mut senders, mut triggers) = (by_relation(), by_relation(), by_relation());
        let (mut reads, mut heads) = (Vec::new(), vec![BTreeMap::<_, Vec<RuleId>>::new(); p.roles.len()]);
        for (id, rule) in (0..).map(RuleId).zip(&p.rules) {
            let all = walk::mentions(rule);
            let driven = all.iter().any(|m| m.drives(p));
            all.iter().for_each(|m| readers[m.rel.index()].push(id));
            all.iter().filter(|m| !driven || m.drives(p)).for_each(|m| triggers[m.rel.index()].push(id));
            reads.push(all.iter().map(|m| m.rel).collect());
            if let Head::Send { rel, .. } = rule.head {
                senders[rel.index()].push(id);
            }
            if let Some(head) = rule.head.relation().and_then(|rel| p.relation(rel).name.split('.').next()) {
                heads[rule.role.index()].entry(head).or_default().push(id);
            }
        }
        let all = (0..p.relations.len() as u32).map(RelId);
        let requests = all.filter(|r| matches!(p.relation(*r).kind, RelationKind::Request(_)));
        let requests: Vec<RequestEffects> =
            requests.map(|request| RequestEffects::of(p, request, &triggers)).collect();
        let mut led_by = vec![Vec::new(); p.relations.len()];
        for (number, asked) in requests.iter().enumerate() {
            asked.live.iter().for_each(|rel| led_by[rel.index()].push(number));
        }
        let called =
            requests.iter().filter_map(|asked| Some(p.family(p.relation(asked.request).role?))).collect();
        let calls = p.rules.iter().map(|rule| walk::exprs(rule).into_iter().map(calls).sum()).collect();
        Traffic {
            p,
            requests,
            statics: sides::statics(p),
            instances,
            reads,
            calls,
            readers,
            senders,
            led_by,
            heads,
            called,
        }
    }

    /// The firings and inputs of an average request.
    pub fn profile(&self) -> Profile {
        let (p, share) = (self.p, 1.0 / self.requests.len().max(1) as f64);
        let inputs = p.relations.iter().filter(|relation| is_input(relation));
        let inputs = inputs
            .map(|relation| (relation.name.clone(), Input { received: vec![0.0], columns: Vec::new() }));
        let mut profile = Profile {
            firings: vec![vec![0.0]; p.rules.len()],
            inputs: inputs.collect(),
            ..Profile::default()
        };
        for asked in &self.requests {
            asked
                .fired
                .iter()
                .for_each(|id| profile.firings[id.index()][0] += share * self.firings(*id, asked));
            for rel in asked.live.iter().filter(|rel| is_input(p.relation(**rel))) {
                let input = profile.inputs.get_mut(&p.relation(*rel).name);
                input
                    .into_iter()
                    .for_each(|input| input.received[0] += share * self.arriving(*rel, asked) as f64);
            }
        }
        profile
    }

    /// The names of the requests that lead to a rule.
    pub(crate) fn requests_firing(&self, rule: RuleId) -> Vec<String> {
        let firing = self.requests.iter().filter(|asked| asked.fired.contains(&rule));
        firing.map(|asked| self.p.relation(asked.request).name.clone()).collect()
    }

    fn firings(&self, id: RuleId, asked: &RequestEffects) -> f64 {
        let (p, rule) = (self.p, &self.p.rules[id.index()]);
        if answers(rule).is_some() {
            return 1.0
                / asked.fired.iter().filter(|other| answers(&p.rules[other.index()]).is_some()).count()
                    as f64;
        }
        let messages = self.reads[id.index()].iter().filter(|rel| is_input(p.relation(**rel)));
        (messages.map(|rel| self.arriving(*rel, asked)).max().unwrap_or(1) * self.sent(rule).max(1)) as f64
    }

    /// The work that a cut takes off its role, minus the cost of the crossing facts.
    pub(crate) fn saving(&self, cut: &Cut) -> i64 {
        let Some(role) = self.p.roles.iter().position(|r| r.name == cut.role) else { return 0 };
        let role = RoleId(role as u32);
        let moved = self.moved(role, cut);
        let there: BTreeSet<RelId> = moved.iter().flat_map(|id| &self.reads[id.index()]).copied().collect();
        let concerned: BTreeSet<usize> =
            there.iter().flat_map(|rel| &self.led_by[rel.index()]).copied().collect();
        concerned.into_iter().map(|number| self.saved(role, &moved, &there, &self.requests[number])).sum()
    }

    /// The same for one kind of request. The moved rules read `there`.
    fn saved(
        &self,
        role: RoleId,
        moved: &BTreeSet<RuleId>,
        there: &BTreeSet<RelId>,
        asked: &RequestEffects,
    ) -> i64 {
        let rule = |id: &RuleId| &self.p.rules[id.index()];
        let written: BTreeSet<RelId> = moved.iter().filter_map(|id| local_head(self.p, rule(id))).collect();
        let fired = || moved.iter().filter(|id| asked.fired.contains(id));
        let mut saving: i64 = fired().map(|id| self.sent(rule(id)) + self.calls[id.index()]).sum();
        saving += i64::from(fired().any(|id| answers(rule(id)).is_some()));
        for rel in there.iter().filter(|r| asked.live.contains(r) && !self.statics.contains(r)) {
            let own = self.p.relation(*rel).role == Some(role);
            if own
                && is_input(self.p.relation(*rel))
                && self.readers[rel.index()].iter().all(|id| moved.contains(id))
            {
                saving += self.arriving(*rel, asked);
            } else if own && !written.contains(rel) {
                saving -= 1;
            }
        }
        saving
    }

    /// The rules that a cut names.
    pub fn moved(&self, role: RoleId, cut: &Cut) -> BTreeSet<RuleId> {
        let named = cut.heads.iter().flat_map(|moved| {
            let rules = self.heads[role.index()].get(&*moved.head).into_iter().flatten().enumerate();
            rules.filter(|(n, _)| moved.rule.is_none_or(|requested| requested == *n)).map(|(_, id)| *id)
        });
        named.collect()
    }

    /// The messages that one match of a rule sends.
    fn sent(&self, rule: &Rule) -> i64 {
        match &rule.head {
            Head::Send { rel, .. } if broadcasts(self.p, rule) => {
                self.p.relation(*rel).role.map_or(1, |to| self.instances(to))
            }
            Head::Send { .. } => 1,
            _ => 0,
        }
    }

    /// How often a message arrives, if every instance that may send it does.
    fn arriving(&self, rel: RelId, by: &RequestEffects) -> i64 {
        let senders = self.senders[rel.index()].iter().filter(|id| by.fired.contains(id));
        let roles = senders.map(|id| self.p.family(self.p.rules[id.index()].role));
        roles.filter(|role| !self.called.contains(role)).map(|role| self.instances(role)).max().unwrap_or(1)
    }

    /// The assumed number of instances of a role.
    fn instances(&self, role: RoleId) -> i64 {
        self.instances[&self.p.role(self.p.family(role)).name].into()
    }
}

/// Whether clients call a role or a part of it.
pub fn asked(p: &Protocol, whole: RoleId) -> bool {
    p.relations
        .iter()
        .any(|r| matches!(r.kind, RelationKind::Request(_)) && r.role.is_some_and(|to| p.family(to) == whole))
}

/// Whether a rule sends to all instances of a role.
pub(crate) fn broadcasts(p: &Protocol, rule: &Rule) -> bool {
    let Head::Send { to: Expr { var: Some(to), .. }, .. } = &rule.head else { return false };
    rule.body.iter().any(|literal| match literal {
        Literal::Atom(atom) => {
            matches!(p.relation(atom.rel).kind, RelationKind::Instances(_))
                && matches!(&atom.args[..], [Pattern::Var(v)] if v.name == *to)
        }
        _ => false,
    })
}

/// The number of user functions that an expression calls. Constructors and associated functions count as free.
pub fn calls(e: &Expr) -> i64 {
    crate::analysis::rust::functions(e)
        .iter()
        .filter(|name| !name.contains("::") && !name.starts_with(char::is_uppercase))
        .count() as i64
}
