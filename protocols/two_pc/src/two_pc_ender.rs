//! `two_pc_ender`: two_pc, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. functional: split requester off coordinator
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `active` is lost in a crash, so the parts share fate
//!
//! 2. functional: split announcer off coordinator
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `active` is lost in a crash, so the parts share fate
//!
//! 3. asymmetric: split ender off coordinator
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - level: no state crosses the split
//!    - first-tick: facts cross the split only in the first tick of a macro-step
//!    - kept: the upstream part has no durable state
//!    - ordered: the upstream part sends no other ordered messages
//!    - general: as requested, the upstream part may delete, replace or negate
//!    - durable: `active` is lost in a crash, so the parts share fate
//!
//! 4. cohash: partition participant, prepare by txn, decide by txn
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
//! 5. cohash: partition coordinator, commit by req, vote by txn, inquire by txn
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `commit` by req, `vote` by txn, `inquire` by txn
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `active` is lost in a crash, so the partitions of an instance share fate
//!
//! 6. cohash: partition ender, ack by txn, decided_to_ender by txn, inquiry_to_ender by txn
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `ack` by txn, `decided_to_ender` by txn,
//!      `inquiry_to_ender` by txn
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! 7. cohash: partition requester, begin_to_requester by txn
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `begin_to_requester` by txn
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! 8. cohash: partition announcer, decided_to_announcer by txn
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `decided_to_announcer` by txn
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! Assumptions (not checked from the rules):
//!
//! - nothing depends on how soon `vote_timeout` fires: the parts learn of its start or its end at different
//!   times
//! - each partition delivers its own `applied` events to its local application, unordered relative to other
//!   partitions
//! - the upstream part need not be monotone, because its units are processed in order and its outputs wait for
//!   them (requested by `general`)

anabranch::protocol! {
    /// Two-phase commit, presumed abort: only yes votes and commit decisions reach the disk.
    protocol two_pc_ender;
    use crate::acceptable;

    role coordinator, partitioned, shares fate, held;
    role participant, partitioned;
    role requester of coordinator, partitioned, shares fate;
    role announcer of coordinator, partitioned, shares fate;
    role ender of coordinator, partitioned, shares fate;

    param patience: Duration = 500ms;

    request commit(payload: Bytes) -> (committed: bool) at coordinator routed by req;
    message prepare(from: coordinator, txn: Id, payload: Bytes) to participant routed by txn;
    message vote(txn: Id, by: participant, yes: bool) to coordinator routed by txn;
    message decide(from: coordinator, txn: Id, commit: bool) to participant routed by txn;
    message ack(txn: Id, by: participant) to ender routed by txn;
    message inquire(txn: Id, by: participant) to coordinator routed by txn;
    message begin_to_requester(txn: Id => req: Req, payload: Bytes) to requester routed by txn;
    message decided_to_announcer(txn: Id, ok: bool => req: Req) to announcer routed by txn;
    message decided_to_ender(txn: Id, ok: bool => req: Req) to ender routed by txn, ordered;
    message inquiry_to_ender(txn: Id, p: participant) to ender routed by txn, ordered;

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
        on decided(txn, ok, req) {
            active(txn, _) <-;
            yes(txn, _) <-;
        }

        ghost table refused(txn: Id);
        refused(txn) <= end(txn, false);
        event inquiry(txn, p) <= inquire(txn, p), !active(txn, _);
        begin_to_requester(txn, req, payload) @ me <~ begin(txn, req, payload);
        decided_to_announcer(txn, ok, req) @ me <~ decided(txn, ok, req);
        decided_to_ender(txn, ok, req) @ me <~ decided(txn, ok, req);
        inquiry_to_ender(txn, p) @ me <~ inquiry(txn, p);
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

    at requester {
        on begin_to_requester(txn, req, payload) {
            prepare(me, txn, payload) @ p <~ participant(p);
        }
    }

    at announcer {
        on decided_to_announcer(txn, ok, req) {
            decide(me, txn, ok) @ p <~ participant(p);
            reply commit(req, ok) <~;
        }
    }

    at ender {
        durable table owed(txn: Id, to: participant) routed by txn;
        on decided_to_ender(txn, ok, req) {
            owed(txn, p) <= participant(p), if ok;
        }

        owed(txn, to) <- ack(txn, to);

        timer commit_timer(txn: Id, to: participant) every 200ms..5s while owed(txn, to);
        decide(me, txn, true) @ p <~ commit_timer(txn, p);
        decide(me, txn, true) @ p <~ inquiry_to_ender(txn, p), owed(txn, p);
        decide(me, txn, false) @ p <~ inquiry_to_ender(txn, p), !owed(txn, p);
    }

    never split(txn) <= done(txn) at _, refused(txn) at _;
}
