//! The options of `anabranch member`. The doc comments are the text of `--help`.

use super::Format;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `anabranch member`
#[derive(Debug, Args)]
pub struct Member {
    /// The membership change to make.
    #[command(subcommand)]
    pub command: MemberCommand,
}

/// Identifies a node of a running deployment.
#[derive(Debug, Args)]
pub struct MemberName {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The node, such as `acceptor.1`
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}

/// The subcommands of `anabranch member`.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// Add a node, together with the other parts and partitions of its instance
    Add {
        /// The node to add.
        #[command(flatten)]
        member: MemberName,
        /// The node's address; taken from the deployment file by default
        #[arg(value_name = "ADDRESS")]
        address: Option<String>,
    },
    /// Remove a node, together with the other parts and partitions of its instance; their processes exit
    Remove {
        /// The node to remove.
        #[command(flatten)]
        member: MemberName,
    },
    /// Give a stopped node a new address
    Move {
        /// The node to move.
        #[command(flatten)]
        member: MemberName,
        /// The new address
        #[arg(value_name = "ADDRESS")]
        address: String,
        /// Move even if too many nodes of the role are unreachable; the node must never start at its old address again
        #[arg(long)]
        old_is_gone: bool,
    },
}
