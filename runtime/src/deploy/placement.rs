//! Assigns nodes to hosts and workers. The result depends only on the arguments.
//!
//! The goals, in order:
//! 1. The instances of a role are on different hosts, in each shard, or else spread evenly.
//! 2. The parts and partitions of an instance are on one host, unless they overload it.
//! 3. Hosts have equal [weights](super::Workers::weight), and so have the workers of a host.
//! 4. A worker has the same shards on every host, so that it talks to few others.

mod hosts;
mod workers;

use super::Deployment;
use anabranch_core::node::{NodePosition, Protocol};

/// Where a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The host's index.
    pub host: usize,
    /// The worker's index on that host. It is 0 in a deployment without `workers`.
    pub worker: usize,
}

/// What placement needs to know of a node.
struct Node {
    position: NodePosition,
    /// 0 if the protocol is not sharded.
    shard: u32,
    weight: u64,
}

/// Places all nodes on `hosts` hosts, and returns their places by node number.
///
/// `previous` is empty, or has each node's present place, where its host remains. A node then moves only to separate
/// instances, or to fill a host that had no nodes. A node that stays keeps its worker, unless that index is too high.
pub fn place(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    hosts: usize,
    previous: &[Option<Place>],
) -> Vec<Place> {
    let (nodes, hosts) = (nodes(protocol, deployment), hosts.max(1));
    let before = |node: usize| previous.get(node).copied().flatten().filter(|place| place.host < hosts);
    let present = (0..nodes.len()).map(|node| before(node).map(|place| place.host));
    let host_of = hosts::assign(protocol, deployment, &nodes, hosts, present.collect());
    workers::assign(&nodes, per_host(deployment), &host_of, previous)
}

/// Like [`place`], if the host of each node is given.
pub fn within_hosts(protocol: &dyn Protocol, deployment: &Deployment, host_of: &[usize]) -> Vec<Place> {
    workers::assign(&nodes(protocol, deployment), per_host(deployment), host_of, &[])
}

fn per_host(deployment: &Deployment) -> usize {
    deployment.workers.as_ref().map_or(1, |workers| workers.per_host.max(1) as usize)
}

/// All nodes, in the order of [`Deployment::nodes`].
fn nodes(protocol: &dyn Protocol, deployment: &Deployment) -> Vec<Node> {
    let layout = deployment.layout();
    let node = |position: NodePosition| {
        let role = &deployment.roles[usize::from(position.role)].name;
        let weight = deployment.workers.as_ref().map_or(1, |workers| workers.weight(role).max(1));
        Node {
            position,
            shard: if protocol.is_sharded { position.partition } else { 0 },
            weight: weight.into(),
        }
    };
    deployment.nodes().into_iter().filter_map(|node| layout.position(node.logical())).map(node).collect()
}
