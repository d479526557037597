//! Replicated logs: `append`, `read`, `tail`, `trim`, and epochs that fence writers. On top of them, topics with consumer groups.
//!
//! The rules are in [`rules`]; programs use [`Logs`]. `docs/log.md` says what is guaranteed.

pub mod client;
pub mod disk;
pub mod groups;
pub mod rules;
pub mod steps;

pub use client::{Batch, LogError, Logs, Page, Tail, Writer, batch_bytes};
pub use groups::Consumer;
pub use rules::log;
pub use steps::Stands;
