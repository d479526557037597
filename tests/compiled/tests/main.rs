//! The integration tests of this crate, in one binary so that they are linked once.

mod arithmetic;
mod calls;
mod fate;
mod held;
mod injected_bugs;
mod linearizable;
mod logged;
mod modules;
mod pages;
mod pictures;
mod reach;
mod sharded;
mod side_by_side;
mod sim;
mod sources;
mod speculation;
mod storage;
mod workers;

use anabranch_allocator as _;
