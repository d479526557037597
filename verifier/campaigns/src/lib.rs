//! What tests the compiler and the verifier themselves. No user's program depends on it.
//!
//! [`random`] makes programs. [`campaign`] runs them on two engines and shrinks what differs. [`planted`] and [`pairs`] are wrong
//! rewrites, drawn and hand-made, which a comparison must find. Random rewrites need the rewriter: see `anabranch-soundness`.

// Syntax trees hold spans, which stay on their thread; so do engines. `Arc` spares them a lifetime.
#![allow(clippy::arc_with_non_send_sync)]

pub mod campaign;
pub mod pairs;
pub mod planted;
pub mod random;
