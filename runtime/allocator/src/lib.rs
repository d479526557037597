//! `use anabranch_allocator as _;` has a program allocate with mimalloc. With the C library's allocator a third of a service's CPU time
//! goes there, and long tests take a fifth to a half longer.
//!
//! It is a crate, since every allocation passes through code of the crate that chooses the allocator. Tests and the command are
//! compiled without optimisation, and spent a tenth of their time in that code.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
