//! The options of `anabranch fmt`. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// `anabranch fmt`
#[derive(Debug, Args)]
pub struct Fmt {
    /// Rust files with `protocol!` blocks; `-` formats standard input to standard output
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Write nothing; list the unformatted files and exit with 1 if there are any
    #[arg(long)]
    pub check: bool,
}
