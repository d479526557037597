//! Warns of messages that may be duplicated, where the receiver is not idempotent.
//!
//! A tick that derives a message n times may send up to n copies (`docs/language.md`, *Messages*). This is harmless if
//! the receiver records what it has seen, consumes the state that it acts on, or always has the same effect. The lint
//! reports receivers that accumulate a value, generate an id or redirect a client for each copy.

use crate::diag::Diagnostic;
use crate::ir::query::head_exprs;
use crate::ir::query::{atoms, exprs, holes, lookups, vars};
use crate::ir::{
    Atom, Expr, Head, Hole, Indexed, Literal, Pattern, Protocol, RelId, RelationKind, Rule, RuleId, Version,
};
use crate::keys::Keys;
use std::collections::{BTreeMap, BTreeSet};

/// Runs the lint. For protocols without errors.
pub fn check(p: &Protocol, errors: &mut Vec<Diagnostic>) {
    let p = &Indexed::new(p);
    // Maps each relation that recurs when a duplicate arrives later to the duplicated message.
    let mut again: BTreeMap<RelId, RelId> = BTreeMap::new();
    for rel in Keys::of(p).repeated() {
        let relation = p.relation(rel);
        if relation.kind == RelationKind::Message && !relation.delivery.is_once() {
            again.insert(rel, rel);
        }
    }
    // For each derived relation in `again`, the rule that derives it and the relation that drives that rule.
    let mut steps: BTreeMap<RelId, (&Rule, RelId)> = BTreeMap::new();
    let mut added: Vec<RelId> = again.keys().copied().collect();
    while !added.is_empty() {
        let readers: BTreeSet<RuleId> =
            added.drain(..).flat_map(|rel| p.ids_with_atom(rel)).copied().collect();
        for (rule, driver) in driven(p, readers.iter().map(|id| &p.rules[id.index()]), &again) {
            if let Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Send { rel, .. } = rule.head
                && matches!(p.relation(rel).kind, RelationKind::Event | RelationKind::Message)
                && !again.contains_key(&rel)
            {
                again.insert(rel, again[&driver.rel]);
                steps.insert(rel, (rule, driver.rel));
                added.push(rel);
            }
        }
    }
    for (rule, driver) in driven(p, p.rules.iter(), &again) {
        let Some(observable_effect) = observable_effect(p, rule) else { continue };
        let message = p.relation(again[&driver.rel]);
        let name = &message.name;
        let text = format!("this {observable_effect} for each `{name}`, which may arrive more than once");
        let mut warning = Diagnostic::warning("repeats", rule.place.0, text)
            .label(message.place.0, "a tick may derive it several times")
            .help(format!(
                "keep a record of what was seen. If no later tick sends it again, as a retry does, \
                 `once` after the receiver of `{name}` will do; if duplicates are harmless, \
                 `#[allow(repeats)]`"
            ));
        let mut last = driver.rel;
        while let Some((step, from)) = steps.get(&last) {
            let (from_name, to) = (&p.relation(*from).name, &p.relation(last).name);
            warning = warning.label(step.place.0, format!("each `{from_name}` gives another `{to}`"));
            last = *from;
        }
        errors.push(warning);
    }
}

/// The `rules` that run again when a relation in `again` recurs, each with its driving atom.
fn driven<'p>(
    p: &Indexed<'_>,
    rules: impl Iterator<Item = &'p Rule>,
    again: &BTreeMap<RelId, RelId>,
) -> Vec<(&'p Rule, &'p Atom)> {
    let plain = |l: &'p Literal| match l {
        Literal::Atom(a) if !a.negated && again.contains_key(&a.rel) => Some(a),
        _ => None,
    };
    let of = |rule: &'p Rule| rule.body.iter().find_map(plain).map(|driver| (rule, driver));
    rules.filter_map(of).filter(|(rule, driver)| !guarded(p, rule, driver)).collect()
}

/// Whether a rule checks state that the first copy has changed.
fn guarded(p: &Indexed<'_>, rule: &Rule, driver: &Atom) -> bool {
    let bound = |a: &Atom| a.args.iter().flat_map(vars).collect::<Vec<_>>();
    let state: Vec<&Atom> =
        atoms(&rule.body).into_iter().map(|(a, _)| a).filter(|a| !p.relation(a.rel).is_event()).collect();
    // Rows that are deleted on the same event are gone when the duplicate arrives.
    let is_consumed = |table: RelId| {
        let deletes = |r: &Rule| matches!(r.head, Head::Delete { .. });
        p.with_head(table).any(|r| deletes(r) && atoms(&r.body).iter().any(|(a, _)| a.rel == driver.rel))
    };
    let known = |a: &&Atom| a.negated || a.version == Version::New || is_consumed(a.rel);
    let mentions = |e: &Expr, names: &[String]| e.vars.iter().any(|v| names.contains(v));
    // A lookup in a table that is written on the same event, or on the event that this rule derives.
    let recorded = |e: &Expr| {
        let follows = |a: &Atom| a.rel == driver.rel || Some(a.rel) == rule.head.relation();
        let mut writers = lookups(e).into_iter().flat_map(|(table, ..)| p.with_head(table));
        writers.any(|r| atoms(&r.body).iter().any(|(a, _)| follows(a)))
    };
    let looked_up = rule.body.iter().flat_map(|l| match l {
        Literal::Let(pattern, e) if recorded(e) => vars(pattern),
        _ => Vec::new(),
    });
    let looked_up = Vec::from_iter(looked_up);
    let compared = |l: &Literal| match l {
        Literal::If(e) => {
            mentions(e, &bound(driver))
                && (recorded(e) || mentions(e, &looked_up) || state.iter().any(|a| mentions(e, &bound(a))))
        }
        Literal::NewJoin(..) => true,
        _ => false,
    };
    state.iter().any(known) || rule.body.iter().any(compared)
}

/// Describes the non-idempotent effect of a rule, if it has one.
fn observable_effect(p: &Protocol, rule: &Rule) -> Option<&'static str> {
    if exprs(rule).into_iter().flat_map(holes).any(|h| *h == Hole::Unique) {
        return Some("generates an id");
    }
    match &rule.head {
        Head::Redirect { .. } => Some("redirects a client"),
        Head::Next { rel, .. } if p.relation(*rel).is_table() => {
            let own = rule.body.iter().filter_map(|l| match l {
                Literal::Atom(a) if a.rel == *rel && !a.negated => {
                    // If the head replaces a value that the atom requires, the row does not match again.
                    let replaced = |(was, is): (&Pattern, &Expr)| {
                        matches!(was, Pattern::Value(e) if is.vars.is_empty() && e.tokens.stream().to_string() != is.tokens.stream().to_string())
                    };
                    let mut values = a.args.iter().zip(head_exprs(&rule.head)).skip(p.relation(*rel).key.unwrap_or(usize::MAX));
                    (!values.any(replaced)).then(|| a.args.iter().flat_map(vars))
                }
                _ => None,
            });
            let events = atoms(&rule.body).into_iter().filter(|(a, _)| p.relation(a.rel).is_event());
            let given: Vec<String> = events.flat_map(|(a, _)| a.args.iter().flat_map(vars)).collect();
            let own: Vec<String> = own.flatten().filter(|v| !given.contains(v)).collect();
            let adds = |e: &&Expr| {
                let copies =
                    |v: &String| e.tokens.stream().to_string().replace(' ', "") == format!("{v}.clone()");
                e.var.is_none()
                    && !own.iter().any(copies)
                    && (e.vars.iter().any(|v| own.contains(v)) || lookups(e).iter().any(|l| l.0 == *rel))
            };
            head_exprs(&rule.head).iter().any(adds).then_some("adds to what was there")
        }
        _ => None,
    }
}
