//! Random programs, compiled in a batch. They test code generation from plans, which the plan executor cannot test.
//!
//! `ANABRANCH_BATCH=200 ANABRANCH_BATCH_SEED=1000 cargo test -p anabranch-batch` compiles and compares 200 programs;
//! the default is a handful. `ANABRANCH_BATCH_FAULTS=12` injects every kind of bug into generated code; the default
//! injects only some kinds.
#![allow(missing_docs, unused_comparisons, clippy::all)]

use std::cell::Cell;

thread_local! {
    /// The active bug, and the number of times that mutated code has queried it.
    static ACTIVE_BUG: Cell<(Option<u32>, u64)> = const { Cell::new((None, 0)) };
}

/// Number of queries in one run after which a mutant is assumed not to terminate.
const ENDLESS: u64 = 3_000_000;

/// Selects the active bug for the programs that this thread runs.
pub fn choose(number: Option<u32>) {
    ACTIVE_BUG.set((number, 0));
}

/// Returns whether injected bug `number` is active. Mutated code calls this at each mutation site.
pub fn is_bug_active(number: u32) -> bool {
    let (chosen, asked) = ACTIVE_BUG.get();
    assert!(asked < ENDLESS, "the faulty program does not end");
    ACTIVE_BUG.set((chosen, asked + 1));
    chosen == Some(number)
}

include!(concat!(env!("OUT_DIR"), "/programs.rs"));
