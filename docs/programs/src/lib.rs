//! The programs on the pages of `docs/`, so that they compile; `tests/` runs them.

// The manual's pages document these programs.
#![allow(missing_docs, dead_code, unused_imports)]

pub mod blocks;

// On the pages, the crate of the tutorial has this name.
extern crate self as theatre;

// The pages expect these types in the crate root, next to the protocol.
pub use cookbook::{Op, Stack};

include!(concat!(env!("OUT_DIR"), "/pages.rs"));
