//! Turns the options for tokens and TLS, which the HTTP services share, into a server's settings.

use crate::args::HttpAccess;
use crate::exit::{OrUsage, Result, usage};
use anabranch_http::{Access, Token};
use std::net::SocketAddr;
use std::path::Path;

/// The token in `file`, or else in an environment variable. No option takes the token itself, because other users can
/// read a command line.
pub fn token(file: Option<&Path>, variable: &str) -> Result<Option<Token>> {
    match file {
        Some(path) => Token::from_file(path).map(Some).or_usage(),
        None => Token::from_env(variable).or_usage(),
    }
}

impl HttpAccess {
    /// The token of the HTTP API.
    pub fn token(&self) -> Result<Option<Token>> {
        token(self.token_file.as_deref(), "ANABRANCH_TOKEN")
    }

    /// The settings of a server at `address`. `fallback` is the token's file if there is no other token, not even in
    /// the environment.
    pub fn for_server(&self, address: SocketAddr, fallback: Option<&Path>) -> Result<Access> {
        let token = match self.token()? {
            None => fallback.map(Token::from_file).transpose().or_usage()?,
            token => token,
        };
        let mut access = token.into_iter().fold(Access::default(), Access::with_token);
        if self.insecure {
            access = access.insecure();
        }
        if let Err(error) = access.check(address) {
            return Err(usage(format!(
                "{error}\n  help: pass `--token-file`, or set ANABRANCH_TOKEN; or pass `--insecure`, if everyone who \
                 can connect may read and change everything"
            )));
        }
        match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => access.with_tls(certificate, key).or_usage(),
            _ => Ok(access),
        }
    }
}

/// Binds the address of `--http`.
#[cfg(feature = "protocols")]
pub async fn listen(address: SocketAddr) -> Result<tokio::net::TcpListener> {
    let bound = tokio::net::TcpListener::bind(address).await;
    bound.map_err(|error| {
        anyhow::anyhow!("cannot listen on {address}: {error}\n  help: choose another address with --http")
    })
}
