//! The [`Storage`] trait, and the engines that implement it.
//!
//! | URL | Engine | Requirements |
//! |---|---|---|
//! | `memory:` | this process's memory | for tests only: nothing survives the process |
//! | `file:PATH` | an embedded store in one file | the disk honours fsync |
//! | `redis://[:PASSWORD@]HOST[:PORT][/DB]` | Redis 6 or later | `appendonly yes`, `appendfsync always`, and no eviction |
//! | `rediss://…` | Redis over TLS (feature `tls`) | as for `redis://` |
//! | `postgres://…` | PostgreSQL (feature `postgres`) | `fsync` and `synchronous_commit` are on |
//! | `s3://BUCKET[/PREFIX]` | an S3-compatible store (feature `s3`) | strongly consistent reads and listings, as in S3 |
//!
//! The file is a redb database, whose table `all` maps `&str` to `&[u8]`. In PostgreSQL, the first start creates
//! `anabranch (name text collate "C" primary key, value bytea not null)`, and rows may be inserted while nodes run. In
//! Redis, reading a key that is no string gets status 400. If a transaction overwrites such a key, rename or delete the
//! original before an export. Exported keys lose their TTL.
//!
//! A Redis URL may also name a user before the password.
//!
//! The durability checks need `INFO` and `CONFIG GET` in Redis, and `s3:GetLifecycleConfiguration` in S3.
//! `ANABRANCH_ALLOW_LOSSY_STORAGE=1` overrides them. If lossy storage has lost commits, restart all nodes.
//!
//! # TLS
//! Parameters are appended to the URL, and files are PEM. The server's certificate must name the host in a subject
//! alternative name, and must not itself be an authority. X.509 version 1 certificates work only without verification.
//! `rediss://` verifies the authority and the host name by default. `postgres://` defaults to `sslmode=prefer`, which
//! verifies nothing, and falls back to plain text with a warning.
//!
//! | Purpose | `rediss://` | `postgres://` |
//! |---|---|---|
//! | Verify the authority and the host name | | `sslmode=verify-full` |
//! | Verify only the authority | `ssl_check_hostname=false` | `sslmode=verify-ca`, with `sslrootcert` |
//! | Encrypt without verifying | `ssl_cert_reqs=none` | `sslmode=require`, without `sslrootcert` |
//! | Trust these authorities | `ssl_ca_certs=FILE` | `sslrootcert=FILE` |
//! | Present a client certificate | `ssl_certfile=FILE&ssl_keyfile=FILE` | `sslcert=FILE&sslkey=FILE` |
//!
//! # S3
//! Each setting comes from the first of its sources:
//! - Region: `AWS_REGION`, the profile's `region`.
//! - Endpoint: `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL`, the profile's `services` section, its `endpoint_url`.
//! - Authorities: the file `AWS_CA_BUNDLE`, the system's, built-in ones.
//! - Credentials: `AWS_ACCESS_KEY_ID` with `AWS_SECRET_ACCESS_KEY` and any `AWS_SESSION_TOKEN`; the profile
//!   `AWS_PROFILE` (keys, an assumed role, SSO or `credential_process`); the role of the pod, container or EC2
//!   instance. Temporary credentials of profiles and roles are renewed. An unknown or failing profile is an error. With
//!   keys in the environment, no profile is read.
//!
//! An object has its key's name. If the store cannot keep that name, it is `anabranch-` plus the key's SHA-256 in
//! hexadecimal, and an export logs the key. A request fails after stalling for ten seconds. SSO and assumed roles are
//! not tested.

mod embedded;
mod memory;
#[cfg(feature = "postgres")]
mod postgres;
mod queue;
mod redis;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "tls")]
mod tls;

pub(crate) use embedded::Embedded;
pub use memory::Memory;
#[cfg(feature = "postgres")]
pub use postgres::Postgres;
pub use redis::Redis;
#[cfg(feature = "s3")]
pub use s3::S3;

use anabranch::Bytes;
use queue::Queued;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The future result of a storage operation.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// A name and its new value. `None` deletes the name.
pub type Change = (String, Option<Bytes>);

/// Whether a batch only deletes. A full storage still accepts deletions, so they are kept apart from writes, which
/// fail.
fn only_removes(changes: &[Change]) -> bool {
    changes.iter().all(|(_, value)| value.is_none())
}

/// A storage engine. Names are text without a zero byte, and sort by their bytes.
///
/// An acknowledged write must be visible to every later read and listing. It must survive a crash of this process and,
/// if the engine promises durability, of the engine. Batches need not be atomic: if one fails or is interrupted, any
/// part of it may have been written.
pub trait Storage: Send + Sync + 'static {
    /// Reads the values of `names`, in the same order.
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>>;
    /// Applies a batch of writes and deletions. No name occurs twice in a batch.
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()>;
    /// Lists, in order, the first `limit` names that begin with `prefix` and sort after `after`. It is called only for
    /// the service's own names, which begin with [`OWN`].
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>>;

    /// Writes all `pairs`.
    fn write(&self, pairs: Vec<(String, Bytes)>) -> Answer<'_, ()> {
        self.change(pairs.into_iter().map(|(name, value)| (name, Some(value))).collect())
    }
    /// The error with which some writes currently fail, if known. Other writes may succeed.
    fn trouble(&self) -> Option<String> {
        None
    }
    /// Whether any operation has failed recently. If so, the server may have restarted and lost acknowledged writes.
    fn faltered(&self) -> bool {
        false
    }
    /// Deletes `names`, and ignores those that do not exist.
    fn remove(&self, names: Vec<String>) -> Answer<'_, ()> {
        self.change(names.into_iter().map(|name| (name, None)).collect())
    }
}

/// The prefix of the service's own names. All other names belong to the user.
pub const OWN: &str = "anabranch/";

/// The environment variable that allows storage which can lose acknowledged commits.
pub(crate) const ALLOW_LOSSY: &str = "ANABRANCH_ALLOW_LOSSY_STORAGE";

/// A finding of an engine's durability check, with its message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Warning {
    /// A setting can lose acknowledged commits.
    #[error("{0}")]
    Lossy(String),
    /// A setting cannot be read.
    #[error("{0}")]
    Unreadable(String),
}

/// Opens the engine that `url` names. Fails if its settings can lose commits, unless [`ALLOW_LOSSY`] is `1`. Logs a
/// warning for each setting that cannot be read.
pub async fn open(url: &str) -> io::Result<Arc<dyn Storage>> {
    open_with(url, false).await
}

pub(crate) async fn open_with(url: &str, allows_loss: bool) -> io::Result<Arc<dyn Storage>> {
    let wrong = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
    let Some((scheme, rest)) = url.split_once(':') else {
        let message =
            "this is no URL of storage\n  help: file:PATH, redis://HOST, postgres://… or s3://BUCKET";
        return Err(wrong(message.into()));
    };
    let (storage, warnings) = match scheme {
        "memory" => (Arc::new(Memory::default()) as Arc<dyn Storage>, Vec::new()),
        "file" => {
            let file = Embedded::open(rest.strip_prefix("//").unwrap_or(rest).as_ref())?;
            let warnings = file.warnings();
            (Arc::new(file) as Arc<dyn Storage>, warnings)
        }
        "redis" | "rediss" => {
            let (reader, writer) = (Redis::connect(url).await?, Redis::connect(url).await?);
            let warnings = writer.warnings().await;
            (Arc::new(Queued::new(reader, writer)) as Arc<dyn Storage>, warnings)
        }
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => {
            let (reader, writer) =
                (Postgres::connect(url, false).await?, Postgres::connect(url, true).await?);
            let warnings = writer.warnings().await;
            (Arc::new(Queued::new(reader, writer)) as Arc<dyn Storage>, warnings)
        }
        #[cfg(feature = "s3")]
        "s3" => {
            let bucket = S3::open(rest.trim_start_matches('/'))?;
            let warnings = bucket.warnings().await;
            (Arc::new(bucket) as Arc<dyn Storage>, warnings)
        }
        other => {
            let engines = [("postgres", cfg!(feature = "postgres")), ("s3", cfg!(feature = "s3"))];
            let (available, missing): (Vec<_>, Vec<_>) = engines.into_iter().partition(|(_, built)| *built);
            let mut help = String::from("there are file:, redis:");
            available.iter().for_each(|(name, _)| help += &format!(", {name}:"));
            missing
                .iter()
                .for_each(|(name, _)| help += &format!("; {name}: if it is built with `--features {name}`"));
            return Err(wrong(format!("this program knows no storage `{other}:`\n  help: {help}")));
        }
    };
    let lossy = warnings.iter().filter(|warning| matches!(warning, Warning::Lossy(_)));
    let lossy = Vec::from_iter(lossy.map(Warning::to_string));
    if !lossy.is_empty() && !allows_loss && !std::env::var(ALLOW_LOSSY).is_ok_and(|value| value == "1") {
        return Err(wrong(format!(
            "{}\n  help: to accept that, pass `--allow-lossy-storage` to `read-atomic`, or set {ALLOW_LOSSY}=1",
            lossy.join("\n")
        )));
    }
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    Ok(storage)
}

/// Idle timeout: a connection is dropped if the server neither accepts nor sends data for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks progress on a connection, so that a large transfer does not time out while data still flows.
#[derive(Clone, Default)]
struct Progress(Arc<AtomicU64>);

impl Progress {
    /// Runs `work`, which reads or writes the connection, and counts each poll as progress.
    async fn track<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            self.0.fetch_add(1, Ordering::Relaxed);
            work.as_mut().poll(cx)
        })
        .await
    }

    /// Waits for `work`, and times out if the connection makes no progress.
    async fn wait<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let mut work = pin!(work);
        loop {
            let before = self.0.load(Ordering::Relaxed);
            if let Ok(done) = tokio::time::timeout(IDLE_TIMEOUT, &mut work).await {
                return done;
            }
            // The first poll, and the poll that the timeout causes, are counted too but are not progress.
            if self.0.load(Ordering::Relaxed) <= before + 2 {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("no response within {IDLE_TIMEOUT:?}"),
                ));
            }
        }
    }
}

/// Wraps a storage, and retries failed operations with exponential backoff, for example after a lost connection.
///
/// If the retries fail too, it logs that once, and logs again on recovery. Reads, writes and deletions are tracked
/// separately, because a full storage, for example, still serves reads.
pub struct Retrying {
    storage: Arc<dyn Storage>,
    reads: Health,
    writes: Health,
    deletes: Health,
}

/// The health of one kind of operation.
struct Health {
    operation: &'static str,
    /// The size of the smallest operation that has failed, and the time and error of the last failure.
    failure: Mutex<Option<(usize, Instant, String)>>,
    /// When an attempt last failed, even if its retry succeeded.
    faltered: Mutex<Option<Instant>>,
}

/// A failed operation is retried within this time. Until then, the success of a smaller one does not count as recovery.
const RECOVERY_WINDOW: Duration = Duration::from_secs(10);

/// How long a failure counts as recent. A commit that waits for the storage retries within this time.
const RECENT: Duration = Duration::from_secs(60);

/// The backoff delays. The failure is reported after the last one.
const BACKOFF: [Duration; 5] = [
    Duration::from_millis(10),
    Duration::from_millis(40),
    Duration::from_millis(160),
    Duration::from_millis(640),
    Duration::from_millis(2560),
];

impl Retrying {
    /// Wraps `storage` with retries.
    pub fn new(storage: Arc<dyn Storage>) -> Retrying {
        let health = |operation| Health { operation, failure: Mutex::default(), faltered: Mutex::default() };
        Retrying { storage, reads: health("reads"), writes: health("writes"), deletes: health("deletes") }
    }
}

impl Health {
    async fn retry<'a, T>(
        &self,
        bytes: usize,
        attempt: impl Fn() -> Answer<'a, T> + Send + 'a,
    ) -> io::Result<T> {
        let (operation, began) = (self.operation, Instant::now());
        let failure = || self.failure.lock().unwrap_or_else(PoisonError::into_inner);
        let mut pauses = BACKOFF.iter();
        loop {
            let error = match attempt().await {
                Ok(value) => {
                    if failure()
                        .take_if(|(failed_bytes, at, _)| {
                            bytes >= *failed_bytes || at.elapsed() > RECOVERY_WINDOW
                        })
                        .is_some()
                    {
                        tracing::info!("storage {operation} again");
                    }
                    return Ok(value);
                }
                Err(error) => error,
            };
            // The fault is with the name, not with the storage.
            if error.kind() == io::ErrorKind::Unsupported {
                return Err(error);
            }
            *self.faltered.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
            // An attempt that hung has already used up the time for retries.
            let is_final = error.kind() == io::ErrorKind::InvalidInput || began.elapsed() >= IDLE_TIMEOUT;
            if let Some(pause) = pauses.next().filter(|_| !is_final) {
                tokio::time::sleep(*pause).await;
                continue;
            }
            let mut failure = failure();
            if failure.is_none() {
                tracing::warn!("storage fails when it {operation}, retrying: {error}");
            }
            // Ignores a size of 0: the success of such an operation must not count as recovery for larger ones.
            let failed_bytes =
                failure.take().map_or(bytes, |(failed_bytes, ..)| match failed_bytes.min(bytes) {
                    0 => failed_bytes.max(bytes),
                    least => least,
                });
            *failure = Some((failed_bytes, Instant::now(), error.to_string()));
            return Err(error);
        }
    }
}

impl Storage for Retrying {
    fn trouble(&self) -> Option<String> {
        let failure = self.writes.failure.lock().unwrap_or_else(PoisonError::into_inner);
        failure.as_ref().filter(|(_, at, _)| at.elapsed() < RECOVERY_WINDOW).map(|(.., why)| why.clone())
    }
    fn faltered(&self) -> bool {
        // Any kind of operation may be the first to notice a crash.
        [&self.reads, &self.writes, &self.deletes].iter().any(|health| {
            health
                .faltered
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .is_some_and(|at| at.elapsed() < RECENT)
        })
    }
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(self.reads.retry(0, move || self.storage.read(names.clone())))
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        // Names like `anabranch/alive` are overwritten in place, which works even on a full storage. They count as 0
        // bytes.
        let is_overwritten = |name: &str| name.strip_prefix(OWN).is_some_and(|rest| !rest.contains('/'));
        let new = changes.iter().filter(|(name, _)| !is_overwritten(name));
        let bytes = new.filter_map(|(_, value)| value.as_ref()).map(|value| value.len()).sum();
        let health = if only_removes(&changes) { &self.deletes } else { &self.writes };
        Box::pin(health.retry(bytes, move || self.storage.change(changes.clone())))
    }
    fn list(&self, prefix: String, after: String, limit: usize) -> Answer<'_, Vec<String>> {
        Box::pin(self.reads.retry(0, move || self.storage.list(prefix.clone(), after.clone(), limit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A full Redis still accepts small writes.
    #[tokio::test]
    async fn a_small_write_does_not_clear_the_failure_of_a_large_one() {
        let health = Health { operation: "writes", failure: Mutex::default(), faltered: Mutex::default() };
        let invalid = || -> Answer<'_, ()> { Box::pin(async { Err(io::ErrorKind::InvalidInput.into()) }) };
        let fine = || -> Answer<'_, ()> { Box::pin(async { Ok(()) }) };
        let failure = || health.failure.lock().unwrap().is_some();
        assert!(health.retry(1000, invalid).await.is_err());
        health.retry(10, fine).await.unwrap();
        assert!(failure());
        health.retry(1000, fine).await.unwrap();
        assert!(!failure());
        // A successful overwrite in place does not show that there is free space either.
        assert!(health.retry(10, invalid).await.is_err() && health.retry(0, invalid).await.is_err());
        health.retry(0, fine).await.unwrap();
        assert!(failure());
    }
}
