//! The integration tests of this crate, in one binary so that they are linked once.

mod simulated;
mod tcp;
mod transcripts;

// The rules that `simulated` includes find these at the root of the crate.
use anabranch_protocols::primary_backup::kv;
use simulated::{is_current_epoch, stored_by_all};
