//! Finds out whether this program could start on the data of nodes that still run another.

use super::founding::{check_sizes, removed_role};
use super::routing::{Samples, check_routing};
use super::{StoreError, identity};
use crate::deploy::{Deployment, Durability};
use crate::wal::{OpenError, Unlocked};
use anabranch_core::node::{NodePosition, Protocol, Setup};
use anabranch_core::wal::is_new;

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
    let layout = deployment.layout();
    let positions = deployment.present_nodes().into_iter().filter_map(|node| layout.position(node));
    positions
        .filter_map(|position| {
            Some((Some(deployment.node_name(position)), recover(protocol, deployment, position).err()?))
        })
        .collect()
}

fn recover(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
) -> Result<(), StoreError> {
    let mut disk = Unlocked(deployment.node_dir(position));
    if !disk.0.exists() || is_new(&mut disk)? {
        return Ok(());
    }
    let recovered = match disk.recover(&identity(protocol, deployment, position)) {
        // No version could start on it, and it must not prevent the upgrade of the other nodes.
        Err(OpenError::Corrupt { .. }) => return Ok(()),
        recovered => recovered?,
    };
    let setup = Setup { params: deployment.params.clone(), ..Setup::first(deployment.layout(), position) };
    let mut node = protocol.node(setup);
    match recovered.is_uncertain() {
        true => recovered.rebuild_past(protocol, position.role, &mut *node).map(drop),
        false => recovered.rebuild(protocol, position.role, &mut *node).map(drop),
    }
    .map_err(StoreError::Rebuild)?;
    let partitions = deployment.roles[usize::from(position.role)].partitions;
    check_routing(protocol, position, partitions, &*node, &Samples::read(&mut (Box::new(disk) as _))?)
}
