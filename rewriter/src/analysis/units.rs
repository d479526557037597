//! Checks shared by the rewrites whose facts cross in units (state machine, asymmetric). Each rewrite supplies its own
//! advice.

use super::accumulate::Monotonicity;
use super::sides::{CrossingKind, Sides, local_head};
use super::violation::Violation;
use super::walk;
use anabranch_lang::ir::{Head, Literal, Protocol, RelId, RelationKind, RoleId, RuleId, Version};
use std::collections::BTreeSet;

/// Refuses state that crosses, which units do not carry.
pub(crate) fn levels(s: &Sides<'_>, help: &str) -> Result<(), Violation> {
    match s.crossings.iter().find(|c| c.kind == CrossingKind::Level) {
        None => Ok(()),
        Some(c) => {
            Err(Violation::new("level", c.place, format!("`{}` crosses the split as state", s.name(c.rel)))
                .here("read here")
                .help(help))
        }
    }
}

/// Refuses a rule that feeds another stream.
pub fn streams(s: &Sides<'_>, id: RuleId, help: &str) -> Result<(), Violation> {
    match &s.rule(id).head {
        Head::Send { rel, .. } if s.relation(*rel).delivery.ordered => {
            let message = format!("`{}` is ordered, and one stream would wait for another", s.name(*rel));
            Err(Violation::new("ordered", s.rule(id).place, message).here("sent in units").help(help))
        }
        _ => Ok(()),
    }
}

/// The relation that a rule writes, if it survives a restart. A `logged` message counts too.
pub(crate) fn durable_head(s: &Sides<'_>, id: RuleId) -> Option<RelId> {
    if let Head::Send { rel, .. } = s.rule(id).head {
        return Some(rel).filter(|rel| s.relation(*rel).delivery.logged);
    }
    let head = local_head(s.p, s.rule(id))?;
    // `save` only reads a state machine.
    let machine = s.p.machines.iter().any(|m| m.durable && m.writes().contains(&head));
    let table = s.relation(head).durable && !s.relation(head).ghost;
    (machine || table).then_some(head)
}

/// Whether a rule takes effect at once and has one of these events.
pub(crate) fn driven(p: &Protocol, events: &BTreeSet<RelId>, id: RuleId) -> bool {
    let rule = &p.rules[id.index()];
    matches!(rule.head, Head::Now { .. })
        && walk::mentions(rule).iter().any(|m| m.drives(p) && events.contains(&m.rel))
}

/// Events that hold only in the first tick of a macro-step: inputs, timers, and events whose rules all satisfy `right`,
/// given the events found so far.
pub(crate) fn first_tick(
    p: &Protocol,
    role: RoleId,
    right: impl Fn(&BTreeSet<RelId>, RuleId) -> bool,
) -> BTreeSet<RelId> {
    let input = |r: &RelId| {
        matches!(
            p.relation(*r).kind,
            RelationKind::Message | RelationKind::Request(_) | RelationKind::Timer(_)
        )
    };
    let own = || (0..p.relations.len() as u32).map(RelId).filter(|r| p.relation(*r).role == Some(role));
    let mut out: BTreeSet<RelId> = own().filter(input).collect();
    loop {
        let more: Vec<RelId> = own()
            .filter(|r| !out.contains(r) && matches!(p.relation(*r).kind, RelationKind::Event))
            .filter(|r| {
                let rules = walk::writers(p, *r);
                !rules.is_empty() && rules.iter().all(|id| right(&out, *id))
            })
            .collect();
        if more.is_empty() {
            return out;
        }
        out.extend(more);
    }
}

/// The events of [`first_tick`], including those derived from edges.
pub(crate) fn first_events(s: &Sides<'_>) -> BTreeSet<RelId> {
    first_tick(s.p, s.role, |events, id| {
        matches!(s.rule(id).head, Head::Now { .. }) && comes_first(s, events, id)
    })
}

/// Whether a rule is triggered by one of these first-tick events, or by an edge that only they cause.
pub(crate) fn comes_first(s: &Sides<'_>, events: &BTreeSet<RelId>, id: RuleId) -> bool {
    let rule = s.rule(id);
    walk::mentions(rule).iter().any(|m| m.drives(s.p) && events.contains(&m.rel))
        || rule.body.iter().any(|l| first_edge(s, events, id, std::slice::from_ref(l)))
}

/// Whether an edge can fire only in the first tick of a macro-step. The relations that it reads must grow only in first
/// ticks. Deletions do not matter, since they cannot make a monotone condition true.
pub(crate) fn first_edge(s: &Sides<'_>, events: &BTreeSet<RelId>, id: RuleId, literal: &[Literal]) -> bool {
    let mut growing = Monotonicity::new(s);
    growing.harmless =
        s.rules.keys().copied().filter(|id| matches!(s.rule(*id).head, Head::Delete { .. })).collect();
    let inside: &[Literal] = match literal {
        [Literal::NewJoin(body, _)] => body,
        [Literal::Atom(atom)] if atom.version == Version::New && !atom.negated => literal,
        _ => return false,
    };
    if growing.body(id, inside).is_err() || growing.edge(id, literal).is_err() {
        return false;
    }
    let (mut seen, mut todo) = (BTreeSet::new(), Vec::new());
    todo.extend(walk::body_mentions(inside).iter().map(|m| m.rel));
    while let Some(rel) = todo.pop() {
        if s.is_static(rel) || !seen.insert(rel) {
            continue;
        }
        let view = matches!(s.relation(rel).kind, RelationKind::View);
        for id in walk::writers(s.p, rel) {
            let rule = s.rule(id);
            if view {
                todo.extend(walk::body_mentions(&rule.body).iter().map(|m| m.rel));
            } else if !matches!(rule.head, Head::Delete { .. }) && !driven(s.p, events, id) {
                return false;
            }
        }
    }
    true
}

/// A moved rule that raises an alarm or a warning. Operators see these between any two macro-steps of the part.
pub(crate) fn alarm(s: &Sides<'_>) -> Option<anabranch_lang::ir::Place> {
    let mut rules = s.rules_on(super::Side::Moves).map(|id| s.rule(id));
    rules
        .find(|rule| rule.head.relation().is_some_and(|head| s.relation(head).is_alarm()))
        .map(|rule| rule.place)
}
