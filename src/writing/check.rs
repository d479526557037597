//! `anabranch check`: prints diagnostics for protocols, with all source locations that are involved.

use crate::args::{Check, Format};
use crate::exit::{Exit, Result};
use crate::source;
use anabranch::core::count;
use anabranch::core::saved::BOM;
use anabranch_codegen as codegen;
use anabranch_lang::diag::{Diagnostic, Severity};
use anabranch_lang::ir::Protocol;
use anabranch_lang::plan;
use anabranch_lang::plan::cost::Costly;
use annotate_snippets::renderer::DecorStyle;
use annotate_snippets::{AnnotationKind, Group, Level, Renderer, Snippet};
use proc_macro2::Span;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::ops::Range;
use std::path::Path;

/// Runs the subcommand.
pub fn run(args: &Check) -> Result {
    let (mut errors, mut warnings, mut notes, mut protocols) = (0_usize, 0, 0, 0);
    for file in &args.files {
        let text = source::read(file)?;
        let text = Text::new(&text);
        let found = diagnose(file, &text);
        protocols += found.protocols;
        for report in &found.reports {
            match report.severity {
                Severity::Error => errors += 1,
                Severity::Warning => warnings += 1,
            }
            match args.format {
                Format::Text => {
                    eprintln!("{}\n", render(file, &text, report, std::io::stderr().is_terminal()))
                }
                Format::Json => println!("{}", to_json(file, &text, report)),
            }
        }
        if let Some(message) = crate::generated::stale(file, text.whole) {
            warnings += 1;
            let at = Diagnostic::warning(
                "stale",
                found.checked.first().map_or_else(Default::default, |p| p.place).0,
                message,
            );
            match args.format {
                Format::Text => eprintln!("warning[stale]: {}\n", at.message),
                Format::Json => println!("{}", diagnostic_json(file, text.whole, &at)),
            }
        }
        for costly in found.checked.iter().flat_map(plan::cost::costly) {
            notes += 1;
            note(file, &text, &costly, args.format);
        }
        if found.protocols == 0 && found.reports.is_empty() && args.format == Format::Text {
            eprintln!("warning: {} contains no `protocol!` block\n", file.display());
        }
    }
    if args.format == Format::Text {
        let notes = match notes {
            0 => String::new(),
            n => format!(
                ", {} on cost (harmless if the tables are small or the events rare)",
                count(n, "note")
            ),
        };
        eprintln!(
            "{}, {}, {}{notes}",
            count(protocols, "protocol"),
            count(errors, "error"),
            count(warnings, "warning")
        );
    }
    Ok(match (errors, protocols) {
        (1.., _) => Exit::Violation,
        (0, 0) => Exit::Vacuous,
        _ => Exit::Ok,
    })
}

/// Prints a short note that a rule's work can exceed the size of the change.
fn note(file: &Path, text: &Text<'_>, costly: &Costly, format: Format) {
    let Costly { place, what, order, help } = costly;
    if format == Format::Json {
        let diagnostic = Diagnostic::warning("cost", place.0, what).here(order).help(help);
        let mut json = to_json(file, text, &report(text, &diagnostic));
        json["severity"] = "note".into();
        return println!("{json}");
    }
    let order = if order.is_empty() { String::new() } else { format!("\n  order: {order}") };
    eprintln!("note[cost]: {what}\n  --> {}:{place:?}{order}\n  help: {help}\n", file.display());
}

/// The result of checking one file.
pub(crate) struct Found {
    pub protocols: usize,
    pub reports: Vec<Report>,
    /// The protocols that have no errors.
    pub checked: Vec<Protocol>,
}

/// A diagnostic with byte ranges instead of spans, because spans do not outlive their file.
pub(crate) struct Report {
    pub severity: Severity,
    pub code: &'static str,
    pub message: String,
    pub places: Vec<(Range<usize>, String)>,
    pub help: Option<String>,
}

/// Checks all protocols of a file's text.
fn diagnose(file: &Path, text: &Text<'_>) -> Found {
    let mut outcomes = source::protocols(file, text.whole);
    for outcome in &mut outcomes {
        // Warnings apply to the original protocol, so drop them for a file that the rewriter generated.
        outcome
            .diagnostics
            .retain(|d| d.severity == Severity::Error || !crate::generated::has_written(text.whole));
        // Other subcommands accept a wrong placement, so that `verify` can show its effect.
        let Some(p) = &outcome.protocol else { continue };
        let later = |p: &Protocol| {
            let mut found = codegen::generate(p, &Default::default()).err().unwrap_or_default();
            found.extend(anabranch_lang::placement::check(p));
            if !source::is_bare(text.whole) {
                found.extend(anabranch_lang::check::scope::unknown(p));
            }
            found
        };
        let mut found = later(p);
        outcome.locate(&mut found, later);
        outcome.diagnostics.extend(found);
    }
    let reports = outcomes.iter().flat_map(|o| &o.diagnostics).map(|d| report(text, d)).collect();
    Found {
        protocols: outcomes.len(),
        reports,
        checked: (outcomes.into_iter())
            .filter(|o| o.diagnostics.iter().all(|d| d.severity != Severity::Error))
            .filter_map(|o| o.protocol)
            .collect(),
    }
}

fn report(text: &Text<'_>, diagnostic: &Diagnostic) -> Report {
    let places = std::iter::once(&diagnostic.primary).chain(&diagnostic.labels);
    Report {
        severity: diagnostic.severity,
        code: diagnostic.code,
        message: diagnostic.message.clone(),
        places: places.map(|(span, label)| (text.bytes(*span), label.clone())).collect(),
        help: diagnostic.help.clone(),
    }
}

/// A file's text as it was saved, with the starts of its lines.
struct Text<'a> {
    whole: &'a str,
    /// Byte offsets. The first line starts after the byte order mark.
    starts: Vec<usize>,
}

impl<'a> Text<'a> {
    fn new(whole: &'a str) -> Text<'a> {
        let first = if whole.starts_with(BOM) { BOM.len() } else { 0 };
        let others = whole.match_indices('\n').map(|(at, _)| at + 1);
        Text { whole, starts: std::iter::once(first).chain(others).collect() }
    }

    /// The zero-based line that contains byte `at`.
    fn line(&self, at: usize) -> usize {
        self.starts.partition_point(|start| *start <= at).saturating_sub(1)
    }

    /// The first byte of a line, or the end of the text.
    fn start(&self, line: usize) -> usize {
        self.starts.get(line).copied().unwrap_or(self.whole.len())
    }

    /// Converts a span to a byte range. Uses lines and columns, because the ranges of `proc_macro2` count characters.
    fn bytes(&self, span: Span) -> Range<usize> {
        let offset = |line: usize, column: usize| {
            let start = self.start(line.saturating_sub(1));
            let rest = &self.whole[start..];
            start + rest.char_indices().nth(column).map_or(rest.len(), |(i, _)| i)
        };
        let (start, end) = (span.start(), span.end());
        let from = offset(start.line, start.column);
        from..offset(end.line, end.column).max(from)
    }
}

/// Renders a diagnostic in the style of rustc. `text` is the source that its spans refer to.
#[cfg(feature = "rewrite")]
pub(crate) fn render_diagnostic(file: &Path, text: &str, diagnostic: &Diagnostic, styled: bool) -> String {
    let text = &Text::new(text);
    render(file, text, &report(text, diagnostic), styled)
}

/// A diagnostic as JSON.
pub(crate) fn diagnostic_json(file: &Path, text: &str, diagnostic: &Diagnostic) -> Value {
    let text = &Text::new(text);
    to_json(file, text, &report(text, diagnostic))
}

/// Whether messages may have colours.
#[cfg(feature = "rewrite")]
pub(crate) fn styled() -> bool {
    std::io::stderr().is_terminal()
}

/// Renders a report in the style of rustc.
fn render(file: &Path, text: &Text<'_>, report: &Report, styled: bool) -> String {
    let path = file.display().to_string();
    let level = match report.severity {
        Severity::Error => Level::ERROR,
        Severity::Warning => Level::WARNING,
    };
    // The renderer's cost grows with the number of lines, so pass only the lines around the annotated ranges.
    let ranges = || report.places.iter().map(|(range, _)| range);
    let first = text.line(ranges().map(|range| range.start).min().unwrap_or(0)).saturating_sub(1);
    let last = text.line(ranges().map(|range| range.end).max().unwrap_or(0));
    let (from, to) = (text.start(first), text.start(last + 2));
    let annotations = report.places.iter().enumerate().map(|(i, (range, label))| {
        let kind = if i == 0 { AnnotationKind::Primary } else { AnnotationKind::Context };
        let annotation = kind.span(range.start - from..range.end - from);
        if label.is_empty() { annotation } else { annotation.label(label.as_str()) }
    });
    let snippet = Snippet::source(&text.whole[from..to])
        .line_start(first + 1)
        .path(path.as_str())
        .annotations(annotations);
    let mut group: Group<'_> = level.primary_title(report.message.as_str()).id(report.code).element(snippet);
    if let Some(help) = &report.help {
        group = group.element(Level::HELP.message(help.as_str()));
    }
    let renderer = if styled { Renderer::styled() } else { Renderer::plain() };
    renderer.decor_style(DecorStyle::Ascii).render(&[group])
}

fn to_json(file: &Path, text: &Text<'_>, report: &Report) -> Value {
    let place = |(range, label): &(Range<usize>, String)| {
        let position = |at: usize| {
            let line = text.line(at);
            let column = text.whole[text.start(line)..at].chars().count() + 1;
            json!({ "line": line + 1, "column": column, "byte": at })
        };
        json!({ "start": position(range.start), "end": position(range.end), "label": label })
    };
    json!({
        "file": file.display().to_string(),
        "severity": match report.severity { Severity::Error => "error", Severity::Warning => "warning" },
        "code": report.code,
        "message": report.message,
        "primary": report.places.first().map(place),
        "labels": report.places.iter().skip(1).map(place).collect::<Vec<_>>(),
        "help": report.help,
    })
}
