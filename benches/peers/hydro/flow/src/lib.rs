//! Two-phase commit as a Hydro dataflow.

#[cfg(stageleft_runtime)]
hydro_lang::setup!();

pub mod two_pc;
