//! Replaces the names in a Rust expression by values, and respects Rust's scopes.

use crate::expr::{self, Free};
use proc_macro2::{Group, Ident, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use std::collections::{BTreeMap, BTreeSet};
use syn::parse::{ParseStream, Parser};
use syn::visit_mut::{self, VisitMut};

/// The values to write, by the names that they replace.
pub type Values = BTreeMap<String, TokenStream>;

/// Says whether the token at an index may be replaced or, if it is a group, searched.
pub type Filter = fn(&[TokenTree], usize) -> bool;

/// Replaces the occurrences of names that the filter selects, if they are certainly free.
///
/// An occurrence stays if a closure, block or pattern has bound its name, or a name in its value. It also stays in a macro
/// whose scopes are unknown.
pub fn substitute(tokens: &TokenStream, values: &Values, filter: Filter) -> TokenStream {
    let marker = |number: usize| format!("__occurrence{number}");
    let mut names = Vec::new();
    replace(tokens, values, filter, &mut 0, &mut |_, name| {
        names.push(name.to_string());
        None
    });
    let are_replaceable = |numbers: std::ops::Range<usize>| {
        let marked = replace(tokens, values, filter, &mut 0, &mut |number, name| {
            numbers.contains(&number).then(|| Ident::new(&marker(number), name.span()).into_token_stream())
        });
        let Some(found) = free(&marked) else { return false };
        numbers.into_iter().all(|number| {
            let (marker, mut needed) = (marker(number), BTreeSet::from([names[number].clone()]));
            expr::idents(&values[&names[number]], &mut needed);
            found
                .iter()
                .any(|found| found.ident == marker && !found.lenient && found.around.is_disjoint(&needed))
        })
    };
    // If one is not free, each is marked alone, since a marker in a pattern changes what the others mean.
    let are_all = are_replaceable(0..names.len());
    replace(tokens, values, filter, &mut 0, &mut |number, _| {
        (are_all || are_replaceable(number..number + 1)).then(|| values[&names[number]].clone())
    })
}

/// Replaces every free occurrence of the names. Returns `None` if one cannot be replaced.
pub fn substitute_all(tokens: &TokenStream, values: &Values) -> Option<TokenStream> {
    let before = free(tokens)?;
    let is_blocked = |found: &Free| {
        let mut needed = BTreeSet::new();
        values.get(&found.ident.to_string()).is_some_and(|value| {
            expr::idents(value, &mut needed);
            found.lenient || !found.around.is_disjoint(&needed)
        })
    };
    let replaced = substitute(tokens, values, |_, _| true);
    // A field in shorthand syntax is a free name, but cannot be replaced by a value.
    (!before.iter().any(is_blocked) && free(&replaced).is_some()).then_some(replaced)
}

fn replace(
    tokens: &TokenStream,
    values: &Values,
    filter: Filter,
    count: &mut usize,
    with: &mut dyn FnMut(usize, &Ident) -> Option<TokenStream>,
) -> TokenStream {
    let trees = Vec::from_iter(tokens.clone());
    let each = trees.iter().enumerate().map(|(index, tree)| match tree {
        TokenTree::Ident(name) if values.contains_key(&name.to_string()) && filter(&trees, index) => {
            *count += 1;
            with(*count - 1, name).unwrap_or_else(|| name.to_token_stream())
        }
        TokenTree::Group(group) if filter(&trees, index) => {
            Group::new(group.delimiter(), replace(&group.stream(), values, filter, count, with))
                .into_token_stream()
        }
        other => other.to_token_stream(),
    });
    each.collect()
}

/// The free names of an expression. Those in an unknown macro or in a format string are [lenient](Free::lenient).
fn free(tokens: &TokenStream) -> Option<Vec<Free>> {
    let mut parsed = syn::parse2(tokens.clone()).ok()?;
    ExpandMacros.visit_expr_mut(&mut parsed);
    Some(expr::free(&parsed))
}

/// Replaces macros of the standard library by expressions with the same scopes.
struct ExpandMacros;

impl VisitMut for ExpandMacros {
    fn visit_expr_mut(&mut self, e: &mut syn::Expr) {
        if let syn::Expr::Macro(call) = e
            && let Some(expanded) = expand(&call.mac).and_then(|tokens| syn::parse2(tokens).ok())
        {
            *e = expanded;
        }
        visit_mut::visit_expr_mut(self, e);
    }
}

fn expand(call: &syn::Macro) -> Option<TokenStream> {
    let tokens = &call.tokens;
    match &*call.path.segments.last()?.ident.to_string() {
        "matches" => {
            let parts = |input: ParseStream<'_>| {
                Ok((
                    input.parse::<syn::Expr>()?,
                    input.parse::<syn::Token![,]>()?,
                    input.parse::<TokenStream>()?,
                ))
            };
            let (value, _, arm) = parts.parse2(tokens.clone()).ok()?;
            let mut arm = Vec::from_iter(arm);
            arm.pop_if(|last| matches!(last, TokenTree::Punct(comma) if comma.as_char() == ','));
            Some(quote!(match (#value) { #(#arm)* => true }))
        }
        "vec" => Some(quote!([#tokens])),
        "format" => {
            let arguments = expr::arguments(call).into_iter().map(|argument| match argument {
                syn::Expr::Assign(named) => named.right.into_token_stream(),
                syn::Expr::Lit(text) => quote!(captures!(#text)),
                other => other.into_token_stream(),
            });
            Some(quote!((#(#arguments,)*)))
        }
        _ => None,
    }
}
