//! The options of `anabranch status`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch status`
#[derive(Debug, Args)]
pub struct Status {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Refresh every second until Ctrl-C
    #[arg(long)]
    pub watch: bool,
    /// Wait up to this long for all nodes to be ready and healthy: 30s, 5min
    #[arg(long, value_name = "DURATION", conflicts_with = "watch")]
    pub wait: Option<String>,
    /// Output format; json prints one object per node
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
