//! A replicated key-value store that Redis clients talk to.
//!
//! ```text
//! clients ──RESP──▶ edge ──batches──▶ MultiPaxos ──one order──▶ a KvStore at each replica
//! ```
//!
//! [`kv`] is the state machine, [`session`] what the edge knows of a client, [`edge`] its sockets. The rules are those of
//! the library's MultiPaxos, word for word: they take their machine from `crate::kv`, which is this crate's own here.

pub mod backup;
pub mod commands;
mod decimal;
pub mod edge;
mod glob;
pub mod kv;
mod named;
pub mod resp;
pub mod session;
pub mod slot;
pub mod sorted;

/// MultiPaxos over this crate's state machine.
///
/// This is what `anabranch_multi_paxos::replicate!` does, with the names and import paths that the store's
/// fingerprint was first computed from.
#[allow(clippy::module_inception)]
pub mod multi_paxos {
    pub use anabranch_multi_paxos::{bears, kv, majority, nth_largest, toward};

    anabranch_multi_paxos::__multi_paxos!(multi_paxos, crate);

    /// The scaled protocol.
    pub mod multi_paxos_scaled {
        anabranch_multi_paxos::__multi_paxos_scaled!(multi_paxos_scaled, crate);
    }
}
// The rules find these at the root of their crate.
use multi_paxos::{bears, majority, nth_largest, toward};
pub use named::protocol;

use anabranch::core::node::Protocol;
use anabranch::core::value::Value;
use anabranch::deploy::Deployment;
use std::path::Path;

/// Batches that replicas keep for those that are behind, as far as `keep_bytes` permits: enough for one that starts with a
/// gigabyte. Whoever is further behind gets an image.
const KEPT: i128 = 100_000;

/// The same where no node ever starts again. One that stands still for a while may then be sent an image.
const KEPT_IN_MEMORY: i128 = 64;

/// Batches that a replica executes in one tick. Each may have 64 MiB of replies.
const AT_ONCE: i128 = 4;

/// So many proposers, acceptors and replicas each, on this machine, with a name of their own, and room for `spare` more of each that join later.
/// Without a folder they keep nothing: none of them may start again then, since an acceptor that forgets what it accepted loses what was
/// acknowledged.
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
