//! Chain replication (van Renesse, Schneider: *Chain replication for supporting high throughput and availability*, OSDI 2004)
//! with apportioned queries (Terrace, Freedman: *Object storage on CRAQ*, USENIX ATC 2009).
//!
//! Writes pass down the chain from the head. The tail commits a write and responds, and an acknowledgement passes back
//! up. Until it arrives, a server holds the write as *dirty*. Any server serves reads: a clean key from its own state,
//! and a dirty key after it has asked the tail for the committed version number.
//!
//! - **Membership.** A configuration master, the *keeper*, decides who is in the chain (library module
//!   `configuration`). Each configuration has an epoch.
//! - **No leases.** A removed server may not know of its removal, and must not serve reads. So for each tick's reads, a
//!   server asks all others to confirm its epoch.
//! - **Retries.** A client retries a `put` for at most five minutes. Servers remember each request for ten, so it is
//!   executed once.
//! - **Lost disks.** A server that lost its disk leaves the chain, and rejoins at the tail with a copy of the state.
//!   Writes wait during the transfer.
//!
//! The service stops for good if all up-to-date servers of the latest epoch lose their disks. The keeper may lose its
//! disk, but not together with a server. Do not configure spare servers: a keeper without state waits for all of them.
//! `docs/internals/protocols.md` explains these limits, and why no write is lost.
//!
//! ```text
//! anabranch deploy protocols/craq/craq.toml
//! anabranch call protocols/craq/craq.toml put colour green
//! ```

/// The minute after which servers may forget a request. `number` is the request's number, which is its client's clock
/// in microseconds.
pub fn known_until(number: u64) -> u64 {
    number / 60_000_000 + 10
}

/// Whether a server in the epoch `now` accepts a message of the epoch `said`.
pub fn counts(said: (u64, u64), now: (u64, u64)) -> bool {
    said == now
}

/// Whether reads may be served while `missing` servers have not confirmed the epoch.
pub fn confirmed_by_all(missing: u64) -> bool {
    missing == 0
}

/// Whether a read must ask the tail for the committed version, if its key has `dirty` uncommitted writes.
pub fn asks_tail(dirty: u64) -> bool {
    dirty > 0
}

/// Whether a server's version `own` is at least the tail's committed version `valid`. This fails if the server has lost
/// its disk since it asked.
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
    // (the epoch in which the head accepted the write, sequence number)
    type Version = (Epoch, u64);

    request put(key: Bytes, value: Bytes) -> () at server, resend;
    request get(key: Bytes) -> (value: Option<Bytes>) at server, resend;
    // A write passes down the chain, and its acknowledgement (`written`) passes up.
    message write(epoch: Epoch, version: Version, key: Bytes, value: Bytes, req: Req) to server;
    message written(epoch: Epoch, version: Version) to server;
    // Asks the successor whether it holds a dirty write. `polled` means that it does not.
    message poll(version: Version, from: server) to server;
    message polled(version: Version) to server;
    // Before reads: asks another server whether it is still in `epoch`, and the positive response.
    message serving(epoch: Epoch, round: Id, from: server) to server;
    message confirmed(epoch: Epoch, round: Id, by: server) to server;
    // CRAQ's version query to the tail, and its response.
    message valid(epoch: Epoch, req: Req, key: Bytes, from: server) to server;
    message found(req: Req, key: Bytes, version: Option<Version>) to server;
    // State transfer to a joining server: committed objects, dirty writes, and known requests.
    message copy(epoch: Epoch, objects: Vec<(Bytes, (Version, Bytes))>,
            open: Vec<(Version, Bytes, Bytes, Req)>, done: Vec<(u64, Req, Version)>) to server;
    // The joining server has received the copy.
    message arrived(by: server) to server, once;

    // Failure timeout for a server. It must exceed the time to save a copy, or to load and fsync one.
    param patience: Duration = 1s;
    // `config(epoch, position, server, up_to_date)` is the chain. `wants` is a joining server's request for a copy.
    use module configuration(keeper, server, config, full, patience = patience, apart = patience * 5 / 2,
            wants = wants, alarm = alarm);

    at server {
        // `object` has each key's committed version and value, and `dirty` the uncommitted writes.
        durable table object(key: Bytes, last: Max<(Version, Bytes)>);
        durable table dirty(version: Version => key: Bytes, value: Bytes, req: Req);
        // Deduplication: the version of each recent request, by the minute in which the record expires.
        durable table known(until: u64, req: Req => version: Version);
        durable var newest(version: Max<Version>);
        durable var full(epoch: Epoch) = (0, 0);     // the last epoch in which this server received a copy

        // --- Position in the chain ---
        // `stands` is this server's epoch and position. A joining server has none until its copy has arrived. `leads`
        // holds at the head.
        view stands(epoch: Epoch, place: u64);
        stands(e, p) <= config(e, p, s, true), if s == me;
        stands(e, p) <= config(e, p, s, false), if s == me, full(e);
        view next(min(p => s)) <= stands(_, here), config(_, p, s, _), if p > here;
        view previous(max(p => s)) <= stands(_, here), config(_, p, s, _), if p < here;
        view leads(e) <= stands(e, _), !previous(_);
        view head(=> min(p => s)) <= config(_, p, s, _);
        view tail(max(p => s)) <= config(_, p, s, _);

        // --- Writes: assign versions at the head ---
        // A retry (`again`) already has a version, and gets a response once that is committed. A `late` request is so
        // old that its record may have expired.
        event again(req, w) <= put(req, ..), let t = known_until(req.number), old known(t, req, w);
        event late(req) <= put(req, ..), old minute(t), if known_until(req.number).saturating_add(10) <= t;
        event fresh(index(req), req, k, v) <= put(req, k, v), leads(_), !again(req, _), !late(req);
        redirect put(req, h) <~ put(req, ..), !leads(_), !again(req, _), let h = head[].unwrap_or(me);
        reply put(req) <~ again(req, w), !dirty(w, ..);
        on late(_) {} // dropped: its client has stopped waiting

        event accept(version: Version, key: Bytes, value: Bytes, req: Req);
        accept((e, w.1 + 1 + i), k, v, req) <= fresh(i, req, k, v), leads(e), old newest(w);
        accept(w, k, v, req) <= write(f, w, k, v, req), stands(e, _), if counts(f, e);
        on accept(w, k, v, req) {
            newest(w) <=;
            dirty(w, k, v, req) <=;
            known(known_until(req.number), req, w) <=;
        }

        // --- Writes: propagate and commit ---
        // A crash or a reconfiguration may lose a write or its acknowledgement. So the timer `push` polls the
        // successor, and the write is resent only if the successor lacks it, not if it is merely late. `pass` forwards
        // a write, or commits it (`clean`) at the tail.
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

        // --- Reads: confirm the epoch ---
        // The reads of one tick share a round, in which all other servers confirm the epoch. `lacks` holds the servers
        // that have not yet confirmed, and `sure` the reads whose round is complete.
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
        serving(e, r, me) @ s <~ wait(r), lacks(r, e, s);    // a crash may have lost the request or the response
        // A joining server must confirm too. It may soon be up to date, and the only server that knows that others have
        // left.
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

        // --- Reads: version query ---
        // If the key has dirty writes (`unclear`), ask the tail which version is committed. The value is stored
        // locally.
        view under_way(k => count(w)) <= dirty(w, k, ..), next(_);
        event unclear(req, k) <= sure(req, k), if asks_tail(under_way[k].unwrap_or(0));
        reply get(req, object[k].map(|o| o.1)) <~ sure(req, k), !unclear(req, k);
        valid(e, req, k, me) @ s <~ unclear(req, k), stands(e, _), tail(s);
        on valid(f, req, k, from), stands(e, _), !next(_), if counts(f, e) {
            look(k) <=;
            found(req, k, object[k].map(|o| o.0)) @ from <~;
        }
        // A new tail may hold dirty writes that the previous tail has acknowledged. It commits them before it serves a
        // read of their key (`look`).
        event look(key: Bytes);
        look(k) <= sure(_, k);
        pass(w) <= look(k), dirty(w, k, ..), !next(_);
        // The committed version is still dirty at this server.
        event ahead(req, v) <= found(req, _, Some(w)), dirty(w, _, v, _);
        reply get(req, Some(v)) <~ ahead(req, v);
        reply get(req, object[k].map(|o| o.1)) <~ found(req, k, w), !ahead(req, _),
            if has_reached(object[k].map(|o| o.0), w);

        // --- State transfer ---
        // The last up-to-date server sends its whole state to the joining server. `life` is the receiver's incarnation.
        table travels(to: server, life: u64);        // one copy in flight: epochs may change faster than copies arrive
        travels(s, _) <- arrived(s);
        arrived(me) @ s <~ copy(..), server(s), if s != me;
        // The last epoch and incarnation for which a copy was sent (`lend`).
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
            dirty(w, ..) <- dirty(w, ..);            // each was never acknowledged, or is in the copy
            dirty(w, k, v, req) <+ for (w, k, v, req) in open;
            known(t, req, _) <- known(t, req, _);
            known(t, req, w) <+ for (t, req, w) in done;
            minute(t) <= for (t, _, _) in done;      // requests that expired at the sender are `late` here too
        }

        // --- Expiry of request records ---
        // `minute` is the latest expiry time of any accepted request. It serves as the clock.
        durable var minute(last: Max<u64>);
        minute(known_until(req.number)) <= accept(_, _, _, req);
        forget known(t, ..) <- new minute(hi), old minute(lo),
            for t in lo.max(hi.saturating_sub(1000)).saturating_sub(10)..hi.saturating_sub(10);
        // After a long pause, the remaining rows are far below that range.
        forget known(t, ..) <- new minute(hi), old minute(lo), if hi - lo > 1000,
            for t in lo.saturating_sub(10)..lo + 1;
    }

    // No two different writes have the same version.
    /// A version is one write.
    never forked(w) <= dirty(w, _, v, _) at _, dirty(w, _, u, _) at _, if v != u;
    sometimes replicated(k) <= object(k, _) at _;
}
