//! Linearizability: each operation takes effect at one instant between its invocation and its response.
//!
//! The search is Wing and Gong's (1993), with Lowe's memoization (2017) of the (linearized operations, state) pairs
//! that were dead ends. It uses a linked list of events as described by Horn and Kroening (2015), who also show that a
//! history may be split by key (P-compositionality).
//!
//! An operation with an unknown outcome has only an invocation: it may take effect at any later time, or never. Such
//! operations dominate the cost, so they are tried last, and three rules prune them. One that does not change the state
//! is never linearized. Two with equal arguments are linearized only in invocation order. One is never followed by an
//! operation that leads to the same state without it, such as a write that overwrites it. Without that rule, the search
//! would visit every subset of a register's unknown writes.
//!
//! Existing libraries do not fit. The tester of `stateright` 0.31 allows operations in flight, but has no memoization
//! (it is exponential on ordinary histories of a hundred operations), no splitting and no budget. `todc-utils` 0.1.1
//! has memoization, but requires every operation to be complete, and was last updated in 2023. Neither explains a
//! violation.
//!
//! The explanation names the first response that no order can produce, and a minimal set of responses that no order
//! produces together, whatever the outcome of the other operations.

use super::{Budget, Model, Verdict, Violation, operations};
use crate::history::{History, Operation, Outcome};
use anabranch_core::value::Value;
use std::collections::BTreeMap;

mod search;

use search::{Found, search};

/// A bug that can be injected into the checker. The checker's tests must detect each one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// All operations count as concurrent.
    NoRealTime,
    /// Operations with unknown outcome count as failed.
    InfoIsFail,
    /// The history is split by all arguments instead of the key.
    SplitByArguments,
    /// The memoization of dead ends ignores the state.
    MemoryWithoutState,
}

/// Checks with the default budget.
pub fn check<M: Model>(model: &M, history: &History) -> Verdict {
    check_with(model, history, Budget::default(), None)
}

/// Checks with the given budget and, optionally, an injected bug.
pub fn check_with<M: Model>(
    model: &M,
    history: &History,
    budget: Budget,
    bug: Option<InjectedBug>,
) -> Verdict {
    let mut ops = match operations(history) {
        Ok(ops) => ops,
        Err(verdict) => return verdict,
    };
    for op in &mut ops {
        if let Some(response) = op.refusal.as_ref().and_then(|error| model.refusal(&op.f, error)) {
            op.outcome = Outcome::Ok(response);
        }
    }
    ops.retain(|op| match op.outcome {
        Outcome::Failed => false,
        Outcome::Unknown => bug != Some(InjectedBug::InfoIsFail),
        Outcome::Ok(_) => true,
    });
    let mut left = budget.steps;
    let mut undecided = None;
    for (key, part) in split(model, ops, bug) {
        match search(model, &part, &mut left, bug) {
            Found::Order => {}
            Found::Nothing(stuck) => {
                let small = weaken(model, &part, stuck.event, bug);
                return Verdict::Violated(explain(model, key.as_ref(), &part, &small, &stuck));
            }
            Found::OutOfBudget => {
                // Continue: another key may have a violation, which takes precedence over undecided.
                undecided.get_or_insert_with(|| match key {
                    Some(key) => format!("no verdict on key {key:?} within {} steps", budget.steps),
                    None => format!("no verdict within {} steps", budget.steps),
                });
                left = budget.steps / 10;
            }
        }
    }
    undecided.map_or(Verdict::Ok, |why| Verdict::Undecided { why })
}

type Part = (Option<Value>, Vec<Operation>);

fn split<M: Model>(model: &M, ops: Vec<Operation>, bug: Option<InjectedBug>) -> Vec<Part> {
    let key = |op: &Operation| match bug {
        Some(InjectedBug::SplitByArguments) => Some(op.args.clone()),
        _ => model.key(&op.f, &op.args),
    };
    let mut parts: BTreeMap<Value, Vec<Operation>> = BTreeMap::new();
    let keys: Option<Vec<Value>> = ops.iter().map(key).collect();
    let Some(keys) = keys else { return vec![(None, ops)] };
    for (key, op) in keys.into_iter().zip(ops) {
        parts.entry(key).or_default().push(op);
    }
    parts.into_iter().map(|(key, ops)| (Some(key), ops)).collect()
}

/// Minimizes a violation: drops responses as long as no order explains the remaining ones. An operation whose response
/// is dropped stays in the history, with an unknown outcome.
fn weaken<M: Model>(model: &M, part: &[Operation], last: usize, bug: Option<InjectedBug>) -> Vec<Operation> {
    let forget = |op: &mut Operation| (op.outcome, op.completed) = (Outcome::Unknown, None);
    let mut ops: Vec<Operation> = part.iter().filter(|op| op.invoked < last).cloned().collect();
    // Operations invoked after `last` are irrelevant. The latest responses are the most likely to be part of the
    // violation, so try to drop the earliest first.
    for i in 0..ops.len() {
        if !ops[i].outcome.is_ok() {
            continue;
        }
        let mut fewer = ops.clone();
        forget(&mut fewer[i]);
        let mut steps = 20_000;
        if let Found::Nothing(_) = search(model, &fewer, &mut steps, bug) {
            ops = fewer;
        }
    }
    ops
}

fn explain<M: Model>(
    model: &M,
    key: Option<&Value>,
    part: &[Operation],
    small: &[Operation],
    stuck: &search::Stuck<M::State>,
) -> Violation {
    let culprit = part.iter().find(|op| op.returned() == Some(stuck.event)).expect("an answer is in the way");
    let mut because = Vec::new();
    let of_key = key.map_or(String::new(), |k| format!(" of key {k:?}"));
    because.push(format!(
        "no order{of_key} explains {culprit}, which must take effect by event {}",
        stuck.event
    ));
    because.push("these responses cannot all be correct, whatever the outcome of other operations:".into());
    let kept: Vec<&Operation> = small.iter().filter(|op| op.outcome.is_ok()).collect();
    because.extend(kept.iter().map(|op| format!("  {op}, completed by event {}", op.completed.unwrap_or(0))));
    let open = small.iter().filter(|op| {
        !op.outcome.is_ok() && part.iter().any(|o| o.invoked == op.invoked && !o.outcome.is_ok())
    });
    because
        .extend(open.map(|op| format!("  {op}: outcome unknown, and neither outcome explains the history")));
    because.push("the linearizable orders before it lead to:".into());
    for (state, order) in stuck.states.iter().take(4) {
        let would = match model.apply(state, &culprit.f, &culprit.args) {
            Some((_, reply)) => format!("it would return {reply:?}"),
            None => "it cannot happen".into(),
        };
        let tail: Vec<String> =
            order.iter().rev().take(6).rev().map(|&i| format!("[{}]", part[i].invoked)).collect();
        let dots = if order.len() > tail.len() { "… " } else { "" };
        because.push(format!("  state {state:?} after {dots}{}: {would}", tail.join(" ")));
    }
    let mut operations: Vec<usize> = kept.iter().map(|op| op.invoked).collect();
    if !operations.contains(&culprit.invoked) {
        operations.push(culprit.invoked);
    }
    Violation { anomaly: "not linearizable".into(), because, operations }
}
