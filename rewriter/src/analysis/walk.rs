//! Queries over the rules of a whole protocol. Queries about a single rule are in `anabranch_lang::ir`.

use anabranch_lang::ir::summary::has_event;
use anabranch_lang::ir::visit::{Rename, VisitMut};
use anabranch_lang::ir::{Aggregate, Expr, Head, Hole, Literal, Protocol, RelId, Rule, RuleId};
use std::collections::BTreeSet;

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
    let writes = |r: &Rule| matches!(&r.head, Head::Now { rel: h, .. } | Head::Next { rel: h, .. } | Head::Delete { rel: h, .. } | Head::Send { rel: h, .. } if *h == rel);
    ids(p).filter(|id| writes(&p.rules[id.index()])).collect()
}

/// Whether a rule has an event.
pub fn is_driven(p: &Protocol, rule: &Rule) -> bool {
    has_event(p, &rule.body)
}

/// The rules in `among` that a change of these relations triggers within its macro-step, transitively: through an event
/// or an edge, or because they need no event.
pub(crate) fn triggered_by(p: &Protocol, among: &[RuleId], mut changed: BTreeSet<RelId>) -> BTreeSet<RuleId> {
    let mut out = BTreeSet::new();
    loop {
        let follows = |id: &&RuleId| {
            let rule = &p.rules[id.index()];
            let any = !is_driven(p, rule) || rule.body.iter().any(|l| matches!(l, Literal::NewJoin(..)));
            !out.contains(*id)
                && mentions(rule).iter().any(|m| changed.contains(&m.rel) && (any || m.drives(p)))
        };
        let Some(id) = among.iter().find(follows) else { return out };
        out.insert(*id);
        changed.extend(changes(p, &p.rules[id.index()]));
    }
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
