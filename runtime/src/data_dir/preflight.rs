//! Finds out whether this program could start on the data of nodes that still run another.

use super::founding::{check_sizes, removed_role};
use super::routing::{ROUTING, Samples, check_routing};
use super::{StoreError, identity, owner_protocol};
use crate::deploy::{Deployment, Durability};
use crate::wal::{OpenError, Unlocked};
use anabranch_core::node::{NodeIndex, Protocol, Setup};
use anabranch_core::wal::{Identity, is_new};

/// Why the deployment could not start in its `data_dir` on this machine: each error with its node, if it has one.
/// Changes nothing.
pub fn preflight(protocol: &dyn Protocol, deployment: &Deployment) -> Vec<(Option<String>, StoreError)> {
    if deployment.durability == Durability::Off {
        return Vec::new();
    }
    if let Err(error) = check_sizes(protocol, deployment) {
        return vec![(None, error)];
    }
    if let Some(role) = removed_role(protocol, deployment) {
        return vec![(None, StoreError::RoleRemoved(role))];
    }
    let problem = |node| Some((Some(deployment.node_name(node)), recover(protocol, deployment, node).err()?));
    deployment.present_nodes().into_iter().filter_map(problem).collect()
}

fn recover(protocol: &dyn Protocol, deployment: &Deployment, index: NodeIndex) -> Result<(), StoreError> {
    let position = deployment.position(index).expect("a node of the layout");
    let mut disk = Unlocked(deployment.node_dir(index));
    if !disk.0.exists() || is_new(&mut disk)? {
        return Ok(());
    }
    let owner = Identity {
        protocol: owner_protocol(protocol.name, index.slot().is_some()),
        node: deployment.node_name(index),
        ..identity(protocol, deployment, position)
    };
    let recovered = match disk.recover(&owner) {
        // No version could start on it, and it must not prevent the upgrade of the other nodes.
        Err(OpenError::Corrupt { .. }) => return Ok(()),
        recovered => recovered?,
    };
    let (recovered, samples) = if index.slot().is_some() {
        let unsupported = |why| StoreError::Data(deployment.data_dir.clone(), std::io::Error::other(why));
        let read = crate::replicas::replication().map_err(unsupported)?.read(recovered, None, None);
        let (recovered, notes) = read.map_err(StoreError::Rebuild)?;
        (recovered, Samples::parse(notes.get(ROUTING).map(String::as_str)))
    } else {
        (recovered, Samples::read(&mut (Box::new(disk) as _))?)
    };
    let setup = Setup { params: deployment.params.clone(), ..Setup::first(deployment.layout(), position) };
    let mut node = protocol.node(setup);
    match recovered.is_uncertain() {
        true => recovered.rebuild_past(protocol, position.role, &mut *node).map(drop),
        false => recovered.rebuild(protocol, position.role, &mut *node).map(drop),
    }
    .map_err(StoreError::Rebuild)?;
    let partitions = deployment.roles[usize::from(position.role)].partitions;
    check_routing(protocol, position, partitions, &*node, &samples)
}
