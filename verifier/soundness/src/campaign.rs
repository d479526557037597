//! Runs random programs seed by seed: compares each accepted rewrite with the original, and shrinks any difference.

use crate::pairs::{Rewriting, rewritings};
use crate::pinned::parse;
use crate::program::{RELAXED, Source, program};
use crate::{system, with_sizes};
use anabranch_core::value::Value;
use anabranch_lang::ir::Protocol;
use anabranch_rewriter::Assumption;
use anabranch_verifier::equivalence::{Budget, Compared, Permitted, Verdict};
use anabranch_verifier::random::Rng;
use anabranch_verifier::world::{Call, Scope};
use std::collections::{BTreeMap, HashMap};
use std::fmt;

/// The budget of each comparison.
const BUDGET: Budget = Budget { derived: 20_000, base: 60_000 };
/// The maximum number of comparisons for shrinking one difference.
const SHRINK: usize = 400;
/// The number of differences to shrink per rewrite. For the others, only the seed is reported.
const SHOWN: usize = 3;

/// The outcome of comparing a rewritten protocol with its original.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PairOutcome {
    /// No difference is observable.
    Matched,
    /// The budget ran out first.
    Budget,
    /// It differs, but an assumption of the rewrite covers that, or the original itself halts on an error.
    Apart,
    /// It differs.
    Different,
    /// It could not be run.
    Failed,
}

/// The counts for one rewrite.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Row {
    /// How often it was attempted.
    pub asked: usize,
    /// How often it was accepted.
    pub accepted: usize,
    /// By [`PairOutcome`].
    pub came: [usize; 5],
}

/// Counts by rewrite. Prints and parses as a table, so that the parts of a campaign can be added up.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Table(pub BTreeMap<String, Row>);

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| rewrite | accepted | of asked | matched | budget reached | set apart | different | not run |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|---|---|")?;
        let mut all = Row::default();
        for (name, row) in &self.0 {
            all.add(row);
            writeln!(f, "| {name} | {row} |")?;
        }
        write!(f, "| all | {all} |")
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [matched, budget, apart, different, failed] = self.came;
        write!(f, "{} | {} | ", self.accepted, self.asked)?;
        write!(f, "{matched} | {budget} | {apart} | {different} | {failed}")
    }
}

impl Row {
    fn add(&mut self, other: &Row) {
        self.asked += other.asked;
        self.accepted += other.accepted;
        self.came.iter_mut().zip(other.came).for_each(|(a, b)| *a += b);
    }
}

impl Table {
    /// Adds the tables in a text.
    pub fn read(&mut self, text: &str) {
        for line in text.lines() {
            let cells: Vec<&str> = line.trim_matches(['|', ' ']).split(" | ").collect();
            let numbers: Vec<usize> = cells.iter().skip(1).filter_map(|c| c.parse().ok()).collect();
            if let [accepted, asked, ref came @ ..] = numbers[..]
                && let Ok(came) = came.try_into()
                && cells[0] != "all"
            {
                self.0.entry(cells[0].into()).or_default().add(&Row { asked, accepted, came });
            }
        }
    }
}

/// The results of a campaign.
#[derive(Default, Debug)]
pub struct Report {
    /// The counts by rewrite.
    pub table: Table,
    /// The pairs that need each of the [`RELAXATIONS`](crate::pairs::RELAXATIONS), by [`PairOutcome`].
    pub relaxations: BTreeMap<&'static str, [usize; 5]>,
    /// Programs that the checks accept.
    pub programs: usize,
    /// The number of comparisons. Rewrites with identical results are compared once.
    pub compared: usize,
    /// The states explored in the original and in the rewritten protocols.
    pub states: (usize, usize),
    /// Shrunk pairs that differ: a few for each rewrite, each from a different program.
    pub failures: Vec<Failure>,
    /// Seeds of programs with a difference, by rewrite.
    pub seeds: BTreeMap<String, Vec<u64>>,
    /// Why pairs could not be run.
    pub problems: Vec<String>,
}

/// A pair that differs, in the format of `programs.md`.
#[derive(Debug)]
pub struct Failure {
    /// The seed of the program that it was found in.
    pub seed: u64,
    /// The rewrite.
    pub rewrite: String,
    /// The report.
    pub text: String,
}

/// The requests and faults for all pairs of a seed.
fn scope(seed: u64, source: &Source) -> Scope {
    let mut dice = Rng::part(seed, 22);
    let call = |dice: &mut Rng| {
        let (request, args) = dice.pick(&source.calls).clone();
        let args = (0..args).map(|_| Value::Int(i128::from(*dice.pick(&source.values)))).collect();
        Call { request, at: 0, args }
    };
    let d = &mut dice;
    let mut clients = match d.below(4) {
        0 => vec![vec![call(d), call(d), call(d)]],
        1 => vec![vec![call(d), call(d)], vec![call(d)]],
        _ => vec![vec![call(d)], vec![call(d)]],
    };
    // Read the peer's state at the end.
    if source.calls.iter().any(|(name, _)| name == "get") && d.percent(70) {
        clients[0].push(Call { request: "get".into(), at: 0, args: Vec::new() });
    }
    let is_about = |word: &str| seed >= RELAXED && source.to_string().contains(word);
    let crashes = u32::from(d.percent(if is_about("start(") { 80 } else { 30 }));
    let (timers, together) =
        (u32::from(d.percent(if is_about("timer late") { 80 } else { 20 })), 1 + usize::from(d.percent(20)));
    Scope { clients, crashes, timers, together, hasty: u32::from(d.percent(50)), ..Scope::default() }
}

/// Whether a rewrite's assumptions cover a difference. `contradicts`: the original gives two responses to one request.
pub(crate) fn covered(assumptions: &[Assumption], contradicts: bool) -> bool {
    assumptions.iter().any(|a| match a {
        // In this model, timers may fire at any time anyway.
        Assumption::Pure { .. } | Assumption::Timer { .. } | Assumption::Unchecked { .. } => false,
        Assumption::Key { .. } => true,
        // It would cover any difference of a program with such a rule.
        Assumption::Late { .. } => false,
        // This covers only the order of two responses.
        Assumption::Answers { .. } => contradicts,
        Assumption::Clocks { .. } | Assumption::Crashes { .. } => true,
        // The numbers here are small.
        Assumption::Other(text) => !text.contains("`general`") && !text.contains("does not overflow"),
    })
}

fn judge(found: &Rewriting, base: &Permitted, compared: &Result<Compared, String>) -> PairOutcome {
    match compared {
        Err(_) => PairOutcome::Failed,
        Ok(compared) => match compared.verdict {
            Verdict::Matched => PairOutcome::Matched,
            Verdict::NotMatched { .. } => PairOutcome::Budget,
            Verdict::Counterexample(_)
                if base.breaks() || covered(&found.assumptions, compared.contradicts.is_some()) =>
            {
                PairOutcome::Apart
            }
            Verdict::Counterexample(_) => PairOutcome::Different,
        },
    }
}

fn permitted(source: &Source, base: &Protocol, scope: &Scope) -> Result<Permitted, String> {
    Permitted::of(&system((base, &with_sizes(base, &source.sizes)))?, scope, BUDGET.base)
}

fn compare(source: &Source, permitted: &mut Permitted, derived: &Protocol) -> Result<Compared, String> {
    permitted.compare(&system((derived, &with_sizes(derived, &source.sizes)))?, BUDGET.derived)
}

impl Report {
    /// Runs the programs of these seeds. With `comparing`, accepted rewrites are compared; otherwise they are only
    /// counted.
    pub fn run(
        &mut self,
        seeds: impl IntoIterator<Item = u64>,
        comparing: bool,
        tell: &mut dyn FnMut(&Failure),
    ) {
        for seed in seeds {
            self.seed(seed, comparing, tell);
            // Spans keep every parsed text alive, so a few thousand programs would exhaust memory.
            proc_macro2::extra::invalidate_current_thread_spans();
        }
    }

    fn seed(&mut self, seed: u64, comparing: bool, tell: &mut dyn FnMut(&Failure)) {
        let source = program(seed);
        let rows = &mut self.table.0;
        let asked = &mut |step: &anabranch_rewriter::plan::Rewrite, accepted: bool| {
            let row = rows.entry(step.name().into()).or_default();
            row.asked += 1;
            row.accepted += usize::from(accepted);
        };
        let Ok(base) = parse(&source.to_string()) else { return };
        let found = rewritings(&base, &mut Rng::part(seed, 21), asked);
        self.programs += 1;
        for rewriting in found.iter().filter(|r| r.steps.len() > 1) {
            let row = self.table.0.entry(rewriting.name()).or_default();
            row.asked += 1;
            row.accepted += 1;
        }
        if !comparing || found.is_empty() {
            return;
        }
        let scope = scope(seed, &source);
        let mut permitted = match permitted(&source, &base, &scope) {
            Ok(permitted) => permitted,
            Err(problem) => {
                self.problems.push(format!("seed {seed}: {problem}\n{source}"));
                return;
            }
        };
        let mut known: HashMap<&str, Result<Compared, String>> = HashMap::new();
        for rewriting in &found {
            let compared = known.entry(&rewriting.text).or_insert_with(|| {
                self.compared += 1;
                let compared = compare(&source, &mut permitted, &rewriting.protocol);
                if let Ok(compared) = &compared {
                    self.states.0 += compared.states.0;
                    self.states.1 += compared.states.1;
                }
                compared
            });
            let came = judge(rewriting, &permitted, compared);
            self.table.0.entry(rewriting.name()).or_default().came[came as usize] += 1;
            for relaxation in &rewriting.relaxations {
                self.relaxations.entry(relaxation).or_default()[came as usize] += 1;
            }
            match (came, compared) {
                (PairOutcome::Failed, Err(problem)) => {
                    self.problems.push(format!("seed {seed}, {}: {problem}", rewriting.plan()));
                }
                (PairOutcome::Different, _) => {
                    let seeds = self.seeds.entry(rewriting.name()).or_default();
                    if seeds.last() == Some(&seed) {
                        continue;
                    }
                    seeds.push(seed);
                    if seeds.len() > SHOWN {
                        continue;
                    }
                    let text = shrink(source.clone(), rewriting.clone(), scope.clone());
                    let failure = Failure { seed, rewrite: rewriting.name(), text };
                    tell(&failure);
                    self.failures.push(failure);
                }
                _ => {}
            }
        }
    }
}

/// The difference, if the pair still has one.
fn differs(source: &Source, steps: &Rewriting, scope: &Scope) -> Option<(Rewriting, Compared)> {
    let base = parse(&source.to_string()).ok()?;
    let again = steps.replay(&base)?;
    let mut permitted = permitted(source, &base, scope).ok()?;
    let compared = compare(source, &mut permitted, &again.protocol);
    (judge(&again, &permitted, &compared) == PairOutcome::Different)
        .then(|| (again, compared.expect("it differs")))
}

/// Shrinks a differing pair by removing one element at a time, and describes the result.
fn shrink(mut source: Source, mut steps: Rewriting, mut scope: Scope) -> String {
    let mut left = SHRINK;
    let mut best = None;
    'again: loop {
        for (source_, steps_, scope_) in smaller(&source, &steps, &scope) {
            if left == 0 {
                break 'again;
            }
            // Invalid programs do not count against the limit.
            if parse(&source_.to_string()).is_err() {
                continue;
            }
            left -= 1;
            if let Some((found, compared)) = differs(&source_, &steps_, &scope_) {
                (source, steps, scope) = (source_, found, scope_);
                best = Some(compared);
                continue 'again;
            }
        }
        break;
    }
    let compared = best.or_else(|| Some(differs(&source, &steps, &scope)?.1));
    let told = compared.map_or_else(String::new, |c| c.to_string());
    let trust: Vec<String> = steps.assumptions.iter().map(ToString::to_string).collect();
    let Scope { crashes, timers, together, hasty, .. } = scope;
    format!(
        "```rust\n{source}```\n```toml\n{}```\n```rust\n{}```\ntrusts {trust:?}; crashes {crashes}, timers {timers}, \
         together {together}, hasty {hasty}\n{told}\n",
        steps.plan(),
        steps.text
    )
}

fn smaller(source: &Source, steps: &Rewriting, scope: &Scope) -> Vec<(Source, Rewriting, Scope)> {
    let mut all = Vec::new();
    let mut with = |scope: Scope| all.push((source.clone(), steps.clone(), scope));
    for client in 0..scope.clients.len() {
        for call in 0..scope.clients[client].len() {
            let mut less = scope.clone();
            less.clients[client].remove(call);
            less.clients.retain(|c| !c.is_empty());
            with(less);
        }
    }
    for less in [
        Scope { crashes: 0, ..scope.clone() },
        Scope { timers: 0, ..scope.clone() },
        Scope { together: 1, ..scope.clone() },
        Scope { hasty: 0, ..scope.clone() },
    ] {
        let key = |s: &Scope| (s.crashes, s.timers, s.together, s.hasty);
        if key(&less) != key(scope) {
            with(less);
        }
    }
    if steps.steps.len() > 1 {
        for i in 0..steps.steps.len() {
            let mut less = steps.clone();
            less.steps.remove(i);
            all.push((source.clone(), less, scope.clone()));
        }
    }
    all.extend(source.smaller().into_iter().map(|source| (source, steps.clone(), scope.clone())));
    all
}
