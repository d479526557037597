//! Detects stored rows that another part of the role needs, but that a new version of the program would never send to
//! it.
//!
//! A catalog shows which copies a version fed, since each has an outbox. For a copied view it also has a *marker*: a
//! relation without rows, whose name has the hash of the view's rules and whose columns name the view's tables.

use super::{Catalog, Relation};
use crate::data::{Schema, StableHasher};
use crate::node::{CopyInfo, Protocol};

/// The markers of a role's copied views.
pub(super) fn markers(protocol: &dyn Protocol, role: u16) -> impl Iterator<Item = Relation> {
    let views = protocol.copies.iter().filter(move |copy| copy.role == role && !copy.rules.is_empty());
    views.map(|copy| Relation {
        name: marker_name(copy),
        tag: MARKER,
        key: 0,
        columns: copy.stored.iter().map(|table| (table.to_string(), Schema::Unit)).collect(),
    })
}

/// The tag of all markers. Tags in records have 16 bits.
pub(super) const MARKER: u64 = 1 << 16;

fn marker_name(copy: &CopyInfo) -> String {
    format!("{} {:016x}", copy.outbox, StableHasher::of_text(0, &copy.rules.join("\n")))
}

impl Catalog {
    /// Why `protocol` must not start with rows of `table` that were written under this catalog.
    pub(in crate::wal) fn stranded(&self, table: &str, protocol: &dyn Protocol, role: u16) -> Option<String> {
        let mut copies = protocol.copies.iter().filter(|copy| copy.role == role);
        copies.find_map(|copy| self.uncopied(table, copy)).or_else(|| self.moved(table, protocol, role))
    }

    fn uncopied(&self, table: &str, copy: &CopyInfo) -> Option<String> {
        let (source, is_read) = (copy.source, copy.stored.contains(&table));
        if !self.has(copy.outbox) {
            return is_read.then(|| {
                format!(
                    "this version copies `{source}` to another part, and that copy would lack the rows that `{table}` \
                     already has. Go back to the earlier version, whose data is unchanged. Then keep the rules that \
                     read `{source}` in this part, or let the other part read a new table that a request fills from `{table}`"
                )
            });
        }
        // Directories without markers do not say how their views were defined.
        let marker = self
            .relations
            .iter()
            .find(|r| r.tag == MARKER && r.name.split(' ').next() == Some(copy.outbox))?;
        let was_read = marker.columns.iter().any(|(name, _)| name == table);
        (marker.name != marker_name(copy) && (is_read || was_read)).then(|| {
            format!(
                "this version changes the rules of `{source}`, but another part keeps a copy of what the earlier rules \
                 derived, which would not match the rows of `{table}`. Go back to the earlier version, whose data is \
                 unchanged, and keep the rules of `{source}` as they are"
            )
        })
    }

    /// A table that the new version keeps only in another part would start empty there, unless that part already has
    /// the original or a copy.
    fn moved(&self, table: &str, protocol: &dyn Protocol, role: u16) -> Option<String> {
        let holder = other_holder(table, protocol, role)?;
        (!self.is_elsewhere(table, protocol, role)).then(|| {
            format!(
                "this version moves `{table}` to the part `{holder}`, which would lack its rows. Go back to the earlier \
                 version, whose data is unchanged, and convert the data with `anabranch rescale --to`"
            )
        })
    }

    /// Whether a table is a copy from another part, or has been copied to the part that keeps it now.
    pub(in crate::wal) fn is_elsewhere(&self, table: &str, protocol: &dyn Protocol, role: u16) -> bool {
        self.has(&format!("{table}_to_{}_log_have", protocol.roles[usize::from(role)]))
            || other_holder(table, protocol, role)
                .is_some_and(|holder| self.has(&format!("{table}_to_{holder}_log_kept")))
    }

    fn has(&self, name: &str) -> bool {
        self.relations.iter().any(|relation| relation.name == name)
    }
}

/// The part that has a durable table, if `role` does not.
fn other_holder(table: &str, protocol: &dyn Protocol, role: u16) -> Option<&'static str> {
    let infos = protocol.role_infos;
    let family = |role: u16| infos[usize::from(role)].whole.unwrap_or(role);
    let tables = protocol.tables.iter().filter(|info| info.durable && info.name == table);
    let holders =
        Vec::from_iter(tables.map(|info| info.role).filter(|holder| family(*holder) == family(role)));
    holders.first().filter(|_| !holders.contains(&role)).map(|holder| protocol.roles[usize::from(*holder)])
}
