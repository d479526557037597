//! Finds the variables that can be recovered from an expression's value, because only injective constructors wrap them.
//!
//! Only constructs that the language knows are treated as injective: tuples, arrays, struct expressions, `Some`, `Ok`,
//! `Err`, `clone()` of a built-in type, and `index()` of a role's address. A user's method with one of these names, or
//! a function with a capitalised name, may map two values to the same result.

use crate::ir::NestedPattern;
use proc_macro2::{TokenStream, TokenTree};

/// The names whose values can be recovered from the value of `e`. `is_injective` says whether a method without arguments is
/// injective on a variable, as in `is_injective("a", "index")`.
pub(crate) fn recoverable_names(e: &syn::Expr, is_injective: &dyn Fn(&str, &str) -> bool) -> Vec<String> {
    fn go(e: &syn::Expr, is_injective: &dyn Fn(&str, &str) -> bool, out: &mut Vec<String>) {
        match e {
            syn::Expr::Paren(p) => go(&p.expr, is_injective, out),
            syn::Expr::Group(g) => go(&g.expr, is_injective, out),
            syn::Expr::Reference(r) => go(&r.expr, is_injective, out),
            syn::Expr::Path(p) => out.extend(p.path.get_ident().map(|i| i.to_string())),
            syn::Expr::Tuple(t) => t.elems.iter().for_each(|e| go(e, is_injective, out)),
            syn::Expr::Array(a) => a.elems.iter().for_each(|e| go(e, is_injective, out)),
            syn::Expr::Struct(s) if s.rest.is_none() => {
                s.fields.iter().for_each(|f| go(&f.expr, is_injective, out));
            }
            syn::Expr::Call(c) => {
                let wraps = |i: &syn::Ident| i == "Some" || i == "Ok" || i == "Err";
                if matches!(&*c.func, syn::Expr::Path(p) if p.path.get_ident().is_some_and(wraps)) {
                    c.args.iter().for_each(|e| go(e, is_injective, out));
                }
            }
            syn::Expr::MethodCall(m) if m.args.is_empty() => {
                let mut of = &*m.receiver;
                while let syn::Expr::Paren(p) = of {
                    of = &p.expr;
                }
                if let syn::Expr::Path(p) = of
                    && let Some(name) = p.path.get_ident()
                    && is_injective(&name.to_string(), &m.method.to_string())
                {
                    out.push(name.to_string());
                }
            }
            _ => {}
        }
    }
    let mut out = Vec::new();
    go(e, is_injective, &mut out);
    out
}

/// Whether a pattern's variables determine the whole matched value: it omits nothing and has no alternatives.
pub(crate) fn is_lossless(pattern: &NestedPattern) -> bool {
    fn loses(tokens: TokenStream) -> bool {
        tokens.into_iter().any(|tree| match tree {
            TokenTree::Ident(i) => i == "_",
            TokenTree::Punct(p) => matches!(p.as_char(), '.' | '|'),
            TokenTree::Group(g) => loses(g.stream()),
            TokenTree::Literal(_) => false,
        })
    }
    !loses(pattern.tokens.stream().clone())
}

/// Whether an expression is a range, whose items all differ.
pub(crate) fn is_range(e: &syn::Expr) -> bool {
    match e {
        syn::Expr::Paren(p) => is_range(&p.expr),
        e => matches!(e, syn::Expr::Range(_)),
    }
}
