//! The options that protect an HTTP API. The doc comments are the text of `--help`.

use clap::Args;
use std::path::PathBuf;

/// The token and the TLS settings of an HTTP API.
#[derive(Debug, Args)]
pub struct HttpAccess {
    /// File with the token that the HTTP API requires; the default is the value of ANABRANCH_TOKEN
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Serve HTTPS with this PEM certificate chain
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// The PEM private key for --tls-cert
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Listen outside loopback without a token; everyone who can connect has full access
    #[arg(long)]
    pub insecure: bool,
}
