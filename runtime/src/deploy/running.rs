//! Running files: where a launched deployment's nodes listen, and which of them are down, for `call`, `status` and
//! the like.
//!
//! A launcher writes `NAME.running.toml` beside `NAME.toml` once all nodes have addresses, again when a node ends or
//! is back, and removes it at the end. A file left by a launcher that was killed is overwritten by the next one.

use super::{DeployErrors, Deployment};
use anabranch_core::node::Protocol;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// What a launcher says of the nodes that it keeps running.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    /// Its process.
    pub launcher_pid: u32,
    /// Where nodes listen, by [`NodeIndex`](anabranch_core::node::NodeIndex).
    pub addresses: Vec<SocketAddr>,
    /// How those nodes ended that are not ready again, by name.
    #[serde(default)]
    pub down: BTreeMap<String, String>,
}

impl Running {
    /// Where the running file of a deployment file is.
    pub fn path(deployment_file: &Path) -> PathBuf {
        deployment_file.with_extension("running.toml")
    }

    /// What stands for the deployment file where a launcher runs some nodes only, of which this is the first. Several may.
    pub fn of_some(deployment_file: &Path, node: &str) -> PathBuf {
        deployment_file.with_extension(format!("{node}.toml"))
    }

    /// Reads it; `None` if there is none that can be read.
    pub fn read(deployment_file: &Path) -> Option<Running> {
        toml::from_str(&std::fs::read_to_string(Running::path(deployment_file)).ok()?).ok()
    }

    /// Whether the launcher is still there: one that was killed has left its file.
    pub fn is_live(&self) -> bool {
        let launcher = nix::unistd::Pid::from_raw(self.launcher_pid as i32);
        nix::sys::signal::kill(launcher, None) != Err(nix::errno::Errno::ESRCH)
    }

    /// Writes it. Readers see the old one or the new one.
    pub fn write(&self, deployment_file: &Path) -> io::Result<()> {
        let path = Running::path(deployment_file);
        let text = toml::to_string(self).map_err(io::Error::other)?;
        let new = path.with_extension("toml.new");
        std::fs::write(&new, format!("# Written while the deployment runs.\n{text}"))?;
        std::fs::rename(new, path)
    }

    /// Removes it.
    pub fn remove(deployment_file: &Path) {
        // Nothing depends on it being gone.
        let _ = std::fs::remove_file(Running::path(deployment_file));
    }
}

impl Deployment {
    /// See [`Running::path`]. Kept for programs of release 9982fdd5.
    #[doc(hidden)]
    pub fn running_file(deployment_file: &Path) -> PathBuf {
        Running::path(deployment_file)
    }

    /// See [`Running::write`]. Kept for programs of release 9982fdd5.
    #[doc(hidden)]
    pub fn write_running(&self) -> io::Result<()> {
        let (Some(file), Some(addresses)) = (&self.file, self.addresses()) else { return Ok(()) };
        Running { launcher_pid: std::process::id(), addresses, ..Running::default() }.write(file)
    }

    /// See [`Running::remove`]. Kept for programs of release 9982fdd5.
    #[doc(hidden)]
    pub fn remove_running(&self) {
        if let Some(file) = &self.file {
            Running::remove(file);
        }
    }

    /// Like [`Deployment::load`], with addresses that the file leaves open taken from the running file.
    pub fn load_running(path: &Path, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        let mut deployment = Deployment::load(path, protocol)?;
        let known = deployment.addresses().is_some_and(|all| all.iter().all(|a| a.port() != 0));
        if !known
            && let Some(running) = Running::read(path)
            && running.addresses.len() == deployment.layout().nodes() as usize
        {
            deployment.set_addresses(&running.addresses);
        }
        // Some may have moved since. What cannot be read is told by the nodes that keep it.
        deployment.follow(&deployment.directory().unwrap_or_default());
        Ok(deployment)
    }
}
