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
#[doc(hidden)]
pub mod http;
#[doc(hidden)]
pub mod overhead;
#[doc(hidden)]
pub mod service;
pub mod storage;
#[doc(hidden)]
pub mod versions;

use anabranch::Data;
use std::time::Duration;

/// A version of a key: its commit time in microseconds since 1970 (possibly a little later, see [`commit_time`]), and its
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
pub fn commit_time(known: u64, now_ms: u64) -> u64 {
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
pub fn next_page_cursor(
    after: Version,
    found: &[(Version, Vec<String>)],
    whole: bool,
    overlap: Duration,
) -> Version {
    match found.last() {
        Some((last, _)) => *last,
        None if whole => (0, 0),
        None => (after.0.saturating_sub(micros(overlap)), 0),
    }
}

/// Maximum key length in bytes. Together with its prefix, a key must fit S3's limit on names.
const MAX_KEY_BYTES: usize = 900;

/// The reserved prefix of the names that nodes use in the storage.
const OWN: &str = "anabranch";

/// Returns the reason if `key` is invalid on some engine. Such a key is rejected on all engines: a write that the
/// storage never accepts would be retried until the commit times out.
pub fn key_error(key: &str) -> Option<String> {
    let why = if key.is_empty() {
        "a key has at least one character".into()
    } else if key.len() > MAX_KEY_BYTES {
        format!("a key has at most {MAX_KEY_BYTES} bytes, and this one has {}", key.len())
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
pub fn lost_value_message(key: &str) -> String {
    format!(
        "storage accepted a value of {key:?} and has none now: check that all nodes have the same \
         storage; if so, write the key again, or restart all nodes after a crash of storage"
    )
}

/// The alarm of a shim that has not yet found the storage that the collector uses.
pub const STORAGE_NOT_FOUND: &str = "it takes no transactions until it has found the collector's storage: check that the collector is \
     running, that storage responds, and that all nodes are given the same storage";

/// The alarm of a shim that is loading the commit records.
pub const LOADING_RECORDS: &str =
    "it takes no transactions until it has read from storage what was committed";

/// The alarm of a node whose storage no longer has the identifier that it had at startup.
pub const STORAGE_CHANGED: &str = "storage is not the one that this node started with: it has lost everything, was exported, or its \
     address leads elsewhere; fix that, or restart all nodes to continue with its present contents";

/// The alarm of a shim whose storage differs from that of most nodes.
pub const STORAGE_DIFFERS: &str = "this node has other storage than most nodes: check which is right (ANABRANCH_STORAGE), and restart \
     the nodes that have the wrong one";

/// The alarm of a shim whose storage works, but takes seconds to respond.
pub const STORAGE_SLOW: &str = "storage takes more than 3 s for a read and a write: check the storage and the network path to it; \
     if only this node reports this, stop this node";

/// The bytes that one write counts toward a transaction's size limit, `room`.
pub fn size(key: &str, value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

/// The error message for a transaction that exceeds `room`.
pub fn size_limit_message(room: u64) -> String {
    format!("a transaction writes at most {room} bytes: commit it, and go on in another one")
}

anabranch::protocol! {
    /// Read-atomic transactions: versions first, then the record that makes all of them visible.
    protocol read_atomic;
    use crate::{LOADING_RECORDS, Refusal, STORAGE_CHANGED, STORAGE_DIFFERS, STORAGE_NOT_FOUND, STORAGE_SLOW};
    use crate::{age_ms, commit_time, key_error, lost_value_message, next_page_cursor, settled_before, size, size_limit_message};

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

    // Heartbeats, which carry the storage identifier: `heartbeat` to the collector, which responds with `heartbeat_ack`, and
    // `peer_heartbeat` between shims. A starting shim sends `heartbeat_request` to request `peer_heartbeat` at once.
    message heartbeat(by: shim, name: Option<u128>) to collector;
    message peer_heartbeat(by: shim, name: u128) to shim;
    message heartbeat_ack(name: u128) to shim;
    message heartbeat_request(by: shim) to shim;
    // Announce a commit to a shim (`announce`) or the collector (`report_commit`). `name` identifies the storage with its values.
    message announce(name: u128, version: Version, keys: Vec<String>) to shim;
    message report_commit(name: u128, version: Version, keys: Vec<String>, by: shim) to collector;
    // Garbage collection: the collector asks a shim to release a transaction (`release_request`), and it confirms (`release_ack`).
    message release_request(from: collector, version: Version, keys: Vec<String>) to shim;
    message release_ack(txn: Txn, by: shim) to collector;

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
        event indexed(txn: Txn, version: Version, keys: Vec<String>);
        learned(version, keys) <= announce(name, version, keys), storage_id(name);
        indexed(txn, (at, txn), keys) <= learned((at, txn), keys), is_current(txn), !old commits(txn, ..);
        indexed(txn, version, keys) <= recorded(txn, version, keys), !old commits(txn, ..);     // even if superseded, for status queries
        on indexed(txn, version, keys) {
            commits(txn, version, keys) <=;
            wrote(key, version) <= for key in keys;
            newest(key, version) <= for key in keys;
            clock(version.0) <=;
        }

        // A commit is current (`is_current`) if no newer version is known for at least one of its keys. Announcements (`announced`) of other
        // commits are ignored, because those may already be deleted.
        event announced(version: Version, keys: Vec<String>);
        event is_current(txn: Txn);
        announced(version, keys) <= learned(version, keys);
        announced(version, keys) <= release_request(_, version, keys);
        is_current(txn) <= announced((_, txn), keys), for key in keys, !old newest(key, _);
        is_current(txn) <= announced((at, txn), keys), for key in keys, old newest(key, top), if top <= (at, txn);

        // --- Storage identity and health ---
        // The collector gives the storage an identifier. A shim starts once it finds the identifier that the collector
        // sent (`expected_id`), or any identifier if the collector is down. It accepts transactions only while it keeps
        // finding the same identifier, so that clients otherwise move to another shim.
        table expected_id(=> name: u128);
        // The identifier that this shim started with.
        table storage_id(=> name: u128);
        // The identifier that the last health check found.
        var observed_id(name: Option<u128>) = None;
        timer probe every survey_every;
        heartbeat(me, None) @ c <~ start(_), collector(c);
        expected_id(max(name)) <+ heartbeat_ack(name);
        attend(now_ms()) <~ heartbeat_ack(_), !storage_id(_);
        on probe(), observed_id(now) {
            attend(now_ms()) <~;
            heartbeat(me, now) @ c <~ collector(c);
            peer_heartbeat(me, name) @ s <~ let Some(name) = now, shim(s), if s != me;
        }
        heartbeat_request(me) @ s <~ start(_), shim(s), if s != me;
        peer_heartbeat(me, name) @ s <~ heartbeat_request(s), observed_id(Some(name));
        observed_id(max(name)) <+ attend.done(_, name, _);
        // Holds the error while the storage is unreachable.
        table storage_error(=> why: String);
        storage_error(max(why)) <+ attend.failed(_, why), !attend.done(..);
        storage_error(_) <- attend.done(..);
        timer reprobe every 100ms..1s while storage_error(_);
        attend(now_ms()) <~ reprobe();
        // If shims disagree on the identifier, the majority wins, and the collector breaks a tie.
        // `peer_id` has the identifier that each peer reported in a recent heartbeat.
        table peer_id(by: shim => name: u128, since: u64);
        timer peer_timeout(by: shim, since: u64) after survey_every * 3 while peer_id(by, _, since);
        peer_id(by, max(name), now_ms()) <+ peer_heartbeat(by, name);
        peer_id(by, ..) <- peer_timeout(by, _), !peer_heartbeat(by, _);
        // The number of peers that report each identifier.
        view peer_votes(name => count(by)) <= peer_id(by, name, _);
        view outvoted(name) <= storage_id(name), peer_votes(other, n), let ours = peer_votes[name].unwrap_or(0) + 1,
            if other != name && (n > ours || n == ours && expected_id[] != Some(name));
        // The reasons why this shim accepts no transactions.
        view unavailable(why: String);
        unavailable(why) <= storage_error(why);
        unavailable(String::from(STORAGE_CHANGED)) <= storage_id(name), observed_id(now), if now != Some(name), !storage_error(_);
        unavailable(String::from(STORAGE_DIFFERS)) <= outvoted(name), observed_id(Some(name)), !storage_error(_);
        // The duration of the last health check, and the error of its write, if any.
        var probe_duration(ms: u64) = 0;
        var write_error(why: Option<String>) = None;
        probe_duration(now_ms().saturating_sub(max(asked))) <+ attend.done(asked, ..);
        write_error(max(why)) <+ attend.done(_, _, why);
        // The alarms: slow storage, failing writes, `unavailable`, storage not yet found (`STORAGE_NOT_FOUND`), and still loading
        // (`LOADING_RECORDS`).
        view alarm(why: String);
        alarm(String::from(STORAGE_SLOW)) <= probe_duration(ms), write_error(None), !storage_error(_), if ms > 3000;
        alarm(format!("its commits wait, since storage takes no writes: {why}")) <= write_error(Some(why)), !storage_error(_);
        alarm(format!("it takes no transactions: {why}")) <= unavailable(why);
        alarm(String::from(STORAGE_NOT_FOUND)) <= observed_id(_), !storage_id(_), !storage_error(_);
        alarm(String::from(LOADING_RECORDS)) <= loading(_), !ready(_);

        // --- Startup ---
        // A shim loads all commit records, page by page, before it accepts transactions.
        table ready(yes: bool);
        table loading(after: Version);
        timer reload(after: Version) every 1s..5s while loading(after);
        on attend.done(_, Some(name), _), !storage_id(_), if expected_id[].unwrap_or(name) == name {
            storage_id(max(name)) <+;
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
        // `collector_responded` is set if the collector has responded since the last probe.
        table collector_responded(yes: bool);
        // The value of `clock` at the last `heartbeat_ack` or poll. The next poll starts `overlap` before it.
        var poll_from(until: u64) = 0;
        collector_responded(true) <= heartbeat_ack(_);
        collector_responded(_) <- probe();
        // The number of peers with a recent heartbeat.
        view live_peers(=> count(by)) <= peer_id(by, _, _);
        // Triggers a poll.
        event poll(until: u64);
        poll(until) <= probe(), ready(_), !collector_responded(_), !loading(_), poll_from(until), if live_peers[].unwrap_or(0) + 1 < shim.len();
        poll_from(last) <+ heartbeat_ack(_), clock(last);
        on poll(until), clock(last), let after = next_page_cursor((until, 0), &[], false, overlap) {
            poll_from(last) <+;
            loading(after) <+;
            list(after) <~;
        }

        // --- Open transactions ---
        // Their buffered writes, and the versions that they have read. A crash loses both.
        table running(txn: Txn);
        table buffer(txn: Txn, key: String => value: Bytes);
        table read(txn: Txn, key: String => version: Version);
        timer lifetime_timeout(txn: Txn) after lifetime while running(txn);
        event begun(req: Req, txn: Txn);
        begun(req, txn) <= begin(req, txn), ready(_), !unavailable(_), !old commits(txn, ..), !committing(txn, _);
        running(txn) <= begun(_, txn);
        reply begin(req) <~ begun(req, _);
        refuse begin(req, Refusal::Starting) <~ begin(req, _), !ready(_), !unavailable(_);
        refuse begin(req, Refusal::Storage(why)) <~ begin(req, _), unavailable(why);
        refuse begin(req, Refusal::Unknown) <~ begin(req, txn), ready(_), !unavailable(_), !begun(req, txn);      // already committed, or committing

        // --- Writes ---
        // The size of a transaction's buffered writes.
        view buffered_bytes(txn: Txn => bytes: u64);
        buffered_bytes(txn, sum(n)) <= buffer(txn, key, value), let n = size(&key, &value);
        // The reason to refuse a `put`.
        event put_refusal(req: Req, why: Refusal);
        put_refusal(req, Refusal::Unknown) <= put(req, txn, _, _), !running(txn);
        put_refusal(req, Refusal::Unfit(why)) <= put(req, txn, key, _), running(txn), let Some(why) = key_error(&key);
        // The writes of this tick. The last write to a key wins, and all of a transaction's writes are checked against
        // `room` together.
        event tick_write(txn, key => max(req => value)) <= put(req, txn, key, value), running(txn), if key_error(&key).is_none();
        // The bytes that these writes add (`more`) and replace (`less`).
        event size_change(txn: Txn => more: u64, less: u64);
        size_change(txn, sum(n), sum(before)) <= tick_write(txn, key, value), let n = size(&key, &value),
            let before = buffer[txn, key].map_or(0, |value| size(&key, &value));
        event over_limit(txn) <= size_change(txn, n, before), if buffered_bytes[txn].unwrap_or(0) + n > room + before;
        put_refusal(req, Refusal::Unfit(size_limit_message(room))) <= put(req, txn, key, _), over_limit(txn), if key_error(&key).is_none();
        buffer(txn, key, value) <+ tick_write(txn, key, value), !over_limit(txn);
        reply put(req) <~ put(req, ..), !put_refusal(req, _);
        refuse put(req, why) <~ put_refusal(req, why);

        // --- Reads ---
        // A transaction gets one read per tick (`current_get`), because each read depends on the earlier ones. The rest stay
        // in `pending_get`.
        event pending_get(req: Req, txn: Txn, key: String);
        event current_get(txn => choose(req)) <= pending_get(req, txn, _), running(txn);
        // A read of an invalid key.
        event invalid_get(req: Req, why: String);
        invalid_get(req, why) <= get(req, _, key), let Some(why) = key_error(&key);
        refuse get(req, Refusal::Unfit(why)) <~ invalid_get(req, why);
        pending_get(req, txn, key) <= get(req, txn, key), !invalid_get(req, _);
        pending_get(req, txn, key) <+ pending_get(req, txn, key), current_get(txn, first), if first != req;
        refuse get(req, Refusal::Unknown) <~ pending_get(req, txn, _), !running(txn);
        reply get(req, Some(value), (0, txn)) <~ pending_get(req, txn, key), current_get(txn, req), buffer(txn, key, value);
        // The version chosen for a read.
        event chosen(req: Req, txn: Txn, key: String, version: Version);
        // The first read of a key in a transaction, for which a version must be chosen.
        event first_read(req: Req, txn: Txn, key: String);
        on pending_get(req, txn, key), current_get(txn, req), !buffer(txn, key, _) {
            chosen(req, txn, key, version) <= read(txn, key, version);
            first_read(req, txn, key) <= !read(txn, key, _);
        }
        chosen(req, txn, key, (0, 0)) <= first_read(req, txn, key), !newest(key, _);

        // Choose the newest version that is compatible with the earlier reads, which is nearly always the newest of
        // all. If the transaction has read from a commit that also wrote this key, that commit's version is compatible.
        // An older version is therefore never chosen, because the index keeps a commit while any transaction has read
        // from it.
        event candidate(req: Req, txn: Txn, key: String, version: Version);
        // A candidate that would cause a fractured read: its commit also wrote a key that was read at an older version.
        event fractured(req: Req, version: Version);
        candidate(req, txn, key, version) <= first_read(req, txn, key), newest(key, version);
        candidate(req, txn, key, version) <= first_read(req, txn, key), newest(key, top), fractured(req, top), wrote(key, version);
        fractured(req, v) <= candidate(req, txn, _, v), read(txn, other, seen), wrote(other, v), if seen < v;
        event newest_compatible(req, txn, key => max(version)) <= candidate(req, txn, key, version), !fractured(req, version);
        chosen(req, txn, key, version) <= newest_compatible(req, txn, key, version);
        refuse get(req, Refusal::Again) <~ fractured(req, _), !newest_compatible(req, ..);

        // Reads that wait for their value from the storage.
        table fetching(req: Req => key: String, version: Version);
        on chosen(req, txn, key, version) {
            read(txn, key, version) <+;
            fetching(req, key, version) <=;
            fetch(key, version) <~;
        }
        event fetched(req: Req, key: String, version: Version, value: Option<Bytes>);
        fetched(req, key, version, value) <= fetch.done(key, version, Ok(value)), fetching(req, key, version);
        reply get(req, value, version) <~ fetched(req, _, version, value), if value.is_some() || version.0 == 0;
        // A missing version was superseded and deleted without this shim noticing. If it is still the newest, the
        // storage has lost it.
        refuse get(req, Refusal::Again) <~ fetched(req, key, version, None), if version.0 > 0, !newest(key, version);
        refuse get(req, Refusal::Storage(lost_value_message(&key))) <~ fetched(req, key, version, None), if version.0 > 0, newest(key, version);
        fetching(req, ..) <- fetched(req, ..);
        // Newest versions that the storage has lost. The alarm names one of their keys.
        table lost_version(key: String, version: Version);
        lost_version(key, version) <= fetched(_, key, version, None), if version.0 > 0, newest(key, version);
        lost_version(key, version) <- fetched(_, key, version, Some(_));
        lost_version(key, version) <- probe(), lost_version(key, version), !newest(key, version);
        view lost_key(min(key)) <= lost_version(key, _);
        alarm(lost_value_message(&key)) <= lost_key(key);
        // A failed fetch.
        event fetch_error(key: String, version: Version, why: Refusal);
        fetch_error(key, version, Refusal::Unfit(why)) <= fetch.done(key, version, Err(why));
        fetch_error(key, version, Refusal::Storage(why)) <= fetch.failed(key, version, why);
        on fetch_error(key, version, why), fetching(req, key, version) {
            refuse get(req, why) <~;
            fetching(req, ..) <-;
        }

        // --- Commit ---
        // Write all versions. Once the storage has acknowledged them, write the commit record. After a failure, retry
        // both.
        table committing(txn: Txn => version: Version);
        // Commit requests that wait for their reply.
        table commit_waiters(req: Req => txn: Txn);
        // Commits whose last attempt failed. `retry_commit` retries them, and `commit_timeout` is their final timeout.
        table commit_failed(txn: Txn);
        timer retry_commit(txn: Txn) after 1s while commit_failed(txn);
        timer commit_timeout(txn: Txn) after give_up while committing(txn, _);
        // Assigns the commit's version.
        event assign_version(txn: Txn => version: Version);
        event attempt(txn: Txn, version: Version);
        event finished(txn: Txn, version: Version);
        // The transaction has ended, and its state is deleted.
        event ended(txn: Txn);
        assign_version(txn, (commit_time(last, now_ms()), txn)) <= commit(_, txn), running(txn), old clock(last);
        on assign_version(txn, version) {
            clock(version.0) <=;
            running(txn) <-;
            committing(txn, version) <+;
            attempt(txn, version) <+;                // next tick, so that this tick's writes are in the buffer
        }
        attempt(txn, version) <= retry_commit(txn), committing(txn, version);
        event batch(txn: Txn, version: Version => pairs: Vec<(String, Bytes)>);
        batch(txn, version, collect((key, value))) <= attempt(txn, version), buffer(txn, key, value);
        write(version, storage_id[], pairs) <~ batch(_, version, pairs);
        event versions_written(txn: Txn, version: Version => keys: Vec<String>);
        versions_written(txn, version, collect(key)) <= write.done((_, txn)), committing(txn, version), buffer(txn, key, _);
        record(version, storage_id[], keys) <~ versions_written(_, version, keys);
        event recorded(txn: Txn, version: Version => keys: Vec<String>);
        recorded(txn, version, collect(key)) <= record.done((_, txn)), committing(txn, version), buffer(txn, key, _);
        finished(txn, version) <= recorded(txn, version, _);
        finished(txn, version) <= attempt(txn, version), !buffer(txn, _, _);     // read-only

        commit_failed(txn) <= write.failed((_, txn), _), committing(txn, _);
        commit_failed(txn) <= record.failed((_, txn), _), committing(txn, _);
        commit_failed(txn) <- retry_commit(txn);

        commit_waiters(req, txn) <= commit(req, txn), running(txn);
        commit_waiters(req, txn) <= commit(req, txn), committing(txn, _);
        on finished(txn, version), commit_waiters(req, txn) {
            reply commit(req, version.0) <~;
            commit_waiters(req, _) <-;
        }
        on commit_timeout(txn), !finished(txn, _) {
            ended(txn) <=;
            commit_failed(txn) <-;
        }
        on commit_timeout(txn), !finished(txn, _), commit_waiters(req, txn) {
            refuse commit(req, Refusal::Storage(String::from("it took no commit; ask for the status"))) <~;
            commit_waiters(req, _) <-;
        }

        // --- Abort ---
        // The transaction is aborted, on request or by timeout. A commit in the same tick takes precedence.
        event aborted(txn: Txn);
        aborted(txn) <= abort(_, txn), running(txn), !assign_version(txn, _);
        aborted(txn) <= lifetime_timeout(txn), !assign_version(txn, _);
        reply abort(req) <~ abort(req, txn), aborted(txn);
        refuse abort(req, Refusal::Unknown) <~ abort(req, txn), !aborted(txn);
        on aborted(txn) {
            running(txn) <-;
            ended(txn) <+;                            // next tick, so that this tick's writes are deleted too
        }
        ended(txn) <= finished(txn, _);
        on ended(txn) {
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
        // A `status_query` is a request for an outcome: `recorded_at`, or a retried `commit`. `status_waiters` holds those that wait
        // for the storage, and `status_result` has the result.
        table status_waiters(req: Req => txn: Txn, commit: bool);
        event status_query(req: Req, txn: Txn, commit: bool);
        event status_result(req: Req, commit: bool, version: Option<Version>);
        status_query(req, txn, false) <= recorded_at(req, txn);
        status_query(req, txn, true) <= commit(req, txn), !running(txn), !committing(txn, _);
        status_result(req, commit, Some(version)) <= status_query(req, txn, commit), commits(txn, version, _);
        on status_query(req, txn, commit), !commits(txn, ..) {
            status_waiters(req, txn, commit) <=;
            find(txn) <~;
        }
        status_result(req, commit, version) <= find.done(txn, version), status_waiters(req, txn, commit);
        reply recorded_at(req, version.map(|v| v.0)) <~ status_result(req, false, version);
        reply commit(req, version.0) <~ status_result(req, true, Some(version));
        refuse commit(req, Refusal::Unknown) <~ status_result(req, true, None);
        status_waiters(req, ..) <- status_result(req, _, _);
        on find.failed(txn, why), status_waiters(req, txn, commit) {
            refuse recorded_at(req, Refusal::Storage(why)) <~ if !commit;
            refuse commit(req, Refusal::Storage(why)) <~ if commit;
            status_waiters(req, ..) <-;
        }

        // --- Gossip ---
        // Announce this shim's commits: all of them to the collector, and those not yet superseded to the other shims.
        table outbox(version: Version);
        timer gossip every gossip_every;
        outbox(version) <= recorded(_, version, _);
        on gossip(), outbox(version), let (_, txn) = version, commits(txn, _, keys), storage_id(name) {
            report_commit(name, version, keys, me) @ c <~ collector(c);
            announce(name, version, keys) @ s <~ shim(s), if s != me, !superseded(txn, version);
            outbox(version) <-;
        }

        // --- Garbage collection ---
        // A commit is `superseded` once all its keys have newer versions, and a `live_version` until then. A superseded
        // commit stays in the index while any open transaction has read from it.
        view live_version(version) <= newest(_, version);
        view superseded(txn, version) <= commits(txn, version, _), !live_version(version);
        timer expire(txn: Txn, version: Version) every retention while superseded(txn, version);
        on expire(txn, version), !read(_, _, version), !chosen(_, _, _, version), !outbox(version) {
            commits(txn, ..) <-;
            wrote(key, version) <- commits(txn, _, keys), for key in keys;
        }
        release_ack(txn, me) @ from <~ release_request(from, (_, txn), _), !commits(txn, ..), !committing(txn, _), !is_current(txn);
    }

    at collector {
        // --- Storage identity and health ---
        // The identifier that the collector started with. `storage_changed` is set while the storage has a different one, or
        // none.
        table storage_id(=> name: u128);
        table storage_changed(name: u128);
        claim(true) <~ start(_);
        claim(storage_id[].is_none()) <~ scan();
        storage_id(max(name)) <+ claim.done(_, Some(name)), !storage_id(_);
        storage_changed(name) <= claim.done(_, now), storage_id(name), if now != Some(name);
        storage_changed(name) <- claim.done(_, Some(name));
        heartbeat_ack(name) @ s <~ new storage_id(name), shim(s);
        heartbeat_ack(name) @ s <~ heartbeat(s, _), storage_id(name);
        // Shims that report a different identifier.
        table other_storage(who: shim);
        other_storage(s) <= heartbeat(s, Some(other)), storage_id(name), if other != name;
        other_storage(s) <- heartbeat(s, found), storage_id(name), if found.unwrap_or(name) == name;
        // The time of each shim's last heartbeat. A shim is `missing` once that has timed out.
        table last_heartbeat(who: shim => at: u64);
        table missing(who: shim);
        timer heartbeat_timeout(who: shim, at: u64) after survey_every * 5 while last_heartbeat(who, at);
        last_heartbeat(s, 0) <= start(_), shim(s);
        last_heartbeat(s, now_ms()) <+ heartbeat(s, _);
        missing(s) <= heartbeat_timeout(s, _), !heartbeat(s, _);
        missing(s) <- heartbeat(s, _);
        // Garbage collection waits for every member slot, including empty ones.
        view warning(why: String);
        warning(format!("nothing is deleted from storage until shim.{} is back: to do without it, or without empty member slots, change `instances`", s.index())) <=
            missing(s);
        // The alarms: the collector's storage has changed, or a shim uses a different storage.
        view alarm(why: String);
        alarm(String::from(STORAGE_CHANGED)) <= storage_changed(_);
        alarm(format!("shim.{} has other storage than the collector: see which is right before you restart any", s.index())) <= other_storage(s), !storage_changed(_);

        // --- Commit index ---
        // All commits in the storage, the newest version of each key (`newest_version`), and the latest commit time.
        table known(txn: Txn => version: Version, keys: Vec<String>);
        table newest_version(key: String, version: Max<Version>);
        var latest(at: Max<u64>);
        event committed(version, keys, by) <= report_commit(name, version, keys, by), storage_id(name);
        // A commit that is added to the index in this tick.
        event indexed(txn: Txn, version: Version, keys: Vec<String>);
        indexed(txn, (at, txn), keys) <= committed((at, txn), keys, _), !old known(txn, ..);
        on indexed(txn, version, keys) {
            known(txn, version, keys) <=;
            newest_version(key, version) <= for key in keys;
            latest(version.0) <=;
        }

        // --- Scanning for unannounced commits ---
        // A shim may crash before it announces a commit. A tail scan follows the newest records. A full scan (`whole`)
        // cycles through all records, a page at a time, because a record may reach the storage long after its commit
        // time.
        table cursor(whole: bool => after: Version);
        // Starts the next `survey` of each scan.
        timer scan every survey_every;
        on start(_) {
            cursor(false, (0, 0)) <=;
            cursor(true, (0, 0)) <=;
        }
        survey(name, after, awaited_versions[].unwrap_or_default()) <~ scan(), cursor(_, after), storage_id(name);
        event page_of(whole: bool, after: Version, found: Records);
        page_of(whole, after, found) <= survey.done(_, after, _, found, _), cursor(whole, after);
        event next_cursor(whole: bool, to: Version);
        next_cursor(whole, next_page_cursor(after, &found, whole, overlap)) <= page_of(whole, after, found);
        cursor(whole, max(to)) <+ next_cursor(whole, to);
        survey(name, last, Vec::new()) <~ page_of(false, _, found), storage_id(name), let Some((last, _)) = found.last().cloned();
        indexed(txn, (at, txn), keys) <= page_of(_, _, found), for ((at, txn), keys) in found, !old known(txn, ..);

        // --- Detecting data loss ---
        // The storage may restart without some acknowledged writes, and accept new commits at once. So an announced
        // commit is `awaited` until a scan has found it. The newest commit is always awaited: it shows that the earlier
        // ones still exist.
        table awaited(txn: Txn => version: Version);
        awaited(txn, (at, txn)) <= committed((at, txn), _, _);
        awaited(txn, version) <= indexed(txn, version, _), latest(at), if version.0 == at;
        awaited(txn, _) <- page_of(_, _, found), for ((at, txn), _) in found, latest(last), if at < last;
        // The commits whose records the next `survey` must find.
        event awaited_versions(=> versions: Vec<Version>);
        awaited_versions(collect(version)) <= scan(), awaited(txn, version), !released(txn), latest(last), if version.0 == last || age_ms(now_ms(), version.0) > 5000;

        // --- Repeating announcements ---
        // A shim may crash before all peers have received its announcement. So the collector announces each new commit
        // (`unannounced`) once more, unless it is superseded. It skips the shim that reported the commit (`reporter`).
        table unannounced(txn: Txn);
        table reporter(txn: Txn, who: shim);
        unannounced(txn) <= indexed(txn, _, _);
        reporter(txn, by) <= committed((_, txn), _, by), !old known(txn, ..);
        on scan(), unannounced(txn), storage_id(name) {
            announce(name, version, keys) @ s <~ known(txn, version, keys), !superseded(txn, version), shim(s), !reporter(txn, s);
            unannounced(txn) <-;
            reporter(txn, _) <-;
        }

        // --- Garbage collection ---
        // A `superseded` transaction is deleted once every shim has confirmed that it no longer reads from it.
        // `released_by` has the shims that have released a transaction. It is `released` once all of them have.
        table released_by(txn: Txn, by: shim);
        view live_version(version) <= newest_version(_, version);
        view superseded(txn, version) <= known(txn, version, _), !live_version(version);
        timer gc_attempt(txn: Txn, version: Version) every remember while superseded(txn, version);
        released_by(txn, by) <= release_ack(txn, by), known(txn, ..);
        view release_count(txn => count(by)) <= released_by(txn, by);
        view released(txn) <= release_count(txn, n), if n >= shim.len();
        release_request(me, version, keys) @ s <~ gc_attempt(txn, version), known(txn, _, keys), shim(s), !released_by(txn, s);
        // The transaction is to be deleted now.
        event deletable(txn: Txn, version: Version);
        deletable(txn, version) <= release_ack(txn, _), released(txn), known(txn, version, _);
        deletable(txn, version) <= gc_attempt(txn, version), released(txn);      // retries a failed deletion
        // `erase` first checks that the superseding commits exist. A storage that has lost them still needs this one.
        event superseded_by(txn: Txn, version: Version => by: Vec<Version>);
        superseded_by(txn, version, collect(last)) <= deletable(txn, version), known(txn, _, keys), for key in keys, newest_version(key, last);
        erase(version, keys, by) <~ superseded_by(txn, version, by), known(txn, _, keys);
        on erase.done((_, txn)) {
            known(txn, ..) <-;
            released_by(txn, _) <-;
            awaited(txn, _) <-;
        }
        on erase.failed(..) {}                       // `gc_attempt` retries

        // --- Statistics ---
        view commit_count(=> count(txn)) <= known(txn, _, _);
        view superseded_count(=> count(txn)) <= superseded(txn, _);
        var commits_announced(n: u64) = 0;
        event announcement(txn: Txn);
        announcement(txn) <= committed((_, txn), _, _);
        commits_announced(n + count(txn)) <+ announcement(txn), commits_announced(n);
        var lag(ms: u64) = 0;                        // age of the most recently announced commits
        event delay(ms: u64);
        delay(age_ms(now_ms(), at)) <= committed((at, _), _, _);
        lag(max(ms)) <+ delay(ms);
        table storage_error(=> why: String);               // the error of the last storage check
        // A storage error in this tick.
        event new_error(why: String);
        new_error(why) <= survey.failed(_, _, _, why);
        new_error(why) <= survey.done(_, _, _, _, Some(why));
        new_error(why) <= claim.failed(_, why), !storage_id(_);
        storage_error(max(why)) <+ new_error(why);
        storage_error(_) <- survey.done(..), !new_error(_);
        reply figures(req, n, commit_count[].unwrap_or(0), superseded_count[].unwrap_or(0), ms) <~ figures(req), !storage_error(_), commits_announced(n), lag(ms);
        refuse figures(req, Refusal::Storage(why)) <~ figures(req), storage_error(why);

        // --- Orphaned versions ---
        // Delete the versions whose transaction never wrote its commit record.
        timer sweep_timer every 600s;
        sweep(settled_before(now_ms(), last, orphan_age)) <~ sweep_timer(), latest(last);
        on sweep.done(..) {}
        on sweep.failed(..) {}

        // --- Properties ---
        ghost table erased(version: Version);        // for the invariant only
        erased(version) <= deletable(_, version);
    }

    // Safety: no version is deleted while a ready shim still has it as the newest of a key.
    /// Nothing is deleted that a shim would still give to a new reader.
    never deleted_while_newest(version) <= erased(version) at _, newest(_, version) at s, ready(_) at s;
    sometimes deleted(version) <= erased(version) at _;
    /// All shims learn the same newest versions, even if one crashes while announcing a commit.
    eventually converged() within 15s <=
        let behind = count(<= newest(key, a) at _, newest(key, b) at _, if a < b),
        let without = count(<= newest(key, _) at _, shim(s), !newest(key, _) at s),
        if behind + without == 0;
}
