//! A node's write-ahead log (WAL): the durable changes of each tick, and occasional snapshots.
//!
//! The data directory contains:
//! - `node`: the directory's owner (deployment, protocol, node), the incarnation, where earlier incarnations ended, and
//!   the newest segment. It is replaced atomically for each new segment.
//! - `FIRST.log`: a segment, which is a header followed by records numbered consecutively from FIRST.
//! - `LAST.snap`: the durable state after record LAST. Older snapshots, and segments without later records, are then
//!   removed.
//! - `journal`: while the node shares a [`journal`] with others, which may have its latest records.
//!
//! **Durability.** A record is durable (*stable* in identifiers) once an fsync that covers it has returned. Messages
//! and replies that depend on it may leave only then. Each record stores how far the durable position lagged when it
//! was written, which distinguishes a torn tail from corruption. If a later intact record says that a damaged record
//! was durable, that is corruption: recovery fails, and names the file and offset. Any other damaged record was never
//! acknowledged, and the WAL is truncated there.
//!
//! **Readable does not mean durable.** After a failed fsync, the operating system marks the unwritten pages as clean.
//! The next fsync succeeds, and a restarted process reads those pages from the cache. So on opening, records that are
//! not known to be durable are rewritten to another file before they count as durable. File names do not have this
//! problem: file systems journal their directories, and accept no more writes if the journal fails.
//!
//! **Marks.** A group of records is followed by a mark, which says that everything before it is durable
//! ([`Log::mark`]). A mark is written after the fsync and is not fsynced itself, so it adds no latency. It reaches the
//! disk by writeback or with the next group's fsync, and always survives a process crash.
//!
//! **User data cannot imitate a record.** Each start generates a nonce ([`Disk::nonce`](crate::disk::Disk::nonce)),
//! which its segment headers store and its records are tagged with. Clients and peers do not know the nonce.
//!
//! **Preallocation and recycling.** A segment is extended with zeros, up to 1 MB at a time, and records overwrite them,
//! because an fsync that does not change the file's length is several times cheaper ([`LogOptions::reserve_bytes`]).
//! For the same reason, a segment that a snapshot makes obsolete is recycled as the next one, with its old records
//! still after the new header. The old records are all numbered below FIRST, because only segments of the same
//! incarnation are recycled, and numbers only increase within an incarnation. So the last segment may end in zeros or
//! in lower-numbered records, and neither is damage.
//!
//! **A segment ends where the next one begins.** A new segment begins at every start and after every 16 MB. It has a
//! temporary name until its initial contents and all earlier records are durable. So a named segment is complete up to
//! the next one, and damage in any segment but the last is corruption. `node` names the newest segment, so that its
//! loss is detected.
//!
//! **Snapshots** are written in the background ([`Snapshot`]) while the WAL continues. Each segment and snapshot stores
//! the [`Catalog`] that it was written with, so that the data survives a change of the program
//! ([`Recovered::rebuild`]).
//!
//! **Undetected damage.** Damage to the last group goes undetected if a power failure or system crash prevented the
//! writeback of its mark (Linux takes up to 30 seconds). The directory is then byte for byte the same as if the group
//! had been torn before its fsync. A second fsync per group would detect this, at half the throughput. Truncation at a
//! record boundary that also removes the mark is undetected too, as when a file system is restored to an earlier state.
//! A graceful [`Log::close`] fsyncs the last mark.
//!
//! This module has no threads or real files (the crate `anabranch` has both), and no compression. A WAL of another
//! format version is refused; [`format2`] migrates format 2.

mod catalog;
mod compaction;
mod contents;
mod error;
mod format;
pub mod format2;
pub mod journal;
mod open;
mod rebuild;
mod segment;
mod snapshot;
mod stored;
mod upgrade;
mod write;

pub use catalog::Catalog;
#[doc(hidden)]
pub use catalog::{Migrations, RowConversion};
#[doc(hidden)]
pub use compaction::Compaction;
#[doc(hidden)]
pub use contents::{Contents, Row};
pub use error::{LogError, OpenError};
pub use format::{Batch, Identity};
pub use open::{
    Recovered, TornTail, check_owner, claim, incarnation, is_new, is_settled, owner, read, read_until,
};
pub use rebuild::{Note, RebuildError, RecoveredHistory, push_note, push_tick, replay_records};
#[doc(hidden)]
pub use segment::StoredSegment;
pub use snapshot::Snapshot;
pub use stored::SnapshotChunks;
pub use upgrade::{Loader, Upgrade};
pub use write::{Log, LogOptions};
