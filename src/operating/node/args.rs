//! The options of `anabranch node`. The doc comments are the text of `--help`.

use super::{Format, address};
use clap::Args;
use std::net::SocketAddr;
use std::path::PathBuf;

/// `anabranch node`
#[derive(Debug, Args)]
pub struct Node {
    /// The deployment file; it must list the addresses of all nodes
    #[arg(value_name = "DEPLOYMENT.toml", required_unless_present = "launched")]
    pub deployment: Option<PathBuf>,
    /// The node to run, such as `participant.2`. With `workers`: the host, as in `addresses`; a node stands for its host
    #[arg(value_name = "NODE", required_unless_present = "launched")]
    pub node: Option<String>,
    /// Bind to this address instead of the node's advertised address, for example behind NAT. Workers keep their ports
    #[arg(long, value_name = "HOST:PORT", value_parser = address)]
    pub listen: Option<SocketAddr>,
    /// Log format on standard error; RUST_LOG sets the level, such as debug or warn,anabranch=info
    #[arg(long, value_enum, default_value_t)]
    pub log: Format,
    /// Read commands from the supervisor on standard input
    #[arg(long, hide = true, conflicts_with_all = ["deployment", "node"])]
    #[allow(dead_code, reason = "the absence of the other arguments implies it")]
    pub launched: bool,
}
