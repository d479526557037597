//! Grows long sequences of requests, guided by the new behaviour that they reach.
//!
//! Random scripts do not find behaviour that takes five requests in the right order (order, poll, accept, finish,
//! look), and there are too many such sequences to try them all. So a sequence is extended as long as it leads the
//! original to a new set of non-empty relations, and is also kept if it gets a new kind of response. The original
//! runs once per sequence. That run only selects the sequences, which are then compared like any other script.

use crate::equivalence::timed::{self, Profile};
use crate::model::{SetupError, World};
use crate::random::Rng;
use crate::workload::script::Script;
use crate::workload::{Call, Request, Requests};
use anabranch_core::data::Schema;
use anabranch_core::value::Value;
use anabranch_lang::ir::RelId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum number of requests to which a sequence grows.
const LONGEST: usize = 8;
/// How often each request is tried as the extension of a sequence, each time with different arguments.
const TRIES: usize = 2;

/// Single-client sequences, shortest first.
#[derive(Default)]
pub(super) struct Lists {
    /// Sequences that reach a new state or a new kind of response. None is a prefix of another.
    pub deep: Vec<Vec<Call>>,
    /// Writes followed by the same read twice: the second response may lack a change that the first one showed.
    pub watched: Vec<Vec<Call>>,
}

/// Grows sequences until `cost`, to which each run adds its cost, reaches `until`. `roles` gives the role that
/// receives each kind of request. With `pairs`, arguments differ more often, and a second row in a relation also
/// counts as a new state.
pub(super) fn lists(
    base: &mut World,
    requests: &Requests,
    roles: &[usize],
    pairs: bool,
    rng: &mut Rng,
    cost: &mut usize,
    until: usize,
) -> Result<Lists, SetupError> {
    let (mut requests, layout) = (requests.some(rng), base.system.layout.clone());
    let (mut states, mut answers) = (BTreeSet::from([Vec::new()]), BTreeSet::new());
    // Each variant of an enum argument counts as a separate kind of request.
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
            if *cost >= until {
                break 'grow;
            }
            let mut script = before.clone();
            script.ask(&requests, Some(kind), &layout, roles, rng, |_, _| {});
            let calls = script.clone().calls().remove(0);
            let Some(end) = final_state(base, &calls, rng, cost)? else { continue };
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
    // The second of two writes to one key may overtake the first in flight to another role. Writes are identified
    // from single-request runs: in a longer run, new rows may come from messages that were still in flight.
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
                .for_each(|kind| script.ask(&requests, Some(kind), &layout, roles, rng, |_, _| {}));
            found.watched.push(last_twice(script));
        }
    }
    for (script, write) in written {
        // Prefer reads at another role: their responses depend on messages, which may be reordered.
        let mut reads: Vec<usize> = (0..requests.all.len()).filter(|kind| !writes.contains(kind)).collect();
        reads.sort_by_key(|read| roles[*read] == roles[write]);
        for read in reads {
            let mut script = script.clone();
            script.ask(&requests, Some(read), &layout, roles, rng, |_, _| {});
            found.watched.push(last_twice(script));
        }
    }
    Ok(found)
}

/// The end of a run in which all requests were answered.
struct FinalState {
    /// The number of rows of each relation that has any.
    rows: BTreeMap<RelId, usize>,
    /// Whether the last response is a refusal, and its columns.
    refused: bool,
    answer: Vec<Value>,
}

/// Runs one client's requests once, without faults. Returns `None` if a request gets no response.
fn final_state(
    world: &mut World,
    calls: &[Call],
    rng: &mut Rng,
    cost: &mut usize,
) -> Result<Option<FinalState>, SetupError> {
    let longest = timed::prepare(world, &[calls.to_vec()], 0, false)?;
    let mut run = timed::run(world, &Profile { seed: rng.word(), longest, ..Profile::default() }, rng, cost);
    let mut rows = BTreeMap::new();
    for row in run.state.locals.iter().flat_map(|local| &world.locals.key(*local).rows) {
        *rows.entry(world.facts.get(*row).rel).or_default() += 1;
    }
    let is_answered = run.is_answered();
    let last = run.history.0.pop().and_then(|last| last.response).filter(|_| is_answered);
    Ok(last.map(|(refused, answer)| FinalState { rows, refused, answer }))
}

fn last_twice(script: Script) -> Vec<Call> {
    let mut calls = script.calls().remove(0);
    calls.extend(calls.last().cloned());
    calls
}

/// Abstracts a value to its shape: its booleans, its variants, and whether its lists are empty.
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
