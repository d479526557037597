//! Group membership by SWIM (Das, Gupta, Motivala, DSN 2002), with publish and subscribe on top of it.

use anabranch::Data;

/// A member's status. Of two reports about the same incarnation, the worse one wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Health {
    /// The member responds to probes.
    #[default]
    Alive,
    /// The member missed a probe, and has some time to refute the suspicion.
    Suspected,
    /// The member did not refute the suspicion in time.
    Dead,
}

anabranch::protocol! {
    /// Members probe each other, and piggyback status updates on the probes. Published messages spread by gossip.
    protocol membership;
    use crate::Health;

    role member;
    param period: Duration = 200ms;                 // the interval between a member's probes
    param reach: Duration = 60ms;                   // timeout of a direct probe, before indirect ones
    param patience: Duration = 180ms;               // timeout of the whole probe, before suspicion
    param mercy: Duration = 1s;                     // how long a suspect has until it is declared dead
    param hot: Duration = 2s;                       // how long an update is piggybacked
    // The number of members asked for an indirect probe, and the gossip fanout.
    param helpers: u64 = 3;
    param hold: Duration = 5s;                      // how long subscribers wait

    type Incarnation = (u64, u64);                  // SWIM's incarnation number: (start, refutations since that start)
    type Status = (Incarnation, Health);
    type Updates = Vec<(member, Status)>;

    message ping(id: Id, asker: member, via: member, updates: Updates) to member;
    message ack(id: Id, asker: member, updates: Updates) to member;
    message ping_req(id: Id, asker: member, target: member, updates: Updates) to member;

    request members() -> (all: Vec<(member, Health)>) at member;
    request publish(topic: String, text: String) -> () at member;
    /// Long-polls for a topic's messages from the offset `from` on. Offsets are per member, so requests are routed by
    /// subscriber.
    request subscribe(who: String, topic: String, from: u64)
        -> (next: u64, texts: Vec<(u64, String)>) at member by who;

    at member {
        // --- Member list ---
        // Every member is presumed alive at first.
        table known(who: member, is: Max<Status>);
        known(m, Status::default()) <= start(_), member(m);
        known(me, ((incarnation, 0), Health::Alive)) <= start(incarnation);
        view all(=> collect((m, s.1))) <= known(m, s);
        reply members(req, all[].unwrap_or_default()) <~ members(req);

        // --- Dissemination ---
        // Every message piggybacks `updates`: recent changes, suspected and dead members, and the sender's own status.
        table recent(who: member, is: Status);
        timer recent_expiry(who: member, is: Status) after hot while recent(who, is);
        recent(m, s) <= new known(m, s);
        recent(m, s) <- recent_expiry(m, s);
        view piggybacked(m, s) <= known(m, s), recent(m, s);
        piggybacked(m, s) <= known(m, s), if s.1 != Health::Alive || m == me;
        view updates(=> collect((m, s))) <= piggybacked(m, s);
        event received(list: Updates);
        received(list) <= ping(_, _, _, list);
        received(list) <= ack(_, _, list);
        received(list) <= ping_req(_, _, _, list);
        known(m, s) <= received(list), for (m, s) in list;

        // --- Probing ---
        // Probe all members in turn, in random order. This includes dead ones, so that partitioned members can return.
        timer probe_timer every period jitter 20ms;
        table todo(who: member);
        table probe(id: Id => target: member);
        todo(m) <= probe_timer(), !old todo(_), member(m), if m != me;
        event next_target(choose(m)) <= probe_timer(), todo(m);
        event begin(unique(), m) <= next_target(m);
        on begin(id, m), updates(list) {
            todo(m) <-;
            probe(id, m) <=;
            ping(id, me, me, list) @ m <~;
        }

        // An `ack` returns along the path of its `ping`.
        ack(id, asker, list) @ via <~ ping(id, asker, via, _), updates(list);
        ack(id, asker, list) @ asker <~ ack(id, asker, _), updates(list), if asker != me;
        ping(id, asker, me, list) @ target <~ ping_req(id, asker, target, _), updates(list);
        probe(id, _) <- ack(id, _, _);

        // --- Indirect probes and suspicion ---
        // Without an `ack`, ask other members to probe. If that fails too, suspect the member, and declare it dead
        // unless it refutes the suspicion with a higher incarnation number.
        timer direct_timeout(id: Id, target: member) after reach while probe(id, target);
        timer probe_timeout(id: Id, target: member) after patience while probe(id, target);
        timer suspicion_timeout(who: member, incarnation: Incarnation) after mercy
            while known(who, (incarnation, Health::Suspected));
        event candidate(id, h) <= direct_timeout(id, target), known(h, (_, Health::Alive)),
            if h != me && h != target;
        use module pick(candidate, (id: Id), member, helpers, helper);
        ping_req(id, me, target, list) @ h <~ helper(id, h), probe(id, target), updates(list);
        probe(id, _) <- probe_timeout(id, _);
        known(m, (incarnation, Health::Suspected)) <+ probe_timeout(_, m),
            known(m, (incarnation, Health::Alive));
        known(m, (incarnation, Health::Dead)) <+ suspicion_timeout(m, incarnation);
        known(me, ((incarnation.0, incarnation.1 + 1), Health::Alive)) <+ new known(me, (incarnation, s)),
            if s != Health::Alive;
        view not_alive(m) <= known(m, (_, s)), if s != Health::Alive;

        // --- Publishing ---
        // Gossip delivers each message to every member. `feed` has the messages in their order of arrival at this
        // member.
        use module gossip(member, (id: Req, topic: String, text: String), post, posted, helpers, period);
        post(req, topic, text) <= publish(req, topic, text);
        reply publish(req) <~ publish(req, ..);
        durable table feed(at: u64 => topic: String, text: String);
        durable var end(at: u64) = 0;
        durable ghost table fed(id: Req, at: u64);
        event arrival(index(), id, topic, text) <= posted(id, topic, text);
        on arrival(i, id, topic, text), end(at) {
            feed(at + i, topic, text) <=;
            fed(id, at + i) <=;
            end(at + count(id)) <+;
        }

        // --- Subscribing ---
        // A subscriber waits until there is a message, or until `hold` elapses.
        table waiting(req: Req => topic: String, from: u64);
        timer poll_timeout(req: Req) after hold while waiting(req, _, _);
        waiting(req, topic, from) <= subscribe(req, _, topic, from);
        event found(req, at, text) <= new (waiting(req, topic, from), feed(at, topic, text), if at >= from);
        reply subscribe(req, max(at) + 1, collect((at, text))) <~ found(req, at, text);
        reply subscribe(req, from, Vec::new()) <~ poll_timeout(req), waiting(req, _, from), !found(req, _, _);
        waiting(req, ..) <- found(req, _, _);
        waiting(req, ..) <- poll_timeout(req);
        waiting(req, ..) <- subscribe.gone(req, ..);
    }

    never twice(id) <= fed(id, a) at p, fed(id, b) at p, if a != b;
    sometimes refuted(m) <= known(m, ((_, n), Health::Alive)) at _, if n > 0;
    eventually trusted() within 10s <= member(_), !not_alive(_) at _;
    eventually spread() within 10s <= let all = count(id <= fed(id, _) at _),
        let copies = count(<= fed(..) at _), if copies == all * member.len();
}
