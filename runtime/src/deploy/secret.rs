//! The secret that every connection must prove, unless a deployment has TLS or is `insecure`.
//!
//! A deployment that is built in code keeps its secret in the directory of `durable_in`, or else in memory. In a git
//! work tree, a new secret is added to a `.gitignore`.

use super::Deployment;
use crate::private;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// The fewest characters of a secret.
const SHORTEST: usize = 16;

/// Where a deployment's secret is.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Secret {
    /// In a file, which the first start creates.
    File(PathBuf),
    /// Only in memory: clients need a clone of the [`Deployment`].
    Memory(String),
}

impl Secret {
    /// The default file of the deployment `name` in a directory.
    pub fn file_in(directory: &Path, name: &str) -> PathBuf {
        directory.join(name.replace(|c: char| !c.is_ascii_alphanumeric() && c != '_', "-") + ".secret")
    }

    pub(crate) fn read(&self) -> io::Result<String> {
        let text = match self {
            Secret::File(path) => std::fs::read_to_string(path)?,
            Secret::Memory(text) => text.clone(),
        };
        match anabranch_core::saved::normalize(&text).trim() {
            short if short.len() < SHORTEST => {
                Err(io::Error::other(format!("it has fewer than {SHORTEST} characters")))
            }
            text => Ok(text.into()),
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Secret::File(path) => f.debug_tuple("File").field(path).finish(),
            Secret::Memory(_) => f.write_str("Memory(..)"),
        }
    }
}

impl Deployment {
    pub(crate) fn needs_secret(&self) -> bool {
        self.tls.is_none() && !self.insecure
    }

    /// The file with the secret, if connections must prove one.
    pub fn secret_file(&self) -> Option<&Path> {
        match &self.secret {
            Secret::File(path) if self.needs_secret() => Some(path),
            _ => None,
        }
    }

    /// Creates the secret's file if it is needed and missing, and returns the secret.
    pub fn create_secret(&self) -> io::Result<Secret> {
        let Some(path) = self.secret_file() else { return Ok(self.secret.clone()) };
        private::create_secret(path).and_then(|()| self.secret.read()).map(Secret::Memory).map_err(|error| {
            let help = "in the deployment file, set `secret` to a file that this user can read or create";
            io::Error::new(
                error.kind(),
                format!("the secret {} cannot be used: {error}\n  help: {help}", path.display()),
            )
        })
    }
}
