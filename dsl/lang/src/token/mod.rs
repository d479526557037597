//! Tokens, before any syntax: [`mod@lex`] splits source text and keeps comments, [`cursor`] walks token trees, and
//! [`limits`] refuses those that are too deep for recursive passes.

pub mod cursor;
pub(crate) mod lex;
pub mod limits;

use proc_macro2::{LexError, TokenStream};

/// The byte order mark.
pub(crate) const BOM: &str = "\u{feff}";

/// The tokens of a file's text. Like rustc, this drops a byte order mark and reads CRLF as LF, also in strings.
pub(crate) fn tokenize(text: &str) -> Result<TokenStream, LexError> {
    text.strip_prefix(BOM).unwrap_or(text).replace("\r\n", "\n").parse()
}
