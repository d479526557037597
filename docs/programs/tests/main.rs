//! The integration tests of this crate, in one binary so that they are linked once.

mod client;
mod linearizable;
mod links;
mod pages;
