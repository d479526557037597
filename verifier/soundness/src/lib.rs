//! Random soundness of the rewriter: small random programs, every rewrite that claims to hold, and the result compared
//! with the original ([`anabranch_verifier::equivalence`]).
//!
//! [`program`] makes programs that are near the rewrites' preconditions, since a rewriter that refuses everything
//! proves nothing; [`pairs`] asks the rewriter for all cuts and keys of a program, alone and in compositions, and
//! [`campaign`] compares them and says how many were accepted. [`items`] has a program for each item of each precondition, [`pinned`] those that were
//! once accepted wrongly; [`given`] tries programs that somebody wrote, and [`mutants`] perturbs those of the rewriter's tests.
//!
//! It stands apart because the verifier knows no rewriter, and the rewriter runs nothing.

#![allow(clippy::arc_with_non_send_sync)]

use anabranch_lang::ir::{Protocol, RoleId};
use anabranch_verifier::world::System;
use std::sync::Arc;

pub mod campaign;
pub mod given;
pub mod items;
pub mod mutants;
pub mod pairs;
pub mod pinned;
pub mod program;

/// One instance of every role.
fn ones(p: &Protocol) -> Vec<u32> {
    with_sizes::<&str>(p, &[])
}

/// One instance of every role but of some; parts have those of their whole.
fn with_sizes<S: AsRef<str>>(p: &Protocol, sizes: &[(S, u32)]) -> Vec<u32> {
    let size = |i: usize| {
        let whole = &p.role(p.family(RoleId(i as u32))).name;
        sizes.iter().find(|(name, _)| name.as_ref() == whole).map_or(1, |(_, n)| *n)
    };
    (0..p.roles.len()).map(size).collect()
}

/// A protocol with so many instances of its roles, and two partitions of those that are partitioned.
fn system((p, sizes): (&Protocol, &[u32])) -> Result<System, String> {
    let mut system = System::of_protocol(Arc::new(p.clone()), sizes, true)?;
    for role in p.roles.iter().filter(|r| r.partitioned) {
        system = system.partitioned(&role.name, 2)?;
    }
    Ok(system)
}
