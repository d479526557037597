//! The critical path of PBFT (Castro and Liskov, OSDI 1999), with four replicas. A benchmark, not for deployment: it has
//! no view change or checkpoints, and its MACs only consume time.
//!
//! **Only crash faults are verified,** by comparing each scaled protocol with this one. Neither the verifier nor the rewriter models Byzantine faults, and messages
//! between the parts of a replica carry no MAC. The log is never trimmed; the MACs limit how fast it grows.

/// Stands in for a MAC under the key of `from` and `to`: about 2 microseconds.
pub fn mac(kind: u64, from: u64, to: u64, seq: u64, digest: u64) -> u64 {
    let mut h = kind ^ (from << 8) ^ (to << 16) ^ (seq << 24) ^ digest;
    for _ in 0..1200 {
        h = (h ^ (h >> 29)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
    h
}

/// Stands in for the hash of a command.
pub fn digest(op: u64) -> u64 {
    op.wrapping_mul(31).wrapping_add(7)
}

anabranch::protocol! {
    /// A benchmark, not for deployment. `client` is the PBFT client library: it waits for f + 1 equal replies.
    protocol paper_pbft;
    use crate::pbft::{digest, mac};

    type Digest = (Req, u64);                    // covers the request, not only its operation

    role client;
    role replica;
    require replica.len() == 4;

    request invoke(op: u64) -> (result: u64) at client;
    message submit(from: client, req: Req, op: u64, tag: u64) to replica;
    message pre_prepare(seq: u64, d: Digest, from: client, req: Req, op: u64, tag: u64) to replica;
    message prepare(seq: u64, d: Digest, by: replica, tag: u64) to replica;
    message commit(seq: u64, d: Digest, by: replica, tag: u64) to replica;
    message result(req: Req, seq: u64, value: u64, by: replica, tag: u64) to client;

    at client {
        submit(me, req, op, mac(0, me.index(), 0, 0, digest(op))) @ replica.at(0) <~ invoke(req, op);

        table replies(req: Req, value: u64, by: replica);
        replies(req, v, by) <= result(req, seq, v, by, tag), if tag == mac(4, by.index(), me.index(), seq, v);
        use module quorum(replies, replica, (req, value), believed, enough = 2) as matching;
        reply invoke(req, v) <~ new believed(req, v);
    }

    at replica {
        // --- Request: the primary assigns sequence numbers ---
        var next(n: u64) = 0;
        event valid(c, req, op) <= submit(c, req, op, tag),
            if tag == mac(0, c.index(), me.index(), 0, digest(op));
        event numbered(index(), c, req, op) <= valid(c, req, op);
        next(n + count(req)) <+ valid(_, req, _), next(n);
        pre_prepare(n + i, (req, digest(op)), c, req, op,
                mac(1, me.index(), r.index(), n + i, digest(op))) @ r <~ numbered(i, c, req, op), next(n),
            replica(r);

        // --- Pre-prepare: accept one command per sequence number ---
        table log(seq: u64 => d: Digest, from: client, req: Req, op: u64);
        log(seq, d, c, req, op) <= pre_prepare(seq, d, c, req, op, tag), !old log(seq, ..),
            if d == (req, digest(op)) && tag == mac(1, 0, me.index(), seq, d.1);
        prepare(seq, d, me, mac(2, me.index(), r.index(), seq, d.1)) @ r <~ new log(seq, d, ..), replica(r);

        // --- Prepare: wait for 2f + 1 that match the pre-prepare ---
        table prepares(seq: u64, d: Digest, by: replica);
        prepares(seq, d, by) <= prepare(seq, d, by, tag), if tag == mac(2, by.index(), me.index(), seq, d.1);
        use module quorum(prepares, replica, (seq, d), enough_prepares, enough = 3) as prepare;
        view prepared(seq, d) <= enough_prepares(seq, d), log(seq, d, ..);
        commit(seq, d, me, mac(3, me.index(), r.index(), seq, d.1)) @ r <~ new prepared(seq, d), replica(r);

        // --- Commit: wait for 2f + 1 commits ---
        table commits(seq: u64, d: Digest, by: replica);
        commits(seq, d, by) <= commit(seq, d, by, tag), if tag == mac(3, by.index(), me.index(), seq, d.1);
        use module quorum(commits, replica, (seq, d), enough_commits, enough = 3) as commit;
        view committed(seq, c, req, op) <= enough_commits(seq, d), prepared(seq, d), log(seq, d, c, req, op);

        // --- Execution ---
        // Commands run in order, on a register that returns its previous value.
        var done(n: u64, value: u64) = (0, 0);
        view runnable(seq, c, req, op, v) <= done(seq, v), committed(seq, c, req, op);
        on new runnable(seq, c, req, op, v) {
            done(seq + 1, op) <+;
            result(req, seq, v, me, mac(4, me.index(), c.index(), seq, v)) @ c <~;
        }
    }

    /// No two replicas commit different requests under one sequence number.
    never disagreement(seq, a, b) <= committed(seq, _, a, _) at _, committed(seq, _, b, _) at _, if a != b;
    sometimes all_commit(seq) <= committed(seq, ..) at _, committed(seq, ..) at every replica;
}
