//! Topics and consumer groups. A topic is a log, and a group records its progress in the log `TOPIC/GROUP`.
//!
//! Each completed batch of the topic adds one entry to the group's log: the next offset to consume, then the consumer's
//! results. The entry is atomic, so results are written exactly once. A group has one consumer at a time, and joining
//! fences the previous one. To share work, use several topics.
//!
//! Trim a group's log at most to the offset that [`Consumer::done`] returned. Otherwise the group loses its position,
//! and needs [`Consumer::join_at`].

use crate::client::{Batch, Last, LogError, Logs, Tail, Writer};
use anabranch::Bytes;

/// The name of a group's log.
pub fn log_of(topic: &str, group: &str) -> String {
    format!("{topic}/{group}")
}

/// A group's consumer.
pub struct Consumer {
    events: Tail,
    done: Writer,
    /// The first offset of the topic that the group has not completed.
    position: u64,
    /// The offset in the group's log that records `position`.
    position_offset: u64,
    /// A later position and its batch, which may or may not have been appended.
    in_doubt: Option<(u64, Vec<Bytes>)>,
    /// Whether trimmed offsets before the next batch are skipped.
    may_skip: bool,
}

impl Consumer {
    /// Becomes the group's consumer, fencing the previous one, and continues after the last completed event. A group's
    /// name must not contain `/`.
    pub async fn join(logs: &Logs, topic: &str, group: &str) -> Result<Consumer, LogError> {
        Consumer::join_or(logs, topic, group, None).await
    }

    /// Like [`Consumer::join`], but starts at `offset` if the group has no position: it is new, or its log was trimmed
    /// too far. Offsets before its first batch that were trimmed are skipped.
    pub async fn join_at(logs: &Logs, topic: &str, group: &str, offset: u64) -> Result<Consumer, LogError> {
        Consumer::join_or(logs, topic, group, Some(offset)).await
    }

    async fn join_or(
        logs: &Logs,
        topic: &str,
        group: &str,
        first: Option<u64>,
    ) -> Result<Consumer, LogError> {
        // Otherwise two groups could share a log.
        if group.contains('/') {
            return Err(LogError::NotDone(format!("a group's name has no `/`, and `{group}` has")));
        }
        let log = log_of(topic, group);
        let done = logs.writer(&log).await?;
        let last = logs.search(&log, done.next()).await?;
        let position_offset = if let Last::Batch(batch) = &last { batch.offset } else { 0 };
        let position = match (last, first) {
            (Last::Batch(batch), _) => position(&batch)
                .ok_or_else(|| LogError::NotDone(format!("`{log}` has batches that no consumer wrote")))?,
            (_, Some(first)) => first,
            (Last::Nothing, None) => 0,
            (Last::Trimmed, None) => {
                return Err(LogError::NotDone(format!(
                    "the group's position was trimmed off `{log}`: say where it goes on, by `Consumer::join_at`"
                )));
            }
        };
        Ok(Consumer {
            events: logs.tail(topic, position),
            done,
            position,
            position_offset,
            in_doubt: None,
            may_skip: first.is_some(),
        })
    }

    /// The next batch of events. Unless [`Consumer::done`] records it, the next consumer that joins gets it again.
    ///
    /// Fails if events were trimmed before the group got them. See [`Consumer::join_at`].
    pub async fn next(&mut self) -> Result<Batch, LogError> {
        self.events.advance(self.may_skip).await.inspect(|_| self.may_skip = false)
    }

    /// The number of offsets that this consumer has skipped since it joined, because they were trimmed.
    pub fn trimmed(&self) -> u64 {
        self.events.trimmed()
    }

    /// Records that a batch from [`Consumer::next`] and all earlier ones are complete, along with results that
    /// [`results`] can read. Returns the offset in the group's log that holds the position. [`LogError::Sealed`] means
    /// that another consumer has joined, and nothing was recorded.
    ///
    /// It is safe to call again, also after an error or a dropped future. The results of the first call count.
    pub async fn done(&mut self, events: &Batch, results: Vec<Bytes>) -> Result<u64, LogError> {
        self.settle().await?;
        if events.offset >= self.position {
            let position = events.offset + 1;
            let first = Bytes::copy_from_slice(&position.to_le_bytes());
            self.in_doubt = Some((position, std::iter::once(first).chain(results).collect()));
            self.settle().await?;
        }
        Ok(self.position_offset)
    }

    /// Ensures that the batch in doubt is appended exactly once.
    async fn settle(&mut self) -> Result<(), LogError> {
        let Some((position, records)) = self.in_doubt.clone() else { return Ok(()) };
        let appended = self.done.append(records).await;
        // After a definite failure, drop the batch: it may never succeed, for example if it is too large.
        if !matches!(appended, Err(LogError::Unknown(_))) {
            self.in_doubt = None;
        }
        appended.map(|offset| (self.position, self.position_offset) = (position, offset))
    }
}

fn position(batch: &Batch) -> Option<u64> {
    let first = batch.records.first()?;
    Some(u64::from_le_bytes(first.as_ref().try_into().ok()?))
}

/// The results in an entry of a group's log, without the position.
pub fn results(batch: &Batch) -> &[Bytes] {
    batch.records.get(1..).unwrap_or_default()
}
