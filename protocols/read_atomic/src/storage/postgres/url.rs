//! Parses PostgreSQL URLs. This module handles libpq's TLS parameters, which the driver knows only in part.

use super::why;
use crate::http::percent_decode;
use crate::storage::tls::{Options, Verify};
use std::io::{self, Error, ErrorKind};
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

/// Where and how to connect.
pub(super) struct Target {
    pub config: Config,
    /// The TLS mode to try if the server refuses the mode in `config`.
    pub fallback: Option<SslMode>,
    pub tls: MakeRustlsConnect,
}

pub(super) fn parse(url: &str) -> io::Result<Target> {
    // Errors omit the URL, which may contain a password.
    let wrong = |what: &str| Error::new(ErrorKind::InvalidInput, format!("the URL of PostgreSQL: {what}"));
    // The password may contain a `?`.
    let host = url.find('@').unwrap_or(0);
    let (base, query) = match url[host..].find('?') {
        Some(at) => (&url[..host + at], &url[host + at + 1..]),
        None => (url, ""),
    };
    let (mut options, mut mode, mut others) = (Options::default(), None, Vec::new());
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        match parameter.split_once('=') {
            Some(("sslmode", value)) => mode = Some(value),
            Some(("ssl", "true")) => mode = Some("require"),
            Some(("sslrootcert", value)) => options.authorities = percent_decode(value),
            Some(("sslcert", value)) => options.certificate = percent_decode(value),
            Some(("sslkey", value)) => options.key = percent_decode(value),
            _ => others.push(parameter),
        }
    }
    let rest = if others.is_empty() { base.to_string() } else { format!("{base}?{}", others.join("&")) };
    let mut config = rest.parse::<Config>().map_err(|error| wrong(&why(&error)))?;

    let system = options.authorities.take_if(|path| path.as_str() == "system").is_some();
    let by_file = if options.authorities.is_some() { Verify::Authority } else { Verify::Nothing };
    let (first, verify) = match mode {
        Some("verify-full") => (SslMode::Require, Verify::Host),
        None if system => (SslMode::Require, Verify::Host),
        // Anyone can get a certificate from a public authority.
        Some(_) if system => return Err(wrong("sslrootcert=system needs sslmode=verify-full")),
        Some("verify-ca") if by_file == Verify::Nothing => {
            return Err(wrong("sslmode=verify-ca needs sslrootcert=FILE"));
        }
        Some("require" | "verify-ca") => (SslMode::Require, by_file),
        Some("prefer") => (SslMode::Prefer, by_file),
        Some("allow") => (SslMode::Disable, by_file),
        Some("disable") => (SslMode::Disable, Verify::Nothing),
        None => (config.get_ssl_mode(), by_file),
        Some(_) => {
            return Err(wrong("sslmode must be disable, allow, prefer, require, verify-ca or verify-full"));
        }
    };
    let fallback = match (mode, first) {
        (Some("allow"), _) => Some(SslMode::Require),
        (_, SslMode::Prefer) => Some(SslMode::Disable),
        _ => None,
    };
    config.ssl_mode(first);
    options.verify = verify;
    let mut client = options.client()?;
    // `sslnegotiation=direct` requires it.
    client.alpn_protocols = vec![b"postgresql".to_vec()];
    Ok(Target { config, fallback, tls: MakeRustlsConnect::new(client) })
}
