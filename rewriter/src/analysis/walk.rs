//! Queries over the rules of a whole protocol. Queries about a single rule are in `anabranch_lang::ir`.

use anabranch_lang::ir::summary::has_event;
use anabranch_lang::ir::visit::{Rename, VisitMut};
use anabranch_lang::ir::{Aggregate, Expr, Head, Hole, Literal, Protocol, RelId, Rule, RuleId};
use std::collections::{BTreeMap, BTreeSet};

pub use anabranch_lang::ir::query::{
    body_exprs, expr_vars, exprs, head_exprs_mut, holes, literal_vars, pattern_vars,
};
pub use anabranch_lang::ir::summary::{Form, Mention, body_mentions, mentions, timer_mentions};

/// The aggregate that forms the whole expression, if any.
pub fn aggregate(expr: &Expr) -> Option<&Aggregate> {
    match &expr.holes[..] {
        [Hole::Aggregate(a)] if expr.tokens.stream().to_string() == "__hole0" => Some(a),
        _ => None,
    }
}

/// Whether a rule's head aggregates.
pub(crate) fn aggregates(rule: &Rule) -> bool {
    !anabranch_lang::ir::query::aggregates(rule).is_empty()
}

/// The rules of any role that read a relation, timers excluded.
pub(crate) fn readers(p: &Protocol, rel: RelId) -> Vec<RuleId> {
    let reads = |r: &Rule| mentions(r).iter().any(|m| m.rel == rel);
    ids(p).filter(|id| reads(&p.rules[id.index()])).collect()
}

/// The timers whose rows read a relation.
pub(crate) fn timers_on(p: &Protocol, rel: RelId) -> Vec<RelId> {
    let all = (0..p.relations.len()).map(|i| RelId(i as u32));
    all.filter(|t| timer_mentions(p, *t).iter().any(|m| m.rel == rel)).collect()
}

/// The rules that write a relation: `<=`, `<+`, `<-`, messages.
pub fn writers(p: &Protocol, rel: RelId) -> Vec<RuleId> {
    ids(p).filter(|id| written(&p.rules[id.index()]) == Some(rel)).collect()
}

/// The [`writers`] of all relations, by relation.
pub(crate) fn all_writers(p: &Protocol) -> Vec<Vec<RuleId>> {
    let mut all = vec![Vec::new(); p.relations.len()];
    for (id, rule) in ids(p).zip(&p.rules) {
        if let Some(rel) = written(rule) {
            all[rel.index()].push(id);
        }
    }
    all
}

fn written(rule: &Rule) -> Option<RelId> {
    match rule.head {
        Head::Now { rel, .. }
        | Head::Next { rel, .. }
        | Head::Delete { rel, .. }
        | Head::Send { rel, .. } => Some(rel),
        _ => None,
    }
}

/// Whether a rule has an event.
pub fn is_driven(p: &Protocol, rule: &Rule) -> bool {
    has_event(p, &rule.body)
}

/// The rules in `among` that a change of these relations triggers within its macro-step, transitively: through an event
/// or an edge, or because they need no event.
pub(crate) fn triggered_by(p: &Protocol, among: &[RuleId], changed: BTreeSet<RelId>) -> BTreeSet<RuleId> {
    let mut triggers: BTreeMap<RelId, Vec<RuleId>> = BTreeMap::new();
    for id in among {
        let rule = &p.rules[id.index()];
        let any = !is_driven(p, rule) || rule.body.iter().any(|l| matches!(l, Literal::NewJoin(..)));
        for m in mentions(rule).iter().filter(|m| any || m.drives(p)) {
            triggers.entry(m.rel).or_default().push(*id);
        }
    }
    let (mut out, mut open) = (BTreeSet::new(), Vec::from_iter(changed));
    while let Some(rel) = open.pop() {
        for id in triggers.remove(&rel).unwrap_or_default() {
            out.insert(id);
            open.extend(changes(p, &p.rules[id.index()]));
        }
    }
    out
}

/// The relations that a rule changes at its node: its head and, if the head feeds a state machine, that machine's
/// outputs.
pub fn changes(p: &Protocol, rule: &Rule) -> Vec<RelId> {
    let Some(head) = super::local_head(p, rule) else { return Vec::new() };
    let machine = p.machines.iter().filter(|machine| machine.has(head));
    machine.flat_map(|machine| machine.outputs()).chain([head]).collect()
}

/// Whether an invariant or other property reads a relation.
pub(crate) fn observed(p: &Protocol, rel: RelId) -> bool {
    p.invariants.iter().any(|i| body_mentions(&i.body).iter().any(|m| m.rel == rel))
}

/// The ids of all rules.
pub fn ids(p: &Protocol) -> impl Iterator<Item = RuleId> + use<> {
    (0..p.rules.len()).map(|i| RuleId(i as u32))
}

/// Lets `see` replace every relation that a body names.
pub(crate) fn rename_in(body: &mut [Literal], see: &mut dyn FnMut(&mut RelId)) {
    Rename(see).body(body);
}

/// Lets `see` replace every relation that an expression looks up.
pub(crate) fn rename_in_expr(expr: &mut Expr, see: &mut dyn FnMut(&mut RelId)) {
    Rename(see).expr(expr);
}
