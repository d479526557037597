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
pub fn expiry_minute(number: u64) -> u64 {
    number / 60_000_000 + 10
}

/// Whether a server in the epoch `current` accepts a message of the epoch `message`.
pub fn same_epoch(message: (u64, u64), current: (u64, u64)) -> bool {
    message == current
}

/// Whether reads may be served while `missing` servers have not confirmed the epoch.
pub fn confirmed_by_all(missing: u64) -> bool {
    missing == 0
}

/// Whether a read must ask the tail for the committed version, if its key has `dirty` uncommitted writes.
pub fn asks_tail(dirty: u64) -> bool {
    dirty > 0
}

/// Whether a server's version `own` is at least the tail's `committed` version. This fails if the server has lost
/// its disk since it asked.
pub fn has_reached<V: Ord>(own: V, committed: V) -> bool {
    own >= committed
}

anabranch::protocol! {
    /// Chain replication with apportioned queries: writes pass down the chain, and any server serves reads.
    protocol craq;
    use crate::{asks_tail, confirmed_by_all, expiry_minute, has_reached, same_epoch};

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
    // Asks the successor whether it holds a dirty write. `write_missing` means that it does not.
    message poll(version: Version, from: server) to server;
    message write_missing(version: Version) to server;
    // Before reads: asks another server whether it is still in `epoch`, and the positive response.
    message verify_epoch(epoch: Epoch, round: Id, from: server) to server;
    message epoch_confirmed(epoch: Epoch, round: Id, by: server) to server;
    // CRAQ's version query to the tail, and its response.
    message version_query(epoch: Epoch, req: Req, key: Bytes, from: server) to server;
    message version_response(req: Req, key: Bytes, version: Option<Version>) to server;
    // State transfer to a joining server: committed objects, dirty writes, and known requests.
    message state_copy(epoch: Epoch, objects: Vec<(Bytes, (Version, Bytes))>,
            open: Vec<(Version, Bytes, Bytes, Req)>, done: Vec<(u64, Req, Version)>) to server;
    // The joining server has received the copy.
    message copy_received(by: server) to server, once;

    // Failure timeout for a server. It must exceed the time to save a copy, or to load and fsync one.
    param patience: Duration = 1s;
    // `config(epoch, position, server, up_to_date)` is the chain. `want_copy` is a joining server's request for a copy.
    use module configuration(keeper, server, config, full, patience = patience, apart = patience * 5 / 2,
            wants = want_copy, alarm = alarm);

    at server {
        // `object` has each key's committed version and value, and `dirty` the uncommitted writes.
        durable table object(key: Bytes, last: Max<(Version, Bytes)>);
        durable table dirty(version: Version => key: Bytes, value: Bytes, req: Req);
        // Deduplication: the version of each recent request, by the minute in which the record expires.
        durable table known(until: u64, req: Req => version: Version);
        durable var newest(version: Max<Version>);
        durable var full(epoch: Epoch) = (0, 0);     // the last epoch in which this server received a copy

        // --- Position in the chain ---
        // `chain_position` is this server's epoch and position. A joining server has none until its copy has arrived.
        // `is_head` holds at the head.
        view chain_position(epoch: Epoch, place: u64);
        chain_position(e, p) <= config(e, p, s, true), if s == me;
        chain_position(e, p) <= config(e, p, s, false), if s == me, full(e);
        view successor(min(p => s)) <= chain_position(_, here), config(_, p, s, _), if p > here;
        view predecessor(max(p => s)) <= chain_position(_, here), config(_, p, s, _), if p < here;
        view is_head(e) <= chain_position(e, _), !predecessor(_);
        view head(=> min(p => s)) <= config(_, p, s, _);
        view tail(max(p => s)) <= config(_, p, s, _);

        // --- Writes: assign versions at the head ---
        // A retry (`duplicate`) already has a version, and gets a response once that is committed. An `expired` request
        // is so old that its record may have expired.
        event duplicate(req, w) <= put(req, ..), let t = expiry_minute(req.number), old known(t, req, w);
        event expired(req) <= put(req, ..), old minute(t),
            if expiry_minute(req.number).saturating_add(10) <= t;
        event new_write(index(req), req, k, v) <= put(req, k, v), is_head(_), !duplicate(req, _),
            !expired(req);
        redirect put(req, h) <~ put(req, ..), !is_head(_), !duplicate(req, _), let h = head[].unwrap_or(me);
        reply put(req) <~ duplicate(req, w), !dirty(w, ..);
        on expired(_) {} // dropped: its client has stopped waiting

        event accept(version: Version, key: Bytes, value: Bytes, req: Req);
        accept((e, w.1 + 1 + i), k, v, req) <= new_write(i, req, k, v), is_head(e), old newest(w);
        accept(w, k, v, req) <= write(f, w, k, v, req), chain_position(e, _), if same_epoch(f, e);
        on accept(w, k, v, req) {
            newest(w) <=;
            dirty(w, k, v, req) <=;
            known(expiry_minute(req.number), req, w) <=;
        }

        // --- Writes: propagate and commit ---
        // A crash or a reconfiguration may lose a write or its acknowledgement. So `resend_timer` polls the successor,
        // and the write is resent only if the successor lacks it, not if it is merely late. `forward` passes a write
        // on, or commits it at the tail.
        view unacknowledged(e, w) <= dirty(w, ..), chain_position(e, _);
        timer resend_timer(epoch: Epoch, version: Version) every 200ms..2s
            while unacknowledged(epoch, version);
        event forward(version: Version);
        forward(w) <= accept(w, ..);
        poll(w, me) @ s <~ resend_timer(_, w), successor(s);
        write_missing(w) @ from <~ poll(w, from), chain_position(..), !dirty(w, ..);
        forward(w) <= write_missing(w), !written(_, w);
        forward(w) <= resend_timer(_, w), !successor(_);
        event commit_write(version: Version);
        on forward(w), dirty(w, k, v, req), chain_position(e, _) {
            write(e, w, k, v, req) @ s <~ successor(s);
            commit_write(w) <= !successor(_);
            reply put(req) <~ !successor(_);
        }
        commit_write(w) <= written(f, w), chain_position(e, _), if same_epoch(f, e);
        on commit_write(w), dirty(w, k, v, _) {
            object(k, (w, v)) <=;
            dirty(w, ..) <-;
        }
        written(e, w) @ s <~ commit_write(w), chain_position(e, _), predecessor(s);

        // --- Reads: confirm the epoch ---
        // The reads of one tick share a round, in which all other servers confirm the epoch. `unconfirmed` holds the
        // servers that have not yet confirmed, and `confirmed_read` the reads whose round is complete.
        event any_read(choose(req)) <= get(req, _), chain_position(..);
        event start_round(unique()) <= any_read(_);
        redirect get(req, h) <~ get(req, _), !chain_position(..), let h = head[].unwrap_or(me);
        table open_rounds(id: Id);
        table reads(req: Req, key: Bytes, round: Id);
        on start_round(r) {
            open_rounds(r) <=;
            reads(req, k, r) <= get(req, k);
        }
        table confirmations(round: Id, epoch: Epoch, by: server);
        view unconfirmed(r, e, s) <= open_rounds(r), config(e, _, s, _), if s != me, !confirmations(r, e, s);
        timer round_timer(id: Id) every 200ms..2s while open_rounds(id);
        verify_epoch(e, r, me) @ s <~ new unconfirmed(r, e, s);
        // A crash may have lost the request or the response.
        verify_epoch(e, r, me) @ s <~ round_timer(r), unconfirmed(r, e, s);
        // A joining server must confirm too. It may soon be up to date, and the only server that knows that others have
        // left.
        epoch_confirmed(f, r, me) @ from <~ verify_epoch(f, r, from), config(e, _, s, _),
            if s == me && same_epoch(f, e);
        confirmations(r, e, s) <= epoch_confirmed(e, r, s), open_rounds(r);
        view unconfirmed_count(r => count(s)) <= unconfirmed(r, _, s);
        view round_confirmed(r) <= open_rounds(r), chain_position(..),
            if confirmed_by_all(unconfirmed_count[r].unwrap_or(0));
        event confirmed_read(req: Req, key: Bytes);
        on new round_confirmed(r), reads(req, k, r) {
            confirmed_read(req, k) <=;
            reads(req, k, r) <-;
        }
        on new round_confirmed(r) {
            open_rounds(r) <-;
            confirmations(r, ..) <-;
        }

        // --- Reads: version query ---
        // If the key has dirty writes, ask the tail which version is committed. The value is stored locally.
        view dirty_count(k => count(w)) <= dirty(w, k, ..), successor(_);
        event dirty_read(req, k) <= confirmed_read(req, k), if asks_tail(dirty_count[k].unwrap_or(0));
        reply get(req, object[k].map(|o| o.1)) <~ confirmed_read(req, k), !dirty_read(req, k);
        version_query(e, req, k, me) @ s <~ dirty_read(req, k), chain_position(e, _), tail(s);
        on version_query(f, req, k, from), chain_position(e, _), !successor(_), if same_epoch(f, e) {
            key_read(k) <=;
            version_response(req, k, object[k].map(|o| o.0)) @ from <~;
        }
        // A new tail may hold dirty writes that the previous tail has acknowledged. It commits them before it serves a
        // read of their key (`key_read`).
        event key_read(key: Bytes);
        key_read(k) <= confirmed_read(_, k);
        forward(w) <= key_read(k), dirty(w, k, ..), !successor(_);
        // The committed version is still dirty at this server.
        event committed_but_dirty(req, v) <= version_response(req, _, Some(w)), dirty(w, _, v, _);
        reply get(req, Some(v)) <~ committed_but_dirty(req, v);
        reply get(req, object[k].map(|o| o.1)) <~ version_response(req, k, w), !committed_but_dirty(req, _),
            if has_reached(object[k].map(|o| o.0), w);

        // --- State transfer ---
        // The last up-to-date server sends its whole state to the joining server. `incarnation` is that of the
        // receiver.
        // One copy in flight: epochs may change faster than copies arrive.
        table copy_in_flight(to: server, incarnation: u64);
        copy_in_flight(s, _) <- copy_received(s);
        copy_received(me) @ s <~ state_copy(..), server(s), if s != me;
        // The last epoch and incarnation for which a copy was sent.
        table last_copy_sent(to: server, last: Max<(Epoch, u64)>);
        event send_copy(e, s, n) <= want_copy(e, s, n), chain_position(e, _), successor(s),
            !copy_in_flight(s, n), if last_copy_sent[s] < Some((e, n));
        last_copy_sent(s, (e, n)) <+ send_copy(e, s, n);
        copy_in_flight(s, n) <+ send_copy(_, s, n);
        event all_clean(=> collect((k, o))) <= send_copy(..), object(k, o);
        event all_dirty(=> collect((w, k, v, req))) <= send_copy(..), dirty(w, k, v, req);
        event all_known(=> collect((t, req, w))) <= send_copy(..), known(t, req, w);
        state_copy(e, all_clean[].unwrap_or_default(), all_dirty[].unwrap_or_default(),
                all_known[].unwrap_or_default()) @ s <~ send_copy(e, s, _);
        on state_copy(e, objects, open, done), config(e, _, s, false), if s == me, full(f), if f < e {
            full(e) <+;
            object(k, o) <= for (k, o) in objects;
            dirty(w, ..) <- dirty(w, ..);            // each was never acknowledged, or is in the copy
            dirty(w, k, v, req) <+ for (w, k, v, req) in open;
            known(t, req, _) <- known(t, req, _);
            known(t, req, w) <+ for (t, req, w) in done;
            minute(t) <= for (t, _, _) in done;      // requests that expired at the sender are `expired` here too
        }

        // --- Expiry of request records ---
        // `minute` is the latest expiry time of any accepted request. It serves as the clock.
        durable var minute(last: Max<u64>);
        minute(expiry_minute(req.number)) <= accept(_, _, _, req);
        forget known(t, ..) <- new minute(hi), old minute(lo),
            for t in lo.max(hi.saturating_sub(1000)).saturating_sub(10)..hi.saturating_sub(10);
        // After a long pause, the remaining rows are far below that range.
        forget known(t, ..) <- new minute(hi), old minute(lo), if hi - lo > 1000,
            for t in lo.saturating_sub(10)..lo + 1;
    }

    /// No two different writes have the same version.
    never forked(w) <= dirty(w, _, v, _) at _, dirty(w, _, u, _) at _, if v != u;
    sometimes replicated(k) <= object(k, _) at _;
}
