//! The executor, properties, the explorer and comparisons, on programs as text. They search much, so they stand outside of the
//! library, which would otherwise have to be optimised a second time for them.

// As in the library.
#![allow(clippy::arc_with_non_send_sync)]

mod comparison;
mod equivalence;
mod exec;
mod explore;
mod property;
mod random;
mod soundness;
mod validation;
