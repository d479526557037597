//! `independent_scaled`: independent, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. independent: split collector off leader
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - nothing-crosses: neither part reads what the other derives
//!    - own-inputs: no input is read by both parts
//!    - durable: `votes` is lost in a crash, so the parts share fate

anabranch::protocol! {
    /// A leader writes to all replicas and answers when all have written.
    protocol independent_scaled;
    use crate::cipher::{open, seal};

    role leader, shares fate;
    role replica;
    role collector of leader, shares fate;

    request put(sealed: Bytes) -> (sealed: Bytes) at leader;
    message store(from: leader, req: Req, payload: Bytes) to replica;
    message stored(req: Req, by: replica, payload: Bytes) to collector;

    at leader {
        event opened(req, open(&sealed)) <= put(req, sealed);
        store(me, req, payload) @ r <~ opened(req, payload), replica(r);
    }

    at replica {
        durable event kept(req: Req, payload: Bytes);
        on store(from, req, payload) {
            kept(req, payload) <=;
            stored(req, me, payload) @ from <~;
        }
    }

    at collector {
        table votes(req: Req, by: replica => payload: Bytes);
        votes(req, by, payload) <= stored(req, by, payload);
        view tally(req => count(by)) <= votes(req, by, _);
        view full(req) <= tally(req, n), if n == replica.len();
        event written(req, max(payload)) <= new full(req), votes(req, _, payload);
        on written(req, payload) {
            reply put(req, seal(&payload)) <~;
            votes(req, ..) <-;
        }
    }
}
