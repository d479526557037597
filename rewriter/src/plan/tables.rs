//! Says how each table of the original is reconstructed from the result of a plan.

use super::{Derivation, Rewrite};
use crate::cohash::uses::Uses;
use crate::routing::Routings;
use anabranch_lang::ir::summary::mentions;
use anabranch_lang::ir::{
    Head, Protocol, Reconstruction, RelId, Relation, RelationKind, Routing, Rule, TableSource,
};
use std::collections::BTreeSet;

impl Derivation {
    /// The sources of the original's tables and variables, except ghosts. A table that several parts copy has several.
    pub fn tables(&self, original: &Protocol) -> Vec<TableSource> {
        let is_state = |r: &&Relation| r.is_table() || matches!(r.kind, RelationKind::MachineNext(_));
        let tables = original.relations.iter().filter(is_state).filter(|table| !table.ghost);
        tables.flat_map(|table| self.sources(original, table)).collect()
    }

    fn sources(&self, original: &Protocol, table: &Relation) -> Vec<TableSource> {
        let (p, role) = (&self.protocol, table.role.map_or("", |role| &original.role(role).name));
        let source =
            |holders, how| TableSource { role: role.into(), table: table.name.clone(), holders, how };
        let impossible = |why: &str| vec![source(Vec::new(), Reconstruction::Impossible(why.into()))];
        if p.is_sharded() {
            return impossible("shards may number and order their rows differently");
        }
        let parts = self.parts(role);
        let holders = p.relations.iter().filter(|r| r.name == table.name && !r.is_event());
        let holders =
            holders.filter_map(|r| Some(p.role(r.role?).name.clone())).filter(|name| parts.contains(name));
        let holders = Vec::from_iter(holders);
        let is_read =
            original.rules.iter().flat_map(mentions).any(|read| original.relation(read.rel) == table);
        if holders.len() > 1 && !is_read {
            return match is_mergeable(original, table) {
                true => vec![source(holders, Reconstruction::Union)],
                false => impossible("nothing reads it, so several parts write it independently"),
            };
        }
        let of_holder = |holder: String| {
            let steps = self.steps.iter().filter(|step| step.rewrite.role() == Some(holder.as_str()));
            let mut stated = steps.flat_map(|step| &step.justification.tables);
            let how = stated.find(|(name, _)| *name == table.name).map(|(_, how)| how.clone());
            source(vec![holder], how.unwrap_or(Reconstruction::Union))
        };
        match holders.is_empty() {
            true => impossible("the result has no table of that name"),
            false => holders.into_iter().map(of_holder).collect(),
        }
    }

    /// A role of the original, and all parts that the steps have split off it.
    fn parts(&self, role: &str) -> Vec<String> {
        let mut parts = vec![role.to_owned()];
        for step in &self.steps {
            let part = match &step.rewrite {
                Rewrite::Split(_, cut) => &cut.part,
                Rewrite::Partial { sequencer, .. } => sequencer,
                _ => continue,
            };
            if parts.iter().any(|known| step.rewrite.role() == Some(known.as_str())) {
                parts.push(part.clone());
            }
        }
        parts
    }
}

/// Whether the union of two independently written copies of a table is again such a table.
fn is_mergeable(p: &Protocol, table: &Relation) -> bool {
    let deletes = |rule: &Rule| matches!(rule.head, Head::Delete { rel, .. } if p.relation(rel) == table);
    (table.key.is_none() || table.columns.iter().any(|column| column.lattice.is_some()))
        && !p.rules.iter().any(deletes)
}

/// The tables of a co-hashed role that are not the union of its partitions' rows.
pub(crate) fn of_partitions(
    uses: &Uses<'_>,
    routings: &Routings,
    everywhere: &BTreeSet<RelId>,
) -> Vec<(String, Reconstruction)> {
    let impossible = |why: &str| Reconstruction::Impossible(why.into());
    let how = |rel: RelId| {
        let table = uses.p.relation(rel);
        let how = match routings.0.get(&rel) {
            _ if uses.same.contains(&rel) => Reconstruction::Copy,
            Some(Routing::All) => Reconstruction::Copy,
            _ if everywhere.contains(&rel) => {
                impossible("other partitions may hold rows that no rule reads there")
            }
            None if table.key.is_some() && table.columns.iter().all(|column| column.lattice.is_none()) => {
                impossible("it has no routing, so partitions write it independently")
            }
            _ => return None,
        };
        Some((table.name.clone(), how))
    };
    uses.own().filter(|rel| uses.p.relation(*rel).is_table()).filter_map(how).collect()
}
