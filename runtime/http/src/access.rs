//! A server's authentication and encryption.

use crate::Refusal;
use crate::tls::Acceptor;
use crate::token::Token;
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::StatusCode;
use hyper::header::{AUTHORIZATION, HeaderMap};
use std::path::Path;
use subtle::ConstantTimeEq;

/// How a server is protected. The default is plain HTTP, open to every client.
#[derive(Clone, Default)]
pub struct Access {
    pub(crate) token: Option<Token>,
    pub(crate) tls: Option<Acceptor>,
}

impl Access {
    /// Requires this token in every request: as a bearer token, or as the password of basic authentication, which
    /// browsers can ask for.
    pub fn with_token(self, token: Token) -> Access {
        Access { token: Some(token), ..self }
    }

    /// Serves HTTPS, with the certificate chain and the private key in these PEM files.
    ///
    /// # Errors
    /// If the files cannot be used, or the feature `tls` is off.
    pub fn with_tls(self, certificate: &Path, key: &Path) -> Result<Access, String> {
        Ok(Access { tls: Some(Acceptor::new(certificate, key)?), ..self })
    }

    /// `http` or `https`.
    pub fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }

    /// A warning if these settings are unsafe for serving other machines.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        match (self.token.is_some(), self.tls.is_some()) {
            (false, _) => Some(
                "requires no token, so anyone who can connect has full access: set a token, or use loopback",
            ),
            (true, false) => Some("receives its token unencrypted: serve TLS, unless a proxy does"),
            (true, true) => None,
        }
    }

    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let Some(token) = &self.token else { return Ok(()) };
        let expected = token.current().map_err(|why| {
            tracing::warn!("requests are refused until the token file is repaired: {why}");
            (StatusCode::SERVICE_UNAVAILABLE, "the service cannot read its token file\n".to_string())
        })?;
        if presented(headers).is_some_and(|token| token.as_slice().ct_eq(expected.as_bytes()).into()) {
            return Ok(());
        }
        let why = "the token is missing or wrong: send `Authorization: Bearer TOKEN`\n";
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
    fn serving_other_machines_needs_a_token_and_tls() {
        assert!(Access::default().warning().is_some_and(|why| why.contains("no token")));
        let access = Access::default().with_token(Token::new("secret").expect("a token"));
        assert!(access.warning().is_some_and(|why| why.contains("unencrypted")));
    }
}
