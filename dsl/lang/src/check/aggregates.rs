//! Checks where aggregates and lookups may appear, and what they may read.

use crate::diag::Diagnostic;
use crate::ir::query::has_aggregate;
use crate::ir::query::{aggregates, body_exprs, exprs, lookups};
use crate::ir::{Expr, Head, Hole, Indexed, Protocol, RelId, RelationKind, RoleId, Rule};
use crate::resolve::describe;

/// Checks all rules.
pub fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    for rule in &p.rules {
        let found = aggregates(rule);
        if let (Some(first), Head::Delete { .. }) = (found.first(), &rule.head) {
            errors.push(
                Diagnostic::error(
                    "aggregate",
                    first.place.0,
                    "an aggregate cannot say which rows are deleted",
                )
                .label(rule.place.0, "in this rule")
                .help("compute it in an event or view, and read that in the body"),
            );
        }
        if let Head::Now { rel, args } = &rule.head
            && let Some(key) = p.relation(*rel).key
        {
            for arg in args.iter().take(key).filter(|a| has_aggregate(a)) {
                errors.push(
                    Diagnostic::error(
                        "aggregate",
                        arg.place.0,
                        format!("an aggregate cannot be part of the key of `{}`", p.relation(*rel).name),
                    )
                    .label(p.relation(*rel).place.0, "declared here")
                    .help("the key is what it is grouped by: write the aggregate after `=>`"),
                );
            }
        }
        for expr in answered(&rule.head).into_iter().filter(|e| has_aggregate(e)) {
            errors.push(Diagnostic::error(
                "aggregate",
                expr.place.0,
                "an aggregate cannot say which request is answered",
            ));
        }
        for expr in exprs(rule) {
            check_lookups(p, expr, Some(rule.role), errors);
        }
    }
    for relation in &p.relations {
        match &relation.kind {
            RelationKind::Timer(timer) => {
                body_exprs(&timer.rows).into_iter().for_each(|e| check_lookups(p, e, relation.role, errors));
            }
            RelationKind::Var(Some(first)) => check_lookups(p, first, None, errors),
            _ => {}
        }
    }
    let properties = p.invariants.iter().flat_map(|i| body_exprs(&i.body).into_iter().chain(&i.args));
    properties.chain(&p.requires).for_each(|e| check_lookups(p, e, None, errors));
    one_rule(p, errors);
}

fn answered(head: &Head) -> Option<&Expr> {
    match head {
        Head::Reply { req, .. } | Head::Refuse { req, .. } | Head::Redirect { req, .. } => Some(req),
        _ => None,
    }
}

/// A view or event with an aggregate must have exactly one rule, since each rule would give its own result.
fn one_rule(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    let p = Indexed::new(p);
    for (i, relation) in p.relations.iter().enumerate() {
        if !matches!(relation.kind, RelationKind::View | RelationKind::Event) {
            continue;
        }
        let id = RelId(i as u32);
        let rules: Vec<&Rule> = p.with_head(id).filter(|r| matches!(r.head, Head::Now { .. })).collect();
        let Some(first) = rules.iter().find(|r| !aggregates(r).is_empty()) else { continue };
        if rules.len() < 2 {
            continue;
        }
        let place = aggregates(first)[0].place;
        let mut error = Diagnostic::error(
            "aggregate",
            place.0,
            format!(
                "`{}` has an aggregate and therefore one rule, but {} derive it",
                relation.name,
                rules.len()
            ),
        );
        for rule in &rules {
            error = error.label(
                rule.place.0,
                if std::ptr::eq(*rule, *first) { "the rule with the aggregate" } else { "another rule" },
            );
        }
        errors.push(error.help("first unite what is aggregated in a view or event of its own"));
    }
}

/// Checks the lookups in `expr`. `role` is the role whose relations may be looked up there, if any.
fn check_lookups(p: &Protocol, expr: &Expr, role: Option<RoleId>, errors: &mut Vec<Diagnostic>) {
    for (rel, args, place) in lookups(expr) {
        let relation = p.relation(rel);
        let name = &relation.name;
        if role.is_none() || relation.role.is_some_and(|owner| Some(owner) != role && !relation.replicated) {
            let message = format!(
                "`{name}` cannot be looked up here: only rules and timers of its own role read it so"
            );
            errors.push(
                Diagnostic::error("spans-roles", place.0, message).label(relation.place.0, "declared here"),
            );
            continue;
        }
        match relation.key {
            None => errors.push(
                Diagnostic::error(
                    "lookup",
                    place.0,
                    format!("`{name}` has no key, so `{name}[..]` could mean several rows"),
                )
                .label(relation.place.0, format!("`{name}` is {}", describe(relation)))
                .help(format!(
                    "declare its key with `=>`, as in `{name}({}=> value)`, or read it with an atom",
                    if args.is_empty() { "" } else { "key " }
                )),
            ),
            Some(key) if key != args.len() => {
                let columns: Vec<&str> = relation.columns[..key].iter().map(|c| c.name.as_str()).collect();
                errors.push(
                    Diagnostic::error(
                        "arity",
                        place.0,
                        format!(
                            "the key of `{name}` has {key} column{}, but {} given",
                            if key == 1 { "" } else { "s" },
                            if args.len() == 1 { "1 is".into() } else { format!("{} are", args.len()) }
                        ),
                    )
                    .label(relation.place.0, "declared here")
                    .help(format!("write `{name}[{}]`", columns.join(", "))),
                );
            }
            Some(_) => {}
        }
        // Nested lookups are reported at their own span. The parser rejects aggregates inside a lookup.
        assert!(!args.iter().any(|a| a.holes.iter().any(|h| matches!(h, Hole::Aggregate(_)))));
    }
}
