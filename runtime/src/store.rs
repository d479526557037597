//! The driver's view of a node's folder: whose it is, recovery, records of rounds, snapshots.
//!
//! The data folder of a deployment has a file `nodes` with the names of all nodes that ever began there. A node that stands in
//! it and finds its own folder empty has lost its state: what it had promised others, it would break. So it does
//! not start, unless it has nothing to lose ([`may_lose`]), or somebody has decided so ([`crate::replace`]).
//!
//! The file also says how many instances and partitions each role had. With other numbers rows would lie where nobody looks for them,
//! and two majorities might have no node in common: so a role with anything durable keeps them ([`crate::rescale`] moves its rows).
//!
//! And it has the number that each start has drawn and left in the node's folder (`origin`). So a folder is refused that last ran elsewhere: in
//! another deployment with the same name, or in a copy of this one.
//!
//! If that list is lost as well, and its launcher has not seen it run, the node begins as if for the first time, and other nodes that remember another life (`met`, in their folders) refuse
//! it ([`Extent`]). The folder notes that (`superseded`), so that it is not tried on those who remember nothing. The same happens to one that
//! was restored from an old copy, or in part.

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

/// Why a node's log cannot be read or written.
#[derive(Debug)]
pub enum StoreError {
    /// It cannot be opened.
    Open(Box<OpenError>),
    /// It cannot be written: what was not stable will never leave.
    Log(LogError),
    /// It was read, but this program cannot go on from it.
    Rebuild(RebuildError),
    /// The node ran before, and its folder is empty.
    Gone {
        /// Its name.
        node: String,
        /// The folder.
        folder: PathBuf,
    },
    /// The node has run here, and this folder last ran elsewhere.
    Foreign {
        /// Its name.
        node: String,
        /// The folder.
        folder: PathBuf,
    },
    /// The file is damaged that says which lives of other nodes it has met.
    Met(PathBuf),
    /// The deployment keeps folders in logs, and this one holds state that is in none.
    Original(PathBuf),
    /// The deployment keeps folders on disks, and this one is a copy of what is in a log.
    Copy(PathBuf),
    /// Its folder is in a log, and `anabranch member` has put the node at this other address.
    Elsewhere(SocketAddr),
    /// Its logs have folders of another protocol under this name of a deployment.
    NameTaken(String),
    /// It last ran under this arbiter, which may have cut it off, and is to run without.
    Unsettled(String),
    /// It is to run under this arbiter, which has left.
    NoArbiter(String),
    /// Rows of a role were on their way from folder to folder.
    Rescaling(PathBuf),
    /// The role ran with another number of instances or partitions.
    Resized {
        /// Its name.
        role: String,
        /// As it ran.
        before: String,
        /// What the deployment says.
        now: String,
        /// Where that is noted.
        list: PathBuf,
    },
    /// Another version of the program has put rows into this partition that this one looks for in others.
    Rerouted {
        /// Their table.
        table: &'static str,
        /// Its role.
        role: &'static str,
        /// How many partitions that has.
        partitions: u32,
    },
    /// Another node knows a life of this one that its folder does not.
    Superseded {
        /// Its name.
        node: String,
        /// Which one that is.
        by: String,
        /// The folder.
        folder: PathBuf,
    },
    /// The deployment's data folder cannot be used.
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

/// In the data folder while rows move from folder to folder.
pub(crate) const RESCALING: &str = "rescaling";

/// In a node's folder: who knows a life of the node that is not in it.
pub(crate) const SUPERSEDED: &str = "superseded";

/// In a node's folder: the arbiter of its last life, if that had one.
const ARBITER: &str = "arbiter";

/// In a node's folder: the last life of each other node that it has met.
const MET: &str = "met";

/// In a node's folder: a number that its last start has drawn.
const ORIGIN: &str = "origin";
/// How many of them a folder remembers.
const ORIGINS: usize = 100;

/// In the folder of a partition: the fingerprint of the program that last ran there.
const VERSION: &str = "version";

/// In the folder of a node that speculates: the names of all nodes, in the order in which its records number them.
const NUMBERS: &str = "numbers";

/// In a node's folder, during a start with other [`NUMBERS`]: the last life that served was settled. One that fails to start is not.
const RENUMBERING: &str = "renumbering";

/// In the list of nodes: an origin with which a node was refused by others.
const REFUSED: &str = "refused";

/// What a file [`MET`] says of nodes with these names; `None` if it is damaged.
fn lives(file: &str, names: &[String]) -> Option<BTreeMap<u32, Life>> {
    let life = |line: &str| {
        let (name, numbers) = line.split_once(' ')?;
        let node = names.iter().position(|known| known == name)?;
        // Earlier versions wrote fewer.
        let mut numbers = numbers.split(' ').map_while(|number| number.parse().ok());
        let [incarnation, boot, seat, epoch, record] = std::array::from_fn(|_| numbers.next().unwrap_or(0));
        Some((node as u32, Life { incarnation, boot, seat, stable: Extent { epoch, record } }))
    };
    Some(unsummed(file)?.lines().filter_map(life).collect())
}

/// Has a node forget the lives of a role's nodes.
pub(crate) fn forget_lives(mut disk: Box<dyn Disk>, role: &str) -> Result<(), DiskError> {
    let file = read_note(&mut disk, MET)?;
    let Some(text) = file.as_deref().and_then(unsummed) else { return Ok(()) };
    let others = text.split_inclusive('\n').filter(|line| line.split('.').next() != Some(role));
    write_note(&mut disk, MET, &summed(&others.collect::<String>()))
}

/// Judges a folder as the other nodes of its data folder would: for who passes its rows on without meeting them.
pub(crate) fn judge(deployment: &Deployment, seat: Seat, extent: Extent) -> Result<(), StoreError> {
    let (names, me) = (deployment.node_names(), deployment.layout().index(seat).0);
    let knows_more = |name: &&String| {
        let met = fs::read_to_string(deployment.data_dir.join(name).join(MET)).unwrap_or_default();
        lives(&met, &names).is_some_and(|lives| lives.get(&me).is_some_and(|life| extent.lacks(life.stable)))
    };
    let Some(by) = names.iter().find(knows_more).cloned() else { return Ok(()) };
    Err(StoreError::Superseded { node: deployment.seat_name(seat), by, folder: deployment.node_dir(seat) })
}

/// An arbiter's decision takes all that a node has written since, which is right only if nobody was told anything without that arbiter. So a
/// node leaves one only when there is nothing left to decide.
pub(crate) fn follow_arbiter(disk: &mut Box<dyn Disk>, arbiter: Option<String>) -> Result<(), StoreError> {
    match (read_note(disk, ARBITER)?, arbiter) {
        (before, now) if before == now => Ok(()),
        (Some(before), _) if !is_settled(disk) => Err(StoreError::Unsettled(before)),
        (_, None) => Ok(disk.remove(ARBITER).and_then(|()| disk.sync_dir())?),
        (_, Some(now)) => Ok(write_note(disk, ARBITER, &now)?),
    }
}

/// Gives a folder a new origin, which only this data folder knows.
pub(crate) fn draw_origin(disk: &mut Box<dyn Disk>, data: &Path, node: &str) -> Result<(), StoreError> {
    let begun = Nodes::of(data).map_err(|error| StoreError::Data(data.to_owned(), error))?;
    let origin = crate::transport::fresh_boot();
    // In this order, or a crash between the two would make it foreign.
    begun.list(node, ORIGIN, origin)?;
    let all = [origin].into_iter().chain(origins(disk)?).take(ORIGINS);
    Ok(write_note(disk, ORIGIN, &all.map(|origin| origin.to_string()).collect::<Vec<_>>().join(" "))?)
}

/// Refuses a folder that is not among those with which the node has served here, if there are any.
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
        // `replace` made it, and then the node ran with another one: on a volume that was mounted over it, say.
        true if unused && known.last() != Some(&origin) => Err(StoreError::Gone { node, folder }),
        false if known.iter().any(|origin| !refused.contains(origin)) => {
            Err(StoreError::Foreign { node, folder })
        }
        _ => Ok(()),
    }
}

/// Those of a folder's last starts, the latest first.
fn origins(disk: &mut Box<dyn Disk>) -> Result<Vec<u64>, DiskError> {
    Ok(read_note(disk, ORIGIN)?
        .unwrap_or_default()
        .split(' ')
        .map_while(|origin| origin.parse().ok())
        .collect())
}

/// Beside a folder that is a copy of what is in a log, and is made anew at each start.
fn copy_mark(folder: &Path) -> PathBuf {
    folder.with_added_extension("copy")
}

/// A folder is the original or a copy from its beginning.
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

/// In the [`signpost`] of a node: where it listens, and in a further line the change of its seat, if no node could be told of that.
const ADDRESS: &str = "address";

/// Works on the small folder, beside a node's own in the logs, that says where the node has moved. Whoever opens a folder in a log takes it from
/// its owner: so this cannot stand in the node's own, and other nodes would tell of it too late.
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
    // Nothing reads it again.
    let _ = fs::remove_dir_all(copy);
    Ok(done?)
}

/// From now on a node's folder in a log is opened at this address only.
pub(crate) fn place(
    deployment: &Deployment,
    seat: Seat,
    address: SocketAddr,
    untold: &Directory,
) -> Result<(), StoreError> {
    let text = format!("{address}\n{untold}");
    let write = |disk: &mut _| Ok(write_note(disk, ADDRESS, &text).err());
    // A start that looks at it meanwhile makes the write fail, and a service manager tries one after the other.
    let mut tries = 0;
    while let Some(error) = signpost(deployment, seat, write)? {
        tries += 1;
        if tries == 20 {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Fails if a node was [`place`]d elsewhere. Gives what it has to tell the others itself.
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

/// Whose a node's folder is.
pub(crate) fn identity(protocol: &dyn Protocol, deployment: &Deployment, seat: Seat) -> Identity {
    Identity {
        deployment: deployment.name.clone(),
        protocol: protocol.name().to_string(),
        node: deployment.seat_name(seat),
        catalog: Catalog::of(protocol, seat.role).encode(),
    }
}

/// Whether others count on what is in a node's folder: durable rows, or an arbiter's decisions.
pub(crate) fn may_lose(protocol: &dyn Protocol, deployment: &Deployment, seat: Seat) -> bool {
    !Catalog::of(protocol, seat.role).is_empty()
        || deployment.arbiter(protocol) == Some(deployment.layout().index(seat))
}

/// Fails if a node that is known to have run has no folder any more. Makes nothing: that would be in the way of the folder that is brought back.
/// Whoever starts a node again `has_seen` it run, and knows that when the list of nodes is gone, too.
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
    // Then the deployment file is wrong, and the node says so.
    let role = &deployment.roles[usize::from(seat.role)];
    let is_resized = || {
        Nodes::of(&deployment.data_dir)
            .is_ok_and(|begun| begun.size(&role.name).is_some_and(|was| was != size(role)))
    };
    if gone && !is_resized() { Err(StoreError::Gone { node, folder }) } else { Ok(()) }
}

/// A node's folder, and the least incarnation that may begin there. Fails if the node has lost its state.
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
        // In this order: who stands among the nodes has a folder.
        if new {
            claim(&mut disk, &identity, 0, false)?;
        }
        begun.add(&node, 0).map_err(data)?;
    }
    // Also without anything durable: by what it has met elsewhere, it would have healthy nodes end.
    if deployment.storage.is_none() && !(begun_before && new) {
        check_origin(&mut disk, &begun, &node, &folder)?;
    }
    match read_note(&mut disk, SUPERSEDED)? {
        _ if begun_before && new && !forgets => Err(StoreError::Gone { node, folder }),
        Some(by) if !forgets => {
            // A full disk takes the file, but not its text.
            let by = if by.is_empty() { "another node".into() } else { by };
            Err(StoreError::Superseded { node, by, folder })
        }
        // Without anything to lose it only has to be later than before.
        Some(_) => Ok((disk, begun.later(&node))),
        None if begun_before && new => {
            // Its role may have had durable rows once: others keep what they took from those lives.
            let incarnation = begun.later(&node);
            begun.add(&node, incarnation).map_err(data)?;
            claim(&mut disk, &identity, incarnation.saturating_sub(1), false)?;
            Ok((disk, incarnation))
        }
        None => Ok((disk, 0)),
    }
}

/// An incarnation that is later than those of a lost folder: minutes since 2025. No node starts that often, and the 24 bits
/// that ids have for it last until 2056.
pub(crate) fn fresh_incarnation() -> u64 {
    let begin = SystemTime::UNIX_EPOCH + Duration::from_secs(1_735_689_600);
    SystemTime::now().duration_since(begin).unwrap_or_default().as_secs() / 60
}

/// What the least incarnation grows by each time that a node begins anew: more than the node starts in between.
const STARTS: u64 = 1000;

/// How often a role is there, as the list of nodes has it.
fn size(role: &RoleDeployment) -> String {
    format!("{} instances with {} partitions each", role.instances, role.partitions)
}

/// The names of the nodes that have begun in a data folder, one a line. Who began anew has a further line, with the least incarnation
/// that it had then: minutes alone are too few for one that loses its folder again soon.
pub(crate) struct Nodes {
    path: PathBuf,
    names: String,
}

impl Nodes {
    pub fn of(data: &Path) -> io::Result<Nodes> {
        let path = data.join("nodes");
        let names = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            // All nodes of a machine share it: damage must not keep those from starting whose folders are whole.
            read => String::from_utf8_lossy(&read?).into_owned(),
        };
        Ok(Nodes { path, names })
    }

    /// Whether a node has begun here. If the list is damaged, any may have.
    pub fn has(&self, node: &str) -> bool {
        let written = |c: char| c.is_alphanumeric() || "_.: \n".contains(c);
        self.lines(node).next().is_some() || !self.names.chars().all(written)
    }

    /// An incarnation that is later than those of a node whose folder is lost, once more perhaps.
    pub fn later(&self, node: &str) -> u64 {
        let before = self.lines(node).filter_map(|least| least.parse::<u64>().ok()).max();
        before.map_or(0, |least| least + STARTS).max(fresh_incarnation())
    }

    fn lines(&self, node: &str) -> impl Iterator<Item = &str> {
        let named = move |line: &&str| line.split(' ').next() == Some(node);
        self.names.lines().filter(named).map(|line| line.split_once(' ').map_or("", |(_, least)| least))
    }

    /// The origins of some kind that are listed for a node, in order.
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

    /// How many partitions each instance of a role had.
    pub fn partitions(&self, role: &str) -> Option<u32> {
        self.size(role)?.split(' ').nth(3)?.parse().ok()
    }

    /// Notes how often a role is there.
    pub fn set_size(&self, role: &RoleDeployment) -> io::Result<()> {
        self.add(&format!("{}: {}", role.name, size(role)), 0)
    }

    /// Durable when this returns. Nodes of one machine do so side by side: a line is one write.
    pub fn add(&self, node: &str, least: u64) -> io::Result<()> {
        let data = self.path.parent().expect("a file in a folder");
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

/// Rows are short if image and log have fewer bytes than this for each.
const SHORT_ROW: u64 = 256;

pub(crate) struct Store {
    wal: Wal,
    recovered: Option<Recovered>,
    incarnation: u64,
    replaced: bool,
    rounds: u64,
    node: String,
    /// The folder that it has opened, for a last note: another one may be in its place by then.
    folder: Box<dyn Disk>,
    data_dir: PathBuf,
    contested: bool,
    /// Whether an arbiter may yet take records from its last life.
    unsettled: bool,
    /// Whether nodes had other numbers when it last speculated.
    renumbered: bool,
    /// Of all nodes, by number. Numbers are others when the deployment has grown.
    names: Vec<String>,
    /// What the file [`MET`] said at the start.
    met: BTreeMap<u32, Life>,
    /// The small files beside the log that stay.
    notes: BTreeMap<&'static str, String>,
    extent: Extent,
}

impl Store {
    /// Opens a node's folder; `wake` is called from another thread when records have become stable.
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
        // One that follows it already has to run, so that the arbiter can join.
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
            // A log's stores have each record in memory until its segment goes, with much around it. And what is written ahead, or again to
            // an old file, would cost them the same once more.
            snapshot_bytes = snapshot_bytes.min(2 << 20);
            log = LogOptions { segment_bytes: 2 * snapshot_bytes, reserve_bytes: 0 };
        }
        let options = WalOptions { log, snapshot_bytes, incarnation, delay: deployment.syncs.delay };
        let identity = identity(protocol, deployment, seat);
        let mut folder = disk.beside()?;
        let (recovered, wal) = Wal::open(disk, &identity, options, Box::new(wake))?;
        // All nodes of a machine share the list, so a full disk under it stops none.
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

    /// The lives of other nodes that earlier ones of this node have met.
    pub fn met(&self) -> BTreeMap<u32, Life> {
        self.met.clone()
    }

    /// Keeps them for later ones.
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

    /// Refuses rows that an earlier version has routed in another way. Those of this version lie where its rules look, whatever it declares.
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

    /// Whether the node may run elsewhere by now, with the same state: what this one says counts if its log took a record since.
    pub fn contested(&self) -> bool {
        self.contested
    }

    /// Whether the node lost its state and was let begin without.
    pub fn replaced(&self) -> bool {
        self.replaced
    }

    /// Another node knows a life of this one that is not in this folder. One in a log is not marked: that life has it now, as a rule.
    pub fn supersede(&mut self, by: &str) {
        if self.contested {
            return;
        }
        // Under its name at once: a full disk may take no more than that.
        let folder = &mut self.folder;
        let marked = folder.create(SUPERSEDED).and_then(|()| folder.sync_dir());
        let noted = marked.and_then(|()| folder.write(SUPERSEDED, 0, by.as_bytes()));
        if let Err(error) = noted.and_then(|()| folder.sync(SUPERSEDED)) {
            tracing::error!(node = %self.node, "marking the data directory as out of date may have failed: {error}");
        }
        // Or the right folder would be taken for another deployment's, and its message says what to do then.
        if let (Ok(origins), Ok(begun)) = (origins(folder), Nodes::of(&self.data_dir)) {
            // One that had met nobody may have had several starts.
            let mut all = origins.into_iter().take(if self.met.is_empty() { ORIGINS } else { 1 });
            let _ = all.try_for_each(|origin| begun.list(&self.node, REFUSED, origin));
        }
    }

    /// Brings a fresh node to the state of the log.
    /// If it speculates, gives what it needs for that.
    pub fn recover(
        &mut self,
        protocol: &dyn Protocol,
        seat: Seat,
        node: &mut dyn Node,
        speculates: bool,
    ) -> Result<Option<(Past, Vec<(u64, u64)>)>, StoreError> {
        let Some(recovered) = self.recovered.take() else { return Ok(None) };
        // A cut may take the records that have made earlier ones certain.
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
            // It replaces what the other version wrote.
            self.wal.want_snapshot();
        }
        Ok(past.map(|past| (past, ends)))
    }

    /// Notes the numbers that nodes have from now on. This is a start's last step, so that one which is refused leaves the way back open.
    pub fn keep_numbers(&mut self, speculates: bool) -> Result<(), StoreError> {
        let names = self.names.join("\n");
        if speculates && self.notes.get(NUMBERS) != Some(&names) {
            // The log's thread only warns if it cannot write a note, and without this one the next start may be refused.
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

    /// Appends a round's record, and gives its number.
    pub fn append(&mut self, record: &mut Vec<u8>) -> u64 {
        self.rounds += 1;
        self.wal.append(self.rounds, record)
    }

    /// Begins to write what was appended.
    pub fn sync(&mut self) {
        self.wal.sync();
    }

    /// The last record that is stable.
    pub fn stable(&mut self) -> Result<u64, StoreError> {
        Ok(self.wal.poll()?)
    }

    pub fn waiting_bytes(&self) -> usize {
        self.wal.unstable_bytes()
    }

    /// How long the write that is under way has taken.
    pub fn busy_for(&self) -> Duration {
        self.wal.busy_for()
    }

    /// What there is to say if the last snapshot failed.
    pub fn warning(&self) -> Option<String> {
        self.wal.no_snapshot().map(|error| format!("the snapshot failed, so its WAL keeps growing: {error}"))
    }

    /// The file that is told its durable events.
    pub fn sync_before_snapshots(&mut self, told: std::sync::Arc<File>) {
        self.wal.sync_before_snapshots(told);
    }

    /// Whether the log has grown enough for a snapshot, and none is under way.
    pub fn wants_snapshot(&self, coming: u64) -> bool {
        self.wal.wants_snapshot(coming)
    }

    /// Replaces the records up to this one by an image of the node. Short rows are written down at once, which takes less time and memory
    /// than copying them. A fork shares long values, so their image is made of one, on a thread of its own.
    pub fn snapshot(&mut self, node: &dyn Node, record: u64) {
        if self.contested {
            // A replicated log is kept from the beginning of its oldest file on.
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

    /// An end after which all records are gone that come after this one.
    pub fn end_at(self, record: u64) -> Result<(), StoreError> {
        Ok(self.wal.end(End::At(record))?)
    }

    /// An orderly end; `settled` is [`Host::settled`](anabranch_core::host::Host::settled).
    pub fn close(mut self, settled: Option<u64>) -> Result<(), StoreError> {
        self.wal.flush()?;
        Ok(self.wal.end(settled.map_or(End::Orderly, End::Settled))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that loses its folder twice within a minute, and started often in between, is later than before all the same.
    #[test]
    fn each_beginning_is_later() {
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
