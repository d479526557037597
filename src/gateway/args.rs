//! The options of `anabranch gateway`. The doc comments are the text of `--help`.

use super::{Format, address};
use clap::Parser;
use std::net::SocketAddr;
use std::path::PathBuf;

// Not a variant of `Command`: a new variant would break programs that match on that enum.
/// Serve the requests of a running deployment over HTTP
///
/// Each request is `POST /NAME`, with its arguments as a JSON object. `GET /openapi.json` describes them all. The status
/// is 200 for a response, 422 for a refusal, 503 if the request was not sent, and 424 if its outcome is unknown.
#[derive(Debug, Parser)]
#[command(name = "gateway")]
#[cfg_attr(not(feature = "gateway"), allow(dead_code))]
pub(crate) struct Gateway {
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
}
