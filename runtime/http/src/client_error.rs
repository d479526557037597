//! The client's errors. None quotes the URL, which may hold secrets.

use crate::{TlsError, TokenError};
use http::uri::InvalidUri;
use hyper_util::client::legacy::Error as PoolError;
use std::error::Error;
use std::io;

/// Why an [`Endpoint`](crate::Endpoint) cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum EndpointError {
    /// The text is not a URL.
    #[error("the URL is invalid: {0}")]
    Syntax(#[from] InvalidUri),
    /// A part of the URL cannot be used.
    #[error("the URL {0}")]
    Url(&'static str),
    /// The environment selects a proxy that cannot be used.
    #[error("only `http://` proxies are supported: change the proxy, or add the host to NO_PROXY")]
    UnsupportedProxy,
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// reqwest rejects the settings.
    #[error("cannot create the HTTP client: {}", root_cause(.0))]
    Client(#[from] reqwest::Error),
}

/// Why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The token's file has become unusable. Nothing was sent.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The server cannot be reached. Nothing was sent.
    #[error("cannot connect: {}", root_cause(.0))]
    Connect(#[source] reqwest::Error),
    /// The proxy with this host and port cannot be reached, or refuses a tunnel. Nothing was sent.
    #[error("cannot connect through the proxy {proxy}: {}", root_cause(source))]
    Proxy {
        /// The proxy's host and port.
        proxy: String,
        /// The cause.
        source: reqwest::Error,
    },
    /// The TLS handshake failed. Nothing was sent.
    #[error("the TLS handshake failed: {}", root_cause(.0))]
    Handshake(#[source] reqwest::Error),
    /// The connection broke. The server may have received the request.
    #[error("{}", http_cause(.0))]
    Broken(#[source] reqwest::Error),
    /// The response's body is too long or incomplete.
    #[error("the response, which may have {max_bytes} bytes: {}", root_cause(&**source))]
    Body {
        /// The limit.
        max_bytes: usize,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
}

impl RequestError {
    /// Classifies a failure to send a request.
    pub(crate) fn new(error: reqwest::Error, proxy: Option<&str>) -> RequestError {
        let error = error.without_url();
        if !error.is_connect() {
            return RequestError::Broken(error);
        }
        // The TCP connector and the tunnel have error types of their own. Only TLS reports a plain `io::Error`.
        let cause = chain(&error).skip_while(|cause| !cause.is::<PoolError>()).nth(1);
        if cause.is_some_and(|cause| cause.is::<io::Error>()) {
            return RequestError::Handshake(error);
        }
        match proxy {
            Some(proxy) => RequestError::Proxy { proxy: proxy.to_string(), source: error },
            None => RequestError::Connect(error),
        }
    }
}

/// An error and its sources.
fn chain<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// The innermost error. reqwest's own message says only that a request failed.
fn root_cause(error: &(dyn Error + 'static)) -> String {
    chain(error).last().unwrap_or(error).to_string()
}

/// The error of the HTTP exchange, with its causes.
fn http_cause(error: &(dyn Error + 'static)) -> String {
    let causes = chain(error).skip_while(|cause| !cause.is::<hyper::Error>());
    let messages = causes.map(|cause| cause.to_string());
    messages.reduce(|outer, inner| format!("{outer}: {inner}")).unwrap_or_else(|| root_cause(error))
}
