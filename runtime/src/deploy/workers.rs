//! Which nodes share a process and a thread.
//!
//! Without `workers` in the deployment file, each node has a process of its own. With it, the nodes at one IP address
//! (a *host*) share a process, and the nodes at one port of that host share a thread (a *worker*).

use super::Deployment;
use super::placement::{self, Place};
use anabranch_core::node::{NodeIndex, Protocol};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The settings that make nodes share processes and threads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workers {
    /// The most workers on a host. Nodes without a port are spread over that many.
    pub per_host: u32,
    /// By role name: the CPU time of one of its nodes, relative to other roles. The default is 1.
    pub weights: BTreeMap<String, u32>,
}

impl Workers {
    /// `per_host` workers, for roles of equal weight.
    pub fn new(per_host: u32) -> Workers {
        Workers { per_host, weights: BTreeMap::new() }
    }

    /// The weight of each node of a role.
    pub fn weight(&self, role: &str) -> u32 {
        self.weights.get(role).copied().unwrap_or(1)
    }
}

/// The nodes that run in one process.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProcess {
    /// The host as `addresses` has it, without brackets. Without `workers`, the node's name.
    pub name: String,
    /// The nodes of each worker, in ascending order.
    pub workers: Vec<Vec<NodeIndex>>,
}

impl NodeProcess {
    /// All its nodes, in ascending order.
    pub fn nodes(&self) -> Vec<NodeIndex> {
        let mut nodes = self.workers.concat();
        nodes.sort_unstable();
        nodes
    }
}

impl Deployment {
    /// Runs the nodes of each host in one process, on at most `per_host` threads.
    pub fn with_workers(mut self, per_host: u32) -> Deployment {
        self.workers = Some(Workers::new(per_host));
        self
    }

    /// Each node's address in the deployment, or else any free loopback port, in the order of [`Deployment::nodes`].
    pub(crate) fn given_addresses(&self) -> Vec<SocketAddr> {
        let any = std::iter::repeat(SocketAddr::from(([127, 0, 0, 1], 0)));
        let of_role =
            self.roles.iter().map(|role| role.addresses.iter().copied().chain(any.clone()).take(role.size()));
        of_role.flatten().collect()
    }

    /// All processes, in the order of their first nodes. They include the nodes of empty member slots.
    #[doc(hidden)]
    pub fn processes(&self, protocol: &dyn Protocol) -> Vec<NodeProcess> {
        let (addresses, nodes) = (self.given_addresses(), self.nodes().into_iter());
        if self.workers.is_none() {
            let alone = |(node, _)| NodeProcess { name: self.node_name(node), workers: vec![vec![node]] };
            return nodes.zip(addresses).map(alone).collect();
        }
        let mut hosts = Vec::new();
        let mut host_of = |address: &SocketAddr| {
            hosts.iter().position(|other: &SocketAddr| other.ip() == address.ip()).unwrap_or_else(|| {
                hosts.push(*address);
                hosts.len() - 1
            })
        };
        let host_of = Vec::from_iter(addresses.iter().map(&mut host_of));
        let places: Vec<Place> = match addresses.iter().any(|address| address.port() == 0) {
            true => placement::within_hosts(protocol, self, &host_of),
            false => Vec::new(),
        };
        let mut workers = vec![BTreeMap::<_, Vec<NodeIndex>>::new(); hosts.len()];
        for (at, ((node, address), host)) in nodes.zip(&addresses).zip(host_of).enumerate() {
            // The replicas of a node never share a worker.
            let unnumbered = (address.port() == 0).then(|| (node.slot().unwrap_or(0), places[at].worker));
            workers[host].entry((address.port(), unnumbered)).or_default().push(node);
        }
        let process = |(address, workers): (SocketAddr, BTreeMap<_, _>)| {
            let written = self.written_address(address);
            let name = written.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
            let sorted = |mut nodes: Vec<NodeIndex>| (nodes.sort_unstable(), nodes).1;
            NodeProcess { name: name.to_owned(), workers: workers.into_values().map(sorted).collect() }
        };
        hosts.into_iter().zip(workers).map(process).collect()
    }
}
