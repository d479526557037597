//! The integration tests of this crate, in one binary so that they are linked once.

mod campaign;
mod engines;
mod histories;

use anabranch_allocator as _;
