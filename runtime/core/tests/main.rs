//! The integration tests of this crate, in one binary so that they are linked once.

mod arbiter;
mod barrier;
mod breaches;
mod data;
mod fuzz;
mod host;
mod log;
mod members;
mod quota;
mod session;
mod speculation;
mod stable;
mod store;
mod town;
