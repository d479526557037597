//! Finds the durable variables of which each partition holds a partial result.
//!
//! The rewriter gathers the values of such a variable in a table of the sequencer (another part of the same original
//! role), and combines them in a view. The runtime needs the combining function to convert stored data to another
//! number of partitions.

use crate::ir::query::atoms;
use crate::ir::{
    AggregateFn, Atom, Head, Hole, Literal, Pattern, Protocol, RelId, Relation, RelationKind, RoleId, Rule,
};

/// A durable variable whose value is spread over the partitions of its role.
#[derive(Clone, Debug, PartialEq, Eq)]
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
    let total = |(id, variable): (u32, &Relation)| {
        let role = variable.role.filter(|role| p.role(*role).partitioned)?;
        let is_local = matches!(variable.kind, RelationKind::Var(_)) && variable.routing.is_none();
        if !variable.durable || !is_local {
            return None;
        }
        let mut of_sequencer =
            p.rules.iter().filter(|rule| rule.role != role && p.family(rule.role) == p.family(role));
        let function = of_sequencer.find_map(|rule| combining_function(p, rule, RelId(id)))?;
        Some(DurableTotal { role, name: variable.name.clone(), function })
    };
    (0..).zip(&p.relations).filter_map(total).collect()
}

/// The function with which a rule combines the partial results of `variable`.
fn combining_function(p: &Protocol, rule: &Rule, variable: RelId) -> Option<AggregateFn> {
    let ([Literal::Atom(parts)], Head::Now { args, .. }) = (&rule.body[..], &rule.head) else { return None };
    let [_, value] = &args[..] else { return None };
    let [Hole::Aggregate(aggregate)] = &value.holes[..] else { return None };
    let is_known = matches!(aggregate.function, AggregateFn::Sum | AggregateFn::Max | AggregateFn::Min);
    let sources = std::iter::successors(Some(parts.rel), |rel| source_of_value(p, *rel));
    // The bound ends the walk on a cycle.
    let is_gathered = sources.take(p.relations.len()).any(|rel| rel == variable);
    (is_known && is_gathered).then_some(aggregate.function)
}

/// The relation from which the only rule for `rel` takes the value of its last column.
fn source_of_value(p: &Protocol, rel: RelId) -> Option<RelId> {
    let mut writers = p.rules.iter().filter_map(|rule| match &rule.head {
        Head::Now { rel: head, args } | Head::Send { rel: head, args, .. } if *head == rel => {
            Some((rule, args))
        }
        _ => None,
    });
    let ((rule, args), None) = (writers.next()?, writers.next()) else { return None };
    let [value] = &args.last().filter(|value| value.holes.is_empty())?.vars[..] else { return None };
    let binds = |atom: &&Atom| matches!(atom.args.last(), Some(Pattern::Var(var)) if var.name == *value);
    atoms(&rule.body).into_iter().map(|(atom, _)| atom).find(binds).map(|atom| atom.rel)
}
