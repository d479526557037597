//! Routings, which assign the rows of a role's relations to partitions, and the syntax of keys in plans.

use crate::analysis::rust;
use anabranch_lang::expr;
use anabranch_lang::ir::{
    Expr, LeafId, Place, Protocol, RelId, Relation, RelationKind, RoleId, Routing, Tokens,
};
use proc_macro2::{Span, TokenStream, TokenTree};
use quote::ToTokens;
use std::collections::BTreeMap;
use std::fmt;

/// The routings of a role's inputs and other relations. Rows of a relation without a routing may be in any partition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Routings(pub BTreeMap<RelId, Routing>);

impl Routings {
    /// Adds `relation routed by expression`. Returns `None` if the role has no such relation, or the text is not an
    /// expression over its columns.
    pub fn by(mut self, p: &Protocol, role: RoleId, relation: &str, expression: &str) -> Option<Routings> {
        let rel = find(p, role, relation)?;
        let expr = over_columns(p.relation(rel), expression)?;
        self.0.insert(rel, Routing::By(expr));
        Some(self)
    }

    /// The routings that a protocol declares for a role that is already partitioned.
    pub fn written(p: &Protocol, role: RoleId) -> Routings {
        let of = |(id, r): (usize, &Relation)| {
            let routing = r.routing.clone().filter(|_| r.role == Some(role))?;
            Some((RelId(id as u32), routing))
        };
        Routings(p.relations.iter().enumerate().filter_map(of).collect())
    }

    /// The routings of messages and requests as text: the name, and `by txn`, `to 0` or `to all`.
    pub fn inputs(&self, p: &Protocol) -> Vec<(String, String)> {
        let input = |(rel, routing): (&RelId, &Routing)| {
            let relation = p.relation(*rel);
            is_input(relation).then(|| (relation.name.clone(), text(routing)))
        };
        self.0.iter().filter_map(input).collect()
    }
}

/// A routing as text: `by txn`.
pub fn text(routing: &Routing) -> String {
    match routing {
        Routing::By(e) => format!("by {}", crate::keys::in_words(e)),
        Routing::To(e) => format!("to {}", plain(e)),
        Routing::All => "to all".into(),
        Routing::Own => "to partition".into(),
    }
}

/// An expression as text, without the extra spaces of printed tokens.
pub fn plain(e: &Expr) -> String {
    spaced(e.tokens.stream())
}

/// Like [`plain`], for any tokens. Literals are unchanged, since these strings are compared.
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

/// Whether a relation is a message or a request.
pub fn is_input(relation: &Relation) -> bool {
    matches!(relation.kind, RelationKind::Message | RelationKind::Request(_))
}

/// Whether a relation's routing is declared in the protocol and computed by nodes. That holds for inputs, and for
/// durable tables, whose rows move when partitions are added.
pub(crate) fn is_written(relation: &Relation) -> bool {
    is_input(relation) || relation.is_table() && relation.durable
}

/// A relation of a role by its name.
pub fn find(p: &Protocol, role: RoleId, name: &str) -> Option<RelId> {
    let at = p.relations.iter().position(|r| r.role == Some(role) && r.name == name)?;
    Some(RelId(at as u32))
}

/// The columns that a routing may use: no lattice columns, and only the key of a keyed table or view.
pub(crate) fn routable(relation: &Relation) -> Vec<usize> {
    let end = relation.key.filter(|_| !is_input(relation)).unwrap_or(relation.columns.len());
    (0..end).filter(|i| relation.columns[*i].lattice.is_none()).collect()
}

/// Parses an expression over a relation's columns. Returns `None` if it is not valid Rust, uses no column, or uses
/// other variables.
pub(crate) fn over_columns(relation: &Relation, text: &str) -> Option<Expr> {
    let tokens: TokenStream = text.parse().ok()?;
    let parsed = syn::parse2::<syn::Expr>(tokens.clone()).ok()?;
    let mut found: Vec<String> = Vec::new();
    // The names in macros that denote values.
    let mut values = Vec::new();
    rust::parts(&parsed, &mut |part| {
        if let syn::Expr::Macro(m) = part {
            let most = if m.mac.path.is_ident("matches") { 1 } else { usize::MAX };
            let names = expr::arguments(&m.mac).into_iter().take(most).flat_map(|e| expr::free(&e));
            values.extend(names.filter(|name| !name.lenient).map(|name| name.ident));
        }
    });
    for free in expr::free(&parsed) {
        let name = free.ident.to_string();
        if !relation.columns.iter().any(|c| c.name == name) {
            // Functions and constants are left to rustc.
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
    let number = syn::parse2::<syn::LitInt>(e.tokens.stream().clone()).ok().filter(|n| n.suffix().is_empty());
    let number = number.and_then(|n| closed(&format!("{}u64", n.base10_parse::<u64>().ok()?)));
    Routing::By(number.unwrap_or_else(|| e.clone()))
}

fn made(tokens: TokenStream, vars: Vec<String>, var: Option<String>) -> Expr {
    let place = Place(Span::call_site());
    Expr { leaf: LeafId(0), tokens: Tokens::new(tokens), holes: Vec::new(), vars, var, on_error: None, place }
}

/// A key as a plan writes it: `txn`, `prepare.txn`, `prepare by hash(&value)`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key {
    /// The relation whose columns the expression uses; if `None`, any relation with those columns.
    pub relation: Option<String>,
    /// A Rust expression over column names.
    pub expression: String,
}

impl Key {
    /// Parses a key. `a.b` means column `b` of relation `a`, if the role has that relation and column.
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
