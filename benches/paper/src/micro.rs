//! The microbenchmarks of *Optimizing Distributed Protocols with Query Rewrites* (Chu et al., SIGMOD 2024, section 5.4
//! and its technical report), reimplemented in Anabranch: one small program for each rewrite.
//!
//! As in the paper, every message costs real work: payloads are decrypted on arrival and encrypted on departure
//! ([`crate::cipher`]). The paper keeps payloads in a `storage` relation that is never read. Here they go to the application
//! as durable events, so memory use stays constant.
//!
//! Beside each original protocol are its plan (`*.plan.toml`) and the scaled protocol that the plan produces
//! (`*_scaled.rs`).

pub mod cohash;
pub mod cohash_scaled;
pub mod dependencies;
pub mod dependencies_scaled;
pub mod functional;
pub mod functional_scaled;
pub mod independent;
pub mod independent_scaled;
pub mod monotone;
pub mod monotone_scaled;
pub mod partial;
pub mod partial_scaled;
pub mod state_machine;
pub mod state_machine_scaled;
