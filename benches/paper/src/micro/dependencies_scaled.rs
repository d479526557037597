//! `dependencies_scaled`: dependencies, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. dependencies: partition replica, store by digest(&payload)
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `store` by digest(&payload)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `seen` is lost in a crash, so the partitions of an instance share fate
//!
//! Assumptions (not checked from the rules):
//!
//! - `digest` is pure, and does not panic
//! - `open` is pure, and does not panic
//! - `seal` is pure, and does not panic

anabranch::protocol! {
    /// A leader has a replica keep each value once; who sends a value again hears who was first.
    protocol dependencies_scaled;
    use crate::cipher::{digest, open, seal};

    role leader;
    role replica, partitioned, shares fate;

    request put(payload: Bytes) -> (sealed: Bytes) at leader;
    message store(from: leader, req: Req, payload: Bytes) to replica routed by digest(&payload);
    message stored(req: Req, by: replica, payload: Bytes) to leader;

    at leader {
        store(me, req, payload) @ r <~ put(req, payload), replica(r);
        reply put(req, payload) <~ stored(req, _, payload);
    }

    at replica {
        table seen(hash: u64 => payload: Bytes);
        event hashed(from: leader, req: Req, hash: u64, payload: Bytes);
        hashed(from, req, digest(&payload), payload) <= store(from, req, payload);
        event first(hash, min(payload)) <= hashed(_, _, hash, payload), !old seen(hash, _);
        seen(hash, payload) <= first(hash, payload);
        stored(req, me, seal(&open(&seal(&kept)))) @ from <~ hashed(from, req, hash, _), seen(hash, kept);
    }
}
