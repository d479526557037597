//! The library's protocols. Each is a feature, with its rules in a `protocol!` block beside the Rust code that they call.
//!
//! Each directory is laid out like a crate, so that it can be copied into one. Its rules therefore find their
//! functions at the root of the crate.

#[cfg(feature = "craq")]
#[path = "craq/src/lib.rs"]
pub mod craq;
#[cfg(feature = "primary-backup")]
#[path = "primary_backup/src/lib.rs"]
pub mod primary_backup;
#[cfg(feature = "two-pc")]
#[path = "two_pc/src/lib.rs"]
pub mod two_pc;
#[cfg(feature = "voting")]
#[path = "voting/src/lib.rs"]
pub mod voting;

#[cfg(feature = "multi-paxos")]
pub use anabranch_multi_paxos as multi_paxos;
#[cfg(any(feature = "multi-paxos", feature = "primary-backup"))]
pub use anabranch_multi_paxos::kv;

#[cfg(feature = "craq")]
use craq::{asks_tail, confirmed_by_all, expiry_minute, has_reached, same_epoch};
#[cfg(feature = "primary-backup")]
use primary_backup::{is_current_epoch, stored_by_all};
#[cfg(feature = "two-pc")]
use two_pc::acceptable;
