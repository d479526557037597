//! The integration tests of this crate, in one binary so that they are linked once.

mod against;
mod cli;
mod deploy;
mod durability;
mod exported;
mod inputs;
mod kv;
mod main_job;
mod new;
mod pinned;
mod releases;
mod scale;
mod ssh;
mod verify;

// `counterexamples/leaky.rs` was exported from a crate that has the protocol at its root.
use exported::leaky;
