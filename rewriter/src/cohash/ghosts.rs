//! Removes ghost state that spans several keys. No client sees it, so it does not prevent partitioning. The properties
//! that read it are removed too, and the result lists them.

use super::nearest_key::{blank, holds, start};
use crate::analysis::walk;
use crate::verdict::{Assumption, Refusal};
use anabranch_lang::ir::{Invariant, Protocol, RelId};
use std::collections::BTreeSet;

/// A protocol without the rules of some ghosts. Rules and relations keep their numbers.
pub(crate) struct WithoutGhosts {
    pub protocol: Protocol,
    /// The assumption that reports the removal.
    pub assumption: Assumption,
}

/// Removes the ghost that a refusal points at, and its readers. `None` if the refusal points at no ghost.
pub(crate) fn without_ghost(p: &Protocol, refusal: &Refusal) -> Option<WithoutGhosts> {
    let at = refusal.diagnostic.primary.0;
    let ghost = p.rules.iter().find_map(|rule| {
        let rel = rule.head.relation().filter(|rel| p.relation(*rel).ghost)?;
        (holds(rule, at) || start(p.relation(rel).place.0) == start(at)).then_some(rel)
    })?;
    let why = match refusal.item.name {
        "agree" | "head" | "group" | "needs" | "one-row" | "carried-key" => SPANS,
        "clock" => "reads the clock, and each partition has its own (see `assume = [\"clocks\"]`)",
        _ => "cannot be partitioned",
    };
    without(p, ghost, why)
}

pub(crate) const SPANS: &str = "spans keys";

/// Removes a ghost and its readers. `None` if that would change the behaviour of other rules.
pub(crate) fn without(p: &Protocol, ghost: RelId, why: &'static str) -> Option<WithoutGhosts> {
    let (mut gone, mut open) = (BTreeSet::new(), vec![ghost]);
    while let Some(rel) = open.pop() {
        if gone.insert(rel) {
            open.extend(walk::readers(p, rel).iter().filter_map(|id| p.rules[id.index()].head.relation()));
        }
    }
    let is_gone = |rel: Option<RelId>| rel.is_some_and(|rel| gone.contains(&rel));
    // An arithmetic error in a removed rule would have cancelled the other rules of its block.
    let mut blocks = p.rules.iter().filter(|rule| is_gone(rule.head.relation())).filter_map(|rule| rule.on);
    if blocks.any(|(block, _)| crate::obligations::all_or_nothing(p, block)) {
        return None;
    }
    let mut protocol = p.clone();
    protocol.rules.iter_mut().filter(|rule| is_gone(rule.head.relation())).for_each(blank);
    let reads = |property: &mut Invariant| !anabranch_lang::print::read_by(property).is_disjoint(&gone);
    let properties = protocol.invariants.extract_if(.., reads).map(|property| property.name).collect();
    Some(WithoutGhosts {
        protocol,
        assumption: Assumption::Unchecked { state: p.relation(ghost).name.clone(), why, properties },
    })
}

/// Removes the properties over state that will exist in several partitions: copies, and rows derived from an absence.
pub(crate) fn unchecked(p: &mut Protocol, state: &BTreeSet<RelId>) -> Vec<Assumption> {
    let mut assumptions = Vec::new();
    for rel in state {
        let over_it =
            p.invariants.extract_if(.., |property| anabranch_lang::print::read_by(property).contains(rel));
        let properties: Vec<String> = over_it.map(|property| property.name).collect();
        if !properties.is_empty() {
            assumptions.push(Assumption::Unchecked {
                state: p.relation(*rel).name.clone(),
                why: SPANS,
                properties,
            });
        }
    }
    assumptions
}
