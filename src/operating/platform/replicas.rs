//! What `replicas` changes for all targets: a group spans hosts, and only its voting members are awaited.

use super::Site;
use super::workers::has_containers;
use crate::exit::{Result, usage};
use anabranch::core::node::NodeIndex;
use std::collections::{BTreeMap, BTreeSet};

impl Site<'_> {
    /// `with` if any role has `replicas`, and else `without`.
    pub(super) fn if_replicas<'t>(&self, with: &'t str, without: &'t str) -> &'t str {
        if self.deployment.has_replicas() { with } else { without }
    }

    /// Fails if this program, which the target installs, cannot run replicas, or if two of a group share a host.
    pub(super) fn check_replicas(&self) -> Result<()> {
        if self.deployment.has_replicas() && !cfg!(feature = "replicas") {
            return Err(usage(
                "this program was built without support for `replicas`\n  \
                 help: add \"replicas\" to the `features` of `anabranch-cli` in Cargo.toml",
            ));
        }
        let (located, in_containers) = (self.deployment.located(), has_containers(self.args.target));
        if !in_containers && located.values().all(|address| address.ip().is_loopback()) {
            return Ok(());
        }
        let mut seen = BTreeMap::new();
        for process in &self.processes {
            for node in process.nodes() {
                let host = if in_containers { process.name.clone() } else { located[&node].ip().to_string() };
                let Some(other) = seen.insert((node.logical(), host), node) else { continue };
                return Err(usage(format!(
                    "{0}: {1} are on one host, so they would fail together\n  \
                     help: run `anabranch place {0} HOST…` with at least {2} hosts",
                    self.source.path().display(),
                    self.node_names(&[other, node]).join(" and "),
                    self.deployment.replicas_of(node).len()
                )));
            }
        }
        Ok(())
    }

    /// The names of the certificates that the host of `nodes` needs. A replica has that of its node. With `workers`,
    /// any replica may move to the host while its process runs.
    pub(super) fn certificate_holders(&self, nodes: &[NodeIndex]) -> Vec<String> {
        let mut all = if self.has_workers() && !nodes.is_empty() { self.nodes() } else { Vec::new() };
        all.retain(|node| node.slot().is_some());
        let holders = BTreeSet::from_iter(all.iter().chain(nodes).map(|node| node.logical()));
        self.node_names(&Vec::from_iter(holders))
    }
}
