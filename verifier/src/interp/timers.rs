//! Tracks which timer rows are pending, and when they are due.

use super::Program;
use super::body::{Moment, World};
use super::derivations::Derivations;
use crate::engine::{Facts, Row, Waiting};
use crate::tick_values;
use anabranch_core::node::TickArgs;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};

/// The timer rows whose conditions hold.
#[derive(Clone, Debug, Default)]
pub struct Waits(BTreeMap<(RelId, Row), Wait>);

#[derive(Clone, Debug)]
struct Wait {
    /// The due time, or `None` if a one-shot timer has already fired.
    due_ms: Option<u64>,
    /// The current delay, without jitter.
    delay_ms: u64,
}

impl Waits {
    /// Filters `fired` to the pending rows. Their conditions hold at the start of this tick, because they were checked
    /// at the end of the last one.
    pub fn accept(&self, fired: &Facts) -> Facts {
        let waits =
            |rel: &RelId, row: &&Row| self.0.get(&(*rel, (*row).clone())).is_some_and(|w| w.due_ms.is_some());
        fired
            .iter()
            .map(|(rel, rows)| (*rel, rows.iter().filter(|row| waits(rel, row)).cloned().collect()))
            .collect()
    }

    /// Updates the timers at the end of a tick, and returns the pending rows. Rows that no longer hold are dropped, new
    /// rows are started, and periodic rows that fired are rearmed with twice the delay, up to their maximum.
    pub fn settle(
        &mut self,
        program: &Program,
        after: &Facts,
        fired: &Facts,
        args: TickArgs,
    ) -> BTreeSet<Waiting> {
        let fired = self.accept(fired);
        let mut waits = BTreeMap::new();
        for (id, relation) in program.relations() {
            let RelationKind::Timer(timer) = &relation.kind else { continue };
            let (first, jitter) = match &timer.schedule {
                Schedule::After { delay, jitter } => (delay, jitter),
                Schedule::Every { from, jitter, .. } => (from, jitter),
            };
            for row in program.timer_rows(relation, timer, after) {
                let ms = |delay: &Delay| {
                    let value = match delay {
                        Delay::Millis(ms) => return *ms,
                        Delay::Param(name) => &program.env.params[name],
                        Delay::Column(column) => &row[relation.carried(column)],
                    };
                    // An uninterpreted value is not a duration, so use 1 ms.
                    anabranch_core::code::delay(value).unwrap_or(1)
                };
                let jitter = jitter.as_ref().map_or(0, ms);
                let extra = tick_values::hash(&row, args.seed) % jitter.saturating_add(1);
                let start = |delay_ms: u64| {
                    let due_ms = args.now_ms.saturating_add(delay_ms).saturating_add(extra);
                    Wait { due_ms: Some(due_ms), delay_ms }
                };
                // No row waits less than a millisecond.
                let first = ms(first).max(1);
                let most = match &timer.schedule {
                    Schedule::After { .. } => first,
                    Schedule::Every { from, to, .. } => ms(to.as_ref().unwrap_or(from)).max(1),
                };
                let key = (id, row);
                let has_fired = fired.get(&id).is_some_and(|rows| rows.contains(&key.1));
                let wait = match (self.0.get(&key), &timer.schedule) {
                    (None, _) => start(first),
                    (Some(wait), Schedule::After { .. }) if has_fired => {
                        Wait { due_ms: None, ..wait.clone() }
                    }
                    (Some(wait), Schedule::Every { .. }) if has_fired => {
                        start(wait.delay_ms.saturating_mul(2).min(most))
                    }
                    (Some(wait), _) => wait.clone(),
                };
                waits.insert(key, wait);
            }
        }
        self.0 = waits;
        let waiting = |((timer, row), wait): (&(RelId, Row), &Wait)| {
            Some(Waiting { timer: *timer, row: row.clone(), due_ms: wait.due_ms? })
        };
        self.0.iter().filter_map(waiting).collect()
    }
}

impl Program {
    /// The rows of a timer that hold in a state: its `while` projected onto its columns, or a single row if it has no
    /// `while`.
    fn timer_rows(&self, relation: &Relation, timer: &Timer, state: &Facts) -> BTreeSet<Row> {
        let none = Facts::new();
        let world = World {
            now: state,
            before: &none,
            last: &none,
            kept: &none,
            derivations: &Derivations::new(),
            errors: &Default::default(),
        };
        let moment = Moment { args: TickArgs { now_ms: 0, seed: 0 }, incarnation: 0, tick: 0 };
        let found = self.solve(&timer.rows, &world, moment);
        let value = |b: &super::body::Binding<'_>, c: &Column| {
            b.get(&c.name)
                .cloned()
                .unwrap_or_else(|| panic!("column `{}` of timer `{}`", c.name, relation.name))
        };
        found.iter().map(|b| relation.columns.iter().map(|c| value(b, c)).collect()).collect()
    }
}
