//! Finds the durable variables of which each partition holds a partial result.
//!
//! The rewriter gathers such a variable `v` in a table `v_parts` of the sequencer, and combines it in a view. The runtime
//! needs the combining function to convert stored data to other partitions.

use crate::ir::{AggregateFn, Head, Hole, Literal, Protocol, Relation, RelationKind, RoleId, Rule};

/// A durable variable whose value is spread over the partitions of its role.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DurableTotal {
    /// The role that has the variable.
    pub role: RoleId,
    /// The variable's name.
    pub name: String,
    /// `Sum`, `Max` or `Min`.
    pub function: AggregateFn,
}

/// The durable totals of a protocol.
pub fn durable_totals(p: &Protocol) -> Vec<DurableTotal> {
    let total = |variable: &Relation| {
        let role = variable.role.filter(|role| p.role(*role).partitioned)?;
        let is_local = matches!(variable.kind, RelationKind::Var(_)) && variable.routing.is_none();
        if !variable.durable || !is_local {
            return None;
        }
        let of_sequencer =
            p.rules.iter().filter(|rule| rule.role != role && whole(p, rule.role) == whole(p, role));
        let function = of_sequencer.into_iter().find_map(|rule| combines(p, rule, &variable.name))?;
        Some(DurableTotal { role, name: variable.name.clone(), function })
    };
    p.relations.iter().filter_map(total).collect()
}

fn whole(p: &Protocol, role: RoleId) -> RoleId {
    p.role(role).part_of.unwrap_or(role)
}

/// The function with which a rule combines the partial results of `variable`.
fn combines(p: &Protocol, rule: &Rule, variable: &str) -> Option<AggregateFn> {
    let ([Literal::Atom(parts)], Head::Now { args, .. }) = (&rule.body[..], &rule.head) else { return None };
    // A name that was taken gets a number.
    let suffix = p.relation(parts.rel).name.strip_prefix(variable)?.strip_prefix("_parts")?;
    let [_, value] = &args[..] else { return None };
    let [Hole::Aggregate(aggregate)] = &value.holes[..] else { return None };
    let is_known = matches!(aggregate.function, AggregateFn::Sum | AggregateFn::Max | AggregateFn::Min);
    (is_known && suffix.chars().all(|c| c == '_' || c.is_ascii_digit())).then_some(aggregate.function)
}
