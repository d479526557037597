//! Searches for the plan with the highest predicted throughput under a budget of nodes.
//!
//! A beam search over splits. Each candidate is completed by partitioning every role that has a key which spreads, and by
//! dividing the budget among the roles. Only roles that then limit the throughput, and cannot be partitioned, are split
//! further: partitions share all of a role's work, while a split adds messages. The asymmetric rewrite is never chosen,
//! because responses would wait for a further round trip.
//!
//! Sharding the whole protocol is a separate candidate, since it excludes all other steps.
//!
//! With [`Sizes::hosts`], the busiest worker limits the throughput instead of the busiest node, and the budget is used only
//! as far as that worker's load clearly falls.

mod shards;

pub use super::hosts::Hosts;

use super::allocate::{self, Demand, Sharding};
use super::auto::PARTITIONS;
use super::cost::{Model, family, roles};
use super::footprint::Footprint;
use super::hosts::{self, Family};
use super::moves::{Key, Moves, State};
use super::origin::{apply_tagged, origin, tagged};
use super::profile::Profile;
use super::{Plan, Rewrite, Step, apply};
use crate::Assumption;
use crate::routing::Routings;
use anabranch_lang::ir::{Head, Protocol, RoleId, RuleId};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// How many candidates are extended in each round.
const BEAM: usize = 2;
/// The most splits in a plan.
const DEPTH: usize = 6;
/// Without a budget, the partitions of a role that carries rows. Fewer would gain little beyond what carrying costs.
const CARRYING_PARTITIONS: u32 = 8;
/// The factor that a split must gain to be worth its latency and its nodes.
const SPLIT_PENALTY: f64 = 1.06;
/// The least predicted gain for which a plan is proposed.
pub const LEAST_GAIN: f64 = 1.1;
/// The same on shared hosts. Smaller gains come from evening out workers that are all busy, and the smaller batches of
/// the partitions cost more than that.
const LEAST_GAIN_ON_HOSTS: f64 = 1.25;
/// On shared hosts, partitioning adds at most this many nodes for each worker.
const NODES_PER_WORKER: u32 = 2;

/// A kind of assumption that only the user can make.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub enum Grant {
    /// A key identifies one row for all time.
    Keys,
    /// Nothing depends on how soon a timer fires.
    Timers,
    /// A `forget` rule may see its event late.
    Forget,
    /// Partitions may have clocks of their own.
    Clocks,
    /// Partitions may crash separately.
    Crashes,
    /// Requests with different keys commute, so the protocol may be [sharded](crate::shard).
    Commute,
    /// A total that clients can make large does not overflow.
    Overflow,
}

impl Grant {
    /// All of them, with the words that `--assume` takes.
    pub const ALL: [(Grant, &'static str); 7] = [
        (Grant::Keys, "keys"),
        (Grant::Timers, "timers"),
        (Grant::Forget, "forget"),
        (Grant::Clocks, "clocks"),
        (Grant::Crashes, "crashes"),
        (Grant::Commute, "commute"),
        (Grant::Overflow, "overflow"),
    ];

    /// The grants that the words of `--assume` give. Shards share no fate or clock, so `commute` includes `crashes` and `clocks`.
    pub fn named(words: &[String]) -> BTreeSet<Grant> {
        let given = Grant::ALL.into_iter().filter(|(_, word)| words.iter().any(|given| given == word));
        let included = |(grant, _)| match grant {
            Grant::Commute => vec![grant, Grant::Clocks, Grant::Crashes],
            _ => vec![grant],
        };
        given.flat_map(included).collect()
    }

    /// The grant that an assumption needs, if any.
    pub fn of(assumption: &Assumption) -> Option<Grant> {
        match assumption {
            Assumption::Key { .. } => Some(Grant::Keys),
            Assumption::Timer { .. } => Some(Grant::Timers),
            Assumption::Late { .. } => Some(Grant::Forget),
            Assumption::Clocks { .. } => Some(Grant::Clocks),
            Assumption::Crashes { .. } => Some(Grant::Crashes),
            Assumption::Commute { .. } => Some(Grant::Commute),
            Assumption::Overflow { .. } => Some(Grant::Overflow),
            _ => None,
        }
    }

    /// Its word for `--assume`.
    pub fn word(self) -> &'static str {
        Grant::ALL[self as usize].1
    }
}

/// The requests of the original that lead to a rule which reads the clock, among the rules that are now those of `role`.
pub fn reading_the_clock(original: &Protocol, scaled: &Protocol, role: &str) -> Vec<String> {
    let whole = roles(scaled).find(|id| scaled.role(*id).name == role).map_or(role, |id| family(scaled, id));
    let (effects, traffic) =
        (crate::obligations::Effects::of(original), super::traffic::Traffic::of(original));
    let readers = (0..)
        .map(RuleId)
        .zip(effects)
        .filter(|(_, e)| e.clock.is_some() && family(original, e.rule.role) == whole);
    Vec::from_iter(readers.flat_map(|(rule, _)| traffic.requests_firing(rule)).collect::<BTreeSet<String>>())
}

/// The constraints on a plan.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// The budget. Without one, every role that can be partitioned gets [`PARTITIONS`] partitions.
    pub nodes: Option<u32>,
    /// The assumptions that it may make.
    pub grants: BTreeSet<Grant>,
    /// Steps that it must not take with these heads. [`Search::refute`] also recognises a step whose heads have changed.
    pub refuted_steps: Vec<Rewrite>,
    /// Assumptions that a run has contradicted.
    pub refuted_assumptions: Vec<Assumption>,
}

/// The numbers of nodes of the original's deployment, and the machines for them.
#[derive(Clone, Debug, Default)]
pub struct Sizes {
    /// By role, excluding parts.
    pub instances: BTreeMap<String, u32>,
    /// By role that is already partitioned; 1 if absent.
    pub partitions: BTreeMap<String, u32>,
    /// By role or part that sets `replicas`.
    pub replicas: BTreeMap<String, u32>,
    /// The hosts that the original and every plan run on. Without them, each node or replica has a machine.
    pub hosts: Option<Hosts>,
}

impl Sizes {
    /// Whether any role is replicated.
    pub fn has_replicas(&self) -> bool {
        self.replicas.values().any(|n| *n > 1)
    }

    /// The replicas of each node of a role of the original, or of a scaled protocol. A part defaults to its role's.
    pub fn replicas_of(&self, p: &Protocol, role: RoleId) -> u32 {
        self.replicas.get(&p.role(role).name).or(self.replicas.get(family(p, role))).copied().unwrap_or(1)
    }
}

/// The cost model's prediction for a deployment.
#[derive(Clone, Debug)]
pub struct Prediction {
    /// The throughput relative to the original's, on the same hosts or with a machine for each node.
    pub gain: f64,
    /// All nodes, sequencers included. Each replica counts as one.
    pub nodes: u32,
    /// Each role and part, but no sequencer.
    pub roles: Vec<RoleCost>,
    /// The index of the role that limits the throughput.
    pub bottleneck: usize,
}

/// A role in a [`Prediction`].
#[derive(Clone, Debug)]
pub struct RoleCost {
    /// Its name.
    pub role: String,
    /// Partitions per instance; `None` if it is not partitioned.
    pub partitions: Option<u32>,
    /// Nanoseconds per operation at its busiest node.
    pub ns: f64,
    /// Its most expensive rule, in the original protocol.
    pub costliest: Option<RuleId>,
}

/// The result of a search.
#[derive(Clone, Debug)]
pub struct Found {
    /// The best plan. It has no steps if nothing gains.
    pub plan: Plan,
    /// Its predicted performance.
    pub prediction: Prediction,
    /// The assumptions of its steps.
    pub assumptions: BTreeSet<Assumption>,
    /// For each step that was skipped because grants were missing, those grants.
    pub withheld: BTreeSet<BTreeSet<Grant>>,
}

/// A protocol prepared for a [`Search`].
#[derive(Debug)]
pub struct Subject {
    original: Protocol,
    tagged: Protocol,
    profile: Profile,
    sizes: Sizes,
}

impl Subject {
    /// The profile's rules are numbered as in `original`.
    pub fn new(original: &Protocol, profile: Profile, sizes: Sizes) -> Subject {
        Subject { original: original.clone(), tagged: tagged(original), profile, sizes }
    }
}

/// A search that caches its checks, so that repeating it with other limits is quick.
pub struct Search<'a> {
    subject: &'a Subject,
    moves: Moves<'a>,
    start: Rc<State>,
    refuted: RefCell<Vec<Footprint>>,
}

/// A state, completed by partitioning.
struct Candidate {
    state: Rc<State>,
    keys: Vec<Option<Key>>,
    demands: Vec<Demand>,
    partitions: Vec<u32>,
    costs: Vec<f64>,
}

impl<'a> Search<'a> {
    /// Calibrates the cost model.
    pub fn new(subject: &'a Subject) -> Search<'a> {
        let model = Model::new(&subject.tagged, &subject.profile, &subject.sizes.instances);
        let start = State { load: model.load(&subject.tagged), p: subject.tagged.clone(), steps: Vec::new() };
        Search { subject, moves: Moves::new(model), start: Rc::new(start), refuted: RefCell::default() }
    }

    /// The bugs of the rewriter that searches have met since the last call. They went on without those steps.
    pub fn take_bugs(&self) -> BTreeSet<String> {
        self.moves.bugs.take()
    }

    /// Excludes the last of these steps from all later results, whichever steps come before it there.
    pub fn refute(&self, steps: &[Rewrite]) {
        let Some((last, earlier)) = steps.split_last() else { return };
        let then = |p: Protocol, step: &Rewrite| apply_tagged(&p, step).ok().map(|done| done.protocol);
        let footprint = earlier.iter().try_fold(self.subject.tagged.clone(), then).and_then(|before| {
            Some(Footprint::of(&self.subject.tagged, &before, &then(before.clone(), last)?, last))
        });
        self.refuted.borrow_mut().extend(footprint);
    }

    fn is_refuted(&self, before: &State, after: &State, step: &Rewrite) -> bool {
        let repeats =
            |refuted| Footprint::of(&self.subject.tagged, &before.p, &after.p, step).repeats(refuted);
        self.refuted.borrow().iter().any(repeats)
    }

    /// The original as it is deployed.
    pub fn original(&self) -> Prediction {
        match self.subject.original.is_sharded() {
            true => self.with_shards(&self.subject.original, self.deployed_shards()),
            false => self.prediction(&self.unchanged()),
        }
    }

    /// The plan that changes nothing.
    pub fn unchanged_plan(&self) -> Found {
        self.unchanged_found(BTreeSet::new())
    }

    /// The best plan within the limits.
    pub fn best(&self, limits: &Limits) -> Found {
        self.or_sharded(self.best_by_role(limits), limits)
    }

    /// The best plan that splits and partitions single roles.
    fn best_by_role(&self, limits: &Limits) -> Found {
        if self.subject.original.is_sharded() {
            return self.unchanged_plan();
        }
        let mut withheld = BTreeSet::new();
        let mut all = Vec::from_iter(self.complete(self.start.clone(), limits, &mut withheld).map(Rc::new));
        let (mut beam, mut idle_rounds) = (all.clone(), 0);
        for _ in 0..DEPTH {
            let mut next = Vec::new();
            for (parent, role) in
                beam.iter().flat_map(|parent| parent.stuck().into_iter().map(move |role| (parent, role)))
            {
                for state in self.moves.splits(&parent.state, role).iter() {
                    let mut new = state.steps[parent.state.steps.len()..].iter();
                    if new.all(|(step, assumptions)| {
                        !self.is_refuted(&parent.state, state, step)
                            && limits.permit(step, assumptions, &mut withheld)
                    }) {
                        next.extend(self.complete(state.clone(), limits, &mut withheld).map(Rc::new));
                    }
                }
            }
            next.sort_by(|a, b| a.pressure().total_cmp(&b.pressure()));
            // The same splits in another order.
            next.dedup_by(|a, b| (a.pressure() - b.pressure()).abs() < 1e-6);
            let least = all.iter().map(|c| c.pressure()).fold(f64::INFINITY, f64::min);
            idle_rounds =
                if next.first().is_some_and(|c| c.pressure() < 0.97 * least) { 0 } else { idle_rounds + 1 };
            beam = next.iter().take(BEAM).cloned().collect();
            all.extend(next);
            if idle_rounds == 2 {
                break;
            }
        }
        all.sort_by(|a, b| self.score(a).total_cmp(&self.score(b)));
        let gaining = all.iter().filter(|candidate| self.prediction(candidate).gain >= self.least_gain());
        // Keys were checked for each role separately. Only applying the whole plan shows whether they are compatible.
        let mut accepted = gaining.filter_map(|candidate| {
            let plan = self.plan(candidate);
            let steps = apply(&self.subject.original, &plan).ok()?.steps;
            let assumptions = steps.into_iter().flat_map(|step| step.justification.assumptions);
            let assumptions: BTreeSet<Assumption> = assumptions.collect();
            let is_granted =
                assumptions.iter().filter_map(Grant::of).all(|grant| limits.grants.contains(&grant));
            is_granted.then(|| (plan, self.prediction(candidate), assumptions))
        });
        match accepted.next() {
            Some((plan, prediction, assumptions)) => Found { plan, prediction, assumptions, withheld },
            None => self.unchanged_found(withheld),
        }
    }

    fn least_gain(&self) -> f64 {
        self.subject.sizes.hosts.map_or(LEAST_GAIN, |_| LEAST_GAIN_ON_HOSTS)
    }

    /// The nanoseconds per operation of the busiest worker, or without hosts of the busiest node. The candidate's nodes
    /// exist once for each shard, with that shard's share of their work.
    fn cost(&self, candidate: &Candidate, shares: &[f64]) -> f64 {
        let Some(hosts) = self.subject.sizes.hosts else {
            return candidate.highest() * shares.iter().copied().fold(0.0, f64::max);
        };
        let (Candidate { demands, partitions, costs, .. }, p) = (candidate, &candidate.state.p);
        let of_shard = |share: &f64| {
            let mut families = vec![Family::default(); p.roles.len()];
            for role in roles(p) {
                let (family, i) = (&mut families[p.family(role).index()], role.index());
                family.instances = demands[i].instances;
                family.nodes.extend(demands[i].each_node(partitions[i], costs[i]).map(|ns| ns * share));
            }
            families
        };
        let is_durable = p.relations.iter().any(|r| r.durable) || p.machines.iter().any(|m| m.durable);
        let has_wal = is_durable && self.subject.profile.durable;
        hosts.busiest_worker(shares.iter().flat_map(of_shard).collect(), has_wal)
    }

    /// Lower is better.
    fn score(&self, candidate: &Candidate) -> f64 {
        let splits = candidate.state.p.roles.iter().filter(|role| role.part_of.is_some()).count();
        let cost = self.cost(candidate, &[1.0]) * SPLIT_PENALTY.powi(splits as i32);
        let nodes = allocate::nodes(&candidate.demands, &candidate.partitions);
        self.subject.sizes.hosts.map_or(cost, |_| hosts::score(cost, nodes))
    }

    fn unchanged_found(&self, withheld: BTreeSet<BTreeSet<Grant>>) -> Found {
        let (plan, prediction) = (self.plan(&self.unchanged()), self.original());
        Found { plan, prediction, assumptions: BTreeSet::new(), withheld }
    }

    /// Predicts a plan's performance: with its own numbers of partitions, and with the best numbers for each budget
    /// that is large enough. `None` if the model cannot evaluate the plan.
    pub fn predict(&self, plan: &Plan, budgets: &[u32]) -> Option<(Prediction, Vec<Prediction>)> {
        let derivation = apply(&self.subject.original, plan).ok()?;
        if derivation.protocol.is_sharded() {
            return Some(self.predict_shards(&derivation.protocol, plan, budgets));
        }
        let steps = derivation.steps.into_iter().map(|step| step.rewrite);
        let (partitionings, splits): (Vec<Rewrite>, Vec<Rewrite>) = steps.partition(Rewrite::is_partitioning);
        let state = Rc::new(self.moves.after(&self.start, &splits)?);
        let mut keys = vec![None; state.p.roles.len()];
        for step in partitionings {
            let role = state.p.roles.iter().position(|role| step.role() == Some(role.name.as_str()))?;
            let key = self.moves.key(&state, step)?;
            keys[role] = Some(Key { sharding: Sharding { is_built: true, ..key.sharding }, ..key });
        }
        let demands = self.demands(&state, &keys);
        let planned = state.p.roles.iter().zip(&demands).map(|(role, demand)| {
            let partitions = plan.roles.get(&role.name).and_then(|size| size.partitions);
            demand.sharding.map_or(1, |_| partitions.unwrap_or(PARTITIONS))
        });
        let with = |partitions| {
            self.prediction(&Candidate::new(state.clone(), keys.clone(), demands.clone(), partitions))
        };
        let others = budgets.iter().filter_map(|budget| allocate::allocate(&demands, *budget));
        Some((with(planned.collect()), others.map(with).collect()))
    }

    fn unchanged(&self) -> Candidate {
        let (state, deployed) = (self.start.clone(), &self.subject.sizes.partitions);
        let keys = vec![None; state.p.roles.len()];
        let partitions =
            state.p.roles.iter().map(|role| deployed.get(&role.name).copied().unwrap_or(1)).collect();
        let demands = self.demands(&state, &keys);
        Candidate::new(state, keys, demands, partitions)
    }

    fn complete(
        &self,
        state: Rc<State>,
        limits: &Limits,
        withheld: &mut BTreeSet<BTreeSet<Grant>>,
    ) -> Option<Candidate> {
        let key = |role| {
            let keys = self.moves.keys(&state, role);
            let mut keys = keys.iter().filter(|key| !self.is_refuted(&state, &state, &key.step));
            keys.find(|key| limits.permit(&key.step, &key.assumptions, withheld)).cloned()
        };
        let mut keys: Vec<Option<Key>> = roles(&state.p).map(key).collect();
        let demands = self.demands(&state, &keys);
        let partitions = match (self.subject.sizes.hosts, limits.nodes) {
            (Some(hosts), budget) => {
                let fewest = allocate::nodes(&demands, &vec![1; demands.len()]);
                let useful = fewest.saturating_add(hosts.workers().saturating_mul(NODES_PER_WORKER));
                let scored =
                    allocate::growth(&demands, useful.min(budget.unwrap_or(useful))).map(|partitions| {
                        let candidate =
                            Candidate::new(state.clone(), keys.clone(), demands.clone(), partitions);
                        (self.score(&candidate), candidate.partitions)
                    });
                scored.min_by(|a, b| a.0.total_cmp(&b.0))?.1
            }
            (None, Some(budget)) => allocate::allocate(&demands, budget)?,
            (None, None) => {
                let usual =
                    |sharding: Sharding| sharding.carrying.map_or(PARTITIONS, |_| CARRYING_PARTITIONS);
                let all = Vec::from_iter(demands.iter().map(|demand| demand.sharding.map_or(1, usual)));
                let (whole, divided) =
                    (allocate::costs(&demands, &vec![1; all.len()]), allocate::costs(&demands, &all));
                (0..all.len()).map(|role| if divided[role] < whole[role] { all[role] } else { 1 }).collect()
            }
        };
        keys.iter_mut().zip(&partitions).filter(|(_, n)| **n == 1).for_each(|(key, _)| *key = None);
        Some(Candidate::new(state, keys, demands, partitions))
    }

    fn demands(&self, state: &State, keys: &[Option<Key>]) -> Vec<Demand> {
        let (p, model) = (&state.p, &self.moves.model);
        let instances = |role| model.instances.get(family(p, role)).copied().unwrap_or(1);
        let mut peers = vec![BTreeMap::new(); p.roles.len()];
        for (rule, _) in p.rules.iter().zip(&state.load.firings).filter(|(_, firings)| **firings > 0.01) {
            let Head::Send { rel, to, .. } = &rule.head else { continue };
            let Some(receiver) = p.relation(*rel).role else { continue };
            let is_local = to.tokens.stream().to_string() == "me";
            for (one, other) in [(rule.role, receiver), (receiver, rule.role)] {
                let known: &mut u32 = peers[one.index()].entry(other.index()).or_default();
                *known = (*known).max(if is_local { 1 } else { instances(other) });
            }
        }
        let demand = |(role, peers): (RoleId, BTreeMap<usize, u32>)| {
            let as_written = (p.role(role).partitioned && !p.is_sharded()).then(|| {
                let routings = Routings::written(p, role);
                let commonest = state.load.commonest(model, p, routings.0.iter().map(|(rel, by)| (*rel, by)));
                Sharding { is_built: true, ..Sharding::by(commonest) }
            });
            let sharding = as_written.or(keys[role.index()].as_ref().map(|key| key.sharding));
            Demand {
                instances: instances(role),
                replicas: self.subject.sizes.replicas_of(p, role),
                ns: state.load.roles[role.index()],
                peers: peers.into_iter().collect(),
                sharding,
            }
        };
        roles(p).zip(peers).map(demand).collect()
    }

    fn prediction(&self, candidate: &Candidate) -> Prediction {
        let Candidate { state, keys, demands, partitions, costs } = candidate;
        let role = |id: RoleId| RoleCost {
            role: state.p.role(id).name.clone(),
            partitions: (state.p.role(id).partitioned || keys[id.index()].is_some())
                .then_some(partitions[id.index()]),
            ns: costs[id.index()],
            costliest: state
                .load
                .costliest(&state.p, id)
                .and_then(|rule| origin(&state.p.rules[rule.index()]))
                .map(|n| RuleId(n as u32)),
        };
        Prediction {
            gain: self.cost(&self.unchanged(), &[1.0]).max(1e-9) / self.cost(candidate, &[1.0]).max(1e-9),
            nodes: allocate::nodes(demands, partitions),
            roles: roles(&state.p).map(role).collect(),
            bottleneck: costs.iter().position(|ns| *ns >= candidate.highest()).unwrap_or(0),
        }
    }

    fn plan(&self, candidate: &Candidate) -> Plan {
        let name = &self.subject.original.name;
        let mut plan =
            Plan { protocol: Some(name.clone()), name: format!("{name}_scaled"), ..Plan::default() };
        let splits = candidate.state.steps.iter().map(|(step, _)| step);
        let steps = splits.chain(candidate.keys.iter().flatten().map(|key| &key.step));
        plan.steps = steps.map(|step| Step { rewrite: step.clone(), place: 0..0 }).collect();
        for (role, instances) in &self.subject.sizes.instances {
            plan.roles.entry(role.clone()).or_default().instances = Some(*instances);
        }
        for role in self.prediction(candidate).roles.into_iter().filter(|role| role.partitions.is_some()) {
            plan.roles.entry(role.role).or_default().partitions = role.partitions;
        }
        plan
    }
}

impl Limits {
    /// Whether a step may be taken. Records the grants that it lacks.
    fn permit(
        &self,
        step: &Rewrite,
        assumptions: &[Assumption],
        withheld: &mut BTreeSet<BTreeSet<Grant>>,
    ) -> bool {
        // A part's name depends on the steps before it.
        let is_same = |refuted: &Rewrite| match (refuted, step) {
            (Rewrite::Split(a, one), Rewrite::Split(b, other)) => a == b && one.heads == other.heads,
            (Rewrite::Hoist(one), Rewrite::Hoist(other)) => one.heads == other.heads,
            (Rewrite::SplitMessage(one), Rewrite::SplitMessage(other)) => {
                one.message == other.message && one.heads == other.heads
            }
            _ => refuted == step,
        };
        if self.refuted_steps.iter().any(is_same)
            || assumptions.iter().any(|a| self.refuted_assumptions.contains(a))
        {
            return false;
        }
        let lacking: BTreeSet<Grant> =
            assumptions.iter().filter_map(Grant::of).filter(|g| !self.grants.contains(g)).collect();
        let is_permitted = lacking.is_empty();
        withheld.extend((!is_permitted).then_some(lacking));
        is_permitted
    }
}

impl Candidate {
    fn new(
        state: Rc<State>,
        keys: Vec<Option<Key>>,
        demands: Vec<Demand>,
        partitions: Vec<u32>,
    ) -> Candidate {
        Candidate { costs: allocate::costs(&demands, &partitions), state, keys, demands, partitions }
    }

    fn highest(&self) -> f64 {
        self.costs.iter().copied().fold(0.0, f64::max)
    }

    /// Like [`Candidate::highest`], but it also falls when only one of two equal bottlenecks is relieved.
    fn pressure(&self) -> f64 {
        self.costs.iter().map(|ns| ns.powi(4)).sum::<f64>().powf(0.25)
    }

    /// The busiest roles that more partitions would not relieve.
    fn stuck(&self) -> Vec<RoleId> {
        let is_stuck = |role: &RoleId| {
            let divides = |sharding: Sharding| {
                sharding.commonest < 0.2 && sharding.steps_ns.is_none_or(|ns| ns < self.highest() / 4.0)
            };
            self.costs[role.index()] >= 0.8 * self.highest()
                && !self.state.p.role(*role).partitioned
                && !self.demands[role.index()].sharding.is_some_and(divides)
        };
        let mut stuck: Vec<RoleId> = roles(&self.state.p).filter(is_stuck).collect();
        stuck.sort_by(|a, b| self.costs[b.index()].total_cmp(&self.costs[a.index()]));
        stuck.truncate(2);
        stuck
    }
}
