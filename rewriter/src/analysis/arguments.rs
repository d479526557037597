//! Which columns hold values that clients send, as opposed to counters and ids that the protocol makes.

use super::walk;
use anabranch_lang::ir::query::nested_literals;
use anabranch_lang::ir::{Expr, Head, Literal, Pattern, Protocol, RelId, RelationKind, RoleId};
use std::collections::BTreeSet;

type Columns = BTreeSet<(RelId, usize)>;

/// The names of a role's columns to which a request's argument is copied, through any rules and messages.
pub(crate) fn sent_by_clients(p: &Protocol, role: RoleId) -> BTreeSet<String> {
    let requests =
        (0..).map(RelId).zip(&p.relations).filter(|(_, r)| matches!(r.kind, RelationKind::Request(_)));
    let mut sent: Columns =
        requests.flat_map(|(rel, r)| (1..r.columns.len()).map(move |column| (rel, column))).collect();
    loop {
        let before = sent.len();
        for rule in &p.rules {
            let (Head::Now { rel, args } | Head::Next { rel, args } | Head::Send { rel, args, .. }) =
                &rule.head
            else {
                continue;
            };
            let variables = variables(&rule.body, &sent);
            let is_copy = |e: &Expr| e.var.as_deref().is_some_and(|name| variables.contains(name));
            sent.extend(
                (0..args.len()).filter(|column| is_copy(&args[*column])).map(|column| (*rel, column)),
            );
        }
        if sent.len() == before {
            let own = sent.into_iter().filter(|(rel, _)| p.relation(*rel).role == Some(role));
            return own.map(|(rel, column)| p.relation(rel).columns[column].name.clone()).collect();
        }
    }
}

fn variables<'b>(body: &'b [Literal], sent: &Columns) -> BTreeSet<&'b str> {
    let mut found = BTreeSet::new();
    for literal in nested_literals(body) {
        match literal {
            Literal::Atom(atom) if !atom.negated => {
                let columns =
                    atom.args.iter().enumerate().filter(|(column, _)| sent.contains(&(atom.rel, *column)));
                found.extend(columns.flat_map(|(_, pattern)| walk::pattern_vars(pattern)));
            }
            Literal::Let(Pattern::Var(variable), e) | Literal::For(Pattern::Var(variable), e)
                if e.holes.is_empty()
                    && !e.vars.is_empty()
                    && e.vars.iter().all(|name| found.contains(&**name)) =>
            {
                found.insert(&*variable.name);
            }
            _ => {}
        }
    }
    found
}
