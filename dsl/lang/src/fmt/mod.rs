//! The source formatter: lays out `protocol!` blocks in Rust files and leaves all else alone.
//!
//! It works on source text, since comments are in no token stream, and knows only as much syntax as
//! layout needs. Before it returns, the result is cut into tokens again and compared: whatever
//! the layout does, the program is the same. The printer writes through the same layout, so that printed
//! text is formatted text.

use crate::layout::arrange;
use crate::layout::source::{blocks, lex_lines, line_end, line_of, same};
use crate::token::BOM;
use crate::token::lex::advance;

pub use crate::layout::source::{FormatError, format_body, protocol_blocks};

/// Formats every `protocol! { … }` of a Rust file; the rest stays as it is, byte by byte.
pub fn format_file(source: &str) -> Result<String, FormatError> {
    let toks = lex_lines(source)?;
    let mut out = String::with_capacity(source.len());
    let (mut done, newline) = (0, line_end(source));
    for (open, close) in blocks(source, &toks)? {
        let from = toks[open].start + 1;
        let line_start = source[..from].rfind('\n').map_or(0, |i| i + 1);
        let line = source[line_start..].trim_start_matches(BOM);
        let indent = line.chars().take_while(|c| matches!(c, ' ' | '\t')).fold(0, advance);
        let inside = &toks[open + 1..close];
        out.push_str(&source[done..from]);
        let body = arrange(inside, indent + 4);
        // Where this lexer cuts an operator wrongly, it does so before and after. The parser does not.
        let parses = |text: &str| crate::parse_str(text).diagnostics.iter().all(|d| d.code != "syntax");
        if !same(inside, &body) || !parses(&body) && parses(&source[from..toks[close].start]) {
            return Err(FormatError::Changed { line: line_of(source, from) });
        }
        if !inside.is_empty() {
            out.push_str(newline);
            out.push_str(&body.replace('\n', newline));
            out.extend(std::iter::repeat_n(' ', indent));
        }
        done = toks[close].start;
    }
    out.push_str(&source[done..]);
    Ok(out)
}

#[cfg(test)]
mod tests;
