//! Maps the nodes of a plan to replicas: a rescale reads one replica of each old group, and writes all of each new one.

use super::directories::Directories;
use super::error::{RescaleError, Result, refused, storage_error};
use super::members::Members;
use super::read::{Name, recover};
use crate::data_dir::{self, Nodes};
use crate::deploy::replicas::{SUFFIXES, replica_of};
use anabranch_core::replica::{Replication, SLOTS, letter};
use anabranch_core::wal::OpenError;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(super) fn replication() -> Result<&'static dyn Replication> {
    crate::replicas::replication().or_else(|why| refused(why.into()))
}

/// The node and the member slot in the name of a replica, or of one of its data directories.
pub(super) fn split(name: &str) -> Option<(&str, u8)> {
    let replica = replica_of(name)?;
    let found = (0..SLOTS).find_map(|slot| Some((replica.strip_suffix(letter(slot))?, slot)));
    found.filter(|(node, _)| Name::parse(node).is_some())
}

/// The node of the layout that a node, a replica or a data directory stands for.
pub(super) fn logical(name: &str) -> &str {
    split(name).map_or(name, |(node, _)| node)
}

/// The data directories of a node or a replica.
pub(super) fn directories_of(name: &str) -> Vec<String> {
    match split(name) {
        Some(_) => SUFFIXES.map(|suffix| format!("{name}{suffix}")).into(),
        None => vec![name.into()],
    }
}

/// An old replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OldReplica {
    replica: String,
    /// The highest next incarnation of its parts.
    pub incarnation: u64,
    /// What it knows of the end of its group's log, or why it does not count.
    log_end: std::result::Result<Vec<u8>, String>,
}

/// Reads a replica's parts. Fails if they should be stopped, and are not.
pub(super) fn read_replica(
    directories: &Directories<'_>,
    (from, replica): (&str, &str),
    is_stopped: bool,
) -> Result<OldReplica> {
    let list = Nodes::of(directories.data_dir).map_err(storage_error(directories.data_dir.display()))?;
    let (mut incarnation, mut parts) = (0, Vec::new());
    for part in directories_of(replica) {
        let node_dir = directories.data_dir.join(&part);
        if !node_dir.join("node").exists() {
            parts.push(Err(format!("{part} has no data directory")));
            continue;
        }
        let last = anabranch_core::wal::incarnation(&mut crate::wal::Unlocked(node_dir.clone()));
        incarnation = incarnation.max(last + 1);
        parts.push(match recover(directories, (from, &part), is_stopped) {
            Err(RescaleError::Open(part, error)) => match &*error {
                data_dir::StoreError::Open(why) if !matches!(**why, OpenError::Disk(_)) => {
                    Err(format!("{part}: {why}"))
                }
                _ => return Err(RescaleError::Open(part, error)),
            },
            read => {
                let (mut disk, recovered) = read?;
                let checked = data_dir::check_final(&mut disk, Some(&list), &part, &node_dir, true);
                checked.map(|()| recovered).map_err(|error| format!("{part}: {error}"))
            }
        });
    }
    let (replication, [_, acceptor, standby]) = (replication()?, parts.try_into().expect("three parts"));
    let log_end = acceptor.and_then(|acceptor| {
        let log_end =
            replication.log_end(acceptor, standby?).map_err(|error| format!("{replica}: {error}"))?;
        log_end.ok_or_else(|| format!("{replica} is still recovering its state"))
    });
    Ok(OldReplica { replica: replica.into(), incarnation, log_end })
}

/// Given the old replicas of each host, returns for each host the replicas to read, with the commands that they lack.
pub(super) fn choose(
    hosts: &[Vec<OldReplica>],
    members: &Members,
    is_stopped: bool,
) -> Result<Vec<BTreeMap<String, Vec<u8>>>> {
    let mut groups: BTreeMap<&str, BTreeMap<u8, (usize, &OldReplica)>> = BTreeMap::new();
    let mut all =
        Vec::from_iter((0..).zip(hosts).flat_map(|(host, all)| all.iter().map(move |it| (host, it))));
    // A replica that has moved may have left its directories behind.
    all.sort_by_key(|(_, old)| old.incarnation);
    for (host, old @ OldReplica { replica, incarnation, .. }) in all {
        let (node, slot) = split(replica).expect("the name of a replica");
        let group = groups.entry(node).or_default();
        if !members.has_left(replica)
            && *incarnation >= members.since(replica)
            && group.insert(slot, (host, old)).is_some_and(|(_, other)| other.incarnation == *incarnation)
        {
            return refused(format!(
                "two hosts have data directories of {replica}\n  help: remove those with which it does not run"
            ));
        }
    }
    let mut chosen = vec![BTreeMap::new(); hosts.len()];
    for (node, group) in groups {
        let heard = group.iter().filter_map(|(slot, (_, it))| Some((*slot, it.log_end.as_deref().ok()?)));
        let Some((slot, tail)) = replication()?.complete_log(&Vec::from_iter(heard), is_stopped) else {
            let ignored = group.values().filter_map(|(_, old)| old.log_end.as_ref().err());
            let notes = String::from_iter(ignored.map(|why| format!("\n  note: {why}")));
            return refused(format!(
                "no majority of the replicas of {node} has usable data directories here, so acknowledged writes may \
                 be missing{notes}\n  help: rescale with `--target`, so that all hosts take part. Or start the old \
                 deployment, wait until its replicas are ready, and stop it gracefully. If these directories are left \
                 over from an earlier layout, move them away. Nothing was changed"
            ));
        };
        let (host, old) = group[&slot];
        chosen[host].insert(old.replica.clone(), tail);
    }
    Ok(chosen)
}
