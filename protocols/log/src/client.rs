//! The client library: [`Logs`] appends and reads, [`Tail`] follows a log, and [`Writer`] is a log's exclusive writer.

use crate::log::Client;
use crate::steps::{Entry, Stands};
use anabranch::Bytes;
use anabranch::client::{CallError, ConnectError};
use anabranch::deploy::Deployment;
use anabranch::wal::DISKS;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The pause before a writer retries a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The timeout of a writer's first attempt. A leader's failure is detected sooner than this. Each retry doubles it.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a reader waits for a majority of the stores.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a writer keeps retrying.
const RETRY_PERIOD: Duration = Duration::from_secs(30);

fn backoff(wait: Duration) -> Duration {
    (2 * wait).min(RETRY_PERIOD / 3)
}

/// A batch size, in bytes, that this deployment accepts and that does not delay other clients for long.
pub fn batch_bytes(deployment: &Deployment) -> usize {
    (deployment.limits.frame_bytes / 2).min(4 << 20)
}

/// The logs of a deployment.
#[derive(Clone)]
pub struct Logs {
    client: Client,
    stores: u32,
    /// Whether this client may change logs that hold nodes' data directories.
    for_disks: bool,
}

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// A writer of a later epoch has started, or tried to. This batch was not appended, and never will be.
    #[error("the log is sealed: its epoch is {}, and writers of earlier ones are fenced", .0.epoch)]
    Sealed(Stands),
    /// The operation did not take effect, and never will.
    #[error("not done: {0}")]
    NotDone(String),
    /// The operation may or may not have taken effect.
    #[error("unknown whether it was done: {0}")]
    Unknown(String),
}

impl From<CallError<()>> for LogError {
    fn from(error: CallError<()>) -> LogError {
        match error {
            CallError::Refused(()) => LogError::NotDone("it was refused".into()),
            CallError::NotSent(why) => LogError::NotDone(why),
            CallError::Unknown(why) => LogError::Unknown(why),
        }
    }
}

/// The entry that one append wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The entry's offset.
    pub offset: u64,
    /// The writer's epoch.
    pub epoch: u64,
    /// The records. Empty if the entry starts an epoch, or if a fenced writer appended it to get an offset decided.
    pub records: Arc<Vec<Bytes>>,
}

/// A contiguous range of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The first offset: the requested one, or the trim point if that is higher.
    pub first: u64,
    /// The offset at which to continue reading.
    pub next: u64,
    /// The entries in the range. Holes, which a leader assigned but did not write before it died, are omitted.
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
        Ok(Logs { client, stores, for_disks: false })
    }

    pub(crate) fn for_disks(self) -> Logs {
        Logs { for_disks: true, ..self }
    }

    /// A client that prefers the active leader.
    fn leader(&self) -> Client {
        Client(self.client.0.clone().at_leader())
    }

    fn may_change(&self, log: &str) -> Result<(), LogError> {
        // Stores keep the name with each entry.
        if log.len() > 1024 {
            return Err(LogError::NotDone("a log's name takes at most 1024 bytes".into()));
        }
        self.may_trim(log)
    }

    fn may_trim(&self, log: &str) -> Result<(), LogError> {
        match log.starts_with(DISKS) && !self.for_disks {
            true => Err(LogError::NotDone(format!(
                "logs below `{DISKS}` hold the data directories of nodes, and only those nodes may change them"
            ))),
            false => Ok(()),
        }
    }

    /// Appends a batch atomically, and returns its offset. The first append creates the log.
    ///
    /// `epoch` is the log's epoch, which is 0 until a writer starts another. If the leader dies during the call, the
    /// outcome may be unknown. A [`Writer`] resolves that case.
    pub async fn append(&self, log: &str, epoch: u64, records: Vec<Bytes>) -> Result<u64, LogError> {
        self.may_change(log)?;
        match self.leader().append(log.to_string(), epoch, None, records).await {
            Ok(Some(offset)) => Ok(offset),
            Ok(None) => Err(LogError::Unknown("its leader was replaced".into())),
            Err(CallError::Refused(state)) => Err(LogError::Sealed(state)),
            Err(CallError::NotSent(why)) => Err(LogError::NotDone(why)),
            Err(CallError::Unknown(why)) => Err(LogError::Unknown(why)),
        }
    }

    /// Reads one page of entries from the offset `from` on. With `wait`, waits briefly if there are none yet.
    ///
    /// Any store may respond, so recently acknowledged entries may be missing. [`Logs::end`] says how far to read.
    pub async fn read(&self, log: &str, from: u64, wait: bool) -> Result<Page, LogError> {
        let mut found = self.client.read(log.to_string(), from, wait).await?;
        // That store may be partitioned, so try one that has more. The client stays with the last store that responded.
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

    /// Returns an offset above all entries acknowledged so far. The last of them become readable once a leader has
    /// announced that they are decided.
    pub async fn end(&self, log: &str) -> Result<u64, LogError> {
        Ok(self.undecided(log).await?.end)
    }

    /// The offsets from the first that is not known to be decided up to [`Logs::end`].
    pub(crate) async fn undecided(&self, log: &str) -> Result<Range<u64>, LogError> {
        let ends = self.ends(log).await?.into_iter();
        Ok(ends
            .fold(0..0, |all, ((decided, voted), _)| all.start.max(decided)..all.end.max(decided).max(voted)))
    }

    /// The responses to `end` from a majority of the stores, each with the store's index.
    async fn ends(&self, log: &str) -> Result<Vec<((u64, u64), u32)>, LogError> {
        let ask = |store| {
            let (client, log) = (self.client.at(store).with_timeout(MAJORITY_TIMEOUT), log.to_string());
            async move { Some((client.end(log).await.ok()?, store)) }
        };
        let (mut responses, mut ends): (JoinSet<_>, _) = ((0..self.stores).map(ask).collect(), Vec::new());
        while 2 * ends.len() <= self.stores as usize {
            let no_majority =
                || LogError::NotDone("no majority of the stores says where the log ends".into());
            ends.extend(responses.join_next().await.ok_or_else(no_majority)?.ok().flatten());
        }
        Ok(ends)
    }

    /// Follows a log from the offset `from`, across leader changes.
    pub fn tail(&self, log: &str, from: u64) -> Tail {
        Tail { logs: self.clone(), log: log.to_string(), next: from, ready: VecDeque::new(), trimmed: 0 }
    }

    /// Drops all entries below an offset. Returns the log's new first offset once a majority of the stores has the
    /// trim. Entries that the contacted store does not have yet are kept.
    pub async fn trim(&self, log: &str, below: u64) -> Result<u64, LogError> {
        self.may_trim(log)?;
        Ok(self.client.trim(log.to_string(), below).await?)
    }

    /// Starts a new epoch. When this returns, writers of earlier epochs are fenced. The result is the log's only writer
    /// until another epoch starts.
    pub async fn writer(&self, log: &str) -> Result<Writer, LogError> {
        self.may_change(log)?;
        let (mut epoch, mut end, mut wait) = (1, 0, FIRST_TIMEOUT);
        let until = Instant::now() + RETRY_PERIOD;
        let mut failed: fn(String) -> LogError = LogError::NotDone;
        loop {
            let leader = self.leader().with_timeout(wait);
            let response = leader.append(log.to_string(), epoch, Some(end), Vec::new()).await;
            // This attempt may still fence other writers, even if later attempts fail.
            if matches!(response, Ok(None) | Err(CallError::Unknown(_))) {
                failed = LogError::Unknown;
            }
            let last = || failed("the log is in the last epoch, which none follows".into());
            let after = |epoch: u64| epoch.checked_add(1).ok_or_else(last);
            match response {
                Ok(Some(offset)) => {
                    let (logs, log) = (self.clone(), log.to_string());
                    return Ok(Writer {
                        logs,
                        log,
                        epoch,
                        next: offset + 1,
                        in_doubt: Vec::new(),
                        last_duration: Duration::ZERO,
                        fenced: false,
                    });
                }
                // Another client may have started the same epoch, so try the one after it.
                Err(CallError::Refused(state)) => (epoch, end) = (after(epoch.max(state.epoch))?, state.end),
                Ok(None) => epoch = after(epoch)?,
                Err(CallError::Unknown(_) | CallError::NotSent(_)) if Instant::now() < until => {
                    (epoch, wait) = (after(epoch)?, backoff(wait));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(CallError::Unknown(why) | CallError::NotSent(why)) => return Err(failed(why)),
            }
        }
    }

    /// Fences all writers of a log. Returns the new epoch, and its first free offset.
    pub async fn seal(&self, log: &str) -> Result<(u64, u64), LogError> {
        let writer = self.writer(log).await?;
        Ok((writer.epoch, writer.next))
    }

    /// The last batch with records below `end`. All offsets below `end` must be decided, as they are for
    /// [`Writer::next`].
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
                    // A store that missed the trim may have returned a batch, although a later batch was trimmed.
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

/// The result of a search for the last batch with records.
pub(crate) enum Last {
    Batch(Batch),
    /// No such batch remains, but one may have been trimmed.
    Trimmed,
    Nothing,
}

/// A reader that follows a log indefinitely.
pub struct Tail {
    logs: Logs,
    log: String,
    next: u64,
    ready: VecDeque<Batch>,
    trimmed: u64,
}

impl Tail {
    /// Waits for the next batch with records. After an error, such as when no store is reachable, call it again to
    /// continue from the same offset. Offsets that were trimmed are skipped with a warning; see [`Tail::trimmed`].
    pub async fn next(&mut self) -> Result<Batch, LogError> {
        self.advance(true).await
    }

    /// Like [`Tail::next`]. Unless it `may_skip`, it fails at trimmed offsets.
    pub(crate) async fn advance(&mut self, may_skip: bool) -> Result<Batch, LogError> {
        loop {
            if let Some(batch) = self.ready.pop_front() {
                return Ok(batch);
            }
            let page = self.logs.read(&self.log, self.next, true).await?;
            if page.first > self.next {
                let (log, from, to) = (&self.log, self.next, page.first - 1);
                if !may_skip {
                    return Err(LogError::NotDone(format!(
                        "offsets {from} to {to} of `{log}` were trimmed before this group consumed them: to go on \
                         without them, join by `Consumer::join_at`"
                    )));
                }
                tracing::warn!("offsets {from} to {to} of `{log}` were trimmed, and a reader skips them");
                self.trimmed += page.first - self.next;
            }
            self.next = page.next;
            self.ready.extend(page.batches.into_iter().filter(|batch| !batch.records.is_empty()));
        }
    }

    /// The number of offsets that this reader has skipped so far, because they were trimmed.
    pub fn trimmed(&self) -> u64 {
        self.trimmed
    }
}

/// The exclusive writer of a log, until another epoch starts. It appends one batch at a time, so collect the records
/// that arrive meanwhile into the next batch.
pub struct Writer {
    logs: Logs,
    log: String,
    epoch: u64,
    next: u64,
    /// Batches that were sent for the offset `next`, with an unknown outcome.
    in_doubt: Vec<Vec<Bytes>>,
    /// The duration of the last attempt. It lengthens the next timeout, since retries only add load to a slow service.
    last_duration: Duration,
    /// Whether this writer has seen a later epoch.
    pub(crate) fenced: bool,
}

impl Writer {
    /// The epoch that this writer started.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The next offset that this writer will use. All lower offsets are decided.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Appends a batch exactly once, despite leader failures, and returns its offset.
    ///
    /// [`LogError::Sealed`] means that the batch is not in the log and never will be. After any other error, or if the
    /// future was dropped, the outcome is unknown, and the *next* call resolves it:
    /// - With the same batch, it ensures that the batch is in the log once. If the offset was trimmed meanwhile, it
    ///   reports an unknown outcome.
    /// - With another batch, it appends that after the first, if the first is in the log. From then on, the first batch
    ///   counts as a new one.
    pub async fn append(&mut self, records: Vec<Bytes>) -> Result<u64, LogError> {
        // An empty batch carries no data, and would look like a filled hole.
        if records.is_empty() {
            return Err(LogError::NotDone("a batch has at least one record".into()));
        }
        let (until, mut wait) =
            (Instant::now() + RETRY_PERIOD, FIRST_TIMEOUT.max(backoff(self.last_duration)));
        loop {
            let (at, sent) = (self.next, self.in_doubt.contains(&records));
            // Record the batch before the `await`, at which the future may be dropped.
            self.in_doubt.extend((!sent).then(|| records.clone()));
            let (leader, started) = (self.logs.leader().with_timeout(wait), Instant::now());
            let response = leader.append(self.log.clone(), self.epoch, Some(at), records.clone()).await;
            self.last_duration = started.elapsed();
            if !sent && matches!(response, Err(CallError::Refused(_) | CallError::NotSent(_))) {
                self.in_doubt.pop();
            }
            let state = match response {
                Ok(Some(offset)) => return Ok(self.advance_past(offset)),
                // The batch can only be at this offset, so a retry is harmless.
                Ok(None) => continue,
                // An oversized batch fails at once, and a retry would too.
                Err(CallError::NotSent(why)) if !sent && started.elapsed() < wait / 2 => {
                    return Err(LogError::NotDone(why));
                }
                Err(CallError::Unknown(_) | CallError::NotSent(_)) if Instant::now() < until => {
                    wait = backoff(wait);
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(CallError::Refused(state)) => state,
                Err(CallError::NotSent(why)) if !sent => return Err(LogError::NotDone(why)),
                Err(CallError::Unknown(why) | CallError::NotSent(why)) => return Err(LogError::Unknown(why)),
            };
            self.fenced |= state.epoch > self.epoch;
            let failed = if sent { LogError::Unknown } else { LogError::NotDone };
            if state.end > at {
                // The offset is taken, by an earlier attempt or by a filled hole.
                let page = self.logs.read(&self.log, at, true).await.map_err(|error| match error {
                    LogError::NotDone(why) | LogError::Unknown(why) => failed(why),
                    error => error,
                })?;
                // The leader that assigned the offset may have died before any store learned of it. Then only an append
                // makes the next leader take over.
                match page.next <= at {
                    true if Instant::now() < until => continue,
                    true => return Err(failed(format!("offset {at} was given out and is not decided"))),
                    false => {}
                }
                if sent && page.first > at {
                    let why = format!("offset {at}, where an earlier attempt may have put it, was trimmed");
                    return Err(LogError::Unknown(why));
                }
                self.advance_past(at);
                let is_ours = |b: &Batch| (b.offset, b.epoch) == (at, self.epoch) && *b.records == records;
                if page.batches.iter().any(is_ours) {
                    return Ok(at);
                }
            }
            if state.epoch > self.epoch {
                if !sent || state.end > at {
                    return Err(LogError::Sealed(state));
                }
                // A later leader could still find an earlier attempt, until another entry is decided at its offset.
                let _ = self.logs.append(&self.log, state.epoch, Vec::new()).await;
            }
            if state.end <= at {
                if Instant::now() >= until {
                    return Err(failed(format!(
                        "the leader reports {} as the next offset, not {at}: the stores have lost \
                         entries, or run without their data directories",
                        state.end
                    )));
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Advances past `offset`, and returns it.
    fn advance_past(&mut self, offset: u64) -> u64 {
        self.next = offset + 1;
        self.in_doubt.clear();
        offset
    }
}
