//! Why a data directory cannot be used, and what the operator can do.

use super::checks::{FENCING_COORDINATOR, ORIGIN, SUPERSEDED, copy_mark};
use super::nodes::WITH_REPLICAS;
use crate::deploy::replicas::replica_of;
use crate::wal::{LogError, OpenError};
use anabranch_core::disk::DiskError;
use anabranch_core::wal::RebuildError;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// Why a node's durable state cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The WAL cannot be opened.
    Open(#[source] Box<OpenError>),
    /// The WAL cannot be written. Outputs that were not yet durable are never sent.
    Log(#[from] LogError),
    /// The WAL was read, but this program cannot rebuild the node's state from it.
    Rebuild(#[source] RebuildError),
    /// The node has run before, but its data directory is empty.
    Gone {
        /// The node's name.
        node: String,
        /// The data directory.
        node_dir: PathBuf,
    },
    /// The node has no state, and nobody has said that this is its first start.
    NotFounded {
        /// The node's name.
        node: String,
        /// The deployment's `data_dir`.
        data_dir: PathBuf,
        /// A role that has data there, and that the protocol no longer has.
        removed: Option<String>,
    },
    /// This replica has been removed from its group, or has not been added yet.
    NotMember(String),
    /// This role has data, and the protocol no longer has it.
    RoleRemoved(String),
    /// An `agreed` parameter has another value than at the first start.
    ParamChanged {
        /// The parameter.
        name: &'static str,
        /// The node list.
        list: PathBuf,
    },
    /// The data directory is a copy that was made while the node ran, or after it crashed.
    Copied {
        /// The node's name.
        node: String,
        /// The data directory.
        node_dir: PathBuf,
    },
    /// The state machine of this node has diverged from those of the majority.
    Diverged(String),
    /// This program routes this request, table or state machine differently than the one that stored the data.
    KeysChanged(&'static str),
    /// The node has run here, but this data directory was last used elsewhere.
    Foreign {
        /// The node's name.
        node: String,
        /// The data directory.
        node_dir: PathBuf,
    },
    /// The file `met`, which records the last known incarnations of the node's peers, is damaged.
    Met(PathBuf),
    /// The deployment keeps state in the log service (`storage`), but this directory has state that exists only
    /// locally.
    Original(PathBuf),
    /// The deployment keeps state on local disks, but this directory is only a copy of state in the log service.
    Copy(PathBuf),
    /// The node's state is in the log service, and `anabranch member` has moved the node to this other address.
    Elsewhere(SocketAddr),
    /// In the log service, this deployment name belongs to another protocol.
    NameTaken(String),
    /// The node's fencing coordinator was removed or changed, but this previous fencing coordinator may have fenced the
    /// node's last incarnation.
    Unsettled(String),
    /// The node is configured to use this fencing coordinator, which has left the deployment.
    NoFencingCoordinator(String),
    /// `anabranch rescale` is running, or was interrupted, in this `data_dir`.
    Rescaling(PathBuf),
    /// `anabranch restore` was interrupted in this data directory.
    Restoring(PathBuf),
    /// The role ran with another number of instances or partitions, or has gained or lost `replicas`.
    Resized {
        /// The role's name.
        role: String,
        /// The numbers that the role ran with.
        before: String,
        /// The numbers in the deployment file.
        now: String,
        /// The file that records the previous numbers.
        list: PathBuf,
    },
    /// Another version of the program stored rows in this partition that this version routes to other partitions.
    Rerouted {
        /// The table that has the rows.
        table: &'static str,
        /// The table's role.
        role: &'static str,
        /// The role's number of partitions.
        partitions: u32,
    },
    /// A stored row does not keep an equation of its table.
    BrokenEquation {
        /// The table that has the row.
        table: String,
        /// The equation, as it is written after `where`.
        equation: &'static str,
    },
    /// A peer knows an incarnation of this node that the data directory does not contain.
    Superseded {
        /// This node's name.
        node: String,
        /// The peer's name.
        by: String,
        /// The data directory.
        node_dir: PathBuf,
    },
    /// The deployment's `data_dir` cannot be used.
    Data(PathBuf, #[source] io::Error),
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::Open(error) => write!(f, "{error}"),
            StoreError::Log(error) => write!(f, "{error}"),
            StoreError::Rebuild(error) => write!(f, "{error}"),
            StoreError::Gone { node, node_dir } => write!(
                f,
                "the node's state is gone: {} is empty, but the node has run before, and starting with \
                 empty state may lose acknowledged writes\n  \
                 help: if the volume is not mounted, mount it. If the data directory is lost, run \
                 `anabranch replace DEPLOYMENT {}`\n  \
                 help: restore a copy only if it has the node's last write. Copy it next to the data \
                 directory, then rename it into place",
                node_dir.display(),
                to_replace(node)
            ),
            StoreError::NotFounded { node, data_dir, removed } => {
                write!(
                    f,
                    "the node has no state in {}, and is not known to be new: if it had data before, starting \
                     empty may lose acknowledged writes\n  \
                     help: for the first start of a deployment or role, run `anabranch init DEPLOYMENT` on each host\n  \
                     help: if the volume is not mounted, mount it. If the data is lost, run `anabranch replace \
                     DEPLOYMENT {}`. To add shards or partitions, run `anabranch rescale OLD --to NEW`",
                    data_dir.display(),
                    to_replace(node)
                )?;
                let renamed = "has data here, and this version has no such role: if it was renamed, give it its old name";
                removed.iter().try_for_each(|role| write!(f, "\n  help: `{role}` {renamed}"))
            }
            StoreError::NotMember(replica) => write!(
                f,
                "{replica} is not a member of its group\n  \
                 help: `anabranch place --running` adds it, if the deployment file lists it. If that command has \
                 removed it, stop it where it has a process of its own, and delete its data directories"
            ),
            StoreError::RoleRemoved(role) => write!(
                f,
                "this version has no role `{role}`, whose data would be left behind\n  \
                 help: if it was renamed, give it its old name. If it is removed on purpose, stop its nodes, and move \
                 their directories out of `data_dir`"
            ),
            StoreError::ParamChanged { name, list } => write!(
                f,
                "the `agreed` parameter `{name}` has another value than the deployment has run with\n  \
                 help: put the old value back. Only if the protocol tolerates the change, remove the lines \
                 `agreed.{name}` from {} on each host",
                list.display()
            ),
            StoreError::Copied { node, node_dir } => write!(
                f,
                "{} is a copy that was not made after a graceful stop, so it may lack acknowledged writes\n  \
                 help: run `anabranch replace DEPLOYMENT {}`, if the node can recover from others\n  \
                 help: only if the node has not run since the copy was made, as when a directory is moved after a \
                 crash, confirm that by removing the file `{}` from it",
                node_dir.display(),
                to_replace(node),
                crate::wal::in_use::FILE
            ),
            StoreError::Diverged(node) => write!(
                f,
                "its state machine has diverged from those of the majority\n  \
                 help: run `anabranch replace DEPLOYMENT {}`, and let the node catch up",
                to_replace(node)
            ),
            StoreError::KeysChanged(name) => write!(
                f,
                "this version routes `{name}` differently than the one that stored the data, which would no longer \
                 be found: a `routed by`, a function that it calls, or `Machine::key` has changed\n  \
                 help: return to the earlier routing. Only if no stored data is found by it, remove the file `{}` from \
                 each data directory",
                super::ROUTING
            ),
            StoreError::Original(node_dir) => write!(
                f,
                "{} has state that is not in the log service: the node ran without `storage`, and \
                 starting with `storage` would lose that state\n  \
                 help: remove `storage` from the deployment file; only a new deployment can start to use \
                 it",
                node_dir.display()
            ),
            StoreError::Copy(node_dir) => write!(
                f,
                "{} is only a local copy, which may be out of date: the node ran with `storage`, and its \
                 state is in the log service\n  \
                 help: put `storage` back into the deployment file. Only if the node last ran here, and \
                 this machine has not crashed since, you can remove {} to continue from the copy",
                node_dir.display(),
                copy_mark(node_dir).display()
            ),
            StoreError::Elsewhere(address) => write!(
                f,
                "the node has moved to {address}, and starting it here would take over its state in \
                 `storage` from that process\n  \
                 help: stop any supervisor that starts it here. To run it here, first run `anabranch \
                 member move` (with `--old-is-gone` if no node is running), or `member add` if it was \
                 removed"
            ),
            StoreError::NameTaken(name) => write!(
                f,
                "in this `storage`, the name `{name}` belongs to a deployment of another protocol, and \
                 this start has fenced that deployment's node of the same name\n  \
                 help: restart the fenced node; give this deployment another `name`, and an empty \
                 `data_dir`"
            ),
            StoreError::Unsettled(fencing_coordinator) => write!(
                f,
                "the node last ran with `cut_off`, and exited before {fencing_coordinator}, the fencing coordinator, \
                 had confirmed its last changes: the other nodes may have continued without them\n  \
                 help: start all nodes once more with the `durability` and `cut_off` that this node last \
                 had, stop them together when all are ready, and then change the file. The fencing \
                 coordinator belongs to the first speculative role, so keep the order of roles too\n  \
                 help: if {fencing_coordinator} has never run with `cut_off`, because only this node had that \
                 setting, and there is no `storage`, remove the file `{FENCING_COORDINATOR}` from this node's data \
                 directory"
            ),
            StoreError::NoFencingCoordinator(fencing_coordinator) => write!(
                f,
                "with `cut_off`, the node's responses would wait for {fencing_coordinator}, the fencing coordinator, \
                 which has left the deployment\n  \
                 help: start all nodes without `cut_off`, and add the coordinator again (`anabranch \
                 replace`, `anabranch member add`); then stop all nodes, and set `cut_off`"
            ),
            StoreError::Restoring(node_dir) => write!(
                f,
                "`anabranch restore` was interrupted in {}\n  help: run it again with the archive",
                node_dir.display()
            ),
            StoreError::Rescaling(data) => write!(
                f,
                "`anabranch rescale` is running, or was interrupted, in {0}\n  \
                 help: run it again to complete it, or with `--undo`",
                data.display()
            ),
            StoreError::Resized { role, before, now, .. }
                if before.ends_with(WITH_REPLICAS) != now.ends_with(WITH_REPLICAS) =>
            {
                write!(
                    f,
                    "`{role}` ran as {before}, and the deployment has {now}: its data must be converted\n  \
                     help: stop all nodes, and run `anabranch rescale DEPLOYMENT` with this file. For several hosts, \
                     run `anabranch rescale OLD --to NEW --target TARGET`, where OLD has the earlier `replicas`"
                )
            }
            StoreError::Resized { role, before, now, list } => write!(
                f,
                "`{role}` ran as {before}, and the deployment has {now}: stored rows would be looked up \
                 on the wrong nodes, and majorities would change\n  \
                 help: put the old numbers back, and change partitions or shards with `anabranch rescale OLD --to NEW`. \
                 Only if the protocol tolerates a different number of \
                 instances, remove the lines of `{role}` from {}\n  \
                 help: if the data belongs to another protocol, such as the original of this scaled \
                 protocol, give each protocol a `data_dir` of its own",
                list.display()
            ),
            StoreError::Superseded { node, by, node_dir } => write_superseded(f, node, by, node_dir),
            StoreError::Rerouted { table, role, partitions } => write!(
                f,
                "`{table}` has rows here that belong to other partitions by the `routed by` of this \
                 version, so they would not be found\n  \
                 help: stop all nodes, and move the rows with this version: `anabranch rescale DEPLOYMENT \
                 --partitions {role}={partitions}`. If that is refused, return to the earlier version"
            ),
            StoreError::BrokenEquation { table, equation } => write!(
                f,
                "`{table}` has a stored row for which `{equation}` does not hold. This version relies on that \
                 equation, and would not find the row\n  \
                 help: keep the earlier version, and correct the rows with its rules; or scale the protocol by \
                 another key"
            ),
            StoreError::Met(file) => write!(
                f,
                "{} is damaged; the node needs this file to detect that another node has lost its data \
                 directory\n  \
                 help: check that all other nodes have their own data directories, with volumes mounted, \
                 and then delete the file",
                file.display()
            ),
            StoreError::Foreign { node, node_dir } => write!(
                f,
                "{} is not the data directory that the node has used here: this directory was last used \
                 elsewhere, perhaps in a copy of this deployment or in another one with the same name\n  \
                 help: put the right data directory here, or run `anabranch replace DEPLOYMENT {}`\n  \
                 help: only if this directory has served in this same deployment ever since (for example, \
                 the node moved away and back), remove the file `{ORIGIN}` from it",
                node_dir.display(),
                to_replace(node)
            ),
            StoreError::Data(node_dir, error) => {
                write!(f, "the `data_dir` {} cannot be used: {error}", node_dir.display())
            }
        }
    }
}

/// The name that `replace` takes for a node. It replaces a replica together with its parts.
fn to_replace(node: &str) -> &str {
    replica_of(node).unwrap_or(node)
}

fn write_superseded(f: &mut fmt::Formatter<'_>, node: &str, by: &str, node_dir: &Path) -> fmt::Result {
    if let Some(replica) = replica_of(node) {
        return write!(
            f,
            "{} is outdated: {replica} has been removed from its group, or has run with later data\n  \
             help: if `anabranch place --running` has removed it, give this host the new deployment file, and delete \
             the data directories `{replica}*`\n  \
             help: if it is still a member, run `anabranch replace DEPLOYMENT {replica}`",
            node_dir.display()
        );
    }
    if by == anabranch_core::host::DEPLOYMENT {
        return write!(
            f,
            "{} may not be the node's latest data directory: the node was moved or removed by \
                 `anabranch member`\n  \
                 help: to run the node here again, if it has run nowhere else since, remove the file \
                 `{SUPERSEDED}` from this directory\n  \
                 help: if it has run elsewhere, fetch the data directory from there, or run `anabranch \
                 replace DEPLOYMENT {node}`",
            node_dir.display()
        );
    }
    write!(
        f,
        "{} is not the node's latest data directory, or is incomplete: {by} has seen writes of \
                 the node that this directory lacks, or knows that the node was moved or removed since, \
                 so acknowledged writes may be missing\n  \
                 help: if the latest data directory is lost, or the node never had one, run `anabranch \
                 replace DEPLOYMENT {node}`\n  \
                 help: otherwise put the latest, complete data directory here. Only if this already is \
                 that directory, remove the file `{SUPERSEDED}` from it; the other nodes then check it \
                 again",
        node_dir.display()
    )
}

impl From<OpenError> for StoreError {
    fn from(error: OpenError) -> StoreError {
        StoreError::Open(Box::new(error))
    }
}

impl From<DiskError> for StoreError {
    fn from(error: DiskError) -> StoreError {
        OpenError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_for_a_part_of_a_replica_names_the_replica() {
        let (node, path) = (|| "office.0a.proposer".to_string(), PathBuf::new);
        for error in [
            StoreError::Gone { node: node(), node_dir: path() },
            StoreError::NotFounded { node: node(), data_dir: path(), removed: None },
            StoreError::Copied { node: node(), node_dir: path() },
            StoreError::Diverged(node()),
            StoreError::Foreign { node: node(), node_dir: path() },
            StoreError::Superseded { node: node(), by: "office.0b".into(), node_dir: path() },
        ] {
            assert!(error.to_string().contains("replace DEPLOYMENT office.0a`"), "{error}");
        }
    }
}
