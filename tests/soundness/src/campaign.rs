//! Gives [random programs](crate::program) to [every step](crate::steps), and checks each accepted plan as `anabranch rewrite` does.

use crate::pinned::parse;
use crate::{items, program, steps};
use anabranch_lang::ir::Protocol;
use anabranch_lang::print::print;
use anabranch_rewriter::Assumption;
use anabranch_rewriter::plan::{self, Derivation, Plan, Rewrite, Step};
use anabranch_verifier::engine::caught;
use anabranch_verifier::equivalence::comparison::{Checked, Evidence, Judgement, Options, of_sources};
use anabranch_verifier::eval::Items;
use anabranch_verifier::random::Rng;
use anabranch_verifier::validation::{Validation, validate};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The budget of each comparison: 150 settled sequences, of which a third start from stored rows, and a third have extreme values.
const BUDGET: usize = 30_000;
/// The percentage of accepted plans that are also compared with concurrent clients and crashes.
const WITH_FAULTS: usize = 3;
/// The percentage of programs that are also decoupled, named, hoisted, sharded, and given a sequencer for other keys than `k`.
const WITH_CUTS: usize = 20;
/// A program with at most this number of rules gets all those steps, and along all its cuts.
const SMALL: usize = 7;
/// A program loses fewer rules than this.
const REMOVALS: usize = 8;
/// The most steps of a plan.
const DEPTH: usize = 3;

/// The outcome for a program and a plan.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outcome {
    /// The checks of the language reject the program.
    Invalid,
    /// The rewriter refuses the plan.
    Refused,
    /// No difference was found.
    Matched,
    /// Too little could be compared.
    Inconclusive,
    /// The result differs, but the program halts or violates what the plan assumes.
    Excused,
    /// The rewriter or the verifier has a bug.
    Wrong,
}

/// Applies a plan and checks the result. The text is the refusing precondition, or says why the result is wrong.
pub fn check(program: &Protocol, plan: &Plan, options: &Options) -> (Outcome, String) {
    let work =
        || apply(program, plan).map_or_else(|refused| refused, |done| compare(program, &done, options));
    caught(work).unwrap_or_else(|panic| (Outcome::Wrong, panic.0))
}

fn apply(program: &Protocol, plan: &Plan) -> Result<Derivation, (Outcome, String)> {
    plan::apply(program, plan).map_err(|stuck| match stuck.refusal.is_bug() {
        true => (Outcome::Wrong, stuck.refusal.diagnostic.to_string()),
        false => (Outcome::Refused, stuck.refusal.item.to_string()),
    })
}

fn compare(program: &Protocol, derivation: &Derivation, options: &Options) -> (Outcome, String) {
    let items = Items::default();
    for local in derivation.local_steps() {
        if let Ok(Validation::Different(spec)) = validate(&local.before, &local.after, &local.role, &items, 0)
        {
            return (Outcome::Wrong, format!("{} changes a tick:\n{spec}", local.name));
        }
    }
    let assumptions = || derivation.steps.iter().flat_map(|step| &step.justification.assumptions);
    let options = Options {
        crashes: assumptions().any(|assumed| matches!(assumed, Assumption::Crashes { .. })).then_some(0),
        tables: Some(derivation.tables(program)),
        extremes: !assumptions().any(|assumed| matches!(assumed, Assumption::Overflow { .. })),
        ..options.clone()
    };
    let run = |only_settled| {
        of_sources(program, &derivation.protocol, &items, &Options { only_settled, ..options.clone() })
    };
    // A search of interleavings takes minutes if messages circulate for ever.
    let continues = |checked: &Checked| {
        !options.only_settled
            && checked
                .settled
                .as_ref()
                .is_some_and(|settled| settled.omitted.iter().all(|(what, _)| what != "some steps"))
    };
    let Ok(checked) =
        run(true).and_then(|checked| if continues(&checked) { run(false) } else { Ok(checked) })
    else {
        return (Outcome::Inconclusive, String::new());
    };
    let excuses = |assumed: &Assumption| match assumed {
        Assumption::Key { .. } => true,
        // Small values overflow a total only if they are negative, or wrap.
        Assumption::Overflow { .. } if print(program).contains("i32") => true,
        Assumption::Overflow { .. } => {
            checked.settled.as_ref().is_some_and(|settled| settled.has_original_stopped)
        }
        Assumption::Answers { .. } => checked.ambiguous_request.is_some(),
        other => matches!(other, Assumption::Commute { .. }),
    };
    let is_excused = !checked.halt_errors.is_empty() && checked.evidence != Evidence::Settled
        || assumptions().any(excuses)
            && !checked.settled.as_ref().is_some_and(|settled| settled.has_misplaced_rows);
    let outcome = match checked.judgement() {
        Judgement::Different if is_excused => Outcome::Excused,
        Judgement::Different => Outcome::Wrong,
        _ if checked.settled.as_ref().is_some_and(|settled| settled.sequences > 1) => Outcome::Matched,
        _ => Outcome::Inconclusive,
    };
    (outcome, checked.to_string())
}

/// The counts of a campaign.
#[derive(Debug, Default)]
pub struct Report {
    /// The valid programs.
    pub programs: usize,
    /// The outcomes of the plans, by their last rewrite.
    pub outcomes: BTreeMap<&'static str, BTreeMap<Outcome, usize>>,
    /// How often each precondition refused a step.
    pub refusals: BTreeMap<String, usize>,
    /// Each wrong result, with its program reduced to the rules that it needs.
    pub wrong: Vec<String>,
}

impl Report {
    /// Tries the program of a seed.
    pub fn run(&mut self, seed: u64) {
        let (mut text, mut rng) = (program::program(seed), Rng::part(seed, 1));
        // Few programs can be partitioned as they are, so most lose the rules that one partitioning refuses.
        let step = match text.contains("request swap") && rng.percent(80) {
            true => Rewrite::carry("node", "k"),
            false => Rewrite::Partial { role: "node".into(), key: "k".into(), sequencer: "sequencer".into() },
        };
        for _ in 0..rng.below(REMOVALS) {
            let Some(line) = parse(&text).ok().and_then(|program| refused_line(&program, &step)) else {
                break;
            };
            text = Vec::from_iter(
                (1..).zip(text.lines()).filter(|(number, _)| *number != line).map(|(_, line)| line),
            )
            .join("\n");
        }
        self.run_text(&text, seed);
    }

    /// Tries every step on a program, and then every step on one of the results.
    pub fn run_text(&mut self, text: &str, seed: u64) {
        let Ok(base) = parse(text) else { return };
        self.programs += 1;
        let (mut rng, mut known) = (Rng::new(seed), BTreeSet::new());
        let (mut taken, mut current) = (Vec::new(), base.clone());
        for depth in 0..DEPTH {
            // A program has far more cuts than keys, so only some are cut.
            let is_small = depth == 0 && base.rules.len() <= SMALL;
            let (mut accepted, has_cuts) = (Vec::new(), rng.percent(WITH_CUTS));
            let mut all =
                caught(|| steps::all(&current)).unwrap_or_else(|panic| self.panicked(text, &panic.0));
            all.sort_by_cached_key(|_| rng.word());
            for step in all {
                // Longer plans are sampled, since they repeat most of the steps that were tried alone.
                let is_common = accepted.iter().any(|done: &Derivation| {
                    done.steps.last().is_some_and(|last| last.rewrite.name() == step.name())
                });
                let is_cut = match &step {
                    Rewrite::Partial { key, .. } => key != "k",
                    other => !["carry", "cohash", "split_message"].contains(&other.name()),
                };
                if depth > 0 && (accepted.len() > 2 || rng.percent(50))
                    || is_cut && !is_small && (is_common || !has_cuts)
                {
                    continue;
                }
                // A refused plan would be applied twice, to find the place in the source.
                if depth > 0 && plan::apply_rewrite(&current, &step).is_err_and(|refusal| !refusal.is_bug()) {
                    continue;
                }
                let (name, plan) = (step.name(), plan_of([taken.clone(), vec![step]].concat()));
                let options = Options {
                    budget: BUDGET,
                    seed,
                    only_settled: !rng.percent(WITH_FAULTS),
                    ..Options::default()
                };
                let (outcome, why) = match caught(|| apply(&base, &plan))
                    .unwrap_or_else(|panic| Err((Outcome::Wrong, panic.0)))
                {
                    Err(refused) => refused,
                    Ok(done) if !known.insert(print(&done.protocol)) => continue,
                    Ok(done) => {
                        let compared = caught(|| compare(&base, &done, &options));
                        accepted.push(done);
                        compared.unwrap_or_else(|panic| (Outcome::Wrong, panic.0))
                    }
                };
                *self.outcomes.entry(name).or_default().entry(outcome).or_default() += 1;
                match outcome {
                    Outcome::Refused => *self.refusals.entry(why).or_default() += 1,
                    Outcome::Wrong => return self.wrong.push(reduced(text, &plan, &options, &why)),
                    _ => {}
                }
            }
            if accepted.is_empty() || rng.percent(70) {
                break;
            }
            let done = accepted.swap_remove(rng.below(accepted.len()));
            (taken, current) = (done.steps.into_iter().map(|step| step.rewrite).collect(), done.protocol);
        }
    }

    fn panicked(&mut self, text: &str, panic: &str) -> Vec<Rewrite> {
        self.wrong.push(format!("{text}\nlisting its steps panics: {panic}"));
        Vec::new()
    }

    /// For each precondition, how often it accepted and how often it refused. It accepts whenever its rewrite does.
    pub fn preconditions(&self) -> BTreeMap<String, [usize; 2]> {
        let items =
            items::all().into_iter().map(|entry| entry.item.to_owned()).chain(self.refusals.keys().cloned());
        let counts = |item: &String| {
            let rewrite = item.split('.').next().map(|name| if name == "sealing" { "partial" } else { name });
            let outcomes = rewrite.and_then(|name| self.outcomes.get(name)).into_iter().flatten();
            let accepted =
                outcomes.filter(|(outcome, _)| **outcome != Outcome::Refused).map(|(_, count)| count);
            [accepted.sum(), self.refusals.get(item).copied().unwrap_or(0)]
        };
        items.map(|item| (item.clone(), counts(&item))).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<30} {:>9} {:>9}", "precondition", "accepted", "refused")?;
        for (item, [accepted, refused]) in self.preconditions() {
            writeln!(
                f,
                "{item:<30} {accepted:>9} {refused:>9}{}",
                if accepted * refused == 0 { "  untested" } else { "" }
            )?;
        }
        self.outcomes.iter().try_for_each(|(rewrite, outcomes)| writeln!(f, "{rewrite}: {outcomes:?}"))?;
        writeln!(f, "{} programs, {} with a wrong result", self.programs, self.wrong.len())
    }
}

/// The line of a rule that prevents a step.
fn refused_line(program: &Protocol, step: &Rewrite) -> Option<usize> {
    let refusal = caught(|| plan::apply_rewrite(program, step)).ok()?.err()?;
    let mut lines = std::iter::once(&refusal.diagnostic.primary)
        .chain(&refusal.diagnostic.labels)
        .map(|(span, _)| span.start().line);
    lines.find(|line| program.rules.iter().any(|rule| rule.place.0.start().line == *line))
}

fn plan_of(steps: Vec<Rewrite>) -> Plan {
    let steps = steps.into_iter().map(|rewrite| Step { rewrite, place: 0..0 });
    Plan { name: "scaled".into(), steps: steps.collect(), ..Plan::default() }
}

/// Describes a wrong result, without the lines of its program that are not needed for a difference in the same place.
fn reduced(text: &str, plan: &Plan, options: &Options, why: &str) -> String {
    let place = |why: &str| why.lines().find(|line| line.ends_with(':')).map(String::from);
    let outcome =
        |lines: &[&str]| parse(&lines.join("\n")).ok().map(|program| check(&program, plan, options));
    let mut lines = Vec::from_iter(text.lines());
    for index in (0..lines.len()).rev().cycle().take(2 * lines.len()) {
        let fewer =
            Vec::from_iter(lines.iter().enumerate().filter(|(at, _)| *at != index).map(|(_, line)| *line));
        if fewer.len() < lines.len()
            && outcome(&fewer)
                .is_some_and(|(outcome, now)| outcome == Outcome::Wrong && place(&now) == place(why))
        {
            lines = fewer;
        }
    }
    format!(
        "{}\n\n{}\n{}",
        lines.join("\n"),
        plan::file::write(plan),
        outcome(&lines).map(|(_, why)| why).unwrap_or_default()
    )
}
