//! The options of `anabranch read-atomic`. The doc comments are the text of `--help`.

use super::{Format, HttpAccess, address};
use clap::Args;
use std::net::SocketAddr;
use std::path::PathBuf;

/// `anabranch read-atomic`
#[derive(Debug, Args)]
pub struct ReadAtomic {
    /// Storage backend: file:PATH, redis://HOST, postgres://…, s3://BUCKET [default: $ANABRANCH_STORAGE, or file:read-atomic.redb]
    #[arg(long, value_name = "URL")]
    pub storage: Option<String>,
    /// Serve even if the storage's settings can lose acknowledged commits
    #[arg(long, conflicts_with_all = ["join", "status"])]
    pub allow_lossy_storage: bool,
    /// Number of nodes that serve transactions, one thread each
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub nodes: u32,
    /// Address of the HTTP API
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7480", value_parser = address)]
    pub http: SocketAddr,
    /// Run only the HTTP API, for the nodes of a running `read_atomic` deployment
    #[arg(long, value_name = "DEPLOYMENT.toml", conflicts_with_all = ["storage", "nodes", "export", "anomalies", "overhead", "curves"])]
    pub join: Option<PathBuf>,
    /// Print statistics of the service at --http: commit rate, cache hits, pending deletions and commit lag
    #[arg(long, conflicts_with_all = ["storage", "nodes", "join", "export", "anomalies", "overhead", "curves"])]
    pub status: bool,
    /// Convert the storage to plain keys and values, for programs that read it directly
    ///
    /// Stops any service that uses this storage, writes each key's newest value under the key itself, and deletes the
    /// service's own data.
    #[arg(long, conflicts_with_all = ["anomalies", "overhead"])]
    pub export: bool,
    /// Benchmark: time writes of 1, 5 and 10 keys, directly to storage and through a node
    ///
    /// Repeats each write TIMES times instead of serving. Writes keys that start with `anomalies/`.
    #[arg(long, value_name = "TIMES", num_args = 0..=1, default_missing_value = "1000", conflicts_with = "anomalies")]
    pub overhead: Option<u32>,
    /// Benchmark: count fractured reads, directly on storage and through the nodes
    ///
    /// Runs this many transactions on each path instead of serving. Writes keys that start with `anomalies/`.
    #[arg(long, value_name = "TRANSACTIONS", num_args = 0..=1, default_missing_value = "10000")]
    pub anomalies: Option<u32>,
    /// With --anomalies: continue through the nodes for this many seconds, reporting memory and storage use
    #[arg(long = "for", value_name = "SECONDS", default_value_t = 0, requires = "anomalies")]
    pub seconds: u64,
    /// Benchmark: chart performance with and without a cache, and by number of reads, functions and nodes
    ///
    /// Runs instead of serving. Writes keys that start with `anomalies/`.
    #[arg(long, value_name = "OUT.svg", conflicts_with_all = ["anomalies", "overhead", "export"])]
    pub curves: Option<PathBuf>,
    /// With --anomalies: number of concurrent clients
    #[arg(long, value_name = "N", default_value_t = 40, requires = "anomalies")]
    pub clients: u32,
    /// With --anomalies: milliseconds between the functions of a transaction
    #[arg(long, value_name = "MS", default_value_t = 5, requires = "anomalies")]
    pub pause: u64,
    /// With --anomalies: functions per transaction
    #[arg(long, value_name = "N", default_value_t = 2, requires = "anomalies", value_parser = clap::value_parser!(u32).range(1..=100))]
    pub functions: u32,
    /// With --anomalies: keys that each function writes
    #[arg(long, value_name = "N", default_value_t = 1, requires = "anomalies", value_parser = clap::value_parser!(u32).range(0..=100))]
    pub writes: u32,
    /// With --anomalies: keys that each function reads
    #[arg(long, value_name = "N", default_value_t = 2, requires = "anomalies", value_parser = clap::value_parser!(u32).range(0..=100))]
    pub reads: u32,
    /// With --anomalies: size of a value in bytes
    #[arg(long, value_name = "N", default_value_t = 4096, requires = "anomalies")]
    pub bytes: usize,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    #[command(flatten)]
    pub access: HttpAccess,
    /// With --status: the service's URL, if it serves TLS; SSL_CERT_FILE can name a private authority
    #[arg(long, value_name = "URL", requires = "status", conflicts_with = "http")]
    pub url: Option<String>,
}
