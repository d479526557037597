//! The options of `anabranch scale`. The doc comments are the text of `--help`.

use super::{ASSUMPTIONS, Effort, MAX_CLIENTS};
use clap::Args;
use std::path::PathBuf;

/// `anabranch scale`
#[derive(Debug, Args)]
pub struct Scale {
    /// A Rust file of your crate with a `protocol!` block
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The number of machines; each runs one node
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MAX_NODES))]
    #[arg(required_unless_present = "hosts", conflicts_with_all = ["hosts", "cores"])]
    pub nodes: Option<u32>,
    /// Instead of --nodes: the number of machines, each of which runs many nodes
    #[arg(long, value_name = "H", value_parser = clap::value_parser!(u32).range(1..=MAX_NODES))]
    pub hosts: Option<u32>,
    /// The cores of each host; with --hosts 1, those of this machine by default
    #[arg(long, value_name = "C", requires = "hosts", value_parser = clap::value_parser!(u32).range(1..))]
    pub cores: Option<u32>,
    /// The requests to measure with; by default the first request and those that share an argument with it
    #[arg(long, value_name = "FILE")]
    pub workload: Option<PathBuf>,
    /// Your load, as a number of open requests; by default the plan is judged at its best load
    ///
    /// The measurement with this many clients decides how many nodes the deployment gets, and whether it is written.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MAX_CLIENTS))]
    pub clients: Option<u32>,
    /// Kinds of assumptions that the plan may make; the report says what each would gain
    #[arg(long, value_name = "KIND,…", value_delimiter = ',', value_parser = ASSUMPTIONS)]
    pub assume: Vec<String>,
    /// Directory for the results; a plan in it is kept
    #[arg(long, value_name = "DIR", default_value = "scaled")]
    pub out: PathBuf,
    /// Search again, although --out has a plan; data stored under the old plan needs a rescale
    #[arg(long)]
    pub replan: bool,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// The original's deployment file, whose settings are kept; by default the crate's deployment.toml
    #[arg(long, value_name = "FILE")]
    pub deployment: Option<PathBuf>,
    /// Features of your crate to enable besides the default ones; the result has them by default
    #[arg(long, short = 'F', value_name = "FEATURE,…", value_delimiter = ',')]
    pub features: Vec<String>,
    /// How thoroughly to compare the result with the original protocol
    #[arg(long, value_enum, default_value_t)]
    pub check: Effort,
    /// A request for the comparison, such as 'put("a", 1)'; repeat it for a sequence in which rare requests succeed
    #[arg(long, value_name = "REQUEST")]
    pub ask: Vec<String>,
}

/// Upper bound of `scale --nodes` and `--hosts`, because `scale` runs all nodes on one machine.
const MAX_NODES: i64 = 200;
