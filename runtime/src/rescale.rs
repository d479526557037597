//! Changes a role's number of partitions offline, and moves durable rows to the partitions that `routed ..` then names.
//!
//! 1. All data directories are read and checked.
//! 2. The new directories are written under `rescaling`.
//! 3. The old directories are moved to `before-rescaling`, and kept. An existing `before-rescaling` becomes
//!    `before-rescaling.1`, and so on.
//! 4. The new directories take their places.
//!
//! Ids from `unique()` contain the node's number in the layout, which changes. So every node of the deployment restarts
//! with a higher incarnation than any node has had.
//!
//! No `logged` message may be in flight to or from the role, because it is addressed by partition number. The role's
//! nodes then need not remember which messages they have received: later incarnations restart the numbering.
//!
//! Not supported: rescaling running nodes; state machines, which cannot be partitioned; and durable events that a
//! crashed node has not yet delivered to the application (stop the nodes gracefully).

use crate::deploy::{Deployment, Durability, RoleDeployment};
use crate::start;
use crate::storage::{FsDisk, LogError};
use crate::store::{self, Nodes, StoreError};
use anabranch_core::disk::Disk;
use anabranch_core::log::{Catalog, Log, LogOptions, RebuildError, Recovered, claim};
use anabranch_core::node::{
    Node, NodeIndex, NodePosition, Protocol, Setup, TableInfo, TableRouting, fate_of, partition_of,
};
use anabranch_core::session::directory::Directory;
use anabranch_core::session::extent::Extent;
use anabranch_core::value::Value;
use anabranch_core::wire::Reader;
use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The result of a rescaling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescaled {
    /// The role.
    pub role: String,
    /// Partitions of each instance, before and after.
    pub partitions: (u32, u32),
    /// For each table, the new number of rows in each partition, ordered by instance and then by partition.
    pub rows: BTreeMap<&'static str, Vec<usize>>,
    /// The number of rows that moved to another partition.
    pub moved: usize,
    /// The directory that holds the old data directories.
    pub before: PathBuf,
}

/// Why rescaling failed.
#[derive(Debug)]
pub enum RescaleError {
    /// The deployment or the role does not allow rescaling. Has one message per problem.
    Impossible(Vec<String>),
    /// A table has rows, but declares no routing.
    Unrouted {
        /// The table.
        table: String,
        /// A node that has rows.
        node: String,
        /// The number of rows.
        rows: usize,
    },
    /// Partitions disagree about a table that is `routed to all`, or about the row for a key.
    Disagree {
        /// The table.
        table: String,
        /// The instance that the partitions belong to.
        instance: String,
    },
    /// A node has `logged` messages in flight, which are not yet acknowledged.
    UnderWay {
        /// The message's name.
        message: String,
        /// The sender.
        node: String,
    },
    /// An earlier rescaling was interrupted.
    Leftover(PathBuf),
    /// A node's data directory cannot be opened: the node is running, or the directory is damaged.
    Open(String, Box<StoreError>),
    /// A node's WAL does not match this program.
    Rebuild(String, RebuildError),
    /// A directory cannot be written.
    Write(String, String),
}

impl fmt::Display for RescaleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RescaleError::Impossible(problems) => f.write_str(&problems.join("\n")),
            RescaleError::Unrouted { table, node, rows } => write!(
                f,
                "`{table}` does not say which partition its rows belong to, and {node} has {rows} of them\n  help: \
                 declare it `routed by` columns of its key, or `routed to all` if every partition has the same rows"
            ),
            RescaleError::Disagree { table, instance } => write!(
                f,
                "the partitions of {instance} disagree about `{table}`\n  \
                 help: let the nodes become idle before you stop them"
            ),
            RescaleError::UnderWay { message, node } => write!(
                f,
                "{node} has `{message}` messages that are still in flight\n  \
                 help: start all nodes without clients, wait until they are idle, and stop them gracefully"
            ),
            RescaleError::Leftover(path) => write!(
                f,
                "{} exists: an earlier rescaling was interrupted\n  \
                 help: `before-rescaling` holds the original data directories, `rescaling` the new ones; \
                 move both away",
                path.display()
            ),
            RescaleError::Open(node, error) if matches!(&**error, StoreError::Open(why) if matches!(**why, anabranch_core::log::OpenError::Disk(_))) =>
            {
                write!(f, "{node}: {error}\n  help: all nodes must be stopped")
            }
            RescaleError::Open(node, error) => write!(f, "{node}: {error}"),
            RescaleError::Rebuild(node, error) => write!(f, "{node}: {error}"),
            RescaleError::Write(node, error) => write!(f, "{node}: {error}"),
        }
    }
}
impl std::error::Error for RescaleError {}

/// Changes the number of partitions of each instance of `role`. All nodes of the deployment must be stopped.
/// `deployment` gives the old number, and the caller updates it afterwards.
pub fn rescale(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    role: &str,
    partitions: u32,
) -> Result<Rescaled, RescaleError> {
    let number = check(protocol, deployment, role, partitions)?;
    let io = |error: std::io::Error| RescaleError::Write(role.to_string(), error.to_string());
    let begun = Nodes::of(&deployment.data_dir).map_err(io)?;
    let in_file = &deployment.roles[usize::from(number)];
    let mut deployment = deployment.clone();
    // The file may already have the new numbers, even for roles that are not yet rescaled.
    for role in &mut deployment.roles {
        role.partitions = begun.partitions(&role.name).unwrap_or(role.partitions);
    }
    let deployment = &deployment;
    let mut after = deployment.clone();
    after.roles[usize::from(number)].partitions = partitions;
    // The addresses belong to the old nodes.
    after.roles.iter_mut().for_each(|r| r.addresses.clear());
    let (staging, before) = (deployment.data_dir.join(store::RESCALING), deployment.data_dir.join(BEFORE));
    if staging.exists() {
        return Err(RescaleError::Leftover(staging));
    }

    let (layout, directory) = (deployment.layout(), deployment.directory().map_err(io)?);
    all_here(protocol, deployment, &begun)?;
    let reseated = reseat(deployment, &directory, &after, number, in_file)?;
    // A node that has left restarts with empty state if it rejoins.
    let (left, stay): (Vec<u32>, Vec<u32>) =
        (0..layout.nodes()).partition(|&node| directory.is_absent(node) && directory.version(node) > 0);
    let seats = |nodes: &[u32]| -> Vec<NodePosition> {
        nodes.iter().filter_map(|&node| layout.seat(NodeIndex(node))).collect()
    };

    check_renamable(deployment, &after, number, seats(&left))?;

    // Read everything before writing anything, and hold the WALs' locks meanwhile.
    let mut old = Vec::new();
    let mut least = left.iter().map(|&node| directory.since(node)).max().unwrap_or(0);
    for seat in seats(&stay) {
        let (recovered, log) = open(protocol, deployment, seat, 0)?;
        // Check every role: the new directories do not record where the old WALs ended, and nodes are renumbered.
        if recovered.is_uncertain() {
            return Err(RescaleError::Rebuild(deployment.seat_name(seat), RebuildError::Uncertain));
        }
        least = least.max(recovered.incarnation);
        old.push((seat, recovered, log));
    }
    let (mut mine, mut others) = (Vec::new(), Vec::new());
    for (seat, recovered, log) in old {
        check_outboxes(protocol, deployment, number, seat, &recovered)?;
        // Check every role: the new directories do not remember the peers' incarnations.
        if store::may_lose(protocol, deployment, seat) {
            let judged = store::judge(deployment, seat, Extent::of(&recovered.ends));
            judged.map_err(|error| RescaleError::Open(deployment.seat_name(seat), Box::new(error)))?;
        }
        if seat.role == number {
            mine.push((seat, node(protocol, deployment, seat, Some(recovered))?, log));
        } else {
            others.push((seat, log));
        }
    }
    let nodes: Vec<(NodePosition, &dyn Node)> =
        mine.iter().map(|(seat, node, _)| (*seat, node.as_ref())).collect();
    let plan = distribute(protocol, deployment, number, partitions, &nodes)?;
    let rescaled = Rescaled {
        role: role.to_string(),
        partitions: (deployment.roles[usize::from(number)].partitions, partitions),
        rows: plan.counts,
        moved: plan.moved,
        before: before.clone(),
    };

    // After an interruption, the operator must find only this rescaling's directories there.
    if before.exists() {
        let free = (1..).map(|n| before.with_extension(n.to_string())).find(|older| !older.exists());
        std::fs::rename(&before, free.expect("numbers do not end")).map_err(io)?;
        sync(&deployment.data_dir).map_err(io)?;
    }
    let write = |seat: NodePosition, error: &dyn fmt::Display| {
        RescaleError::Write(deployment.seat_name(seat), error.to_string())
    };
    let mut retired: Vec<NodePosition> = mine.iter().map(|(seat, ..)| *seat).collect();
    let stays = |(_, (seat, _)): &(usize, &(NodePosition, Vec<u8>))| {
        retired.iter().any(|old| old.instance == seat.instance)
    };
    let records: Vec<_> = plan.records.iter().enumerate().filter(stays).collect();
    retired.extend(seats(&left).into_iter().filter(|seat| deployment.node_dir(*seat).exists()));
    for &(at, (seat, record)) in &records {
        let name = after.seat_name(*seat);
        let mut fresh = node(protocol, &after, *seat, None)?;
        fresh
            .replay(&mut Reader::new(record))
            .map_err(|e| RescaleError::Rebuild(name.clone(), RebuildError::Unreadable(e)))?;
        // Replay would have merged two rows with the same key from different partitions.
        let merged = |(table, counts): &(&&str, &Vec<usize>)| {
            fresh.rows(table).is_none_or(|rows| rows.len() != counts[at])
        };
        if let Some((table, _)) = rescaled.rows.iter().find(merged) {
            let instance = format!("{role}.{}", seat.instance);
            return Err(RescaleError::Disagree { table: table.to_string(), instance });
        }
        stage(protocol, &after, *seat, fresh.as_ref(), least, &staging)?;
    }
    for (seat, log) in others {
        // To a node that shares their fate, the new directories would look as if they had been replaced without it.
        let fate = fate_of(&protocol.role_infos(), &layout, layout.index(seat));
        if fate.into_iter().any(|node| layout.seat(node).is_some_and(|seat| seat.role == number)) {
            log.beside().and_then(|disk| store::forget_lives(disk, role)).map_err(|e| write(seat, &e))?;
        }
        log.close().map_err(|e| write(seat, &e))?;
        let (_, log) = open(protocol, deployment, seat, least)?;
        log.close().map_err(|e| write(seat, &e))?;
    }
    // Close the old WALs, so that they are unlocked and could be used again.
    for (seat, _, log) in mine {
        log.close().map_err(|e| write(seat, &e))?;
    }
    let staged = records.iter().map(|(_, (seat, _))| *seat).collect();
    swap(deployment, retired, &after, staged, &reseated).map_err(io)?;
    begun.set_size(&after.roles[usize::from(number)]).map_err(io)?;
    // No node starts while the staging directory exists.
    std::fs::remove_dir(&staging).map_err(io)?;
    for folder in [&before, &deployment.data_dir] {
        sync(folder).map_err(io)?;
    }
    Ok(rescaled)
}

/// The directory in `data_dir` that receives the old data directories.
const BEFORE: &str = "before-rescaling";

/// Fails if a data directory of `role`, or of a node that has `left`, cannot be renamed.
fn check_renamable(
    deployment: &Deployment,
    after: &Deployment,
    role: u16,
    left: Vec<NodePosition>,
) -> Result<(), RescaleError> {
    // Data directories are renamed: a link would lose its connection to its disk, and a mount point would fail halfway.
    let device = std::fs::metadata(&deployment.data_dir).map(|data| data.dev()).ok();
    for (either, left) in [(deployment, left), (after, Vec::new())] {
        let layout = either.layout();
        let seats = (0..layout.nodes()).filter_map(|i| layout.seat(NodeIndex(i)));
        let mut folders =
            seats.filter(|seat| seat.role == role).chain(left).map(|seat| either.node_dir(seat));
        let apart = |folder: &PathBuf| {
            folder.symlink_metadata().is_ok_and(|it| it.is_symlink() || Some(it.dev()) != device)
        };
        if let Some(folder) = folders.find(apart) {
            return Err(RescaleError::Impossible(vec![format!(
                "{} is a link or a mount point, and cannot be swapped for a new directory\n  \
                 help: copy it into `data_dir`, rescale there, and move the new data directories to their \
                 disks; nothing was changed",
                folder.display()
            )]));
        }
    }
    Ok(())
}

/// Fails if the node in `seat` has undelivered durable messages from or to `role`.
fn check_outboxes(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    role: u16,
    seat: NodePosition,
    recovered: &Recovered,
) -> Result<(), RescaleError> {
    let tables = protocol.tables();
    let concerns =
        |(_, kept, have): &Outbox<'_>| kept.role == seat.role && [kept.role, have.role].contains(&role);
    let sent: Vec<Outbox<'_>> = outboxes(&tables).filter(concerns).collect();
    if !sent.is_empty() {
        let node = node(protocol, deployment, seat, Some(recovered.clone()))?;
        let has_rows = |table: &str| node.rows(table).is_some_and(|rows| !rows.is_empty());
        let keeps = |(_, kept, _): &&Outbox<'_>| has_rows(kept.name) || has_rows(&beside(kept, "self_own"));
        if let Some((message, ..)) = sent.iter().find(keeps) {
            return Err(RescaleError::UnderWay {
                message: message.to_string(),
                node: deployment.seat_name(seat),
            });
        }
    }
    Ok(())
}

/// Writes `node` to a new data directory in `staging`, whose incarnations start at `least`.
fn stage(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    seat: NodePosition,
    node: &dyn Node,
    least: u64,
    staging: &Path,
) -> Result<(), RescaleError> {
    let name = deployment.seat_name(seat);
    let failed = |e: &dyn fmt::Display| RescaleError::Write(name.clone(), e.to_string());
    let mut disk = FsDisk::open(&staging.join(&name)).map_err(|e| failed(&e))?;
    let identity = store::identity(protocol, deployment, seat);
    claim(&mut disk, &identity, least.saturating_sub(1), false).map_err(|e| failed(&e))?;
    let opened = Log::open(disk, &identity, LogOptions::default());
    let (_, mut log) = opened.map_err(|e| RescaleError::Open(name.clone(), Box::new(e.into())))?;
    log.snapshot(0, &node.image()).and_then(|()| log.close()).map_err(|e: LogError| failed(&e))
}

/// Moves the `retired` data directories aside, and the `staged` ones into place.
fn swap(
    deployment: &Deployment,
    retired: Vec<NodePosition>,
    after: &Deployment,
    staged: Vec<NodePosition>,
    reseated: &Directory,
) -> std::io::Result<()> {
    let (staging, before) = (deployment.data_dir.join(store::RESCALING), &deployment.data_dir.join(BEFORE));
    std::fs::create_dir_all(before)?;
    for seat in retired {
        let name = deployment.seat_name(seat);
        std::fs::rename(deployment.data_dir.join(&name), before.join(&name))?;
    }
    for seat in staged {
        let name = after.seat_name(seat);
        // A leftover from an earlier configuration that had this partition.
        let found = deployment.data_dir.join(&name);
        if found.exists() {
            std::fs::rename(found, before.join(format!("{name}.older")))?;
        }
        std::fs::rename(staging.join(&name), deployment.data_dir.join(&name))?;
        if let Some(file) = after.directory_file(seat).filter(|_| !reseated.changes().is_empty()) {
            file.keep(reseated)?;
        }
    }
    Ok(())
}

/// Fails if only some nodes have their data directories in this `data_dir`. Opening the others would create them empty.
fn all_here(protocol: &dyn Protocol, deployment: &Deployment, begun: &Nodes) -> Result<(), RescaleError> {
    let layout = deployment.layout();
    let seats = deployment.present_nodes().into_iter().filter_map(|node| layout.seat(node));
    let seats = seats.filter(|seat| store::may_lose(protocol, deployment, *seat));
    let (here, away): (Vec<NodePosition>, _) = seats.partition(|seat| deployment.node_dir(*seat).exists());
    // The node list must have the old numbers of partitions: the deployment file may have changed.
    let with_rows = here.iter().filter(|seat| !Catalog::of(protocol, seat.role).is_empty());
    let mut roles = with_rows.map(|seat| &deployment.roles[usize::from(seat.role)].name);
    let lacks = match (roles.find(|role| begun.partitions(role).is_none()), away.first()) {
        (Some(role), _) => format!("line about `{role}` in its file `nodes`"),
        (_, Some(seat)) if !here.is_empty() => format!("data directory of {}", deployment.seat_name(*seat)),
        _ => return Ok(()),
    };
    Err(RescaleError::Impossible(vec![format!(
        "{} has no {lacks}\n  \
         help: gather the data directories from all machines in one `data_dir`, with the lines of all \
         their `nodes` files, and rescale there; nothing was changed",
        deployment.data_dir.display(),
    )]))
}

/// The membership after rescaling. New partitions have joined or left if their instance has.
fn reseat(
    before: &Deployment,
    known: &Directory,
    after: &Deployment,
    role: u16,
    in_file: &RoleDeployment,
) -> Result<Directory, RescaleError> {
    let impossible = |problem: String| RescaleError::Impossible(vec![problem]);
    let mut directory = after.directory().map_err(|error| impossible(error.to_string()))?;
    let [had, has] = [before, after].map(|either| either.roles[usize::from(role)].partitions);
    let names = before.node_names();
    for instance in 0..in_file.instances {
        let seat = |partition| NodePosition { role, instance, partition };
        let old: Vec<u32> = (0..had).map(|partition| before.layout().index(seat(partition)).0).collect();
        let (absent, version) = (known.is_absent(old[0]), known.version(old[0]));
        if old.iter().any(|&node| known.is_absent(node) != absent) {
            let name = &in_file.name;
            return Err(impossible(format!(
                "only some partitions of {name}.{instance} have a member slot: run its `member add` or `remove` again"
            )));
        }
        for partition in (0..has).filter(|_| version > 0) {
            let (name, node) = (after.seat_name(seat(partition)), after.layout().index(seat(partition)).0);
            let address = in_file.addresses.get((instance * has + partition) as usize);
            let address = address.filter(|at| !absent && in_file.partitions == has && at.port() != 0);
            if !absent && address.is_none() {
                return Err(impossible(format!(
                    "the instance of {name} has joined or moved: write the new `partitions` into the deployment file, and an address for each"
                )));
            }
            if !names.contains(&name) {
                directory.set(node, address.copied(), 0, version);
            } else if let Some(is) = directory.address(node).filter(|is| Some(is) != address) {
                return Err(impossible(format!(
                    "`anabranch member` has put {name} at {is}: give it that address in the deployment file"
                )));
            }
        }
    }
    Ok(directory)
}

/// A `logged` message: its name, the table in which senders keep it, and the table in which receivers record its
/// receipt.
type Outbox<'t> = (&'t str, &'t TableInfo, &'t TableInfo);

fn outboxes(tables: &[TableInfo]) -> impl Iterator<Item = Outbox<'_>> {
    tables.iter().filter_map(|have| {
        let columns = have.columns.iter().map(|(name, _)| *name);
        let outbox =
            have.name.strip_suffix("_have").filter(|_| columns.eq(["sender", "part", "era", "unit"]))?;
        let kept = tables.iter().find(|kept| kept.name.strip_suffix("_kept") == Some(outbox))?;
        Some((outbox.rsplit_once("_log")?.0, kept, have))
    })
}

/// The tables of `role` whose rows are redistributed by their routing.
fn movable(tables: &[TableInfo], role: u16) -> impl Iterator<Item = &TableInfo> {
    let of_outbox = |table: &TableInfo| {
        outboxes(tables)
            .any(|(_, kept, have)| [kept.name, have.name, &beside(kept, "below")].contains(&table.name))
    };
    tables.iter().filter(move |t| t.role == role && t.durable && !t.ghost && !of_outbox(t))
}

/// A table in which `node` has rows that belong to other partitions. A change of routing moves most rows, so a sample
/// suffices.
pub(crate) fn misplaced(
    protocol: &dyn Protocol,
    seat: NodePosition,
    partitions: u32,
    node: &dyn Node,
) -> Option<&'static str> {
    let has_strays = |table: &&TableInfo| {
        let TableRouting::By(route) = table.routing else { return false };
        let rows = node.some_rows(table.name, 0, 10_000).unwrap_or_default();
        rows.iter().filter_map(route).any(|by| partition_of(by, partitions) != seat.partition)
    };
    movable(&protocol.tables(), seat.role).find(has_strays).map(|table| table.name)
}

/// The name of another table of the outbox that `kept` belongs to.
fn beside(kept: &TableInfo, table: &str) -> String {
    format!("{}_{table}", kept.name.trim_end_matches("_kept"))
}

fn sync(folder: &Path) -> std::io::Result<()> {
    std::fs::File::open(folder)?.sync_all()
}

/// Runs the checks that need no disk access, and returns the role's number.
fn check(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    role: &str,
    partitions: u32,
) -> Result<u16, RescaleError> {
    let impossible = |problem: String| Err(RescaleError::Impossible(vec![problem]));
    let Some(number) = protocol.roles().iter().position(|r| *r == role) else {
        return impossible(format!("there is no role `{role}`"));
    };
    if let Err(error) = start::check(protocol, deployment) {
        return impossible(error.to_string());
    }
    if !protocol.role_infos()[number].partitioned {
        return impossible(format!(
            "`{role}` is not partitioned in this protocol\n  help: `anabranch explain` says by which key it can be, and `rewrite` does it"
        ));
    }
    if partitions == 0 {
        return impossible(format!("`{role}` cannot have zero partitions"));
    }
    let mut roles = deployment.roles.clone();
    roles[number].partitions = partitions;
    if let Some(problem) = crate::deploy::too_many_nodes(&roles) {
        return impossible(problem);
    }
    if deployment.durability == Durability::Off {
        return impossible(
            "nothing is durable in this deployment: change `partitions` in its file".to_string(),
        );
    }
    if deployment.storage.is_some() {
        return impossible(
            "its nodes keep their state in the log service (`storage`), where rows cannot be moved yet"
                .to_string(),
        );
    }
    let number = number as u16;
    if protocol.is_sharded() {
        return impossible("the number of shards cannot change once a deployment has data".into());
    }
    let machines: Vec<String> = protocol
        .tables()
        .iter()
        .filter(|t| t.role == number && t.durable && t.name.ends_with(".next"))
        .map(|t| format!("the state machine `{}` cannot be divided", t.name.trim_end_matches(".next")))
        .collect();
    if machines.is_empty() { Ok(number) } else { Err(RescaleError::Impossible(machines)) }
}

fn open(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    seat: NodePosition,
    least: u64,
) -> Result<(Recovered, Log<Box<dyn Disk>>), RescaleError> {
    let failed = |error: StoreError| RescaleError::Open(deployment.seat_name(seat), Box::new(error));
    let (mut disk, floor) = store::folder(protocol, deployment, seat).map_err(failed)?;
    // Fenced rows must not be carried over, and the arbiter may have another name afterwards.
    store::follow_arbiter(&mut disk, None).map_err(failed)?;
    let identity = store::identity(protocol, deployment, seat);
    Log::open_from(disk, &identity, LogOptions::default(), least.max(floor)).map_err(|e| failed(e.into()))
}

/// Builds a node from `recovered`, or with empty state.
fn node(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    seat: NodePosition,
    recovered: Option<Recovered>,
) -> Result<Box<dyn Node>, RescaleError> {
    let setup = Setup {
        params: deployment.params.clone(),
        incarnation: recovered.as_ref().map_or(0, |r| r.incarnation),
        ..Setup::first(deployment.layout(), seat)
    };
    let mut node = protocol.node(setup);
    if let Some(recovered) = recovered {
        recovered
            .rebuild(protocol, seat.role, node.as_mut())
            .map_err(|e| RescaleError::Rebuild(deployment.seat_name(seat), e))?;
    }
    Ok(node)
}

struct Plan {
    /// Each new node, with a WAL record that holds all its rows.
    records: Vec<(NodePosition, Vec<u8>)>,
    counts: BTreeMap<&'static str, Vec<usize>>,
    moved: usize,
}

/// Assigns the rows to the new partitions.
fn distribute(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    role: u16,
    partitions: u32,
    nodes: &[(NodePosition, &dyn Node)],
) -> Result<Plan, RescaleError> {
    let size = &deployment.roles[usize::from(role)];
    let seats = (0..size.instances).flat_map(|instance| {
        (0..partitions).map(move |partition| NodePosition { role, instance, partition })
    });
    let mut records: Vec<(NodePosition, Vec<u8>)> = seats.map(|seat| (seat, Vec::new())).collect();
    let (mut counts, mut moved) = (BTreeMap::new(), 0);
    let tables = protocol.tables();
    for table in movable(&tables, role) {
        let mut count = vec![0; records.len()];
        let mut same: BTreeMap<u32, Vec<Value>> = BTreeMap::new();
        let mut seen: BTreeMap<(u32, u32), Vec<Value>> = BTreeMap::new();
        for (seat, node) in nodes {
            let rows = node.rows(table.name).unwrap_or_default();
            let disagree = || RescaleError::Disagree {
                table: table.name.to_string(),
                instance: format!("{}.{}", size.name, seat.instance),
            };
            match table.routing {
                TableRouting::Unsaid if rows.is_empty() => {}
                TableRouting::Unsaid => {
                    let node = deployment.seat_name(*seat);
                    return Err(RescaleError::Unrouted {
                        table: table.name.to_string(),
                        node,
                        rows: rows.len(),
                    });
                }
                TableRouting::All => match same.get(&seat.instance) {
                    Some(first) if *first != rows => return Err(disagree()),
                    Some(_) => {}
                    None => {
                        for at in 0..partitions {
                            let at = (seat.instance * partitions + at) as usize;
                            rows.iter().for_each(|row| put(table, row, &mut records[at].1));
                            count[at] = rows.len();
                        }
                        same.insert(seat.instance, rows);
                    }
                },
                TableRouting::By(route) => {
                    for row in rows {
                        let by = route(&row).ok_or_else(disagree)?;
                        let partition = partition_of(by, partitions);
                        moved += usize::from(partition != seat.partition);
                        let at = (seat.instance * partitions + partition) as usize;
                        put(table, &row, &mut records[at].1);
                        count[at] += 1;
                        seen.entry((seat.instance, partition)).or_default().push(row);
                    }
                }
            }
        }
        // Reject a row that was in two partitions.
        for ((instance, _), mut rows) in seen {
            let n = rows.len();
            rows.sort_unstable();
            rows.dedup();
            if rows.len() != n {
                let instance = format!("{}.{instance}", size.name);
                return Err(RescaleError::Disagree { table: table.name.to_string(), instance });
            }
        }
        counts.insert(table.name, count);
    }
    Ok(Plan { records, counts, moved })
}

/// Appends a row to a WAL record.
fn put(table: &TableInfo, row: &Value, record: &mut Vec<u8>) {
    anabranch_core::code::log(record, u64::from(table.tag), anabranch_core::code::PUT);
    let items = anabranch_core::code::items(row, table.columns.len()).expect("a row of this table");
    for ((column, schema), value) in table.columns.iter().zip(items) {
        let fits = schema.encode(value, record);
        assert!(fits.is_ok(), "`{column}` of `{}` fits its own schema", table.name);
    }
}
