//! Hosts and ports as a deployment file has them. No name is looked up.

use crate::exit::{Result, usage};
use anabranch::core::node::NodeIndex;
use anabranch::core::replica::{SLOTS, Slots};
use anabranch::deploy::{Deployment, DeploymentFile, RoleDeployment};
use std::collections::BTreeMap;
use std::net::IpAddr;
use toml_edit::{Array, Value};

/// The longest line of addresses.
const WIDTH: usize = 100;

/// A host in its canonical spelling: a name in lowercase, or an IP address, in brackets for IPv6.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Host(pub String);

impl Host {
    fn parse(text: &str) -> Option<Host> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let is_name = text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
            && text.contains(|c: char| c.is_ascii_alphabetic());
        match bare.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() || ip.is_multicast() => None,
            Ok(IpAddr::V4(ip)) => Some(Host(ip.to_string())),
            Ok(IpAddr::V6(ip)) => Some(Host(format!("[{ip}]"))),
            Err(_) => is_name.then(|| Host(text.to_ascii_lowercase())),
        }
    }

    pub fn is_loopback(&self) -> bool {
        let name = self.0.trim_matches(['[', ']', '.']);
        name.rsplit('.').next() == Some("localhost") || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    /// Whether both are the same host, as far as their spellings show.
    pub fn is(&self, other: &Host) -> bool {
        self == other || [self, other].iter().all(|host| ["localhost", "127.0.0.1"].contains(&&*host.0))
    }
}

/// Checks the hosts of the command line.
pub(super) fn hosts(texts: &[String]) -> Result<Vec<Host>> {
    let mut hosts: Vec<Host> = Vec::new();
    for text in texts {
        let host = Host::parse(text).ok_or_else(|| match split(text) {
            Some((Host(host), port)) => usage(format!(
                "the host `{text}` has a port\n  help: write `{host}`, and `--port {port}` for the first port"
            )),
            None => usage(format!(
                "`{text}` is not a host\n  help: write a name or an IP address, as in `db1`, `10.0.0.1` or `fd00::1`"
            )),
        })?;
        if hosts.iter().any(|other| other.is(&host)) {
            return Err(usage(format!("the host `{text}` is named twice\n  help: name each host once")));
        }
        hosts.push(host);
    }
    match hosts.iter().find(|host| host.is_loopback()).filter(|_| !hosts.iter().all(Host::is_loopback)) {
        Some(Host(host)) => Err(usage(format!(
            "the other hosts cannot reach `{host}`\n  help: write this machine's name or address in their network"
        ))),
        None => Ok(hosts),
    }
}

fn split(address: &str) -> Option<(Host, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    Some((Host::parse(host)?, port.parse().ok()?))
}

/// The present address of each node and replica. If a role has the wrong number of them, its list is taken to be from
/// before a change of `partitions`, or else of `instances`.
pub(super) fn present(file: &DeploymentFile, deployment: &Deployment) -> BTreeMap<NodeIndex, (Host, u16)> {
    let (mut present, mut indices) = (BTreeMap::new(), (0..).map(NodeIndex));
    for role in &deployment.roles {
        let written = file.groups(&role.name);
        let (instances, partitions) = (role.instances as usize, role.partitions as usize);
        let is_repartitioned = partitions > 1 && written.len().is_multiple_of(instances);
        let stride = if is_repartitioned { written.len() / instances } else { partitions };
        for (node, index) in (0..instances * partitions).zip(&mut indices) {
            let (instance, partition) = (node / partitions, node % partitions);
            let group = written.get(instance * stride + partition).filter(|_| partition < stride);
            for (slot, text) in (0..SLOTS).zip(group.into_iter().flatten()) {
                let Some(address) = text.and_then(split) else { continue };
                present.entry(if role.replicas > 1 { index.replica(slot) } else { index }).or_insert(address);
            }
        }
    }
    present
}

/// Whether a role's addresses are for another number of nodes, or from before it gained or lost `replicas`.
pub(super) fn is_resized(file: &DeploymentFile, role: &RoleDeployment) -> bool {
    let (written, nodes) = (file.groups(&role.name), role.groups().count());
    written.first().is_some_and(|first| written.len() != nodes || (first.len() > 1) != (role.replicas > 1))
}

/// Sets a role's addresses. A long list is wrapped, and each partitioned instance then starts a line.
pub(super) fn write(file: &mut DeploymentFile, role: &RoleDeployment, addresses: &[String]) {
    // An unchanged list keeps the comments inside it.
    let slots = |group: &Vec<Option<&str>>| {
        Slots::from_iter((0..SLOTS).zip(group).filter_map(|(slot, address)| address.map(|_| slot)))
    };
    let keeps_slots = role.replicas <= 1 || file.groups(&role.name).iter().map(slots).eq(role.groups());
    if keeps_slots && file.addresses(&role.name) == addresses {
        return;
    } else if role.replicas > 1 {
        return file.set_role_addresses(role, addresses);
    }
    let width = |address: &String| address.len() + 4;
    if addresses.iter().map(width).sum::<usize>() <= WIDTH - "addresses = ".len() {
        return file.set_addresses(&role.name, addresses);
    }
    let (mut list, mut column) = (Array::new(), WIDTH);
    for (node, address) in (0u32..).zip(addresses) {
        let starts_instance = role.partitions > 1 && node.is_multiple_of(role.partitions);
        let starts_line = starts_instance || column + width(address) > WIDTH;
        column = width(address) + if starts_line { 4 } else { column };
        list.push_formatted(
            Value::from(address.as_str()).decorated(if starts_line { "\n    " } else { " " }, ""),
        );
    }
    list.set_trailing_comma(true);
    list.set_trailing("\n");
    file.set(&["roles", &role.name, "addresses"], list);
}
