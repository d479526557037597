//! Gives literals the types of their columns, for rewrites that move them into other expressions.

use anabranch_lang::ir::{Protocol, Tokens};
use anabranch_lang::resolve::types::INTEGERS;
use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote};

/// Rewrites a column's expression so that it has the column's type in any context: `7` becomes `7u64`, and `"a"`
/// becomes `String::from("a")`. Returns `None` if a literal in it cannot be given its type.
pub(crate) fn with_type(p: &Protocol, value: &syn::Expr, ty: &Tokens) -> Option<TokenStream> {
    typed(p, value, &syn::parse2(ty.stream().clone()).ok()?, p.aliases.len())
}

/// `aliases` bounds the expansion of type aliases, since an alias may have the same name as its target.
fn typed(p: &Protocol, value: &syn::Expr, ty: &syn::Type, aliases: usize) -> Option<TokenStream> {
    use syn::Expr::{Binary, Lit, Paren, Tuple, Unary};
    let name = ty.to_token_stream().to_string();
    if let Some(alias) = p.aliases.iter().find(|alias| alias.name == name) {
        return typed(p, value, &syn::parse2(alias.ty.stream().clone()).ok()?, aliases.checked_sub(1)?);
    }
    let part = |value: &syn::Expr, ty: &syn::Type| typed(p, value, ty, p.aliases.len());
    match (value, ty) {
        (Paren(inner), _) => part(&inner.expr, ty).map(|inner| quote!((#inner))),
        (Lit(syn::ExprLit { lit: syn::Lit::Int(number), .. }), _) if number.suffix().is_empty() => {
            INTEGERS.contains(&&*name).then(|| format!("{}{name}", number.base10_digits()).parse().ok())?
        }
        (Lit(syn::ExprLit { lit: syn::Lit::Str(text), .. }), _) => {
            (name == "String").then(|| quote!(String::from(#text)))
        }
        (Unary(syn::ExprUnary { op, expr, .. }), _) => part(expr, ty).map(|inner| quote!(#op #inner)),
        // The right operand takes its type from the left one.
        (Binary(syn::ExprBinary { left, op, right, .. }), _) if crate::keys::is_untyped(value) => {
            part(left, ty).map(|left| quote!(#left #op #right))
        }
        (Tuple(values), syn::Type::Tuple(types)) if values.elems.len() == types.elems.len() => {
            let parts = values.elems.iter().zip(&types.elems).map(|(value, ty)| part(value, ty));
            let parts = parts.collect::<Option<Vec<_>>>()?;
            Some(if let [one] = &parts[..] { quote!((#one,)) } else { quote!((#(#parts),*)) })
        }
        (Tuple(_), _) if has_open_literal(&value.to_token_stream()) => None,
        _ => Some(value.to_token_stream()),
    }
}

/// Whether the tokens contain a number without a suffix, or a string.
fn has_open_literal(tokens: &TokenStream) -> bool {
    let trees = Vec::from_iter(tokens.clone());
    trees.iter().enumerate().any(|(index, tree)| match tree {
        TokenTree::Group(group) => has_open_literal(&group.stream()),
        TokenTree::Literal(literal) => match syn::Lit::new(literal.clone()) {
            syn::Lit::Int(number) => {
                number.suffix().is_empty() && !anabranch_lang::token::cursor::is_member(&trees, index)
            }
            _ => true,
        },
        _ => false,
    })
}

/// Whether a routing compiles, and has the same hash, whichever columns its literals stand for. Integers of all types hash alike.
pub(crate) fn needs_no_types(routing: &syn::Expr) -> bool {
    use syn::Expr::{Binary, Paren, Tuple};
    match routing {
        _ if !has_open_literal(&routing.to_token_stream()) || as_i32(routing).is_some() => true,
        Paren(inner) => needs_no_types(&inner.expr),
        Tuple(parts) => parts.elems.iter().all(needs_no_types),
        // A literal takes the type of the other operand. A shift has the type of its left operand alone.
        Binary(syn::ExprBinary { left, op, right, .. }) => {
            let is_typed = |e: &syn::Expr| !crate::keys::is_untyped(e) && needs_no_types(e);
            let is_shift = matches!(op, syn::BinOp::Shl(_) | syn::BinOp::Shr(_));
            let follows =
                |e: &syn::Expr| matches!(e, syn::Expr::Lit(_)) && crate::keys::is_untyped(e) || is_typed(e);
            is_typed(left) && follows(right) || !is_shift && follows(left) && is_typed(right)
        }
        _ => false,
    }
}

/// The value of arithmetic on bare numbers, if no part of it is negative or exceeds an `i32`.
fn as_i32(e: &syn::Expr) -> Option<i32> {
    use syn::BinOp::{Add, BitAnd, BitOr, BitXor, Div, Mul, Rem, Shr, Sub};
    let value = match e {
        syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(number), .. }) if number.suffix().is_empty() => {
            number.base10_parse().ok()
        }
        syn::Expr::Paren(inner) => as_i32(&inner.expr),
        // Such a number fits every integer type.
        syn::Expr::Cast(cast) if INTEGERS.contains(&&*cast.ty.to_token_stream().to_string()) => {
            as_i32(&cast.expr).filter(|n| *n <= i8::MAX.into())
        }
        syn::Expr::Binary(binary) => {
            let (a, b) = (as_i32(&binary.left)?, as_i32(&binary.right)?);
            match binary.op {
                Add(_) => a.checked_add(b),
                Sub(_) => a.checked_sub(b),
                Mul(_) => a.checked_mul(b),
                Div(_) => a.checked_div(b),
                Rem(_) => a.checked_rem(b),
                Shr(_) => a.checked_shr(b as u32),
                BitAnd(_) => Some(a & b),
                BitOr(_) => Some(a | b),
                BitXor(_) => Some(a ^ b),
                _ => None,
            }
        }
        _ => None,
    };
    value.filter(|n| *n >= 0)
}
