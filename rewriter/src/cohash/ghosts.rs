//! Ghost state that brings several keys together. No client sees it, so it does not prevent partitioning: it is left out, with the properties
//! that read it, and the result says so.

use super::near::{blank, holds, start};
use crate::analysis::walk;
use crate::verdict::{Assumption, Refusal};
use anabranch_lang::ir::{Invariant, Protocol, RelId};
use std::collections::BTreeSet;

/// A protocol without the rules of some ghosts. Rules and relations keep their numbers.
pub(crate) struct Shed {
    pub protocol: Protocol,
    /// What to say of it.
    pub said: Assumption,
}

/// Leaves out the ghost that a refusal points at, and all that reads it. `None` if it points at none.
pub(crate) fn shed(p: &Protocol, refusal: &Refusal) -> Option<Shed> {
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

/// Leaves out a ghost, and all that reads it. `None` if that would change what other rules do.
pub(crate) fn without(p: &Protocol, ghost: RelId, why: &'static str) -> Option<Shed> {
    let (mut gone, mut open) = (BTreeSet::new(), vec![ghost]);
    while let Some(rel) = open.pop() {
        if gone.insert(rel) {
            open.extend(walk::readers(p, rel).iter().filter_map(|id| p.rules[id.index()].head.relation()));
        }
    }
    let is_gone = |rel: Option<RelId>| rel.is_some_and(|rel| gone.contains(&rel));
    // Arithmetic without a value would keep the other rules of its block from running.
    let mut blocks = p.rules.iter().filter(|rule| is_gone(rule.head.relation())).filter_map(|rule| rule.on);
    if blocks.any(|(block, _)| crate::obligations::all_or_nothing(p, block)) {
        return None;
    }
    let mut protocol = p.clone();
    protocol.rules.iter_mut().filter(|rule| is_gone(rule.head.relation())).for_each(blank);
    let reads = |property: &mut Invariant| !anabranch_lang::print::read_by(property).is_disjoint(&gone);
    let properties = protocol.invariants.extract_if(.., reads).map(|property| property.name).collect();
    Some(Shed {
        protocol,
        said: Assumption::Unchecked { state: p.relation(ghost).name.clone(), why, properties },
    })
}

/// Leaves out the properties over state that will exist several times: copies, and what rests on an absence.
pub(crate) fn unchecked(p: &mut Protocol, state: &BTreeSet<RelId>) -> Vec<Assumption> {
    let mut said = Vec::new();
    for rel in state {
        let over_it =
            p.invariants.extract_if(.., |property| anabranch_lang::print::read_by(property).contains(rel));
        let properties: Vec<String> = over_it.map(|property| property.name).collect();
        if !properties.is_empty() {
            said.push(Assumption::Unchecked { state: p.relation(*rel).name.clone(), why: SPANS, properties });
        }
    }
    said
}
