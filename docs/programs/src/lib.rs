//! The programs on the pages of `docs/`, so that they compile; `tests/` runs them.

// Their own documentation is the page.
#![allow(missing_docs, dead_code, unused_imports)]

pub mod blocks;

// On the pages, the crate of the tutorial has this name.
extern crate self as theatre;

// They stand beside a protocol, in the root of a crate.
pub use cookbook::{Op, Stack};

include!(concat!(env!("OUT_DIR"), "/pages.rs"));
