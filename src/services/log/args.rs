//! The options of `anabranch log`. The doc comments are the text of `--help`.

use super::Format;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `anabranch log`
#[derive(Debug, Args)]
pub struct Log {
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: LogCommand,
}

/// Identifies a replicated log.
#[derive(Debug, Args)]
pub struct LogName {
    /// The deployment file of a running `log` deployment
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The log's name; the first append creates the log
    #[arg(value_name = "LOG")]
    pub log: String,
}

/// The subcommands of `anabranch log`.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Append a batch of records and print its offset; without records, append the lines of standard input
    Append {
        /// The log to append to.
        #[command(flatten)]
        name: LogName,
        /// The records; put `--` first if one starts with a hyphen
        #[arg(value_name = "RECORD", allow_negative_numbers = true)]
        records: Vec<String>,
        /// The log's current epoch; needed after the log has been sealed
        #[arg(long, value_name = "N", default_value_t = 0)]
        epoch: u64,
    },
    /// Print the log's records
    Read {
        /// The log to read.
        #[command(flatten)]
        name: LogName,
        /// Start at this offset
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        from: u64,
        /// Output format: text prints one offset and record per line, json one batch per line
        #[arg(long, value_enum, default_value_t)]
        format: Format,
    },
    /// Print the log's records and follow new ones until Ctrl-C
    Tail {
        /// The log to follow.
        #[command(flatten)]
        name: LogName,
        /// Start at this offset
        #[arg(long, value_name = "OFFSET", default_value_t = 0)]
        from: u64,
        /// Output format: text prints one offset and record per line, json one batch per line
        #[arg(long, value_enum, default_value_t)]
        format: Format,
    },
    /// Delete all records below an offset, and print the first remaining offset
    Trim {
        /// The log to trim.
        #[command(flatten)]
        name: LogName,
        /// The first offset to keep
        #[arg(value_name = "OFFSET")]
        below: u64,
    },
    /// Fence the log's current writers, and print the new epoch
    Seal {
        /// The log to seal.
        #[command(flatten)]
        name: LogName,
    },
}
