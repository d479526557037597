//! What a role has to do for a request, as far as the rules tell: messages that it sends and receives, and calls of the
//! user's functions. `explain` ranks cuts by it, and it stands in for a measured [`Profile`].
//!
//! Each kind of request is followed separately, and has one response. What only timers trigger is rare, and does not count.

use super::auto::INSTANCES;
use super::profile::{Input, Profile};
use crate::Cut;
use crate::analysis::{local_head, sides, walk};
use crate::routing::is_input;
use anabranch_lang::ir::{Expr, Head, Literal, Pattern, Protocol, RelId, RelationKind, RoleId, Rule, RuleId};
use std::collections::{BTreeMap, BTreeSet};

/// The relations of a protocol that requests lead to.
pub struct Traffic<'p> {
    p: &'p Protocol,
    requests: Vec<Asked>,
    statics: BTreeSet<RelId>,
    /// By role that is no part.
    instances: BTreeMap<String, u32>,
}

/// A request, and the relations that it leads to.
struct Asked {
    request: RelId,
    live: BTreeSet<RelId>,
}

impl Asked {
    /// Follows a request through all rules.
    fn of(p: &Protocol, request: RelId) -> Asked {
        let mut asked = Asked { request, live: BTreeSet::from([request]) };
        loop {
            let before = asked.live.len();
            for rule in &p.rules {
                let adds = !matches!(rule.head, Head::Delete { .. }) && answers(rule).is_none();
                if let (Some(rel), true) = (rule.head.relation(), adds && asked.fires(p, rule)) {
                    asked.live.insert(rel);
                }
            }
            if asked.live.len() == before {
                return asked;
            }
        }
    }

    /// Whether the request leads to a rule: to an event of it, or, if it has none, to anything that it reads. Answers to other
    /// requests are none of its affair.
    fn fires(&self, p: &Protocol, rule: &Rule) -> bool {
        let all = walk::mentions(rule);
        let driven = all.iter().any(|m| m.drives(p));
        answers(rule).is_none_or(|request| request == self.request)
            && all.iter().any(|m| (!driven || m.drives(p)) && self.live.contains(&m.rel))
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
    pub fn with_instances(p: &'p Protocol, instances: BTreeMap<String, u32>) -> Traffic<'p> {
        let all = (0..p.relations.len() as u32).map(RelId);
        let requests = all.filter(|r| matches!(p.relation(*r).kind, RelationKind::Request(_)));
        let requests = requests.map(|request| Asked::of(p, request)).collect();
        Traffic { p, requests, statics: sides::statics(p), instances }
    }

    /// The firings and inputs of an average request.
    pub fn profile(&self) -> Profile {
        let p = self.p;
        let mean = |count: &dyn Fn(&Asked) -> f64| {
            vec![self.requests.iter().map(count).sum::<f64>() / self.requests.len().max(1) as f64]
        };
        let firings = p.rules.iter().map(|rule| mean(&|asked| self.firings(rule, asked))).collect();
        let inputs = (0..).map(RelId).zip(&p.relations).filter(|(_, relation)| is_input(relation));
        let inputs = inputs.map(|(rel, relation)| {
            let received =
                mean(&|asked| if asked.live.contains(&rel) { self.arriving(rel, asked) as f64 } else { 0.0 });
            (relation.name.clone(), Input { received, columns: Vec::new() })
        });
        Profile { firings, inputs: inputs.collect(), ..Profile::default() }
    }

    /// The names of the requests that lead to a rule.
    pub fn requests_firing(&self, rule: &Rule) -> Vec<String> {
        let firing = self.requests.iter().filter(|asked| asked.fires(self.p, rule));
        firing.map(|asked| self.p.relation(asked.request).name.clone()).collect()
    }

    fn firings(&self, rule: &Rule, asked: &Asked) -> f64 {
        let p = self.p;
        if !asked.fires(p, rule) {
            return 0.0;
        }
        if answers(rule).is_some() {
            return 1.0
                / p.rules.iter().filter(|other| answers(other).is_some() && asked.fires(p, other)).count()
                    as f64;
        }
        let messages =
            walk::mentions(rule).into_iter().filter(|m| m.drives(p) && is_input(p.relation(m.rel)));
        let matches = messages.map(|m| self.arriving(m.rel, asked)).max().unwrap_or(1);
        let to = rule.head.relation().and_then(|rel| p.relation(rel).role).filter(|_| broadcasts(p, rule));
        (matches * to.map_or(1, |role| self.instances(role))) as f64
    }

    /// How much a cut takes off its role, less what must cross.
    pub fn saving(&self, cut: &Cut) -> i64 {
        let Some(role) = self.p.roles.iter().position(|r| r.name == cut.role) else { return 0 };
        let role = RoleId(role as u32);
        let moved = self.moved(role, cut);
        self.requests.iter().map(|asked| self.saved(role, &moved, asked)).sum()
    }

    /// The same for one kind of request.
    fn saved(&self, role: RoleId, moved: &BTreeSet<RuleId>, asked: &Asked) -> i64 {
        let (mut here, mut there) = (BTreeSet::new(), BTreeSet::new());
        let (mut written, mut saving, mut answered) = (BTreeSet::new(), 0, false);
        for (id, rule) in self.p.rules_of(role) {
            let side = if moved.contains(&id) { &mut there } else { &mut here };
            side.extend(walk::mentions(rule).iter().map(|m| m.rel));
            if moved.contains(&id) {
                written.extend(local_head(self.p, rule));
                saving += self.work(rule, asked);
                answered |= answers(rule).is_some() && asked.fires(self.p, rule);
            }
        }
        saving += i64::from(answered);
        for rel in there.into_iter().filter(|r| asked.live.contains(r) && !self.statics.contains(r)) {
            let own = self.p.relation(rel).role == Some(role);
            let input = matches!(self.p.relation(rel).kind, RelationKind::Message | RelationKind::Request(_));
            if input && own && !here.contains(&rel) {
                saving += self.arriving(rel, asked);
            } else if !written.contains(&rel) && own {
                saving -= 1;
            }
        }
        saving
    }

    /// The rules that a cut names.
    pub fn moved(&self, role: RoleId, cut: &Cut) -> BTreeSet<RuleId> {
        let mut counts = BTreeMap::<&str, usize>::new();
        let mut out = BTreeSet::new();
        for (id, rule) in self.p.rules_of(role) {
            let Some(rel) = rule.head.relation() else { continue };
            let full = self.p.relation(rel).name.as_str();
            let name = full.split('.').next().unwrap_or(full);
            let n = counts.entry(name).or_default();
            if cut.heads.iter().any(|m| m.head == name && m.rule.is_none_or(|r| r == *n)) {
                out.insert(id);
            }
            *n += 1;
        }
        out
    }

    /// What a rule sends and calls, its answer aside.
    fn work(&self, rule: &Rule, asked: &Asked) -> i64 {
        if !asked.fires(self.p, rule) {
            return 0;
        }
        let sent = match &rule.head {
            Head::Send { rel, .. } if broadcasts(self.p, rule) => {
                self.p.relation(*rel).role.map_or(1, |to| self.instances(to))
            }
            Head::Send { .. } => 1,
            _ => 0,
        };
        sent + walk::exprs(rule).into_iter().map(calls).sum::<i64>()
    }

    /// How often a message arrives, if every instance that may send it does.
    fn arriving(&self, rel: RelId, by: &Asked) -> i64 {
        let writers = walk::writers(self.p, rel).into_iter().map(|id| &self.p.rules[id.index()]);
        let several =
            writers.filter(|rule| by.fires(self.p, rule) && !asked(self.p, self.p.family(rule.role)));
        several.map(|rule| self.instances(rule.role)).max().unwrap_or(1)
    }

    /// How many instances of a role to reckon with.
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
pub fn broadcasts(p: &Protocol, rule: &Rule) -> bool {
    let Head::Send { to: Expr { var: Some(to), .. }, .. } = &rule.head else { return false };
    rule.body.iter().any(|literal| match literal {
        Literal::Atom(atom) => {
            matches!(p.relation(atom.rel).kind, RelationKind::Instances(_))
                && matches!(&atom.args[..], [Pattern::Var(v)] if v.name == *to)
        }
        _ => false,
    })
}

/// Calls of functions that the user wrote: constructors and associated functions cost next to nothing.
pub fn calls(e: &Expr) -> i64 {
    crate::analysis::rust::functions(e)
        .iter()
        .filter(|name| !name.contains("::") && !name.starts_with(char::is_uppercase))
        .count() as i64
}
