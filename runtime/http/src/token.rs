//! Bearer tokens.

use std::env::VarError;
use std::io;
use std::path::{Path, PathBuf};

/// A secret that is sent or expected as `Authorization: Bearer TOKEN`.
#[derive(Clone)]
pub struct Token(Source);

#[derive(Clone)]
enum Source {
    Fixed(String),
    File(PathBuf),
}

/// Why there is no usable token. Messages never quote a token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// The text is empty, or has only whitespace.
    #[error("the token is empty")]
    Empty,
    /// The text cannot be sent in a header.
    #[error("a token must be one word of printable ASCII characters")]
    Malformed,
    /// The token's file cannot be read.
    #[error("cannot read the token: {0}")]
    Unreadable(#[source] io::Error),
    /// Another error, in the named file or environment variable.
    #[error("{0}: {1}")]
    In(String, #[source] Box<TokenError>),
}

impl Token {
    /// A fixed token. Whitespace around the text is ignored.
    ///
    /// # Errors
    /// If the text is empty or cannot be sent in a header.
    pub fn new(text: &str) -> Result<Token, TokenError> {
        checked(text).map(|token| Token(Source::Fixed(token)))
    }

    /// The token in a file. The file is read for each request, so the token can be replaced at any time.
    ///
    /// # Errors
    /// If the file does not hold a token now.
    pub fn from_file(path: &Path) -> Result<Token, TokenError> {
        let token = Token(Source::File(path.to_path_buf()));
        token.current()?;
        Ok(token)
    }

    /// The token in an environment variable, if the variable is set.
    ///
    /// # Errors
    /// If the variable is set but does not hold a token. An empty variable must not turn authentication off.
    pub fn from_env(variable: &str) -> Result<Option<Token>, TokenError> {
        let token = match std::env::var(variable) {
            Ok(text) => Token::new(&text),
            Err(VarError::NotPresent) => return Ok(None),
            Err(VarError::NotUnicode(_)) => Err(TokenError::Malformed),
        };
        token.map(Some).map_err(|error| TokenError::In(variable.to_string(), Box::new(error)))
    }

    pub(crate) fn current(&self) -> Result<String, TokenError> {
        match &self.0 {
            Source::Fixed(token) => Ok(token.clone()),
            Source::File(path) => std::fs::read_to_string(path)
                .map_err(TokenError::Unreadable)
                .and_then(|text| checked(&text))
                .map_err(|error| TokenError::In(path.display().to_string(), Box::new(error))),
        }
    }
}

fn checked(text: &str) -> Result<String, TokenError> {
    match text.trim_start_matches('\u{feff}').trim() {
        "" => Err(TokenError::Empty),
        token if token.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(token.to_string()),
        _ => Err(TokenError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_one_word() {
        assert_eq!(checked("\u{feff}secret\r\n").expect("a token"), "secret");
        for text in ["", " \n", "two words", "line\r\nX-Other: header", "ä"] {
            assert!(checked(text).is_err(), "{text:?}");
        }
    }
}
