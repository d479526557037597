//! Subcommands that scale a protocol, and measure it.

#[cfg(feature = "bench")]
pub mod bench;
#[cfg(feature = "rewrite")]
pub mod explain;
#[cfg(feature = "rewrite")]
pub mod rewrite;
#[cfg(feature = "rewrite")]
pub mod scale;
#[cfg(any(feature = "bench", feature = "rewrite"))]
pub mod workload;
