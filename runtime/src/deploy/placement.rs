//! Assigns nodes to hosts and workers.

use super::Deployment;
use anabranch_core::node::Protocol;

/// Where a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The host's index.
    pub host: usize,
    /// The worker's index on that host.
    pub worker: usize,
}

/// Places all nodes on `hosts` hosts with `workers` workers each, and returns their places by node number. `previous`
/// is empty, or has each node's present place, where its host remains.
pub fn place(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    hosts: usize,
    previous: &[Option<Place>],
) -> Vec<Place> {
    let _ = previous;
    let nodes = 0..deployment.layout().nodes() as usize;
    within_hosts(protocol, deployment, &Vec::from_iter(nodes.map(|node| node % hosts)))
}

/// Like [`place`], if the host of each node is given.
pub fn within_hosts(_: &dyn Protocol, deployment: &Deployment, host_of: &[usize]) -> Vec<Place> {
    let workers = deployment.workers.as_ref().map_or(1, |workers| workers.per_host as usize);
    host_of.iter().enumerate().map(|(node, &host)| Place { host, worker: node % workers }).collect()
}
