//! The reasons for which a host stops its node, and their messages.

use super::DEPLOYMENT;
use crate::node::Broken;
use std::fmt;

/// Why a node exits without being asked to.
#[derive(Debug)]
pub enum Exit<E> {
    /// The program broke one of its own rules.
    Broken(Broken),
    /// Messages were dropped. To the protocol, that must look like a crash of their receiver or sender.
    Evicted {
        /// The node that dropped them, or `None` if this node did.
        by: Option<String>,
    },
    /// The node has since been started elsewhere, removed or moved.
    Superseded {
        /// The node that reported this, or [`DEPLOYMENT`].
        by: String,
    },
    /// The node was fenced: the other nodes have continued without the end of its WAL, which it must discard before it
    /// restarts.
    Fenced {
        /// The last record that is kept.
        record: u64,
    },
    /// A node that shares its fate has restarted. The shell resets this node as after a crash, with a new host.
    Outlived {
        /// The node that restarted.
        fellow: String,
    },
    /// Replaying the journal gave other outputs than the first run.
    Differs,
    /// The environment failed.
    Outside(E),
}

impl<E> From<Broken> for Exit<E> {
    fn from(broken: Broken) -> Exit<E> {
        Exit::Broken(broken)
    }
}

impl<E: fmt::Display> fmt::Display for Exit<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Exit::Broken(broken) => write!(f, "the program broke its own rules: {broken}"),
            Exit::Evicted { by: Some(by) } => {
                write!(f, "fell too far behind: {by} dropped messages to this node, which must be restarted")
            }
            Exit::Evicted { by: None } => f.write_str(
                "most nodes of a role have not accepted this node's messages, so its own network link \
                 may be at fault: it dropped the messages, and must be restarted",
            ),
            Exit::Superseded { by } if by == DEPLOYMENT => f.write_str(
                "this node was removed or moved to another address (`anabranch member`): stop any \
                 supervisor that restarts it here. If it is meant to take a member slot that another node \
                 used before, run `anabranch replace` for it first",
            ),
            Exit::Superseded { by } => {
                write!(
                    f,
                    "this process exited because {by} has seen writes of this node that its data \
                     directory lacks, or a later incarnation of this node. Check that the node runs only \
                     once, with its latest, complete data directory (with `storage`: the same log \
                     service). If a data directory on a local disk is lost, run `anabranch replace`, even \
                     if you have run it before (a node without durable state only needs a restart). If \
                     the node's clock was ahead at an earlier start, wait for as long as it was ahead, or \
                     also restart the other nodes after deleting the file `met` from their data \
                     directories"
                )
            }
            Exit::Fenced { record } => write!(
                f,
                "this node was fenced, because it or its disk was silent for too long: the other nodes \
                 continued without its changes after WAL record {record}, so it discards those changes \
                 and must be restarted"
            ),
            Exit::Outlived { fellow } => write!(
                f,
                "{fellow}, which shares fate with this node, was restarted without it, so this node restarts too"
            ),
            Exit::Differs => f.write_str(
                "replaying earlier work gave a different result: a function that a rule calls is not \
                 pure; the node must be restarted",
            ),
            Exit::Outside(error) => write!(f, "{error}"),
        }
    }
}
