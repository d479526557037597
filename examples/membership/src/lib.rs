//! Group membership by SWIM (Das, Gupta, Motivala, DSN 2002), with publish and subscribe on top of it.

use anabranch::Data;

/// What is held of a member. Of two opinions about one incarnation the worse one counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Health {
    /// It answers.
    #[default]
    Alive,
    /// It does not, and has some time to object.
    Suspected,
    /// It has not objected.
    Dead,
}

anabranch::protocol! {
    /// Members probe each other and pass on what they hear. What they publish spreads in the same way.
    protocol membership;
    use crate::Health;

    role member;
    param period: Duration = 200ms;                 // between two probes of a member
    param reach: Duration = 60ms;                   // until others are asked to probe it, too
    param patience: Duration = 180ms;               // until it is suspected
    param mercy: Duration = 1s;                     // until it is dead
    param hot: Duration = 2s;                       // how long news are passed on
    param helpers: u64 = 3;
    param hold: Duration = 5s;                      // how long subscribers wait

    type Life = (u64, u64);                         // since its last start it has objected so often
    type Standing = (Life, Health);
    type News = Vec<(member, Standing)>;

    message ping(id: Id, asker: member, via: member, news: News) to member;
    message ack(id: Id, asker: member, news: News) to member;
    message ping_req(id: Id, asker: member, whom: member, news: News) to member;

    request members() -> (all: Vec<(member, Health)>) at member;
    request publish(topic: String, text: String) -> () at member;
    /// What there is from a place on, or comes soon. Places are those of one member, so that subscribers stay with it.
    request subscribe(who: String, topic: String, from: u64)
        -> (next: u64, texts: Vec<(u64, String)>) at member by who;

    at member {
        // Everybody is taken for alive until found otherwise.
        table known(who: member, is: Max<Standing>);
        known(m, Standing::default()) <= start(_), member(m);
        known(me, ((life, 0), Health::Alive)) <= start(life);
        view all(=> collect((m, s.1))) <= known(m, s);
        reply members(req, all[].unwrap_or_default()) <~ members(req);

        // Every message brings news: what is fresh, who is in trouble, and the sender.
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

        // All are probed, one after the other in random order; the dead too, so that those who were cut off come back.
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

        // Answers return the way the question came.
        ack(id, asker, list) @ via <~ ping(id, asker, via, _), news(list);
        ack(id, asker, list) @ asker <~ ack(id, asker, _), news(list), if asker != me;
        ping(id, asker, me, list) @ whom <~ ping_req(id, asker, whom, _), news(list);
        probe(id, _) <- ack(id, _, _);

        // No answer: others try. Still none: suspected, and dead unless it objects.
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

        // What is published reaches everybody. `feed` has the order in which it arrived here.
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

        // Subscribers wait until there is something.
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
