//! Tests of the compiler and the verifier themselves. No user's program depends on this crate.
//!
//! [`random`] generates programs. [`campaign`] runs them on two engines and shrinks any difference. [`mutants`]
//! (generated) and [`pairs`] (handwritten) provide incorrect rewrites, which the equivalence check must detect. Random
//! rewrites need the rewriter: see `anabranch-soundness`.

// Syntax trees and engines hold spans, which cannot leave their thread. `Arc` only avoids a lifetime parameter.
#![allow(clippy::arc_with_non_send_sync)]

pub mod campaign;
pub mod mutants;
pub mod page;
pub mod pairs;
pub mod random;
