//! Which partitions of an instance take a message or request, or keep a row: `routed ..`, evaluated as senders do.
//!
//! Evaluators of one node ([`crate::engine`]) say which *instance* a message goes to; whoever runs several nodes asks
//! here which of the instance's nodes that means.

use anabranch_core::node::{Env, Layout, Leaves, NodeIndex, RoleInfo, Seat, partition_of};
use anabranch_core::value::Value;
use anabranch_lang::ir::{Expr, Protocol, RelId, Routing};

/// The partitions that take a row of a relation (a request with its `Req` first), in order. So many bits of routes do not count:
/// none where nodes are compiled, which choose partitions too.
///
/// # Panics
/// If the relation belongs to no role, or the row does not fit its columns.
pub fn partitions(
    protocol: &Protocol,
    leaves: &dyn Leaves,
    layout: &std::sync::Arc<Layout>,
    rel: RelId,
    row: &[Value],
    parting: u32,
) -> Vec<u32> {
    let relation = protocol.relation(rel);
    let role = relation.role.expect("messages and tables belong to a role");
    let count = layout.roles[role.index()].partitions.max(1);
    let by = match &relation.routing {
        None => return vec![0],
        Some(Routing::All) => return (0..count).collect(),
        // What has no value routes by 0.
        Some(Routing::By(e)) => value(protocol, leaves, layout, rel, e, row)
            .map_or(0, |value| u64::from(value.route() >> parting)),
        Some(Routing::To(e)) => match value(protocol, leaves, layout, rel, e, row) {
            None => 0,
            Some(Value::Int(n)) => u64::try_from(n).unwrap_or_else(|_| panic!("a partition's number is {n}")),
            Some(other) => panic!("a partition's number is {other:?}"),
        },
    };
    vec![partition_of(by, count)]
}

/// The roles' descriptions, as a compiled protocol gives them: for [`anabranch_core::node::fate_groups`].
pub fn role_infos(protocol: &Protocol) -> Vec<RoleInfo> {
    let info = |role: &anabranch_lang::ir::Role| RoleInfo {
        whole: role.part_of.map(|whole| whole.0 as u16),
        partitioned: role.partitioned,
        shares_fate: role.shares_fate,
    };
    protocol.roles.iter().map(info).collect()
}

/// The nodes that take a message to an instance; none if there is no such instance. In a sharded protocol, that is for a sender in shard 0.
pub fn receivers(
    protocol: &Protocol,
    leaves: &dyn Leaves,
    layout: &std::sync::Arc<Layout>,
    rel: RelId,
    row: &[Value],
    instance: u32,
    parting: u32,
) -> Vec<NodeIndex> {
    let role = protocol.relation(rel).role.expect("messages belong to a role");
    if instance >= layout.roles[role.index()].instances {
        return Vec::new();
    }
    let seat = |partition| Seat { role: role.0 as u16, instance, partition };
    partitions(protocol, leaves, layout, rel, row, parting)
        .into_iter()
        .map(|p| layout.index(seat(p)))
        .collect()
}

fn value(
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
    // A routing reads its columns alone.
    let seat = Seat { role: 0, instance: 0, partition: 0 };
    let env = Env { layout: layout.clone(), seat, params: Default::default() };
    leaves.eval(e.leaf.0, &values, &env)
}

/// The name of a node, or of a client; clients are numbered after the nodes.
pub(crate) fn place_name(roles: &[&str], layout: &anabranch_core::node::Layout, place: u32) -> String {
    match layout.seat(anabranch_core::node::NodeIndex(place)) {
        Some(seat) => {
            let name = format!("{}.{}", roles[usize::from(seat.role)], seat.instance);
            match layout.roles[usize::from(seat.role)].partitions {
                1 => name,
                _ => format!("{name}.{}", seat.partition),
            }
        }
        None => format!("client.{}", place - layout.nodes()),
    }
}
