//! Evaluates a program's Rust expressions as functions over type-erased values.
//!
//! The interface is [`anabranch_core::node::Leaves`]. Generated code implements it with thunks, for arbitrary Rust.
//! [`Closed`] implements it without a compiler, for a closed subset of Rust: sized integers, strings, tuples, options,
//! lists, their common methods, parameters, `me` and the methods of roles. Small helper functions may also use `let`,
//! `match`, `for` and closures.
//!
//! [`Closed::new`] reports anything else as [`Unsupported`]. It is for random programs, which are compared with
//! compiled code. [`Closed::with_symbols`] accepts any source file, and treats anything else as an uninterpreted
//! function (a *symbol*).
//!
//! Overflow is an arithmetic error, as in compiled rules.
//!
//! Read [`closed`] first. [`ty`], [`tree`], [`pattern`] and [`parse`] form its parser, and [`run`] is its evaluator.
//! [`items`] collects the Rust items around a program, and [`symbol`] implements uninterpreted functions.

pub mod closed;
mod integer;
pub mod items;
pub mod machine;
pub mod parse;
pub mod pattern;
pub mod run;
pub(crate) mod steps;
pub(crate) mod symbol;
pub mod tree;
pub mod ty;

#[cfg(test)]
mod tests;

pub use closed::{Closed, NotInterpretable, Unsupported};
pub use items::Items;
