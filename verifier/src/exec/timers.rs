//! Maintains the pending timer rows from the net changes of the timers' views.

use super::Exec;
use crate::engine::{Facts, Row, Waiting};
use crate::tick_values;
use anabranch_lang::ir::{Delay, RelId, RelationKind, Schedule};
use anabranch_lang::plan::{Class, InputKind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The timer rows whose conditions hold.
#[derive(Clone, Debug, Default)]
pub struct Waits(BTreeMap<(RelId, Row), Wait>);

#[derive(Clone, Debug)]
struct Wait {
    /// `None` if a one-shot timer has already fired.
    due_ms: Option<u64>,
    delay_ms: u64,
}

impl Exec {
    /// Filters `fired` to the rows that still hold and are pending.
    pub fn accept(&self, fired: &Facts) -> Facts {
        let mut accepted = Facts::new();
        for (timer, rows) in fired {
            let Some(rel) = self.rel(*timer) else { continue };
            let Class::Input(InputKind::Timer { rows: view }) = self.plan.relation(rel).class else {
                continue;
            };
            let holds = &self.stores[view.index()].rows;
            for row in rows.intersection(holds) {
                let wait = self.waits.0.get(&(*timer, row.clone()));
                if wait.is_some_and(|w| w.due_ms.is_some()) {
                    accepted.entry(*timer).or_default().insert(row.clone());
                }
            }
        }
        accepted
    }

    /// Starts and cancels timer rows by their views' net changes, and rearms periodic rows that fired. Called at the
    /// end of a tick.
    pub fn settle(&mut self, accepted: &Facts) -> BTreeSet<Waiting> {
        let plan = self.plan.clone();
        for relation in &plan.relations {
            let (Class::Input(InputKind::Timer { rows: view }), Some(id)) =
                (&relation.class, relation.source)
            else {
                continue;
            };
            let protocol = self.protocol.clone();
            let RelationKind::Timer(timer) = &protocol.relation(id).kind else { panic!("a timer") };
            let (first, to, jitter) = match &timer.schedule {
                Schedule::After { delay, jitter } => (delay, None, jitter),
                Schedule::Every { from, to, jitter } => (from, Some(to.as_ref().unwrap_or(from)), jitter),
            };
            let env = &self.env;
            let ms = |delay: &Delay, row: &Row| {
                let value = match delay {
                    Delay::Millis(ms) => return *ms,
                    Delay::Param(name) => &env.params[name],
                    Delay::Column(column) => &row[protocol.relation(id).carried(column)],
                };
                // An uninterpreted value is not a duration, so use 1 ms.
                anabranch_core::code::delay(value).unwrap_or(1)
            };
            let args = self.args;
            let start = |row: &Row, delay_ms: u64| {
                let most = jitter.as_ref().map_or(0, |j| ms(j, row));
                let extra = tick_values::hash(row, args.seed) % most.saturating_add(1);
                Wait { due_ms: Some(args.now_ms.saturating_add(delay_ms).saturating_add(extra)), delay_ms }
            };
            let store = &mut self.stores[view.index()];
            let (mut stopped, mut begun) = (BTreeSet::new(), BTreeSet::new());
            if !store.stopped.is_empty() || !store.started.is_empty() {
                let store = Arc::make_mut(store);
                (stopped, begun) = (std::mem::take(&mut store.stopped), std::mem::take(&mut store.started));
            }
            for row in stopped {
                self.waits.0.remove(&(id, row));
            }
            for row in accepted.get(&id).into_iter().flatten() {
                if let Some(wait) = self.waits.0.get_mut(&(id, row.clone())) {
                    *wait = match to {
                        None => Wait { due_ms: None, ..wait.clone() },
                        Some(to) => start(row, wait.delay_ms.saturating_mul(2).min(ms(to, row).max(1))),
                    };
                }
            }
            for row in begun {
                let wait = start(&row, ms(first, &row).max(1));
                self.waits.0.insert((id, row), wait);
            }
        }
        let waiting = |((timer, row), wait): (&(RelId, Row), &Wait)| {
            Some(Waiting { timer: *timer, row: row.clone(), due_ms: wait.due_ms? })
        };
        self.waits.0.iter().filter_map(waiting).collect()
    }
}
