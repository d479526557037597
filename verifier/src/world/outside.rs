//! Functions outside, which rules `call` and nobody here can run.
//!
//! A function may take long, give the same to equal calls or not, and fail. So a call is answered at any later tick, in any of
//! [`WAYS`]. What it gives follows from its arguments: who calls with others is told something else, and two protocols that make the
//! same calls can hear the same. Ids and addresses in the arguments do not count, since their names mean nothing.

use super::System;
use super::local::turned;
use crate::engine::{Facts, Row};
use crate::eval::symbol::nameless;
use anabranch_core::value::Value;
use anabranch_lang::ir::{Call, RelId, Relation, RoleId};
use std::sync::Arc;

/// In how many ways a call is answered: twice with results, and by a failure.
pub(crate) const WAYS: u32 = 3;

/// A value that a function outside gives: the column, the call, and which way.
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

    /// Whether a role calls functions outside.
    pub(super) fn calls(&self, role: RoleId) -> bool {
        self.protocol.relations.iter().any(|r| r.call == Some(Call::Made) && r.role == Some(role))
    }

    /// The answers to a tick's calls, in the ways that `order` says, whose rest is for what comes after; and in how many ways they
    /// can come.
    pub(super) fn hear(&self, facts: &Facts, order: &mut u32) -> (Vec<(RelId, Row)>, u32) {
        let made = facts.iter().filter(|(rel, _)| self.protocol.relation(**rel).call == Some(Call::Made));
        let (mut heard, mut ways) = (Vec::new(), 1u32);
        for (rel, row) in made.flat_map(|(rel, rows)| rows.iter().map(move |row| (*rel, row))) {
            heard.push(self.answer(rel, row, turned(order, WAYS)));
            ways = ways.saturating_mul(WAYS);
        }
        (heard, ways)
    }

    fn answer(&self, call: RelId, row: &Row, way: u32) -> (RelId, Row) {
        let made = self.protocol.relation(call);
        let part = if way + 1 == WAYS { Call::Failed } else { Call::Done };
        let rel = self.protocol.of_call(made, part).expect("a call has both answers");
        let key = made.key.unwrap_or(made.columns.len());
        let term = Value::tuple([Value::str(&made.name), nameless(&Value::tuple(row.iter().cloned()), true)]);
        let results = (key..self.protocol.relation(rel).columns.len())
            .map(|column| (self.results)((rel, column), term.clone(), way));
        (rel, row[..key].iter().cloned().chain(results).collect())
    }
}
