//! Resolves expressions. Holes are cut out at the token level and syn parses the rest. Names are then classified as
//! variables, parameters, roles, constants or functions.

use super::cut::renumber_holes;
use super::names::Names;
use crate::diag::Diagnostic;
use crate::expr;
use crate::ir::{Expr, Hole, LeafId, OnError, Place, Relation, RoleId, Tokens};
use crate::token::cursor::{Raw, span_of};
use proc_macro2::{Ident, Span, TokenTree};
use quote::ToTokens;
use std::collections::{BTreeMap, BTreeSet};
use syn::parse::Parser;
use syn::punctuated::Punctuated;

/// A leaf as parsed by syn, kept for type inference.
pub enum Parsed {
    /// An expression.
    Expr(Box<syn::Expr>),
    /// A nested pattern.
    Pat(Box<syn::Pat>),
}

/// The syntactic position of an expression.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Site {
    /// In a head, where aggregates are allowed.
    Head,
    /// In a body.
    Body,
    /// Inside an aggregate's argument.
    Aggregate,
    /// In a property, an initial value or a `require`, where there is no tick to supply ids or the time.
    OutsideTick,
}

/// The context in which leaves are resolved.
pub struct Leaves<'a> {
    /// All names.
    pub names: &'a Names,
    /// All relations, for aggregates in properties.
    pub relations: &'a [Relation],
    /// Role names, for messages.
    pub role_names: &'a [String],
    /// The role of the enclosing rule. `None` in properties and `require`.
    pub role: Option<RoleId>,
    /// Parsed leaves, by provisional number.
    pub parsed: &'a mut Vec<Parsed>,
    /// The collected diagnostics.
    pub errors: &'a mut Vec<Diagnostic>,
    /// The variables bound so far, each with the span of its first occurrence.
    pub bound: BTreeMap<String, Span>,
    /// Part of the body failed to parse, so a variable that seems unbound may be bound there.
    pub(crate) has_broken_literal: bool,
    /// Variables that a later part of the body binds, used to improve error messages.
    pub later: BTreeMap<String, Span>,
    /// The names of closure parameters, used to improve error messages.
    pub(crate) of_closures: BTreeSet<String>,
}

impl Leaves<'_> {
    pub(super) fn number(&mut self, parsed: Parsed) -> LeafId {
        self.parsed.push(parsed);
        LeafId(self.parsed.len() as u32 - 1)
    }

    /// Resolves one expression.
    pub fn expr(&mut self, raw: &Raw, site: Site) -> Option<Expr> {
        let (tokens, holes) = self.cut(&raw.tokens, site)?;
        let parsed = self.syntax(syn::parse2::<syn::Expr>(tokens), raw.span)?;
        self.finish(parsed, holes, raw.span)
    }

    /// Resolves comma-separated expressions, with `None` for `_`. Also returns the span of a trailing `..`, if any.
    pub fn exprs(&mut self, raw: &Raw, site: Site) -> Option<(Vec<Option<Expr>>, Option<Span>)> {
        let (tokens, mut holes) = self.cut(&raw.tokens, site)?;
        let list = Punctuated::<syn::Expr, syn::Token![,]>::parse_terminated.parse2(tokens);
        let list = self.syntax(list, raw.span)?;
        let mut out = Vec::new();
        let mut rest = None;
        let mut fine = true;
        let count = list.len();
        for (i, parsed) in list.into_iter().enumerate() {
            let span = expr_span(&parsed);
            match &parsed {
                syn::Expr::Infer(_) => out.push(None),
                syn::Expr::Range(r) if r.start.is_none() && r.end.is_none() => {
                    rest = Some(span);
                    if i + 1 < count {
                        self.errors.push(Diagnostic::error("syntax", span, "`..` comes last"));
                        fine = false;
                    }
                }
                _ => {
                    // Holes were numbered over the whole list; each expression takes its own.
                    let (parsed, own) = renumber_holes(parsed, &mut holes);
                    match self.finish(parsed, own, span) {
                        Some(expr) => out.push(Some(expr)),
                        None => fine = false,
                    }
                }
            }
        }
        fine.then_some((out, rest))
    }

    pub(super) fn syntax<T>(&mut self, result: syn::Result<T>, outer: Span) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                let text = error.to_string();
                let at_end = text.contains("unexpected end of input");
                self.errors.push(Diagnostic::error(
                    "syntax",
                    if at_end { outer } else { error.span() },
                    text,
                ));
                None
            }
        }
    }

    /// Checks the names of a parsed expression and makes the leaf.
    pub(super) fn finish(&mut self, parsed: syn::Expr, holes: Vec<Hole>, span: Span) -> Option<Expr> {
        if let syn::Expr::Macro(call) = &parsed
            && let Some(mark) =
                [OnError::Cancel, OnError::Stop].into_iter().find(|mark| call.mac.path.is_ident(mark.name()))
        {
            let inner = self.syntax(call.mac.parse_body(), span)?;
            return Some(Expr { on_error: Some(mark), ..self.finish(inner, holes, span)? });
        }
        let mut used = Vec::new();
        let mut fine = true;
        if let Some((span, what)) = expr::escape(&parsed) {
            self.errors.push(Diagnostic::error("expression", span, what));
            fine = false;
        }
        for free in expr::free(&parsed) {
            let name = free.ident.to_string();
            if let Some(hole) = name.strip_prefix("__hole") {
                let hole = hole.parse::<usize>().ok().and_then(|n| holes.get(n));
                fine &= hole.is_none_or(|hole| self.looks_outside(hole, &free.around));
                continue;
            }
            if used.contains(&name) {
                continue;
            }
            if self.bound.contains_key(&name) {
                used.push(name);
            } else if !free.lenient && !self.is_ambient(&free.ident) {
                self.unbound(&free.ident);
                fine = false;
            }
        }
        if let syn::Expr::Path(path) = &parsed
            && let Some(role) = path.path.get_ident()
            && used.is_empty()
            && self.names.roles.contains_key(&role.to_string())
        {
            let error = Diagnostic::error(
                "expression",
                span,
                format!("`{role}` is a role, not one of its instances"),
            );
            self.errors.push(
                error.help(format!("the atom `{role}(x)` binds each of them; `{role}.at(0)` is the first")),
            );
            fine = false;
        }
        if !fine {
            return None;
        }
        let tokens = parsed.to_token_stream();
        let var = match &parsed {
            syn::Expr::Path(p) => p.path.get_ident().map(|i| i.to_string()).filter(|n| used.contains(n)),
            _ => None,
        };
        let leaf = self.number(Parsed::Expr(Box::new(parsed)));
        Some(Expr {
            leaf,
            tokens: Tokens::new(tokens),
            holes,
            vars: used,
            var,
            on_error: None,
            place: Place(span),
        })
    }

    /// Checks that a lookup uses no name in `around`, which the enclosing expression rebinds. Lookups run first, with
    /// the rule's variables.
    fn looks_outside(&mut self, hole: &Hole, around: &BTreeSet<String>) -> bool {
        let Hole::Lookup { rel, args, place } = hole else { return true };
        let table = &self.relations[rel.index()].name;
        if around.contains(table) {
            let text =
                format!("this looks up the relation `{table}`, not the variable that is bound around it");
            self.errors
                .push(Diagnostic::error("lookup", place.0, text).help("give one of the two another name"));
            return false;
        }
        let inner = args.iter().flat_map(|e| &e.holes).all(|hole| self.looks_outside(hole, around));
        let Some(name) = args.iter().flat_map(|e| &e.vars).find(|v| around.contains(*v)) else {
            return inner;
        };
        self.errors.push(
            Diagnostic::error(
                "lookup",
                place.0,
                format!("this looks up the rule's `{name}`, not the one that is bound around it"),
            )
            .help("look it up in a `let` of the rule, or give one of the two another name"),
        );
        false
    }

    /// Whether a name is in scope without a binding: `me`, parameters, roles, constants and imports.
    fn is_ambient(&self, ident: &Ident) -> bool {
        let name = ident.to_string();
        (matches!(name.as_str(), "me" | "partition") && self.role.is_some())
            || self.names.params.contains(&name)
            || self.names.roles.contains_key(&name)
            || self.names.imported.contains(&name)
            || expr::is_constant(ident)
    }

    fn unbound(&mut self, ident: &Ident) {
        if self.has_broken_literal {
            return;
        }
        let name = ident.to_string();
        let mut error =
            Diagnostic::error("unbound-variable", ident.span(), format!("`{name}` is not bound here"));
        if name == "me" || name == "partition" {
            error = Diagnostic::error(
                "unbound-variable",
                ident.span(),
                format!("`{name}` has no meaning here: this belongs to no rule of a node"),
            );
        } else if let Some(later) = self.later.get(&name) {
            error = error.label(*later, "it is bound only here").help("move what binds it to the left");
        } else if self.of_closures.contains(&name) {
            error = error.help(format!("a look-up cannot use what a closure binds: `event found(.., sum(v)) <= .., for {name} in .., t({name}, v)` reads a row for each"));
        } else if self.names.relation(self.role, &name).is_some() {
            error = error.help(format!("`{name}` is a relation: bind a variable with an atom `{name}(x)`, or look a key up with `{name}[key]`"));
        } else if let Some(near) = super::names::nearest(&name, self.bound.keys().chain(&self.names.params))
            .or_else(|| super::names::nearest(&name, self.names.locals[self.role?.index()].keys()))
            .or_else(|| super::names::nearest(&name, self.role_names.iter()))
        {
            error = error.help(format!("did you mean `{near}`?"));
        } else {
            error = error.help("a variable is bound by a positive atom, `let` or `for`; a constant begins with a capital letter or is imported with `use`");
        }
        self.errors.push(error);
    }
}

/// The span of a syntax node, from its first to its last token.
pub(crate) fn expr_span(node: &impl ToTokens) -> Span {
    let tokens: Vec<TokenTree> = node.to_token_stream().into_iter().collect();
    span_of(&tokens).unwrap_or_else(Span::call_site)
}
