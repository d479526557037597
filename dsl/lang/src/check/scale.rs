//! Checks parts and partitions: every input of a partitioned role needs a routing.
//!
//! [`crate::placement`] checks that the rows which meet in a rule are routed alike.

use crate::diag::Diagnostic;
use crate::ir::{Delivery, Expr, Head, Protocol, Relation, RelationKind, Role, RoleId, Routing};
use proc_macro2::Span;

/// Reports routings and delivery options that contradict the declarations of their roles.
pub fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    if p.is_sharded() {
        return sharded(p, errors);
    }
    for (i, role) in p.roles.iter().enumerate() {
        families(p, RoleId(i as u32), role, errors);
    }
    for relation in &p.relations {
        let Some(id) = relation.role else { continue };
        match relation.kind {
            // The result of a call returns to the node that made it.
            _ if relation.call.is_some() => {}
            RelationKind::Message | RelationKind::Request(_) => input(relation, p.role(id), errors),
            RelationKind::Table | RelationKind::Var(_) => table(relation, p.role(id), errors),
            _ => {}
        }
    }
}

fn families(p: &Protocol, id: RoleId, role: &Role, errors: &mut Vec<Diagnostic>) {
    let name = &role.name;
    let family = || (0..p.roles.len() as u32).map(RoleId).filter(|r| p.family(*r) == p.family(id));
    if role.sequencer {
        if role.part_of.is_none() {
            errors.push(
                Diagnostic::error("part", role.place.0, format!("sequencer `{name}` is a part of nothing"))
                    .help(format!(
                        "name the role whose partitions it leads: `role {name} of whole, sequencer;`"
                    )),
            );
        }
        if role.partitioned {
            errors.push(Diagnostic::error(
                "part",
                role.place.0,
                format!(
                    "sequencer `{name}` cannot be partitioned: an instance has one that decides the order"
                ),
            ));
        }
        if let Some(other) =
            family().find(|r| *r < id && p.role(*r).sequencer).filter(|_| role.part_of.is_some())
        {
            errors.push(
                Diagnostic::error(
                    "part",
                    role.place.0,
                    format!("`{name}` is a second sequencer of one role"),
                )
                .label(p.role(other).place.0, "the first"),
            );
        }
    }
    if role.shares_fate && !role.partitioned && family().count() == 1 {
        errors.push(
            Diagnostic::warning("part", role.place.0, format!("`{name}` shares its fate with nobody"))
                .help("it has no parts and no partitions: remove `shares fate`"),
        );
    }
    let streams = |head: &Head| matches!(head, Head::Send { rel, .. } if p.relation(*rel).delivery.ordered);
    if role.held && !p.rules_of(id).any(|(_, rule)| streams(&rule.head)) {
        errors.push(
            Diagnostic::warning(
                "part",
                role.place.0,
                format!("`{name}` is held, but sends no ordered message"),
            )
            .help("what it sends waits for nothing: remove `held`"),
        );
    }
}

/// In a `sharded` protocol only requests and tables are routed, and nothing ties the partitions of an instance together.
fn sharded(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    for role in p.roles.iter().filter(|role| role.shares_fate || role.held || role.sequencer) {
        let message =
            format!("`{}` depends on its other parts, which a sharded protocol does not support", role.name);
        errors.push(Diagnostic::error("part", role.place.0, message).help(
            "remove `shares fate`, `held` and `sequencer`, or shard the protocol that was not rewritten",
        ));
    }
    for relation in p.relations.iter().filter(|relation| relation.call.is_none()) {
        let (Some(role), name) = (relation.role.map(|role| p.role(role)), &relation.name) else { continue };
        let mut error = |at: Span, message: String, help: &str| {
            errors.push(Diagnostic::error("routing", at, message).help(help));
        };
        match (&relation.kind, &relation.routing) {
            (RelationKind::Request(_), None | Some(Routing::All | Routing::Own)) => error(
                relation.place.0,
                format!("the protocol is sharded: say which shard takes `{name}`"),
                "write `routed by` and its key, or `routed to` and an argument with the shard's number",
            ),
            (RelationKind::Request(_), Some(Routing::By(e) | Routing::To(e))) => {
                if e.vars.contains(&relation.columns[0].name) {
                    let message =
                        format!("`{name}` cannot be routed by its `Req`, which depends on the shard");
                    error(place(e), message, "route it by its arguments");
                }
            }
            // This says which rows a clone keeps. They never move, so any column will do.
            (RelationKind::Table, Some(_)) if !relation.replicated => {}
            (_, Some(_)) => error(
                relation.place.0,
                format!("`{name}` is routed, but messages and variables stay within their shard"),
                "remove the routing",
            ),
            _ if relation.delivery.ordered => error(
                relation.place.0,
                format!("`{name}` is `ordered`, which a sharded protocol does not support"),
                "shard the protocol that was not rewritten",
            ),
            (RelationKind::Message, None) => delivery(relation, errors),
            (_, None) => table(relation, role, errors),
        }
    }
}

fn delivery(relation: &Relation, errors: &mut Vec<Diagnostic>) {
    let name = &relation.name;
    let Delivery { once, ordered, logged, sealed } = relation.delivery;
    let units = [(ordered, "ordered"), (logged, "logged"), (sealed, "sealed")];
    if let (true, Some((_, word))) = (once, units.iter().find(|(is_set, _)| *is_set)) {
        errors.push(
            Diagnostic::error(
                "delivery",
                relation.place.0,
                format!("`{name}` is `{word}`, so equal ones of one tick arrive once anyway"),
            )
            .help("remove `once`"),
        );
    }
}

/// Checks a message or request.
fn input(relation: &Relation, role: &Role, errors: &mut Vec<Diagnostic>) {
    let (name, to) = (&relation.name, &role.name);
    delivery(relation, errors);
    match (&relation.routing, role.partitioned) {
        (None | Some(Routing::Own), true) => {
            let column = relation.columns.first().map_or("column", |c| c.name.as_str());
            errors.push(
                Diagnostic::error(
                    "routing",
                    relation.place.0,
                    format!("an instance of `{to}` has several nodes: say which of them takes `{name}`"),
                )
                .label(role.place.0, "partitioned here")
                .help(format!("`routed by {column}`, `routed to number` or, for a message, `routed to all`")),
            );
        }
        (Some(_), false) => errors.push(needless(relation, role)),
        (Some(Routing::All), true) if matches!(relation.kind, RelationKind::Request(_)) => errors.push(
            Diagnostic::error(
                "routing",
                relation.place.0,
                format!("request `{name}` is taken by one node: it cannot be routed to all"),
            )
            .help("route it by a column, and let the node that takes it tell the others in a message"),
        ),
        _ => {}
    }
}

/// Checks a table or variable.
fn table(relation: &Relation, role: &Role, errors: &mut Vec<Diagnostic>) {
    let name = &relation.name;
    if relation.replicated && !role.sequencer {
        errors.push(
            Diagnostic::error(
                "part",
                relation.place.0,
                format!("`{name}` is replicated, but `{}` is no sequencer", role.name),
            )
            .label(role.place.0, "declared here")
            .help(format!(
                "only what a sequencer holds has copies: `role {} of whole, sequencer;`",
                role.name
            )),
        );
    }
    let Some(routing) = &relation.routing else { return };
    if !role.partitioned {
        errors.push(needless(relation, role));
    }
    let (Routing::By(e) | Routing::To(e)) = routing else { return };
    let key = relation.key.unwrap_or(relation.columns.len());
    if let Some(column) = relation.columns[key..].iter().find(|c| e.vars.contains(&c.name)) {
        errors.push(
            Diagnostic::error(
                "routing",
                place(e),
                format!("`{name}` cannot be routed by `{}`, which is no part of its key", column.name),
            )
            .label(column.place.0, "a value: two rows of one key would lie in two partitions")
            .help("route by columns of the key"),
        );
    }
}

fn needless(relation: &Relation, role: &Role) -> Diagnostic {
    let at = match &relation.routing {
        Some(Routing::By(e) | Routing::To(e)) => place(e),
        _ => relation.place.0,
    };
    Diagnostic::error(
        "routing",
        at,
        format!("`{}` is routed, but an instance of `{}` is one node", relation.name, role.name),
    )
    .label(role.place.0, "not partitioned")
    .help(format!("declare `role {}, partitioned;` or remove the routing", role.name))
}

/// The span of an expression.
fn place(e: &Expr) -> Span {
    e.place.0
}
