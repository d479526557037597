//! Campaigns: many random programs, each run on the interpreter and on another engine.

pub mod code_mutants;
pub mod constructs;
pub mod echo;
pub mod faults;
pub mod run;
pub mod script;
pub mod shrink;
pub mod stats;

use crate::random::{self, Rng};
use anabranch_lang::ir::RoleId;
use anabranch_lang::plan::lower;
use anabranch_verifier::engine::Engine;
use anabranch_verifier::engine::caught;
use anabranch_verifier::exec::Exec;
use faults::Fault;
use run::{Inputs, Maker, Program, run};
use shrink::{Failure, shrink};
use stats::{Stats, StatsCollector};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Options of a campaign.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of programs.
    pub programs: usize,
    /// The first seed. Program `i` has the seed `seed + i`.
    pub seed: u64,
    /// Macro-steps per program.
    pub steps: usize,
    /// The number of threads.
    pub threads: usize,
    /// Stop after this number of failures.
    pub failures: usize,
    /// Maximum number of runs for shrinking each failure. 0 disables shrinking.
    pub shrink: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options { programs: 1000, seed: 1, steps: 12, threads: 1, failures: 1, shrink: 4000 }
    }
}

/// The results of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Programs that ran.
    pub programs: usize,
    /// Seed and reason for each program that the front end rejected. These are bugs in the program generator.
    pub refused: Vec<(u64, String)>,
    /// Number of programs, by diagnostic code, that were rejected for an error that the generator does not avoid.
    pub expected_errors: BTreeMap<&'static str, usize>,
    /// Ticks.
    pub ticks: usize,
    /// Crashes.
    pub crashes: usize,
    /// Ticks that broke an invariant in both engines.
    pub broken: usize,
    /// Runs that were stopped because a macro-step did not terminate.
    pub endless: usize,
    /// Coverage by language construct.
    pub stats: Stats,
    /// Differences: seed and smallest program found.
    pub failures: Vec<(u64, Failure)>,
}

impl Report {
    fn merge(&mut self, other: Report) {
        self.programs += other.programs;
        self.refused.extend(other.refused);
        for (code, n) in other.expected_errors {
            *self.expected_errors.entry(code).or_default() += n;
        }
        self.ticks += other.ticks;
        self.crashes += other.crashes;
        self.broken += other.broken;
        self.endless += other.endless;
        self.stats.merge(&other.stats);
        self.failures.extend(other.failures);
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{}", self.stats)?;
        writeln!(
            f,
            "{} programs, {} ticks, {} crashes, {} broken invariants, {} endless, {} left out {:?}, {} refused, {} failures",
            self.programs,
            self.ticks,
            self.crashes,
            self.broken,
            self.endless,
            self.expected_errors.values().sum::<usize>(),
            self.expected_errors,
            self.refused.len(),
            self.failures.len()
        )
    }
}

/// The plan executor, as the engine to be compared.
pub fn executor(program: &Program) -> Box<dyn Engine> {
    Box::new(Exec::new(program.protocol.clone(), program.leaves.clone(), &program.setup, &program.defaults))
}

/// Runs a campaign. If `maker` is `None`, the interpreter runs alone.
pub fn campaign(options: &Options, maker: Option<&Maker<'_>>) -> Report {
    let next = AtomicUsize::new(0);
    let failures = AtomicUsize::new(0);
    let work = || {
        let mut report = Report::default();
        loop {
            let i = next.fetch_add(1, Ordering::Relaxed);
            if i >= options.programs || failures.load(Ordering::Relaxed) >= options.failures {
                return report;
            }
            let before = report.failures.len();
            one(options, options.seed.wrapping_add(i as u64), maker, &mut report);
            failures.fetch_add(report.failures.len() - before, Ordering::Relaxed);
        }
    };
    let mut report = Report::default();
    if options.threads <= 1 {
        report = work();
    } else {
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..options.threads).map(|_| scope.spawn(work)).collect();
            for worker in workers {
                report.merge(worker.join().expect("a worker panicked"));
            }
        });
    }
    report.failures.sort_by_key(|(seed, _)| *seed);
    report
}

fn one(options: &Options, seed: u64, maker: Option<&Maker<'_>>, report: &mut Report) {
    let source = random::program(seed);
    let program = match Program::new(&source.to_string()) {
        Ok(program) => program,
        Err(refused) => {
            match refused.expected_code() {
                Some(code) => *report.expected_errors.entry(code).or_default() += 1,
                None => report.refused.push((seed, refused.text)),
            }
            return;
        }
    };
    let protocol = program.protocol.clone();
    let mut collector = StatsCollector::new(&protocol);
    let inputs = Inputs::Random(Rng::part(seed, 2), options.steps);
    let other = maker.map(|maker| maker as &dyn Fn(&Program) -> Box<dyn Engine>);
    let ran = caught(|| {
        run(&program, inputs, other, &mut |interp, outcome, resting| {
            collector.tick(interp.counts(), outcome, resting)
        })
    });
    let ran = ran.unwrap_or_else(|panic| {
        eprintln!("seed {seed}: the interpreter panicked: {panic}\n{source}");
        panic!("the interpreter panicked");
    });
    report.programs += 1;
    report.ticks += ran.ticks;
    report.crashes += ran.crashes;
    report.broken += ran.broken;
    report.endless += usize::from(ran.endless);
    report.stats.merge(&collector.stats);
    if let (Some(difference), Some(maker)) = (ran.difference, maker) {
        let failure = Failure { source, script: ran.script, difference };
        report.failures.push((seed, shrink(failure, maker, options.shrink)));
    }
}

/// The result of injecting one kind of bug.
#[derive(Clone, Debug)]
pub struct InjectionResult {
    /// The kind of bug.
    pub fault: Fault,
    /// Number of plans into which the bug was injected before it was detected.
    pub injected: usize,
    /// The seed of the program that exposed the bug, and the difference.
    pub detected: Option<(u64, String)>,
}

/// Injects `faults` into the plans of successive random programs, until each has caused a difference from the
/// interpreter or `options.programs` programs have been tried.
pub fn inject(faults: &[Fault], options: &Options) -> Vec<InjectionResult> {
    let fresh = |fault: &Fault| InjectionResult { fault: *fault, injected: 0, detected: None };
    let mut all: Vec<InjectionResult> = faults.iter().map(fresh).collect();
    for seed in (0..options.programs as u64).map(|i| options.seed.wrapping_add(i)) {
        if all.iter().all(|result| result.detected.is_some()) {
            break;
        }
        let Ok(program) = Program::new(&random::program(seed).to_string()) else { continue };
        let right = lower(&program.protocol, RoleId(0));
        for result in all.iter_mut().filter(|result| result.detected.is_none()) {
            let mut plan = right.clone();
            if !result.fault.inject(&mut plan, &mut Rng::part(seed, 3)) {
                continue;
            }
            result.injected += 1;
            let plan = Arc::new(plan);
            let faulty = |p: &Program| -> Box<dyn Engine> {
                let (protocol, leaves) = (p.protocol.clone(), p.leaves.clone());
                Box::new(Exec::with_plan(protocol, plan.clone(), leaves, &p.setup, &p.defaults))
            };
            let inputs = Inputs::Random(Rng::part(seed, 2), options.steps);
            let ran = run(&program, inputs, Some(&faulty), &mut |_, _, _| {});
            result.detected = ran.difference.map(|difference| (seed, difference));
        }
    }
    all
}
