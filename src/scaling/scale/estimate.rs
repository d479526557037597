//! What `scale` says before it builds: the plan and the gain that the rules suggest, and how long it will take.

use super::measure::Bench;
use crate::exit::{Exit, Result};
use crate::scaling::rewrite::{Original, choose};
use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_rewriter::plan::search::{Grant, LEAST_GAIN, Limits, Prediction, Search};
use anabranch_rewriter::plan::{Derivation, Plan};
use anabranch_rewriter::{Assumption, explain, shard};

/// CPU seconds for compiling the dependencies of a worker, and each copy of the crate and of a rule. They were measured
/// with the crate of `anabranch new` and the library's protocols.
const DEPENDENCIES: f64 = 100.0;
const COPY: f64 = 3.0;
const RULE: f64 = 0.3;
/// Cargo's builds gain little from more cores than this.
const USEFUL_CORES: usize = 6;

/// Prints the estimate, or that of the kept plan. Without hosts, fails if no profile could lead to a plan.
pub fn plan(bench: &Bench<'_>, limits: &Limits, kept: Option<&(Plan, Derivation)>) -> Result<()> {
    let (original, subject) = (bench.original, bench.original.estimated(bench.sizes.clone()));
    let search = Search::new(&subject);
    if let Some((plan, derivation)) = kept {
        show(derivation, &super::predict(&search, plan, &[])?.0);
        return Ok(());
    }
    let found = search.best(limits);
    if found.prediction.gain >= LEAST_GAIN {
        // The search with the profile reports a refusal, if it chooses the same plan.
        let derivation = anabranch_rewriter::plan::apply(&original.as_deployed(), &found.plan);
        derivation.iter().for_each(|derivation| show(derivation, &found.prediction));
        return Ok(());
    }
    let has_hosts = bench.sizes.hosts.is_some();
    if !has_hosts && limits.nodes == Some(search.original().nodes) {
        let message = format!(
            "no plan raises the throughput of `{}`: it uses all nodes already\n  help: pass a larger `--nodes`",
            original.base.name
        );
        return Err(Exit::Violation.error(message));
    }
    let offers = choose::offers(&search, limits, &found);
    if !has_hosts && !can_change(original, limits) {
        choose::explain_no_gain(original, &found, &offers);
        let message = format!(
            "no plan raises the throughput of `{}`: no rewrite's preconditions hold, so nothing is built\n  \
             help: `anabranch explain --details {}` gives the reasons",
            original.base.name,
            original.file.display()
        );
        return Err(Exit::Violation.error(message));
    }
    println!("estimated: no plan gains, unless the profile shows other costs than the rules suggest");
    println!("{}", choose::bottleneck(original, &found.prediction));
    offers.iter().for_each(|offer| println!("More is possible: {}", offer.text()));
    Ok(())
}

fn show(derivation: &Derivation, prediction: &Prediction) {
    (1..).zip(&derivation.steps).for_each(|(n, step)| println!("{n}. {}", step.justification.title));
    let partitions =
        prediction.roles.iter().filter_map(|role| Some(format!("{} of `{}`", role.partitions?, role.role)));
    let partitions = Vec::from_iter(partitions).join(", ");
    let partitions = if partitions.is_empty() { partitions } else { format!("; partitions: {partitions}") };
    println!("estimated: {:.2}× on {} nodes{partitions}", prediction.gain, prediction.nodes);
}

/// Whether the protocol can get more partitions, or a rewrite's preconditions hold. That depends on no profile.
fn can_change(original: &Original, limits: &Limits) -> bool {
    let p: &Protocol = &original.as_deployed();
    let is_granted = |assumed: &[Assumption]| {
        assumed.iter().filter_map(Grant::of).all(|grant| limits.grants.contains(&grant))
    };
    let can_shard = |key: &shard::ShardKey| {
        !(matches!(key, shard::ShardKey::Machine(_)) && original.machine_without_key().is_some())
            && shard::shard(p, &shard::Shard::by(key.clone()))
                .is_ok_and(|done| is_granted(&done.justification.assumptions))
    };
    let can_rewrite = |role| {
        let options = explain::rewrite_options(p, role);
        options.iter().any(|option| option.verdict.as_ref().is_ok_and(|why| is_granted(&why.assumptions)))
    };
    p.roles.iter().any(|role| role.partitioned)
        || shard::candidates(p).iter().any(can_shard)
        || (0..p.roles.len() as u32).map(RoleId).any(can_rewrite)
}

/// Says how long the builds will take. Without a stored profile, there is one more copy to build.
pub fn build_time(bench: &Bench<'_>, has_profile: bool) -> String {
    let is_first = !bench.package.target.join("release/build/anabranch-verifier").exists();
    // The measured copy has the rules twice.
    let (copies, expansions) = if has_profile { (1.0, 2.0) } else { (2.0, 3.0) };
    let own = copies * COPY + expansions * RULE * bench.original.base.rules.len() as f64;
    let cores = std::thread::available_parallelism().map_or(1, usize::from).min(USEFUL_CORES);
    let seconds = (own + if is_first { DEPENDENCIES } else { 0.0 }) / (cores as f64).powf(0.85);
    let what = if is_first { "your crate, the runtime and the verifier" } else { "your crate" };
    let more = if is_first { ", plus the time of your other dependencies" } else { "" };
    format!(
        "Compiling {what} will take about {:.0} s{more}. Comparing and measuring take about a minute.",
        (seconds / 10.0).ceil() * 10.0
    )
}
