//! Submits the result of a rewrite to the language's check of placement, which shares no analysis with the rewrites.

use crate::analysis::Violation;
use crate::dependencies::Dependencies;
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir::{Expr, Place, Protocol, RelId, Rule, number_leaves};
use anabranch_lang::placement::check;
use anabranch_lang::print::rule_text;

/// The result, with the equations of stored rows that its routings rely on. Nodes refuse rows that break an equation, so
/// it gets only those without which the check fails.
pub(super) fn placed(before: &Protocol, after: Protocol) -> Result<Protocol, Violation> {
    let Some(error) = check(&after).into_iter().next() else { return Ok(after) };
    let with = |equations: &[(RelId, Expr)]| {
        let mut out = after.clone();
        equations.iter().for_each(|(table, e)| out.relations[table.index()].equations.push(e.clone()));
        number_leaves(&mut out);
        out
    };
    // An equation that the check cannot prove makes it fail too, so fewer may pass where all do not.
    let mut needed = Dependencies::of(&after).of_stored_rows(&after);
    let mut is_placed = !needed.is_empty() && check(&with(&needed)).is_empty();
    for at in (0..needed.len()).rev() {
        let fewer = [&needed[..at], &needed[at + 1..]].concat();
        if check(&with(&fewer)).is_empty() {
            (needed, is_placed) = (fewer, true);
        }
    }
    if is_placed { crate::split::finish(&with(&needed)) } else { Err(refusal(before, &after, error)) }
}

/// The error, at the rule of `before` that its own rule comes from.
fn refusal(before: &Protocol, after: &Protocol, error: Diagnostic) -> Violation {
    let at = error.primary.0.start();
    let is_at = |place: Place| (place.0.start()..=place.0.end()).contains(&at);
    let rule = after.rules.iter().find(|rule| crate::cohash::nearest_key::holds(rule, error.primary.0));
    let head = |p: &Protocol, rule: &Rule| rule.head.relation().map(|rel| p.relation(rel).name.clone());
    let origin = rule.and_then(|rule| {
        let mut alike = before.rules.iter().filter(|old| head(before, old) == head(after, rule));
        alike
            .clone()
            .find(|old| rule_text(before, old) == rule_text(after, rule))
            .or(alike.next())
            .map(|old| old.place)
    });
    let declared = after.relations.iter().find(|relation| is_at(relation.place));
    let declared = declared.and_then(|new| before.relations.iter().find(|old| old.name == new.name));
    let place = origin.or(declared.map(|old| old.place)).unwrap_or(before.place);
    let help = error.help.as_deref().and_then(|help| help.split(". If the rule").next()).unwrap_or_default();
    let text =
        rule.map_or(String::new(), |rule| format!("in the result: `{}`", rule_text(after, rule).trim()));
    Violation::new("placement", place, error.message).here(text).help(help)
}
