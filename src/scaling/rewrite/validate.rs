//! Validates the steps of a derivation which promise that every tick of a node stays the same.

use super::Original;
use super::compare::{Rejected, bug_report};
use crate::exit::Exit;
use anabranch_rewriter::plan::Derivation;
use anabranch_verifier::validation::{Validation, validate};

/// Prints a line for each local step. Returns sentences for the emitted header about those that were not fully validated.
pub fn local_steps(original: &Original, derivation: &Derivation, seed: u64) -> Result<String, Rejected> {
    let mut gaps = String::new();
    for local in derivation.local_steps() {
        let (step, role) = (format!("step {} ({})", local.step + 1, local.name), &local.role);
        let why = match validate(&local.before, &local.after, role, &original.items, seed) {
            Ok(Validation::Same(ticks)) => {
                println!("validated {step}: {ticks} ticks of `{role}` from random states are the same");
                continue;
            }
            Ok(Validation::Different(history)) => {
                let message = format!(
                    "{step} changes what `{role}` does in a tick, so nothing is written\n{history}{}",
                    bug_report(derivation)
                );
                return Err(Rejected {
                    step: Some(local.step),
                    ..Rejected::new(Exit::Violation, message, None)
                });
            }
            Ok(Validation::Incomplete(why)) => why,
            Err(error) => error.to_string(),
            Ok(other) => format!("{other:?}"),
        };
        println!("the validation of {step} is incomplete: {why}");
        gaps += &format!(" The validation of {step} is incomplete: {why}.");
    }
    Ok(gaps)
}
