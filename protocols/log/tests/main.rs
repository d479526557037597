//! The integration tests of this crate, in one binary so that they are linked once.

mod lost_machine;
mod simulated;
mod step_functions;
mod tcp;

// The rules that `simulated` includes find their functions at the root of the crate.
use simulated::steps;
