//! Mutants of the programs that the rewriter's tests get accepted.
//!
//! Random programs have the shapes that their generator's author thought of. Here each accepted program is
//! [changed in one place](mutations). If its plan is still accepted, the result is checked as `anabranch rewrite` checks it: local
//! steps are validated, and the whole is compared with the mutant.

pub mod mutations;

use crate::campaign::covered;
use crate::pinned::parse;
use anabranch_core::value::Value;
use anabranch_lang::ir::Protocol;
use anabranch_rewriter::Assumption;
use anabranch_rewriter::plan::{self, Plan};
use anabranch_verifier::draw::hash;
use anabranch_verifier::engine::caught;
use anabranch_verifier::equivalence::check::{Judgement, Options, of_sources};
use anabranch_verifier::eval::Items;
use anabranch_verifier::validation::{Validation, validate};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The outcome for a mutant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outcome {
    /// The checks of the language reject it.
    Invalid,
    /// The rewriter refuses the plan.
    Refused,
    /// No difference was found.
    Matched,
    /// Too little could be compared.
    Inconclusive,
    /// It differs, but the mutant halts or violates what the plan assumes.
    Excused,
    /// The rewriter or the verifier has a bug.
    Wrong,
}

/// Which mutants are run, and how.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    /// The mutants are divided into this number of parts, by a hash of their program, plan and change.
    pub parts: u64,
    /// The part that is run, from 0.
    pub part: u64,
    /// The budget of each comparison. With 0, the plans are applied and validated only.
    pub budget: usize,
}

/// The programs in a directory, or a single one. Each `NAME.anabranch` has its plan in `NAME.toml`.
///
/// # Errors
/// If the directory cannot be read, or has no program.
pub fn programs(path: &Path) -> Result<Vec<PathBuf>, String> {
    let mut files = vec![path.to_owned()];
    if path.is_dir() {
        let entries = std::fs::read_dir(path).map_err(|e| format!("{}: {e}", path.display()))?;
        files = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "anabranch"));
    files.sort();
    match files.is_empty() {
        true => {
            Err(format!("{} has no programs: run `cargo test -p anabranch-rewriter` first", path.display()))
        }
        false => Ok(files),
    }
}

impl Campaign {
    /// Runs the mutants of a program, and counts their outcomes. `report` gets a description of each wrong one.
    ///
    /// # Errors
    /// If the program or its plan cannot be read.
    pub fn run(
        &self,
        file: &Path,
        report: &mut dyn FnMut(String),
    ) -> Result<BTreeMap<Outcome, usize>, String> {
        let read =
            |path: &Path| std::fs::read_to_string(path).map_err(|e| format!("{}: {e}", path.display()));
        let (program, plan_text) = (read(file)?, read(&file.with_extension("toml"))?);
        let plan = plan::parse(&plan_text).map_err(|e| e.to_string())?;
        let seed = hash(&[Value::str(&program), Value::str(&plan_text)], 0);
        let mut mutants = Vec::new();
        mutations::each(&parse(&program)?, &mut |mutant| {
            if hash(&[Value::str(&mutant.change)], seed) % self.parts == self.part {
                mutants.push((mutant.text(), mutant.change));
            }
        });
        let mut counts = BTreeMap::new();
        for (text, change) in mutants {
            let (outcome, why) = match parse(&text) {
                Err(_) => (Outcome::Invalid, String::new()),
                Ok(mutant) => {
                    caught(|| self.check(&mutant, &plan)).unwrap_or_else(|panic| (Outcome::Wrong, panic))
                }
            };
            if outcome == Outcome::Wrong {
                report(format!("## {}: {change}\n\n{text}\n{plan_text}\n{why}\n", file.display()));
            }
            *counts.entry(outcome).or_default() += 1;
            // Spans keep every parsed text alive.
            proc_macro2::extra::invalidate_current_thread_spans();
        }
        Ok(counts)
    }

    /// Applies a plan and checks the result. The text says why it is wrong.
    pub fn check(&self, program: &Protocol, plan: &Plan) -> (Outcome, String) {
        let derivation = match plan::apply(program, plan) {
            Ok(derivation) => derivation,
            Err(stuck) if stuck.refusal.diagnostic.message.contains("is not a valid protocol") => {
                return (Outcome::Wrong, stuck.refusal.diagnostic.to_string());
            }
            Err(_) => return (Outcome::Refused, String::new()),
        };
        let items = Items::default();
        for local in derivation.local_steps() {
            if let Ok(Validation::Different(how)) =
                validate(&local.before, &local.after, &local.role, &items, 0)
            {
                return (Outcome::Wrong, format!("{} changes a tick:\n{how}", local.name));
            }
        }
        let assumptions =
            Vec::from_iter(derivation.steps.iter().flat_map(|s| s.justification.assumptions.clone()));
        let crashes = assumptions.iter().any(|a| matches!(a, Assumption::Crashes { .. })).then_some(0);
        let options = Options { budget: self.budget, crashes, ..Options::default() };
        let compared = (self.budget > 0).then(|| of_sources(program, &derivation.protocol, &items, &options));
        let Some(Ok(checked)) = compared else { return (Outcome::Inconclusive, String::new()) };
        let is_excused = !checked.breaks.is_empty() || covered(&assumptions, checked.contradicts.is_some());
        let outcome = match checked.judgement() {
            Judgement::Different if is_excused => Outcome::Excused,
            Judgement::Different => Outcome::Wrong,
            Judgement::Matched => Outcome::Matched,
            Judgement::Incomplete if checked.lacks_only_concurrency() => Outcome::Matched,
            Judgement::Incomplete | Judgement::Vacuous => Outcome::Inconclusive,
        };
        (outcome, checked.to_string())
    }
}
