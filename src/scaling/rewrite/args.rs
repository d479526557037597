//! The options of `anabranch rewrite`. The doc comments are the text of `--help`.

use super::ASSUMPTIONS;
use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// `anabranch rewrite`
#[derive(Debug, Args)]
pub struct Rewrite {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// The plan to apply: a list of rewrites with their arguments
    #[arg(long, value_name = "PLAN.toml", conflicts_with = "auto")]
    pub plan: Option<PathBuf>,
    /// Search for a plan, with costs estimated from the rules; `scale` measures them instead
    #[arg(long)]
    pub auto: bool,
    /// Directory for NAME.rs and the deployment file NAME.toml; without it, nothing is written
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Also write each step as a diff
    #[arg(long, requires = "out")]
    pub steps: bool,
    /// How thoroughly to compare the result with the original protocol before writing it
    #[arg(long, value_enum, default_value_t)]
    pub check: Effort,
    /// A request for the comparison, such as 'put("a", 1)'; repeat it for a sequence in which rare requests succeed
    #[arg(long, value_name = "REQUEST")]
    pub ask: Vec<String>,
    /// Seed for the requests and event orders of the comparison
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,
    /// With --auto: the number of machines; without it, each role that has a key gets three partitions
    #[arg(long, value_name = "N", requires = "auto", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub nodes: Option<u32>,
    /// With --auto: kinds of assumptions that the plan may make
    #[arg(long, value_name = "KIND,…", requires = "auto", value_delimiter = ',', value_parser = ASSUMPTIONS)]
    pub assume: Vec<String>,
    /// Also print the preconditions that were checked for each step
    #[arg(long)]
    pub preconditions: bool,
}

/// How thoroughly a scaled protocol is compared with the original.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Effort {
    /// Skip the comparison.
    None,
    /// Compare for a few seconds.
    #[default]
    Quick,
    /// Compare for a few minutes.
    Long,
}
