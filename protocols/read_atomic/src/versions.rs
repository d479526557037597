//! The layout of the data in the storage, and the functions that the rules call.
//!
//! | Name | Value | Written |
//! |---|---|---|
//! | `anabranch/data/VERSION/KEY` | a version of a key | when its transaction commits |
//! | `anabranch/commit/VERSION` | the keys that the transaction wrote | after all its versions; this is the commit point |
//! | `anabranch/name` | the storage's random identifier, which nodes compare | when a collector finds none |
//! | `anabranch/void` | the commits in flight during an export, whose records are ignored | by [`Versions::export`] |
//! | `anabranch/shims` | empty: a heartbeat that shows an export that shims are running | every few seconds |
//! | `anabranch/alive` | the ID of the running collector: a heartbeat, and a test of writes | every few seconds |
//! | `KEY` | the value before any transaction | only by [`Versions::export`] |
//!
//! `VERSION` is the commit time and the transaction ID in hexadecimal, so names sort by time. Versions and commit
//! records are written once and never changed, which is why any engine works.

use crate::error::with_source;
use crate::storage::{OWN, Storage};
use crate::{STORAGE_CHANGED, Version, micros};
use anabranch::calls::{Function, equip};
use anabranch::core::node::Protocol;
use anabranch::{Bytes, Data};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Commit records, in version order.
pub type Records = Vec<(Version, Vec<String>)>;

/// Number of records read per page.
const PAGE: usize = 1000;
/// An export halves its batch size when a batch of values exceeds this many bytes.
const EXPORT_BATCH_BYTES: usize = 4 << 20;

/// See [`Versions::survey`].
fn alive() -> String {
    format!("{OWN}alive")
}

/// See [`Versions::claim`].
fn name() -> String {
    format!("{OWN}name")
}

/// Parses the storage's identifier.
fn parse_storage_id(value: Option<Bytes>) -> io::Result<Option<u128>> {
    let Some(text) = value else { return Ok(None) };
    let number = std::str::from_utf8(&text).ok().and_then(|text| u128::from_str_radix(text, 16).ok());
    let wrong =
        || format!("{} holds no name that a node has written: delete it, and restart all nodes", name());
    number.map(Some).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, wrong()))
}

/// See [`Versions::close`].
fn void() -> String {
    format!("{OWN}void")
}

/// The names of the heartbeats that the collector and the shims write.
fn heartbeat_names() -> [String; 2] {
    [alive(), format!("{OWN}shims")]
}

/// The collector writes its heartbeat once per this many surveys, because it starts two surveys at a time.
const SURVEYS_PER_HEARTBEAT: u64 = 2;

/// After this time, a commit without a record is no longer in flight. It matches the nodes' default `orphan_age`.
const SETTLED: Duration = Duration::from_secs(86400);

/// See [`Versions::shared`]. Two collectors overwrite each other's heartbeat, so not every survey sees the other's.
const SURVEYS_UNTIL_GONE: u64 = 3 * SURVEYS_PER_HEARTBEAT;

/// A running node renews its heartbeat within this time.
const HEARTBEAT_TTL: Duration = Duration::from_secs(5);

const SHARED: &str = "another service, or another deployment, uses this storage, and each deletes what the other still reads: stop one of them";

/// Maximum number of commit records whose existence one survey checks.
const MAX_AWAITED: usize = 100;

fn commits() -> String {
    format!("{OWN}commit/")
}

fn data() -> String {
    format!("{OWN}data/")
}

/// Concatenates `OWN`, `directory`, the version and `rest`. Every commit needs such names, and `format!` is several times
/// slower.
fn versioned(directory: &str, (at, txn): Version, rest: [&str; 2]) -> String {
    let mut text = [b'-'; 49];
    hex::encode_to_slice(at.to_be_bytes(), &mut text[..16]).expect("8 bytes have 16 digits");
    hex::encode_to_slice(txn.to_be_bytes(), &mut text[17..]).expect("16 bytes have 32 digits");
    [OWN, directory, str::from_utf8(&text).expect("they are digits"), rest[0], rest[1]].concat()
}

fn version(text: &str) -> Option<Version> {
    let (at, txn) = text.get(..49)?.split_once('-')?;
    Some((u64::from_str_radix(at, 16).ok()?, u128::from_str_radix(txn, 16).ok()?))
}

fn record_name(version: Version) -> String {
    versioned("commit/", version, ["", ""])
}

fn data_name(key: &str, version: Version) -> String {
    if version.0 == 0 { key.to_string() } else { versioned("data/", version, ["/", key]) }
}

/// Versions and commit records over an engine, with a cache.
pub struct Versions {
    storage: Arc<dyn Storage>,
    cache: Mutex<Cache>,
    /// The number of cache hits, and of all reads.
    reads: [AtomicU64; 2],
    writes: AtomicU64,
    surveys: AtomicU64,
    /// The ID that the collector writes under [`alive`].
    me: Bytes,
    /// The storage identifier at a shim's last successful heartbeat, and when that heartbeat began.
    heartbeat: Mutex<Option<(u128, Instant)>>,
    /// Whether an acknowledged commit was found missing.
    commit_missing: AtomicBool,
    /// Whether another service has ever been seen on this storage.
    saw_other_service: AtomicBool,
    /// Whether data loss has been logged.
    lost: AtomicBool,
    /// Number of further surveys without another service's heartbeat until that service counts as gone.
    shared: AtomicU64,
}

/// A guard that counts an operation as in flight until it is dropped.
struct InFlight<'a>(&'a AtomicU64);

impl InFlight<'_> {
    fn new(count: &AtomicU64) -> InFlight<'_> {
        count.fetch_add(1, Ordering::Relaxed);
        InFlight(count)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns `why` as an error, and logs it only the first time.
fn log_once(logged: &AtomicBool, why: String) -> io::Error {
    if !logged.swap(true, Ordering::Relaxed) {
        tracing::error!("{why}");
    }
    io::Error::other(why)
}

/// Counters of storage activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Number of versions read since the start.
    pub reads: u64,
    /// Number of those reads that the cache served.
    pub(crate) hits: u64,
    /// Number of commits currently waiting for the storage.
    pub writes: u64,
}

/// A cache with two generations: when the young one is full, the old one is dropped. Versions are immutable, so never
/// stale.
struct Cache {
    young: HashMap<String, Bytes>,
    old: HashMap<String, Bytes>,
    /// The size of the young generation in bytes. `capacity` is its limit.
    size: usize,
    capacity: usize,
}

impl Cache {
    fn get(&mut self, name: &str) -> Option<Bytes> {
        if let Some(value) = self.young.get(name) {
            return Some(value.clone());
        }
        let value = self.old.remove(name)?;
        self.put(name.to_string(), value.clone());
        Some(value)
    }

    fn put(&mut self, name: String, value: Bytes) {
        let size = name.len() + value.len();
        if size > self.capacity {
            return;
        }
        if self.size + size > self.capacity {
            self.old = std::mem::take(&mut self.young);
            self.size = 0;
        }
        if self.young.insert(name, value).is_none() {
            self.size += size;
        }
    }

    fn forget(&mut self, name: &str) {
        self.old.remove(name);
        if let Some(value) = self.young.remove(name) {
            self.size -= name.len() + value.len();
        }
    }
}

impl Versions {
    /// Wraps `storage`, with a cache of `cache` bytes for values that are read or written.
    pub fn new(storage: Arc<dyn Storage>, cache: usize) -> Versions {
        let cache = Cache { young: HashMap::new(), old: HashMap::new(), size: 0, capacity: cache / 2 };
        Versions {
            storage,
            cache: Mutex::new(cache),
            reads: Default::default(),
            writes: AtomicU64::new(0),
            surveys: AtomicU64::new(0),
            me: format!("{:016x}", RandomState::new().hash_one(0)).into(),
            heartbeat: Mutex::default(),
            commit_missing: AtomicBool::new(false),
            saw_other_service: AtomicBool::new(false),
            lost: AtomicBool::new(false),
            shared: AtomicU64::new(0),
        }
    }

    /// Returns the error for data loss in the storage. It is logged only once, because only a restart helps.
    fn data_loss(&self, what: &str) -> io::Error {
        let why = format!(
            "storage has lost {what}: if all nodes use the right storage, restart them, so that they \
             read its present contents"
        );
        log_once(&self.lost, why)
    }

    /// The error with which the storage currently rejects some commits, if any.
    pub fn trouble(&self) -> Option<String> {
        self.storage.trouble()
    }

    /// Returns the current counters.
    pub fn counts(&self) -> Counts {
        let [hits, reads] = [0, 1].map(|i| self.reads[i].load(Ordering::Relaxed));
        Counts { reads, hits, writes: self.writes.load(Ordering::Relaxed) }
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads commit records through the cache, because the collector scans all of them repeatedly.
    async fn records(&self, names: &[String]) -> io::Result<Vec<Option<Bytes>>> {
        let cached: Vec<_> = {
            let mut cache = self.cache();
            names.iter().map(|name| cache.get(name)).collect()
        };
        let missing = names.iter().zip(&cached).filter(|(_, value)| value.is_none());
        let missing: Vec<String> = missing.map(|(name, _)| name.clone()).collect();
        let read = if missing.is_empty() { Vec::new() } else { self.storage.read(missing).await? };
        let (mut read, mut cache) = (read.into_iter(), self.cache());
        let value = |(name, cached): (&String, Option<Bytes>)| {
            cached.or_else(|| {
                let value = read.next().flatten()?;
                cache.put(name.clone(), value.clone());
                Some(value)
            })
        };
        Ok(names.iter().zip(cached).map(value).collect())
    }

    /// Reads the storage's identifier, if it has one.
    pub async fn name(&self) -> io::Result<Option<u128>> {
        parse_storage_id(self.storage.read(vec![name()]).await?.pop().flatten())
    }

    /// Reads the identifier for the collector. If there is none and `first` is set, creates one.
    pub async fn claim(&self, first: bool) -> io::Result<Option<u128>> {
        let found = self.name().await?;
        if found.is_some() || !first {
            return Ok(found);
        }
        self.storage.write(vec![(name(), self.me.clone())]).await?;
        self.name().await
    }

    /// Reads the identifier for a shim, and writes the shim's heartbeat. Also returns the error of that write, if any:
    /// a full storage, for example, can still be read.
    pub async fn attend(&self) -> io::Result<(Option<u128>, Option<String>)> {
        let (began, [_, shims]) = (Instant::now(), heartbeat_names());
        let Some(name) = self.name().await? else { return Ok((None, None)) };
        let heartbeat = self.storage.write(vec![(shims, Bytes::default())]).await;
        if heartbeat.is_ok() {
            *self.heartbeat.lock().unwrap_or_else(PoisonError::into_inner) = Some((name, began));
        }
        Ok((Some(name), heartbeat.err().map(|error| error.to_string())))
    }

    /// Fails unless the storage has the identifier `home`: it may have been exported while this process was paused or
    /// partitioned. Skips the read after a recent heartbeat, because an export waits for heartbeats to expire.
    async fn check_identity(&self, home: Option<u128>) -> io::Result<()> {
        let heartbeat = *self.heartbeat.lock().unwrap_or_else(PoisonError::into_inner);
        let is_recent =
            heartbeat.is_some_and(|(name, at)| Some(name) == home && at.elapsed() < HEARTBEAT_TTL);
        if is_recent || self.name().await? == home { Ok(()) } else { Err(io::Error::other(STORAGE_CHANGED)) }
    }

    /// Reads the commits that an export has invalidated. Their records are ignored.
    async fn void(&self) -> io::Result<Vec<Version>> {
        let Some(value) = self.storage.read(vec![void()]).await?.pop().flatten() else {
            return Ok(Vec::new());
        };
        Vec::decode_all(&value).map_err(|error| {
            let message = format!("{} holds nothing that an export has written: {error}", void());
            with_source(io::ErrorKind::InvalidData, message, error)
        })
    }

    /// Reads a version of a key. Version 0 is not cached, because other programs may change the plain key.
    pub async fn fetch(&self, key: String, version: Version) -> io::Result<Option<Bytes>> {
        let name = data_name(&key, version);
        self.reads[1].fetch_add(1, Ordering::Relaxed);
        let cached = if version.0 > 0 { self.cache().get(&name) } else { None };
        if let Some(value) = cached {
            self.reads[0].fetch_add(1, Ordering::Relaxed);
            return Ok(Some(value));
        }
        let value = self.storage.read(vec![name.clone()]).await?.pop().flatten();
        if let Some(value) = value.clone().filter(|_| version.0 > 0) {
            self.cache().put(name, value);
        }
        Ok(value)
    }

    /// Writes a transaction's versions, if the storage has the identifier `home`. They are invisible until its record
    /// exists.
    pub async fn write(
        &self,
        version: Version,
        home: Option<u128>,
        pairs: Vec<(String, Bytes)>,
    ) -> io::Result<()> {
        let _in_flight = InFlight::new(&self.writes);
        self.check_identity(home).await?;
        let entries: Vec<_> =
            pairs.into_iter().map(|(key, value)| (data_name(&key, version), value)).collect();
        self.storage
            .change(entries.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect())
            .await?;
        let mut cache = self.cache();
        entries.into_iter().for_each(|(name, value)| cache.put(name, value));
        Ok(())
    }

    /// Writes a transaction's commit record. This is the commit point.
    pub async fn record(&self, version: Version, home: Option<u128>, keys: Vec<String>) -> io::Result<()> {
        let _in_flight = InFlight::new(&self.writes);
        let mut value = Vec::new();
        keys.encode(&mut value);
        let (name, value) = (record_name(version), Bytes::from(value));
        self.check_identity(home).await?;
        self.storage.change(vec![(name.clone(), Some(value.clone()))]).await?;
        // Checks again: an export that did not see this record has invalidated the commit.
        self.check_identity(home).await?;
        self.cache().put(name, value);
        if self.storage.faltered() { self.rewrite_missing(version, &keys).await } else { Ok(()) }
    }

    /// Rewrites a commit's missing versions from the cache. A server that does not fsync each write may have crashed
    /// between the versions and the record, and a record without its versions would hide older values permanently.
    async fn rewrite_missing(&self, version: Version, keys: &[String]) -> io::Result<()> {
        let names: Vec<String> = keys.iter().map(|key| data_name(key, version)).collect();
        let found = self.storage.read(names.clone()).await?;
        let missing = names.into_iter().zip(found).filter(|(_, value)| value.is_none());
        let again: Vec<_> =
            missing.filter_map(|(name, _)| self.cache().get(&name).map(|v| (name, v))).collect();
        if again.is_empty() { Ok(()) } else { self.storage.write(again).await }
    }

    /// Returns the next page of commit records after `after`. The page is empty only if there are no more.
    pub async fn list(&self, after: Version) -> io::Result<Records> {
        let mut after = record_name(after);
        loop {
            let names = self.storage.list(commits(), after, PAGE).await?;
            let Some(last) = names.last() else { return Ok(Vec::new()) };
            after = last.clone();
            let values = self.records(&names).await?;
            let mut found = Vec::new();
            for (name, value) in names.iter().zip(values) {
                // The record may have been deleted since the listing.
                let Some(value) = value else { continue };
                // Skipping a corrupt record could cause a fractured read, so listing fails until an operator
                // intervenes.
                found.push(read_record(name, &value).inspect_err(|error| tracing::error!("{error}"))?);
            }
            let void = self.void().await?;
            found.retain(|(version, _)| !void.contains(version));
            if !found.is_empty() {
                return Ok(found);
            }
        }
    }

    /// The collector's periodic [`list`](Self::list), which also checks that the storage accepts writes and has lost no
    /// commits. The records of `awaited`, given oldest first, must exist.
    ///
    /// A write error is returned beside the records, and does not fail the call, because garbage collection may fix it.
    pub async fn survey(
        &self,
        home: u128,
        after: Version,
        awaited: Vec<Version>,
    ) -> io::Result<(Records, Option<String>)> {
        let awaited = awaited.into_iter().take(MAX_AWAITED).map(record_name);
        let mut found = self.storage.read(awaited.chain([alive(), name()]).collect()).await?;
        // Records missing from a different storage are not a loss: the right storage may come back.
        if parse_storage_id(found.pop().flatten())? != Some(home) {
            return Err(io::Error::other(STORAGE_CHANGED));
        }
        let last = found.pop().flatten();
        // A storage that restarts empty, or from an older copy, does not report that, and nodes would keep using their
        // indexes. The flag is never cleared, because later commits do not restore the lost ones.
        self.commit_missing.fetch_or(found.contains(&None), Ordering::Relaxed);
        let commit_missing = self.commit_missing.load(Ordering::Relaxed);
        // The counter advances only after the heartbeat is written, so every survey retries a failed heartbeat.
        let surveys = self.surveys.load(Ordering::Relaxed);
        // After a loss, heartbeats continue only if another service was seen. It is the likely cause, and is reported
        // while it runs.
        let writes_heartbeat = !commit_missing || self.saw_other_service.load(Ordering::Relaxed);
        if surveys.is_multiple_of(SURVEYS_PER_HEARTBEAT)
            && writes_heartbeat
            && let Err(error) = self.storage.write(vec![(alive(), self.me.clone())]).await
        {
            return Ok((self.list(after).await?, Some(error.to_string())));
        }
        self.surveys.fetch_add(1, Ordering::Relaxed);
        // The first surveys are exempt, because an older copy of the storage holds the heartbeat of an earlier
        // collector.
        let others =
            surveys > SURVEYS_PER_HEARTBEAT && writes_heartbeat && last.is_some_and(|last| last != self.me);
        self.saw_other_service.fetch_or(others, Ordering::Relaxed);
        let before = self.shared.load(Ordering::Relaxed);
        let left = if others { SURVEYS_UNTIL_GONE } else { before.saturating_sub(1) };
        self.shared.store(left, Ordering::Relaxed);
        match (before, left) {
            (0, 0) => {}
            (_, 0) => tracing::info!("nobody else uses this storage any more"),
            (before, _) => {
                if before == 0 {
                    tracing::error!("{SHARED}");
                }
                return Err(io::Error::other(SHARED));
            }
        }
        match (commit_missing, writes_heartbeat) {
            (false, _) => Ok((self.list(after).await?, None)),
            (true, true) => {
                Err(self.data_loss("transactions, which another service that used it may have deleted"))
            }
            (true, false) => {
                Err(self
                    .data_loss("transactions that it had acknowledged, or a node uses a copy of the storage"))
            }
        }
    }

    /// Returns the version that `txn` committed, if it has a commit record.
    ///
    /// # Errors
    /// If there is no record and the storage accepts no writes. The record may then be among the writes that the
    /// storage is holding back, for example while it waits for a standby.
    pub async fn find(&self, txn: u128) -> io::Result<Option<Version>> {
        let (_, refused) = self.attend().await?;
        let mut after = commits();
        loop {
            let names = self.storage.list(commits(), after, PAGE).await?;
            let Some(last) = names.last() else {
                return refused.map_or(Ok(None), |why| Err(io::Error::other(why)));
            };
            let mut versions = names.iter().filter_map(|name| version(name.strip_prefix(&commits())?));
            if let Some(found) = versions.rfind(|version| version.1 == txn) {
                // The order matters: an export deletes the identifier before it decides which commits to invalidate.
                self.name().await?.ok_or_else(|| io::Error::other(STORAGE_CHANGED))?;
                if !self.void().await?.contains(&found) {
                    return Ok(Some(found));
                }
            }
            after = last.clone();
        }
    }

    /// Deletes a transaction that the commits `by` supersede. The record goes last, so an interrupted deletion is found
    /// again.
    ///
    /// # Errors
    /// If a record of `by` is missing. A storage that lost acknowledged writes in a crash or failover may have only
    /// this transaction, and deleting it would leave its keys without a value.
    pub async fn erase(&self, version: Version, keys: Vec<String>, by: Vec<Version>) -> io::Result<()> {
        let successors: BTreeSet<String> = by.into_iter().map(record_name).collect();
        if self.storage.read(successors.into_iter().collect()).await?.contains(&None) {
            return Err(self.data_loss("transactions that it had acknowledged"));
        }
        let record = record_name(version);
        let names: Vec<String> = keys.iter().map(|key| data_name(key, version)).collect();
        names.iter().chain([&record]).for_each(|name| self.cache().forget(name));
        self.storage.remove(names).await?;
        self.storage.remove(vec![record]).await
    }

    /// Deletes the versions older than `before` that have no commit record, because their shim crashed before writing
    /// it. Returns their number.
    pub async fn sweep(&self, before: u64) -> io::Result<u64> {
        let (mut after, mut removed) = (data(), 0);
        loop {
            let names = self.storage.list(data(), after, PAGE).await?;
            let Some(last) = names.last() else { return Ok(removed) };
            after = last.clone();
            let of = |name: &String| version(name.strip_prefix(&data())?);
            let old: Vec<(String, Version)> = names
                .iter()
                .filter_map(|name| Some((name.clone(), of(name)?)))
                .filter(|(_, version)| version.0 < before)
                .collect();
            if old.is_empty() {
                return Ok(removed);
            }
            let records =
                self.storage.read(old.iter().map(|(_, version)| record_name(*version)).collect()).await?;
            let orphans: Vec<String> = old
                .into_iter()
                .zip(records)
                .filter(|(_, record)| record.is_none())
                .map(|((name, _), _)| name)
                .collect();
            removed += orphans.len() as u64;
            self.storage.remove(orphans).await?;
        }
    }

    /// Writes each key's newest value under the plain key, and then deletes all transactions. Returns the number of
    /// keys.
    ///
    /// # Errors
    /// If nodes still use this storage.
    pub async fn export(&self) -> io::Result<u64> {
        let used = self.has_heartbeats().await?;
        self.storage.remove(heartbeat_names().into()).await?;
        let began = Instant::now();
        let (mut newest, mut records) = (BTreeMap::<String, Version>::new(), Vec::new());
        loop {
            let found = self.list(records.last().map_or((0, 0), |(version, _)| *version)).await?;
            if found.is_empty() {
                break;
            }
            newest.extend(
                found.iter().flat_map(|(version, keys)| keys.iter().map(|key| (key.clone(), *version))),
            );
            records.extend(found);
        }
        let seen: BTreeSet<Version> = records.iter().map(|(version, _)| *version).collect();
        // Deletes fully superseded transactions first, then the rest in version order, so that an interruption never
        // leaves an older value as the newest.
        let (last, first): (Records, Records) =
            records.into_iter().partition(|(version, keys)| keys.iter().any(|key| newest[key] == *version));
        let keys: Vec<(String, Version)> =
            newest.into_iter().filter(|(key, _)| !key.starts_with(OWN)).collect();
        self.check_readable(&keys).await?;
        let (mut rest, mut batch_size, mut lost) = (&keys[..], 1, Vec::new());
        while !rest.is_empty() {
            let (some, others) = rest.split_at(batch_size.min(rest.len()));
            rest = others;
            let names = some.iter().map(|(key, version)| data_name(key, *version)).collect();
            let values = self.storage.read(names).await?;
            let bytes: usize = values.iter().flatten().map(|value| value.len()).sum();
            let (there, missing): (Vec<_>, Vec<_>) =
                some.iter().map(|(key, _)| key.clone()).zip(values).partition(|(_, value)| value.is_some());
            lost.extend(missing.into_iter().map(|(key, _)| key));
            self.storage.change(there).await?;
            // Adapts the batch size, because values may be large but rarely are.
            batch_size =
                if bytes > EXPORT_BATCH_BYTES { 1.max(batch_size / 2) } else { PAGE.min(batch_size * 2) };
        }
        if let Some(first) = lost.first() {
            return Err(io::Error::other(format!(
                "storage has lost what was committed of {} keys, {first:?} among them; the others are under their own names, and nothing was \
                 deleted\n  help: start a node, and write those keys again",
                lost.len()
            )));
        }
        if used {
            tokio::time::sleep(HEARTBEAT_TTL.saturating_sub(began.elapsed())).await;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let settled = micros(now.saturating_sub(SETTLED));
        if self.has_heartbeats().await? || !self.close(&seen, settled).await? {
            return Err(io::Error::other(
                "nodes still use this storage, and nothing was deleted\n  help: stop them",
            ));
        }
        for some in first.chunks(PAGE) {
            self.forget(some).await?;
        }
        let mut rest = &last[..];
        while !rest.is_empty() {
            // Any part of a batch may take effect, so the transactions in one batch must not share a key.
            let mut among = BTreeSet::new();
            let alone =
                rest.iter().take(PAGE).take_while(|(_, keys)| keys.iter().all(|key| among.insert(key)));
            let together = alone.count().max(1);
            let (some, others) = rest.split_at(together);
            self.forget(some).await?;
            rest = others;
        }
        self.sweep(settled).await?;
        Ok(keys.len() as u64)
    }

    /// Fails if a plain key holds something unreadable, such as a Redis list, which an export must not overwrite.
    async fn check_readable(&self, keys: &[(String, Version)]) -> io::Result<()> {
        let unread = async |keys: &[(String, Version)]| match self
            .storage
            .read(keys.iter().map(|(key, _)| key.clone()).collect())
            .await
        {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Some(error.to_string())),
            read => read.map(|_| None),
        };
        let mut wrong = Vec::new();
        // Reads small batches, because values may be large.
        for some in keys.chunks(32) {
            if unread(some).await?.is_some() {
                for one in some.chunks(1) {
                    wrong.extend(unread(one).await?);
                }
            }
        }
        if wrong.is_empty() {
            return Ok(());
        }
        let help = "transactions have written these keys: give what is there other names, or delete it";
        Err(io::Error::new(io::ErrorKind::Unsupported, format!("{}\n  help: {help}", wrong.join("\n"))))
    }

    /// Ensures that no commit outside `seen` ever takes effect. Returns false, and changes nothing, if one already has.
    ///
    /// A node that finds no identifier neither begins nor acknowledges a commit. But a record may be in flight, and
    /// would count as newer than the exported values. So transactions with versions but no record are listed in
    /// `anabranch/void`, until they are older than `settled`.
    async fn close(&self, seen: &BTreeSet<Version>, settled: u64) -> io::Result<bool> {
        let was = self.storage.read(vec![name()]).await?.pop().flatten();
        self.storage.remove(vec![name()]).await?;
        let (mut after, mut begun) = (data(), BTreeSet::new());
        loop {
            let names = self.storage.list(data(), after, PAGE).await?;
            let Some(last) = names.last() else { break };
            after = last.clone();
            let versions = names.iter().filter_map(|name| version(name.strip_prefix(&data())?));
            begun.extend(versions.filter(|version| !seen.contains(version)));
        }
        let before = self.void().await?;
        let others = begun.iter().filter(|version| !before.contains(version));
        if self.storage.read(others.copied().map(record_name).collect()).await?.iter().any(Option::is_some) {
            self.storage.change(vec![(name(), was)]).await?;
            return Ok(false);
        }
        self.storage.remove(before.into_iter().map(record_name).collect()).await?;
        let young: Vec<Version> = begun.into_iter().filter(|version| version.0 >= settled).collect();
        let mut value = Vec::new();
        young.encode(&mut value);
        self.storage.change(vec![(void(), (!young.is_empty()).then(|| value.into()))]).await?;
        Ok(true)
    }

    async fn has_heartbeats(&self) -> io::Result<bool> {
        Ok(self.storage.read(heartbeat_names().into()).await?.iter().any(Option::is_some))
    }

    /// Deletes transactions whose values are exported or superseded. Records go first, so none refers to a deleted
    /// version.
    async fn forget(&self, transactions: &[(Version, Vec<String>)]) -> io::Result<()> {
        self.storage.remove(transactions.iter().map(|(version, _)| record_name(*version)).collect()).await?;
        let names = transactions.iter().flat_map(|(at, keys)| keys.iter().map(|key| data_name(key, *at)));
        let names: Vec<String> = names.collect();
        for some in names.chunks(PAGE) {
            self.storage.remove(some.to_vec()).await?;
        }
        Ok(())
    }
}

/// Parses a commit record from its name and value.
pub fn read_record(name: &str, value: &[u8]) -> io::Result<(Version, Vec<String>)> {
    let (kind, message) = (io::ErrorKind::InvalidData, || format!("{name} is no commit record"));
    let version = name.strip_prefix(&commits()).and_then(version);
    let version = version.ok_or_else(|| io::Error::new(kind, format!("{}: its name", message())))?;
    let keys = Vec::<String>::decode_all(value)
        .map_err(|error| with_source(kind, format!("{}: {error}", message()), error))?;
    Ok((version, keys))
}

type CallFuture<R> = Pin<Box<dyn Future<Output = io::Result<R>> + Send>>;

/// Defines the function for the rules' call `name`. The simulator runs the same code, but cannot wait, so it needs a
/// storage that responds at once, such as [`crate::storage::Memory`].
fn function<A: Data, R: Data>(
    name: &str,
    versions: &Arc<Versions>,
    run: impl Fn(Arc<Versions>, A) -> CallFuture<R> + Copy + Send + Sync + 'static,
) -> Function {
    let (served, simulated) = (versions.clone(), versions.clone());
    Function::new(name, move |_, args: A| run(served.clone(), args))
        .model(move |args: A| {
            let mut called = run(simulated.clone(), args);
            match called.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                Poll::Ready(result) => result.map_err(|error| error.to_string()),
                Poll::Pending => Err("this storage takes its time, and cannot be simulated".into()),
            }
        })
        // A backstop: the engines have their own timeouts.
        .within(Duration::from_secs(300))
        .max_concurrent(4096)
}

/// Returns the protocol, with its calls bound to `versions`.
pub fn protocol(versions: &Arc<Versions>) -> &'static dyn Protocol {
    over(crate::read_atomic::protocol(), versions)
}

/// Like [`protocol()`], for any protocol with the same calls, such as one with an injected bug.
pub fn over(protocol: &'static dyn Protocol, versions: &Arc<Versions>) -> &'static dyn Protocol {
    type Pairs = Vec<(String, Bytes)>;
    type Keys = Vec<String>;
    equip(
        protocol,
        [
            function("attend", versions, |v, _: u64| Box::pin(async move { v.attend().await })),
            function("claim", versions, |v, first: bool| Box::pin(async move { v.claim(first).await })),
            function("fetch", versions, |v, (key, version): (String, Version)| {
                Box::pin(async move {
                    match v.fetch(key, version).await {
                        // The fault is with the key, not with the storage.
                        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                            Ok(Err(error.to_string()))
                        }
                        fetched => fetched.map(Ok),
                    }
                })
            }),
            function("write", versions, |v, (version, home, pairs): (Version, Option<u128>, Pairs)| {
                Box::pin(async move { v.write(version, home, pairs).await })
            }),
            function("record", versions, |v, (version, home, keys): (Version, Option<u128>, Keys)| {
                Box::pin(async move { v.record(version, home, keys).await })
            }),
            function("list", versions, |v, after: Version| Box::pin(async move { v.list(after).await })),
            function("survey", versions, |v, (home, after, awaited): (u128, Version, Vec<Version>)| {
                Box::pin(async move { v.survey(home, after, awaited).await })
            }),
            function("find", versions, |v, txn: u128| Box::pin(async move { v.find(txn).await })),
            function("erase", versions, |v, (version, keys, by): (Version, Keys, Vec<Version>)| {
                Box::pin(async move { v.erase(version, keys, by).await })
            }),
            function("sweep", versions, |v, before: u64| Box::pin(async move { v.sweep(before).await })),
        ],
    )
}
