//! Shipped rules with injected bugs. A simulation that does not find these would not find real ones either.
//!
//! `build.rs` injects them. A Boolean parameter switches each on, so that each protocol is compiled once.

include!(concat!(env!("OUT_DIR"), "/read_atomic.rs"));
include!(concat!(env!("OUT_DIR"), "/workflows.rs"));
