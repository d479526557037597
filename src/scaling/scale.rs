//! `anabranch scale`: profiles a protocol, searches for a plan, checks and builds the result, and measures its gain.

mod availability;
mod estimate;
mod hosts;
mod manifest;
mod measure;
mod mirror;
mod out;
mod package;
mod profiles;
mod program;
mod report;
mod size;
mod stored;
mod worker;

use crate::args::Scale;
use crate::exit::{Exit, Result, usage, with_help};
use crate::scaling::rewrite::choose::{self, Chosen};
use crate::scaling::rewrite::{Comparison, Original, compare};
use crate::scaling::workload::read_workload;
use anabranch_lang::ir::RelationKind;
use anabranch_measure::WorkloadFile;
use anabranch_measure::worker::{Profiled, Verdict};
use anabranch_rewriter::plan::search::{Found, Grant, Limits, Prediction, Search, Sizes, Subject};
use anabranch_rewriter::plan::{Derivation, Plan};
use availability::Availability;
use measure::Bench;
use out::Out;
use package::Package;
use size::Measured;
use std::time::Instant;

/// Takes the place of a comparison's summary.
const SAME_RULES: &str = "The rules are those of the original, so they were not compared.";

/// Everything that is known about a scaled protocol.
struct Scaled {
    chosen: Chosen,
    /// What the comparison of the compiled protocols covered.
    compiled: String,
    /// The prediction for each node budget, with the best numbers of partitions, in ascending order.
    curve: Vec<Prediction>,
    measured: Measured,
    availability: Availability,
}

/// Runs the subcommand.
pub fn run(args: &Scale) -> Result {
    let started = Instant::now();
    let stage = |text: &str| println!("\n[{:>4} s] {text}", started.elapsed().as_secs());
    let shared = hosts::of(args)?;
    let budget = args.nodes.unwrap_or(hosts::MAX_NODES);
    let original = &Original::read(&args.file, args.protocol.as_deref(), args.deployment.as_deref())?
        .asking(&args.ask)?;
    let workload = args.workload.as_deref().map(|path| read_workload(path, &original.base)).transpose()?;
    let workload = workload.unwrap_or_default();
    let features = if args.features.is_empty() { Out::features(&args.out) } else { args.features.clone() };
    if features != args.features {
        println!(
            "Keeping `--features {}` from the last run; `--features ''` removes them.",
            features.join(",")
        );
    }
    let package = Package::of(original, &features)?;
    let out = Out::check(&args.out, &package)?;
    let kept = if args.replan { None } else { out.plan(&original.base.name)? };
    let sizes = Sizes { hosts: shared, ..sizes(original, &workload, kept.as_ref())? };
    choose::check_budget(original, &sizes, budget)?;
    hosts::too_few(&sizes).iter().for_each(|warning| println!("warning: {warning}"));
    let comparison = Comparison { effort: args.check, seed: 0, is_compiled_later: true };
    // A kept plan that no longer applies fails before anything is built.
    let kept = kept.map(|plan| keep(original, plan, &sizes, budget, args)).transpose()?;

    let clients = args.clients.map(|clients| clients as usize);
    let bench = Bench {
        original,
        package: &package,
        workload: &workload,
        sizes: sizes.clone(),
        clients,
        out: &args.out,
    };
    let mut limits = Limits { nodes: Some(budget), grants: Grant::named(&args.assume), ..Limits::default() };
    stage("Estimating from the rules");
    estimate::plan(&bench, &limits, kept.as_ref())?;
    let stored = kept.as_ref().and_then(|_| out.profile(&bench));
    let is_stored = stored.is_some();
    println!("{}", estimate::build_time(&bench, is_stored));

    match is_stored {
        true => stage(&format!("Predicting from the profile in {}", args.out.display())),
        false => stage(&format!("Building and profiling `{}`", original.base.name)),
    }
    let stored = stored.map_or_else(|| bench.profile(), Ok)?;
    let mix = &stored.profiled.mix;
    let subject = Subject::new(&original.as_deployed(), bench.summed(&stored.profiled), sizes);
    let search = Search::new(&subject);
    let before = search.original();
    println!("{}\n{}", report::workload(mix, &bench), choose::bottleneck(original, &before));
    let has_same_rules = |plan: &Plan| shared.is_some() && plan.steps.is_empty();

    let show = |found: &Found, derivation: &Derivation| {
        print!("{derivation}");
        println!("predicted: {:.2}× on {} nodes", found.prediction.gain, found.prediction.nodes);
        if !derivation.protocol.is_sharded() && comparison.budget().is_some() && !has_same_rules(&found.plan)
        {
            stage("Comparing the result with the original, from source");
        }
    };
    // On shared hosts, the original's rules with `workers` are the result if no plan gains.
    let mut nothing_gains = false;
    let (mut scaled, worker) = loop {
        let mut chosen = match &kept {
            Some((plan, derivation)) => {
                stage(&format!("Keeping the plan in {}; `--replan` searches again", args.out.display()));
                let (prediction, _) = predict(&search, plan, &[])?;
                let found = Found { plan: plan.clone(), prediction, ..search.best(&limits) };
                show(&found, derivation);
                let checked = match has_same_rules(plan) {
                    true => SAME_RULES.into(),
                    false => comparison.of_source(original, derivation).map_err(|rejected| rejected.error)?,
                };
                Chosen { found, checked, derivation: derivation.clone() }
            }
            None if nothing_gains => {
                println!(
                    "No plan gains on these hosts, so the result has the original's rules and nodes, on workers."
                );
                let found = Found { withheld: search.best(&limits).withheld, ..search.unchanged_plan() };
                Chosen { derivation: original.derive(&found.plan)?, found, checked: SAME_RULES.into() }
            }
            None => {
                let machines = shared.map_or_else(|| format!("{budget} nodes"), hosts::text);
                stage(&format!("Searching for the best plan for {machines}"));
                match choose::best(original, &search, &mut limits, comparison, show)? {
                    Ok(chosen) => chosen,
                    Err(_) if shared.is_some() => {
                        nothing_gains = true;
                        continue;
                    }
                    Err(found) => {
                        let offers = choose::offers(&search, &limits, &found);
                        return Err(choose::nothing_gains(original, &found, &offers));
                    }
                }
            }
        };
        let states = comparison.budget().filter(|_| !has_same_rules(&chosen.found.plan));
        let is_by_command = is_sharded_by_command(&chosen.found.plan);
        if is_by_command && !is_stored {
            check_command_keys(&stored.profiled)?;
        }
        stage(match states {
            Some(_) => "Building the result, and comparing the compiled protocols",
            None => "Building the result",
        });
        let worker = bench.build(&chosen.derivation, false)?;
        if is_by_command && is_stored {
            // `Machine::key` may have changed since the profile was stored.
            check_command_keys(&bench.profile_with(&worker)?)?;
        }
        let crashes = !compare::assumes_crashes(&chosen.derivation);
        let compared = states.map(|states| bench.compare(&worker, &chosen, states, crashes)).transpose()?;
        compared.iter().for_each(|compared| print!("{}", compared.report));
        let compiled = match compared {
            None => String::new(),
            Some(compared) if compared.verdict == Verdict::Matched => {
                format!("Compiled: {}.", compared.covered)
            }
            // An incomplete comparison rejects a sharded protocol, because nothing else tests its assumptions.
            Some(compared)
                if compared.verdict == Verdict::Incomplete && !chosen.derivation.protocol.is_sharded() =>
            {
                format!("The comparison of the compiled protocols is incomplete: {}.", compared.covered)
            }
            Some(compared) if kept.is_none() && !chosen.found.plan.steps.is_empty() => {
                // Only the user's functions differ from the first comparison, so suspect the steps that make
                // assumptions about them.
                let steps = &chosen.derivation.steps;
                let suspect = steps.iter().rposition(|step| !step.justification.assumptions.is_empty());
                choose::refute(&search, &mut limits, &chosen.derivation, suspect.unwrap_or(steps.len() - 1));
                println!("This plan is rejected: {}.", rejection(compared.verdict));
                if suspect.is_none() {
                    println!("{}", compare::bug_report(&chosen.derivation));
                }
                continue;
            }
            Some(compared) => {
                let mut message = format!(
                    "{}, so nothing is written\n  help: `--replan` searches for another plan",
                    rejection(compared.verdict)
                );
                if compared.verdict == Verdict::Different
                    && compare::assumptions(&chosen.derivation).next().is_none()
                {
                    message += &format!("\n{}", compare::bug_report(&chosen.derivation));
                }
                return Err(Exit::Violation.error(message));
            }
        };
        stage("Measuring");
        let largest = args.nodes.unwrap_or(chosen.found.prediction.nodes);
        let (planned, mut curve) = predict(&search, &chosen.found.plan, &Vec::from_iter(1..=largest))?;
        curve.dedup_by_key(|prediction| prediction.nodes);
        // Smaller deployments may replace a new plan's, but not a kept one's.
        let is_final = kept.is_some() || nothing_gains;
        let counts = size::candidates(if is_final { &[] } else { &curve }, planned, clients);
        let measured = Measured::new(bench.measure(&worker, &before, &chosen, &counts)?, clients);
        print!("{}", measured.text());
        if shared.is_some() && !is_final && !measured.pays() {
            nothing_gains = true;
            continue;
        }
        if measured.is_resized() {
            chosen.found.prediction = counts[measured.chosen].clone();
            chosen.found.plan = measure::resized(&chosen.found.plan, &chosen.found.prediction);
        }
        if let Some(message) = measured.rejection().filter(|_| !is_final) {
            let offers = choose::offers(&search, &limits, &chosen.found);
            offers.iter().for_each(|offer| println!("\nMore is possible: {}", offer.text()));
            return Err(Exit::Violation.error(message));
        }
        stage("Simulating failures of hosts");
        let availability = Availability::new(original, &chosen, bench.outages(&worker, &before, &chosen));
        print!("{}", availability.text());
        break (Scaled { chosen, compiled, curve, measured, availability }, worker);
    };

    let offers = choose::offers(&search, &limits, &scaled.chosen.found);
    offers.iter().for_each(|offer| println!("\nMore is possible: {}", offer.text()));
    scaled.chosen.checked = format!("{} {}", scaled.chosen.checked, scaled.compiled).trim().to_owned();
    let report = report::Report { bench: &bench, scaled: &scaled, mix, offers: &offers, budget };
    stage("Writing the results");
    out.write(&report, &stored, &worker, kept.is_some())?;
    Ok(Exit::Ok)
}

fn is_sharded_by_command(plan: &Plan) -> bool {
    plan.steps.iter().any(|step| step.rewrite.shards_by_command())
}

/// Refuses a workload in which some commands have no key.
fn check_command_keys(profiled: &Profiled) -> Result<()> {
    match profiled.command_keys() {
        [_, keyless] if keyless > 0.0 => Err(usage(format!(
            "{:.1}% of the workload's commands have no key, and a sharded protocol does not accept them\n  \
             help: give them a key in `Machine::key`, or leave them out with `--workload FILE`",
            100.0 * keyless
        ))),
        _ => Ok(()),
    }
}

fn rejection(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Different => "the compiled protocols differ",
        _ => "its assumption could not be tested",
    }
}

/// The instance counts to plan for: from the workload, or else the deployment, or else the kept plan.
fn sizes(original: &Original, workload: &WorkloadFile, kept: Option<&Plan>) -> Result<Sizes> {
    if !original.base.relations.iter().any(|relation| matches!(relation.kind, RelationKind::Request(_))) {
        return Err(usage(format!(
            "`{}` takes no requests, so it has no throughput to measure",
            original.base.name
        )));
    }
    let mut instances = workload.instances();
    for role in original.base.roles.iter().filter(|role| role.part_of.is_none()).map(|role| &role.name) {
        let deployed = original.deployment.as_ref().and_then(|file| file.number(role, "instances"));
        if let Some((requested, deployed)) =
            instances.get(role).zip(deployed).filter(|(requested, deployed)| *requested < deployed)
        {
            return Err(usage(format!(
                "the workload has {requested} instances of `{role}`, but the deployment has {deployed}, and instances are never removed\n  help: remove `instances.{role}` from the workload"
            )));
        }
        if let Some(planned) =
            kept.and_then(|plan| plan.roles.get(role)?.instances).filter(|_| deployed.is_none())
        {
            instances.entry(role.clone()).or_insert(planned);
        }
    }
    let sizes = original.sizes(instances);
    match original.as_deployed().forbids(&sizes.instances) {
        Some(require) => Err(usage(format!("the numbers of instances violate `require {require}`"))),
        None => Ok(sizes),
    }
}

/// Applies the plan that is kept in `--out` to the current protocol.
fn keep(
    original: &Original,
    mut plan: Plan,
    sizes: &Sizes,
    budget: u32,
    args: &Scale,
) -> Result<(Plan, Derivation)> {
    let help = "`--replan` searches for a new plan, which cannot use the data stored under this one";
    for (role, instances) in &sizes.instances {
        plan.roles.entry(role.clone()).or_default().instances = Some(*instances);
    }
    let derivation = original.derive(&plan).map_err(|error| with_help(error, help))?;
    let nodes = measure::nodes(&derivation, &plan, sizes);
    if nodes > budget {
        return Err(usage(format!("the plan in {} needs {nodes} nodes\n  help: {help}", args.out.display())));
    }
    Ok((plan, derivation))
}

fn predict(search: &Search<'_>, plan: &Plan, budgets: &[u32]) -> Result<(Prediction, Vec<Prediction>)> {
    let help = "the cost model cannot follow this plan\n  help: put its `cohash`, `carry` and `partial` steps last, or use `rewrite --plan`";
    search.predict(plan, budgets).ok_or_else(|| usage(help))
}
