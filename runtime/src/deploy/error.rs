//! The problems of a deployment file, with their places.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The class of a [`DeployError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeployErrorKind {
    /// The file cannot be read.
    Unreadable,
    /// The file is not valid TOML.
    Syntax,
    /// The number of instances, of partitions or of all nodes exceeds its limit.
    TooManyNodes,
    /// A setting is missing, unknown or wrong.
    Invalid,
}

/// One problem with a deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeployError {
    /// The line number, starting at 1, or 0 if the problem concerns the whole file.
    pub line: usize,
    /// The column, starting at 1.
    pub column: usize,
    /// A description of the problem.
    pub message: String,
    /// A suggested fix.
    pub help: Option<String>,
    /// The class of the problem.
    pub kind: DeployErrorKind,
}

impl DeployError {
    /// A problem at a byte offset of `text`.
    pub(super) fn at(text: &str, offset: usize, kind: DeployErrorKind, message: String) -> DeployError {
        let (line, column) = line_and_column(text, offset);
        DeployError { line, column, message, help: None, kind }
    }
}

/// The place of a byte offset. Both numbers start at 1.
pub(super) fn line_and_column(text: &str, offset: usize) -> (usize, usize) {
    let before = &text[..text.floor_char_boundary(offset)];
    (before.matches('\n').count() + 1, before.chars().rev().take_while(|&c| c != '\n').count() + 1)
}

/// All problems with a deployment.
#[derive(Clone, thiserror::Error)]
pub struct DeployErrors {
    /// The file.
    pub path: PathBuf,
    /// The problems, ordered by position.
    pub errors: Vec<DeployError>,
    source: Option<Arc<io::Error>>,
}

impl DeployErrors {
    pub(super) fn new(path: &Path, mut errors: Vec<DeployError>) -> DeployErrors {
        errors.sort_by_key(|error| (error.line, error.column));
        errors.dedup_by(|one, other| (one.line, &one.message) == (other.line, &other.message));
        DeployErrors { path: path.to_path_buf(), errors, source: None }
    }

    pub(super) fn unreadable(path: &Path, error: io::Error) -> DeployErrors {
        let (message, kind) = (format!("cannot be read: {error}"), DeployErrorKind::Unreadable);
        let errors = vec![DeployError { line: 0, column: 0, message, help: None, kind }];
        DeployErrors { path: path.to_path_buf(), errors, source: Some(Arc::new(error)) }
    }
}

impl fmt::Display for DeployErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, error) in self.errors.iter().enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            match error.line {
                0 => write!(f, "{}: {}", self.path.display(), error.message)?,
                line => write!(f, "{}:{line}:{}: {}", self.path.display(), error.column, error.message)?,
            }
            if let Some(help) = &error.help {
                write!(f, "\n  help: {help}")?;
            }
        }
        Ok(())
    }
}

/// Same as `Display`, because a `main` that returns this error prints it with `Debug`.
impl fmt::Debug for DeployErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
