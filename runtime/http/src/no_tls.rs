//! Replaces the module `tls` when the feature is off. Its types have no values, so every use of TLS fails at setup.

use std::io;
use std::path::Path;
use tokio::net::TcpStream;

const OFF: &str = "this program was built without HTTPS: enable the feature `tls` of `anabranch-cli`, `anabranch-workflows` or `anabranch-http`";

#[derive(Clone)]
pub(crate) enum Acceptor {}

impl Acceptor {
    pub fn new(_certificate: &Path, _key: &Path) -> Result<Acceptor, String> {
        Err(OFF.into())
    }

    pub async fn accept(&self, _socket: TcpStream) -> io::Result<TcpStream> {
        match *self {}
    }
}

pub(crate) enum Connector {}

impl Connector {
    pub fn new(_host: &str, _authority: Option<&Path>) -> Result<Connector, String> {
        Err(OFF.into())
    }

    pub async fn connect(&self, _socket: TcpStream) -> io::Result<TcpStream> {
        match *self {}
    }
}
