//! `paper_voting_scaled`: paper_voting, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Steps, each with the preconditions that were checked:
//!
//! 1. functional: split broadcaster off leader
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - independent: facts cross the split in one direction only
//!    - one-atom: each rule that depends on a crossing fact reads only that fact
//!    - head: each such rule derives an event, a message or a response
//!    - durable: `votes` is lost in a crash, so the parts share fate
//!
//! 2. independent: split collector off leader
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - nothing-crosses: neither part reads what the other derives
//!    - own-inputs: no input is read by both parts
//!    - durable: `votes` is lost in a crash, so the parts share fate
//!
//! 3. cohash: partition broadcaster, begin_to_broadcaster by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `begin_to_broadcaster` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! 4. cohash: partition participant, ask by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `ask` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently
//!
//! 5. cohash: partition collector, vote by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `vote` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `votes` is lost in a crash, so the partitions of an instance share fate

anabranch::protocol! {
    /// A benchmark, not for deployment. The leader responds once every participant has voted.
    protocol paper_voting_scaled;

    role leader, shares fate;
    role participant, partitioned;
    role broadcaster of leader, partitioned, shares fate;
    role collector of leader, partitioned, shares fate;

    request propose(payload: Bytes) -> () at leader;
    message ask(from: leader, req: Req, payload: Bytes) to participant routed by req;
    message vote(req: Req, by: participant) to collector routed by req;
    message begin_to_broadcaster(req: Req => payload: Bytes) to broadcaster routed by req;

    at leader {
        event begin(req, payload) <= propose(req, payload);
        begin_to_broadcaster(req, payload) @ me <~ begin(req, payload);
    }

    at participant {
        vote(req, me) @ from <~ ask(from, req, _);
    }

    at broadcaster {
        ask(me, req, payload) @ p <~ begin_to_broadcaster(req, payload), participant(p);
    }

    at collector {
        table votes(req: Req, by: participant);
        votes(req, by) <= vote(req, by);
        view tally(req => count(by)) <= votes(req, by);
        view unanimous(req) <= tally(req, n), if n == participant.len();
        on new unanimous(req) {
            reply propose(req) <~;
            votes(req, _) <-;
        }
    }
}
