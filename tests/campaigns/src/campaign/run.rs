//! Runs one program on two engines side by side.

use super::echo::Echo;
use super::script::{KeyedRows, Script, Step, generate};
use crate::random::Rng;
use anabranch_core::node::{Broken, Ids, Layout, Leaves, NodePosition, Setup, TickArgs};
use anabranch_core::value::Value;
use anabranch_lang::diag::Severity;
use anabranch_lang::ir::Protocol;
use anabranch_verifier::engine::{Engine, Facts, Input, Outcome, ROWS, caught, difference, is_endless};
use anabranch_verifier::eval::Closed;
use anabranch_verifier::interp::Interp;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A program, ready to run.
pub struct Program {
    /// The rules.
    pub protocol: Arc<Protocol>,
    /// Its expressions.
    pub leaves: Arc<dyn Leaves>,
    /// Parameters' defaults.
    pub defaults: BTreeMap<String, Value>,
    /// A node of instance 0 of the first role.
    pub setup: Setup,
    /// A tick with more rows than this in one relation is assumed not to terminate.
    pub bound: Option<usize>,
}

/// The reason that a program was rejected.
#[derive(Clone, Debug)]
pub struct Refused {
    /// The diagnostic's code. Empty if an expression is outside the closed subset.
    pub code: String,
    /// Line and message.
    pub text: String,
}

impl Refused {
    /// Returns the diagnostic's code if the generator is known not to avoid this error. Such a program is skipped, and
    /// indicates no bug in the generator or the checks.
    pub fn expected_code(&self) -> Option<&'static str> {
        match self.code.as_str() {
            // Two random rules with one body, one key and different constants.
            "contradicting-keys" => Some("contradicting-keys"),
            // `random()` and `unique()` make reads of lattice columns exact, which may close a cycle.
            "unstratified" if self.text.contains("reads the exact value of") => Some("unstratified"),
            _ => None,
        }
    }
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

/// Makes the engine that is compared with the interpreter.
pub type Maker<'a> = dyn Fn(&Program) -> Box<dyn Engine> + Sync + 'a;

/// Number of ticks after which a macro-step is assumed not to terminate.
const ENDLESS: usize = 10;

impl Program {
    /// Parses and checks a program. The error describes the first problem.
    pub fn new(text: &str) -> Result<Program, Refused> {
        let parsed = anabranch_lang::parse_str(text);
        if let Some(error) = parsed.diagnostics.iter().find(|d| d.severity == Severity::Error) {
            let text = format!("{}: {}", error.primary.0.start().line, error.message);
            return Err(Refused { code: error.code.to_string(), text });
        }
        let own = |text: &str| Refused { code: String::new(), text: text.into() };
        let protocol = Arc::new(parsed.protocol.ok_or_else(|| own("no protocol"))?);
        let closed = Closed::new(&protocol).map_err(|e| own(&e[0].to_string()))?;
        let mut layout = Layout::of(&[2, 3]);
        for (i, role) in protocol.roles.iter().enumerate() {
            layout.roles[i].instances = layout.roles[role.part_of.map_or(i, |whole| whole.index())].instances;
            layout.roles[i].partitions = if role.partitioned { 3 } else { 1 };
        }
        let position =
            NodePosition { role: 0, instance: 0, partition: u32::from(protocol.roles[0].partitioned) };
        let setup = Setup { ids: Ids::Hashed, ..Setup::first(Arc::new(layout), position) };
        let defaults = closed.defaults();
        Ok(Program { protocol, leaves: Arc::new(closed), defaults, setup, bound: Some(ROWS) })
    }

    /// The reference interpreter.
    pub fn interp(&self) -> Interp {
        Interp::new(self.protocol.clone(), self.leaves.clone(), &self.setup, &self.defaults)
    }
}

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub struct RunResult {
    /// The inputs.
    pub script: Script,
    /// Ticks.
    pub ticks: usize,
    /// Crashes.
    pub crashes: usize,
    /// Ticks that broke an invariant, in both engines.
    pub broken: usize,
    /// Whether the run was stopped because a macro-step did not terminate.
    pub endless: bool,
    /// Where the engines differ.
    pub difference: Option<String>,
}

/// An observer, called with each tick's outcome and the state that remains after the tick.
pub type Watch<'a> = dyn FnMut(&Interp, &Outcome, &Facts) + 'a;

/// Where the inputs come from.
pub enum Inputs<'a> {
    /// Random inputs, for the given number of macro-steps.
    Random(Rng, usize),
    /// Random inputs generated from schemas, for compiled protocols.
    Echo(&'a mut Echo),
    /// A replayed script.
    Script(&'a Script),
}

/// Runs a program on the interpreter and on another engine until they differ or the inputs end.
pub fn run(
    program: &Program,
    mut inputs: Inputs<'_>,
    maker: Option<&dyn Fn(&Program) -> Box<dyn Engine>>,
    watch: &mut Watch<'_>,
) -> RunResult {
    let mut ran = RunResult::default();
    let mut reference = program.interp();
    reference.count(true);
    if let Some(rows) = program.bound {
        reference.bound(rows);
    }
    let mut other = match maker.map(|m| caught(|| m(program))).transpose() {
        Ok(other) => other,
        Err(panic) => {
            ran.difference = Some(format!("making the engine panicked: {panic}"));
            return ran;
        }
    };
    let breaks_off = program.bound.is_some_and(|rows| other.as_mut().is_some_and(|o| o.bound(rows)));
    let mut last: Option<Outcome> = None;
    let mut now_ms = 1000;
    let mut promised = KeyedRows::default();
    for number in 0.. {
        let mut step: Step = match &mut inputs {
            Inputs::Random(_, steps) if number >= *steps => break,
            Inputs::Random(rng, _) => {
                now_ms += rng.below(30) as u64;
                generate(rng, &program.protocol, last.as_ref(), number, now_ms)
            }
            Inputs::Echo(echo) => match echo.step(&program.protocol, last.as_ref()) {
                Some(step) => step,
                None => break,
            },
            Inputs::Script(script) => match script.0.get(number) {
                Some(step) => step.clone(),
                None => break,
            },
        };
        promised.keep(&program.protocol, &mut step);
        ran.script.0.push(step.clone());
        let mut input = step.input(&program.protocol, program.setup.position.role);
        for tick in 1.. {
            ran.ticks += 1;
            let expected = reference.tick(&input);
            let resting = reference.resting();
            let endless = matches!(&expected, Err(broken) if is_endless(broken));
            if endless && !breaks_off {
                ran.endless = true;
                return ran;
            }
            if let Some(other) = &mut other {
                ran.difference = differ(program, &expected, &resting, other.as_mut(), &input);
                if let Some(difference) = &mut ran.difference {
                    *difference = format!("step {number}, tick {tick}: {difference}");
                    return ran;
                }
            }
            if endless {
                ran.endless = true;
                return ran;
            }
            let outcome = match expected {
                Ok(outcome) => outcome,
                Err(_) => {
                    ran.broken += 1;
                    ran.crashes += 1;
                    crash(&mut reference, other.as_mut());
                    last = None;
                    break;
                }
            };
            watch(&reference, &outcome, &resting);
            let deferred = outcome.deferred;
            last = Some(outcome);
            if step.crash == Some(tick) {
                ran.crashes += 1;
                crash(&mut reference, other.as_mut());
                last = None;
                break;
            }
            if !deferred {
                break;
            }
            if tick >= ENDLESS {
                ran.endless = true;
                return ran;
            }
            input = Input::empty(TickArgs { now_ms: step.now_ms, seed: step.seed.wrapping_add(tick as u64) });
        }
    }
    ran
}

fn crash(reference: &mut Interp, other: Option<&mut Box<dyn Engine>>) {
    reference.crash();
    if let Some(other) = other {
        other.crash();
    }
}

/// Runs a tick on `other`, and describes how the result differs from `expected`.
fn differ(
    program: &Program,
    expected: &Result<Outcome, Broken>,
    resting: &Facts,
    other: &mut dyn Engine,
    input: &Input,
) -> Option<String> {
    let protocol = &program.protocol;
    let found = match caught(|| other.tick(input)) {
        Ok(found) => found,
        Err(panic) => return Some(format!("the engine panicked: {panic}")),
    };
    match (expected, &found) {
        // If a tick both diverges and has a key conflict, either error may come first.
        (Err(_), Err(_)) => None,
        (Ok(_), Err(broken)) => Some(format!("the engine broke, the interpreter did not: {broken}")),
        (Err(broken), Ok(_)) => Some(format!("the interpreter broke, the engine did not: {broken}")),
        (Ok(expected), Ok(found)) => difference(protocol, expected, resting, found, &other.resting()),
    }
}
