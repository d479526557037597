//! Founds the data directories of one host from an archive.
//!
//! All nodes are listed in the node list first, so none can start empty after an interruption. A directory has the file
//! [`RESTORING`] while it is written, and then [`RESTORED`] until its node starts.

use super::archive::{Reader, Scratch};
use super::state::{self, Contents};
use super::{BoxResult, Concerning, Manifest, Result, Source, check_durable, refused};
use crate::control::Control;
use crate::data_dir::{
    self, ARCHIVE, FOUNDERS, MET, Nodes, PROGRAM, Program, RESTORED, RESTORING, VERSION, met_until,
};
use crate::deploy::Deployment;
use crate::deploy::names::Names;
use crate::members::ask_all;
use crate::replicas::replication;
use crate::wal::{self, LOCK, read_note, write_note};
use anabranch_core::disk::Disk;
use anabranch_core::link::directory::{Directory, Entry};
use anabranch_core::node::{NodeIndex, NodePosition, Protocol, shard_of, shards};
use anabranch_core::replica::{Notes, PARTS, PROPOSER, Seed, Slots, WriteSnapshot};
use anabranch_core::wal::{Catalog, Identity, incarnation};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A locked data directory that has yet to be written.
struct Target {
    /// The node, or the part of a replica.
    node: NodeIndex,
    identity: Identity,
    disk: Box<dyn Disk>,
    incarnation: u64,
    /// Whether it has files that must be moved aside.
    is_occupied: bool,
}

/// Restores those of the `chosen` nodes that the archive has. Returns them, and the archive's nodes that remain.
pub fn restore(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    archive: &Path,
    chosen: &BTreeSet<NodeIndex>,
) -> Result<(Manifest, Vec<NodeIndex>, Vec<NodeIndex>)> {
    crate::start::check(protocol, deployment).or_else(|error| refused(error.to_string()))?;
    check_durable(deployment)?;
    let (manifest, reader) = Reader::open(archive)?;
    check_fit(&manifest, protocol, deployment)?;
    let is_archived = |node: &NodeIndex| manifest.nodes.contains_key(&deployment.node_name(node.logical()));
    let archived = Vec::from_iter(deployment.nodes().into_iter().filter(is_archived));
    let (here, elsewhere): (Vec<NodeIndex>, Vec<NodeIndex>) =
        archived.iter().partition(|node| chosen.contains(*node));
    check_stopped(&manifest, protocol, deployment, &archived, chosen)?;
    let membership = membership(&manifest, deployment)?;
    let restore = Restore { protocol, deployment, manifest: &manifest, archived: &archived };

    let scratch = Scratch::new(deployment.data_dir.join(RESTORING))?;
    let list = Nodes::of(&deployment.data_dir).concerning(deployment.data_dir.display())?;
    let mut groups: BTreeMap<NodeIndex, Vec<Target>> = BTreeMap::new();
    for &node in &here {
        let parts = node.slot().map_or(vec![node], |_| PARTS.map(|role| node.part(role)).into());
        for part in parts {
            groups.entry(node.logical()).or_default().extend(restore.lock(part, &list)?);
        }
    }
    groups.retain(|_, targets| !targets.is_empty());
    let wanted = BTreeSet::from_iter(groups.keys().filter_map(|&node| match restore.source(node) {
        Source::Wal { directory, .. } => Some(directory.as_str()),
        _ => None,
    }));
    reader.unpack(&scratch, &|directory| wanted.contains(directory))?;

    restore.list(groups.values().flatten(), &list, &membership).concerning(deployment.data_dir.display())?;
    for (node, targets) in groups {
        restore.write_node(node, targets, &scratch).concerning(deployment.node_name(node))?;
    }
    Ok((manifest, here, elsewhere))
}

/// Fails unless the rows of the archive belong to the same nodes in this deployment.
fn check_fit(manifest: &Manifest, protocol: &dyn Protocol, deployment: &Deployment) -> Result<()> {
    let ours = Manifest::new(protocol, deployment, &Directory::default());
    if (&ours.protocol, &ours.roles) != (&manifest.protocol, &manifest.roles) {
        let size = |(role, instances, partitions): &(String, u32, u32)| {
            format!("`{role}` with instances = {instances} and partitions = {partitions}")
        };
        return refused(format!(
            "the archive is of the protocol `{}`, and has the roles {}\n  \
             help: restore it with such a deployment file, and change the deployment afterwards, as by `rescale`",
            manifest.protocol,
            Vec::from_iter(manifest.roles.iter().map(size)).join(", ")
        ));
    }
    let differs =
        |(name, hash): &&(String, u64)| ours.agreed_params.iter().any(|it| it.0 == *name && it.1 != *hash);
    manifest.agreed_params.iter().find(differs).map_or(Ok(()), |(name, _)| {
        refused(format!(
            "the `agreed` parameter `{name}` had another value in the backup\n  help: put that value back"
        ))
    })
}

/// Fails if one of the `chosen` nodes responds, or a node of the former deployment that the archive replaces.
fn check_stopped(
    manifest: &Manifest,
    protocol: &dyn Protocol,
    deployment: &Deployment,
    archived: &[NodeIndex],
    chosen: &BTreeSet<NodeIndex>,
) -> Result<()> {
    let ask = |node| Control::connect_within(protocol, deployment, node, Duration::from_secs(1))?.stats();
    for (node, stats) in ask_all(deployment, archived, ask) {
        let Ok(stats) = stats else { continue };
        let incarnation = stats.replica.map_or(stats.incarnation, |status| status.epoch);
        if chosen.contains(&node) || (1..=manifest.former_incarnation).contains(&incarnation) {
            return refused(format!(
                "{} is still running, so nothing was restored\n  \
                 help: first stop all nodes that the restore replaces, and their supervisors, on all hosts",
                stats.node
            ));
        }
    }
    Ok(())
}

/// The member slots as they were at the backup, with the addresses of this deployment.
fn membership(manifest: &Manifest, deployment: &Deployment) -> Result<Directory> {
    let former = manifest.membership.parse::<Directory>().concerning("the archive's membership")?;
    let mut entries = Vec::new();
    for node in (0..deployment.layout().nodes()).map(NodeIndex) {
        let address = match (former.is_absent(node.0), deployment.is_spare(node)) {
            (true, false) => None,
            (false, true) => {
                let name = deployment.node_name(node);
                let Some(address) = deployment.address(node).filter(|address| address.port() != 0) else {
                    return refused(format!(
                        "{name} had joined\n  help: give all nodes `addresses` in the file"
                    ));
                };
                Some(Names::of(deployment).locate(address).concerning(name)?)
            }
            _ => continue,
        };
        entries.push((
            node.0,
            Entry { version: former.version(node.0).max(1), since: 0, address, ends: Vec::new() },
        ));
    }
    Ok(Directory::from_iter(entries))
}

struct Restore<'a> {
    protocol: &'a dyn Protocol,
    deployment: &'a Deployment,
    manifest: &'a Manifest,
    /// The nodes and replicas that the archive restores, on all hosts.
    archived: &'a [NodeIndex],
}

impl Restore<'_> {
    fn source(&self, node: NodeIndex) -> &Source {
        &self.manifest.nodes[&self.deployment.node_name(node.logical())]
    }

    fn position(&self, node: NodeIndex) -> NodePosition {
        self.deployment.position(node).expect("a node of the layout")
    }

    fn founders(&self, node: NodeIndex) -> Slots {
        self.deployment.replicas_of(node).iter().filter_map(|replica| replica.slot()).collect()
    }

    /// Locks the data directory of a node or a part. Returns `None` if it is already restored.
    fn lock(&self, node: NodeIndex, list: &Nodes) -> Result<Option<Target>> {
        let Restore { protocol, deployment, manifest, .. } = *self;
        let (name, node_dir, position) =
            (deployment.node_name(node), deployment.node_dir(node), self.position(node));
        let identity = match node.part_role().zip(node.slot()) {
            Some((role, slot)) => {
                let part = NodePosition { role, instance: slot.into(), partition: 0 };
                data_dir::identity(
                    replication().concerning(&name)?.protocol(),
                    &deployment.of_parts(node),
                    part,
                )
            }
            None => data_dir::identity(protocol, deployment, position),
        };
        data_dir::check_storage(deployment, &node_dir).concerning(&name)?;
        let disk = match &deployment.storage {
            None => wal::open_disk(&node_dir),
            Some(logs) => wal::open_in_log(logs, &format!("{}/{name}", deployment.name), &node_dir),
        };
        let mut disk = disk.concerning(&name)?;
        let files = disk.list().concerning(&name)?;
        let is_interrupted = files.iter().any(|file| file == RESTORING);
        if !is_interrupted && read_note(&mut disk, RESTORED).concerning(&name)?.as_ref() == Some(&manifest.id)
        {
            return Ok(None);
        }
        let is_occupied = !is_interrupted && files.iter().any(|file| file != LOCK);
        let is_stateless = node.slot().is_none() && Catalog::of(protocol, position.role).is_empty();
        let is_left_over =
            manifest.is_from_survivors && incarnation(&mut disk) <= manifest.former_incarnation;
        let may_move = deployment.storage.is_none() && (is_stateless || is_left_over);
        if is_occupied && !may_move {
            let help = match deployment.storage {
                Some(_) => "give the deployment another `name`, and an empty `data_dir`",
                None => "to discard that data, move `data_dir` aside on all hosts",
            };
            return refused(format!(
                "{} already has data, so nothing was restored\n  help: {help}",
                node_dir.display()
            ));
        }
        let incarnation = list.later(&name).max(manifest.former_incarnation);
        Ok(Some(Target { node, identity, disk, incarnation, is_occupied }))
    }

    /// Writes what `data_dir` records of the nodes outside their directories.
    fn list<'t>(
        &self,
        targets: impl Iterator<Item = &'t Target>,
        list: &Nodes,
        membership: &Directory,
    ) -> BoxResult<()> {
        let (deployment, mut lines, mut nodes) = (self.deployment, BTreeSet::new(), BTreeSet::new());
        for Target { node, identity, incarnation, .. } in targets {
            let role = self.position(*node).role;
            lines.insert(format!("{} {incarnation}", identity.node));
            if !Catalog::of(self.protocol, role).is_empty() {
                lines.insert(data_dir::size_line(&deployment.roles[usize::from(role)]));
            }
            if node.slot().is_some() {
                lines.insert(format!(
                    "{}.{FOUNDERS} {}",
                    deployment.node_name(node.whole()),
                    self.founders(*node).0
                ));
            }
            for suffix in ["directory", "primary.directory"] {
                let former = deployment.data_dir.join(format!("{}.{suffix}", identity.node));
                if former.exists() {
                    fs::remove_file(former)?;
                }
            }
            nodes.insert(node.whole());
        }
        if !lines.is_empty() {
            list.add(&Vec::from_iter(lines).join("\n"), 0)?;
        }
        let names: Arc<[String]> = deployment.node_names().into();
        let files = nodes.into_iter().filter_map(|node| deployment.directory_file(node, names.clone()));
        Ok(files.filter(|_| !membership.is_empty()).try_for_each(|file| file.keep(membership))?)
    }

    /// Writes the data directory of a node of the layout, or those of its replicas' parts.
    fn write_node(&self, node: NodeIndex, targets: Vec<Target>, scratch: &Scratch) -> BoxResult<()> {
        let Restore { protocol, deployment, manifest, archived } = *self;
        let (position, source, former) =
            (self.position(node), self.source(node), manifest.former_incarnation);
        let stored = state::read(scratch, source)?;
        let is_replaced =
            matches!(source, Source::Lost) || stored.as_ref().is_some_and(|it| it.recovered.replaced);
        let is_empty = is_replaced || stored.is_none();
        let (mut state, mut notes) = state::rebuild(protocol, deployment, position, stored)?;

        let shards = shards(protocol, &deployment.layout());
        let mut peers = BTreeSet::from_iter(archived.iter().map(|other| other.logical()));
        peers.retain(|&other| other != node && shard_of(other, shards) == shard_of(node, shards));
        notes.insert(MET.into(), met_until(peers.into_iter().map(|peer| deployment.node_name(peer)), former));
        notes.insert(VERSION.into(), data_dir::version(protocol));
        notes.insert(PROGRAM.into(), Program::of(protocol, position.role).text());

        let founders = self.founders(node);
        // What survivors found goes on with the other nodes of its shard, wherever those come from.
        let is_other = |other: &NodeIndex| !archived.contains(other) && !deployment.is_spare(other.logical());
        let mut others = deployment.nodes().into_iter().filter(is_other);
        if !manifest.is_from_survivors
            || others.all(|other| shard_of(other.logical(), shards) != shard_of(node, shards))
        {
            notes.insert(ARCHIVE.into(), manifest.id.clone());
        }
        if founders.is_empty() {
            let events = state::take_events(&mut *state)?;
            let write: WriteSnapshot = Box::new(move |put| {
                state.snapshot(put);
                put(&events);
            });
            let contents = if is_empty { Contents::Empty { is_replaced } } else { Contents::State(&write) };
            return targets
                .into_iter()
                .try_for_each(|target| self.write_directory(target, &notes, &contents));
        }
        if is_replaced {
            return Err(
                "the archive lacks its state, which only a node without `replicas` can recover".into()
            );
        }
        // Every host must seed the same epoch, so it depends only on the archive.
        let (catalog, incarnation) = (Catalog::of(protocol, position.role).encode(), former + 1);
        let snapshots = replication()?.seed(Seed { node: state, catalog, notes, incarnation, founders });
        for target in targets {
            let parts = founders.iter().flat_map(|slot| PARTS.map(|role| node.replica(slot).part(role)));
            let peers = parts.filter(|&part| part != target.node).map(|part| deployment.node_name(part));
            let notes =
                Notes::from([(MET.into(), met_until(peers, former)), (ARCHIVE.into(), manifest.id.clone())]);
            let contents = match target.node.part_role().expect("a part") {
                PROPOSER => Contents::Empty { is_replaced },
                role => Contents::State(&snapshots[usize::from(role)]),
            };
            self.write_directory(target, &notes, &contents)?;
        }
        Ok(())
    }

    fn write_directory(&self, target: Target, notes: &Notes, contents: &Contents<'_>) -> BoxResult<()> {
        let Target { node, identity, mut disk, incarnation, is_occupied } = target;
        let mut files = disk.list()?;
        files.retain(|file| file != LOCK && file != RESTORING);
        if is_occupied {
            move_aside(&self.deployment.data_dir, &self.deployment.node_dir(node), &files)?;
        } else {
            files.iter().try_for_each(|file| disk.remove(file))?;
        }
        disk.create(RESTORING).and_then(|()| disk.sync_dir())?;
        state::write(disk.beside()?, &identity, incarnation, notes, contents)?;
        write_note(&mut disk, RESTORED, &self.manifest.id)?;
        Ok(disk.remove(RESTORING).and_then(|()| disk.sync_dir())?)
    }
}

/// Moves the files of a data directory to its next `lost-N`, as `replace` does.
fn move_aside(data_dir: &Path, node_dir: &Path, files: &[String]) -> std::io::Result<()> {
    let aside = (1..).map(|n| node_dir.join(format!("lost-{n}"))).find(|place| !place.exists());
    let aside = aside.expect("numbers do not end");
    fs::create_dir(&aside)?;
    // The journal may have been lost with the majority.
    let _ = crate::replace::keep_journal(data_dir, node_dir);
    files.iter().try_for_each(|file| fs::rename(node_dir.join(file), aside.join(file)))?;
    wal::sync_directories(&aside)
}
