//! The typed client.
//!
//! A transaction is identified by an [`Id`], which can be printed, passed to the next function of a chain, and
//! [resumed](Client::resume) there. An interrupted function repeats its work under the same ID, and its new writes
//! replace the earlier ones.

use crate::{Refusal, State, Version, read_atomic};
use anabranch::client::{CallError, ConnectError};
use anabranch::core::node::instance_of;
use anabranch::deploy::Deployment;
use anabranch::{Bytes, Data};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Limits on the number and the total duration of attempts to begin a transaction at some shim.
const BEGIN_ATTEMPTS: u32 = 20;
const BEGIN_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);
/// How long a commit with an unknown outcome polls the storage for its record.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for requests that another shim can also serve, so that a dead shim does not stall its share of transactions.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum size of a value in bytes, so that it fits in a request.
pub(crate) const MAX_VALUE_BYTES: usize = 15 << 20;

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No remaining version is compatible with the transaction's earlier reads. Nothing was written; restart the
    /// transaction.
    #[error("no version of this key goes with what was read before: begin the transaction again")]
    Again,
    /// The transaction is not open: it has ended or timed out, or its shim has crashed. Unless it had already
    /// committed, nothing was written; restart it.
    #[error("there is no such open transaction: it has ended, is being committed, or its node has gone")]
    Ended,
    /// The storage failed with this message. The transaction stays open.
    #[error("storage has failed: {0}")]
    Storage(String),
    /// The key or value is invalid, for this reason. The transaction stays open.
    #[error("{0}")]
    Invalid(String),
    /// No shim accepts requests. The operation had no effect.
    #[error("no node accepts requests: {0}")]
    Unavailable(String),
    /// The outcome is unknown: no response arrived, and the operation may still take effect. Retrying is safe.
    #[error("it may have been done or not: {0}")]
    OutcomeUnknown(String),
}

impl From<CallError<Refusal>> for Error {
    fn from(error: CallError<Refusal>) -> Error {
        match error {
            CallError::Refused(Refusal::Again) => Error::Again,
            CallError::Refused(Refusal::Unknown) => Error::Ended,
            CallError::Refused(Refusal::Storage(why)) => Error::Storage(why),
            CallError::Refused(Refusal::Unfit(why)) => Error::Invalid(why),
            CallError::Refused(Refusal::Starting) => Error::Unavailable(
                "the node has not found and read its storage yet; if that lasts, its log and `anabranch status` say why"
                    .into(),
            ),
            CallError::NotSent(why) => Error::Unavailable(why),
            CallError::Unknown(why) => Error::OutcomeUnknown(why),
        }
    }
}

/// A transaction ID. It prints as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub u128);

impl Id {
    /// Generates a random, unique ID.
    fn random() -> Id {
        let random = |i: u8| u128::from(RandomState::new().hash_one(i));
        Id(random(0) << 64 | random(1))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Text that is not a transaction ID.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is no transaction: they have 32 hexadecimal digits")]
pub struct ParseIdError(String);

impl FromStr for Id {
    type Err = ParseIdError;
    fn from_str(text: &str) -> Result<Id, ParseIdError> {
        let mut bytes = [0; 16];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| ParseIdError(text.to_string()))?;
        Ok(Id(u128::from_be_bytes(bytes)))
    }
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value, or `None` if the key is absent.
    pub value: Option<Bytes>,
    /// The value's version. Its time is 0 for a value that predates all transactions, and for the transaction's own
    /// write.
    pub version: Version,
}

/// The collector's statistics for all shims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stats {
    /// Number of commits that shims have announced since the collector started.
    pub commits: u64,
    /// Number of transactions in the storage.
    pub kept: u64,
    /// Number of stored transactions that are superseded and await deletion.
    pub superseded: u64,
    /// The age of the most recently announced commits when they reached the collector.
    pub lag: Duration,
}

/// A connection to the shims.
#[derive(Clone)]
pub struct Client {
    shims: read_atomic::Client,
    /// For each shim, whether it is unresponsive. New transactions avoid such a shim until it recovers.
    unresponsive: Arc<[AtomicBool]>,
}

impl Client {
    /// Connects to a deployment.
    pub async fn connect(deployment: &Deployment) -> Result<Client, ConnectError> {
        let shims = read_atomic::Client::connect(deployment).await?;
        let unresponsive = (0..deployment.roles[0].instances).map(|_| AtomicBool::new(false)).collect();
        Ok(Client { shims, unresponsive })
    }

    /// The same connections, with a short timeout.
    fn with_short_timeout(&self) -> read_atomic::Client {
        self.shims.with_timeout(SHORT_TIMEOUT)
    }

    /// Whether the shim of a transaction is marked unresponsive.
    fn unresponsive(&self, id: Id) -> &AtomicBool {
        &self.unresponsive[self.shim_of(id)]
    }

    fn shim_of(&self, id: Id) -> usize {
        instance_of(id.0.route(), self.unresponsive.len() as u32) as usize
    }

    /// Marks the shim of a transaction as unresponsive, and probes it in the background until it accepts transactions.
    fn probe_shim(&self, id: Id) {
        if self.unresponsive(id).swap(true, Ordering::Relaxed) {
            return;
        }
        let (shims, unresponsive) = (self.with_short_timeout(), Arc::downgrade(&self.unresponsive));
        let shim = self.shim_of(id);
        tokio::spawn(async move {
            let (began, mut warned) = (Instant::now(), false);
            // Stops probing once the client has been dropped.
            while let Some(unresponsive) = unresponsive.upgrade() {
                let client = Client { shims: shims.clone(), unresponsive };
                // Probes with a fresh ID. Reusing `id` would reopen that transaction without its earlier writes.
                let same = |other: &Id| client.shim_of(*other) == shim;
                let trial = std::iter::repeat_with(Id::random).find(same).expect("there is no end of them");
                let Err(error) = shims.begin(trial.0).await.map_err(Error::from) else {
                    client.unresponsive(id).store(false, Ordering::Relaxed);
                    if warned {
                        tracing::info!("shim.{shim} takes transactions again");
                    }
                    // If the abort fails, the transaction times out.
                    let _ = shims.abort(trial.0).await;
                    return;
                };
                if began.elapsed() > BEGIN_TIMEOUT && !std::mem::replace(&mut warned, true) {
                    tracing::warn!("shim.{shim} takes no transactions: {error}");
                }
                drop(client);
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// Begins a transaction at any available shim.
    pub async fn begin(&self) -> Result<Transaction, Error> {
        let shims = self.with_short_timeout();
        let mut last = Error::Unavailable("there is none".into());
        let began = Instant::now();
        for _ in (0..BEGIN_ATTEMPTS).take_while(|_| began.elapsed() < BEGIN_TIMEOUT) {
            // A failed attempt may leave an unused transaction open, which times out.
            let mut ids = (0..64).map(|_| Id::random());
            let id =
                ids.find(|id| !self.unresponsive(*id).load(Ordering::Relaxed)).unwrap_or_else(Id::random);
            match shims.begin(id.0).await.map_err(Error::from) {
                Ok(()) => {
                    self.unresponsive(id).store(false, Ordering::Relaxed);
                    return Ok(self.resume(id));
                }
                Err(error) => last = error,
            }
            self.probe_shim(id);
            tokio::time::sleep(PAUSE).await;
        }
        Err(last)
    }

    /// Begins or continues the transaction `id`. Returns `None` if it has already committed.
    ///
    /// A caller that does not know the outcome can retry with the same `id`, and the writes happen once. The storage
    /// remembers an ID for a minute after all of the transaction's keys were overwritten.
    pub async fn once(&self, id: Id) -> Result<Option<Transaction>, Error> {
        match self.shims.begin(id.0).await.map_err(Error::from) {
            Ok(()) => Ok(Some(self.resume(id))),
            Err(Error::Ended) => self.resume(id).commit().await.map(|_| None),
            Err(error) => Err(error),
        }
    }

    /// Continues a transaction that was begun elsewhere.
    pub fn resume(&self, id: Id) -> Transaction {
        Transaction { client: self.clone(), id }
    }

    /// Returns the statistics of all shims, or the storage's current error.
    pub async fn stats(&self) -> Result<Stats, Error> {
        let (commits, kept, superseded, lag) = self.with_short_timeout().figures().await?;
        Ok(Stats { commits, kept, superseded, lag: Duration::from_millis(lag) })
    }

    /// Returns a transaction's status. If its own shim has crashed, another shim looks in the storage.
    pub async fn status(&self, id: Id) -> Result<State, Error> {
        if self.with_short_timeout().is_open(id.0).await.is_ok_and(|yes| yes) {
            return Ok(State::Open);
        }
        Ok(self.recorded(id).await?.map_or(State::Unrecorded, State::Committed))
    }

    async fn recorded(&self, id: Id) -> Result<Option<u64>, Error> {
        Ok(self.shims.recorded_at(id.0).await?)
    }
}

/// An open transaction. It sees its own writes. Other transactions see all of them after the commit, or none.
#[derive(Clone)]
pub struct Transaction {
    client: Client,
    id: Id,
}

impl Transaction {
    /// The connection to the transaction's shim, with a short timeout if that shim is marked unresponsive.
    fn shim(&self) -> read_atomic::Client {
        let unresponsive = self.client.unresponsive(self.id).load(Ordering::Relaxed);
        if unresponsive { self.client.with_short_timeout() } else { self.client.shims.clone() }
    }

    /// Maps an unreachable shim to `Ended`: the buffered writes are effectively lost, and were never visible.
    fn ended_if_unavailable(&self, error: Error) -> Error {
        if !matches!(error, Error::Unavailable(_)) {
            return error;
        }
        self.client.probe_shim(self.id);
        Error::Ended
    }

    /// The transaction's ID, to pass to the next function.
    pub fn id(&self) -> Id {
        self.id
    }

    /// Reads a key.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.find(key).await?.value)
    }

    /// Reads a key, and also returns its version.
    pub async fn find(&self, key: &str) -> Result<Found, Error> {
        let result = self.shim().get(self.id.0, key.to_string()).await.map_err(Error::from);
        let (value, version) = result.map_err(|error| self.ended_if_unavailable(error))?;
        Ok(Found { value, version })
    }

    /// Writes a key. The last write to a key wins.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<(), Error> {
        let value = value.into();
        if value.len() > MAX_VALUE_BYTES {
            return Err(Error::Invalid(format!(
                "a value has at most {MAX_VALUE_BYTES} bytes, and this one has {}",
                value.len()
            )));
        }
        let result = self.shim().put(self.id.0, key.to_string(), value).await.map_err(Error::from);
        result.map_err(|error| self.ended_if_unavailable(error))
    }

    /// Writes several keys concurrently. After an error, any of them may have been written.
    pub async fn put_all(&self, pairs: impl IntoIterator<Item = (String, Bytes)>) -> Result<(), Error> {
        let mut in_flight = JoinSet::new();
        for (key, value) in pairs {
            let transaction = self.clone();
            in_flight.spawn(async move { transaction.put(&key, value).await });
        }
        while let Some(done) = in_flight.join_next().await {
            done.map_err(|error| Error::OutcomeUnknown(error.to_string()))??;
        }
        Ok(())
    }

    /// Makes all writes visible atomically, and returns the commit time. Retrying is safe: the commit happens once.
    pub async fn commit(&self) -> Result<u64, Error> {
        let reason = match self.shim().commit(self.id.0).await.map_err(Error::from) {
            Err(Error::OutcomeUnknown(why)) => why,
            Err(Error::Unavailable(why)) => {
                self.client.probe_shim(self.id);
                why
            }
            settled => return settled,
        };
        // The record is stored or in flight, or the shim crashed before writing it. Any other shim can check the
        // storage.
        let found = async {
            loop {
                if let Ok(Some(at)) = self.client.recorded(self.id).await {
                    return at;
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout(OUTCOME_TIMEOUT, found).await.map_err(|_| Error::OutcomeUnknown(reason))
    }

    /// Aborts the transaction, and discards its writes.
    pub async fn abort(&self) -> Result<(), Error> {
        let result = self.shim().abort(self.id.0).await.map_err(Error::from);
        result.map_err(|error| self.ended_if_unavailable(error))
    }
}
