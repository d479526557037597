//! Sleep sets: independent moves are explored in one order only.
//!
//! The search is depth-first. Each state is entered with a set of *sleeping* moves, which need not be explored: they
//! were already explored from an ancestor state, and only independent moves led from there to here. If a state is
//! reached again with a smaller sleep set, the moves that no longer sleep are explored.

use super::Bound;
use super::keys::{self, Keys};
use super::search::Search;
use crate::model::{Move, State, World};
use std::rc::Rc;

struct Frame {
    number: u32,
    state: State,
    depth: usize,
    moves: Vec<Move>,
    /// The indices of the moves that remain to be explored, in order.
    todo: Vec<u32>,
    next: usize,
    /// The moves that sleep in this state, and those already explored from it.
    asleep: Vec<Rc<Move>>,
}

pub(super) fn run(search: &mut Search<'_>) {
    let first = search.world.first();
    search.note(&first);
    if !search.enter(&first, (0, 0), 0) {
        return;
    }
    // For each state: the moves that no visit has explored.
    let mut slept: Vec<Vec<Rc<Move>>> = vec![Vec::new()];
    let mut stack = vec![frame(search, 0, first, 0, Vec::new(), None)];
    while let Some(top) = stack.last_mut() {
        let Some(place) = top.todo.get(top.next).copied() else {
            stack.pop();
            continue;
        };
        top.next += 1;
        let (number, depth) = (top.number, top.depth);
        let chosen = Rc::new(top.moves[place as usize].clone());
        let state = top.state.clone();
        let asleep: Vec<Rc<Move>> = top
            .asleep
            .iter()
            .filter(|other| independent(search.world, &state, &search.options.keys, other, &chosen))
            .cloned()
            .collect();
        top.asleep.push(chosen.clone());
        let moved = search.world.make(&state, &chosen).expect("a move that was offered");
        search.count(&chosen);
        let next = match moved.state {
            Err(message) => {
                if !search.broken(number, &chosen, message) {
                    return;
                }
                continue;
            }
            Ok(next) => next,
        };
        let (to, new) = search.note(&next);
        if new && !search.enter(&next, (number, place), depth + 1) {
            return;
        }
        if search.options.ends && moved.must {
            search.edges[number as usize].push(to);
        }
        if new {
            slept.push(asleep.clone());
            stack.push(frame(search, to, next, depth + 1, asleep, None));
        } else {
            let known = &mut slept[to as usize];
            let woken: Vec<Rc<Move>> = known.iter().filter(|m| !asleep.contains(m)).cloned().collect();
            if !woken.is_empty() {
                known.retain(|m| asleep.contains(m));
                stack.push(frame(search, to, next, depth + 1, asleep, Some(woken)));
            }
        }
    }
}

/// Creates the frame that expands a state: with all moves that are not `asleep`, or only with the `woken` moves.
fn frame(
    search: &mut Search<'_>,
    number: u32,
    state: State,
    depth: usize,
    asleep: Vec<Rc<Move>>,
    woken: Option<Vec<Rc<Move>>>,
) -> Frame {
    let mut moves = Vec::new();
    search.world.moves(&state, &mut moves);
    let follow = |m: &Move| match &woken {
        None => !asleep.iter().any(|a| **a == *m),
        Some(woken) => woken.iter().any(|w| **w == *m),
    };
    let mut todo: Vec<u32> = (0..moves.len() as u32).filter(|i| follow(&moves[*i as usize])).collect();
    if depth >= search.options.max_depth && !todo.is_empty() {
        search.report.stopped = Some(Bound::Depth);
        todo.clear();
    }
    // Moves that an earlier visit explored sleep for the moves that are explored now.
    let mut sleepers = asleep.clone();
    if woken.is_some() {
        let others = moves.iter().filter(|m| !follow(m) && !asleep.iter().any(|a| **a == **m));
        sleepers.extend(others.map(|m| Rc::new(m.clone())));
    }
    let asleep = sleepers;
    Frame { number, state, depth, moves, todo, next: 0, asleep }
}

/// Whether two moves of one state lead to the same state in either order, and neither prevents the other.
fn independent(world: &mut World, state: &State, keys: &Keys, a: &Move, b: &Move) -> bool {
    let (
        Move::Tick { node: m, flights: f, fired: x, choice: c, crash: None },
        Move::Tick { node: n, flights: g, fired: y, choice: d, crash: None },
    ) = (a, b)
    else {
        return false;
    };
    // Deliveries with different keys are independent even at the same node.
    let apart = || {
        let (one, other) = (keys::key(world, keys, a), keys::key(world, keys, b));
        one.is_some() && other.is_some() && one != other
    };
    if m == n && !apart() {
        return false;
    }
    // Whether timers may fire depends on all messages in flight.
    if !x.is_empty() || !y.is_empty() || f.is_empty() || g.is_empty() {
        return false;
    }
    if world.scope.histories {
        // The state records which responses preceded the receipt of a request.
        let (asks, responds) = world.shows(state, *m, f, *c);
        let (asked, responded) = world.shows(state, *n, g, *d);
        if asks && responded || responds && asked {
            return false;
        }
    }
    // Two responses may go to the same client, which takes only the first.
    let (_, responds) = world.shows(state, *m, f, *c);
    let (_, responded) = world.shows(state, *n, g, *d);
    !(responds && responded)
}
