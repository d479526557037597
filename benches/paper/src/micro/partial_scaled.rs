//! `partial_scaled`: partial, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. partial: partition replica, store by req
//!    - independent: the sequencer holds `announce`, `top`, and reads nothing that is stored in partitions
//!    - replicated: partitions read `top`, which only grows, and never change it
//!    - fate: queued, frozen and copied state is volatile, so the sequencer and the partitions share fate
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `store` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!
//! Assumptions (not checked from the rules):
//!
//! - each partition delivers its own `kept` events to its local application, unordered relative to other
//!   partitions

anabranch::protocol! {
    /// A leader has a replica encrypt what clients send, and stamp it with the highest ballot announced so far.
    protocol partial_scaled;
    use crate::cipher::{open, seal};

    role leader;
    role replica, partitioned, shares fate;
    /// Holds what all partitions of `replica` share, and takes what changes it in order.
    role sequencer of replica, shares fate;

    request put(payload: Bytes) -> (ballot: u64, sealed: Bytes) at leader;
    request raise(ballot: u64) -> (ballot: u64) at leader;
    message announce(from: leader, req: Req, ballot: u64) to sequencer;
    message announced(req: Req, ballot: u64) to leader;
    message store(from: leader, req: Req, payload: Bytes) to replica routed by req;
    message stored(req: Req, by: replica, ballot: u64, payload: Bytes) to leader;
    /// A step is to be decided: keep what comes.
    message sequencer_freeze(number: u64) to replica routed to all, once;
    message sequencer_frozen(number: u64, part: u64) to sequencer, once;
    /// A step was decided; so many rows come with it.
    message sequencer_apply(number: u64, size: u64) to replica routed to all, once;
    /// A partition has applied a step; so many parts come with it.
    message sequencer_done(number: u64, part: u64 => size: u64) to sequencer, once;
    message sequencer_thaw(number: u64, part: u64) to replica routed to part, once;
    message top_step_rows(number: u64, ballot: u64) to replica routed to all, once;

    at leader {
        store(me, req, payload) @ r <~ put(req, payload), replica(r);
        reply put(req, ballot, payload) <~ stored(req, _, ballot, payload);
        announce(me, req, ballot) @ r <~ raise(req, ballot), replica(r);
        reply raise(req, ballot) <~ announced(req, ballot);
    }

    at replica {
        durable event kept(req: Req, payload: Bytes);
        event applied_step(number: u64);
        var top(ballot: Max<u64>);
        event store_now(from: leader, req: Req, payload: Bytes);
        on store_now(from, req, payload), top(b), let sealed = seal(&open(&seal(&payload))) {
            kept(req, payload) <=;
            stored(req, me, b, sealed) @ from <~;
        }

        var frozen_at(number: Max<u64>);
        frozen_at(n) <= sequencer_freeze(n);
        sequencer_frozen(n, partition) @ me <~ sequencer_freeze(n);

        table sequencer_expected(number: u64, size: u64);
        sequencer_expected(n, k) <= sequencer_apply(n, k);

        view sequencer_whole(number: u64);
        var thawed_to(number: Max<u64>);
        table top_step_kept(number: u64, ballot: u64);
        view top_here(number: u64 => size: u64);
        sequencer_whole(n) <= sequencer_expected(n, k), if top_here[n].unwrap_or(0) == k;
        applied_step(n) <= new sequencer_whole(n);
        sequencer_expected(n, _) <- applied_step(n);
        sequencer_done(n, partition, 0) @ me <~ applied_step(n);
        sequencer_thaw(n, partition) @ me <~ applied_step(n);
        thawed_to(n + 1) <= sequencer_thaw(n, _);
        top_step_kept(n, ballot) <= top_step_rows(n, ballot);
        top_here(n, count()) <= top_step_kept(n, ballot);
        top(ballot) <= applied_step(n), top_step_kept(n, ballot);
        top_step_kept(n, _) <- applied_step(n);
        store_now(from, req, payload) <= store(from, req, payload), old frozen_at(f), old thawed_to(t),
            if t > f;

        table store_now_late(from: leader, req: Req, payload: Bytes);
        store_now_late(from, req, payload) <= store(from, req, payload), old frozen_at(f), old thawed_to(t),
            if t <= f;
        on sequencer_thaw(f, _), frozen_at(f), store_now_late(from, req, payload) {
            store_now(from, req, payload) <+;
            store_now_late(from, req, payload) <-;
        }
    }

    at sequencer {
        var top(ballot: Max<u64>);
        event decide(number: u64);
        event complete(number: u64);
        event announce_now(from: leader, req: Req, ballot: u64);
        top(b) <= announce_now(_, _, b);
        announced(req, b) @ from <~ announce_now(from, req, _), top(b);

        var sequencer_step(number: u64) = 0;
        table sequencer_asked(number: u64);
        view call_step(number: u64);
        view no_step(number: u64);
        no_step(n) <= sequencer_step(n), !sequencer_asked(_);
        on new call_step(n) {
            sequencer_step(n + 1) <+;
            sequencer_asked(n + 1) <+;
            sequencer_freeze(n + 1) @ me <~;
        }

        sequencer_asked(0) <= start(_);
        sequencer_asked(n) <- complete(n);

        table sequencer_cold(number: u64, part: u64);
        sequencer_cold(n, i) <= sequencer_frozen(n, i), sequencer_asked(n);
        view sequencer_freezing_voters(n_2 => count(m)) <= sequencer_cold(n_2, m);
        view sequencer_all_cold(n_2) <= sequencer_freezing_voters(n_2, n), if n >= replica.partitions();
        decide(n) <= new sequencer_all_cold(n);
        sequencer_cold(n, _) <- decide(n);

        table sequencer_reported(number: u64, part: u64, size: u64);
        view sequencer_full(number: u64, part: u64);
        event top_out(number: u64, ballot: u64);
        event top_sent(number: u64 => size: u64);
        sequencer_apply(n, top_sent[n].unwrap_or(0)) @ me <~ decide(n);
        sequencer_apply(n, top_sent[n].unwrap_or(0)) @ me <~ start(_), let n = 0u64;
        sequencer_reported(n, i, k) <= sequencer_done(n, i, k);
        sequencer_full(n, i) <= sequencer_reported(n, i, k), if 0 == k;
        view sequencer_applying_voters(n_2 => count(m)) <= sequencer_full(n_2, m);
        view sequencer_all_full(n_2) <= sequencer_applying_voters(n_2, n), if n >= replica.partitions();
        complete(n) <= new sequencer_all_full(n);
        sequencer_reported(n, ..) <- complete(n);
        top_out(n, ballot) <= decide(n), new top(ballot);
        top_out(0, ballot) <= start(_), top(ballot);
        top_sent(n, count()) <= top_out(n, ballot);
        top_step_rows(n, ballot) @ me <~ top_out(n, ballot);

        table announce_now_waits(from: leader, req: Req, ballot: u64);
        announce_now_waits(from, req, ballot) <= announce(from, req, ballot);
        call_step(n) <= announce_now_waits(..), no_step(n);
        on decide(_), announce_now_waits(from, req, ballot) {
            announce_now(from, req, ballot) <=;
            announce_now_waits(from, req, ballot) <-;
        }
    }
}
