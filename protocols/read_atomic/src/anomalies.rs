//! Counts read anomalies, by running the same workload directly on the storage and through the shims.
//!
//! A transaction is a few functions with pauses between them. Each function writes and reads keys from a Zipf
//! distribution. A value records its writer, its time and the transaction's other keys, so that readers can detect
//! fractured reads ([`crate::check`]). Directly on the storage, that time is the start of the transaction.

use crate::Version;
use crate::check::{ReadVersion, fracture};
use crate::client::{Client, Error, Transaction};
use crate::storage::Storage;
use anabranch::core::wire::Reader;
use anabranch::{Bytes, Data};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::task::JoinSet;

/// The prefix of all keys that the workload uses.
pub const KEYS: &str = "anomalies/";

/// The workload's parameters.
#[derive(Clone, Debug)]
pub struct Load {
    /// Total number of transactions.
    pub transactions: u32,
    /// Number of concurrent clients. Each runs one transaction at a time.
    pub clients: u32,
    /// Number of distinct keys.
    pub keys: u32,
    /// The Zipf exponent. A larger value concentrates accesses on the first keys.
    pub skew: f64,
    /// Number of functions that a transaction runs in sequence.
    pub functions: u32,
    /// Number of keys that each function writes.
    pub writes: u32,
    /// Number of keys that each function reads after its writes.
    pub reads: u32,
    /// The pause between two functions of a transaction.
    pub pause: Duration,
    /// Approximate size of a value.
    pub bytes: usize,
}

impl Default for Load {
    fn default() -> Load {
        let pause = Duration::from_millis(5);
        Load {
            transactions: 10_000,
            clients: 40,
            keys: 1000,
            skew: 1.0,
            functions: 2,
            writes: 1,
            reads: 2,
            pause,
            bytes: 4096,
        }
    }
}

/// The results of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counted {
    /// Number of completed transactions.
    pub transactions: u32,
    /// Number of transactions that violated read-your-writes.
    pub own: u32,
    /// Number of transactions with a fractured read.
    pub fractured: u32,
    /// Number of restarts, for example because no version was compatible with a transaction's earlier reads.
    pub again: u32,
    /// The latency of each transaction, including pauses, in ascending order.
    pub took: Vec<Duration>,
    /// The time from the start of the first transaction to the end of the last.
    pub lasted: Duration,
}

impl Counted {
    /// The latency at the given percentile.
    pub fn percentile(&self, percent: usize) -> Duration {
        self.took.get(self.took.len().saturating_sub(1) * percent / 100).copied().unwrap_or_default()
    }

    fn add(&mut self, other: Counted) {
        self.transactions += other.transactions;
        self.own += other.own;
        self.fractured += other.fractured;
        self.again += other.again;
        self.took.extend(other.took);
    }
}

/// The access path to the values.
#[derive(Clone)]
pub enum AccessPath {
    /// Directly on the storage, without the shims.
    Plain(Arc<dyn Storage>),
    /// Through transactions.
    Shim(Client),
}

/// The header of a value: its writer's time and ID, and all keys that the writer's transaction writes.
type Stamp = (Version, Vec<String>);

/// A seeded generator of Zipf-distributed keys.
struct Keys {
    prefix: &'static str,
    /// The cumulative weights of the keys.
    cumulative: Arc<[f64]>,
    state: u64,
}

impl Keys {
    fn weights(load: &Load) -> Arc<[f64]> {
        let mut sum = 0.0;
        let weight = |rank: u32| {
            sum += f64::from(rank).powf(-load.skew);
            sum
        };
        // There must be enough keys for a transaction's writes to be distinct.
        (1..=load.keys.max(2 * load.functions * load.writes)).map(weight).collect()
    }

    /// SplitMix64.
    fn word(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn draw(&mut self) -> String {
        let at =
            (self.word() >> 11) as f64 / (1_u64 << 53) as f64 * self.cumulative[self.cumulative.len() - 1];
        format!("{}{}", self.prefix, self.cumulative.partition_point(|&cumulative| cumulative <= at))
    }
}

/// The access path of one transaction.
enum Open<'a> {
    Plain(&'a Arc<dyn Storage>),
    Shim(Transaction),
}

impl Open<'_> {
    async fn put(&self, key: &str, value: Bytes) -> Result<(), Error> {
        match self {
            Open::Plain(storage) => storage.write(vec![(key.to_string(), value)]).await.map_err(failed),
            Open::Shim(transaction) => transaction.put(key, value).await,
        }
    }

    /// Reads a key, and returns the value's header and version.
    async fn get(&self, key: &str) -> Result<(Stamp, Version), Error> {
        let (value, version) = match self {
            Open::Plain(storage) => {
                (storage.read(vec![key.to_string()]).await.map_err(failed)?.pop().flatten(), None)
            }
            Open::Shim(transaction) => {
                let found = transaction.find(key).await?;
                (found.value, Some(found.version))
            }
        };
        let Some(value) = value else { return Ok((((0, 0), Vec::new()), (0, 0))) };
        let stamp = Stamp::decode(&mut Reader::new(&value))
            .map_err(|_| failed(format!("{key} holds something else")))?;
        let version = version.unwrap_or(stamp.0);
        Ok((stamp, version))
    }
}

fn failed(error: impl ToString) -> Error {
    Error::Storage(error.to_string())
}

/// Runs one transaction. Returns whether it violated read-your-writes, and whether it had a fractured read.
async fn transaction(path: &AccessPath, load: &Load, keys: &mut Keys) -> Result<(bool, bool), Error> {
    let mut write_set: Vec<String> = Vec::new();
    while write_set.len() < (load.functions * load.writes) as usize {
        let key = keys.draw();
        if !write_set.contains(&key) {
            write_set.push(key);
        }
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let me = (since.as_micros() as u64, u128::from(keys.word()));
    let mut value = Vec::new();
    (me, write_set.clone()).encode(&mut value);
    value.resize(value.len().max(load.bytes), 0);
    let value = Bytes::from(value);

    let open = match path {
        AccessPath::Plain(storage) => Open::Plain(storage),
        AccessPath::Shim(client) => Open::Shim(client.begin().await?),
    };
    let (mut own, mut seen, mut written) = (false, Vec::new(), 0);
    for function in 0..load.functions {
        if function > 0 && !load.pause.is_zero() {
            tokio::time::sleep(load.pause).await;
        }
        for _ in 0..load.writes {
            open.put(&write_set[written], value.clone()).await?;
            written += 1;
        }
        for _ in 0..load.reads {
            let key = keys.draw();
            let ((writer, writer_set), version) = open.get(&key).await?;
            if write_set[..written].contains(&key) {
                own |= writer != me;
            } else if writer != me {
                seen.push(ReadVersion { key, version, write_set: writer_set });
            }
        }
    }
    if let Open::Shim(transaction) = &open {
        transaction.commit().await?;
    }
    Ok((own, fracture(&seen).is_some()))
}

/// Runs the workload and counts anomalies. The written keys stay in the storage.
pub async fn count(path: &AccessPath, load: &Load) -> Result<Counted, Error> {
    let cumulative = Keys::weights(load);
    let (clients, started) = (load.clients.max(1), Instant::now());
    // Uses separate keys, because the shims would read a directly written key as version 0.
    let prefix = if matches!(path, AccessPath::Plain(_)) { "anomalies/plain/" } else { KEYS };
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        let (path, load) = (path.clone(), load.clone());
        let mut keys = Keys { prefix, cumulative: cumulative.clone(), state: u64::from(client) << 32 };
        let share = load.transactions / clients + u32::from(client < load.transactions % clients);
        tasks.spawn(async move {
            let mut counted = Counted::default();
            while counted.transactions < share {
                let began = Instant::now();
                match transaction(&path, &load, &mut keys).await {
                    Ok((own, fractured)) => counted.add(Counted {
                        transactions: 1,
                        own: own.into(),
                        fractured: fractured.into(),
                        again: 0,
                        took: vec![began.elapsed()],
                        lasted: Duration::ZERO,
                    }),
                    // After `OutcomeUnknown`, the transaction may have committed. Readers of its values still check them.
                    Err(Error::Again | Error::Ended | Error::OutcomeUnknown(_)) => counted.again += 1,
                    Err(error) => return Err(error),
                }
            }
            Ok(counted)
        });
    }
    let mut all = Counted::default();
    while let Some(ended) = tasks.join_next().await {
        all.add(ended.map_err(failed)??);
    }
    all.took.sort_unstable();
    all.lasted = started.elapsed();
    Ok(all)
}
