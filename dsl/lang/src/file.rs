//! Finds `protocol! { … }` in Rust source files, for the command line.

use crate::driver::{Outcome, no_files, parse_protocol_with};
use crate::syntax::{Files, lexical};
use crate::token::cursor::{is_punct, is_word};
use crate::token::{limits, tokenize};
use proc_macro2::{Group, Span, TokenStream, TokenTree};

/// One invocation of `protocol!`.
#[derive(Debug)]
pub struct Found {
    /// The result of checking it. Spans are relative to the file.
    pub outcome: Outcome,
    /// The tokens between the braces.
    pub tokens: TokenStream,
    /// The span of the braces and their contents.
    pub span: Span,
    /// The span of the whole invocation, including any path before `protocol!`.
    pub whole: Span,
}

/// All invocations in a file, under any path (`anabranch::protocol!`), also inside modules and functions.
/// If the file cannot be tokenised, or is nested too deeply, the result is one outcome with that error.
pub fn parse_file(text: &str) -> Vec<Found> {
    parse_file_with(text, &no_files)
}

/// Like [`parse_file`], and loads module files through `files`.
pub fn parse_file_with(text: &str, files: Files) -> Vec<Found> {
    let error = match tokenize(text) {
        Ok(tokens) => match limits::too_deep(&tokens) {
            None => {
                let mut found = Vec::new();
                search(tokens, files, &mut found);
                return found;
            }
            Some(error) => error,
        },
        Err(error) => lexical(&error, text),
    };
    let span = error.primary.0;
    let outcome = Outcome::failed(error);
    vec![Found { outcome, tokens: TokenStream::new(), span, whole: span }]
}

fn search(tokens: TokenStream, files: Files, found: &mut Vec<Found>) {
    let trees: Vec<TokenTree> = tokens.into_iter().collect();
    let mut i = 0;
    while i < trees.len() {
        if is_punct(trees.get(i + 1), '!') {
            let group: Option<&Group> = match trees.get(i + 2) {
                Some(TokenTree::Group(g)) => Some(g),
                _ => None,
            };
            if let (true, Some(group)) = (is_word(trees.get(i), "protocol"), group) {
                let mut first = i;
                while first >= 3
                    && is_punct(trees.get(first - 1), ':')
                    && is_punct(trees.get(first - 2), ':')
                    && matches!(trees[first - 3], TokenTree::Ident(_))
                {
                    first -= 3;
                }
                found.push(Found {
                    outcome: parse_protocol_with(group.stream(), files),
                    tokens: group.stream(),
                    span: group.span(),
                    whole: crate::token::cursor::join(trees[first].span(), group.span()),
                });
                i += 3;
                continue;
            }
            // Skip the input of other macros, and the body of `macro_rules!`.
            if matches!(trees.get(i), Some(TokenTree::Ident(_))) {
                let named = matches!(trees.get(i + 2), Some(TokenTree::Ident(_)));
                i += if named {
                    4
                } else if group.is_some() {
                    3
                } else {
                    1
                };
                continue;
            }
        }
        if let TokenTree::Group(g) = &trees[i] {
            search(g.stream(), files, found);
        }
        i += 1;
    }
}
