//! What the node list records of a replica. Each of its parts has an ordinary data directory.

use super::founding::check_founded;
use super::nodes::AGREED;
use super::{Nodes, StoreError};
use crate::deploy::Deployment;
use anabranch_core::node::{NodeIndex, Protocol};
use anabranch_core::replica::Slots;
use anabranch_core::wal::Catalog;

/// The tag of the line with the member slots that founded the group. The line has none if the replica joined later.
pub(crate) const FOUNDERS: &str = "founders";

/// Fails unless the parts of a replica may start. Returns the founders of its group, if it is one of them.
pub(crate) fn admit_replica(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    replica: NodeIndex,
) -> Result<Slots, StoreError> {
    let failed = |error| StoreError::Data(deployment.data_dir.clone(), error);
    let (list, name) = (Nodes::of(&deployment.data_dir).map_err(failed)?, deployment.node_name(replica));
    let role = deployment.position(replica).expect("a node of the layout").role;
    let durable = (!Catalog::of(protocol, role).is_empty()).then(|| &deployment.roles[usize::from(role)]);
    durable.map_or(Ok(()), |role| list.check_size(role))?;
    let new_params = list.check_params(deployment.agreed_params(protocol))?;
    let founders = match list.lines(&format!("{name}.{FOUNDERS}")).last() {
        Some(slots) => Slots(slots.parse().unwrap_or(0)),
        // The list is lost or damaged, and the standby knows the members.
        None if super::has_run(deployment, replica) => Slots::default(),
        None => {
            check_founded(protocol, deployment, replica)?;
            let founders =
                Slots::from_iter(deployment.replicas_of(replica).iter().filter_map(|other| other.slot()));
            list.list(&name, FOUNDERS, founders.0.into())?;
            founders
        }
    };
    if let Some(role) = durable.filter(|role| list.size(&role.name).is_none()) {
        list.set_size(role).map_err(failed)?;
    }
    // A full disk must not stop the replica. The next start tries again.
    new_params.into_iter().for_each(|(param, hash)| _ = list.list(AGREED, param, hash));
    Ok(founders)
}
