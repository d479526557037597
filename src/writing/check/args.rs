//! The options of `anabranch check`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch check`
#[derive(Debug, Args)]
pub struct Check {
    /// Rust files with `protocol!` blocks, or files that contain only one protocol's text
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Output format; json prints one diagnostic per line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
