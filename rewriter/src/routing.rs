//! Which partition holds what: routings of a role's relations, and keys as a plan writes them.

use crate::analysis::rust;
use anabranch_lang::expr;
use anabranch_lang::ir::{
    Expr, LeafId, Place, Protocol, RelId, Relation, RelationKind, RoleId, Routing, Tokens,
};
use proc_macro2::{Span, TokenStream, TokenTree};
use quote::ToTokens;
use std::collections::BTreeMap;
use std::fmt;

/// The routings of a role's relations, inputs and others; what has none may lie in any partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Routings(pub BTreeMap<RelId, Routing>);

impl Routings {
    /// Adds `relation routed by expression`, by names. `None` if the role has no such relation or the expression is
    /// none over its columns.
    pub fn by(mut self, p: &Protocol, role: RoleId, relation: &str, expression: &str) -> Option<Routings> {
        let rel = find(p, role, relation)?;
        let expr = over_columns(p.relation(rel), expression)?;
        self.0.insert(rel, Routing::By(expr));
        Some(self)
    }

    /// What is written in a protocol for a role that is partitioned already.
    pub fn written(p: &Protocol, role: RoleId) -> Routings {
        let of = |(id, r): (usize, &Relation)| {
            let routing = r.routing.clone().filter(|_| r.role == Some(role))?;
            Some((RelId(id as u32), routing))
        };
        Routings(p.relations.iter().enumerate().filter_map(of).collect())
    }

    /// The routings of messages and requests alone, as texts: name and `by txn`, `to 0` or `to all`.
    pub fn inputs(&self, p: &Protocol) -> Vec<(String, String)> {
        let input = |(rel, routing): (&RelId, &Routing)| {
            let relation = p.relation(*rel);
            is_input(relation).then(|| (relation.name.clone(), text(routing)))
        };
        self.0.iter().filter_map(input).collect()
    }
}

/// A routing in words: `by txn`.
pub fn text(routing: &Routing) -> String {
    match routing {
        Routing::By(e) => format!("by {}", crate::keys::in_words(e)),
        Routing::To(e) => format!("to {}", plain(e)),
        Routing::All => "to all".into(),
    }
}

/// An expression without the spaces that tokens print with.
pub fn plain(e: &Expr) -> String {
    spaced(&e.tokens.0)
}

/// The same for any tokens. Literals stay as they are, since these texts are compared.
pub(crate) fn spaced(tokens: &impl ToTokens) -> String {
    fn literals(tree: TokenTree) -> Vec<String> {
        match tree {
            TokenTree::Group(group) => group.stream().into_iter().flat_map(literals).collect(),
            TokenTree::Literal(literal) => vec![literal.to_string()],
            _ => Vec::new(),
        }
    }
    let dense = |text: &str| {
        let text = text.replace(" . ", ".").replace(" :: ", "::").replace(" (", "(").replace("( ", "(");
        text.replace(" )", ")").replace(" ,", ",").replace("& ", "&")
    };
    let tokens = tokens.to_token_stream();
    let text = tokens.to_string();
    let (mut done, mut rest) = (String::new(), text.as_str());
    for literal in tokens.into_iter().flat_map(literals) {
        let (before, behind) = rest.split_once(&literal).expect("literals are printed in their order");
        (done, rest) = (done + &dense(before) + &literal, behind);
    }
    done + &dense(rest)
}

/// Whether it comes from outside of the node.
pub fn is_input(relation: &Relation) -> bool {
    matches!(relation.kind, RelationKind::Message | RelationKind::Request(_))
}

/// Whether its routing is written into the protocol, and computed by nodes: for what is sent, and for rows that move when partitions are added.
pub fn is_written(relation: &Relation) -> bool {
    is_input(relation) || relation.is_table() && relation.durable
}

/// A relation of a role by its name.
pub fn find(p: &Protocol, role: RoleId, name: &str) -> Option<RelId> {
    let at = p.relations.iter().position(|r| r.role == Some(role) && r.name == name)?;
    Some(RelId(at as u32))
}

/// Columns that may route: no lattice, and of a keyed table or view the key alone.
pub fn routable(relation: &Relation) -> Vec<usize> {
    let end = relation.key.filter(|_| !is_input(relation)).unwrap_or(relation.columns.len());
    (0..end).filter(|i| relation.columns[*i].lattice.is_none()).collect()
}

/// An expression over a relation's columns; `None` if it is no Rust, or over none or others.
pub fn over_columns(relation: &Relation, text: &str) -> Option<Expr> {
    let tokens: TokenStream = text.parse().ok()?;
    let parsed = syn::parse2::<syn::Expr>(tokens.clone()).ok()?;
    let mut found: Vec<String> = Vec::new();
    // Of the names in macros, those that are values.
    let mut values = Vec::new();
    rust::parts(&parsed, &mut |part| {
        if let syn::Expr::Macro(m) = part {
            let most = if m.mac.path.is_ident("matches") { 1 } else { usize::MAX };
            let names = rust::arguments(&m.mac).into_iter().take(most).flat_map(|e| expr::free(&e));
            values.extend(names.filter(|name| !name.lenient).map(|name| name.ident));
        }
    });
    for free in expr::free(&parsed) {
        let name = free.ident.to_string();
        if !relation.columns.iter().any(|c| c.name == name) {
            // Functions and constants are Rust's affair.
            if (!free.lenient || free.captured || values.contains(&free.ident))
                && !expr::is_constant(&free.ident)
            {
                return None;
            }
        } else if !found.contains(&name) {
            found.push(name);
        }
    }
    if found.is_empty() {
        return None;
    }
    let var = found.first().filter(|v| *v == text.trim()).cloned();
    Some(made(tokens, found, var))
}

/// A number as an expression.
pub fn constant(n: u64) -> Expr {
    let tokens = TokenStream::from(TokenTree::Literal(proc_macro2::Literal::u64_unsuffixed(n)));
    made(tokens, Vec::new(), None)
}

/// An expression without columns.
pub(crate) fn closed(text: &str) -> Option<Expr> {
    Some(made(text.parse().ok()?, Vec::new(), None))
}

/// A routing as it is written into a protocol. A number without a suffix would be an `i32` there.
pub(crate) fn typed(routing: &Routing) -> Routing {
    let Routing::By(e) = routing else { return routing.clone() };
    let number = syn::parse2::<syn::LitInt>(e.tokens.0.clone()).ok().filter(|n| n.suffix().is_empty());
    let number = number.and_then(|n| closed(&format!("{}u64", n.base10_parse::<u64>().ok()?)));
    Routing::By(number.unwrap_or_else(|| e.clone()))
}

fn made(tokens: TokenStream, vars: Vec<String>, var: Option<String>) -> Expr {
    let place = Place(Span::call_site());
    Expr { leaf: LeafId(0), tokens: Tokens(tokens), holes: Vec::new(), vars, var, place }
}

/// A key as a plan writes it: `txn`, `prepare.txn`, `prepare by hash(&value)`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key {
    /// The relation whose columns the expression is over; any that has them if not given.
    pub relation: Option<String>,
    /// Rust over column names.
    pub expression: String,
}

impl Key {
    /// Reads a key. A name with a dot is a relation and its column where the role has such.
    pub fn parse(p: &Protocol, role: RoleId, text: &str) -> Key {
        if let Some((relation, expression)) = text.split_once(" by ") {
            let (relation, expression) = (relation.trim().to_owned(), expression.trim().to_owned());
            return Key { relation: Some(relation), expression };
        }
        if let Some((relation, column)) = text.split_once('.')
            && let Some(rel) = find(p, role, relation.trim())
            && p.relation(rel).columns.iter().any(|c| c.name == column.trim())
        {
            return Key { relation: Some(relation.trim().to_owned()), expression: column.trim().to_owned() };
        }
        Key { relation: None, expression: text.trim().to_owned() }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.relation {
            Some(relation) => write!(f, "{relation} by {}", self.expression),
            None => f.write_str(&self.expression),
        }
    }
}
