//! The options of `anabranch gateway`. The doc comments are the text of `--help`.

use super::{Format, HttpAccess, address};
use clap::Args;
use std::net::SocketAddr;
use std::path::PathBuf;

/// `anabranch gateway`
#[derive(Debug, Args)]
pub struct Gateway {
    /// The deployment file; its `[gateway]` has the defaults of the address, the token and TLS
    #[arg(value_name = "DEPLOYMENT.toml")]
    pub deployment: PathBuf,
    /// The address to listen at
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub http: Option<SocketAddr>,
    /// How long a request waits for its response
    #[arg(long, value_name = "DURATION", default_value = "10s")]
    pub timeout: String,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    #[command(flatten)]
    pub access: HttpAccess,
}
