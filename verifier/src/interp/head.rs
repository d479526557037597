//! Evaluates heads: computes the rows that a rule derives, including aggregates.

use super::Program;
use super::body::{Binding, Moment, World};
use super::derivations::add;
use crate::engine::Row;
use crate::eval::symbol::number;
use crate::tick_values;
use anabranch_core::value::Value;
use anabranch_lang::ir::*;
use std::collections::{BTreeMap, BTreeSet};

/// The rows that a rule derives, each with its number of derivations. A row holds the values of the head's expressions,
/// with `None` for `_` in a deletion.
pub(crate) type HeadRows = BTreeMap<Vec<Option<Value>>, u32>;

/// Rows of a head that has no `_`.
pub fn rows(rows: HeadRows) -> impl Iterator<Item = (Row, u32)> {
    let value = |v: Option<Value>| v.expect("no `_` in this head");
    rows.into_iter().map(move |(row, derivations)| (row.into_iter().map(value).collect(), derivations))
}

impl Program {
    /// All rows of a rule's head. `exprs` are the head's expressions, in the order in which the caller wants the
    /// columns.
    pub(crate) fn head_rows(
        &self,
        rule: &Rule,
        exprs: &[Option<&Expr>],
        world: &World<'_>,
        moment: Moment,
    ) -> HeadRows {
        let found = self.solve_rule(rule, world, moment);
        if found.is_empty() {
            return HeadRows::new();
        }
        let mut aggregates = Vec::new();
        let mut group_by = BTreeSet::new();
        for e in exprs.iter().flatten() {
            outside(e, &mut group_by, &mut aggregates);
        }
        // `None` means an arithmetic error, so the binding derives nothing.
        let row = |b: &Binding<'_>, results: &[(LeafId, usize, Value)]| -> Option<Vec<Option<Value>>> {
            let one = |e: &Option<&Expr>| match e {
                None => Some(None),
                Some(e) => self.eval(e, b, results, world, moment).map(Some),
            };
            exprs.iter().map(one).collect()
        };
        if aggregates.is_empty() {
            let mut rows = HeadRows::new();
            for b in &found {
                if let Some(row) = row(b, &[]) {
                    add(rows.entry(row).or_default(), b.derivations);
                }
            }
            return rows;
        }

        // Arguments of an aggregate under a binding.
        let given = |a: &Aggregate, b: &Binding<'_>| -> Option<Vec<Value>> {
            a.args.iter().map(|e| self.eval(e, b, &[], world, moment)).collect()
        };
        let arguments = |a: &Aggregate, b: &Binding<'_>| given(a, b).expect("errors were filtered out");
        let found: Vec<Binding<'_>> =
            found.into_iter().filter(|b| aggregates.iter().all(|(_, _, a)| given(a, b).is_some())).collect();
        // Combinations that agree on all variables outside of aggregates form a group. Without any combination
        // there is no group, also if there is nothing to group by.
        let value = |b: &Binding<'_>, v: &str| b.get(v).cloned().expect("range restriction");
        let mut groups: BTreeMap<Vec<Value>, Vec<&Binding<'_>>> = BTreeMap::new();
        for b in &found {
            groups.entry(group_by.iter().map(|v| value(b, v)).collect()).or_default().push(b);
        }
        let mut rows = HeadRows::new();
        for members in groups.values() {
            let mut own = BTreeSet::new();
            // `index` differs within a group, so each member derives a row. Without `index`, all members derive the
            // same row.
            for b in members {
                let result = |(leaf, hole, a): &(LeafId, usize, &Aggregate)| {
                    let value = match a.function {
                        // These number all bindings of the tick, across groups.
                        AggregateFn::Index => {
                            let order = |t: &Vec<Value>| (tick_values::hash(t, moment.args.seed), t.clone());
                            Value::Int(place(self.identity(b), found.iter().map(|b| self.identity(b)), order))
                        }
                        AggregateFn::IndexBy => {
                            let all = found.iter().map(|b| arguments(a, b));
                            Value::Int(place(arguments(a, b), all, Clone::clone))
                        }
                        function => {
                            let all: Vec<Vec<Value>> = members.iter().map(|b| arguments(a, b)).collect();
                            aggregate(function, &all, moment.args.seed)
                        }
                    };
                    (*leaf, *hole, value)
                };
                let results: Vec<_> = aggregates.iter().map(result).collect();
                own.extend(row(&b.of_group(&group_by), &results));
                if !aggregates
                    .iter()
                    .any(|(_, _, a)| matches!(a.function, AggregateFn::Index | AggregateFn::IndexBy))
                {
                    break;
                }
            }
            own.into_iter().for_each(|row| add(rows.entry(row).or_default(), 1));
        }
        rows
    }
}

/// The number of distinct items of `all` that precede `one` in the order of `key`.
fn place<K: Ord>(
    one: Vec<Value>,
    all: impl Iterator<Item = Vec<Value>>,
    key: impl Fn(&Vec<Value>) -> K,
) -> i128 {
    let own = key(&one);
    all.collect::<BTreeSet<_>>().iter().filter(|other| key(other) < own).count() as i128
}

/// Collects an expression's variables outside of aggregates, and its aggregates with their leaf and hole numbers.
fn outside<'e>(
    e: &'e Expr,
    vars: &mut BTreeSet<&'e str>,
    aggregates: &mut Vec<(LeafId, usize, &'e Aggregate)>,
) {
    vars.extend(e.vars.iter().map(String::as_str));
    for (i, hole) in e.holes.iter().enumerate() {
        match hole {
            Hole::Lookup { args, .. } => args.iter().for_each(|e| outside(e, vars, aggregates)),
            Hole::Aggregate(a) => aggregates.push((e.leaf, i, a)),
            Hole::Unique | Hole::NowMs | Hole::Random => {}
        }
    }
}

/// An aggregate over its arguments, one element per combination.
fn aggregate(function: AggregateFn, all: &[Vec<Value>], seed: u64) -> Value {
    let first = || all.iter().map(|args| &args[0]);
    let least = || first().min().expect("groups are not empty").clone();
    let greatest = || first().max().expect("groups are not empty").clone();
    match function {
        AggregateFn::Count => Value::Int(all.len() as i128),
        AggregateFn::CountDistinct => Value::Int(first().collect::<BTreeSet<_>>().len() as i128),
        AggregateFn::Sum => Value::Int(first().map(number).sum()),
        AggregateFn::Min => least(),
        AggregateFn::Max => greatest(),
        // `min(b => v)`: the least v of the least b. `max(b => v)`: the greatest v of the greatest b.
        AggregateFn::MinBy => {
            all.iter().filter(|a| a[0] == least()).map(|a| &a[1]).min().expect("not empty").clone()
        }
        AggregateFn::MaxBy => {
            all.iter().filter(|a| a[0] == greatest()).map(|a| &a[1]).max().expect("not empty").clone()
        }
        AggregateFn::Collect => {
            let mut items: Vec<Value> = first().cloned().collect();
            items.sort();
            Value::List(items.into())
        }
        AggregateFn::Least | AggregateFn::Greatest => {
            let length = first().map(number).min().expect("groups are not empty");
            let mut items: Vec<Value> = all.iter().map(|args| args[1].clone()).collect();
            items.sort();
            items.dedup();
            if function == AggregateFn::Greatest {
                items.reverse();
            }
            items.truncate(usize::try_from(length.max(0)).unwrap_or(usize::MAX));
            Value::List(items.into())
        }
        AggregateFn::Choose => {
            let lot = |x: &&Value| (tick_values::hash(std::slice::from_ref(*x), seed), (*x).clone());
            first().min_by_key(lot).expect("groups are not empty").clone()
        }
        AggregateFn::FirstGap => {
            let present: BTreeSet<i128> = first().map(number).collect();
            Value::Int((0..).find(|n| !present.contains(n)).expect("sets are finite"))
        }
        AggregateFn::Index | AggregateFn::IndexBy => unreachable!("handled by the caller"),
    }
}
