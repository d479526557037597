//! The options of `anabranch replace`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch replace`
#[derive(Debug, Args)]
pub struct Replace {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The node or replica to replace, such as `acceptor.1` or `store.0b`; it must be stopped
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Skip the check that the other nodes can restore the state, for example while one is down; and discard intact data of its group
    #[arg(long)]
    pub force: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
