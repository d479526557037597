//! The integration tests of this crate, in one binary so that they are linked once.

mod simulated;
mod tcp;
mod transcripts;

// The rules that `simulated` includes find their functions at the root of the crate.
use simulated::{asks_tail, confirmed_by_all, expiry_minute, has_reached, same_epoch};
