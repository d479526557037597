//! Why a worker's job failed. `scale` receives the text, and shows it.

use crate::{WorkloadError, WorkloadFileError};
use anabranch::deploy::DeployErrors;
use std::error::Error;
use std::io;

#[derive(Debug, thiserror::Error)]
pub(crate) enum JobError {
    #[error(
        "the worker cannot read its job: {0}\n  help: use the version of `anabranch` that the crate depends on"
    )]
    Unreadable(#[source] serde_json::Error),
    #[error("the job lacks a deployment")]
    NoDeployment,
    #[error("the crate's program has no protocol `{0}`")]
    NoProtocol(String),
    #[error("the deployment to measure is not valid:\n{0}")]
    Deployment(#[from] DeployErrors),
    #[error(transparent)]
    WorkloadFile(#[from] WorkloadFileError),
    #[error("the workload: {0}")]
    Workload(#[from] WorkloadError),
    #[error("`{0}` does not start: {1}")]
    Start(&'static str, #[source] io::Error),
    /// The load failed, or a node exited under it.
    #[error(transparent)]
    Run(io::Error),
    #[error("{0} exited without writing its profile")]
    NoProfile(String),
    /// The verifier cannot compare or simulate the protocols.
    #[error(transparent)]
    Verifier(Box<dyn Error + Send + Sync>),
}

impl JobError {
    pub(crate) fn verifier(error: impl Into<Box<dyn Error + Send + Sync>>) -> JobError {
        JobError::Verifier(error.into())
    }
}
