//! Identifies a step by the rules of the original protocol that it acts on.
//!
//! Earlier steps rename heads and roles, and move rules away. [Origins](super::origin) survive all of that, so a refuted step
//! is recognised behind any other steps.

use super::Rewrite;
use super::origin::origin;
use crate::Moved;
use anabranch_lang::ir::{Protocol, Rule};
use std::collections::BTreeSet;
use std::mem::{Discriminant, discriminant};

/// Numbers of rules in the original protocol.
type Origins = BTreeSet<usize>;

#[derive(Clone, Debug)]
pub(super) enum Footprint {
    /// A decoupling, by whichever mechanism.
    Split { moved: Origins, kept: Origins },
    /// Any other step: its rewrite, its key if it has one, and the rules that it changes or partitions.
    Change { rewrite: Discriminant<Rewrite>, key: Option<String>, rules: Origins },
}

impl Footprint {
    /// The protocols are [tagged](super::origin::tagged): the original, and those before and after the step.
    pub fn of(original: &Protocol, before: &Protocol, after: &Protocol, step: &Rewrite) -> Footprint {
        let p = if matches!(step, Rewrite::Split(..)) { after } else { before };
        let head = |p: &Protocol, rule: &Rule| rule.head.relation().map(|rel| p.relation(rel).name.clone());
        let origins = |role: &str, heads: Option<Vec<&str>>| {
            let is_selected = |rule: &&Rule| {
                let has_head = |heads: &Vec<&str>| head(p, rule).is_some_and(|name| heads.contains(&&*name));
                p.role(rule.role).name == role && heads.as_ref().is_none_or(has_head)
            };
            let mut found = Origins::new();
            for rule in p.rules.iter().filter(is_selected) {
                match origin(rule) {
                    Some(number) => _ = found.insert(number),
                    // The rule that `naming` adds stands for the rules whose head it has taken over.
                    None => {
                        let family = &p.role(p.family(rule.role)).name;
                        let is_source = |other: &&Rule| {
                            original.role(original.family(other.role)).name == *family
                                && head(original, other) == head(p, rule)
                        };
                        found.extend(original.rules.iter().filter(is_source).filter_map(origin));
                    }
                }
            }
            found
        };
        let (key, heads) = match step {
            Rewrite::Split(_, cut) => {
                let moved = origins(&cut.part, None);
                return Footprint::Split { kept: &origins(&cut.role, None) - &moved, moved };
            }
            Rewrite::Naming(naming) => (None, Some(vec![&*naming.head])),
            Rewrite::Hoist(hoist) => (None, Some(names(&hoist.heads))),
            Rewrite::SplitMessage(split) => {
                (None, Some([vec![&*split.message], names(&split.heads)].concat()))
            }
            Rewrite::Cohash { key, .. } | Rewrite::Carry { key, .. } | Rewrite::Partial { key, .. } => {
                (Some(key.clone()), None)
            }
            Rewrite::Shard(_) => (None, None),
        };
        let rules = step.role().map(|role| origins(role, heads)).unwrap_or_default();
        Footprint::Change { rewrite: discriminant(step), key, rules }
    }

    /// Whether this step does again what a refuted one did.
    ///
    /// Rules that earlier steps have moved elsewhere do not count. A split repeats a refuted one if it moves all remaining
    /// rules that the refuted one moved, alone or with others, or if it is the same cut with the sides swapped.
    pub fn repeats(&self, refuted: &Footprint) -> bool {
        match (self, refuted) {
            (Footprint::Split { moved, kept }, Footprint::Split { moved: was_moved, kept: was_kept }) => {
                let separates = |with: &Origins, without: &Origins| {
                    !with.is_disjoint(was_moved)
                        && without.is_disjoint(was_moved)
                        && !without.is_disjoint(was_kept)
                };
                separates(moved, kept) || separates(kept, moved) && kept.is_disjoint(was_kept)
            }
            (
                Footprint::Change { rewrite, key, rules },
                Footprint::Change { rewrite: was, key: was_key, rules: changed },
            ) => rewrite == was && key == was_key && !rules.is_disjoint(changed),
            _ => false,
        }
    }
}

fn names(heads: &[Moved]) -> Vec<&str> {
    heads.iter().map(|moved| &*moved.head).collect()
}
