//! Converts [shared](crate::analysis::shared) types and values to those that the user's code sees. A shared type stores
//! a column so that it clones without allocation.

use crate::analysis::shared::{holds_shared, is_shared};
use crate::tokens::slot;
use anabranch_lang::plan::{Slot, Variable};
use anabranch_lang::token::cursor::{is_pair, is_punct, is_word};
use proc_macro2::{Delimiter, Group, Ident, TokenStream, TokenTree};
use quote::quote;

/// The type that users' code sees for a stored type.
pub(crate) fn user_ty(ty: TokenStream) -> TokenStream {
    match &Vec::from_iter(ty.clone())[..] {
        // The tokens of `__Shared<declared>`.
        [_, _, declared @ .., _] if is_shared(&ty) => declared.iter().cloned().collect(),
        _ => ty,
    }
}

/// A clone of the referenced value for users' code.
pub(crate) fn user_clone(reference: &TokenStream, is_shared: bool) -> TokenStream {
    match is_shared {
        true => quote!(__Stored::to_user(#reference)),
        false => quote!(::core::clone::Clone::clone(#reference)),
    }
}

/// [`user_clone`] of a variable.
pub(crate) fn user_value(vars: &[Variable], s: Slot) -> TokenStream {
    let name = slot(s);
    user_clone(&quote!(#name), holds_shared(vars, s))
}

/// The slot and the type of a variable, if it is shared.
type StoredVariable<'a> = &'a dyn Fn(&Ident) -> Option<(Ident, String)>;

/// Rewrites each operand of `&&` and `||` that compares two variables of one shared type, so that it compares their
/// slots and converts neither.
pub(crate) fn compare_stored(tokens: &TokenStream, stored: StoredVariable<'_>) -> TokenStream {
    let mut all = Vec::from_iter(tokens.clone());
    let is_logical = |at: usize| is_pair(&all, at, ['&', '&']) || is_pair(&all, at, ['|', '|']);
    let mut ends = Vec::from_iter((0..all.len()).filter(|at| is_logical(*at)));
    // A pattern or a closure may bind a variable's name again.
    let is_bar =
        |at: usize| is_punct(all.get(at), '|') && !is_logical(at) && !is_logical(at.saturating_sub(1));
    if (0..all.len()).any(|at| is_word(all.get(at), "let") || is_bar(at)) {
        return tokens.clone();
    }
    ends.push(all.len());
    let mut start = 0;
    for end in ends {
        if let Some(operand) = all.get_mut(start..end) {
            compare_in_operand(operand, stored);
        }
        start = end + 2;
    }
    all.into_iter().collect()
}

fn compare_in_operand(operand: &mut [TokenTree], stored: StoredVariable<'_>) {
    let slots =
        |a: &Ident, b: &Ident| stored(a).zip(stored(b)).filter(|(a, b)| a.1 == b.1).map(|(a, b)| (a.0, b.0));
    let refill = |group: &mut Group, tokens: TokenStream| {
        let span = group.span();
        *group = Group::new(Delimiter::Parenthesis, tokens);
        group.set_span(span);
    };
    match operand {
        [TokenTree::Punct(not), rest @ ..] if not.as_char() == '!' => compare_in_operand(rest, stored),
        [TokenTree::Group(group)] if group.delimiter() == Delimiter::Parenthesis => {
            refill(group, compare_stored(&group.stream(), stored));
        }
        [TokenTree::Ident(a), TokenTree::Punct(dot), TokenTree::Ident(method), TokenTree::Group(args)]
            if dot.as_char() == '.' && method == "starts_with" =>
        {
            if let [and, TokenTree::Ident(b)] = &Vec::from_iter(args.stream())[..]
                && is_punct(Some(and), '&')
                && let Some((left, right)) = slots(a, b)
            {
                *a = left;
                refill(args, quote!(#right));
            }
        }
        [TokenTree::Ident(a), signs @ .., TokenTree::Ident(b)] => {
            let operator = String::from_iter(signs.iter().map(ToString::to_string));
            if ["<", "<=", ">", ">=", "==", "!="].contains(&operator.as_str())
                && let Some(both) = slots(a, b)
            {
                (*a, *b) = both;
            }
        }
        _ => {}
    }
}
