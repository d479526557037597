//! Export: divides an old node's rows among the new nodes, in the new program's encoding.

use super::error::{RescaleError, Result, refused};
use super::plan::{Plan, Route, Section};
use super::read::OldNode;
use super::relations::InitialValues;
use super::spool::{Block, Spool, Streams};
use crate::deploy::Deployment;
use anabranch_core::data::Schema;
use anabranch_core::node::{NodePosition, Protocol, RowRoute, TableRouting, partition_of};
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
    /// The table's routing, and the schemas of its columns.
    by_key: Option<(RowRoute, Vec<Schema>)>,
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
        let partitions = route.partitions.clone().unwrap_or_else(all);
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
            if let Some((route, columns)) = &lane.by_key {
                let partition = match deployment.roles[usize::from(lane.route.role)].partitions {
                    1 => 0,
                    all => partition(*route, columns, &entry[start..], all).map_err(RebuildError::from)?,
                };
                // A shard that was cloned with foreign rows has only outdated versions of them.
                let at = match &lane.route.partitions {
                    Some(clones) => clones.iter().position(|clone| *clone == partition),
                    None => Some(partition as usize),
                };
                let Some(at) = at else { continue };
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
    let by_key = table
        .filter(|_| route.partitions.is_none() || protocol.is_sharded && route.role == route.holder)
        .and_then(|table| match table.routing {
            TableRouting::By(route) => {
                Some((route, table.columns.into_iter().map(|(_, schema)| schema).collect()))
            }
            _ => None,
        });
    Ok(Lane { route, conversion, by_key })
}

/// The partition of an encoded row.
fn partition(
    route: RowRoute,
    columns: &[Schema],
    row: &[u8],
    partitions: u32,
) -> std::result::Result<u32, WireError> {
    let mut input = Reader::new(row);
    let values =
        columns.iter().map(|schema| schema.decode(&mut input)).collect::<std::result::Result<Vec<_>, _>>()?;
    let by = route(&Value::tuple(values)).ok_or(WireError::Invalid("row for its table's routing"))?;
    Ok(partition_of(by, partitions))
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
