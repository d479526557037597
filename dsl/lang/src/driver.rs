//! Runs the front end: modules, syntax, name resolution and checks.

mod twin;

use crate::diag::{Diagnostic, Severity};
use crate::ir::Origins;
use crate::ir::{self, Protocol, RelationKind};
use crate::print::order::normalize_traced;
use crate::print::{normalize, print};
use crate::syntax::{Files, allowed, items, lexical, modules};
use crate::token::{cursor, limits, tokenize};
use proc_macro2::{Span, TokenStream};
use std::cell::Cell;
use std::collections::BTreeSet;
use twin::Twin;

/// The result of parsing and checking a protocol.
#[derive(Debug)]
pub struct Outcome {
    /// The checked protocol, if there were no errors.
    pub protocol: Option<ir::Protocol>,
    /// Errors and warnings, in source order.
    pub diagnostics: Vec<Diagnostic>,
    /// Present if the protocol imports module files.
    twin: Option<Twin>,
}

impl Outcome {
    /// The outcome for text that cannot be parsed at all.
    pub(crate) fn failed(error: Diagnostic) -> Outcome {
        Outcome { protocol: None, diagnostics: vec![error], twin: None }
    }

    /// Whether there is an error among the diagnostics.
    pub fn has_errors(&self) -> bool {
        self.diagnostics.iter().any(|d| d.severity == Severity::Error)
    }
}

/// The file loader for a protocol that is not in a file. It always fails.
pub(crate) fn no_files(path: &str) -> std::io::Result<String> {
    Err(std::io::Error::other(format!("`{path}` is not looked for: this protocol stands in no file")))
}

/// Parses and checks the contents of a `protocol!` invocation.
pub fn parse_protocol(tokens: TokenStream) -> Outcome {
    parse_protocol_with(tokens, &no_files)
}

/// Like [`parse_protocol`], and loads module files through `files`.
pub(crate) fn parse_protocol_with(tokens: TokenStream, files: Files) -> Outcome {
    parse(tokens, files, true)
}

/// [`parse_protocol_with`] for callers that show errors only. Looking for warnings takes most of the time.
pub fn parse_without_warnings(tokens: TokenStream, files: Files) -> Outcome {
    parse(tokens, files, false)
}

fn parse(tokens: TokenStream, files: Files, warn: bool) -> Outcome {
    let imports = Cell::new(false);
    let load = |path: &str| files(path).inspect(|_| imports.set(true));
    let mut draft = front_end(tokens.clone(), &load, warn, None);
    let twin = imports.get().then(|| Twin::new(&tokens, files, warn, &mut draft.diagnostics));
    let mut outcome = Outcome { twin, ..draft.finish() };
    if warn && !outcome.has_errors() {
        allowed::silence(&cursor::flatten(tokens), &mut outcome.diagnostics);
    }
    outcome
}

/// The result of the front end, with diagnostics in the order in which they were found.
#[derive(Default)]
struct Draft {
    /// Present if there were no errors.
    protocol: Option<Protocol>,
    diagnostics: Vec<Diagnostic>,
    used: Vec<modules::Used>,
}

impl Draft {
    fn finish(self) -> Outcome {
        let mut diagnostics = sort_and_dedup(self.diagnostics);
        modules::places(&self.used, &mut diagnostics);
        Outcome { protocol: self.protocol, diagnostics, twin: None }
    }
}

fn front_end(tokens: TokenStream, files: Files, warn: bool, paths: Option<&mut modules::Paths>) -> Draft {
    if let Some(error) = limits::exceeded(&tokens) {
        return Draft { diagnostics: vec![error], ..Draft::default() };
    }
    let mut diagnostics = Vec::new();
    let is_error = |d: &Diagnostic| d.severity == Severity::Error;
    let (trees, used) = modules::expand(cursor::flatten(tokens), files, paths, &mut diagnostics);
    // A module's text and its arguments may exceed a limit together.
    if !used.is_empty()
        && let Some(error) = limits::exceeded(&trees.iter().cloned().collect())
    {
        return Draft { diagnostics: vec![error], ..Draft::default() };
    }
    // If a module failed to expand, its declarations are missing. Skip resolution to avoid follow-on errors.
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
        protocol = (!diagnostics.iter().any(is_error)).then_some(ir);
    }
    Draft { protocol, diagnostics, used }
}

/// Parses and checks the contents of the macro, given as text. Spans are relative to the text.
pub fn parse_str(text: &str) -> Outcome {
    parse_str_with(text, &no_files)
}

/// Like [`parse_str`], and loads module files through `files`.
pub fn parse_str_with(text: &str, files: Files) -> Outcome {
    match tokenize(text) {
        Ok(tokens) => parse_protocol_with(tokens, files),
        Err(error) => Outcome::failed(lexical(&error, text)),
    }
}

/// Parses generated text, such as the output of [`print()`]. It skips warnings, which take most of the time to find.
///
/// # Errors
/// The errors in the text.
pub fn reparse(text: &str) -> Result<ir::Protocol, Vec<Diagnostic>> {
    reparse_with(text, &no_files)
}

/// Extends a protocol by using modules. `modules` is the text of a module file, and each of `uses` is the text after
/// `use module`.
///
/// # Errors
/// The errors in the extended protocol.
pub fn with_modules(
    p: &ir::Protocol,
    modules: &str,
    uses: &[String],
) -> Result<ir::Protocol, Vec<Diagnostic>> {
    with_modules_traced(p, modules, uses).map(|(extended, _)| extended)
}

/// Like [`with_modules`], and also maps each rule of the result to its origin in `p`.
pub(crate) fn with_modules_traced(
    p: &ir::Protocol,
    modules: &str,
    uses: &[String],
) -> Result<(ir::Protocol, Origins), Vec<Diagnostic>> {
    let (normal, origins) = normalize_traced(p);
    let mut text = print(&normal) + "\nuse \"modules\";\n";
    text.extend(uses.iter().map(|used| format!("use module {used};\n")));
    let extended = reparse_with(&text, &|_| Ok(modules.to_owned()))?;
    let (settled, moves) = normalize_traced(&extended);
    let origins = origins.then(&Origins::of_appending(&normal, &extended)).then(&moves);
    // Parse once more, so that each rule has its own span.
    Ok((reread(&settled)?, origins))
}

/// Prepares a protocol that was modified after parsing. It is [`normalize`]d, and relations get explicit columns where
/// inference would give other ones. The result survives printing and parsing unchanged. If the protocol is invalid,
/// returns its errors.
pub fn settle(ir: &Protocol) -> Result<Protocol, Vec<Diagnostic>> {
    settled(ir).map(|(ir, _)| ir)
}

/// Like [`settle`], but returns the protocol parsed from its printed text, so spans refer to that text.
pub fn reread(ir: &Protocol) -> Result<Protocol, Vec<Diagnostic>> {
    settled(ir).map(|(_, again)| again)
}

fn settled(ir: &Protocol) -> Result<(Protocol, Protocol), Vec<Diagnostic>> {
    let mut ir = normalize(ir);
    // This terminates: each round gives at least one relation an explicit declaration.
    loop {
        let again = reparse(&print(&ir));
        let open = (0..ir.relations.len()).filter(|i| ir.relations[*i].declared_by.is_some());
        let differs = |i: &usize| match &again {
            Ok(again) => again.relations[*i].columns != ir.relations[*i].columns,
            Err(_) => true,
        };
        let changed: Vec<usize> = open.filter(differs).collect();
        if changed.is_empty() {
            let again = again?;
            // The tag of a state machine's snapshots has no declaration, so its type is inferred from the rules.
            for (relation, now) in ir.relations.iter_mut().zip(&again.relations) {
                if matches!(now.kind, RelationKind::MachineSave(_) | RelationKind::MachineSaved(_)) {
                    relation.columns.clone_from(&now.columns);
                }
            }
            return Ok((ir, again));
        }
        changed.into_iter().for_each(|i| ir.relations[i].declared_by = None);
        ir = normalize(&ir);
    }
}

fn reparse_with(text: &str, files: Files) -> Result<ir::Protocol, Vec<Diagnostic>> {
    let tokens = tokenize(text).map_err(|error| vec![lexical(&error, text)])?;
    let mut outcome = front_end(tokens, files, false, None).finish();
    outcome.diagnostics.retain(|d| d.severity == Severity::Error);
    outcome.protocol.ok_or(outcome.diagnostics)
}

/// Sorts diagnostics into source order and removes duplicates, which arise because an `on` prefix is checked with every
/// rule in its block.
fn sort_and_dedup(mut diagnostics: Vec<Diagnostic>) -> Vec<Diagnostic> {
    let at = |span: Span| (span.start().line, span.start().column);
    diagnostics.sort_by_key(|d| at(d.primary.0));
    let mut seen = BTreeSet::new();
    diagnostics.retain(|d| seen.insert((at(d.primary.0), d.code, d.message.clone())));
    diagnostics
}
