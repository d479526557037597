//! Resolves the heads of rules.

use super::cut::AGGREGATES;
use super::leaf::Site;
use super::rules::{Rules, arity_error};
use crate::diag::Diagnostic;
use crate::ir::{Expr, Head, RoleId};
use crate::syntax::ast::{self, Op, Verb};
use proc_macro2::Span;
use std::collections::BTreeMap;

impl Rules<'_> {
    pub(super) fn head(
        &mut self,
        role: RoleId,
        head: &ast::Head,
        bound: BTreeMap<String, Span>,
    ) -> Option<Head> {
        let text = head.name.text();
        let rel = match self.names.relation(Some(role), &text) {
            Some(rel) => Some(rel),
            None => {
                self.unknown(role, &head.name);
                None
            }
        };
        let mut leaves = self.leaves(Some(role));
        leaves.bound = bound;
        // A declaration's `=>` is a comma here.
        let args = match &head.values {
            None => leaves.exprs(&head.args, Site::Head),
            Some(values) => {
                let before = leaves.exprs(&head.args, Site::Head);
                let after = leaves.exprs(values, Site::Head);
                match (before, after) {
                    (Some((mut a, None)), Some((b, None))) => {
                        a.extend(b);
                        Some((a, None))
                    }
                    _ => None,
                }
            }
        };
        let to = head.to.as_ref().map(|to| leaves.expr(to, Site::Body));
        self.errors.extend(to.iter().flatten().filter_map(like_an_aggregate));
        let (rel, (args, rest)) = (rel?, args?);
        let relation = &self.relations[rel.index()];
        super::operators::check_operator(relation, head, self.role_names, role)
            .map_err(|e| self.errors.push(e))
            .ok()?;
        let arity = super::operators::arity(relation, head.verb);
        let is_range = |e: &Expr| matches!(e.tokens.expr(), Some(syn::Expr::Range(_)));
        if args.iter().flatten().any(is_range) {
            let help = match head.op {
                Op::Delete => {
                    "name the column in the body, and test it there: `t(k, n) <- .., t(k, n), if n <= most;`"
                }
                _ => {
                    "for a row of each number, write `for n in a..b` in the body; for a list, `(a..b).collect()`"
                }
            };
            self.errors
                .push(Diagnostic::error("head", head.args.span, "no column can hold a range").help(help));
            return None;
        }
        if head.op == Op::Delete {
            let mut args = args;
            if let Some(_rest) = rest {
                while args.len() < arity {
                    args.push(None);
                }
            }
            if args.len() != arity {
                self.errors.push(arity_error(relation, args.len(), head.span));
                return None;
            }
            return Some(Head::Delete { rel, args, forget: head.verb == Verb::Forget });
        }
        if rest.is_some() || args.iter().any(Option::is_none) {
            self.errors.push(
                Diagnostic::error(
                    "head",
                    rest.unwrap_or(head.args.span),
                    "`_` and `..` stand only where rows are deleted (`<-`)",
                )
                .help("give every column a value"),
            );
            return None;
        }
        let mut args: Vec<Expr> = args.into_iter().flatten().collect();
        if args.len() != arity {
            self.errors.push(match head.verb {
                Verb::Plain | Verb::Forget => arity_error(relation, args.len(), head.span),
                verb => super::operators::answer_arity(relation, verb, args.len(), head.span),
            });
            return None;
        }
        Some(match (head.verb, head.op) {
            (Verb::Plain, Op::Send) if relation.call.is_none() => Head::Send { rel, args, to: to?? },
            (Verb::Plain, Op::Next) => Head::Next { rel, args },
            (Verb::Reply, _) => {
                let req = args.remove(0);
                Head::Reply { rel, req, args }
            }
            (Verb::Refuse, _) => {
                let error = args.remove(1);
                Head::Refuse { rel, req: args.remove(0), error }
            }
            (Verb::Redirect, _) => {
                let to = args.remove(1);
                Head::Redirect { rel, req: args.remove(0), to }
            }
            _ => Head::Now { rel, args },
        })
    }
}

/// Rejects a receiver that calls a function named like an aggregate. Rewrites, `logged` and `held` move the receiver
/// into the head of an event, where `min(a, b)` would mean the aggregate.
fn like_an_aggregate(to: &Expr) -> Option<Diagnostic> {
    let free = crate::expr::free(to.tokens.expr()?);
    let mut called = free.iter().filter(|free| free.lenient).map(|free| free.ident.to_string());
    let name = called.find(|name| AGGREGATES.contains(&name.as_str()) && !to.vars.contains(name))?;
    let error = Diagnostic::error(
        "aggregate",
        to.place.0,
        format!("in a head, `{name}` is an aggregate, which no receiver can be"),
    );
    Some(error.help("for your function, bind the receiver in the body: `let to = ..`"))
}
