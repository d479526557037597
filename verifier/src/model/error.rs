//! Why a search or a comparison cannot start.

use crate::eval::NotInterpretable;
use crate::workload::RequestError;

/// A protocol, with its scope and requests, cannot be model-checked, validated or compared.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SetupError {
    /// The protocol's text has errors, or cannot be expanded into plain rules.
    #[error("{0}")]
    Program(String),
    /// The protocol needs something that the model, or the evaluator of expressions, lacks.
    #[error("{0}")]
    Unsupported(String),
    /// Some Rust code of the protocol runs only if it is compiled.
    #[error(transparent)]
    NotInterpretable(#[from] NotInterpretable),
    /// The options name a role that the protocol does not have.
    #[error("there is no role `{0}`")]
    UnknownRole(String),
    /// The instances, params or bounds do not fit the protocol.
    #[error("{0}")]
    Scope(String),
    /// A client's request does not fit the protocol or its layout.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Two protocols differ in their requests or params, so their runs cannot be compared.
    #[error("{0}")]
    Incomparable(String),
}
