//! Founding: the explicit first start of a node with durable state.
//!
//! An empty data directory does not show whether its node is new, or has lost its disk together with the node list. So
//! such a node starts only if the node list has a line `NODE.init`. Once it has started, it is listed as having run.
//!
//! If all nodes are on loopback and share the default `data_dir`, they found themselves once all have started.

use super::{Nodes, StoreError, owner_protocol};
use crate::deploy::{Deployment, Durability};
use crate::wal::Unlocked;
use anabranch_core::node::{NodeIndex, NodePosition, Protocol};
use anabranch_core::replica::SLOTS;
use anabranch_core::wal::{Catalog, owner};
use std::collections::BTreeSet;

/// The tags of the lines that allow a first start, and that say that a node waits for that.
const INIT: &str = "init";
const WAITS: &str = "waits";

/// The nodes that must be founded. A spare is admitted by the others instead.
pub fn founders(protocol: &dyn Protocol, deployment: &Deployment) -> Vec<NodeIndex> {
    let (layout, coordinator) = (deployment.layout(), deployment.fencing_coordinator(protocol));
    let is_durable =
        Vec::from_iter((0..layout.roles.len() as u16).map(|role| !Catalog::of(protocol, role).is_empty()));
    let is_founder = |&node: &NodeIndex| {
        let has_state =
            |position: NodePosition| is_durable[usize::from(position.role)] || coordinator == Some(node);
        node.slot().is_some() || layout.position(node).is_some_and(has_state) && !deployment.is_spare(node)
    };
    let nodes = deployment.nodes().into_iter().filter(|_| deployment.durability != Durability::Off);
    nodes.filter(is_founder).collect()
}

/// Whether a node has run in this `data_dir`.
pub fn has_run(deployment: &Deployment, node: NodeIndex) -> bool {
    let name = deployment.node_name(node);
    deployment.data_dir.join(&name).join("node").exists()
        || Nodes::of(&deployment.data_dir).is_ok_and(|list| list.has(&name))
}

/// Like [`has_run`]. For a replica, any member slot of its group counts, since the group may have moved to others.
fn group_has_run(deployment: &Deployment, node: NodeIndex) -> bool {
    match node.slot() {
        Some(_) => (0..SLOTS).any(|slot| has_run(deployment, node.replica(slot))),
        None => has_run(deployment, node),
    }
}

/// Allows these nodes to start with empty state, unless they have run in this `data_dir`.
pub fn found(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    nodes: &[NodeIndex],
) -> Result<(), StoreError> {
    let failed = |error| StoreError::Data(deployment.data_dir.clone(), error);
    let list = Nodes::of(&deployment.data_dir).map_err(failed)?;
    check_sizes(protocol, deployment)?;
    let lines = nodes.iter().map(|&node| format!("{}.{INIT}", deployment.node_name(node)));
    let lines = Vec::from_iter(lines.filter(|line| list.lines(line).next().is_none()));
    if lines.is_empty() { Ok(()) } else { list.add(&lines.join("\n"), 0).map_err(failed) }
}

/// Fails if a durable role has run with other numbers of instances or partitions, or other `agreed` parameters.
pub(super) fn check_sizes(protocol: &dyn Protocol, deployment: &Deployment) -> Result<(), StoreError> {
    let list = Nodes::of(&deployment.data_dir)
        .map_err(|error| StoreError::Data(deployment.data_dir.clone(), error))?;
    list.check_params(deployment.agreed_params(protocol))?;
    let mut durable =
        (0..).zip(&deployment.roles).filter(|(role, _)| !Catalog::of(protocol, *role).is_empty());
    durable.try_for_each(|(_, role)| list.check_size(role))
}

/// For a supervisor of all nodes: founds the roles of which no node has run. If that fails, the nodes say why.
pub fn found_new_roles(protocol: &dyn Protocol, deployment: &Deployment) {
    let (layout, mut nodes) = (deployment.layout(), founders(protocol, deployment));
    let role = |node: &NodeIndex| layout.position(node.logical()).map(|position| position.role);
    let old = BTreeSet::from_iter(nodes.iter().filter(|&&node| group_has_run(deployment, node)).map(role));
    nodes.retain(|node| !old.contains(&role(node)));
    if !nodes.is_empty() && removed_role(protocol, deployment).is_none() {
        _ = found(protocol, deployment, &nodes);
    }
}

/// A durable role that has a data directory here, and that the protocol no longer has. It may have been renamed.
pub(super) fn removed_role(protocol: &dyn Protocol, deployment: &Deployment) -> Option<String> {
    let list = Nodes::of(&deployment.data_dir).ok()?;
    std::fs::read_dir(&deployment.data_dir).ok()?.flatten().find_map(|entry| {
        let owner = owner(&mut Unlocked(entry.path())).ok()?;
        let role = owner.node.split('.').next()?;
        let is_ours = owner.deployment == deployment.name
            && [true, false].map(|is_part| owner_protocol(protocol.name, is_part)).contains(&owner.protocol);
        (is_ours && list.size(role).is_some() && !protocol.roles.contains(&role)).then(|| role.to_string())
    })
}

/// Fails unless a node without state may start.
///
/// A deployment on loopback founds itself once all its founders wait in one `data_dir`, since no node can then have
/// data. That takes the default `data_dir`, because another may be a volume that is not mounted.
pub(super) fn check_founded(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
) -> Result<(), StoreError> {
    // The replica as a whole has been checked.
    if deployment.group.is_some() {
        return Ok(());
    }
    let (all, failed) =
        (founders(protocol, deployment), |error| StoreError::Data(deployment.data_dir.clone(), error));
    let line = |node: NodeIndex, tag: &str| format!("{}.{tag}", deployment.node_name(node));
    let list = Nodes::of(&deployment.data_dir).map_err(failed)?;
    let has = |node: NodeIndex, tag: &str| list.lines(&line(node, tag)).next().is_some();
    if !all.contains(&node) || has(node, INIT) {
        return Ok(());
    }
    check_sizes(protocol, deployment)?;
    let removed = removed_role(protocol, deployment);
    if removed.is_none()
        && deployment.file.as_ref().is_none_or(|file| file.with_file_name("data") == deployment.data_dir)
        && deployment.roles.iter().flat_map(|role| &role.addresses).all(|at| at.ip().is_loopback())
    {
        if all.iter().all(|&other| other == node || has(other, WAITS) && !group_has_run(deployment, other)) {
            return found(protocol, deployment, &all);
        }
        if !has(node, WAITS) {
            list.add(&line(node, WAITS), 0).map_err(failed)?;
        }
    }
    Err(StoreError::NotFounded {
        node: deployment.node_name(node),
        data_dir: deployment.data_dir.clone(),
        removed,
    })
}
