//! Finds bugs in protocols by deterministic simulation, model checking and history checking.
//!
//! | Module | Job |
//! |---|---|
//! | [`sim`] | deterministic simulation of compiled nodes, with injected faults |
//! | `explore` | model checking: all orders of events in a small scope |
//! | `equivalence` | comparison of a rewritten protocol with its original, in a bounded scope |
//! | `validation` | exact comparison of one role's ticks, before and after a local rewrite |
//! | [`check`] | checkers for client histories, such as linearizability and serializability |
//!
//! This example model-checks a protocol from its source text. A crash erases the table, which violates the invariant.
//!
//! ```
//! use anabranch_verifier::eval::Items;
//! use anabranch_verifier::explore::{Outcome, Settings, Verdict};
//!
//! let text = "protocol register; role server;
//!     request put(n: u64) -> () at server;
//!     at server {
//!         table stored(n: u64);
//!         durable table acknowledged(n: u64);
//!         on put(req, n) { stored(n) <=; acknowledged(n) <=; reply put(req) <~; }
//!     }
//!     never lost(n) <= acknowledged(n) at s, !stored(n) at s;";
//! let protocol = anabranch_lang::parse_str(text).protocol.expect("it has no errors");
//! let options = Settings { crashes: 1, ..Settings::default() };
//! let Outcome::Explored(explored) = options.explore_source(&protocol, &Items::of_file(""), "register")? else {
//!     panic!("a rule panicked");
//! };
//! let search = explored.searches.find(Verdict::Violation).expect("a crash loses the row");
//! assert!(search.report.violations[0].message.contains("lost("), "{}", search.report);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Below these modules are three engines behind `engine`: the reference interpreter `interp`, the plan executor
//! `exec`, and `compiled` nodes. `eval` evaluates Rust expressions for the first two without rustc.

// Syntax trees hold spans, so neither they nor engines can leave their thread. `Arc` only avoids a lifetime parameter.
#![allow(clippy::arc_with_non_send_sync)]

pub mod check;
#[doc(hidden)]
pub mod compiled;
#[doc(hidden)]
pub mod diagram;
mod durations;
#[doc(hidden)]
pub mod engine;
#[doc(hidden)]
pub mod equivalence;
#[doc(hidden)]
pub mod eval;
#[doc(hidden)]
pub mod exec;
#[doc(hidden)]
pub mod explore;
pub mod history;
#[doc(hidden)]
pub mod interp;
mod machines;
#[doc(hidden)]
pub mod model;
#[doc(hidden)]
pub mod property;
pub mod random;
#[doc(hidden)]
pub mod routing;
pub mod sim;
#[doc(hidden)]
pub mod tick_values;
#[doc(hidden)]
pub mod trace;
#[doc(hidden)]
pub mod validation;
#[doc(hidden)]
pub mod workload;
