//! Compares *effects*: the external calls and durable events of a run.
//!
//! Effects may repeat, and different parts emit them in no common order. So the effects of a run are a set, which
//! records neither how often nor where a row was emitted. Columns that [depend on a generated id](ids) are left out.
//!
//! The original is explored exhaustively, with the set as a part of the state. Random runs of the new protocol are looked up in it:
//!
//! - In every scope, each effect of the run must occur in some run of the original.
//! - Without crashes and limits on timers, a complete run must have exactly the effects of a complete run of the
//!   original with the same history. In other scopes, a crash or an exhausted timer can explain a missing effect.

mod ids;

use super::history::{ClientHistory, named};
use super::walk::Run;
use super::{Difference, describe};
use crate::explore::Options;
use crate::explore::search::{Decision, guided};
use crate::model::intern::Interner;
use crate::model::{Move, Moved, STEP, State, World};
use crate::workload::call::replaced;
use anabranch_core::value::Value;
use anabranch_lang::ir::Protocol;
use ids::IdColumns;
use std::collections::{BTreeMap, BTreeSet};

/// The effects of a run, each as its name and its printed columns.
pub(super) type Emitted = BTreeSet<(String, String)>;

/// The calls and durable events of the original, by name: for each column, whether it is left out.
pub(super) struct Effects(BTreeMap<String, Vec<bool>>);

impl Effects {
    pub const NONE: Effects = Effects(BTreeMap::new());

    pub fn of(base: &Protocol) -> Effects {
        let mut relations = base.relations.iter().filter(|r| crate::model::is_effect(r)).peekable();
        if relations.peek().is_none() {
            return Effects::NONE;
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

    /// Adds the effects of an executed move. A crash within a macro-step loses the effects of the later ticks.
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
                describe::plainly(&named(world, &value, &mut BTreeMap::new()))
            };
            emitted.insert((name.clone(), Vec::from_iter(row.iter().enumerate().map(column)).join(", ")));
        }
    }
}

fn listed(emitted: &Emitted) -> String {
    let all = Vec::from_iter(emitted.iter().map(|(name, columns)| format!("{name}({columns})")));
    if all.is_empty() { "nothing".into() } else { all.join(", ") }
}

/// Describes a run whose effects the original does not have, with some that the original has instead.
pub(super) fn difference(
    derived: &mut World,
    base: &str,
    run: &Run,
    complete: bool,
    instead: &[&Emitted],
) -> Difference {
    let (own, emitted) = (derived.system.protocol.name.clone(), listed(&run.emitted));
    let instead = BTreeSet::from_iter(instead.iter().map(|emitted| listed(emitted)));
    let instead = Vec::from_iter(instead.into_iter().take(4)).join("; or ");
    let events = describe::events(derived, &run.moves);
    let difference = Difference {
        complete,
        history: format!("{}  emitted: {emitted}\n", run.history.describe(derived)),
        client_view: format!("{events}      `{base}` emits: {instead}\n      `{own}` emits: {emitted}\n"),
        steps_text: derived.describe_moves(&run.moves),
        moves: run.moves.clone(),
    };
    difference.shortened()
}

/// All effects of the original within a scope.
pub(super) struct Possible {
    /// The effects that occur in any run.
    any: Emitted,
    /// The history and the effects of each complete run. Empty if the scope has crashes or limits on timers.
    complete: Vec<(ClientHistory, Emitted)>,
}

impl Possible {
    /// Explores a world. Returns `None` if that costs more than `budget`, or if a rule fails: parts would then halt separately.
    pub fn of(world: &mut World, effects: &Effects, budget: usize, cost: &mut usize) -> Option<Possible> {
        let (steps, first, mut sets) = (world.effort().0, world.first(), Interner::<Emitted>::default());
        sets.number(Emitted::new());
        let mut guide = |world: &mut World, from: &State, chosen: &Move, moved: &mut Moved| {
            let mut emitted = sets.get(from.effects).clone();
            effects.add(world, chosen, moved, &mut emitted);
            let Ok(next) = &mut moved.state else { return Decision::Stop };
            next.effects = sets.number(emitted);
            Decision::Follow
        };
        let options =
            Options { ends: world.scope.crashes == 0 && world.scope.limits.is_empty(), ..Options::default() };
        let (report, ends) = guided(world, options, first, budget, &mut guide);
        *cost += report.transitions + STEP * (world.effort().0 - steps);
        let end = |(history, set): (u32, u32)| {
            (ClientHistory::of(world, world.history(history)), sets.get(set).clone())
        };
        report.stopped.is_none().then(|| Possible {
            any: sets.all().iter().flatten().cloned().collect(),
            complete: ends.into_iter().map(end).collect(),
        })
    }

    /// If the original cannot have the effects of `run`, returns the effects that it has instead. A history that the
    /// original lacks is left to the other stages, which widen the scope for it.
    pub(crate) fn instead_of(&self, run: &Run, complete: bool) -> Option<Vec<&Emitted>> {
        let alike =
            self.complete.iter().filter(|(history, _)| complete && history.permits(&run.history, true));
        let alike = Vec::from_iter(alike.map(|(_, emitted)| emitted));
        if alike.is_empty() {
            return (!run.emitted.is_subset(&self.any)).then(|| vec![&self.any]);
        }
        (!alike.contains(&&run.emitted)).then_some(alike)
    }
}
