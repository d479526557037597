//! Chain replication (van Renesse, Schneider: *Chain replication for supporting high throughput and availability*, OSDI 2004)
//! with apportioned queries (Terrace, Freedman: *Object storage on CRAQ*, USENIX ATC 2009).
//!
//! Writes go down the chain from its head. What the tail has is there for good; it answers, and the word goes back up. Until it
//! has passed, a member has the write as *dirty*. Any member answers reads: of a key with nothing dirty at once, otherwise it
//! asks the tail, for a version and not for a value.
//!
//! **Who is in the chain** says a keeper (the library's module `configuration`). A member that was left out may not know it, and must not
//! answer reads. The paper's members hold a session with a coordination service, which is a lease by other words and trusts clocks.
//! Here a member asks the others, once for all reads that came in one tick, whether they still serve in its epoch. That costs
//! a round of small messages; what is apportioned are look-ups and values.
//!
//! **Why no write is lost.** Each member has all writes that those behind it have, as order is kept when one leaves, and a new one
//! takes a copy at the end. A write was answered when the tail had it, so all had it. Those who are whole in a later epoch
//! were there; what is dirty at them goes down the new chain again, under the same version.
//!
//! **Clients** repeat a `put` until it is answered. It is carried out once: its request is known to all who have the write, for ten
//! minutes. (A client repeats for five at most.)
//!
//! **A lost disk** makes somebody else of a member: it leaves the chain and joins at its end. While the copy travels, writes wait.
//! If all who are whole in the latest epoch lose their disks, the service waits for ever, whatever those have who were left out. The
//! keeper may lose his, but not together with a server: he could go back to an earlier epoch. Then, as at the first start, he waits for all
//! servers that the deployment has room for, with an alarm: so have no spare ones.
//!
//! ```text
//! anabranch deploy protocols/craq/craq.toml
//! anabranch call protocols/craq/craq.toml put colour green
//! ```

/// The minute after which a request need not be known any more: it is numbered by the microseconds of its client's clock.
pub fn known_until(number: u64) -> u64 {
    number / 60_000_000 + 10
}

/// Whether a message of an epoch counts in another.
pub fn counts(said: (u64, u64), now: (u64, u64)) -> bool {
    said == now
}

/// Whether reads may be answered when so many members have not confirmed the epoch.
pub fn confirmed_by_all(missing: u64) -> bool {
    missing == 0
}

/// Whether the tail must say which version is valid, of a key with so many dirty writes.
pub fn asks_tail(dirty: u64) -> bool {
    dirty > 0
}

/// Whether a member has the version that the tail calls valid, or a later one. It has not if it lost its disk since it asked.
pub fn has_reached<V: Ord>(own: V, valid: V) -> bool {
    own >= valid
}

anabranch::protocol! {
    /// Chain replication with apportioned queries: writes pass all members in order, and any of them answers reads.
    protocol craq;
    use crate::{asks_tail, confirmed_by_all, counts, has_reached, known_until};

    role keeper;
    role server;
    require keeper.len() == 1;
    type Epoch = (u64, u64);
    type Version = (Epoch, u64);

    request put(key: Bytes, value: Bytes) -> () at server, resend;
    request get(key: Bytes) -> (value: Option<Bytes>) at server, resend;
    message write(epoch: Epoch, version: Version, key: Bytes, value: Bytes, req: Req) to server;
    message written(epoch: Epoch, version: Version) to server;
    message poll(version: Version, from: server) to server;
    message polled(version: Version) to server;
    message serving(epoch: Epoch, round: Id, from: server) to server;
    message confirmed(epoch: Epoch, round: Id, by: server) to server;
    message valid(epoch: Epoch, req: Req, key: Bytes, from: server) to server;
    message found(req: Req, key: Bytes, version: Option<Version>) to server;
    message copy(epoch: Epoch, objects: Vec<(Bytes, (Version, Bytes))>,
            open: Vec<(Version, Bytes, Bytes, Req)>, done: Vec<(u64, Req, Version)>) to server;
    message arrived(by: server) to server, once;

    param patience: Duration = 1s; // with a silent server; more than one takes to save, or to load and sync, a copy
    use module configuration(keeper, server, config, full, patience = patience, apart = patience * 5 / 2,
            wants = wants, alarm = alarm);

    at server {
        durable table object(key: Bytes, last: Max<(Version, Bytes)>);
        durable table dirty(version: Version => key: Bytes, value: Bytes, req: Req);
        durable table known(until: u64, req: Req => version: Version);
        durable var newest(version: Max<Version>);
        durable var full(epoch: Epoch) = (0, 0);     // the last one in which this member took a copy

        // The place in the chain. Who joins takes no part before the copy is there.
        view stands(epoch: Epoch, place: u64);
        stands(e, p) <= config(e, p, s, true), if s == me;
        stands(e, p) <= config(e, p, s, false), if s == me, full(e);
        view next(min(p => s)) <= stands(_, here), config(_, p, s, _), if p > here;
        view previous(max(p => s)) <= stands(_, here), config(_, p, s, _), if p < here;
        view leads(e) <= stands(e, _), !previous(_);
        view head(=> min(p => s)) <= config(_, p, s, _);
        view tail(max(p => s)) <= config(_, p, s, _);

        // The head gives each write a version. A repeated request has one already.
        event again(req, w) <= put(req, ..), let t = known_until(req.number), old known(t, req, w);
        event late(req) <= put(req, ..), old minute(t), if known_until(req.number) + 10 <= t;
        event fresh(index(req), req, k, v) <= put(req, k, v), leads(_), !again(req, _), !late(req);
        redirect put(req, h) <~ put(req, ..), !leads(_), !again(req, _), let h = head[].unwrap_or(me);
        reply put(req) <~ again(req, w), !dirty(w, ..);
        on late(_) {} // nobody waits for it any more

        event accept(version: Version, key: Bytes, value: Bytes, req: Req);
        accept((e, w.1 + 1 + i), k, v, req) <= fresh(i, req, k, v), leads(e), old newest(w);
        accept(w, k, v, req) <= write(f, w, k, v, req), stands(e, _), if counts(f, e);
        on accept(w, k, v, req) {
            newest(w) <=;
            dirty(w, k, v, req) <=;
            known(known_until(req.number), req, w) <=;
        }

        // Down the chain. A crash or another chain may stop a write, or the word: but one that is only late is not sent again.
        view waits(e, w) <= dirty(w, ..), stands(e, _);
        timer push(epoch: Epoch, version: Version) every 200ms..2s while waits(epoch, version);
        event pass(version: Version);
        pass(w) <= accept(w, ..);
        poll(w, me) @ s <~ push(_, w), next(s);
        polled(w) @ from <~ poll(w, from), stands(..), !dirty(w, ..);
        pass(w) <= polled(w), !written(_, w);
        pass(w) <= push(_, w), !next(_);
        event clean(version: Version);
        on pass(w), dirty(w, k, v, req), stands(e, _) {
            write(e, w, k, v, req) @ s <~ next(s);
            clean(w) <= !next(_);
            reply put(req) <~ !next(_);
        }
        clean(w) <= written(f, w), stands(e, _), if counts(f, e);
        on clean(w), dirty(w, k, v, _) {
            object(k, (w, v)) <=;
            dirty(w, ..) <-;
        }
        written(e, w) @ s <~ clean(w), stands(e, _), previous(s);

        // Reads that come in one tick share a round, in which the others confirm the epoch.
        event turn(choose(req)) <= get(req, _), stands(..);
        event begin(unique()) <= turn(_);
        redirect get(req, h) <~ get(req, _), !stands(..), let h = head[].unwrap_or(me);
        table round(id: Id);
        table reads(req: Req, key: Bytes, round: Id);
        on begin(r) {
            round(r) <=;
            reads(req, k, r) <= get(req, k);
        }
        table heard(round: Id, epoch: Epoch, by: server);
        view lacks(r, e, s) <= round(r), config(e, _, s, _), if s != me, !heard(r, e, s);
        timer wait(id: Id) every 200ms..2s while round(id);
        serving(e, r, me) @ s <~ new lacks(r, e, s);
        serving(e, r, me) @ s <~ wait(r), lacks(r, e, s);    // a crash may have taken it, or the answer
        // Also who joins has to: soon he may be whole, and the only one who knows that others have left.
        confirmed(f, r, me) @ from <~ serving(f, r, from), config(e, _, s, _), if s == me && counts(f, e);
        heard(r, e, s) <= confirmed(e, r, s), round(r);
        view missing(r => count(s)) <= lacks(r, _, s);
        view current(r) <= round(r), stands(..), if confirmed_by_all(missing[r].unwrap_or(0));
        event sure(req: Req, key: Bytes);
        on new current(r), reads(req, k, r) {
            sure(req, k) <=;
            reads(req, k, r) <-;
        }
        on new current(r) {
            round(r) <-;
            heard(r, ..) <-;
        }

        // Of a key with dirty writes the tail knows which one is valid. The value is here.
        view under_way(k => count(w)) <= dirty(w, k, ..), next(_);
        event unclear(req, k) <= sure(req, k), if asks_tail(under_way[k].unwrap_or(0));
        reply get(req, object[k].map(|o| o.1)) <~ sure(req, k), !unclear(req, k);
        valid(e, req, k, me) @ s <~ unclear(req, k), stands(e, _), tail(s);
        on valid(f, req, k, from), stands(e, _), !next(_), if counts(f, e) {
            look(k) <=;
            found(req, k, object[k].map(|o| o.0)) @ from <~;
        }
        // A new tail may find writes that the one before has answered: they are valid before anybody reads.
        event look(key: Bytes);
        look(k) <= sure(_, k);
        pass(w) <= look(k), dirty(w, k, ..), !next(_);
        event ahead(req, v) <= found(req, _, Some(w)), dirty(w, _, v, _);
        reply get(req, Some(v)) <~ ahead(req, v);
        reply get(req, object[k].map(|o| o.1)) <~ found(req, k, w), !ahead(req, _),
            if has_reached(object[k].map(|o| o.0), w);

        // The last whole member copies all that it has to the one that joins.
        table travels(to: server, life: u64);        // one at a time: epochs may change faster than copies arrive
        travels(s, _) <- arrived(s);
        arrived(me) @ s <~ copy(..), server(s), if s != me;
        table lent(to: server, last: Max<(Epoch, u64)>);
        event lend(e, s, n) <= wants(e, s, n), stands(e, _), next(s), !travels(s, n),
            if lent[s] < Some((e, n));
        lent(s, (e, n)) <+ lend(e, s, n);
        travels(s, n) <+ lend(_, s, n);
        event all_clean(=> collect((k, o))) <= lend(..), object(k, o);
        event all_dirty(=> collect((w, k, v, req))) <= lend(..), dirty(w, k, v, req);
        event all_known(=> collect((t, req, w))) <= lend(..), known(t, req, w);
        copy(e, all_clean[].unwrap_or_default(), all_dirty[].unwrap_or_default(),
                all_known[].unwrap_or_default()) @ s <~ lend(e, s, _);
        on copy(e, objects, open, done), config(e, _, s, false), if s == me, full(f), if f < e {
            full(e) <+;
            object(k, o) <= for (k, o) in objects;
            dirty(w, ..) <- dirty(w, ..);            // never answered, or in the copy
            dirty(w, k, v, req) <+ for (w, k, v, req) in open;
            known(t, req, _) <- known(t, req, _);
            known(t, req, w) <+ for (t, req, w) in done;
            minute(t) <= for (t, _, _) in done;      // what the lender has forgotten is late here, too
        }

        durable var minute(last: Max<u64>);
        minute(known_until(req.number)) <= accept(_, _, _, req);
        forget known(t, ..) <- new minute(hi), old minute(lo),
            for t in lo.max(hi.saturating_sub(1000)).saturating_sub(10)..hi.saturating_sub(10);
        // After a long pause the rows are far below those minutes.
        forget known(t, ..) <- new minute(hi), old minute(lo), if hi - lo > 1000,
            for t in lo.saturating_sub(10)..lo + 1;
    }

    /// A version is one write.
    never forked(w) <= dirty(w, _, v, _) at _, dirty(w, _, u, _) at _, if v != u;
    sometimes replicated(k) <= object(k, _) at _;
}
