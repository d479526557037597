//! A log service runs either `log` or `log_sharded`; its deployment file says which.

use crate::log;
use crate::log_sharded::log_sharded;
use anabranch::core::node::Protocol;
use anabranch::deploy::{DeployErrors, Deployment};
use std::path::Path;
use toml::de::DeTable;

/// The protocol of the log service with this name: `log` or `log_sharded`.
pub fn protocol_named(name: &str) -> Option<&'static dyn Protocol> {
    [log::protocol(), log_sharded::protocol()].into_iter().find(|protocol| protocol.name() == name)
}

/// Reads the deployment file of a running log service, sharded or not.
pub fn load_running(path: &Path) -> Result<Deployment, DeployErrors> {
    // `Deployment::load_running` reports a file that is unreadable, invalid or of another protocol.
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let (document, _) = DeTable::parse_recoverable(&text);
    let name = document.get_ref().get("protocol").and_then(|name| name.get_ref().as_str());
    Deployment::load_running(path, name.and_then(protocol_named).unwrap_or(log::protocol()))
}
