//! The source formatter. It lays out the `protocol!` blocks in a Rust file, and leaves the rest unchanged.
//!
//! It works on source text, because token streams have no comments, and knows only as much syntax as layout needs. The
//! result is tokenised again and compared with the input, so formatting cannot change the program. The printer uses the
//! same layout, so printed text is already formatted.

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
        // A lexer error would affect input and output alike, so also check with the parser.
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
