//! An arithmetic error that stops a node prevents all effects of its input, but only those of that node and tick.

use super::{DividedRole, Ticks};
use crate::analysis::{Violation, walk};
use anabranch_lang::effects::{
    Exposed, Ranges, StateRule, exposed, is_effect, left_of, may_overflow, state_rules,
};
use anabranch_lang::ir::query::{exprs, head_exprs, literal_vars};
use anabranch_lang::ir::summary::{body_mentions, has_event};
use anabranch_lang::ir::{
    AggregateFn, Expr, Head, Hole, Literal, OnError, Protocol, RelId, Relation, RoleId, Routing, Rule,
    RuleId, Version,
};
use std::collections::BTreeSet;

/// Each place where a value from outside can stop a node, with an input that leads to it and that input's rules.
fn inputs(p: &Protocol, role: RoleId) -> Vec<(Exposed, RelId, BTreeSet<RuleId>)> {
    let (exposed, own) = (exposed(p, role), Vec::from_iter(p.rules_of(role).map(|(id, _)| id)));
    let is_input = |rel: &RelId| {
        p.relation(*rel).role == Some(role)
            && p.relation(*rel).is_event()
            && own.iter().all(|id| walk::changes(p, &p.rules[id.index()]).iter().all(|head| head != rel))
    };
    let inputs = (0..p.relations.len() as u32).map(RelId).filter(|rel| !exposed.is_empty() && is_input(rel));
    let places = |input: RelId| {
        let rules = walk::triggered_by(p, &own, BTreeSet::from([input]));
        Vec::from_iter(
            exposed
                .iter()
                .filter(|place| rules.contains(&place.rule))
                .map(|place| (place.clone(), input, rules.clone())),
        )
    };
    inputs.flat_map(places).collect()
}

pub(super) fn check(c: &DividedRole<'_>) -> Result<(), Violation> {
    for (exposed, input, rules) in inputs(c.p, c.role) {
        let run = c.runs[&exposed.rule];
        let is_sum = |e: &&Expr| matches!(&e.holes[..], [Hole::Aggregate(a)] if a.function == AggregateFn::Sum && a.args.iter().all(|arg| arg.var.is_some()));
        let sums = head_exprs(&c.p.rules[exposed.rule.index()].head).into_iter().filter(is_sum);
        if c.combined.contains(&exposed.rule)
            && !exposed.is_lasting
            && sums.into_iter().any(|e| e.place.0.start() == exposed.place.0.start())
        {
            continue;
        }
        let is_apart = |id: &RuleId| is_effect(c.p, &c.p.rules[id.index()]) && c.runs[id] != run;
        if matches!(run.ticks, Ticks::Late | Ticks::Steps | Ticks::Sealed) || rules.iter().any(is_apart) {
            return Err(separated(&exposed, c.name(input)));
        }
    }
    // A part or a step sees states that the original has only within a macro-step, or sees them later.
    let is_shifted = |id: &RuleId| !matches!(c.runs[id].ticks, Ticks::Own | Ticks::Held);
    let may_overflow = |state: &StateRule<'_>| exprs(&state.rule).iter().any(|e| may_overflow(c.p, e));
    if state_rules(c.p, c.role).iter().any(|state| is_shifted(&state.id) && may_overflow(state))
        && let Some(exposed) =
            Ranges::strict(c.p).overflows(c.role).into_iter().find(|at| is_shifted(&at.rule))
    {
        let message = format!("{}, and would then not fail the input that causes it", exposed.error);
        return Err(Violation::new("arithmetic", exposed.place, message)
            .here("this rule has no event, and would run apart from that input")
            .help("use checked or saturating arithmetic, or write `or_cancel!(..)` if the row should be left out"));
    }
    Ok(())
}

/// Refuses a result in which an expression may stop a node on other matches than before. Both protocols have their errors
/// [pinned](anabranch_lang::effects::pinned). The check of placement adds that no partition finds further matches.
pub(crate) fn stops_only_as_before(before: &Protocol, after: &Protocol) -> Result<(), Violation> {
    let (old, new) = (stops(before), stops(after));
    for (rule, e) in new {
        let mut origins = old.iter().filter(|(_, origin)| origin.tokens == e.tokens).peekable();
        let Some(place) = origins.peek().map(|(_, origin)| origin.place) else { continue };
        let left = left_of(after, rule, e);
        let mut known = BTreeSet::new();
        left.iter().for_each(|literal| conditions(after, literal, Some(before), &mut known));
        let mut later = BTreeSet::new();
        rule.body.iter().for_each(|literal| conditions(after, literal, None, &mut later));
        let is_as_before = |(origin, e): &(&Rule, &Expr)| {
            let mut needed = BTreeSet::new();
            left_of(before, origin, e)
                .iter()
                .for_each(|literal| conditions(before, literal, None, &mut needed));
            // A fact that crosses into a part takes the place of an edge.
            needed.retain(|condition| !condition.starts_with("new ") || later.contains(condition));
            has_event(before, &origin.body) == has_event(after, &rule.body) && needed.is_subset(&known)
        };
        if !origins.any(is_as_before) || fires_at_restart(before, after, &left) {
            return Err(Violation::new(
                "arithmetic",
                place,
                "an error here could stop a node where it does not stop the original",
            )
            .here("the result would evaluate this for further matches")
            .help("use checked or saturating arithmetic, or move the expression to the end of its rule"));
        }
    }
    Ok(())
}

/// The expressions that are marked to stop their node.
fn stops(p: &Protocol) -> Vec<(&Rule, &Expr)> {
    let all = p.rules.iter().flat_map(|rule| exprs(rule).into_iter().map(move |e| (rule, e)));
    all.filter(|(_, e)| e.on_error == Some(OnError::Stop)).collect()
}

/// Adds what a literal requires of a match, without the names of relations, which rewrites change. A relation that
/// `original` lacks adds the conditions of its rules.
fn conditions(p: &Protocol, literal: &Literal, original: Option<&Protocol>, found: &mut BTreeSet<String>) {
    match literal {
        Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) => {
            _ = found.insert(e.tokens.stream().to_string())
        }
        Literal::NewJoin(inner, _) => {
            inner.iter().for_each(|literal| conditions(p, literal, original, found))
        }
        Literal::Atom(atom) => {
            let (name, sign) = (&p.relation(atom.rel).name, if atom.negated { "!" } else { "" });
            found.extend(literal_vars(literal).iter().map(|variable| format!("{sign}{variable}")));
            found.extend((atom.version == Version::New).then(|| format!("new {name}")));
            let is_added = |original: &&Protocol| original.relations.iter().all(|r| r.name != *name);
            if original.filter(is_added).is_some() && !atom.negated && found.insert(format!("from {name}")) {
                let writers = walk::writers(p, atom.rel).into_iter().map(|id| &p.rules[id.index()]);
                let inserts = writers.filter(|rule| !matches!(rule.head, Head::Delete { .. }));
                inserts
                    .flat_map(|rule| &rule.body)
                    .for_each(|literal| conditions(p, literal, original, found));
            }
        }
    }
}

/// Whether only the volatile copy of a durable table drives these literals. Its rows are `new` again after a crash.
fn fires_at_restart(before: &Protocol, after: &Protocol, literals: &[&Literal]) -> bool {
    let reads = literals.iter().flat_map(|literal| body_mentions(std::slice::from_ref(*literal)));
    let drivers =
        Vec::from_iter(reads.filter(|read| read.drives(after)).map(|read| after.relation(read.rel)));
    let is_copy = |r: &&Relation| {
        let mut originals = before.relations.iter().filter(|old| old.name == r.name && old.role == r.role);
        !r.durable && originals.any(|old| old.durable)
    };
    drivers.iter().all(|r| !r.is_event()) && drivers.iter().any(is_copy)
}

/// Refuses a result in which such an input goes to all partitions.
pub(crate) fn keeps_inputs_whole(before: &Protocol, after: &Protocol) -> Result<(), Violation> {
    let is_to_all = |p: &Protocol, name: &str| {
        p.relations.iter().any(|r| r.name == name && r.routing == Some(Routing::All))
    };
    let is_divided = |name: &str| is_to_all(after, name) && !is_to_all(before, name);
    let roles =
        BTreeSet::from_iter(before.relations.iter().filter(|r| is_divided(&r.name)).filter_map(|r| r.role));
    let mut all = roles.into_iter().flat_map(|role| inputs(before, role));
    all.find(|(_, input, _)| is_divided(&before.relation(*input).name))
        .map_or(Ok(()), |(exposed, input, _)| Err(separated(&exposed, &before.relation(input).name)))
}

pub(crate) fn separated(exposed: &Exposed, input: &str) -> Violation {
    Violation::new("arithmetic", exposed.place, format!("{}, and would then stop only a part of `{input}`", exposed.error))
        .here("a value from outside can cause that")
        .help("exclude the error by a condition, or use `checked_add` or `saturating_add`; see the warning of `anabranch check`")
}
