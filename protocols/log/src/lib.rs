//! Replicated logs with epochs that fence writers, and topics with consumer groups on top of them.
//!
//! ```no_run
//! use anabranch::deploy::Deployment;
//! use anabranch_log::{Logs, log};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let logs = Logs::connect(&Deployment::load_running("log.toml".as_ref(), log::protocol())?).await?;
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
pub mod disk;
pub mod groups;
pub mod rules;
pub mod steps;

pub use client::{Batch, LogError, Logs, Page, Tail, Writer, batch_bytes};
pub use groups::Consumer;
pub use rules::log;
pub use steps::Stands;
