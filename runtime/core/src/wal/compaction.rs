//! Makes the snapshot of a node's tables from its files: the previous snapshot, merged with the WAL.
//!
//! This needs nothing from the node, which therefore neither pauses nor copies its state.

use super::contents::{Contents, Row};
use super::upgrade::image_tags;
use super::{Catalog, Identity, OpenError, RebuildError, Recovered, Upgrade, read_until};
use crate::code::{PUT, log, pass_on};
use crate::disk::{Disk, DiskError, DiskErrorKind};
use crate::node::{Node, Protocol};
use crate::wire::WireError;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Merges the files of one incarnation.
pub struct Compaction {
    identity: Identity,
    catalog: Catalog,
    /// By the encoded catalog of each version that has written the files.
    upgrades: BTreeMap<Vec<u8>, Arc<Upgrade>>,
}

impl Compaction {
    /// The [operation](DiskError::op) of its errors.
    pub const OPERATION: &str = "merge the WAL of";

    /// For the incarnation that starts from `recovered`. `node` is a new one.
    pub fn new(
        identity: Identity,
        recovered: &Recovered,
        (protocol, role): (&dyn Protocol, u16),
        node: &dyn Node,
    ) -> Result<Compaction, RebuildError> {
        let mut upgrades = BTreeMap::new();
        for written in recovered.used_catalogs().into_iter().map(|(_, it)| it).chain([&identity.catalog]) {
            upgrades.insert(written.clone(), Arc::new(Upgrade::new(written, protocol, role, node)?));
        }
        Ok(Compaction { identity, catalog: Catalog::of(protocol, role), upgrades })
    }

    /// Whether the node has durable state machines.
    pub fn has_machines(&self) -> bool {
        !image_tags(&self.catalog).is_empty()
    }

    /// Passes to `put` the rows that the `tables`, given by their tags, have after the durable record `last`.
    pub fn write<D: Disk>(
        &self,
        disk: &mut D,
        last: u64,
        tables: &[u64],
        put: &mut dyn FnMut(&[u8]),
    ) -> Result<(), DiskError> {
        let failed = |why: String| DiskError {
            op: Compaction::OPERATION,
            name: self.identity.node.clone(),
            kind: DiskErrorKind::Other(why),
        };
        let recovered = read_until(disk, &self.identity, last).map_err(|error| match error {
            OpenError::Corrupt { file, what, .. } => failed(format!("`{file}`: {what}")),
            other => failed(other.to_string()),
        })?;
        self.merge(recovered, tables, put).map_err(|error| failed(error.to_string()))
    }

    fn merge(
        &self,
        recovered: Recovered,
        tables: &[u64],
        put: &mut dyn FnMut(&[u8]),
    ) -> Result<(), RebuildError> {
        let mut upgrades = Vec::new();
        for (from, written) in recovered.used_catalogs() {
            upgrades.push((*from, self.upgrades.get(written).ok_or(WireError::Invalid("catalog"))?.clone()));
        }
        let tags = Vec::from_iter(self.catalog.relations().iter().map(|relation| relation.tag));
        let (is_table, mut out) = (tags.iter().map(|tag| tables.contains(tag)).collect(), Vec::new());
        Contents::new(self.catalog.clone(), is_table, recovered, upgrades).for_each(|relation, row| {
            if let (Row::Whole(row), true) = (row, tables.contains(&tags[relation])) {
                log(&mut out, tags[relation], PUT);
                out.extend_from_slice(row);
                pass_on(&mut out, put);
            }
            Ok::<(), RebuildError>(())
        })?;
        put(&out);
        Ok(())
    }
}
