//! Detects nodes that a deployment file with `workers` has moved away from their data, and hosts that it has dropped.

use super::remote::Remote;
use crate::exit::Result;
use crate::operating::platform::Site;
use crate::operating::platform::workers::MOVE_DATA;
use anabranch::deploy::DeploymentFile;
use anyhow::bail;
use std::collections::BTreeMap;
use std::path::Path;

/// Fails if a node would start without its data, or a supervisor would keep running on a dropped host.
pub(super) fn check(site: &Site<'_>, hosts: &[Remote<'_>]) -> Result<()> {
    let installed = hosts
        .iter()
        .filter_map(|host| DeploymentFile::parse(Path::new("deployment.toml"), &host.installed).ok());
    let installed = Vec::from_iter(installed);
    if !site.has_workers() && installed.iter().all(|old| old.get(&["workers"]).is_none()) {
        return Ok(());
    }
    let (kept, mut dropped) = (site.hosts()?.len(), BTreeMap::new());
    for old in &installed {
        dropped
            .extend(site.hosts_with_old(old)?.into_iter().skip(kept).map(|host| (host.name.clone(), host)));
    }
    let mut held = BTreeMap::new();
    for remote in hosts {
        held.insert(remote.host.name.clone(), remote.data_directories()?);
    }
    for (name, host) in dropped {
        let remote = Remote::new(site, host);
        if remote.reach().is_err() {
            eprintln!(
                "warning: {name} is no longer in `addresses`, and cannot be reached. Its nodes must never run again"
            );
            continue;
        }
        if remote.runs_anything()? {
            bail!(
                "{name} is no longer in `addresses`, but still runs nodes, so no node was stopped\n  \
                 help: run `anabranch rescale OLD.toml --to NEW.toml --target ssh`, or first `deploy --stop` with the old file{}",
                site.if_replicas(" and that host's name, once `place --running` has moved its replicas", "")
            );
        }
        held.insert(name, remote.data_directories()?);
    }
    for host in hosts.iter().map(|remote| &remote.host) {
        for node in site.with_disks(&host.nodes).iter().filter(|node| !held[&host.name].contains(node)) {
            if let Some((other, _)) = held.iter().find(|(_, nodes)| nodes.contains(node)) {
                bail!(
                    "the data of {node} is on {other}, not on {}, so no node was stopped\n  {MOVE_DATA}",
                    host.name
                );
            }
        }
    }
    Ok(())
}
