//! The integration tests of this crate, in one binary so that they are linked once.

mod accepted;
mod docs;
mod emitted;
mod examples;
mod explained;
mod rewrites;

use anabranch_allocator as _;
