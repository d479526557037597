//! `voting_scaled`: voting, scaled. Written by `anabranch rewrite`; change the plan, not this file.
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
//! 3. cohash: partition collector, vote by ballot
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `vote` by ballot
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: `votes` is lost in a crash, so the partitions of an instance share fate
//!
//! 4. cohash: partition broadcaster, begin_to_broadcaster by ballot
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `begin_to_broadcaster` by ballot
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! 5. cohash: partition leader, propose by req
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `propose` by req
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role already shares fate, so its partitions do too
//!
//! 6. cohash: partition participant, ask by ballot
//!    - owed: the obligations common to all splits and partitionings hold (heads, stream, once, event-driven,
//!      ends, start, place, clock, draws, pure, answers)
//!    - agree: all joined atoms of a rule are routed to the same partition
//!    - head: local heads are routed like their bodies
//!    - group: the grouping columns of each aggregate determine the key
//!    - needs: senders route by columns that they send: `ask` by ballot
//!    - machine: there is no state machine
//!    - ordered: streams keep their order for every key
//!    - fate: no other partition depends on state that a crash loses, so partitions may restart independently

anabranch::protocol! {
    /// A leader asks every participant for its vote.
    protocol voting_scaled;

    role leader, partitioned, shares fate;
    role participant, partitioned;
    role broadcaster of leader, partitioned, shares fate;
    role collector of leader, partitioned, shares fate;

    request propose(payload: Bytes) -> () at leader routed by req;
    message ask(from: leader, ballot: Id, req: Req, payload: Bytes) to participant routed by ballot;
    message vote(ballot: Id, req: Req, by: participant) to collector routed by ballot;
    message begin_to_broadcaster(ballot: Id => req: Req, payload: Bytes) to broadcaster routed by ballot;

    at leader {
        event begin(ballot: Id, req: Req, payload: Bytes);
        begin(unique(), req, payload) <= propose(req, payload);
        begin_to_broadcaster(ballot, req, payload) @ me <~ begin(ballot, req, payload);
    }

    at participant {
        vote(ballot, req, me) @ from <~ ask(from, ballot, req, _);
    }

    at broadcaster {
        ask(me, ballot, req, payload) @ p <~ begin_to_broadcaster(ballot, req, payload), participant(p);
    }

    at collector {
        table votes(ballot: Id, req: Req, by: participant);
        votes(ballot, req, by) <= vote(ballot, req, by);
        view tally(ballot, req => count(by)) <= votes(ballot, req, by);
        view unanimous(ballot, req) <= tally(ballot, req, n), if n == participant.len();
        on new unanimous(ballot, req) {
            reply propose(req) <~;
            votes(ballot, req, _) <-;
        }
    }
}
