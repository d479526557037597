//! What `workers` changes for all targets: a unit, container or pod is a host's process, whose nodes may move to another.

use super::Site;
use super::bundle::hosts_of;
use crate::args::Target;
use crate::exit::{Result, usage};
use anabranch::core::node::{NodeIndex, Protocol};
use anabranch::deploy::{Deployment, DeploymentFile, NodeProcess};
use anabranch::replace::has_disk;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

/// The remedy if the data of a node is not on its host.
pub(super) const MOVE_DATA: &str = "help: `anabranch rescale OLD.toml --to NEW.toml`, with the same `--target`, moves the \
    data. Or stop all nodes, and move their data directories yourself. If the node was replaced, delete its old directory";

/// Whether a target chooses the addresses, so that those of the deployment file are only labels.
pub(super) fn has_containers(target: Option<Target>) -> bool {
    matches!(target, Some(Target::Compose | Target::Kubernetes))
}

/// The processes of a deployment, under the names of their units or containers.
pub(super) fn processes(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    file: &DeploymentFile,
    target: Option<Target>,
) -> Result<Vec<NodeProcess>> {
    if deployment.workers.is_none() {
        return Ok(deployment.processes(protocol));
    }
    let written = Vec::from_iter(deployment.roles.iter().flat_map(|role| hosts_of(file, &role.name)));
    let mut labelled = deployment.clone();
    if !written.is_empty() {
        if let Some(problem) = deployment.lacks_addresses("the hosts of a target") {
            return Err(usage(problem));
        }
        if has_containers(target) {
            // Labels must not depend on the name service, which may give all names the same address.
            let label = |(host, address): (&&str, SocketAddr)| {
                let first = written.iter().position(|other| other == host).unwrap_or_default();
                SocketAddr::from((Ipv4Addr::from_bits(first as u32), address.port()))
            };
            let addresses = deployment.addresses().unwrap_or_default();
            labelled.set_addresses(&Vec::from_iter(written.iter().zip(addresses).map(label)));
        }
    }
    let (mut processes, mut taken) = (labelled.processes(protocol), BTreeMap::new());
    if target == Some(Target::Systemd) && file.get(&["gateway"]).is_some() {
        taken.insert("gateway".to_string(), "[gateway]");
    }
    let hosts = BTreeMap::from_iter(deployment.nodes().into_iter().zip(written));
    for process in &mut processes {
        let host = hosts.get(&process.nodes()[0]).copied().unwrap_or("local");
        let label = host.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        process.name = match has_containers(target) {
            true => format!("host-{label}").trim_end_matches('-').to_string(),
            false => host.to_string(),
        };
        if let Some(other) = taken.insert(process.name.clone(), host) {
            return Err(usage(format!(
                "`{other}` and `{host}` would both be installed as `{}`\n  help: rename the host in `addresses`",
                process.name
            )));
        }
    }
    Ok(processes)
}

impl Site<'_> {
    pub(super) fn has_workers(&self) -> bool {
        self.deployment.workers.is_some()
    }

    /// `text`, or nothing without `workers`.
    pub(super) fn if_workers<'t>(&self, text: &'t str) -> &'t str {
        if self.has_workers() { text } else { "" }
    }

    /// The names of those of `nodes` that cannot start without their data directories.
    pub(super) fn with_disks(&self, nodes: &[NodeIndex]) -> Vec<String> {
        let layout = self.deployment.layout();
        let is_durable = |position| has_disk(self.protocol, self.deployment, position).is_ok();
        let needs_disk =
            |node: &NodeIndex| node.slot().is_some() || layout.position(*node).is_some_and(is_durable);
        nodes.iter().copied().filter(needs_disk).map(|node| self.deployment.node_name(node)).collect()
    }

    /// With `workers`, the shell function `check_placement`, after the target's `functions` that it calls. `place`
    /// names the volume or the host that has the data of a process.
    pub(super) fn placement_check(&self, functions: &str, place: impl Fn(&str) -> String) -> String {
        if !self.has_workers() {
            return String::new();
        }
        let mut homes: Vec<String> = Vec::new();
        for process in &self.processes {
            let place = place(&process.name);
            homes.extend(self.with_disks(&process.nodes()).iter().map(|node| format!("{node}={place}")));
        }
        let homes = homes.join(" ");
        let values = [("functions", functions), ("homes", &homes), ("help", MOVE_DATA)];
        self.fill(include_str!("workers.sh.in"), &values)
    }

    /// Fails if the output directory has the files of containers with `workers`, and the deployment has none. The
    /// scripts for one node in each container do not look for its data in other volumes.
    pub(super) fn refuse_dropping_workers(&self) -> Result<()> {
        if self.has_workers() || !has_containers(self.args.target) {
            return Ok(());
        }
        let path = self.out().join("deployment.toml");
        match DeploymentFile::read(&path).is_ok_and(|old| old.get(&["workers"]).is_some()) {
            true => Err(usage(format!(
                "{} has `workers`, and without that each node gets a new, empty volume\n  \
                 help: `anabranch rescale OLD.toml --to NEW.toml`, with the same `--target`, moves the data. If nothing \
                 is installed, choose another directory with `--out`",
                path.display()
            ))),
            false => Ok(()),
        }
    }
}
