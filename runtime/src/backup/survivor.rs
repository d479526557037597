//! Makes an archive from the replicas that have survived the loss of their groups' majorities.
//!
//! Restoring that archive founds the new groups, so all their members start with the same state, on any host.

use super::archive::{Scratch, Writer};
use super::state::{self, Contents, Stored};
use super::{BoxResult, Concerning, Manifest, Result, Source, check_durable, refused};
use crate::data_dir::{self, DIVERGED, RESTORING};
use crate::deploy::Deployment;
use crate::members::membership;
use crate::replace::replaced_together;
use crate::wal::{LOCK, open_disk, read_note};
use anabranch_core::code::{PUT, log, read_log};
use anabranch_core::data::Data;
use anabranch_core::link::extent::Extent;
use anabranch_core::node::{NodeIndex, Protocol, Purpose, shard_of, shards};
use anabranch_core::replica::WriteSnapshot;
use anabranch_core::wal::{self, Catalog, Identity};
use anabranch_core::wire::Reader;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

/// The durable relations of a MultiPaxos replica that hold its configuration, and an unfinished recovery.
const CONFIGURATION: &str = "latest";
const RECOVERY: &str = "lost";

/// Whether a node has all the state of its group: it is a replica of a node, or a replica of MultiPaxos.
pub fn may_survive(protocol: &dyn Protocol, deployment: &Deployment, node: NodeIndex) -> bool {
    let is_replica = |role: u16| {
        protocol.role(role).has_machine
            && membership(protocol, role).is_some()
            && protocol.logged.iter().any(|relation| relation.role == role && relation.name == CONFIGURATION)
    };
    node.slot().is_some() || deployment.position(node).is_some_and(|position| is_replica(position.role))
}

/// Writes an archive of the groups of these stopped replicas to `path`. Their data directories stay unchanged.
pub fn archive_survivors(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    survivors: &[NodeIndex],
    path: &Path,
) -> Result<()> {
    check_durable(deployment)?;
    let membership = deployment.directory().concerning(deployment.data_dir.display())?;
    let mut manifest =
        Manifest { is_from_survivors: true, ..Manifest::new(protocol, deployment, &membership) };
    let (layout, shards) = (deployment.layout(), shards(protocol, &deployment.layout()));
    let role = |node: NodeIndex| deployment.position(node).expect("a node of the layout").role;
    for &survivor in survivors {
        let name = deployment.node_name(survivor);
        if deployment.storage.is_some() {
            return refused(format!(
                "the state of {name} is in the log service\n  help: restore that service instead"
            ));
        }
        if !may_survive(protocol, deployment, survivor) {
            return refused(format!(
                "{name} does not have the state of a group\n  \
                 help: name a replica, such as `store.0b`, or `replica.1` of MultiPaxos"
            ));
        }
        if !deployment.node_dir(survivor).join("node").exists() {
            let node_dir = deployment.node_dir(survivor);
            return refused(format!(
                "{} has no data\n  help: run this on the host of {name}",
                node_dir.display()
            ));
        }
        let shard = (0..layout.nodes()).map(NodeIndex).filter(|&node| {
            shard_of(node, shards) == shard_of(survivor, shards) && !membership.is_absent(node.0)
        });
        for node in survivor.slot().map_or_else(|| shard.collect(), |_| vec![survivor.logical()]) {
            let wal = Source::Wal { directory: name.clone(), last: 0, replicated: None };
            let source = if role(node) == role(survivor) { wal } else { Source::Empty };
            if manifest.nodes.insert(deployment.node_name(node), source).is_some() {
                return refused(format!("{name} is the second replica of its group\n  help: name only one"));
            }
        }
    }
    for &survivor in survivors {
        let is_left_out = |node: &NodeIndex| {
            !Catalog::of(protocol, role(*node)).is_empty()
                && !manifest.nodes.contains_key(&deployment.node_name(*node))
        };
        if let Some(other) =
            replaced_together(protocol, deployment, survivor.logical()).into_iter().find(is_left_out)
        {
            return refused(format!(
                "the state of {} is consistent only with that of {}, which shares its fate\n  \
                 help: name a replica of each, or restore a backup",
                deployment.node_name(survivor),
                deployment.node_name(other)
            ));
        }
    }

    let (mut archive, scratch) = (Writer::create(path)?, Scratch::new(deployment.data_dir.join(RESTORING))?);
    for &survivor in survivors {
        convert(protocol, deployment, survivor, &scratch, &mut manifest)
            .concerning(deployment.node_name(survivor))?;
    }
    let is_durable = |node: &NodeIndex| !Catalog::of(protocol, role(*node)).is_empty();
    if survivors.iter().any(|node| node.slot().is_some())
        && shards == 1
        && (0..layout.nodes()).map(NodeIndex).filter(is_durable).nth(1).is_some()
    {
        manifest.warnings.push(
            "other nodes may have seen the missing writes, so check what spans nodes, such as transfers and totals"
                .into(),
        );
    }
    archive.manifest(&manifest)?;
    for &survivor in survivors {
        let name = deployment.node_name(survivor);
        pack(&scratch.directory(&name), &name, &mut archive).concerning(&name)?;
    }
    archive.finish()
}

/// Writes a survivor's state to `scratch`, as the data directory of a node without replicas.
fn convert(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    survivor: NodeIndex,
    scratch: &Scratch,
    manifest: &mut Manifest,
) -> BoxResult<()> {
    let (name, node_dir) = (deployment.node_name(survivor), deployment.node_dir(survivor));
    let position = deployment.position(survivor).expect("a node of the layout");
    let identity = data_dir::identity(protocol, deployment, position);
    let protocol_name = data_dir::owner_protocol(protocol.name, survivor.slot().is_some());
    let owner = Identity { protocol: protocol_name, node: name.clone(), ..identity.clone() };
    let mut disk = open_disk(&node_dir)?;
    let recovered = wal::read(&mut disk, &owner)?;
    if recovered.replaced
        || read_note(&mut disk, DIVERGED)?.is_some()
        || read_note(&mut disk, RESTORING)?.is_some()
    {
        return Err("it has lost its state too, or has diverged".into());
    }
    let stored = match survivor.slot() {
        Some(_) => Stored::of_standby(recovered, None)?,
        None => Stored::of_node(recovered, &mut disk)?,
    };
    let extent = Extent::of(&stored.recovered.ends);
    if extent == (Extent { epoch: 1, record: 0 }) {
        return Err("it has no state".into());
    }
    manifest.saw_incarnation(stored.recovered.incarnation);
    let (mut node, notes) = state::rebuild(protocol, deployment, position, Some(stored))?;
    let (node, entries, end) = match survivor.slot() {
        Some(_) => {
            let events = state::take_events(&mut *node)?;
            (Some(node), events, format!("the WAL up to record {}", extent.record))
        }
        None => {
            let (entries, next) = restart_log(protocol, position.role, node.image())?;
            (None, entries, format!("the commands before slot {next}"))
        }
    };
    let write: WriteSnapshot = Box::new(move |put| {
        node.iter().for_each(|node| node.snapshot(put));
        put(&entries);
    });
    let contents = Contents::State(&write);
    state::write(open_disk(&scratch.directory(&name))?, &identity, 0, &notes, &contents)?;

    let segment = disk.list()?.into_iter().rfind(|file| file.ends_with(".log")).unwrap_or_default();
    let written = crate::logging::timestamp(fs::metadata(node_dir.join(segment))?.modified()?);
    manifest.warnings.push(format!(
        "{name} has {end}, and last wrote at {written}: later writes are missing, even if its group acknowledged them"
    ));
    Ok(())
}

/// Reduces the snapshot of a MultiPaxos replica to its state machine, and a configuration that begins at the machine's
/// next slot. Leaders of that configuration propose nothing in earlier slots, so all other roles may start empty.
/// Returns the snapshot and that slot.
fn restart_log(protocol: &dyn Protocol, role: u16, mut image: Vec<u8>) -> BoxResult<(Vec<u8>, u64)> {
    let (mut input, mut machine, mut members) = (Reader::new(&image), None, None);
    while !input.is_empty() {
        let start = image.len() - input.rest().len();
        let (tag, _) = read_log(&mut input)?;
        let relation = protocol.logged.iter().find(|relation| u64::from(relation.tag) == tag);
        let (relation, row) = (relation.ok_or("its snapshot has an unknown relation")?, input.rest());
        relation.columns.iter().try_for_each(|(_, schema)| schema.skip(&mut input))?;
        let mut row = Reader::new(&row[..row.len() - input.rest().len()]);
        if matches!(relation.purpose, Purpose::MachineSnapshots(_)) {
            machine = Some((u64::decode(&mut row)?, start..image.len() - input.rest().len()));
        } else if relation.role == role && relation.name == CONFIGURATION {
            u64::decode(&mut row)?;
            members = Some((tag, row.rest().to_vec()));
        } else if relation.role == role && relation.name == RECOVERY {
            return Err("it was still recovering from the loss of its own disk".into());
        }
    }
    // The members are two lists, of which the first begins with its length.
    let members = members.filter(|(_, lists)| lists.first() != Some(&0));
    let ((next, range), (tag, lists)) = machine.zip(members).ok_or("it has never served")?;
    image.truncate(range.end);
    image.drain(..range.start);
    log(&mut image, tag, PUT);
    next.encode(&mut image);
    image.extend(lists);
    Ok((image, next))
}

/// Adds a data directory to the archive.
fn pack(node_dir: &Path, directory: &str, archive: &mut Writer) -> BoxResult<()> {
    let mut chunk = vec![0; 1 << 20];
    for name in open_disk(node_dir)?.list()?.iter().filter(|name| *name != LOCK) {
        archive.begin_file(directory, name)?;
        let mut file = File::open(node_dir.join(name))?;
        while let length @ 1.. = file.read(&mut chunk)? {
            archive.data(&chunk[..length])?;
        }
    }
    Ok(())
}
