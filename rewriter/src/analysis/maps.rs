//! Maps: rules that turn one fact into others, reading nothing else that changes.
//!
//! A map must not generate values. Two equal facts that arrive in one tick of the new part would generate one value,
//! where the original generated two.

use super::sides::Sides;
use super::violation::Violation;
use super::walk::{self, Form};
use anabranch_lang::ir::{Hole, RuleId, Version};

/// Checks that a rule is a map. Examines the body and the head's expressions, but not the kind of head.
pub fn source(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
    let rule = s.rule(id);
    pure(s, id)?;
    // The index of the literal with the mapped fact, and that fact's source location.
    let mut found: Option<(usize, anabranch_lang::ir::Place)> = None;
    let second = |first: anabranch_lang::ir::Place, second: anabranch_lang::ir::Place, name: &str| {
        Violation::new(
            "one-atom",
            second,
            "a moved rule may read one fact that crosses the split, and nothing else that changes",
        )
        .here(format!("it reads `{name}` too"))
        .label(first, "the fact that crosses")
        .label(rule.place, "in this rule")
        .help("join them into an event in the part that has both, and send only that event across the split")
    };
    for (n, literal) in rule.body.iter().enumerate() {
        let inside: Vec<_> = walk::body_mentions(std::slice::from_ref(literal))
            .into_iter()
            .filter(|m| !s.is_static(m.rel))
            .collect();
        // `new (..)` is one fact if it crosses as a whole. Else it is a join of state, some of which lags behind.
        let whole = s.crossing_join(literal, s.rules[&id]).is_some();
        for m in &inside {
            if let Some((_, first)) = found {
                if whole && found.is_some_and(|(literal, _)| literal == n) {
                    continue;
                }
                return Err(second(first, m.place, s.name(m.rel)));
            }
            if !m.drives(s.p) {
                let what = match m.form {
                    Form::Atom { negated: true, .. } => "it is negated",
                    Form::Lookup => "it is looked up",
                    Form::Atom { version: Version::Old, .. } => "it is read as `old`",
                    Form::Atom { .. } => "it is state",
                };
                return Err(Violation::new(
                    "one-atom",
                    m.place,
                    format!(
                        "`{}` may change while the fact that crosses the split is in flight",
                        s.name(m.rel)
                    ),
                )
                .here(what)
                .label(rule.place, "in this rule")
                .help("read it in the part that owns it, and send its value across the split in an event"));
            }
            found = Some((n, m.place));
        }
    }
    let mut in_head = walk::mentions(rule).into_iter().skip(walk::body_mentions(&rule.body).len());
    if let Some(m) = in_head.rfind(|m| !s.is_static(m.rel)) {
        let first = found.map_or(rule.place, |(_, place)| place);
        return Err(second(first, m.place, s.name(m.rel)));
    }
    match found {
        Some(_) => Ok(()),
        None => Err(Violation::new("one-atom", rule.place, "this rule reads nothing that crosses the split")),
    }
}

/// Checks that a rule has no aggregate, generates no value, and does not read the clock.
pub fn pure(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
    let rule = s.rule(id);
    for expr in walk::exprs(rule) {
        for hole in walk::holes(expr) {
            let (what, place) = match hole {
                Hole::Aggregate(a) => ("aggregates over the facts of one tick", a.place),
                Hole::Unique => ("calls `unique()`", expr.place),
                Hole::Random => ("calls `random()`", expr.place),
                Hole::NowMs => ("reads `now_ms()`", expr.place),
                Hole::Lookup { .. } => continue,
            };
            return Err(Violation::new(
                "pure",
                place,
                format!("this {what}, but facts that cross the split are regrouped into different ticks"),
            )
            .here("here")
            .label(rule.place, "in this rule")
            .help("compute it into an event in the part that sends the fact, and send that event across the split"));
        }
    }
    Ok(())
}
