//! The options of `anabranch replay`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch replay`
#[derive(Debug, Args)]
pub struct Replay {
    /// The counterexample file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Write a space-time diagram: SVG, or an HTML page if OUT ends in .html
    #[arg(long, value_name = "OUT")]
    pub diagram: Option<PathBuf>,
    /// Write a regression test that fails until the bug is fixed
    #[arg(long, value_name = "OUT")]
    pub test: Option<PathBuf>,
    /// Print all facts, not only the changes
    #[arg(long)]
    pub verbose: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
