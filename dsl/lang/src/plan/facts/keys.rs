//! Computes the functional dependencies of a plan's relations. Declared relations take them from [`crate::keys`].
//! Hidden relations are analysed here, with the same closure.

use super::closure::Body;
use crate::keys::Keys;
use crate::plan::lower::logical::{Rule, by_head};
use crate::plan::pipeline::Emit;
use crate::plan::step::RolePlan;
use crate::plan::types::*;

/// Sets [`Relation::known`] of views and of hidden relations.
///
/// A view's dependencies hold only once it is up to date, which is when event rules read it. While changes are applied,
/// a row may coexist with the row that it replaces. So this must run after the storage of views is decided.
pub(crate) fn decide(plan: &mut RolePlan, rules: &[Rule], keys: &Keys<'_>) {
    for relation in &mut plan.relations {
        if let (Some(source), Class::View { .. }) = (relation.source, &relation.class) {
            relation.dependencies = keys.dependencies(source).to_vec();
        }
    }
    let writers = by_head(rules, plan.relations.len());
    let mut more = true;
    while std::mem::take(&mut more) {
        for (i, writers) in writers.iter().enumerate() {
            if plan.relations[i].source.is_some() || !plan.relations[i].dependencies.is_empty() {
                continue;
            }
            let [rule] = writers[..] else { continue };
            let body = Body::of_rule(&plan.relations, rule);
            let found = match (&plan.relations[i].class, &rule.emit) {
                (
                    Class::Event { aggregate: Some(spec) }
                    | Class::View { kind: ViewKind::Aggregate(spec), .. },
                    Emit::Contribute { group, args, binding, .. },
                ) => body.keys_of_groups(spec, group, args, binding),
                (_, Emit::Row { args, .. }) => body.keys_of_row(args),
                _ => continue,
            };
            more |= !found.is_empty();
            plan.relations[i].dependencies = found;
        }
    }
}
