//! Expressions of a program as functions over erased values.
//!
//! The interface is [`anabranch_core::node::Leaves`], with two implementations: thunks in generated code, for
//! arbitrary Rust, and [`Closed`], which needs no compiler. It knows a closed subset: what rules are mostly written in
//! (integers of declared widths, strings, tuples, options, lists, their usual methods, parameters, `me`, the methods of
//! roles), and `let`, `match`, `for` and closures, in which small functions beside a program are written. What it does not
//! know is reported as [`Unsupported`] when the program is taken in ([`Closed::new`]: random programs, which are compared with
//! compiled code), or it is a symbol ([`Closed::with_symbols`]: any source file).
//!
//! Arithmetic that overflows has no value, as in compiled rules.
//!
//! Read [`closed`] first; [`ty`], [`tree`], [`pattern`] and [`parse`] are its parser, [`run`] its evaluator, [`items`] what is
//! known of the Rust around a program, [`symbol`] what becomes of the rest.

pub mod closed;
mod integer;
pub mod items;
pub mod machine;
pub mod parse;
pub mod pattern;
pub mod run;
pub(crate) mod steps;
pub mod symbol;
pub mod tree;
pub mod ty;

#[cfg(test)]
mod tests;

pub use closed::{Closed, Unsupported};
pub use items::Items;
