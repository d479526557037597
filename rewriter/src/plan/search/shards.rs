//! The candidate that shards the whole protocol.
//!
//! Every node of the busiest shard does the original's work for that shard's share of the requests.

use super::{Candidate, Found, LEAST_GAIN, Limits, Prediction, Search};
use crate::plan::auto::PARTITIONS;
use crate::plan::hosts;
use crate::plan::moves::SKEWED;
use crate::plan::{Plan, Rewrite, Step, emit};
use crate::shard::{self, Shard};
use anabranch_lang::ir::{Protocol, RelId, Relation, RelationKind, Routing};

/// A key is not compared with later ones if its most frequent value has less than this share.
const SPREADS: f64 = 0.2;

impl Search<'_> {
    /// Replaces a result by a sharded protocol, if that is permitted and clearly better.
    pub(super) fn or_sharded(&self, mut found: Found, limits: &Limits) -> Found {
        let original = &self.subject.original;
        let fitting = limits.nodes.map(|budget| budget / self.one_shard().nodes.max(1));
        // A protocol that is sharded already needs no step.
        let mut options = Vec::from_iter(original.is_sharded().then(|| (None, Vec::new(), original.clone())));
        for step in shard::candidates(original).into_iter().map(Shard::by) {
            let Ok(done) = shard::shard(original, &step) else { continue };
            options.push((Some(Rewrite::Shard(step)), done.justification.assumptions, done.protocol));
        }
        options.retain(|(.., sharded)| self.hottest(sharded) < SKEWED);
        options.sort_by(|a, b| self.hottest(&a.2).max(SPREADS).total_cmp(&self.hottest(&b.2).max(SPREADS)));
        for (step, assumptions, sharded) in options {
            let shards = self.best_shards(&sharded, fitting);
            let prediction = self.with_shards(&sharded, shards.max(1));
            if prediction.gain >= self.least_gain().max(LEAST_GAIN * found.prediction.gain)
                && step.iter().all(|step| limits.permit(step, &assumptions, &mut found.withheld))
            {
                let mut plan = self.plan(&self.unchanged());
                plan.name = format!("{}_sharded", original.name);
                plan.steps = step.into_iter().map(|rewrite| Step { rewrite, place: 0..0 }).collect();
                for role in &original.roles {
                    plan.roles.entry(role.name.clone()).or_default().partitions = Some(shards);
                }
                return Found { plan, prediction, assumptions: assumptions.into_iter().collect(), ..found };
            }
        }
        found
    }

    /// The number of shards to plan, if the budget has room for `fitting`.
    fn best_shards(&self, sharded: &Protocol, fitting: Option<u32>) -> u32 {
        let Some(hosts) = self.subject.sizes.hosts else { return fitting.unwrap_or(PARTITIONS) };
        let (hottest, deployed) = (self.hottest(sharded), self.deployed_shards().max(1));
        // Shards can be multiplied, but not merged.
        let counts = (deployed..=hosts.workers().min(fitting.unwrap_or(u32::MAX))).step_by(deployed as usize);
        let scored = counts.map(|shards| (hosts::score(self.shards_cost(hottest, shards), shards), shards));
        scored.min_by(|a, b| a.0.total_cmp(&b.0)).map_or(deployed, |(_, shards)| shards)
    }

    /// Like [`Search::cost`], if the most frequent key has the share `hottest` of the requests.
    fn shards_cost(&self, hottest: f64, shards: u32) -> f64 {
        let even = (1.0 - hottest) / f64::from(shards);
        let shares = (0..shards).map(|shard| if shard == 0 { hottest + even } else { even });
        self.cost(&self.single_shard(), &Vec::from_iter(shares))
    }

    /// [`Search::predict`] for a plan whose result is `sharded`.
    pub(super) fn predict_shards(
        &self,
        sharded: &Protocol,
        plan: &Plan,
        budgets: &[u32],
    ) -> (Prediction, Vec<Prediction>) {
        let planned = sharded.roles.first().map_or(1, |role| emit::partitions(sharded, plan, role));
        let each = self.one_shard().nodes.max(1);
        let others = budgets
            .iter()
            .filter(|budget| **budget >= each)
            .map(|budget| self.with_shards(sharded, budget / each));
        (self.with_shards(sharded, planned), others.collect())
    }

    pub(super) fn deployed_shards(&self) -> u32 {
        self.subject
            .sizes
            .partitions
            .values()
            .copied()
            .max()
            .filter(|_| self.subject.original.is_sharded())
            .unwrap_or(1)
    }

    /// The prediction for a number of shards.
    pub(super) fn with_shards(&self, sharded: &Protocol, shards: u32) -> Prediction {
        let hottest = self.hottest(sharded);
        let share = hottest + (1.0 - hottest) / f64::from(shards);
        let mut prediction = self.one_shard();
        for role in &mut prediction.roles {
            (role.ns, role.partitions) = (role.ns * share, Some(shards));
        }
        let [before, after] =
            [self.deployed_shards(), shards].map(|n| self.shards_cost(hottest, n).max(1e-9));
        Prediction { gain: before / after, nodes: prediction.nodes.saturating_mul(shards), ..prediction }
    }

    fn one_shard(&self) -> Prediction {
        self.prediction(&self.single_shard())
    }

    fn single_shard(&self) -> Candidate {
        let Candidate { state, keys, demands, partitions, .. } = self.unchanged();
        Candidate::new(state, keys, demands, vec![1; partitions.len()])
    }

    /// The share of the requests that have the most frequent key.
    fn hottest(&self, sharded: &Protocol) -> f64 {
        let is_keyed = |(_, r): &(RelId, &Relation)| {
            matches!((&r.kind, &r.routing), (RelationKind::Request(_), Some(Routing::By(_))))
        };
        // Sharding keeps the numbers of the relations.
        let routings = (0..).map(RelId).zip(&sharded.relations).filter(is_keyed);
        let routings = Vec::from_iter(routings.filter_map(|(id, r)| Some((id, r.routing.as_ref()?))));
        match routings.iter().any(|(_, routing)| matches!(routing, Routing::By(e) if e.var.is_none())) {
            true => self.subject.profile.hottest_command_key,
            false => self.start.load.commonest(&self.moves.model, &self.start.p, routings.into_iter()),
        }
    }
}
