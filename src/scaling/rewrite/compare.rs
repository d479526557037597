//! Compares a rewritten protocol with its original, from source.
//!
//! The comparison has these limits:
//! - If the original stops on an error in some runs, the header says so. Such runs are compared up to that point, and
//!   responses that the parts still give in that tick may count as a difference.
//! - A function that cannot be interpreted, even for some arguments only, stands for an arbitrary function of its
//!   arguments. If it returns a `bool`, both values are tried.
//! - Types and functions are read from the protocol's file, and from the neighbouring files that it imports from.
//!   Variants of other types are taken to be in alphabetical order. All ordering and equality are taken to be derived.
//! - The deployment's parameters are used if they are durations, numbers, strings, `bool`s, or lists of the last three.
//!   Others keep their defaults.
//! - `unique()` returns one id on each side. So a program may differ from itself if its responses reveal the order of
//!   two ids, or what a tick that generates an id has chosen among many values.
//! - If a program answers one request twice with different values, the comparison can miss that another comes first.
//! - It chooses its own numbers of instances, mostly one or two. It follows `require` as far as that is arithmetic on
//!   `len()`, `majority()` and the defaults of parameters, and gives no verdict above 16 instances.
//! - If one request triggers dozens of messages, only random runs are compared. That may take minutes and some
//!   gigabytes, whatever the budget.
//! - A run is abandoned at 500 messages in flight or 500 rows at a node. If no response to that request was compared,
//!   the verdict is incomplete.

use super::Original;
use crate::args::Effort;
use crate::exit::Exit;
use crate::source;
use anabranch_lang::ir::{Constant, Protocol};
use anabranch_rewriter::Assumption;
use anabranch_rewriter::plan::{self, Derivation, Plan, Step};
use anabranch_verifier::equivalence::comparison::{Checked, Judgement, LONG, Options, QUICK, of_sources};

pub const UNCHECKED: &str =
    "`--check long` uses a larger scope; `--check none` writes the result without comparing it";

/// The settings of a comparison.
#[derive(Clone, Copy)]
pub struct Comparison {
    pub effort: Effort,
    pub seed: u64,
    /// Whether the compiled protocols are compared afterwards.
    pub is_compiled_later: bool,
}

/// Why a result must not be written.
pub struct Rejected {
    pub error: anyhow::Error,
    /// The assumption that a run contradicted, or that could not be tested.
    pub assumption: Option<Box<Assumption>>,
    /// The index of the derivation's step that is at fault, if that is known.
    pub step: Option<usize>,
}

impl Rejected {
    pub fn new(exit: Exit, message: String, assumption: Option<&Assumption>) -> Rejected {
        Rejected { error: exit.error(message), assumption: assumption.cloned().map(Box::new), step: None }
    }
}

impl Comparison {
    /// [`Comparison::run`], unless the result is sharded and will be compiled: the source would then add nothing.
    pub fn of_source(self, original: &Original, derivation: &Derivation) -> Result<String, Rejected> {
        match self.is_compiled_later && derivation.protocol.is_sharded() && self.budget().is_some() {
            true => Ok(String::new()),
            false => self.run(original, derivation),
        }
    }

    /// Compares and prints the report. Returns a summary for the generated header, or why the result must not be
    /// written.
    pub fn run(self, original: &Original, derivation: &Derivation) -> Result<String, Rejected> {
        let (base, derived) = (&original.base, &derivation.protocol);
        let Some(options) = self.options(original, derivation, true) else {
            return Ok("Not compared with the original protocol (`--check none`).".into());
        };
        if let Some(machine) = base.machines.first().filter(|_| derived.is_sharded()) {
            return Err(untested(
                original,
                derivation,
                &format!(
                    "whether the keys of the state machine `{}` are independent shows only in compiled code",
                    machine.name
                ),
            ));
        }
        let gaps = super::validate::local_steps(original, derivation, self.seed)?;
        let help = "this takes longer if one request causes much work, as with large params; `--check none` skips the comparison";
        let mut checked = crate::testing::verify::with_progress(help, || {
            super::keys::check(derivation, &original.items, &options)?;
            of_sources(base, derived, &original.items, &options).map_err(|what| {
                let message = format!(
                    "the result cannot be compared with `{}`: {what}\n  help: {UNCHECKED}",
                    base.name
                );
                Rejected::new(Exit::Vacuous, message, None)
            })
        })?;
        if !base.invariants.is_empty() {
            checked.omitted.push("properties (`verify` checks them)".into());
        }
        if options.crashes == Some(0) && !derived.is_sharded() {
            checked.omitted.push(format!(
                "crashes, because the plan assumes `crashes` (`verify {}` tests them)",
                derived.name
            ));
        }
        print!("\ncompared with `{}`: {checked}", base.name);
        let answers = assumptions(derivation).find(|assumed| matches!(assumed, Assumption::Answers { .. }));
        let (exit, message) = match (checked.judgement(), answers) {
            (Judgement::Different, _) => {
                let mut message = format!(
                    "`{}` behaves differently from `{}`, so nothing is written",
                    derived.name, base.name
                );
                if assumptions(derivation).all(|assumed| cannot_explain(assumed, &checked)) {
                    let history =
                        checked.different.as_ref().map_or(String::new(), |found| found.client_view.clone());
                    message += &format!("\n{history}{}", bug_report(derivation));
                }
                (Exit::Violation, message)
            }
            (Judgement::Vacuous, _) if derived.is_sharded() && checked.undecided > 0 => {
                return Err(untested(
                    original,
                    derivation,
                    "its runs are too long, or too unpredictable, to be compared from source",
                ));
            }
            (Judgement::Vacuous, _) => (
                Exit::Vacuous,
                format!("nothing could be compared, so nothing is written\n  help: {UNCHECKED}"),
            ),
            (Judgement::Incomplete, _) if !checked.refused().is_empty() => (
                Exit::Incomplete,
                format!(
                    "`{}` never succeeded, so nothing is written\n  help: give a sequence in which it does, with `--ask` for each request; {UNCHECKED}",
                    checked.refused().join("`, `")
                ),
            ),
            (Judgement::Incomplete, _) if !checked.lacks_only_concurrency() => (
                Exit::Incomplete,
                format!("not all requests could be compared, so nothing is written\n  help: {UNCHECKED}"),
            ),
            (_, Some(assumed)) if checked.ambiguous_request.is_some() => {
                let message = format!(
                    "nothing is written: `{}` gave two different responses to one request\n  the rewrite assumes: {assumed}\n  help: delete the row that holds the request when the request is answered",
                    base.name
                );
                return Err(Rejected::new(Exit::Violation, message, Some(assumed)));
            }
            _ => return Ok(summary(base, &checked) + &gaps),
        };
        Err(Rejected::new(exit, message, None))
    }

    /// Whether the comparison finds a difference. It prints nothing.
    pub fn differs(self, original: &Original, derivation: &Derivation) -> bool {
        let compare =
            |options| of_sources(&original.base, &derivation.protocol, &original.items, &options).ok();
        let help = "this comparison of fewer steps finds the step that is at fault";
        let checked = crate::testing::verify::with_progress(help, || {
            self.options(original, derivation, false).and_then(compare)
        });
        checked.is_some_and(|checked| checked.judgement() == Judgement::Different)
    }

    /// The number of states to explore; `None` if nothing is to be compared.
    pub fn budget(self) -> Option<usize> {
        match self.effort {
            Effort::None => None,
            Effort::Quick => Some(QUICK),
            Effort::Long => Some(LONG),
        }
    }

    /// The options of the comparison, which uses the deployment's params. Prints those params if `print_params` is set.
    fn options(self, original: &Original, derivation: &Derivation, print_params: bool) -> Option<Options> {
        let (base, budget) = (&original.base, self.budget()?);
        let deployed = |(name, value): (String, toml_edit::Value)| -> Option<(String, Constant)> {
            let param = base.params.iter().find(|param| param.name == name);
            let constant = param.and_then(|param| source::constant(base, param, &value));
            if print_params {
                let how = if constant.is_some() { "checked with" } else { "NOT checked with" };
                println!("{how} `{name} = {value}` of the crate's deployment.toml");
            }
            Some((name, constant?))
        };
        let params = original.deployment.as_ref().map(|file| file.params());
        let defaults = params.into_iter().flatten().filter_map(deployed).collect();
        let crashes = assumes_crashes(derivation).then_some(0);
        let tables = Some(derivation.tables(base));
        let extremes = !assumptions(derivation).any(|assumed| matches!(assumed, Assumption::Overflow { .. }));
        let examples = original.asks.1.clone();
        Some(Options {
            examples,
            defaults,
            budget,
            seed: self.seed,
            crashes,
            tables,
            extremes,
            ..Options::default()
        })
    }
}

/// Rejects a sharded protocol whose assumption cannot be tested from source.
fn untested(original: &Original, derivation: &Derivation, why: &str) -> Rejected {
    let (base, name, file) = (&derivation.original, &derivation.protocol.name, original.file.display());
    let message = format!(
        "the assumption cannot be tested from source, so nothing is written: {why}\n  \
         help: `anabranch scale {file} --nodes N --assume commute` compiles both protocols, and tests it\n  \
         help: or write the result with `--check none`, add it to your crate, and run `verify {name} --against {base}` there"
    );
    Rejected::new(Exit::Incomplete, message, None)
}

pub fn assumptions(derivation: &Derivation) -> impl Iterator<Item = &Assumption> {
    derivation.steps.iter().flat_map(|step| &step.justification.assumptions)
}

/// Whether a difference cannot result from an assumption. Interpreted and uninterpreted functions are pure, but may panic.
fn cannot_explain(assumed: &Assumption, checked: &Checked) -> bool {
    match assumed {
        Assumption::Unchecked { .. } => true,
        Assumption::Pure { .. } => checked.panics.is_empty() && checked.new_panics.is_empty(),
        _ => false,
    }
}

/// The end of the error for a refuted plan that the preconditions should have refused.
pub fn bug_report(derivation: &Derivation) -> String {
    let plan = plan::file::write(&plan_of(derivation, derivation.steps.len()));
    format!(
        "  This is a bug in Anabranch: no assumption of the plan permits this difference.\n  help: please report it with the protocol, the history above and this plan:\n\n{}",
        plan.trim_end()
    )
}

/// The first `steps` steps of a derivation as a plan, including those that were added to the written plan.
pub fn plan_of(derivation: &Derivation, steps: usize) -> Plan {
    let steps =
        derivation.steps[..steps].iter().map(|step| Step { rewrite: step.rewrite.clone(), place: 0..0 });
    let (protocol, name) = (Some(derivation.original.clone()), derivation.protocol.name.clone());
    Plan { protocol, name, steps: steps.collect(), ..Plan::default() }
}

/// Whether the plan's assumptions exclude crashes from the comparison. The original has no run in which only some keys
/// crash.
pub fn assumes_crashes(derivation: &Derivation) -> bool {
    assumptions(derivation)
        .any(|assumed| matches!(assumed, Assumption::Crashes { .. } | Assumption::Commute { .. }))
}

fn summary(base: &Protocol, checked: &Checked) -> String {
    let mut text = format!(
        "Compared with `{}` in a bounded scope ({}): {}",
        base.name,
        checked.instances(),
        checked.covered()
    );
    if !checked.unfired_rules.is_empty() {
        text += &format!("; rules that never fired: {}", checked.unfired_rules.len());
    }
    if !checked.unanswered().is_empty() {
        text += &format!("; `{}` was never answered", checked.unanswered().join("`, `"));
    }
    if checked.ambiguous_request.is_some() {
        text += "; the original may give two different responses to a request or its retry, and their order was not compared";
    }
    match checked.lacks_only_concurrency() {
        true => text + ". The comparison is incomplete: no history of concurrent clients was compared.",
        false => text + ".",
    }
}
