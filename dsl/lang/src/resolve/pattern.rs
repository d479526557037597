//! Resolves patterns: wildcards, variables, values to compare with, and all other Rust patterns.

use super::cut::{AGGREGATES, aggregate_in_body};
use super::leaf::{Leaves, Parsed, expr_span};
use crate::diag::Diagnostic;
use crate::expr;
use crate::ir::{NestedPattern, Pattern, Place, Tokens, Var};
use crate::token::cursor::Raw;
use proc_macro2::{Ident, Span};
use quote::ToTokens;
use syn::parse::Parser;
use syn::punctuated::Punctuated;

impl Leaves<'_> {
    /// The names that a pattern uses as variables. These are needed before the body is resolved in order.
    pub(crate) fn pattern_names(raw: &Raw) -> Vec<Ident> {
        let parser = Punctuated::<syn::Pat, syn::Token![,]>::parse_terminated_with;
        let list =
            (|input: syn::parse::ParseStream| parser(input, syn::Pat::parse_multi)).parse2(raw.stream());
        list.map(|l| l.iter().flat_map(expr::bound).collect()).unwrap_or_default()
    }

    /// An atom's arguments; `..` becomes as many wildcards as are missing.
    pub fn patterns(&mut self, raw: &Raw, arity: usize) -> Option<Vec<Pattern>> {
        let parser = Punctuated::<syn::Pat, syn::Token![,]>::parse_terminated_with;
        let list =
            (|input: syn::parse::ParseStream| parser(input, syn::Pat::parse_multi)).parse2(raw.stream());
        let list = match list {
            Ok(list) => list,
            Err(error) => {
                let mut diagnostic = Diagnostic::error("syntax", error.span(), "this is not a pattern");
                // A common error is an expression where a pattern is expected.
                let as_expr = Punctuated::<syn::Expr, syn::Token![,]>::parse_terminated.parse2(raw.stream());
                if as_expr.is_ok() {
                    diagnostic = diagnostic.help(
                        "arguments of a body's atom are patterns: bind a variable, and compare it with `if`",
                    );
                }
                self.errors.push(diagnostic);
                return None;
            }
        };
        let given = list.iter().filter(|p| !matches!(p, syn::Pat::Rest(_))).count();
        let mut out = Vec::new();
        let mut fine = true;
        let mut rest = false;
        for pat in list {
            if let syn::Pat::Rest(r) = &pat {
                if rest {
                    self.errors.push(Diagnostic::error("syntax", expr_span(r), "`..` stands once"));
                    return None;
                }
                rest = true;
                let missing = arity.saturating_sub(given);
                out.extend((0..missing).map(|_| Pattern::Wild(Place(expr_span(r)))));
                continue;
            }
            if let Some(text) = expr::inner_text(&pat) {
                self.errors.push(
                    Diagnostic::error(
                        "pattern",
                        text,
                        "a text matches a whole column, and not inside of a pattern",
                    )
                    .help("bind a variable, and compare it: `if s == \"a\" || s == \"b\"`"),
                );
                return None;
            }
            match self.pattern(pat) {
                Some(pattern) => out.push(pattern),
                None => fine = false,
            }
        }
        fine.then_some(out)
    }

    /// One pattern after `let`, `for` or `at`.
    pub(crate) fn one_pattern(&mut self, raw: &Raw) -> Option<Pattern> {
        let parsed = syn::Pat::parse_multi_with_leading_vert.parse2(raw.stream());
        let parsed = self.syntax(parsed, raw.span)?;
        if let syn::Pat::Type(t) = &parsed {
            self.errors.push(
                Diagnostic::error("syntax", expr_span(t), "a pattern has no type here")
                    .help("types follow from the columns"),
            );
            return None;
        }
        self.pattern(parsed)
    }

    fn pattern(&mut self, pat: syn::Pat) -> Option<Pattern> {
        let span = expr_span(&pat);
        match pat {
            syn::Pat::Wild(_) => Some(Pattern::Wild(Place(span))),
            syn::Pat::Paren(p) => self.pattern(*p.pat),
            syn::Pat::Ident(p) if p.by_ref.is_none() && p.mutability.is_none() && p.subpat.is_none() => {
                let name = p.ident.to_string();
                if (matches!(name.as_str(), "me" | "partition") && self.role.is_some())
                    || self.names.params.contains(&name)
                    || expr::is_constant(&p.ident)
                {
                    let ident = p.ident;
                    return self.value(syn::parse_quote!(#ident), span);
                }
                self.variable(&p.ident).map(Pattern::Var)
            }
            syn::Pat::Lit(l) => self.value(syn::Expr::Lit(l), span),
            syn::Pat::Path(p) => self.value(syn::Expr::Path(p), span),
            pat => {
                let mut names = Vec::new();
                let mut fine = true;
                if let Some(call) = expr::call(&pat) {
                    let name = call.to_string();
                    self.errors.push(match AGGREGATES.contains(&name.as_str()) {
                        true => aggregate_in_body(&name, call.span()),
                        false => Diagnostic::error(
                            "pattern",
                            call.span(),
                            format!("`{name}(..)` is a call, and no pattern"),
                        )
                        .help("bind a variable, and compare it with `if`"),
                    });
                    return None;
                }
                for ident in expr::bound(&pat) {
                    match self.variable(&ident) {
                        Some(var) => names.push(var),
                        None => fine = false,
                    }
                }
                if !fine {
                    return None;
                }
                let tokens = Tokens::new(pat.to_token_stream());
                let leaf = self.number(Parsed::Pat(Box::new(pat)));
                Some(Pattern::Nested(NestedPattern { leaf, tokens, vars: names, place: Place(span) }))
            }
        }
    }

    fn value(&mut self, expr: syn::Expr, span: Span) -> Option<Pattern> {
        self.finish(expr, Vec::new(), span).map(Pattern::Value)
    }

    fn variable(&mut self, ident: &Ident) -> Option<Var> {
        let name = ident.to_string();
        let problem = if name == "me" || name == "partition" || self.names.params.contains(&name) {
            Some(format!(
                "`{name}` inside a pattern would bind a new variable; bind another name and compare with `if`"
            ))
        } else if self.names.roles.contains_key(&name) {
            Some(format!("`{name}` is a role, not a variable: choose another name, or `_` for any"))
        } else if name == "self" {
            Some("`self` is a Rust keyword".to_string())
        } else if name.starts_with("__") || name.starts_with("r#") {
            Some("names that begin with `__` or `r#` are kept for generated code".to_string())
        } else {
            None
        };
        if let Some(problem) = problem {
            self.errors.push(Diagnostic::error("pattern", ident.span(), problem));
            return None;
        }
        Some(Var { name, place: Place(ident.span()) })
    }
}
