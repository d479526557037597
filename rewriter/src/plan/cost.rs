//! The cost model: the CPU time per operation of each role of a rewritten protocol.
//!
//! A rule keeps the time that the profile measured for it. The time of a call to a user's function goes with the expression
//! that makes the call, since `naming` may move that into another rule. The rest of a node's time is spent on messages,
//! responses and tables. It is divided by the weights below, which are scaled for each role so that the model reproduces
//! the measured time of the original.

use super::columns::Columns;
use super::origin::origin;
use super::profile::{Profile, at};
use super::traffic::{broadcasts, calls};
use crate::analysis::walk;
use crate::routing::is_input;
use anabranch_lang::ir::{Head, Protocol, RelId, RelationKind, RoleId, Routing, Rule, RuleId};
use std::collections::{BTreeMap, BTreeSet};

// Nanoseconds at a saturated node, where system calls are shared by large batches.
const REQUEST: f64 = 170.0;
const REPLY: f64 = 45.0;
const SEND: f64 = 45.0;
const RECEIVE: f64 = 45.0;
const BYTE: f64 = 0.6;
const ROW: f64 = 40.0;
const WAL_ROW: f64 = 60.0;
/// At each end of an `ordered` or `logged` message, for the tables that implement it.
const BUFFERED: f64 = 200.0;
/// For a firing of a rule that calls no function.
const FIRING: f64 = 25.0;
/// For a call of a user's function, where nothing was measured.
const CALL: f64 = 200.0;

/// A profile, divided into the costs that move with each rule, call and input.
pub(super) struct Model<'a> {
    original: &'a Protocol,
    pub profile: &'a Profile,
    /// By role, excluding parts.
    pub instances: &'a BTreeMap<String, u32>,
    /// By instance number.
    times: Vec<Times>,
    /// By role, excluding parts: the factor for the weights.
    scale: BTreeMap<String, f64>,
}

struct Times {
    /// By rule of the original, without its calls.
    rules: Vec<f64>,
    /// By role and expression.
    calls: BTreeMap<(String, String), f64>,
}

/// The work of one instance of each role.
struct Work {
    firings: Vec<f64>,
    /// By relation: rows per operation.
    rates: Vec<f64>,
    /// By rule: measured nanoseconds, and weights.
    rules: Vec<(f64, f64)>,
    /// By relation: the weight of receiving it.
    inputs: Vec<f64>,
}

/// The nanoseconds per operation of a protocol's rules and inputs, each at the busiest instance of its role.
pub(super) struct Load {
    pub roles: Vec<f64>,
    pub rules: Vec<f64>,
    pub inputs: Vec<f64>,
    pub firings: Vec<f64>,
    pub rates: Vec<f64>,
}

impl<'a> Model<'a> {
    /// `original` is [tagged](super::origin::tagged).
    pub fn new(
        original: &'a Protocol,
        profile: &'a Profile,
        instances: &'a BTreeMap<String, u32>,
    ) -> Model<'a> {
        let most = if profile.is_measured() { instances.values().copied().max().unwrap_or(1) } else { 1 };
        let times = (0..most as usize).map(|i| Times::of(original, profile, i)).collect();
        let mut model = Model { original, profile, instances, times, scale: BTreeMap::new() };
        let work = model.work(original);
        for whole in instances.keys().filter(|_| profile.is_measured()) {
            let roles = || roles(original).filter(|role| family(original, *role) == whole);
            let cpu = |i| -> f64 {
                roles().filter_map(|r| profile.cpu_ns.get(&original.role(r).name)).map(|ns| at(ns, i)).sum()
            };
            let busiest = (0..work.len()).max_by(|a, b| cpu(*a).total_cmp(&cpu(*b))).unwrap_or(0);
            let parts = roles().map(|role| work[busiest].of_role(original, role));
            let (measured, weights) = parts.fold((0.0, 0.0), |sum, part| (sum.0 + part.0, sum.1 + part.1));
            let scale = (cpu(busiest) - measured) / weights.max(1.0);
            model.scale.insert(whole.clone(), scale.clamp(0.1, 100.0));
        }
        model
    }

    /// The load of the original, or of a protocol derived from it by splits.
    pub fn load(&self, p: &Protocol) -> Load {
        let work = self.work(p);
        let scale = |role| self.scale.get(family(p, role)).copied().unwrap_or(1.0);
        let total = |role, (measured, weights): (f64, f64)| measured + scale(role) * weights;
        let ns = |role, i: usize| total(role, work[i].of_role(p, role));
        let busiest =
            |role| (0..work.len()).max_by(|a, b| ns(role, *a).total_cmp(&ns(role, *b))).unwrap_or(0);
        let busiest: Vec<usize> = roles(p).map(busiest).collect();
        let of = |role: RoleId| &work[busiest[role.index()]];
        let rules = || p.rules.iter().enumerate();
        let relations =
            || p.relations.iter().enumerate().map(|(i, relation)| (i, relation.role.unwrap_or(RoleId(0))));
        Load {
            roles: roles(p).map(|role| ns(role, busiest[role.index()])).collect(),
            rules: rules().map(|(i, rule)| total(rule.role, of(rule.role).rules[i])).collect(),
            inputs: relations().map(|(i, role)| scale(role) * of(role).inputs[i]).collect(),
            firings: rules().map(|(i, rule)| of(rule.role).firings[i]).collect(),
            rates: relations().map(|(i, role)| of(role).rates[i]).collect(),
        }
    }

    fn work(&self, p: &Protocol) -> Vec<Work> {
        let flow = Flow::of(self, p);
        let counts: Vec<_> = (0..self.times.len()).map(|i| flow.counts(i)).collect();
        let anywhere = (0..p.rules.len()).map(|rule| counts.iter().map(|(firings, _)| firings[rule]).sum());
        let anywhere: Vec<f64> = anywhere.collect();
        let mut columns = Columns::new(p, self.profile, &anywhere);
        let bytes: Vec<f64> = (0..p.relations.len() as u32).map(|rel| columns.bytes(RelId(rel))).collect();
        let calls: Vec<Vec<String>> = call_texts(p);
        let work = |((firings, rates), times): ((Vec<f64>, Vec<f64>), &Times)| {
            let rule = |(i, rule): (usize, &Rule)| {
                let own = origin(rule).map_or(firings[i] * FIRING, |number| times.rules[number]);
                let called =
                    |text: &String| times.calls.get(&(family(p, rule.role).to_owned(), text.clone()));
                (
                    own + calls[i].iter().filter_map(called).sum::<f64>(),
                    firings[i] * self.head_weight(p, rule, &bytes),
                )
            };
            let input = |(i, rate): (usize, &f64)| rate * input_weight(p, RelId(i as u32), bytes[i]);
            let (rules, inputs) = (
                p.rules.iter().enumerate().map(rule).collect(),
                rates.iter().enumerate().map(input).collect(),
            );
            Work { firings, rates, rules, inputs }
        };
        counts.into_iter().zip(&self.times).map(work).collect()
    }

    fn head_weight(&self, p: &Protocol, rule: &Rule, bytes: &[f64]) -> f64 {
        let Some(rel) = rule.head.relation() else { return 0.0 };
        let (relation, bytes) = (p.relation(rel), bytes[rel.index()]);
        match rule.head {
            Head::Send { .. } => SEND + BYTE * bytes + buffering(p, rel),
            Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. } => REPLY,
            _ if relation.ghost => 0.0,
            _ if relation.durable && self.profile.durable => ROW + WAL_ROW + BYTE * bytes,
            _ if relation.is_table() || relation.kind.is_machine_input() => ROW,
            _ => 0.0,
        }
    }

    /// The number of receivers of one match.
    fn fan_out(&self, p: &Protocol, rule: &Rule) -> f64 {
        let to = rule.head.relation().and_then(|rel| p.relation(rel).role).filter(|_| broadcasts(p, rule));
        to.and_then(|role| self.instances.get(family(p, role))).map_or(1.0, |n| f64::from(*n))
    }
}

impl Times {
    fn of(original: &Protocol, profile: &Profile, instance: usize) -> Times {
        let firings = |rule: usize| profile.firings.get(rule).map_or(0.0, |all| at(all, instance));
        let texts = call_texts(original);
        let key = |rule: usize, text: &String| {
            (family(original, original.rules[rule].role).to_owned(), text.clone())
        };
        let mut times = Times { rules: vec![0.0; original.rules.len()], calls: BTreeMap::new() };
        let mut add_call = |rule, text, ns| *times.calls.entry(key(rule, text)).or_default() += ns;
        for rule in (0..original.rules.len()).filter(|_| !profile.is_measured()) {
            times.rules[rule] = firings(rule) * FIRING;
            texts[rule].iter().for_each(|text| add_call(rule, text, firings(rule) * CALL));
        }
        for timed in &profile.timed {
            let (ns, fired) =
                (at(&timed.ns, instance), timed.rules.iter().map(|rule| firings(*rule)).sum::<f64>());
            let called: Vec<_> =
                timed.rules.iter().flat_map(|rule| texts[*rule].iter().map(|text| (*rule, text))).collect();
            let own = if called.is_empty() { ns } else { ns.min(fired * FIRING) };
            called.iter().for_each(|(rule, text)| add_call(*rule, text, (ns - own) / called.len() as f64));
            for rule in &timed.rules {
                times.rules[*rule] +=
                    own * if fired > 0.0 { firings(*rule) / fired } else { 1.0 / timed.rules.len() as f64 };
            }
        }
        // Equal expressions in several rules share their time.
        let all: Vec<_> = texts
            .iter()
            .enumerate()
            .flat_map(|(rule, all)| all.iter().map(move |text| key(rule, text)))
            .collect();
        for (call, ns) in &mut times.calls {
            *ns /= all.iter().filter(|other| *other == call).count() as f64;
        }
        times
    }
}

impl Work {
    /// Measured nanoseconds, and weights.
    fn of_role(&self, p: &Protocol, role: RoleId) -> (f64, f64) {
        let received =
            p.relations.iter().zip(&self.inputs).filter(|(relation, _)| relation.role == Some(role));
        let rules = p.rules_of(role).map(|(id, _)| self.rules[id.index()]);
        rules.fold((0.0, received.map(|(_, weight)| weight).sum()), |sum, rule| {
            (sum.0 + rule.0, sum.1 + rule.1)
        })
    }
}

/// How rows flow through the rules that rewrites generated, for which the profile has no counts.
struct Flow<'a> {
    model: &'a Model<'a>,
    p: &'a Protocol,
    /// By rule: the relation whose rows make it fire, and the receivers of each match.
    drivers: Vec<(Option<RelId>, f64)>,
}

impl<'a> Flow<'a> {
    fn of(model: &'a Model<'a>, p: &'a Protocol) -> Flow<'a> {
        let driver =
            |rule| (walk::mentions(rule).iter().find(|m| m.drives(p)).map(|m| m.rel), model.fan_out(p, rule));
        Flow { model, p, drivers: p.rules.iter().map(driver).collect() }
    }

    /// Firings by rule, and rows by relation, at one instance.
    fn counts(&self, instance: usize) -> (Vec<f64>, Vec<f64>) {
        let (p, Model { original, profile, .. }) = (self.p, self.model);
        let profiled = |rule: &Rule| {
            let number = origin(rule)?;
            let firings = profile.firings.get(number).map_or(0.0, |all| at(all, instance));
            // After `naming`, the rule derives one event for all receivers.
            let is_named = !matches!(rule.head, Head::Send { .. });
            Some(if is_named {
                firings / self.model.fan_out(original, &original.rules[number])
            } else {
                firings
            })
        };
        let profiled: Vec<Option<f64>> = p.rules.iter().map(profiled).collect();
        let mut firings: Vec<f64> = profiled.iter().map(|firings| firings.unwrap_or(0.0)).collect();
        let mut rates = vec![0.0; p.relations.len()];
        // Generated rules form short chains.
        for _ in 0..8 {
            rates.fill(0.0);
            for (rule, firings) in p.rules.iter().zip(&firings) {
                if let Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Send { rel, .. } = rule.head {
                    rates[rel.index()] += firings;
                }
            }
            for (rel, relation) in p.relations.iter().enumerate().filter(|(_, relation)| is_input(relation)) {
                // A view that is never stored counts no firings, but the rules that its changes trigger do.
                let readers = self
                    .drivers
                    .iter()
                    .zip(&profiled)
                    .filter(|((driver, _), _)| *driver == Some(RelId(rel as u32)));
                let needed = readers.filter_map(|((_, fan_out), firings)| Some((*firings)? / fan_out));
                rates[rel] = match profile.inputs.get(&relation.name) {
                    Some(input) => at(&input.received, instance),
                    None if rates[rel] > 0.0 => rates[rel],
                    None => needed.fold(0.0, f64::max),
                };
            }
            for (i, rule) in p.rules.iter().enumerate().filter(|(i, _)| profiled[*i].is_none()) {
                let (driver, fan_out) = self.drivers[i];
                let sent = rule.head.relation().filter(|rel| is_input(p.relation(*rel)));
                let rate = driver.map_or(0.0, |rel| rates[rel.index()]) * fan_out;
                let is_new = |rel: &RelId| !profile.inputs.contains_key(&p.relation(*rel).name);
                firings[i] =
                    if rate > 0.0 { rate } else { sent.filter(is_new).map_or(0.0, |rel| rates[rel.index()]) };
            }
        }
        (firings, rates)
    }
}

impl Load {
    /// The share of a role's inputs that go to one partition under these routings, however many partitions there are.
    pub fn commonest<'r>(
        &self,
        model: &Model<'_>,
        p: &Protocol,
        routings: impl Iterator<Item = (RelId, &'r Routing)>,
    ) -> f64 {
        let routings = routings.map(|(rel, routing)| (rel, routing, self.rates[rel.index()]));
        Columns::new(p, model.profile, &self.firings).skew(routings).unwrap_or(1.0)
    }

    /// The rule of a role that takes the most time.
    pub fn costliest(&self, p: &Protocol, role: RoleId) -> Option<RuleId> {
        let original = p.rules_of(role).filter(|(_, rule)| origin(rule).is_some()).map(|(id, _)| id);
        original.max_by(|a, b| self.rules[a.index()].total_cmp(&self.rules[b.index()]))
    }
}

fn input_weight(p: &Protocol, rel: RelId, bytes: f64) -> f64 {
    match p.relation(rel).kind {
        RelationKind::Request(_) => REQUEST + BYTE * bytes,
        RelationKind::Message => RECEIVE + BYTE * bytes + buffering(p, rel),
        _ => 0.0,
    }
}

fn buffering(p: &Protocol, message: RelId) -> f64 {
    let delivery = p.relation(message).delivery;
    if delivery.ordered || delivery.logged { BUFFERED } else { 0.0 }
}

/// By rule, its expressions that call a user's function. An `on` block evaluates its prefix once, so that counts for its first
/// rule only.
fn call_texts(p: &Protocol) -> Vec<Vec<String>> {
    let mut blocks = BTreeSet::new();
    let of_rule = |rule: &Rule| {
        let shared =
            rule.on.filter(|(block, _)| !blocks.insert((rule.role, *block))).map_or(0, |(_, prefix)| prefix);
        let exprs = walk::body_exprs(&rule.body[shared..]).into_iter();
        let exprs = exprs.chain(anabranch_lang::ir::query::head_exprs(&rule.head));
        exprs.filter(|e| calls(e) > 0).map(|e| e.tokens.stream().to_string()).collect()
    };
    p.rules.iter().map(of_rule).collect()
}

pub(super) fn roles(p: &Protocol) -> impl Iterator<Item = RoleId> + use<> {
    (0..p.roles.len() as u32).map(RoleId)
}

/// The name of a role, or of the role that it is a part of.
pub(super) fn family(p: &Protocol, role: RoleId) -> &str {
    &p.role(p.family(role)).name
}
