//! `state_machine_scaled`: state_machine, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. state_machine: split responder off leader
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, block, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - level: no state crosses the split
//!    - sub-ticks: between units, the part only updates tables
//!    - kept: the part has no durable state
//!    - ordered: the part sends no ordered messages
//!    - durable: `next` is lost in a crash, so the parts share fate
//!
//! Assumptions (not checked from the rules):
//!
//! - `chain` is pure, and does not panic
//! - `seal` is pure, and does not panic

anabranch::protocol! {
    /// A leader takes one payload per tick and answers with it and a hash over all payloads so far.
    protocol state_machine_scaled;
    use crate::cipher::{chain, open, seal};

    role leader, shares fate;
    role responder of leader, shares fate;

    request put(sealed: Bytes) -> (sealed: Bytes, history: u64) at leader;
    message taken_to_responder(req: Req => payload: Bytes) to responder, ordered;

    at leader {
        event arrived(index(), req, open(&sealed)) <= put(req, sealed);

        var next(n: u64) = 0;
        table queue(n: u64 => req: Req, payload: Bytes);
        on arrived(i, req, payload), next(n) {
            queue(n + i, req, payload) <=;
            next(n + count(req)) <+;
        }

        event turn(n: u64);
        turn(n) <= arrived(0, ..), next(n);
        turn(then) <+ turn(n), let then = n + 1, queue(then, ..);
        event taken(req, payload) <= turn(n), queue(n, req, payload);
        queue(n, ..) <- turn(n);
        taken_to_responder(req, payload) @ me <~ taken(req, payload);
    }

    at responder {
        var history(hash: u64) = 0;
        event answer(req, payload, chain(h, &payload)) <= taken_to_responder(req, payload), history(h);
        history(h) <+ answer(_, _, h);
        reply put(req, seal(&payload), h) <~ answer(req, payload, h);
    }
}
