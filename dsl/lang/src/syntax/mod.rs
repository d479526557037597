//! Parses tokens into the syntax tree.
//!
//! The language is not Rust (`t[a, b]`, `@ p <~`, `500ms`), so token trees are split first, and only types, patterns
//! and expressions go to syn. An error is confined to its statement: the next one starts after `;` or a block, and is
//! checked as well. Modules are expanded before anything else ([`modules`]).
//!
//! Details of the concrete syntax:
//! - A relation whose column types cannot be inferred is declared with its columns first (`event e(x: T);`,
//!   `view v(k: K => x: T);`), and its rules follow separately.
//! - `view v(=> max(x)) <= …` has at most one row, so `v[]` reads it.
//! - Durations are written `500ms`, `2s`, `1.5s`, `5min`, `1h`, and are whole milliseconds.
//! - In patterns, a name that begins with a capital letter is a constant or variant, otherwise a variable.
//! - In an `on` block's prefix a struct literal needs parentheses, as after Rust's `if`.
//! - Integer literals whose type nothing else determines are `u64`.

// A diagnostic is large, but is only built on an error.
#![allow(clippy::result_large_err)]

pub(crate) mod allowed;
pub(crate) mod ast;
mod globals;
pub(crate) mod items;
mod locals;
pub mod modules;
mod routes;
mod rules;
mod statements;
mod timers;

pub(crate) use rules::body;
pub(crate) use timers::millis;

use crate::diag::Diagnostic;

/// Loads a module file by the path that a protocol gives. The error is shown to the user, so it names the file.
pub type Files<'a> = &'a dyn Fn(&str) -> std::io::Result<String>;

pub(crate) fn lexical(error: &proc_macro2::LexError, source: &str) -> Diagnostic {
    let text =
        "these are not Rust's tokens: a bracket, quote or comment is not closed, or a character is unknown";
    let error = Diagnostic::error("syntax", error.span(), text);
    // Rust's lexer reports where it notices the error, which may be long after the unmatched bracket.
    match crate::layout::source::format_body(source) {
        Err(found @ crate::layout::source::FormatError::Bracket { .. }) => error.help(found.to_string()),
        _ => error,
    }
}
