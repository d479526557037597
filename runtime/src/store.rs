//! The driver's view of a node's data directory: ownership checks, recovery, WAL records and snapshots.
//!
//! A deployment's `data_dir` has a file `nodes`, the *node list*, which records:
//! - Every node that has started there. A listed node with an empty data directory has lost its state, and would break
//!   its promises to its peers. It starts only if it has nothing to lose ([`may_lose`]), or after [`crate::replace`].
//! - Each role's numbers of instances and partitions. With other numbers, rows would be looked up on the wrong nodes
//!   and two majorities might not intersect, so a role with durable state must keep them ([`crate::rescale`] moves its
//!   rows).
//! - The *origin* of each start: a random number that is also written to the data directory. It detects a directory
//!   that was last used in another deployment with the same name, or in a copy of this one.
//!
//! If the node list is lost too, and the supervisor has not seen the node run, the node starts as if for the first
//! time. Peers that remember another incarnation (in their file `met`) then reject it ([`Extent`]). They also reject a
//! node that was restored from an old or partial copy. The rejected directory gets the file `superseded`, so that the
//! node cannot go on to join peers that remember nothing.

use crate::deploy::{Deployment, Durability, RoleDeployment};
use crate::storage::{self, End, Identity, LogError, OpenError, Recovered, Wal, WalOptions};
use crate::storage::{read_note, summed, unsummed, write_note};
use anabranch_core::disk::{Disk, DiskError};
use anabranch_core::log::{Catalog, LogOptions, Past, RebuildError, check_owner, claim, is_new, is_settled};
use anabranch_core::node::{Node, Protocol, Seat};
use anabranch_core::session::directory::Directory;
use anabranch_core::session::extent::{Extent, Life};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Why a node's durable state cannot be read or written.
#[derive(Debug)]
pub enum StoreError {
    /// The WAL cannot be opened.
    Open(Box<OpenError>),
    /// The WAL cannot be written. Outputs that were not yet durable are never sent.
    Log(LogError),
    /// The WAL was read, but this program cannot rebuild the node's state from it.
    Rebuild(RebuildError),
    /// The node has run before, but its data directory is empty.
    Gone {
        /// The node's name.
        node: String,
        /// The data directory.
        folder: PathBuf,
    },
    /// The node has run here, but this data directory was last used elsewhere.
    Foreign {
        /// The node's name.
        node: String,
        /// The data directory.
        folder: PathBuf,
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
    /// The node's arbiter was removed or changed, but this previous arbiter may have fenced the node's last
    /// incarnation.
    Unsettled(String),
    /// The node is configured to use this arbiter, which has left the deployment.
    NoArbiter(String),
    /// `anabranch rescale` is running, or was interrupted, in this `data_dir`.
    Rescaling(PathBuf),
    /// The role ran with another number of instances or partitions.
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
    /// A peer knows an incarnation of this node that the data directory does not contain.
    Superseded {
        /// This node's name.
        node: String,
        /// The peer's name.
        by: String,
        /// The data directory.
        folder: PathBuf,
    },
    /// The deployment's `data_dir` cannot be used.
    Data(PathBuf, io::Error),
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::Open(error) => write!(f, "{error}"),
            StoreError::Log(error) => write!(f, "{error}"),
            StoreError::Rebuild(error) => write!(f, "{error}"),
            StoreError::Gone { node, folder } => write!(
                f,
                "the node's state is gone: {} is empty, but the node has run before, and starting with \
                 empty state may lose acknowledged writes\n  \
                 help: if the volume is not mounted, mount it. If the data directory is lost, run \
                 `anabranch replace DEPLOYMENT {node}`\n  \
                 help: restore a copy only if it has the node's last write: an older copy is not always \
                 detected. Copy it next to the data directory, then rename it into place",
                folder.display()
            ),
            StoreError::Original(folder) => write!(
                f,
                "{} has state that is not in the log service: the node ran without `storage`, and \
                 starting with `storage` would lose that state\n  \
                 help: remove `storage` from the deployment file; only a new deployment can start to use \
                 it",
                folder.display()
            ),
            StoreError::Copy(folder) => write!(
                f,
                "{} is only a local copy, which may be out of date: the node ran with `storage`, and its \
                 state is in the log service\n  \
                 help: put `storage` back into the deployment file. Only if the node last ran here, and \
                 this machine has not crashed since, you can remove {} to continue from the copy",
                folder.display(),
                copy_mark(folder).display()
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
            StoreError::Unsettled(arbiter) => write!(
                f,
                "the node last ran with `cut_off`, and exited before {arbiter}, the fencing coordinator, \
                 had confirmed its last changes: the other nodes may have continued without them\n  \
                 help: start all nodes once more with the `durability` and `cut_off` that this node last \
                 had, stop them together when all are ready, and then change the file. The fencing \
                 coordinator belongs to the first speculative role, so keep the order of roles too\n  \
                 help: if {arbiter} has never run with `cut_off`, because only this node had that \
                 setting, and there is no `storage`, remove the file `{ARBITER}` from this node's data \
                 directory"
            ),
            StoreError::NoArbiter(arbiter) => write!(
                f,
                "with `cut_off`, the node's responses would wait for {arbiter}, the fencing coordinator, \
                 which has left the deployment\n  \
                 help: start all nodes without `cut_off`, and add the coordinator again (`anabranch \
                 replace`, `anabranch member add`); then stop all nodes, and set `cut_off`"
            ),
            StoreError::Rescaling(data) => write!(
                f,
                "`anabranch rescale` is running, or was interrupted, in {0}\n  \
                 help: if it is not running, move the data directories in {0}/before-rescaling back into \
                 {0}, remove {0}/{RESCALING}, and run it again",
                data.display()
            ),
            StoreError::Resized { role, before, now, list } => write!(
                f,
                "`{role}` ran as {before}, and the deployment has {now}: stored rows would be looked up \
                 on the wrong nodes, and majorities would change\n  \
                 help: put the old numbers back; `anabranch rescale DEPLOYMENT --partitions {role}=N` \
                 then changes the partitions, unless the protocol is sharded. Only if it tolerates a different number of \
                 instances, remove the lines of `{role}` from {}\n  \
                 help: if the data belongs to another protocol, such as the original of this scaled \
                 protocol, give each protocol a `data_dir` of its own",
                list.display()
            ),
            StoreError::Superseded { node, by, folder } if by == anabranch_core::host::DEPLOYMENT => write!(
                f,
                "{} may not be the node's latest data directory: the node was moved or removed by \
                 `anabranch member`\n  \
                 help: to run the node here again, if it has run nowhere else since, remove the file \
                 `{SUPERSEDED}` from this directory\n  \
                 help: if it has run elsewhere, fetch the data directory from there, or run `anabranch \
                 replace DEPLOYMENT {node}`",
                folder.display()
            ),
            StoreError::Superseded { node, by, folder } => write!(
                f,
                "{} is not the node's latest data directory, or is incomplete: {by} has seen writes of \
                 the node that this directory lacks, or knows that the node was moved or removed since, \
                 so acknowledged writes may be missing\n  \
                 help: if the latest data directory is lost, or the node never had one, run `anabranch \
                 replace DEPLOYMENT {node}`\n  \
                 help: otherwise put the latest, complete data directory here. Only if this already is \
                 that directory, remove the file `{SUPERSEDED}` from it; the other nodes then check it \
                 again",
                folder.display()
            ),
            StoreError::Rerouted { table, role, partitions } => write!(
                f,
                "`{table}` has rows here that belong to other partitions by the `routed by` of this \
                 version, so they would not be found\n  \
                 help: stop all nodes, and move the rows with this version: `anabranch rescale DEPLOYMENT \
                 --partitions {role}={partitions}`. If that is refused, return to the earlier version"
            ),
            StoreError::Met(file) => write!(
                f,
                "{} is damaged; the node needs this file to detect that another node has lost its data \
                 directory\n  \
                 help: check that all other nodes have their own data directories, with volumes mounted, \
                 and then delete the file",
                file.display()
            ),
            StoreError::Foreign { node, folder } => write!(
                f,
                "{} is not the data directory that the node has used here: this directory was last used \
                 elsewhere, perhaps in a copy of this deployment or in another one with the same name\n  \
                 help: put the right data directory here, or run `anabranch replace DEPLOYMENT {node}`\n  \
                 help: only if this directory has served in this same deployment ever since (for example, \
                 the node moved away and back), remove the file `{ORIGIN}` from it",
                folder.display()
            ),
            StoreError::Data(folder, error) => {
                write!(f, "the `data_dir` {} cannot be used: {error}", folder.display())
            }
        }
    }
}
impl std::error::Error for StoreError {}

impl From<LogError> for StoreError {
    fn from(error: LogError) -> StoreError {
        StoreError::Log(error)
    }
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

/// Marker in `data_dir` while `rescale` moves rows between data directories.
pub(crate) const RESCALING: &str = "rescaling";

/// File in a data directory: names the peer that knows an incarnation which the directory lacks.
pub(crate) const SUPERSEDED: &str = "superseded";

/// File in a data directory: the arbiter of the last incarnation, if it had one.
const ARBITER: &str = "arbiter";

/// File in a data directory: the last known incarnation of each peer.
const MET: &str = "met";

/// File in a data directory: the origins, random numbers generated by its most recent starts.
const ORIGIN: &str = "origin";
/// The number of origins that a data directory keeps.
const ORIGINS: usize = 100;

/// File in a partition's data directory: the fingerprint of the program that last ran there.
const VERSION: &str = "version";

/// File in a speculating node's data directory: all node names, in the order in which its records number them.
const NUMBERS: &str = "numbers";

/// Marker in a data directory during a start that changes [`NUMBERS`]. It records that the last incarnation that served
/// was settled, because an incarnation that fails to start is not.
const RENUMBERING: &str = "renumbering";

/// Tag in the node list for an origin with which a node was rejected by its peers.
const REFUSED: &str = "refused";

/// Parses a [`MET`] file, and keeps the entries of the nodes in `names`. Returns `None` if the file is damaged.
fn lives(file: &str, names: &[String]) -> Option<BTreeMap<u32, Life>> {
    let life = |line: &str| {
        let (name, numbers) = line.split_once(' ')?;
        let node = names.iter().position(|known| known == name)?;
        // Older files have fewer numbers per line.
        let mut numbers = numbers.split(' ').map_while(|number| number.parse().ok());
        let [incarnation, boot, seat, epoch, record] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
        Some((node as u32, Life { incarnation, boot, seat, stable: Extent { epoch, record } }))
    };
    Some(unsummed(file)?.lines().filter_map(life).collect())
}

/// Removes the incarnations of `role`'s nodes from a node's [`MET`] file.
pub(crate) fn forget_lives(mut disk: Box<dyn Disk>, role: &str) -> Result<(), DiskError> {
    let file = read_note(&mut disk, MET)?;
    let Some(text) = file.as_deref().and_then(unsummed) else { return Ok(()) };
    let others = text.split_inclusive('\n').filter(|line| line.split('.').next() != Some(role));
    write_note(&mut disk, MET, &summed(&others.collect::<String>()))
}

/// Checks a node's durable position against the [`MET`] files in the same `data_dir`, as its peers would in a
/// handshake. For tools that move the node's rows offline.
pub(crate) fn judge(deployment: &Deployment, seat: Seat, extent: Extent) -> Result<(), StoreError> {
    let (names, me) = (deployment.node_names(), deployment.layout().index(seat).0);
    let knows_more = |name: &&String| {
        let met = fs::read_to_string(deployment.data_dir.join(name).join(MET)).unwrap_or_default();
        lives(&met, &names).is_some_and(|lives| lives.get(&me).is_some_and(|life| extent.lacks(life.stable)))
    };
    let Some(by) = names.iter().find(knows_more).cloned() else { return Ok(()) };
    Err(StoreError::Superseded { node: deployment.seat_name(seat), by, folder: deployment.node_dir(seat) })
}

/// Records the node's arbiter, or fails if the arbiter changes before the last incarnation is settled.
///
/// Fencing discards everything that the node wrote after the arbiter's decision, which is safe only if no output was
/// released without that arbiter. So a node may leave an arbiter only when nothing is left to decide.
pub(crate) fn follow_arbiter(disk: &mut Box<dyn Disk>, arbiter: Option<String>) -> Result<(), StoreError> {
    match (read_note(disk, ARBITER)?, arbiter) {
        (before, now) if before == now => Ok(()),
        (Some(before), _) if !is_settled(disk) => Err(StoreError::Unsettled(before)),
        (_, None) => Ok(disk.remove(ARBITER).and_then(|()| disk.sync_dir())?),
        (_, Some(now)) => Ok(write_note(disk, ARBITER, &now)?),
    }
}

/// Generates a new origin for a data directory, and records it in the node list of `data`.
pub(crate) fn draw_origin(disk: &mut Box<dyn Disk>, data: &Path, node: &str) -> Result<(), StoreError> {
    let begun = Nodes::of(data).map_err(|error| StoreError::Data(data.to_owned(), error))?;
    let origin = crate::transport::fresh_boot();
    // List the origin first. Otherwise a crash between the two writes would make the directory look foreign.
    begun.list(node, ORIGIN, origin)?;
    let all = [origin].into_iter().chain(origins(disk)?).take(ORIGINS);
    Ok(write_note(disk, ORIGIN, &all.map(|origin| origin.to_string()).collect::<Vec<_>>().join(" "))?)
}

/// Rejects a data directory whose origin is not among those with which the node has served here, if there are any.
fn check_origin(
    disk: &mut Box<dyn Disk>,
    begun: &Nodes,
    node: &str,
    folder: &Path,
) -> Result<(), StoreError> {
    let Some(&origin) = origins(disk)?.first() else { return Ok(()) };
    let (known, refused) = (begun.listed(node, ORIGIN), begun.listed(node, REFUSED));
    let unused = !disk.list()?.iter().any(|name| name.ends_with(".log"));
    let (node, folder) = (node.to_owned(), folder.to_owned());
    match known.contains(&origin) {
        // `replace` created this directory, but the node then ran with another one, such as a volume mounted over it.
        true if unused && known.last() != Some(&origin) => Err(StoreError::Gone { node, folder }),
        false if known.iter().any(|origin| !refused.contains(origin)) => {
            Err(StoreError::Foreign { node, folder })
        }
        _ => Ok(()),
    }
}

/// The origins of a data directory's most recent starts, latest first.
fn origins(disk: &mut Box<dyn Disk>) -> Result<Vec<u64>, DiskError> {
    Ok(read_note(disk, ORIGIN)?
        .unwrap_or_default()
        .split(' ')
        .map_while(|origin| origin.parse().ok())
        .collect())
}

/// The marker file next to a data directory that is only a copy of state in the log service. Each start recreates such
/// a copy.
fn copy_mark(folder: &Path) -> PathBuf {
    folder.with_added_extension("copy")
}

/// Fails if `storage` was added or removed: a data directory is either the original or a copy for its whole lifetime.
fn check_storage(deployment: &Deployment, folder: &Path) -> Result<(), StoreError> {
    match (deployment.storage.is_some(), copy_mark(folder).exists()) {
        (false, true) => Err(StoreError::Copy(folder.to_owned())),
        (true, false) if !is_new(&mut storage::open_disk(folder)?)? => {
            Err(StoreError::Original(folder.to_owned()))
        }
        (true, false) => File::create(copy_mark(folder))
            .and_then(|mark| mark.sync_all())
            .and_then(|()| storage::sync_directories(&copy_mark(folder)))
            .map_err(|error| StoreError::Data(deployment.data_dir.clone(), error)),
        _ => Ok(()),
    }
}

/// File in a node's [`signpost`]: the node's address, then the change to its member slot if no node could be notified
/// of it.
const ADDRESS: &str = "address";

/// Runs `work` on the node's signpost: a small, separate directory in the log service that records where the node has
/// moved.
///
/// The address cannot be in the node's own directory, because opening a directory in the log service fences its current
/// owner. Peers would report the move too late.
fn signpost<T: Default>(
    deployment: &Deployment,
    seat: Seat,
    work: impl FnOnce(&mut Box<dyn Disk>) -> Result<T, DiskError>,
) -> Result<T, StoreError> {
    let Some(logs) = &deployment.storage else { return Ok(T::default()) };
    let name = format!("{}.{ADDRESS}", deployment.seat_name(seat));
    let copy = deployment.data_dir.join(format!("{name}-{}", std::process::id()));
    let disk = storage::open_in_log(logs, &format!("{}/{name}", deployment.name), &copy);
    let done = disk.and_then(|mut disk| work(&mut disk));
    // The local copy is never read again.
    let _ = fs::remove_dir_all(copy);
    Ok(done?)
}

/// Records that the node's state in the log service may be opened only at `address`.
pub(crate) fn place(
    deployment: &Deployment,
    seat: Seat,
    address: SocketAddr,
    untold: &Directory,
) -> Result<(), StoreError> {
    let text = format!("{address}\n{untold}");
    let write = |disk: &mut _| Ok(write_note(disk, ADDRESS, &text).err());
    // A concurrent start that reads the signpost makes the write fail, and a service manager restarts the node
    // repeatedly.
    let mut tries = 0;
    while let Some(error) = signpost(deployment, seat, write)? {
        tries += 1;
        if tries == 20 {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Fails if the node was [`place`]d at another address. Returns the membership change that the node must announce
/// itself.
pub(crate) fn check_place(
    deployment: &Deployment,
    seat: Seat,
    here: SocketAddr,
) -> Result<Directory, StoreError> {
    check_storage(deployment, &deployment.node_dir(seat))?;
    let text = signpost(deployment, seat, |disk| read_note(disk, ADDRESS))?.unwrap_or_default();
    let (address, untold) = text.split_once('\n').unwrap_or((&text, ""));
    match address.parse() {
        Ok(address) if address != here => Err(StoreError::Elsewhere(address)),
        _ => Ok(untold.parse::<Directory>().unwrap_or_default().change_of(deployment.layout().index(seat).0)),
    }
}

/// The owner of a node's data directory.
pub(crate) fn identity(protocol: &dyn Protocol, deployment: &Deployment, seat: Seat) -> Identity {
    Identity {
        deployment: deployment.name.clone(),
        protocol: protocol.name().to_string(),
        node: deployment.seat_name(seat),
        catalog: Catalog::of(protocol, seat.role).encode(),
    }
}

/// Whether the node has state that others depend on: durable rows, or an arbiter's decisions.
pub(crate) fn may_lose(protocol: &dyn Protocol, deployment: &Deployment, seat: Seat) -> bool {
    !Catalog::of(protocol, seat.role).is_empty()
        || deployment.arbiter(protocol) == Some(deployment.layout().index(seat))
}

/// Fails if a node that is known to have run has lost its data directory. Creates nothing, since a new directory would
/// obstruct a restore.
///
/// A supervisor that restarts the node sets `has_seen`, so that the check works even if the node list is lost too.
pub(crate) fn check_present(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    seat: Seat,
    has_seen: bool,
) -> Result<(), StoreError> {
    if deployment.durability == Durability::Off || deployment.storage.is_some() {
        return Ok(());
    }
    let (folder, node) = (deployment.node_dir(seat), deployment.seat_name(seat));
    let is_empty = |folder: &Path| match fs::read_dir(folder) {
        Ok(mut files) => files.all(|file| file.is_ok_and(|file| file.file_name() == storage::LOCK)),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    let is_listed = || Nodes::of(&deployment.data_dir).is_ok_and(|begun| begun.has(&node));
    let gone = match may_lose(protocol, deployment, seat) {
        false => has_seen && is_empty(&deployment.data_dir),
        true => is_empty(&folder) && (has_seen || is_listed()),
    };
    // If the role was resized, the deployment file is wrong, and the node reports that error instead.
    let role = &deployment.roles[usize::from(seat.role)];
    let is_resized = || {
        Nodes::of(&deployment.data_dir)
            .is_ok_and(|begun| begun.size(&role.name).is_some_and(|was| was != size(role)))
    };
    if gone && !is_resized() { Err(StoreError::Gone { node, folder }) } else { Ok(()) }
}

/// Opens a node's data directory, and returns it with the lowest incarnation that may start there. Fails if the node
/// has lost its state.
pub(crate) fn folder(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    seat: Seat,
) -> Result<(Box<dyn Disk>, u64), StoreError> {
    let (folder, node) = (deployment.node_dir(seat), deployment.seat_name(seat));
    let data = |error| StoreError::Data(deployment.data_dir.clone(), error);
    let begun = Nodes::of(&deployment.data_dir).map_err(data)?;
    let (forgets, role) = (!may_lose(protocol, deployment, seat), &deployment.roles[usize::from(seat.role)]);
    match begun.size(&role.name) {
        _ if Catalog::of(protocol, seat.role).is_empty() => {}
        None => begun.set_size(role).map_err(data)?,
        Some(before) if before == size(role) => {}
        Some(before) => {
            let (role, before, now) = (role.name.clone(), before.to_string(), size(role));
            return Err(StoreError::Resized { role, before, now, list: begun.path });
        }
    }
    check_storage(deployment, &folder)?;
    check_present(protocol, deployment, seat, false)?;
    let mut disk = match &deployment.storage {
        None => storage::open_disk(&folder)?,
        Some(logs) => storage::open_in_log(logs, &format!("{}/{node}", deployment.name), &folder)?,
    };
    let identity = identity(protocol, deployment, seat);
    check_owner(&mut disk, &identity).map_err(|error| match deployment.storage {
        Some(_) => StoreError::NameTaken(deployment.name.clone()),
        None => error.into(),
    })?;
    let (begun_before, new) = (begun.has(&node), is_new(&mut disk)?);
    if !begun_before {
        // Claim the directory first, so that every listed node has one.
        if new {
            claim(&mut disk, &identity, 0, false)?;
        }
        begun.add(&node, 0).map_err(data)?;
    }
    // Check nodes without durable state too: a foreign `met` file would make healthy peers exit.
    if deployment.storage.is_none() && !(begun_before && new) {
        check_origin(&mut disk, &begun, &node, &folder)?;
    }
    match read_note(&mut disk, SUPERSEDED)? {
        _ if begun_before && new && !forgets => Err(StoreError::Gone { node, folder }),
        Some(by) if !forgets => {
            // On a full disk, the file may exist without its text.
            let by = if by.is_empty() { "another node".into() } else { by };
            Err(StoreError::Superseded { node, by, folder })
        }
        // A node with nothing to lose only needs a higher incarnation than before.
        Some(_) => Ok((disk, begun.later(&node))),
        None if begun_before && new => {
            // The role may once have had durable rows, and peers keep what they received from those incarnations.
            let incarnation = begun.later(&node);
            begun.add(&node, incarnation).map_err(data)?;
            claim(&mut disk, &identity, incarnation.saturating_sub(1), false)?;
            Ok((disk, incarnation))
        }
        None => Ok((disk, 0)),
    }
}

/// An incarnation higher than any in a lost data directory: the minutes since the start of 2025. No node starts that
/// often, and the 24 bits that ids reserve for the incarnation last until 2056.
pub(crate) fn fresh_incarnation() -> u64 {
    let begin = SystemTime::UNIX_EPOCH + Duration::from_secs(1_735_689_600);
    SystemTime::now().duration_since(begin).unwrap_or_default().as_secs() / 60
}

/// How much the lowest incarnation grows at each restart with empty state. Must exceed the number of starts in between.
const STARTS: u64 = 1000;

/// A role's size, in the format of the node list.
fn size(role: &RoleDeployment) -> String {
    format!("{} instances with {} partitions each", role.instances, role.partitions)
}

/// The node list: the nodes that have started in a `data_dir`, one per line. Each restart with empty state adds a line
/// with the node's lowest incarnation, because the clock alone is too coarse if the node soon loses its data directory
/// again.
pub(crate) struct Nodes {
    path: PathBuf,
    names: String,
}

impl Nodes {
    pub fn of(data: &Path) -> io::Result<Nodes> {
        let path = data.join("nodes");
        let names = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            // All nodes of a machine share this file, so damage to it must not stop nodes whose directories are intact.
            read => String::from_utf8_lossy(&read?).into_owned(),
        };
        Ok(Nodes { path, names })
    }

    /// Whether `node` has started here. If the list is damaged, any node may have.
    pub fn has(&self, node: &str) -> bool {
        let written = |c: char| c.is_alphanumeric() || "_.: \n".contains(c);
        self.lines(node).next().is_some() || !self.names.chars().all(written)
    }

    /// An incarnation higher than any that `node` has had, even if it has lost its data directory repeatedly.
    pub fn later(&self, node: &str) -> u64 {
        let before = self.lines(node).filter_map(|least| least.parse::<u64>().ok()).max();
        before.map_or(0, |least| least + STARTS).max(fresh_incarnation())
    }

    fn lines(&self, node: &str) -> impl Iterator<Item = &str> {
        let named = move |line: &&str| line.split(' ').next() == Some(node);
        self.names.lines().filter(named).map(|line| line.split_once(' ').map_or("", |(_, least)| least))
    }

    /// The origins that are listed for `node` under the tag `kind`, oldest first.
    fn listed(&self, node: &str, kind: &str) -> Vec<u64> {
        self.lines(&format!("{node}.{kind}")).filter_map(|origin| origin.parse().ok()).collect()
    }

    fn list(&self, node: &str, kind: &str, origin: u64) -> Result<(), StoreError> {
        self.add(&format!("{node}.{kind}"), origin)
            .map_err(|error| StoreError::Data(self.path.clone(), error))
    }

    fn size(&self, role: &str) -> Option<&str> {
        self.names.lines().rev().find_map(|line| line.strip_prefix(role)?.strip_prefix(": "))
    }

    /// The recorded number of partitions per instance of `role`.
    pub fn partitions(&self, role: &str) -> Option<u32> {
        self.size(role)?.split(' ').nth(3)?.parse().ok()
    }

    /// Records a role's numbers of instances and partitions.
    pub fn set_size(&self, role: &RoleDeployment) -> io::Result<()> {
        self.add(&format!("{}: {}", role.name, size(role)), 0)
    }

    /// Appends a line and fsyncs it. The nodes of a machine append concurrently, so each line is a single write.
    pub fn add(&self, node: &str, least: u64) -> io::Result<()> {
        let data = self.path.parent().expect("the node list has a parent directory");
        fs::create_dir_all(data)?;
        let mut file = OpenOptions::new().create(true).append(true).open(&self.path)?;
        let least = if least > 0 { format!(" {least}") } else { String::new() };
        // A full disk may have torn the last line.
        let torn = fs::read(&self.path)?.last().is_some_and(|last| *last != b'\n');
        file.write_all(format!("{}{node}{least}\n", if torn { "\n" } else { "" }).as_bytes())?;
        file.sync_all()?;
        storage::sync_directories(data)
    }
}

/// Rows count as short if the snapshot and the WAL together have fewer than this many bytes per row.
const SHORT_ROW: u64 = 256;

pub(crate) struct Store {
    wal: Wal,
    recovered: Option<Recovered>,
    incarnation: u64,
    replaced: bool,
    rounds: u64,
    node: String,
    /// An open handle to the data directory, for writing [`SUPERSEDED`]: by then the path may name another directory.
    folder: Box<dyn Disk>,
    data_dir: PathBuf,
    contested: bool,
    /// Whether an arbiter may still discard records of the last incarnation.
    unsettled: bool,
    /// Whether nodes were numbered differently when this node last speculated.
    renumbered: bool,
    /// All node names, by node number. The numbers change when the deployment grows.
    names: Vec<String>,
    /// The contents of [`MET`] at startup.
    met: BTreeMap<u32, Life>,
    /// The small files next to the WAL that must be preserved.
    notes: BTreeMap<&'static str, String>,
    extent: Extent,
}

impl Store {
    /// Opens a node's data directory. `wake` is called from another thread when records become durable.
    pub fn open(
        protocol: &dyn Protocol,
        deployment: &Deployment,
        seat: Seat,
        wake: impl Fn() + Send + 'static,
    ) -> Result<Store, StoreError> {
        if deployment.data_dir.join(RESCALING).exists() {
            return Err(StoreError::Rescaling(deployment.data_dir.clone()));
        }
        let (mut disk, incarnation) = folder(protocol, deployment, seat)?;
        let (contested, names) = (deployment.storage.is_some(), deployment.node_names());
        let (before, arbiter) = (read_note(&mut disk, ARBITER)?, deployment.arbiter_of(protocol, seat));
        // A node that already uses this arbiter must be able to run, so that the arbiter can rejoin.
        if let Some(arbiter) = arbiter.as_ref().filter(|_| arbiter != before)
            && !deployment.present_nodes().iter().any(|node| names[node.0 as usize] == *arbiter)
        {
            return Err(StoreError::NoArbiter(arbiter.clone()));
        }
        let unsettled =
            before.is_some() && !is_settled(&mut disk) && read_note(&mut disk, RENUMBERING)?.is_none();
        let renumbered = read_note(&mut disk, NUMBERS)?.is_some_and(|before| before != names.join("\n"));
        if renumbered && arbiter.is_some() && !unsettled && !contested {
            write_note(&mut disk, RENUMBERING, "")?;
        }
        follow_arbiter(&mut disk, arbiter)?;
        let mut notes = BTreeMap::new();
        for name in [MET, ARBITER, VERSION, NUMBERS] {
            notes.extend(read_note(&mut disk, name)?.map(|text| (name, text)));
        }
        let met = notes.get(MET).map_or(Some(BTreeMap::new()), |file| lives(file, &names));
        let met = met.ok_or_else(|| StoreError::Met(deployment.node_dir(seat).join(MET)))?;
        let (mut log, mut snapshot_bytes) = (LogOptions::default(), deployment.limits.snapshot_bytes);
        if contested {
            // The log service keeps each record in memory, with much overhead, until its segment is deleted.
            // Preallocating or reusing a file would cost it that memory again.
            snapshot_bytes = snapshot_bytes.min(2 << 20);
            log = LogOptions { segment_bytes: 2 * snapshot_bytes, reserve_bytes: 0 };
        }
        let options = WalOptions { log, snapshot_bytes, incarnation, delay: deployment.syncs.delay };
        let identity = identity(protocol, deployment, seat);
        let mut folder = disk.beside()?;
        let (recovered, wal) = Wal::open(disk, &identity, options, Box::new(wake))?;
        // All nodes of a machine share the node list, so a full disk under it must not stop them.
        if !contested && let Err(error) = draw_origin(&mut folder, &deployment.data_dir, &identity.node) {
            tracing::warn!(node = %identity.node, "this start could not be recorded in the file `nodes`: {error}");
        }
        if let Some(cut) = &recovered.cut {
            tracing::warn!(node = %identity.node, ?cut, "the WAL's torn tail was truncated");
        }
        let (incarnation, rounds) = (recovered.incarnation, recovered.tick);
        let may_lose = may_lose(protocol, deployment, seat);
        Ok(Store {
            wal,
            incarnation,
            replaced: recovered.replaced,
            extent: if may_lose { Extent::of(&recovered.ends) } else { Extent::default() },
            rounds,
            recovered: Some(recovered),
            node: identity.node,
            folder,
            data_dir: deployment.data_dir.clone(),
            contested,
            unsettled,
            renumbered,
            names,
            met,
            notes,
        })
    }

    /// The peers' incarnations that earlier incarnations of this node have seen.
    pub fn met(&self) -> BTreeMap<u32, Life> {
        self.met.clone()
    }

    /// Persists the peers' incarnations for later incarnations of this node.
    pub fn keep_met(&mut self, lives: &BTreeMap<u32, Life>) {
        let line = |(node, life): (&u32, &Life)| {
            let Life { incarnation, boot, seat, stable: Extent { epoch, record } } = life;
            format!("{} {incarnation} {boot} {seat} {epoch} {record}\n", self.names[*node as usize])
        };
        self.note(MET, summed(&lives.iter().map(line).collect::<String>()));
    }

    fn note(&mut self, name: &'static str, text: String) {
        self.notes.insert(name, text.clone());
        self.wal.note(name, text);
    }

    /// Fails if another version of the program routed the stored rows differently. Rows that this version wrote are
    /// always where its rules look for them, whatever routing it declares.
    pub fn check_routing(
        &mut self,
        protocol: &dyn Protocol,
        seat: Seat,
        partitions: u32,
        node: &dyn Node,
    ) -> Result<(), StoreError> {
        let version = format!("{:016x}", protocol.fingerprint());
        if partitions > 1 && self.notes.get(VERSION) != Some(&version) {
            if let Some(table) = crate::rescale::misplaced(protocol, seat, partitions, node) {
                return Err(StoreError::Rerouted {
                    table,
                    role: protocol.roles()[usize::from(seat.role)],
                    partitions,
                });
            }
            self.note(VERSION, version);
        }
        Ok(())
    }

    pub fn extent(&self) -> Extent {
        self.extent
    }

    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Whether the node may have been started elsewhere on the same state. If so, an output is valid only once the WAL
    /// has accepted a later record.
    pub fn contested(&self) -> bool {
        self.contested
    }

    /// Whether the node lost its state and was allowed to restart with empty state.
    pub fn replaced(&self) -> bool {
        self.replaced
    }

    /// Marks the data directory as out of date, because the peer `by` knows an incarnation that it lacks. State in the
    /// log service is not marked, since that incarnation usually owns it now.
    pub fn supersede(&mut self, by: &str) {
        if self.contested {
            return;
        }
        // Create the file under its final name: a full disk may accept only the directory entry.
        let folder = &mut self.folder;
        let marked = folder.create(SUPERSEDED).and_then(|()| folder.sync_dir());
        let noted = marked.and_then(|()| folder.write(SUPERSEDED, 0, by.as_bytes()));
        if let Err(error) = noted.and_then(|()| folder.sync(SUPERSEDED)) {
            tracing::error!(node = %self.node, "marking the data directory as out of date may have failed: {error}");
        }
        // Mark these origins as rejected. Otherwise the correct directory would look foreign, with a misleading error
        // message.
        if let (Ok(origins), Ok(begun)) = (origins(folder), Nodes::of(&self.data_dir)) {
            // A directory that has met no peer may have had several starts.
            let mut all = origins.into_iter().take(if self.met.is_empty() { ORIGINS } else { 1 });
            let _ = all.try_for_each(|origin| begun.list(&self.node, REFUSED, origin));
        }
    }

    /// Rebuilds a new node's state from the WAL. If the node speculates, returns the history that it needs for
    /// rollbacks.
    pub fn recover(
        &mut self,
        protocol: &dyn Protocol,
        seat: Seat,
        node: &mut dyn Node,
        speculates: bool,
    ) -> Result<Option<(Past, Vec<(u64, u64)>)>, StoreError> {
        let Some(recovered) = self.recovered.take() else { return Ok(None) };
        // Fencing may discard the records that committed earlier ones.
        let uncertain = || recovered.is_uncertain() || self.unsettled && recovered.names_others();
        if speculates && self.renumbered && uncertain() {
            return Err(StoreError::Rebuild(RebuildError::Uncertain));
        }
        let ends = recovered.ends.clone();
        let (dropped, past) = match speculates {
            true => recovered.rebuild_past(protocol, seat.role, node).map(|(d, past)| (d, Some(past))),
            false => recovered.rebuild(protocol, seat.role, node).map(|dropped| (dropped, None)),
        }
        .map_err(StoreError::Rebuild)?;
        if !dropped.is_empty() {
            for what in dropped {
                tracing::warn!("another version of the program wrote this data directory: {what}");
            }
            // The snapshot replaces what the other version wrote.
            self.wal.want_snapshot();
        }
        Ok(past.map(|past| (past, ends)))
    }

    /// Records the current node numbering. This is the last step of a start, so that the change can be reverted after a
    /// rejected start.
    pub fn keep_numbers(&mut self, speculates: bool) -> Result<(), StoreError> {
        let names = self.names.join("\n");
        if speculates && self.notes.get(NUMBERS) != Some(&names) {
            // The WAL thread only warns if it cannot write a file, and without this file the next start may be
            // rejected.
            if !self.contested {
                write_note(&mut self.folder, NUMBERS, &names)?;
            }
            self.note(NUMBERS, names);
        }
        if !self.contested && read_note(&mut self.folder, RENUMBERING)?.is_some() {
            self.folder.remove(RENUMBERING).and_then(|()| self.folder.sync_dir())?;
        }
        Ok(())
    }

    /// Appends a round's record, and returns its number.
    pub fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        self.rounds += 1;
        self.wal.append(self.rounds, record)
    }

    /// Starts writing the appended records.
    pub fn sync(&mut self) {
        self.wal.sync();
    }

    /// The number of the last durable record.
    pub fn stable(&mut self) -> Result<u64, StoreError> {
        Ok(self.wal.poll()?)
    }

    pub fn waiting_bytes(&self) -> usize {
        self.wal.unstable_bytes()
    }

    /// How long the write in flight has taken so far.
    pub fn busy_for(&self) -> Duration {
        self.wal.busy_for()
    }

    /// A warning if the last snapshot failed.
    pub fn warning(&self) -> Option<String> {
        self.wal.no_snapshot().map(|error| format!("the snapshot failed, so its WAL keeps growing: {error}"))
    }

    /// Sets the file that receives the node's durable events. It is fsynced before a snapshot replaces their records.
    pub fn sync_before_snapshots(&mut self, told: std::sync::Arc<File>) {
        self.wal.sync_before_snapshots(told);
    }

    /// Whether the WAL has grown enough for a snapshot, and none is in progress.
    pub fn wants_snapshot(&self, coming: u64) -> bool {
        self.wal.wants_snapshot(coming)
    }

    /// Replaces the records up to `record` with a snapshot of the node.
    ///
    /// Short rows are encoded immediately, which takes less time and memory than copying them. Otherwise the node is
    /// forked, which shares long values, and the fork is encoded on another thread.
    pub fn snapshot(&mut self, node: &dyn Node, record: u64) {
        if self.contested {
            // The replicated log is kept only from the start of the oldest file, so rewrite the small files.
            self.notes.iter().for_each(|(name, text)| self.wal.note(name, text.clone()));
        }
        let round = self.rounds - (self.wal.last() - record);
        if self.wal.replayed_bytes() < SHORT_ROW * node.durable_rows() as u64 {
            let mut pieces = Vec::new();
            node.snapshot(&mut |piece| pieces.push(piece.to_vec()));
            self.wal.snapshot(record, round, Box::new(move |put| pieces.iter().for_each(|piece| put(piece))));
        } else {
            let fork = node.fork();
            self.wal.snapshot(record, round, Box::new(move |put| fork.snapshot(put)));
        }
    }

    pub fn writes_and_syncs(&self) -> (u64, u64) {
        let stats = self.wal.stats();
        (stats.groups, stats.groups + stats.snapshots)
    }

    /// Closes the WAL, and discards all records after `record`.
    pub fn end_at(self, record: u64) -> Result<(), StoreError> {
        Ok(self.wal.end(End::At(record))?)
    }

    /// Closes the WAL gracefully. `settled` is [`Host::settled`](anabranch_core::host::Host::settled).
    pub fn close(mut self, settled: Option<u64>) -> Result<(), StoreError> {
        self.wal.flush()?;
        Ok(self.wal.end(settled.map_or(End::Orderly, End::Settled))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The incarnation grows even if a node loses its data directory twice in a minute, with many starts in between.
    #[test]
    fn incarnation_grows_after_each_loss() {
        let data = std::env::temp_dir().join(format!("anabranch-nodes-{}", std::process::id()));
        let nodes = || Nodes::of(&data).expect("readable");
        nodes().add("store.1", 0).expect("written");
        let first = nodes().later("store.1");
        nodes().add("store.1", first).expect("written");
        nodes().add("store.10", first + 5 * STARTS).expect("written");
        assert!(nodes().has("store.10") && !nodes().has("store"));
        assert_eq!(nodes().later("store.1"), first + STARTS);
        fs::remove_dir_all(data).expect("removed");
    }
}
