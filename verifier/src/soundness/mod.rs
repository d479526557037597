//! Whether rewrites are sound, tried out by hand: [`pairs`] are the breaking programs of the preconditions, each a rewrite
//! that leaves one item of a precondition out and must be found to differ, next to right ones that must match. Random pairs
//! need a rewriter, which this crate does not know: see the package `anabranch-soundness`.

pub mod pairs;
