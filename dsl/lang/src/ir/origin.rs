//! Tracks rules through passes that reorder them or print and parse them again.
//!
//! The ids are kept beside the protocol, not in [`Rule`](super::Rule), whose fields are all public.

use super::{Protocol, RuleId};

/// For each rule of a pass's output, the rule of the input that it comes from. Rules that the pass added have none.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origins(pub(crate) Vec<Option<RuleId>>);

impl Origins {
    /// Every rule of `p` is its own origin.
    pub fn identity(p: &Protocol) -> Origins {
        Origins((0..p.rules.len() as u32).map(|id| Some(RuleId(id))).collect())
    }

    /// The origin of a rule. A pass may append rules without updating the origins: those have none.
    pub fn of(&self, rule: RuleId) -> Option<RuleId> {
        self.0.get(rule.index()).copied().flatten()
    }

    /// The origins after a further pass, whose own origins are `next`.
    pub(crate) fn then(&self, next: &Origins) -> Origins {
        Origins(next.0.iter().map(|between| self.of((*between)?)).collect())
    }

    /// The origins after a pass that keeps the order of each role's rules, and adds rules only after them.
    pub(crate) fn of_appending(before: &Protocol, after: &Protocol) -> Origins {
        let mut origins = vec![None; after.rules.len()];
        for role in (0..before.roles.len() as u32).map(super::RoleId) {
            for ((old, _), (new, _)) in before.rules_of(role).zip(after.rules_of(role)) {
                origins[new.index()] = Some(old);
            }
        }
        Origins(origins)
    }
}
