//! `paper_pbft_searched`: paper_pbft, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. independent: split replica_log off replica
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, block, pure, answers)
//!    - nothing-crosses: neither part reads what the other derives
//!    - own-inputs: no input is read by both parts
//!    - durable: `next` is lost in a crash, so the parts share fate
//!
//! 2. in_order: split replica_log_done off replica_log
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, block, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - cursor: the part reads `committed` only at its cursor, where it has one row
//!    - steps: all effects of the part follow from `new runnable`
//!    - durable: `log` is lost in a crash, so the parts share fate
//!
//! 3. naming: `pre_prepare` of replica is sent from event `pre_prepare_due`
//!    - sends: the rules do nothing but send
//!    - draws: no value is generated per receiver
//!    - types: columns have the types of the variables
//!    - alike: the rules broadcast in the same way
//!
//! 4. functional: split replica_numbered off replica
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `next` is lost in a crash, so the parts share fate
//!
//! 5. dependencies: partition client, invoke by req, result by (req, value)
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `invoke` by req, `result` by (req, value)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `replies` is lost in a crash, so the partitions of an instance share fate
//!
//! 6. cohash: partition replica_log, pre_prepare by seq, prepare by seq, commit by seq
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `pre_prepare` by seq, `prepare` by seq, `commit` by seq
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `log` is lost in a crash, so the partitions of an instance share fate
//!
//! 7. cohash: partition replica_numbered, pre_prepare_due_to_replica_numbered by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `pre_prepare_due_to_replica_numbered` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! Assumptions (not checked from the rules):
//!
//! - `digest` is pure, and does not panic
//! - `mac` is pure, and does not panic
//! - `reply invoke(req, v) <~ new believed(req, v)` answers a request only once, or always with the same
//!   response

anabranch::protocol! {
    /// A benchmark, not for deployment. `client` is the PBFT client library: it waits for f + 1 equal replies.
    protocol paper_pbft_searched;
    use crate::pbft::{digest, mac};

    role client, partitioned, shares fate;
    role replica, shares fate;
    role replica_log of replica, partitioned, shares fate;
    role replica_log_done of replica, shares fate;
    role replica_numbered of replica, partitioned, shares fate;

    type Digest = (Req, u64);

    require replica.len() == 4;

    request invoke(op: u64) -> (result: u64) at client routed by req;
    message submit(from: client, req: Req, op: u64, tag: u64) to replica;
    message pre_prepare(seq: u64, d: Digest, from: client, req: Req, op: u64,
            tag: u64) to replica_log routed by seq;
    message prepare(seq: u64, d: Digest, by: replica, tag: u64) to replica_log routed by seq;
    message commit(seq: u64, d: Digest, by: replica, tag: u64) to replica_log routed by seq;
    message result(req: Req, seq: u64, value: u64, by: replica, tag: u64) to client routed by (req, value);
    message committed_to_replica_log_done(seq: u64, c: client, req: Req => op: u64) to replica_log_done, once;
    message pre_prepare_due_to_replica_numbered(n: u64, i: u64, req: Req => op: u64,
            c: client) to replica_numbered routed by req;

    at client {
        submit(me, req, op, mac(0, me.index(), 0, 0, digest(op))) @ replica.at(0) <~ invoke(req, op);

        table replies(req: Req, value: u64, by: replica);
        replies(req, v, by) <= result(req, seq, v, by, tag), if tag == mac(4, by.index(), me.index(), seq, v);
        view matching_voters(req, value => count(m)) <= replies(req, value, m);
        view believed(req, value) <= matching_voters(req, value, n), if n >= 2;
        reply invoke(req, v) <~ new believed(req, v);
    }

    at replica {
        event valid(c, req, op) <= submit(c, req, op, tag),
            if tag == mac(0, c.index(), me.index(), 0, digest(op));
        event numbered(index(), c, req, op) <= valid(c, req, op);

        var next(n: u64) = 0;
        next(n + count(req)) <+ valid(_, req, _), next(n);
        event pre_prepare_due(n, i, req, op, c) <= numbered(i, c, req, op), next(n);
        pre_prepare_due_to_replica_numbered(n, i, req, op, c) @ me <~ pre_prepare_due(n, i, req, op, c);
    }

    at replica_log {
        table log(seq: u64 => d: Digest, from: client, req: Req, op: u64);
        log(seq, d, c, req, op) <= pre_prepare(seq, d, c, req, op, tag), !old log(seq, ..),
            if d == (req, digest(op)) && tag == mac(1, 0, me.index(), seq, d.1);
        prepare(seq, d, me, mac(2, me.index(), r.index(), seq, d.1)) @ r <~ new log(seq, d, ..), replica(r);

        table prepares(seq: u64, d: Digest, by: replica);
        prepares(seq, d, by) <= prepare(seq, d, by, tag), if tag == mac(2, by.index(), me.index(), seq, d.1);
        view prepare_voters(seq, d => count(m)) <= prepares(seq, d, m);
        view enough_prepares(seq, d) <= prepare_voters(seq, d, n), if n >= 3;
        view prepared(seq, d) <= enough_prepares(seq, d), log(seq, d, ..);
        commit(seq, d, me, mac(3, me.index(), r.index(), seq, d.1)) @ r <~ new prepared(seq, d), replica(r);

        table commits(seq: u64, d: Digest, by: replica);
        commits(seq, d, by) <= commit(seq, d, by, tag), if tag == mac(3, by.index(), me.index(), seq, d.1);
        view commit_voters(seq, d => count(m)) <= commits(seq, d, m);
        view enough_commits(seq, d) <= commit_voters(seq, d, n), if n >= 3;
        view committed(seq, c, req, op) <= enough_commits(seq, d), prepared(seq, d), log(seq, d, c, req, op);
        committed_to_replica_log_done(seq, c, req, op) @ me <~ new committed(seq, c, req, op);
    }

    at replica_log_done {
        var done(n: u64, value: u64) = (0, 0);
        table committed_copy(seq: u64, c: client, req: Req, op: u64);
        view runnable(seq, c, req, op, v) <= done(seq, v), committed_copy(seq, c, req, op);
        on new runnable(seq, c, req, op, v) {
            done(seq + 1, op) <+;
            result(req, seq, v, me, mac(4, me.index(), c.index(), seq, v)) @ c <~;
        }

        committed_copy(seq, c, req, op) <= committed_to_replica_log_done(seq, c, req, op);
    }

    at replica_numbered {
        pre_prepare(or_stop!(n + i), (req, digest(op)), c, req, op,
                mac(1, me.index(), r.index(), n + i, digest(op))) @ r <~
            pre_prepare_due_to_replica_numbered(n, i, req, op, c), replica(r);
    }

    /// No two replicas commit different requests under one sequence number.
    never disagreement(seq, a, b) <= committed(seq, _, a, _) at _, committed(seq, _, b, _) at _, if a != b;
    sometimes all_commit(seq) <= committed(seq, ..) at _,
        if count(node <= committed(seq, ..) at node) == replica.len();
}
