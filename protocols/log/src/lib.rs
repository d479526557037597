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
