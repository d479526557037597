//! The nodes that run, in a deployment that may have replicas.
//!
//! The layout numbers the nodes that rules and clients see. Each node of a role with `replicas` runs as several
//! [replicas](NodeIndex::replica) instead, which have names, addresses, processes and data directories of their own.

use super::{Deployment, Durability, RoleDeployment};
use anabranch_core::node::{NodeIndex, NodePosition, Protocol};
use anabranch_core::replica::{PARTS, SLOTS, Slots, letter};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// What follows a replica's name in the names of its parts, by role. The standby's directory has the replica's name.
pub(crate) const SUFFIXES: [&str; 3] = [".proposer", ".acceptor", ""];

/// The replica's name, if `name` is that of a replica or of one of its parts. Only those end in a letter.
pub(crate) fn replica_of(name: &str) -> Option<&str> {
    let replica = SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix))?;
    replica.ends_with(|last: char| last.is_ascii_lowercase()).then_some(replica)
}

impl RoleDeployment {
    /// A role without partitions, replicas or addresses.
    pub fn new(name: &str, instances: u32) -> RoleDeployment {
        let (name, addresses, slots) = (name.to_string(), Vec::new(), Vec::new());
        RoleDeployment {
            name,
            instances,
            partitions: 1,
            addresses,
            durability: None,
            spare: 0,
            replicas: 1,
            slots,
        }
    }

    /// For each node of the role: the member slots of its replicas, which are none unless it is replicated.
    #[doc(hidden)]
    pub fn groups(&self) -> impl Iterator<Item = Slots> {
        let first = Slots::first(if self.replicas > 1 { self.replicas } else { 0 });
        let given = self.slots.iter().copied().filter(move |_| !first.is_empty());
        given.chain(std::iter::repeat(first)).take(self.instances as usize * self.partitions as usize)
    }

    /// The number of addresses that the role needs.
    #[doc(hidden)]
    pub fn size(&self) -> usize {
        self.groups().map(|slots| slots.len().max(1)).sum()
    }
}

fn members(node: NodeIndex, slots: Slots) -> impl Iterator<Item = NodeIndex> {
    slots.iter().map(move |slot| node.replica(slot)).chain(slots.is_empty().then_some(node))
}

impl Deployment {
    /// Runs each node of a role as 3 or 5 replicas. Panics if there is no such role.
    pub fn with_replicas(mut self, role: &str, replicas: u32) -> Deployment {
        let found = self.roles.iter_mut().find(|r| r.name == role);
        found.unwrap_or_else(|| panic!("there is no role `{role}`")).replicas = replicas;
        self
    }

    /// Whether any role has `replicas`.
    pub fn has_replicas(&self) -> bool {
        self.roles.iter().any(|role| role.replicas > 1)
    }

    /// Whether several nodes or parts may share a port, so that a connection must say which it is for.
    pub(crate) fn is_multiplexed(&self) -> bool {
        self.workers.is_some() || self.has_replicas()
    }

    /// [`RoleDeployment::groups`] of all roles, or nothing if there are no replicas.
    #[doc(hidden)]
    pub fn groups(&self) -> Vec<Slots> {
        let has_replicas = self.has_replicas();
        self.roles.iter().filter(|_| has_replicas).flat_map(RoleDeployment::groups).collect()
    }

    /// Sets the member slots of all replicas. The addresses must be set afterwards.
    #[doc(hidden)]
    pub fn set_groups(&mut self, groups: &[Slots]) {
        let mut rest = groups.iter().copied();
        for role in &mut self.roles {
            role.slots = rest.by_ref().take(role.instances as usize * role.partitions as usize).collect();
            role.slots.retain(|slots| !slots.is_empty());
            role.replicas = if role.slots.is_empty() { 1 } else { role.replicas.max(3) };
        }
    }

    /// The nodes that run, in the order of [`Deployment::addresses`]: each node of the layout, or else its replicas.
    pub fn nodes(&self) -> Vec<NodeIndex> {
        let groups = self.roles.iter().flat_map(RoleDeployment::groups);
        (0..).map(NodeIndex).zip(groups).flat_map(|(node, slots)| members(node, slots)).collect()
    }

    /// The replicas of a node of the layout, or the node itself if it has none.
    pub fn replicas_of(&self, node: NodeIndex) -> Vec<NodeIndex> {
        let slots = self.roles.iter().flat_map(RoleDeployment::groups).nth(node.logical().0 as usize);
        members(node.logical(), slots.unwrap_or_default()).collect()
    }

    /// The position of a node, or of the node that it is a replica of.
    pub fn position(&self, node: NodeIndex) -> Option<NodePosition> {
        self.layout().position(node.logical())
    }

    /// The addresses of the [nodes that run](Deployment::nodes), or nothing unless they are all known.
    pub fn located(&self) -> BTreeMap<NodeIndex, SocketAddr> {
        self.nodes().into_iter().zip(self.addresses().unwrap_or_default()).collect()
    }

    /// The address of a node or a replica, if all are known. For many nodes, use [`Deployment::located`].
    pub fn address(&self, node: NodeIndex) -> Option<SocketAddr> {
        self.nodes().into_iter().zip(self.addresses()?).find_map(|(other, at)| (other == node).then_some(at))
    }

    /// Sets all addresses, and the member slots of all replicas.
    #[doc(hidden)]
    pub fn set_located(&mut self, located: &BTreeMap<NodeIndex, SocketAddr>) {
        let slots =
            |node| (0..SLOTS).filter(|&slot| located.contains_key(&NodeIndex(node).replica(slot))).collect();
        self.set_groups(&Vec::from_iter((0..self.layout().nodes()).map(slots)));
        self.set_addresses(&Vec::from_iter(self.nodes().iter().map(|node| located[node])));
    }

    /// The inverse of [`Deployment::node_name`], for nodes of the layout and for replicas. A replica's member slot may
    /// be empty.
    pub fn find(&self, name: &str) -> Option<NodeIndex> {
        if let Some(position) = self.find_node(name) {
            return Some(self.layout().index(position));
        }
        let (slot, node) = (0..SLOTS).find_map(|slot| Some((slot, name.strip_suffix(letter(slot))?)))?;
        let position = self.find_node(node).filter(|at| self.roles[usize::from(at.role)].replicas > 1)?;
        Some(self.layout().index(position).replica(slot))
    }

    /// The deployment of the parts of a node's replicas, in the same `data_dir`. Its instances are the member slots.
    #[doc(hidden)]
    pub fn of_parts(&self, node: NodeIndex) -> Deployment {
        let roles = PARTS.map(|role| RoleDeployment::new(&format!("part {role} of replicas"), SLOTS.into()));
        let mut limits = self.limits;
        // Each group queues this much for a replica that is down, which then gets a snapshot instead.
        limits.queue_bytes = limits.queue_bytes.min(4 * limits.frame_bytes.max(limits.pressure_bytes));
        Deployment {
            roles: roles.into(),
            group: Some(self.node_name(node.logical())),
            params: BTreeMap::new(),
            limits,
            compatible: Vec::new(),
            added: Vec::new(),
            events_dir: None,
            traces: None,
            ..self.clone()
        }
    }

    /// Distinguishes the parts of a node's replicas from those of other groups, in their [id](Deployment::id).
    pub(crate) fn group_id(&self, node: NodeIndex) -> u64 {
        let partitions = self.position(node).map_or(0, |at| self.roles[usize::from(at.role)].partitions);
        anabranch_core::data::StableHasher::of_text(partitions.into(), &self.node_name(node.logical()))
    }

    /// What is wrong with the settings of `replicas`.
    pub(super) fn check_replicas(&self, protocol: &dyn Protocol, problems: &mut Vec<String>) {
        for (number, role) in (0..).zip(&self.roles).filter(|(_, role)| role.replicas != 1) {
            let (name, replicas) = (&role.name, role.replicas);
            let (problem, help) = match self.durability {
                _ if ![3, 5].contains(&replicas) => (
                    format!("`{name}` cannot have {replicas} replicas"),
                    "write 3 to survive one failure, or 5 for two",
                ),
                Durability::Off | Durability::Speculative => (
                    format!("`{name}` has `replicas`, which acknowledge only what a majority has on disk"),
                    "write `durability = \"group-commit\"`, or leave `durability` out",
                ),
                _ if self.storage.is_some() => (
                    format!("`{name}` has `replicas`, and `storage` would replicate each of them again"),
                    "leave one of the two out",
                ),
                _ if self.roles[usize::from(protocol.whole(number))].spare > 0 => (
                    format!("`{name}` has both `replicas` and `spare` instances"),
                    "leave `spare` out: `anabranch place --running` moves replicas",
                ),
                _ => continue,
            };
            problems.push(format!("{problem}\n  help: {help}"));
        }
    }
}
