//! What the rules call in Rust.

use anabranch::core::id::Req;
use anabranch::{Bytes, Data};
use std::sync::Arc;

/// What lies at an offset: a batch of records, there as a whole or not at all.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Entry {
    /// Which request appended it.
    pub req: Req,
    /// Its writer's epoch.
    pub epoch: u64,
    /// The records. Shared, since entries lie in several tables.
    pub records: Arc<Vec<Bytes>>,
}

/// Why nothing was appended: the log is not, or no longer, where the writer believed it to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
pub struct Stands {
    /// The log's epoch. Writers of earlier ones are fenced.
    pub epoch: u64,
    /// The next free offset.
    pub end: u64,
}

/// Where a log stands.
pub fn stands(epoch: u64, end: u64) -> Stands {
    Stands { epoch, end }
}

/// An append as it was asked for: who, the writer's epoch, the offset that it must get if that matters, the records.
pub type Ask = (Req, u64, Option<u64>, Vec<Bytes>);

/// Gives offsets to those appends of a tick that may be done, one after the other: the writer's epoch is not over, and the
/// offset, if the writer names one, is the next one. A writer of a later epoch ends the present one. Who names an offset
/// and has no records asks for an epoch of its own, which must be a later one; it gets any offset, or busy writers would keep it out.
pub fn admit(mut next: u64, mut epoch: u64, asks: Vec<Ask>) -> Vec<(Req, u64, Entry)> {
    let mut admitted = Vec::with_capacity(asks.len());
    for (req, of, at, records) in asks {
        if of < epoch || at.is_some_and(|at| if records.is_empty() { of == epoch } else { at != next }) {
            continue;
        }
        admitted.push((req, next, Entry { req, epoch: of, records: Arc::new(records) }));
        (next, epoch) = (next + 1, of);
    }
    admitted
}

/// How many of so many stores must have what is to last.
pub fn needed(stores: u64) -> u64 {
    stores / 2 + 1
}

/// How many others have to tell a store that has lost its disk what they know: so many that none of the majorities that it was in is without
/// them. Who is alone asks nobody.
pub fn others(stores: u64) -> u64 {
    if stores == 1 { 0 } else { stores - needed(stores) + 1 }
}

/// Which of its losses a store speaks after; 0 if it never lost its disk.
pub fn life_of<S: PartialEq>(store: S, lives: &[(S, u64)]) -> u64 {
    lives.iter().find(|(of, _)| *of == store).map_or(0, |(_, life)| *life)
}

/// What a new leader proposes at an offset: what was voted for last there, if anything was; else nothing, for good.
pub fn repeated(latest: Option<Option<Entry>>) -> Option<Entry> {
    latest.flatten()
}

/// The first offset from `from` on that is not among these, which are sorted.
pub fn gap(from: u64, offsets: &[u64]) -> u64 {
    let begin = offsets.partition_point(|offset| *offset < from);
    let run = offsets[begin..].iter().zip(from..).take_while(|(offset, expected)| **offset == *expected);
    from + run.count() as u64
}

/// The greatest value that `k` of these reach; they are sorted upwards. 0 if there are fewer.
pub fn reached_by(k: u64, sorted: &[u64]) -> u64 {
    usize::try_from(k).ok().and_then(|k| sorted.len().checked_sub(k)).map_or(0, |i| sorted[i])
}

/// Bytes of records in one message, about: more entries than these take come with the next one.
const MESSAGE: usize = 4 << 20;

/// How many of these fit into a message, of which each has so many bytes; one at least.
fn fitting(sizes: impl Iterator<Item = usize>) -> usize {
    let mut total = 0;
    let fits = sizes.take_while(|size| {
        let room = total < MESSAGE;
        total += size;
        room
    });
    fits.count()
}

/// Empty records take memory and time, too.
fn size(entry: &Entry) -> usize {
    entry.records.iter().map(|record| size_of_val(record) + record.len()).sum()
}

/// What of a reader's entries goes into one answer, and where he reads on: at `next` if it is all.
pub fn answer(next: u64, mut entries: Vec<(u64, Entry)>) -> (u64, Vec<(u64, Entry)>) {
    let fits = fitting(entries.iter().map(|(_, entry)| size(entry)));
    let next = entries.get(fits).map_or(next, |(offset, _)| *offset);
    entries.truncate(fits);
    (next, entries)
}

/// What of these votes goes into one message.
pub fn some<B>(mut votes: Vec<(u64, B, Option<Entry>)>) -> Vec<(u64, B, Option<Entry>)> {
    votes.truncate(fitting(votes.iter().map(|(_, _, value)| value.as_ref().map_or(0, size))));
    votes
}

/// Whether an offset has what this request appended.
pub fn is_of(value: &Option<Entry>, req: Req) -> bool {
    value.as_ref().is_some_and(|entry| entry.req == req)
}
