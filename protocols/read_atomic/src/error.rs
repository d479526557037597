//! Adds context to an error, within the `io::Error` that [`Storage`](crate::storage::Storage) returns.

use std::error::Error;
use std::io;

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct ContextError {
    message: String,
    source: Box<dyn Error + Send + Sync>,
}

/// An error that prints as `message`, which must include the text of `source`: logs print no chain of causes.
pub(crate) fn with_source(
    kind: io::ErrorKind,
    message: String,
    source: impl Into<Box<dyn Error + Send + Sync>>,
) -> io::Error {
    io::Error::new(kind, ContextError { message, source: source.into() })
}
