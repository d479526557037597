//! The integration tests of this crate, in one binary so that they are linked once.

mod simulated;
mod tcp;
mod transcripts;

// The rules that `simulated` includes find their functions at the root of the crate.
use simulated::{asks_tail, confirmed_by_all, counts, has_reached, known_until};
