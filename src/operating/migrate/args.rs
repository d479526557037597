//! The options of `anabranch migrate`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch migrate`
#[derive(Debug, Args)]
pub struct Migrate {
    /// The deployment file, with the instances and partitions that wrote the data
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The nodes whose data directories are on this machine, such as `acceptor.1`; all nodes if absent
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Confirm that the durable relations have the same order, columns and types as in the program that wrote the data
    #[arg(long)]
    pub relations_unchanged: bool,
    /// Name the relation of a tag in the WAL, if the command reports that the tag is ambiguous
    #[arg(long = "tag", value_name = "ROLE.RELATION=TAG", requires = "relations_unchanged")]
    pub tags: Vec<String>,
}
