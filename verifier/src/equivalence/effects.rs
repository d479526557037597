//! Compares *effects*: the external calls and durable events of a run.
//!
//! Effects may repeat, and different parts emit them in no common order. So those of a run are a set, which says neither how often
//! nor where a row was emitted. Columns that [depend on a generated id](ids) are left out.
//!
//! The original is explored exhaustively, with the set as a part of the state. Random runs of the new protocol are looked up in it:
//!
//! - In every scope, each effect of the run must occur in some run of the original.
//! - Without crashes and limits on timers, a complete run must have exactly the effects of a complete run of the original with the
//!   same history. Elsewhere a crash or a timer that may fire no more can account for an effect that is missing.

mod ids;

use super::sample::{SETTLING, whole_run};
use super::shown::{Shown, named};
use super::{Difference, talk};
use crate::random::Dice;
use crate::world::ask::replaced;
use crate::world::intern::Interner;
use crate::world::{Move, Moved, STEP, State, World};
use anabranch_core::value::Value;
use anabranch_lang::ir::Protocol;
use ids::IdColumns;
use std::collections::{BTreeMap, BTreeSet};

/// The effects of a run, each as its name and its printed columns.
pub(super) type Emitted = BTreeSet<(String, String)>;

/// The calls and durable events of the original, by name: for each column, whether it is left out.
pub(super) struct Effects(BTreeMap<String, Vec<bool>>);

impl Effects {
    pub fn of(base: &Protocol) -> Effects {
        let mut relations = base.relations.iter().filter(|r| crate::world::is_effect(r)).peekable();
        if relations.peek().is_none() {
            return Effects(BTreeMap::new());
        }
        let ids = IdColumns::of(base);
        Effects(
            relations
                .map(|r| (r.name.clone(), r.columns.iter().map(|c| ids.contains(r, c)).collect()))
                .collect(),
        )
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the effects of a move that was made. A crash within a macro-step loses those of its later ticks.
    pub fn add(&self, world: &World, chosen: &Move, moved: &Moved, emitted: &mut Emitted) {
        let (Some(step), Move::Tick { crash, .. }) = (&moved.step, chosen) else { return };
        let ticks = crash.map_or(step.ticks.len(), |last| last as usize + 1);
        let blank = || Value::Variant(0, "_".into(), [].into());
        for (rel, row) in step.ticks.iter().take(ticks).flat_map(|tick| &tick.effects) {
            let name = &world.system.protocol.relation(*rel).name;
            let Some(left_out) = self.0.get(name) else { continue };
            let column = |(place, value): (usize, &Value)| {
                let hidden = left_out.get(place) == Some(&true);
                let value = replaced(value, &mut |part| (hidden || matches!(part, Value::Id(_))).then(blank));
                talk::plainly(&named(world, &value, &mut BTreeMap::new()))
            };
            emitted.insert((name.clone(), Vec::from_iter(row.iter().enumerate().map(column)).join(", ")));
        }
    }
}

/// Some effects in words.
pub(super) fn listed(emitted: &Emitted) -> String {
    let all = Vec::from_iter(emitted.iter().map(|(name, columns)| format!("{name}({columns})")));
    if all.is_empty() { "nothing".into() } else { all.join(", ") }
}

/// A run whose effects the original does not have, with some that the original has instead.
pub(super) fn difference(derived: &mut World, base: &str, run: &Run, instead: &[&Emitted]) -> Difference {
    let (own, emitted) = (derived.system.protocol.name.clone(), listed(&run.emitted));
    let instead = BTreeSet::from_iter(instead.iter().map(|emitted| listed(emitted)));
    let instead = Vec::from_iter(instead.into_iter().take(4)).join("; or ");
    let events = talk::events(derived, &run.moves);
    Difference {
        complete: run.complete,
        history: format!("{}  emitted: {emitted}\n", run.shown.tell(derived)),
        talk: format!("{events}      `{base}` emits: {instead}\n      `{own}` emits: {emitted}\n"),
        story: super::long::shortened(derived.story(&run.moves)),
        moves: run.moves.clone(),
    }
}

/// A run with its effects.
pub(super) struct Run {
    pub moves: Vec<Move>,
    pub shown: Shown,
    pub emitted: Emitted,
    pub complete: bool,
}

/// A random run to its end; `None` if a rule fails in it.
pub(super) fn random_run(
    world: &mut World,
    effects: &Effects,
    dice: &mut Dice,
    looked: &mut usize,
) -> Option<Run> {
    let before = world.effort().0;
    let run = whole_run(world, 30, dice);
    *looked += run.moves.len() + STEP * (world.effort().0 - before);
    let (mut state, mut emitted) = (world.first(), Emitted::new());
    for chosen in &run.moves {
        let moved = world.make(&state, chosen)?;
        effects.add(world, chosen, &moved, &mut emitted);
        state = moved.state.ok()?;
    }
    let shown = Shown::of(world, world.history(state.history));
    Some(Run { moves: run.moves, shown, emitted, complete: run.ended })
}

/// All effects of the original within a scope.
pub(super) struct Possible {
    /// Those of any run.
    any: Emitted,
    /// Those of complete runs, with their histories. Empty if the scope has crashes or limits on timers.
    complete: Vec<(Shown, Emitted)>,
}

impl Possible {
    /// Explores a world. Returns `None` if that costs more than `budget`, or if a rule fails: parts would then halt separately.
    pub fn of(world: &mut World, effects: &Effects, budget: usize, looked: &mut usize) -> Option<Possible> {
        let (before, mut moves_made) = (world.effort().0, 0);
        let possible = Possible::explore(world, effects, budget, &mut moves_made);
        *looked += moves_made + STEP * (world.effort().0 - before);
        possible
    }

    fn explore(
        world: &mut World,
        effects: &Effects,
        budget: usize,
        moves_made: &mut usize,
    ) -> Option<Possible> {
        let before = world.effort().0;
        let (mut sets, mut nodes) = (Interner::<Emitted>::default(), Interner::<(State, u32)>::default());
        nodes.number((world.first(), sets.number(Emitted::new())));
        // Moves that must happen: those that change neither history nor effects, by target; and the sources of the others.
        let (mut sources, mut unfinished) = (BTreeMap::<u32, Vec<u32>>::new(), Vec::new());
        let (mut moves, mut node) = (Vec::new(), 0);
        while let Some((state, set)) = nodes.all().get(node as usize).cloned() {
            if *moves_made + STEP * (world.effort().0 - before) > budget || world.is_wider(&state, SETTLING) {
                return None;
            }
            world.moves(&state, &mut moves);
            *moves_made += moves.len();
            for chosen in &moves {
                let Some(moved) = world.make(&state, chosen) else { continue };
                let mut emitted = sets.get(set).clone();
                effects.add(world, chosen, &moved, &mut emitted);
                let next = (moved.state.ok()?, sets.number(emitted));
                let changes = (next.0.history, next.1) != (state.history, set);
                let next = nodes.number(next);
                match (moved.must, changes) {
                    (true, true) => unfinished.push(node),
                    (true, false) => sources.entry(next).or_default().push(node),
                    (false, _) => {}
                }
            }
            node += 1;
        }
        let mut finished = vec![world.scope.crashes == 0 && world.scope.limits.is_empty(); nodes.all().len()];
        while let Some(node) = unfinished.pop() {
            finished[node as usize] = false;
            unfinished.extend(sources.remove(&node).unwrap_or_default());
        }
        let ends = nodes.all().iter().zip(finished).filter(|(_, finished)| *finished);
        let ends = BTreeSet::from_iter(ends.map(|((state, set), _)| (state.history, *set)));
        let end =
            |(history, set): (u32, u32)| (Shown::of(world, world.history(history)), sets.get(set).clone());
        Some(Possible {
            any: sets.all().iter().flatten().cloned().collect(),
            complete: ends.into_iter().map(end).collect(),
        })
    }

    /// If the original cannot have the effects of a run: those that it has instead. A history that the original does not have is
    /// left to the other stages, which widen the scope for it.
    pub fn instead_of(&self, run: &Run) -> Option<Vec<&Emitted>> {
        let alike = self.complete.iter().filter(|(shown, _)| run.complete && shown.permits(&run.shown, true));
        let alike = Vec::from_iter(alike.map(|(_, emitted)| emitted));
        if alike.is_empty() {
            return (!run.emitted.is_subset(&self.any)).then(|| vec![&self.any]);
        }
        (!alike.contains(&&run.emitted)).then_some(alike)
    }
}
