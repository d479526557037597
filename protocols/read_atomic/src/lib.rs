//! Read-atomic transactions over storage that has no transactions: a reader never sees part of another transaction's
//! writes.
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

#[doc(hidden)]
pub mod anomalies;
#[doc(hidden)]
pub mod check;
pub mod client;
#[doc(hidden)]
pub mod curves;
mod error;
pub mod http;
#[doc(hidden)]
pub mod overhead;
pub mod service;
pub mod storage;
#[doc(hidden)]
pub mod versions;

use anabranch::Data;
use std::time::Duration;

/// A version of a key: its commit time in microseconds since 1970 (possibly a little later, see [`later`]), and its
/// transaction. `(0, 0)` stands for the value before any transaction, or for an absent key.
pub type Version = (u64, u128);

/// Why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub enum Refusal {
    /// The shim is still loading the commit records, and will accept transactions soon.
    Starting,
    /// The transaction is not open: it has ended, timed out, or was lost when its shim crashed.
    Unknown,
    /// No version of the key is compatible with the transaction's earlier reads. Nothing was written; restart the
    /// transaction.
    Again,
    /// The storage failed. Holds its error message.
    Storage(String),
    /// The key or value is invalid. Holds the reason.
    Unfit(String),
}

/// The status of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// The transaction is open, or is being committed.
    Open,
    /// The transaction committed at this time, and all its writes are visible.
    Committed(u64),
    /// The storage has no commit record. If the shim has just crashed, a commit that was in flight may still arrive.
    Unrecorded,
}

/// Returns a commit time: the clock's time, but later than `known`, the newest known commit. A transaction's version is
/// therefore later than every version that it has read, whatever the clock skew.
pub fn later(known: u64, now_ms: u64) -> u64 {
    now_ms.saturating_mul(1000).max(known.saturating_add(1))
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the time before which no commit is still in flight: `age` before the earlier of the clock and the `newest`
/// known commit. New commits are later than known ones, so a single wrong clock cannot cause a deletion.
pub fn settled_before(now_ms: u64, newest: u64, age: Duration) -> u64 {
    now_ms.saturating_mul(1000).min(newest).saturating_sub(micros(age))
}

/// The age in milliseconds of a commit at time `at`.
pub fn age_ms(now_ms: u64, at: u64) -> u64 {
    now_ms.saturating_sub(at / 1000)
}

/// Returns the cursor for the next page of commit records: the last record in `found`. After an empty page, a full scan
/// (`whole`) restarts from the beginning. A tail scan steps back by `overlap`, to allow for clock skew and slow writes.
pub fn read_on(after: Version, found: &[(Version, Vec<String>)], whole: bool, overlap: Duration) -> Version {
    match found.last() {
        Some((last, _)) => *last,
        None if whole => (0, 0),
        None => (after.0.saturating_sub(micros(overlap)), 0),
    }
}

/// Maximum key length in bytes. Together with its prefix, a key must fit S3's limit on names.
const LONGEST: usize = 900;

/// The reserved prefix of the names that nodes use in the storage.
const OWN: &str = "anabranch";

/// Returns the reason if `key` is invalid on some engine. Such a key is rejected on all engines: a write that the
/// storage never accepts would be retried until the commit times out.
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
        // URL normalization would turn it into a different S3 key.
        "`.` and `..` cannot stand between the slashes of a key".into()
    } else {
        return None;
    };
    Some(why)
}

/// The error message for a committed value that is missing from the storage.
pub fn lost(key: &str) -> String {
    format!(
        "storage accepted a value of {key:?} and has none now: check that all nodes have the same \
         storage; if so, write the key again, or restart all nodes after a crash of storage"
    )
}

/// The alarm of a shim that has not yet found the storage that the collector uses.
pub const SEEKS: &str = "it takes no transactions until it has found the collector's storage: check that the collector is \
     running, that storage responds, and that all nodes are given the same storage";

/// The alarm of a shim that is loading the commit records.
pub const LOADS: &str = "it takes no transactions until it has read from storage what was committed";

/// The alarm of a node whose storage no longer has the identifier that it had at startup.
pub const ASTRAY: &str = "storage is not the one that this node started with: it has lost everything, was exported, or its \
     address leads elsewhere; fix that, or restart all nodes to continue with its present contents";

/// The alarm of a shim whose storage differs from that of most nodes.
pub const APART: &str = "this node has other storage than most nodes: check which is right (ANABRANCH_STORAGE), and restart \
     the nodes that have the wrong one";

/// The alarm of a shim whose storage works, but takes seconds to respond.
pub const SLOW: &str = "storage takes more than 3 s for a read and a write: check the storage and the network path to it; \
     if only this node reports this, stop this node";

/// The bytes that one write counts toward a transaction's size limit, `room`.
pub fn size(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

/// The error message for a transaction that exceeds `room`.
pub fn full(room: u64) -> String {
    format!("a transaction writes at most {room} bytes: commit it, and go on in another one")
}

anabranch::protocol! {
    /// Read-atomic transactions: versions first, then the record that makes all of them visible.
    protocol read_atomic;
    use crate::{APART, ASTRAY, LOADS, Refusal, SEEKS, SLOW, age_ms, full, later, lost, read_on, settled_before, size, unfit};

    type Txn = u128;                                 // generated randomly by the client
    type Version = (u64, u128);                      // (0, 0): the value before any transaction, or none
    type Records = Vec<(Version, Vec<String>)>;

    role shim;
    role collector;
    require collector.len() == 1;
    param lifetime: Duration = 300s;                 // an open transaction is aborted after this time
    param room: u64 = 67108864;                      // size limit of a transaction's writes, in bytes
    param give_up: Duration = 3600s;                 // how long a failing commit is retried
    param gossip_every: Duration = 200ms;
    param retention: Duration = 5s;                  // how long shims keep superseded commits, for long readers
    param remember: Duration = 60s;                  // how long the storage keeps them, for status queries
    // The interval of storage checks and heartbeats.
    param survey_every: Duration = 2s;
    param overlap: Duration = 10s;                   // tolerated clock skew; with more, commits are found late
    // Versions without a commit record are deleted at this age.
    param orphan_age: Duration = 86400s;             // must exceed `give_up`

    request begin(txn: Txn) -> () else Refusal at shim by txn;
    request get(txn: Txn, key: String) -> (value: Option<Bytes>, version: Version) else Refusal at shim by txn;
    request put(txn: Txn, key: String, value: Bytes) -> () else Refusal at shim by txn;
    request commit(txn: Txn) -> (at: u64) else Refusal at shim by txn;
    request abort(txn: Txn) -> () else Refusal at shim by txn;
    request is_open(txn: Txn) -> (yes: bool) at shim by txn;
    // Returns the commit time, if the transaction has a commit record.
    request recorded_at(txn: Txn) -> (time: Option<u64>) else Refusal at shim;
    // Returns statistics.
    request figures() -> (commits: u64, kept: u64, superseded: u64, lag_ms: u64) else Refusal at collector;

    // Calls to the storage; see `versions.rs`. `name` and `home` are the storage's identifier.
    // `attend` is a shim's health check: it reads the identifier, and writes a heartbeat, whose error is `refused`.
    call attend(asked_ms: u64) -> (name: Option<u128>, refused: Option<String>) at shim;
    call fetch(key: String, version: Version) -> (value: Result<Option<Bytes>, String>) at shim;
    call write(version: Version => home: Option<u128>, pairs: Vec<(String, Bytes)>) -> () at shim;
    call record(version: Version => home: Option<u128>, keys: Vec<String>) -> () at shim;
    call list(after: Version) -> (found: Records) at shim;
    call find(txn: Txn) -> (version: Option<Version>) at shim;
    // Reads the identifier. If there is none and `first` is set, creates one.
    call claim(first: bool) -> (name: Option<u128>) at collector;
    // The collector's `list`, which also checks that the `awaited` commit records exist.
    call survey(name: u128, after: Version, awaited: Vec<Version>) -> (found: Records, refused: Option<String>) at collector;
    // Deletes a transaction that is superseded `by` others.
    call erase(version: Version => keys: Vec<String>, by: Vec<Version>) -> () at collector;
    // Deletes old versions that have no commit record.
    call sweep(before: u64) -> (removed: u64) at collector;

    // Heartbeats, which carry the storage identifier: `greet` to the collector, which responds with `welcome`, and
    // `uses` between shims. A starting shim sends `hello` to request `uses` at once.
    message greet(by: shim, name: Option<u128>) to collector;
    message uses(by: shim, name: u128) to shim;
    message welcome(name: u128) to shim;
    message hello(by: shim) to shim;
    // Announce a commit to a shim (`learn`) or the collector (`tell`). `name` identifies the storage with its values.
    message learn(name: u128, version: Version, keys: Vec<String>) to shim;
    message tell(name: u128, version: Version, keys: Vec<String>, by: shim) to collector;
    // Garbage collection: the collector asks a shim to release a transaction (`may_go`), and it confirms (`went`).
    message may_go(from: collector, version: Version, keys: Vec<String>) to shim;
    message went(txn: Txn, by: shim) to collector;

    at shim {
        // --- Commit index ---
        // The commits known to this shim. A commit's keys are added in one tick, so no read sees only some of them.
        table commits(txn: Txn => version: Version, keys: Vec<String>);
        table wrote(key: String, version: Version);
        table newest(key: String, version: Max<Version>);
        // The latest commit time known or issued here.
        var clock(at: Max<u64>);
        event learned(version: Version, keys: Vec<String>);
        // A commit that is added to the index in this tick.
        event fresh(txn: Txn, version: Version, keys: Vec<String>);
        learned(version, keys) <= learn(name, version, keys), home(name);
        fresh(txn, (at, txn), keys) <= learned((at, txn), keys), counts(txn), !old commits(txn, ..);
        fresh(txn, version, keys) <= recorded(txn, version, keys), !old commits(txn, ..);     // even if superseded, for status queries
        on fresh(txn, version, keys) {
            commits(txn, version, keys) <=;
            wrote(key, version) <= for key in keys;
            newest(key, version) <= for key in keys;
            clock(version.0) <=;
        }

        // A commit `counts` if no newer version is known for at least one of its keys. Announcements (`told`) of other
        // commits are ignored, because those may already be deleted.
        event told(version: Version, keys: Vec<String>);
        event counts(txn: Txn);
        told(version, keys) <= learned(version, keys);
        told(version, keys) <= may_go(_, version, keys);
        counts(txn) <= told((_, txn), keys), for key in keys, !old newest(key, _);
        counts(txn) <= told((at, txn), keys), for key in keys, old newest(key, top), if top <= (at, txn);

        // --- Storage identity and health ---
        // The collector gives the storage an identifier. A shim starts once it finds the identifier that the collector
        // sent (`expected`), or any identifier if the collector is down. It accepts transactions only while it keeps
        // finding the same identifier, so that clients otherwise move to another shim.
        table expected(=> name: u128);
        // The identifier that this shim started with.
        table home(=> name: u128);
        // The identifier that the last health check found.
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
        // Holds the error while the storage is unreachable.
        table cut_off(=> why: String);
        cut_off(max(why)) <+ attend.failed(_, why), !attend.done(..);
        cut_off(_) <- attend.done(..);
        timer reprobe every 100ms..1s while cut_off(_);
        attend(now_ms()) <~ reprobe();
        // If shims disagree on the identifier, the majority wins, and the collector breaks a tie.
        // `beside` has the identifier that each peer reported in a recent heartbeat.
        table beside(by: shim => name: u128, since: u64);
        timer outdated(by: shim, since: u64) after survey_every * 3 while beside(by, _, since);
        beside(by, max(name), now_ms()) <+ uses(by, name);
        beside(by, ..) <- outdated(by, _), !uses(by, _);
        // The number of peers that report each identifier.
        view voices(name => count(by)) <= beside(by, name, _);
        view outvoted(name) <= home(name), voices(other, n), let ours = voices[name].unwrap_or(0) + 1,
            if other != name && (n > ours || n == ours && expected[] != Some(name));
        // The reasons why this shim accepts no transactions.
        view unwell(why: String);
        unwell(why) <= cut_off(why);
        unwell(String::from(ASTRAY)) <= home(name), found(now), if now != Some(name), !cut_off(_);
        unwell(String::from(APART)) <= outvoted(name), found(Some(name)), !cut_off(_);
        // The duration of the last health check, and the error of its write, if any.
        var took(ms: u64) = 0;
        var refused(why: Option<String>) = None;
        took(now_ms().saturating_sub(max(asked))) <+ attend.done(asked, ..);
        refused(max(why)) <+ attend.done(_, _, why);
        // The alarms: slow storage, failing writes, `unwell`, storage not yet found (`SEEKS`), and still loading
        // (`LOADS`).
        view alarm(why: String);
        alarm(String::from(SLOW)) <= took(ms), refused(None), !cut_off(_), if ms > 3000;
        alarm(format!("its commits wait, since storage takes no writes: {why}")) <= refused(Some(why)), !cut_off(_);
        alarm(format!("it takes no transactions: {why}")) <= unwell(why);
        alarm(String::from(SEEKS)) <= found(_), !home(_), !cut_off(_);
        alarm(String::from(LOADS)) <= loading(_), !ready(_);

        // --- Startup ---
        // A shim loads all commit records, page by page, before it accepts transactions.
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

        // --- Polling for unannounced commits ---
        // If neither the collector nor some other shim sends heartbeats, no node announces that shim's commits. This
        // shim then polls the storage for them.
        // `welcomed` is set if the collector has responded since the last probe.
        table welcomed(yes: bool);
        // The value of `clock` at the last `welcome` or poll. The next poll starts `overlap` before it.
        var informed(until: u64) = 0;
        welcomed(true) <= welcome(_);
        welcomed(_) <- probe();
        // The number of peers with a recent heartbeat.
        view company(=> count(by)) <= beside(by, _, _);
        // Triggers a poll.
        event alone(until: u64);
        alone(until) <= probe(), ready(_), !welcomed(_), !loading(_), informed(until), if company[].unwrap_or(0) + 1 < shim.len();
        informed(last) <+ welcome(_), clock(last);
        on alone(until), clock(last), let after = read_on((until, 0), &[], false, overlap) {
            informed(last) <+;
            loading(after) <+;
            list(after) <~;
        }

        // --- Open transactions ---
        // Their buffered writes, and the versions that they have read. A crash loses both.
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
        refuse begin(req, Refusal::Unknown) <~ begin(req, txn), ready(_), !unwell(_), !begun(req, txn);      // already committed, or committing

        // --- Writes ---
        // The size of a transaction's buffered writes.
        view weight(txn: Txn => bytes: u64);
        weight(txn, sum(n)) <= buffer(txn, key, value), let n = size(&key, &value);
        // The reason to refuse a `put`.
        event objection(req: Req, why: Refusal);
        objection(req, Refusal::Unknown) <= put(req, txn, _, _), !running(txn);
        objection(req, Refusal::Unfit(why)) <= put(req, txn, key, _), running(txn), let Some(why) = unfit(&key);
        // The writes of this tick. The last write to a key wins, and all of a transaction's writes are checked against
        // `room` together.
        event offer(txn, key => max(req => value)) <= put(req, txn, key, value), running(txn), if unfit(&key).is_none();
        // The bytes that these writes add (`more`) and replace (`less`).
        event growth(txn: Txn => more: u64, less: u64);
        growth(txn, sum(n), sum(before)) <= offer(txn, key, value), let n = size(&key, &value),
            let before = buffer[txn, key].map_or(0, |value| size(&key, &value));
        event overfull(txn) <= growth(txn, n, before), if weight[txn].unwrap_or(0) + n > room + before;
        objection(req, Refusal::Unfit(full(room))) <= put(req, txn, key, _), overfull(txn), if unfit(&key).is_none();
        buffer(txn, key, value) <+ offer(txn, key, value), !overfull(txn);
        reply put(req) <~ put(req, ..), !objection(req, _);
        refuse put(req, why) <~ objection(req, why);

        // --- Reads ---
        // A transaction gets one read per tick (`turn`), because each read depends on the earlier ones. The rest stay
        // in `asked`.
        event asked(req: Req, txn: Txn, key: String);
        event turn(txn => choose(req)) <= asked(req, txn, _), running(txn);
        // A read of an invalid key.
        event misnamed(req: Req, why: String);
        misnamed(req, why) <= get(req, _, key), let Some(why) = unfit(&key);
        refuse get(req, Refusal::Unfit(why)) <~ misnamed(req, why);
        asked(req, txn, key) <= get(req, txn, key), !misnamed(req, _);
        asked(req, txn, key) <+ asked(req, txn, key), turn(txn, first), if first != req;
        refuse get(req, Refusal::Unknown) <~ asked(req, txn, _), !running(txn);
        reply get(req, Some(value), (0, txn)) <~ asked(req, txn, key), turn(txn, req), buffer(txn, key, value);
        // The version chosen for a read.
        event pick(req: Req, txn: Txn, key: String, version: Version);
        // The first read of a key in a transaction, for which a version must be chosen.
        event seek(req: Req, txn: Txn, key: String);
        on asked(req, txn, key), turn(txn, req), !buffer(txn, key, _) {
            pick(req, txn, key, version) <= read(txn, key, version);
            seek(req, txn, key) <= !read(txn, key, _);
        }
        pick(req, txn, key, (0, 0)) <= seek(req, txn, key), !newest(key, _);

        // Choose the newest version that is compatible with the earlier reads, which is nearly always the newest of
        // all. If the transaction has read from a commit that also wrote this key, that commit's version is compatible.
        // An older version is therefore never chosen, because the index keeps a commit while any transaction has read
        // from it.
        event candidate(req: Req, txn: Txn, key: String, version: Version);
        // A candidate that would cause a fractured read: its commit also wrote a key that was read at an older version.
        event torn(req: Req, version: Version);
        candidate(req, txn, key, version) <= seek(req, txn, key), newest(key, version);
        candidate(req, txn, key, version) <= seek(req, txn, key), newest(key, top), torn(req, top), wrote(key, version);
        torn(req, v) <= candidate(req, txn, _, v), read(txn, other, seen), wrote(other, v), if seen < v;
        event best(req, txn, key => max(version)) <= candidate(req, txn, key, version), !torn(req, version);
        pick(req, txn, key, version) <= best(req, txn, key, version);
        refuse get(req, Refusal::Again) <~ torn(req, _), !best(req, ..);

        // Reads that wait for their value from the storage.
        table waits(req: Req => key: String, version: Version);
        on pick(req, txn, key, version) {
            read(txn, key, version) <+;
            waits(req, key, version) <=;
            fetch(key, version) <~;
        }
        event got(req: Req, key: String, version: Version, value: Option<Bytes>);
        got(req, key, version, value) <= fetch.done(key, version, Ok(value)), waits(req, key, version);
        reply get(req, value, version) <~ got(req, _, version, value), if value.is_some() || version.0 == 0;
        // A missing version was superseded and deleted without this shim noticing. If it is still the newest, the
        // storage has lost it.
        refuse get(req, Refusal::Again) <~ got(req, key, version, None), if version.0 > 0, !newest(key, version);
        refuse get(req, Refusal::Storage(lost(&key))) <~ got(req, key, version, None), if version.0 > 0, newest(key, version);
        waits(req, ..) <- got(req, ..);
        // Newest versions that the storage has lost. The alarm names one of their keys.
        table lacks(key: String, version: Version);
        lacks(key, version) <= got(_, key, version, None), if version.0 > 0, newest(key, version);
        lacks(key, version) <- got(_, key, version, Some(_));
        lacks(key, version) <- probe(), lacks(key, version), !newest(key, version);
        view lacking(min(key)) <= lacks(key, _);
        alarm(lost(&key)) <= lacking(key);
        // A failed fetch.
        event unread(key: String, version: Version, why: Refusal);
        unread(key, version, Refusal::Unfit(why)) <= fetch.done(key, version, Err(why));
        unread(key, version, Refusal::Storage(why)) <= fetch.failed(key, version, why);
        on unread(key, version, why), waits(req, key, version) {
            refuse get(req, why) <~;
            waits(req, ..) <-;
        }

        // --- Commit ---
        // Write all versions. Once the storage has acknowledged them, write the commit record. After a failure, retry
        // both.
        table committing(txn: Txn => version: Version);
        // Commit requests that wait for their reply.
        table awaits(req: Req => txn: Txn);
        // Commits whose last attempt failed. `again` retries them, and `hopeless` is their final timeout.
        table troubled(txn: Txn);
        timer again(txn: Txn) after 1s while troubled(txn);
        timer hopeless(txn: Txn) after give_up while committing(txn, _);
        // Assigns the commit's version.
        event stamp(txn: Txn => version: Version);
        event attempt(txn: Txn, version: Version);
        event finished(txn: Txn, version: Version);
        // The transaction has ended, and its state is deleted.
        event over(txn: Txn);
        stamp(txn, (later(last, now_ms()), txn)) <= commit(_, txn), running(txn), old clock(last);
        on stamp(txn, version) {
            clock(version.0) <=;
            running(txn) <-;
            committing(txn, version) <+;
            attempt(txn, version) <+;                // next tick, so that this tick's writes are in the buffer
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
        finished(txn, version) <= attempt(txn, version), !buffer(txn, _, _);     // read-only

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

        // --- Abort ---
        // The transaction is aborted, on request or by timeout. A commit in the same tick takes precedence.
        event quits(txn: Txn);
        quits(txn) <= abort(_, txn), running(txn), !stamp(txn, _);
        quits(txn) <= overdue(txn), !stamp(txn, _);
        reply abort(req) <~ abort(req, txn), quits(txn);
        refuse abort(req, Refusal::Unknown) <~ abort(req, txn), !quits(txn);
        on quits(txn) {
            running(txn) <-;
            over(txn) <+;                            // next tick, so that this tick's writes are deleted too
        }
        over(txn) <= finished(txn, _);
        on over(txn) {
            committing(txn, _) <-;
            buffer(txn, ..) <-;
            read(txn, ..) <-;
        }

        // --- Transaction status ---
        // Only a transaction's own shim knows whether it is open. Any shim can look in the storage for its commit
        // record.
        reply is_open(req, true) <~ is_open(req, txn), running(txn);
        reply is_open(req, true) <~ is_open(req, txn), !running(txn), committing(txn, _);
        reply is_open(req, false) <~ is_open(req, txn), !running(txn), !committing(txn, _);
        // A `doubt` is a request for an outcome: `recorded_at`, or a retried `commit`. `doubts` holds those that wait
        // for the storage, and `settled` has the result.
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

        // --- Gossip ---
        // Announce this shim's commits: all of them to the collector, and those not yet superseded to the other shims.
        table outbox(version: Version);
        timer gossip every gossip_every;
        outbox(version) <= recorded(_, version, _);
        on gossip(), outbox(version), let (_, txn) = version, commits(txn, _, keys), home(name) {
            tell(name, version, keys, me) @ c <~ collector(c);
            learn(name, version, keys) @ s <~ shim(s), if s != me, !stale(txn, version);
            outbox(version) <-;
        }

        // --- Garbage collection ---
        // A commit is `stale` (superseded) once all its keys have newer versions, and `shown` until then. A stale
        // commit stays in the index while any open transaction has read from it.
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
        // --- Storage identity and health ---
        // The identifier that the collector started with. `astray` is set while the storage has a different one, or
        // none.
        table named(=> name: u128);
        table astray(name: u128);
        claim(true) <~ start(_);
        claim(named[].is_none()) <~ look();
        named(max(name)) <+ claim.done(_, Some(name)), !named(_);
        astray(name) <= claim.done(_, now), named(name), if now != Some(name);
        astray(name) <- claim.done(_, Some(name));
        welcome(name) @ s <~ new named(name), shim(s);
        welcome(name) @ s <~ greet(s, _), named(name);
        // Shims that report a different identifier.
        table apart(who: shim);
        apart(s) <= greet(s, Some(other)), named(name), if other != name;
        apart(s) <- greet(s, found), named(name), if found.unwrap_or(name) == name;
        // The time of each shim's last heartbeat. A shim is `missing` once that has timed out.
        table greeted(who: shim => at: u64);
        table missing(who: shim);
        timer overdue(who: shim, at: u64) after survey_every * 5 while greeted(who, at);
        greeted(s, 0) <= start(_), shim(s);
        greeted(s, now_ms()) <+ greet(s, _);
        missing(s) <= overdue(s, _), !greet(s, _);
        missing(s) <- greet(s, _);
        // Garbage collection waits for every member slot ("seat"), including empty ones.
        view warning(why: String);
        warning(format!("nothing is deleted from storage until shim.{} is back: to do without it, or without empty member slots, change `instances`", s.index())) <=
            missing(s);
        // The alarms: the collector's storage has changed, or a shim uses a different storage.
        view alarm(why: String);
        alarm(String::from(ASTRAY)) <= astray(_);
        alarm(format!("shim.{} has other storage than the collector: see which is right before you restart any", s.index())) <= apart(s), !astray(_);

        // --- Commit index ---
        // All commits in the storage, the newest version of each key (`top`), and the latest commit time.
        table known(txn: Txn => version: Version, keys: Vec<String>);
        table top(key: String, version: Max<Version>);
        var latest(at: Max<u64>);
        event committed(version, keys, by) <= tell(name, version, keys, by), named(name);
        // A commit that is added to the index in this tick.
        event heard(txn: Txn, version: Version, keys: Vec<String>);
        heard(txn, (at, txn), keys) <= committed((at, txn), keys, _), !old known(txn, ..);
        on heard(txn, version, keys) {
            known(txn, version, keys) <=;
            top(key, version) <= for key in keys;
            latest(version.0) <=;
        }

        // --- Scanning for unannounced commits ---
        // A shim may crash before it announces a commit. A tail scan follows the newest records. A full scan (`whole`)
        // cycles through all records, a page at a time, because a record may reach the storage long after its commit
        // time.
        table cursor(whole: bool => after: Version);
        // Starts the next `survey` of each scan.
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

        // --- Detecting data loss ---
        // The storage may restart without some acknowledged writes, and accept new commits at once. So an announced
        // commit is `awaited` until a scan has found it. The newest commit is always awaited: it shows that the earlier
        // ones still exist.
        table awaited(txn: Txn => version: Version);
        awaited(txn, (at, txn)) <= committed((at, txn), _, _);
        awaited(txn, version) <= heard(txn, version, _), latest(at), if version.0 == at;
        awaited(txn, _) <- page_of(_, _, found), for ((at, txn), _) in found, latest(last), if at < last;
        // The commits whose records the next `survey` must find.
        event awaits(=> versions: Vec<Version>);
        awaits(collect(version)) <= look(), awaited(txn, version), !free(txn), latest(last), if version.0 == last || age_ms(now_ms(), version.0) > 5000;

        // --- Repeating announcements ---
        // A shim may crash before all peers have received its announcement. So the collector announces each new commit
        // (`untold`) once more, unless it is superseded. It skips the shim that reported the commit (`knows`).
        table untold(txn: Txn);
        table knows(txn: Txn, who: shim);
        untold(txn) <= heard(txn, _, _);
        knows(txn, by) <= committed((_, txn), _, by), !old known(txn, ..);
        on look(), untold(txn), named(name) {
            learn(name, version, keys) @ s <~ known(txn, version, keys), !spare(txn, version), shim(s), !knows(txn, s);
            untold(txn) <-;
            knows(txn, _) <-;
        }

        // --- Garbage collection ---
        // A superseded (`spare`) transaction is deleted once every shim has confirmed that it no longer reads from it.
        // `left` has the shims that have released a transaction. It is `free` once all of them have.
        table left(txn: Txn, by: shim);
        view needed(version) <= top(_, version);
        view spare(txn, version) <= known(txn, version, _), !needed(version);
        timer collect(txn: Txn, version: Version) every remember while spare(txn, version);
        left(txn, by) <= went(txn, by), known(txn, ..);
        view agreed(txn => count(by)) <= left(txn, by);
        view free(txn) <= agreed(txn, n), if n >= shim.len();
        may_go(me, version, keys) @ s <~ collect(txn, version), known(txn, _, keys), shim(s), !left(txn, s);
        // The transaction is to be deleted now.
        event gone(txn: Txn, version: Version);
        gone(txn, version) <= went(txn, _), free(txn), known(txn, version, _);
        gone(txn, version) <= collect(txn, version), free(txn);      // retries a failed deletion
        // `erase` first checks that the superseding commits exist. A storage that has lost them still needs this one.
        event superseded(txn: Txn, version: Version => by: Vec<Version>);
        superseded(txn, version, collect(last)) <= gone(txn, version), known(txn, _, keys), for key in keys, top(key, last);
        erase(version, keys, by) <~ superseded(txn, version, by), known(txn, _, keys);
        on erase.done((_, txn)) {
            known(txn, ..) <-;
            left(txn, _) <-;
            awaited(txn, _) <-;
        }
        on erase.failed(..) {}                       // the `collect` timer retries

        // --- Statistics ---
        view kept(=> count(txn)) <= known(txn, _, _);
        view spares(=> count(txn)) <= spare(txn, _);
        var commits_heard(n: u64) = 0;
        event came(txn: Txn);
        came(txn) <= committed((_, txn), _, _);
        commits_heard(n + count(txn)) <+ came(txn), commits_heard(n);
        var lag(ms: u64) = 0;                        // age of the most recently announced commits
        event delay(ms: u64);
        delay(age_ms(now_ms(), at)) <= committed((at, _), _, _);
        lag(max(ms)) <+ delay(ms);
        table trouble(=> why: String);               // the error of the last storage check
        // A storage error in this tick.
        event met(why: String);
        met(why) <= survey.failed(_, _, _, why);
        met(why) <= survey.done(_, _, _, _, Some(why));
        met(why) <= claim.failed(_, why), !named(_);
        trouble(max(why)) <+ met(why);
        trouble(_) <- survey.done(..), !met(_);
        reply figures(req, n, kept[].unwrap_or(0), spares[].unwrap_or(0), ms) <~ figures(req), !trouble(_), commits_heard(n), lag(ms);
        refuse figures(req, Refusal::Storage(why)) <~ figures(req), trouble(why);

        // --- Orphaned versions ---
        // Delete the versions whose transaction never wrote its commit record.
        timer clean every 600s;
        sweep(settled_before(now_ms(), last, orphan_age)) <~ clean(), latest(last);
        on sweep.done(..) {}
        on sweep.failed(..) {}

        // --- Properties ---
        ghost table erased(version: Version);        // for the invariant only
        erased(version) <= gone(_, version);
    }

    // Safety: no version is deleted while a ready shim still has it as the newest of a key.
    /// Nothing is deleted that a shim would still give to a new reader.
    never too_soon(version) <= erased(version) at _, newest(_, version) at s, ready(_) at s;
    sometimes deleted(version) <= erased(version) at _;
    // Convergence: all shims learn the same newest versions, even if a shim crashes while announcing a commit.
    /// Whoever died amid telling: all shims come to know the same.
    eventually in_step() within 15s <=
        let behind = count(<= newest(key, a) at _, newest(key, b) at _, if a < b),
        let without = count(<= newest(key, _) at _, shim(s), !newest(key, _) at s),
        if behind + without == 0;
}
