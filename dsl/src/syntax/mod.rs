//! From tokens to a checked protocol.
//!
//! The language is not Rust (`t[a, b]`, `@ p <~`, `500ms`), so token trees are split first, and only types,
//! patterns and expressions go to syn. A mistake is confined to its statement: the next one starts after
//! `;` or a block, and is checked as well. Modules are put in before all else ([`modules`]).
//!
//! Spelling beyond the language's definition:
//! - A relation whose column types cannot be inferred is declared with its columns first
//!   (`event e(x: T);`, `view v(k: K => x: T);`), its rules then stand by themselves.
//! - `view v(=> max(x)) <= …` has at most one row, so `v[]` reads it.
//! - Durations are written `500ms`, `2s`, `1.5s`, `5min`, `1h`, and are whole milliseconds.
//! - In patterns, a name that begins with a capital letter is a constant or variant, otherwise a variable.
//! - In an `on` block's prefix a struct literal needs parentheses, as after Rust's `if`.
//! - Integer literals whose type nothing else determines are `u64`.

// A diagnostic is large and made once per mistake.
#![allow(clippy::result_large_err)]

mod allowed;
pub mod ast;
pub mod cursor;
mod file;
mod globals;
mod items;
mod locals;
pub mod modules;
mod routes;
mod rules;
mod statements;
mod timers;

pub use file::{Found, parse_file, parse_file_with};
pub(crate) use rules::body;
pub(crate) use timers::millis;

use crate::diag::{Diagnostic, Severity};
use crate::ir;
use proc_macro2::{Span, TokenStream};
use std::collections::BTreeSet;

/// What came of a protocol.
#[derive(Debug)]
pub struct Outcome {
    /// The checked protocol, if there were no errors.
    pub protocol: Option<ir::Protocol>,
    /// Errors and warnings, in source order.
    pub diagnostics: Vec<Diagnostic>,
}

impl Outcome {
    /// Whether there is an error among the diagnostics.
    pub fn has_errors(&self) -> bool {
        self.diagnostics.iter().any(|d| d.severity == Severity::Error)
    }
}

/// Reads a file of modules by its path as a protocol names it. An error says what is wrong.
pub type Files<'a> = &'a dyn Fn(&str) -> Result<String, String>;

/// For text that stands in no file.
fn no_files(path: &str) -> Result<String, String> {
    Err(format!("`{path}` is not looked for: this protocol stands in no file"))
}

/// Reads and checks the inside of a `protocol!` invocation.
pub fn parse_protocol(tokens: TokenStream) -> Outcome {
    parse_protocol_with(tokens, &no_files)
}

/// The same where files can be read.
pub fn parse_protocol_with(tokens: TokenStream, files: Files) -> Outcome {
    parse(tokens, files, true)
}

fn parse(tokens: TokenStream, files: Files, warn: bool) -> Outcome {
    let mut diagnostics = Vec::new();
    let is_error = |d: &Diagnostic| d.severity == Severity::Error;
    let written = cursor::flatten(tokens);
    let (trees, used) = modules::expand(written.clone(), files, &mut diagnostics);
    // What a module would have declared is missing then, which is no mistake of its own.
    let complete = !diagnostics.iter().any(is_error);
    let ast = items::protocol(&trees, &mut diagnostics);
    let mut protocol = None;
    if let Some(ast) = ast.filter(|_| complete) {
        let mut ir = crate::resolve::resolve(&ast, &mut diagnostics);
        modules::unroute(&used, &mut ir);
        let whole = !diagnostics.iter().any(is_error);
        crate::check::errors(&ir, whole, &mut diagnostics);
        if warn {
            crate::check::warnings(&ir, whole, &mut diagnostics);
        }
        protocol = Some(ir);
    }
    let mut diagnostics = tidy(diagnostics);
    modules::places(&used, &mut diagnostics);
    if diagnostics.iter().any(is_error) {
        protocol = None;
    } else if warn {
        allowed::silence(&written, &mut diagnostics);
    }
    Outcome { protocol, diagnostics }
}

/// Reads and checks text: the inside of the macro. Spans are relative to the text.
pub fn parse_str(text: &str) -> Outcome {
    parse_str_with(text, &no_files)
}

/// The same where files can be read.
pub fn parse_str_with(text: &str, files: Files) -> Outcome {
    match text.parse::<TokenStream>() {
        Ok(tokens) => parse_protocol_with(tokens, files),
        Err(error) => Outcome { protocol: None, diagnostics: vec![lexical(&error, text)] },
    }
}

/// Reads text that a program wrote, such as [`print`](crate::print::print)'s. Nobody would read warnings about it, and looking
/// for them takes most of the time.
///
/// # Errors
/// What is wrong with it.
pub fn reparse(text: &str) -> Result<ir::Protocol, Vec<Diagnostic>> {
    reparse_with(text, &no_files)
}

/// A protocol with further rules: `modules` is the text of a file of modules, and each of `uses` is what follows `use module`.
///
/// # Errors
/// What is wrong with the result.
pub fn with_modules(
    p: &ir::Protocol,
    modules: &str,
    uses: &[String],
) -> Result<ir::Protocol, Vec<Diagnostic>> {
    let mut text = crate::print::print(&crate::print::normalize(p)) + "\nuse \"modules\";\n";
    text.extend(uses.iter().map(|used| format!("use module {used};\n")));
    // Read once more, so that each rule has a place of its own.
    crate::print::reread(&reparse_with(&text, &|_| Ok(modules.to_owned()))?)
}

fn reparse_with(text: &str, files: Files) -> Result<ir::Protocol, Vec<Diagnostic>> {
    let tokens = text.parse::<TokenStream>().map_err(|error| vec![lexical(&error, text)])?;
    let mut outcome = parse(tokens, files, false);
    outcome.diagnostics.retain(|d| d.severity == Severity::Error);
    outcome.protocol.ok_or(outcome.diagnostics)
}

fn lexical(error: &proc_macro2::LexError, source: &str) -> Diagnostic {
    let text =
        "these are not Rust's tokens: a bracket, quote or comment is not closed, or a character is unknown";
    let error = Diagnostic::error("syntax", error.span(), text);
    // Rust's lexer stops where it notices, which may be far behind.
    match crate::fmt::format_body(source) {
        Err(found @ crate::fmt::FormatError::Bracket { .. }) => error.help(found.to_string()),
        _ => error,
    }
}

/// Source order, each report once: an `on` prefix is read with every rule in its block.
fn tidy(mut diagnostics: Vec<Diagnostic>) -> Vec<Diagnostic> {
    let at = |span: Span| (span.start().line, span.start().column);
    diagnostics.sort_by_key(|d| at(d.primary.0));
    let mut seen = BTreeSet::new();
    diagnostics.retain(|d| seen.insert((at(d.primary.0), d.code, d.message.clone())));
    diagnostics
}
