//! Carries the membership over: the new nodes of an instance have joined, left or moved as its old nodes have.

use super::error::{Result, refused};
use super::plan::positions;
use super::read::Name;
use crate::deploy::Deployment;
use anabranch_core::link::directory::{Directory, Entry};
use anabranch_core::node::{NodePosition, Protocol};
use std::collections::BTreeMap;

/// The newest entry of each old member slot that was ever changed.
pub(super) struct Members(BTreeMap<String, Entry>);

impl Members {
    /// Merges the lines of membership files.
    pub fn merge<'a>(lines: impl Iterator<Item = &'a String>) -> Members {
        let mut newest: BTreeMap<String, Entry> = BTreeMap::new();
        for (name, rest) in lines.filter_map(|line| line.split_once(' ')) {
            let entry = format!("0 {rest}").parse::<Directory>().ok().and_then(|one| one.entry(0));
            if let Some(entry) = entry.filter(|entry| entry.version > 0 && Some(entry) > newest.get(name)) {
                newest.insert(name.to_string(), entry);
            }
        }
        Members(newest)
    }

    /// Whether a node has been removed. Its data is then obsolete.
    pub(crate) fn has_left(&self, node: &str) -> bool {
        self.0.get(node).is_some_and(|entry| entry.address.is_none())
    }

    /// Whether a spare node has joined.
    pub(crate) fn has_changed(&self, node: &str) -> bool {
        self.0.contains_key(node)
    }

    /// The lowest incarnation that a member slot accepts.
    pub(crate) fn since(&self, node: &str) -> u64 {
        self.0.get(node).map_or(0, |entry| entry.since)
    }

    /// An incarnation that all member slots accept.
    pub(crate) fn least_incarnation(&self) -> u64 {
        self.0.values().map(|entry| entry.since).max().unwrap_or(0)
    }

    /// The directory of the new deployment. `family` gives the new role that an old one is a part of.
    pub fn convert(
        &self,
        protocol: &dyn Protocol,
        deployment: &Deployment,
        family: &dyn Fn(&str) -> Option<u16>,
    ) -> Result<Directory> {
        let (infos, layout, mut lines) = (protocol.role_infos, deployment.layout(), String::new());
        for position in positions(deployment) {
            let (whole, node) = (
                infos[usize::from(position.role)].whole.unwrap_or(position.role),
                deployment.node_name(position),
            );
            let is_sibling = |old: &&String| {
                Name::parse(old)
                    .is_some_and(|old| old.instance == position.instance && family(&old.role) == Some(whole))
            };
            let old = Vec::from_iter(self.0.keys().filter(is_sibling).map(|old| &self.0[old]));
            let Some(&newest) = old.iter().max() else { continue };
            if old.iter().any(|entry| entry.address.is_none() != newest.address.is_none()) {
                return partly_removed(protocol.roles[usize::from(whole)], position.instance);
            }
            let (in_file, index) = (address_in_file(deployment, position), layout.index(position));
            let (version, address) = match (self.0.get(&node), newest.address) {
                (_, None) => (newest.version, "-".to_string()),
                // A new group starts with the members and the addresses of the deployment file.
                _ if deployment.roles[usize::from(position.role)].replicas > 1 => continue,
                (Some(Entry { address: Some(is), version, .. }), _) => match in_file {
                    Some(written)
                        if written != *is && !(written.ip().is_loopback() && is.ip().is_loopback()) =>
                    {
                        return refused(format!(
                            "`anabranch member` has put {node} at {is}: give it that address in the deployment file"
                        ));
                    }
                    _ => (*version, in_file.unwrap_or(*is).to_string()),
                },
                _ if !deployment.is_spare(index) => continue,
                _ => match in_file {
                    Some(address) => (newest.version, address.to_string()),
                    None => {
                        return refused(format!(
                            "the instance of {node} has joined or moved: write the new `partitions` into the deployment file, and an address for each"
                        ));
                    }
                },
            };
            lines += &format!("{} {version} {} {address}\n", index.0, newest.since);
        }
        Ok(lines.parse().expect("the format of a directory"))
    }
}

/// The error for an instance of which only some nodes have left.
pub(super) fn partly_removed<T>(role: &str, instance: u32) -> Result<T> {
    refused(format!(
        "only some partitions of {role}.{instance} have a member slot: run its `member add` or `remove` again"
    ))
}

fn address_in_file(deployment: &Deployment, position: NodePosition) -> Option<std::net::SocketAddr> {
    let role = &deployment.roles[usize::from(position.role)];
    let is_complete = role.addresses.len() == (role.instances * role.partitions) as usize;
    let address = role.addresses.get((position.instance * role.partitions + position.partition) as usize);
    address.copied().filter(|address| is_complete && address.port() != 0)
}
