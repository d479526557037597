//! Replaces the module `tls` when the feature is off. Every use of TLS then fails at setup.

use crate::TlsError;
use std::io;
use std::path::Path;
use tokio::net::TcpStream;

#[derive(Clone)]
pub(crate) enum Acceptor {}

impl Acceptor {
    pub fn new(_certificate: &Path, _key: &Path) -> Result<Acceptor, TlsError> {
        Err(TlsError::Disabled)
    }

    pub async fn accept(&self, _socket: TcpStream) -> io::Result<TcpStream> {
        match *self {}
    }
}

#[cfg(feature = "client")]
pub(crate) fn client_builder(
    is_https: bool,
    _ca_file: Option<&Path>,
) -> Result<reqwest::ClientBuilder, TlsError> {
    if is_https { Err(TlsError::Disabled) } else { Ok(reqwest::Client::builder()) }
}
