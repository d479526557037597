//! The options of `anabranch call`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch call`
#[derive(Debug, Args)]
pub struct Call {
    /// The deployment file of a running deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The request's name
    #[arg(value_name = "REQUEST")]
    pub request: String,
    /// The request's arguments in Rust syntax: 42, "text", Some(3), (1, true), b"\x00"
    #[arg(value_name = "ARGS", allow_negative_numbers = true)]
    pub args: Vec<String>,
    /// Send to this instance, such as 1 for `store.1`; by default the first reachable one
    ///
    /// Not allowed for requests that are routed `by` a key.
    #[arg(long, value_name = "N")]
    pub at: Option<u32>,
    /// Trace the request, and print the command that shows the trace
    #[arg(long)]
    pub trace: bool,
    /// How long to wait for the response: 500ms, 5s, 1min
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub timeout: String,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
