//! Models the external functions that rules `call`, which the model checker cannot run.
//!
//! A function may be slow, may return different results for equal calls, and may fail. So a call completes at any later
//! tick, with one of [`VARIANTS`] outcomes. The result is computed from the arguments: different arguments give different
//! results, and two protocols that make the same calls can get the same results. Ids and addresses in the arguments are
//! ignored, because their names are arbitrary.

use super::System;
use super::local::turned;
use crate::engine::{Facts, Row};
use crate::eval::symbol::nameless;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Call, RelId, Relation, RoleId};
use std::sync::Arc;

/// The number of outcomes of a call: two results and a failure.
pub(crate) const VARIANTS: u32 = 3;

/// Computes a value that an external function returns, from the column, the call, and the index of the outcome.
pub(super) type Results = Arc<dyn Fn((RelId, usize), Value, u32) -> Value>;

/// Whether the rows of a relation leave the protocol other than as responses: it is a call or a durable event.
pub(crate) fn is_effect(relation: &Relation) -> bool {
    relation.is_event() && relation.durable && relation.kind.machine().is_none()
        || relation.call == Some(Call::Made)
}

impl System {
    /// Whether a role has calls or durable events.
    pub(super) fn has_effects(&self, role: RoleId) -> bool {
        self.protocol.relations.iter().any(|r| is_effect(r) && r.role == Some(role))
    }

    /// The calls and durable events among the facts of a tick.
    pub(super) fn effects(&self, facts: &Facts) -> Vec<(RelId, Row)> {
        let effects = facts.iter().filter(|(rel, _)| is_effect(self.protocol.relation(**rel)));
        effects.flat_map(|(rel, rows)| rows.iter().map(move |row| (*rel, row.clone()))).collect()
    }

    /// Whether a role calls external functions.
    pub(super) fn calls(&self, role: RoleId) -> bool {
        self.protocol.relations.iter().any(|r| r.call == Some(Call::Made) && r.role == Some(role))
    }

    /// The outcomes of a tick's calls, and the number of possible combinations. Consumes a part of `order` to choose
    /// among them, and leaves the rest for later choices.
    pub(super) fn call_results(&self, facts: &Facts, order: &mut u32) -> (Vec<(RelId, Row)>, u32) {
        let made = facts.iter().filter(|(rel, _)| self.protocol.relation(**rel).call == Some(Call::Made));
        let (mut results, mut variants) = (Vec::new(), 1u32);
        for (rel, row) in made.flat_map(|(rel, rows)| rows.iter().map(move |row| (*rel, row))) {
            results.push(self.answer(rel, row, turned(order, VARIANTS)));
            variants = variants.saturating_mul(VARIANTS);
        }
        (results, variants)
    }

    fn answer(&self, call: RelId, row: &Row, variant: u32) -> (RelId, Row) {
        let made = self.protocol.relation(call);
        let part = if variant + 1 == VARIANTS { Call::Failed } else { Call::Done };
        let rel = self.protocol.of_call(made, part).expect("a call has both outcomes");
        let key = made.key.unwrap_or(made.columns.len());
        let term = Value::tuple([Value::str(&made.name), nameless(&Value::tuple(row.iter().cloned()), true)]);
        let results = (key..self.protocol.relation(rel).columns.len())
            .map(|column| (self.results)((rel, column), term.clone(), variant));
        (rel, row[..key].iter().cloned().chain(results).collect())
    }
}
