//! Gives the constants in an inferred routing their types.
//!
//! If `put` is routed by `shard(&k)`, a rule that reads `kv[7]` must be routed by `shard(&7)`. In the rule, `7` has the type of its
//! column. Behind `routed by` it would be an `i32`, which may hash differently or not compile. So the routing is written as that of
//! the relation which it follows from, with each column replaced by its [typed](with_type) value: `shard(&7u64)`.

use crate::keys::{Closure, Term, needs_request};
use crate::routing::closed;
use crate::typed_literals::{needs_no_types, with_type};
use anabranch_lang::ir::{Expr, Protocol, Relation, Tokens};
use anabranch_lang::substitute::{Values, substitute_all};
use quote::{ToTokens, quote};

/// The routed relation of a rule from which the routings of the rule's other relations follow.
pub(super) struct Source<'p> {
    pub relation: &'p Relation,
    pub routing: Expr,
    /// Its routing with types, if it needs any.
    pub(crate) retyped: Option<Expr>,
    /// The terms of its columns in the rule, and of its routing.
    pub columns: Vec<(&'p str, Term)>,
    pub key: Term,
}

impl Source<'_> {
    /// How to write a routing over the columns `names` that has the value of the key. `None` if a constant's type is unknown.
    pub(crate) fn spell(
        &self,
        p: &Protocol,
        closure: &Closure<'_>,
        routing: &Expr,
        names: &[(&str, Term)],
    ) -> Option<Expr> {
        // `routing::typed` gives a bare number its suffix.
        let is_right = |e: &syn::Expr| {
            needs_no_types(e)
                || syn::parse2::<syn::LitInt>(e.to_token_stream())
                    .is_ok_and(|n| n.base10_parse::<u64>().is_ok())
        };
        if routing.var.is_some() || routing.tokens.expr().is_some_and(is_right) {
            return Some(routing.clone());
        }
        if needs_request(&self.routing) && closure.has_constant_variable(self.key, names) {
            return None;
        }
        let written = self.retyped.as_ref().unwrap_or(&self.routing);
        let (mut values, mut is_changed, mut is_complete) = (Values::new(), self.retyped.is_some(), true);
        for column in self.relation.columns.iter().filter(|column| written.vars.contains(&column.name)) {
            let (_, term) = *self.columns.iter().find(|(name, _)| *name == column.name)?;
            let Some(value) = closure.express_with_constants(term, names) else {
                // The rule may hold the whole key in a column, without the columns that it was calculated from.
                is_complete = false;
                is_changed |= closure.has_constant(term);
                continue;
            };
            let value: syn::Expr = syn::parse_str(&value).ok()?;
            let typed = with_type(p, &value, &column.ty)?;
            if !matches!(value, syn::Expr::Path(_) | syn::Expr::Lit(_))
                && closure.has_constant_variable(term, names)
            {
                return None;
            }
            is_changed |= Tokens::new(typed.clone()) != Tokens::new(value.to_token_stream());
            let is_operand = !matches!(
                value,
                syn::Expr::Binary(_) | syn::Expr::Unary(_) | syn::Expr::Cast(_) | syn::Expr::Reference(_)
            );
            values.insert(column.name.clone(), if is_operand { typed } else { quote!((#typed)) });
        }
        if !is_changed {
            return Some(routing.clone());
        }
        let tokens = substitute_all(written.tokens.stream(), &values).filter(|_| is_complete)?;
        let mentioned = |name: &String| values.values().any(|value| mentions(value, name));
        let vars = names.iter().map(|(name, _)| name.to_string()).filter(mentioned).collect();
        Some(Expr { vars, ..closed(&tokens.to_string())? })
    }
}

fn mentions(tokens: &proc_macro2::TokenStream, name: &str) -> bool {
    let mut names = Default::default();
    anabranch_lang::expr::idents(tokens, &mut names);
    names.contains(name)
}
