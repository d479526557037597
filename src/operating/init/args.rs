//! The options of `anabranch init`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch init`
#[derive(Debug, Args)]
pub struct Init {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The new nodes, such as `acceptor.1`, or with `workers` their hosts; by default all whose addresses belong to this machine
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
}
