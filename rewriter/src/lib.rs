//! Rewrites that scale a protocol: they decouple a role into parts, and partition its instances.
//!
//! A rewrite takes a checked [`Protocol`](anabranch_lang::ir::Protocol). It returns another one with its
//! [`Justification`], or a [`Refusal`] that points at the rule that prevents it. A [`plan`] is a list of rewrites.
//!
//! ```
//! use anabranch_rewriter::plan;
//!
//! let text = "protocol store; role server;
//!     request put(key: u64, value: u64) -> () at server;
//!     at server {
//!         table stored(key: u64, value: u64);
//!         on put(req, key, value) { stored(key, value) <=; reply put(req) <~; }
//!     }";
//! let original = anabranch_lang::parse_str(text).protocol.expect("it has no errors");
//! let plan = plan::parse("name = 'scaled'\n[[step]]\nrewrite = 'cohash'\nrole = 'server'\nkey = 'key'")?;
//! let Ok(derivation) = plan::apply(&original, &plan) else { panic!("the rewrite was refused") };
//! assert!(derivation.protocol.roles[0].partitioned);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Decoupling moves some rules of a role into a part ([`Cut`]): [`independent()`], [`functional()`], [`monotone()`],
//! [`echo()`], [`in_order()`], [`state_machine()`] and [`asymmetric()`], prepared by [`naming()`], [`hoist`] and
//! [`split_message`].
//! Partitioning divides a role by a key ([`cohash`], [`partial`], [`carry`]), and [`shard`] runs copies of the whole protocol.
//! The result is an ordinary protocol, whose source locations are those of its canonical text. Each rewrite checks all of its preconditions again.
//!
//! Rewrites are not proved. Their preconditions are checked by machine, and each file argues in prose why they suffice.
//! This crate runs nothing: `anabranch-verifier` compares a result with its original in a bounded scope.

// `Violation` is a large error type, but is built only once.
#![allow(clippy::result_large_err)]

#[doc(hidden)]
pub mod analysis;
pub mod asymmetric;
pub mod carry;
pub mod cohash;
mod cut;
#[doc(hidden)]
pub mod cuts;
mod decouple;
#[doc(hidden)]
pub mod dependencies;
pub mod echo;
pub mod explain;
pub mod functional;
pub mod hoist;
pub mod in_order;
pub mod independent;
#[doc(hidden)]
pub mod keys;
pub mod monotone;
pub mod naming;
mod obligations;
pub mod partial;
pub mod plan;
#[doc(hidden)]
pub mod routing;
pub mod shard;
pub mod split;
pub mod split_message;
pub mod state_machine;
mod typed_literals;
mod verdict;

pub use asymmetric::asymmetric;
pub use cut::{Cut, Moved};
pub use cuts::{Decoupling, Explained, cuts, explain_role};
pub use echo::echo;
pub use functional::functional;
pub use in_order::in_order;
pub use independent::independent;
pub use monotone::monotone;
pub use naming::{Naming, naming};
pub use state_machine::state_machine;
pub use verdict::{Assumption, Evidence, Item, Justification, Outcome, Refusal, Rewritten};
