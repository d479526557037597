//! Errors in values, and in starting a function.
//!
//! The error of a turn is not among them. It is data: workers send it to nodes, which show it as the run's state. So it
//! is a `String`, as in [`Report::Did`](crate::step::Report::Did).

use crate::step::Text;
use anabranch::json::JsonError;
use anabranch::kept::KeptError;

/// A value does not have the expected type.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ValueError {
    #[error(transparent)]
    Json(#[from] JsonError),
    #[error(transparent)]
    Stored(#[from] KeptError),
    #[error("a final error, which only the result type `Result<_, String>` can hold: {0}")]
    FinalError(String),
}

/// Why a worker cannot start or replay a function.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplayError {
    #[error("the program has no workflow `{0}`")]
    UnknownFunction(String),
    #[error("its arguments: {0}")]
    Arguments(#[source] ValueError),
}

/// The rows of this table were stored with another key type.
#[derive(Debug, thiserror::Error)]
#[error(
    "the rows of the table `{0}` have another key type, and would not be found: go back to that type, or declare a \
     table with a new name, and copy the rows with a function"
)]
pub(crate) struct KeyTypeChanged(pub Text);

/// A part of a request does not fit into a frame.
#[derive(Debug, thiserror::Error)]
#[error("{what} have {bytes} bytes, and there is room for {max_bytes} (`frame_bytes` of a deployment)")]
pub(crate) struct TooLarge {
    pub what: &'static str,
    pub bytes: usize,
    pub(crate) max_bytes: usize,
}
