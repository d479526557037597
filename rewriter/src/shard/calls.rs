//! Calls of different shards must have different keys, since a `CallId` depends only on the deployment, the name and the key.

use super::key::plain;
use crate::analysis::Violation;
use anabranch_lang::ir::query::atoms;
use anabranch_lang::ir::{Call, Head, Literal, Pattern, Protocol, RelId, RelationKind};
use std::collections::BTreeSet;

type Columns = BTreeSet<(RelId, usize)>;

/// `keys` are the columns by which requests are routed.
pub(super) fn have_distinct_ids(p: &Protocol, keys: &[(RelId, usize)]) -> Result<(), Violation> {
    let holding = holding(p, keys);
    for (id, call) in (0..).map(RelId).zip(&p.relations).filter(|(_, r)| r.call == Some(Call::Made)) {
        let is_distinct = |i: usize| {
            // An option or a list may be empty in two shards.
            let ty = plain(p, &call.columns[i].ty.0);
            let has_id = !ty.contains(['<', '['])
                && ty.split(['(', ',', ')']).any(|part| part == "Req" || part == "Id");
            has_id || holding.contains(&(id, i))
        };
        if !(0..call.key.unwrap_or(call.columns.len())).any(is_distinct) {
            let message = format!(
                "two shards may call `{}` with the same key, so one of the calls would count as a retry",
                call.name
            );
            return Err(Violation::new("call-ids", call.place, message)
                .help("add the request's `Req`, an `Id` from `unique()`, or the request's key to the key of the call"));
        }
    }
    Ok(())
}

/// The columns that only ever hold keys of the node's own shard: the greatest set in which each is copied from others.
fn holding(p: &Protocol, keys: &[(RelId, usize)]) -> Columns {
    let all =
        (0..).map(RelId).zip(&p.relations).flat_map(|(id, r)| (0..r.columns.len()).map(move |i| (id, i)));
    let mut holding: Columns = all.collect();
    loop {
        let next: Columns =
            holding.iter().copied().filter(|column| is_copied(p, *column, keys, &holding)).collect();
        if next.len() == holding.len() {
            return holding;
        }
        holding = next;
    }
}

fn is_copied(p: &Protocol, (rel, i): (RelId, usize), keys: &[(RelId, usize)], from: &Columns) -> bool {
    let is_bound = |body: &[Literal], name: &str| {
        atoms(body).into_iter().filter(|(atom, _)| !atom.negated).any(|(atom, _)| {
            let is_it = |pattern: &Pattern| matches!(pattern, Pattern::Var(var) if var.name == name);
            atom.args.iter().enumerate().any(|(at, pattern)| is_it(pattern) && from.contains(&(atom.rel, at)))
        })
    };
    let relation = p.relation(rel);
    if let Some(cause) = p.cause(rel) {
        return i < p.relation(cause).key.unwrap_or(p.relation(cause).columns.len())
            && from.contains(&(cause, i));
    }
    match &relation.kind {
        RelationKind::Request(_) => keys.contains(&(rel, i)),
        RelationKind::Timer(timer) => is_bound(&timer.rows, &relation.columns[i].name),
        RelationKind::Message | RelationKind::Event | RelationKind::Table | RelationKind::View => {
            relation.columns[i].first.is_none()
                && p.rules.iter().all(|rule| match &rule.head {
                    Head::Now { rel: to, args }
                    | Head::Next { rel: to, args }
                    | Head::Send { rel: to, args, .. }
                        if *to == rel =>
                    {
                        args[i].var.as_ref().is_some_and(|name| is_bound(&rule.body, name))
                    }
                    _ => true,
                })
        }
        _ => false,
    }
}
