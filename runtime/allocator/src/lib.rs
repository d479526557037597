//! `use anabranch_allocator as _;` makes a program allocate with mimalloc. The C library's allocator takes a third of a
//! service's CPU time, and makes long tests 20% to 50% slower.
//!
//! This is a separate crate because every allocation passes through code of the crate that selects the allocator. Tests
//! and the command are compiled without optimisation, and would spend a tenth of their time in that code.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
