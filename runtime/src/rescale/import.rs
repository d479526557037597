//! Import: assembles a new node's snapshot from the chunks of the old nodes, and writes its data directory.

use super::directories::Directories;
use super::error::{RescaleError, Result, foreign_rows, refused, storage_error};
use super::plan::{Plan, Section};
use super::relations::{InitialValues, empty_node, pages};
use super::replicas::replication;
use super::spool::{Block, Keys, Spool, Streams};
use super::transfer::Input;
use crate::data_dir::{self, PROGRAM, Program, ROUTING, Sampler, VERSION};
use crate::deploy::Deployment;
use crate::wal::{FsDisk, write_note};
use anabranch_core::code::{PUT, items, log, read_log};
use anabranch_core::disk::{Disk, DiskError};
use anabranch_core::node::{LoggedInfo, Node, NodePosition, Protocol, TableRouting, partition_of};
use anabranch_core::replica::{Notes, PARTS, PROPOSER, Seed, Slots};
use anabranch_core::value::Value;
use anabranch_core::wal::{Catalog, Identity, Log, LogOptions, claim};
use anabranch_core::wire::{Reader, WireError};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A new node.
pub(super) struct Target<'a> {
    pub protocol: &'a dyn Protocol,
    pub deployment: &'a Deployment,
    pub position: NodePosition,
    pub spool: Arc<Spool>,
}

/// The durable state of a new node.
pub(super) struct Image {
    pub state: State,
    /// The text of its routing samples.
    samples: Option<String>,
    /// The number of rows of each table.
    pub rows: BTreeMap<String, usize>,
}

/// The entries of a snapshot.
pub(super) struct State {
    blocks: Vec<Block>,
    /// A node that has restored the blocks, and then dropped the keys of other shards.
    pruned: Option<Box<dyn Node>>,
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

    /// The state machine from which the keys of other shards must be removed.
    fn machine_to_prune(&self) -> Option<&'static str> {
        let role = self.position.role;
        let machine =
            self.protocol.machines.iter().find(|machine| machine.is_sharded && machine.role == role)?;
        // A snapshot would omit durable events, but shards that have them are never cloned.
        let is_pruned =
            self.deployment.roles[usize::from(role)].partitions > 1 && self.protocol.events.is_empty();
        is_pruned.then_some(machine.name)
    }

    /// Whether assembling and writing this node holds a node's state in memory.
    pub fn builds_node(&self, inputs: &[Input<'_>]) -> bool {
        self.machine_to_prune().is_some()
            || !self.founders().is_empty()
            || inputs.iter().any(|(chunk, _)| matches!(chunk.section, Section::ViewInput(_)))
    }

    pub(crate) fn assemble(&self, plan: &Plan, inputs: Vec<Input<'_>>) -> Result<Image> {
        let mut sections: BTreeMap<&Section, Vec<Input<'_>>> = BTreeMap::new();
        for input @ (chunk, _) in inputs {
            sections.entry(&chunk.section).or_default().push(input);
        }
        let (mut blocks, mut rows) = (Vec::new(), BTreeMap::new());
        for (section, inputs) in sections {
            let stored = Vec::from_iter(inputs.iter().flat_map(|&(_, blocks)| blocks).copied());
            match section {
                Section::Total(name, function) => {
                    let total = self.total(name, function, &inputs)?;
                    if let Some(row) = &total {
                        blocks.push(self.spool.append(&self.encode(&self.relation(name), row)?, true)?);
                    }
                    rows.insert(name.clone(), usize::from(total.is_some()));
                }
                Section::ViewInput(copy) => {
                    let (table, count, derived) = self.view(*copy, &stored)?;
                    rows.insert(table, count);
                    blocks.extend(derived);
                }
                Section::Table(name) => {
                    let count = inputs.iter().map(|(chunk, _)| chunk.rows).sum();
                    if inputs.len() > 1 {
                        self.check_keys(name, &stored, count)?;
                    }
                    rows.insert(name.clone(), count);
                    blocks.extend(stored);
                }
                Section::Ordered => blocks.extend(stored),
            }
        }
        let partitions = self.deployment.roles[usize::from(self.position.role)].partitions;
        let mut sampler = Sampler::new(self.protocol, self.position, partitions, &plan.samples);
        for block in blocks.iter().filter(|block| block.is_whole) {
            if sampler.needs_samples() {
                sampler.examine_entries(&self.spool.load(*block)?);
            }
        }
        let mut pruned = None;
        if let Some(machine) = self.machine_to_prune() {
            let mut node = self.restore(&blocks)?;
            if !node.prune_machines() && plan.must_prune {
                return foreign_rows(&format!(
                    "the state machine `{machine}` cannot remove the keys of other shards\n  help: implement `Machine::retain`"
                ));
            }
            pruned = Some(node);
        }
        Ok(Image { state: State { blocks, pruned }, samples: sampler.text(), rows })
    }

    /// Fails if two old partitions have values for the same key. Recovery would keep only one of them.
    fn check_keys(&self, table: &str, blocks: &[Block], rows: usize) -> Result<()> {
        let (relation, mut keys) = (self.relation(table), Keys::new(&self.spool, rows));
        if relation.key == relation.columns.len() {
            return Ok(());
        }
        for block in blocks {
            let entries = self.spool.load(*block)?;
            let mut input = Reader::new(&entries);
            while !input.is_empty() {
                keys.add(read_key(&relation, &mut input).map_err(|error| self.unreadable(error))?)?;
            }
        }
        if !keys.has_duplicate()? {
            return Ok(());
        }
        let instance =
            format!("{}.{}", self.protocol.roles[usize::from(self.position.role)], self.position.instance);
        Err(RescaleError::Disagree { table: table.into(), instance })
    }

    /// This partition's row of a variable, from the partial results of all old partitions.
    fn total(&self, name: &str, function: &str, inputs: &[Input<'_>]) -> Result<Option<Value>> {
        let (relation, role) = (self.relation(name), self.protocol.roles[usize::from(self.position.role)]);
        let [(column, schema)] = &relation.columns[..] else {
            return refused(format!("`{name}` was a total, and has several columns now"));
        };
        let initial = InitialValues::of(self.protocol, self.deployment, self.position.instance)
            .get(role, name, column)
            .cloned();
        let mut parts = Vec::new();
        for (chunk, blocks) in inputs {
            let entry = self.spool.load(blocks[0])?;
            let mut input = Reader::new(&entry);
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

    /// Spools this partition's rows of a copied view, and returns their table and their number too. A node of the
    /// view's own role derives them from the `stored` rows.
    fn view(&self, copy: usize, stored: &[Block]) -> Result<(String, usize, Vec<Block>)> {
        let copy = &self.protocol.copies[copy];
        let mut undivided = self.deployment.clone();
        undivided.roles.iter_mut().for_each(|role| role.partitions = 1);
        let position = NodePosition { role: copy.role, partition: 0, ..self.position };
        let mut node = empty_node(self.protocol, &undivided, position);
        // A view that no rule reads in full is stored only for tracing.
        node.trace(true);
        node.restore(self.spool.snapshot(stored)).map_err(|error| self.unreadable(error))?;
        node.without_log();
        node.begin();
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
        let routing = info.map(|info| info.routing).filter(|_| partitions > 1 && !self.protocol.is_sharded);
        let is_own = |row: &&Value| match routing {
            Some(TableRouting::By(route)) => {
                route(row).is_some_and(|by| partition_of(by, partitions) == self.position.partition)
            }
            _ => true,
        };
        let (relation, mut streams) = (self.relation(&table), Streams::new(&self.spool, 1));
        let Some(pages) = pages(&*node, copy.source) else {
            return refused(format!(
                "the copy of `{}` cannot be filled, because no node lists its rows",
                copy.source
            ));
        };
        let mut rows = 0;
        for page in pages {
            for row in page.iter().filter(is_own) {
                streams.put(0, &self.encode(&relation, row)?)?;
                rows += 1;
            }
        }
        if matches!(routing, Some(TableRouting::Undeclared)) && rows > 0 {
            return Err(RescaleError::Unrouted { table, node: self.name(), rows });
        }
        Ok((table, rows, streams.finish()?.remove(0)))
    }

    /// The entry that inserts a row.
    fn encode(&self, relation: &LoggedInfo, row: &Value) -> Result<Vec<u8>> {
        let (table, mut out) = (relation.name, Vec::new());
        log(&mut out, relation.tag.into(), PUT);
        let values = items(row, relation.columns.len());
        let values =
            values.map_or_else(|| refused(format!("`{table}` has other columns than its original")), Ok)?;
        for ((column, schema), value) in relation.columns.iter().zip(values) {
            schema
                .encode(value, &mut out)
                .or_else(|why| refused(format!("`{column}` of `{table}`: {why}")))?;
        }
        Ok(out)
    }

    fn restore(&self, blocks: &[Block]) -> Result<Box<dyn Node>> {
        let mut node = empty_node(self.protocol, self.deployment, self.position);
        node.restore(self.spool.snapshot(blocks)).map_err(|error| self.unreadable(error))?;
        Ok(node)
    }

    /// A node of the new program with this state. Fails if the node could not recover from it.
    pub(crate) fn recover(&self, state: State) -> Result<Box<dyn Node>> {
        let State { blocks, pruned } = state;
        pruned.map_or_else(|| self.restore(&blocks), Ok)
    }

    /// The member slots of its replicas.
    pub fn founders(&self) -> Slots {
        let replicas = self.deployment.replicas_of(self.deployment.layout().index(self.position));
        replicas.iter().filter_map(|replica| replica.slot()).collect()
    }

    /// Stages the node's data directory, or else those of its replicas in the member slots `here`.
    pub fn write(&self, image: Image, directories: &Directories<'_>, plan: &Plan, here: Slots) -> Result<()> {
        let Target { protocol, deployment, position, .. } = *self;
        let (program, incarnation) = (Program::of(protocol, position.role).text(), plan.incarnation);
        let mut notes =
            Notes::from([(VERSION.into(), data_dir::version(protocol)), (PROGRAM.into(), program)]);
        notes.extend(image.samples.map(|text| (ROUTING.into(), text)));
        if here.is_empty() {
            let identity = data_dir::identity(protocol, deployment, position);
            let State { blocks, pruned } = &image.state;
            let write = |put: &mut dyn FnMut(&[u8])| match pruned {
                Some(node) => {
                    node.snapshot(put);
                    Ok(())
                }
                None => self.spool.copy(blocks, put),
            };
            let (start, snapshot) =
                ((incarnation, plan.targets[&identity.node]), (!blocks.is_empty()).then_some(write));
            return stage(directories, &identity, start, &notes, snapshot);
        }
        let node = self.recover(image.state)?;
        let (replication, catalog) = (replication()?, Catalog::of(protocol, position.role).encode());
        let snapshots =
            replication.seed(Seed { node, catalog, notes, incarnation, founders: self.founders() });
        let parts = deployment.of_parts(deployment.layout().index(position));
        for (slot, role) in here.iter().flat_map(|slot| PARTS.map(|role| (slot, role))) {
            let part = NodePosition { role, instance: slot.into(), partition: 0 };
            let identity = data_dir::identity(replication.protocol(), &parts, part);
            let write = |put: &mut dyn FnMut(&[u8])| {
                snapshots[usize::from(role)](put);
                Ok(())
            };
            let snapshot = (role != PROPOSER).then_some(write);
            stage(directories, &identity, (incarnation, false), &Notes::new(), snapshot)?;
        }
        Ok(())
    }
}

/// Reads an entry that inserts a row, and returns its encoded key.
fn read_key<'a>(relation: &LoggedInfo, input: &mut Reader<'a>) -> std::result::Result<&'a [u8], WireError> {
    let (keys, values) = relation.columns.split_at(relation.key);
    read_log(input)?;
    let start = input.rest();
    keys.iter().try_for_each(|(_, schema)| schema.skip(input))?;
    let key = &start[..start.len() - input.rest().len()];
    values.iter().try_for_each(|(_, schema)| schema.skip(input))?;
    Ok(key)
}

/// Writes a data directory whose next start exceeds `incarnation`. `image` passes the pieces of its snapshot to a
/// callback, and is `None` for a node without state.
pub(super) fn stage(
    directories: &Directories<'_>,
    identity: &Identity,
    (incarnation, is_replaced): (u64, bool),
    notes: &Notes,
    image: Option<impl FnOnce(&mut dyn FnMut(&[u8])) -> std::result::Result<(), DiskError>>,
) -> Result<()> {
    let write = || -> std::result::Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let mut disk: Box<dyn Disk> = Box::new(FsDisk::open(&directories.staged(&identity.node))?);
        claim(&mut disk, identity, incarnation - 1, is_replaced)?;
        notes.iter().try_for_each(|(name, text)| write_note(&mut disk, name, text))?;
        let (_, mut log) =
            Log::open(disk, identity, LogOptions { reserve_bytes: 0, ..LogOptions::default() })?;
        if let Some(image) = image {
            let snapshot = log.begin_snapshot(0, 0);
            snapshot.try_write(&mut log.beside()?, image)?;
            log.end_snapshot(snapshot);
        }
        Ok(log.close()?)
    };
    write().map_err(storage_error(&identity.node))
}
