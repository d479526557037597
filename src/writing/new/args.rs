//! The options of `anabranch new`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch new`
#[derive(Debug, Args)]
pub struct New {
    /// Directory to create; its last component is the crate's name
    pub name: PathBuf,
    /// Depend on this checkout of Anabranch instead of the command's source
    #[arg(long, env = "ANABRANCH_PATH", value_name = "DIR")]
    pub path: Option<PathBuf>,
}
