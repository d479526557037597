//! Warns of rules that go wrong when an input meets another in one tick, or brings an extreme value.

use crate::diag::Diagnostic;
use crate::effects::exposed;
use crate::effects::firings::{Firing, Firings, is_column};
use crate::effects::guards::{ANY, COLUMN};
use crate::ir::summary::mentions;
use crate::ir::{Head, Indexed, Protocol, RelId, RelationKind, RoleId, Rule};
use proc_macro2::TokenStream;
use std::collections::BTreeSet;

/// Runs the lints. For protocols without errors.
pub fn check(p: &Protocol, found: &mut Vec<Diagnostic>) {
    let indexed = Indexed::new(p);
    for role in (0..p.roles.len() as u32).map(RoleId) {
        found.extend(exposed(p, role).into_iter().map(|exposed| {
            let message = format!("{}, so a value from outside can stop the node", exposed.error);
            if exposed.is_lasting {
                return Diagnostic::warning("arithmetic", exposed.place.0, message)
                    .here("an overflow that remains after an input fails that input")
                    .help(
                        "limit the values where they are stored; or calculate in a wider type, as in `sum(n as u128)`; \
                         or write `or_cancel!(..)` around the expression if the row should be left out",
                    );
            }
            Diagnostic::warning("arithmetic", exposed.place.0, message)
                .here("an error here would cancel only some effects of its input")
                .help(
                    "exclude the error by a condition, as in `if have >= n` or `let Some(sum) = a.checked_add(b)`, \
                     and refuse the request otherwise; or use saturating arithmetic",
                )
        }));
        for Firings { input, all } in Firings::of_role(&indexed, role, |rule| written(p, rule).is_some()) {
            let Some(input) = input.filter(|input| {
                matches!(p.relation(*input).kind, RelationKind::Request(_) | RelationKind::Message)
            }) else {
                continue;
            };
            found.extend(
                all.iter().filter_map(|(id, firing)| collision(p, input, &p.rules[id.index()], firing)),
            );
        }
    }
}

/// The table that a rule writes, with the width of its key, if two values under a key conflict.
fn written(p: &Protocol, rule: &Rule) -> Option<(RelId, usize)> {
    let (Head::Now { rel, .. } | Head::Next { rel, .. }) = rule.head else { return None };
    let table = p.relation(rel);
    let conflicts =
        table.is_table() && !table.ghost && table.columns.iter().all(|column| column.lattice.is_none());
    Some((rel, table.key.filter(|_| conflicts)?))
}

/// What goes wrong if two inputs of one tick write the same key.
fn collision(p: &Protocol, input: RelId, rule: &Rule, firing: &Firing<'_>) -> Option<Diagnostic> {
    // An event that merges messages is meant to say only that one has come.
    let is_direct = mentions(rule).iter().any(|read| read.rel == input);
    let ((rel, key), input) = (written(p, rule)?, p.relation(input));
    let (key, values) = firing.row.split_at_checked(key)?;
    let is_request = input.kind != RelationKind::Message;
    let identifies =
        (0..input.key.unwrap_or(input.columns.len())).all(|at| key.iter().any(|term| is_column(term, at)));
    let is_own = |term: &TokenStream| {
        term.to_string().contains(ANY) || is_request && term.to_string().contains(&format!("{COLUMN}0"))
    };
    let looks_up_event =
        mentions(rule).iter().any(|read| read.atom.is_none() && p.relation(read.rel).is_event());
    if firing.is_selective || looks_up_event || key.iter().any(is_own) || identifies {
        return None;
    }
    let mut names = BTreeSet::new();
    values.iter().for_each(|term| crate::expr::idents(term, &mut names));
    let differs = (0..input.columns.len())
        .any(|at| names.contains(&format!("{COLUMN}{at}")) && !key.iter().any(|term| is_column(term, at)));
    let is_stored = |name: &String| {
        name.starts_with(&format!("__value_{}_", rel.0)) || *name == format!("__lookup_{}", rel.0)
    };
    let adds = |term: &TokenStream| {
        [" + ", " - ", "_add ", "_sub "].iter().any(|sign| term.to_string().contains(sign))
    };
    let (input, table) = (&input.name, &p.relation(rel).name);
    // Whether two messages agree usually follows from the protocol's invariants, which the rules do not show.
    let (code, effect, help) = if differs && is_request {
        (
            "conflict",
            format!("may give `{table}` two values under one key, which stops the node"),
            "combine them, as in `max(v)` or `n + sum(x)`",
        )
    } else if !differs && (is_request || is_direct) && names.iter().any(is_stored) && values.iter().any(adds)
    {
        (
            "lost-update",
            format!("derive the same row of `{table}`, so only one of them counts"),
            "count them, as in `n + count()`",
        )
    } else {
        return None;
    };
    let turn = if is_request {
        format!("; or serve one of them, with `event turn(choose(req)) <= {input}(req, ..)`")
    } else {
        String::new()
    };
    Some(
        Diagnostic::warning(code, rule.place.0, format!("two `{input}` in one tick {effect}"))
            .help(format!("{help}{turn}")),
    )
}
