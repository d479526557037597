//! Finds the places of rules and diagnostics in module files.
//!
//! A procedural macro cannot make spans in another file, so a module's tokens get the span of its use. The *twin* is a
//! second parse, with the lexer of `proc_macro2`, in which they keep their own. Spans do not affect the result, so both
//! parses give the same rules and the same messages.

use super::{Draft, Outcome, front_end};
use crate::diag::Diagnostic;
use crate::ir::{Place, Protocol, RuleId};
use crate::syntax::Files;
use crate::syntax::modules::Paths;
use proc_macro2::TokenStream;
use std::iter::once;

#[derive(Debug)]
pub(super) struct Twin {
    /// Its tokens must not mix with those of rustc, so passes run on it only [`without_rustc`].
    protocol: Option<Protocol>,
    paths: Paths,
}

impl Twin {
    /// Parses `tokens` again, and adds places in module files to the `diagnostics` of the first parse.
    pub(super) fn new(
        tokens: &TokenStream,
        files: Files,
        warn: bool,
        diagnostics: &mut [Diagnostic],
    ) -> Twin {
        let (text, mut paths) = (tokens.to_string(), Paths::new());
        let Draft { protocol, diagnostics: twins, .. } = without_rustc(|| {
            front_end(text.parse::<TokenStream>().unwrap_or_default(), files, warn, Some(&mut paths))
        });
        annotate(diagnostics, twins, &paths);
        Twin { protocol, paths }
    }
}

impl Outcome {
    /// The module file that has a rule, as the protocol names it, and the rule's line there.
    pub fn module_line(&self, rule: RuleId) -> Option<(&str, usize)> {
        let twin = self.twin.as_ref()?;
        let span = twin.protocol.as_ref()?.rules.get(rule.index())?.place.0;
        Some((twin.paths.get(&span.file())?.as_str(), span.start().line))
    }

    /// Adds places in module files to the `diagnostics` that a later `pass` has given for the protocol.
    pub fn locate(&self, diagnostics: &mut [Diagnostic], pass: impl FnOnce(&Protocol) -> Vec<Diagnostic>) {
        if let Some(Twin { protocol: Some(protocol), paths }) = &self.twin
            && !diagnostics.is_empty()
        {
            annotate(diagnostics, without_rustc(|| pass(protocol)), paths);
        }
    }
}

/// Starts each label with the place of the same label in the diagnostic's twin, if that is in a module file.
fn annotate(diagnostics: &mut [Diagnostic], mut twins: Vec<Diagnostic>, paths: &Paths) {
    for d in diagnostics {
        let Some(at) = twins.iter().position(|twin| twin.code == d.code && twin.message == d.message) else {
            continue;
        };
        let twin = twins.remove(at);
        let labels = once(&mut d.primary).chain(&mut d.labels);
        for ((_, label), (span, _)) in labels.zip(once(twin.primary).chain(twin.labels)) {
            if let Some(path) = paths.get(&span.file()) {
                let colon = if label.is_empty() { "" } else { ": " };
                *label = format!("in {path}:{:?}{colon}{label}", Place(span));
            }
        }
    }
}

/// Runs `work` with the tokens that `proc_macro2` has outside macros. The switch is global to the macro's library.
fn without_rustc<T>(work: impl FnOnce() -> T) -> T {
    proc_macro2::fallback::force();
    let result = work();
    proc_macro2::fallback::unforce();
    result
}
