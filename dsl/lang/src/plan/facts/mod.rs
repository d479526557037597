//! Analyses whose results make a plan cheaper to run. Each is conservative, and the verifier's executor asserts the
//! results at run time.

pub mod closure;
pub mod distinct;
pub mod keys;
pub mod removable;
pub mod storage;

use super::step::RolePlan;
use crate::ir;
use crate::plan::lower::logical::Rule;

/// Decides all facts but `removable`, which lowering itself needs.
pub(crate) fn decide(
    protocol: &ir::Protocol,
    plan: &mut RolePlan,
    rules: &[Rule],
    keys: &crate::keys::Keys<'_>,
) {
    storage::decide(plan, rules);
    keys::decide(plan, rules, keys);
    crate::plan::lower::inline::events(plan);
    distinct::decide(protocol, plan);
}
