//! `paper_voting_searched`: paper_voting, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. cohash: partition leader, propose by req, vote by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `propose` by req, `vote` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `votes` is lost in a crash, so the partitions of an instance share fate
//!
//! 2. cohash: partition participant, ask by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `ask` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently

anabranch::protocol! {
    /// A benchmark, not for deployment. The leader responds once every participant has voted.
    protocol paper_voting_searched;

    role leader, partitioned, shares fate;
    role participant, partitioned;

    request propose(payload: Bytes) -> () at leader routed by req;
    message ask(from: leader, req: Req, payload: Bytes) to participant routed by req;
    message vote(req: Req, by: participant) to leader routed by req;

    at leader {
        event begin(req, payload) <= propose(req, payload);
        ask(me, req, payload) @ p <~ begin(req, payload), participant(p);

        table votes(req: Req, by: participant);
        votes(req, by) <= vote(req, by);
        view tally(req => count(by)) <= votes(req, by);
        view unanimous(req) <= tally(req, n), if n == participant.len();
        on new unanimous(req) {
            reply propose(req) <~;
            votes(req, _) <-;
        }
    }

    at participant {
        vote(req, me) @ from <~ ask(from, req, _);
    }
}
