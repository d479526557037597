//! Primary-backup replication (Alsberg, Day: *A principle for resilient sharing of distributed resources*, ICSE 1976)
//! of a deterministic state machine, with configurations as in *Vertical Paxos and primary-backup replication*
//! (Lamport, Malkhi, Zhou, PODC 2009).
//!
//! The primary assigns slots to commands. It executes a command and responds once the command is durable on every
//! server of the epoch, so any f of f+1 servers may be lost.
//!
//! - **Membership.** A configuration master, the *keeper*, decides which servers serve in each epoch (library module
//!   `configuration`). The first up-to-date server is the primary.
//! - **Failover.** A new primary has every acknowledged command. It proposes its unexecuted slots again in its own
//!   epoch, with no-ops in the holes. A removed primary cannot commit, not even reads, so safety does not depend on
//!   clocks.
//! - **Retries.** A retried command may get several slots, but `Sessions` executes it once.
//! - **Joining,** also after a lost disk. The server stores new commands at once, and is up to date when it has the
//!   primary's snapshot. Commands wait during the transfer.
//!
//! The service stops for good if all up-to-date servers of the latest epoch lose their disks. The keeper may lose its
//! disk, but not together with a server. Do not configure spare servers: a keeper without state waits for all of them.
//! `docs/internals/protocols.md` explains these limits, and why failover is safe.
//!
//! ```text
//! anabranch deploy protocols/primary_backup/primary_backup.toml
//! anabranch call protocols/primary_backup/primary_backup.toml submit 'Put("colour", "green")'
//! ```
//!
//! The commands and the state machine are those of `crate::kv`.

pub use anabranch_multi_paxos::kv;

/// Whether a server in the epoch `current` accepts a message of the epoch `message`.
pub fn is_current_epoch(message: (u64, u64), current: (u64, u64)) -> bool {
    message == current
}

/// Whether a command may be executed while `missing` servers have not stored it.
pub fn stored_by_all(missing: u64) -> bool {
    missing == 0
}

anabranch::protocol! {
    /// Primary-backup replication: a command is executed once every server of the epoch has it.
    protocol primary_backup;
    use crate::kv::{Command, KvStore, Outcome};
    use crate::{is_current_epoch, stored_by_all};

    role keeper;
    role server;
    require keeper.len() == 1;
    type Epoch = (u64, u64);
    type Value = Option<(Req, Command)>;             // `None` is a no-op

    request submit(command: Command) -> (outcome: Outcome) at server, resend;
    message store(epoch: Epoch, from: server, slot: u64, value: Value) to server;
    message stored(epoch: Epoch, slot: u64, by: server) to server;
    // A ping that follows a `store` on the same connection, and its response. They detect lost messages.
    message poll(epoch: Epoch, slot: u64, from: server) to server;
    message polled(epoch: Epoch, slot: u64, by: server) to server;
    // The primary has executed all slots below `upto`.
    message executed(epoch: Epoch, upto: u64) to server;
    // A snapshot for a joining server, and that server's acknowledgement.
    message install_snapshot(epoch: Epoch, upto: u64, state: Bytes) to server;
    message ack_snapshot(by: server) to server, once;

    // Failure timeout for a server. It must exceed the time to save a snapshot, or to load and fsync one.
    param patience: Duration = 1s;
    // `config(epoch, position, server, up_to_date)` lists the servers. `want_snapshot` is a joining server's request
    // for a snapshot.
    use module configuration(keeper, server, config, full, patience = patience, apart = patience * 5 / 2,
            wants = want_snapshot, alarm = alarm);

    at server {
        durable replicated machine kv(slot: u64, value: Value) -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        durable table log(slot: u64 => value: Value);    // unexecuted slots, and a few executed ones
        durable var full(epoch: Epoch) = (0, 0);         // the last epoch in which this server received a snapshot
        view last_slot(=> max(slot)) <= log(slot, _);
        view first_slot(min(slot)) <= log(slot, _);

        // --- Takeover ---
        // `is_primary(e)`: this server is the primary of epoch `e`. It is `serving` once it has taken over: it has
        // proposed its unexecuted slots again.
        view primary(=> min(p => s)) <= config(_, p, s, _);
        view is_primary(e) <= config(e, _, s, true), primary(s), if s == me;
        var next_slot(epoch: Epoch, next: u64) = ((0, 0), 0); // volatile: a restarted primary repeats the takeover
        var inherited_upto(upto: u64) = 0;               // an earlier primary may have acknowledged all lower slots
        view serving(e, n) <= is_primary(e), next_slot(e, n);
        view needs_takeover(e) <= is_primary(e), !next_slot(e, _);
        timer takeover_timer(epoch: Epoch) every 50ms while needs_takeover(epoch);
        event propose(epoch: Epoch, slot: u64, value: Value);
        on takeover_timer(e), old kv.next(n), let high = last_slot[].map_or(n, |s| n.max(s + 1)) {
            propose(e, slot, log[slot].flatten()) <= for slot in n..high;
            next_slot(e, high) <+;
            inherited_upto(high) <+;
        }

        // --- Assigning slots ---
        event admitted(index(req), req, c) <= submit(req, c), serving(..);
        redirect submit(req, h) <~ submit(req, _), !serving(..), let h = primary[].unwrap_or(me);
        on admitted(i, req, c), serving(e, n) {
            propose(e, n + i, Some((req, c))) <=;
            next_slot(e, n + count(req)) <+;
        }

        // --- Replication to all servers of the epoch ---
        // A proposal stays in `open` until it is executed. `acks` holds its acknowledgements, and `resend_timer` is its
        // retry timer.
        table open(epoch: Epoch, slot: u64 => value: Value);
        table acks(epoch: Epoch, slot: u64, by: server);
        timer resend_timer(epoch: Epoch, slot: u64) every 200ms..2s while open(epoch, slot, _);
        on propose(e, slot, v) {
            log(slot, v) <+;
            open(e, slot, v) <=;
            store(e, me, slot, v) @ s <~ config(e, _, s, _), if s != me;
        }
        // A `poll` follows the value on the same connection. If its response arrives before the acknowledgement, a
        // message was lost. Only then resend the value.
        poll(e, slot, me) @ s <~ resend_timer(e, slot), config(e, _, s, _), if s != me, !acks(e, slot, s);
        polled(e, slot, me) @ from <~ poll(e, slot, from);
        store(e, me, slot, v) @ s <~ polled(e, slot, s), open(e, slot, v), !acks(e, slot, s);
        on store(f, from, slot, v), config(e, _, s, _), if s == me && is_current_epoch(f, e) {
            log(slot, v) <+ kv.next(n), if slot >= n;
            stored(f, slot, me) @ from <~;
        }
        acks(e, slot, s) <= stored(e, slot, s), open(e, slot, _);

        // --- Commit and execution at the primary ---
        // A slot is committed once every server of the epoch has stored it.
        view missing_acks(e, n => count(s)) <= open(e, n, _), config(e, _, s, _), if s != me, !acks(e, n, s);
        view committed(e, slot) <= open(e, slot, _), is_primary(e),
            if stored_by_all(missing_acks[e, slot].unwrap_or(0));
        // Pass slots to the state machine only in order. A slot that waited inside the state machine would outlast its
        // epoch, and a joining server may not have it.
        event execute(epoch: Epoch, slot: u64);
        execute(e, slot) <= new committed(e, slot), old kv.next(n), if slot <= n;
        execute(e, later) <= execute(e, slot), let later = slot + 1, committed(e, later);
        on execute(e, slot), open(e, slot, v) {
            kv(slot, v) <=;
            open(e, slot, _) <-;
            acks(e, slot, _) <-;
        }
        reply submit(req, out) <~ kv.done(_, Some((req, out))), is_primary(_);
        on new config(e, ..) {                           // discard the proposals of earlier epochs
            open(o, slot, _) <- open(o, slot, _), if o < e;
            acks(o, slot, s) <- acks(o, slot, s), if o < e;
        }

        // --- Execution at the backups ---
        // The primary announces its progress periodically, and up-to-date backups execute that far. All servers trim
        // executed slots from the log.
        timer progress_timer every 100ms;
        on progress_timer(), kv.next(n) {
            executed(e, n) @ s <~ serving(e, _), config(e, _, s, _), if s != me;
            log(slot, _) <- first_slot(low), for slot in low..n;
        }
        view up_to_date(e) <= config(e, _, s, true), if s == me;
        up_to_date(e) <= config(e, _, s, false), if s == me, full(e);
        on executed(f, high), up_to_date(e), if is_current_epoch(f, e), old kv.next(n) {
            kv(slot, v) <= for slot in n..high, log(slot, v);
        }

        // --- State transfer ---
        // A joining server gets a snapshot once the primary has executed every command that may have been acknowledged.
        // `incarnation` is that of the receiver.
        table snapshot_in_flight(to: server, incarnation: u64); // one at a time: a transfer may outlast several epochs
        snapshot_in_flight(s, _) <- ack_snapshot(s);
        ack_snapshot(me) @ s <~ install_snapshot(..), server(s), if s != me;
        // The last epoch and incarnation for which a snapshot was sent.
        table last_snapshot_sent(to: server, last: Max<(Epoch, u64)>);
        on want_snapshot(e, s, incarnation), serving(e, _), !snapshot_in_flight(s, incarnation),
            if last_snapshot_sent[s] < Some((e, incarnation)), inherited_upto(high), old kv.next(n),
            if n >= high {
            kv.save(s) <=;
            last_snapshot_sent(s, (e, incarnation)) <+;
            snapshot_in_flight(s, incarnation) <+;
        }
        install_snapshot(e, n, state) @ s <~ kv.saved(s, n, state), serving(e, _);
        on install_snapshot(e, n, state), config(e, _, s, false), if s == me, full(f), if f < e {
            kv.load(n, state) <=;
            full(e) <+;
        }

        ghost table executed_request(slot: u64, req: Option<Req>);
        executed_request(slot, out.map(|o| o.0)) <= kv.done(slot, out);
    }

    /// All servers execute the same request in each slot.
    never disagree(slot) <= executed_request(slot, a) at _, executed_request(slot, b) at _, if a != b;
    sometimes executed_somewhere(slot) <= executed_request(slot, Some(_)) at _;
}
