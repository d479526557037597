//! Replicated logs with epochs that fence writers, and topics with consumer groups on top of them.
//!
//! ```no_run
//! use anabranch_log::Logs;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let logs = Logs::connect(&anabranch_log::load_running("log.toml".as_ref())?).await?;
//! let mut writer = logs.writer("orders").await?;
//! let offset = writer.append(vec!["2 apples".into()]).await?;
//! let batch = logs.tail("orders", offset).next().await?;
//! assert_eq!(batch.records.len(), 1);
//! # Ok(())
//! # }
//! ```
//!
//! Programs use [`Logs`] and [`Consumer`]. The protocol is in [`rules`], and `docs/log.md` states its guarantees.
//!
//! # Limits
//! - Log names have at most 1024 bytes. `queue_bytes` must exceed 4 MiB, the size of a read response.
//! - A store that has lost its disk serves nothing until it has recovered from a majority: of three, both others.
//! - A store that was down shows trimmed entries until it catches up. A reader that has waited a second without new
//!   entries switches to a store that has more.
//! - `seal` starts its epoch with an entry that has no records, and may skip epochs. An append in a later epoch starts
//!   that epoch too.
//! - With `--format json`, `anabranch log` prints a record as a string, or as an array of bytes if it is not UTF-8.
//!
//! # Leaders and timeouts
//! - The active leader is the first one that the others can hear. If it hears no majority of stores for `absence`, it
//!   steps down and raises an alarm. Each repetition doubles `absence` for two minutes, up to 16 seconds.
//! - Each new leader resends the undecided entries, so large entries on a slow link can stall all logs.
//! - If the active leader hangs, a [`Writer`] moves on after one second. A plain append reports an unknown outcome
//!   after ten.
//! - A store that is catching up may make the leader start a new ballot, if its first page takes more than one second
//!   or a later page more than ten.

pub mod client;
mod deployment;
pub mod disk;
pub mod groups;
#[doc(hidden)]
pub mod log_sharded;
#[doc(hidden)]
pub mod rules;
#[doc(hidden)]
pub mod steps;

pub use client::{Batch, LogError, Logs, Page, Tail, Writer, batch_bytes};
pub use deployment::{load_running, protocol_named};
pub use groups::Consumer;
pub use rules::log;
pub use steps::Stands;
