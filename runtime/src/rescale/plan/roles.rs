//! Groups the old data directories by role, and checks that none is missing or outdated.

use super::Planner;
use crate::data_dir::StoreError;
use crate::rescale::error::{RescaleError, Result, refused};
use crate::rescale::read::{Name, OldNode};
use anabranch_core::link::extent::Extent;
use anabranch_core::node::Purpose;
use anabranch_core::node::{Layout, NodePosition, RoleLayout};
use anabranch_core::wal::Catalog;
use std::collections::{BTreeMap, BTreeSet};

const GATHER: &str = "\n  help: rescale with `--target`, so that all hosts take part; a node that has lost its disk \
                      must be replaced and started first. Nothing was changed";

/// An old role with durable state.
pub(super) struct OldRole<'a> {
    pub name: &'a str,
    /// The new role that it is, or is a part of.
    pub family: Option<u16>,
    pub partitions: u32,
    /// Its members, ordered by instance and then by partition. Never empty.
    pub nodes: Vec<&'a OldNode>,
}

impl OldNode {
    pub(in crate::rescale) fn rows(&self, relation: &str) -> usize {
        self.relations.get(relation).map_or(0, |relation| relation.rows)
    }
}

impl OldRole<'_> {
    pub fn shards(&self) -> u32 {
        if self.nodes.iter().any(|node| node.program.is_sharded) { self.partitions } else { 1 }
    }

    /// The relations of any of its nodes, which may have run different versions.
    pub fn relations(&self) -> impl Iterator<Item = (&str, &Purpose)> {
        let all = self.nodes.iter().flat_map(|node| &node.relations);
        BTreeMap::from_iter(all.map(|(name, relation)| (&**name, &relation.purpose))).into_iter()
    }

    pub fn has(&self, relation: &str) -> bool {
        self.nodes.iter().any(|node| node.relations.contains_key(relation))
    }

    /// Whether a table is only a copy of a table or view of another part.
    pub fn is_copy(&self, table: &str, roles: &[OldRole<'_>]) -> bool {
        self.relations().any(|(_, purpose)| {
            let Purpose::Receipts(channel) = purpose else { return false };
            let outbox = format!("{channel}_kept");
            let has_original = |other: &OldRole<'_>| {
                other.has(table) || other.relations().any(|(name, _)| name.starts_with(&format!("{outbox} ")))
            };
            let feeds = |other: &OldRole<'_>| {
                other.name != self.name && other.family == self.family && other.has(&outbox)
            };
            channel.starts_with(&format!("{table}_to_"))
                && roles.iter().any(|other| feeds(other) && has_original(other))
        })
    }
}

impl Planner<'_> {
    /// The new role that an old one is, or is a part of.
    pub(super) fn family(&self, role: &str) -> Option<u16> {
        let whole =
            self.nodes.iter().find_map(|node| node.program.wholes.get(role)).map_or(role, String::as_str);
        if let Some(same) = self.protocol.roles.iter().position(|name| *name == whole) {
            return Some(self.whole(same as u16));
        }
        // Earlier releases did not record their parts, so the tables decide.
        let has = |name: &str| {
            self.nodes.iter().any(|node| node.name.role == role && node.relations.contains_key(name))
        };
        let mut matches: BTreeMap<u16, BTreeSet<&str>> = BTreeMap::new();
        for new in self.protocol.logged.iter().filter(|new| has(new.name)) {
            matches.entry(self.whole(new.role)).or_default().insert(new.name);
        }
        let most = matches.values().map(BTreeSet::len).max()?;
        matches.retain(|_, names| names.len() == most);
        matches.keys().next().copied().filter(|_| matches.len() == 1)
    }

    pub(super) fn old_roles(&self) -> Result<Vec<OldRole<'_>>> {
        self.check_all_roles_found()?;
        let durable = self.nodes.iter().filter(|node| !node.relations.is_empty());
        let mut roles = Vec::new();
        for name in BTreeSet::from_iter(durable.map(|node| &*node.name.role)) {
            roles.extend(Some(self.old_role(name)?).filter(|role| !role.nodes.is_empty()));
        }
        if self.is_stopped {
            roles.iter().flat_map(|role| &role.nodes).try_for_each(|node| self.check_latest(node))?;
        }
        Ok(roles)
    }

    /// Fails if a role that may have durable state has no data directory at all.
    fn check_all_roles_found(&self) -> Result<()> {
        let is_durable = |name: &str| {
            let role = self.protocol.roles.iter().position(|known| *known == name);
            role.is_some_and(|role| !Catalog::of(self.protocol, role as u16).is_empty())
        };
        let mut expected =
            BTreeSet::from_iter(self.nodes.iter().flat_map(|node| &node.roles).map(String::as_str));
        let is_same = self.from == self.protocol.name;
        if expected.is_empty() && !self.nodes.is_empty() {
            let wholes =
                (0..self.protocol.roles.len() as u16).filter(|role| is_same || self.whole(*role) == *role);
            expected.extend(wholes.map(|role| self.role_name(role)));
        }
        let is_found = |role: &str| self.nodes.iter().any(|node| node.name.role == role);
        match expected.into_iter().find(|role| !is_found(role) && (!is_same || is_durable(role))) {
            Some(role) => refused(format!("the deployment has no data directory of {role}.0{GATHER}")),
            None => Ok(()),
        }
    }

    fn old_role<'a>(&'a self, name: &'a str) -> Result<OldRole<'a>> {
        let found = Vec::from_iter(self.nodes.iter().filter(|node| node.name.role == name));
        let family = self.family(name);
        let new = family.map(|family| &self.deployment.roles[usize::from(family)]);
        // Data that was only just migrated has no node list.
        let in_file = || {
            let instances =
                found.iter().map(|node| node.name.instance + 1).chain(new.map(|new| new.instances));
            let partitions = self.written?.get(name).copied().unwrap_or(1);
            let fits = found.iter().all(|node| node.name.partition.unwrap_or(0) < partitions);
            fits.then_some((instances.max()?, partitions))
        };
        let sized = Vec::from_iter(found.iter().filter_map(|node| Some((node, node.size?))));
        if let Some(pair) = sized.windows(2).find(|pair| pair[0].1 != pair[1].1) {
            let [one, other] = [pair[0], pair[1]].map(|(node, (instances, partitions))| {
                format!(
                    "{} of host {} has run with {instances} instances of {partitions} partitions",
                    node.node, node.host
                )
            });
            return refused(format!(
                "the data directories of `{name}` disagree: {one}, and {other}\n  \
                 help: one of them was started with the wrong deployment file, or is left over. Stop its nodes, and \
                 move its `data_dir` away; writes that only it has are not converted. Nothing was changed"
            ));
        }
        let Some((instances, partitions)) = sized.first().map(|(_, size)| *size).or_else(in_file) else {
            let list = found[0].node_dir.with_file_name("nodes");
            return refused(format!("{} has no line about `{name}`{GATHER}", list.display()));
        };
        if let Some(new) = new.filter(|new| new.instances != instances) {
            return refused(format!(
                "`{name}` ran with {instances} instances, and the new deployment has {} of `{}`\n  \
                 help: keep `instances`; `anabranch member` changes the members of a role",
                new.instances, new.name
            ));
        }
        let (layout, mut nodes) = (Layout { roles: vec![RoleLayout { instances, partitions }] }, Vec::new());
        for (instance, partition) in (0..instances).flat_map(|i| (0..partitions).map(move |p| (i, p))) {
            let node = layout.node_name(name, NodePosition { role: 0, instance, partition });
            let is_waiting =
                new.is_none_or(|new| instance + new.spare >= instances && !self.members.has_changed(&node));
            // A node that has moved may have left a copy behind.
            let mut copies = Vec::from_iter(found.iter().copied().filter(|old| old.node == node));
            copies.sort_by_key(|old| std::cmp::Reverse(old.incarnation));
            match copies[..] {
                _ if self.members.has_left(&node) => {}
                [one, other, ..] if one.incarnation == other.incarnation => {
                    return refused(format!(
                        "two hosts have a data directory of {node}\n  help: remove the one with which the node does not run"
                    ));
                }
                [one, other, ..] if one.node_dir.file_name() != other.node_dir.file_name() => {
                    return refused(format!(
                        "{node} has data both with and without replicas\n  help: move away the data directories with which it does not run"
                    ));
                }
                [latest, ..] => nodes.push(latest),
                [] if is_waiting => {}
                [] => return refused(format!("the deployment has no data directory of {node}{GATHER}")),
            }
        }
        let is_inside = |node: &OldNode| {
            let Name { instance, partition, .. } = node.name;
            instance < instances
                && partition.map_or(partitions == 1, |partition| partitions > 1 && partition < partitions)
        };
        // With the log service, a directory of an earlier layout is only a local copy.
        let mut strays = found.iter().filter(|node| !is_inside(node) && self.deployment.storage.is_none());
        if let Some(stray) = strays.find(|node| node.relations.values().any(|relation| relation.rows > 0)) {
            return refused(format!(
                "{} has rows, but `{name}` has run with {instances} instances of {partitions} partitions, which have \
                 no such node\n  help: if its rows are not needed, move the directory away. Nothing was changed",
                stray.node_dir.display()
            ));
        }
        if let Some(role) = self.protocol.roles.iter().position(|role| *role == name) {
            for node in nodes.iter().filter(|node| node.program.is_sharded == self.protocol.is_sharded) {
                let checked = node.samples.check(
                    self.protocol,
                    role as u16,
                    node.name.partition.unwrap_or(0),
                    partitions,
                );
                checked.map_err(|error| RescaleError::Open(node.node.clone(), Box::new(error)))?;
            }
        }
        Ok(OldRole { name, family, partitions, nodes })
    }

    /// Checks a node's WAL against what its peers know of it, as a handshake would. The new nodes cannot.
    fn check_latest(&self, node: &OldNode) -> Result<()> {
        let extent = |(epoch, record): (u64, u64)| Extent { epoch, record };
        let knows_more = |peer: &&OldNode| {
            peer.met.get(&node.node).is_some_and(|&at| extent(node.extent).lacks(extent(at)))
        };
        let Some(by) = self.nodes.iter().find(knows_more) else { return Ok(()) };
        let error = StoreError::Superseded {
            node: node.node.clone(),
            by: by.node.clone(),
            node_dir: node.node_dir.clone(),
        };
        Err(RescaleError::Open(node.node.clone(), Box::new(error)))
    }
}
