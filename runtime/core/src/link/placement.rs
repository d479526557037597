//! The layout and the addresses of a deployment, which a node tells a client that has outdated ones.
//!
//! A client asks for them with the backpressure flag of its `Hello`, which has no other meaning there. If only the
//! layout is wrong, the node sends a `Directory` frame with its placement before the refusal. Nodes that do not know the
//! flag ignore it.

use crate::node::{Layout, RoleLayout};
use crate::replica::Slots;
use std::net::SocketAddr;

/// The nodes of a deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The numbers of instances and partitions.
    pub layout: Layout,
    /// The address of each node, by node index. A replicated node has one for each replica.
    pub addresses: Vec<SocketAddr>,
    /// The member slots of each node's replicas. Empty if no node has any.
    pub replicas: Vec<Slots>,
}

impl Placement {
    /// The wire form: a line with `INSTANCESxPARTITIONS` for each role, a line with the addresses, and one with
    /// the member slots if there are replicas.
    pub fn encode(&self) -> Vec<u8> {
        let sizes = self.layout.roles.iter().map(|role| format!("{}x{}", role.instances, role.partitions));
        let addresses = self.addresses.iter().map(SocketAddr::to_string);
        let replicas = self.replicas.iter().map(|slots| slots.0.to_string());
        let lines = [Vec::from_iter(sizes), Vec::from_iter(addresses), Vec::from_iter(replicas)];
        lines.map(|words| words.join(" ")).join("\n").trim_end().into()
    }

    /// Reads the wire form. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Placement> {
        let (sizes, addresses) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
        let (addresses, replicas) = addresses.split_once('\n').unwrap_or((addresses, ""));
        let replicas: Vec<Slots> =
            replicas.split_whitespace().map(|slots| slots.parse().ok().map(Slots)).collect::<Option<_>>()?;
        let role = |size: &str| {
            let (instances, partitions) = size.split_once('x')?;
            let role =
                RoleLayout { instances: instances.parse().ok()?, partitions: partitions.parse().ok()? };
            (role.partitions > 0).then_some(role)
        };
        let roles: Vec<RoleLayout> = sizes.split(' ').map(role).collect::<Option<_>>()?;
        let addresses: Vec<SocketAddr> =
            addresses.split(' ').map(|at| at.parse().ok()).collect::<Option<_>>()?;
        let nodes: u128 =
            roles.iter().map(|role| u128::from(role.instances) * u128::from(role.partitions)).sum();
        let further: usize = replicas.iter().map(|slots| slots.len().saturating_sub(1)).sum();
        let fits = nodes + further as u128 == addresses.len() as u128
            && [0, nodes].contains(&(replicas.len() as u128));
        fits.then_some(Placement { layout: Layout { roles }, addresses, replicas })
    }
}
