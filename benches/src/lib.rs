//! Workloads, measurements, and baselines written directly in Rust.
//!
//! - [`measure`]: closed-loop load, latency, CPU time per operation, and ratios. `anabranch bench` is built on it.
//! - [`baseline`]: two-phase commit without the DSL.
//!
//! The evaluation that `cargo bench` runs uses them. The binaries are for experiments with other settings.

pub use anabranch_measure as measure;

pub mod baseline;
pub mod chain;
pub mod failover;
pub mod on_runtime;
pub mod protocols;
