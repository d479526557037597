//! Queries on aggregates: their groups, their result types, and whether they need an accumulator.

use anabranch_lang::ir::{self, AggregateFn as F};
use anabranch_lang::plan::{AggregateColumn, AggregateSpec, Class, Relation, ViewKind};

/// The aggregate of a relation, if it has one.
pub(crate) fn spec_of(relation: &Relation) -> Option<&AggregateSpec> {
    match &relation.class {
        Class::Event { aggregate: Some(spec) } | Class::View { kind: ViewKind::Aggregate(spec), .. } => {
            Some(spec)
        }
        _ => None,
    }
}

/// Whether a head's only aggregates are `index`, which needs no accumulator.
pub(crate) fn only_numbers(spec: &AggregateSpec) -> bool {
    spec.functions.iter().all(|f| matches!(f.function, F::Index | F::IndexBy))
}

/// The type of an aggregate's result, if that is one of its arguments.
pub(crate) fn chosen_ty(f: &AggregateColumn) -> Option<&ir::Tokens> {
    let chooses = matches!(f.function, F::Min | F::Max | F::MinBy | F::MaxBy | F::Choose);
    f.args.last()?.as_ref().filter(|_| chooses)
}

/// The columns of an aggregated view that are group variables, if the head has only group variables and results.
pub(crate) fn group_columns(relation: &Relation) -> Option<Vec<usize>> {
    let Class::View { kind: ViewKind::Aggregate(spec), .. } = &relation.class else { return None };
    let plain = spec.plain.as_ref()?;
    let group = spec.group.len();
    // Each group variable must appear in exactly one column.
    let columns: Vec<usize> = (0..plain.len()).filter(|&c| plain[c] < group).collect();
    (columns.len() == group && !spec.merges).then_some(columns)
}
