//! The integration tests of this crate, in one binary so that they are linked once.

mod two_pc_ender_tcp;
mod two_pc_tcp;
mod two_pc_ticks;
