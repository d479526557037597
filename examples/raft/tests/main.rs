//! The integration tests of this crate, in one binary so that they are linked once.

mod linearizable;
#[rustfmt::skip]
mod raft_sharded;
mod sharded;
mod transcripts;

// `raft_sharded.rs` imports these from the root of its crate.
use raft::{kth_largest, store};
