//! Shrinks a failing program: removes rules, literals, declarations and inputs as long as it still fails.

use super::run::{Inputs, Maker, Program, RunResult, run};
use super::script::Script;
use crate::random::Source;

/// A failing program with its inputs.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The program.
    pub source: Source,
    /// The inputs.
    pub script: Script,
    /// The difference.
    pub difference: String,
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}\n{}{}\n", self.source, self.script, self.difference)
    }
}

/// Classifies a difference: true for a panic. Shrinking must not change the class.
fn kind(difference: &str) -> bool {
    difference.contains("panicked")
}

fn fails(source: &Source, script: &Script, maker: &Maker<'_>, panics: bool) -> Option<Failure> {
    let program = Program::new(&source.to_string()).ok()?;
    let ran: RunResult = anabranch_verifier::engine::caught(|| {
        run(&program, Inputs::Script(script), Some(maker), &mut |_, _, _| {})
    })
    .ok()?;
    let difference = ran.difference?;
    (kind(&difference) == panics).then(|| Failure { source: source.clone(), script: ran.script, difference })
}

/// Removes one part at a time while the program still fails, with at most `attempts` runs.
pub fn shrink(mut failure: Failure, maker: &Maker<'_>, mut attempts: usize) -> Failure {
    let panics = kind(&failure.difference);
    loop {
        let mut better = None;
        // Inputs first: they are cheap, and fewer of them make every later attempt faster.
        'search: {
            for script in failure.script.smaller() {
                if attempts == 0 {
                    return failure;
                }
                attempts -= 1;
                better = fails(&failure.source, &script, maker, panics);
                if better.is_some() {
                    break 'search;
                }
            }
            for source in failure.source.smaller() {
                if attempts == 0 {
                    return failure;
                }
                attempts -= 1;
                better = fails(&source, &failure.script, maker, panics);
                if better.is_some() {
                    break 'search;
                }
            }
        }
        match better {
            Some(smaller) => failure = smaller,
            None => return failure,
        }
    }
}
