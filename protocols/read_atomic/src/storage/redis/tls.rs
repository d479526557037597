//! TLS to Redis. The parameters of the URL have the names that redis-py gives them.

use crate::error::with_source;
use crate::http::percent_decode;
use crate::storage::tls::{Options, Verify};
use rustls::pki_types::ServerName;
use std::io::{self, Error, ErrorKind};
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const PARAMETERS: &str = "ssl_ca_certs=FILE, ssl_certfile=FILE, ssl_keyfile=FILE, ssl_cert_reqs=required|none, ssl_check_hostname=true|false";

pub(super) struct Tls {
    connector: TlsConnector,
    host: ServerName<'static>,
}

impl Tls {
    /// Configures TLS for the server at `address` (`HOST:PORT`). `query` is the part of its URL after `?`.
    pub fn new(address: &str, query: &str) -> io::Result<Tls> {
        let wrong = |what: String| Error::new(ErrorKind::InvalidInput, format!("the URL of Redis {what}"));
        let (mut options, mut check_authority, mut check_host) = (Options::default(), true, true);
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let value = percent_decode(value).unwrap_or_default();
            match (name, value.to_ascii_lowercase().as_str()) {
                ("ssl_ca_certs", _) => options.authorities = Some(value),
                ("ssl_certfile", _) => options.certificate = Some(value),
                ("ssl_keyfile", _) => options.key = Some(value),
                ("ssl_cert_reqs", "required" | "cert_required") => check_authority = true,
                ("ssl_cert_reqs", "none" | "cert_none") => check_authority = false,
                ("ssl_check_hostname", "true") => check_host = true,
                ("ssl_check_hostname", "false") => check_host = false,
                _ => {
                    return Err(wrong(format!(
                        "has an invalid parameter `{name}`\n  help: use {PARAMETERS}"
                    )));
                }
            }
        }
        options.verify = match (check_authority, check_host) {
            (false, _) => Verify::Nothing,
            (true, false) => Verify::Authority,
            (true, true) => Verify::Host,
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let host =
            ServerName::try_from(host.to_string()).map_err(|_| wrong("has an invalid host name".into()))?;
        Ok(Tls { connector: TlsConnector::from(Arc::new(options.client()?)), host })
    }

    pub(crate) async fn handshake(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        self.connector.connect(self.host.clone(), stream).await.map_err(|error| {
            let help =
                format!("check that the port is Redis's `tls-port`, and the URL's parameters: {PARAMETERS}");
            with_source(error.kind(), format!("the TLS handshake failed: {error}\n  help: {help}"), error)
        })
    }
}
