//! Distributed protocols as dataflow rules: the protocol! macro and its TCP runtime.

pub use anabranch_core as core;
pub use anabranch_core::data::{Bytes, Data};
pub use anabranch_core::id::{Id, Req};
pub use anabranch_core::machine::Image;
pub use anabranch_macros::protocol;

pub mod calls;
pub mod client;
pub mod control;
pub mod deploy;
mod driver;
pub mod embed;
pub mod json;
pub mod kept;
pub mod launch;
mod linger;
pub mod logs;
pub mod members;
pub mod metrics;
mod monitor;
pub mod observe;
pub mod replace;
pub mod rescale;
mod start;
pub mod storage;
mod store;
#[cfg(test)]
mod tests;
mod traces;
pub mod transcript;
mod transport;
#[doc(hidden)]
pub mod typed;

pub use anabranch_core::session::hello::Refusal;
pub use driver::Exit;
pub use start::StartError;
pub use store::StoreError;
pub use transport::channel::TlsError;
