//! Declares which rows of durable tables a cloned shard keeps.
//!
//! A table gets `routed by` if all its writers put the key into one column, and `routed to all` if it holds no value from
//! keyed requests. Other tables get `routed to partition`, and `rescale` then refuses to clone their rows unasked.

use super::columns::holding;
use super::key::plain;
use anabranch_lang::ir::query::{atoms, expr_vars, head_exprs, holes, nested_literals, vars};
use anabranch_lang::ir::summary::mentions;
use anabranch_lang::ir::{Expr, Head, Hole, Literal, Pattern, Protocol, RelId, RelationKind, Routing};
use std::collections::BTreeSet;

/// The routing of each durable table. `keys` are the columns by which requests are routed. Without them, a state
/// machine has the data, and the tables only order its commands.
///
/// A key may also travel inside a list. So `by_name` proposes the column that is named like the key, where none is known to
/// hold it. Only the check of placement shows whether that is right.
pub(super) fn routings(p: &Protocol, keys: &[(RelId, usize)], by_name: bool) -> Vec<(RelId, Routing)> {
    let holding = holding(p, keys);
    let fed = BTreeSet::from_iter(with_request_data(p, keys).into_iter().map(|(rel, _)| rel));
    let tables =
        (0..).map(RelId).zip(&p.relations).filter(|(_, r)| r.durable && r.kind == RelationKind::Table);
    let routing = |(id, table): (RelId, &anabranch_lang::ir::Relation)| {
        if keys.is_empty() || !fed.contains(&id) {
            return (id, Routing::All);
        }
        let width = table.key.unwrap_or(table.columns.len());
        // Dropping rows by a value column would leave holes in a table that is numbered, such as a log.
        let is_by_id =
            table.columns[..width].iter().any(|c| ["Req", "Id"].contains(&&*plain(p, c.ty.stream())));
        let has_key = |at: &usize| {
            holding.contains(&(id, *at))
                && if *at < width { !is_read_across_keys(p, id, *at) } else { is_by_id }
        };
        let key = &p.relation(keys[0].0).columns[keys[0].1];
        let is_named = |at: &usize| {
            let column = &table.columns[*at];
            by_name && column.name == key.name && column.ty == key.ty && !is_read_across_keys(p, id, *at)
        };
        let column =
            (0..table.columns.len()).find(has_key).or((0..width).find(is_named)).map(|at| &table.columns[at]);
        (id, column.map_or(Routing::Own, |column| Routing::By(Expr::variable(&column.name, column.place))))
    };
    tables.map(routing).collect()
}

/// Whether a rule ignores this column of a table, and the result is stored or sent to a node.
fn is_read_across_keys(p: &Protocol, table: RelId, column: usize) -> bool {
    let readers = p.rules.iter().filter(|rule| {
        let ignores = |(atom, _): &(&anabranch_lang::ir::Atom, _)| {
            atom.rel == table && matches!(atom.args.get(column), Some(Pattern::Wild(_)))
        };
        matches!(rule.head, Head::Now { .. } | Head::Next { .. } | Head::Send { .. })
            && atoms(&rule.body).iter().any(ignores)
    });
    let is_derived = |rel: RelId| matches!(p.relation(rel).kind, RelationKind::View | RelationKind::Event);
    let reached = downstream(p, readers.filter_map(|rule| rule.head.relation()).collect(), is_derived);
    reached.into_iter().any(|rel| !is_derived(rel) && !p.relation(rel).ghost)
}

/// These relations, and all that are derived from them by way of relations that `passes`.
fn downstream(p: &Protocol, mut found: BTreeSet<RelId>, passes: impl Fn(RelId) -> bool) -> BTreeSet<RelId> {
    loop {
        let is_source = |rel: RelId| found.contains(&rel) && passes(rel);
        let derives = p.rules.iter().filter(|rule| {
            matches!(rule.head, Head::Now { .. } | Head::Next { .. } | Head::Send { .. })
                && mentions(rule).iter().any(|read| is_source(read.rel))
        });
        let heads = derives.filter_map(|rule| rule.head.relation());
        let (before, new) = (found.len(), Vec::from_iter(heads.chain(without_rules(p, is_source))));
        found.extend(new);
        if found.len() == before {
            return found;
        }
    }
}

/// The timers, outputs of state machines and results of calls that come from a source.
fn without_rules(p: &Protocol, is_source: impl Fn(RelId) -> bool + Copy) -> impl Iterator<Item = RelId> {
    (0..p.relations.len() as u32).map(RelId).filter(move |id| match &p.relation(*id).kind {
        RelationKind::Timer(timer) => atoms(&timer.rows).iter().any(|(atom, _)| is_source(atom.rel)),
        kind => match kind.machine() {
            Some(machine) => p.machines[machine.index()].inputs().into_iter().any(is_source),
            None => p.cause(*id).is_some_and(is_source),
        },
    })
}

/// The columns whose values may be computed from those of keyed requests, or be generated ids.
fn with_request_data(p: &Protocol, keys: &[(RelId, usize)]) -> BTreeSet<(RelId, usize)> {
    let whole = |rel: RelId| (0..p.relation(rel).columns.len()).map(move |at| (rel, at));
    let mut found = BTreeSet::from_iter(keys.iter().flat_map(|(request, _)| whole(*request)));
    loop {
        let has_any = |rel: RelId| whole(rel).any(|column| found.contains(&column));
        let mut new = Vec::from_iter(without_rules(p, has_any).flat_map(whole));
        for rule in &p.rules {
            let (Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Send { rel, .. }) = rule.head else {
                continue;
            };
            let has_data = |e: &Expr, names: &[String]| {
                expr_vars(e).iter().any(|name| names.contains(name))
                    || holes(e).into_iter().any(|hole| match hole {
                        Hole::Lookup { rel, .. } => has_any(*rel),
                        other => matches!(other, Hole::Unique),
                    })
            };
            let mut names = Vec::new();
            for literal in nested_literals(&rule.body) {
                match literal {
                    Literal::Atom(atom) if !atom.negated => {
                        let args =
                            atom.args.iter().enumerate().filter(|(at, _)| found.contains(&(atom.rel, *at)));
                        names.extend(args.flat_map(|(_, pattern)| vars(pattern)));
                    }
                    Literal::Let(pattern, e) | Literal::For(pattern, e) if has_data(e, &names) => {
                        names.extend(vars(pattern));
                    }
                    _ => {}
                }
            }
            new.extend(
                whole(rel).zip(head_exprs(&rule.head)).filter(|(_, e)| has_data(e, &names)).map(|(to, _)| to),
            );
        }
        let before = found.len();
        found.extend(new);
        if found.len() == before {
            return found;
        }
    }
}
