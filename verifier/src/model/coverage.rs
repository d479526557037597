//! Finds the rules that never fired during a search.

use super::System;
use anabranch_lang::ir::Protocol;
use std::sync::atomic::Ordering::Relaxed;

/// The rules known not to have fired in any of the given systems, which all run one protocol.
pub(crate) fn unfired_rules<'s>(systems: impl Iterator<Item = &'s System>) -> Vec<usize> {
    let fired: Vec<_> = systems.filter_map(|system| system.fired.as_ref()).collect();
    let rules = fired.first().map_or(0, |fired| fired.len());
    (0..rules).filter(|rule| !fired.iter().any(|fired| fired[*rule].load(Relaxed))).collect()
}

/// Prints each of `rules` on one line, except those that write no relation or a ghost.
pub(crate) fn texts_of(p: &Protocol, rules: Vec<usize>) -> Vec<String> {
    let does = |rule: &usize| p.rules[*rule].head.relation().is_some_and(|rel| !p.relation(rel).ghost);
    rules.into_iter().filter(does).map(|rule| rule_text(p, rule)).collect()
}

pub(crate) fn rule_text(p: &Protocol, rule: usize) -> String {
    let text = anabranch_lang::print::rule_text(p, &p.rules[rule]);
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
