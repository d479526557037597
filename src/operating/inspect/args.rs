//! The options of `anabranch inspect`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch inspect`
#[derive(Debug, Args)]
pub struct Inspect {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The node, such as `participant.2`; all nodes by default
    #[arg(value_name = "NODE")]
    pub node: Option<String>,
    /// The table to print, which may also follow the file; without it, counters are printed
    #[arg(value_name = "TABLE")]
    pub table: Option<String>,
    /// Print only the rows whose first columns have these values, written as for `call`
    #[arg(long, value_name = "VALUE", num_args = 1.., allow_negative_numbers = true)]
    pub key: Vec<String>,
    /// Maximum number of rows to print
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub limit: usize,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
