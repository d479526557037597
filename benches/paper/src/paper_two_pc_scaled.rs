//! `paper_two_pc_scaled`: paper_two_pc, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. functional: split requester off coordinator
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `votes` is lost in a crash, so the parts share fate
//!
//! 2. independent: split committer off coordinator
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - nothing-crosses: neither part reads what the other derives
//!    - own-inputs: no input is read by both parts
//!    - durable: `votes` is lost in a crash, so the parts share fate
//!
//! 3. independent: split ender off coordinator
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - nothing-crosses: neither part reads what the other derives
//!    - own-inputs: no input is read by both parts
//!    - durable: `acks` is lost in a crash, so the parts share fate
//!
//! 4. independent: split acker off participant
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - nothing-crosses: neither part reads what the other derives
//!    - own-inputs: no input is read by both parts
//!    - durable: no other part depends on state that a crash loses, so the parts may restart independently
//!
//! 5. cohash: partition requester, begin_to_requester by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `begin_to_requester` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! 6. cohash: partition participant, prepare by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `prepare` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!
//! 7. cohash: partition committer, vote by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `vote` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `votes` is lost in a crash, so the partitions of an instance share fate
//!
//! 8. cohash: partition acker, commit by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `commit` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!
//! 9. cohash: partition ender, ack by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `ack` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `acks` is lost in a crash, so the partitions of an instance share fate
//!
//! Assumptions (not checked from the rules):
//!
//! - each partition delivers its own `committed` events to its local application, unordered relative to other
//!   partitions
//! - each partition delivers its own `decided` events to its local application, unordered relative to other
//!   partitions
//! - each partition delivers its own `ended` events to its local application, unordered relative to other
//!   partitions
//! - each partition delivers its own `prepared` events to its local application, unordered relative to other
//!   partitions

anabranch::protocol! {
    /// A benchmark, not for deployment. Every transaction commits, and the response follows the last acknowledgement.
    protocol paper_two_pc_scaled;

    role coordinator, shares fate;
    role participant, partitioned;
    role requester of coordinator, partitioned, shares fate;
    role committer of coordinator, partitioned, shares fate;
    role ender of coordinator, partitioned, shares fate;
    role acker of participant, partitioned;

    request transact(payload: Bytes) -> (payload: Bytes) at coordinator;
    message prepare(from: coordinator, req: Req, payload: Bytes) to participant routed by req;
    message vote(req: Req, payload: Bytes, by: participant) to committer routed by req;
    message commit(from: coordinator, req: Req, payload: Bytes) to acker routed by req;
    message ack(req: Req, payload: Bytes, by: participant) to ender routed by req;
    message begin_to_requester(req: Req => payload: Bytes) to requester routed by req;

    at coordinator {
        event begin(req, payload) <= transact(req, payload);
        begin_to_requester(req, payload) @ me <~ begin(req, payload);
    }

    at participant {
        durable event prepared(req: Req, payload: Bytes);
        on prepare(from, req, payload) {
            prepared(req, payload) <=;
            vote(req, payload, me) @ from <~;
        }
    }

    at requester {
        prepare(me, req, payload) @ p <~ begin_to_requester(req, payload), participant(p);
    }

    at committer {
        table votes(req: Req, payload: Bytes, by: participant);
        votes(req, payload, by) <= vote(req, payload, by);
        view vote_count(req, payload => count(by)) <= votes(req, payload, by);
        view all_voted(req, payload) <= vote_count(req, payload, n), if n == participant.len();

        durable event decided(req: Req, payload: Bytes);
        on new all_voted(req, payload) {
            decided(req, payload) <=;
            commit(me, req, payload) @ p <~ participant(p);
            votes(req, payload, _) <-;
        }
    }

    at ender {
        table acks(req: Req, payload: Bytes, by: participant);
        acks(req, payload, by) <= ack(req, payload, by);
        view ack_count(req, payload => count(by)) <= acks(req, payload, by);
        view all_acked(req, payload) <= ack_count(req, payload, n), if n == participant.len();

        durable event ended(req: Req);
        on new all_acked(req, payload) {
            ended(req) <=;
            reply transact(req, payload) <~;
            acks(req, payload, _) <-;
        }
    }

    at acker {
        durable event committed(req: Req, payload: Bytes);
        on commit(from, req, payload) {
            committed(req, payload) <=;
            ack(req, payload, me) @ from <~;
        }
    }
}
