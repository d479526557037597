//! Import: assembles a new node's snapshot from the chunks of the old nodes, and writes its data directory.

use super::directories::Directories;
use super::error::{RescaleError, Result, foreign_rows, refused, storage_error};
use super::export::Chunk;
use super::plan::{Plan, Section};
use super::relations::{InitialValues, empty_node};
use super::replicas::replication;
use crate::data_dir::{self, PROGRAM, Program, ROUTING, Sampler, VERSION};
use crate::deploy::Deployment;
use crate::wal::{FsDisk, write_note};
use anabranch_core::code::{PUT, items, log, read_log};
use anabranch_core::disk::Disk;
use anabranch_core::node::{LoggedInfo, NodePosition, Protocol, TableRouting, partition_of};
use anabranch_core::replica::{Notes, PARTS, Seed, Slots};
use anabranch_core::value::Value;
use anabranch_core::wal::{Catalog, Identity, Log, LogOptions, claim};
use anabranch_core::wire::{Reader, WireError};
use std::collections::{BTreeMap, HashSet};

/// A new node.
pub(super) struct Target<'a> {
    pub protocol: &'a dyn Protocol,
    pub deployment: &'a Deployment,
    pub position: NodePosition,
}

/// The durable state of a new node.
#[derive(Default)]
pub(super) struct Image {
    /// The pieces of a snapshot.
    pieces: Vec<Vec<u8>>,
    /// The text of its routing samples.
    samples: Option<String>,
    /// The number of rows of each table.
    pub rows: BTreeMap<String, usize>,
}

impl Target<'_> {
    fn name(&self) -> String {
        self.deployment.node_name(self.position)
    }

    fn unreadable(&self, error: WireError) -> RescaleError {
        RescaleError::Rebuild(self.name(), error.into())
    }

    fn relation(&self, name: &str) -> LoggedInfo {
        let found = self.protocol.logged.iter().find(|l| l.role == self.position.role && l.name == name);
        found.expect("the plan names relations of the new program").clone()
    }

    pub(crate) fn assemble(&self, plan: &Plan, chunks: Vec<Chunk>) -> Result<Image> {
        let mut sections: BTreeMap<Section, Vec<Chunk>> = BTreeMap::new();
        chunks.into_iter().for_each(|chunk| sections.entry(chunk.section.clone()).or_default().push(chunk));
        let mut image = Image::default();
        for (section, chunks) in sections {
            let (table, rows) = match section {
                Section::Total(name, function) => {
                    (name.clone(), Vec::from_iter(self.total(&name, &function, &chunks)?))
                }
                Section::ViewInput(copy) => self.view(copy, chunks)?,
                stored => {
                    if let Section::Table(name) = stored {
                        self.check_keys(&name, &chunks)?;
                        image.rows.insert(name, chunks.iter().map(|chunk| chunk.rows).sum());
                    }
                    image.pieces.extend(chunks.into_iter().map(|chunk| chunk.bytes));
                    continue;
                }
            };
            image.pieces.push(self.encode(&table, &rows)?);
            image.rows.insert(table, rows.len());
        }
        let partitions = self.deployment.roles[usize::from(self.position.role)].partitions;
        let mut sampler = Sampler::new(self.protocol, self.position, partitions, &plan.samples);
        image.pieces.iter().for_each(|piece| sampler.examine_entries(piece));
        image.samples = sampler.text();
        let mut machines = self.protocol.machines.iter();
        // A snapshot would omit durable events, but shards that have them are never cloned.
        if let Some(machine) =
            machines.find(|machine| machine.is_sharded && machine.role == self.position.role)
            && partitions > 1
            && self.protocol.events.is_empty()
        {
            let mut node = empty_node(self.protocol, self.deployment, self.position);
            node.restore(image.pieces.drain(..).collect()).map_err(|error| self.unreadable(error))?;
            if !node.prune_machines() && plan.must_prune {
                return foreign_rows(&format!(
                    "the state machine `{}` cannot remove the keys of other shards\n  help: implement `Machine::retain`",
                    machine.name
                ));
            }
            node.snapshot(&mut |piece| image.pieces.push(piece.to_vec()));
        }
        image.pieces.retain(|piece| !piece.is_empty());
        Ok(image)
    }

    /// Fails if two old partitions have a row with the same key. Recovery would keep only one of them.
    fn check_keys(&self, table: &str, chunks: &[Chunk]) -> Result<()> {
        if chunks.len() < 2 {
            return Ok(());
        }
        let (relation, rows) = (self.relation(table), chunks.iter().map(|chunk| chunk.rows).sum());
        let (key, rest) = relation.columns.split_at(relation.key);
        let mut keys = HashSet::with_capacity(rows);
        let mut add = |chunk| {
            let mut input = Reader::new(chunk);
            while !input.is_empty() {
                read_log(&mut input)?;
                let start = input.rest();
                key.iter().try_for_each(|(_, schema)| schema.skip(&mut input))?;
                keys.insert(&start[..start.len() - input.rest().len()]);
                rest.iter().try_for_each(|(_, schema)| schema.skip(&mut input))?;
            }
            Ok(())
        };
        chunks.iter().try_for_each(|chunk| add(&chunk.bytes[..])).map_err(|error| self.unreadable(error))?;
        let instance =
            format!("{}.{}", self.protocol.roles[usize::from(self.position.role)], self.position.instance);
        if keys.len() == rows {
            Ok(())
        } else {
            Err(RescaleError::Disagree { table: table.into(), instance })
        }
    }

    /// This partition's row of a variable, from the partial results of all old partitions.
    fn total(&self, name: &str, function: &str, chunks: &[Chunk]) -> Result<Option<Value>> {
        let (relation, role) = (self.relation(name), self.protocol.roles[usize::from(self.position.role)]);
        let [(column, schema)] = &relation.columns[..] else {
            return refused(format!("`{name}` was a total, and has several columns now"));
        };
        let initial = InitialValues::of(self.protocol, self.deployment, self.position.instance)
            .get(role, name, column)
            .cloned();
        let mut parts = Vec::new();
        for chunk in chunks {
            let mut input = Reader::new(&chunk.bytes);
            let stored =
                (chunk.rows > 0).then(|| read_log(&mut input).and_then(|_| schema.decode(&mut input)));
            parts.extend(stored.transpose().map_err(|error| self.unreadable(error))?.or(initial.clone()));
        }
        let number = |value: Option<&Value>| if let Some(Value::Int(n)) = value { *n } else { 0 };
        let is_divided =
            self.protocol.totals.iter().any(|total| total.role == self.position.role && total.name == name);
        let partitions = self.deployment.roles[usize::from(self.position.role)].partitions;
        let value = match function {
            "max" => parts.into_iter().max(),
            "min" => parts.into_iter().min(),
            _ if is_divided && self.position.partition > 0 && partitions > 1 => None,
            _ => {
                let first = number(initial.as_ref());
                let sum = parts
                    .iter()
                    .try_fold(first, |sum, part| sum.checked_add(number(Some(part)).checked_sub(first)?));
                Some(Value::Int(sum.map_or_else(|| refused(format!("the sum `{name}` overflows")), Ok)?))
            }
        };
        Ok(value.map(|value| Value::tuple([value])))
    }

    /// This partition's rows of a copied view. A node of the view's own role derives them from the stored rows.
    fn view(&self, copy: usize, chunks: Vec<Chunk>) -> Result<(String, Vec<Value>)> {
        let copy = &self.protocol.copies[copy];
        let mut undivided = self.deployment.clone();
        undivided.roles.iter_mut().for_each(|role| role.partitions = 1);
        let position = NodePosition { role: copy.role, partition: 0, ..self.position };
        let mut node = empty_node(self.protocol, &undivided, position);
        // A view that no rule reads in full is stored only for tracing.
        node.trace(true);
        for chunk in chunks {
            node.replay(&mut Reader::new(&chunk.bytes)).map_err(|error| self.unreadable(error))?;
        }
        node.without_log();
        node.begin();
        let Some(mut rows) = node.rows(copy.source) else {
            return refused(format!(
                "the copy of `{}` cannot be filled, because no node lists its rows",
                copy.source
            ));
        };
        let (table, partitions) = (
            copy.source.replace('.', "_"),
            self.deployment.roles[usize::from(self.position.role)].partitions,
        );
        let info = self
            .protocol
            .tables
            .clone()
            .into_iter()
            .find(|info| info.role == self.position.role && info.name == table);
        match info.map(|info| info.routing).filter(|_| partitions > 1 && !self.protocol.is_sharded) {
            Some(TableRouting::By(route)) => {
                rows.retain(|row| {
                    route(row).is_some_and(|by| partition_of(by, partitions) == self.position.partition)
                });
            }
            Some(TableRouting::Undeclared) if !rows.is_empty() => {
                return Err(RescaleError::Unrouted { table, node: self.name(), rows: rows.len() });
            }
            _ => {}
        }
        Ok((table, rows))
    }

    fn encode(&self, table: &str, rows: &[Value]) -> Result<Vec<u8>> {
        let (relation, mut out) = (self.relation(table), Vec::new());
        for row in rows {
            log(&mut out, relation.tag.into(), PUT);
            let values = items(row, relation.columns.len());
            let values = values
                .map_or_else(|| refused(format!("`{table}` has other columns than its original")), Ok)?;
            for ((column, schema), value) in relation.columns.iter().zip(values) {
                schema
                    .encode(value, &mut out)
                    .or_else(|why| refused(format!("`{column}` of `{table}`: {why}")))?;
            }
        }
        Ok(out)
    }

    /// Fails if a node of the new program could not recover from the image.
    pub(crate) fn try_out(&self, image: Image) -> Result<()> {
        let mut node = empty_node(self.protocol, self.deployment, self.position);
        node.restore(image.pieces.into_iter().collect()).map_err(|error| self.unreadable(error))
    }

    /// The member slots of its replicas.
    pub fn founders(&self) -> Slots {
        let replicas = self.deployment.replicas_of(self.deployment.layout().index(self.position));
        replicas.iter().filter_map(|replica| replica.slot()).collect()
    }

    /// Stages the node's data directory, or else those of its replicas in the member slots `here`.
    pub fn write(&self, image: Image, directories: &Directories<'_>, plan: &Plan, here: Slots) -> Result<()> {
        let Target { protocol, deployment, position } = *self;
        let (program, incarnation) = (Program::of(protocol, position.role).text(), plan.incarnation);
        let mut notes =
            Notes::from([(VERSION.into(), data_dir::version(protocol)), (PROGRAM.into(), program)]);
        notes.extend(image.samples.map(|text| (ROUTING.into(), text)));
        if here.is_empty() {
            let identity = data_dir::identity(protocol, deployment, position);
            return stage(
                directories,
                &identity,
                (incarnation, plan.targets[&identity.node]),
                &notes,
                &image.pieces,
            );
        }
        let mut node = empty_node(protocol, deployment, position);
        node.restore(image.pieces.into_iter().collect()).map_err(|error| self.unreadable(error))?;
        let (replication, catalog) = (replication()?, Catalog::of(protocol, position.role).encode());
        let snapshots =
            replication.seed(Seed { node, catalog, notes, incarnation, founders: self.founders() });
        let parts = deployment.of_parts(deployment.layout().index(position));
        for (slot, role) in here.iter().flat_map(|slot| PARTS.map(|role| (slot, role))) {
            let part = NodePosition { role, instance: slot.into(), partition: 0 };
            let identity = data_dir::identity(replication.protocol(), &parts, part);
            stage(
                directories,
                &identity,
                (incarnation, false),
                &Notes::new(),
                &snapshots[usize::from(role)],
            )?;
        }
        Ok(())
    }
}

/// Writes a data directory with the `pieces` of a snapshot, whose next start exceeds `incarnation`.
fn stage(
    directories: &Directories<'_>,
    identity: &Identity,
    (incarnation, is_replaced): (u64, bool),
    notes: &Notes,
    pieces: &[Vec<u8>],
) -> Result<()> {
    let write = || -> std::result::Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let mut disk: Box<dyn Disk> = Box::new(FsDisk::open(&directories.staged(&identity.node))?);
        claim(&mut disk, identity, incarnation - 1, is_replaced)?;
        notes.iter().try_for_each(|(name, text)| write_note(&mut disk, name, text))?;
        let (_, mut log) =
            Log::open(disk, identity, LogOptions { reserve_bytes: 0, ..LogOptions::default() })?;
        if !pieces.is_empty() {
            let snapshot = log.begin_snapshot(0, 0);
            snapshot.write(&mut log.beside()?, |put| pieces.iter().for_each(|piece| put(piece)))?;
            log.end_snapshot(snapshot);
        }
        Ok(log.close()?)
    };
    write().map_err(storage_error(&identity.node))
}
