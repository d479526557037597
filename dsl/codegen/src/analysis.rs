//! The analyses, which decide from a plan how a role stores its relations. They generate none of a node's code.

pub mod aggregate;
pub mod computed;
pub mod containers;
pub mod indexes;
pub mod joint;
pub mod plan;
pub mod shared;
pub mod storage;
pub mod types;
pub mod uses;

use anabranch_lang::ir;
use anabranch_lang::plan::{RelIx, RolePlan};
use storage::Stored;
use types::is_integer;
use uses::Uses;

/// Returns the storage of each relation and, for each shared map, the tables stored in it.
pub(crate) fn choose_storage(
    protocol: &ir::Protocol,
    plan: &RolePlan,
    uses: &Uses<'_>,
) -> (Vec<Stored>, Vec<Vec<RelIx>>) {
    let integer = |ty: &ir::Tokens| is_integer(protocol, ty);
    let mut stored: Vec<Stored> =
        (0..plan.relations.len()).map(|i| Stored::of(plan, uses, RelIx(i as u32), &integer)).collect();
    indexes::skip_payloads(protocol, plan, &mut stored);
    storage::attach(plan, &mut stored);
    let joints = joint::join(plan, &mut stored);
    indexes::make_lazy(plan, &mut stored);
    (stored, joints)
}
