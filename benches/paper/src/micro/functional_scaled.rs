//! `functional_scaled`: functional, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. functional: split responder off leader
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `top` is lost in a crash, so the parts share fate
//!
//! Assumptions (not checked from the rules):
//!
//! - `seal` is pure, and does not panic

anabranch::protocol! {
    /// A leader stores payloads and answers each with the highest ballot that it has heard of.
    protocol functional_scaled;
    use crate::cipher::{open, seal};

    role leader, shares fate;
    role responder of leader, shares fate;

    request put(ballot: u64, sealed: Bytes) -> (ballot: u64, sealed: Bytes) at leader;
    message accepted_to_responder(req: Req => b: u64, payload: Bytes) to responder;

    at leader {
        event opened(req, open(&sealed)) <= put(req, _, sealed);

        var top(ballot: Max<u64>);
        top(b) <= put(_, b, _);

        durable event kept(req: Req, payload: Bytes);
        kept(req, payload) <= opened(req, payload);
        event accepted(req, b, payload) <= opened(req, payload), top(b);
        accepted_to_responder(req, b, payload) @ me <~ accepted(req, b, payload);
    }

    at responder {
        reply put(req, b, seal(&payload)) <~ accepted_to_responder(req, b, payload);
    }
}
