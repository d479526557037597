//! Tests of the executor, properties, the model checker and the equivalence check, on programs given as text. They
//! search heavily, so they are integration tests: as unit tests they would need a second optimized build of the
//! library.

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
