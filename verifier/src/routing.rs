//! Evaluates `routed ..` as a sender does, to find the partitions that receive a message or request, or store a row.
//!
//! An [engine](crate::engine) reports only the *instance* that a message goes to. Code that runs several nodes uses
//! this module to map that instance to nodes.

use anabranch_core::node::{Env, Layout, Leaves, NodeIndex, NodePosition, RoleInfo, partition_of};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Expr, Protocol, RelId, Routing};

/// The partitions that receive a row, in ascending order. A request's row starts with its `Req`.
///
/// The lowest `ignored_route_bits` bits of a route are ignored. Pass 0 for compiled nodes, which also compute partitions.
///
/// # Panics
/// If the relation belongs to no role, or the row does not fit its columns.
pub fn partitions(
    protocol: &Protocol,
    leaves: &dyn Leaves,
    layout: &std::sync::Arc<Layout>,
    rel: RelId,
    row: &[Value],
    ignored_route_bits: u32,
) -> Vec<u32> {
    let relation = protocol.relation(rel);
    let role = relation.role.expect("messages and tables belong to a role");
    let count = layout.roles[role.index()].partitions.max(1);
    let by = match &relation.routing {
        None | Some(Routing::Own) => return vec![0],
        Some(Routing::All) => return (0..count).collect(),
        // A routing expression that fails, as on an arithmetic error, routes by 0.
        Some(Routing::By(e)) => value(protocol, leaves, layout, rel, e, row)
            .map_or(0, |value| u64::from(value.route() >> ignored_route_bits)),
        Some(Routing::To(e)) => match value(protocol, leaves, layout, rel, e, row) {
            None => 0,
            Some(Value::Int(n)) => u64::try_from(n).unwrap_or_else(|_| panic!("a partition's number is {n}")),
            Some(other) => panic!("a partition's number is {other:?}"),
        },
    };
    vec![partition_of(by, count)]
}

/// Describes the roles as far as [`anabranch_core::node::fate_groups`] needs it.
pub fn role_infos(protocol: &Protocol) -> Vec<RoleInfo> {
    let info = |role: &anabranch_lang::ir::Role| RoleInfo {
        whole: role.part_of.map(|whole| whole.0 as u16),
        partitioned: role.partitioned,
        shares_fate: role.shares_fate,
        ..RoleInfo::default()
    };
    protocol.roles.iter().map(info).collect()
}

/// The nodes that receive a message sent to `instance`, or none if there is no such instance. In a sharded protocol,
/// the sender is assumed to be in shard 0.
pub(crate) fn receivers(
    protocol: &Protocol,
    leaves: &dyn Leaves,
    layout: &std::sync::Arc<Layout>,
    rel: RelId,
    row: &[Value],
    instance: u32,
    ignored_route_bits: u32,
) -> Vec<NodeIndex> {
    let role = protocol.relation(rel).role.expect("messages belong to a role");
    if instance >= layout.roles[role.index()].instances {
        return Vec::new();
    }
    let position = |partition| NodePosition { role: role.0 as u16, instance, partition };
    partitions(protocol, leaves, layout, rel, row, ignored_route_bits)
        .into_iter()
        .map(|p| layout.index(position(p)))
        .collect()
}

/// The value of an expression over the columns of a row.
pub(crate) fn value(
    protocol: &Protocol,
    leaves: &dyn Leaves,
    layout: &std::sync::Arc<Layout>,
    rel: RelId,
    e: &Expr,
    row: &[Value],
) -> Option<Value> {
    let columns = &protocol.relation(rel).columns;
    let of = |name: &String| columns.iter().position(|c| c.name == *name).and_then(|i| row.get(i)).cloned();
    if let Some(value) = e.var.as_ref().and_then(of) {
        return Some(value);
    }
    let fits = |name: &String| of(name).unwrap_or_else(|| panic!("`{name}` is no column of {row:?}"));
    let values: Vec<Value> = e.vars.iter().map(fits).collect();
    // A routing expression reads only the row's columns, so any environment will do.
    let position = NodePosition { role: 0, instance: 0, partition: 0 };
    let env = Env { layout: layout.clone(), position, params: Default::default() };
    leaves.eval(e.leaf.0, &values, &env).ok()
}

/// The name of a node, or of a client; clients are numbered after the nodes.
pub(crate) fn place_name(roles: &[&str], layout: &anabranch_core::node::Layout, place: u32) -> String {
    match layout.position(anabranch_core::node::NodeIndex(place)) {
        Some(position) => {
            let name = format!("{}.{}", roles[usize::from(position.role)], position.instance);
            match layout.roles[usize::from(position.role)].partitions {
                1 => name,
                _ => format!("{name}.{}", position.partition),
            }
        }
        None => format!("client.{}", place - layout.nodes()),
    }
}
