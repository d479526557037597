//! The errors of declarations, and the texts of all errors.

use super::clause::{Access, Clause};
use super::meeting::Lack;
use crate::diag::Diagnostic;
use crate::ir::{Expr, Place, Protocol, RelId, Relation, RelationKind, Routing};

const OR_ALLOW: &str = "If the rule is right as it is, write `#[allow(placement)]` before it";

fn error(place: Place, message: String) -> Diagnostic {
    Diagnostic::error("placement", place.0, message)
}

/// Stored rows without a routing, and equations that stored rows need not keep.
pub fn declarations(p: &Protocol) -> Vec<Diagnostic> {
    let (totals, mut errors) = (crate::facts::durable_totals(p), Vec::new());
    for table in p.relations.iter().filter(|r| r.is_table() && r.durable && !r.ghost) {
        let name = &table.name;
        let is_combined = totals.iter().any(|total| Some(total.role) == table.role && total.name == *name);
        let is_cloned = p.is_sharded() && table.kind != RelationKind::Table;
        let is_divided = table.role.is_some_and(|role| p.role(role).partitioned);
        if is_divided && table.routing.is_none() && !is_combined && !is_cloned {
            errors.push(error(table.place, format!("nothing says which partition stores the rows of `{name}`")).help(
                "write `routed by` and its key; or `routed to all` if all partitions have the same rows; or \
                 `routed to partition` if each has its own, which `rescale` cannot move",
            ));
        }
        for equation in &table.equations {
            let mut named = table.columns.iter().filter(|column| equation.vars.contains(&column.name));
            if let Some(column) = named.find(|column| column.first.is_some() || column.lattice.is_some()) {
                let why =
                    if column.first.is_some() { "old rows get its default" } else { "its values merge" };
                errors.push(
                    error(equation.place, format!("this need not hold for the rows of `{name}`"))
                        .label(column.place.0, why)
                        .help("remove the equation, and route by a column that all rules name"),
                );
            }
        }
    }
    errors
}

/// Labels the declaration of a relation with its routing.
fn with_routing(error: Diagnostic, relation: &Relation) -> Diagnostic {
    let name = &relation.name;
    let text = match &relation.routing {
        Some(Routing::By(e) | Routing::To(e)) => {
            return error.label(e.place.0, format!("the routing of `{name}`"));
        }
        Some(Routing::All) => format!("every partition must have the same rows of `{name}`"),
        _ => format!("the rows of `{name}` stay in the partitions that derive them"),
    };
    error.label(relation.place.0, text)
}

/// Also labels the routing of the first input of a clause.
fn with_input(error: Diagnostic, p: &Protocol, clause: &Clause<'_>, other: RelId) -> Diagnostic {
    let matched = clause.reads.iter().filter(|read| read.access == Access::Match && read.rel != other);
    let is_routed = |r: &&Relation| matches!(r.routing, Some(Routing::By(_) | Routing::To(_)));
    let input = matched.map(|read| p.relation(read.rel)).find(is_routed);
    input.into_iter().fold(with_routing(error, p.relation(other)), with_routing)
}

pub fn lack(p: &Protocol, clause: &Clause<'_>, lack: Lack<'_>) -> Diagnostic {
    if matches!(lack, Lack::Varies) {
        return error(
            clause.place,
            "all partitions evaluate this rule, but each may derive other rows".into(),
        )
        .help(format!("compute the value at one node, and send it to all. {OR_ALLOW}"));
    }
    let (Lack::Elsewhere(read) | Lack::Edge(read) | Lack::Repeated(read) | Lack::Share(read)) = lack else {
        return error(clause.place, "the rows that this rule aggregates may be in several partitions".into())
            .help(format!(
                "group by the key, or send each partition's result in a message with `partition`. {OR_ALLOW}"
            ));
    };
    let name = &p.relation(read.rel).name;
    let verb = match read.access {
        Access::Match => "joins",
        Access::Negate => "negates",
        Access::Lookup => "looks up",
        Access::Delete => "deletes",
    };
    let (message, remedy) = match lack {
        Lack::Edge(_) => (
            format!("rows of `{name}` that trigger one `new` may be in several partitions"),
            "name the key in the atom",
        ),
        Lack::Repeated(_) => {
            (format!("one row of `{name}` may be in several partitions"), "add the key to it")
        }
        Lack::Share(_) => (
            format!("this rule {verb} `{name}`, of which each partition has only a share"),
            "add the key to it, or declare it `routed to partition` if each partition needs only its own rows",
        ),
        _ => (
            format!("the rows of `{name}` that this rule {verb} may be in another partition"),
            "route all rows of the rule by the same value",
        ),
    };
    with_input(error(read.place, message), p, clause, read.rel).help(format!("{remedy}. {OR_ALLOW}"))
}

pub fn misplaced(p: &Protocol, clause: &Clause<'_>, rel: RelId) -> Diagnostic {
    let relation = p.relation(rel);
    let name = &relation.name;
    let (message, remedy) = match (&relation.routing, &relation.kind) {
        (Some(Routing::By(_) | Routing::To(_)), _) => (
            format!("this rule may store a row of `{name}` in another partition than its routing selects"),
            "route the table by the value that routes the rule's input",
        ),
        (_, RelationKind::Timer(_)) => (
            format!("`{name}` fires only in the partitions that have its rows, but does not name their key"),
            "give the timer the key as a column",
        ),
        _ => (
            format!("this rule changes `{name}` in one partition, but the change concerns others too"),
            "add the key to it, or declare it `routed to partition` if each partition needs only its own rows",
        ),
    };
    with_input(error(clause.place, message), p, clause, rel).help(format!("{remedy}. {OR_ALLOW}"))
}

pub fn everywhere(clause: &Clause<'_>) -> Diagnostic {
    error(clause.place, "this rule also fires in the partitions that lack the rows that it tests for".into())
        .help(format!("let it read an input or a row with the key. {OR_ALLOW}"))
}

pub fn broken(clause: &Clause<'_>, equation: &Expr) -> Diagnostic {
    error(clause.place, "this rule may derive a row that breaks an equation of its table".into())
        .label(
            equation.place.0,
            "the equation, which must have the form `a == b`, with commas between several",
        )
        .help(format!("compute the column with the same expression. {OR_ALLOW}"))
}

pub fn stops(e: &Expr) -> Diagnostic {
    error(
        e.place,
        "an arithmetic error here may stop a partition only because rows are in another one".into(),
    )
    .here("this is evaluated in partitions that lack the rows that it depends on")
    .help(format!("move it behind an atom with the key. {OR_ALLOW}"))
}
