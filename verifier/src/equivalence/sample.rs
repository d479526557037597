//! Beyond small scopes: random runs of the derived system, each to be matched by the base.

use super::matching::{Matched, find};
use super::shown::Shown;
use super::shrink::shrink;
use super::{Budget, Compared, Difference, Pair, Verdict, Worlds};
use crate::explore::search::search;
use crate::explore::{Options, Order};
use crate::random::Dice;
use crate::world::{History, Move, STEP, State, World};
use std::collections::BTreeSet;

/// The most states that are looked at to tell whether a run has [`settled`].
pub(super) const SETTLING: usize = 2000;
/// By how many rows one question about a run may let what a world [keeps](World::kept) grow.
pub(super) const ROOM: usize = 400_000;

/// How random runs go.
#[derive(Clone, Copy, Debug)]
pub struct Runs {
    /// The first seed; run i has the seed `seed + i`.
    pub seed: u64,
    /// How many.
    pub count: usize,
    /// Moves of a run before nothing but what must be done is done.
    pub moves: usize,
    /// Of a hundred moves, about how many crash a node while crashes are left.
    pub crashes: usize,
}

impl Default for Runs {
    fn default() -> Runs {
        Runs { seed: 1, count: 100, moves: 60, crashes: 5 }
    }
}

/// A random run: some moves of any kind, then what must be done until nothing new comes of it. Returns the
/// moves, the last state, and whether the run is complete.
pub fn random_run(world: &mut World, runs: Runs, seed: u64) -> (Vec<Move>, State, bool) {
    let mut dice = Dice::new(seed);
    let mut state = world.first();
    let (mut way, mut moves) = (Vec::new(), Vec::new());
    let mut idle = 0;
    for step in 0.. {
        let free = step < runs.moves;
        world.some_moves(&state, &mut dice, &mut moves);
        let faulty = free && dice.percent(runs.crashes);
        let mut some: Vec<&Move> = moves.iter().filter(|m| m.is_fault() == faulty).collect();
        if some.is_empty() {
            some = moves.iter().filter(|m| !m.is_fault()).collect();
        }
        let (mut next, mut breaks) = (None, false);
        while !some.is_empty() {
            let chosen = some.swap_remove(dice.below(some.len()));
            let Some(moved) = world.make(&state, chosen) else { continue };
            match moved.state {
                Ok(to) if free || moved.must => {
                    next = Some((chosen.clone(), to));
                    break;
                }
                Ok(_) => {}
                Err(_) => breaks |= moved.must,
            }
        }
        let Some((chosen, to)) = next else { return (way, state, !breaks) };
        // Timers may go on for ever: enough is when a long stretch shows nothing new.
        if !free {
            idle = if to.history == state.history { idle + 1 } else { 0 };
            if idle > 200 {
                return (way, state, false);
            }
        }
        way.push(chosen);
        state = to;
    }
    unreachable!("runs end")
}

/// A run to its end.
pub(super) struct Whole {
    /// The way to the last state.
    pub moves: Vec<Move>,
    /// The last state.
    pub state: State,
    /// Whether nothing more must happen, or nothing that changes the history.
    pub ended: bool,
    /// A rule that broke in the last move.
    pub broken: Option<String>,
}

/// A random run to its end. Nodes crash at any moment of a run that is about so long.
pub(super) fn whole_run(world: &mut World, length: usize, dice: &mut Dice) -> Whole {
    let mut run = Whole { moves: Vec::new(), state: world.first(), ended: false, broken: None };
    let mut moves = Vec::new();
    let (mut crash, mut idle) = (dice.below(length + 1), 0);
    loop {
        let faulty = run.moves.len() >= crash && run.state.crashes < world.scope.crashes;
        world.brief = !faulty;
        world.some_moves(&run.state, dice, &mut moves);
        world.brief = false;
        // Where nodes crash only while nothing is under way, the moment may be yet to come.
        let faulty = faulty && moves.iter().any(Move::is_fault);
        moves.retain(|m| m.is_fault() == faulty);
        if faulty {
            crash = run.moves.len() + 1 + dice.below(length + 1);
        }
        let mut next = None;
        while !moves.is_empty() && next.is_none() {
            let chosen = moves.swap_remove(dice.below(moves.len()));
            let Some(moved) = world.make(&run.state, &chosen) else { continue };
            // What need not happen does not in every second case.
            if moved.must || chosen.is_fault() || dice.percent(50) {
                next = Some((chosen, moved.state));
            }
        }
        let Some((chosen, to)) = next else {
            run.ended = true;
            return run;
        };
        run.moves.push(chosen);
        match to {
            Ok(to) => {
                idle = if to.history == run.state.history { idle + 1 } else { 0 };
                run.state = to;
            }
            Err(message) => {
                run.broken = Some(message);
                return run;
            }
        }
        // Timers may go on for ever: enough is when a long stretch shows nothing new.
        if idle > 300 {
            run.ended = settled(world, &run.state, SETTLING);
            return run;
        }
    }
}

/// Takes random runs of the derived system and searches the base for a match of each.
pub fn sampled(pair: &Pair, runs: Runs, budget: Budget) -> Result<Compared, String> {
    Ok(some_orders(&mut Worlds::new(pair)?, runs, budget))
}

/// Compares random runs of two worlds.
pub fn some_orders(worlds: &mut Worlds, runs: Runs, budget: Budget) -> Compared {
    let before = worlds.steps();
    let Worlds { base, derived } = worlds;
    let mut compared = Compared::default();
    let mut known: BTreeSet<(bool, Shown)> = BTreeSet::new();
    for seed in (0..runs.count as u64).map(|i| runs.seed.wrapping_add(i)) {
        let (moves, state, ended) = random_run(derived, runs, seed);
        compared.states.1 += moves.len();
        let shown = Shown::of(derived, derived.history(state.history));
        let complete = ended || settled(derived, &state, SETTLING);
        compared.looked += moves.len();
        if !known.insert((complete, shown.clone())) {
            continue;
        }
        compared.histories.0 += 1;
        compared.histories.1 += usize::from(complete);
        let (mut matched, mut states) = find(base, &shown, complete, seed, budget.base);
        if matched == Matched::Never && super::widen(base, derived) {
            let (again, more) = find(base, &shown, complete, seed, budget.base);
            (matched, states) = (again, states + more);
        }
        compared.states.0 += states;
        compared.looked += states;
        match matched {
            Matched::Yes if complete => {
                let history = derived.history(state.history).clone();
                derived.answered_in(&history, &mut compared.answered);
            }
            Matched::Yes => {}
            Matched::Never => {
                let small = shrink(derived, moves.clone(), 400, &mut |shown, complete| {
                    find(base, shown, complete, 1, budget.base).0 == Matched::Never
                });
                let (moves, shown, complete) = small.unwrap_or((moves, shown, complete));
                let name = base.system.protocol.name.clone();
                let all = endings(base, complete, budget.base.max(20_000));
                compared.verdict = Verdict::Counterexample(Box::new(Difference {
                    complete,
                    history: shown.tell(derived),
                    talk: super::talk::tell(derived, &name, &moves, complete, all.as_deref(), false),
                    story: derived.story(&moves),
                    moves,
                }));
                return compared;
            }
            Matched::NotFound => {
                compared.undecided += 1;
                let kind = if complete { "complete history" } else { "history" };
                let why = format!(
                    "run {seed} has no match among {states} states of the original; its {kind}:\n{}",
                    shown.tell(derived)
                );
                compared.verdict = Verdict::NotMatched { why };
            }
        }
    }
    compared.contradicts = base.contradicted.clone();
    compared.looked += STEP * (worlds.steps() - before);
    compared
}

/// All histories of a world, or all complete ones, if they are found within so many states.
fn endings(world: &mut World, complete: bool, max_states: usize) -> Option<Vec<Shown>> {
    let options =
        Options { ends: true, all: true, max_states, without_properties: true, ..Options::default() };
    let report = search(world, &options);
    let all = if complete { &report.complete } else { &report.histories };
    report.stopped.is_none().then(|| all.iter().map(|h| Shown::of(world, h)).collect())
}

/// Whether a run that goes on by what must happen comes to an end, with the history as it is: then it is complete. False, too, once the world
/// keeps more rows than `full`.
pub(super) fn runs_out(world: &mut World, state: &State, full: usize, dice: &mut Dice) -> bool {
    let (mut at, mut moves) = (state.clone(), Vec::new());
    for _ in 0..1000 {
        world.some_moves(&at, dice, &mut moves);
        moves.retain(|m| !m.is_fault());
        let mut next = None;
        while !moves.is_empty() && next.is_none() {
            let chosen = moves.swap_remove(dice.below(moves.len()));
            match world.make(&at, &chosen).filter(|moved| moved.must).map(|moved| moved.state) {
                Some(Err(_)) => return false,
                moved => next = moved.and_then(Result::ok),
            }
        }
        match next {
            None => return true,
            Some(to) if to.history != state.history || world.kept() > full => return false,
            Some(to) => at = to,
        }
    }
    // Timers may go on for ever.
    settled_within(world, state, SETTLING, full)
}

/// Whether all that must still happen in a state leaves its history as it is; at most `most` states are looked at.
pub fn settled(world: &mut World, state: &State, most: usize) -> bool {
    settled_within(world, state, most, world.kept() + ROOM)
}

fn settled_within(world: &mut World, state: &State, most: usize, full: usize) -> bool {
    let mut words = Vec::new();
    state.words(&mut words);
    let mut seen = BTreeSet::from([words.clone()]);
    let mut work = vec![state.clone()];
    let mut moves = Vec::new();
    while let Some(at) = work.pop() {
        if world.kept() > full || world.is_wider(&at, most) {
            return false;
        }
        world.moves(&at, &mut moves);
        for chosen in &moves {
            if chosen.is_fault() {
                continue;
            }
            let Some(moved) = world.make(&at, chosen) else { continue };
            match moved.state {
                Ok(to) if moved.must => {
                    // States count when they are found: one with hundreds of messages leads to as many.
                    to.words(&mut words);
                    let new = seen.insert(words.clone());
                    if to.history != state.history || seen.len() > most {
                        return false;
                    }
                    work.extend(new.then_some(to));
                }
                // It stops there.
                Err(_) if moved.must => return false,
                _ => {}
            }
        }
    }
    true
}

/// The moves to a state with a history: a shortest way, or for a complete run the way to where it ends.
pub fn way_to(world: &mut World, history: &History, complete: bool, max_states: usize) -> Vec<Move> {
    let options = Options {
        order: Order::Breadth,
        ends: complete,
        all: true,
        max_states,
        goal: Some(history.clone()),
        without_properties: true,
        ..Options::default()
    };
    search(world, &options).way.unwrap_or_default()
}
