//! Subcommands that test a protocol.

#[cfg(feature = "verify")]
pub mod replay;
#[cfg(feature = "verify")]
pub mod verify;
