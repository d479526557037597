//! The default sizes of a protocol's roles, and the names of its timers.

use super::SetupError;
use anabranch_core::node::Layout;
use anabranch_lang::ir::{Protocol, RelationKind, RoleId};
use std::collections::{BTreeMap, BTreeSet};

/// The layout in which a protocol is tested. By default, a role that receives requests has one instance, and any other
/// role has two. A part has as many as the role it was split from. Partitioned roles have two partitions. In a sharded
/// protocol, a partition count given for any role applies to all.
pub fn layout(p: &Protocol, instances: &BTreeMap<String, u32>, partitions: &BTreeMap<String, u32>) -> Layout {
    let all = p.permitted_instances(instances, |role| if takes(p, role.index()) { 1 } else { 2 });
    let whole = |role: usize| &p.role(p.family(RoleId(role as u32))).name;
    let size = |role: usize| *all.get(&p.roles[role].name).unwrap_or(&all[whole(role)]);
    let mut layout = Layout::of(&(0..p.roles.len()).map(size).collect::<Vec<u32>>());
    for (role, size) in p.roles.iter().zip(&mut layout.roles) {
        if role.partitioned {
            let given = if p.is_sharded() { partitions.values().max() } else { partitions.get(&role.name) };
            size.partitions = given.copied().unwrap_or(2);
        }
    }
    layout
}

/// Describes the number of instances and partitions of each role, as text.
pub fn counted<'r>(roles: impl Iterator<Item = &'r str>, layout: &Layout) -> String {
    let each = roles.zip(&layout.roles).map(|(name, size)| match size.partitions {
        1 => format!("{} {name}", size.instances),
        n => format!("{} {name} in {n} partitions", size.instances),
    });
    each.collect::<Vec<_>>().join(", ")
}

/// Whether a role or one of its parts takes requests.
pub(crate) fn takes(p: &Protocol, whole: usize) -> bool {
    let mut requests = p.relations.iter().filter(|r| matches!(r.kind, RelationKind::Request(_)));
    requests.any(|r| r.role.is_some_and(|role| p.family(role).index() == whole))
}

/// The names of a protocol's timers.
pub fn timers(p: &Protocol) -> BTreeSet<String> {
    p.relations.iter().filter(|r| matches!(r.kind, RelationKind::Timer(_))).map(|r| r.name.clone()).collect()
}

/// Fails if `limits` names a timer that none of the protocols has.
pub(crate) fn have_timers(protocols: &[&Protocol], limits: &BTreeMap<String, u32>) -> Result<(), SetupError> {
    let all = BTreeSet::from_iter(protocols.iter().flat_map(|p| timers(p)));
    let Some(name) = limits.keys().find(|name| !all.contains(*name)) else { return Ok(()) };
    let all = if all.is_empty() { "none".into() } else { Vec::from_iter(all).join(", ") };
    Err(SetupError::Scope(format!("there is no timer `{name}`\n  help: timers: {all}")))
}
