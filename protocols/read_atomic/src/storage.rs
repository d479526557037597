//! Where versions lie: what an engine owes, and the engines that there are.
//!
//! | URL | engine | what is relied on |
//! |---|---|---|
//! | `memory:` | this process | nothing survives it: for tests |
//! | `file:PATH` | an embedded store in one file | the disk keeps what was synced |
//! | `redis://[:PASSWORD@]HOST[:PORT][/DB]` | Redis 6 or later | `appendonly yes`, `appendfsync always`, and no eviction |
//! | `rediss://…` | the same over TLS (feature `tls`) | the same |
//! | `postgres://…` | PostgreSQL (feature `postgres`) | `fsync` and `synchronous_commit` are on |
//! | `s3://BUCKET[/PREFIX]` | an S3-compatible store (feature `s3`) | reads and listings see what was written before, as S3's do |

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

pub use embedded::Embedded;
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

/// What storage answers, some time later.
pub type Answer<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// A name and its new value; none if it is to be removed.
pub type Change = (String, Option<Bytes>);

/// Storage that is full still takes such changes, which make room: they are kept apart from writes, and do not fail with them.
fn only_removes(changes: &[Change]) -> bool {
    changes.iter().all(|(_, value)| value.is_none())
}

/// An engine. Names are text without a zero byte; they sort by their bytes.
///
/// What has been written and acknowledged is found by every later read and listing, and survives crashes of this process and,
/// if the engine promises that, its own. Nothing is asked for about several names together: of a batch that fails, or is
/// interrupted, any part may have been written.
pub trait Storage: Send + Sync + 'static {
    /// The values of these names, in their order.
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>>;
    /// Writes values, and removes names that are to have none. No name stands there twice.
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()>;
    /// The first so many names that begin with `prefix` and come after `after`, in order. Asked for names of the shim only,
    /// which begin with [`OWN`].
    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>>;

    /// Writes all of them.
    fn write(&self, pairs: Vec<(String, Bytes)>) -> Answer<'_, ()> {
        self.change(pairs.into_iter().map(|(name, value)| (name, Some(value))).collect())
    }
    /// Why some writes fail now, though others may work, if that is known.
    fn trouble(&self) -> Option<String> {
        None
    }
    /// Whether anything has failed lately: a server may have started again, and lack what it had just acknowledged.
    fn faltered(&self) -> bool {
        false
    }
    /// Removes those that are there.
    fn remove(&self, names: Vec<String>) -> Answer<'_, ()> {
        self.change(names.into_iter().map(|name| (name, None)).collect())
    }
}

/// What the names of the shim begin with. All others are the user's.
pub const OWN: &str = "anabranch/";

/// The engine of a URL. Logs a warning for each setting of the engine that can lose commits, or cannot be read.
pub async fn open(url: &str) -> io::Result<Arc<dyn Storage>> {
    let wrong = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
    let Some((scheme, rest)) = url.split_once(':') else {
        let said = "this is no URL of storage\n  help: file:PATH, redis://HOST, postgres://… or s3://BUCKET";
        return Err(wrong(said.into()));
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
            let (there, missing): (Vec<_>, Vec<_>) = engines.into_iter().partition(|(_, built)| *built);
            let mut help = String::from("there are file:, redis:");
            there.iter().for_each(|(name, _)| help += &format!(", {name}:"));
            missing
                .iter()
                .for_each(|(name, _)| help += &format!("; {name}: if it is built with `--features {name}`"));
            return Err(wrong(format!("this program knows no storage `{other}:`\n  help: {help}")));
        }
    };
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    Ok(storage)
}

/// For so long a server may neither take nor say anything. Then its connection is given up.
const PATIENCE: Duration = Duration::from_secs(5);

/// Whether something goes on over a connection: what is large takes its time.
#[derive(Clone, Default)]
struct Moves(Arc<AtomicU64>);

impl Moves {
    /// Notes whenever this gets on, which reads or writes the connection.
    async fn noted<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        poll_fn(|cx| {
            self.0.fetch_add(1, Ordering::Relaxed);
            work.as_mut().poll(cx)
        })
        .await
    }

    /// Waits for this as long as something moves.
    async fn wait<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let mut work = pin!(work);
        loop {
            let before = self.0.load(Ordering::Relaxed);
            if let Ok(done) = tokio::time::timeout(PATIENCE, &mut work).await {
                return done;
            }
            // To begin and to look at the time count as well.
            if self.0.load(Ordering::Relaxed) <= before + 2 {
                return Err(io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("no response within {PATIENCE:?}"),
                ));
            }
        }
    }
}

/// Tries again what fails, after pauses that grow: a connection that was just lost is worth a second attempt. If that does not help
/// either, it says so in the log: once, and when it works again. Storage that is full, say, still reads.
pub struct Patient {
    storage: Arc<dyn Storage>,
    reads: Health,
    writes: Health,
    deletes: Health,
}

/// Whether something works.
struct Health {
    what: &'static str,
    /// How long the shortest was that has failed, when that last happened, and why.
    fails: Mutex<Option<(usize, Instant, String)>>,
    /// When an attempt last failed, though the next one may have worked.
    faltered: Mutex<Option<Instant>>,
}

/// What fails is tried anew within this time: that something shorter works meanwhile does not say that it does, too.
const STILL: Duration = Duration::from_secs(10);

/// A commit that waits for storage tries it again within this time.
const LATELY: Duration = Duration::from_secs(60);

/// The pauses. After the last one the failure is told.
const PAUSES: [Duration; 5] = [
    Duration::from_millis(10),
    Duration::from_millis(40),
    Duration::from_millis(160),
    Duration::from_millis(640),
    Duration::from_millis(2560),
];

impl Patient {
    /// The same storage, tried again and again.
    pub fn new(storage: Arc<dyn Storage>) -> Patient {
        let health = |what| Health { what, fails: Mutex::default(), faltered: Mutex::default() };
        Patient { storage, reads: health("reads"), writes: health("writes"), deletes: health("deletes") }
    }
}

impl Health {
    async fn attempts<'a, T>(
        &self,
        bytes: usize,
        attempt: impl Fn() -> Answer<'a, T> + Send + 'a,
    ) -> io::Result<T> {
        let (what, began) = (self.what, Instant::now());
        let fails = || self.fails.lock().unwrap_or_else(PoisonError::into_inner);
        let mut pauses = PAUSES.iter();
        loop {
            let error = match attempt().await {
                Ok(value) => {
                    if fails().take_if(|(short, at, _)| bytes >= *short || at.elapsed() > STILL).is_some() {
                        tracing::info!("storage {what} again");
                    }
                    return Ok(value);
                }
                Err(error) => error,
            };
            // A name, not storage, is to blame.
            if error.kind() == io::ErrorKind::Unsupported {
                return Err(error);
            }
            *self.faltered.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
            // One that hangs has had its time.
            let hopeless = error.kind() == io::ErrorKind::InvalidInput || began.elapsed() >= PATIENCE;
            if let Some(pause) = pauses.next().filter(|_| !hopeless) {
                tokio::time::sleep(*pause).await;
                continue;
            }
            let mut fails = fails();
            if fails.is_none() {
                tracing::warn!("storage fails when it {what}, retrying: {error}");
            }
            // What has no bytes says nothing of what has some.
            let short = fails.take().map_or(bytes, |(short, ..)| match short.min(bytes) {
                0 => short.max(bytes),
                least => least,
            });
            *fails = Some((short, Instant::now(), error.to_string()));
            return Err(error);
        }
    }
}

impl Storage for Patient {
    fn trouble(&self) -> Option<String> {
        let fails = self.writes.fails.lock().unwrap_or_else(PoisonError::into_inner);
        fails.as_ref().filter(|(_, at, _)| at.elapsed() < STILL).map(|(.., why)| why.clone())
    }
    fn faltered(&self) -> bool {
        // Whatever comes first meets the crash.
        [&self.reads, &self.writes, &self.deletes].iter().any(|health| {
            health
                .faltered
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .is_some_and(|at| at.elapsed() < LATELY)
        })
    }
    fn read(&self, names: Vec<String>) -> Answer<'_, Vec<Option<Bytes>>> {
        Box::pin(self.reads.attempts(0, move || self.storage.read(names.clone())))
    }
    fn change(&self, changes: Vec<Change>) -> Answer<'_, ()> {
        // `anabranch/alive`, say, is written over what it was: that works where nothing else finds room.
        let anew = |name: &str| name.strip_prefix(OWN).is_some_and(|rest| !rest.contains('/'));
        let new = changes.iter().filter(|(name, _)| !anew(name));
        let bytes = new.filter_map(|(_, value)| value.as_ref()).map(|value| value.len()).sum();
        let health = if only_removes(&changes) { &self.deletes } else { &self.writes };
        Box::pin(health.attempts(bytes, move || self.storage.change(changes.clone())))
    }
    fn list(&self, prefix: String, after: String, most: usize) -> Answer<'_, Vec<String>> {
        Box::pin(self.reads.attempts(0, move || self.storage.list(prefix.clone(), after.clone(), most)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A full Redis still takes what is short.
    #[tokio::test]
    async fn what_is_too_long_still_fails_though_shorter_works() {
        let health = Health { what: "writes", fails: Mutex::default(), faltered: Mutex::default() };
        let hopeless = || -> Answer<'_, ()> { Box::pin(async { Err(io::ErrorKind::InvalidInput.into()) }) };
        let fine = || -> Answer<'_, ()> { Box::pin(async { Ok(()) }) };
        let fails = || health.fails.lock().unwrap().is_some();
        assert!(health.attempts(1000, hopeless).await.is_err());
        health.attempts(10, fine).await.unwrap();
        assert!(fails());
        health.attempts(1000, fine).await.unwrap();
        assert!(!fails());
        // Nor does what is written over itself say that there is room.
        assert!(health.attempts(10, hopeless).await.is_err() && health.attempts(0, hopeless).await.is_err());
        health.attempts(0, fine).await.unwrap();
        assert!(fails());
    }
}
