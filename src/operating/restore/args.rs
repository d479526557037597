//! The options of `anabranch restore`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch restore`
#[derive(Debug, Args)]
pub struct Restore {
    /// The deployment file; its addresses, `workers` and `replicas` may differ from those of the backup
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The archive, or `-` for standard input. `--from-replica` writes it, by default to `from-replica.backup` in `data_dir`
    #[arg(value_name = "ARCHIVE", required_unless_present = "from_replica")]
    pub archive: Option<PathBuf>,
    /// The nodes to restore, or with `workers` their hosts; by default all whose addresses belong to this machine
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// After the loss of a majority: found new groups from these stopped replicas, or from those of this host
    ///
    /// Writes that only the lost replicas had are missing afterwards. What is left of the old groups moves to `lost-N` in
    /// each data directory.
    #[arg(long, value_name = "NODE,…", value_delimiter = ',')]
    pub from_replica: Vec<String>,
}
