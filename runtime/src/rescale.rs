//! Converts a deployment's durable state to other partitions, another plan, more shards or other `replicas`.
//!
//! The new program does the conversion. It reads the old data directories by the catalogs that they contain, so it does
//! not need the old program. The deployment keeps its name and its `data_dir`.
//!
//! [`rescale`] changes a stopped deployment on this machine. `anabranch rescale` also handles running deployments on
//! several hosts: a [`Rescaling`] sends the same steps to an [`Agent`] on each of them.
//!
//! # Special cases
//! - A durable copy of a table or view in another part is filled from the original. The shares of a total are combined.
//! - A state machine stays whole, except in shards. Event files are named after the new nodes.
//! - `logged` messages, and keys that `carry` has moved, must drain within ten seconds, or the rescale is refused.
//! - Two faults show only after the stop, and the old nodes then start again: an outdated data directory, and a
//!   speculating node that did not stop gracefully.
//! - A node on log storage needs its local copy, which any start creates.
//! - After a crash, the journals that the old directories need move to `before-rescaling` with them. An earlier
//!   `before-rescaling` is renamed to `before-rescaling.1`.
//!
//! As root, `cargo test --release --test rescale -- --rows N` measures how long the nodes stop.

mod agent;
mod coordinate;
mod directories;
pub(crate) mod drain;
mod error;
mod export;
mod import;
mod journal;
mod link;
mod members;
mod plan;
mod read;
mod relations;
mod replicas;
mod spool;
mod transfer;

#[doc(hidden)]
pub use agent::Agent;
#[doc(hidden)]
pub use coordinate::{Converted, Host, Rescaling, Service, Stopped};
pub use error::{RescaleError, SupervisorError};
#[doc(hidden)]
pub use link::{Link, serve};
pub use plan::{ForeignRows, Misplaced};
pub(crate) use relations::{broken_equation, misplaced};

use crate::data_dir::Nodes;
use crate::deploy::{Deployment, Durability};
use anabranch_core::node::Protocol;
use error::{Result, refused, storage_error};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;

/// The directory in `data_dir` that receives the old data directories.
const BEFORE: &str = "before-rescaling";

/// The result of a rescaling.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescaled {
    /// The role.
    pub role: String,
    /// Partitions of each instance, before and after.
    pub partitions: (u32, u32),
    /// For each table, the new number of rows in each partition, ordered by instance and then by partition.
    pub rows: BTreeMap<&'static str, Vec<usize>>,
    /// The number of rows that moved to another partition.
    pub moved: usize,
    /// The directory that holds the old data directories.
    pub before: PathBuf,
}

/// Changes the number of partitions of each instance of `role`, or the number of shards of a sharded protocol. All
/// nodes of the deployment must be stopped, and have their data directories on this machine. The caller updates the
/// deployment afterwards.
pub fn rescale(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    role: &str,
    partitions: u32,
) -> std::result::Result<Rescaled, RescaleError> {
    Ok(rescale_roles(protocol, deployment, &[(role, partitions)], false)?.remove(0))
}

/// Like [`rescale`], for several roles at once. Returns a result for each. A `bool` for `foreign_rows` sets
/// [`ForeignRows::are_kept`]. All roles get the `replicas` of `deployment`, so `roles` may be empty.
pub fn rescale_roles(
    protocol: &dyn Protocol,
    deployment: &Deployment,
    roles: &[(&str, u32)],
    foreign_rows: impl Into<ForeignRows>,
) -> std::result::Result<Vec<Rescaled>, RescaleError> {
    if let Err(error) = crate::start::check(protocol, deployment) {
        return refused(error.to_string());
    }
    // The file may already have the new numbers, even for roles that are not named.
    let list = Nodes::of(&deployment.data_dir).map_err(storage_error(deployment.data_dir.display()))?;
    let mut before = deployment.clone();
    for role in &mut before.roles {
        role.partitions = list.partitions(&role.name).unwrap_or(role.partitions);
    }
    let mut after = before.clone();
    for &(role, partitions) in roles {
        let number = partitioned_role(protocol, role, partitions)?;
        let changed = after.roles.iter_mut().enumerate().filter(|(i, _)| *i == number || protocol.is_sharded);
        changed.for_each(|(_, role)| role.partitions = partitions);
    }
    if let Some(problem) = crate::deploy::too_many_nodes(&after.roles) {
        return refused(problem);
    }
    if deployment.durability == Durability::Off {
        return refused("nothing is durable in this deployment: change `partitions` in its file".into());
    }

    let host = Host::local(protocol, &after, &after.data_dir, None);
    let mut rescaling =
        Rescaling::new(protocol, &after, protocol.name, vec![host]).foreign_rows(foreign_rows.into());
    rescaling.reroute(roles.iter().map(|(role, _)| role.to_string()).collect());
    let converted = rescaling.run(&Stopped, &|| Ok(()))?.unwrap_or_default();
    let rescaled = |&(role, partitions): &(&str, u32)| {
        let number = after.roles.iter().position(|known| known.name == role).expect("checked above");
        let nodes =
            Vec::from_iter(plan::positions(&after).filter(|position| usize::from(position.role) == number));
        let counts = |table: &str| {
            let rows = |position| converted.rows.get(&after.node_name(position))?.get(table).copied();
            nodes.iter().map(|&position| rows(position).unwrap_or(0)).collect()
        };
        let tables = relations::data_tables(protocol, number as u16);
        Rescaled {
            role: role.to_string(),
            partitions: (before.roles[number].partitions, partitions),
            rows: tables.iter().map(|table| (table.name, counts(table.name))).collect(),
            moved: converted.moved.get(role).copied().unwrap_or(0),
            before: after.data_dir.join(BEFORE),
        }
    };
    Ok(roles.iter().map(rescaled).collect())
}

/// The index of a role that may have this number of partitions.
fn partitioned_role(protocol: &dyn Protocol, role: &str, partitions: u32) -> Result<usize> {
    let Some(number) = protocol.roles.iter().position(|known| *known == role) else {
        return refused(format!("there is no role `{role}`"));
    };
    if !protocol.role_infos[number].partitioned {
        return refused(format!(
            "`{role}` is not partitioned in this protocol\n  help: `anabranch explain` says by which key it can be, and `rewrite` does it"
        ));
    }
    if partitions == 0 { refused(format!("`{role}` cannot have zero partitions")) } else { Ok(number) }
}

/// Applies `work` to all items on at most `threads` threads. Returns the results in order, or the first error.
fn in_parallel<T: Send, R: Send>(
    threads: usize,
    items: Vec<T>,
    work: impl Fn(T) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let threads = threads.min(items.len());
    let queue = Mutex::new(items.into_iter().enumerate());
    let next = || queue.lock().expect("no thread panics while it takes an item").next();
    let worker = || Vec::from_iter(std::iter::from_fn(next).map(|(at, item)| (at, work(item))));
    let mut results: Vec<_> = std::thread::scope(|scope| {
        let workers = Vec::from_iter((0..threads).map(|_| scope.spawn(worker)));
        let joined = workers.into_iter().map(|worker| worker.join());
        joined.flat_map(|done| done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}
