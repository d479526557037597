//! The typed client.
//!
//! A transaction is a number. It can be printed, sent to the next function of a chain, and [taken up](Client::resume) there.
//! A function that was interrupted does its part again under the same number: what it writes replaces what it had written.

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

/// How often a new transaction is tried at another shim, and for how long.
const TRIES: u32 = 20;
const TRYING: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(50);
/// For so long it is looked in storage whether a commit has happened.
const LOOKS: Duration = Duration::from_secs(5);
/// For what another shim can do as well: one that is down must not hold up its share of all transactions.
const BRIEF: Duration = Duration::from_secs(1);

/// The longest value, in bytes: what a request has room for.
pub const VALUE: usize = 15 << 20;

/// Why something was not done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// What the transaction has read does not go with any version that is left. Nothing was written: begin it again.
    Again,
    /// There is no such open transaction: it has ended, took too long, or its shim has died. Nothing was written, unless it had
    /// been committed: begin it again.
    Ended,
    /// Storage does not do what it should, in its own words. The transaction goes on.
    Storage(String),
    /// This cannot be written or read, and why. The transaction goes on.
    Unfit(String),
    /// No shim takes requests. Nothing was done.
    Unavailable(String),
    /// No answer came: it may have been done, or may yet be. To do it again does no harm.
    Unclear(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Again => f.write_str(
                "no version of this key goes with what was read before: begin the transaction again",
            ),
            Error::Ended => f.write_str(
                "there is no such open transaction: it has ended, is being committed, or its node has gone",
            ),
            Error::Storage(why) => write!(f, "storage has failed: {why}"),
            Error::Unfit(why) => f.write_str(why),
            Error::Unavailable(why) => write!(f, "no node accepts requests: {why}"),
            Error::Unclear(why) => write!(f, "it may have been done or not: {why}"),
        }
    }
}

impl std::error::Error for Error {}

impl From<CallError<Refusal>> for Error {
    fn from(error: CallError<Refusal>) -> Error {
        match error {
            CallError::Refused(Refusal::Again) => Error::Again,
            CallError::Refused(Refusal::Unknown) => Error::Ended,
            CallError::Refused(Refusal::Storage(why)) => Error::Storage(why),
            CallError::Refused(Refusal::Unfit(why)) => Error::Unfit(why),
            CallError::Refused(Refusal::Starting) => Error::Unavailable(
                "the node has not found and read its storage yet; if that lasts, its log and `anabranch status` say why"
                    .into(),
            ),
            CallError::NotSent(why) => Error::Unavailable(why),
            CallError::Unknown(why) => Error::Unclear(why),
        }
    }
}

/// The name of a transaction: 32 hexadecimal digits when printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(pub u128);

impl Id {
    /// One that nobody else draws.
    fn draw() -> Id {
        let draw = |i: u8| u128::from(RandomState::new().hash_one(i));
        Id(draw(0) << 64 | draw(1))
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for Id {
    type Err = String;
    fn from_str(text: &str) -> Result<Id, String> {
        let digits = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
        let id = u128::from_str_radix(text, 16).ok().filter(|_| digits);
        id.map(Id).ok_or_else(|| format!("{text:?} is no transaction: they have 32 hexadecimal digits"))
    }
}

/// A value as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// What is there, if anything.
    pub value: Option<Bytes>,
    /// Which version it is. Its time is 0 for what was there before all transactions, and for what this one wrote itself.
    pub version: Version,
}

/// What the collector knows of all shims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Figures {
    /// Commits that shims have told it of since it started.
    pub commits: u64,
    /// Transactions that are in storage …
    pub kept: u64,
    /// … and those of them that others have replaced, and that wait to be deleted.
    pub superseded: u64,
    /// How old commits were when it last heard of some.
    pub lag: Duration,
}

/// A connection to the shims.
#[derive(Clone)]
pub struct Client {
    shims: read_atomic::Client,
    /// Which of them have not answered, and are left alone until they do.
    silent: Arc<[AtomicBool]>,
}

impl Client {
    /// Connects to a deployment.
    pub async fn connect(deployment: &Deployment) -> Result<Client, ConnectError> {
        let shims = read_atomic::Client::connect(deployment).await?;
        let silent = (0..deployment.roles[0].instances).map(|_| AtomicBool::new(false)).collect();
        Ok(Client { shims, silent })
    }

    /// The same connections, for whoever does not wait long.
    fn briefly(&self) -> read_atomic::Client {
        self.shims.with_timeout(BRIEF)
    }

    /// Whether the shim of a transaction has not answered.
    fn silent(&self, id: Id) -> &AtomicBool {
        &self.silent[self.shim_of(id)]
    }

    fn shim_of(&self, id: Id) -> usize {
        instance_of(id.0.route(), self.silent.len() as u32) as usize
    }

    /// Leaves the shim of a transaction alone until it takes transactions.
    fn await_shim(&self, id: Id) {
        if self.silent(id).swap(true, Ordering::Relaxed) {
            return;
        }
        let (shims, silent) = (self.briefly(), Arc::downgrade(&self.silent));
        let shim = self.shim_of(id);
        tokio::spawn(async move {
            let (began, mut told) = (Instant::now(), false);
            // Nobody needs to know when there is no client any more.
            while let Some(silent) = silent.upgrade() {
                let client = Client { shims: shims.clone(), silent };
                // Not that one itself: it would go on without what it had written.
                let same = |other: &Id| client.shim_of(*other) == shim;
                let trial = std::iter::repeat_with(Id::draw).find(same).expect("there is no end of them");
                let Err(error) = shims.begin(trial.0).await.map_err(Error::from) else {
                    client.silent(id).store(false, Ordering::Relaxed);
                    if told {
                        tracing::info!("shim.{shim} takes transactions again");
                    }
                    // It ends by itself, too.
                    let _ = shims.abort(trial.0).await;
                    return;
                };
                if began.elapsed() > TRYING && !std::mem::replace(&mut told, true) {
                    tracing::warn!("shim.{shim} takes no transactions: {error}");
                }
                drop(client);
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// Begins a transaction at some shim that is there.
    pub async fn begin(&self) -> Result<Transaction, Error> {
        let shims = self.briefly();
        let mut last = Error::Unavailable("there is none".into());
        let began = Instant::now();
        for _ in (0..TRIES).take_while(|_| began.elapsed() < TRYING) {
            // Whether one is begun that nobody uses does not matter: it ends by itself.
            let mut ids = (0..64).map(|_| Id::draw());
            let id = ids.find(|id| !self.silent(*id).load(Ordering::Relaxed)).unwrap_or_else(Id::draw);
            match shims.begin(id.0).await.map_err(Error::from) {
                Ok(()) => {
                    self.silent(id).store(false, Ordering::Relaxed);
                    return Ok(self.resume(id));
                }
                Err(error) => last = error,
            }
            self.await_shim(id);
            tokio::time::sleep(PAUSE).await;
        }
        Err(last)
    }

    /// Begins a transaction of this name, or goes on with it; `None` if it was committed. So whoever does not know whether something was written
    /// does it again under the same name, and it is written once. Storage knows the name for a minute after all of its keys were replaced.
    pub async fn once(&self, id: Id) -> Result<Option<Transaction>, Error> {
        match self.shims.begin(id.0).await.map_err(Error::from) {
            Ok(()) => Ok(Some(self.resume(id))),
            Err(Error::Ended) => self.resume(id).commit().await.map(|_| None),
            Err(error) => Err(error),
        }
    }

    /// Takes up a transaction that was begun elsewhere.
    pub fn resume(&self, id: Id) -> Transaction {
        Transaction { client: self.clone(), id }
    }

    /// What the shims have done together, or what is wrong with storage.
    pub async fn figures(&self) -> Result<Figures, Error> {
        let (commits, kept, superseded, lag) = self.briefly().figures().await?;
        Ok(Figures { commits, kept, superseded, lag: Duration::from_millis(lag) })
    }

    /// What became of a transaction. If its own shim has died, another one looks in storage.
    pub async fn status(&self, id: Id) -> Result<State, Error> {
        if self.briefly().is_open(id.0).await.is_ok_and(|yes| yes) {
            return Ok(State::Open);
        }
        Ok(self.recorded(id).await?.map_or(State::Unrecorded, State::Committed))
    }

    async fn recorded(&self, id: Id) -> Result<Option<u64>, Error> {
        Ok(self.shims.recorded_at(id.0).await?)
    }
}

/// An open transaction. Its writes are seen by itself, and by others once it is committed: all or none.
#[derive(Clone)]
pub struct Transaction {
    client: Client,
    id: Id,
}

impl Transaction {
    /// The only shim that knows it, which is not waited for long if it does not answer others either.
    fn shim(&self) -> read_atomic::Client {
        let silent = self.client.silent(self.id).load(Ordering::Relaxed);
        if silent { self.client.briefly() } else { self.client.shims.clone() }
    }

    /// If its shim cannot be reached, what it has written is as good as gone, and was seen by nobody.
    fn lost(&self, error: Error) -> Error {
        if !matches!(error, Error::Unavailable(_)) {
            return error;
        }
        self.client.await_shim(self.id);
        Error::Ended
    }

    /// Its name, for the next function.
    pub fn id(&self) -> Id {
        self.id
    }

    /// Reads a key.
    pub async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.find(key).await?.value)
    }

    /// Reads a key, and tells which version it is.
    pub async fn find(&self, key: &str) -> Result<Found, Error> {
        let asked = self.shim().get(self.id.0, key.to_string()).await.map_err(Error::from);
        let (value, version) = asked.map_err(|error| self.lost(error))?;
        Ok(Found { value, version })
    }

    /// Writes a key. The last value counts.
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<(), Error> {
        let value = value.into();
        if value.len() > VALUE {
            return Err(Error::Unfit(format!(
                "a value has at most {VALUE} bytes, and this one has {}",
                value.len()
            )));
        }
        let asked = self.shim().put(self.id.0, key.to_string(), value).await.map_err(Error::from);
        asked.map_err(|error| self.lost(error))
    }

    /// Writes several keys, and waits once for all of them. If it fails, any of them may have been written.
    pub async fn put_all(&self, pairs: impl IntoIterator<Item = (String, Bytes)>) -> Result<(), Error> {
        let mut under_way = JoinSet::new();
        for (key, value) in pairs {
            let transaction = self.clone();
            under_way.spawn(async move { transaction.put(&key, value).await });
        }
        while let Some(done) = under_way.join_next().await {
            done.map_err(|error| Error::Unclear(error.to_string()))??;
        }
        Ok(())
    }

    /// Makes all writes visible together, and gives the time of it. It can be repeated, and happens once.
    pub async fn commit(&self) -> Result<u64, Error> {
        let unclear = match self.shim().commit(self.id.0).await.map_err(Error::from) {
            Err(Error::Unclear(why)) => why,
            Err(Error::Unavailable(why)) => {
                self.client.await_shim(self.id);
                why
            }
            settled => return settled,
        };
        // The record is in storage, or on its way there, or its shim died before. Any other shim can look.
        let found = async {
            loop {
                if let Ok(Some(at)) = self.client.recorded(self.id).await {
                    return at;
                }
                tokio::time::sleep(PAUSE).await;
            }
        };
        tokio::time::timeout(LOOKS, found).await.map_err(|_| Error::Unclear(unclear))
    }

    /// Forgets all writes.
    pub async fn abort(&self) -> Result<(), Error> {
        let asked = self.shim().abort(self.id.0).await.map_err(Error::from);
        asked.map_err(|error| self.lost(error))
    }
}
