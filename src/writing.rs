//! Subcommands for writing a protocol.

#[cfg(feature = "verify")]
pub mod check;
#[cfg(feature = "verify")]
pub mod fmt;
#[cfg(feature = "verify")]
pub mod graph;
pub mod new;
