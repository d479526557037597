//! `paper_two_pc_searched`: paper_two_pc, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. dependencies: partition coordinator, transact by (req, payload), vote by (req, payload), ack by (req,
//!    payload)
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `transact` by (req, payload), `vote` by (req, payload),
//!      `ack` by (req, payload)
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `votes` is lost in a crash, so the partitions of an instance share fate
//!
//! 2. cohash: partition participant, prepare by req, commit by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `prepare` by req, `commit` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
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
    protocol paper_two_pc_searched;

    role coordinator, partitioned, shares fate;
    role participant, partitioned;

    request transact(payload: Bytes) -> (payload: Bytes) at coordinator routed by (req, payload);
    message prepare(from: coordinator, req: Req, payload: Bytes) to participant routed by req;
    message vote(req: Req, payload: Bytes, by: participant) to coordinator routed by (req, payload);
    message commit(from: coordinator, req: Req, payload: Bytes) to participant routed by req;
    message ack(req: Req, payload: Bytes, by: participant) to coordinator routed by (req, payload);

    at coordinator {
        event begin(req, payload) <= transact(req, payload);
        prepare(me, req, payload) @ p <~ begin(req, payload), participant(p);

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

    at participant {
        durable event prepared(req: Req, payload: Bytes);
        on prepare(from, req, payload) {
            prepared(req, payload) <=;
            vote(req, payload, me) @ from <~;
        }

        durable event committed(req: Req, payload: Bytes);
        on commit(from, req, payload) {
            committed(req, payload) <=;
            ack(req, payload, me) @ from <~;
        }
    }
}
