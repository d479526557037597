//! Overflows in rules over state: views, standing rules, the rows of timers, and the bodies of `new (..)`.
//!
//! These rules are updated row by row, so an error may come from a combination of rows that no tick sees. It therefore only
//! drops its match at first. An overflow that *lasts* to the end of the macro-step stops the node, so that no later input finds
//! the row missing. One that the node has recovered does not, or the node could never start again.

use crate::expr::{METHODS, arguments, free, is_constant, may_fail};
use crate::ir::query::{exprs, holes};
use crate::ir::summary::{has_event, mentions};
use crate::ir::{
    AggregateFn, Expr, Head, Hole, LeafId, Literal, OnError, Protocol, RelId, RelationKind, RoleId, Rule,
    RuleId,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use syn::visit::Visit;

/// A rule without an event.
pub struct StateRule<'p> {
    /// The rule that it is, or is a part of. For the rows of a timer, the first rule that reads the timer.
    pub id: RuleId,
    /// The rows of a timer and the body of `new (..)` have no head.
    pub rule: Cow<'p, Rule>,
}

/// The rules over state of a role, without those of ghosts.
pub fn state_rules(p: &Protocol, role: RoleId) -> Vec<StateRule<'_>> {
    let headless = |id, body: &[Literal], place| {
        let rule = Rule { role, head: Head::Nothing, body: body.to_vec(), on: None, docs: Vec::new(), place };
        StateRule { id, rule: Cow::Owned(rule) }
    };
    let mut all = Vec::new();
    for (id, rule) in p.rules_of(role) {
        if rule.head.relation().is_none_or(|head| p.relation(head).ghost) {
            continue;
        }
        all.extend((!has_event(p, &rule.body)).then_some(StateRule { id, rule: Cow::Borrowed(rule) }));
        for literal in &rule.body {
            if let Literal::NewJoin(inner, place) = literal {
                all.push(headless(id, inner, *place));
            }
        }
    }
    for (rel, relation) in
        (0..).map(RelId).zip(&p.relations).filter(|(_, relation)| relation.role == Some(role))
    {
        if let RelationKind::Timer(timer) = &relation.kind {
            let reader = p.rules_of(role).find(|(_, rule)| mentions(rule).iter().any(|read| read.rel == rel));
            all.extend(reader.map(|(id, _)| headless(id, &timer.rows, relation.place)));
        }
    }
    all
}

/// The expressions of a role's rules over state whose lasting overflows stop the node.
pub fn lasting(p: &Protocol, role: RoleId) -> BTreeSet<LeafId> {
    let rules = state_rules(p, role);
    let all = rules.iter().flat_map(|state| exprs(&state.rule));
    super::with_holes(all.filter(|e| e.on_error != Some(OnError::Cancel) && may_overflow(p, e)))
}

/// What the language implies for each outermost expression of these rules that may fail.
pub(super) fn implied(p: &Protocol, role: RoleId) -> Vec<(LeafId, (&Expr, OnError))> {
    let rules = state_rules(p, role);
    let leaves = BTreeSet::from_iter(rules.iter().flat_map(|state| exprs(&state.rule)).map(|e| e.leaf));
    let all = p.rules_of(role).flat_map(|(_, rule)| exprs(rule)).chain(crate::ir::query::other_exprs(p));
    let own = all.filter(|e| leaves.contains(&e.leaf));
    let effect = |e: &Expr| match may_overflow(p, e) {
        true => Some(OnError::Stop),
        false => parts(e).iter().any(|part| may_fail(part.tokens.stream())).then_some(OnError::Cancel),
    };
    own.filter_map(|e| Some((e.leaf, (e, effect(e)?)))).collect()
}

/// Whether the values of rows can make an expression overflow. Divisions and indexes do not count.
pub fn may_overflow(p: &Protocol, e: &Expr) -> bool {
    struct Overflow<'p>(&'p Protocol, bool);
    impl Visit<'_> for Overflow<'_> {
        fn visit_expr(&mut self, e: &syn::Expr) {
            let is_fixed = |name: &crate::expr::Free| {
                let mut fixed =
                    self.0.params.iter().map(|param| &param.name).chain(self.0.roles.iter().map(|r| &r.name));
                is_constant(&name.ident) || fixed.any(|fixed| name.ident == fixed)
            };
            self.1 |= is_overflowing(e) && !free(e).iter().all(is_fixed);
            syn::visit::visit_expr(self, e);
        }
        fn visit_macro(&mut self, call: &syn::Macro) {
            arguments(call).iter().for_each(|e| self.visit_expr(e));
        }
    }
    let mut found = Overflow(p, false);
    let calculations = parts(e).into_iter().filter(|part| may_fail(part.tokens.stream()));
    calculations.filter_map(|part| part.tokens.expr()).for_each(|part| found.visit_expr(part));
    found.1
        || holes(e).iter().any(|hole| matches!(hole, Hole::Aggregate(a) if a.function == AggregateFn::Sum))
}

/// Whether the outermost operation of an expression is checked for overflow.
pub(super) fn is_overflowing(e: &syn::Expr) -> bool {
    use syn::BinOp::{Add, AddAssign, Mul, MulAssign, Shl, ShlAssign, Shr, ShrAssign, Sub, SubAssign};
    match e {
        syn::Expr::Binary(binary) => matches!(
            binary.op,
            Add(_)
                | Sub(_)
                | Mul(_)
                | Shl(_)
                | Shr(_)
                | AddAssign(_)
                | SubAssign(_)
                | MulAssign(_)
                | ShlAssign(_)
                | ShrAssign(_)
        ),
        syn::Expr::Unary(unary) => matches!(unary.op, syn::UnOp::Neg(_)),
        syn::Expr::MethodCall(call) => {
            METHODS.iter().any(|(name, check)| call.method == name && *check != "may_div")
        }
        _ => false,
    }
}

/// An expression, and those inside its holes.
fn parts(e: &Expr) -> Vec<&Expr> {
    let inner = holes(e).into_iter().flat_map(|hole| match hole {
        Hole::Lookup { args, .. } => &args[..],
        Hole::Aggregate(aggregate) => &aggregate.args[..],
        Hole::Unique | Hole::NowMs | Hole::Random => &[],
    });
    inner.chain([e]).collect()
}
