//! Programs' access to logs: [`Logs`] for whoever appends and reads, [`Tail`] to follow one, [`Writer`] for the one that
//! shall be the only writer.

use crate::log::Client;
use crate::steps::{Entry, Stands};
use anabranch::Bytes;
use anabranch::client::{CallError, ConnectError};
use anabranch::deploy::Deployment;
use anabranch::storage::DISKS;
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How long a writer waits before it asks again what was not done.
const PAUSE: Duration = Duration::from_millis(50);
/// How long it waits for an answer at first: the others miss a leader sooner. Each further try waits twice as long.
const FIRST_TRY: Duration = Duration::from_secs(1);
/// How long a reader waits for a majority of the stores.
const MAJORITY: Duration = Duration::from_secs(3);
/// For how long a writer asks again.
const PATIENCE: Duration = Duration::from_secs(30);

fn longer(wait: Duration) -> Duration {
    (2 * wait).min(PATIENCE / 3)
}

/// For whoever gathers records: a batch of so many bytes is taken by this deployment, and holds nobody up for long.
pub fn batch_bytes(deployment: &Deployment) -> usize {
    (deployment.limits.frame_bytes / 2).min(4 << 20)
}

/// The logs of a deployment.
#[derive(Clone)]
pub struct Logs {
    client: Client,
    stores: u32,
    /// Whether it may change logs that are folders of nodes.
    of_disks: bool,
}

/// Why an operation has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogError {
    /// A writer of a later epoch has begun, or tried to: this one's record was not appended, and will not be.
    Sealed(Stands),
    /// It was not done, and will not be.
    NotDone(String),
    /// Nobody knows whether it was done.
    Unknown(String),
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LogError::Sealed(Stands { epoch, .. }) => {
                write!(f, "the log is sealed: its epoch is {epoch}, and writers of earlier ones are fenced")
            }
            LogError::NotDone(why) => write!(f, "not done: {why}"),
            LogError::Unknown(why) => write!(f, "unknown whether it was done: {why}"),
        }
    }
}
impl std::error::Error for LogError {}

impl From<CallError<()>> for LogError {
    fn from(error: CallError<()>) -> LogError {
        match error {
            CallError::Refused(()) => LogError::NotDone("it was refused".into()),
            CallError::NotSent(why) => LogError::NotDone(why),
            CallError::Unknown(why) => LogError::Unknown(why),
        }
    }
}

/// What one append wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Where.
    pub offset: u64,
    /// The writer's epoch.
    pub epoch: u64,
    /// The records; none where an epoch begins, or a fenced writer has had an offset decided.
    pub records: Arc<Vec<Bytes>>,
}

/// A stretch of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Where it begins: at the offset that was asked for, or behind what was trimmed.
    pub first: u64,
    /// Where to read on.
    pub next: u64,
    /// What lies there. An offset that a leader gave out and did not write before it died has nothing.
    pub batches: Vec<Batch>,
}

impl Logs {
    /// Connects to a running deployment of the protocol `log` or `log_sharded`.
    pub async fn connect(deployment: &Deployment) -> Result<Logs, ConnectError> {
        let stores =
            deployment.roles.iter().find(|role| role.name == "store").map_or(0, |role| role.instances);
        // Both protocols have the same requests, so one typed client serves for either.
        let protocol = crate::protocol_named(&deployment.protocol).unwrap_or(crate::log::protocol());
        let client = Client(anabranch::client::Client::connect(protocol, deployment).await?);
        Ok(Logs { client, stores, of_disks: false })
    }

    pub(crate) fn of_disks(self) -> Logs {
        Logs { of_disks: true, ..self }
    }

    /// Asks the leader that is in charge, as a rule.
    fn leader(&self) -> Client {
        Client(self.client.0.clone().at_leader())
    }

    fn may_change(&self, log: &str) -> Result<(), LogError> {
        // Stores keep it with each entry.
        if log.len() > 1024 {
            return Err(LogError::NotDone("a log's name takes at most 1024 bytes".into()));
        }
        self.may_trim(log)
    }

    fn may_trim(&self, log: &str) -> Result<(), LogError> {
        match log.starts_with(DISKS) && !self.of_disks {
            true => Err(LogError::NotDone(format!(
                "logs below `{DISKS}` hold the data directories of nodes, and only those nodes may change them"
            ))),
            false => Ok(()),
        }
    }

    /// Appends a batch, which will be there as a whole or not at all, and gives its offset. The log exists from then on.
    ///
    /// `epoch` is the log's, 0 as long as nobody has begun another one. If the leader dies meanwhile, the outcome may be
    /// unknown; a [`Writer`] finds out.
    pub async fn append(&self, log: &str, epoch: u64, records: Vec<Bytes>) -> Result<u64, LogError> {
        self.may_change(log)?;
        match self.leader().append(log.to_string(), epoch, None, records).await {
            Ok(Some(offset)) => Ok(offset),
            Ok(None) => Err(LogError::Unknown("its leader was replaced".into())),
            Err(CallError::Refused(stands)) => Err(LogError::Sealed(stands)),
            Err(CallError::NotSent(why)) => Err(LogError::NotDone(why)),
            Err(CallError::Unknown(why)) => Err(LogError::Unknown(why)),
        }
    }

    /// What lies at an offset and behind it, as much as one answer brings. With `wait`, waits for a moment if there is nothing
    /// yet.
    ///
    /// Any store answers, so what was acknowledged a moment ago may be missing. [`Logs::end`] says how far to read.
    pub async fn read(&self, log: &str, from: u64, wait: bool) -> Result<Page, LogError> {
        let mut found = self.client.read(log.to_string(), from, wait).await?;
        // That store may be cut off from the others. The client stays with whichever answers last.
        if wait
            && found.0 == found.1
            && let Some(((decided, _), store)) = self.ends(log).await.into_iter().flatten().max()
            && decided > found.1
        {
            found = self.client.at(store).read(log.to_string(), from, false).await.unwrap_or(found);
        }
        let (first, next, entries) = found;
        let batch =
            |(offset, entry): (u64, Entry)| Batch { offset, epoch: entry.epoch, records: entry.records };
        Ok(Page { first, next, batches: entries.into_iter().map(batch).collect() })
    }

    /// An offset below which all lies that was acknowledged so far. The last of that can be read once a leader has said that it is decided.
    pub async fn end(&self, log: &str) -> Result<u64, LogError> {
        Ok(self.undecided(log).await?.end)
    }

    /// The offsets from the first one that is not known to be decided up to that.
    pub(crate) async fn undecided(&self, log: &str) -> Result<Range<u64>, LogError> {
        let ends = self.ends(log).await?.into_iter();
        Ok(ends
            .fold(0..0, |all, ((decided, voted), _)| all.start.max(decided)..all.end.max(decided).max(voted)))
    }

    /// What a majority of the stores answers to `end`, each with its number.
    async fn ends(&self, log: &str) -> Result<Vec<((u64, u64), u32)>, LogError> {
        let ask = |store| {
            let (client, log) = (self.client.at(store).with_timeout(MAJORITY), log.to_string());
            async move { Some((client.end(log).await.ok()?, store)) }
        };
        let (mut asked, mut ends): (JoinSet<_>, _) = ((0..self.stores).map(ask).collect(), Vec::new());
        while 2 * ends.len() <= self.stores as usize {
            let few = || LogError::NotDone("no majority of the stores says where the log ends".into());
            ends.extend(asked.join_next().await.ok_or_else(few)?.ok().flatten());
        }
        Ok(ends)
    }

    /// Follows a log, whoever leads it.
    pub fn tail(&self, log: &str, from: u64) -> Tail {
        Tail { logs: self.clone(), log: log.to_string(), next: from, ready: VecDeque::new() }
    }

    /// Drops all below an offset, and gives the first one that is kept, once a majority of the stores knows. What the store that is asked does
    /// not have yet is kept for now.
    pub async fn trim(&self, log: &str, below: u64) -> Result<u64, LogError> {
        self.may_trim(log)?;
        Ok(self.client.trim(log.to_string(), below).await?)
    }

    /// Begins an epoch: writers of earlier ones are fenced when this returns. The new one is the only writer until somebody
    /// else does the same.
    pub async fn writer(&self, log: &str) -> Result<Writer, LogError> {
        self.may_change(log)?;
        let (mut epoch, mut end, mut wait) = (1, 0, FIRST_TRY);
        let until = Instant::now() + PATIENCE;
        let mut failed: fn(String) -> LogError = LogError::NotDone;
        loop {
            let leader = self.leader().with_timeout(wait);
            let asked = leader.append(log.to_string(), epoch, Some(end), Vec::new()).await;
            // That attempt may yet fence others, whatever becomes of later ones.
            if matches!(asked, Ok(None) | Err(CallError::Unknown(_))) {
                failed = LogError::Unknown;
            }
            let last = || failed("the log is in the last epoch, which none follows".into());
            let after = |epoch: u64| epoch.checked_add(1).ok_or_else(last);
            match asked {
                Ok(Some(offset)) => {
                    let (logs, log) = (self.clone(), log.to_string());
                    return Ok(Writer {
                        logs,
                        log,
                        epoch,
                        next: offset + 1,
                        in_doubt: Vec::new(),
                        took: Duration::ZERO,
                        fenced: false,
                    });
                }
                // Somebody else may have the same idea, and the same epoch: the next one is surely new.
                Err(CallError::Refused(stands)) => {
                    (epoch, end) = (after(epoch.max(stands.epoch))?, stands.end)
                }
                Ok(None) => epoch = after(epoch)?,
                Err(CallError::Unknown(_) | CallError::NotSent(_)) if Instant::now() < until => {
                    (epoch, wait) = (after(epoch)?, longer(wait));
                    tokio::time::sleep(PAUSE).await;
                }
                Err(CallError::Unknown(why) | CallError::NotSent(why)) => return Err(failed(why)),
            }
        }
    }

    /// Seals a log for all who write to it, and gives the epoch in which it goes on, and its first offset.
    pub async fn seal(&self, log: &str) -> Result<(u64, u64), LogError> {
        let writer = self.writer(log).await?;
        Ok((writer.epoch, writer.next))
    }

    /// The last batch below an offset that has records. `end` must be decided, as what a [`Writer`] begins with.
    pub async fn last(&self, log: &str, end: u64) -> Result<Option<Batch>, LogError> {
        Ok(if let Last::Batch(batch) = self.search(log, end).await? { Some(batch) } else { None })
    }

    pub(crate) async fn search(&self, log: &str, end: u64) -> Result<Last, LogError> {
        let (mut high, mut step) = (end, 1);
        while high > 0 {
            let low = high.saturating_sub(step);
            let (mut next, mut found) = (low, None);
            let mut trimmed = false;
            while next < high {
                let page = self.read(log, next, true).await?;
                if page.first > next {
                    // A store that had not heard of the trim may have shown a batch, and a later one is gone.
                    (trimmed, found) = (true, None);
                }
                next = page.next;
                let mut below = page.batches.into_iter().filter(|b| b.offset < high && !b.records.is_empty());
                found = below.next_back().or(found);
            }
            if found.is_some() || trimmed {
                return Ok(found.map_or(Last::Trimmed, Last::Batch));
            }
            (high, step) = (low, 2 * step);
        }
        Ok(Last::Nothing)
    }
}

/// What a search for the last batch with records finds.
pub(crate) enum Last {
    Batch(Batch),
    /// None is kept, and there may have been one.
    Trimmed,
    Nothing,
}

/// A reader that goes on for ever.
pub struct Tail {
    logs: Logs,
    log: String,
    next: u64,
    ready: VecDeque<Batch>,
}

impl Tail {
    /// The next batch with records; waits until there is one. After an error, such as when no store can be reached, it may be
    /// called again, and goes on where it was.
    pub async fn next(&mut self) -> Result<Batch, LogError> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                return Ok(batch);
            }
            let page = self.logs.read(&self.log, self.next, true).await?;
            self.next = page.next;
            self.ready.extend(page.batches.into_iter().filter(|batch| !batch.records.is_empty()));
        }
    }
}

/// The only writer of a log, until another one begins. One append at a time: what gathers meanwhile is the next batch.
pub struct Writer {
    logs: Logs,
    log: String,
    epoch: u64,
    next: u64,
    /// Batches that were sent for the next offset, and may be there.
    in_doubt: Vec<Vec<Bytes>>,
    /// How long its last try took. Where all is slow, a further one would only add to that.
    took: Duration,
    /// Whether it has heard of a later epoch.
    pub(crate) fenced: bool,
}

impl Writer {
    /// The epoch that began with it.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The first offset that it has not written: all below is decided.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Appends a batch exactly once, however often leaders die meanwhile, and gives its offset.
    ///
    /// [`LogError::Sealed`] says that the batch is not in the log and never will be. After any other error, or if the future
    /// was dropped, nobody knows. If the *next* call has the same batch, it sees to it that the batch is there once; or, if its
    /// offset was trimmed meanwhile, says that nobody knows. Another batch comes behind it, if it is there, and after that the
    /// first counts as a new one.
    pub async fn append(&mut self, records: Vec<Bytes>) -> Result<u64, LogError> {
        // An empty batch could not be told from a hole that somebody filled, and says nothing.
        if records.is_empty() {
            return Err(LogError::NotDone("a batch has at least one record".into()));
        }
        let (until, mut wait) = (Instant::now() + PATIENCE, FIRST_TRY.max(longer(self.took)));
        loop {
            let (at, sent) = (self.next, self.in_doubt.contains(&records));
            // Before the wait, which may be dropped.
            self.in_doubt.extend((!sent).then(|| records.clone()));
            let (leader, began) = (self.logs.leader().with_timeout(wait), Instant::now());
            let asked = leader.append(self.log.clone(), self.epoch, Some(at), records.clone()).await;
            self.took = began.elapsed();
            if !sent && matches!(asked, Err(CallError::Refused(_) | CallError::NotSent(_))) {
                self.in_doubt.pop();
            }
            let stands = match asked {
                Ok(Some(offset)) => return Ok(self.pass(offset)),
                // It can be at this offset only. So to ask for the same once more does no harm.
                Ok(None) => continue,
                // What is too long to be sent fails at once, and would again.
                Err(CallError::NotSent(why)) if !sent && began.elapsed() < wait / 2 => {
                    return Err(LogError::NotDone(why));
                }
                Err(CallError::Unknown(_) | CallError::NotSent(_)) if Instant::now() < until => {
                    wait = longer(wait);
                    tokio::time::sleep(PAUSE).await;
                    continue;
                }
                Err(CallError::Refused(stands)) => stands,
                Err(CallError::NotSent(why)) if !sent => return Err(LogError::NotDone(why)),
                Err(CallError::Unknown(why) | CallError::NotSent(why)) => return Err(LogError::Unknown(why)),
            };
            self.fenced |= stands.epoch > self.epoch;
            let failed = if sent { LogError::Unknown } else { LogError::NotDone };
            if stands.end > at {
                // Taken: by an earlier attempt, or by nothing.
                let page = self.logs.read(&self.log, at, true).await.map_err(|error| match error {
                    LogError::NotDone(why) | LogError::Unknown(why) => failed(why),
                    error => error,
                })?;
                // The leader that gave it out may have died before any store heard of it. Then only an append brings on the next one.
                match page.next <= at {
                    true if Instant::now() < until => continue,
                    true => return Err(failed(format!("offset {at} was given out and is not decided"))),
                    false => {}
                }
                if sent && page.first > at {
                    let why = format!("offset {at}, where an earlier attempt may have put it, was trimmed");
                    return Err(LogError::Unknown(why));
                }
                self.pass(at);
                let is_it = |b: &Batch| (b.offset, b.epoch) == (at, self.epoch) && *b.records == records;
                if page.batches.iter().any(is_it) {
                    return Ok(at);
                }
            }
            if stands.epoch > self.epoch {
                if !sent || stands.end > at {
                    return Err(LogError::Sealed(stands));
                }
                // A later leader could still find an earlier attempt, until something else is decided at its offset.
                let _ = self.logs.append(&self.log, stands.epoch, Vec::new()).await;
            }
            if stands.end <= at {
                if Instant::now() >= until {
                    return Err(failed(format!(
                        "the leader reports {} as the next offset, not {at}: the stores have lost \
                         entries, or run without their data directories",
                        stands.end
                    )));
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Goes on behind an offset, and gives it.
    fn pass(&mut self, offset: u64) -> u64 {
        self.next = offset + 1;
        self.in_doubt.clear();
        offset
    }
}
