//! Checks that each `rename` and `drop` starts from a name that is gone, and that a `rename` leads to one that exists.

use crate::diag::Diagnostic;
use crate::ir::{Migration, Protocol};

pub(super) fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    for (at, m) in p.migrations.iter().enumerate() {
        let durable = p.relations.iter().filter(|relation| {
            relation.durable && relation.role.is_some_and(|role| p.role(p.family(role)).name == m.role)
        });
        // The names that this statement may refer to.
        let (stored, names, what): (_, Vec<&String>, _) = match &m.column {
            None => (&m.relation, durable.map(|r| &r.name).collect(), format!("`{}` has", m.role)),
            Some(column) => {
                let columns = durable.filter(|r| r.name == m.relation).flat_map(|r| &r.columns);
                (column, columns.map(|c| &c.name).collect(), format!("`{}` has", m.relation))
            }
        };
        let is_about = |other: &Migration, name: &String| {
            let own = match &m.column {
                None => (name, None),
                Some(_) => (&m.relation, Some(name)),
            };
            other.role == m.role && (&other.relation, other.column.as_ref()) == own
        };
        let kind = if m.column.is_some() { "column" } else { "durable" };
        let is_known =
            |to: &&String| names.contains(to) || p.migrations[at + 1..].iter().any(|m| is_about(m, to));
        let (message, help) = if m.column.is_some() && names.is_empty() {
            (format!("`{}` has no durable `{}`", m.role, m.relation), "write the table's current name")
        } else if names.contains(&stored) {
            (
                format!("{what} a {kind} `{stored}` in this version too"),
                "remove this statement once all nodes have run with it; only then can the name be used again",
            )
        } else if p.migrations[..at].iter().any(|earlier| is_about(earlier, stored)) {
            (format!("`{stored}` is already renamed or dropped"), "remove one of the two statements")
        } else if let Some(to) = m.to.as_ref().filter(|to| !is_known(to)) {
            (format!("{what} no {kind} `{to}`"), "write the stored name first, and then the current one")
        } else {
            continue;
        };
        errors.push(Diagnostic::error("migration", m.place.0, message).help(help));
    }
}
