//! The ports of the monitor and the gateway, which no node may have.

use super::{Parser, Table, table_of};
use crate::deploy::{Deployment, DeploymentFile};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

impl DeploymentFile {
    /// The port of `listen` in a table.
    pub fn listen_port(&self, table: &str) -> Option<u16> {
        port(self.string(&[table, "listen"])?)
    }

    /// The ports that the monitor and the gateway may take in a deployment with that many nodes.
    pub fn server_ports(&self, nodes: usize) -> BTreeSet<u16> {
        let monitors = if self.get(&["workers"]).is_some() { 1 } else { nodes };
        let monitor =
            self.listen_port("monitor").into_iter().flat_map(|first| (first..=u16::MAX).take(monitors));
        monitor.chain(self.listen_port("gateway")).collect()
    }

    /// The ports of the nodes, the monitor and the gateway.
    pub fn all_ports(&self) -> BTreeSet<u16> {
        let written = Vec::from_iter(self.keys(&["roles"]).iter().flat_map(|role| self.addresses(role)));
        let mut ports = self.server_ports(written.len());
        ports.extend(written.into_iter().filter_map(port));
        ports
    }
}

fn port(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

impl Parser<'_> {
    /// Reports a monitor or gateway that would listen at a node's address, or at the other's.
    pub(super) fn servers(&mut self, top: Table<'_>, deployment: &Deployment) {
        let roles = deployment.roles.iter();
        let nodes = Vec::from_iter(roles.flat_map(|role| role.addresses.iter().map(|&at| (&role.name, at))));
        let is_local = nodes.iter().all(|(_, at)| at.ip().is_loopback());
        let total: usize = deployment.roles.iter().map(|role| role.size()).sum();
        // Each process on a machine serves its metrics at a port of its own.
        let processes = |ip: IpAddr| match (is_local, deployment.workers.is_some()) {
            (true, false) => total,
            (true, true) => BTreeSet::from_iter(nodes.iter().map(|(_, at)| at.ip())).len().max(1),
            (false, false) => nodes.iter().filter(|(_, at)| at.ip() == ip).count(),
            (false, true) => usize::from(nodes.iter().any(|(_, at)| at.ip() == ip)),
        };
        let listen = |table: &str| table_of(top, table)?.get("listen");
        let gateway: Option<SocketAddr> = listen("gateway")
            .and_then(|found| found.as_str())
            .and_then(|text| text.parse().ok().or(self.resolved.get(text).copied()));
        let mut clashes = Vec::new();
        if let Some(gateway) = gateway {
            // The file does not say on which of several hosts a gateway with a wildcard address runs.
            let is_on = |ip: IpAddr| gateway.ip() == ip || is_local && gateway.ip().is_unspecified();
            let node = nodes.iter().find(|(_, at)| at.port() == gateway.port() && is_on(at.ip()));
            clashes.extend(node.map(|(role, at)| ("gateway", format!("a node of `{role}`"), *at, 1)));
        }
        if let Some(monitor) = deployment.monitor {
            let is_on = |ip: IpAddr| {
                monitor.ip() == ip || monitor.ip().is_unspecified() || is_local && ip.is_unspecified()
            };
            let takes = |at: SocketAddr| {
                let offset = at.port().checked_sub(monitor.port()).map(usize::from);
                is_on(at.ip()) && offset.is_some_and(|offset| offset < total && offset < processes(at.ip()))
            };
            let node = nodes.iter().find(|(_, at)| takes(*at));
            let node = node.map(|(role, at)| (format!("a node of `{role}`"), *at));
            let other = node.or(gateway.filter(|at| takes(*at)).map(|at| ("`[gateway]`".to_owned(), at)));
            clashes.extend(other.map(|(other, at)| ("monitor", other, at, processes(at.ip()))));
        }
        for (server, other, at, ports) in clashes {
            let message =
                format!("`[{server}]` needs the port of {other}: {}", deployment.written_address(at));
            let help = match ports {
                1 => "give `listen` a free port".to_owned(),
                _ => format!(
                    "give `listen` the first of {ports} free ports, one for each process on that machine"
                ),
            };
            self.error(listen(server).and_then(|found| found.span()), message, Some(help));
        }
    }
}
