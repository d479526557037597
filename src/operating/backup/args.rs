//! The options of `anabranch backup`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch backup`
#[derive(Debug, Args)]
pub struct Backup {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml", required_unless_present = "verify")]
    pub deployment: Option<PathBuf>,
    /// The file to write, which must not exist
    #[arg(value_name = "ARCHIVE", required_unless_present = "verify")]
    pub archive: Option<PathBuf>,
    /// Check this archive instead, by unpacking it into `TMPDIR` and reading every node's state
    #[arg(long, value_name = "ARCHIVE", conflicts_with = "deployment")]
    pub verify: Option<PathBuf>,
}
