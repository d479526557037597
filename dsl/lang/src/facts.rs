//! Facts about a protocol that its runtime acts on, derived from the rules as they were written.
//!
//! A scaled protocol is plain rules, in which nothing marks what the rewriter added. Its sequencers, copies, totals and
//! carried rows are therefore recognised by what the rules do with them, and never by a name.

mod carried;
mod copies;
mod derivations;
mod roles;
mod totals;

pub use carried::carried_tables;
pub use copies::durable_copies;
pub use derivations::{Derivation, Term, derivations};
pub use roles::{RoleFacts, has_sessions, request_numbers_are_timestamps, spread_requests};
pub use totals::durable_totals;

use crate::ir::{Expr, Head, Literal, Pattern, Protocol, RelId, Rule, Tokens};

/// The message that a rule sends to its own instance.
fn sent_to_self(rule: &Rule) -> Option<RelId> {
    match &rule.head {
        Head::Send { rel, to, .. } if to.tokens == Tokens::name("me") => Some(*rel),
        _ => None,
    }
}

/// Whether the head of a rule has exactly the variables of an atom of `source` in its body.
fn forwards(rule: &Rule, source: RelId) -> bool {
    let (Head::Now { args, .. } | Head::Next { args, .. } | Head::Send { args, .. }) = &rule.head else {
        return false;
    };
    let is_same = |(pattern, arg): (&Pattern, &Expr)| matches!(pattern, Pattern::Var(var) if arg.var.as_ref() == Some(&var.name));
    rule.body.iter().any(|literal| {
        matches!(literal, Literal::Atom(atom) if atom.rel == source && !atom.negated
            && atom.args.len() == args.len() && atom.args.iter().zip(args).all(is_same))
    })
}

/// The durable table that a rule inserts into.
fn durable_head(p: &Protocol, rule: &Rule) -> Option<RelId> {
    let (Head::Now { rel, .. } | Head::Next { rel, .. }) = rule.head else { return None };
    (p.relation(rel).durable && p.relation(rel).is_table()).then_some(rel)
}
