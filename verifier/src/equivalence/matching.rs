//! Searches a system for a run with a given history: first by random walks, then depth first.
//!
//! Both skip states whose history can no longer become the goal, because a response is wrong or an operation began too early.

use super::effects::Effects;
use super::history::{ClientHistory, holds_id};
use super::walk::{ROOM, SETTLING, Uniform, unchanged, walk};
use crate::explore::search::{Decision, guided};
use crate::explore::{Options, Order};
use crate::model::{Move, Moved, State, World};
use crate::random::Rng;
use rustc_hash::FxHashMap;

/// The number of random walks before the exhaustive search. `IDLE` limits a walk's moves without a change of the
/// history.
const WALKS: u64 = 600;
const IDLE: usize = 300;
/// Beyond [`ROOM`], a search may keep this number of rows for each state of its budget.
const ROWS_A_STATE: usize = 20;

/// The result of [`find`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Matched {
    /// A run has the history.
    Yes,
    /// No run has it: all were explored.
    Never,
    /// None was found within the budget.
    NotFound,
}

/// Whether a history can still become the goal. `exact` means that responses can be compared before the run ends. A
/// crash may lose a response that was already produced.
fn may_become(
    here: &ClientHistory,
    goal: &ClientHistory,
    exact: bool,
    complete: bool,
    crashes: bool,
) -> bool {
    here.0.iter().zip(&goal.0).all(|(here, goal)| {
        let response_fits = match (&here.response, &goal.response) {
            (None, _) => true,
            (Some(_), None) => !complete || crashes,
            (Some(a), Some(b)) => !exact || crashes || a == b,
        };
        response_fits && (!here.taken || goal.taken && goal.after & !here.after == 0)
    })
}

/// Searches for a run with a history. Also returns the number of states that were examined.
pub fn find(
    world: &mut World,
    goal: &ClientHistory,
    complete: bool,
    seed: u64,
    budget: usize,
) -> (Matched, usize) {
    // Ids are numbered by their order in all responses, so they can be compared only at the end.
    let exact =
        !goal.0.iter().filter_map(|s| s.response.as_ref()).flat_map(|(_, values)| values).any(holds_id);
    let full = budget.saturating_mul(ROWS_A_STATE).saturating_add(world.kept() + ROOM);
    let (mut known, mut result, mut examined) = (FxHashMap::default(), Matched::Never, 0);
    let mut examine = |world: &mut World, state: &State| {
        let crashes = state.crashes < world.scope.crashes;
        let (is_possible, is_goal) = *known.entry((state.history, crashes)).or_insert_with(|| {
            let here = ClientHistory::of(world, world.history(state.history));
            (may_become(&here, goal, exact, complete, crashes), here.permits(goal, complete))
        });
        examined += usize::from(is_possible);
        result = match () {
            () if is_goal && (!complete || can_end(world, state, seed)) => Matched::Yes,
            () if world.kept() > full => Matched::NotFound,
            () => return if is_possible { Decision::Follow } else { Decision::Skip },
        };
        Decision::Stop
    };
    let first = world.first();
    let mut is_over = examine(world, &first) == Decision::Stop;
    let mut guide = |world: &mut World, _: &State, _: &Move, moved: &mut Moved| {
        moved.state.as_ref().map_or(Decision::Skip, |state| examine(world, state))
    };
    for number in 0..WALKS {
        // A run of hundreds of moves always has its crash early, unless crashes are rare.
        let crash_within = [None, Some(100), Some(20), Some(6)][number as usize % 4];
        let (uniform, mut rng) =
            (Uniform::guided(crash_within, IDLE, &mut guide), Rng::part(seed, 100 + number));
        is_over =
            is_over || uniform.run(world, &Effects::NONE, &mut rng, &mut 0).end == super::walk::End::Stopped;
    }
    let options = Options { order: Order::Depth, max_states: budget, ..Options::default() };
    let is_cut = !is_over && guided(world, options, first, usize::MAX, &mut guide).0.stopped.is_some();
    (if is_cut && result == Matched::Never { Matched::NotFound } else { result }, examined)
}

/// Whether a run can complete from `state` with an unchanged history, using only mandatory moves.
fn can_end(world: &mut World, state: &State, seed: u64) -> bool {
    let mut guide = unchanged(world, state);
    let mut uniform = Uniform::guided(None, SETTLING / 2, &mut *guide);
    let mut run = walk(world, state.clone(), &mut uniform, &Effects::NONE, &mut Rng::part(seed, 99), &mut 0);
    run.state = state.clone();
    run.is_complete(world)
}
