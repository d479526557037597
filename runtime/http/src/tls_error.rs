//! The errors of setting up TLS. They exist with and without the feature `tls`.

use std::error::Error;
use std::io;
use std::path::PathBuf;

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The feature `tls` is off.
    #[error(
        "this program was built without HTTPS: enable the feature `tls` of `anabranch-cli`, `anabranch-workflows` or `anabranch-http`"
    )]
    Disabled,
    /// A PEM file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A PEM file lacks what it should hold. The parser's error is omitted, because it quotes the file, which may be
    /// secret.
    #[error("{} holds no {expected}", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// What it should hold.
        expected: &'static str,
    },
    /// A certificate and a private key cannot be used together.
    #[error("cannot use {} with the key {}: {source}", certificate.display(), key.display())]
    KeyPair {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A client has no certificate authority to trust.
    #[error("the system has no certificate authorities: install them, or set SSL_CERT_FILE")]
    NoAuthorities,
}
