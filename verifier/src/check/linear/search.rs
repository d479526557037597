//! The backtracking search for a linearization.

use super::InjectedBug;
use crate::check::Model;
use crate::history::{Operation, Outcome};
use std::collections::HashSet;

/// How a search ended.
pub(super) enum Found<S> {
    /// A linearization exists.
    Order,
    /// No linearization exists.
    Nothing(Stuck<S>),
    /// The budget ran out first.
    OutOfBudget,
}

/// The furthest point that any candidate order reached.
pub(super) struct Stuck<S> {
    /// The response event that no order got past. All earlier responses can be explained.
    pub event: usize,
    /// States in which the search got stuck at `event`, each with an order (of operation indices) that leads to it.
    pub states: Vec<(S, Vec<usize>)>,
}

/// A list entry: the invocation or the response of an operation.
#[derive(Clone, Copy)]
struct Entry {
    op: usize,
    end: bool,
    next: usize,
    prev: usize,
}

/// The linked list of events whose operations are not yet linearized. Entry 0 is the head.
struct Events {
    entries: Vec<Entry>,
    /// For each operation, the entry of its invocation, and of its response if it has one.
    of: Vec<(usize, Option<usize>)>,
}

impl Events {
    fn new(ops: &[Operation], bug: Option<InjectedBug>) -> Events {
        let mut events: Vec<(usize, usize, bool)> = Vec::new();
        for (i, op) in ops.iter().enumerate() {
            events.push((op.invoked, i, false));
            if let Some(at) = op.returned() {
                let at = if bug == Some(InjectedBug::NoRealTime) { at + usize::MAX / 2 } else { at };
                events.push((at, i, true));
            }
        }
        events.sort_unstable();
        let mut of = vec![(0, None); ops.len()];
        let count = events.len();
        let mut entries = vec![Entry { op: usize::MAX, end: false, next: count.min(1), prev: 0 }];
        for (n, (_, op, end)) in events.into_iter().enumerate() {
            let next = if n + 1 == count { 0 } else { n + 2 };
            entries.push(Entry { op, end, next, prev: n });
            if end {
                of[op].1 = Some(n + 1);
            } else {
                of[op].0 = n + 1;
            }
        }
        Events { entries, of }
    }
    fn unlink(&mut self, at: usize) {
        let Entry { next, prev, .. } = self.entries[at];
        self.entries[prev].next = next;
        if next != 0 {
            self.entries[next].prev = prev;
        }
    }
    fn relink(&mut self, at: usize) {
        let Entry { next, prev, .. } = self.entries[at];
        self.entries[prev].next = at;
        if next != 0 {
            self.entries[next].prev = at;
        }
    }
    fn lift(&mut self, op: usize) {
        let (begin, end) = self.of[op];
        self.unlink(begin);
        end.into_iter().for_each(|e| self.unlink(e));
    }
    fn put_back(&mut self, op: usize) {
        let (begin, end) = self.of[op];
        end.into_iter().for_each(|e| self.relink(e));
        self.relink(begin);
    }
}

/// A set of operations.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Set(Box<[u64]>);

impl Set {
    fn flip(&mut self, i: usize) {
        self.0[i / 64] ^= 1 << (i % 64);
    }
    fn has(&self, i: usize) -> bool {
        self.0[i / 64] >> (i % 64) & 1 == 1
    }
}

/// The state after `operation`, if it can be linearized in `state`: it gives the recorded response, or its outcome is
/// unknown and it changes the state.
fn effect<M: Model>(model: &M, state: &M::State, operation: &Operation) -> Option<M::State> {
    let (after, reply) = model.apply(state, &operation.f, &operation.args)?;
    let fits = match &operation.outcome {
        Outcome::Ok(response) => response.columns() == reply.columns(),
        _ => after != *state,
    };
    fits.then_some(after)
}

/// Searches for a linearization of all successful operations and any subset of those with an unknown outcome.
pub(super) fn search<M: Model>(
    model: &M,
    ops: &[Operation],
    steps: &mut u64,
    bug: Option<InjectedBug>,
) -> Found<M::State> {
    let mut events = Events::new(ops, bug);
    let mut missing = ops.iter().filter(|op| op.outcome.is_ok()).count();
    // For each operation with an unknown outcome, the previous such operation with equal arguments.
    let twins: Vec<Option<usize>> = (0..ops.len())
        .map(|i| {
            let same = |j: &usize| {
                let (a, b) = (&ops[i], &ops[*j]);
                !a.outcome.is_ok() && !b.outcome.is_ok() && a.f == b.f && a.args == b.args
            };
            (0..i).rev().find(same)
        })
        .collect();
    let mut placed = Set(vec![0; ops.len().div_ceil(64)].into());
    let mut state = model.initial();
    let mut seen: HashSet<(Set, Option<M::State>)> = HashSet::new();
    let mut stack: Vec<(usize, M::State)> = Vec::new();
    let mut stuck: Stuck<M::State> = Stuck { event: 0, states: Vec::new() };
    let mut at = events.entries[0].next;
    // The candidates are scanned twice: first the successful operations, then those with an unknown outcome.
    let mut unknown = false;
    while missing > 0 {
        let Entry { op, end, next, .. } = events.entries[at];
        if !end && at != 0 {
            let operation = &ops[op];
            let wait =
                operation.outcome.is_ok() == unknown || twins[op].is_some_and(|twin| !placed.has(twin));
            let after = if wait { None } else { effect(model, &state, operation) };
            // If the previous operation is optional and made no difference, the order without it covers this one.
            let is_covered = |after: &M::State| {
                stack.last().is_some_and(|(previous, before)| {
                    !ops[*previous].outcome.is_ok()
                        && effect(model, before, operation).as_ref() == Some(after)
                })
            };
            if let Some(after) = after.filter(|after| !is_covered(after)) {
                placed.flip(op);
                let memory = (bug != Some(InjectedBug::MemoryWithoutState)).then(|| after.clone());
                if seen.insert((placed.clone(), memory)) {
                    if *steps == 0 {
                        return Found::OutOfBudget;
                    }
                    *steps -= 1;
                    stack.push((op, std::mem::replace(&mut state, after)));
                    events.lift(op);
                    missing -= usize::from(!unknown);
                    (at, unknown) = (events.entries[0].next, false);
                    continue;
                }
                placed.flip(op);
            }
            at = next;
            continue;
        }
        if !unknown {
            (at, unknown) = (events.entries[0].next, true);
            continue;
        }
        // Backtrack: this is the response of an operation that is not linearized, or the end of the list.
        if at != 0 {
            let event = ops[op].completed.unwrap_or(0);
            if event > stuck.event {
                stuck = Stuck { event, states: Vec::new() };
            }
            let new = |s: &(M::State, Vec<usize>)| s.0 != state;
            if event == stuck.event && stuck.states.len() < 8 && stuck.states.iter().all(new) {
                stuck.states.push((state.clone(), stack.iter().map(|(op, _)| *op).collect()));
            }
        }
        let Some((op, before)) = stack.pop() else { return Found::Nothing(stuck) };
        events.put_back(op);
        placed.flip(op);
        unknown = !ops[op].outcome.is_ok();
        missing += usize::from(!unknown);
        state = before;
        at = events.entries[events.of[op].0].next;
    }
    Found::Order
}
