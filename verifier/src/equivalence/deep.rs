//! Long lists of requests that lead somewhere.
//!
//! What takes five requests in the right order (order, poll, accept, finish, look) is not found by chance, and there are too many
//! such lists to try all. So a list grows as long as the base shows something new for it: other relations have rows when it ends, or
//! a request has another kind of answer. The base runs once for each list, which only chooses the lists: they are compared like all others.

use super::long;
use super::script::Script;
use crate::random::Dice;
use crate::workload::Requests;
use crate::world::{Call, World};
use anabranch_core::value::Value;
use std::collections::{BTreeSet, VecDeque};

/// No list has more requests.
const LONGEST: usize = 8;
/// How often each request is tried after a list, each time with other arguments.
const TRIES: usize = 2;

/// Lists for one client that show something new, none of which begins another, the shortest first. Runs count into `looked`, and end
/// when it has come to `until`. `roles`: who takes each request. With `pairs`, arguments differ more often, and a second row is something new, too.
pub(super) fn lists(
    base: &mut World,
    requests: &Requests,
    roles: &[usize],
    pairs: bool,
    dice: &mut Dice,
    looked: &mut usize,
    until: usize,
) -> Result<Vec<Vec<Call>>, String> {
    let (requests, layout) = (requests.some(dice), base.system.layout.clone());
    let (mut states, mut answers) = (BTreeSet::from([Vec::new()]), BTreeSet::new());
    let mut found: Vec<Vec<Call>> = Vec::new();
    let mut open = VecDeque::from([Script::new(1, if pairs { 65 } else { 90 })]);
    while let Some(before) = open.pop_front() {
        for kind in (0..requests.all.len()).cycle().take(TRIES * requests.all.len()) {
            if *looked >= until {
                return Ok(found);
            }
            let mut script = before.clone();
            script.ask(&requests, Some(kind), &layout, roles, dice, |_, _| {});
            let calls = script.clone().calls().remove(0);
            let Some(end) = long::end(base, calls.clone(), dice, looked)? else { continue };
            let answer = (kind, end.refused, end.answer.iter().map(shape).collect::<Vec<_>>());
            let filled: Vec<_> = end.rows.into_iter().map(|(rel, rows)| (rel, pairs && rows > 1)).collect();
            let (other_answer, other_state) = (answers.insert(answer), states.insert(filled));
            if other_state && calls.len() < LONGEST {
                open.push_back(script);
            }
            if other_state || other_answer {
                found.retain(|shorter| !calls.starts_with(shorter));
                found.push(calls);
            }
        }
    }
    Ok(found)
}

/// What kind of value this is: its variants, and whether its lists are empty.
fn shape(value: &Value) -> Value {
    match value {
        Value::Bool(_) | Value::Option(None) => value.clone(),
        Value::Option(Some(item)) => Value::tuple([shape(item)]),
        Value::Tuple(items) => Value::tuple(items.iter().map(shape)),
        Value::List(items) => Value::Bool(items.is_empty()),
        Value::Variant(place, ..) => Value::Int((*place).into()),
        _ => Value::Unit,
    }
}
