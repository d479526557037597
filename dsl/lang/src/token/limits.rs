//! Limits on the size of expressions, patterns and types.
//!
//! syn and the passes after it recurse once for each bracket and for each operator of a chain. The limits bound that
//! depth, so they are checked on tokens, and without recursion.

use super::cursor::{is_pair, is_punct, is_word};
use crate::diag::Diagnostic;
use proc_macro2::{Delimiter, Span, TokenStream, TokenTree};

/// How deeply brackets may nest, including the `<…>` of types.
pub(crate) const MAX_NESTING: usize = 2048;
/// How many tokens a statement or expression may have. Of the items in its brackets, only the longest counts.
pub(crate) const MAX_TOKENS: usize = 20_000;
/// A stack of this many bytes is enough for source within the limits, even in an unoptimised build.
pub const STACK_BYTES: usize = 256 << 20;

/// The message for [`MAX_NESTING`].
pub(crate) const TOO_DEEP: &str = "brackets are nested more deeply than the limit of 2048 levels";

/// The first place where a protocol or a file of modules exceeds a limit.
pub(crate) fn exceeded(tokens: &TokenStream) -> Option<Diagnostic> {
    scan(tokens, MAX_TOKENS)
}

/// The first place where a Rust file is nested too deeply.
pub(crate) fn too_deep(tokens: &TokenStream) -> Option<Diagnostic> {
    scan(tokens, usize::MAX)
}

/// The inside of a bracket, as a list of items: statements, arguments, elements or match arms.
#[derive(Default)]
struct Level {
    trees: Vec<TokenTree>,
    /// The position of the next tree.
    at: usize,
    /// The number of enclosing brackets.
    depth: usize,
    /// Whether a comma ends an item. Between the literals of a rule it does not, since they become nested loops.
    is_list: bool,
    /// The `<` that are open.
    angles: usize,
    /// The tokens of the current item so far, a bracket counting as one.
    length: usize,
    /// The size of the longest item within the current item's brackets.
    inner: usize,
    /// The size of the longest item so far.
    longest: usize,
}

impl Level {
    fn new(tokens: TokenStream, depth: usize, is_list: bool) -> Level {
        Level { trees: tokens.into_iter().collect(), depth, is_list, ..Level::default() }
    }

    /// Counts the next tree, whose inside has been scanned. Returns the size of its item so far.
    fn count(&mut self) -> usize {
        let (trees, at) = (&self.trees[..], self.at);
        let before = trees[..at].last();
        let pair = |pair: [char; 2]| is_pair(trees, at, pair);
        let ends = match &trees[at] {
            TokenTree::Punct(punct) => {
                match punct.as_char() {
                    '<' if opens_generics(trees, at) => self.angles += 1,
                    '>' if !is_punct(before, '-') => self.angles = self.angles.saturating_sub(1),
                    // These operators cannot occur in a type, so the open `<` were comparisons.
                    '&' | '|' if pair(['&', '&']) || pair(['|', '|']) => self.angles = 0,
                    _ => {}
                }
                punct.as_char() == ';' || punct.as_char() == ',' && self.is_list && self.angles == 0
            }
            TokenTree::Ident(word) if word == "if" => {
                self.angles = 0;
                false
            }
            TokenTree::Group(group) => group.delimiter() == Delimiter::Brace && !continues(trees.get(at + 1)),
            _ => false,
        };
        // The arms of a `match` are a list.
        self.is_list |= self.depth > 0 && pair(['=', '>']);
        self.at += 1;
        self.length += 1;
        let size = self.length + self.inner;
        self.longest = self.longest.max(size);
        if ends {
            (self.length, self.inner, self.angles) = (0, 0, 0);
        }
        size
    }
}

/// Whether the `<` at a position may open generic arguments.
fn opens_generics(trees: &[TokenTree], at: usize) -> bool {
    let before = trees[..at].last();
    (matches!(before, Some(TokenTree::Ident(_))) || is_punct(before, ':'))
        && !matches!(trees.get(at + 1), Some(TokenTree::Literal(_)))
        && !"=~+-<".chars().any(|second| is_pair(trees, at, ['<', second]))
}

/// Whether the token after a `}` continues the expression.
fn continues(next: Option<&TokenTree>) -> bool {
    is_word(next, "else")
        || is_word(next, "as")
        || matches!(next, Some(TokenTree::Punct(p)) if p.as_char() != '#')
}

fn scan(tokens: &TokenStream, max_tokens: usize) -> Option<Diagnostic> {
    let mut open = vec![Level::new(tokens.clone(), 0, false)];
    loop {
        let level = open.last()?;
        let depth = level.depth + level.angles;
        match level.trees.get(level.at) {
            Some(TokenTree::Group(group)) if depth >= MAX_NESTING => return Some(nesting(group.span_open())),
            Some(TokenTree::Group(group)) => {
                let inside = Level::new(group.stream(), depth + 1, group.delimiter() != Delimiter::Brace);
                open.push(inside);
                continue;
            }
            Some(_) => {}
            None => {
                let inside = open.pop()?;
                let around = open.last_mut()?;
                around.inner = around.inner.max(inside.longest);
            }
        }
        let level = open.last_mut()?;
        let size = level.count();
        let span = || match &level.trees[level.at - 1] {
            TokenTree::Group(group) => group.span_open(),
            tree => tree.span(),
        };
        if level.depth + level.angles > MAX_NESTING {
            return Some(nesting(span()));
        }
        if size > max_tokens {
            let message = format!("this statement is longer than the limit of {MAX_TOKENS} tokens");
            let help = "split it into several rules, or move a part of it into a Rust function";
            return Some(Diagnostic::error("limit", span(), message).help(help));
        }
    }
}

fn nesting(span: Span) -> Diagnostic {
    Diagnostic::error("limit", span, TOO_DEEP).help("move the inner part into a Rust function or type")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(text: &str) -> Option<String> {
        exceeded(&text.parse().expect("tokens")).map(|error| error.message)
    }

    #[test]
    fn nesting_is_limited() {
        assert!(TOO_DEEP.contains(&MAX_NESTING.to_string()));
        for (open, close) in [("(", ")"), ("[", "]"), ("{", "}"), ("Vec<", ">"), ("Result<u8, ", ">")] {
            let nested = |n: usize| format!("{}x{}", open.repeat(n), close.repeat(n));
            assert_eq!(message(&nested(MAX_NESTING)), None, "{open}");
            assert_eq!(message(&nested(MAX_NESTING + 1)).as_deref(), Some(TOO_DEEP), "{open}");
        }
    }

    #[test]
    fn chains_are_limited() {
        assert_eq!(message(&"!".repeat(MAX_TOKENS)), None);
        for link in ["!", "x + ", "x.f().", "if x { 0 } else ", "x as u8 as ", "|| ", "if x < y, "] {
            let text = message(&format!("at n {{ {}x }}", link.repeat(MAX_TOKENS)));
            assert!(text.is_some_and(|text| text.contains("limit of 20000 tokens")), "{link}");
        }
        // The chains around a bracket add to those inside it.
        let half = " + x".repeat(MAX_TOKENS / 4);
        assert!(message(&format!("(x{half}){half}")).is_some());
    }

    #[test]
    fn lists_are_not_limited() {
        let many = |item: &str| item.repeat(MAX_TOKENS);
        assert_eq!(message(&format!("f([{}])", many("1 + 1, "))), None);
        assert_eq!(message(&format!("match x {{ {} }}", many("1 => x, "))), None);
        assert_eq!(message(&format!("at n {{ {} }}", many("t(x) <= u(x), if x < y; "))), None);
        assert_eq!(message(&format!("at n {{ {} }}", many("on e(x) {} "))), None);
        assert_eq!(message(&"x < y && ".repeat(MAX_NESTING + 1)), None);
    }
}
