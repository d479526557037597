//! Workloads, measurements, and baselines written directly in Rust.
//!
//! - [`measure`]: closed-loop load, latency, CPU time per operation, and ratios. `anabranch bench` is built on it.
//! - [`baseline`]: two-phase commit without the DSL.
//!
//! Measurements that take too long for a test are binaries. `docs/performance.md` shows their figures.

pub use anabranch_measure as measure;

pub mod baseline;
pub mod on_runtime;
pub mod protocols;
