//! Chooses the best plan of a search that the comparison with the original does not refute.

use super::compare::plan_of;
use super::{Comparison, Original};
use crate::exit::{Exit, Result, describe, usage};
use anabranch_lang::ir::RoleId;
use anabranch_rewriter::plan::search::{Found, Grant, LEAST_GAIN, Limits, Prediction, Search, Sizes};
use anabranch_rewriter::plan::{self, Derivation};
use anabranch_rewriter::{Assumption, explain};
use std::collections::BTreeSet;

/// The maximum number of plans that are compared.
const ATTEMPTS: usize = 6;

/// A plan whose result may be written.
pub struct Chosen {
    pub found: Found,
    pub derivation: Derivation,
    /// A summary of what the comparison covered.
    pub checked: String,
}

/// The gain that a plan could reach with more assumptions.
pub struct Offer {
    pub gain: f64,
    /// The arguments of `--assume`.
    pub grants: String,
    pub assumptions: Vec<Assumption>,
}

impl Offer {
    /// Describes the offer, as in: 2.1× with `--assume keys`, if …
    pub fn text(&self) -> String {
        let assumptions: Vec<String> = self.assumptions.iter().map(ToString::to_string).collect();
        format!(
            "{:.1}× predicted with `--assume {}`, if {}",
            self.gain,
            self.grants,
            assumptions.join("; and if ")
        )
    }
}

/// Refuses a node budget that is too small for the original's instances.
pub fn check_budget(original: &Original, sizes: &Sizes, nodes: u32) -> Result<()> {
    let p = &original.base;
    let instances = |role: RoleId| {
        sizes.instances[&p.role(p.family(role)).name].saturating_mul(sizes.replicas_of(p, role))
    };
    let roles = || (0..p.roles.len() as u32).map(RoleId);
    let needed: u32 = roles().map(instances).sum();
    let each: Vec<String> =
        roles().map(|role| format!("{} {}", instances(role), p.role(role).name)).collect();
    match nodes < needed {
        true => Err(usage(format!(
            "`{}` already needs {needed} nodes ({}), and instances{} are never removed\n  help: {}",
            p.name,
            each.join(", "),
            if sizes.has_replicas() { " and replicas" } else { "" },
            sizes.hosts.map_or("pass a larger `--nodes`", |_| "plan for fewer instances")
        ))),
        false => Ok(()),
    }
}

/// Searches for the best plan and compares it with the original. If the comparison refutes a step or an assumption,
/// searches again without it. If no plan gains, the inner error is the search's result. `show` is called for each plan
/// before it is compared.
pub fn best(
    original: &Original,
    search: &Search<'_>,
    limits: &mut Limits,
    comparison: Comparison,
    show: impl Fn(&Found, &Derivation),
) -> Result<std::result::Result<Chosen, Found>> {
    let mut attempts = 0;
    loop {
        let found = search.best(limits);
        for bug in search.take_bugs() {
            eprintln!(
                "warning: the search left out {bug}\n  help: this is a bug in Anabranch: please report it with the protocol"
            );
        }
        if found.prediction.gain < LEAST_GAIN {
            return Ok(Err(found));
        }
        let derivation = original.derive(&found.plan)?;
        show(&found, &derivation);
        attempts += 1;
        let rejected = match comparison.of_source(original, &derivation) {
            Ok(checked) => return Ok(Ok(Chosen { found, derivation, checked })),
            Err(rejected) => rejected,
        };
        match rejected.assumption {
            _ if attempts == ATTEMPTS => return Err(rejected.error),
            Some(assumption) => limits.refuted_assumptions.push(*assumption),
            None if Exit::of(&rejected.error) == Exit::Violation => {
                let differs = |last: &usize| {
                    plan::apply(&original.as_deployed(), &plan_of(&derivation, last + 1))
                        .is_ok_and(|shorter| comparison.differs(original, &shorter))
                };
                let last = derivation.steps.len().saturating_sub(1);
                let step = rejected.step.or_else(|| (0..last).find(differs)).unwrap_or(last);
                refute(search, limits, &derivation, step);
            }
            None => return Err(rejected.error),
        }
        println!(
            "\nThis plan is rejected: {}\nSearching for the next best plan.\n",
            describe(&rejected.error)
        );
    }
}

/// Excludes a step of a derivation from later searches.
pub fn refute(search: &Search<'_>, limits: &mut Limits, derivation: &Derivation, step: usize) {
    let steps = Vec::from_iter(derivation.steps.iter().take(step + 1).map(|step| step.rewrite.clone()));
    search.refute(&steps);
    limits.refuted_steps.extend(steps.last().cloned());
}

/// The kinds of assumptions that would raise the predicted gain, individually and all together.
pub fn offers(search: &Search<'_>, limits: &Limits, found: &Found) -> Vec<Offer> {
    let all = (!found.withheld.is_empty()).then(|| Grant::ALL.into_iter().map(|(grant, _)| grant).collect());
    let mut offers: Vec<Offer> = Vec::new();
    for grants in found.withheld.iter().chain(&all) {
        let better = search.best(&Limits { grants: &limits.grants | grants, ..limits.clone() });
        let is_new = |assumption: &Assumption| {
            Grant::of(assumption).is_some_and(|grant| !limits.grants.contains(&grant))
        };
        let words: BTreeSet<&str> =
            better.assumptions.iter().filter_map(Grant::of).map(Grant::word).collect();
        let offer = Offer {
            gain: better.prediction.gain,
            grants: Vec::from_iter(words).join(","),
            assumptions: better.assumptions.into_iter().filter(is_new).collect(),
        };
        let is_known = offers.iter().any(|other| other.grants == offer.grants);
        if offer.gain >= LEAST_GAIN * found.prediction.gain && !offer.assumptions.is_empty() && !is_known {
            offers.push(offer);
        }
    }
    offers
}

/// Names the role that limits a deployment's throughput, and its most expensive rule.
pub fn bottleneck(original: &Original, prediction: &Prediction) -> String {
    let role = &prediction.roles[prediction.bottleneck];
    let rule = role.costliest.map(|id| &original.base.rules[id.index()]).map(|rule| {
        let text = anabranch_lang::print::rule_text(&original.base, rule);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        format!(
            "; its most expensive rule is at {}:{}: `{text}`",
            original.file.display(),
            rule.place.0.start().line
        )
    });
    format!("`{}` limits the throughput{}", role.role, rule.unwrap_or_default())
}

/// The output of `explain` for the bottleneck role, or for the role that the bottleneck is a part of.
pub fn obstacles(original: &Original, prediction: &Prediction) -> String {
    let (p, bottleneck) = (&original.base, &prediction.roles[prediction.bottleneck]);
    let by_name = p.roles.iter().position(|role| role.name == bottleneck.role).map(|i| RoleId(i as u32));
    let role = by_name.or(bottleneck.costliest.map(|rule| p.rules[rule.index()].role));
    let outlooks = Vec::from_iter(role.map(|role| explain::outlook(p, role)));
    // Leave out `shard`, whose gain `offers` reports.
    let mut others = explain::alternatives(p, &outlooks);
    others.retain(|other| other.step.is_none());
    explain::table(&p.name, &original.file.display().to_string(), &outlooks)
        + &explain::alternatives_text(&others)
}

/// Prints the obstacles and offers of a search in which no plan gains.
pub fn explain_no_gain(original: &Original, found: &Found, offers: &[Offer]) {
    eprintln!("{}", obstacles(original, &found.prediction));
    offers.iter().for_each(|offer| eprintln!("More is possible: {}\n", offer.text()));
    if let Some(machine) = original.machine_without_key() {
        eprintln!(
            "If each command concerns one key, the protocol can be sharded: implement `Machine::key` for `{machine}`, and pass `--assume commute`.\n"
        );
    }
}

/// The error for a search in which no plan gains. Also prints the obstacles and offers.
pub fn nothing_gains(original: &Original, found: &Found, offers: &[Offer]) -> anyhow::Error {
    explain_no_gain(original, found, offers);
    let message = format!(
        "no plan raises the throughput of `{}`, so nothing is written\n  {}\n  help: `anabranch explain --details {}` gives the reasons",
        original.base.name,
        bottleneck(original, &found.prediction),
        original.file.display()
    );
    Exit::Violation.error(message)
}
