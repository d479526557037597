//! What one input of a role causes within a tick, and what an arithmetic error does to that.
//!
//! An error *cancels* its match if the rules show that the input then has no effect at all. Any other error in a rule with
//! an event *stops* the node, before the tick is logged or sent. Views and standing rules have no input, and ghosts no
//! effect, so their errors stop nothing.

pub(crate) mod firings;
pub mod guards;
mod ranges;

pub use ranges::Ranges;

use crate::ir::query::{holes, nested_exprs};
use crate::ir::summary::has_event;
use crate::ir::visit::{Visit, VisitMut};
use crate::ir::{
    AggregateFn, Call, Expr, Head, Hole, Indexed, LeafId, OnError, Place, Protocol, RoleId, Rule, RuleId,
    number_leaves,
};
use firings::{Calculation, Firing, Firings, derived_event, identity};
use guards::ANY;
use std::collections::{BTreeMap, BTreeSet};

/// The expressions of a role whose arithmetic errors stop the node, with those inside their holes.
pub fn stopping(p: &Protocol, role: RoleId) -> BTreeSet<LeafId> {
    struct Leaves(BTreeSet<LeafId>);
    impl Visit<'_> for Leaves {
        fn expr(&mut self, e: &Expr) {
            self.0.insert(e.leaf);
            self.walk_expr(e);
        }
    }
    let mut leaves = Leaves(BTreeSet::new());
    let stops = |(e, implied): &(&Expr, OnError)| e.on_error.unwrap_or(*implied) == OnError::Stop;
    implied(p, role).into_values().filter(stops).for_each(|(e, _)| leaves.expr(e));
    leaves.0
}

/// What the rules imply for each outermost expression that may fail.
fn implied(p: &Protocol, role: RoleId) -> BTreeMap<LeafId, (&Expr, OnError)> {
    let mut found = BTreeMap::new();
    for firings in Firings::of_role(&Indexed::new(p), role, |rule| calculates(p, rule)) {
        for calculation in firings.all.iter().flat_map(|(_, firing)| &firing.calculations) {
            let (_, known) =
                found.entry(calculation.expr.leaf).or_insert((calculation.expr, OnError::Cancel));
            if *known == OnError::Cancel && is_partial(p, &firings, calculation) {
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

/// Whether a failing calculation may cancel one effect of an input, and leave another.
fn is_partial(p: &Protocol, firings: &Firings<'_>, calculation: &Calculation<'_>) -> bool {
    let (term, rule) = (identity(&calculation.term), |id: &RuleId| &p.rules[id.index()]);
    let (cancelled, others): (Vec<_>, Vec<_>) =
        firings.all.iter().partition(|(_, firing)| firing.needs.contains(&term));
    // The language lets a `forget` rule skip an event.
    let is_lost =
        |id: &RuleId| is_effect(p, rule(id)) && !matches!(rule(id).head, Head::Delete { forget: true, .. });
    let lost = Vec::from_iter(cancelled.iter().filter(|(id, _)| is_lost(id)).map(|(_, firing)| firing));
    let remains = |(id, firing): &&(RuleId, Firing<'_>)| {
        let is_enabled = || {
            cancelled
                .iter()
                .filter_map(|(id, _)| derived_event(p, rule(id)))
                .any(|event| firing.guards.negates(event))
        };
        match rule(id).head {
            // These tell the client that nothing happened.
            Head::Refuse { .. } | Head::Redirect { .. } => false,
            _ if !is_effect(p, rule(id)) => false,
            Head::Now { .. } | Head::Next { .. } | Head::Delete { .. } | Head::Send { .. }
                if is_enabled() =>
            {
                true
            }
            _ => lost.iter().any(|lost| !lost.guards.excludes(&firing.guards)),
        }
    };
    let has_other_matches = firings.input.is_none() || term.contains(ANY);
    has_other_matches && !lost.is_empty() || others.iter().any(remains)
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
    let all = (0..p.roles.len() as u32).flat_map(|role| implied(&out, RoleId(role)));
    let mut marks = Marks(all.map(|(leaf, (e, implied))| (leaf, mark(e, implied))).collect());
    // The rules of a block share their prefix, so it has one mark.
    let mut prefixes: BTreeMap<_, Vec<LeafId>> = BTreeMap::new();
    for (rule, (block, prefix)) in out.rules.iter().filter_map(|rule| Some((rule, rule.on?))) {
        for (number, e) in crate::ir::query::body_exprs(&rule.body[..prefix]).into_iter().enumerate() {
            prefixes.entry((block, number)).or_default().push(e.leaf);
        }
    }
    for copies in prefixes.values() {
        let strongest = copies.iter().filter_map(|leaf| *marks.0.get(leaf)?).max();
        marks.0.extend(copies.iter().map(|leaf| (*leaf, strongest)));
    }
    out.rules.iter_mut().for_each(|rule| marks.rule(rule));
    out
}

/// A place where a value from outside can stop the node.
#[derive(Clone, Debug)]
pub struct Exposed {
    /// The rule.
    pub rule: RuleId,
    /// The expression.
    pub place: Place,
    /// What may go wrong, as in "this subtraction may overflow".
    pub error: &'static str,
}

/// The expressions of a role whose errors stop the node, if a value from outside can cause one and no guard excludes it.
pub fn exposed(p: &Protocol, role: RoleId) -> Vec<Exposed> {
    let (stopping, mut found) = (stopping(p, role), BTreeMap::new());
    if stopping.is_empty() {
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
                    && let Some(error) = ranges.error(input, term, &firing.guards.comparisons[..*guards])
                {
                    found.insert(expr.leaf, Exposed { rule: *rule, place: expr.place, error });
                }
            }
        }
    }
    found.into_values().collect()
}
