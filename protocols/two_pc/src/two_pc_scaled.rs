//! `two_pc_scaled`: two_pc, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. functional: split broadcaster off coordinator
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `active` is lost in a crash, so the parts share fate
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
//! 3. cohash: partition coordinator, commit by req, vote by txn, ack by txn, inquire by txn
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
//! 4. cohash: partition broadcaster, begin_to_broadcaster by txn, decided_to_broadcaster by txn
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `begin_to_broadcaster` by txn, `decided_to_broadcaster`
//!      by txn
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! Assumptions (not checked from the rules):
//!
//! - each partition delivers its own `applied` events to its local application, unordered relative to other
//!   partitions

anabranch::protocol! {
    /// Two-phase commit, presumed abort: only yes votes and commit decisions reach the disk.
    protocol two_pc_scaled;
    use crate::acceptable;

    role coordinator, partitioned, shares fate;
    role participant, partitioned;
    role broadcaster of coordinator, partitioned, shares fate;

    param patience: Duration = 500ms;

    request commit(payload: Bytes) -> (committed: bool) at coordinator routed by req;
    message prepare(from: coordinator, txn: Id, payload: Bytes) to participant routed by txn;
    message vote(txn: Id, by: participant, yes: bool) to coordinator routed by txn;
    message decide(from: coordinator, txn: Id, commit: bool) to participant routed by txn;
    message ack(txn: Id, by: participant) to coordinator routed by txn;
    message inquire(txn: Id, by: participant) to coordinator routed by txn;
    message begin_to_broadcaster(txn: Id => req: Req, payload: Bytes) to broadcaster routed by txn;
    message decided_to_broadcaster(txn: Id, ok: bool => req: Req) to broadcaster routed by txn;

    at coordinator {
        table active(txn: Id => req: Req);
        table yes(txn: Id, by: participant);
        event begin(txn: Id, req: Req, payload: Bytes);
        begin(unique(), req, payload) <= commit(req, payload);
        on begin(txn, req, payload) {
            active(txn, req) <=;
        }

        yes(txn, by) <= vote(txn, by, true), active(txn, _);
        view quorum_voters(txn => count(m)) <= yes(txn, m);
        view unanimous(txn) <= quorum_voters(txn, n), if n >= participant.len();

        event end(txn: Id, ok: bool);
        end(txn, true) <= new unanimous(txn);
        end(txn, false) <= vote(txn, _, false), active(txn, _);

        timer vote_timeout(txn: Id) after patience while active(txn, _);
        end(txn, false) <= vote_timeout(txn), !unanimous(txn);
        event decided(txn, ok, req) <= end(txn, ok), active(txn, req);

        ghost table refused(txn: Id);
        durable table owed(txn: Id, to: participant) routed by txn;
        on decided(txn, ok, req) {
            owed(txn, p) <= participant(p), if ok;
            active(txn, _) <-;
            yes(txn, _) <-;
        }

        refused(txn) <= end(txn, false);
        owed(txn, to) <- ack(txn, to);

        timer commit_timer(txn: Id, to: participant) every 200ms..5s while owed(txn, to);
        decide(me, txn, true) @ p <~ commit_timer(txn, p);
        event inquiry(txn, p) <= inquire(txn, p), !active(txn, _);
        decide(me, txn, true) @ p <~ inquiry(txn, p), owed(txn, p);
        decide(me, txn, false) @ p <~ inquiry(txn, p), !owed(txn, p);
        begin_to_broadcaster(txn, req, payload) @ me <~ begin(txn, req, payload);
        decided_to_broadcaster(txn, ok, req) @ me <~ decided(txn, ok, req);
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

        timer inquiry_timer(txn: Id, c: coordinator) every 500ms..10s while prepared(txn, c, _);
        inquire(txn, me) @ c <~ inquiry_timer(txn, c);

        ghost table done(txn: Id);
        done(txn) <= applied(txn, _);
    }

    at broadcaster {
        on begin_to_broadcaster(txn, req, payload) {
            prepare(me, txn, payload) @ p <~ participant(p);
        }

        on decided_to_broadcaster(txn, ok, req) {
            decide(me, txn, ok) @ p <~ participant(p);
            reply commit(req, ok) <~;
        }
    }

    never split(txn) <= done(txn) at _, refused(txn) at _;
}
