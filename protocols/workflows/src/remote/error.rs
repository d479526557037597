//! The errors of requests to HTTP functions and their apps.

use crate::error::ValueError;
use anabranch::json::JsonError;
use anabranch_http::RequestError;
use std::sync::Arc;

/// Why a request got no usable response. No variant holds credentials.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("no response within {seconds}s{remedy}")]
    TimedOut { seconds: f64, remedy: &'static str },
    /// An unexpected status, as [`Endpoint::describe`](anabranch_http::Endpoint::describe) gives it, and any remedy.
    #[error("{0}")]
    Status(String),
    /// `reason` is a redacted [`ResponseError`]. That is not kept as the source, because it may quote credentials.
    #[error("{reason}; the response was {body}")]
    Invalid { reason: String, body: String },
}

/// How a response violates the protocol.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResponseError {
    #[error(transparent)]
    Syntax(#[from] JsonError),
    #[error(transparent)]
    Fields(serde_json::Error),
    #[error("invalid command: {0}")]
    Command(#[source] serde_json::Error),
    #[error(transparent)]
    Result(#[from] ValueError),
    #[error("`{function}` takes `{expected}`: {source}")]
    Arguments { function: String, expected: String, source: Box<ValueError> },
    /// A rule of the protocol is broken.
    #[error("{0}")]
    Violation(String),
}

pub(super) fn violation(message: impl Into<String>) -> ResponseError {
    ResponseError::Violation(message.into())
}

/// Why an invocation did not get its function's next step. The engine retries it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvocationError {
    #[error("only HTTP functions take requests")]
    NotRemote,
    #[error("`{function}` at {endpoint}: {source}")]
    Failed { function: &'static str, endpoint: String, source: ExchangeError },
}

/// Why an app may have functions that the service cannot run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("the apps at {} both have `{function}`, so neither runs it: remove or rename one", apps.join(" and "))]
    Contested { function: String, apps: Vec<String> },
    #[error("the app at {app} does not list its functions: {source}")]
    Unlisted { app: String, source: Arc<ExchangeError> },
}
