//! A replicated key-value store that speaks the Redis protocol (RESP).
//!
//! ```text
//! clients ──RESP──▶ RESP proxy ──batches──▶ MultiPaxos ──total order──▶ a KvStore at each replica
//! ```
//!
//! [`kv`] is the state machine. [`proxy`] is the RESP proxy, and [`session`] holds its state for one client. The rules
//! are the library's MultiPaxos, unchanged: they take their state machine from `crate::kv`, which here is this crate's
//! module.

pub mod backup;
#[doc(hidden)]
pub mod commands;
mod decimal;
mod glob;
pub mod kv;
mod named;
pub mod placement;
pub mod proxy;
#[doc(hidden)]
pub mod resp;
#[doc(hidden)]
pub mod session;
#[doc(hidden)]
pub mod slot;

/// MultiPaxos over this crate's state machine.
///
/// This is what `anabranch_multi_paxos::replicate!` does, with the names and import paths that the store's
/// fingerprint was first computed from.
#[allow(clippy::module_inception)]
pub mod multi_paxos {
    pub use anabranch_multi_paxos::{kv, majority, next_members, nth_largest, stays_available};

    anabranch_multi_paxos::__multi_paxos!(multi_paxos, crate);

    /// The scaled protocol.
    pub mod multi_paxos_scaled {
        anabranch_multi_paxos::__multi_paxos_scaled!(multi_paxos_scaled, crate);
    }
}
// The rules import these functions from the crate root.
use multi_paxos::{majority, next_members, nth_largest, stays_available};
pub use named::protocol;

use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use std::path::Path;

/// Number of batches that a replica keeps for lagging peers, within the limit `keep_bytes`. This is enough for a peer
/// that restarts with a gigabyte of data. A peer that lags further receives a snapshot.
const KEPT: i128 = 100_000;

/// Replaces [`KEPT`] when nodes are not durable, and so never restart. A stalled replica may then need a snapshot.
const KEPT_IN_MEMORY: i128 = 64;

/// Number of batches that a replica executes in one tick. Each may produce 64 MiB of replies.
const AT_ONCE: i128 = 4;

/// Returns a local deployment called `name`, with `nodes` members and `spare` empty member slots in each role.
///
/// Without `dir`, nodes store nothing and must not restart: an acceptor that forgets its votes loses acknowledged
/// writes.
pub fn deployment(
    protocol: &dyn Protocol,
    name: &str,
    nodes: u32,
    spare: u32,
    dir: Option<&Path>,
) -> Deployment {
    let first = Value::Int(nodes.into());
    let mut deployment = Deployment::local(protocol, &[nodes + spare; 3])
        .with_param("keep", Value::Int(if dir.is_some() { KEPT } else { KEPT_IN_MEMORY }))
        .with_param("at_once", Value::Int(AT_ONCE))
        .with_param("acceptors", first.clone())
        .with_param("replicas", first);
    deployment.name = name.to_string();
    deployment.roles.iter_mut().for_each(|role| role.spare = spare);
    match dir {
        Some(dir) => deployment.durable_in(dir),
        None => deployment,
    }
}

/// The number of workers for each shard of a store that runs in the process of its RESP proxy. `None` if each node can
/// have a core.
///
/// The proxy needs a core too. Nodes on one worker exchange messages without system calls.
pub fn workers_in_memory(shard: &Deployment, shards: u32) -> Option<u32> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from) as u32;
    Some((cores - 1).max(1).div_ceil(shards)).filter(|workers| shard.layout().nodes() > *workers)
}
