//! The options of `anabranch graph`. The doc comments are the text of `--help`.

use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// The output format of `anabranch graph`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum GraphFormat {
    /// A standalone SVG image.
    #[default]
    Svg,
    /// Graphviz source.
    Dot,
    /// Mermaid source, for Markdown pages.
    Mermaid,
}

/// `anabranch graph`
#[derive(Debug, Args)]
pub struct Graph {
    /// A Rust file with `protocol!` blocks
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The protocol to use, if the file has several
    #[arg(long, value_name = "NAME")]
    pub protocol: Option<String>,
    /// Output format; by default taken from the extension of OUT, or else SVG
    #[arg(long, value_enum)]
    pub format: Option<GraphFormat>,
    /// Output file; standard output by default
    #[arg(short, long, value_name = "OUT")]
    pub output: Option<PathBuf>,
}
