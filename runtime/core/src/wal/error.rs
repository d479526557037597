//! Errors from opening and writing the WAL.

use super::Identity;
use crate::disk::DiskError;
use std::fmt;

/// Why a WAL cannot be opened. Nothing was changed on the disk.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed.
    Disk(#[from] DiskError),
    /// Durable data is damaged or missing.
    Corrupt {
        /// The file.
        file: String,
        /// The byte offset of the damage.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// Written by another version of the file format.
    OtherFormat {
        /// The file.
        file: String,
        /// Its version.
        found: u32,
    },
    /// The data directory belongs to another deployment, protocol or node.
    Foreign {
        /// The directory's owner.
        found: Box<Identity>,
        /// The node that tried to open it.
        expected: Box<Identity>,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Disk(error) => error.fmt(f),
            OpenError::Corrupt { file, offset, what } => write!(
                f,
                "`{file}` is corrupt at byte {offset}: {what}; this node's durable state cannot be \
                 trusted: discard it with `anabranch replace`, or restore the data directory from a copy \
                 that has every write (an older copy is not always detected, and can lose acknowledged \
                 writes)"
            ),
            OpenError::OtherFormat { file, found: 2 } => write!(
                f,
                "`{file}` has storage format 2, and this program reads format {}: stop all nodes and run `anabranch migrate \
                 DEPLOYMENT.toml`",
                super::format::VERSION
            ),
            OpenError::OtherFormat { file, found } => write!(
                f,
                "`{file}` has format version {found}, and this program reads version {} only: run it with the version of \
                 Anabranch that wrote it",
                super::format::VERSION
            ),
            OpenError::Foreign { found, expected } => {
                let (node, deployment, protocol) = (&found.node, &found.deployment, &found.protocol);
                write!(
                    f,
                    "the data directory belongs to {node} of the deployment `{deployment}` (protocol `{protocol}`), not to "
                )?;
                let (node, protocol) = (&expected.node, &expected.protocol);
                write!(f, "{node} of `{}` (protocol `{protocol}`): ", expected.deployment)?;
                match (&found.node, &found.protocol) == (node, protocol) {
                    true => {
                        write!(f, "if it is the same deployment, say `name = \"{deployment}\"` in its file")
                    }
                    false if (deployment, &found.protocol) == (&expected.deployment, protocol) => {
                        f.write_str("start each node with its own data directory")
                    }
                    false => f.write_str(
                        "if `rescale` has converted the data, use the new program and deployment file; otherwise give each \
                         deployment a `data_dir` of its own",
                    ),
                }
            }
        }
    }
}

/// Why an open WAL cannot continue. The node must stop: records not reported as durable may or may not be on the disk,
/// and an fsync after a failed one succeeds without writing them.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LogError {
    /// The disk failed.
    #[error("the WAL cannot be written: {0}")]
    Disk(#[from] DiskError),
    /// An earlier operation failed.
    #[error("the WAL is unusable after an earlier failure")]
    Failed,
}
