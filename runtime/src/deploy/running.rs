//! Running files, which tell tools such as `call` and `status` where a deployment's nodes listen and which are down.
//!
//! The supervisor writes `NAME.running.toml` next to `NAME.toml` once all nodes have addresses. It rewrites the file
//! when a node exits or is ready again, and removes it on shutdown. If a supervisor is killed, the next one overwrites
//! its file.

use super::{DeployErrors, Deployment};
use anabranch_core::node::Protocol;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The contents of a running file: a supervisor's report on its nodes.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    /// The supervisor's process id.
    pub launcher_pid: u32,
    /// Where nodes listen, by [`NodeIndex`](anabranch_core::node::NodeIndex).
    pub addresses: Vec<SocketAddr>,
    /// The exit reason of each node that is not ready again, by node name.
    #[serde(default)]
    pub down: BTreeMap<String, String>,
}

impl Running {
    /// The path of the running file for a deployment file.
    pub fn path(deployment_file: &Path) -> PathBuf {
        deployment_file.with_extension("running.toml")
    }

    /// The path to use in place of the deployment file when a supervisor runs only some nodes, of which `node` is the
    /// first. Several such supervisors can then run side by side.
    pub fn path_for_subset(deployment_file: &Path, node: &str) -> PathBuf {
        deployment_file.with_extension(format!("{node}.toml"))
    }

    /// Reads the running file, or returns `None` if it is missing or unreadable.
    pub fn read(deployment_file: &Path) -> Option<Running> {
        toml::from_str(&std::fs::read_to_string(Running::path(deployment_file)).ok()?).ok()
    }

    /// Whether the supervisor is still running. A killed supervisor leaves its file behind.
    pub fn is_live(&self) -> bool {
        let supervisor = nix::unistd::Pid::from_raw(self.launcher_pid as i32);
        nix::sys::signal::kill(supervisor, None) != Err(nix::errno::Errno::ESRCH)
    }

    /// Writes the running file atomically.
    pub fn write(&self, deployment_file: &Path) -> io::Result<()> {
        let path = Running::path(deployment_file);
        let text = toml::to_string(self).map_err(io::Error::other)?;
        let new = path.with_extension("toml.new");
        std::fs::write(&new, format!("# Written while the deployment runs.\n{text}"))?;
        std::fs::rename(new, path)
    }

    /// Removes the running file.
    pub fn remove(deployment_file: &Path) {
        // A leftover file is harmless.
        let _ = std::fs::remove_file(Running::path(deployment_file));
    }
}

impl Deployment {
    /// Like [`Deployment::load`], but takes any missing addresses from the running file.
    pub fn load_running(path: &Path, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        let mut deployment = Deployment::load(path, protocol)?;
        let known = deployment.addresses().is_some_and(|all| all.iter().all(|a| a.port() != 0));
        if !known
            && let Some(running) = Running::read(path)
            && running.addresses.len() == deployment.layout().nodes() as usize
        {
            deployment.set_addresses(&running.addresses);
        }
        // Nodes may have moved since. The nodes that own an unreadable membership file report the error.
        deployment.follow(&deployment.directory().unwrap_or_default());
        Ok(deployment)
    }
}
