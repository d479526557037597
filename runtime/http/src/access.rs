//! A server's authentication and encryption.

use crate::tls::Acceptor;
use crate::token::Token;
use crate::{HttpResponse, Refusal, TlsError};
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap};
use std::net::SocketAddr;
use std::path::Path;
use subtle::ConstantTimeEq;

/// How a server is protected. The default is plain HTTP without a token, which is served only on loopback.
#[derive(Clone, Default)]
pub struct Access {
    pub(crate) token: Option<Token>,
    pub(crate) tls: Option<Acceptor>,
    is_insecure: bool,
    pub(crate) errors: Option<fn(StatusCode, &str) -> HttpResponse>,
}

/// A server may not listen at this address without a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("other machines can reach {0}, and it requires no token")]
pub struct UnprotectedAddress(SocketAddr);

impl Access {
    /// Requires this token in every request: as a bearer token, or as the password of basic authentication, which
    /// browsers can ask for.
    pub fn with_token(self, token: Token) -> Access {
        Access { token: Some(token), ..self }
    }

    /// Serves HTTPS, with the certificate chain and the private key in these PEM files. They are read again
    /// when they change.
    ///
    /// # Errors
    /// If the files cannot be used, or the feature `tls` is off.
    pub fn with_tls(self, certificate: &Path, key: &Path) -> Result<Access, TlsError> {
        Ok(Access { tls: Some(Acceptor::new(certificate, key)?), ..self })
    }

    /// `http` or `https`.
    pub fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// Allows serving other machines without a token. Everyone who can connect then has full access.
    pub fn insecure(self) -> Access {
        Access { is_insecure: true, ..self }
    }

    /// Sets how the server words its own refusals. By default they are text.
    pub fn with_errors(self, errors: fn(StatusCode, &str) -> HttpResponse) -> Access {
        Access { errors: Some(errors), ..self }
    }

    /// Checks that a server may listen at `address`.
    ///
    /// # Errors
    /// If other machines could connect without a token, and that is not allowed.
    pub fn check(&self, address: SocketAddr) -> Result<(), UnprotectedAddress> {
        match address.ip().is_loopback() || self.token.is_some() || self.is_insecure {
            true => Ok(()),
            false => Err(UnprotectedAddress(address)),
        }
    }

    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let Some(token) = &self.token else { return Ok(()) };
        let expected = token.current().map_err(|why| {
            tracing::warn!("requests are refused until the token file is repaired: {why}");
            (StatusCode::SERVICE_UNAVAILABLE, "the service cannot read its token file".to_string())
        })?;
        if presented(headers).is_some_and(|token| token.as_slice().ct_eq(expected.as_bytes()).into()) {
            return Ok(());
        }
        let why = "the token is missing or wrong: send `Authorization: Bearer TOKEN`";
        Err((StatusCode::UNAUTHORIZED, why.to_string()))
    }
}

/// The token that a request carries.
fn presented(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, value) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(value.trim().as_bytes().to_vec()),
        "basic" => {
            let pair = BASE64_STANDARD.decode(value.trim()).ok()?;
            let colon = pair.iter().position(|&byte| byte == b':')?;
            Some(pair[colon + 1..].to_vec())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serving_other_machines_needs_a_token() {
        let [loopback, everywhere] =
            ["127.0.0.1:80", "0.0.0.0:80"].map(|text| text.parse().expect("an address"));
        assert!(Access::default().check(loopback).is_ok() && Access::default().check(everywhere).is_err());
        let token = Token::new("secret").expect("a token");
        for access in [Access::default().with_token(token), Access::default().insecure()] {
            assert_eq!(access.check(everywhere), Ok(()));
        }
    }
}
