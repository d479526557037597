//! Implements `#[allow(code)]`, which silences a warning for one statement. Warnings are heuristic, so users can
//! override them.

use super::rules::docs_of;
use super::statements::{statements, whole};
use crate::diag::{Diagnostic, Severity};
use crate::token::cursor::{flatten, is_word};
use proc_macro2::{Delimiter, Span, TokenTree};

/// The codes of an `allow` attribute. `None` for other attributes.
pub(super) fn codes(attribute: &TokenTree) -> Option<Vec<String>> {
    let TokenTree::Group(attribute) = attribute else { return None };
    let inside = flatten(attribute.stream());
    let [word, TokenTree::Group(list)] = &inside[..] else { return None };
    let text = list.stream().to_string().replace(char::is_whitespace, "").replace('_', "-");
    is_word(Some(word), "allow").then(|| text.split_terminator(',').map(String::from).collect())
}

/// Removes the warnings that a block's attributes allow, and warns of each attribute that removes none.
pub(crate) fn silence(block: &[TokenTree], diagnostics: &mut Vec<Diagnostic>) {
    for statement in statements(block, &mut Vec::new()) {
        // Inner attributes apply first.
        if let Some(TokenTree::Group(inner)) = statement.last()
            && inner.delimiter() == Delimiter::Brace
        {
            silence(&flatten(inner.stream()), diagnostics);
        }
        let (all, attributes) = (whole(statement), statement.len() - docs_of(statement).1.len());
        let within = |(place, _): &(Span, String)| (all.start()..all.end()).contains(&place.start());
        let points_here = |d: &Diagnostic| within(&d.primary) || d.labels.iter().any(within);
        for attribute in &statement[..attributes] {
            // `placement` is an error, and its check reads the attribute from the IR.
            for code in codes(attribute).into_iter().flatten().filter(|code| code != "placement") {
                let before = diagnostics.len();
                diagnostics.retain(|d| d.severity == Severity::Error || d.code != code || !points_here(d));
                if diagnostics.len() == before {
                    let text = format!("there is no warning `{code}` here to allow");
                    diagnostics.push(Diagnostic::warning("unused", attribute.span(), text));
                }
            }
        }
    }
}
