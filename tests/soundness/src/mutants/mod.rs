//! Mutants of the programs that the rewriter's tests get accepted.
//!
//! Random programs rarely have the shapes that `echo`, `in_order` and the relaxations need. Here each accepted program is
//! [changed in one place](mutations). If its plan is still accepted, the result is checked as `anabranch rewrite` checks it: local
//! steps are validated, and the whole is compared with the mutant.

pub mod mutations;

use crate::campaign::{Outcome, check};
use crate::pinned::parse;
use anabranch_core::value::Value;
use anabranch_rewriter::plan::{self, Plan};
use anabranch_verifier::equivalence::comparison::Options;
use anabranch_verifier::tick_values::hash;
use anyhow::anyhow;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Which mutants are run, and how.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    /// The mutants are divided into this number of parts, by a hash of their program, plan and change.
    pub parts: u64,
    /// The part that is run, from 0.
    pub part: u64,
    /// The budget of each comparison.
    pub budget: usize,
}

/// The programs in a directory, or a single one. Each `NAME.anabranch` has its plan in `NAME.toml`.
///
/// # Errors
/// If the directory cannot be read, or has no program.
pub fn programs(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = vec![path.to_owned()];
    if path.is_dir() {
        let entries = std::fs::read_dir(path).map_err(|e| anyhow!("{}: {e}", path.display()))?;
        files = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "anabranch"));
    files.sort();
    match files.is_empty() {
        true => {
            Err(anyhow!("{} has no programs: run `cargo test -p anabranch-rewriter` first", path.display()))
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
    ) -> anyhow::Result<BTreeMap<Outcome, usize>> {
        let (program, plan) = read(file)?;
        let plan_text = plan::file::write(&plan);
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
                Ok(mutant) => check(&mutant, &plan, &Options { budget: self.budget, ..Options::default() }),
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
}

/// Reads a recorded program and its plan.
///
/// # Errors
/// If either cannot be read.
pub fn read(file: &Path) -> anyhow::Result<(String, Plan)> {
    let text = |path: &Path| std::fs::read_to_string(path).map_err(|e| anyhow!("{}: {e}", path.display()));
    Ok((text(file)?, plan::parse(&text(&file.with_extension("toml"))?).map_err(|error| anyhow!("{error}"))?))
}
