//! The integration tests of this crate, in one binary so that they are linked once.

mod http;
mod killed;
mod page;
mod served;
mod shared;
mod simulated;

use anabranch_allocator as _;
