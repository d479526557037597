//! The options of `anabranch rescale`. The doc comments are the text of `--help`.

use super::{Format, Target};
use clap::Args;
use std::path::PathBuf;

/// `anabranch rescale`
#[derive(Debug, Args)]
pub struct Rescale {
    /// The deployment file with which the nodes have run
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// For a stopped deployment on this machine: a role and its new number of partitions; separate several with commas
    #[arg(long, value_name = "ROLE=N", value_delimiter = ',')]
    pub partitions: Vec<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// The new deployment file, with other partitions, another plan, more shards or other `replicas`; by default the same file, once edited
    #[arg(long, value_name = "NEW.toml", conflicts_with = "partitions")]
    pub to: Option<PathBuf>,
    /// Where the nodes run; without it, they are stopped and on this machine
    #[arg(long, value_enum, requires = "to", conflicts_with = "partitions")]
    pub target: Option<Target>,
    /// A new directory for the target's generated files
    #[arg(
        long,
        value_name = "DIR",
        requires = "target",
        required_if_eq_any = [("target", "systemd"), ("target", "compose"), ("target", "kubernetes")]
    )]
    pub out: Option<PathBuf>,
    /// With `--target ssh`: the SSH command and its options
    #[arg(long, value_name = "COMMAND", default_value = "ssh")]
    pub ssh: String,
    /// Name of the container image; by default the installation's. The tag ends in a hash of the program, unless it is given for Compose
    #[arg(long, value_name = "NAME", requires = "target")]
    pub image: Option<String>,
    /// With `--target systemd` or `kubernetes`: a directory with a copy of each `data_dir`, as `rescale.sh` makes it
    #[arg(long, value_name = "DIR", requires = "target")]
    pub volumes: Option<PathBuf>,
    /// Add shards even if each clone must keep the data of the other shards, including data that is deleted later
    #[arg(long)]
    pub keep_foreign_rows: bool,
    /// What to do with rows that are in another shard than their routing selects; by default, refuse
    #[arg(long, value_name = "ACTION", value_parser = ["drop", "move"])]
    pub misplaced_rows: Option<String>,
    /// Only check that the data can be converted; the nodes keep running
    #[arg(long, conflicts_with_all = ["undo", "partitions"])]
    pub check: bool,
    /// Return to the old deployment, unless a new node has started
    #[arg(long, conflicts_with = "partitions")]
    pub undo: bool,
    /// Carry out the steps on standard input
    #[arg(long, hide = true, conflicts_with_all = ["to", "partitions"])]
    pub agent: bool,
}

impl Rescale {
    /// What may happen to data that is in another shard than its key.
    pub(crate) fn foreign_rows(&self) -> anabranch::rescale::ForeignRows {
        use anabranch::rescale::{ForeignRows, Misplaced};
        let misplaced = self
            .misplaced_rows
            .as_deref()
            .map(|action| if action == "drop" { Misplaced::Drop } else { Misplaced::Move });
        ForeignRows { are_kept: self.keep_foreign_rows, misplaced }
    }
}
