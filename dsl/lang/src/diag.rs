//! Diagnostics. Each states what was written, what was expected and how to fix it, and points at every rule involved.

use proc_macro2::{Span, TokenStream};
use quote::quote_spanned;

/// The severity of a diagnostic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, PartialOrd, Ord)]
pub enum Severity {
    /// The program is invalid.
    Error,
    /// The program may not mean what was intended.
    Warning,
}

/// One error or warning.
#[derive(Clone, Debug)]
pub struct Diagnostic {
    /// Whether this is an error or a warning.
    pub severity: Severity,
    /// A stable short name of the check, such as `unbound-variable`.
    pub code: &'static str,
    /// One sentence in the user's vocabulary.
    pub message: String,
    /// The primary span, with a label that describes the problem there.
    pub primary: (Span, String),
    /// Secondary spans, with their labels.
    pub labels: Vec<(Span, String)>,
    /// A suggested fix.
    pub help: Option<String>,
}

impl Diagnostic {
    /// An error at `span`, without labels or help.
    pub fn error(code: &'static str, span: Span, message: impl Into<String>) -> Diagnostic {
        Diagnostic {
            severity: Severity::Error,
            code,
            message: message.into(),
            primary: (span, String::new()),
            labels: Vec::new(),
            help: None,
        }
    }
    /// A warning at `span`, without labels or help.
    pub fn warning(code: &'static str, span: Span, message: impl Into<String>) -> Diagnostic {
        Diagnostic { severity: Severity::Warning, ..Diagnostic::error(code, span, message) }
    }
    /// Sets the label of the primary span.
    pub fn here(mut self, label: impl Into<String>) -> Diagnostic {
        self.primary.1 = label.into();
        self
    }
    /// Adds a secondary span.
    pub fn label(mut self, span: Span, label: impl Into<String>) -> Diagnostic {
        self.labels.push((span, label.into()));
        self
    }
    /// Sets the suggested fix.
    pub fn help(mut self, help: impl Into<String>) -> Diagnostic {
        self.help = Some(help.into());
        self
    }
    /// Renders the diagnostic as `compile_error!` at the primary span. On stable Rust a macro can point at only one
    /// span, so the others follow in the text as `line:column`.
    pub fn to_compile_error(&self) -> TokenStream {
        let mut text = self.message.clone();
        if !self.primary.1.is_empty() {
            text += &format!("\n  here: {}", self.primary.1);
        }
        for (span, label) in &self.labels {
            let start = span.start();
            text += &format!("\n  note: line {}:{}: {label}", start.line, start.column + 1);
        }
        if let Some(help) = &self.help {
            text += &format!("\n  help: {help}");
        }
        let span = self.primary.0;
        quote_spanned!(span=> ::core::compile_error!(#text);)
    }
}

/// One line per span: `line:column code: message`, then labels and help, indented. This is for tests and logs. The
/// command line renders source snippets instead.
impl std::fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let at = |span: Span| format!("{}:{}", span.start().line, span.start().column + 1);
        let level = if self.severity == Severity::Warning { "warning " } else { "" };
        write!(f, "{} {level}{}: {}", at(self.primary.0), self.code, self.message)?;
        if !self.primary.1.is_empty() {
            write!(f, "\n  {}", self.primary.1)?;
        }
        for (span, label) in &self.labels {
            write!(f, "\n  {} {label}", at(*span))?;
        }
        match &self.help {
            Some(help) => write!(f, "\n  help: {help}"),
            None => Ok(()),
        }
    }
}
