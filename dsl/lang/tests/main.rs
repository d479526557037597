//! The integration tests of this crate, in one binary so that they are linked once.

mod calls;
mod codegen;
mod cost;
mod diagnostics;
mod effects;
mod facts;
mod modules;
mod placement;
mod print;
mod programs;
mod protocols;
mod ranges;
mod reference;
mod structure;

use anabranch_allocator as _;
