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

pub mod components;
pub mod names;
pub mod token;

pub mod expr;
pub mod layout;

pub mod ir;

pub mod print;
pub mod syntax;

pub mod resolve;

pub mod strata;

pub mod keys;

pub mod check;

pub mod driver;
pub mod fresh;

pub mod expand;
pub mod file;
pub mod fmt;
pub mod plan;

pub use driver::{Outcome, parse_protocol, parse_protocol_with, parse_str, reparse, with_modules};
pub use file::{parse_file, parse_file_with};
pub use syntax::Files;
