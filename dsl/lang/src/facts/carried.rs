//! Finds the tables in which a partition keeps the rows that the rewrite `carry` has brought to it.

use super::{durable_head, forwards, sent_to_self};
use crate::ir::query::atoms;
use crate::ir::{Head, Literal, Protocol, RelId, Rule, Version};
use std::collections::BTreeSet;

/// The durable tables whose rows stand for a visit from another partition that has not ended.
pub fn carried_tables(p: &Protocol) -> BTreeSet<RelId> {
    let waiting =
        Vec::from_iter(p.rules.iter().filter_map(|rule| Some((rule.role, waiting_visits(p, rule)?))));
    let of_carrying_roles = p.rules.iter().filter(|rule| waiting.iter().any(|(role, _)| *role == rule.role));
    let running = of_carrying_roles.filter_map(|rule| running_visits(p, rule));
    waiting.iter().map(|(_, table)| *table).chain(running).collect()
}

/// `visitors` in `visitors(..) <= goes(..), old away(key, _)`: it parks a message between partitions while a key is locked.
fn waiting_visits(p: &Protocol, rule: &Rule) -> Option<RelId> {
    let [Literal::Atom(visit), Literal::Atom(lock)] = &rule.body[..] else { return None };
    let is_locked = lock.version == Version::Old && !lock.negated && p.relation(lock.rel).durable;
    let is_visit =
        p.rules_of(rule.role).any(|(_, sender)| sent_between_partitions(p, sender) == Some(visit.rel));
    durable_head(p, rule).filter(|_| is_locked && is_visit && forwards(rule, visit.rel))
}

/// `guests` in `done(key) <= start(_), guests(key, _)`, where `done` sends the rows back and deletes the guest.
fn running_visits(p: &Protocol, rule: &Rule) -> Option<RelId> {
    let (Head::Now { rel: done, .. }, [Literal::Atom(start), Literal::Atom(guests)]) =
        (&rule.head, &rule.body[..])
    else {
        return None;
    };
    let reads_done = |rule: &&Rule| atoms(&rule.body).iter().any(|(atom, _)| atom.rel == *done);
    let on_done = || p.rules.iter().filter(reads_done);
    let ends_visit = on_done().any(|rule| sent_between_partitions(p, rule).is_some())
        && on_done().any(|rule| matches!(rule.head, Head::Delete { rel, .. } if rel == guests.rel));
    (start.rel == p.role(rule.role).start && p.relation(guests.rel).durable && ends_visit)
        .then_some(guests.rel)
}

/// The `logged` message that a rule sends to a partition of its own role.
fn sent_between_partitions(p: &Protocol, rule: &Rule) -> Option<RelId> {
    sent_to_self(rule).filter(|sent| {
        let message = p.relation(*sent);
        message.delivery.logged && message.role == Some(rule.role) && message.routing.is_some()
    })
}
