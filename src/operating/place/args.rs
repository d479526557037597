//! The options of `anabranch place`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch place`
#[derive(Debug, Args)]
pub struct Place {
    /// The deployment file, which is edited
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// All hosts, as names or IP addresses without ports
    #[arg(value_name = "HOST", required_unless_present = "running")]
    pub hosts: Vec<String>,
    /// Set `workers`: run each host's nodes in one process, on at most N threads
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub workers: Option<u32>,
    /// The first port on each host; by default the file's lowest, or else 7000
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub port: Option<u16>,
    /// Print the placement, and write nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Also move the replicas, while they serve. Without hosts, make the running groups match the file
    #[arg(long, conflicts_with_all = ["workers", "dry_run"])]
    pub running: bool,
    /// How long to wait without any progress: 30s, 5min
    #[arg(long, value_name = "DURATION", default_value = "5min", requires = "running")]
    pub timeout: String,
    /// Output format; json prints one object per event
    #[arg(long, value_enum, default_value_t, requires = "running")]
    pub format: Format,
}
