//! The integration tests of this crate, in one binary so that they are linked once.

mod simulated;
mod tcp;
mod transcripts;

// The rules that `simulated` includes find these at the root of the crate.
use anabranch_primary_backup::kv;
use simulated::{same_epoch, stored_by_all};
