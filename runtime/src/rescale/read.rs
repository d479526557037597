//! Reads the old data directories of one host, and describes them for the plan.

use super::directories::Directories;
use super::error::{RescaleError, Result, refused, storage_error};
use super::relations::InitialValues;
use super::replicas::{logical, replication, split};
use crate::data_dir::{self, Nodes, PROGRAM, Program, ROUTING, Samples, StoreError, VERSION, owner_protocol};
use crate::wal::{Unlocked, read_note};
use anabranch_core::disk::Disk;
use anabranch_core::link::extent::Extent;
use anabranch_core::node::Protocol;
use anabranch_core::node::Purpose;
use anabranch_core::wal::{self, Contents, Identity, Migrations, RebuildError, Recovered, Row};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::path::PathBuf;

/// The name of a node, in its parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Name {
    pub role: String,
    pub instance: u32,
    /// `None` if the role has one partition.
    pub partition: Option<u32>,
}

impl Name {
    pub fn parse(text: &str) -> Option<Name> {
        let mut words = text.split('.');
        let (role, instance) = (words.next()?.to_string(), words.next()?.parse().ok()?);
        let partition = words.next().map(str::parse).transpose().ok()?;
        words.next().is_none().then_some(Name { role, instance, partition })
    }
}

/// An old node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OldNode {
    pub node: String,
    pub name: Name,
    #[serde(rename = "folder")]
    pub node_dir: PathBuf,
    /// The index of its host.
    pub host: usize,
    /// Its role's instances and partitions, according to the node list.
    pub size: Option<(u32, u32)>,
    /// The incarnation of its next start.
    pub incarnation: u64,
    pub program: Program,
    pub samples: Samples,
    /// Whether the new program was the last to route its rows.
    pub(crate) is_same_version: bool,
    /// All roles of the old protocol, if this one has durable state.
    pub roles: Vec<String>,
    pub relations: BTreeMap<String, OldRelation>,
    pub is_replaced: bool,
    /// The end of its WAL, and the durable positions that it knows of its peers.
    pub extent: (u64, u64),
    pub met: BTreeMap<String, (u64, u64)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OldRelation {
    pub purpose: Purpose,
    pub rows: usize,
    /// A hash of the set of a table's rows, if the node is one of several partitions.
    pub digest: u64,
}

/// What a host has stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    /// The data directories of the old deployment, including those of the parts of replicas.
    pub nodes: Vec<String>,
    /// The lines of all membership files.
    pub membership: Vec<String>,
}

/// Finds the data directories that the protocol `from` has written for this deployment.
pub(super) fn inventory(directories: &Directories<'_>, from: &str) -> Result<Inventory> {
    let (data_dir, deployment) = (directories.data_dir, directories.deployment);
    let mut found = Inventory::default();
    for entry in std::fs::read_dir(data_dir).map_err(storage_error(data_dir.display()))? {
        let path = entry.map_err(storage_error(data_dir.display()))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name.ends_with(".directory") {
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            // As at a node's start, a damaged file is ignored.
            if !text.starts_with('#') || crate::wal::unsummed(&text).is_some() {
                found.membership.extend(text.lines().filter(|line| !line.starts_with('#')).map(String::from));
            }
        } else if Name::parse(logical(&name)).is_some() && path.join("node").exists() {
            let owner =
                wal::owner(&mut Unlocked(path.clone())).map_err(|error| unopened(&name, error.into()))?;
            if owner.deployment == deployment.name
                && owner.protocol == owner_protocol(from, split(&name).is_some())
            {
                found.nodes.push(name);
            } else if deployment.find_node(logical(&name)).is_some() {
                return refused(format!(
                    "{} belongs to the deployment `{}` of `{}`, not to `{}` of `{from}`\n  \
                     help: name the deployment file with which it ran, or move the directory away",
                    path.display(),
                    owner.deployment,
                    owner.protocol,
                    deployment.name
                ));
            }
        }
    }
    found.nodes.sort();
    Ok(found)
}

fn unopened(node: &str, error: StoreError) -> RescaleError {
    RescaleError::Open(node.to_string(), Box::new(error))
}

/// Reads the WAL of a data directory, which it locks if the node `is_stopped`.
pub(super) fn recover(
    directories: &Directories<'_>,
    (from, node): (&str, &str),
    is_stopped: bool,
) -> Result<(Box<dyn Disk>, Recovered)> {
    let mut unlocked = Unlocked(directories.data_dir.join(node));
    let identity = Identity {
        deployment: directories.deployment.name.clone(),
        protocol: owner_protocol(from, split(node).is_some()),
        node: node.into(),
        catalog: Vec::new(),
    };
    let (recovered, disk): (_, Box<dyn Disk>) = if is_stopped {
        let mut disk = directories.open(node).map_err(|error| unopened(node, error.into()))?;
        (wal::read(&mut disk, &identity), disk)
    } else {
        (unlocked.recover(&identity), Box::new(unlocked))
    };
    Ok((disk, recovered.map_err(|error| unopened(node, error.into()))?))
}

/// Where an old node's rows are. Each step reads them again, so that an agent holds no node's state or files meanwhile.
#[derive(Clone)]
pub(super) struct Origin {
    /// The name of the old protocol.
    pub from: String,
    /// A node, or a replica.
    pub name: String,
    /// For a replica, the commands of its group's log that it lacks.
    pub tail: Option<Vec<u8>>,
    /// If so, its state must be final.
    pub is_stopped: bool,
}

/// Describes an old node, and counts its rows.
pub(super) fn describe(
    protocol: &dyn Protocol,
    directories: &Directories<'_>,
    origin: &Origin,
) -> Result<OldNode> {
    read(protocol, directories, origin, |mut old, contents| {
        let names = Vec::from_iter(contents.catalog.relation_names());
        let mut sums = vec![(0_usize, 0_u64); names.len()];
        let counted = contents.for_each(|relation: usize, row: Row<'_>| {
            let (rows, digest) = &mut sums[relation];
            *rows += usize::from(matches!(row, Row::Whole(_) | Row::Image { at: 0, .. }));
            if let (Row::Whole(row), Some(_)) = (row, old.name.partition) {
                let mut hasher = DefaultHasher::new();
                hasher.write(row);
                *digest = digest.wrapping_add(hasher.finish());
            }
            Ok::<(), RebuildError>(())
        });
        counted.map_err(|error| RescaleError::Rebuild(origin.name.clone(), error))?;
        for (name, (rows, digest)) in names.into_iter().zip(sums) {
            let purpose = contents.catalog.purpose(name);
            old.relations.insert(name.into(), OldRelation { purpose, rows, digest });
        }
        Ok(old)
    })
}

/// Calls `work` with an old node, whose `relations` are empty, and with its rows. A running node may reuse a file of
/// its WAL meanwhile, so this may take several attempts.
pub(super) fn read<T>(
    protocol: &dyn Protocol,
    directories: &Directories<'_>,
    origin: &Origin,
    work: impl Fn(OldNode, &Contents) -> Result<T>,
) -> Result<T> {
    let attempt = || read_once(protocol, directories, origin, &work);
    (0..4).fold(attempt(), |result, _| match result {
        Err(RescaleError::Rebuild(_, RebuildError::Unreadable(_))) if !origin.is_stopped => attempt(),
        other => other,
    })
}

fn read_once<T>(
    protocol: &dyn Protocol,
    directories: &Directories<'_>,
    origin: &Origin,
    work: &impl Fn(OldNode, &Contents) -> Result<T>,
) -> Result<T> {
    let (from, node) = (origin.from.as_str(), origin.name.as_str());
    let (tail, is_stopped) = (origin.tail.as_deref(), origin.is_stopped);
    let (deployment, node_dir) = (directories.deployment, directories.data_dir.join(node));
    let name = Name::parse(logical(node)).expect("the inventory has only names of nodes");
    let failed = |error: StoreError| unopened(node, error);
    let (mut disk, recovered) = recover(directories, (from, node), is_stopped)?;
    let (recovered, notes) = if tail.is_some() {
        replication()?
            .read(recovered, tail, None)
            .map_err(|error| RescaleError::Rebuild(node.into(), error))?
    } else {
        let mut notes = BTreeMap::new();
        for name in [PROGRAM, VERSION, ROUTING] {
            let text = read_note(&mut disk, name).map_err(|error| failed(error.into()))?;
            notes.extend(text.map(|text| (name.to_string(), text)));
        }
        (recovered, notes)
    };
    let note = |name: &str| notes.get(name).map(String::as_str);
    let list = Nodes::of(directories.data_dir).map_err(storage_error(directories.data_dir.display()))?;
    if is_stopped && recovered.is_uncertain() {
        return Err(RescaleError::Rebuild(node.into(), RebuildError::Uncertain));
    }
    let (incarnation, is_replaced, extent) =
        (recovered.incarnation, recovered.replaced, Extent::of(&recovered.ends));

    let (tables, initial) = (protocol.tables.clone(), InitialValues::of(protocol, deployment, name.instance));
    let is_table = |relation: &str| tables.iter().any(|table| table.name == relation && table.durable);
    let mut program = Program::parse(note(PROGRAM)).map_err(|error| failed(error.into()))?;
    let migrations = Migrations::of(protocol, program.wholes.get(&name.role).unwrap_or(&name.role));
    let contents = recovered.contents(&migrations, &is_table, &|relation, column, schema| {
        initial.encoded(&name.role, relation, column, schema)
    });
    let contents = contents.map_err(|error| RescaleError::Rebuild(node.into(), error))?;
    if is_stopped {
        let list = deployment.storage.is_none().then_some(&list);
        data_dir::check_final(&mut disk, list, node, &node_dir, !contents.catalog.is_empty())
            .map_err(failed)?;
    }
    let is_same_version = note(VERSION) == Some(&data_dir::version(protocol));
    program.is_sharded |= is_same_version && protocol.is_sharded;
    let old = OldNode {
        samples: Samples::parse(note(ROUTING)),
        node: logical(node).into(),
        host: 0,
        size: list.instances(&name.role).zip(list.partitions(&name.role)),
        incarnation,
        program,
        is_same_version,
        roles: contents.catalog.role_names().to_vec(),
        relations: BTreeMap::new(),
        is_replaced,
        extent: (extent.epoch, extent.record),
        met: data_dir::known_positions(&mut disk).map_err(|error| failed(error.into()))?,
        name,
        node_dir,
    };
    work(old, &contents)
}
