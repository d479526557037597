//! Plans, which are ordered lists of rewrites with their arguments, and their results.
//!
//! [`file`](mod@file) reads `plan.toml`, [`apply`] applies a plan step by step, and [`emit`](mod@emit) writes the
//! result as Rust and as a deployment. [`search`] finds a plan for a [`profile`] and a budget of nodes;
//! [`auto`](mod@auto) does so from the rules alone.

mod allocate;
mod apply;
pub mod auto;
mod columns;
mod cost;
pub mod diff;
pub mod emit;
pub mod file;
mod footprint;
mod local;
mod moves;
mod origin;
pub mod profile;
pub mod search;
pub(crate) mod tables;
pub(crate) mod traffic;

pub use apply::{Applied, Derivation, RefusedStep, apply, apply_rewrite};
pub use file::{PlanError, parse};
pub use local::LocalStep;

use std::collections::BTreeMap;
use std::ops::Range;

/// A plan.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Plan {
    /// The protocol that it applies to; any protocol if `None`.
    pub protocol: Option<String>,
    /// The scaled protocol's name.
    pub name: String,
    /// The rewrites, in order.
    pub steps: Vec<Step>,
    /// Sizes of roles in the deployment that is emitted.
    pub roles: BTreeMap<String, Size>,
}

/// How many nodes a role has in the emitted deployment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Size {
    /// The number of instances. A part has the instances of its role.
    pub instances: Option<u32>,
    /// Partitions of each instance.
    pub partitions: Option<u32>,
}

/// One rewrite with its arguments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The rewrite.
    pub rewrite: Rewrite,
    /// The step's byte range in the plan's text.
    pub place: Range<usize>,
}

/// A rewrite with its arguments.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rewrite {
    /// Introduces an event for the contents of a message or response.
    Naming(crate::Naming),
    /// Moves rules to a part of their own, by the decoupling of this name ([`crate::cuts::DECOUPLINGS`]). The name
    /// [`crate::hoist::NAME`] only prepares the cut. [`crate::shard::NAME`] stands for a [`Shard`](crate::shard::Shard), and
    /// [`crate::split_message::NAME`] for a [`SplitMessage`](crate::split_message::SplitMessage).
    Split(&'static str, crate::Cut),
    /// Partitions a role by a key. [`crate::carry::step`] gives this variant too.
    Cohash {
        /// The role.
        role: String,
        /// The key, as [`crate::routing::Key`] reads it.
        key: String,
        /// The assumptions about what keys need not share.
        assume: crate::cohash::Assume,
    },
    /// Partitions a role by a key, with a sequencer for the state without that key.
    Partial {
        /// The role.
        role: String,
        /// The key, as [`crate::routing::Key`] reads it.
        key: String,
        /// The name of the new part.
        sequencer: String,
    },
}

impl Rewrite {
    /// Partitions a role by a key, and assumes nothing.
    pub fn cohash(role: &str, key: &str) -> Rewrite {
        Rewrite::Cohash { role: role.into(), key: key.into(), assume: Default::default() }
    }
    /// Hoists the arithmetic of a role's blocks that have these heads.
    pub fn hoist(role: &str, heads: Vec<crate::Moved>) -> Rewrite {
        let cut = crate::Cut { role: role.into(), part: String::new(), heads, general: false, force: false };
        Rewrite::Split(crate::hoist::NAME, cut)
    }
    /// The rewrite's name, as plans write it.
    pub fn name(&self) -> &'static str {
        match self {
            Rewrite::Naming(_) => "naming",
            Rewrite::Split(name, _) => name,
            Rewrite::Cohash { .. } if crate::carry::key_of(self).is_some() => crate::carry::NAME,
            Rewrite::Cohash { .. } => "cohash",
            Rewrite::Partial { .. } => "partial",
        }
    }
    /// The role that it changes; empty for `shard`, which changes all.
    pub fn role(&self) -> &str {
        match self {
            Rewrite::Naming(naming) => &naming.role,
            Rewrite::Split(_, cut) => &cut.role,
            Rewrite::Cohash { role, .. } | Rewrite::Partial { role, .. } => role,
        }
    }
}
