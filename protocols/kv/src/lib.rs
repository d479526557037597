//! A replicated key-value store that speaks the Redis protocol (RESP).
//!
//! ```text
//! clients ──RESP──▶ RESP proxy ──batches──▶ MultiPaxos ──total order──▶ a KvStore at each replica
//! ```
//!
//! [`kv`] is the state machine. [`proxy`] is the RESP proxy, and [`session`] holds its state for one client. The rules
//! are the library's MultiPaxos, unchanged: they take their state machine from `crate::kv`, which here is this crate's
//! module.
//!
//! `docs/kv.md` is the manual. [`kv`] lists the differences from Redis, [`proxy`] the limits on clients, and [`backup`]
//! the backup commands.
//!
//! # Client libraries
//! - Tested: redis-py 8.2 (its `Lock` cannot release; send `DELIFEQ` with `execute_command`), ioredis 6.2, node-redis
//!   6.4 with connect-redis 9 (rate-limit-redis needs scripts), django-redis 7.0 with `/0` in the URL, and Django 5.2's
//!   `RedisCache` with one shard.
//! - Judged from their sources, and not run: go-redis 9.22, Lettuce, Jedis, redis-rs, and Spring Session's plain
//!   repository with one shard.
//!
//! # Local stores
//! - A directory keeps its `--nodes`, `--scaled` and `--shards`. Each shard has a deployment file, such as
//!   `data/2/kv.toml`. If all directories of a shard are lost, the store does not start.
//! - `--workers` may differ between starts. The nodes then get new ports, so restart any proxy that uses
//!   `--deployment`. A killed process stops its whole shard until it has restarted. With `--memory`, nodes share
//!   workers, and leave one core to the proxy.
//! - Each spare member slot costs a little throughput. Keep three acceptors and three replicas. A new proposer may
//!   still be starting when `member add` returns, and a removed node needs `anabranch kv replace` before it rejoins.
//! - With `--scaled` (the protocol `kv_scaled`), the roles `proxy` and `arbiter` are parts of proposers and acceptors,
//!   and join, leave and fail with them. Replacing an acceptor also discards the data of its other nodes, which needs
//!   `--force`.
//! - If a node was moved off loopback, a copy of the directory would share that node with the original. Use a backup.
//!
//! # Failover times
//! - After the leader dies, an election takes one `election_timeout`, and a command may wait for six. A cold start
//!   takes four, with an alarm that there is no leader.
//! - If several live leaders were deposed within a minute, the wait is up to two seconds. Each failed ballot doubles
//!   it, up to 16 seconds.
//! - The data in flight must get through within 1.5 seconds: about 2 MiB per proxy, or one longer command, which the
//!   leader sends six times. Otherwise connections close and leaders change until the timeouts have grown, which can
//!   take half a minute. Timeouts grow up to eightfold, for a minute.
//! - Without a majority of replicas, the store raises an alarm and serves for a limited time: seconds, with large
//!   values.
//!
//! # Memory and disk
//! - A replica needs memory for what changes while it writes a snapshot or sends its state, and for the commands that
//!   arrive while it receives a state or lags. A transfer also holds the largest hash or set, twice at the receiver.
//!   Replies take up to 1 GiB.
//! - If its waiting commands exceed 128 MB and have grown for five seconds, a replica requests the state instead.
//! - An acceptor holds the commands that a majority of replicas has not executed. Its disk needs three times their
//!   size, plus 200 MB.
//! - A proposer holds the commands in flight, plus up to `queue_bytes` for each unreachable node. While most replicas
//!   hang, proposers and acceptors can need a GiB or more.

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
