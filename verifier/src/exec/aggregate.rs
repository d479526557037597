//! The state of aggregates: multisets of contributions, from which results are recomputed.

use super::Exec;
use super::pipe::Contribution;
use crate::engine::{Failure, Row};
use crate::eval::symbol;
use crate::eval::ty::Ty;
use crate::tick_values;
use anabranch_core::arith::Error;
use anabranch_core::value::Value;
use anabranch_lang::ir::{AggregateFn as F, Protocol};
use anabranch_lang::plan::{AggregateColumn, AggregateSpec, Slot};
use std::collections::{BTreeMap, BTreeSet};

/// The contributions to one group, with how often each was made.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The contributions, with their multiplicities.
    pub members: BTreeMap<Contribution, i64>,
    /// The group's rows as of the last release.
    pub shown: BTreeSet<Row>,
}

/// The numbers that `index` assigns, which depend on all groups together.
#[derive(Clone, Debug, Default)]
pub struct Numbering {
    bindings: BTreeMap<Vec<Value>, usize>,
    args: Vec<BTreeMap<Vec<Value>, usize>>,
}

/// Numbers all contributions of a tick.
pub fn number<'a>(all: impl Iterator<Item = &'a Contribution>, functions: usize, seed: u64) -> Numbering {
    let mut bindings = BTreeSet::new();
    let mut args = vec![BTreeSet::new(); functions];
    for c in all {
        bindings.insert((tick_values::hash(&c.binding, seed), c.binding.clone()));
        for (set, args) in args.iter_mut().zip(&c.args) {
            set.insert(args.clone());
        }
    }
    Numbering {
        bindings: bindings.into_iter().enumerate().map(|(i, (_, b))| (b, i)).collect(),
        args: args
            .into_iter()
            .map(|set| set.into_iter().enumerate().map(|(i, a)| (a, i)).collect())
            .collect(),
    }
}

/// Whether the result of a sum or of `first_gap` fits its integer type.
fn holds(protocol: &Protocol, function: &AggregateColumn, result: &Value) -> bool {
    let ty = function.args.first().and_then(|ty| ty.as_ref()).map(|ty| Ty::parse(ty, protocol));
    match (function.function, ty.and_then(|ty| ty.width()), result) {
        (F::Sum | F::FirstGap, Some(width), Value::Int(n)) => width.holds(*n),
        _ => true,
    }
}

/// The rows of a group.
pub(super) fn rows(
    exec: &Exec,
    spec: &AggregateSpec,
    group: &Group,
    numbering: &Numbering,
    seed: u64,
) -> BTreeSet<Row> {
    let mut rows = BTreeSet::new();
    for (member, times) in &group.members {
        assert!(*times > 0, "a contribution was retracted too often: {member:?}");
        let result = |f: usize| -> Value {
            let own = spec.functions[f].function;
            match own {
                F::Index => int(numbering.bindings[&member.binding]),
                F::IndexBy => int(numbering.args[f][&member.args[f]]),
                _ => aggregate(own, f, &group.members, seed),
            }
        };
        let results: Vec<Value> = (0..spec.functions.len()).map(result).collect();
        let overflowing =
            spec.functions.iter().zip(&results).filter(|(f, result)| !holds(&exec.protocol, f, result));
        if let Some(stops) = overflowing.map(|(f, _)| f.stops).max() {
            stops
                .into_iter()
                .for_each(|leaf| exec.note_error(Failure { stops: true, leaf }, Error::Overflow));
            break;
        }
        let slot = |s: Slot| -> Value {
            match s.index().checked_sub(spec.group.len()) {
                None => member.group[s.index()].clone(),
                Some(i) => results[i].clone(),
            }
        };
        rows.extend(spec.head.iter().map(|e| exec.evaluate(e, &slot)).collect::<Option<Row>>());
        if !spec.enumerates {
            break;
        }
    }
    for (f, function) in spec.functions.iter().enumerate() {
        if function.each_once {
            let different: BTreeSet<&Vec<Value>> = group.members.keys().map(|c| &c.args[f]).collect();
            let total: i64 = group.members.values().sum();
            assert_eq!(different.len() as i64, total, "each combination has its own value");
        }
    }
    rows
}

fn int(n: usize) -> Value {
    Value::Int(n as i128)
}

fn aggregate(function: F, f: usize, members: &BTreeMap<Contribution, i64>, seed: u64) -> Value {
    let firsts = || members.keys().map(|c| &c.args[f][0]);
    let combined = || members.keys().map(|c| (&c.args[f][0], &c.args[f][1]));
    match function {
        F::Count => Value::Int(members.values().map(|n| i128::from(*n)).sum()),
        F::CountDistinct => int(firsts().collect::<BTreeSet<_>>().len()),
        F::Sum => {
            Value::Int(members.iter().map(|(c, n)| symbol::number(&c.args[f][0]) * i128::from(*n)).sum())
        }
        F::Min => firsts().min().expect("not empty").clone(),
        F::Max => firsts().max().expect("not empty").clone(),
        F::MinBy => combined().min().expect("not empty").1.clone(),
        F::MaxBy => combined().max().expect("not empty").1.clone(),
        F::Collect => {
            let mut items = vec![];
            for (c, n) in members {
                items.extend(std::iter::repeat_n(c.args[f][0].clone(), *n as usize));
            }
            items.sort();
            Value::List(items.into())
        }
        F::Least | F::Greatest => {
            let positions = 0..firsts().map(symbol::number).min().expect("not empty");
            let mut values: BTreeSet<&Value> = combined().map(|(_, value)| value).collect();
            let next = |_| if function == F::Least { values.pop_first() } else { values.pop_last() };
            Value::List(positions.map_while(next).cloned().collect::<Vec<_>>().into())
        }
        F::Choose => {
            let lot = |v: &&Value| (tick_values::hash(std::slice::from_ref(*v), seed), (*v).clone());
            firsts().min_by_key(lot).expect("not empty").clone()
        }
        F::FirstGap => {
            let present: BTreeSet<i128> = firsts().map(symbol::number).collect();
            Value::Int((0..).find(|n| !present.contains(n)).expect("sets are finite"))
        }
        F::Index | F::IndexBy => unreachable!("numbered for the whole tick"),
    }
}
