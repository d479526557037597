//! The options of `anabranch bench`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch bench`
#[derive(Debug, Args)]
pub struct Bench {
    /// The protocol's name, followed by any scaled protocols to compare with it
    #[arg(value_name = "PROTOCOL", required = true)]
    pub protocols: Vec<String>,
    /// Deployment file with node counts and params; at most one per protocol
    ///
    /// The default is not durable, and has one instance of each role that takes requests and three of every other role.
    /// A scaled protocol gets the original's node counts for roles of the same name.
    #[arg(long, value_name = "FILE")]
    pub deployment: Vec<PathBuf>,
    /// Partitions per instance, for one role or all partitioned roles; a deployment file takes precedence
    #[arg(long, value_name = "[ROLE=]N", value_delimiter = ',', default_values_t = [String::from("3")])]
    pub partitions: Vec<String>,
    /// Repetitions of each measurement when protocols are compared
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub rounds: usize,
    /// The request to send; the protocol's first request by default
    #[arg(long, value_name = "NAME")]
    pub request: Option<String>,
    /// Fix an argument instead of generating it, such as 'people=["a", "b"]'; repeatable
    #[arg(long, value_name = "NAME=VALUE", requires = "request")]
    pub arg: Vec<String>,
    /// Length of byte strings in requests
    #[arg(long, value_name = "BYTES", default_value_t = 16)]
    pub payload: usize,
    /// Numbers of closed-loop clients; each is measured separately
    #[arg(long, value_name = "N,N,…", value_delimiter = ',', default_values_t = [1, 64, 1024])]
    pub clients: Vec<usize>,
    /// Seconds per measurement
    #[arg(long, value_name = "S", default_value_t = 1.0)]
    pub duration: f64,
    /// Directory for the results as JSON
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Output format; json prints all runs and comparisons as one document
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// A file with a mix of requests, the distributions of their arguments, instances and durability
    #[arg(long, value_name = "FILE", conflicts_with_all = ["request", "arg", "payload"])]
    pub workload: Option<PathBuf>,
    /// Start no nodes: load the deployments that already run at the addresses of --deployment
    ///
    /// The requests are real, so a deployment that has stored data needs --overwrite. CPU times come from the nodes' metrics.
    #[arg(long, requires = "deployment", conflicts_with = "partitions")]
    pub running: bool,
    /// With --running: allow the requests to change or overwrite stored data
    #[arg(long, requires = "running")]
    pub overwrite: bool,
}
