//! The options of `anabranch explain`. The doc comments are the text of `--help`.

use super::Format;
use clap::Args;
use std::path::PathBuf;

/// `anabranch explain`
#[derive(Debug, Args)]
pub struct Explain {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Show only this role, with the reasons and plan steps for each possible rewrite
    #[arg(value_name = "ROLE")]
    pub role: Option<String>,
    /// Consider only this partition key: a column, `(one, other)`, `relation.column` or `relation by expression`
    #[arg(long, value_name = "KEY", requires = "role")]
    pub key: Option<String>,
    /// For every candidate rewrite, show why it applies or what prevents it
    #[arg(long)]
    pub details: bool,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
}
