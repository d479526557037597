//! A plan from the rules alone: the [`search`](super::search) with an [estimated profile](Profile::estimate).

use super::Plan;
use super::profile::Profile;
use super::search::{Grant, Limits, Search, Sizes, Subject};
use super::traffic::asked;
use crate::Justification;
use anabranch_lang::ir::Protocol;
use std::collections::BTreeMap;

/// How many partitions the emitted deployment gives a role that can be partitioned, if there is no budget of nodes.
pub const PARTITIONS: u32 = 3;
/// The default number of instances for roles that take no requests, or whose instances talk to each other.
pub(crate) const INSTANCES: u32 = 3;

/// Chooses a plan without a budget, and without assumptions that only the user can make. It has no steps if nothing gains.
pub fn choose(original: &Protocol) -> Plan {
    let instances = instances(original, &BTreeMap::new());
    let subject = Subject::new(
        original,
        Profile::estimate(original, &instances),
        Sizes { instances, ..Sizes::default() },
    );
    Search::new(&subject).best(&Limits::default()).plan
}

/// Whether a step needs no [`Grant`].
pub fn accepts(step: &Justification) -> bool {
    step.assumptions.iter().all(|assumption| Grant::of(assumption).is_none())
}

/// The number of instances of each role that is not a part. Unless given, it is one for a role that clients call, and
/// several for the others.
pub fn instances(p: &Protocol, given: &BTreeMap<String, u32>) -> BTreeMap<String, u32> {
    p.permitted_instances(given, |role| if asked(p, role) && !p.has_peers(role) { 1 } else { INSTANCES })
}
