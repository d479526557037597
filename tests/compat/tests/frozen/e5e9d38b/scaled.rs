//! `two_pc_scaled`: two_pc, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Original: `two_pc`, checksum 3dae772a70aeca4d, in "../../protocols/two_pc/src/lib.rs"
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. cohash: partition coordinator, commit by req, vote by txn, ack by txn, inquire by txn
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `commit` by req, `vote` by txn, `ack` by txn, `inquire`
//!      by txn
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `active` is lost in a crash, so the partitions of an instance share fate
//!
//! 2. cohash: partition participant, prepare by txn, decide by txn
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `prepare` by txn, `decide` by txn
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!
//! Assumptions (not checked from the rules):
//!
//! - each partition delivers its own `applied` events to its local application, unordered relative to other
//!   partitions
//!
//! Compared with `two_pc` in a bounded scope (1 or 2 coordinator, 1 or 2 participant): 824 histories from 60
//! selected sequences of up to 4 requests; all interleavings of 57 sequences, some of the other 3, with crashes;
//! 910 additional long runs; 393 random runs were undecided, as is every run in which a crash makes the client
//! time out. Compiled: 816 histories from 60 selected sequences of up to 4 requests; all interleavings of 57
//! sequences, some of the other 3, with crashes; 909 additional long runs; 389 random runs were undecided, as is
//! every run in which a crash makes the client time out.

anabranch::protocol! {
    /// Two-phase commit, presumed abort: only yes votes and commit decisions reach the disk.
    protocol two_pc_scaled;
    use crate::acceptable;

    role coordinator, partitioned, shares fate;
    role participant, partitioned;

    param patience: Duration = 500ms;

    request commit(payload: Bytes) -> (committed: bool) at coordinator routed by req;
    message prepare(from: coordinator, txn: Id, payload: Bytes) to participant routed by txn;
    message vote(txn: Id, by: participant, yes: bool) to coordinator routed by txn;
    message decide(from: coordinator, txn: Id, commit: bool) to participant routed by txn;
    message ack(txn: Id, by: participant) to coordinator routed by txn;
    message inquire(txn: Id, by: participant) to coordinator routed by txn;

    at coordinator {
        table active(txn: Id => req: Req);
        table yes(txn: Id, by: participant);
        event begin(txn: Id, req: Req, payload: Bytes);
        begin(unique(), req, payload) <= commit(req, payload);
        on begin(txn, req, payload) {
            active(txn, req) <=;
            prepare(me, txn, payload) @ p <~ participant(p);
        }

        yes(txn, by) <= vote(txn, by, true), active(txn, _);
        view quorum_voters(txn => count(m)) <= yes(txn, m);
        view unanimous(txn) <= quorum_voters(txn, n), if n >= participant.len();

        event end(txn: Id, ok: bool);
        end(txn, true) <= new unanimous(txn);
        end(txn, false) <= vote(txn, _, false), active(txn, _);

        timer overdue(txn: Id) after patience while active(txn, _);
        end(txn, false) <= overdue(txn), !unanimous(txn);
        event decided(txn, ok, req) <= end(txn, ok), active(txn, req);

        ghost table refused(txn: Id);
        durable table owed(txn: Id, to: participant) routed by txn;
        on decided(txn, ok, req) {
            owed(txn, p) <= participant(p), if ok;
            decide(me, txn, ok) @ p <~ participant(p);
            reply commit(req, ok) <~;
            active(txn, _) <-;
            yes(txn, _) <-;
        }

        refused(txn) <= end(txn, false);
        owed(txn, to) <- ack(txn, to);

        timer nag(txn: Id, to: participant) every 200ms..5s while owed(txn, to);
        decide(me, txn, true) @ p <~ nag(txn, p);
        event settled(txn, p) <= inquire(txn, p), !active(txn, _);
        decide(me, txn, true) @ p <~ settled(txn, p), owed(txn, p);
        decide(me, txn, false) @ p <~ settled(txn, p), !owed(txn, p);
    }

    at participant {
        durable table prepared(txn: Id => from: coordinator, payload: Bytes) routed by txn;
        on prepare(c, txn, payload), let ok = acceptable(&payload) {
            prepared(txn, c, payload) <= if ok;
            vote(txn, me, ok) @ c <~;
        }

        durable event applied(txn: Id, payload: Bytes);
        on decide(_, txn, commit), prepared(txn, _, payload) {
            applied(txn, payload) <= if commit;
            prepared(txn, ..) <-;
        }

        ack(txn, me) @ c <~ decide(c, txn, true);

        timer doubt(txn: Id, c: coordinator) every 500ms..10s while prepared(txn, c, _);
        inquire(txn, me) @ c <~ doubt(txn, c);

        ghost table done(txn: Id);
        done(txn) <= applied(txn, _);
    }

    never split(txn) <= done(txn) at _, refused(txn) at _;
}
