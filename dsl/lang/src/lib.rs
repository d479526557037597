//! The Anabranch language: syntax, the rule IR and its queries, checks and plans.
//!
//! ```
//! let outcome = anabranch_lang::parse_str("protocol p; role n; request ping() -> () at n; at n { reply ping(req) <~ ping(req); }");
//! let protocol = outcome.protocol.expect("it has no errors");
//! let summary = anabranch_lang::ir::summary::Summary::of(&protocol, &protocol.rules[0]);
//! assert!(summary.answers.is_some() && summary.driving_event.is_some());
//! ```
//!
//! The modules are listed in layers: each imports only from those above it.

pub mod diag;

#[doc(hidden)]
pub mod components;
#[doc(hidden)]
pub mod names;
#[doc(hidden)]
pub mod token;

#[doc(hidden)]
pub mod expr;
pub mod facts;
#[doc(hidden)]
pub mod layout;
#[doc(hidden)]
pub mod substitute;

pub mod ir;

pub mod print;
#[doc(hidden)]
pub mod syntax;

#[doc(hidden)]
pub mod resolve;

#[doc(hidden)]
pub mod strata;

#[doc(hidden)]
pub mod effects;
#[doc(hidden)]
pub mod keys;

#[doc(hidden)]
pub mod check;

pub mod driver;
#[doc(hidden)]
pub mod fresh;

#[doc(hidden)]
pub mod expand;
pub mod file;
pub mod fmt;
pub mod placement;
#[doc(hidden)]
pub mod plan;

pub use driver::{Outcome, parse_protocol, parse_str, reparse, with_modules};
pub use file::{parse_file, parse_file_with};
pub use syntax::Files;
