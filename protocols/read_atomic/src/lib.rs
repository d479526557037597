//! Read-atomic transactions over storage that has no transactions: a reader never sees half of another's update.
//!
//! ```no_run
//! use anabranch_read_atomic::client::Client;
//!
//! # async fn example(deployment: &anabranch::deploy::Deployment) -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(deployment).await?;
//! let transaction = client.begin().await?;
//! transaction.put("alice", "90").await?;
//! transaction.put("bob", "110").await?;
//! transaction.commit().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A transaction reads and writes through one *shim*. Its writes become visible together, once its commit record is in
//! storage (Bailis et al. 2014, *RAMP*; Sreekanti et al. 2020, *A Fault-Tolerance Shim for Serverless Computing*).
//! Transactions never wait for each other or abort each other, so two that read and write one key can lose an update.
//!
//! [`versions`] describes what is in storage, and [`storage`] what an engine must provide.

pub mod anomalies;
pub mod check;
pub mod client;
pub mod curves;
pub mod http;
pub mod overhead;
pub mod service;
pub mod storage;
pub mod versions;

use anabranch::Data;
use std::time::Duration;

/// A version of a key: when it was committed, in microseconds since 1970 (or a little more, see [`later`]), and by which
/// transaction. `(0, 0)` is what was there before all transactions, or nothing.
pub type Version = (u64, u128);

/// Why a request was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Refusal {
    /// The shim still reads which transactions there are. It takes new ones soon.
    Starting,
    /// There is no such open transaction: it has ended, took too long, or was lost with its shim.
    Unknown,
    /// No version of this key goes with what the transaction has read. Begin it again: nothing was written.
    Again,
    /// Storage does not do what it should, in its own words.
    Storage(String),
    /// This cannot be written, or read, and why.
    Unfit(String),
}

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// It goes on.
    Open,
    /// All that it has written is visible, since then.
    Committed(u64),
    /// Nothing of it is in storage. If its shim has just died, a commit that was under way can still arrive there.
    Unrecorded,
}

/// The time of a commit: that of the clock, but after every commit that is known. So a transaction's version is later than
/// all that it has read, however wrong the clocks are.
pub fn later(known: u64, now_ms: u64) -> u64 {
    now_ms.saturating_mul(1000).max(known.saturating_add(1))
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Before this time no commit is under way any more: so long ago by the clock, and by the newest commit that is known. Each new
/// one is later than those, so a single wrong clock deletes nothing.
pub fn settled_before(now_ms: u64, newest: u64, age: Duration) -> u64 {
    now_ms.saturating_mul(1000).min(newest).saturating_sub(micros(age))
}

/// How old a commit is, in milliseconds.
pub fn age_ms(now_ms: u64, at: u64) -> u64 {
    now_ms.saturating_sub(at / 1000)
}

/// Where to read on after a page of commit records: behind its last one. At the end, who reads the `whole` begins again, and the
/// other goes back a little, since the clocks of those who commit differ, and storage takes its time.
pub fn read_on(after: Version, found: &[(Version, Vec<String>)], whole: bool, overlap: Duration) -> Version {
    match found.last() {
        Some((last, _)) => *last,
        None if whole => (0, 0),
        None => (after.0.saturating_sub(micros(overlap)), 0),
    }
}

/// The longest key, in bytes: with what stands before it, what S3 takes.
const LONGEST: usize = 900;

/// What the names begin with that nodes have in storage beside the keys.
const OWN: &str = "anabranch";

/// Why there can be no such key in some storage. It is refused in all: what storage does not take would be tried in vain until the
/// commit is given up.
pub fn unfit(key: &str) -> Option<String> {
    let why = if key.is_empty() {
        "a key has at least one character".into()
    } else if key.len() > LONGEST {
        format!("a key has at most {LONGEST} bytes, and this one has {}", key.len())
    } else if key.starts_with(OWN) {
        format!("keys that begin with `{OWN}` are the nodes' own")
    } else if key.contains('\0') {
        "a key has no zero byte".into()
    } else if key.split('/').any(|part| matches!(part, "." | "..")) {
        // On its way to S3 it would become another one.
        "`.` and `..` cannot stand between the slashes of a key".into()
    } else {
        return None;
    };
    Some(why)
}

/// What is said of a value that was committed and is not there.
pub fn lost(key: &str) -> String {
    format!(
        "storage accepted a value of {key:?} and has none now: check that all nodes have the same \
         storage; if so, write the key again, or restart all nodes after a crash of storage"
    )
}

/// What a shim says that has not found the collector's storage yet.
pub const SEEKS: &str = "it takes no transactions until it has found the collector's storage: check that the collector is \
     running, that storage responds, and that all nodes are given the same storage";

/// What it says while it reads the commit records.
pub const LOADS: &str = "it takes no transactions until it has read from storage what was committed";

/// What a node says whose storage is no longer the one that it began with.
pub const ASTRAY: &str = "storage is not the one that this node started with: it has lost everything, was exported, or its \
     address leads elsewhere; fix that, or restart all nodes to continue with its present contents";

/// What a shim says that has other storage than most.
pub const APART: &str = "this node has other storage than most nodes: check which is right (ANABRANCH_STORAGE), and restart \
     the nodes that have the wrong one";

/// What a shim says whose storage works, and takes seconds.
pub const SLOW: &str = "storage takes more than 3 s for a read and a write: check the storage and the network path to it; \
     if only this node reports this, stop this node";

/// What a write takes of a transaction's room.
pub fn size(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

/// What is said when that is full.
pub fn full(room: u64) -> String {
    format!("a transaction writes at most {room} bytes: commit it, and go on in another one")
}

anabranch::protocol! {
    /// Read-atomic transactions: versions first, then the record that makes all of them visible.
    protocol read_atomic;
    use crate::{APART, ASTRAY, LOADS, Refusal, SEEKS, SLOW, age_ms, full, later, lost, read_on, settled_before, size, unfit};

    type Txn = u128;                                 // drawn by the client
    type Version = (u64, u128);                      // (0, 0): what was there before, or nothing
    type Records = Vec<(Version, Vec<String>)>;

    role shim;
    role collector;
    require collector.len() == 1;
    param lifetime: Duration = 300s;                 // of a transaction that nobody ends
    param room: u64 = 67108864;                      // bytes that a transaction may write
    param give_up: Duration = 3600s;                 // of a commit that storage does not take
    param gossip_every: Duration = 200ms;
    param retention: Duration = 5s;                  // how long a shim remembers what is superseded: for long readers
    param remember: Duration = 60s;                  // how long storage does: for those who ask what became of a commit
    param survey_every: Duration = 2s;
    param overlap: Duration = 10s;                   // by how much the clocks of shims may differ until commits are found late
    param orphan_age: Duration = 86400s;             // longer than `give_up`

    request begin(txn: Txn) -> () else Refusal at shim by txn;
    request get(txn: Txn, key: String) -> (value: Option<Bytes>, version: Version) else Refusal at shim by txn;
    request put(txn: Txn, key: String, value: Bytes) -> () else Refusal at shim by txn;
    request commit(txn: Txn) -> (at: u64) else Refusal at shim by txn;
    request abort(txn: Txn) -> () else Refusal at shim by txn;
    request is_open(txn: Txn) -> (yes: bool) at shim by txn;
    request recorded_at(txn: Txn) -> (time: Option<u64>) else Refusal at shim;
    request figures() -> (commits: u64, kept: u64, superseded: u64, lag_ms: u64) else Refusal at collector;

    call attend(asked_ms: u64) -> (name: Option<u128>, refused: Option<String>) at shim;
    call fetch(key: String, version: Version) -> (value: Result<Option<Bytes>, String>) at shim;
    call write(version: Version => home: Option<u128>, pairs: Vec<(String, Bytes)>) -> () at shim;
    call record(version: Version => home: Option<u128>, keys: Vec<String>) -> () at shim;
    call list(after: Version) -> (found: Records) at shim;
    call find(txn: Txn) -> (version: Option<Version>) at shim;
    call claim(first: bool) -> (name: Option<u128>) at collector;
    call survey(name: u128, after: Version, awaited: Vec<Version>) -> (found: Records, refused: Option<String>) at collector;
    call erase(version: Version => keys: Vec<String>, by: Vec<Version>) -> () at collector;
    call sweep(before: u64) -> (removed: u64) at collector;

    message greet(by: shim, name: Option<u128>) to collector;
    message uses(by: shim, name: u128) to shim;
    message welcome(name: u128) to shim;
    message hello(by: shim) to shim;
    // With the name of the storage that has it: elsewhere its values are not.
    message learn(name: u128, version: Version, keys: Vec<String>) to shim;
    message tell(name: u128, version: Version, keys: Vec<String>, by: shim) to collector;
    message may_go(from: collector, version: Version, keys: Vec<String>) to shim;
    message went(txn: Txn, by: shim) to collector;

    at shim {
        // What is known of storage. A commit's keys enter together, so that nobody chooses among half of them.
        table commits(txn: Txn => version: Version, keys: Vec<String>);
        table wrote(key: String, version: Version);
        table newest(key: String, version: Max<Version>);
        var clock(at: Max<u64>);
        event learned(version: Version, keys: Vec<String>);
        event fresh(txn: Txn, version: Version, keys: Vec<String>);
        learned(version, keys) <= learn(name, version, keys), home(name);
        fresh(txn, (at, txn), keys) <= learned((at, txn), keys), counts(txn), !old commits(txn, ..);
        fresh(txn, version, keys) <= recorded(txn, version, keys), !old commits(txn, ..);     // its clients may ask what became of it
        on fresh(txn, version, keys) {
            commits(txn, version, keys) <=;
            wrote(key, version) <= for key in keys;
            newest(key, version) <= for key in keys;
            clock(version.0) <=;
        }

        // A transaction counts if for one of its keys nothing newer is known here. What others tell of one that does not is left out:
        // it may be deleted already.
        event told(version: Version, keys: Vec<String>);
        event counts(txn: Txn);
        told(version, keys) <= learned(version, keys);
        told(version, keys) <= may_go(_, version, keys);
        counts(txn) <= told((_, txn), keys), for key in keys, !old newest(key, _);
        counts(txn) <= told((at, txn), keys), for key in keys, old newest(key, top), if top <= (at, txn);

        // Storage has a name, which a collector gave it. A shim begins where it finds the name that the collector has told it; if that is
        // away, any name will do. And it takes transactions for as long as it finds the same: else clients are better off elsewhere.
        table expected(=> name: u128);
        table home(=> name: u128);
        var found(name: Option<u128>) = None;
        timer probe every survey_every;
        greet(me, None) @ c <~ start(_), collector(c);
        expected(max(name)) <+ welcome(name);
        attend(now_ms()) <~ welcome(_), !home(_);
        on probe(), found(now) {
            attend(now_ms()) <~;
            greet(me, now) @ c <~ collector(c);
            uses(me, name) @ s <~ let Some(name) = now, shim(s), if s != me;
        }
        hello(me) @ s <~ start(_), shim(s), if s != me;
        uses(me, name) @ s <~ hello(s), found(Some(name));
        found(max(name)) <+ attend.done(_, name, _);
        table cut_off(=> why: String);
        cut_off(max(why)) <+ attend.failed(_, why), !attend.done(..);
        cut_off(_) <- attend.done(..);
        timer reprobe every 100ms..1s while cut_off(_);
        attend(now_ms()) <~ reprobe();
        // Where shims differ all the same, most of them are right; and among as many, those with the collector.
        table beside(by: shim => name: u128, since: u64);
        timer outdated(by: shim, since: u64) after survey_every * 3 while beside(by, _, since);
        beside(by, max(name), now_ms()) <+ uses(by, name);
        beside(by, ..) <- outdated(by, _), !uses(by, _);
        view voices(name => count(by)) <= beside(by, name, _);
        view outvoted(name) <= home(name), voices(other, n), let ours = voices[name].unwrap_or(0) + 1,
            if other != name && (n > ours || n == ours && expected[] != Some(name));
        view unwell(why: String);
        unwell(why) <= cut_off(why);
        unwell(String::from(ASTRAY)) <= home(name), found(now), if now != Some(name), !cut_off(_);
        unwell(String::from(APART)) <= outvoted(name), found(Some(name)), !cut_off(_);
        var took(ms: u64) = 0;
        var refused(why: Option<String>) = None;
        took(now_ms().saturating_sub(max(asked))) <+ attend.done(asked, ..);
        refused(max(why)) <+ attend.done(_, _, why);
        view alarm(why: String);
        alarm(String::from(SLOW)) <= took(ms), refused(None), !cut_off(_), if ms > 3000;
        alarm(format!("its commits wait, since storage takes no writes: {why}")) <= refused(Some(why)), !cut_off(_);
        alarm(format!("it takes no transactions: {why}")) <= unwell(why);
        alarm(String::from(SEEKS)) <= found(_), !home(_), !cut_off(_);
        alarm(String::from(LOADS)) <= loading(_), !ready(_);

        // It begins with what others have committed before.
        table ready(yes: bool);
        table loading(after: Version);
        timer reload(after: Version) every 1s..5s while loading(after);
        on attend.done(_, Some(name), _), !home(_), if expected[].unwrap_or(name) == name {
            home(max(name)) <+;
            loading((0, 0)) <=;
            list((0, 0)) <~;
        }
        list(after) <~ reload(after);
        event page(after: Version, found: Records);
        page(after, found) <= list.done(after, found), loading(after);
        on list.failed(..) {}
        learned(version, keys) <= page(_, found), for (version, keys) in found;
        loading(after) <- page(after, _);
        ready(true) <= page(_, found), if found.is_empty();
        on page(_, found), let Some((last, _)) = found.last().cloned() {
            loading(last) <+;
            list(last) <~;
        }

        // If neither the collector nor some shim is heard, nobody tells of that one's commits: they are read from storage, too.
        table welcomed(yes: bool);
        var informed(until: u64) = 0;
        welcomed(true) <= welcome(_);
        welcomed(_) <- probe();
        view company(=> count(by)) <= beside(by, _, _);
        event alone(until: u64);
        alone(until) <= probe(), ready(_), !welcomed(_), !loading(_), informed(until), if company[].unwrap_or(0) + 1 < shim.len();
        informed(last) <+ welcome(_), clock(last);
        on alone(until), clock(last), let after = read_on((until, 0), &[], false, overlap) {
            informed(last) <+;
            loading(after) <+;
            list(after) <~;
        }

        // Open transactions: what they have written, and which versions they have read. A crash takes them.
        table running(txn: Txn);
        table buffer(txn: Txn, key: String => value: Bytes);
        table read(txn: Txn, key: String => version: Version);
        timer overdue(txn: Txn) after lifetime while running(txn);
        event begun(req: Req, txn: Txn);
        begun(req, txn) <= begin(req, txn), ready(_), !unwell(_), !old commits(txn, ..), !committing(txn, _);
        running(txn) <= begun(_, txn);
        reply begin(req) <~ begun(req, _);
        refuse begin(req, Refusal::Starting) <~ begin(req, _), !ready(_), !unwell(_);
        refuse begin(req, Refusal::Storage(why)) <~ begin(req, _), unwell(why);
        refuse begin(req, Refusal::Unknown) <~ begin(req, txn), ready(_), !unwell(_), !begun(req, txn);      // it was committed already

        view weight(txn: Txn => bytes: u64);
        weight(txn, sum(n)) <= buffer(txn, key, value), let n = size(&key, &value);
        event objection(req: Req, why: Refusal);
        objection(req, Refusal::Unknown) <= put(req, txn, _, _), !running(txn);
        objection(req, Refusal::Unfit(why)) <= put(req, txn, key, _), running(txn), let Some(why) = unfit(&key);
        // Of a client's writes to a key that come together, the last counts. They take room together.
        event offer(txn, key => max(req => value)) <= put(req, txn, key, value), running(txn), if unfit(&key).is_none();
        event growth(txn: Txn => more: u64, less: u64);
        growth(txn, sum(n), sum(before)) <= offer(txn, key, value), let n = size(&key, &value),
            let before = buffer[txn, key].map_or(0, |value| size(&key, &value));
        event overfull(txn) <= growth(txn, n, before), if weight[txn].unwrap_or(0) + n > room + before;
        objection(req, Refusal::Unfit(full(room))) <= put(req, txn, key, _), overfull(txn), if unfit(&key).is_none();
        buffer(txn, key, value) <+ offer(txn, key, value), !overfull(txn);
        reply put(req) <~ put(req, ..), !objection(req, _);
        refuse put(req, why) <~ objection(req, why);

        // Reads. A transaction's take turns, since each depends on those before.
        event asked(req: Req, txn: Txn, key: String);
        event turn(txn => choose(req)) <= asked(req, txn, _), running(txn);
        event misnamed(req: Req, why: String);
        misnamed(req, why) <= get(req, _, key), let Some(why) = unfit(&key);
        refuse get(req, Refusal::Unfit(why)) <~ misnamed(req, why);
        asked(req, txn, key) <= get(req, txn, key), !misnamed(req, _);
        asked(req, txn, key) <+ asked(req, txn, key), turn(txn, first), if first != req;
        refuse get(req, Refusal::Unknown) <~ asked(req, txn, _), !running(txn);
        reply get(req, Some(value), (0, txn)) <~ asked(req, txn, key), turn(txn, req), buffer(txn, key, value);
        event pick(req: Req, txn: Txn, key: String, version: Version);
        event seek(req: Req, txn: Txn, key: String);
        on asked(req, txn, key), turn(txn, req), !buffer(txn, key, _) {
            pick(req, txn, key, version) <= read(txn, key, version);
            seek(req, txn, key) <= !read(txn, key, _);
        }
        pick(req, txn, key, (0, 0)) <= seek(req, txn, key), !newest(key, _);

        // The newest version nearly always goes with what was read; if not, the newest one that does. If one was read of which this
        // key was written, too, that version goes with it, so an older one is never taken: it is known here as long as it is read.
        event candidate(req: Req, txn: Txn, key: String, version: Version);
        event torn(req: Req, version: Version);
        candidate(req, txn, key, version) <= seek(req, txn, key), newest(key, version);
        candidate(req, txn, key, version) <= seek(req, txn, key), newest(key, top), torn(req, top), wrote(key, version);
        torn(req, v) <= candidate(req, txn, _, v), read(txn, other, seen), wrote(other, v), if seen < v;
        event best(req, txn, key => max(version)) <= candidate(req, txn, key, version), !torn(req, version);
        pick(req, txn, key, version) <= best(req, txn, key, version);
        refuse get(req, Refusal::Again) <~ torn(req, _), !best(req, ..);

        table waits(req: Req => key: String, version: Version);
        on pick(req, txn, key, version) {
            read(txn, key, version) <+;
            waits(req, key, version) <=;
            fetch(key, version) <~;
        }
        event got(req: Req, key: String, version: Version, value: Option<Bytes>);
        got(req, key, version, value) <= fetch.done(key, version, Ok(value)), waits(req, key, version);
        reply get(req, value, version) <~ got(req, _, version, value), if value.is_some() || version.0 == 0;
        // The version was superseded and deleted while this shim did not look; if it is still the newest, storage has lost it.
        refuse get(req, Refusal::Again) <~ got(req, key, version, None), if version.0 > 0, !newest(key, version);
        refuse get(req, Refusal::Storage(lost(&key))) <~ got(req, key, version, None), if version.0 > 0, newest(key, version);
        waits(req, ..) <- got(req, ..);
        table lacks(key: String, version: Version);
        lacks(key, version) <= got(_, key, version, None), if version.0 > 0, newest(key, version);
        lacks(key, version) <- got(_, key, version, Some(_));
        lacks(key, version) <- probe(), lacks(key, version), !newest(key, version);
        view lacking(min(key)) <= lacks(key, _);
        alarm(lost(&key)) <= lacking(key);
        event unread(key: String, version: Version, why: Refusal);
        unread(key, version, Refusal::Unfit(why)) <= fetch.done(key, version, Err(why));
        unread(key, version, Refusal::Storage(why)) <= fetch.failed(key, version, why);
        on unread(key, version, why), waits(req, key, version) {
            refuse get(req, why) <~;
            waits(req, ..) <-;
        }

        // Commits: all versions, and when storage has them the record. Whatever fails is done again from the beginning.
        table committing(txn: Txn => version: Version);
        table awaits(req: Req => txn: Txn);
        table troubled(txn: Txn);
        timer again(txn: Txn) after 1s while troubled(txn);
        timer hopeless(txn: Txn) after give_up while committing(txn, _);
        event stamp(txn: Txn => version: Version);
        event attempt(txn: Txn, version: Version);
        event finished(txn: Txn, version: Version);
        event over(txn: Txn);
        stamp(txn, (later(last, now_ms()), txn)) <= commit(_, txn), running(txn), old clock(last);
        on stamp(txn, version) {
            clock(version.0) <=;
            running(txn) <-;
            committing(txn, version) <+;
            attempt(txn, version) <+;                // then what was put in this tick is in the buffer
        }
        attempt(txn, version) <= again(txn), committing(txn, version);
        event batch(txn: Txn, version: Version => pairs: Vec<(String, Bytes)>);
        batch(txn, version, collect((key, value))) <= attempt(txn, version), buffer(txn, key, value);
        write(version, home[], pairs) <~ batch(_, version, pairs);
        event stored(txn: Txn, version: Version => keys: Vec<String>);
        stored(txn, version, collect(key)) <= write.done((_, txn)), committing(txn, version), buffer(txn, key, _);
        record(version, home[], keys) <~ stored(_, version, keys);
        event recorded(txn: Txn, version: Version => keys: Vec<String>);
        recorded(txn, version, collect(key)) <= record.done((_, txn)), committing(txn, version), buffer(txn, key, _);
        finished(txn, version) <= recorded(txn, version, _);
        finished(txn, version) <= attempt(txn, version), !buffer(txn, _, _);     // it has only read

        troubled(txn) <= write.failed((_, txn), _), committing(txn, _);
        troubled(txn) <= record.failed((_, txn), _), committing(txn, _);
        troubled(txn) <- again(txn);

        awaits(req, txn) <= commit(req, txn), running(txn);
        awaits(req, txn) <= commit(req, txn), committing(txn, _);
        on finished(txn, version), awaits(req, txn) {
            reply commit(req, version.0) <~;
            awaits(req, _) <-;
        }
        on hopeless(txn), !finished(txn, _) {
            over(txn) <=;
            troubled(txn) <-;
        }
        on hopeless(txn), !finished(txn, _), awaits(req, txn) {
            refuse commit(req, Refusal::Storage(String::from("it took no commit; ask for the status"))) <~;
            awaits(req, _) <-;
        }

        event quits(txn: Txn);
        quits(txn) <= abort(_, txn), running(txn), !stamp(txn, _);
        quits(txn) <= overdue(txn), !stamp(txn, _);
        reply abort(req) <~ abort(req, txn), quits(txn);
        refuse abort(req, Refusal::Unknown) <~ abort(req, txn), !quits(txn);
        on quits(txn) {
            running(txn) <-;
            over(txn) <+;                            // then what was put in this tick goes, too
        }
        over(txn) <= finished(txn, _);
        on over(txn) {
            committing(txn, _) <-;
            buffer(txn, ..) <-;
            read(txn, ..) <-;
        }

        // What became of a transaction: its own shim knows whether it goes on, and storage whether it was committed. That, any shim can tell.
        reply is_open(req, true) <~ is_open(req, txn), running(txn);
        reply is_open(req, true) <~ is_open(req, txn), !running(txn), committing(txn, _);
        reply is_open(req, false) <~ is_open(req, txn), !running(txn), !committing(txn, _);
        table doubts(req: Req => txn: Txn, commit: bool);
        event doubt(req: Req, txn: Txn, commit: bool);
        event settled(req: Req, commit: bool, version: Option<Version>);
        doubt(req, txn, false) <= recorded_at(req, txn);
        doubt(req, txn, true) <= commit(req, txn), !running(txn), !committing(txn, _);
        settled(req, commit, Some(version)) <= doubt(req, txn, commit), commits(txn, version, _);
        on doubt(req, txn, commit), !commits(txn, ..) {
            doubts(req, txn, commit) <=;
            find(txn) <~;
        }
        settled(req, commit, version) <= find.done(txn, version), doubts(req, txn, commit);
        reply recorded_at(req, version.map(|v| v.0)) <~ settled(req, false, version);
        reply commit(req, version.0) <~ settled(req, true, Some(version));
        refuse commit(req, Refusal::Unknown) <~ settled(req, true, None);
        doubts(req, ..) <- settled(req, _, _);
        on find.failed(txn, why), doubts(req, txn, commit) {
            refuse recorded_at(req, Refusal::Storage(why)) <~ if !commit;
            refuse commit(req, Refusal::Storage(why)) <~ if commit;
            doubts(req, ..) <-;
        }

        // Other shims need not hear of what is superseded already. The collector hears of all.
        table outbox(version: Version);
        timer gossip every gossip_every;
        outbox(version) <= recorded(_, version, _);
        on gossip(), outbox(version), let (_, txn) = version, commits(txn, _, keys), home(name) {
            tell(name, version, keys, me) @ c <~ collector(c);
            learn(name, version, keys) @ s <~ shim(s), if s != me, !stale(txn, version);
            outbox(version) <-;
        }

        // Superseded: for each of its keys there is a newer version. It stays while somebody has read of it.
        view shown(version) <= newest(_, version);
        view stale(txn, version) <= commits(txn, version, _), !shown(version);
        timer expire(txn: Txn, version: Version) every retention while stale(txn, version);
        on expire(txn, version), !read(_, _, version), !pick(_, _, _, version), !outbox(version) {
            commits(txn, ..) <-;
            wrote(key, version) <- commits(txn, _, keys), for key in keys;
        }
        went(txn, me) @ from <~ may_go(from, (_, txn), _), !commits(txn, ..), !committing(txn, _), !counts(txn);
    }

    at collector {
        table named(=> name: u128);
        table astray(name: u128);
        claim(true) <~ start(_);
        claim(named[].is_none()) <~ look();
        named(max(name)) <+ claim.done(_, Some(name)), !named(_);
        astray(name) <= claim.done(_, now), named(name), if now != Some(name);
        astray(name) <- claim.done(_, Some(name));
        welcome(name) @ s <~ new named(name), shim(s);
        welcome(name) @ s <~ greet(s, _), named(name);
        table apart(who: shim);
        apart(s) <= greet(s, Some(other)), named(name), if other != name;
        apart(s) <- greet(s, found), named(name), if found.unwrap_or(name) == name;
        table greeted(who: shim => at: u64);
        table missing(who: shim);
        timer overdue(who: shim, at: u64) after survey_every * 5 while greeted(who, at);
        greeted(s, 0) <= start(_), shim(s);
        greeted(s, now_ms()) <+ greet(s, _);
        missing(s) <= overdue(s, _), !greet(s, _);
        missing(s) <- greet(s, _);
        view warning(why: String);
        warning(format!("nothing is deleted from storage until shim.{} is back; to do without it, or without empty seats, change `instances`", s.index())) <=
            missing(s);
        view alarm(why: String);
        alarm(String::from(ASTRAY)) <= astray(_);
        alarm(format!("shim.{} has other storage than the collector: see which is right before you restart any", s.index())) <= apart(s), !astray(_);

        table known(txn: Txn => version: Version, keys: Vec<String>);
        table top(key: String, version: Max<Version>);
        var latest(at: Max<u64>);
        event committed(version, keys, by) <= tell(name, version, keys, by), named(name);
        event heard(txn: Txn, version: Version, keys: Vec<String>);
        heard(txn, (at, txn), keys) <= committed((at, txn), keys, _), !old known(txn, ..);
        on heard(txn, version, keys) {
            known(txn, version, keys) <=;
            top(key, version) <= for key in keys;
            latest(version.0) <=;
        }

        // Commits whose shim died before it could tell are in storage. One reader follows the newest records. Another goes through
        // all of them, again and again, a page at a time: storage may take a record long after the time that it bears.
        table cursor(whole: bool => after: Version);
        timer look every survey_every;
        on start(_) {
            cursor(false, (0, 0)) <=;
            cursor(true, (0, 0)) <=;
        }
        survey(name, after, awaits[].unwrap_or_default()) <~ look(), cursor(_, after), named(name);
        event page_of(whole: bool, after: Version, found: Records);
        page_of(whole, after, found) <= survey.done(_, after, _, found, _), cursor(whole, after);
        event moved(whole: bool, to: Version);
        moved(whole, read_on(after, &found, whole, overlap)) <= page_of(whole, after, found);
        cursor(whole, max(to)) <+ moved(whole, to);
        survey(name, last, Vec::new()) <~ page_of(false, _, found), named(name), let Some((last, _)) = found.last().cloned();
        heard(txn, (at, txn), keys) <= page_of(_, _, found), for ((at, txn), keys) in found, !old known(txn, ..);

        // Storage may come back with less than it had acknowledged, and take new commits at once. So whatever a shim has told of is awaited
        // until it was found there; and the newest one always, which shows that it still has those before.
        table awaited(txn: Txn => version: Version);
        awaited(txn, (at, txn)) <= committed((at, txn), _, _);
        awaited(txn, version) <= heard(txn, version, _), latest(at), if version.0 == at;
        awaited(txn, _) <- page_of(_, _, found), for ((at, txn), _) in found, latest(last), if at < last;
        event awaits(=> versions: Vec<Version>);
        awaits(collect(version)) <= look(), awaited(txn, version), !free(txn), latest(last), if version.0 == last || age_ms(now_ms(), version.0) > 5000;

        // A shim tells the others what it has committed, and may die before all have heard. So each is told once more of what still
        // counts, but for the one that said it.
        table untold(txn: Txn);
        table knows(txn: Txn, who: shim);
        untold(txn) <= heard(txn, _, _);
        knows(txn, by) <= committed((_, txn), _, by), !old known(txn, ..);
        on look(), untold(txn), named(name) {
            learn(name, version, keys) @ s <~ known(txn, version, keys), !spare(txn, version), shim(s), !knows(txn, s);
            untold(txn) <-;
            knows(txn, _) <-;
        }

        // What is superseded is deleted once every shim has said that it reads nothing of it any more.
        table left(txn: Txn, by: shim);
        view needed(version) <= top(_, version);
        view spare(txn, version) <= known(txn, version, _), !needed(version);
        timer collect(txn: Txn, version: Version) every remember while spare(txn, version);
        left(txn, by) <= went(txn, by), known(txn, ..);
        view agreed(txn => count(by)) <= left(txn, by);
        view free(txn) <= agreed(txn, n), if n >= shim.len();
        may_go(me, version, keys) @ s <~ collect(txn, version), known(txn, _, keys), shim(s), !left(txn, s);
        event gone(txn: Txn, version: Version);
        gone(txn, version) <= went(txn, _), free(txn), known(txn, version, _);
        gone(txn, version) <= collect(txn, version), free(txn);      // the first attempt has failed
        // With what superseded it: storage that has lost that still needs this one.
        event superseded(txn: Txn, version: Version => by: Vec<Version>);
        superseded(txn, version, collect(last)) <= gone(txn, version), known(txn, _, keys), for key in keys, top(key, last);
        erase(version, keys, by) <~ superseded(txn, version, by), known(txn, _, keys);
        on erase.done((_, txn)) {
            known(txn, ..) <-;
            left(txn, _) <-;
            awaited(txn, _) <-;
        }
        on erase.failed(..) {}                       // it is collected again

        view kept(=> count(txn)) <= known(txn, _, _);
        view spares(=> count(txn)) <= spare(txn, _);
        var commits_heard(n: u64) = 0;
        event came(txn: Txn);
        came(txn) <= committed((_, txn), _, _);
        commits_heard(n + count(txn)) <+ came(txn), commits_heard(n);
        var lag(ms: u64) = 0;                        // how old commits were when they were last heard of
        event delay(ms: u64);
        delay(age_ms(now_ms(), at)) <= committed((at, _), _, _);
        lag(max(ms)) <+ delay(ms);
        table trouble(=> why: String);               // that the last look at storage has met
        event met(why: String);
        met(why) <= survey.failed(_, _, _, why);
        met(why) <= survey.done(_, _, _, _, Some(why));
        met(why) <= claim.failed(_, why), !named(_);
        trouble(max(why)) <+ met(why);
        trouble(_) <- survey.done(..), !met(_);
        reply figures(req, n, kept[].unwrap_or(0), spares[].unwrap_or(0), ms) <~ figures(req), !trouble(_), commits_heard(n), lag(ms);
        refuse figures(req, Refusal::Storage(why)) <~ figures(req), trouble(why);

        // Versions whose transaction never got its record.
        timer clean every 600s;
        sweep(settled_before(now_ms(), last, orphan_age)) <~ clean(), latest(last);
        on sweep.done(..) {}
        on sweep.failed(..) {}

        ghost table erased(version: Version);        // for the invariant only
        erased(version) <= gone(_, version);
    }

    /// Nothing is deleted that a shim would still give to a new reader.
    never too_soon(version) <= erased(version) at _, newest(_, version) at s, ready(_) at s;
    sometimes deleted(version) <= erased(version) at _;
    /// Whoever died amid telling: all shims come to know the same.
    eventually in_step() within 15s <=
        let behind = count(<= newest(key, a) at _, newest(key, b) at _, if a < b),
        let without = count(<= newest(key, _) at _, shim(s), !newest(key, _) at s),
        if behind + without == 0;
}
