//! Randomized soundness tests for the rewriter. They apply every accepted rewrite to small random programs, and compare
//! each result with its original ([`anabranch_verifier::equivalence`]).
//!
//! - [`campaign`] gives each random [`program`] to all [`steps`], and counts what each precondition did.
//! - [`items`] has a program for each item of each precondition.
//! - [`pinned`] runs the regression programs, for which a rewrite was found to be wrong.
//! - [`mutants`] perturbs the programs of the rewriter's tests.
//! - [`stages`] measures which wrong protocols each stage of the comparison alone finds.
//!
//! This is a separate crate because the verifier does not depend on the rewriter, and the rewriter runs nothing.

#![allow(clippy::arc_with_non_send_sync)]

use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_verifier::model::{SetupError, System};
use std::sync::Arc;

pub mod campaign;
mod idioms;
pub mod items;
pub mod mutants;
pub mod pinned;
pub mod program;
pub mod stages;
pub mod steps;

/// One instance of every role.
fn ones(p: &Protocol) -> Vec<u32> {
    with_sizes::<&str>(p, &[])
}

/// One instance of every role, except those in `sizes`. A part has the instances of its role.
fn with_sizes<S: AsRef<str>>(p: &Protocol, sizes: &[(S, u32)]) -> Vec<u32> {
    let size = |i: usize| {
        let whole = &p.role(p.family(RoleId(i as u32))).name;
        sizes.iter().find(|(name, _)| name.as_ref() == whole).map_or(1, |(_, n)| *n)
    };
    (0..p.roles.len()).map(size).collect()
}

/// A protocol with the given numbers of instances, and two partitions for each partitioned role.
fn system((p, sizes): (&Protocol, &[u32])) -> Result<System, SetupError> {
    let mut system = System::of_protocol(Arc::new(p.clone()), sizes, true)?;
    for role in p.roles.iter().filter(|r| r.partitioned) {
        system = system.partitioned(&role.name, 2)?;
    }
    Ok(system)
}
