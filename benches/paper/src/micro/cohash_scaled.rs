//! `cohash_scaled`: cohash, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. cohash: partition replica, store by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `store` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!
//! Assumptions (not checked from the rules):
//!
//! - each partition delivers its own `kept` events to its local application, unordered relative to other
//!   partitions

anabranch::protocol! {
    /// A leader has a replica encrypt and keep what clients send.
    protocol cohash_scaled;
    use crate::cipher::{open, seal};

    role leader;
    role replica, partitioned;

    request put(payload: Bytes) -> (sealed: Bytes) at leader;
    message store(from: leader, req: Req, payload: Bytes) to replica routed by req;
    message stored(req: Req, by: replica, payload: Bytes) to leader;

    at leader {
        store(me, req, payload) @ r <~ put(req, payload), replica(r);
        reply put(req, payload) <~ stored(req, _, payload);
    }

    at replica {
        durable event kept(req: Req, payload: Bytes);
        on store(from, req, payload), let sealed = seal(&open(&seal(&payload))) {
            kept(req, payload) <=;
            stored(req, me, sealed) @ from <~;
        }
    }
}
