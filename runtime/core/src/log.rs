//! The write-ahead log of a node: its durable changes, tick by tick, and now and then a snapshot.
//!
//! In the node's folder lie
//! - `node`: whose folder it is (deployment, protocol, node), the incarnation, where earlier ones ended, and the segment that was
//!   begun last, replaced atomically with every segment;
//! - `FIRST.log`: a segment, a header and then records, numbered from FIRST without gaps;
//! - `LAST.snap`: the durable state after record LAST. Segments without later records, and older snapshots, are then removed.
//!
//! **What is stable.** A record is stable once a sync that covers it has returned. Only then may messages and
//! replies leave that depend on it. Each record says how far behind the stable ones were when it was
//! written: that is what tells a torn tail from corruption. A damaged record with a sound one
//! behind it that calls it stable was on the disk and has rotted: recovery refuses, naming file and
//! offset. A damaged record that nobody calls stable was never reported: it and all behind it are cut off.
//!
//! **What is read may not be there.** After a failed sync a system counts as written what it could not write. The next sync
//! succeeds, and a process that starts again reads it from memory. So records that nothing calls stable are written
//! anew when a folder is opened, to another file, before they count as stable. (Names of files are another matter: file systems
//! journal their folders, and one that cannot write its journal takes nothing more.)
//!
//! **Marks.** Groups of records are followed by marks, which say that all before them is stable ([`Log::mark`]). A
//! mark is written after the sync and is not synced itself, so it costs no time, and it is on the disk as soon as the
//! system has written it back or the next group was synced. It survives the death of the process in any case.
//!
//! **Nothing stored looks like a record.** Each start draws a number ([`Disk::nonce`](crate::disk::Disk::nonce)), which
//! the headers of its segments say and its records are marked with. Who sends values to a node does not know it.
//!
//! **Room ahead.** A segment is lengthened by zeros, up to 1 MB at a time, and records are written over them, since a
//! sync that changes no length is several times cheaper ([`LogOptions::reserve_bytes`]). For the same reason a segment
//! that a snapshot makes superfluous becomes the next one, with its old records still behind the new header. They are
//! told from new ones by their numbers: all are below FIRST, since only segments of the same life are used again, and
//! in a life numbers only grow. So the last segment may end in zeros or in records with numbers below its own, and neither
//! is damage.
//!
//! **Segments end where the next one begins.** Every start and every 16 MB begin a new one, under another name until it is
//! durable with what it begins with; all before it is stable then. So one with a name is whole up to the next, and damage
//! in any but the last is corruption. `node` says which was begun last, so that one which is gone is missed.
//!
//! **Snapshots** are written beside the log ([`Snapshot`]), which goes on meanwhile. Each segment and each snapshot says by
//! which [`Catalog`] it was written, so that a folder outlives a change of the program ([`Recovered::rebuild`]).
//!
//! **What remains undetected**: damage to the very last group in front of a failure of power or system that came
//! before its mark was written back (Linux takes up to 30 seconds). Then the folder is the same, byte by byte, as
//! if the group had been torn before its sync, and no reader can tell. A second sync for each group would tell, at half
//! the throughput. The same holds for a file that was cut exactly behind a record, the mark included, as a file system
//! restored to an earlier moment would. An orderly [`Log::close`] syncs the last mark.
//!
//! Deliberate omissions: no threads and no files (the crate `anabranch` has both); no compression. A WAL
//! of another format version is refused; [`format2`] migrates format 2.

mod catalog;
mod error;
mod format;
pub mod format2;
mod open;
mod rebuild;
mod snapshot;
mod stored;
mod write;

pub use catalog::Catalog;
pub use error::{LogError, OpenError};
pub use format::{Batch, Identity};
pub use open::{Cut, Recovered, check_owner, claim, incarnation, is_new, is_settled};
pub use rebuild::{Note, Past, RebuildError, push_note, push_tick};
pub use snapshot::Snapshot;
pub use stored::Stored;
pub use write::{Log, LogOptions};
