//! Analyses the Rust expressions in rules: whether they call user functions, may have an arithmetic error, or may
//! panic.
//!
//! The analysis sees only names. A method is known to be harmless, known to fail for some arguments, or unknown.

use crate::routing::spaced;
use anabranch_lang::expr::arguments;
use anabranch_lang::ir::{Expr, Hole};
use anabranch_lang::resolve::types::INTEGERS;
use anabranch_lang::token::cursor::{flatten, is_member, is_punct, is_word};
use proc_macro2::{Delimiter, Ident, TokenStream, TokenTree};
use std::collections::BTreeSet;

/// Methods that return for all arguments.
const TOTAL: &str = "abs_diff after all and_then any as_bytes as_deref as_millis as_ref as_secs as_slice as_str at chain clone cloned \
    collect contains copied count ends_with enumerate filter filter_map find first flat_map flatten get into into_iter \
    is_empty is_err is_none is_none_or is_ok is_ok_and is_some is_some_and iter last len majority map map_or map_or_else max min \
    of ok ok_or or or_else position rev saturating_add saturating_mul saturating_sub skip starts_with \
    take then then_some to_owned to_string to_vec unwrap_or unwrap_or_default unwrap_or_else wrapping_add wrapping_mul wrapping_sub zip";
/// Methods that cause an arithmetic error in rules where they would panic in Rust.
const ARITHMETIC: &str = "abs div_ceil div_euclid next_multiple_of pow rem_euclid";
/// Methods of the standard library, and of `Bytes`, that panic for some arguments.
const PARTIAL: &str = "chunks chunks_exact clamp expect expect_err ilog ilog10 ilog2 isqrt next_power_of_two overflowing_div overflowing_rem \
    product remove repeat saturating_div slice split_at split_off step_by sum swap_remove to_digit unwrap unwrap_err windows \
    wrapping_div wrapping_div_euclid wrapping_rem wrapping_rem_euclid";
/// Methods whose last argument is a function, as in `and_then(draw)`.
const TAKE_ONE: &str = "all and_then any filter filter_map flat_map fold is_none_or is_ok_and is_some_and map map_err map_or \
    map_or_else max_by_key min_by_key ok_or_else or_else position reduce sort_by_key then unwrap_or_else";

fn is_among(name: &Ident, lists: &[&str]) -> bool {
    lists.iter().flat_map(|list| list.split(' ')).any(|known| name == known)
}

fn is_harmless(method: &Ident) -> bool {
    is_among(method, &[TOTAL, ARITHMETIC]) || method.to_string().starts_with("checked_")
}

/// Whether a function of the standard types panics for some arguments.
fn is_partial(function: &syn::Path) -> bool {
    let names: Vec<&Ident> = function.segments.iter().rev().map(|s| &s.ident).collect();
    let [name, of, ..] = names[..] else { return false };
    let standard = is_among(of, INTEGERS) || is_among(of, &["Option Result Bytes String Vec str"]);
    name == "with_capacity"
        || standard && is_among(name, &[ARITHMETIC, PARTIAL])
        || of == "Duration"
            && is_among(name, &["new from_mins from_hours from_nanos_u128 from_secs_f32 from_secs_f64"])
}

/// Whether there is a number without a suffix that may give an expression its type. Arguments of functions have those of the parameters.
pub(crate) fn has_bare_number(tokens: &TokenStream) -> bool {
    let all = Vec::from_iter(tokens.clone());
    let is_function = |at: usize| {
        let is_name = |word: &Ident| {
            word.to_string().starts_with(char::is_lowercase) && !is_among(word, &["min max from match"])
        };
        matches!(&all[at], TokenTree::Ident(word) if is_name(word)) && !is_member(&all, at)
    };
    all.iter().enumerate().any(|(at, token)| match token {
        TokenTree::Literal(number) => {
            matches!(syn::Lit::new(number.clone()), syn::Lit::Int(n) if n.suffix().is_empty())
                && !is_member(&all, at)
        }
        TokenTree::Group(group) => {
            !(group.delimiter() == Delimiter::Parenthesis && at > 0 && is_function(at - 1))
                && has_bare_number(&group.stream())
        }
        _ => false,
    })
}

/// Whether the tokens select one field of a tuple that may be constructed in the same expression.
pub(crate) fn selects_tuple_field(tokens: &TokenStream) -> bool {
    let all = Vec::from_iter(tokens.clone());
    all.iter().enumerate().any(|(at, token)| {
        let is_part =
            is_punct(all.get(at + 1), '.') && matches!(all.get(at + 2), Some(TokenTree::Literal(_)));
        matches!(token, TokenTree::Group(group) if is_part || selects_tuple_field(&group.stream()))
    })
}

/// The identifiers and keywords among some tokens, including the names that format strings capture.
pub(crate) fn words(tokens: &TokenStream) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    anabranch_lang::expr::idents(tokens, &mut words);
    words
}

/// Whether the tokens have this punctuation, at any depth.
pub(crate) fn has_punct(tokens: &TokenStream, punct: char) -> bool {
    has_sequence(tokens, &|rest| is_punct(rest.first(), punct))
}

/// Whether the tokens have `receiver.method`.
pub(crate) fn calls_method(tokens: &TokenStream, receiver: &str, method: &str) -> bool {
    has_sequence(tokens, &|rest| {
        is_word(rest.first(), receiver) && is_punct(rest.get(1), '.') && is_word(rest.get(2), method)
    })
}

/// Whether `test` holds from some token on, at any depth. Unlike [`parts`], this sees into macros of any syntax.
pub(crate) fn has_sequence(tokens: &TokenStream, test: &dyn Fn(&[TokenTree]) -> bool) -> bool {
    let all = flatten(tokens.clone());
    all.iter().enumerate().any(|(at, token)| {
        test(&all[at..]) || matches!(token, TokenTree::Group(group) if has_sequence(&group.stream(), test))
    })
}

/// Visits an expression, and the expressions inside its look-ups and aggregates.
pub(crate) fn each<'e>(e: &'e Expr, see: &mut dyn FnMut(&'e Expr)) {
    see(e);
    for hole in &e.holes {
        match hole {
            Hole::Lookup { args, .. } => args.iter().for_each(|e| each(e, see)),
            Hole::Aggregate(a) => a.args.iter().for_each(|e| each(e, see)),
            Hole::Unique | Hole::NowMs | Hole::Random => {}
        }
    }
}

/// Visits an expression and all its subexpressions, outermost first, including those in macros.
pub(crate) fn parts(e: &syn::Expr, see: &mut dyn FnMut(&syn::Expr)) {
    use syn::visit::Visit;
    struct Parts<'s>(&'s mut dyn FnMut(&syn::Expr));
    impl Visit<'_> for Parts<'_> {
        fn visit_expr(&mut self, e: &syn::Expr) {
            self.0(e);
            syn::visit::visit_expr(self, e);
        }
        fn visit_macro(&mut self, m: &syn::Macro) {
            arguments(m).iter().for_each(|e| self.visit_expr(e));
        }
        fn visit_stmt_macro(&mut self, m: &syn::StmtMacro) {
            self.visit_expr(&syn::Expr::Macro(syn::ExprMacro { attrs: Vec::new(), mac: m.mac.clone() }));
        }
    }
    Parts(see).visit_expr(e);
}

/// Collects the results of `pick` for all subexpressions of a rule's expression.
fn find<T>(e: &Expr, pick: impl Fn(&syn::Expr) -> Option<T>) -> Vec<T> {
    let mut found = Vec::new();
    each(e, &mut |e| {
        // Most expressions are plain variables, and parsing is slow.
        if e.var.is_none()
            && let Some(parsed) = e.tokens.expr()
        {
            parts(parsed, &mut |part| found.extend(pick(part)));
        }
    });
    found
}

/// The user function or macro that this subexpression calls.
pub(crate) fn called(e: &syn::Expr) -> Option<String> {
    let function = match e {
        syn::Expr::Call(call) => &call.func,
        syn::Expr::MethodCall(call) if is_among(&call.method, &[TAKE_ONE]) => call.args.last()?,
        syn::Expr::Macro(m) => {
            let name = &m.mac.path.segments.last()?.ident;
            return (!is_among(name, &["matches format vec"])).then(|| format!("{name}!"));
        }
        _ => return None,
    };
    let syn::Expr::Path(p) = function else { return None };
    let names: Vec<String> = p.path.segments.iter().map(|s| s.ident.to_string()).collect();
    // Constructors, and functions of the types that every protocol has.
    let known = names.last()?.starts_with(char::is_uppercase)
        || matches!(names[0].as_str(), "Bytes" | "String" | "Duration" | "Vec");
    (!known || is_partial(&p.path)).then(|| names.join("::"))
}

/// The user functions that an expression calls. They must be pure, which cannot be checked.
pub(crate) fn functions(e: &Expr) -> BTreeSet<String> {
    find(e, called).into_iter().collect()
}

/// The methods that an expression calls and that are not known to be harmless.
pub(crate) fn unknown_methods(e: &Expr) -> Vec<String> {
    find(e, |e| match e {
        syn::Expr::MethodCall(m) if !is_harmless(&m.method) => Some(m.method.to_string()),
        _ => None,
    })
}

/// Whether an expression may panic or, with other operands than in the original, not terminate.
pub(crate) fn may_stop(e: &Expr) -> bool {
    use syn::Expr::{Lit, Loop, Range, While};
    let loops = |e: &syn::Expr| match e {
        Range(range) => !matches!(range.end.as_deref(), Some(Lit(_))),
        e => matches!(e, Loop(_) | While(_)),
    };
    may_panic(e) || !find(e, |e| loops(e).then_some(())).is_empty()
}

/// The first subexpression that is known to have an arithmetic error or to panic for some operands: `100 / k`, `k - 1`,
/// `o.unwrap()`.
pub(crate) fn fails(e: &Expr) -> Option<String> {
    use syn::BinOp::{Add, Div, Mul, Rem, Shl, Shr, Sub};
    let may_be_zero = |e: &syn::Expr| match e {
        syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Int(n), .. }) => n.base10_digits() == "0",
        _ => true,
    };
    let fails = |e: &syn::Expr| match e {
        syn::Expr::Binary(b) if matches!(b.op, Div(_) | Rem(_)) => may_be_zero(&b.right),
        syn::Expr::Binary(b) => matches!(b.op, Add(_) | Sub(_) | Mul(_) | Shl(_) | Shr(_)),
        syn::Expr::Unary(u) => matches!(u.op, syn::UnOp::Neg(_)),
        syn::Expr::Index(_) => true,
        syn::Expr::Path(p) => is_partial(&p.path),
        syn::Expr::MethodCall(m) => is_among(&m.method, &[ARITHMETIC, PARTIAL]),
        _ => false,
    };
    find(e, |e| fails(e).then(|| spaced(e))).into_iter().next()
}

/// Whether an expression calls a function of the user, or [may panic by itself](may_panic_itself).
pub(crate) fn may_panic(e: &Expr) -> bool {
    may_panic_itself(e) || !functions(e).is_empty()
}

/// Whether an expression calls a method that is not known to be total, or has an unchecked index.
pub(crate) fn may_panic_itself(e: &Expr) -> bool {
    fn within(tokens: TokenStream, mut unwatched: bool) -> bool {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        (0..tokens.len()).any(|i| match &tokens[i] {
            TokenTree::Ident(name) if i > 0 && is_punct(tokens.get(i - 1), '.') => {
                let round = matches!(tokens.get(i + 1), Some(TokenTree::Group(g)) if g.delimiter() == Delimiter::Parenthesis);
                (round || is_punct(tokens.get(i + 1), ':')) && !is_harmless(name)
            }
            TokenTree::Group(g) => {
                let index = g.delimiter() == Delimiter::Bracket && i > 0 && !matches!(tokens[i - 1], TokenTree::Punct(_));
                index && unwatched || within(g.stream(), unwatched || g.delimiter() == Delimiter::Brace)
            }
            // A closure begins, or an `||`, or an `if let`.
            token => {
                unwatched |= is_punct(Some(token), '|') || matches!(token, TokenTree::Ident(word) if word == "let");
                false
            }
        })
    }
    let mut found = false;
    each(e, &mut |e| found |= within(e.tokens.stream().clone(), false));
    found || !find(e, |e| matches!(e, syn::Expr::Path(p) if is_partial(&p.path)).then_some(())).is_empty()
}
