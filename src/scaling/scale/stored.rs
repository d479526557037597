//! The profile that `scale` stores beside its result, so that a run with a kept plan builds no profiled copy.

use anabranch_lang::ir::Protocol;
use anabranch_measure::worker::Profiled;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A profile, and what it was measured on.
#[derive(Serialize, Deserialize)]
pub struct Stored {
    /// A checksum of the workload, the deployment and the features.
    setting: String,
    /// The value of `--features`.
    pub features: Vec<String>,
    /// The text of each rule.
    rules: Vec<String>,
    pub profiled: Profiled,
}

impl Stored {
    pub fn new(protocol: &Protocol, setting: String, features: Vec<String>, profiled: Profiled) -> Stored {
        Stored { setting, features, rules: texts(protocol), profiled }
    }

    /// Reads a profile for the current rules. `None` if it is from another setting, or cannot be read.
    pub fn parse(json: &str, protocol: &Protocol, setting: &str) -> Option<Stored> {
        let mut stored =
            serde_json::from_str::<Stored>(json).ok().filter(|stored| stored.setting == setting)?;
        let rules = texts(protocol);
        let numbers = renumber(&stored.rules, &rules);
        for node in &mut stored.profiled.nodes {
            node.firings =
                node.firings.iter().filter_map(|(rule, n)| Some((*numbers.get(rule)?, *n))).collect();
            for (timed, _) in &mut node.times {
                *timed = timed.iter().filter_map(|rule| numbers.get(rule).copied()).collect();
            }
            node.times.retain(|(timed, _)| !timed.is_empty());
        }
        Some(Stored { rules, ..stored })
    }
}

/// Each text begins with the rule's role and head.
fn texts(protocol: &Protocol) -> Vec<String> {
    let text = |rule: &anabranch_lang::ir::Rule| {
        let head = rule.head.relation().map_or("", |relation| &protocol.relation(relation).name);
        let text = anabranch_lang::print::rule_text(protocol, rule);
        format!(
            "{}.{head}: {}",
            protocol.role(rule.role).name,
            Vec::from_iter(text.split_whitespace()).join(" ")
        )
    };
    protocol.rules.iter().map(text).collect()
}

/// The new number of each old rule: that of an equal rule, or else of an edited one with the same role and head.
fn renumber(old: &[String], new: &[String]) -> BTreeMap<usize, usize> {
    let head = |text: &String| text.split_once(": ").map(|(head, _)| head.to_owned());
    let mut numbers = BTreeMap::new();
    for must_be_equal in [true, false] {
        for (number, text) in old.iter().enumerate() {
            let is_match = |other: &usize| {
                let is_alike =
                    if must_be_equal { new[*other] == *text } else { head(&new[*other]) == head(text) };
                is_alike && !numbers.values().any(|taken| taken == other)
            };
            let found = (0..new.len()).find(is_match).filter(|_| !numbers.contains_key(&number));
            numbers.extend(found.map(|other| (number, other)));
        }
    }
    numbers
}

#[cfg(test)]
mod tests {
    #[test]
    fn figures_follow_rules_that_move_or_change() {
        let old = ["r.a: a <= x", "r.a: a <= y", "r.b: b <= x", "r.c: c <= x"].map(String::from);
        let new = ["r.d: d <= x", "r.b: b <= x", "r.a: a <= z", "r.a: a <= y"].map(String::from);
        assert_eq!(super::renumber(&old, &new), [(0, 2), (1, 3), (2, 1)].into());
    }
}
