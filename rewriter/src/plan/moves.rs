//! The rewrites that the [`search`](super::search) may take next, with memoized results.

use super::Rewrite;
use super::allocate::{Carrying, Sharding};
use super::apply::{Panicked, caught};
use super::cost::{Load, Model};
use super::origin::{apply_tagged, origin};
use super::traffic::broadcasts;
use crate::analysis::{CrossingKind, Side, Sides, walk};
use crate::cohash::uses::Uses;
use crate::cohash::{self, Assume};
use crate::routing::{Routings, is_input, over_columns, routable};
use crate::{
    Assumption, Cut, Decoupling, Moved, Naming, Outcome, Refusal, Rewritten, carry, cuts, explain, hoist,
    partial, split_message,
};
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{Column, Head, Protocol, RelId, RoleId, Routing, Rule, RuleId};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

/// How many cuts of a role are checked, those that take the most work off it first.
const CUTS_TRIED: usize = 24;
/// How many accepted splits are enough.
const SPLITS_KEPT: usize = 6;
/// How many keys are tried with a sequencer.
const SEQUENCED_KEYS: usize = 3;
/// A key does not spread if one value has this share of the inputs.
pub(super) const SKEWED: f64 = 0.75;
/// Nanoseconds for one step of a sequencer, in which all partitions wait for three rounds of messages.
const STEP: f64 = 30_000.0;
/// The CPU time of deciding whether an input must wait, as a multiple of the time to receive it.
const GATE: f64 = 0.4;
/// The same for carrying an input's rows to another partition and back: with plain and with `logged` messages.
const CARRY: [f64; 2] = [11.0, 18.0];
/// Without a profile, inputs with two keys are taken to be at most this share of all inputs.
const TWO_KEYS: f64 = 0.1;
/// Nanoseconds for which a key is away: a round trip in a local network, without and with two fsyncs.
const ROUND_TRIP: [f64; 2] = [100_000.0, 500_000.0];

/// A protocol derived from the original by splits.
pub(super) struct State {
    pub p: Protocol,
    /// The splits, each with what it assumes.
    pub steps: Vec<(Rewrite, Vec<Assumption>)>,
    pub load: Load,
}

/// A way to partition a role.
#[derive(Clone, Debug)]
pub(super) struct Key {
    pub step: Rewrite,
    pub assumptions: Vec<Assumption>,
    pub(crate) sharding: Sharding,
}

/// By the steps so far, and a role.
type Splits = HashMap<(Vec<Rewrite>, RoleId), Rc<[Rc<State>]>>;

/// What the partitionings of a role depend on.
#[derive(PartialEq, Eq, Hash)]
struct RoleSignature {
    name: String,
    shares_fate: bool,
    /// For each rule: its number in the original protocol, its head, and the relations that it reads.
    rules: Vec<(Option<usize>, Option<String>, Vec<String>)>,
}

pub(super) struct Moves<'a> {
    pub model: Model<'a>,
    /// By the steps so far, and the next one.
    results: RefCell<HashMap<Vec<Rewrite>, Option<Rc<Rewritten>>>>,
    splits: RefCell<Splits>,
    /// By the rules of a role, which splits of other roles do not change.
    keys: RefCell<HashMap<RoleSignature, Rc<[Key]>>>,
    /// The steps that panicked or gave an invalid protocol.
    pub(crate) bugs: RefCell<BTreeSet<String>>,
}

impl<'a> Moves<'a> {
    pub fn new(model: Model<'a>) -> Moves<'a> {
        Moves {
            model,
            results: RefCell::default(),
            splits: RefCell::default(),
            keys: RefCell::default(),
            bugs: RefCell::default(),
        }
    }

    /// The result of a step, if it is accepted.
    fn accepted(&self, step: &Rewrite, outcome: Outcome) -> Option<Rewritten> {
        let bug = outcome.as_ref().err().filter(|refusal| refusal.is_bug());
        let text = |bug: &Refusal| {
            format!(
                "a step `{}` of `{}`: {}",
                step.name(),
                step.role().unwrap_or_default(),
                bug.diagnostic.message
            )
        };
        self.bugs.borrow_mut().extend(bug.map(|bug| text(bug)));
        outcome.ok()
    }

    /// The candidates that `list` finds for a role, or none if it panics.
    fn listed<T>(&self, role: &str, list: impl FnOnce() -> Vec<T>) -> Vec<T> {
        let bug = |panic: Panicked| self.bugs.borrow_mut().insert(format!("some steps of `{role}`: {panic}"));
        caught(list).map_err(bug).unwrap_or_default()
    }

    /// The state after further steps, if all of them are accepted.
    pub fn after(&self, state: &State, steps: &[Rewrite]) -> Option<State> {
        let (mut p, mut taken) = (None, state.steps.clone());
        for step in steps {
            let before = p.as_ref().map_or(&state.p, |done: &Rc<Rewritten>| &done.protocol);
            // Several sequences begin with the same preparation.
            let mut results = self.results.borrow_mut();
            let result =
                results.entry(taken.iter().map(|(earlier, _)| earlier).chain([step]).cloned().collect());
            let done = result
                .or_insert_with(|| self.accepted(step, apply_tagged(before, step)).map(Rc::new))
                .clone()?;
            taken.push((step.clone(), done.justification.assumptions.clone()));
            p = Some(done);
        }
        let p = p.map_or_else(|| state.p.clone(), |done| done.protocol.clone());
        Some(State { load: self.model.load(&p), p, steps: taken })
    }

    /// The accepted splits of a role.
    pub fn splits(&self, state: &State, role: RoleId) -> Rc<[Rc<State>]> {
        let key = (Vec::from_iter(state.steps.iter().map(|(step, _)| step.clone())), role);
        if let Some(known) = self.splits.borrow().get(&key) {
            return known.clone();
        }
        let name = &state.p.role(role).name;
        let mut cuts = self.listed(name, || promising_cuts(state, role));
        cuts.extend(self.listed(name, || self.behind_split_messages(state, role)));
        cuts.sort_by(|a, b| b.0.total_cmp(&a.0));
        let accepted = cuts.into_iter().take(CUTS_TRIED).filter_map(|(_, options)| {
            options.iter().find_map(|steps| self.after(state, steps)).map(Rc::new)
        });
        let found: Rc<[Rc<State>]> = accepted.take(SPLITS_KEPT).collect();
        self.splits.borrow_mut().insert(key, found.clone());
        found
    }

    /// The cuts that become independent once a message is split by its guards, in the format of [`promising_cuts`].
    fn behind_split_messages(&self, state: &State, role: RoleId) -> Vec<(f64, Vec<Vec<Rewrite>>)> {
        let independent = |state: &State| {
            let cuts = promising_cuts(state, role)
                .into_iter()
                .filter_map(|(saving, options)| Some((saving, options.into_iter().next()?)));
            Vec::from_iter(cuts.filter(|(_, steps)| {
                matches!(steps.last(), Some(Rewrite::Split(Decoupling::Independent, _)))
            }))
        };
        let heads = |steps: &[Rewrite]| match steps.last() {
            Some(Rewrite::Split(_, cut)) => cut.heads.clone(),
            _ => Vec::new(),
        };
        let mut found = Vec::new();
        for step in split_message::candidates(&state.p, role, |id| state.load.firings[id.index()]) {
            let step = [Rewrite::SplitMessage(step)];
            let Some(prepared) = self.after(state, &step) else { continue };
            let known = Vec::from_iter(independent(state).iter().map(|(_, steps)| heads(steps)));
            let new = independent(&prepared).into_iter().filter(|(_, steps)| !known.contains(&heads(steps)));
            found.extend(new.map(|(saving, steps)| (saving, vec![[&step[..], &steps].concat()])));
        }
        found
    }

    /// The accepted partitionings of a role whose keys spread, the best first.
    pub fn keys(&self, state: &State, role: RoleId) -> Rc<[Key]> {
        let p = &state.p;
        let name = |rel: RelId| p.relation(rel).name.clone();
        let rules = p.rules_of(role).map(|(_, rule)| {
            let reads = Vec::from_iter(walk::mentions(rule).iter().map(|m| name(m.rel)));
            (origin(rule), rule.head.relation().map(name), reads)
        });
        let key = RoleSignature {
            name: p.role(role).name.clone(),
            shares_fate: p.role(role).shares_fate,
            rules: rules.collect(),
        };
        if let Some(known) = self.keys.borrow().get(&key) {
            return known.clone();
        }
        let mut found = self.listed(&p.role(role).name, || self.find_keys(state, role));
        found.retain(|key| key.sharding.commonest < SKEWED);
        // Small differences are sampling noise; `find_keys` has put the finest key first.
        found.sort_by_key(|key| {
            (
                key.sharding.steps_ns.is_some(),
                key.sharding.carrying.is_some(),
                (key.sharding.commonest * 50.0) as u32,
            )
        });
        self.keys.borrow_mut().entry(key).or_insert(found.into()).clone()
    }

    fn find_keys(&self, state: &State, role: RoleId) -> Vec<Key> {
        let (p, name) = (&state.p, &state.p.role(role).name);
        if p.role(role).partitioned || p.role(role).sequencer || p.machines.iter().any(|m| m.role == role) {
            return Vec::new();
        }
        // If ordinary operations write state that has no key, each of them would be a step of a sequencer.
        let is_total = |rel: RelId| {
            let readers = walk::readers(p, rel)
                .into_iter()
                .filter(|id| p.rules[id.index()].head.relation() != Some(rel));
            partial::accumulated(p, rel).is_some()
                && readers.map(|id| state.load.firings[id.index()]).sum::<f64>() <= 0.5
        };
        let is_keyless = |rel: RelId| {
            p.relation(rel).is_table()
                && !p.relation(rel).ghost
                && routable(p.relation(rel)).is_empty()
                && !is_total(rel)
        };
        let keyless = || {
            p.rules_of(role).filter(|(_, rule)| crate::analysis::local_head(p, rule).is_some_and(is_keyless))
        };
        let is_hot = |(id, rule): (RuleId, &Rule)| {
            let is_direct = walk::mentions(rule).iter().any(|m| is_input(p.relation(m.rel)));
            state.load.firings[id.index()] > if is_direct { 0.6 } else { 0.05 }
        };
        if keyless().any(is_hot) {
            return Vec::new();
        }
        let assume = cohash::needed_assumptions(p, role);
        let cohashed = |key: &str| Rewrite::Cohash { role: name.clone(), key: key.into(), assume };
        let (mut found, mut refused) = (Vec::new(), Vec::new());
        for candidate in cohash::find_keys_assuming(p, role, assume) {
            match candidate.verdict {
                Ok(why) => {
                    let routings = candidate.routings.0.iter().map(|(rel, routing)| (*rel, routing));
                    let commonest = state.load.commonest(&self.model, p, routings);
                    let sharding = Sharding::by(commonest);
                    found.push(Key {
                        step: cohashed(&candidate.key),
                        assumptions: why.assumptions,
                        sharding,
                    });
                }
                Err(_) => refused.extend(std::iter::once(candidate.key).chain(candidate.also)),
            }
        }
        if found.iter().any(|key| key.sharding.commonest < SKEWED) && assume == Assume::default() {
            return found;
        }
        if cohash::params::may_help(p, role) {
            let tables = || p.relations.iter().filter(|r| r.role == Some(role) && r.is_table());
            let stored = refused
                .iter()
                .filter(|key| tables().any(|table| table.columns.iter().any(|c| c.name == **key)));
            found.extend(stored.take(SEQUENCED_KEYS).find_map(|key| self.key(state, cohashed(key))));
        }
        found.extend(
            carry::candidate(p, role)
                .and_then(|key| self.key(state, Rewrite::Carry { role: name.clone(), key, assume })),
        );
        let mut uses = Uses::of(p, role);
        let mut columns: Vec<(f64, String)> =
            refused.into_iter().map(|key| (self.skew(state, &mut uses, &key), key)).collect();
        columns.sort_by(|a, b| a.0.total_cmp(&b.0));
        columns.sort_by_key(|(_, key)| explain::is_only_request_id(p, role, key));
        let sequencer = explain::sequencer(p, name);
        let sequenced = |(_, key)| {
            self.key(state, Rewrite::Partial { role: name.clone(), key, sequencer: sequencer.clone() })
        };
        found.extend(
            columns.into_iter().filter(|(skew, _)| *skew < SKEWED).take(SEQUENCED_KEYS).find_map(sequenced),
        );
        found
    }

    /// The share of a role's inputs that lack a key, or have its most frequent value. An input may have the key as a column, or determine it.
    fn skew(&self, state: &State, uses: &mut Uses<'_>, key: &str) -> f64 {
        let inferred = cohash::suggested(uses, key).unwrap_or_default();
        let by = |rel: RelId| {
            let computed = || inferred.0.get(&rel).filter(|_| uses.needs.contains_key(&rel)).cloned();
            (
                rel,
                over_columns(state.p.relation(rel), key)
                    .map(Routing::By)
                    .or_else(computed)
                    .unwrap_or(Routing::All),
            )
        };
        let routings: Vec<(RelId, Routing)> = inputs(&state.p, uses.role).map(by).collect();
        state.load.commonest(&self.model, &state.p, routings.iter().map(|(rel, routing)| (*rel, routing)))
    }

    /// The cost of the inputs with two keys. `after` is the result of `carry`.
    fn carrying(&self, state: &State, role: RoleId, key: &str, after: &Protocol) -> Carrying {
        let p = &state.p;
        let logged = |p: &Protocol| p.relations.iter().filter(|relation| relation.delivery.logged).count();
        let is_logged = logged(after) > logged(p);
        let (mut rate, mut hottest, mut received) = (0.0, 0.0, 0.0);
        for (input, columns) in carry::inputs(p, role, key) {
            let relation = p.relation(input);
            let routings = columns
                .iter()
                .filter_map(|i| over_columns(relation, &relation.columns[*i].name).map(Routing::By));
            let shares =
                routings.map(|by| state.load.commonest(&self.model, p, std::iter::once((input, &by))));
            rate += state.load.rates[input.index()];
            received += state.load.inputs[input.index()];
            hottest += state.load.rates[input.index()] * shares.fold(0.0, f64::max);
        }
        let all: f64 = inputs(p, role).map(|rel| state.load.rates[rel.index()]).sum();
        let share = if self.model.profile.is_measured() { 1.0 } else { (TWO_KEYS * all / rate).min(1.0) };
        Carrying {
            ns: share * received * CARRY[usize::from(is_logged)],
            away_ns: share * hottest * ROUND_TRIP[usize::from(is_logged && self.model.profile.durable)],
        }
    }

    /// How a partitioning step divides the work of its role. `None` if the step is refused.
    pub fn key(&self, state: &State, step: Rewrite) -> Option<Key> {
        let done = self.accepted(&step, super::apply_rewrite(&state.p, &step))?;
        let (p, after) = (&state.p, &done.protocol);
        let named = |p: &Protocol| {
            p.roles.iter().position(|role| step.role() == Some(role.name.as_str())).map(|i| RoleId(i as u32))
        };
        let (role, written) = (named(p)?, Routings::written(after, named(after)?));
        let routing = |rel: RelId| {
            written.0.iter().find(|(other, _)| after.relation(**other).name == p.relation(rel).name)
        };
        let commonest = state.load.commonest(
            &self.model,
            p,
            inputs(p, role).filter_map(|rel| Some((rel, routing(rel)?.1))),
        );
        let mut steps_ns = None;
        if let Rewrite::Partial { key, .. } = &step {
            let sequenced: Vec<RelId> = inputs(p, role).filter(|rel| routing(*rel).is_none()).collect();
            // Without a profile, an input that has the key is taken to be frequent, and any other to be rare. Every request has a
            // `req`; with that key, an input is frequent if it shares an argument with an input of the partitions.
            let has = |rel: RelId, column: &str| over_columns(p.relation(rel), column).is_some();
            let shares_argument = |rel: RelId| {
                let keyed = inputs(p, role).filter(|other| routing(*other).is_some());
                let is_role = |c: &Column| p.roles.iter().any(|role| c.ty.stream().to_string() == role.name);
                keyed
                    .flat_map(|other| &p.relation(other).columns)
                    .any(|c| c.name != "req" && !is_role(c) && has(rel, &c.name))
            };
            let is_frequent = |rel: &&RelId| {
                self.model.profile.is_measured()
                    || if key == "req" { shares_argument(**rel) } else { has(**rel, key) }
            };
            let is_queued = |rel: &RelId| done.queued_inputs.contains(&p.relation(*rel).name);
            let cost = |rel: &RelId| {
                state.load.rates[rel.index()]
                    * if is_queued(rel) { STEP } else { state.load.roles[role.index()] }
            };
            steps_ns = Some(sequenced.iter().filter(is_frequent).map(cost).sum());
        }
        let carrying = match &step {
            Rewrite::Carry { key, .. } => Some(self.carrying(state, role, key, after)),
            _ => None,
        };
        let gated = inputs(p, role).filter(|_| steps_ns.is_some() || carrying.is_some());
        let gate_ns = GATE * gated.map(|rel| state.load.inputs[rel.index()]).sum::<f64>();
        let sharding = Sharding { steps_ns, carrying, gate_ns, ..Sharding::by(commonest) };
        Some(Key { step, assumptions: done.justification.assumptions, sharding })
    }
}

fn inputs(p: &Protocol, role: RoleId) -> impl Iterator<Item = RelId> {
    let all = (0..p.relations.len() as u32).map(RelId);
    all.filter(move |rel| p.relation(*rel).role == Some(role) && is_input(p.relation(*rel)))
}

/// The cuts of a role, each with the nanoseconds that it may save and the sequences of steps that may carry it out.
fn promising_cuts(state: &State, role: RoleId) -> Vec<(f64, Vec<Vec<Rewrite>>)> {
    let (p, load, name) = (&state.p, &state.load, &state.p.role(role).name);
    let (names, total) = (Names::of(p), load.roles[role.index()]);
    let mut found = Vec::new();
    for mut cut in senders(p, role).into_iter().chain(cuts::cuts(p, name)) {
        (cut.part, cut.general) = (names.clone().declare(stem(&cut.part)), false);
        let Ok(sides) = Sides::of(p, &cut, Side::Stays) else { continue };
        if sides.crossings.iter().any(|crossing| crossing.to == Side::Stays) {
            continue;
        }
        let moved_inputs = sides.relations.iter().filter(|(_, side)| **side == Side::Moves);
        let moved: f64 = sides.rules_on(Side::Moves).map(|id| load.rules[id.index()]).sum::<f64>()
            + moved_inputs.map(|(rel, _)| load.inputs[rel.index()]).sum::<f64>();
        let has_state = sides.crossings.iter().any(|crossing| crossing.kind == CrossingKind::Level);
        let decouplings: &[Decoupling] = match (sides.crossings.len(), has_state) {
            (0, _) => &[Decoupling::Independent],
            (1, true) => &[Decoupling::InOrder, Decoupling::Monotone],
            (_, true) => &[Decoupling::Monotone],
            (_, false) => {
                &[Decoupling::Functional, Decoupling::Monotone, Decoupling::Echo, Decoupling::StateMachine]
            }
        };
        let split = |decoupling: Decoupling| Rewrite::Split(decoupling, cut.clone());
        let mut options: Vec<Vec<Rewrite>> =
            decouplings.iter().map(|decoupling| vec![split(*decoupling)]).collect();
        if let [moved] = &cut.heads[..]
            && sides.rules_on(Side::Moves).all(|id| is_output(&sides.rule(id).head))
        {
            let event = names.clone().declare(&format!("{}_due", moved.head));
            let (head, rules) = (moved.head.clone(), moved.rule.into_iter().collect());
            options.push(vec![
                Rewrite::Naming(Naming { role: name.clone(), head, rules, event }),
                split(Decoupling::Functional),
            ]);
        }
        let is_torn = |(id, rule): (RuleId, &Rule)| {
            let stays = |other: RuleId| sides.rule(other).on.map(|on| on.0) == rule.on.map(|on| on.0);
            sides.rules[&id] == Side::Moves && rule.on.is_some() && sides.rules_on(Side::Stays).any(stays)
        };
        let torn =
            p.rules_of(role).filter(|rule| is_torn(*rule)).filter_map(|(_, rule)| rule.head.relation());
        let torn: BTreeSet<&str> = torn.filter_map(|rel| p.relation(rel).name.split('.').next()).collect();
        let calculating = torn.into_iter().filter(|head| !hoist::blocks(p, name, head).is_empty());
        let calculating: Vec<Moved> =
            calculating.map(|head| Moved { head: head.into(), rule: None }).collect();
        if !calculating.is_empty() {
            let hoist = [Rewrite::hoist(name, calculating)];
            options.iter_mut().for_each(|steps| *steps = [&hoist[..], steps].concat());
        }
        // A part with little work may hold the state that keeps the rest from being partitioned.
        let has_own_state =
            sides.relations.iter().any(|(rel, side)| *side == Side::Moves && p.relation(*rel).is_table());
        let is_loose = has_own_state && sides.crossings.len() <= 1;
        let saving = if is_loose { moved.max(total / 4.0) } else { moved };
        if saving > total / 12.0 {
            found.push((saving, options));
        }
    }
    found
}

fn is_output(head: &Head) -> bool {
    matches!(head, Head::Send { .. } | Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. })
}

/// For each event that triggers a broadcast, the cut of all outputs that read only this event. Then the event crosses once.
fn senders(p: &Protocol, role: RoleId) -> Vec<Cut> {
    let statics = crate::analysis::sides::statics(p);
    let outputs = || p.rules_of(role).map(|(_, rule)| rule).filter(|rule| is_output(&rule.head));
    let mut by_event: BTreeMap<RelId, (bool, Vec<Moved>)> = BTreeMap::new();
    for rule in outputs() {
        let reads: Vec<_> = walk::mentions(rule).into_iter().filter(|m| !statics.contains(&m.rel)).collect();
        let ([event], Some(head)) = (&reads[..], rule.head.relation()) else { continue };
        let alike: Vec<_> = outputs().filter(|other| other.head.relation() == Some(head)).collect();
        let number = alike.iter().position(|other| std::ptr::eq(*other, rule)).filter(|_| alike.len() > 1);
        let group = by_event.entry(event.rel).or_default();
        group.0 |= broadcasts(p, rule);
        group.1.push(Moved { head: p.relation(head).name.clone(), rule: number });
    }
    let role = &p.role(role).name;
    let cut = |(_, heads): (bool, Vec<Moved>)| Cut {
        role: role.clone(),
        part: format!("{role}_{}", heads[0].head),
        heads,
        general: false,
        force: false,
    };
    by_event.into_values().filter(|(broadcasts, _)| *broadcasts).map(cut).collect()
}

/// A candidate's name without its distinguishing number.
fn stem(part: &str) -> &str {
    let number = |tail: &str| tail.bytes().all(|b| b.is_ascii_digit());
    part.rsplit_once('_').filter(|(_, tail)| number(tail)).map_or(part, |(stem, _)| stem)
}
