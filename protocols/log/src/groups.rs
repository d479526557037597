//! Topics with consumer groups: a topic is a log, and so is what a group has done.
//!
//! The log `TOPIC/GROUP` has a batch for each one of the topic that the group is done with: first the offset after it, then
//! what the consumer had to say. Both are there or neither, so what a consumer writes there it writes exactly once. A group has
//! one consumer at a time; who joins fences the one before. To share work, use several topics.

use crate::client::{Batch, Last, LogError, Logs, Tail, Writer};
use anabranch::Bytes;

/// The log of a group.
pub fn log_of(topic: &str, group: &str) -> String {
    format!("{topic}/{group}")
}

/// A group's consumer.
pub struct Consumer {
    events: Tail,
    done: Writer,
    /// The first offset of the topic that the group is not done with.
    position: u64,
    /// Where the group's log says so.
    noted_at: u64,
    /// A later position and its batch, which may or may not have been appended.
    in_doubt: Option<(u64, Vec<Bytes>)>,
}

impl Consumer {
    /// Takes the group's place over from whoever had it, and goes on behind the last event that the group was done with.
    /// A group's name has no `/`.
    pub async fn join(logs: &Logs, topic: &str, group: &str) -> Result<Consumer, LogError> {
        Consumer::join_or(logs, topic, group, None).await
    }

    /// The same, but begins at this offset of the topic if the group has no position: it is new, or its log was trimmed too far.
    pub async fn join_at(logs: &Logs, topic: &str, group: &str, offset: u64) -> Result<Consumer, LogError> {
        Consumer::join_or(logs, topic, group, Some(offset)).await
    }

    async fn join_or(
        logs: &Logs,
        topic: &str,
        group: &str,
        first: Option<u64>,
    ) -> Result<Consumer, LogError> {
        // Else two groups could have one log.
        if group.contains('/') {
            return Err(LogError::NotDone(format!("a group's name has no `/`, and `{group}` has")));
        }
        let log = log_of(topic, group);
        let done = logs.writer(&log).await?;
        let last = logs.search(&log, done.next()).await?;
        let noted_at = if let Last::Batch(batch) = &last { batch.offset } else { 0 };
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
        Ok(Consumer { events: logs.tail(topic, position), done, position, noted_at, in_doubt: None })
    }

    /// The next events. Whoever does not come to [`Consumer::done`] gets them again when he joins.
    pub async fn next(&mut self) -> Result<Batch, LogError> {
        self.events.next().await
    }

    /// Notes that a batch of [`Consumer::next`], and all before it, is done, together with results: they can be read by
    /// [`results`]. Gives the offset at which the group's log has its position. [`LogError::Sealed`] says that another
    /// consumer has joined, and that nothing was noted.
    ///
    /// It may be called again, also after an error or if the future was dropped: the results that were given first count.
    pub async fn done(&mut self, events: &Batch, results: Vec<Bytes>) -> Result<u64, LogError> {
        self.settle().await?;
        if events.offset >= self.position {
            let position = events.offset + 1;
            let first = Bytes::copy_from_slice(&position.to_le_bytes());
            self.in_doubt = Some((position, std::iter::once(first).chain(results).collect()));
            self.settle().await?;
        }
        Ok(self.noted_at)
    }

    /// Sees to it that the batch in doubt is there once.
    async fn settle(&mut self) -> Result<(), LogError> {
        let Some((position, records)) = self.in_doubt.clone() else { return Ok(()) };
        let appended = self.done.append(records).await;
        // What was not done may never be possible, as if it is too long.
        if !matches!(appended, Err(LogError::Unknown(_))) {
            self.in_doubt = None;
        }
        appended.map(|offset| (self.position, self.noted_at) = (position, offset))
    }
}

fn position(batch: &Batch) -> Option<u64> {
    let first = batch.records.first()?;
    Some(u64::from_le_bytes(first.as_ref().try_into().ok()?))
}

/// What a batch of a group's log has besides the position.
pub fn results(batch: &Batch) -> &[Bytes] {
    batch.records.get(1..).unwrap_or_default()
}
