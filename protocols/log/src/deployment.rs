//! A log service runs either `log` or `log_sharded`; its deployment file says which.

use crate::log;
use crate::log_sharded::log_sharded;
use anabranch::core::node::Protocol;
use anabranch::deploy::{DeployErrors, Deployment, DeploymentFile};
use std::path::Path;

/// The protocol of the log service with this name: `log` or `log_sharded`.
pub fn protocol_named(name: &str) -> Option<&'static dyn Protocol> {
    [log::protocol(), log_sharded::protocol()].into_iter().find(|protocol| protocol.name == name)
}

/// Reads the deployment file of a running log service, sharded or not.
pub fn load_running(path: &Path) -> Result<Deployment, DeployErrors> {
    let file = DeploymentFile::read(path)?;
    // `resolve_running` reports a file of another protocol.
    file.resolve_running(file.protocol_name().and_then(protocol_named).unwrap_or(log::protocol()))
}
