//! Resolves atoms, and the relations that they name.

use super::leaf::Site;
use super::rules::{Rules, arity_error};
use crate::diag::Diagnostic;
use crate::ir::{Atom, Expr, Pattern, Place, RelId, RoleId};
use crate::syntax::ast;
use crate::token::cursor::{Raw, flatten};
use proc_macro2::{Ident, Span};
use std::collections::BTreeMap;

impl Rules<'_> {
    pub(super) fn atom(
        &mut self,
        role: Option<RoleId>,
        atom: &ast::Atom,
        bound: &mut BTreeMap<String, Span>,
        later: &BTreeMap<String, Span>,
    ) -> Option<Atom> {
        let rel = match role {
            Some(role) => self.readable(role, &atom.name),
            None => self.anywhere(&atom.name),
        };
        let arity = rel.map(|r| self.relations[r.index()].named());
        let mut leaves = self.leaves(role);
        (leaves.bound, leaves.later) = (bound.clone(), later.clone());
        let args = leaves.patterns(&atom.args, arity.unwrap_or(0));
        let at = atom.at.as_ref().map(|raw| leaves.one_pattern(raw));
        self.has_broken_literal |= args.is_none();
        let names = Vec::from_iter([&atom.args].into_iter().chain(&atom.at).flat_map(|raw| self.binds(raw)));
        if atom.negated && !self.has_broken_literal {
            for ident in names.iter().filter(|i| !bound.contains_key(&i.to_string())) {
                let mut error = Diagnostic::error(
                    "unbound-variable",
                    ident.span(),
                    format!("`{ident}` is not bound, and a negated atom binds nothing"),
                );
                error = match later.get(&ident.to_string()) {
                    Some(later) => {
                        error.label(*later, "it is bound only here").help("move what binds it to the left")
                    }
                    None => error.help(format!("if any `{ident}` will do, write `_`")),
                };
                self.errors.push(error);
            }
        } else if !atom.negated {
            for ident in names {
                bound.entry(ident.to_string()).or_insert(ident.span());
            }
        }
        let (rel, mut args) = (rel?, args?);
        let relation = &self.relations[rel.index()];
        if args.len() != relation.named() {
            self.errors.push(arity_error(relation, args.len(), atom.span));
            return None;
        }
        args.resize(relation.columns.len(), Pattern::Wild(Place(atom.span)));
        match (role, &at) {
            (Some(_), Some(_)) => {
                self.errors.push(
                    Diagnostic::error("syntax", atom.span, "`at` stands only in invariants").help(
                        "a rule reads the tables of its own node; to hear of another's, send a message",
                    ),
                );
                return None;
            }
            (None, Some(_)) if relation.role.is_none() => {
                let name = atom.name.text();
                let error = Diagnostic::error("invariant", atom.span, format!("`{name}` lies at no node"));
                self.errors.push(error.help(format!("`{name}(p)` names each of its instances")));
                return None;
            }
            (None, None) if relation.role.is_some() => {
                self.errors.push(
                    Diagnostic::error(
                        "invariant",
                        atom.span,
                        format!("say at which node `{}` is read", atom.name.text()),
                    )
                    .help(format!("`{}(..) at _` for any node, or `at p` to name it", atom.name.text())),
                );
                return None;
            }
            _ => {}
        }
        let at = match at {
            Some(None) => return None,
            Some(at) => at,
            None => None,
        };
        Some(Atom { rel, version: atom.version, negated: atom.negated, args, at, place: Place(atom.span) })
    }

    /// Resolves `t(x) at every role` (all instances have such a row) to a condition on a count.
    pub(super) fn every(
        &mut self,
        atom: &ast::Atom,
        bound: &BTreeMap<String, Span>,
        later: &BTreeMap<String, Span>,
    ) -> Option<Expr> {
        let role = atom.every()?;
        if atom.negated {
            self.errors.push(
                Diagnostic::error("invariant", atom.span, "`!` and `at every` do not go together")
                    .help(format!("`!{}(..) at _` says that no node has such a row", atom.name.text())),
            );
            return None;
        }
        if atom.version != crate::ir::Version::Now {
            let text = "a property reads one state: nothing is `old` or `new` there";
            self.errors.push(Diagnostic::error("invariant", atom.span, text));
            return None;
        }
        let owner = self.anywhere(&atom.name).and_then(|rel| self.relations[rel.index()].role)?;
        if !self.names.roles.contains_key(&role.to_string()) || *role != self.role_names[owner.index()] {
            let owner = &self.role_names[owner.index()];
            self.errors.push(
                Diagnostic::error(
                    "invariant",
                    role.span(),
                    format!("`{}` is kept by `{owner}`", atom.name.text()),
                )
                .help(format!("write `at every {owner}`")),
            );
            return None;
        }
        if let Some(ident) = self.binds(&atom.args).into_iter().find(|i| !bound.contains_key(&i.to_string()))
        {
            let text = format!("`{ident}` is not bound, and an atom `at every` node binds nothing");
            self.errors.push(Diagnostic::error("unbound-variable", ident.span(), text).help(format!(
                "if any `{ident}` will do, write `_`; if all have the same, bind it first: `{}(..) at _`",
                atom.name.text()
            )));
            return None;
        }
        let taken = |name: &String| {
            let roles = &self.names.roles;
            bound.contains_key(name)
                || later.contains_key(name)
                || self.names.params.contains(name)
                || roles.contains_key(name)
        };
        let node = (0..).map(|i| if i == 0 { "node".to_string() } else { format!("node{i}") });
        let node = Ident::new(&node.into_iter().find(|name| !taken(name))?, atom.span);
        let (name, args) = (&atom.name.base, atom.args.stream());
        let part = atom.name.part.as_ref().map(|part| quote::quote!(.#part));
        let all =
            quote::quote_spanned!(atom.span=> count(#node <= #name #part (#args) at #node) == #role.len());
        let mut leaves = self.leaves(None);
        (leaves.bound, leaves.later) = (bound.clone(), later.clone());
        leaves.expr(&Raw::new(&flatten(all), atom.span), Site::Body)
    }

    /// Resolves a relation name in a rule of `role`.
    fn readable(&mut self, role: RoleId, name: &ast::Name) -> Option<RelId> {
        let text = name.text();
        let Some(rel) = self.names.relation(Some(role), &text) else {
            self.unknown(role, name);
            return None;
        };
        let relation = &self.relations[rel.index()];
        if let Some(owner) = relation.role.filter(|r| *r != role && !relation.replicated) {
            let (here, there) = (&self.role_names[role.index()], &self.role_names[owner.index()]);
            self.errors.push(
                Diagnostic::error(
                    "spans-roles",
                    name.span(),
                    format!("`{text}` arrives at `{there}`, but this rule belongs to `{here}`"),
                )
                .label(relation.place.0, format!("declared here, for `{there}`"))
                .help("the body of a rule reads one node: send what it needs there in a message"),
            );
            return None;
        }
        Some(rel)
    }

    pub(super) fn unknown(&mut self, role: RoleId, name: &ast::Name) {
        let text = name.text();
        if self.names.broken.contains(&name.base.to_string()) {
            return;
        }
        let here = &self.role_names[role.index()];
        let elsewhere = self.names.anywhere(&text);
        let error = if let Some((owner, rel)) = elsewhere.first() {
            let there = &self.role_names[owner.index()];
            Diagnostic::error(
                "spans-roles",
                name.span(),
                format!("`{text}` is known at `{there}` only, but this rule belongs to `{here}`"),
            )
            .label(self.relations[rel.index()].place.0, format!("declared here, for `{there}`"))
            .help("the body of a rule reads one node: send what it needs there in a message")
        } else {
            let error =
                Diagnostic::error("unknown-relation", name.span(), format!("unknown relation `{text}`"));
            let done = self.names.relation(Some(role), &format!("{}.done", name.base));
            if let (Some(part), Some(done)) = (&name.part, done) {
                self.errors.push(error.help(match self.relations[done.index()].call {
                    Some(_) => format!("a call has no `{part}`: its answers are `done` and `failed`"),
                    None => format!(
                        "a state machine has no `{part}`: its parts are `done`, `next`, `ask`, `answer`, \
                         `save`, `saved` and `load`"
                    ),
                }));
                return;
            }
            match self.names.similar(Some(role), &text) {
                Some(near) => error.help(format!("did you mean `{near}`?")),
                None => error.help(format!("declare it: `table {text}(column: Type);`, `event`, `view` or, outside of `at`, `message`")),
            }
        };
        self.errors.push(error);
    }

    /// Resolves a relation name in a property, which may read any role.
    fn anywhere(&mut self, name: &ast::Name) -> Option<RelId> {
        let text = name.text();
        let found = self.names.anywhere(&text);
        if let [(_, rel)] = found[..] {
            return Some(rel);
        }
        if let Some(rel) = self.names.globals.get(&text) {
            return Some(*rel);
        }
        if self.names.broken.contains(&name.base.to_string()) {
            return None;
        }
        let mut error;
        if found.is_empty() {
            error = Diagnostic::error("unknown-relation", name.span(), format!("unknown relation `{text}`"));
            let all: Vec<String> = self.names.locals.iter().flat_map(|l| l.keys().cloned()).collect();
            if let Some(near) = super::names::nearest(&text, all.iter()) {
                error = error.help(format!("did you mean `{near}`?"));
            }
        } else {
            error = Diagnostic::error("invariant", name.span(), format!("several roles have a `{text}`"));
            for (role, rel) in found {
                let there = &self.role_names[role.index()];
                error = error.label(self.relations[rel.index()].place.0, format!("that of `{there}`"));
            }
            error = error.help("give them different names");
        }
        self.errors.push(error);
        None
    }
}
