//! Assigns nodes to hosts and workers. The result depends only on the arguments.
//!
//! The goals, in order:
//! 1. The replicas of a node, or else the instances of a role in a shard, are on different hosts, or spread evenly.
//! 2. The parts and partitions of an instance are on one host, unless they overload it.
//! 3. Hosts have equal [weights](super::Workers::weight), and so have the workers of a host.
//! 4. A worker has the same shards on every host, so that it talks to few others.

mod hosts;
mod replicas;
mod workers;

use super::Deployment;
use anabranch_core::node::{NodeIndex, NodePosition, Protocol};
use anabranch_core::replica::SLOTS;
use std::collections::BTreeMap;

/// Where a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The host's index.
    pub host: usize,
    /// The worker's index on that host. It is 0 in a deployment without `workers`.
    pub worker: usize,
}

/// What placement needs to know of a node or a replica.
struct Node {
    index: NodeIndex,
    position: NodePosition,
    /// 0 if the protocol is not sharded.
    shard: u32,
    /// If the node shares fate: the role that it is a part of.
    fate: Option<u16>,
    weight: u64,
}

/// Places all nodes on `hosts` hosts, and returns their places in the order of [`Deployment::nodes`].
///
/// `previous` is empty, or has each node's present place, where its host remains. A node then moves only to separate
/// instances, or to fill a host that had no nodes. A node that stays keeps its worker, unless that index is too high.
/// Replicas may be renumbered.
pub fn place(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    hosts: usize,
    previous: &[Option<Place>],
) -> Vec<Place> {
    let previous = deployment.nodes().into_iter().zip(previous.iter().copied()).collect();
    rearrange(protocol, &mut deployment.clone(), hosts, &previous, false)
}

/// Like [`place`], and sets the member slots of `deployment`: a replica that moves gets a free one, if there is one.
/// `previous` may have another number of replicas. If `is_running`, nodes without replicas stay on their hosts.
pub fn rearrange(
    protocol: &dyn Protocol,
    deployment: &mut Deployment,
    hosts: usize,
    previous: &BTreeMap<NodeIndex, Option<Place>>,
    is_running: bool,
) -> Vec<Place> {
    let (mut host_of, mut loads, mut single) =
        (BTreeMap::new(), vec![0; hosts.max(1)], nodes(protocol, deployment));
    let replicas = Vec::from_iter(single.extract_if(.., |node| node.index.slot().is_some()));
    let before = |node: &Node| previous.get(&node.index).copied().flatten().filter(|it| it.host < hosts);
    let present = single.iter().map(|node| before(node).map(|place| place.host)).collect();
    for (node, new) in single.iter().zip(hosts::assign(protocol, deployment, &single, loads.len(), present)) {
        let host = before(node).filter(|_| is_running).map_or(new, |place| place.host);
        host_of.insert(node.index, host);
        loads[host] += node.weight;
    }
    host_of.extend(replicas::assign(&replicas, previous, loads));
    let slots = |it| (0..SLOTS).filter(|&slot| host_of.contains_key(&NodeIndex(it).replica(slot))).collect();
    deployment.set_groups(&Vec::from_iter((0..deployment.layout().nodes()).map(slots)));
    let nodes = nodes(protocol, deployment);
    let host_of = Vec::from_iter(nodes.iter().map(|node| host_of[&node.index]));
    workers::assign(&nodes, per_host(deployment), &host_of, &Vec::from_iter(nodes.iter().map(before)))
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
    let node = |index: NodeIndex| {
        let position = layout.position(index.logical())?;
        let role = &deployment.roles[usize::from(position.role)].name;
        let weight = deployment.workers.as_ref().map_or(1, |workers| workers.weight(role).max(1));
        let shard = if protocol.is_sharded { position.partition } else { 0 };
        let fate = protocol.role(position.role).shares_fate.then(|| protocol.whole(position.role));
        Some(Node { index, position, shard, fate, weight: weight.into() })
    };
    deployment.nodes().into_iter().filter_map(node).collect()
}
