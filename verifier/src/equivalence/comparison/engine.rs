//! Runs the [stages](super::stages) of a comparison, and applies the methods of comparison to their cases.

use super::growth::Lists;
use super::lockstep::{self, Conditions};
use super::order::Order;
use super::result::FIXED;
use super::stages::{self, Cases, Scratch};
use super::{Checked, Evidence, Options, Systems};
use crate::equivalence::effects::{self, Effects, Possible};
use crate::equivalence::exhaustive::{WIDER, all_or_some, widen};
use crate::equivalence::scopes::{
    FaultProfile, Firings, each_role, fault_profiles, layout, required_timers, sizes, timers,
};
use crate::equivalence::script::{Template, script};
use crate::equivalence::timed::{self, Faults, Profile};
use crate::equivalence::walk::{End, Uniform};
use crate::equivalence::{Budget, Compared, Pair, Verdict, Worlds, progress, statistical};
use crate::model::retries::outlast_clients;
use crate::model::{Scope, SetupError};
use crate::random::Rng;
use crate::workload::{Call, Requests};
use anabranch_core::data::Schema;
use anabranch_core::node::Layout;
use anabranch_lang::ir::{Protocol, RelId, Relation, RelationKind, RoleId};
use std::collections::BTreeMap;

/// Worlds are dropped once they cache this number of node states, since each state holds a whole engine.
const KNOWN_STATES: usize = 20_000;
/// Runs of the new protocol whose effects are compared in one scope.
const EFFECT_RUNS: usize = 8;

/// Instances by role.
pub(super) type Size = BTreeMap<String, u32>;

/// The key of a cached pair of worlds. Crashes change what a tick may do, so scopes with crashes use separate worlds.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Variant {
    pub size: Size,
    pub reading: usize,
    pub crashes: bool,
}

/// A comparison in progress.
pub(super) struct Comparison<'a> {
    read: &'a dyn Fn(usize) -> &'a Systems,
    pub(crate) readings: usize,
    pub requests: &'a Requests,
    pub options: &'a Options,
    pub base: &'a Protocol,
    pub derived: &'a Protocol,
    /// The role that receives each request.
    pub roles: Vec<usize>,
    pub sizes: Vec<Size>,
    /// The index of the size with one instance of each role, if there is one.
    pub smallest: usize,
    /// The maximum number of states in one search of the original.
    pub states: usize,
    pub order: Order<'a>,
    /// Whether the original has finitely many states although its timers fire freely.
    pub(crate) is_finite: bool,
    pub(crate) effects: Effects,
    /// Timers after which rules have forgotten a request.
    forgetting: Vec<String>,
    /// The selected worlds. `others` holds the rest of this stage's worlds. All of them cache computed ticks.
    pub worlds: Worlds,
    variant: Variant,
    others: BTreeMap<Variant, Worlds>,
    pub checked: Checked,
    pub rng: Rng,
    /// The cost at which this stage began, and at which it ends.
    pub began: usize,
    pub until: usize,
    pub scratch: Scratch,
    /// The sequences that have grown so far.
    pub(crate) grown: Lists,
    /// Whether concurrent clients or effects were too large to explore, so that timed runs must compare them.
    pub(crate) needs_races: bool,
    /// The cost of a request in both protocols together, once it is known.
    pub(crate) request_cost: usize,
}

impl<'a> Comparison<'a> {
    /// Prepares a comparison, and determines the timers that responses need. That work is bounded, and not charged.
    pub fn new(
        read: &'a dyn Fn(usize) -> &'a Systems,
        readings: usize,
        requests: &'a Requests,
        options: &'a Options,
        mut checked: Checked,
    ) -> Result<Comparison<'a>, SetupError> {
        let (base, derived) = (&*read(0).base.protocol, &*read(0).derived.protocol);
        let role = |name: &str| request(base, name).and_then(|r| r.role).map_or(0, RoleId::index);
        let (roles, sizes) =
            (Vec::from_iter(requests.all.iter().map(|r| role(&r.name))), sizes(options, base, derived)?);
        let smallest = sizes.iter().position(|size| size.values().all(|n| *n == 1)).unwrap_or(0);
        let variant = Variant { size: sizes[smallest].clone(), reading: 0, crashes: false };
        let (states, mut worlds) =
            ((options.budget / 20).clamp(3000, 30_000), new_worlds(read(0), false, &variant, options)?);
        worlds.base.cost_limit = cost_limit(options);
        let alone = Vec::from_iter((0..requests.all.len().min(4)).map(|kind| {
            let (mut rng, layout) = (Rng::new(options.seed), &worlds.base.system.layout);
            script(requests, Template::alone(kind), layout, &roles, &mut rng).remove(0).remove(0)
        }));
        // A sharded protocol is never searched.
        let (required, is_finite) = match derived.is_sharded() {
            true => (Default::default(), true),
            false => required_timers(&mut worlds, &alone, options, states / 4)?,
        };
        checked.timers_limited = !is_finite || !options.limits.is_empty();
        Ok(Comparison {
            read,
            readings,
            requests,
            options,
            base,
            derived,
            roles,
            sizes,
            smallest,
            states,
            order: Order::new(requests, fault_profiles(base, &required, is_finite, options), options),
            is_finite,
            effects: Effects::of(base),
            forgetting: outlast_clients(&read(0).base, &Scope::default()),
            worlds,
            variant,
            others: BTreeMap::new(),
            checked,
            rng: Rng::new(options.seed),
            began: 0,
            until: 0,
            scratch: Scratch::default(),
            grown: Lists::default(),
            needs_races: false,
            request_cost: 0,
        })
    }

    /// Runs each stage that applies, until there is a difference.
    pub fn run(mut self) -> Result<Checked, SetupError> {
        let table = match self.checked.named {
            _ if self.derived.is_sharded() => &stages::GENERATED[..1],
            true => stages::NAMED,
            false => stages::GENERATED,
        };
        self.checked.left_out = stages::left_out(&self);
        let table = if self.options.only_settled { &table[..1] } else { table };
        for (index, stage) in table.iter().enumerate() {
            if self.checked.different.is_some()
                || self.options.without == Some(stage.name)
                || !(stage.applies)(&self)
            {
                continue;
            }
            let (share, began) = ((stage.share)(&self), self.checked.cost);
            let note = |c: &Comparison<'_>| {
                let percent = (100 * (c.checked.cost - began) / share.max(1)).min(99);
                progress::note(|| {
                    format!(
                        "stage {} of {} ({}), {percent}% of its budget",
                        index + 1,
                        table.len(),
                        stage.name
                    )
                });
            };
            note(&self);
            self.reset_worlds(Variant {
                size: self.sizes[self.smallest].clone(),
                reading: 0,
                crashes: false,
            })?;
            self.scratch = Scratch::default();
            let scopes = if let Cases::Scopes(list) = stage.cases { list(&mut self) } else { Vec::new() };
            self.repeat(share, &mut |c, number| {
                note(c);
                match stage.cases {
                    Cases::Each(case) => case(c, number),
                    Cases::Scopes(_) => scopes.get(number).map_or(Ok(false), |scope| {
                        c.alternate_partitions();
                        c.search(scope)
                    }),
                }
            })?;
            self.checked.stage = self.checked.different.as_ref().map(|_| stage.name);
        }
        Ok(self.checked)
    }

    /// Runs cases 0, 1, … until one returns false or finds a difference, or `share` is spent. A case may move [`Comparison::until`].
    pub fn repeat(&mut self, share: usize, case: &mut stages::Case<'_>) -> Result<(), SetupError> {
        let outer = (self.began, self.until);
        (self.began, self.until) = (self.checked.cost, self.checked.cost.saturating_add(share));
        let mut number = 0;
        while self.checked.different.is_none() && self.checked.cost < self.until && case(self, number)? {
            number += 1;
        }
        (self.began, self.until) = outer;
        Ok(())
    }

    /// Selects the worlds for the following cases.
    pub fn select(&mut self, size: &Size, reading: usize, crashes: bool) -> Result<(), SetupError> {
        let variant = Variant { size: size.clone(), reading, crashes };
        if self.others.values().chain([&self.worlds]).map(|worlds| worlds.derived.effort().1).sum::<usize>()
            > KNOWN_STATES
        {
            return self.reset_worlds(variant);
        }
        if variant != self.variant {
            let known = self.others.remove(&variant);
            let worlds =
                known.map_or_else(|| new_worlds((self.read)(reading), false, &variant, self.options), Ok)?;
            self.others.insert(
                std::mem::replace(&mut self.variant, variant),
                std::mem::replace(&mut self.worlds, worlds),
            );
        }
        Ok(())
    }

    fn reset_worlds(&mut self, variant: Variant) -> Result<(), SetupError> {
        self.others.clear();
        self.worlds = new_worlds((self.read)(variant.reading), false, &variant, self.options)?;
        self.variant = variant;
        Ok(())
    }

    /// Worlds like the selected ones, in which the original's `forget` rules are delayed.
    fn late_worlds(&self) -> Result<Worlds, SetupError> {
        let mut late = new_worlds((self.read)(self.variant.reading), true, &self.variant, self.options)?;
        late.mirror(self.worlds.base.system.mirrored);
        Ok(late)
    }

    pub(crate) fn durable_tables(&self) -> &'a [(RelId, Vec<Schema>)] {
        &(self.read)(0).durable_tables
    }

    /// Whether the new protocol must settle exactly as the original does.
    pub(crate) fn is_rewrite(&self) -> bool {
        self.options.tables.is_some() || self.derived.is_sharded()
    }

    fn has_forget(&self) -> bool {
        (self.read)(0).late.is_some()
    }

    pub(crate) fn is_partitioned(&self) -> bool {
        self.derived.roles.iter().any(|role| role.partitioned)
    }

    /// Switches the partition that the next script's first request goes to.
    pub(crate) fn alternate_partitions(&mut self) {
        self.worlds.mirror(self.is_partitioned() && !self.worlds.base.system.mirrored);
    }

    /// A size with this number of instances of each role, if the `require`s permit one.
    pub fn uniform(&self, instances: u32) -> Option<Size> {
        each_role(self.options, self.base, self.derived, &|_| instances).ok()
    }

    pub fn layout(&self, size: usize) -> Layout {
        layout(self.base, &self.sizes[size], &self.options.partitions)
    }

    /// A script for the selected worlds.
    pub fn script(&self, template: Template, rng: &mut Rng) -> Vec<Vec<Call>> {
        script(self.requests, template, &self.worlds.base.system.layout, &self.roles, rng)
    }

    pub fn scope(&self, clients: &[Vec<Call>], template: Template, profile: &FaultProfile) -> Scope {
        // Requests of two clients may share a tick, which shows if a rule counts or numbers them.
        let meet = template.clients > 1 && template.crashes == 0;
        // A timer that has another name in the new protocol fires freely there.
        let both = timers(self.derived);
        let shared = |firings: &Firings| {
            let is_shared = |name: &String| both.contains(name) || self.options.limits.contains_key(name);
            firings.iter().filter(|(name, _)| is_shared(name)).map(|(name, n)| (name.clone(), *n)).collect()
        };
        Scope {
            clients: clients.to_vec(),
            crashes: template.crashes,
            timers: template.timers,
            limits: shared(&profile.firings),
            limits_after_crash: shared(&profile.limits_after_crash),
            crashing_role: profile.crashing_role.clone(),
            quiescent_crashes: profile.quiescent_crashes,
            slow_clients: true,
            random_values: if (self.read)(0).base.analyses().compares_random_values { 2 } else { 1 },
            repeats: self.options.repeats,
            early_repeats: self.options.repeats.saturating_sub(1),
            together: self.options.together.max(if meet { 2 } else { 0 }),
            ..Scope::default()
        }
    }

    /// A scope with only the timers that responses need. Any node may crash.
    pub(crate) fn plain_scope(&self, clients: &[Vec<Call>], crashes: u32, pause: u64) -> Scope {
        let timers = self.options.timers.unwrap_or(0);
        let template = Template { clients: clients.len(), crashes, timers, ..Template::alone(0) };
        Scope {
            pause,
            crashing_role: None,
            ..self.scope(clients, template, &self.order.fault_profiles(&template)[0])
        }
    }

    /// Compares a scope exhaustively, and records it unless the original has too many states. Returns whether it was recorded.
    pub fn search(&mut self, scope: &Scope) -> Result<bool, SetupError> {
        let compared = self.explore(scope, true, false, self.options.seed)?;
        let fits = !compared.open[0];
        if fits {
            self.record(scope, compared);
        } else if self.checked.named {
            self.checked.open.get_or_insert("the original has too many states".into());
        }
        Ok(fits)
    }

    /// Like `search`, for a client that waits for all messages before each request. Without that wait, the original too
    /// may give a response that lacks a change still in flight.
    pub(crate) fn search_quiescent(&mut self, scope: &Scope) -> Result<bool, SetupError> {
        let fits = self.search(&Scope { quiescent_crashes: true, settled: true, ..scope.clone() })?;
        if self.checked.different.is_some() {
            self.checked.evidence = Evidence::AtRest;
        }
        Ok(fits)
    }

    pub fn record(&mut self, scope: &Scope, compared: Compared) {
        self.checked.crashes |= scope.crashes > 0;
        self.checked.add_search(&scope.clients, compared);
        self.checked.add_worlds(&self.worlds);
    }

    /// Compares a scope as [`all_or_some`] does. Without `all`, the new protocol has only random runs.
    pub fn explore(
        &mut self,
        scope: &Scope,
        all: bool,
        last: bool,
        seed: u64,
    ) -> Result<Compared, SetupError> {
        let (total, states) = (self.options.budget, self.states);
        // Named requests have the whole budget.
        let (limits, budget) = match self.checked.named {
            true => ((4 * total, 4 * total), Budget { derived: total / 10, base: total / 10 }),
            false => (
                (cost_limit(self.options), 2 * states),
                Budget { derived: usize::from(all) * states / 5, base: states },
            ),
        };
        (self.worlds.base.cost_limit, self.worlds.derived.cost_limit) = limits;
        let compare = |worlds: &mut Worlds, scope: &Scope, budget, last| {
            worlds.again(scope)?;
            Ok::<_, SetupError>((
                all_or_some(worlds, budget, states / 3, last, seed),
                limits_text(&worlds.base.scope),
            ))
        };
        let (mut compared, mut note) = compare(&mut self.worlds, scope, budget, last)?;
        // A crash that is irrelevant to the difference would mislead the reader.
        if compared.verdict.refuted() && scope.crashes > 0 {
            let simpler = compare(
                &mut self.worlds,
                &Scope { crashes: 0, limits_after_crash: BTreeMap::new(), ..scope.clone() },
                budget,
                false,
            )?;
            if simpler.0.verdict.refuted() {
                (compared, note) = simpler;
            }
        }
        // A `forget` may happen late or never, even if the client waits. Keep the difference if that is too large to
        // explore.
        if compared.verdict.refuted() && self.has_forget() {
            let (scope, budget) =
                (Scope { settled: false, ..scope.clone() }, Budget { base: 8 * budget.base, ..budget });
            let (late, _) = compare(&mut self.late_worlds()?, &scope, budget, false)?;
            compared =
                Compared { cost: compared.cost + late.cost, ..if late.open[0] { compared } else { late } };
        }
        if let Verdict::Counterexample(found) = &mut compared.verdict {
            found.client_view += &note;
        }
        // Rules that have forgotten a request answer its retry again, but no client waits that long.
        let may_fire = |timer: &String| {
            scope.limits.get(timer) != Some(&0) || scope.limits_after_crash.get(timer) > Some(&0)
        };
        let is_resent = |r: &Relation| matches!(&r.kind, RelationKind::Request(request) if request.resend);
        let is_forgotten = |name: &mut String| {
            request(self.base, name).is_some_and(is_resent) && self.forgetting.iter().any(may_fire)
        };
        compared.ambiguous_request.take_if(is_forgotten);
        Ok(compared)
    }

    /// Compares a timed run of one client.
    pub fn timed(
        &mut self,
        calls: Vec<Call>,
        pause: u64,
        faults: Faults,
        redundant: &[u64],
        rng: &mut Rng,
    ) -> Result<bool, SetupError> {
        let (clients, may_crash) = ([calls], matches!(faults, Faults::Any | Faults::Loss));
        timed::prepare(&mut self.worlds.derived, &clients, pause, may_crash)?;
        let longest = timed::prepare(&mut self.worlds.base, &clients, pause, may_crash)?;
        let profile = Profile::random(&self.worlds.base, longest, faults, redundant, rng);
        self.sample(&clients, profile, rng).map(|()| true)
    }

    fn sample(
        &mut self,
        clients: &[Vec<Call>],
        profile: Profile<'_>,
        rng: &mut Rng,
    ) -> Result<(), SetupError> {
        self.checked.add_sample(clients, statistical::single(&mut self.worlds, profile, rng)?);
        self.checked.add_worlds(&self.worlds);
        self.checked.long_runs += 1;
        Ok(())
    }

    /// Compares timed runs of concurrent clients.
    pub(crate) fn race(&mut self, clients: &[Vec<Call>], warm: bool) -> Result<(), SetupError> {
        let left = self.until.saturating_sub(self.checked.cost);
        let mut outcome =
            statistical::concurrent(&mut self.worlds, clients, &self.effects, warm, left, &mut self.rng)?;
        if outcome.different.is_some() && self.has_forget() {
            self.checked.cost += outcome.cost;
            outcome = statistical::concurrent(
                &mut self.late_worlds()?,
                clients,
                &self.effects,
                warm,
                usize::MAX,
                &mut self.rng,
            )?;
        }
        self.checked.add_sample(clients, outcome);
        self.checked.add_worlds(&self.worlds);
        Ok(())
    }

    /// Runs a long sequence in both protocols. Requests whose responses diverge are compared by the strongest method that fits.
    pub fn lockstep(&mut self, calls: Vec<Call>, conditions: &Conditions) -> Result<bool, SetupError> {
        let diverging =
            lockstep::diverging(&mut self.worlds, calls, conditions, &mut self.rng, &mut self.checked.cost)?;
        self.checked.cost += FIXED;
        self.checked.lockstep += 1;
        self.checked.add_worlds(&self.worlds);
        diverging.map_or(Ok(()), |calls| self.confirm(calls, conditions)).map(|()| true)
    }

    /// Compares requests whose responses diverged in one run, by the strongest method that fits.
    pub fn confirm(&mut self, calls: Vec<Call>, conditions: &Conditions) -> Result<(), SetupError> {
        let clients = [calls];
        // A sharded protocol is never searched.
        if self.derived.is_sharded() {
            (self.scratch.too_large, self.scratch.too_large_quiescent) = (true, true);
        }
        let scope = Scope {
            quiescent_crashes: true,
            ..self.plain_scope(&clients, conditions.restart.is_some().into(), conditions.pause)
        };
        self.scratch.too_large = self.scratch.too_large || !self.is_finite || !self.search(&scope)?;
        if self.checked.different.is_none() {
            self.scratch.too_large_quiescent =
                self.scratch.too_large_quiescent || !self.search_quiescent(&scope)?;
        }
        if self.checked.different.is_none() && self.scratch.too_large_quiescent {
            conditions.prepare(&mut self.worlds.derived, &clients[0])?;
            let (profile, mut rng) =
                (conditions.prepare(&mut self.worlds.base, &clients[0])?, Rng::new(self.rng.word()));
            self.sample(&clients, profile, &mut rng)?;
        }
        Ok(())
    }

    /// Compares the effects of random runs with all effects of the original. Returns false if the original is too large.
    pub(crate) fn compare_effects(&mut self, scope: &Scope) -> Result<bool, SetupError> {
        let budget = (self.options.budget / 10).max(5000);
        self.worlds.again(scope)?;
        self.checked.cost += FIXED;
        let Some(possible) =
            Possible::of(&mut self.worlds.base, &self.effects, budget, &mut self.checked.cost)
        else {
            return Ok(false);
        };
        for _ in 0..EFFECT_RUNS {
            let run = Uniform::new(30).run(
                &mut self.worlds.derived,
                &self.effects,
                &mut self.rng,
                &mut self.checked.cost,
            );
            let complete = run.is_complete(&mut self.worlds.derived);
            if matches!(run.end, End::Halted(_)) {
                continue;
            }
            if possible.instead_of(&run, complete).is_none() {
                self.checked.events.retain(|event| run.emitted.iter().all(|(name, _)| name != event));
                continue;
            }
            // The difference must persist in a wider scope, and with delayed `forget` rules.
            let mut wide = self.late_worlds()?;
            wide.again(scope)?;
            widen(&mut wide.base, &wide.derived);
            let possible =
                Possible::of(&mut wide.base, &self.effects, budget * WIDER as usize, &mut self.checked.cost);
            self.checked.undecided += usize::from(possible.is_none());
            if let Some(instead) = possible.as_ref().and_then(|possible| possible.instead_of(&run, complete))
            {
                let mut found =
                    effects::difference(&mut self.worlds.derived, &self.base.name, &run, complete, &instead);
                found.client_view += &limits_text(scope);
                (self.checked.different, self.checked.in_effects) = (Some(found), true);
                self.checked.add_worlds(&self.worlds);
            }
            break;
        }
        Ok(true)
    }
}

fn request<'p>(p: &'p Protocol, name: &str) -> Option<&'p Relation> {
    p.relations.iter().find(|r| r.name == name && matches!(r.kind, RelationKind::Request(_)))
}

/// The maximum cost of one search of the original. Its ticks are cached, so the number of states does not bound the
/// cost.
fn cost_limit(options: &Options) -> usize {
    options.budget.clamp(50_000, 500_000)
}

/// With `late`, the original's `forget` rules are delayed, if it has any.
fn new_worlds(
    systems: &Systems,
    late: bool,
    variant: &Variant,
    options: &Options,
) -> Result<Worlds, SetupError> {
    let [base, derived] = [systems.late.as_ref().filter(|_| late).unwrap_or(&systems.base), &systems.derived]
        .map(|system| system.clone().sized(layout(&system.protocol, &variant.size, &options.partitions)));
    Worlds::new(&Pair { base, derived, scope: Scope::default() })
}

/// The limits on timers, for a difference: with more firings the original might have that history, too.
fn limits_text(scope: &Scope) -> String {
    let list =
        |firings: &Firings| Vec::from_iter(firings.iter().map(|(name, n)| format!("{name}={n}"))).join(",");
    let after = if scope.crashes == 0 || scope.limits_after_crash.is_empty() {
        String::new()
    } else {
        format!("; after a crash: {}", list(&scope.limits_after_crash))
    };
    match scope.limits.is_empty() {
        true => String::new(),
        false => format!(
            "  timer firings are limited in both protocols (`--firings`): {}{after}\n",
            list(&scope.limits)
        ),
    }
}
