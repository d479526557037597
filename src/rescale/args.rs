//! The options of `anabranch rescale`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch rescale`
#[derive(Debug, Args)]
pub struct Rescale {
    /// The deployment file; all its nodes must be stopped
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// A role and its new number of partitions per instance; separate several with commas
    #[arg(long, value_name = "ROLE=N", value_delimiter = ',', required = true)]
    pub partitions: Vec<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
