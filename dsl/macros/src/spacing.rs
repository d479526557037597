//! Restores operators that `macro_rules!` has split.
//!
//! `<+` and `<~` are two tokens for Rust. In the body of a `macro_rules!` they lose their `Joint` spacing.

use proc_macro::{Group, Punct, Spacing, TokenStream, TokenTree};

/// Joins each `<` to a `+` or `~` that directly follows it in the source. `None` if there is nothing to join.
pub fn restore(tokens: &TokenStream) -> Option<TokenStream> {
    let mut trees: Vec<TokenTree> = tokens.clone().into_iter().collect();
    let mut changed = false;
    for at in 0..trees.len() {
        let mut restored: TokenTree = match &trees[at..] {
            [TokenTree::Group(group), ..] => match restore(&group.stream()) {
                Some(inside) => Group::new(group.delimiter(), inside).into(),
                None => continue,
            },
            [TokenTree::Punct(first), TokenTree::Punct(second), ..] if is_split(first, second) => {
                Punct::new('<', Spacing::Joint).into()
            }
            _ => continue,
        };
        restored.set_span(trees[at].span());
        (trees[at], changed) = (restored, true);
    }
    changed.then(|| trees.into_iter().collect())
}

fn is_split(first: &Punct, second: &Punct) -> bool {
    let (end, start) = (first.span().end(), second.span().start());
    *first == '<'
        && first.spacing() == Spacing::Alone
        && matches!(second.as_char(), '+' | '~')
        && (end.line(), end.column()) == (start.line(), start.column())
}
