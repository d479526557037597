//! Models the full semantics of `forget` rules: each row may be deleted at any later tick, or never.
//!
//! Engines delete immediately. That is only one of the permitted behaviours, and a rewrite may depend on another.
//! So before a difference is reported, it is checked against a variant of the original that has all of them: each
//! deletion becomes a message from the node to itself, which can be delayed arbitrarily or lost in a crash.

use anabranch_lang::driver::reread;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{
    Atom, Column, Delivery, Expr, Head, Literal, Pattern, Protocol, RelId, Relation, RelationKind, Rule, Var,
    Version,
};

/// Returns `p` with delayed `forget` rules. Returns `None` if `p` has no such rules, or if the delay cannot be
/// expressed, as in a partitioned role.
pub fn late(p: &Protocol) -> Option<Protocol> {
    let (mut out, mut names) = (p.clone(), Names::of(p));
    for (i, rule) in p.rules.iter().enumerate() {
        let Head::Delete { rel, args, forget: true } = &rule.head else { continue };
        let (role, place) = (p.role(rule.role), rule.place);
        if role.partitioned {
            return None;
        }
        let columns = p.relation(*rel).columns.iter().zip(args).filter(|(_, arg)| arg.is_some());
        let columns: Vec<&Column> = columns.map(|(column, _)| column).collect();
        let named = names.variables(columns.iter().map(|column| &*column.name)).into_iter().zip(columns);
        let named = named.map(|(name, column)| Column { name, lattice: None, ..column.clone() });
        let columns: Vec<Column> = named.collect();
        out.relations.push(Relation {
            name: names.declare("forgotten"),
            docs: Vec::new(),
            role: Some(rule.role),
            kind: RelationKind::Message,
            columns: columns.clone(),
            key: None,
            durable: false,
            ghost: false,
            routing: None,
            equations: Vec::new(),
            delivery: Delivery::default(),
            replicated: false,
            call: None,
            declared_by: None,
            place,
        });
        let message = RelId(out.relations.len() as u32 - 1);
        let to = Expr::me(place);
        let head = Head::Send { rel: message, args: args.iter().flatten().cloned().collect(), to };
        out.rules.push(Rule { head, on: None, ..rule.clone() });
        let mut named = columns.iter().map(|c| Expr::variable(&c.name, place));
        let args = args.iter().map(|arg| arg.as_ref().and_then(|_| named.next())).collect();
        let var = |c: &Column| Pattern::Var(Var { name: c.name.clone(), place });
        let taken = Atom {
            rel: message,
            version: Version::Now,
            negated: false,
            args: columns.iter().map(var).collect(),
            at: None,
            place,
        };
        let head = Head::Delete { rel: *rel, args, forget: true };
        out.rules[i] = Rule { head, body: vec![Literal::Atom(taken)], on: None, ..rule.clone() };
    }
    if out.rules.len() == p.rules.len() {
        return None;
    }
    reread(&out).ok()
}
