//! What one input of a role causes within a tick, and what an arithmetic error does to that.
//!
//! An error *cancels* its match if the rules show that the input then has no effect at all. Any other error in a rule with
//! an event *stops* the node, before the tick is logged or sent. Views and standing rules have no input, and stop the node
//! only on an overflow that is [`lasting()`]. Ghosts have no effect, so their errors stop nothing.

pub(crate) mod firings;
pub mod guards;
mod lasting;
mod ranges;

pub use lasting::{StateRule, lasting, may_overflow, state_rules};
pub use ranges::Ranges;

use crate::ir::query::{body_exprs, holes, nested_exprs};
use crate::ir::summary::{Mention, driving_event, has_event, mentions};
use crate::ir::visit::{Visit, VisitMut};
use crate::ir::{
    AggregateFn, Call, Expr, Head, Hole, Indexed, LeafId, Literal, OnError, Place, Protocol, RoleId, Rule,
    RuleId, number_leaves,
};
use firings::{Calculation, Firing, Firings, derived_event, identity};
use guards::ANY;
use std::collections::{BTreeMap, BTreeSet};

/// The expressions of a role's rules with an event whose arithmetic errors stop the node.
pub fn stopping(p: &Protocol, role: RoleId) -> BTreeSet<LeafId> {
    let stops = |(e, implied): &(&Expr, OnError)| e.on_error.unwrap_or(*implied) == OnError::Stop;
    with_holes(implied(p, role).into_values().filter(stops).map(|(e, _)| e))
}

/// These expressions, and those inside their holes.
fn with_holes<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> BTreeSet<LeafId> {
    struct Leaves(BTreeSet<LeafId>);
    impl Visit<'_> for Leaves {
        fn expr(&mut self, e: &Expr) {
            self.0.insert(e.leaf);
            self.walk_expr(e);
        }
    }
    let mut leaves = Leaves(BTreeSet::new());
    exprs.into_iter().for_each(|e| leaves.expr(e));
    leaves.0
}

/// What the rules imply for each outermost expression that may fail.
fn implied(p: &Protocol, role: RoleId) -> BTreeMap<LeafId, (&Expr, OnError)> {
    let (mut found, indexed) = (BTreeMap::new(), Indexed::new(p));
    for firings in Firings::of_role(&indexed, role, |rule| calculates(p, rule)) {
        for calculation in firings.all.iter().flat_map(|(_, firing)| &firing.calculations) {
            let (_, known) =
                found.entry(calculation.expr.leaf).or_insert((calculation.expr, OnError::Cancel));
            if *known == OnError::Cancel && is_partial(&indexed, &firings, calculation) {
                *known = OnError::Stop;
            }
        }
    }
    found
}

fn calculates(p: &Protocol, rule: &Rule) -> bool {
    let is_sum = |hole: &&Hole| matches!(hole, Hole::Aggregate(a) if a.function == AggregateFn::Sum);
    let may_fail = |e: &&Expr| {
        e.var.is_none() && (crate::expr::may_fail(e.tokens.stream()) || holes(e).iter().any(is_sum))
    };
    has_event(p, &rule.body) && nested_exprs(rule).iter().any(may_fail)
}

/// Whether a rule's head outlasts the tick or leaves the node.
pub fn is_effect(p: &Protocol, rule: &Rule) -> bool {
    let Some(head) = rule.head.relation().map(|rel| p.relation(rel)) else { return false };
    !head.ghost && (derived_event(p, rule).is_none() || head.durable || head.call == Some(Call::Made))
}

/// Whether an effect may remain after an error: it tells the client that nothing happened.
fn is_refusal(rule: &Rule) -> bool {
    matches!(rule.head, Head::Refuse { .. } | Head::Redirect { .. })
}

/// Whether it is not shown that a failing calculation cancels all effects of an input.
fn is_partial(p: &Indexed<'_>, firings: &Firings<'_>, calculation: &Calculation<'_>) -> bool {
    let term = identity(&calculation.term);
    let (cancelled, others): (Vec<_>, Vec<_>) =
        firings.all.iter().partition(|(_, firing)| firing.needs.contains(&term));
    // The language lets a `forget` rule skip an event.
    let is_lost = |id: &RuleId| {
        is_effect(p, p.rule(*id)) && !matches!(p.rule(*id).head, Head::Delete { forget: true, .. })
    };
    // The firings whose absence someone may notice. An effect of the input is safe only if it excludes each of them.
    let mut lost = Vec::from_iter(cancelled.iter().filter(|(id, _)| is_lost(id)).map(|(_, firing)| firing));
    if is_noticed(p, &cancelled.iter().map(|(id, _)| *id).collect()) {
        let fails = |firing: &&Firing<'_>| firing.calculations.iter().any(|own| identity(&own.term) == term);
        lost.extend(cancelled.iter().map(|(_, firing)| firing).filter(fails));
    }
    let remains = |(id, firing): &&(RuleId, Firing<'_>)| {
        is_effect(p, p.rule(*id))
            && !is_refusal(p.rule(*id))
            && lost.iter().any(|lost| !lost.guards.excludes(&firing.guards))
    };
    let has_other_matches = firings.input.is_none() || term.contains(ANY);
    has_other_matches && !lost.is_empty() || others.iter().any(remains)
}

/// Whether an effect depends on an event of the `cancelled` rules in any other way than by being cancelled with it: through
/// a negation, a lookup, or a rule that was not followed.
fn is_noticed(p: &Indexed<'_>, cancelled: &BTreeSet<RuleId>) -> bool {
    let events = BTreeSet::from_iter(cancelled.iter().filter_map(|id| derived_event(p, p.rule(*id))));
    let Some(role) = cancelled.first().map(|id| p.rule(*id).role).filter(|_| !events.is_empty()) else {
        return false;
    };
    let (mut changed, reads) =
        (BTreeSet::new(), Vec::from_iter(p.rules_of(role).map(|(id, rule)| (id, rule, mentions(rule)))));
    loop {
        let before = changed.len();
        for (id, rule, reads) in &reads {
            let notices = |read: &Mention<'_>| {
                changed.contains(&read.rel)
                    || events.contains(&read.rel) && !(read.drives(p) && cancelled.contains(id))
            };
            if !is_refusal(rule) && reads.iter().any(notices) {
                if is_effect(p, rule) {
                    return true;
                }
                changed.extend(derived_event(p, rule));
            }
        }
        if changed.len() == before {
            return false;
        }
    }
}

/// What must match before an error in an outermost expression of a rule counts: the literals to its left, and the rule's
/// first event. Inside `new (..)`, only the literals to its left there.
pub fn left_of<'r>(p: &Protocol, rule: &'r Rule, e: &Expr) -> Vec<&'r Literal> {
    let lacks_it =
        |literal: &&Literal| body_exprs(std::slice::from_ref(*literal)).iter().all(|own| own.leaf != e.leaf);
    let mut left = Vec::from_iter(rule.body.iter().take_while(lacks_it));
    if let Some(Literal::NewJoin(inner, _)) = rule.body.get(left.len()) {
        return inner.iter().take_while(lacks_it).collect();
    }
    let has_event = has_event(p, &rule.body[..left.len()]);
    left.extend(driving_event(p, &rule.body).filter(|_| !has_event));
    left
}

/// Marks each expression that may fail with what its error does, so that moving its rule does not change that.
pub fn pinned(p: &Protocol) -> Protocol {
    marked(p, |e, implied| e.on_error.or(Some(implied)))
}

/// Removes the marks that the rules imply.
pub fn unpinned(p: &Protocol) -> Protocol {
    marked(p, |e, implied| e.on_error.filter(|mark| *mark != implied))
}

fn marked(p: &Protocol, mark: impl Fn(&Expr, OnError) -> Option<OnError>) -> Protocol {
    struct Marks(BTreeMap<LeafId, Option<OnError>>);
    impl VisitMut for Marks {
        fn expr(&mut self, e: &mut Expr) {
            e.on_error = self.0.get(&e.leaf).copied().flatten();
        }
    }
    let mut out = p.clone();
    number_leaves(&mut out);
    let roles = (0..p.roles.len() as u32).map(RoleId);
    let all = roles.flat_map(|role| implied(&out, role).into_iter().chain(lasting::implied(&out, role)));
    let mut marks = Marks(all.map(|(leaf, (e, implied))| (leaf, mark(e, implied))).collect());
    // The rules of a block share their prefix, so it has one mark.
    let mut prefixes: BTreeMap<_, Vec<LeafId>> = BTreeMap::new();
    for (rule, (block, prefix)) in out.rules.iter().filter_map(|rule| Some((rule, rule.on?))) {
        for (number, e) in body_exprs(&rule.body[..prefix]).into_iter().enumerate() {
            prefixes.entry((block, number)).or_default().push(e.leaf);
        }
    }
    for copies in prefixes.values() {
        let strongest = copies.iter().filter_map(|leaf| *marks.0.get(leaf)?).max();
        marks.0.extend(copies.iter().map(|leaf| (*leaf, strongest)));
    }
    marks.protocol(&mut out);
    out
}

/// A place where a value from outside can stop the node.
#[derive(Clone, Debug)]
pub struct Exposed {
    /// The rule.
    pub rule: RuleId,
    /// Whether the error is an overflow that is [`lasting()`].
    pub is_lasting: bool,
    /// The expression.
    pub place: Place,
    /// What may go wrong, as in "this subtraction may overflow".
    pub error: &'static str,
}

/// The expressions of a role whose errors stop the node, if a value from outside can cause one and no guard excludes it.
pub fn exposed(p: &Protocol, role: RoleId) -> Vec<Exposed> {
    let (stopping, mut found) = (stopping(p, role), BTreeMap::new());
    if stopping.is_empty() && lasting(p, role).is_empty() {
        return Vec::new();
    }
    let (ranges, stops) =
        (Ranges::of(p), |rule: &Rule| nested_exprs(rule).iter().any(|e| stopping.contains(&e.leaf)));
    for Firings { input, all } in Firings::of_role(&Indexed::new(p), role, stops) {
        for (rule, firing) in &all {
            let own = Vec::from_iter(nested_exprs(&p.rules[rule.index()]).into_iter().map(|e| e.leaf));
            for Calculation { expr, term, guards } in &firing.calculations {
                if stopping.contains(&expr.leaf)
                    && own.contains(&expr.leaf)
                    && let Some(error) =
                        ranges.error(input, term, &firing.guards.comparisons[..*guards], false)
                {
                    let exposed = Exposed { rule: *rule, is_lasting: false, place: expr.place, error };
                    found.insert(expr.leaf, exposed);
                }
            }
        }
    }
    found.into_values().chain(ranges.overflows(role)).collect()
}
