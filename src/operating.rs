//! Subcommands that run and operate a deployment.

pub mod backup;
pub mod call;
#[cfg(feature = "tls")]
pub mod certify;
mod conversion;
pub mod deploy;
#[cfg(feature = "gateway")]
pub mod gateway;
pub mod init;
pub mod inspect;
pub mod member;
pub mod migrate;
pub mod node;
pub mod place;
pub mod platform;
pub mod replace;
pub mod rescale;
pub mod restore;
pub mod status;
pub mod trace;
