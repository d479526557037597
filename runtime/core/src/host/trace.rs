//! Tracing of single requests from node to node.
//!
//! **Invariant.** A traced input gets a macro-step of its own, which the language permits. Everything that this step
//! sends therefore results from that input alone. Its frames carry the cause, and their receivers do the same. What
//! timers send later belongs to no trace.

use crate::data::StableHasher;
use crate::link::frame::Cause;
use std::time::Duration;

/// The least interval between two traced requests of clients, since each costs a round.
const PAUSE: Duration = Duration::from_millis(10);

/// The macro-step on a traced input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The trace, and the macro-step's id in it.
    pub cause: Cause,
    /// The macro-step that sent the input, or 0 if a client did.
    pub parent: u64,
    /// The input.
    pub input: Input,
    /// The numbers of the rules that derived something.
    pub rules: Vec<u32>,
    /// The number of responses.
    pub answers: u64,
    /// When the macro-step began, by [`Environment::clock`](super::Environment::clock).
    pub began: Duration,
    /// When the macro-step ended. Its outputs may then still wait for the WAL.
    pub worked: Duration,
}

/// The content of a traced frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// Requests of a client: the first one's tag, and their number.
    Requests(u16, u64),
    /// Messages of a node: the first one's tag, and their number.
    Messages(u16, u64),
}

#[derive(Default)]
pub(super) struct Tracer {
    /// A traced input, which is all that the next macro-step takes.
    pending: Option<(Cause, Input)>,
    /// A connection whose traced frame had to wait for an empty inbox.
    deferred: Option<usize>,
    /// When the next request of a client may be traced.
    next_request_at: Duration,
    /// The cause of the running macro-step's outputs.
    cause: Option<Cause>,
    /// The spans of this round.
    spans: Vec<Span>,
}

impl Tracer {
    /// Whether enough time has passed to trace another request of a client.
    pub(crate) fn takes_request(&self, now: Duration) -> bool {
        now >= self.next_request_at
    }

    /// Records that the inbox holds a traced input, and nothing else.
    #[cold]
    pub fn received(&mut self, cause: Cause, input: Input, now: Duration) {
        self.pending = Some((cause, input));
        if let Input::Requests(..) = input {
            self.next_request_at = now + PAUSE;
        }
    }

    #[inline]
    pub(crate) fn has_pending(&self) -> bool {
        self.pending.is_some()
    }

    #[inline]
    pub(crate) fn take_pending(&mut self) -> Option<(Cause, Input)> {
        self.pending.take()
    }

    /// Asks for this connection to be read first in the next round, or a busy one could starve it.
    pub(crate) fn defer(&mut self, link: usize) {
        self.deferred = Some(link);
    }

    #[inline]
    pub(crate) fn take_deferred(&mut self) -> Option<usize> {
        self.deferred.take()
    }

    #[inline]
    pub fn cause(&self) -> Option<Cause> {
        self.cause
    }

    /// Begins the span that follows `parent`, in the macro-step after `steps` earlier ones of the incarnation `boot`.
    pub fn begin(&mut self, parent: Cause, boot: u64, steps: u64) -> Cause {
        let mut id = StableHasher::new(boot);
        id.word(steps);
        *self.cause.insert(Cause { trace: parent.trace, span: id.finish().max(1) })
    }

    pub fn end(&mut self, span: Span) {
        self.cause = None;
        self.spans.push(span);
    }

    /// The round's spans. They are reported when the round's outputs are released.
    #[inline]
    pub(crate) fn take_spans(&mut self) -> Vec<Span> {
        std::mem::take(&mut self.spans)
    }
}
