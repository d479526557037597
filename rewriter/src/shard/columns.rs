//! Follows the key through a protocol's columns, to find values that two shards may both have.

use super::key::plain;
use crate::analysis::{Violation, walk};
use crate::plan::traffic::Traffic;
use anabranch_lang::ir::query::{atoms, exprs, lookups, vars};
use anabranch_lang::ir::{Call, Head, Literal, Pattern, Protocol, RelId, RelationKind, RuleId};
use std::collections::BTreeSet;

type Columns = BTreeSet<(RelId, usize)>;

/// Calls and durable events are identified by their keys, so those of two shards must differ. `keys` are the columns by which requests are routed.
pub(super) fn have_distinct_ids(p: &Protocol, keys: &[(RelId, usize)]) -> Result<(), Violation> {
    let holding = holding(p, keys);
    for (id, call) in (0..)
        .map(RelId)
        .zip(&p.relations)
        .filter(|(_, r)| r.call == Some(Call::Made) || r.durable && r.kind == RelationKind::Event)
    {
        let is_distinct = |i: usize| {
            // An option or a list may be empty in two shards.
            let ty = plain(p, call.columns[i].ty.stream());
            let has_id = !ty.contains(['<', '['])
                && ty.split(['(', ',', ')']).any(|part| part == "Req" || part == "Id");
            has_id || holding.contains(&(id, i))
        };
        if !(0..call.key.unwrap_or(call.columns.len())).any(is_distinct) {
            let message = match call.call {
                Some(_) => format!(
                    "two shards may call `{}` with the same key, so one of the calls would count as a retry",
                    call.name
                ),
                None => format!(
                    "two shards may emit `{}` with the same key, so one of the events would count as a duplicate",
                    call.name
                ),
            };
            return Err(Violation::new("call-ids", call.place, message)
                .help("add the request's `Req`, an `Id` from `unique()`, or the request's key to its key"));
        }
    }
    Ok(())
}

/// A per-shard request must store nothing under a key that requests name, since that key may belong to another shard.
pub(super) fn create_no_keys(
    p: &Protocol,
    keys: &[(RelId, usize)],
    per_shard: &[String],
) -> Result<(), Violation> {
    let (holding, traffic) = (holding(p, keys), Traffic::of(p));
    for rule in &p.rules {
        let named = atoms(&rule.body).into_iter().flat_map(|(atom, _)| {
            let variable = |(at, pattern): (usize, &Pattern)| Some((atom.rel, at, vars(pattern).pop()?));
            atom.args.iter().enumerate().filter_map(variable)
        });
        let looked_up = exprs(rule).into_iter().flat_map(lookups).flat_map(|(rel, key, _)| {
            key.iter().enumerate().filter_map(move |(at, e)| Some((rel, at, e.var.clone()?)))
        });
        for (rel, at, name) in named.chain(looked_up) {
            let mut writers = walk::writers(p, rel)
                .into_iter()
                .filter(|id| !matches!(p.rules[id.index()].head, Head::Delete { .. }));
            let creates = |id: RuleId| {
                Some((
                    id,
                    traffic.requests_firing(id).into_iter().find(|request| per_shard.contains(request))?,
                ))
            };
            if !holding.contains(&(rel, at))
                && is_bound(&rule.body, &name, &holding)
                && let Some((writer, request)) = writers.find_map(creates)
            {
                let message = format!(
                    "`{request}` runs in any shard, but stores a row of `{}` under a key",
                    p.relation(rel).name
                );
                return Err(Violation::new("created-key", p.rules[writer.index()].place, message)
                    .label(rule.place, "this looks for the row only in the key's shard")
                    .help(format!("let the client choose the key, and pass it to `{request}`")));
            }
        }
    }
    Ok(())
}

/// The columns that only ever hold keys of the node's own shard: the greatest set in which each is copied from others.
pub(super) fn holding(p: &Protocol, keys: &[(RelId, usize)]) -> Columns {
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
    let relation = p.relation(rel);
    if let Some(cause) = p.cause(rel) {
        return i < p.relation(cause).key.unwrap_or(p.relation(cause).columns.len())
            && from.contains(&(cause, i));
    }
    match &relation.kind {
        RelationKind::Request(_) => keys.contains(&(rel, i)),
        RelationKind::Timer(timer) => is_bound(&timer.rows, &relation.columns[i].name, from),
        RelationKind::Message | RelationKind::Event | RelationKind::Table | RelationKind::View => {
            relation.columns[i].first.is_none()
                && p.rules.iter().all(|rule| match &rule.head {
                    Head::Now { rel: to, args }
                    | Head::Next { rel: to, args }
                    | Head::Send { rel: to, args, .. }
                        if *to == rel =>
                    {
                        args[i].var.as_ref().is_some_and(|name| is_bound(&rule.body, name, from))
                    }
                    _ => true,
                })
        }
        _ => false,
    }
}

/// Whether a body takes a variable from one of these columns.
fn is_bound(body: &[Literal], name: &str, from: &Columns) -> bool {
    atoms(body).into_iter().filter(|(atom, _)| !atom.negated).any(|(atom, _)| {
        let is_it = |pattern: &Pattern| matches!(pattern, Pattern::Var(var) if var.name == name);
        atom.args.iter().enumerate().any(|(at, pattern)| is_it(pattern) && from.contains(&(atom.rel, at)))
    })
}
