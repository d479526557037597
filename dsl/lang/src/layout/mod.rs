//! Lays out tokens as text. The printer and the formatter share it, so printed text is formatted text.
//!
//! [`items`] knows as much syntax as layout needs, [`space`] places spaces within a line, and [`lines`] breaks lines.

pub mod items;
pub mod lines;
pub mod source;
pub mod space;

use crate::token::lex::Tok;

/// Lays out the tokens of a protocol's body.
pub(crate) fn arrange(toks: &[Tok], indent: usize) -> String {
    let mut out = String::new();
    lines::lay_out(&items::items(toks), indent, &mut out);
    out
}
