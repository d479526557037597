//! Random programs and inputs, from one seed.

pub mod claims;
pub mod program;
pub mod ranges;
pub mod relay;
mod rules;
pub mod source;
pub mod types;

pub use anabranch_verifier::random::Rng;
pub use program::program;
pub use source::Source;
