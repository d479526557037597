//! Histories of client requests and responses.
//!
//! An operation begins when a node receives it, and ends when a node responds. In all other histories of the same run
//! it begins earlier or ends later. Those histories are weaker, because fewer operations precede each other. So a
//! history records each operation's response and, for each received operation, which operations had ended before it.

use super::World;
use super::intern::Interner;
use anabranch_core::value::Value;
use std::collections::BTreeMap;

/// A response to a client.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Response {
    /// Whether the response is a refusal.
    pub refused: bool,
    /// The columns of the reply, or the error.
    pub values: Vec<Value>,
}

/// One operation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct Operation {
    /// Whether a node received the request.
    pub taken: bool,
    /// Bit set of the operations that had ended when this one was first received.
    pub after: u64,
    /// The interned response, and the node that sent it.
    pub(crate) response: Option<(u32, u32)>,
    /// Whether the client timed out and continued without a response.
    pub unknown: bool,
}

/// A history: the operations, ordered by client and then by position in the client's script.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Default)]
pub struct History(pub Vec<Operation>);

/// All histories seen so far, interned. Number 0 is the empty history.
pub(crate) struct Histories(Interner<History>);

impl Histories {
    pub fn new(operations: usize) -> Histories {
        let mut all = Interner::default();
        all.number(History(vec![Operation::default(); operations]));
        Histories(all)
    }
    pub fn get(&self, number: u32) -> &History {
        self.0.get(number)
    }
    /// Applies `change` to a copy of a history, and returns the number of the result.
    pub fn change(&mut self, number: u32, change: impl FnOnce(&mut History)) -> u32 {
        let mut history = self.get(number).clone();
        change(&mut history);
        self.0.number(history)
    }
}

impl History {
    /// The operations that have ended, among the first 64, as bits.
    pub fn ended(&self) -> u64 {
        self.0
            .iter()
            .take(64)
            .enumerate()
            .filter(|(_, o)| o.response.is_some())
            .fold(0, |bits, (i, _)| bits | 1 << i)
    }

    /// Records that a response was lost. The operation never ended, so no other operation is ordered after it.
    pub(crate) fn lose(&mut self, number: usize) {
        self.0[number].response = None;
        self.0[number].unknown = true;
        for other in &mut self.0 {
            other.after &= !(1 << number);
        }
    }
}

impl World {
    /// The history with this number, as stored in a state.
    pub fn history(&self, number: u32) -> &History {
        self.histories.get(number)
    }
    /// The response to an operation, if it has one.
    pub fn given(&self, operation: &Operation) -> Option<&Response> {
        operation.response.map(|(answer, _)| self.answers.get(answer))
    }

    /// Adds the names of the requests that have responses in `history`, each with whether some response was not a
    /// refusal.
    pub(crate) fn answered_in(&self, history: &History, names: &mut BTreeMap<String, bool>) {
        let calls = self.scope.clients.iter().flatten();
        for (call, operation) in calls.zip(&history.0) {
            if let Some(given) = self.given(operation) {
                *names.entry(call.request.clone()).or_default() |= !given.refused;
            }
        }
    }
}
