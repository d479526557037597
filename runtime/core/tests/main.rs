//! The integration tests of this crate, in one binary so that they are linked once.

mod barrier;
mod breaches;
mod cluster;
mod data;
mod fencing;
mod fuzz;
mod host;
mod latency;
mod log;
mod members;
mod quota;
mod session;
mod speculation;
mod spread;
mod stable;
mod store;
