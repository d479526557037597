//! The integration tests of this crate, in one binary so that they are linked once.

mod alone;
mod apart;
mod items;
mod pinned;
mod preconditions;
mod soundness;
