//! Replicas that `anabranch place --running` moves to or from this process while it runs.

use super::{Nodes, Notice, Report, State};
use crate::data_dir::{self, StoreError};
use crate::replace::{ReplaceError, replace_replica};
use crate::replicas::{adopted, with_parts};
use crate::start::security;
use crate::worker::Station;
use anabranch_core::link::directory::Directory;
use anabranch_core::node::NodeIndex;
use anabranch_core::replica::PARTS;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// The tag of the node list's line with the version of the member slot that a replica has taken.
const JOINED: &str = "joined";

impl Nodes {
    /// Starts the replicas that have joined earlier and are not in the deployment file, and lets tools add others.
    pub(super) fn accept_joins(&mut self) {
        if !self.site.deployment.has_replicas() {
            return;
        }
        let stations = Vec::from_iter(self.workers.iter().map(|worker| worker.station.clone()));
        let (directory, given) = (
            self.site.deployment.directory().unwrap_or_default(),
            BTreeSet::from_iter(self.slots.keys().copied()),
        );
        let (given, addresses) =
            (Arc::new(given), Vec::from_iter(stations.iter().map(|station| station.network.address)));
        for station in stations {
            for replica in adopted(&self.site.deployment, &directory, station.network.address) {
                self.adopt(replica, &station);
            }
            let (deployment, notices, given, addresses) =
                (self.site.deployment.clone(), self.notices.clone(), given.clone(), addresses.clone());
            let join = move |replica: NodeIndex, directory: Directory| {
                let name = deployment.node_name(replica);
                if replica.slot().is_none() || deployment.find(&name) != Some(replica) {
                    return Err(format!("{name} is no replica in this process's deployment file"));
                }
                let address = directory.address(replica.0).ok_or_else(|| format!("{name} has no address"))?;
                if !given.contains(&replica)
                    && (deployment.workers.is_none() || !addresses.contains(&address))
                {
                    return Err(format!(
                        "this process has no worker at {address}: restart it with the new deployment file"
                    ));
                }
                security(&deployment, replica).map_err(|error| error.to_string())?;
                notices
                    .send(Notice::Join(replica, directory))
                    .map_err(|_| "this process is stopping".to_string())
            };
            let _ = station.on_join.set(Box::new(join));
        }
    }

    fn adopt(&mut self, replica: NodeIndex, station: &Arc<Station>) {
        if !self.slots.contains_key(&replica) {
            with_parts(replica).for_each(|node| station.add(node, self.site.name(node)));
            self.add(with_parts(replica).map(|node| (node, station)).collect(), false);
        }
    }

    pub(super) fn advance_joins(&mut self, report: &dyn Fn(Report<'_>)) {
        for (replica, directory) in self.joins.clone() {
            match self.join(replica, &directory) {
                Ok(false) => continue,
                Ok(true) => {}
                Err(error) => self.down(replica.part(PARTS[0]), error.to_string(), false, report),
            }
            self.joins.remove(&replica);
        }
    }

    /// Returns false while the parts of an earlier replica in the same member slot still run.
    fn join(&mut self, replica: NodeIndex, directory: &Directory) -> Result<bool, ReplaceError> {
        let (site, name, version) =
            (self.site.clone(), self.site.name(replica), directory.version(replica.0));
        let failed = |error| StoreError::Data(site.deployment.data_dir.clone(), error);
        let list = data_dir::Nodes::of(&site.deployment.data_dir).map_err(failed)?;
        let is_done = list.listed(&name, JOINED).last() >= Some(&version);
        let parts = PARTS.map(|role| replica.part(role));
        let mut is_busy = false;
        for slot in parts.iter().filter_map(|part| self.slots.get(part)).filter(|_| !is_done) {
            if let State::Running(remote) = &slot.state {
                remote.abort();
            }
            is_busy |= matches!(slot.state, State::Running(_) | State::Starting);
        }
        if is_busy {
            return Ok(false);
        }
        let mut stations = self.workers.iter().map(|worker| worker.station.clone());
        stations
            .find(|at| Some(at.network.address) == directory.address(replica.0))
            .inspect(|at| self.adopt(replica, at));
        if !is_done {
            replace_replica(&site.deployment, replica, directory.since(replica.0))?;
            let file = site.deployment.directory_file(replica, site.names.clone());
            let mut known = site.deployment.directory().map_err(failed)?;
            known.merge(directory);
            file.map_or(Ok(()), |file| file.keep(&known)).map_err(failed)?;
            list.list(&name, JOINED, version)?;
            site.local(&self.slots[&replica].station, replica).map_err(failed)?.merge(directory);
            self.boards.add(&self.slots[&replica].board);
            for part in parts {
                if let State::Due(at) = &mut self.slot(part).state {
                    *at = Instant::now();
                }
            }
        }
        Ok(true)
    }

    /// Stops reporting a replica that is not a member, since its host is healthy without it.
    pub(super) fn retire(&mut self, part: NodeIndex, why: String) {
        if self.is_shared() {
            self.boards.remove(&self.site.name(part.whole()));
        }
        self.publish_down(part, why);
    }
}
