//! Replaces a node that has lost its durable state: the operator allows it to restart with empty state.
//!
//! - The node sees `replaced()` in its first tick, so that the protocol can recover its state from its peers.
//! - Its incarnation is higher than any earlier one, since ids and peers rely on that order.
//! - Nodes that share fate are replaced together, because the protocol treats them as one. Otherwise one part would
//!   remember what another has forgotten, and the protocol would not be notified. The exception are partitions whose
//!   rows never meet ([`GroupPolicy::is_replaced_alone`]).

use crate::data_dir::{self, Nodes, SUPERSEDED, StoreError};
use crate::deploy::{Deployment, Durability, NodeRef};
use crate::wal::journal::JOURNALS;
use crate::wal::{self, LOCK};
use anabranch_core::disk::{Disk, DiskError};
use anabranch_core::host::GroupPolicy;
use anabranch_core::node::{NodeIndex, NodePosition, Protocol, fate_of};
use anabranch_core::replica::PARTS;
use anabranch_core::wal::journal::{MARKER, Marker};
use anabranch_core::wal::{claim, incarnation, is_new};
use std::fmt;
use std::fs::{self, File, create_dir, remove_dir, rename};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Why a node cannot be replaced.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceError {
    /// The node has no durable state.
    Nothing {
        /// The node's name.
        node: String,
        /// Its data directory, if it has one. The directory counts the node's starts.
        node_dir: Option<PathBuf>,
    },
    /// The node's state is in the log service, so losing a machine does not lose it.
    InLog {
        /// The node's name.
        node: String,
    },
    /// The data directory cannot be used: the node is running, or the disk has failed.
    Store(#[from] StoreError),
}

impl fmt::Display for ReplaceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplaceError::Nothing { node, node_dir } => {
                write!(f, "{node} has no durable state, so it needs no replacement: just start it")?;
                let help = "if its data directory is damaged or rejected, remove this directory first, while \
                     the other nodes keep running";
                node_dir.iter().try_for_each(|node_dir| write!(f, "\n  help: {help}: {}", node_dir.display()))
            }
            ReplaceError::InLog { node } => {
                write!(
                    f,
                    "the state of {node} is in the log service (`storage`), where the node finds it on \
                     any machine: it needs no replacement. If the log service's data is lost, and the \
                     whole deployment is to restart with empty state, empty `data_dir` on all machines"
                )
            }
            ReplaceError::Store(error) => write!(f, "{error}"),
        }
    }
}

impl From<DiskError> for ReplaceError {
    fn from(error: DiskError) -> ReplaceError {
        ReplaceError::Store(error.into())
    }
}

/// How long a node may hold its lock when a supervisor briefly starts it, while retrying another node that shares its
/// fate.
pub const BRIEF_START: Duration = Duration::from_secs(3);

/// Whether a node's data directory has state that the node could still use, and that [`replace`] would discard.
pub fn has_state(deployment: &Deployment, node: impl NodeRef) -> bool {
    let node_dir = deployment.node_dir(node);
    let filled = || wal::open_disk(&node_dir).is_ok_and(|mut disk| !is_new(&mut disk).unwrap_or(false));
    node_dir.is_dir() && !node_dir.join(SUPERSEDED).exists() && filled()
}

/// Fails unless the node has durable state on a local disk.
pub fn has_disk(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
) -> Result<(), ReplaceError> {
    let node = deployment.node_name(position);
    if deployment.durability == Durability::Off || !data_dir::may_lose(protocol, deployment, position) {
        return Err(ReplaceError::Nothing {
            node,
            node_dir: Some(deployment.node_dir(position)).filter(|node_dir| node_dir.is_dir()),
        });
    }
    match deployment.storage {
        Some(_) => Err(ReplaceError::InLog { node }),
        None => Ok(()),
    }
}

/// The nodes that lose their state together with `node`, including itself.
pub fn replaced_together(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    node: NodeIndex,
) -> Vec<NodeIndex> {
    let layout = deployment.layout();
    let policy = layout.position(node).map(|position| GroupPolicy::of(protocol, &layout, position.role));
    match policy.is_some_and(|policy| policy.is_replaced_alone()) {
        true => vec![node],
        false => fate_of(protocol.role_infos, &layout, node),
    }
}

/// The nodes with durable state that are [replaced together](replaced_together) with a node: first those on the node's
/// host, including the node, then the others.
pub fn durable_members(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
) -> (Vec<NodePosition>, Vec<NodePosition>) {
    let (layout, located) = (deployment.layout(), deployment.located());
    let host = |position: NodePosition| located.get(&layout.index(position)).map(|address| address.ip());
    let group = replaced_together(protocol, deployment, layout.index(position));
    let members = group.into_iter().filter_map(|node| layout.position(node));
    members
        .filter(|member| data_dir::may_lose(protocol, deployment, *member))
        .partition(|member| host(*member) == host(position) || deployment.node_dir(*member).is_dir())
}

/// Prepares a node, and the local nodes that are [replaced together](replaced_together) with it, to restart with empty
/// state. None of them may be running.
///
/// Any remaining files of a data directory are moved into a subdirectory. Returns that subdirectory for the node
/// itself, if there is one.
pub fn replace(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
) -> Result<Option<PathBuf>, ReplaceError> {
    has_disk(protocol, deployment, position)?;
    let (positions, _) = durable_members(protocol, deployment, position);
    // A worker also retries its failed nodes.
    let starts_briefly = deployment.workers.is_some()
        || fate_of(protocol.role_infos, &deployment.layout(), deployment.layout().index(position)).len() > 1;
    let kept = start_all_empty(protocol, deployment, &positions, starts_briefly, 0)?;
    Ok(positions.iter().zip(kept).find_map(|(one, aside)| aside.filter(|_| *one == position)))
}

/// Like [`replace`], for a replica: it will get the state from the rest of its group. Its next incarnations are above
/// `least`, which is [what the group reports](anabranch_core::replica::ReplicaStatus::next_incarnation).
pub fn replace_replica(
    deployment: &Deployment,
    replica: NodeIndex,
    least: u64,
) -> Result<Option<PathBuf>, ReplaceError> {
    let unsupported = |why| StoreError::Data(deployment.data_dir.clone(), io::Error::other(why));
    let (protocol, parts) =
        (crate::replicas::replication().map_err(unsupported)?.protocol(), deployment.of_parts(replica));
    let instance = replica.slot().expect("a replica").into();
    let positions = PARTS.map(|role| NodePosition { role, instance, partition: 0 });
    let mut kept = start_all_empty(protocol, &parts, &positions, deployment.workers.is_some(), least)?;
    let list = Nodes::of(&deployment.data_dir)
        .map_err(|error| StoreError::Data(deployment.data_dir.clone(), error))?;
    list.list(&deployment.node_name(replica), data_dir::FOUNDERS, 0)?;
    Ok(kept.pop().flatten())
}

/// Empties several data directories, and returns where the old files of each are.
fn start_all_empty(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    positions: &[NodePosition],
    starts_briefly: bool,
    least: u64,
) -> Result<Vec<Option<PathBuf>>, ReplaceError> {
    // A running node holds its lock. Take all locks before changing anything.
    let until = Instant::now() + BRIEF_START;
    let lock = |one: &NodePosition| loop {
        match wal::open_disk(&deployment.node_dir(*one)) {
            Err(error) if error.op == "lock" && starts_briefly && Instant::now() < until => {
                std::thread::sleep(BRIEF_START / 50)
            }
            disk => return disk,
        }
    };
    let disks: Vec<_> = positions.iter().map(lock).collect::<Result<_, _>>()?;
    positions
        .iter()
        .zip(disks)
        .map(|(one, disk)| start_empty(protocol, deployment, *one, disk, least))
        .collect()
}

/// The name of the journal that has the last records of a data directory, as it does after a crash of its process.
pub(crate) fn journal_of(node_dir: &Path) -> Option<String> {
    Some(Marker::parse(&fs::read(node_dir.join(MARKER)).ok()?)?.journal)
}

/// Copies the node's journal to where its old files will look for it. The original is deleted once no data directory
/// names it, and the replacement could then not be cancelled.
pub(crate) fn keep_journal(data_dir: &Path, node_dir: &Path) -> io::Result<()> {
    let Some(name) = journal_of(node_dir) else { return Ok(()) };
    let [from, to] = [data_dir, node_dir].map(|parent| parent.join(JOURNALS).join(&name));
    let files = fs::read_dir(from)?;
    fs::create_dir_all(&to)?;
    for file in files {
        let file = file?;
        let copy = to.join(file.file_name());
        fs::copy(file.path(), &copy)?;
        File::open(copy)?.sync_all()?;
    }
    wal::sync_directories(&to)
}

/// Empties one node's locked data directory. The directory itself stays, since it may be a mount point or a link to
/// another disk.
fn start_empty(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    position: NodePosition,
    mut disk: Box<dyn Disk>,
    least: u64,
) -> Result<Option<PathBuf>, ReplaceError> {
    let node = deployment.node_name(position);
    let data = |error| StoreError::Data(deployment.data_dir.clone(), error);
    let node_dir = deployment.node_dir(position);
    let own = |error| StoreError::Data(node_dir.clone(), error);
    let begun = Nodes::of(&deployment.data_dir).map_err(data)?;
    let last = incarnation(&mut disk).max(begun.later(&node)).max(least);
    let mut files = disk.list()?;
    files.retain(|name| name != LOCK);
    let mut places = (1..).map(|n| node_dir.join(format!("lost-{n}")));
    let aside = places.find(|place| !place.exists()).expect("numbers do not end");
    let empty = is_new(&mut disk)? && !node_dir.join(SUPERSEDED).exists();
    let moved = |from: &Path, to: &Path| {
        let mut there = files.iter().filter(|name| from.join(name).exists());
        there.try_for_each(|name| rename(from.join(name), to.join(name)))
    };
    if !empty {
        create_dir(&aside).map_err(own)?;
        // A damaged journal may be the reason for the replacement.
        if let Err(error) = keep_journal(&deployment.data_dir, &node_dir) {
            tracing::warn!(%node, "its journal was not kept with its old files: {error}");
        }
    }
    let mut begin = || -> Result<(), ReplaceError> {
        if !empty {
            moved(&node_dir, &aside).and_then(|()| wal::sync_directories(&aside)).map_err(own)?;
        }
        data_dir::draw_origin(&mut disk, &deployment.data_dir, &node)?;
        Ok(claim(&mut disk, &data_dir::identity(protocol, deployment, position), last, true)?)
    };
    if let Err(error) = begin() {
        // For example, the disk is full. Restore the files: the state may be intact, and usable once there is space.
        if !empty {
            moved(&aside, &node_dir).and_then(|()| remove_dir(&aside)).map_err(own)?;
        }
        return Err(error);
    }
    begun.add(&node, last).map_err(data)?;
    Ok((!empty).then_some(aside))
}
