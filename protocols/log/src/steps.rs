//! The Rust types and pure functions that the rules use.

use anabranch::core::id::Req;
use anabranch::{Bytes, Data};
use std::sync::Arc;

/// The content of an offset: a batch of records, appended atomically.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Entry {
    /// The request that appended the entry.
    pub req: Req,
    /// The writer's epoch.
    pub epoch: u64,
    /// The records. They are shared, since several tables hold each entry.
    pub records: Arc<Vec<Bytes>>,
}

/// The log's current epoch and end. An append is refused with these if the writer expected others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Stands {
    /// The log's epoch. Writers of earlier epochs are fenced.
    pub epoch: u64,
    /// The next free offset.
    pub end: u64,
}

/// The error with which an append is refused.
pub fn refusal(epoch: u64, end: u64) -> Stands {
    Stands { epoch, end }
}

/// An append request: its id, the writer's epoch, the required offset if there is one, and the records.
pub type AppendRequest = (Req, u64, Option<u64>, Vec<Bytes>);

/// Assigns consecutive offsets, from `next` on, to the admissible appends of one tick.
///
/// An append is admitted if its epoch is at least the log's `epoch`, and its required offset, if any, is the next one.
/// An append in a later epoch ends the current epoch.
///
/// An append with a required offset and no records asks for an epoch of its own, which must be later than the log's.
/// Its offset is ignored, since busy writers could otherwise starve it.
pub fn admit(mut next: u64, mut epoch: u64, requests: Vec<AppendRequest>) -> Vec<(Req, u64, Entry)> {
    let mut admitted = Vec::with_capacity(requests.len());
    for (req, writer_epoch, at, records) in requests {
        let misplaced = |at| if records.is_empty() { writer_epoch == epoch } else { at != next };
        if writer_epoch < epoch || at.is_some_and(misplaced) {
            continue;
        }
        admitted.push((req, next, Entry { req, epoch: writer_epoch, records: Arc::new(records) }));
        (next, epoch) = (next + 1, writer_epoch);
    }
    admitted
}

/// The size of a quorum: a majority of `stores`.
pub fn quorum_size(stores: u64) -> u64 {
    stores / 2 + 1
}

/// The number of peers from which a store must recover after it lost its disk: enough to intersect every majority that
/// it was in. A single store needs none.
pub fn recovery_quorum_size(stores: u64) -> u64 {
    if stores == 1 { 0 } else { stores - quorum_size(stores) + 1 }
}

/// The latest incarnation of `store` in `incarnations`, or 0 if it never lost its disk.
pub fn incarnation_of<S: PartialEq>(store: S, incarnations: &[(S, u64)]) -> u64 {
    incarnations.iter().find(|(of, _)| *of == store).map_or(0, |(_, incarnation)| *incarnation)
}

/// The value that a new leader proposes for an offset: the vote with the highest ballot, or else a no-op.
pub fn value_to_propose(latest: Option<Option<Entry>>) -> Option<Entry> {
    latest.flatten()
}

/// The first offset from `from` on that is not in the sorted `offsets`.
pub fn first_missing(from: u64, offsets: &[u64]) -> u64 {
    let begin = offsets.partition_point(|offset| *offset < from);
    let run = offsets[begin..].iter().zip(from..).take_while(|(offset, expected)| **offset == *expected);
    from + run.count() as u64
}

/// The `k`-th largest value of the ascending `sorted`, or 0 if there are fewer than `k`.
pub fn kth_largest(k: u64, sorted: &[u64]) -> u64 {
    usize::try_from(k).ok().and_then(|k| sorted.len().checked_sub(k)).map_or(0, |i| sorted[i])
}

/// The approximate limit on the bytes of records in one message.
const MESSAGE_BYTES: usize = 4 << 20;

/// How many items of these sizes fit into one message. The first always fits.
fn items_that_fit(sizes: impl Iterator<Item = usize>) -> usize {
    let mut total = 0;
    let fits = sizes.take_while(|size| {
        let room = total < MESSAGE_BYTES;
        total += size;
        room
    });
    fits.count()
}

/// An entry's size in bytes. It includes an overhead per record, since empty records also cost memory and time.
fn size(entry: &Entry) -> usize {
    entry.records.iter().map(|record| size_of_val(record) + record.len()).sum()
}

/// Truncates `entries` to one response. Also returns the offset at which the reader continues, which is `next` if all
/// entries fit.
pub fn truncate_response(next: u64, mut entries: Vec<(u64, Entry)>) -> (u64, Vec<(u64, Entry)>) {
    let fits = items_that_fit(entries.iter().map(|(_, entry)| size(entry)));
    let next = entries.get(fits).map_or(next, |(offset, _)| *offset);
    entries.truncate(fits);
    (next, entries)
}

/// Truncates `votes` to one message.
pub fn truncate_votes<B>(mut votes: Vec<(u64, B, Option<Entry>)>) -> Vec<(u64, B, Option<Entry>)> {
    votes.truncate(items_that_fit(votes.iter().map(|(_, _, value)| value.as_ref().map_or(0, size))));
    votes
}

/// Whether `value` is the entry that `req` appended.
pub fn appended_by(value: &Option<Entry>, req: Req) -> bool {
    value.as_ref().is_some_and(|entry| entry.req == req)
}
