//! The errors of rescaling.

use crate::data_dir::StoreError;
use anabranch_core::wal::RebuildError;
use std::error::Error;
use std::path::PathBuf;
use std::{fmt, io};

/// The error of a [`Service`](super::Service) that cannot stop or start nodes.
pub type SupervisorError = Box<dyn Error + Send + Sync>;

/// Why rescaling failed.
#[derive(Debug, thiserror::Error)]
pub enum RescaleError {
    /// The deployment or the role does not allow rescaling. Has one message per problem.
    Impossible(Vec<String>),
    /// A table has rows, but declares no routing.
    Unrouted {
        /// The table.
        table: String,
        /// A node that has rows.
        node: String,
        /// The number of rows.
        rows: usize,
    },
    /// Partitions disagree about a table that is `routed to all`, or about the row for a key.
    Disagree {
        /// The table.
        table: String,
        /// The instance that the partitions belong to.
        instance: String,
    },
    /// A node has `logged` messages in flight, which are not yet acknowledged.
    InFlight {
        /// The message's name.
        message: String,
        /// The sender.
        node: String,
    },
    /// A rescaling by an earlier release was interrupted.
    Leftover(PathBuf),
    /// A node's data directory cannot be opened: the node is running, or the directory is damaged.
    Open(String, #[source] Box<StoreError>),
    /// A node's WAL does not match this program.
    Rebuild(String, #[source] RebuildError),
    /// A file or a data directory cannot be read or written.
    Storage {
        /// The path, or the node.
        place: String,
        /// The reason.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The process for a host's agent cannot be started.
    Spawn {
        /// The host's name, and the program.
        host: String,
        /// The reason.
        source: io::Error,
    },
    /// The connection to a host's agent has ended.
    Disconnected {
        /// The host's name.
        host: String,
        /// The reason.
        source: io::Error,
    },
    /// A step has failed in another process.
    Remote {
        /// The host's name.
        host: String,
        /// The text of that process's error.
        message: String,
    },
    /// The nodes cannot be stopped or started.
    Supervisor(#[source] SupervisorError),
    /// A conversion has failed, and so has the attempt to undo it.
    NotUndone {
        /// Why the conversion failed.
        source: Box<RescaleError>,
        /// Why it cannot be undone.
        undo: Box<RescaleError>,
    },
}

impl fmt::Display for RescaleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RescaleError::Impossible(problems) => f.write_str(&problems.join("\n")),
            RescaleError::Unrouted { table, node, rows } => write!(
                f,
                "`{table}` does not say which partition its rows belong to, and {node} has {rows} of them\n  help: \
                 declare it `routed by` columns of its key, or `routed to all` if every partition has the same rows"
            ),
            RescaleError::Disagree { table, instance } => write!(
                f,
                "the partitions of {instance} disagree about `{table}`\n  \
                 help: let the nodes become idle before you stop them"
            ),
            RescaleError::InFlight { message, node } => write!(
                f,
                "{node} has `{message}` messages that are still in flight\n  \
                 help: let all nodes run without clients until they are idle, and stop them gracefully"
            ),
            RescaleError::Leftover(path) => write!(
                f,
                "{} exists: an earlier rescaling was interrupted\n  \
                 help: `before-rescaling` holds the original data directories, `rescaling` the new ones; \
                 move both away",
                path.display()
            ),
            RescaleError::Open(node, error) if matches!(&**error, StoreError::Open(why) if matches!(**why, anabranch_core::wal::OpenError::Disk(_))) =>
            {
                write!(f, "{node}: {error}\n  help: all nodes must be stopped")
            }
            RescaleError::Open(node, error) => write!(f, "{node}: {error}"),
            RescaleError::Rebuild(node, error) => write!(f, "{node}: {error}"),
            RescaleError::Storage { place, source } => write!(f, "{place}: {source}"),
            RescaleError::Spawn { host, source } => write!(f, "{host}: {source}"),
            RescaleError::Disconnected { host, source } => {
                write!(f, "{host}: the connection has ended: {source}")
            }
            RescaleError::Remote { host, message } => write!(f, "{host}: {message}"),
            RescaleError::Supervisor(error) => write!(f, "the nodes: {error}"),
            RescaleError::NotUndone { source, undo } => write!(
                f,
                "{source}: \nthe old nodes cannot serve yet: {undo}\n  \
                 help: run this command again, or with `--undo`"
            ),
        }
    }
}

pub(super) type Result<T> = std::result::Result<T, RescaleError>;

/// The error for a conversion that is refused.
pub(super) fn refused<T>(problem: String) -> Result<T> {
    Err(RescaleError::Impossible(vec![problem]))
}

/// The refusal to clone data that each clone would keep whole.
pub(super) fn foreign_rows<T>(problem: &str) -> Result<T> {
    refused(format!(
        "{problem}\n  help: with `--keep-foreign-rows`, each clone keeps the data of the other shards: it then \
         frees no memory, and deleted data stays there"
    ))
}

/// The refusal to guess what a row in the wrong shard is.
pub(super) fn misplaced_rows<T>(table: &str, node: &str) -> Result<T> {
    refused(format!(
        "{node} has rows of `{table}` that their routing gives to another shard. Nothing was changed\n  \
         help: if the table's routing has changed, pass `--misplaced-rows move`. If this shard was cloned with the data of \
         other shards, these rows are outdated copies: pass `--misplaced-rows drop`"
    ))
}

/// Converts the error of a read or write at `place`.
pub(super) fn storage_error<E: Into<Box<dyn Error + Send + Sync>>>(
    place: impl fmt::Display,
) -> impl Fn(E) -> RescaleError {
    move |error| RescaleError::Storage { place: place.to_string(), source: error.into() }
}
