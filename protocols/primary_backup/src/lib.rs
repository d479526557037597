//! Primary-backup replication (Alsberg, Day: *A principle for resilient sharing of distributed resources*, ICSE 1976) of a
//! deterministic machine, under configurations as in *Vertical Paxos and primary-backup replication* (Lamport, Malkhi, Zhou,
//! PODC 2009).
//!
//! The primary numbers commands. A command is carried out, and answered, once every server of the epoch has it on its disk; so any
//! f of f+1 servers may be lost. Who serves says a keeper (the library's module `configuration`); the first of those who are whole is
//! the primary.
//!
//! **A new primary** has all that was answered. It proposes again, in its epoch, what it has and has not carried out, and nothing
//! in the holes. A primary that was left out and does not know it finds nobody who stores for it any more: one of its servers is
//! whole in the later epoch. So it answers nobody, reads included, and no clock is trusted.
//!
//! **Clients** repeat a command until it is answered. It may get several numbers; `Sessions` carries it out once.
//!
//! **Who joins**, also after a lost disk, stores from the first moment, and is whole with the primary's image. While that travels, commands wait.
//! If all who are whole in the latest epoch lose their disks, the service waits for ever, whatever those have who were left out. The
//! keeper may lose his, but not together with a server: he could go back to an earlier epoch. Then, as at the first start, he waits for all
//! servers that the deployment has room for, with an alarm: so have no spare ones.
//!
//! ```text
//! anabranch deploy protocols/primary_backup/primary_backup.toml
//! anabranch call protocols/primary_backup/primary_backup.toml submit 'Put("colour", "green")'
//! ```
//!
//! Commands and their machine are what `crate::kv` has.

pub use anabranch_multi_paxos::kv;

/// Whether a message of an epoch counts in another.
pub fn counts(said: (u64, u64), now: (u64, u64)) -> bool {
    said == now
}

/// Whether a command may be carried out that so many servers do not have.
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
    type Value = Option<(Req, Command)>;             // None fills a hole

    request submit(command: Command) -> (outcome: Outcome) at server, resend;
    message store(epoch: Epoch, from: server, slot: u64, value: Value) to server;
    message stored(epoch: Epoch, slot: u64, by: server) to server;
    message poll(epoch: Epoch, slot: u64, from: server) to server;
    message polled(epoch: Epoch, slot: u64, by: server) to server;
    message executed(epoch: Epoch, upto: u64) to server;
    message image(epoch: Epoch, upto: u64, state: Bytes) to server;
    message arrived(by: server) to server, once;

    param patience: Duration = 1s; // with a silent server; more than one takes to save, or to load and sync, a copy
    use module configuration(keeper, server, config, full, patience = patience, apart = patience * 5 / 2,
            wants = wants, alarm = alarm);

    at server {
        durable machine kv(slot: u64, value: Value) -> (done: Option<(Req, Outcome)>) = Sessions<KvStore>;
        durable table log(slot: u64 => value: Value);    // what is not executed yet, and a little more
        durable var full(epoch: Epoch) = (0, 0);         // the last one in which this server took an image
        view newest(=> max(slot)) <= log(slot, _);
        view oldest(min(slot)) <= log(slot, _);

        // The primary takes over what it finds in its log.
        view first(=> min(p => s)) <= config(_, p, s, _);
        view heads(e) <= config(e, _, s, true), first(s), if s == me;
        var turn(epoch: Epoch, next: u64) = ((0, 0), 0); // lost in a crash: then it takes over from itself
        var inherited(upto: u64) = 0;                    // an earlier primary may have answered all below
        view serves(e, n) <= heads(e), turn(e, n);
        view idle(e) <= heads(e), !turn(e, _);
        timer begin(epoch: Epoch) every 50ms while idle(epoch);
        event propose(epoch: Epoch, slot: u64, value: Value);
        on begin(e), old kv.next(n), let high = newest[].map_or(n, |s| n.max(s + 1)) {
            propose(e, slot, log[slot].flatten()) <= for slot in n..high;
            turn(e, high) <+;
            inherited(high) <+;
        }

        // New commands, numbered within the tick.
        event taken(index(req), req, c) <= submit(req, c), serves(..);
        redirect submit(req, h) <~ submit(req, _), !serves(..), let h = first[].unwrap_or(me);
        on taken(i, req, c), serves(e, n) {
            propose(e, n + i, Some((req, c))) <=;
            turn(e, n + count(req)) <+;
        }

        // All servers of the epoch store them.
        table open(epoch: Epoch, slot: u64 => value: Value);
        table copies(epoch: Epoch, slot: u64, by: server);
        timer push(epoch: Epoch, slot: u64) every 200ms..2s while open(epoch, slot, _);
        on propose(e, slot, v) {
            log(slot, v) <+;
            open(e, slot, v) <=;
            store(e, me, slot, v) @ s <~ config(e, _, s, _), if s != me;
        }
        // A value that is only late is not sent again. A poll goes the same way: if it comes back first, something was lost.
        poll(e, slot, me) @ s <~ push(e, slot), config(e, _, s, _), if s != me, !copies(e, slot, s);
        polled(e, slot, me) @ from <~ poll(e, slot, from);
        store(e, me, slot, v) @ s <~ polled(e, slot, s), open(e, slot, v), !copies(e, slot, s);
        on store(f, from, slot, v), config(e, _, s, _), if s == me && counts(f, e) {
            log(slot, v) <+ kv.next(n), if slot >= n;
            stored(f, slot, me) @ from <~;
        }
        copies(e, slot, s) <= stored(e, slot, s), open(e, slot, _);
        view lacks(e, n => count(s)) <= open(e, n, _), config(e, _, s, _), if s != me, !copies(e, n, s);
        view won(e, slot) <= open(e, slot, _), heads(e), if safe(lacks[e, slot].unwrap_or(0));
        // In order: a slot that waited within the machine would outlast its epoch, and who joins may not have it.
        event due(epoch: Epoch, slot: u64);
        due(e, slot) <= new won(e, slot), old kv.next(n), if slot <= n;
        due(e, later) <= due(e, slot), let later = slot + 1, won(e, later);
        on due(e, slot), open(e, slot, v) {
            kv(slot, v) <=;
            open(e, slot, _) <-;
            copies(e, slot, _) <-;
        }
        reply submit(req, out) <~ kv.done(_, Some((req, out))), heads(_);
        on new config(e, ..) {                           // what an earlier epoch left open
            open(o, slot, _) <- open(o, slot, _), if o < e;
            copies(o, slot, s) <- copies(o, slot, s), if o < e;
        }

        // The others follow a little later. What was carried out is in the machine.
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

        // Who joins gets an image, once all that was ever answered is in it.
        table travels(to: server, life: u64);        // one at a time: epochs may change faster than copies arrive
        travels(s, _) <- arrived(s);
        arrived(me) @ s <~ image(..), server(s), if s != me;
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

    /// All carry out the same.
    never disagree(slot) <= ran(slot, a) at _, ran(slot, b) at _, if a != b;
    sometimes executed_somewhere(slot) <= ran(slot, Some(_)) at _;
}
