//! What is in storage, and what the protocol calls.
//!
//! | name | value | written |
//! |---|---|---|
//! | `anabranch/data/VERSION/KEY` | a version of a key | when its transaction commits |
//! | `anabranch/commit/VERSION` | the keys that the transaction wrote | when storage has all of them: then it has happened |
//! | `anabranch/name` | a random number, by which nodes know that they have the same storage | when a collector finds none |
//! | `anabranch/void` | commits that were under way at an export: their records do not count | by [`Versions::export`] |
//! | `anabranch/shims` | nothing: an export sees by it that shims are at work | every few seconds |
//! | `anabranch/alive` | whose collector is at work | every few seconds, which also shows whether storage takes anything |
//! | `KEY` | what was there before | never, but by [`Versions::export`] |
//!
//! `VERSION` is its time and transaction in hexadecimal digits, so that names sort by time. All values are written once and
//! never changed, which is why any engine will do.

use crate::storage::{OWN, Storage};
use crate::{ASTRAY, Version, micros};
use anabranch::calls::{Function, equip};
use anabranch::core::node::Protocol;
use anabranch::core::wire::WireError;
use anabranch::{Bytes, Data};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Commit records, in order.
pub type Records = Vec<(Version, Vec<String>)>;

/// So many records are read at a time.
const PAGE: usize = 1000;
/// An export reads fewer values at a time when they have more bytes than this.
const PORTION: usize = 4 << 20;

/// See [`Versions::survey`].
fn alive() -> String {
    format!("{OWN}alive")
}

/// See [`Versions::claim`].
fn name() -> String {
    format!("{OWN}name")
}

/// The name that stands there.
fn named(value: Option<Bytes>) -> io::Result<Option<u128>> {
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

/// What nodes write again and again while they are at work: the collector, and shims.
fn signs() -> [String; 2] {
    [alive(), format!("{OWN}shims")]
}

/// It is written once in so many surveys: the collector begins two at a time.
const REFRESH: u64 = 2;

/// A transaction without a record is not under way any more after this time: the parameter `orphan_age` of nodes.
const SETTLED: Duration = Duration::from_secs(86400);

/// See [`Versions::shared`]. Both write their signs in turn.
const GONE: u64 = 3 * REFRESH;

/// Within this time a node that works has written its sign again.
const SIGNS: Duration = Duration::from_secs(5);

const SHARED: &str = "another service, or another deployment, uses this storage, and each deletes what the other still reads: stop one of them";

/// Of so many commits it is asked at a time whether they are still there.
const AWAITED: usize = 100;

fn commits() -> String {
    format!("{OWN}commit/")
}

fn data() -> String {
    format!("{OWN}data/")
}

/// A name in a folder of the nodes: a version, and what follows it. Each commit needs such names, and `format!` takes several times as long.
fn versioned(folder: &str, (at, txn): Version, rest: [&str; 2]) -> String {
    let mut text = [b'-'; 49];
    let (time, number) = text.split_at_mut(16);
    for (digits, value) in [(time, u128::from(at)), (&mut number[1..], txn)] {
        for (place, digit) in digits.iter_mut().rev().enumerate() {
            *digit = b"0123456789abcdef"[(value >> (4 * place)) as usize % 16];
        }
    }
    [OWN, folder, str::from_utf8(&text).expect("they are digits"), rest[0], rest[1]].concat()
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
    /// Reads that the cache answered, and all.
    reads: [AtomicU64; 2],
    writes: AtomicU64,
    surveys: AtomicU64,
    /// What the collector leaves under [`alive`].
    me: Bytes,
    /// In which storage a shim has last left a sign, and when it began to.
    signed: Mutex<Option<(u128, Instant)>>,
    /// Whether a commit that was acknowledged is not there.
    forgot: AtomicBool,
    /// Whether another service has been seen.
    met: AtomicBool,
    /// Whether the log says that storage has lost something.
    lost: AtomicBool,
    /// In so many surveys there must be no sign of others until they are taken to have gone.
    shared: AtomicU64,
}

/// Counts what is under way for as long as it is there.
struct UnderWay<'a>(&'a AtomicU64);

impl UnderWay<'_> {
    fn new(count: &AtomicU64) -> UnderWay<'_> {
        count.fetch_add(1, Ordering::Relaxed);
        UnderWay(count)
    }
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// An error that stands in the log once, however often it is met.
fn told_once(said: &AtomicBool, why: String) -> io::Error {
    if !said.swap(true, Ordering::Relaxed) {
        tracing::error!("{why}");
    }
    io::Error::other(why)
}

/// What has been done since the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counts {
    /// Versions that were read.
    pub reads: u64,
    /// Those of them that were still in memory.
    pub hits: u64,
    /// Commits that wait for storage now.
    pub writes: u64,
}

/// Versions never change, so a cache cannot be wrong. When the younger half is full, the older one is forgotten.
struct Cache {
    young: HashMap<String, Bytes>,
    old: HashMap<String, Bytes>,
    /// Bytes in the younger half, and how many may be.
    size: usize,
    room: usize,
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
        if size > self.room {
            return;
        }
        if self.size + size > self.room {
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
    /// Over an engine. Of what is read and written, so many bytes are kept in memory.
    pub fn new(storage: Arc<dyn Storage>, cache: usize) -> Versions {
        let cache = Cache { young: HashMap::new(), old: HashMap::new(), size: 0, room: cache / 2 };
        Versions {
            storage,
            cache: Mutex::new(cache),
            reads: Default::default(),
            writes: AtomicU64::new(0),
            surveys: AtomicU64::new(0),
            me: format!("{:016x}", RandomState::new().hash_one(0)).into(),
            signed: Mutex::default(),
            forgot: AtomicBool::new(false),
            met: AtomicBool::new(false),
            lost: AtomicBool::new(false),
            shared: AtomicU64::new(0),
        }
    }

    /// Storage no longer has what it had. The log says so once, since only a new start helps.
    fn has_lost(&self, what: &str) -> io::Error {
        let why = format!(
            "storage has lost {what}: if all nodes use the right storage, restart them, so that they \
             read its present contents"
        );
        told_once(&self.lost, why)
    }

    /// Why storage does not take some commits, if so.
    pub fn trouble(&self) -> Option<String> {
        self.storage.trouble()
    }

    /// What has been done since the start.
    pub fn counts(&self) -> Counts {
        let [hits, reads] = [0, 1].map(|i| self.reads[i].load(Ordering::Relaxed));
        Counts { reads, hits, writes: self.writes.load(Ordering::Relaxed) }
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Commit records. Those in memory are not asked for: the collector reads all of them again and again.
    async fn records(&self, names: &[String]) -> io::Result<Vec<Option<Bytes>>> {
        let kept: Vec<_> = {
            let mut cache = self.cache();
            names.iter().map(|name| cache.get(name)).collect()
        };
        let missing = names.iter().zip(&kept).filter(|(_, value)| value.is_none());
        let missing: Vec<String> = missing.map(|(name, _)| name.clone()).collect();
        let read = if missing.is_empty() { Vec::new() } else { self.storage.read(missing).await? };
        let (mut read, mut cache) = (read.into_iter(), self.cache());
        let value = |(name, kept): (&String, Option<Bytes>)| {
            kept.or_else(|| {
                let value = read.next().flatten()?;
                cache.put(name.clone(), value.clone());
                Some(value)
            })
        };
        Ok(names.iter().zip(kept).map(value).collect())
    }

    /// The name of this storage, if it has one.
    pub async fn name(&self) -> io::Result<Option<u128>> {
        named(self.storage.read(vec![name()]).await?.pop().flatten())
    }

    /// The same for the collector, which gives storage a name the `first` time if it has none.
    pub async fn claim(&self, first: bool) -> io::Result<Option<u128>> {
        let found = self.name().await?;
        if found.is_some() || !first {
            return Ok(found);
        }
        self.storage.write(vec![(name(), self.me.clone())]).await?;
        self.name().await
    }

    /// The same for a shim, which leaves a sign that it is at work; and why storage took none, as one that is full and can still be read.
    pub async fn attend(&self) -> io::Result<(Option<u128>, Option<String>)> {
        let (began, [_, shims]) = (Instant::now(), signs());
        let Some(name) = self.name().await? else { return Ok((None, None)) };
        let signed = self.storage.write(vec![(shims, Bytes::default())]).await;
        if signed.is_ok() {
            *self.signed.lock().unwrap_or_else(PoisonError::into_inner) = Some((name, began));
        }
        Ok((Some(name), signed.err().map(|error| error.to_string())))
    }

    /// Fails unless storage has this name: it may have been exported while this process was paused or cut off. An export waits for signs, so
    /// after a recent one nobody need ask.
    async fn is_at(&self, home: Option<u128>) -> io::Result<()> {
        let signed = *self.signed.lock().unwrap_or_else(PoisonError::into_inner);
        let lately = signed.is_some_and(|(name, at)| Some(name) == home && at.elapsed() < SIGNS);
        if lately || self.name().await? == home { Ok(()) } else { Err(io::Error::other(ASTRAY)) }
    }

    /// Commits whose records do not count.
    async fn void(&self) -> io::Result<Vec<Version>> {
        let Some(value) = self.storage.read(vec![void()]).await?.pop().flatten() else {
            return Ok(Vec::new());
        };
        let wrong =
            |error: WireError| format!("{} holds nothing that an export has written: {error}", void());
        Vec::decode_all(&value).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, wrong(error)))
    }

    /// A version of a key. What was there before may be changed by others, so it is not kept in memory.
    pub async fn fetch(&self, key: String, version: Version) -> io::Result<Option<Bytes>> {
        let name = data_name(&key, version);
        self.reads[1].fetch_add(1, Ordering::Relaxed);
        let kept = if version.0 > 0 { self.cache().get(&name) } else { None };
        if let Some(value) = kept {
            self.reads[0].fetch_add(1, Ordering::Relaxed);
            return Ok(Some(value));
        }
        let value = self.storage.read(vec![name.clone()]).await?.pop().flatten();
        if let Some(value) = value.clone().filter(|_| version.0 > 0) {
            self.cache().put(name, value);
        }
        Ok(value)
    }

    /// Writes what a transaction wrote, into the storage of this name. Nobody sees it before its record is there.
    pub async fn write(
        &self,
        version: Version,
        home: Option<u128>,
        pairs: Vec<(String, Bytes)>,
    ) -> io::Result<()> {
        let _under_way = UnderWay::new(&self.writes);
        self.is_at(home).await?;
        let named: Vec<_> = pairs.into_iter().map(|(key, value)| (data_name(&key, version), value)).collect();
        self.storage
            .change(named.iter().map(|(name, value)| (name.clone(), Some(value.clone()))).collect())
            .await?;
        let mut cache = self.cache();
        named.into_iter().for_each(|(name, value)| cache.put(name, value));
        Ok(())
    }

    /// Makes it happen.
    pub async fn record(&self, version: Version, home: Option<u128>, keys: Vec<String>) -> io::Result<()> {
        let _under_way = UnderWay::new(&self.writes);
        let mut value = Vec::new();
        keys.encode(&mut value);
        let (name, value) = (record_name(version), Bytes::from(value));
        self.is_at(home).await?;
        self.storage.change(vec![(name.clone(), Some(value.clone()))]).await?;
        // An export that has not seen it has made it void.
        self.is_at(home).await?;
        self.cache().put(name, value);
        if self.storage.faltered() { self.mend(version, &keys).await } else { Ok(()) }
    }

    /// A server that does not sync each write may have crashed between a commit's versions and its record. A record without them would
    /// hide older values for good, so what is missing is written again from memory.
    async fn mend(&self, version: Version, keys: &[String]) -> io::Result<()> {
        let names: Vec<String> = keys.iter().map(|key| data_name(key, version)).collect();
        let found = self.storage.read(names.clone()).await?;
        let missing = names.into_iter().zip(found).filter(|(_, value)| value.is_none());
        let again: Vec<_> =
            missing.filter_map(|(name, _)| self.cache().get(&name).map(|v| (name, v))).collect();
        if again.is_empty() { Ok(()) } else { self.storage.write(again).await }
    }

    /// The next commit records after a version; none only if there are none.
    pub async fn list(&self, after: Version) -> io::Result<Records> {
        let mut after = record_name(after);
        loop {
            let names = self.storage.list(commits(), after, PAGE).await?;
            let Some(last) = names.last() else { return Ok(Vec::new()) };
            after = last.clone();
            let values = self.records(&names).await?;
            let mut found = Vec::new();
            for (name, value) in names.iter().zip(values) {
                // It may have been deleted just now.
                let Some(value) = value else { continue };
                // Left out, it could be half of what somebody sees: nothing goes on before a person has looked.
                found.push(read_record(name, &value).inspect_err(|error| tracing::error!("{error}"))?);
            }
            let void = self.void().await?;
            found.retain(|(version, _)| !void.contains(version));
            if !found.is_empty() {
                return Ok(found);
            }
        }
    }

    /// The same for the collector, which asks all the time: that shows whether storage takes anything, and whether it still has what it
    /// acknowledged. `awaited` must be there, the oldest first. Gives why storage takes no writes, too: deleting may be what helps then.
    pub async fn survey(
        &self,
        home: u128,
        after: Version,
        awaited: Vec<Version>,
    ) -> io::Result<(Records, Option<String>)> {
        let awaited = awaited.into_iter().take(AWAITED).map(record_name);
        let mut found = self.storage.read(awaited.chain([alive(), name()]).collect()).await?;
        // What other storage lacks says nothing of the right one, which may come back.
        if named(found.pop().flatten())? != Some(home) {
            return Err(io::Error::other(ASTRAY));
        }
        let last = found.pop().flatten();
        // Storage that comes back empty, or with an older copy, does not say so, and nodes would go on with what they remember. For good: what
        // came since does not bring it back.
        self.forgot.fetch_or(found.contains(&None), Ordering::Relaxed);
        let forgot = self.forgot.load(Ordering::Relaxed);
        // Until it has taken that, it is asked each time.
        let surveys = self.surveys.load(Ordering::Relaxed);
        // Another service is the likely cause of a loss, and has to be told of for as long as it runs.
        let signs = !forgot || self.met.load(Ordering::Relaxed);
        if surveys.is_multiple_of(REFRESH)
            && signs
            && let Err(error) = self.storage.write(vec![(alive(), self.me.clone())]).await
        {
            return Ok((self.list(after).await?, Some(error.to_string())));
        }
        self.surveys.fetch_add(1, Ordering::Relaxed);
        // An older copy of storage has the sign of an earlier collector.
        let others = surveys > REFRESH && signs && last.is_some_and(|last| last != self.me);
        self.met.fetch_or(others, Ordering::Relaxed);
        let before = self.shared.load(Ordering::Relaxed);
        let left = if others { GONE } else { before.saturating_sub(1) };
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
        match (forgot, signs) {
            (false, _) => Ok((self.list(after).await?, None)),
            (true, true) => {
                Err(self.has_lost("transactions, which another service that used it may have deleted"))
            }
            (true, false) => {
                Err(self
                    .has_lost("transactions that it had acknowledged, or a node uses a copy of the storage"))
            }
        }
    }

    /// The version that a transaction has committed.
    ///
    /// # Errors
    /// If there is none and storage takes no writes: the record may be among those that it has begun and holds back, as for a standby.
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
                // In this order: an export takes the name away before it decides what is void.
                self.name().await?.ok_or_else(|| io::Error::other(ASTRAY))?;
                if !self.void().await?.contains(&found) {
                    return Ok(Some(found));
                }
            }
            after = last.clone();
        }
    }

    /// Deletes a transaction that others supersede: the record last, so that whoever is interrupted finds it again.
    ///
    /// # Errors
    /// If storage does not have those others any more. Who came back from a crash or from a replica with less than it had acknowledged still has
    /// this one, and deleting it would leave nothing.
    pub async fn erase(&self, version: Version, keys: Vec<String>, by: Vec<Version>) -> io::Result<()> {
        let heirs: BTreeSet<String> = by.into_iter().map(record_name).collect();
        if self.storage.read(heirs.into_iter().collect()).await?.contains(&None) {
            return Err(self.has_lost("transactions that it had acknowledged"));
        }
        let record = record_name(version);
        let names: Vec<String> = keys.iter().map(|key| data_name(key, version)).collect();
        names.iter().chain([&record]).for_each(|name| self.cache().forget(name));
        self.storage.remove(names).await?;
        self.storage.remove(vec![record]).await
    }

    /// Deletes versions from before a time whose transaction has no record: its shim died before it could write that.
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

    /// Writes the newest value of each key under the key itself, and then deletes all transactions. Gives the number of keys.
    ///
    /// # Errors
    /// If nodes still use this storage.
    pub async fn export(&self) -> io::Result<u64> {
        let used = self.is_signed().await?;
        self.storage.remove(signs().into()).await?;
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
        // Those of which nothing is newest go first, and the others in their order: whoever is interrupted leaves no older value newest.
        let (last, first): (Records, Records) =
            records.into_iter().partition(|(version, keys)| keys.iter().any(|key| newest[key] == *version));
        let keys: Vec<(String, Version)> =
            newest.into_iter().filter(|(key, _)| !key.starts_with(OWN)).collect();
        self.are_free(&keys).await?;
        let (mut rest, mut portion, mut lost) = (&keys[..], 1, Vec::new());
        while !rest.is_empty() {
            let (some, others) = rest.split_at(portion.min(rest.len()));
            rest = others;
            let names = some.iter().map(|(key, version)| data_name(key, *version)).collect();
            let values = self.storage.read(names).await?;
            let bytes: usize = values.iter().flatten().map(|value| value.len()).sum();
            let (there, missing): (Vec<_>, Vec<_>) =
                some.iter().map(|(key, _)| key.clone()).zip(values).partition(|(_, value)| value.is_some());
            lost.extend(missing.into_iter().map(|(key, _)| key));
            self.storage.change(there).await?;
            // Values may be large, and nearly never are.
            portion = if bytes > PORTION { 1.max(portion / 2) } else { PAGE.min(portion * 2) };
        }
        if let Some(first) = lost.first() {
            return Err(io::Error::other(format!(
                "storage has lost what was committed of {} keys, {first:?} among them; the others are under their own names, and nothing was \
                 deleted\n  help: start a node, and write those keys anew",
                lost.len()
            )));
        }
        if used {
            tokio::time::sleep(SIGNS.saturating_sub(began.elapsed())).await;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let settled = micros(now.saturating_sub(SETTLED));
        if self.is_signed().await? || !self.close(&seen, settled).await? {
            return Err(io::Error::other(
                "nodes still use this storage, and nothing was deleted\n  help: stop them",
            ));
        }
        for some in first.chunks(PAGE) {
            self.forget(some).await?;
        }
        let mut rest = &last[..];
        while !rest.is_empty() {
            // Of a batch any part may be done.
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

    /// Nothing is written over what cannot be read, such as a list: fails if there is that under some of these keys.
    async fn are_free(&self, keys: &[(String, Version)]) -> io::Result<()> {
        let unread = async |keys: &[(String, Version)]| match self
            .storage
            .read(keys.iter().map(|(key, _)| key.clone()).collect())
            .await
        {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Some(error.to_string())),
            read => read.map(|_| None),
        };
        let mut wrong = Vec::new();
        // Few at a time, since values may be large.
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

    /// Sees to it that no commit ever counts but these, unless there is another one already: then nothing is changed.
    ///
    /// A node that misses the name begins and acknowledges none. But a record may be on its way, and would count for newer than what
    /// is exported: so those that have versions and no record are noted as void, until they are `settled`.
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

    async fn is_signed(&self) -> io::Result<bool> {
        Ok(self.storage.read(signs().into()).await?.iter().any(Option::is_some))
    }

    /// Deletes transactions whose values are elsewhere: the records first, so that none ever names what is gone.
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

/// A commit record by its name and value.
pub fn read_record(name: &str, value: &[u8]) -> io::Result<(Version, Vec<String>)> {
    let wrong = |why: String| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{name} is no commit record: {why}"))
    };
    let version = name.strip_prefix(&commits()).and_then(version).ok_or_else(|| wrong("its name".into()))?;
    let keys = Vec::<String>::decode_all(value).map_err(|e: WireError| wrong(e.to_string()))?;
    Ok((version, keys))
}

type Called<R> = Pin<Box<dyn Future<Output = io::Result<R>> + Send>>;

/// What the protocol calls by a name. A simulator, which has no time to wait, calls the same: over [`crate::storage::Memory`] it
/// answers at once.
fn function<A: Data, R: Data>(
    name: &str,
    versions: &Arc<Versions>,
    run: impl Fn(Arc<Versions>, A) -> Called<R> + Copy + Send + Sync + 'static,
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
        // Storage has limits of its own; this one is for what they forget.
        .within(Duration::from_secs(300))
        .at_once(4096)
}

/// The protocol over this storage.
pub fn protocol(versions: &Arc<Versions>) -> &'static dyn Protocol {
    over(crate::read_atomic::protocol(), versions)
}

/// The same for any protocol that makes the same calls, such as one with a fault.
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
                        // The key, not storage, is to blame.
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
