//! The key reduction: deliveries with different keys are explored in one order only.
//!
//! The rewriter can show that some protocols consist of an independent protocol for each key, and that these share only
//! their nodes. It provides [`Keys`]: for each message and request, the column whose routing value is the key. This has
//! two uses:
//!
//! - **Sleep sets**: two deliveries to one node are independent if their keys differ.
//! - **One key at a time**: in a state that [`World::divided`] admits, only the moves of one key are explored, because
//!   no present or future move of another key affects them (a *persistent set*: Godefroid, *Partial-Order Methods for
//!   the Verification of Concurrent Systems*, 1996). This saves states.
//!
//! **No violation is lost.** Take a run from such a state to a state that violates a property, which concerns one key.
//! 1. If the run contains a move of the chosen key, the first such move can be made first. The rest of the run is
//!    shorter, and reaches the same state.
//! 2. Otherwise, make any move of the chosen key first. The run remains possible, and its last state is the same for
//!    the violated key. The run is not shorter, so a cycle could postpone it forever. Hence one of the explored moves
//!    must lead to a state that is not yet expanded, or else all moves are explored (Bošnački, Leue, Lluch Lafuente,
//!    *Partial-order reduction for general state exploring algorithms*, STTT 11(1), 2009).
//!
//! All terminal states are reached: a run that ends contains a move of the chosen key, because a message that cannot be
//! lost is delivered.
//!
//! Responses need not keep the key. A client takes the first response from any node, and continues with a request whose
//! key was not chosen. Without histories, the order of two responses is not recorded in the state.
//!
//! The reduction is not applied where keys interact:
//! - a client may retry;
//! - a crash can still happen, which affects all keys of a node;
//! - timer rows may fire at any time, since they share one bound;
//! - all messages in flight may be lost, which lets all timers fire;
//! - a tick takes several inputs, or the clock advances;
//! - histories or the ends of runs are needed.

use crate::model::{Move, State, World};
use anabranch_lang::ir::{Protocol, RelId};
use std::collections::{BTreeMap, BTreeSet};

/// For each message or request, the column whose routing value is the key. Empty if no keys are known.
pub type Keys = BTreeMap<RelId, usize>;

/// A function that finds the keys of a protocol, if it has any. The rewriter provides one.
pub(crate) type Finder = fn(&Protocol) -> Keys;

/// The key of a fact.
fn route(world: &World, keys: &Keys, fact: u32) -> Option<u64> {
    let fact = world.facts.get(fact);
    keys.get(&fact.rel).and_then(|column| fact.row.get(*column)).map(|value| u64::from(value.route()))
}

/// The key that a move concerns, if it is a delivery.
pub(super) fn key(world: &World, keys: &Keys, chosen: &Move) -> Option<u64> {
    match chosen {
        Move::Tick { flights, fired, crash: None, .. } if fired.is_empty() && flights.len() == 1 => {
            route(world, keys, world.messages.get(flights[0].message).fact)
        }
        _ => None,
    }
}

/// Marks the moves to explore first, which are those of one key. `None` means that all moves must be explored.
pub(super) fn chosen(world: &mut World, state: &State, keys: &Keys, moves: &[Move]) -> Option<Vec<bool>> {
    if !world.divided(state) {
        return None;
    }
    let of: Option<Vec<u64>> = moves.iter().map(|m| key(world, keys, m)).collect();
    let of = of?;
    // The key needs a message that is certain to arrive: while that is in flight, no timer fires.
    let sure: BTreeSet<u64> = state
        .net
        .iter()
        .filter(|flight| !flight.risk)
        .map(|flight| route(world, keys, world.messages.get(flight.message).fact))
        .collect::<Option<_>>()?;
    // Exclude the keys of requests that clients have yet to send, since a move of any key can trigger them.
    let mut later = BTreeSet::new();
    for (client, asking) in state.clients.iter().enumerate() {
        let facts: Option<Vec<u32>> =
            world.calls[client].iter().skip(asking.op as usize + 1).map(|ask| ask.fact()).collect();
        for fact in facts? {
            later.insert(route(world, keys, fact)?);
        }
    }
    // Choose the key with the fewest moves, and the smallest key on a tie.
    let count = |key: u64| of.iter().filter(|k| **k == key).count();
    let best = sure.difference(&later).copied().min_by_key(|key| (count(*key), *key))?;
    (count(best) < moves.len()).then(|| of.iter().map(|key| *key == best).collect())
}

impl World {
    /// Whether the keys are independent in `state`: no crash or timer can occur before the messages in flight arrive,
    /// no client may retry, and no node has its first tick to run.
    pub(super) fn divided(&mut self, state: &State) -> bool {
        let scope = &self.scope;
        state.crashes >= scope.crashes
            && state.firings >= scope.timers
            && scope.together <= 1
            && !scope.histories
            && scope.pause == 0
            && state.clients.iter().enumerate().all(|(c, a)| !a.doubt || a.op as usize >= self.calls[c].len())
            && (0..state.locals.len()).all(|node| !self.has_tick_due(state.locals[node]))
    }
}
