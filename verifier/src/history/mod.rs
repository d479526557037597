//! Histories of clients' requests and responses, in Jepsen's format.
//!
//! A history is a list of [`Event`]s in real-time order. A *process* is a logical thread with at most one open
//! operation, which starts with [`Kind::Invoke`] and ends with one of:
//! - [`Kind::Ok`]: the operation happened, and the event holds the response;
//! - [`Kind::Fail`]: the operation did not happen and never will;
//! - [`Kind::Info`]: the outcome is unknown. The operation may take effect at any time after its invocation, or never.
//!   As in Jepsen, the client continues as a new process: its old number plus the number of clients.
//!
//! An operation that never ends counts as `info`.
//!
//! [`Recorder`] writes histories, and [`History::operations`] pairs invocations with completions. [`json`] and [`edn`]
//! are the file formats. Jepsen's nemesis events are omitted: a [`Trace`](crate::trace::Trace) records the faults.

pub mod edn;
pub mod json;
pub mod lanes;
mod operation;
mod recorder;
pub mod value;

pub use operation::{HistoryError, Operation, Outcome};
pub use recorder::Recorder;

use anabranch_core::value::Value;

/// A logical thread of operations, one at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Process(pub u64);

/// The type of an event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    /// The operation starts.
    Invoke,
    /// The operation happened.
    Ok,
    /// The operation did not happen, and never will.
    Fail,
    /// The outcome is unknown: the operation may have happened, or may still happen.
    Info,
}

impl Kind {
    /// The name in Jepsen's format.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Invoke => "invoke",
            Kind::Ok => "ok",
            Kind::Fail => "fail",
            Kind::Info => "info",
        }
    }
    /// Parses a name in Jepsen's format.
    pub fn named(name: &str) -> Option<Kind> {
        [Kind::Invoke, Kind::Ok, Kind::Fail, Kind::Info].into_iter().find(|k| k.name() == name)
    }
}

/// One line of a history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// Position in the history.
    pub index: usize,
    /// Virtual time in microseconds. Files use nanoseconds, as Jepsen does.
    pub time_us: u64,
    /// The process that runs the operation.
    pub process: Process,
    /// The event's type.
    pub kind: Kind,
    /// The request's name; the same in an invocation and its completion.
    pub f: String,
    /// The response for `ok`, and the arguments for all other kinds. Several columns form a tuple, a single column is
    /// the value itself, and no column is [`Value::Unit`].
    pub value: Value,
    /// Why the operation failed, or why its outcome is unknown.
    pub error: Option<String>,
    /// For `fail`, the error with which the protocol refused the request, if it did.
    pub refusal: Option<Value>,
}

/// Events in real-time order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    /// The events; each one's `index` is its position.
    pub events: Vec<Event>,
}

impl History {
    /// Pairs invocations with their completions, in order of invocation.
    pub fn operations(&self) -> Result<Vec<Operation>, HistoryError> {
        operation::pair(self)
    }

    /// Translates the history into the operations of a checker's model. `rename` returns each operation's new name,
    /// arguments and outcome, or `None` to drop it. For example, Knossos treats a compare-and-swap that returned
    /// `false` as failed.
    ///
    /// An operation without a completion gets none, so its outcome stays unknown whatever `rename` returns.
    pub fn project(
        &self,
        mut rename: impl FnMut(&Operation) -> Option<(String, Value, Outcome)>,
    ) -> Result<History, HistoryError> {
        let mut events = Vec::new();
        for op in self.operations()? {
            let Some((f, args, outcome)) = rename(&op) else { continue };
            let invoked = &self.events[op.invoked];
            events.push(Event { f: f.clone(), value: args.clone(), ..invoked.clone() });
            if let Some(at) = op.completed {
                let (kind, value) = match outcome {
                    Outcome::Ok(reply) => (Kind::Ok, reply),
                    Outcome::Failed => (Kind::Fail, args),
                    Outcome::Unknown => (Kind::Info, args),
                };
                let refusal = op.refusal.filter(|_| kind == Kind::Fail);
                events.push(Event { f, value, kind, refusal, ..self.events[at].clone() });
            }
        }
        events.sort_by_key(|e| e.index);
        events.iter_mut().enumerate().for_each(|(i, e)| e.index = i);
        Ok(History { events })
    }
}
