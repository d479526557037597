//! Plans, which are ordered lists of rewrites with their arguments, and their results.
//!
//! [`file`](mod@file) reads `plan.toml`, [`apply`] applies a plan step by step, and [`emit`](mod@emit) writes the
//! result as Rust and as a deployment. [`search`] finds a plan for a [`profile`] and a budget of nodes or hosts;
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
mod hosts;
mod local;
mod moves;
mod origin;
mod placement;
pub mod profile;
pub mod search;
pub(crate) mod tables;
pub(crate) mod traffic;

pub(crate) use apply::Trials;
pub use apply::{Applied, Derivation, RefusedStep, apply, apply_rewrite};
pub use file::{PlanError, parse};

use crate::cohash::Assume;
use crate::hoist::Hoist;
use crate::shard::Shard;
use crate::split_message::SplitMessage;
use crate::{Cut, Decoupling, Naming};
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
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Rewrite {
    /// Introduces an event for the contents of a message or response.
    Naming(Naming),
    /// Moves arithmetic into the prefix of its `on` block, so that the block's rules can be separated.
    Hoist(Hoist),
    /// Replaces a message by two, so that its readers can be separated.
    SplitMessage(SplitMessage),
    /// Moves rules to a part of their own.
    Split(Decoupling, Cut),
    /// Partitions a role by a key.
    Cohash {
        /// The role.
        role: String,
        /// The key, as [`crate::routing::Key`] reads it.
        key: String,
        /// The assumptions about what keys need not share.
        assume: Assume,
    },
    /// Partitions a role by a key, and moves rows between partitions for the inputs that have two keys.
    Carry {
        /// The role.
        role: String,
        /// The key: a column of the role's tables.
        key: String,
        /// The assumptions about what keys need not share.
        assume: Assume,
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
    /// Runs independent copies of the whole protocol.
    Shard(Shard),
}

impl Rewrite {
    /// Partitions a role by a key, and assumes nothing.
    pub fn cohash(role: &str, key: &str) -> Rewrite {
        Rewrite::Cohash { role: role.into(), key: key.into(), assume: Assume::default() }
    }
    /// Partitions a role by a key with `carry`, and assumes nothing.
    pub fn carry(role: &str, key: &str) -> Rewrite {
        Rewrite::Carry { role: role.into(), key: key.into(), assume: Assume::default() }
    }
    /// Hoists the arithmetic of a role's blocks that have these heads.
    pub fn hoist(role: &str, heads: Vec<crate::Moved>) -> Rewrite {
        Rewrite::Hoist(Hoist { role: role.into(), heads })
    }
    /// The rewrite's name, as plans write it.
    pub fn name(&self) -> &'static str {
        match self {
            Rewrite::Naming(_) => "naming",
            Rewrite::Hoist(_) => crate::hoist::NAME,
            Rewrite::SplitMessage(_) => crate::split_message::NAME,
            Rewrite::Split(decoupling, _) => decoupling.name(),
            Rewrite::Cohash { .. } => crate::cohash::NAME,
            Rewrite::Carry { .. } => crate::carry::NAME,
            Rewrite::Partial { .. } => crate::partial::NAME,
            Rewrite::Shard(_) => crate::shard::NAME,
        }
    }
    /// The role that it changes; `None` for `shard`, which changes all.
    pub fn role(&self) -> Option<&str> {
        match self {
            Rewrite::Naming(Naming { role, .. })
            | Rewrite::Hoist(Hoist { role, .. })
            | Rewrite::SplitMessage(SplitMessage { role, .. })
            | Rewrite::Split(_, Cut { role, .. })
            | Rewrite::Cohash { role, .. }
            | Rewrite::Carry { role, .. }
            | Rewrite::Partial { role, .. } => Some(role.as_str()),
            Rewrite::Shard(_) => None,
        }
    }
    /// Whether it partitions one role.
    pub(crate) fn is_partitioning(&self) -> bool {
        matches!(self, Rewrite::Cohash { .. } | Rewrite::Carry { .. } | Rewrite::Partial { .. })
    }
    /// Whether it shards the protocol by the key that a state machine gives to its commands.
    pub fn shards_by_command(&self) -> bool {
        matches!(self, Rewrite::Shard(Shard { key: crate::shard::ShardKey::Machine(_), .. }))
    }
}
