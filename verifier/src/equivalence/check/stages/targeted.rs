//! Stages for what short lists and their responses do not show: effects, concurrent clients of a large protocol, the spelling of
//! texts, and counters that reach a constant.

use super::{Stages, sized};
use crate::equivalence::check::{Checked, Evidence, FIXED, Two};
use crate::equivalence::effects::{self, Possible, Run};
use crate::equivalence::long::Settled;
use crate::equivalence::long::concurrent::{self, Aspect};
use crate::equivalence::script::{Between, Plan, plans, repeated_script, respelled_script, script};
use crate::equivalence::{MORE, Worlds, lockstep, widen};
use crate::random::Dice;
use crate::workload::text::has_text;
use crate::world::{Call, Scope};
use std::collections::BTreeSet;

/// Runs of the new protocol whose effects are compared in one scope.
const EFFECT_RUNS: usize = 8;
/// Lists of requests that are tried beyond the budget, as long as no concurrent history was compared.
const ATTEMPTS: usize = 4;
/// Requests are repeated to cross constants from the first to the second of these. Short lists cross smaller ones.
const CROSSED: [i128; 2] = [3, 100];
/// Requests in a list with respelled texts.
const RESPELLED: usize = 12;

impl Stages<'_> {
    /// Compares effects, and concurrent histories where the exhaustive stages could not. `grown` are lists that lead somewhere;
    /// `pairs_fit` is false if some pair of concurrent requests was too large to explore.
    pub(super) fn effects_and_races(
        &self,
        checked: &mut Checked,
        grown: &[Vec<Call>],
        pairs_fit: bool,
    ) -> Result<(), String> {
        let (wanted, layout) = (self.wanted, self.layout(self.smallest));
        let mut dice = Dice::part(wanted.seed, 1);
        let mut drawn = |plan: Plan| {
            self.chosen(&script(self.requests, plan, &layout, &self.roles, &mut dice), plan.crashes, 0)
        };
        let mut effects_fit = true;
        if !self.effects.is_empty() {
            // Three times each, since an argument such as 0 hides a wrong factor.
            let kinds = self.requests.all.len();
            let alone = (0..3 * kinds).map(|number| Plan::alone(number % kinds).fixed(wanted));
            let mut scopes = Vec::from_iter(alone.map(&mut drawn));
            scopes.extend(grown.iter().map(|calls| self.chosen(std::slice::from_ref(calls), 0, 0)));
            let scopes = scopes.into_iter().chain(plans(self.requests, wanted).into_iter().map(drawn));
            effects_fit = self.compare_effects(
                checked,
                self.smallest,
                scopes.take(wanted.scripts.unwrap_or(usize::MAX)),
            )?;
            // Where timers are limited, only random runs show that an effect is missing.
            effects_fit &= self.ends;
        }
        if wanted.scripts.is_none() && (checked.lacks_concurrency() || !pairs_fit || !effects_fit) {
            self.random_races(checked)?;
        }
        Ok(())
    }

    /// Compares the effects in scopes of one size, for a tenth of the budget. Returns whether the first scope could be explored.
    pub(super) fn compare_effects(
        &self,
        checked: &mut Checked,
        size: usize,
        scopes: impl Iterator<Item = Scope>,
    ) -> Result<bool, String> {
        if self.effects.is_empty() || checked.different.is_some() {
            return Ok(true);
        }
        let (share, mut dice) = (self.wanted.budget / 10, Dice::part(self.wanted.seed, 2));
        let (mut pair, until, budget) = (self.worlds((size, 0))?, checked.looked + share, share.max(5000));
        for (number, scope) in scopes.enumerate() {
            if number > 0 && checked.is_done(until) {
                break;
            }
            pair.mirror(self.partitioned && number % 2 == 1);
            pair.again(&scope)?;
            checked.looked += FIXED;
            let Some(possible) = Possible::of(&mut pair.base, &self.effects, budget, &mut checked.looked)
            else {
                if number == 0 {
                    return Ok(false);
                }
                continue;
            };
            for _ in 0..EFFECT_RUNS {
                let run =
                    effects::random_run(&mut pair.derived, &self.effects, &mut dice, &mut checked.looked);
                let Some(run) = run else { continue };
                if possible.instead_of(&run).is_some() {
                    self.confirm_effects(checked, &mut pair, size, &scope, &run, budget * MORE as usize)?;
                    break;
                }
                checked.events.retain(|event| run.emitted.iter().all(|(name, _)| name != event));
            }
        }
        Ok(true)
    }

    /// Reports the effects of a run as a difference, unless the original has them in a wider scope, or with a late `forget`.
    fn confirm_effects(
        &self,
        checked: &mut Checked,
        pair: &mut Worlds,
        size: usize,
        scope: &Scope,
        run: &Run,
        budget: usize,
    ) -> Result<(), String> {
        // A late `forget` may also come at once, so that variant has all runs of the original.
        let Two { base, derived, late } = (self.read)(0);
        let mut wide = sized(&self.sizes[size], late.as_ref().unwrap_or(base), derived, self.wanted)?;
        wide.mirror(pair.base.system.mirrored);
        wide.again(scope)?;
        widen(&mut wide.base, &wide.derived);
        let Some(possible) = Possible::of(&mut wide.base, &self.effects, budget, &mut checked.looked) else {
            checked.undecided += 1;
            return Ok(());
        };
        if let Some(instead) = possible.instead_of(run) {
            let mut found = effects::difference(&mut pair.derived, &self.base.name, run, &instead);
            found.talk += &super::bounds(scope);
            (checked.different, checked.in_effects) = (Some(found), true);
            checked.saw(pair);
        }
        Ok(())
    }

    /// [Random runs](concurrent) of two or three clients. They get a third of the budget if no other stage has compared a
    /// concurrent history, and otherwise a tenth.
    fn random_races(&self, checked: &mut Checked) -> Result<(), String> {
        let (wanted, mut dice) = (self.wanted, Dice::part(self.wanted.seed, 3));
        let until = checked.looked + wanted.budget / if checked.lacks_concurrency() { 3 } else { 10 };
        let kind = |name: &String| self.requests.all.iter().position(|request| request.name == *name);
        let unmet = Vec::from_iter(checked.unmet.iter().map(|(a, b)| [kind(a), kind(b), None]));
        for number in 0usize.. {
            let insists = checked.lacks_concurrency() && number < ATTEMPTS;
            if checked.different.is_some() || checked.looked >= until && !insists {
                break;
            }
            let variant = (number % self.sizes.len(), number % self.readings);
            let first = unmet.get(number).copied().unwrap_or([None; 3]);
            let plan =
                Plan { first, requests: 3, clients: if number % 3 == 2 { 2 } else { 3 }, ..Plan::alone(0) };
            let plan =
                Plan { requests: wanted.clients.unwrap_or(0).max(plan.requests), ..plan }.fixed(wanted);
            // Equal requests contend for one key, but only distinct ones show in which order they took effect.
            let (layout, draws) = (self.layout(variant.0), if number.is_multiple_of(2) { 32 } else { 1 });
            let lists = (0..draws).map(|_| script(self.requests, plan, &layout, &self.roles, &mut dice));
            let clients = lists.max_by_key(|clients| distinct(clients)).unwrap_or_default();
            let (mut pair, left) = (self.worlds(variant)?, until.saturating_sub(checked.looked));
            let warm = number.is_multiple_of(2);
            let mut raced = concurrent::compare(&mut pair, &clients, &self.effects, warm, left, &mut dice)?;
            // The language also permits a `forget` that happens late, so the difference must stand against that, too.
            if raced.different.is_some()
                && let Two { late: Some(late), derived, .. } = (self.read)(variant.1)
            {
                checked.looked += raced.looked;
                pair = sized(&self.sizes[variant.0], late, derived, wanted)?;
                raced = concurrent::compare(&mut pair, &clients, &self.effects, warm, usize::MAX, &mut dice)?;
            }
            checked.looked += raced.looked + FIXED;
            checked.undecided += raced.undecided;
            checked.events.retain(|event| !raced.effects.contains(event));
            checked.count(clients.iter().flatten().map(|call| call.request.clone()), &raced.answered);
            checked.saw(&pair);
            if clients.len() > 1 && raced.compared > 0 {
                checked.concurrent += raced.compared;
                checked.raced += raced.compared;
                checked.met(&clients);
            }
            if let Some((found, aspect, runs)) = raced.different {
                (checked.different, checked.evidence) = (Some(found), Evidence::Sample(runs));
                checked.in_effects = aspect == Aspect::Effects;
            }
        }
        Ok(())
    }

    /// Lists whose texts differ in case and in surrounding spaces, for a twentieth of the budget.
    pub(super) fn respelled_lists(&self, checked: &mut Checked) -> Result<(), String> {
        let mut args = self.requests.all.iter().flat_map(|request| &request.args);
        if !args.any(|(_, schema)| has_text(schema)) {
            return Ok(());
        }
        let (until, layout) = (checked.looked + self.wanted.budget / 20, self.layout(self.smallest));
        let (mut dice, mut fit) = (Dice::part(self.wanted.seed, 4), [self.ends, true]);
        while !checked.is_done(until) {
            let calls = respelled_script(self.requests, RESPELLED, &layout, &self.roles, &mut dice);
            self.in_lockstep(checked, calls, &mut fit, &mut dice)?;
        }
        Ok(())
    }

    /// Lists that repeat a request until a counter has crossed a constant of the rules, for a tenth of the budget. `cost` estimates
    /// what one request costs in both protocols together.
    pub(super) fn repeated_lists(&self, checked: &mut Checked, cost: usize) -> Result<(), String> {
        checked.not_crossed = self.requests.integers().range(CROSSED[0]..).copied().collect();
        let constants = Vec::from_iter(checked.not_crossed.range(..=CROSSED[1]).copied());
        let (until, layout) = (checked.looked + self.wanted.budget / 10, self.layout(self.smallest));
        let (mut dice, mut fit) = (Dice::part(self.wanted.seed, 5), [self.ends, true]);
        let betweens =
            Vec::from_iter((0..self.requests.all.len()).map(|kind| Between::all(self.requests, kind)));
        let most = betweens.iter().map(Vec::len).max().unwrap_or(0);
        // Every constant is crossed once before any is crossed in another way.
        let rounds = (0..3).flat_map(|round| (0..most).map(move |place| (round, place)));
        for (round, place) in rounds {
            for &constant in &constants {
                let times = constant as usize;
                if checked.is_done(until.saturating_sub(times * cost * betweens.len())) {
                    break;
                }
                for (kind, betweens) in betweens.iter().enumerate() {
                    let Some(between) = betweens.get(place).filter(|_| checked.different.is_none()) else {
                        continue;
                    };
                    let calls = repeated_script(
                        self.requests,
                        (kind, between),
                        times,
                        round,
                        &layout,
                        &self.roles,
                        &mut dice,
                    );
                    self.in_lockstep(checked, calls, &mut fit, &mut dice)?;
                }
                checked.not_crossed.remove(&constant);
            }
        }
        Ok(())
    }

    /// Runs a list once in both protocols, in the smallest size, and compares it further if the responses diverge.
    fn in_lockstep(
        &self,
        checked: &mut Checked,
        calls: Vec<Call>,
        fit: &mut [bool; 2],
        dice: &mut Dice,
    ) -> Result<(), String> {
        let (variant, how) = ((self.smallest, 0), Settled { pause: 0, restart: None });
        let mut pair = self.worlds(variant)?;
        let parting = lockstep::parting_of(&mut pair, calls, how, dice, &mut checked.looked)?;
        self.after_lockstep(checked, &mut pair, variant, parting, fit, dice)
    }
}

/// The number of distinct requests that some clients send.
fn distinct(clients: &[Vec<Call>]) -> usize {
    BTreeSet::from_iter(clients.iter().flatten().map(|call| (&call.request, &call.args))).len()
}
