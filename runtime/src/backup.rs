//! Backups of a running deployment, and founding a deployment from one. `docs/internals/backups.md` has the design.
//!
//! - An archive gets its name once it is complete. A killed command leaves a file that ends in `.part`.
//! - Nodes that were down are named in the archive. After a restore, they recover as after `replace`.
//! - Restored nodes reject the nodes of the former deployment, and nodes that were restored from another archive.

mod archive;
mod restore;
mod state;
mod survivor;
mod take;

pub use restore::restore;
pub use survivor::{archive_survivors, may_survive};
pub use take::take;

use crate::data_dir::{STARTS, fresh_incarnation};
use crate::deploy::{Deployment, Durability};
use anabranch_core::link::directory::Directory;
use anabranch_core::node::Protocol;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Display;
use std::path::Path;
use std::time::SystemTime;

/// Why a backup cannot be taken or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The deployment or its data does not allow it. The message says what to do.
    #[error("{0}")]
    Refused(String),
    /// A node did not take part, which may be temporary.
    #[error("{node}: {why}\n  help: fix the problems that `anabranch status` reports, and try again")]
    Unavailable {
        /// The node's name.
        node: String,
        /// The reason.
        why: String,
    },
    /// The archive is incomplete or corrupt.
    #[error("{archive} is damaged: {why}\n  help: use another copy of it, or another backup")]
    Damaged {
        /// Its path.
        archive: String,
        /// What is wrong.
        why: String,
    },
    /// A file, or the state of a node, cannot be read or written.
    #[error("{what}: {source}")]
    Failed {
        /// The file or the node.
        what: String,
        /// The reason.
        source: Box<dyn Error + Send + Sync>,
    },
}

type Result<T> = std::result::Result<T, BackupError>;

/// A result whose error does not name its file or node yet.
type BoxResult<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn refused<T>(message: String) -> Result<T> {
    Err(BackupError::Refused(message))
}

trait Concerning<T> {
    /// Names the file or the node in an error.
    fn concerning(self, what: impl Display) -> Result<T>;
}

impl<T, E: Into<Box<dyn Error + Send + Sync>>> Concerning<T> for std::result::Result<T, E> {
    fn concerning(self, what: impl Display) -> Result<T> {
        self.map_err(|error| BackupError::Failed { what: what.to_string(), source: error.into() })
    }
}

/// What the tool asks of a node, in this order.
#[derive(Serialize, Deserialize)]
pub(crate) enum Step {
    /// Displaces any other backup, and postpones snapshots.
    Begin,
    /// Done once no snapshot is in progress.
    Pin,
    /// Stops ticks.
    Freeze,
    /// Asked once all nodes are frozen. The node responds with its position, and continues.
    Cut,
    /// Done once that position is committed.
    Commit,
    /// Done once the node's own WAL has the position. The node responds with a [`Listing`].
    List,
    Read {
        file: String,
        offset: u64,
    },
    End,
}

/// The files of a data directory.
#[derive(Serialize, Deserialize)]
pub(crate) struct Listing {
    /// The last record that belongs to the backup. The files may have later ones.
    pub last: u64,
    /// With their contents.
    pub small_files: Vec<(String, Vec<u8>)>,
    /// The snapshot and the segments, with their lengths.
    pub files: Vec<(String, u64)>,
}

/// What a restored node starts with.
#[derive(Serialize, Deserialize)]
enum Source {
    /// The state of a first start.
    Empty,
    /// Nothing: it recovers from its peers, as after `replace`.
    Lost,
    /// The WAL in a `directory` of the archive, up to the record `last`. If that is a standby's WAL, `replicated`
    /// is the last record of its node.
    Wal { directory: String, last: u64, replicated: Option<u64> },
}

/// The description at the start of an archive.
#[derive(Serialize, Deserialize)]
pub struct Manifest {
    /// The name of the deployment.
    pub deployment: String,
    /// When the archive was made.
    pub created: SystemTime,
    /// What an operator must know of the state in it.
    pub warnings: Vec<String>,
    id: String,
    protocol: String,
    /// The name, the instances and the partitions of each role.
    roles: Vec<(String, u32, u32)>,
    agreed_params: Vec<(String, u64)>,
    /// The text of the membership directory.
    membership: String,
    /// The nodes of the former deployment have this incarnation at most, and the restored ones have higher ones.
    former_incarnation: u64,
    /// Whether the archive was made from surviving replicas, and replaces what is left of their groups.
    is_from_survivors: bool,
    /// By the names of the nodes of the layout.
    nodes: BTreeMap<String, Source>,
}

impl Manifest {
    fn new(protocol: &dyn Protocol, deployment: &Deployment, membership: &Directory) -> Manifest {
        let (roles, params) = (deployment.roles.iter(), deployment.agreed_params(protocol).into_iter());
        Manifest {
            deployment: deployment.name.clone(),
            created: SystemTime::now(),
            warnings: Vec::new(),
            id: crate::private::random_text(),
            protocol: protocol.name.into(),
            roles: roles.map(|role| (role.name.clone(), role.instances, role.partitions)).collect(),
            agreed_params: params.map(|(name, hash)| (name.into(), hash)).collect(),
            membership: membership.to_string(),
            former_incarnation: fresh_incarnation(),
            is_from_survivors: false,
            nodes: BTreeMap::new(),
        }
    }

    /// Records an incarnation of a former node, which may go on restarting after the backup.
    fn saw_incarnation(&mut self, incarnation: u64) {
        self.former_incarnation = self.former_incarnation.max(incarnation + STARTS);
    }

    /// The number of nodes of the layout that the archive has.
    pub fn nodes(&self) -> usize {
        self.nodes.len()
    }
}

/// Checks the checksums of an archive, and reads each WAL in it as `restore` would. It unpacks the archive into the
/// directory for temporary files.
pub fn verify(path: &Path) -> Result<Manifest> {
    let (manifest, reader) = archive::Reader::open(path)?;
    if manifest.nodes.values().any(|source| matches!(source, Source::Wal { replicated: Some(_), .. })) {
        crate::replicas::replication().concerning(path.display())?;
    }
    let name = format!("anabranch-{}", crate::private::random_text());
    let scratch = archive::Scratch::new(std::env::temp_dir().join(name))?;
    reader.unpack(&scratch, &|_| true)?;
    for (node, source) in &manifest.nodes {
        if let Err(error) = state::read(&scratch, source) {
            let (archive, why) = (path.display().to_string(), format!("{node} cannot be read: {error}"));
            return Err(BackupError::Damaged { archive, why });
        }
    }
    Ok(manifest)
}

fn check_durable(deployment: &Deployment) -> Result<()> {
    match deployment.durability {
        Durability::Off => {
            refused("nothing is durable in this deployment, because `durability` is off".into())
        }
        _ => Ok(()),
    }
}
