//! Export: divides an old node's rows among the new nodes, in the new program's encoding.

use super::error::{RescaleError, Result, refused};
use super::plan::{Plan, Route, Section};
use super::read::OldNode;
use super::relations::InitialValues;
use crate::deploy::Deployment;
use anabranch_core::data::Schema;
use anabranch_core::node::{NodePosition, Protocol, RowRoute, TableRouting, partition_of};
use anabranch_core::value::Value;
use anabranch_core::wal::{Catalog, Contents, RebuildError, RowConversion};
use anabranch_core::wire::{Reader, WireError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// WAL entries from one old node for one section of a new node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub target: String,
    pub section: Section,
    pub rows: usize,
    /// The rows that have changed their partition.
    pub moved: usize,
    /// Sent after the JSON of a message.
    #[serde(skip)]
    pub bytes: Vec<u8>,
}

/// A route, ready to convert rows.
struct Lane<'a> {
    route: &'a Route,
    conversion: RowConversion,
    /// The table's routing, and the schemas of its columns.
    by_key: Option<(RowRoute, Vec<Schema>)>,
}

/// The chunks of an old node.
pub(super) fn export(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    plan: &Plan,
    (node, contents): &(OldNode, Contents),
) -> Result<Vec<Chunk>> {
    let unreadable = |error: WireError| RescaleError::Rebuild(node.node.clone(), error.into());
    let names = Vec::from_iter(contents.catalog.relation_names());
    let initial = InitialValues::of(protocol, deployment, node.name.instance);
    let mut lanes: Vec<Vec<Lane<'_>>> = names.iter().map(|_| Vec::new()).collect();
    let mut chunks = Chunks { deployment, node, all: Vec::new(), index: BTreeMap::new() };
    for route in plan.routes.get(&node.node).into_iter().flatten() {
        // A total without a row still counts.
        route.partitions.iter().flatten().for_each(|&partition| _ = chunks.slot(route, partition));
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

    // The chunk of each partition, for each lane.
    let mut slots = |lane: &Lane<'_>| {
        let all = Vec::from_iter(0..deployment.roles[usize::from(lane.route.role)].partitions);
        Vec::from_iter(
            lane.route.partitions.as_ref().unwrap_or(&all).iter().map(|&p| chunks.slot(lane.route, p)),
        )
    };
    let slots: Vec<Vec<Vec<usize>>> =
        lanes.iter().map(|lanes| lanes.iter().map(&mut slots).collect()).collect();
    let (mut chunks, mut entry, own) = (chunks.all, Vec::new(), node.name.partition.unwrap_or(0));
    let mut put = |relation: usize, row: &[u8]| {
        for (lane, slots) in lanes[relation].iter().zip(&slots[relation]) {
            entry.clear();
            let start = lane.conversion.convert(row, &mut entry)?;
            let mut receivers = &slots[..];
            if let Some((route, columns)) = &lane.by_key {
                let partitions = deployment.roles[usize::from(lane.route.role)].partitions;
                let partition =
                    if partitions > 1 { partition(*route, columns, &entry[start..], partitions)? } else { 0 };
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
                chunks[slot].bytes.extend_from_slice(&entry);
                chunks[slot].rows += 1;
            }
        }
        Ok(())
    };
    let mut rest = Vec::from_iter(contents.relations.iter().map(|rows| rows.iter()));
    for &relation in &contents.order {
        put(relation, rest[relation].next().expect("a row for each position")).map_err(unreadable)?;
    }
    for (relation, mut rows) in rest.into_iter().enumerate() {
        rows.try_for_each(|row| put(relation, row)).map_err(unreadable)?;
    }
    chunks.retain(|chunk| chunk.rows > 0 || matches!(chunk.section, Section::Total(..)));
    Ok(chunks)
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
    index: BTreeMap<(NodePosition, Section), usize>,
}

impl Chunks<'_> {
    /// The index of the chunk that a route fills for a partition.
    fn slot(&mut self, route: &Route, partition: u32) -> usize {
        let position = NodePosition { role: route.role, instance: self.node.name.instance, partition };
        *self.index.entry((position, route.section.clone())).or_insert_with(|| {
            let (target, section) = (self.deployment.node_name(position), route.section.clone());
            self.all.push(Chunk { target, section, rows: 0, moved: 0, bytes: Vec::new() });
            self.all.len() - 1
        })
    }
}
