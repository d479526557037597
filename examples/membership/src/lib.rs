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
    /// Members probe each other and pass on what they hear. What they publish spreads in the same way.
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

    type Life = (u64, u64);                         // SWIM's incarnation number: (start, refutations since that start)
    type Standing = (Life, Health);
    type News = Vec<(member, Standing)>;

    message ping(id: Id, asker: member, via: member, news: News) to member;
    message ack(id: Id, asker: member, news: News) to member;
    message ping_req(id: Id, asker: member, whom: member, news: News) to member;

    request members() -> (all: Vec<(member, Health)>) at member;
    request publish(topic: String, text: String) -> () at member;
    // Long-polls for a topic's messages from the offset `from` on. Offsets are per member, so requests are routed by
    // subscriber.
    /// What there is from a place on, or comes soon. Places are those of one member, so that subscribers stay with it.
    request subscribe(who: String, topic: String, from: u64)
        -> (next: u64, texts: Vec<(u64, String)>) at member by who;

    at member {
        // --- Member list ---
        // Every member is presumed alive at first.
        table known(who: member, is: Max<Standing>);
        known(m, Standing::default()) <= start(_), member(m);
        known(me, ((life, 0), Health::Alive)) <= start(life);
        view all(=> collect((m, s.1))) <= known(m, s);
        reply members(req, all[].unwrap_or_default()) <~ members(req);

        // --- Dissemination ---
        // Every message piggybacks `news`: recent updates, suspected and dead members, and the sender's own status.
        table fresh(who: member, is: Standing);
        timer cold(who: member, is: Standing) after hot while fresh(who, is);
        fresh(m, s) <= new known(m, s);
        fresh(m, s) <- cold(m, s);
        view told(m, s) <= known(m, s), fresh(m, s);
        told(m, s) <= known(m, s), if s.1 != Health::Alive || m == me;
        view news(=> collect((m, s))) <= told(m, s);
        event heard(list: News);
        heard(list) <= ping(_, _, _, list);
        heard(list) <= ack(_, _, list);
        heard(list) <= ping_req(_, _, _, list);
        known(m, s) <= heard(list), for (m, s) in list;

        // --- Probing ---
        // Probe all members in turn, in random order. This includes dead ones, so that partitioned members can return.
        timer beat every period jitter 20ms;
        table todo(who: member);
        table probe(id: Id => whom: member);
        todo(m) <= beat(), !old todo(_), member(m), if m != me;
        event turn(choose(m)) <= beat(), todo(m);
        event begin(unique(), m) <= turn(m);
        on begin(id, m), news(list) {
            todo(m) <-;
            probe(id, m) <=;
            ping(id, me, me, list) @ m <~;
        }

        // An `ack` returns along the path of its `ping`.
        ack(id, asker, list) @ via <~ ping(id, asker, via, _), news(list);
        ack(id, asker, list) @ asker <~ ack(id, asker, _), news(list), if asker != me;
        ping(id, asker, me, list) @ whom <~ ping_req(id, asker, whom, _), news(list);
        probe(id, _) <- ack(id, _, _);

        // --- Indirect probes and suspicion ---
        // Without an `ack`, ask other members to probe. If that fails too, suspect the member, and declare it dead
        // unless it refutes the suspicion with a higher incarnation number.
        timer late(id: Id, whom: member) after reach while probe(id, whom);
        timer failed(id: Id, whom: member) after patience while probe(id, whom);
        timer condemned(who: member, life: Life) after mercy while known(who, (life, Health::Suspected));
        event able(id, h) <= late(id, whom), known(h, (_, Health::Alive)), if h != me && h != whom;
        use module pick(able, (id: Id), member, helpers, helper);
        ping_req(id, me, whom, list) @ h <~ helper(id, h), probe(id, whom), news(list);
        probe(id, _) <- failed(id, _);
        known(m, (life, Health::Suspected)) <+ failed(_, m), known(m, (life, Health::Alive));
        known(m, (life, Health::Dead)) <+ condemned(m, life);
        known(me, ((life.0, life.1 + 1), Health::Alive)) <+ new known(me, (life, s)), if s != Health::Alive;
        view doubted(m) <= known(m, (_, s)), if s != Health::Alive;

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
        timer lapse(req: Req) after hold while waiting(req, _, _);
        waiting(req, topic, from) <= subscribe(req, _, topic, from);
        event found(req, at, text) <= new (waiting(req, topic, from), feed(at, topic, text), if at >= from);
        reply subscribe(req, max(at) + 1, collect((at, text))) <~ found(req, at, text);
        reply subscribe(req, from, Vec::new()) <~ lapse(req), waiting(req, _, from), !found(req, _, _);
        waiting(req, ..) <- found(req, _, _);
        waiting(req, ..) <- lapse(req);
        waiting(req, ..) <- subscribe.gone(req, ..);
    }

    never twice(id) <= fed(id, a) at p, fed(id, b) at p, if a != b;
    sometimes refuted(m) <= known(m, ((_, n), Health::Alive)) at _, if n > 0;
    eventually trusted() within 10s <= member(_), !doubted(_) at _;
    eventually spread() within 10s <= let all = count(id <= fed(id, _) at _),
        let copies = count(<= fed(..) at _), if copies == all * member.len();
}
