//! Inserts a check for arithmetic errors before each operation in the user's expressions. See `anabranch_core::arith`.
//!
//! The checks need no type information. Each operation stays as written, with its span, so that rustc infers the same
//! types and reports the same errors as without the check.

use crate::tokens::begin;
use anabranch_lang::expr::{METHODS, is_call_free, may_fail};
use proc_macro2::{Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote, quote_spanned};
use syn::parse::{ParseStream, Parser};
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{BinOp, Expr};

/// Adds checks to an expression, which record arithmetic errors in the local `__fault`. `exit` leaves the enclosing
/// block, and is used where no placeholder value can be substituted. Returns `None` if the expression cannot fail.
pub fn guarded(tokens: &TokenStream, exit: &TokenStream) -> Option<TokenStream> {
    if !may_fail(tokens) {
        return None;
    }
    let mut expr = syn::parse2::<Expr>(tokens.clone()).ok()?;
    let mut words = std::collections::BTreeSet::new();
    anabranch_lang::expr::idents(tokens, &mut words);
    let (calls, keeps) = (!is_call_free(tokens), words.contains("let") || words.contains("mut"));
    let writes = words.iter().any(|word| word == "mut" || word.ends_with("_mut"));
    let mut guards = Guards { exit, closures: 0, calls, keeps, writes, found: false };
    guards.visit_expr_mut(&mut expr);
    guards.found.then(|| expr.into_token_stream())
}

struct Guards<'a> {
    exit: &'a TokenStream,
    /// The number of enclosing closures. `exit` cannot jump out of a closure.
    closures: usize,
    /// The expression calls a function, which must not receive a placeholder value.
    calls: bool,
    /// Place expressions may be written, or borrowed for longer than a statement.
    keeps: bool,
    /// The expression contains `mut` or a name that ends in `_mut`.
    writes: bool,
    found: bool,
}

/// Whether an expression is constant, in which case rustc checks it.
fn constant(expr: &Expr) -> bool {
    match expr {
        Expr::Lit(_) => true,
        Expr::Paren(e) => constant(&e.expr),
        Expr::Group(e) => constant(&e.expr),
        Expr::Unary(e) => constant(&e.expr),
        Expr::Cast(e) => constant(&e.expr),
        Expr::Binary(e) => constant(&e.left) && constant(&e.right),
        _ => false,
    }
}

/// A local for the operand `of`. It has the operand's span, so that errors point there.
fn local(name: &str, of: &impl ToTokens) -> Ident {
    Ident::new(name, begin(&of.to_token_stream()))
}

/// Whether an expression is a place expression that can safely be evaluated twice.
fn is_place(expr: &Expr) -> bool {
    match expr {
        Expr::Path(_) => true,
        Expr::Field(e) => is_place(&e.base),
        Expr::Paren(e) => is_place(&e.expr),
        Expr::Unary(e) => matches!(e.op, syn::UnOp::Deref(_)) && is_place(&e.expr),
        Expr::Index(e) => is_place(&e.expr) && is_call_free(&e.index.to_token_stream()),
        _ => false,
    }
}

impl Guards<'_> {
    /// Generates the end of a statement that checks operands with `method`.
    fn look(&mut self, method: &str) -> TokenStream {
        self.found = true;
        let (method, exit) = (quote::format_ident!("{method}"), self.exit);
        let leaves = (self.calls && self.closures == 0).then(|| quote!(if __fault.is_noted() { #exit }));
        quote!(#method(__fault); #leaves)
    }

    /// Adds checks to a list of expressions separated by `P`.
    fn list<P: syn::parse::Parse + ToTokens>(&mut self, tokens: &TokenStream) -> Option<TokenStream> {
        let mut all = Punctuated::<Expr, P>::parse_terminated.parse2(tokens.clone()).ok()?;
        all.iter_mut().for_each(|e| self.visit_expr_mut(e));
        Some(all.into_token_stream())
    }

    fn binary(&mut self, e: &syn::ExprBinary) -> Option<TokenStream> {
        use BinOp::*;
        let (method, assigns) = match e.op {
            Add(_) => ("may_add", false),
            Sub(_) => ("may_sub", false),
            Mul(_) => ("may_mul", false),
            Div(_) | Rem(_) => ("may_div", false),
            Shl(_) | Shr(_) => ("may_shift", false),
            AddAssign(_) => ("may_add", true),
            SubAssign(_) => ("may_sub", true),
            MulAssign(_) => ("may_mul", true),
            DivAssign(_) | RemAssign(_) => ("may_div", true),
            ShlAssign(_) | ShrAssign(_) => ("may_shift", true),
            _ => return None,
        };
        let look = self.look(method);
        let (left, op, right) = (&e.left, &e.op, &e.right);
        let (l, r) = (local("__l", left), local("__r", right));
        if assigns {
            return Some(quote!((match (#right, &mut #left) {
                (mut #r, #l) => {
                    __core::arith::Two(&mut *#l, &mut #r).#look
                    *#l #op #r;
                }
            })));
        }
        Some(quote!((match (#left, #right) {
            (mut #l, mut #r) => {
                __core::arith::Two(&mut #l, &mut #r).#look
                #l #op #r
            }
        })))
    }

    fn method(&mut self, e: &syn::ExprMethodCall) -> Option<TokenStream> {
        let (_, look) = METHODS.iter().find(|(name, _)| e.method == name)?;
        let (receiver, method) = (&e.receiver, &e.method);
        let l = local("__l", receiver);
        match e.args.first() {
            None if *look == "may_neg" => {
                let look = self.look(look);
                Some(quote!((match #receiver {
                    mut #l => { __core::arith::One(&mut #l).#look #l.#method() }
                })))
            }
            Some(arg) if e.args.len() == 1 && *look != "may_neg" => {
                let (look, r) = (self.look(look), local("__r", arg));
                Some(quote!((match (#receiver, #arg) {
                    (mut #l, mut #r) => { __core::arith::Two(&mut #l, &mut #r).#look #l.#method(#r) }
                })))
            }
            _ => None,
        }
    }

    /// `named` means that the base can be evaluated twice. The result then remains a writable place.
    fn index(&mut self, e: &syn::ExprIndex, named: bool) -> Option<TokenStream> {
        if self.closures > 0 || self.exit.is_empty() || !named && self.keeps {
            return None;
        }
        self.found = true;
        let (base, index, exit) = (&e.expr, &e.index, self.exit);
        let i = local("__i", index);
        if !named {
            let b = local("__b", base);
            return Some(quote!((*match (&#base, #index) {
                (#b, #i) => { if !__core::arith::At(#b, &#i).reaches() { #exit } &#b[#i] }
            })));
        }
        Some(quote!(#base[match #index {
            #i => { if !__core::arith::At(&#base, &#i).reaches() { #exit } #i }
        }]))
    }
}

/// The place that an expression may write.
fn writes(expr: &mut Expr) -> Option<&mut Expr> {
    match expr {
        Expr::Assign(e) => Some(&mut e.left),
        Expr::Binary(e) => {
            let op = e.op.to_token_stream().to_string();
            let assigns = op.ends_with('=') && !matches!(op.as_str(), "==" | "!=" | "<=" | ">=");
            assigns.then_some(&mut e.left)
        }
        Expr::Reference(e) if e.mutability.is_some() => Some(&mut e.expr),
        Expr::MethodCall(e) => Some(&mut e.receiver),
        _ => None,
    }
}

impl VisitMut for Guards<'_> {
    fn visit_expr_mut(&mut self, expr: &mut Expr) {
        if constant(expr) {
            return;
        }
        let named = matches!(expr, Expr::Index(e) if is_place(&e.expr));
        // Check the indexes of a place before it is borrowed mutably.
        let place =
            writes(expr).filter(|place| self.writes && is_place(place) && may_fail(&place.to_token_stream()));
        let before = place.filter(|_| self.closures == 0).map(|place| {
            let mut read = std::mem::replace(place, Expr::Verbatim(place.to_token_stream()));
            self.visit_expr_mut(&mut read);
            read
        });
        visit_mut::visit_expr_mut(self, expr);
        // `exit` cannot leave a closure, and a loop might never end with a placeholder operand.
        let head = match expr {
            Expr::While(e) => Some((
                &mut e.body,
                quote!(if __fault.is_noted() {
                    break;
                }),
            )),
            Expr::Loop(e) => Some((&mut e.body, quote!(__fault.count_iteration();))),
            _ => None,
        };
        if let Some((body, first)) = head {
            body.stmts.insert(0, syn::parse2(first).expect("a statement"));
        }
        // Evaluate the assigned value first, because it may change the place.
        let assigned = match expr {
            Expr::Assign(syn::ExprAssign { right, .. }) | Expr::Binary(syn::ExprBinary { right, .. })
                if before.is_some() =>
            {
                Some(std::mem::replace(&mut **right, Expr::Verbatim(quote!(__w))))
            }
            _ => None,
        };
        let guarded = match expr {
            Expr::Binary(e) => self.binary(e),
            Expr::Unary(e) if matches!(e.op, syn::UnOp::Neg(_)) => {
                let (look, inner, l) = (self.look("may_neg"), &e.expr, local("__l", &e.expr));
                let op = &e.op;
                Some(quote!((match #inner {
                    mut #l => { __core::arith::One(&mut #l).#look #op #l }
                })))
            }
            Expr::MethodCall(e) => self.method(e),
            Expr::Index(e) => self.index(e, named),
            _ => None,
        };
        if let Some(tokens) = guarded {
            *expr = Expr::Verbatim(tokens);
        }
        if let Some(read) = before {
            let looked = quote!(({ let _ = &#read; }, #expr).1);
            *expr = Expr::Verbatim(match assigned {
                Some(value) => quote!((match (#value) { __w => #looked })),
                None => looked,
            });
        }
    }
    fn visit_expr_closure_mut(&mut self, closure: &mut syn::ExprClosure) {
        self.closures += 1;
        let found = std::mem::take(&mut self.found);
        self.visit_expr_mut(&mut closure.body);
        if self.found {
            let body = &closure.body;
            *closure.body = Expr::Verbatim(quote!({ __fault.count_iteration(); #body }));
        }
        self.found |= found;
        self.closures -= 1;
    }
    fn visit_expr_async_mut(&mut self, _: &mut syn::ExprAsync) {}
    /// The length of an array is a constant.
    fn visit_expr_repeat_mut(&mut self, repeat: &mut syn::ExprRepeat) {
        self.visit_expr_mut(&mut repeat.expr);
    }
    fn visit_expr_const_mut(&mut self, _: &mut syn::ExprConst) {}
    fn visit_type_mut(&mut self, _: &mut syn::Type) {}
    fn visit_generic_argument_mut(&mut self, _: &mut syn::GenericArgument) {}
    fn visit_pat_mut(&mut self, pattern: &mut syn::Pat) {
        if let syn::Pat::Guard(pattern) = pattern {
            self.visit_expr_mut(&mut pattern.guard);
        }
    }
    fn visit_item_mut(&mut self, _: &mut syn::Item) {}
    /// Macros whose arguments are expressions, or begin with one.
    fn visit_macro_mut(&mut self, m: &mut syn::Macro) {
        let Some(name) = m.path.segments.last().map(|last| last.ident.clone()) else { return };
        if name == "matches" {
            let first = |input: ParseStream<'_>| -> syn::Result<(Expr, TokenStream)> {
                Ok((input.parse()?, input.parse()?))
            };
            if let Ok((mut value, rest)) = first.parse2(m.tokens.clone()) {
                self.visit_expr_mut(&mut value);
                let mut rest = rest.into_iter().peekable();
                let is_if = |token: &TokenTree| matches!(token, TokenTree::Ident(word) if word == "if");
                let pattern: TokenStream =
                    std::iter::from_fn(|| rest.next_if(|token| !is_if(token))).collect();
                let (word, guard) = (rest.next(), rest.collect());
                let guard = self.list::<syn::Token![,]>(&guard).unwrap_or(guard);
                m.tokens = quote!(#value #pattern #word #guard);
            }
        } else if ["vec", "format"].iter().any(|known| name == known) {
            let list =
                self.list::<syn::Token![,]>(&m.tokens).or_else(|| self.list::<syn::Token![;]>(&m.tokens));
            m.tokens = list.unwrap_or_else(|| m.tokens.clone());
        }
    }
}

/// Whether an expression may be an iterator that borrows or is evaluated lazily.
pub(crate) fn is_lazy(tokens: &TokenStream) -> bool {
    fn lazy(expr: &Expr) -> bool {
        match expr {
            Expr::Paren(e) => lazy(&e.expr),
            Expr::Group(e) => lazy(&e.expr),
            Expr::Call(e) => e.args.iter().any(|arg| lazy(arg) || matches!(arg, Expr::Closure(_))),
            Expr::MethodCall(_) | Expr::Block(_) | Expr::If(_) | Expr::Match(_) => true,
            _ => false,
        }
    }
    syn::parse2(tokens.clone()).is_ok_and(|expr| lazy(&expr))
}

/// Collects the items of a lazy iterator into a `Vec`.
pub(crate) fn collected(tokens: TokenStream) -> TokenStream {
    quote_spanned!(begin(&tokens)=> <::std::vec::Vec<_> as ::core::iter::FromIterator<_>>::from_iter(#tokens))
}

/// Wraps `value` in a block that declares `__fault`. After an arithmetic error the block runs `lost`, which exits it.
pub fn watched(value: TokenStream, place: Span, lost: &TokenStream) -> TokenStream {
    quote_spanned! {place=> {
        let __fault = &__core::arith::Fault::default();
        let __value = #value;
        if __fault.is_noted() { #lost }
        __value
    }}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(text: &str) -> (usize, usize) {
        let tokens = text.parse().expect("tokens");
        let text = guarded(&tokens, &quote!(return)).map(|t| t.to_string()).unwrap_or_default();
        (
            text.matches("(__fault)").count() + text.matches("(__fault )").count(),
            text.matches("reaches").count(),
        )
    }

    #[test]
    fn only_fallible_operations_are_checked() {
        assert_eq!(count("a + b * 2 - c.0"), (3, 0));
        assert_eq!(count("-x"), (1, 0));
        assert_eq!(count("x.map_or(0, |(_, n)| n + 1)"), (1, 0));
        assert_eq!(count("{ let mut s = 0; for x in xs { s += x; } s }"), (1, 0));
        assert_eq!(count("x.pow(2).abs() % y"), (3, 0));
        assert_eq!(count("matches!(x + 1, 3 | 4) && vec![a / b, c].len() as u64 > 1 << n"), (3, 0));
        assert_eq!(count("xs[i + 1]"), (1, 1));
        assert_eq!(count("s.as_bytes()[i]"), (0, 1));
        assert_eq!(count("{ let mut ys = xs; ys[0][i] += 7; ys }"), (1, 3));
        assert_eq!(count("std::vec![m - 1]"), (1, 0));
        assert_eq!(count("vec![a - 1; 2]"), (1, 0));
        assert_eq!(count("match z { v if 9 / v > 1 => matches!(v, w if w - 1 > 0), _ => false }"), (2, 0));
        // Indexes inside a closure are not checked.
        assert_eq!(count("ys.iter().map(|i| xs[i])"), (0, 0));
        for fine in
            ["a < b && !c", "f(x, -1)", "2 * 3", "x.y", "[0u8; N + 1]", "*x", "Vec::<u64>::new()", "[1, 2]"]
        {
            assert_eq!(count(fine), (0, 0), "{fine}");
        }
    }
}
