//! Refines the indexes of a role: which columns they hash, and which are maintained only while they are read.

use super::containers::Kind;
use super::storage::{Accumulator, Shape, Stored};
use super::types::consists_of_scalars;
use anabranch_lang::ir::Protocol;
use anabranch_lang::plan::{Class, Relation, RolePlan};

/// The columns of a relation that may be costly to hash, and that its other columns determine.
pub fn payloads(protocol: &Protocol, relation: &Relation) -> Vec<usize> {
    let is_costly = |c: &usize| {
        relation.columns[*c].ty.as_ref().is_some_and(|ty| !consists_of_scalars(protocol, ty, &[]))
    };
    let costly: Vec<usize> = (0..relation.columns.len()).filter(is_costly).collect();
    let keys = match relation.key.or(relation.checked_key) {
        _ if costly.is_empty() => Vec::new(),
        Some(key) => vec![Vec::from_iter(0..key)],
        None => relation.keys(),
    };
    let outside = |key: &Vec<usize>| Vec::from_iter(costly.iter().copied().filter(|c| !key.contains(c)));
    keys.iter().map(outside).max_by_key(Vec::len).unwrap_or_default()
}

/// Keeps [`payloads`] out of the hashes of indexes. Call it before timers are attached and tables are joined.
pub(crate) fn skip_payloads(protocol: &Protocol, plan: &RolePlan, stored: &mut [Stored]) {
    for (relation, stored) in plan.relations.iter().zip(stored) {
        let Shape::State { accumulator, indexes } = &mut stored.shape else { continue };
        let is_recursive = matches!(accumulator, Accumulator::Candidates | Accumulator::Recomputed);
        if is_recursive || !indexes.iter().any(|index| matches!(index.kind, Kind::Set | Kind::Multi)) {
            continue;
        }
        let payloads = payloads(protocol, relation);
        for index in indexes {
            if index.kind == Kind::Set && !payloads.is_empty() && payloads.len() < relation.columns.len() {
                index.prefix.retain(|c| !payloads.contains(c));
                (index.kind, index.rest) = (Kind::Multi, payloads.clone());
            }
            if index.kind == Kind::Multi {
                index.unhashed.clone_from(&payloads);
            }
        }
    }
}

/// Makes the secondary indexes of tables `LazyIndex`es. Those of a table with a key leave its payloads to the first.
pub(crate) fn make_lazy(plan: &RolePlan, stored: &mut [Stored]) {
    for (relation, stored) in plan.relations.iter().zip(stored) {
        let (Class::Table, Shape::State { indexes, .. }) = (&relation.class, &mut stored.shape) else {
            continue;
        };
        let Some((first, others)) = indexes.split_first_mut() else { continue };
        for index in others.iter_mut().filter(|index| index.kind == Kind::Multi) {
            index.is_lazy = true;
            if relation.key.is_some() && first.kind == Kind::Map {
                let payloads = std::mem::take(&mut index.unhashed);
                index.rest.retain(|c| !payloads.contains(c));
            }
        }
    }
}
