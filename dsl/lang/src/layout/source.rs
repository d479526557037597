//! Finds protocol bodies in source text, and lays them out without changing a token.

use super::arrange;
use crate::token::lex::{Kind, LexError, Tok, lex};
use crate::token::{BOM, limits};
use std::fmt;

/// The reason why a file could not be formatted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormatError {
    /// The text is not a sequence of Rust tokens.
    Lex {
        /// The line number, from 1.
        line: usize,
        /// A description of the error.
        message: &'static str,
    },
    /// A bracket is unmatched.
    Bracket {
        /// The line number, from 1.
        line: usize,
        /// The bracket.
        bracket: String,
    },
    /// Formatting would have changed the program, which is a bug in the formatter.
    Changed {
        /// The line number of the block, from 1.
        line: usize,
    },
}

impl fmt::Display for FormatError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FormatError::Lex { line, message } => write!(f, "line {line}: {message}"),
            FormatError::Bracket { line, bracket } => write!(f, "line {line}: `{bracket}` has no partner"),
            FormatError::Changed { line } => {
                write!(f, "line {line}: formatting would change this block; this is a bug, please report it")
            }
        }
    }
}
impl std::error::Error for FormatError {}

/// Formats the inside of a `protocol!` block, without indentation. A byte order mark and the kind of line ends are kept.
pub fn format_body(source: &str) -> Result<String, FormatError> {
    let toks = lex_lines(source)?;
    partners(source, &toks)?;
    let body = arrange(&toks, 0);
    if !same(&toks, &body) {
        return Err(FormatError::Changed { line: 1 });
    }
    let mark = if source.starts_with(BOM) { BOM } else { "" };
    Ok(format!("{mark}{}", body.replace('\n', line_end(source))))
}

/// The line ending of a file's first line, which formatted lines also use.
pub(crate) fn line_end(source: &str) -> &'static str {
    if source.split_once('\n').is_some_and(|(line, _)| line.ends_with('\r')) { "\r\n" } else { "\n" }
}

/// The `protocol!` blocks of a Rust file: the text within the braces, and where it begins in bytes.
pub fn protocol_blocks(source: &str) -> Result<Vec<(usize, &str)>, FormatError> {
    let toks = lex_lines(source)?;
    let blocks = blocks(source, &toks)?;
    Ok(blocks
        .into_iter()
        .map(|(o, c)| (toks[o].start + 1, &source[toks[o].start + 1..toks[c].start]))
        .collect())
}

pub(crate) fn lex_lines(source: &str) -> Result<Vec<Tok>, FormatError> {
    lex(source)
        .map_err(|LexError { offset, message }| FormatError::Lex { line: line_of(source, offset), message })
}

pub(crate) fn line_of(source: &str, offset: usize) -> usize {
    source[..offset].matches('\n').count() + 1
}

/// For each opening bracket, the position of its closing bracket.
fn partners(source: &str, toks: &[Tok]) -> Result<Vec<Option<usize>>, FormatError> {
    let mut partner = vec![None; toks.len()];
    let mut open = Vec::new();
    let unmatched = |i: usize| FormatError::Bracket {
        line: line_of(source, toks[i].start),
        bracket: toks[i].text.clone(),
    };
    for (i, tok) in toks.iter().enumerate() {
        match tok.kind {
            Kind::Open if open.len() == limits::MAX_NESTING => {
                return Err(FormatError::Lex { line: line_of(source, tok.start), message: limits::TOO_DEEP });
            }
            Kind::Open => open.push(i),
            Kind::Close => {
                let from = open.pop().ok_or_else(|| unmatched(i))?;
                if !matches!((&*toks[from].text, &*tok.text), ("(", ")") | ("[", "]") | ("{", "}")) {
                    return Err(unmatched(from));
                }
                partner[from] = Some(i);
            }
            _ => {}
        }
    }
    open.pop().map_or(Ok(partner), |i| Err(unmatched(i)))
}

/// The token positions of the braces of each `protocol! { … }`.
pub(crate) fn blocks(source: &str, toks: &[Tok]) -> Result<Vec<(usize, usize)>, FormatError> {
    let partner = partners(source, toks)?;
    let mut found = Vec::new();
    let code = Vec::from_iter((0..toks.len()).filter(|at| !toks[*at].is_comment()));
    for &[name, bang, open] in code.array_windows() {
        let is_nested = found.last().is_some_and(|(_, close)| name < *close);
        if toks[name].is("protocol") && toks[bang].is("!") && toks[open].is("{") && !is_nested {
            found.extend(partner[open].map(|close| (open, close)));
        }
    }
    Ok(found)
}

/// Whether text consists of the same tokens and comments.
pub(crate) fn same(before: &[Tok], after: &str) -> bool {
    let Ok(after) = lex(after) else { return false };
    before.len() == after.len()
        && before.iter().zip(&after).all(|(a, b)| a.kind == b.kind && a.text.trim_end() == b.text.trim_end())
}
