//! Bearer tokens.

use std::env::VarError;
use std::path::{Path, PathBuf};

/// A secret that is sent or expected as `Authorization: Bearer TOKEN`.
#[derive(Clone)]
pub struct Token(Source);

#[derive(Clone)]
enum Source {
    Fixed(String),
    File(PathBuf),
}

impl Token {
    /// A fixed token. Whitespace around the text is ignored.
    ///
    /// # Errors
    /// If the text is empty or cannot be sent in a header.
    pub fn new(text: &str) -> Result<Token, String> {
        checked(text).map(|token| Token(Source::Fixed(token)))
    }

    /// The token in a file. The file is read for each request, so the token can be replaced at any time.
    ///
    /// # Errors
    /// If the file does not hold a token now.
    pub fn from_file(path: &Path) -> Result<Token, String> {
        let token = Token(Source::File(path.to_path_buf()));
        token.current()?;
        Ok(token)
    }

    /// The token in an environment variable, if the variable is set.
    ///
    /// # Errors
    /// If the variable is set but does not hold a token. An empty variable must not turn authentication off.
    pub fn from_env(variable: &str) -> Result<Option<Token>, String> {
        match std::env::var(variable) {
            Ok(text) => Token::new(&text).map(Some).map_err(|why| format!("{variable}: {why}")),
            Err(VarError::NotPresent) => Ok(None),
            Err(VarError::NotUnicode(_)) => Err(format!("{variable}: {NOT_ASCII}")),
        }
    }

    pub(crate) fn current(&self) -> Result<String, String> {
        match &self.0 {
            Source::Fixed(token) => Ok(token.clone()),
            Source::File(path) => std::fs::read_to_string(path)
                .map_err(|error| format!("cannot read the token: {error}"))
                .and_then(|text| checked(&text))
                .map_err(|why| format!("{}: {why}", path.display())),
        }
    }
}

const NOT_ASCII: &str = "a token must be one word of printable ASCII characters";

fn checked(text: &str) -> Result<String, String> {
    match text.trim_start_matches('\u{feff}').trim() {
        "" => Err("the token is empty".into()),
        token if token.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(token.to_string()),
        _ => Err(NOT_ASCII.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_one_word() {
        assert_eq!(checked("\u{feff}secret\r\n"), Ok("secret".to_string()));
        for text in ["", " \n", "two words", "line\r\nX-Other: header", "ä"] {
            assert!(checked(text).is_err(), "{text:?}");
        }
    }
}
