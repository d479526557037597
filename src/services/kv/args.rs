//! The options of `anabranch kv`. The doc comments are the text of `--help`.

use super::Format;
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// `anabranch kv`
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Kv {
    /// An operation on an existing store; without one, the store is started
    #[command(subcommand)]
    pub command: Option<KvCommand>,
    /// Number of nodes in each role: proposers, acceptors and replicas
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub nodes: u32,
    /// Spare member slots per role, for `anabranch member add`; fixed when the store is created
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=6))]
    pub spare: u32,
    /// Run only the RESP proxy, for the running nodes of this deployment file
    ///
    /// The nodes may be on other machines. Repeat the option for each shard, always in the same order.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "spare", "dir", "scaled", "shards"])]
    pub deployment: Vec<PathBuf>,
    /// Data directory [default: kv-data]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the data only in memory; it is lost on exit
    #[arg(long, conflicts_with_all = ["dir", "deployment", "spare"])]
    pub memory: bool,
    /// Record this list of shards as the store's, if their keys fit it: after a wrong first start, or a lost shard
    #[arg(long, requires = "deployment")]
    pub reassign: bool,
    /// Port for clients, on the loopback interface
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub port: u16,
    /// Order commands with the scaled protocol
    #[arg(long)]
    pub scaled: bool,
    /// Number of shards; each is a group of nodes that owns a part of the hash slots
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub shards: u32,
    /// Run each shard's nodes in one process with this many threads, instead of a process for each node
    #[arg(long, value_name = "N", conflicts_with = "deployment", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub workers: Option<u32>,
    /// Refuse writes to a shard with more data, such as 2GiB; 0 never refuses [default: from the memory limit]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub maxmemory: Option<u64>,
    /// Require clients to authenticate with the password in this file
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Output format; json prints one event per line
    #[arg(long, value_enum, default_value_t)]
    pub format: Format,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    /// Run as one node, reading commands from the supervisor on standard input
    #[arg(long, hide = true)]
    pub launched: bool,
    /// The shard name in this node's log output
    #[arg(long, hide = true)]
    pub group: Option<String>,
    /// Distinguishes this store's shards from other stores'; generated at creation and kept in the data directory
    #[arg(long, hide = true)]
    pub id: Option<u32>,
    /// Which pipelined commands of a connection keep their order: all, or those of each shard, which is much faster
    #[arg(long, value_name = "SCOPE", default_value = "connection", value_parser = ["connection", "shard"])]
    pub order: Option<String>,
}

fn size(text: &str) -> Result<u64, &'static str> {
    let bytes = if text == "0" { Some(0) } else { anabranch::metrics::parse_size(text) };
    bytes.ok_or("write 0, or a whole number of MiB, GiB, MB or GB, as in 512MiB")
}

/// The subcommands of `anabranch kv`
#[derive(Clone, Debug, Subcommand)]
pub enum KvCommand {
    /// Allow a node that lost its data directory to restart empty and recover from its peers
    Replace {
        /// The node's data directory, such as `data/acceptor.1`
        #[arg(value_name = "FOLDER")]
        data_dir: PathBuf,
        /// Skip the check that the other nodes can restore the state, for example while one is down
        #[arg(long)]
        force: bool,
    },
    /// Write all keys to a backup file while the store keeps serving
    Backup {
        /// The backup file and the store to back up
        #[command(flatten)]
        backup: KvFile,
        /// Overwrite the file if it exists
        #[arg(long)]
        force: bool,
    },
    /// Restore the keys of a backup into an empty store
    Restore {
        /// The backup file and the store to restore
        #[command(flatten)]
        backup: KvFile,
        /// Accept a store that has keys; those that the backup has too are overwritten, or deleted if they have expired
        #[arg(long)]
        merge: bool,
    },
}

/// A backup file, and how to connect to its store
#[derive(Clone, Debug, Args)]
pub struct KvFile {
    /// The backup file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The store's port on the loopback interface
    #[arg(long, value_name = "PORT", default_value_t = 6379)]
    pub port: u16,
    /// File that contains the store's password
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
}
