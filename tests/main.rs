//! The integration tests of this crate, in one binary so that they are linked once.

mod access;
mod against;
mod availability;
mod cli;
mod defaults;
mod deploy;
mod durability;
mod exported;
mod gateway;
mod groups;
mod inputs;
mod kubernetes;
mod kv;
mod main_job;
mod new;
mod pinned;
mod place;
mod releases;
mod replicas;
mod rewritten;
mod scale;
mod sharded;
mod ssh;
mod targets;
mod verify;
mod workdir;
mod workers;

// `counterexamples/leaky.rs` was exported from a crate that has the protocol at its root.
use exported::leaky;
// `cases/constant_keys_scaled.rs` was written for a crate that has its original at the root.
use rewritten::constant_keys::shard;
