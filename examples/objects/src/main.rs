//! The `anabranch` subcommands for the object store.

// Selects mimalloc.
use anabranch_allocator as _;

anabranch_cli::main!(objects::objects::protocol(), objects::objects_scaled::objects_scaled::protocol());
