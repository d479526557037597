//! Long lists of requests that lead somewhere.
//!
//! What takes five requests in the right order (order, poll, accept, finish, look) is not found by chance, and there are too many
//! such lists to try all. So a list grows as long as the base shows something new for it: other relations have rows when it ends, or
//! a request has another kind of answer. The base runs once for each list, which only chooses the lists: they are compared like all others.

use super::long;
use super::script::Script;
use crate::random::Dice;
use crate::workload::{Request, Requests};
use crate::world::{Call, World};
use anabranch_core::data::Schema;
use anabranch_core::value::Value;
use std::collections::{BTreeSet, VecDeque};

/// No list has more requests.
const LONGEST: usize = 8;
/// How often each request is tried after a list, each time with other arguments.
const TRIES: usize = 2;

/// Lists for one client, the shortest first.
#[derive(Default)]
pub(super) struct Lists {
    /// They show something new, and none begins another.
    pub deep: Vec<Vec<Call>>,
    /// Requests that change something, then twice one that changes nothing: the second answer may take back what the first has shown.
    pub watched: Vec<Vec<Call>>,
}

/// Lets lists grow. Runs count into `looked`, and end when it has come to `until`. `roles`: who takes each request. With `pairs`, arguments
/// differ more often, and a second row is something new, too.
pub(super) fn lists(
    base: &mut World,
    requests: &Requests,
    roles: &[usize],
    pairs: bool,
    dice: &mut Dice,
    looked: &mut usize,
    until: usize,
) -> Result<Lists, String> {
    let (mut requests, layout) = (requests.some(dice), base.system.layout.clone());
    let (mut states, mut answers) = (BTreeSet::from([Vec::new()]), BTreeSet::new());
    // Each variant of an argument is like a request of its own.
    let variants = |request: &Request| {
        let counts = request.args.iter().map(|(_, schema)| match schema {
            Schema::Enum(_, variants) => variants.len().min(6),
            _ => 1,
        });
        counts.fold(1, usize::max)
    };
    let kinds = requests.all.iter().enumerate().flat_map(|(kind, request)| vec![kind; variants(request)]);
    let kinds: Vec<usize> = kinds.collect();
    let mut found = Lists::default();
    let (mut writes, mut written, mut alone) = (BTreeSet::new(), Vec::new(), Vec::new());
    let mut open = VecDeque::from([(Script::new(1, if pairs { 65 } else { 90 }), None)]);
    'grow: while let Some((before, rows)) = open.pop_front() {
        for (tries, kind) in kinds.iter().copied().cycle().take(TRIES * kinds.len()).enumerate() {
            requests.eager = tries >= kinds.len();
            if *looked >= until {
                break 'grow;
            }
            let mut script = before.clone();
            script.ask(&requests, Some(kind), &layout, roles, dice, |_, _| {});
            let calls = script.clone().calls().remove(0);
            let Some(end) = long::end(base, calls.clone(), dice, looked)? else { continue };
            let answer = (kind, end.refused, end.answer.iter().map(shape).collect::<Vec<_>>());
            let filled: Vec<_> = end.rows.iter().map(|(rel, rows)| (*rel, pairs && *rows > 1)).collect();
            let (other_answer, other_state) = (answers.insert(answer), states.insert(filled));
            if rows.as_ref().is_some_and(|rows| *rows != end.rows) {
                writes.insert(kind);
                written.extend(other_state.then(|| (script.clone(), kind)));
            }
            if rows.is_none() {
                alone.push((end.rows.values().sum::<usize>(), kind));
            }
            if other_state && calls.len() < LONGEST {
                open.push_back((script, Some(end.rows)));
            }
            if other_state || other_answer {
                found.deep.retain(|shorter| !calls.starts_with(shorter));
                found.deep.push(calls);
            }
        }
    }
    // The second of two writes to one key may overtake the first on its way to another role. Only by itself a request shows whether it writes:
    // later, rows may come of messages that were under way.
    let least = alone.iter().map(|(rows, _)| *rows).min();
    let those = |write: bool| {
        BTreeSet::from_iter(
            alone.iter().filter(|(rows, _)| (Some(*rows) > least) == write).map(|(_, kind)| *kind),
        )
    };
    let (adding, reading) = (those(true), those(false));
    for (first, second) in adding.iter().flat_map(|first| adding.iter().map(move |second| (*first, *second)))
    {
        for &read in reading.iter().filter(|read| first != second && roles[**read] != roles[first]) {
            let mut script = Script::new(1, 100);
            [first, second, read]
                .into_iter()
                .for_each(|kind| script.ask(&requests, Some(kind), &layout, roles, dice, |_, _| {}));
            found.watched.push(last_twice(script));
        }
    }
    for (script, write) in written {
        // What another role answers hangs on messages, which may overtake each other.
        let mut reads: Vec<usize> = (0..requests.all.len()).filter(|kind| !writes.contains(kind)).collect();
        reads.sort_by_key(|read| roles[*read] == roles[write]);
        for read in reads {
            let mut script = script.clone();
            script.ask(&requests, Some(read), &layout, roles, dice, |_, _| {});
            found.watched.push(last_twice(script));
        }
    }
    Ok(found)
}

fn last_twice(script: Script) -> Vec<Call> {
    let mut calls = script.calls().remove(0);
    calls.extend(calls.last().cloned());
    calls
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
