//! The version that the drill upgrades to. `build.rs` lists what it adds.

// Selects mimalloc.
use anabranch_allocator as _;

include!(concat!(env!("OUT_DIR"), "/v2.rs"));

anabranch_cli::main!(objects_scaled::protocol());
