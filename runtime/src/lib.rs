//! Distributed protocols as Datalog-style rules: the [`protocol!`] macro and its TCP runtime.
//!
//! The macro compiles rules to a module with a node for each role and a typed client. The runtime runs the nodes,
//! keeps durable tables in a write-ahead log, and releases a response only after the writes behind it are fsynced.
//!
//! ```
//! anabranch::protocol! {
//!     protocol counter;
//!     role server;
//!     request add(n: u64) -> (total: u64) at server;
//!     at server {
//!         durable table added(req: Req => n: u64);
//!         added(req, n) <= add(req, n);
//!         view total(=> sum(n)) <= added(_, n);
//!         reply add(req, total) <~ add(req, _), total(total);
//!     }
//! }
//!
//! use anabranch::{deploy::Deployment, embed::LocalCluster};
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let deployment = Deployment::local(counter::protocol(), &[1]);
//!     let cluster = LocalCluster::start(std::sync::Arc::new(counter::protocol()), deployment)?;
//!     let client = counter::Client::connect(cluster.deployment()).await?;
//!     assert_eq!(client.add(2).await, Ok(2));
//!     assert_eq!(client.add(3).await, Ok(5));
//!     Ok(())
//! }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | describe where nodes run | [`deploy`] |
//! | run nodes in this process | [`embed`] |
//! | send requests | [`client`] |
//! | call external functions from rules | [`calls`] |
//! | test a protocol with a script | [`transcript`] |
//! | put your own types in columns, or write a state machine | [`Data`], [`core::machine`] |
//!
//! The feature `tls` adds encrypted connections. The manual (`docs/` in the repository) describes the language.

pub use anabranch_core as core;
pub use anabranch_core::data::{Bytes, Data};
pub use anabranch_core::id::{Id, Req};
pub use anabranch_core::machine::Image;
pub use anabranch_macros::protocol;

#[doc(hidden)]
pub mod backup;
pub mod calls;
pub mod client;
#[doc(hidden)]
pub mod control;
mod data_dir;
pub mod deploy;
mod driver;
pub mod embed;
#[doc(hidden)]
pub mod json;
#[doc(hidden)]
pub mod kept;
#[doc(hidden)]
pub mod launch;
mod linger;
#[doc(hidden)]
pub mod logging;
#[doc(hidden)]
pub mod members;
#[doc(hidden)]
pub mod memory;
#[doc(hidden)]
pub mod metrics;
mod monitor;
#[doc(hidden)]
pub mod observe;
#[doc(hidden)]
pub mod private;
#[doc(hidden)]
pub mod replace;
mod replicas;
#[doc(hidden)]
pub mod rescale;
#[doc(hidden)]
pub mod slow;
mod start;
#[cfg(test)]
mod tests;
mod traces;
pub mod transcript;
mod transport;
#[doc(hidden)]
pub mod typed;
#[doc(hidden)]
pub mod wal;
mod worker;

pub use anabranch_core::link::hello::Refusal;
pub use data_dir::StoreError;
#[doc(hidden)]
pub use data_dir::{found, found_new_roles, founders, has_run, preflight};
pub use driver::Exit;
#[doc(hidden)]
pub use replicas::provide_replicas;
pub use start::StartError;
#[doc(hidden)]
pub use start::{listen_at, raise_file_limit};
pub use transport::channel::TlsError;
