//! Tries to break protocols: by random runs ([`sim`]), by search ([`explore`]), by comparison with another ([`equivalence`]), and by
//! what clients saw ([`check`]).
//!
//! [`engine`] is the interface of all that runs rules, [`interp`] the reference, [`exec`] the plan
//! executor, [`eval`] evaluates expressions for both without rustc, [`routing`] says which partitions
//! take a message.

// Syntax trees hold spans, which stay on their thread; so do engines. `Arc` spares them a lifetime.
#![allow(clippy::arc_with_non_send_sync)]

pub mod check;
pub mod compiled;
pub mod diagram;
pub mod draw;
mod durations;
pub mod engine;
pub mod equivalence;
pub mod eval;
pub mod exec;
pub mod explore;
pub mod history;
pub mod interp;
mod machines;
pub mod property;
pub mod random;
pub mod routing;
pub mod sim;
pub mod trace;
pub mod workload;
pub mod world;
