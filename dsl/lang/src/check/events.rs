//! Checks the use of events and state: which versions of a relation a body may read, and which rules need an event.

use crate::diag::Diagnostic;
use crate::ir::query::{atoms, body_exprs, exprs, holes, lookups};
use crate::ir::summary::has_event;
use crate::ir::{
    AggregateFn, Atom, Call, Expr, Head, Hole, Literal, Place, Protocol, Relation, RelationKind, Rule,
    Version,
};
use crate::resolve::describe;

/// Checks all rules, timers and invariants.
pub fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    for rule in &p.rules {
        versions(p, &rule.body, errors);
        joins(p, &rule.body, errors);
        if !has_event(p, &rule.body) {
            few_lookups(exprs(rule), rule.place, errors);
        }
        let in_view = matches!(&rule.head, Head::Now { rel, .. } if matches!(p.relation(*rel).kind, RelationKind::View));
        if in_view {
            only_state(p, rule, errors);
        } else {
            needs_event(p, rule, errors);
        }
        if let (Head::Now { .. }, false) = (&rule.head, has_event(p, &rule.body))
            && atoms(&rule.body).is_empty()
        {
            errors.push(Diagnostic::error("no-atom", rule.place.0, "this rule reads nothing").help(
                "a body needs an atom; a value that always holds is a `param` or the first value of a `var`",
            ));
        }
    }
    for relation in &p.relations {
        if let RelationKind::Timer(timer) = &relation.kind {
            versions(p, &timer.rows, errors);
            if relation.key.is_some() {
                let message = format!("timer `{}` cannot have a key", relation.name);
                errors.push(
                    Diagnostic::error("misplaced", relation.place.0, message).help("write `,` for `=>`"),
                );
            }
            if !timer.parts().0.is_empty() && atoms(&timer.rows).is_empty() {
                errors.push(
                    Diagnostic::error(
                        "no-atom",
                        relation.place.0,
                        format!("the rows of timer `{}` read nothing", relation.name),
                    )
                    .help("`while` needs an atom; leave it out for a timer that always runs"),
                );
            }
            state_body(p, &timer.rows, &format!("the rows of timer `{}`", relation.name), relation, errors);
            few_lookups(body_exprs(&timer.rows), relation.place, errors);
        }
    }
    for invariant in &p.invariants {
        for (atom, joined) in atoms(&invariant.body) {
            let relation = p.relation(atom.rel);
            if relation.is_event() {
                errors.push(
                    Diagnostic::error(
                        "invariant",
                        atom.place.0,
                        format!("`{}` is {}: an invariant is about state", relation.name, describe(relation)),
                    )
                    .help("keep what it needs in a `ghost table`"),
                );
            } else if joined || atom.version != Version::Now {
                errors.push(Diagnostic::error(
                    "invariant",
                    atom.place.0,
                    "an invariant reads neither `old` nor `new`",
                ));
            }
        }
        if !atoms(&invariant.body).iter().any(|(a, _)| !a.negated) {
            errors.push(
                Diagnostic::error(
                    "invariant",
                    invariant.place.0,
                    "an invariant needs an atom that is not negated",
                )
                .help("to say that no node has a row, name a role first: `server(_), !open(_) at _`"),
            );
        }
    }
}

/// The maximum number of lookups in a rule without an event. Such a rule needs a join for each combination of hits and
/// misses, so each lookup doubles the number of joins.
const LOOKUPS: usize = 6;

fn few_lookups(exprs: Vec<&Expr>, place: Place, errors: &mut Vec<Diagnostic>) {
    let all: Vec<Place> = exprs.into_iter().flat_map(lookups).map(|(_, _, place)| place).collect();
    if let Some(one) = all.get(LOOKUPS) {
        let message =
            format!("a rule over state may make {LOOKUPS} look-ups, and this one makes {}", all.len());
        errors.push(
            Diagnostic::error("lookup", one.0, message)
                .label(place.0, "in this rule")
                .help("make a view of some of them, `view part(key => value) <= ..`, and read that"),
        );
    }
}

/// Checks the contents of `new (..)`, which are maintained like a view.
fn joins(p: &Protocol, body: &[Literal], errors: &mut Vec<Diagnostic>) {
    for literal in body {
        let Literal::NewJoin(inner, place) = literal else { continue };
        few_lookups(body_exprs(inner), *place, errors);
        for expr in body_exprs(inner) {
            let events = lookups(expr).into_iter().filter(|(rel, ..)| p.relation(*rel).is_event());
            let events = events.map(|(rel, _, place)| (p.relation(rel).name.as_str(), place.0));
            for (word, place) in
                holes(expr).into_iter().filter_map(|hole| tick_bound(hole, expr)).chain(events)
            {
                let message = format!("`{word}` depends on the tick, and `new (..)` joins state");
                errors.push(
                    Diagnostic::error("misplaced", place, message)
                        .help("write it after the closing parenthesis"),
                );
            }
        }
    }
}

/// Checks that `old`, `new`, calls and state machine inputs appear only where they are meaningful.
fn versions(p: &Protocol, body: &[Literal], errors: &mut Vec<Diagnostic>) {
    for (atom, joined) in atoms(body) {
        let relation = p.relation(atom.rel);
        let name = &relation.name;
        match relation.kind {
            _ if relation.call == Some(Call::Made) => {
                errors.push(
                    Diagnostic::error(
                        "misplaced",
                        atom.place.0,
                        format!("`{name}` is a call: it stands only in heads"),
                    )
                    .help(format!("its answers are `{name}.done(..)` and `{name}.failed(..)`")),
                );
                continue;
            }
            _ if relation.kind.is_machine_input() => {
                let base = name.split('.').next().unwrap_or(name);
                errors.push(
                    Diagnostic::error(
                        "misplaced",
                        atom.place.0,
                        format!("`{name}` is a state machine's input: it stands only in heads"),
                    )
                    .help(format!(
                        "a state machine is read with `{base}.done(slot, output)`, `{base}.next(n)`, \
                             `{base}.answer(command, output)` and `{base}.saved(tag, n, image)`"
                    )),
                );
                continue;
            }
            _ => {}
        }
        if relation.is_event() {
            let word = if joined || atom.version == Version::New { "new" } else { "old" };
            if joined {
                errors.push(
                    Diagnostic::error(
                        "new-join",
                        atom.place.0,
                        format!("`{name}` is {}: inside `new (..)` only state can stand", describe(relation)),
                    )
                    .label(relation.place.0, "declared here")
                    .help("move the event outside of the parentheses"),
                );
            } else if atom.version != Version::Now {
                let help = if word == "new" {
                    "an event is new by itself: remove `new`"
                } else {
                    "an event lasts for one tick: keep it in a table to read it later"
                };
                errors.push(
                    Diagnostic::error(
                        "misplaced",
                        atom.place.0,
                        format!("`{name}` is {}: it has no `{word}`", describe(relation)),
                    )
                    .label(relation.place.0, "declared here")
                    .help(help),
                );
            }
        } else if let (RelationKind::Instances(_), Version::New) = (&relation.kind, atom.version) {
            errors.push(Diagnostic::error(
                "misplaced",
                atom.place.0,
                format!("the instances of `{name}` never change, so this never happens"),
            ));
        }
    }
}

/// A view reads state only.
fn only_state(p: &Protocol, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    let Some(head) = rule.head.relation() else { return };
    let view = p.relation(head);
    state_body(p, &rule.body, &format!("view `{}`", view.name), view, errors);
    for expr in crate::ir::query::head_exprs(&rule.head) {
        for (rel, _, place) in lookups(expr) {
            if p.relation(rel).is_event() {
                errors.push(view_reads(&format!("view `{}`", view.name), p.relation(rel), place.0, view));
            }
        }
    }
    for expr in exprs(rule) {
        for hole in holes(expr) {
            if let Some((word, place)) = tick_bound(hole, expr) {
                errors.push(
                    Diagnostic::error(
                        "needs-event",
                        place,
                        format!("`{word}` depends on the tick, so view `{}` cannot use it", view.name),
                    )
                    .label(rule.place.0, "in this rule of a view")
                    .help("derive an event or a table from an event instead"),
                );
            }
        }
    }
}

fn state_body(p: &Protocol, body: &[Literal], what: &str, of: &Relation, errors: &mut Vec<Diagnostic>) {
    for literal in body {
        match literal {
            Literal::Atom(atom) => {
                let relation = p.relation(atom.rel);
                if relation.is_event() {
                    errors.push(view_reads(what, relation, atom.place.0, of));
                } else if atom.version != Version::Now {
                    let word = if atom.version == Version::Old { "old" } else { "new" };
                    errors.push(
                        Diagnostic::error(
                            "view",
                            atom.place.0,
                            format!("{what} cannot read `{word}`: it is about the present state"),
                        )
                        .label(of.place.0, "declared here")
                        .help(format!("derive an event: `event e(..) <= {word} {}(..), ..`", relation.name)),
                    );
                }
            }
            Literal::NewJoin(_, place) => errors.push(
                Diagnostic::error(
                    "view",
                    place.0,
                    format!("{what} cannot read `new`: it is about the present state"),
                )
                .label(of.place.0, "declared here"),
            ),
            _ => {}
        }
    }
    for expr in body_exprs(body) {
        for (rel, _, place) in lookups(expr) {
            if p.relation(rel).is_event() {
                errors.push(view_reads(what, p.relation(rel), place.0, of));
            }
        }
        if matches!(of.kind, RelationKind::Timer(_)) {
            for hole in holes(expr) {
                if let Some((word, place)) = tick_bound(hole, expr) {
                    errors.push(Diagnostic::error(
                        "needs-event",
                        place,
                        format!("`{word}` depends on the tick, so {what} cannot use it"),
                    ));
                }
            }
        }
    }
}

fn view_reads(what: &str, read: &Relation, span: proc_macro2::Span, of: &Relation) -> Diagnostic {
    let view = matches!(of.kind, RelationKind::View);
    Diagnostic::error(
        "view",
        span,
        format!("{what} cannot read `{}`: it is {}, and lasts for one tick", read.name, describe(read)),
    )
    .label(of.place.0, "declared here")
    .label(read.place.0, format!("`{}` is declared here", read.name))
    .help(if view {
        "declare an `event` instead of a view, or keep what has happened in a table"
    } else {
        "keep what has happened in a table"
    })
}

/// The name and span of a hole whose value depends on the tick.
fn tick_bound(hole: &Hole, expr: &crate::ir::Expr) -> Option<(&'static str, proc_macro2::Span)> {
    match hole {
        Hole::Unique => Some(("unique()", expr.place.0)),
        Hole::NowMs => Some(("now_ms()", expr.place.0)),
        Hole::Random => Some(("random()", expr.place.0)),
        Hole::Aggregate(a) => match a.function {
            AggregateFn::Choose => Some(("choose(..)", a.place.0)),
            AggregateFn::Index | AggregateFn::IndexBy => Some(("index(..)", a.place.0)),
            _ => None,
        },
        Hole::Lookup { .. } => None,
    }
}

/// Checks that a rule has an event if its head has an effect, or if an expression depends on the tick.
fn needs_event(p: &Protocol, rule: &Rule, errors: &mut Vec<Diagnostic>) {
    if has_event(p, &rule.body) {
        let prefix = &rule.body[..rule.on.map_or(0, |(_, n)| n)];
        let generates = |e: &&Expr| holes(e).iter().any(|hole| matches!(hole, Hole::Unique | Hole::Random));
        if let Some(e) = body_exprs(prefix).into_iter().find(generates).filter(|_| !has_event(p, prefix)) {
            let message = "this generates one value for all rules of the block, so the block needs an event";
            errors.push(
                Diagnostic::error("needs-event", e.place.0, message)
                    .help("put the event after `on`, or let each rule generate its own value"),
            );
        }
        return;
    }
    let why = match &rule.head {
        Head::Now { rel, .. } => {
            let relation = p.relation(*rel);
            match relation.kind {
                RelationKind::Table | RelationKind::Var(_) => None,
                _ => {
                    Some(format!("`{}` is {}, so its rule needs an event", relation.name, describe(relation)))
                }
            }
        }
        Head::Next { .. } => Some("a rule with `<+` needs an event".to_string()),
        Head::Delete { .. } => Some("a rule with `<-` needs an event".to_string()),
        Head::Send { .. } => Some("a rule that sends needs an event".to_string()),
        Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. } => {
            Some("a rule that answers needs an event".to_string())
        }
        Head::Nothing => Some("an `on` block needs an event".to_string()),
    };
    if let Some(why) = why {
        let mut error =
            Diagnostic::error("missing-event", rule.place.0, format!("{why}, but its body is only state"));
        if let Some((atom, _)) =
            atoms(&rule.body).into_iter().find(|(a, _)| a.negated && p.relation(a.rel).is_event())
        {
            error = error.label(atom.place.0, "that something does not happen is no event");
        }
        let positive: Vec<&Atom> = atoms(&rule.body)
            .into_iter()
            .map(|(a, _)| a)
            .filter(|a| !a.negated && !matches!(p.relation(a.rel).kind, RelationKind::Instances(_)))
            .collect();
        if let Some(atom) = positive.first() {
            let name = &p.relation(atom.rel).name;
            error = error.label(atom.place.0, format!("`{name}` is {}", describe(p.relation(atom.rel))));
            error = if positive.len() > 1 {
                error.help("write `new (a, b)` around the atoms that must become true, for the moment in which they first all hold")
            } else {
                error.help(format!("write `new {name}(..)` for the moment in which it becomes true"))
            };
        } else {
            error = error.help("a message, request, timer, `event` or `new r(..)` makes a rule happen");
        }
        errors.push(error);
        return;
    }
    // The result of a rule without an event must not depend on the number of ticks.
    if let Some(table) = rule.head.relation().map(|rel| p.relation(rel)) {
        let what = format!("a rule for `{}` without an event", table.name);
        state_body(p, &rule.body, &what, table, errors);
        for expr in crate::ir::query::head_exprs(&rule.head) {
            for (rel, _, place) in lookups(expr).into_iter().filter(|(rel, ..)| p.relation(*rel).is_event()) {
                errors.push(view_reads(&what, p.relation(rel), place.0, table));
            }
        }
    }
    for expr in exprs(rule) {
        for hole in holes(expr) {
            if let Some((word, place)) = tick_bound(hole, expr) {
                errors.push(
                    Diagnostic::error("needs-event", place, format!("`{word}` needs an event in the body"))
                        .label(
                            rule.place.0,
                            "without one, this rule holds again in every tick, with another value",
                        ),
                );
            }
        }
    }
}
