//! Checks refinement: every client history of a new protocol must also be possible in its original.
//!
//! The new protocol (`derived`) is a correct rewrite of the original (`base`) if:
//!
//! 1. each of its finite histories is one of the original; and
//! 2. each of its *complete* histories is a complete one of the original. In a complete run all messages arrive, and timers keep
//!    firing. Without this condition, a protocol that loses responses would pass.
//!
//! Histories are compared up to the names of generated ids. Only the strongest [`history`] of a run is kept, in which an operation
//! begins when a node receives it, and ends when a node responds.
//!
//! There is one search, that of the [model checker](crate::explore), and one random `walk`. The methods of comparison combine them:
//!
//! | Module | Runs of the new protocol | Runs of the original | A difference is |
//! |---|---|---|---|
//! | `exhaustive` | all, or random ones if there are too many | all | proved for the scope |
//! | [`sample`] | random | a [guided search](matching) for each | proved for the scope |
//! | `effects` | random, with their calls and durable events | all | proved for the scope |
//! | `settle` | one for each sequence of steps, with its state | all in which each step settles | proved for those runs |
//! | `statistical` | random, on a `timed` schedule | a sample | likely |
//!
//! [`comparison`] applies these methods to many scopes within a budget, following a table of stages.

pub mod comparison;
pub mod describe;
mod effects;
mod exhaustive;
pub mod history;
mod late;
pub(crate) mod matching;
pub mod progress;
pub mod sample;
pub mod scopes;
pub mod script;
mod settle;
pub mod shrink;
pub mod speculative;
mod statistical;
mod timed;
mod walk;

pub use exhaustive::exhaustive;

use crate::interp::MAX_DERIVATIONS;
use crate::model::local::SEEDS;
use crate::model::{Move, Scope, SetupError, System, World};
use history::ClientHistory;
use std::collections::BTreeMap;
use std::fmt;

/// Two systems to compare, with the same clients.
#[derive(Clone)]
pub struct Pair {
    /// The original.
    pub base: System,
    /// The new protocol.
    pub derived: System,
    /// Clients and faults. The original's `together` and `timers` are higher by one, so that one of its ticks can match
    /// the ticks of several parts.
    pub scope: Scope,
}

/// Limits on the number of states to search.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// States of the new protocol, or of all its sampled runs.
    pub derived: usize,
    /// States of the original.
    pub base: usize,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget { derived: 300_000, base: 1_000_000 }
    }
}

/// A history that the original does not have.
#[derive(Clone, Debug)]
pub struct Difference {
    /// Whether the run with this history is complete.
    pub complete: bool,
    /// The history, as text.
    pub history: String,
    /// The requests and responses, with the responses that the original could give.
    pub client_view: String,
    /// The run of the new protocol.
    pub moves: Vec<Move>,
    /// The moves, as text.
    pub(crate) steps_text: String,
}

impl Difference {
    /// Describes a run of the new protocol. `permitted` and `sampled` are as in [`describe::conversation`].
    fn new(
        derived: &mut World,
        base: &World,
        moves: Vec<Move>,
        complete: bool,
        permitted: Option<&[ClientHistory]>,
        sampled: bool,
    ) -> Difference {
        let (name, last) = (&base.system.protocol.name, shrink::replay(derived, &moves).1);
        Difference {
            complete,
            history: ClientHistory::of(derived, derived.history(last.history)).describe(derived),
            client_view: describe::conversation(derived, name, &moves, complete, permitted, sampled),
            steps_text: derived.describe_moves(&moves),
            moves,
        }
    }

    /// A rule that fails halts its node. That is a difference unless the original can halt, too.
    fn halt(derived: &mut World, message: &str, moves: Vec<Move>) -> Difference {
        Difference {
            complete: false,
            history: format!("  a rule fails: {message}"),
            client_view: format!("  a rule of `{}` fails: {message}\n", derived.system.protocol.name),
            steps_text: derived.describe_moves(&moves),
            moves,
        }
    }

    /// Truncates `steps_text` to its last 80 lines.
    fn shortened(mut self) -> Difference {
        if let Some(skipped @ 1..) = self.steps_text.lines().count().checked_sub(80) {
            self.steps_text =
                format!("  …\n{}\n", Vec::from_iter(self.steps_text.lines().skip(skipped)).join("\n"));
        }
        self
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.complete { "complete history" } else { "history" };
        writeln!(f, "the original cannot produce this {kind}:\n{}", self.client_view)?;
        write!(f, "steps that lead to it:\n{}", self.steps_text)
    }
}

/// The result of a comparison.
#[derive(Clone, Debug, Default)]
pub enum Verdict {
    /// The original permits every history of the new protocol that was seen.
    #[default]
    Matched,
    /// The search hit a bound before it could decide.
    NotMatched {
        /// Describes the bound.
        why: String,
    },
    /// The original was explored exhaustively, and never has this history.
    Counterexample(Box<Difference>),
}

impl Verdict {
    /// Whether the verdict is [`Verdict::Matched`].
    pub fn matched(&self) -> bool {
        matches!(self, Verdict::Matched)
    }
    /// Whether the verdict is a counterexample.
    pub fn refuted(&self) -> bool {
        matches!(self, Verdict::Counterexample(_))
    }
    /// The process exit code for this verdict.
    pub fn exit_code(&self) -> u8 {
        match self {
            Verdict::Matched => 0,
            Verdict::Counterexample(_) => 1,
            Verdict::NotMatched { .. } => 5,
        }
    }
}

/// The verdict of a comparison, with statistics.
#[derive(Clone, Debug, Default)]
pub struct Compared {
    /// The result.
    pub verdict: Verdict,
    /// States of the original and of the new protocol.
    pub states: (usize, usize),
    /// Distinct histories of the new protocol that were compared: all, and complete ones.
    pub histories: (usize, usize),
    /// A request to which the original may give two different responses. Clients may then observe which arrives first.
    pub ambiguous_request: Option<String>,
    /// The requests that have a response in a complete history of the new protocol. The value is true if some response
    /// was not a refusal.
    pub answered: BTreeMap<String, bool>,
    /// The most requests that nodes received in one history of an exhaustive search.
    pub taken: usize,
    /// Like `answered` for the original, if the new protocol was explored exhaustively.
    pub answerable: BTreeMap<String, bool>,
    /// Whether the original, and the new protocol, had too many states.
    pub open: [bool; 2],
    /// The cost in moves. A macro-step that an engine had to run counts as [`STEP`](crate::model::STEP).
    pub cost: usize,
    /// Histories of random runs that were neither found in the original, nor ruled out.
    pub undecided: usize,
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.verdict {
            Verdict::Matched => writeln!(f, "matched")?,
            Verdict::NotMatched { why } => writeln!(f, "NOT MATCHED within the budget: {why}")?,
            Verdict::Counterexample(difference) => writeln!(f, "COUNTEREXAMPLE: {difference}")?,
        }
        let (base, derived) = self.states;
        let (finite, complete) = self.histories;
        write!(
            f,
            "{base} states of the original, {derived} of the scaled protocol; {finite} histories, {complete} complete ones"
        )
    }
}

/// The models of the original and the new protocol. They cache computed ticks across scopes.
pub struct Worlds {
    /// The original.
    pub base: World,
    /// The new protocol.
    pub derived: World,
}

impl Worlds {
    /// Creates the models for a pair.
    ///
    /// # Errors
    /// As [`World::new`].
    pub fn new(pair: &Pair) -> Result<Worlds, SetupError> {
        let (base, derived) = scopes(&pair.scope);
        Ok(Worlds {
            base: World::new(pair.base.clone(), base)?,
            derived: World::new(pair.derived.clone(), derived)?,
        })
    }

    /// Changes to another scope.
    ///
    /// # Errors
    /// As [`World::again`].
    pub fn again(&mut self, scope: &Scope) -> Result<(), SetupError> {
        let (mut base, derived) = scopes(scope);
        // Each part makes its choices with the seed of its own tick, so the original must be able to use any seed.
        base.seeds = SEEDS * scope.seeds;
        // Nodes that crash together in the new protocol crash one after the other in the original.
        if self.derived.apart() < self.base.apart() {
            base.crashes *= self.base.apart() as u32;
        }
        self.base.again(base)?;
        self.derived.again(derived)
    }

    /// Sets whether, from the next scope on, clients use sessions whose requests are routed to the opposite partition.
    fn mirror(&mut self, mirrored: bool) {
        (self.base.system.mirrored, self.derived.system.mirrored) = (mirrored, mirrored);
    }
}

/// Returns the scopes for the original and for the new protocol. One tick of the original may match ticks of several
/// parts, and two copies of a message in a part may result from more copies in the original.
fn scopes(scope: &Scope) -> (Scope, Scope) {
    let derived = Scope { histories: true, ..scope.clone() };
    let (together, timers) = (scope.together + 1, scope.timers + 1);
    (
        Scope { together, timers, copies: MAX_DERIVATIONS, ..derived.clone() },
        Scope { spare_idle: true, ..derived },
    )
}
