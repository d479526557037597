//! Running files, which tell tools such as `call` and `status` where a deployment's nodes listen and which are down.
//!
//! The supervisor writes `NAME.running.toml` next to `NAME.toml` once all nodes have addresses. It rewrites the file
//! when a node exits or is ready again, and removes it on shutdown. If a supervisor is killed, the next one overwrites
//! its file.

use super::{DeployErrors, Deployment, DeploymentFile};
use anabranch_core::node::Protocol;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use toml_edit::{Array, DocumentMut, Item, Table};

/// The contents of a running file: a supervisor's report on its nodes.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Running {
    /// The supervisor's process id.
    pub supervisor_pid: u32,
    /// Where nodes listen, in the order of [`Deployment::nodes`].
    pub addresses: Vec<SocketAddr>,
    /// The exit reason of each node that is not ready again, by node name.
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
        let file: DocumentMut = std::fs::read_to_string(Running::path(deployment_file)).ok()?.parse().ok()?;
        let addresses = file.get("addresses")?.as_array()?.iter().map(|text| text.as_str()?.parse().ok());
        let down = file.get("down").and_then(Item::as_table_like).into_iter().flat_map(|table| table.iter());
        Some(Running {
            supervisor_pid: file.get("launcher_pid")?.as_integer()?.try_into().ok()?,
            addresses: addresses.collect::<Option<Vec<SocketAddr>>>()?,
            down: down
                .filter_map(|(node, why)| Some((node.to_string(), why.as_str()?.to_string())))
                .collect(),
        })
    }

    /// Whether the supervisor is still running. A killed supervisor leaves its file behind.
    pub fn is_live(&self) -> bool {
        let supervisor = nix::unistd::Pid::from_raw(self.supervisor_pid as i32);
        nix::sys::signal::kill(supervisor, None) != Err(nix::errno::Errno::ESRCH)
    }

    /// Writes the running file atomically.
    pub fn write(&self, deployment_file: &Path) -> io::Result<()> {
        let mut file = DocumentMut::new();
        file.insert("launcher_pid", i64::from(self.supervisor_pid).into());
        file.insert("addresses", Array::from_iter(self.addresses.iter().map(ToString::to_string)).into());
        file.insert("down", Table::from_iter(&self.down).into());
        let text = format!("# Written while the deployment runs.\n{file}");
        crate::wal::replace_file(&Running::path(deployment_file), &text, false)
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
        DeploymentFile::read(path)?.resolve_running(protocol)
    }
}

impl DeploymentFile {
    /// Like [`DeploymentFile::resolve`], but takes any missing addresses from the running file.
    pub fn resolve_running(&self, protocol: &dyn Protocol) -> Result<Deployment, DeployErrors> {
        let mut deployment = self.resolve(protocol)?;
        let known = deployment.addresses().is_some_and(|all| all.iter().all(|a| a.port() != 0));
        if !known
            && let Some(running) = Running::read(self.path())
            && running.addresses.len() == deployment.nodes().len()
        {
            deployment.set_addresses(&running.addresses);
        }
        // Nodes may have moved since. The nodes that own an unreadable membership file report the error.
        deployment.follow(&deployment.directory().unwrap_or_default());
        Ok(deployment)
    }
}
