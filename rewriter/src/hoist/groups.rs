//! Decides whether an aggregating head keeps its groups when a variable replaces one of its calculations.

use crate::analysis::walk;
use crate::keys::{aggregates_of, outside_aggregates};
use crate::routing::is_input;
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{Aggregate, AggregateFn, Expr, Literal, Pattern, Protocol, RelationKind, Rule};
use std::collections::BTreeSet;

/// Whether the head of `after` has the groups that `before` has. Its variables follow from those of `before`.
pub(super) fn are_same(p: &Protocol, before: &Rule, after: &Rule) -> bool {
    let grouped_by =
        |rule: &Rule| BTreeSet::from_iter(head_exprs(&rule.head).into_iter().flat_map(outside_aggregates));
    // These number the bindings of all groups together.
    let ignores_groups =
        |aggregate: &&Aggregate| matches!(aggregate.function, AggregateFn::Index | AggregateFn::IndexBy);
    aggregates_of(&before.head).iter().all(ignores_groups)
        || grouped_by(before).is_subset(&determined(p, &after.body, grouped_by(after)))
}

/// The variables that `known` determine in every state, reachable or not: by keys that a node enforces, and by `let`.
fn determined(p: &Protocol, body: &[Literal], mut known: BTreeSet<String>) -> BTreeSet<String> {
    loop {
        let follows = |e: &Expr| e.holes.is_empty() && e.vars.iter().all(|name| known.contains(name));
        let is_known = |pattern: &Pattern| match pattern {
            Pattern::Var(variable) => known.contains(&variable.name),
            Pattern::Value(e) => follows(e),
            Pattern::Wild(_) | Pattern::Nested(_) => false,
        };
        let found = body.iter().flat_map(|literal| match literal {
            Literal::Atom(atom) if !atom.negated => {
                let relation = p.relation(atom.rel);
                let key = match relation.kind {
                    RelationKind::Request(_) => Some(1),
                    _ => relation.key.filter(|_| !is_input(relation)),
                };
                let is_one_row = key.is_some_and(|key| atom.args.iter().take(key).all(is_known));
                if is_one_row { walk::literal_vars(literal) } else { Vec::new() }
            }
            Literal::Let(_, value) if follows(value) => walk::literal_vars(literal),
            Literal::Let(pattern, value) if is_known(pattern) && is_offset(value) => {
                value.vars.iter().map(String::as_str).collect()
            }
            _ => Vec::new(),
        });
        let new = Vec::from_iter(found.filter(|name| !known.contains(*name)).map(str::to_owned));
        if new.is_empty() {
            return known;
        }
        known.extend(new);
    }
}

/// Whether an expression adds a number to a variable or subtracts one, so that its result determines the variable.
fn is_offset(e: &Expr) -> bool {
    use syn::Expr::{Lit, Path};
    let Some(syn::Expr::Binary(syn::ExprBinary { left, op, right, .. })) = e.tokens.expr() else {
        return false;
    };
    let is_sum = matches!(op, syn::BinOp::Add(_) | syn::BinOp::Sub(_));
    e.holes.is_empty() && is_sum && matches!((&**left, &**right), (Path(_), Lit(_)) | (Lit(_), Path(_)))
}
