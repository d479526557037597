//! The options of `anabranch deploy`. The doc comments are the text of `--help`.

use super::Format;
use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// The targets of `anabranch deploy --target`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Target {
    /// Start and supervise the nodes on the hosts in `addresses`.
    Ssh,
    /// Write a systemd unit and print the installation steps.
    Systemd,
    /// Write a Docker Compose file with one container per node.
    Compose,
    /// Write StatefulSets with volumes, probes and disruption budgets.
    Kubernetes,
}

/// `anabranch deploy`
#[derive(Debug, Args)]
pub struct Deploy {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// Run only these nodes, such as `participant.2`, or with `workers` these hosts; start the rest separately. With `--target ssh`: only their instances
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Deploy to this target instead of running the nodes here
    #[arg(long, value_enum)]
    pub target: Option<Target>,
    /// Directory for the target's generated files
    #[arg(
        long,
        value_name = "DIR",
        requires = "target",
        required_if_eq_any = [("target", "systemd"), ("target", "compose"), ("target", "kubernetes")]
    )]
    pub out: Option<PathBuf>,
    /// Only check that this program can start on the data in `data_dir`; running nodes are not disturbed
    #[arg(long, conflicts_with_all = ["target", "nodes"])]
    pub check: bool,
    /// With `--target ssh`: stop the nodes on all hosts
    #[arg(long, requires = "target")]
    pub stop: bool,
    /// With `--target ssh`: the SSH command and its options
    #[arg(long, value_name = "COMMAND", default_value = "ssh")]
    pub ssh: String,
    /// Name of the container image; by default the installation's. The tag ends in a hash of the program, unless it is given for Compose
    #[arg(long, value_name = "NAME", requires = "target")]
    pub image: Option<String>,
    /// Output format; json prints one event per line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
}
