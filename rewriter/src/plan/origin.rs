//! Which rule of the user's source a rule of a rewritten protocol came from.
//!
//! Every step prints its result and parses it again, so spans are lost. Doc comments survive. A tagged copy of the original
//! has the number of each rule as its only comment.

use super::{RefusedStep, Rewrite, apply_rewrite};
use crate::Outcome;
use crate::cohash::nearest_key::{holds, start};
use anabranch_lang::ir::{Place, Protocol, Rule};
use proc_macro2::Span;

const TAG: &str = " rule ";

/// A copy of a protocol whose rules keep their numbers through rewrites.
pub(super) fn tagged(original: &Protocol) -> Protocol {
    let mut copy = original.clone();
    let retag = |docs: &mut Vec<String>, number: Option<usize>| {
        docs.retain(|line| line == anabranch_lang::ir::EXEMPT);
        docs.splice(0..0, number.map(|number| format!("{TAG}{number}")));
    };
    copy.rules.iter_mut().enumerate().for_each(|(number, rule)| retag(&mut rule.docs, Some(number)));
    // A rule that declares its head is printed with the comment of that relation.
    for relation in &mut copy.relations {
        retag(&mut relation.docs, relation.declared_by.map(|rule| rule.index()));
    }
    copy
}

/// The number of the original rule; `None` for a rule that a rewrite generated.
pub(super) fn origin(rule: &Rule) -> Option<usize> {
    rule.docs.iter().find_map(|line| line.trim().strip_prefix(TAG.trim_start())?.parse().ok())
}

/// Applies a rewrite to a tagged protocol. After `naming`, the rule that declares the new event keeps its number.
pub(super) fn apply_tagged(p: &Protocol, rewrite: &Rewrite) -> Outcome {
    let mut done = apply_rewrite(p, rewrite)?;
    let (Rewrite::Naming(naming), after) = (rewrite, &mut done.protocol) else { return Ok(done) };
    let is_lost = |rule: &&Rule| {
        origin(rule).is_some() && after.rules.iter().all(|other| origin(other) != origin(rule))
    };
    let lost = p.rules.iter().find(is_lost);
    let event = after.relations.iter_mut().find(|relation| relation.name == naming.event);
    if let Some((lost, event)) = lost.zip(event)
        && let Some(rule) = event.declared_by
    {
        event.docs.clone_from(&lost.docs);
        after.rules[rule.index()].docs.clone_from(&lost.docs);
    }
    Ok(done)
}

/// Maps the locations of a refusal to the user's source. A refusal that points at generated text is unchanged.
pub(super) fn in_source(original: &Protocol, steps: &[Rewrite], stuck: RefusedStep) -> RefusedStep {
    let relocated = || {
        let then = |p, step| apply_tagged(&p, step).ok().map(|done| done.protocol);
        let p = steps[..stuck.step].iter().try_fold(tagged(original), then)?;
        let mut refusal = apply_rewrite(&p, &steps[stuck.step]).err()?;
        let diagnostic = &mut refusal.diagnostic;
        diagnostic.primary.0 = source_of(original, &p, diagnostic.primary.0)?;
        let labels = std::mem::take(&mut diagnostic.labels).into_iter();
        diagnostic.labels =
            labels.filter_map(|(span, text)| Some((source_of(original, &p, span)?, text))).collect();
        Some(RefusedStep { step: stuck.step, text: None, refusal })
    };
    stuck.text.as_ref().and_then(|_| relocated()).unwrap_or(stuck)
}

fn source_of(original: &Protocol, p: &Protocol, span: Span) -> Option<Span> {
    let is_at = |place: Place| start(place.0) == start(span);
    let head = |p: &Protocol, rule: &Rule| rule.head.relation().map(|rel| p.relation(rel).name.clone());
    let of_rule = || {
        let rule = p.rules.iter().find(|rule| holds(rule, span))?;
        let tagged = origin(rule).and_then(|number| original.rules.get(number));
        Some(
            tagged
                .or_else(|| original.rules.iter().find(|other| head(original, other) == head(p, rule)))?
                .place,
        )
    };
    let of_relation = || {
        let relation = p.relations.iter().find(|relation| is_at(relation.place))?;
        Some(original.relations.iter().find(|other| other.name == relation.name)?.place)
    };
    let of_role = || {
        let role = p.roles.iter().find(|role| is_at(role.place))?;
        let whole = role.part_of.map_or(role, |whole| p.role(whole));
        Some(original.roles.iter().find(|other| other.name == whole.name)?.place)
    };
    of_rule().or_else(of_role).or_else(of_relation).map(|place| place.0)
}
