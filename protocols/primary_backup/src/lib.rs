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

/// Whether a server in the epoch `now` accepts a message of the epoch `said`.
pub fn counts(said: (u64, u64), now: (u64, u64)) -> bool {
    said == now
}

/// Whether a command may be executed while `without` servers have not stored it.
pub fn safe(without: u64) -> bool {
    without == 0
}

anabranch::protocol! {
    /// Primary-backup replication: a command is carried out once every server of the epoch has it.
    protocol primary_backup;
    use crate::kv::{Command, KvStore, Outcome};
    use crate::{counts, safe};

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
    message image(epoch: Epoch, upto: u64, state: Bytes) to server;
    message arrived(by: server) to server, once;

    // Failure timeout for a server. It must exceed the time to save a snapshot, or to load and fsync one.
    param patience: Duration = 1s;
    // `config(epoch, position, server, up_to_date)` lists the servers. `wants` is a joining server's request for a
    // snapshot.
    use module configuration(keeper, server, config, full, patience = patience, apart = patience * 5 / 2,
            wants = wants, alarm = alarm);

    at server {
        durable replicated machine kv(slot: u64, value: Value) -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        durable table log(slot: u64 => value: Value);    // unexecuted slots, and a few executed ones
        durable var full(epoch: Epoch) = (0, 0);         // the last epoch in which this server received a snapshot
        view newest(=> max(slot)) <= log(slot, _);
        view oldest(min(slot)) <= log(slot, _);

        // --- Takeover ---
        // `heads(e)`: this server is the primary of epoch `e`. It is `idle` until it has proposed its unexecuted slots
        // again, and then `serves`. `turn` has the next free slot.
        view first(=> min(p => s)) <= config(_, p, s, _);
        view heads(e) <= config(e, _, s, true), first(s), if s == me;
        var turn(epoch: Epoch, next: u64) = ((0, 0), 0); // volatile: a restarted primary repeats the takeover
        var inherited(upto: u64) = 0;                    // an earlier primary may have acknowledged all lower slots
        view serves(e, n) <= heads(e), turn(e, n);
        view idle(e) <= heads(e), !turn(e, _);
        timer begin(epoch: Epoch) every 50ms while idle(epoch);
        event propose(epoch: Epoch, slot: u64, value: Value);
        on begin(e), old kv.next(n), let high = newest[].map_or(n, |s| n.max(s + 1)) {
            propose(e, slot, log[slot].flatten()) <= for slot in n..high;
            turn(e, high) <+;
            inherited(high) <+;
        }

        // --- Assigning slots ---
        event taken(index(req), req, c) <= submit(req, c), serves(..);
        redirect submit(req, h) <~ submit(req, _), !serves(..), let h = first[].unwrap_or(me);
        on taken(i, req, c), serves(e, n) {
            propose(e, n + i, Some((req, c))) <=;
            turn(e, n + count(req)) <+;
        }

        // --- Replication to all servers of the epoch ---
        // A proposal stays in `open` until it is executed. `copies` holds its acknowledgements, and `push` is its retry
        // timer.
        table open(epoch: Epoch, slot: u64 => value: Value);
        table copies(epoch: Epoch, slot: u64, by: server);
        timer push(epoch: Epoch, slot: u64) every 200ms..2s while open(epoch, slot, _);
        on propose(e, slot, v) {
            log(slot, v) <+;
            open(e, slot, v) <=;
            store(e, me, slot, v) @ s <~ config(e, _, s, _), if s != me;
        }
        // A `poll` follows the value on the same connection. If its response arrives before the acknowledgement, a
        // message was lost. Only then resend the value.
        poll(e, slot, me) @ s <~ push(e, slot), config(e, _, s, _), if s != me, !copies(e, slot, s);
        polled(e, slot, me) @ from <~ poll(e, slot, from);
        store(e, me, slot, v) @ s <~ polled(e, slot, s), open(e, slot, v), !copies(e, slot, s);
        on store(f, from, slot, v), config(e, _, s, _), if s == me && counts(f, e) {
            log(slot, v) <+ kv.next(n), if slot >= n;
            stored(f, slot, me) @ from <~;
        }
        copies(e, slot, s) <= stored(e, slot, s), open(e, slot, _);

        // --- Commit and execution at the primary ---
        // A slot is committed (`won`) once no server of the epoch `lacks` it.
        view lacks(e, n => count(s)) <= open(e, n, _), config(e, _, s, _), if s != me, !copies(e, n, s);
        view won(e, slot) <= open(e, slot, _), heads(e), if safe(lacks[e, slot].unwrap_or(0));
        // Pass slots to the state machine only in order (`due`). A slot that waited inside the state machine would
        // outlast its epoch, and a joining server may not have it.
        event due(epoch: Epoch, slot: u64);
        due(e, slot) <= new won(e, slot), old kv.next(n), if slot <= n;
        due(e, later) <= due(e, slot), let later = slot + 1, won(e, later);
        on due(e, slot), open(e, slot, v) {
            kv(slot, v) <=;
            open(e, slot, _) <-;
            copies(e, slot, _) <-;
        }
        reply submit(req, out) <~ kv.done(_, Some((req, out))), heads(_);
        on new config(e, ..) {                           // discard the proposals of earlier epochs
            open(o, slot, _) <- open(o, slot, _), if o < e;
            copies(o, slot, s) <- copies(o, slot, s), if o < e;
        }

        // --- Execution at the backups ---
        // The primary announces its progress periodically, and up-to-date backups (`follows`) execute that far. All
        // servers trim executed slots from the log.
        timer beat every 100ms;
        on beat(), kv.next(n) {
            executed(e, n) @ s <~ serves(e, _), config(e, _, s, _), if s != me;
            log(slot, _) <- oldest(low), for slot in low..n;
        }
        view follows(e) <= config(e, _, s, true), if s == me;
        follows(e) <= config(e, _, s, false), if s == me, full(e);
        on executed(f, high), follows(e), if counts(f, e), old kv.next(n) {
            kv(slot, v) <= for slot in n..high, log(slot, v);
        }

        // --- State transfer ---
        // A joining server gets a snapshot once the primary has executed every command that may have been acknowledged.
        // `life` is the receiver's incarnation.
        table travels(to: server, life: u64);        // one at a time: a transfer may outlast several epochs
        travels(s, _) <- arrived(s);
        arrived(me) @ s <~ image(..), server(s), if s != me;
        // The last epoch and incarnation for which a snapshot was sent.
        table lent(to: server, last: Max<(Epoch, u64)>);
        on wants(e, s, life), serves(e, _), !travels(s, life), if lent[s] < Some((e, life)), inherited(high),
            old kv.next(n), if n >= high {
            kv.save(s) <=;
            lent(s, (e, life)) <+;
            travels(s, life) <+;
        }
        image(e, n, state) @ s <~ kv.saved(s, n, state), serves(e, _);
        on image(e, n, state), config(e, _, s, false), if s == me, full(f), if f < e {
            kv.load(n, state) <=;
            full(e) <+;
        }

        ghost table ran(slot: u64, req: Option<Req>);
        ran(slot, out.map(|o| o.0)) <= kv.done(slot, out);
    }

    // All servers execute the same request in each slot.
    /// All carry out the same.
    never disagree(slot) <= ran(slot, a) at _, ran(slot, b) at _, if a != b;
    sometimes executed_somewhere(slot) <= ran(slot, Some(_)) at _;
}
