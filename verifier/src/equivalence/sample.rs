//! For scopes that are too large to explore: random runs of the new protocol, each with a search for a match in the original.

use super::effects::Effects;
use super::exhaustive::{Histories, options, widen};
use super::history::ClientHistory;
use super::matching::{Matched, find};
use super::shrink::shrink;
use super::walk::Uniform;
use super::{Budget, Compared, Difference, Pair, Verdict, Worlds};
use crate::explore::Options;
use crate::explore::search::{Decision, search};
use crate::model::{History, Move, Moved, STEP, SetupError, State, World};
use crate::random::Rng;
use std::collections::BTreeSet;

pub use super::walk::settled;

/// The number and the shape of random runs.
#[derive(Clone, Copy, Debug)]
pub struct Runs {
    /// Run i has the seed `seed + i`.
    pub seed: u64,
    /// How many runs there are.
    pub count: usize,
    /// After this number of moves, only mandatory moves are made.
    pub moves: usize,
    /// About this percentage of moves crashes a node, while the scope has crashes left.
    pub crashes: usize,
}

impl Default for Runs {
    fn default() -> Runs {
        Runs { seed: 1, count: 100, moves: 60, crashes: 5 }
    }
}

/// A random run in which no rule fails. Returns the moves, the last state, and whether the run is complete.
pub(crate) fn random_run(world: &mut World, runs: Runs, seed: u64) -> (Vec<Move>, State, bool) {
    let (mut made, mut must_halt) = (0, false);
    let mut guide = |_: &mut World, _: &State, _: &Move, moved: &mut Moved| {
        let follows = moved.state.is_ok() && (moved.must || made < runs.moves);
        must_halt = !follows && (must_halt || moved.must);
        made += usize::from(follows);
        if follows { Decision::Follow } else { Decision::Skip }
    };
    let uniform = Uniform::guided(200usize.checked_div(runs.crashes), runs.moves + 200, &mut guide);
    let run = uniform.run(world, &Effects::NONE, &mut Rng::new(seed), &mut 0);
    let complete = !must_halt && run.is_complete(world);
    (run.moves, run.state, complete)
}

/// Compares random runs of a pair.
///
/// # Errors
/// As [`World::new`].
pub fn sampled(pair: &Pair, runs: Runs, budget: Budget) -> Result<Compared, SetupError> {
    Ok(some_orders(&mut Worlds::new(pair)?, runs, budget))
}

/// Compares random runs of two worlds.
pub(crate) fn some_orders(Worlds { base, derived }: &mut Worlds, runs: Runs, budget: Budget) -> Compared {
    let steps = base.effort().0 + derived.effort().0;
    let (mut compared, mut known) = (Compared::default(), BTreeSet::new());
    for seed in (0..runs.count as u64).map(|i| runs.seed.wrapping_add(i)) {
        let (moves, state, complete) = random_run(derived, runs, seed);
        let history = ClientHistory::of(derived, derived.history(state.history));
        compared.states.1 += moves.len();
        if !known.insert((complete, history.clone())) {
            continue;
        }
        compared.histories.0 += 1;
        compared.histories.1 += usize::from(complete);
        let mut found = find(base, &history, complete, seed, budget.base);
        if found.0 == Matched::Never && widen(base, derived) {
            compared.states.0 += found.1;
            found = find(base, &history, complete, seed, budget.base);
        }
        compared.states.0 += found.1;
        match found.0 {
            Matched::Yes if complete => {
                derived.answered_in(derived.history(state.history), &mut compared.answered)
            }
            Matched::Yes => {}
            Matched::Never => {
                let mut never =
                    |history: &_, complete| find(base, history, complete, 1, budget.base).0 == Matched::Never;
                let (moves, _, complete) =
                    shrink(derived, moves.clone(), 400, &mut never).unwrap_or((moves, history, complete));
                let all = Histories::of(base, budget.base.max(20_000));
                compared.verdict = Verdict::Counterexample(Box::new(match all.report.stopped {
                    None => all.difference(base, derived, moves, complete),
                    Some(_) => Difference::new(derived, base, moves, complete, None, false),
                }));
                break;
            }
            Matched::NotFound => {
                let (kind, text) =
                    (if complete { "complete history" } else { "history" }, history.describe(derived));
                let why = format!(
                    "run {seed} has no match among {} states of the original; its {kind}:\n{text}",
                    found.1
                );
                compared.undecided += 1;
                compared.verdict = Verdict::NotMatched { why };
            }
        }
    }
    compared.ambiguous_request = base.ambiguous_request.clone();
    compared.cost =
        compared.states.0 + compared.states.1 + STEP * (base.effort().0 + derived.effort().0 - steps);
    compared
}

/// The shortest path to a state with a history, or to the end of a complete run with it.
pub(crate) fn path_to(world: &mut World, history: &History, complete: bool, max_states: usize) -> Vec<Move> {
    let options = Options { ends: complete, goal: Some(history.clone()), ..options(max_states) };
    search(world, &options).path.unwrap_or_default()
}
