//! Shrinks a counterexample to fewer moves by delta debugging (Zeller and Hildebrandt, *Simplifying and Isolating
//! Failure-Inducing Input*, IEEE TSE 28(2), 2002).
//!
//! Each candidate path omits some moves, and is replayed without those that have become impossible. It is kept if
//! its history is still one that the original cannot produce.

use super::history::ClientHistory;
use super::sample::settled;
use crate::model::{Move, State, World};

/// Replays `moves`, skipping those that are impossible. Returns the moves that were made, and the final state.
pub fn replay(world: &mut World, moves: &[Move]) -> (Vec<Move>, State) {
    let mut state = world.first();
    let mut made = Vec::new();
    for chosen in moves {
        let Some(moved) = world.make(&state, chosen) else { continue };
        if let Ok(next) = moved.state {
            state = next;
            made.push(chosen.clone());
        }
    }
    (made, state)
}

/// A predicate that holds if the original cannot produce a history. The flag says whether the run is complete.
pub type Never<'n> = dyn FnMut(&ClientHistory, bool) -> bool + 'n;

/// If the original cannot produce the history of `state`, returns it, and whether it differs only as a complete run.
fn refuted(never: &mut Never<'_>, derived: &mut World, state: &State) -> Option<(ClientHistory, bool)> {
    let shown = ClientHistory::of(derived, derived.history(state.history));
    if never(&shown, false) {
        return Some((shown, false));
    }
    (settled(derived, state, 500) && never(&shown, true)).then_some((shown, true))
}

/// Shortens a path by omitting moves, in at most `attempts` replays. Returns the path, its history, and whether that
/// is the history of a complete run. Returns `None` if `moves` is not a counterexample.
pub fn shrink(
    derived: &mut World,
    moves: Vec<Move>,
    mut attempts: usize,
    never: &mut Never<'_>,
) -> Option<(Vec<Move>, ClientHistory, bool)> {
    let (moves, state) = replay(derived, &moves);
    let (shown, complete) = refuted(never, derived, &state)?;
    let mut best = (moves, shown, complete);
    let mut chunk = best.0.len().div_ceil(2);
    while chunk > 0 {
        let mut from = 0;
        let mut smaller = false;
        while from < best.0.len() && attempts > 0 {
            attempts -= 1;
            let to = (from + chunk).min(best.0.len());
            let fewer: Vec<Move> = best.0[..from].iter().chain(&best.0[to..]).cloned().collect();
            let (made, state) = replay(derived, &fewer);
            match refuted(never, derived, &state) {
                Some((shown, complete)) if made.len() < best.0.len() => {
                    best = (made, shown, complete);
                    smaller = true;
                }
                _ => from = to,
            }
        }
        if !smaller || attempts == 0 {
            chunk /= 2;
        }
        if attempts == 0 {
            break;
        }
    }
    Some(best)
}
