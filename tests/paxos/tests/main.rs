//! The integration tests of this crate, in one binary so that they are linked once.

mod exhaustive;
mod injected_bugs;
mod replicas;
