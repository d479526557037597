//! An arithmetic error that stops a node prevents all effects of its input, but only those of that node and tick.

use super::{DividedRole, Ticks};
use crate::analysis::{Violation, walk};
use anabranch_lang::effects::{Exposed, exposed, is_effect};
use anabranch_lang::ir::{Protocol, RelId, RoleId, Routing, RuleId};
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
        let is_apart = |id: &RuleId| is_effect(c.p, &c.p.rules[id.index()]) && c.runs[id] != run;
        if matches!(run.ticks, Ticks::Late | Ticks::Steps | Ticks::Sealed) || rules.iter().any(is_apart) {
            return Err(separated(&exposed, c.name(input)));
        }
    }
    Ok(())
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
