//! The options of `anabranch trace`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch trace`
#[derive(Debug, Args)]
pub struct Trace {
    /// The deployment file
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// A trace ID or a prefix of one; the most recent traces by default
    #[arg(value_name = "TRACE")]
    pub trace: Option<String>,
    /// Directory with the nodes' trace files; taken from the deployment file by default
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Maximum number of traces to print
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub last: usize,
}
