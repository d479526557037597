//! `voting_scaled`: voting, scaled. Written by `anabranch rewrite`; change the plan, not this file.
//!
//! Derivation:
//!
//! 1. functional: split broadcaster off leader
//!    - owed: what every cut owes (heads, stream, once, event-driven, ends, start, place, clock, draws, pure,
//!      answers)
//!    - independent: facts cross in one direction
//!    - one-atom: each rule of the cone reads one fact
//!    - head: and makes it an event, a message or an answer
//!    - durable: `votes` is lost in a crash, so the parts share fate
//!
//! 2. independent: split collector off leader
//!    - owed: what every cut owes (heads, stream, once, event-driven, ends, start, place, clock, draws, pure,
//!      answers)
//!    - nothing-crosses: neither half reads what the other derives
//!    - own-inputs: no input is read by both
//!    - durable: `votes` is lost in a crash, so the parts share fate
//!
//! 3. cohash: partition collector, vote by ballot
//!    - owed: what every cut owes (heads, stream, once, event-driven, ends, start, place, clock, draws, pure,
//!      answers)
//!    - agree: all atoms of a rule that must meet are routed alike
//!    - head: local heads are routed like their bodies
//!    - group: groups of aggregates determine the key
//!    - needs: senders route by columns that they send: `vote` by ballot
//!    - machine: there is no machine
//!    - ordered: streams keep their order for every key
//!    - fate: `votes` is lost in a crash, so the partitions of an instance share fate
//!
//! 4. cohash: partition broadcaster, begin_to_broadcaster by ballot
//!    - owed: what every cut owes (heads, stream, once, event-driven, ends, start, place, clock, draws, pure,
//!      answers)
//!    - agree: all atoms of a rule that must meet are routed alike
//!    - head: local heads are routed like their bodies
//!    - group: groups of aggregates determine the key
//!    - needs: senders route by columns that they send: `begin_to_broadcaster` by ballot
//!    - machine: there is no machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role shares fate already, and so do its partitions
//!
//! 5. cohash: partition leader, propose by req
//!    - owed: what every cut owes (heads, stream, once, event-driven, ends, start, place, clock, draws, pure,
//!      answers)
//!    - agree: all atoms of a rule that must meet are routed alike
//!    - head: local heads are routed like their bodies
//!    - group: groups of aggregates determine the key
//!    - needs: senders route by columns that they send: `propose` by req
//!    - machine: there is no machine
//!    - ordered: streams keep their order for every key
//!    - fate: the role shares fate already, and so do its partitions
//!
//! 6. cohash: partition participant, ask by ballot
//!    - owed: what every cut owes (heads, stream, once, event-driven, ends, start, place, clock, draws, pure,
//!      answers)
//!    - agree: all atoms of a rule that must meet are routed alike
//!    - head: local heads are routed like their bodies
//!    - group: groups of aggregates determine the key
//!    - needs: senders route by columns that they send: `ask` by ballot
//!    - machine: there is no machine
//!    - ordered: streams keep their order for every key
//!    - fate: nothing that a crash takes is remembered elsewhere: partitions may restart apart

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
