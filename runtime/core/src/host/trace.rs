//! Traces: what single requests lead to, from node to node.
//!
//! Inputs may come one after the other, so a traced one gets a macro-step of its own, and what that sends is a consequence of it
//! and of nothing else. The frames say so, and whoever takes them does the same. Everything else goes on as always: what
//! timers send later belongs to no trace.

use super::{Exit, Host, Onlooker, Outside};
use crate::data::StableHasher;
use crate::session::frame::Cause;
use std::time::Duration;

/// Between two requests that clients have traced: each costs a round.
const PAUSE: Duration = Duration::from_millis(10);

/// The macro-step on a traced input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The trace, and the macro-step's number in it.
    pub cause: Cause,
    /// The macro-step that sent the input; 0 if a client did.
    pub parent: u64,
    /// The input.
    pub input: Input,
    /// Rules that gave something, by number.
    pub rules: Vec<u32>,
    /// How many requests it answered.
    pub answers: u64,
    /// When it began, and when it had been worked on, by [`Outside::clock`]. What it gives may have to wait for the disk then.
    pub began: Duration,
    /// See `began`.
    pub worked: Duration,
}

/// What came in a frame by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// Requests of a client: the first one's tag, and how many they are.
    Requests(u16, u64),
    /// Messages of a node: the same.
    Messages(u16, u64),
}

impl<O: Outside> Host<O> {
    /// What the frame that a client or a node sent came of, if anybody wants to know.
    pub(super) fn traced_frame(&self, cause: Option<Cause>, client: bool, now: Duration) -> Option<Cause> {
        // A node that stands still would never get to a frame that waits for an empty inbox, nor to what comes behind it.
        cause.filter(|_| !self.stands_still() && self.outside.traces() && (!client || now >= self.trace_at))
    }

    /// A traced frame was taken, by itself.
    #[cold]
    pub(super) fn trace(&mut self, cause: Cause, input: Input, now: Duration) {
        self.traced = Some((cause, input));
        if let Input::Requests(..) = input {
            self.trace_at = now + PAUSE;
        }
    }

    /// Works on a traced input.
    #[cold]
    pub(super) fn traced_step<L: Onlooker>(
        &mut self,
        (from, input): (Cause, Input),
        now_ms: u64,
        look: &mut L,
    ) -> Result<(), Exit<O::Error>> {
        let mut id = StableHasher::new(self.config.boot);
        id.word(self.counters.steps);
        let cause = Cause { trace: from.trace, span: id.finish().max(1) };
        self.node.fired();
        let (began, answered) = (self.outside.clock(), self.counters.replies_out);
        self.cause = Some(cause);
        let result = self.steps(now_ms, look);
        self.cause = None;
        self.spans.push(Span {
            cause,
            parent: from.span,
            input,
            rules: self.node.fired(),
            answers: self.counters.replies_out - answered,
            began,
            worked: self.outside.clock(),
        });
        result
    }
}
