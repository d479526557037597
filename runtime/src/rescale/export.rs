//! Export: divides an old node's rows among the new nodes, in the new program's encoding.

use super::error::{RescaleError, Result, misplaced_rows, refused};
use super::plan::{Misplaced, Plan, Route, Section};
use super::read::OldNode;
use super::relations::InitialValues;
use super::spool::{Block, Spool, Streams};
use crate::data_dir::StoreError;
use crate::deploy::Deployment;
use anabranch_core::data::Schema;
use anabranch_core::node::{Equation, NodePosition, Protocol, RowRoute, TableRouting, partition_of};
use anabranch_core::value::Value;
use anabranch_core::wal::{Catalog, Contents, RebuildError, Row, RowConversion};
use anabranch_core::wire::{Reader, WireError, put_varint};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Describes the WAL entries from one old node for one section of some new nodes. The entries are in a spool.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Chunk {
    source: String,
    /// The new nodes, each of which gets all entries.
    pub targets: Vec<String>,
    pub section: Section,
    pub rows: usize,
    /// The rows that have changed their partition.
    pub moved: usize,
}

impl Chunk {
    pub fn is_for(&self, nodes: &BTreeSet<&str>) -> bool {
        self.targets.iter().any(|target| nodes.contains(target.as_str()))
    }
}

/// Why the rows of an old node cannot be exported.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Rows(#[from] RebuildError),
    #[error(transparent)]
    Spool(#[from] RescaleError),
}

/// A route, ready to convert rows.
struct Lane<'a> {
    route: &'a Route,
    conversion: RowConversion,
    /// The table's routing, if it decides where a row goes.
    by_key: Option<RowRoute>,
    equations: &'static [Equation],
    columns: Vec<Schema>,
}

/// Spools the chunks of an old node. Each has at least one block.
pub(super) fn export(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    plan: &Plan,
    (node, contents): (&OldNode, &Contents),
    spool: &Spool,
) -> Result<Vec<(Chunk, Vec<Block>)>> {
    let names = Vec::from_iter(contents.catalog.relation_names());
    let initial = InitialValues::of(protocol, deployment, node.name.instance);
    let mut lanes: Vec<Vec<Lane<'_>>> = names.iter().map(|_| Vec::new()).collect();
    let mut chunks = Chunks { deployment, node, all: Vec::new(), index: BTreeMap::new() };
    for route in plan.routes.get(&node.node).into_iter().flatten() {
        // A total without a row still counts.
        if matches!(route.section, Section::Total(..)) {
            route.partitions.iter().flatten().for_each(|&partition| _ = chunks.slot(route, vec![partition]));
        }
        let Some(relation) = names.iter().position(|name| *name == route.relation) else { continue };
        let lane = lane(protocol, &initial, &contents.catalog, route)
            .map_err(|problems| RescaleError::Rebuild(node.node.clone(), RebuildError::Changed(problems)))?;
        if let Some(column) = lane.conversion.dropped.first().filter(|_| node.rows(&route.relation) > 0) {
            let (table, name) = (&route.relation, protocol.name);
            return refused(format!(
                "`{table}` of `{name}` has no column `{column}`, whose values would be lost\n  \
                 help: scale the version of the protocol that runs; or write `rename {table}.{column} to NEW_NAME;` or \
                 `drop {table}.{column};` in the role's `at` block"
            ));
        }
        lanes[relation].push(lane);
    }

    // For each lane, the chunk of each partition. Partitions that get the same rows share one.
    let mut slots = |lane: &Lane<'_>| {
        let route = lane.route;
        let all = || Vec::from_iter(0..deployment.roles[usize::from(route.role)].partitions);
        let partitions = lane.clones(plan).map_or_else(all, <[u32]>::to_vec);
        if lane.by_key.is_none() && !matches!(route.section, Section::Total(..)) {
            return vec![chunks.slot(route, partitions)];
        }
        Vec::from_iter(partitions.into_iter().map(|partition| chunks.slot(route, vec![partition])))
    };
    let slots: Vec<Vec<Vec<usize>>> =
        lanes.iter().map(|lanes| lanes.iter().map(&mut slots).collect()).collect();
    let (mut chunks, mut entry, own) = (chunks.all, Vec::new(), node.name.partition.unwrap_or(0));
    let mut streams = Streams::new(spool, chunks.len());
    let put = |relation: usize, row: Row<'_>| -> std::result::Result<(), Failure> {
        for (lane, slots) in lanes[relation].iter().zip(&slots[relation]) {
            entry.clear();
            let whole = match row {
                Row::Whole(whole) => whole,
                Row::Image { next, length, at, bytes } => {
                    if at == 0 {
                        // Converting an empty snapshot gives the new tag.
                        let start =
                            lane.conversion.convert(&[0, 0], &mut entry).map_err(RebuildError::from)?;
                        entry.truncate(start);
                        put_varint(next, &mut entry);
                        put_varint(length, &mut entry);
                    }
                    for &slot in slots {
                        streams.put_part(slot, &entry)?;
                        streams.put_part(slot, bytes)?;
                        chunks[slot].rows += usize::from(at == 0);
                    }
                    continue;
                }
            };
            let start = lane.conversion.convert(whole, &mut entry).map_err(RebuildError::from)?;
            let mut receivers = &slots[..];
            let (table, partitions) =
                (&lane.route.relation, deployment.roles[usize::from(lane.route.role)].partitions);
            let is_read = !lane.equations.is_empty() || lane.by_key.is_some() && partitions > 1;
            let row = is_read
                .then(|| decode(&lane.columns, &entry[start..]))
                .transpose()
                .map_err(RebuildError::from)?;
            if let Some(row) = &row
                && let Some(broken) = lane.equations.iter().find(|equation| !equation.holds(row))
            {
                let error = StoreError::BrokenEquation { table: table.clone(), equation: broken.text };
                return Err(RescaleError::Open(node.node.clone(), Box::new(error)).into());
            }
            if let Some(route) = lane.by_key {
                let by = row
                    .as_ref()
                    .map_or(Some(0), route)
                    .ok_or(WireError::Invalid("row for its table's routing"));
                let partition = partition_of(by.map_err(RebuildError::from)?, partitions);
                let at = match lane.clones(plan) {
                    Some(clones) => clones.iter().position(|clone| *clone == partition),
                    None => Some(partition as usize),
                };
                let Some(at) = at else {
                    if plan.misplaced == Some(Misplaced::Drop) {
                        continue;
                    }
                    return Ok(misplaced_rows(table, &node.node)?);
                };
                receivers = &slots[at..=at];
                chunks[receivers[0]].moved += usize::from(partition != own);
            }
            for &slot in receivers {
                streams.put(slot, &entry)?;
                chunks[slot].rows += 1;
            }
        }
        Ok(())
    };
    contents.for_each(put).map_err(|failure| match failure {
        Failure::Rows(error) => RescaleError::Rebuild(node.node.clone(), error),
        Failure::Spool(error) => error,
    })?;
    let mut exported = Vec::from_iter(chunks.into_iter().zip(streams.finish()?));
    exported.retain(|(chunk, _)| chunk.rows > 0 || matches!(chunk.section, Section::Total(..)));
    // Other hosts learn of a chunk only by its blocks.
    for (_, blocks) in exported.iter_mut().filter(|(_, blocks)| blocks.is_empty()) {
        blocks.push(spool.append(&[], true)?);
    }
    Ok(exported)
}

fn lane<'a>(
    protocol: &dyn Protocol,
    initial: &InitialValues,
    old: &Catalog,
    route: &'a Route,
) -> std::result::Result<Lane<'a>, Vec<String>> {
    let role = protocol.roles[usize::from(route.holder)];
    let conversion =
        old.conversion(&route.relation, &Catalog::of(protocol, route.holder), &|name, column, schema| {
            initial.encoded(role, name, column, schema)
        })?;
    let table = protocol
        .tables
        .clone()
        .into_iter()
        .find(|table| table.role == route.role && table.name == route.relation);
    let columns = table.iter().flat_map(|table| &table.columns).map(|(_, schema)| schema.clone()).collect();
    let is_routed = route.partitions.is_none() || protocol.is_sharded && route.role == route.holder;
    let by_key = table.as_ref().filter(|_| is_routed).and_then(|table| match table.routing {
        TableRouting::By(route) => Some(route),
        _ => None,
    });
    let table = table.filter(|_| route.section == Section::Table(route.relation.clone()));
    let equations = table.as_ref().map_or(&[][..], |table| table.equations);
    Ok(Lane { route, conversion, by_key, equations, columns })
}

impl Lane<'_> {
    /// The only partitions that may receive its rows.
    fn clones(&self, plan: &Plan) -> Option<&[u32]> {
        self.route
            .partitions
            .as_deref()
            .filter(|_| self.by_key.is_none() || plan.misplaced != Some(Misplaced::Move))
    }
}

fn decode(columns: &[Schema], row: &[u8]) -> std::result::Result<Value, WireError> {
    let mut input = Reader::new(row);
    let values = columns.iter().map(|schema| schema.decode(&mut input));
    Ok(Value::tuple(values.collect::<std::result::Result<Vec<_>, _>>()?))
}

/// The chunks of one old node.
struct Chunks<'a> {
    deployment: &'a Deployment,
    node: &'a OldNode,
    all: Vec<Chunk>,
    index: BTreeMap<(u16, Vec<u32>, Section), usize>,
}

impl Chunks<'_> {
    /// The index of the chunk that a route fills for these partitions.
    fn slot(&mut self, route: &Route, partitions: Vec<u32>) -> usize {
        let (role, instance) = (route.role, self.node.name.instance);
        let name = |&partition: &u32| self.deployment.node_name(NodePosition { role, instance, partition });
        let targets = partitions.iter().map(name).collect();
        *self.index.entry((role, partitions, route.section.clone())).or_insert_with(|| {
            let (source, section) = (self.node.node.clone(), route.section.clone());
            self.all.push(Chunk { source, targets, section, rows: 0, moved: 0 });
            self.all.len() - 1
        })
    }
}
