//! The free names of Rust expressions and the variables of Rust patterns.

use crate::token::cursor::is_member;
use crate::token::cursor::is_punct;
use proc_macro2::{Delimiter, Ident, Spacing, TokenStream, TokenTree};
use std::collections::BTreeSet;
use syn::visit::{self, Visit};

/// A free name in an expression.
#[derive(Debug)]
pub struct Free {
    /// The name.
    pub ident: Ident,
    /// The name is called, or occurs in a macro's tokens. If it is not a rule variable, rustc resolves it.
    pub lenient: bool,
    /// The name is captured by a format string, as in `format!("{name}")`, so the variable must not be renamed.
    pub captured: bool,
    /// The names that the expression has bound at this position.
    pub around: BTreeSet<String>,
}

/// All single names in value position that the expression does not bind itself, in order.
pub fn free(expr: &syn::Expr) -> Vec<Free> {
    let mut finder = Finder { scopes: vec![BTreeSet::new()], found: Vec::new() };
    finder.visit_expr(expr);
    finder.found
}

/// The names that a pattern binds, in order.
pub fn bound(pattern: &syn::Pat) -> Vec<Ident> {
    struct Names(Vec<Ident>);
    impl<'a> Visit<'a> for Names {
        fn visit_pat_ident(&mut self, p: &'a syn::PatIdent) {
            if !is_constant(&p.ident) || p.subpat.is_some() {
                self.0.push(p.ident.clone());
            }
            visit::visit_pat_ident(self, p);
        }
        fn visit_expr(&mut self, _: &'a syn::Expr) {}
    }
    let mut names = Names(Vec::new());
    names.visit_pat(pattern);
    names.0
}

/// The name of a function that is called in a pattern, where Rust allows only constructors.
pub fn call(pattern: &syn::Pat) -> Option<Ident> {
    struct Calls(Option<Ident>);
    impl<'a> Visit<'a> for Calls {
        fn visit_pat_tuple_struct(&mut self, p: &'a syn::PatTupleStruct) {
            let name = p.path.segments.last().map(|s| &s.ident);
            self.0 = self.0.take().or_else(|| name.filter(|name| !is_constant(name)).cloned());
            visit::visit_pat_tuple_struct(self, p);
        }
    }
    let mut calls = Calls(None);
    calls.visit_pat(pattern);
    calls.0
}

/// The span of a string literal nested in a pattern. Rust types it as `&str`, which is not a column type.
pub(crate) fn inner_text(pattern: &syn::Pat) -> Option<proc_macro2::Span> {
    struct Texts(Option<proc_macro2::Span>);
    impl<'a> Visit<'a> for Texts {
        fn visit_lit_str(&mut self, text: &'a syn::LitStr) {
            self.0.get_or_insert(text.span());
        }
    }
    let mut texts = Texts(None);
    match pattern {
        syn::Pat::Lit(_) => {}
        syn::Pat::Paren(inner) => return inner_text(&inner.pat),
        _ => texts.visit_pat(pattern),
    }
    texts.0
}

/// Whether a name in a pattern is a constant or variant rather than a variable. Rust decides this by scope, which a
/// macro cannot see, so this uses the case of the first letter.
pub fn is_constant(ident: &Ident) -> bool {
    ident.to_string().trim_start_matches('_').starts_with(char::is_uppercase)
}

/// The names that a macro may capture from a format string, as in `"{name:>width$}"`. It is unknown which macros
/// capture and how they treat `{{`, so every name after a brace counts.
pub fn captured(literal: &proc_macro2::Literal) -> Vec<Ident> {
    let syn::Lit::Str(text) = syn::Lit::new(literal.clone()) else { return Vec::new() };
    let text = text.value();
    let mut names: Vec<&str> = Vec::new();
    let word = |c: char| c.is_alphanumeric() || c == '_';
    for (at, c) in text.char_indices() {
        match c {
            '{' => names.extend(text[at + 1..].trim_start().split(|c| !word(c)).next()),
            '$' => names.extend(text[..at].rsplit(|c| !word(c)).next()),
            _ => {}
        }
    }
    let ident =
        |name: &str| syn::parse_str::<Ident>(name).ok().map(|i| Ident::new(&i.to_string(), literal.span()));
    names.into_iter().filter_map(ident).collect()
}

struct Finder {
    scopes: Vec<BTreeSet<String>>,
    found: Vec<Free>,
}

impl Finder {
    fn see(&mut self, ident: &Ident, lenient: bool, captured: bool) {
        let name = ident.to_string();
        if !self.scopes.iter().any(|s| s.contains(&name)) {
            let around = self.scopes.iter().flatten().cloned().collect();
            self.found.push(Free { ident: ident.clone(), lenient, captured, around });
        }
    }
    fn bind(&mut self, pattern: &syn::Pat) {
        let names = bound(pattern);
        let scope = self.scopes.last_mut().expect("a scope is always open");
        scope.extend(names.iter().map(|i| i.to_string()));
    }
    fn within(&mut self, f: impl FnOnce(&mut Finder)) {
        self.scopes.push(BTreeSet::new());
        f(self);
        self.scopes.pop();
    }
    /// Macro input is not parsed: every name in it may be a variable, also in format strings.
    fn macro_tokens(&mut self, tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        for (at, tree) in tokens.iter().enumerate() {
            match tree {
                TokenTree::Ident(i) if !is_member(&tokens, at) => self.see(i, true, false),
                TokenTree::Group(g) => self.macro_tokens(g.stream()),
                TokenTree::Literal(l) => captured(l).iter().for_each(|name| self.see(name, true, true)),
                _ => {}
            }
        }
    }
}

impl<'a> Visit<'a> for Finder {
    fn visit_expr_path(&mut self, p: &'a syn::ExprPath) {
        if let Some(ident) = p.path.get_ident() {
            self.see(ident, false, false);
        }
    }
    fn visit_expr_call(&mut self, call: &'a syn::ExprCall) {
        match &*call.func {
            syn::Expr::Path(p) => {
                if let Some(ident) = p.path.get_ident() {
                    self.see(ident, true, false);
                }
            }
            other => self.visit_expr(other),
        }
        for arg in &call.args {
            self.visit_expr(arg);
        }
    }
    fn visit_expr_closure(&mut self, c: &'a syn::ExprClosure) {
        self.within(|f| {
            c.inputs.iter().for_each(|p| f.bind(p));
            f.visit_expr(&c.body);
        });
    }
    fn visit_arm(&mut self, arm: &'a syn::Arm) {
        self.within(|f| {
            f.bind(&arm.pat);
            if let syn::Pat::Guard(p) = &arm.pat {
                f.visit_expr(&p.guard);
            }
            f.visit_expr(&arm.body);
        });
    }
    fn visit_block(&mut self, b: &'a syn::Block) {
        self.within(|f| visit::visit_block(f, b));
    }
    fn visit_local(&mut self, local: &'a syn::Local) {
        if let Some(init) = &local.init {
            self.visit_expr(&init.expr);
            if let Some((_, diverge)) = &init.diverge {
                self.visit_expr(diverge);
            }
        }
        self.bind(&local.pat);
    }
    fn visit_expr_let(&mut self, l: &'a syn::ExprLet) {
        self.visit_expr(&l.expr);
        self.bind(&l.pat);
    }
    fn visit_expr_if(&mut self, i: &'a syn::ExprIf) {
        self.within(|f| {
            f.visit_expr(&i.cond);
            f.visit_block(&i.then_branch);
        });
        if let Some((_, other)) = &i.else_branch {
            self.visit_expr(other);
        }
    }
    fn visit_expr_while(&mut self, w: &'a syn::ExprWhile) {
        self.within(|f| {
            f.visit_expr(&w.cond);
            f.visit_block(&w.body);
        });
    }
    fn visit_expr_for_loop(&mut self, l: &'a syn::ExprForLoop) {
        self.visit_expr(&l.expr);
        self.within(|f| {
            f.bind(&l.pat);
            f.visit_block(&l.body);
        });
    }
    fn visit_macro(&mut self, m: &'a syn::Macro) {
        // Names that a `matches!` pattern binds also count as free. That is harmless, because they are lenient.
        self.macro_tokens(m.tokens.clone());
    }
    fn visit_pat(&mut self, _: &'a syn::Pat) {}
    fn visit_type(&mut self, _: &'a syn::Type) {}
}

/// Finds a construct that yields no value in a rule: `return`, `?` and other control flow outside closures, or `_` as a
/// value. Returns its span and the error message.
pub fn escape(expr: &syn::Expr) -> Option<(proc_macro2::Span, &'static str)> {
    struct Find(Option<(proc_macro2::Span, &'static str)>, usize);
    impl Find {
        fn hit(&mut self, span: proc_macro2::Span, what: &'static str) {
            self.0.get_or_insert((span, what));
        }
    }
    impl<'a> Visit<'a> for Find {
        fn visit_expr(&mut self, e: &'a syn::Expr) {
            match e {
                // Control flow inside a closure does not leave the rule.
                syn::Expr::Closure(_) => return,
                syn::Expr::Async(a) => {
                    self.hit(a.async_token.span, "a rule takes a value at once: it cannot be `async`")
                }
                syn::Expr::Return(r) => {
                    self.hit(r.return_token.span, "`return` has nothing to return from in a rule")
                }
                syn::Expr::Try(t) => self.hit(
                    t.question_token.span,
                    "`?` has nothing to return from in a rule: match with `let Some(x) = …`",
                ),
                syn::Expr::Await(a) => {
                    self.hit(a.await_token.span, "a rule takes a value at once: it cannot `await`")
                }
                syn::Expr::Break(b) if self.1 == 0 => {
                    self.hit(b.break_token.span, "`break` stands outside of a loop")
                }
                syn::Expr::Continue(c) if self.1 == 0 => {
                    self.hit(c.continue_token.span, "`continue` stands outside of a loop")
                }
                syn::Expr::Infer(i) => self.hit(i.underscore_token.span, "`_` is no value"),
                _ => {}
            }
            let inside = matches!(e, syn::Expr::ForLoop(_) | syn::Expr::While(_) | syn::Expr::Loop(_));
            self.1 += inside as usize;
            visit::visit_expr(self, e);
            self.1 -= inside as usize;
        }
        fn visit_item(&mut self, _: &'a syn::Item) {}
        fn visit_type(&mut self, _: &'a syn::Type) {}
    }
    let mut find = Find(None, 0);
    let mut root = expr;
    while let syn::Expr::Paren(p) = root {
        root = &p.expr;
    }
    if let syn::Expr::Assign(a) = root {
        find.hit(a.eq_token.span, "`=` assigns: compare with `==`, bind with `let`");
    }
    find.visit_expr(expr);
    find.0
}

/// Integer methods that can cause an arithmetic error, each with the name of its runtime check.
#[doc(hidden)]
pub const METHODS: [(&str, &str); 6] = [
    ("pow", "may_pow"),
    ("div_euclid", "may_div"),
    ("rem_euclid", "may_div"),
    ("div_ceil", "may_div"),
    ("next_multiple_of", "may_align"),
    ("abs", "may_neg"),
];

/// Whether an expression may cause an arithmetic error. This looks only at tokens, and errs towards `true`.
pub fn may_fail(tokens: &TokenStream) -> bool {
    let all: Vec<TokenTree> = tokens.clone().into_iter().collect();
    let sign = |i: usize, c: char| matches!(all.get(i), Some(TokenTree::Punct(p)) if p.as_char() == c);
    let joined = |i: usize| matches!(&all[i], TokenTree::Punct(p) if p.spacing() == Spacing::Joint);
    all.iter().enumerate().any(|(i, token)| {
        let operand = i > 0 && (sign(i - 1, '?') || !matches!(all[i - 1], TokenTree::Punct(_)));
        match token {
            TokenTree::Punct(p) => match p.as_char() {
                '+' | '/' | '%' => true,
                '*' => operand,
                '-' if joined(i) && sign(i + 1, '>') => false,
                '-' => operand || !matches!(all.get(i + 1), Some(TokenTree::Literal(_))),
                c @ ('<' | '>') => joined(i) && sign(i + 1, c),
                _ => false,
            },
            TokenTree::Ident(name) => METHODS.iter().any(|(method, _)| name == method),
            TokenTree::Group(g) => operand && g.delimiter() == Delimiter::Bracket || may_fail(&g.stream()),
            TokenTree::Literal(_) => false,
        }
    })
}

/// Whether a part of an expression is evaluated conditionally: after `&&` or `||`, in a branch, or in a closure.
pub fn branches(tokens: &TokenStream) -> bool {
    tokens.clone().into_iter().any(|token| match token {
        TokenTree::Punct(p) => matches!((p.as_char(), p.spacing()), ('|' | '?', _) | ('&', Spacing::Joint)),
        TokenTree::Ident(word) => {
            ["if", "match", "matches", "for", "while"].iter().any(|known| word == known)
        }
        TokenTree::Group(g) => branches(&g.stream()),
        TokenTree::Literal(_) => false,
    })
}

/// Whether an expression uses only operators and calls nothing, so that it is safe to evaluate again.
pub fn is_call_free(tokens: &TokenStream) -> bool {
    let all: Vec<TokenTree> = tokens.clone().into_iter().collect();
    all.iter().enumerate().all(|(i, token)| match token {
        TokenTree::Group(g) => {
            // `f(x)`, `f!(x)`, `f::<T>(x)`, `(f)(x)`
            let called = match i.checked_sub(1).map(|before| &all[before]) {
                None => false,
                Some(TokenTree::Punct(p)) => {
                    let has_types = all[..i]
                        .windows(2)
                        .any(|two| is_punct(two.first(), ':') && is_punct(two.get(1), '<'));
                    let named = i > 1 && matches!(all[i - 2], TokenTree::Ident(_));
                    p.as_char() == '>' && has_types || p.as_char() == '!' && named
                }
                Some(_) => true,
            };
            !called && g.delimiter() == Delimiter::Parenthesis && is_call_free(&g.stream())
        }
        TokenTree::Punct(p) => p.as_char() != '?',
        TokenTree::Ident(_) | TokenTree::Literal(_) => true,
    })
}

/// Those arguments of a macro that are expressions.
pub fn arguments(of: &syn::Macro) -> Vec<syn::Expr> {
    let tokens: Vec<TokenTree> = of.tokens.clone().into_iter().collect();
    let parts = tokens.split(|t| is_punct(Some(t), ',') || is_punct(Some(t), ';'));
    // A closure or a turbofish may have commas of its own.
    let list = of.parse_body_with(syn::punctuated::Punctuated::<_, syn::Token![,]>::parse_terminated);
    list.map_or_else(
        |_| parts.flat_map(|part| syn::parse2(part.iter().cloned().collect())).collect(),
        Vec::from_iter,
    )
}

/// Collects all identifiers in tokens, and those that a format string may capture.
pub fn idents(tokens: &TokenStream, out: &mut BTreeSet<String>) {
    for token in tokens.clone() {
        match token {
            TokenTree::Ident(ident) => {
                out.insert(ident.to_string());
            }
            TokenTree::Group(group) => idents(&group.stream(), out),
            TokenTree::Literal(text) => out.extend(captured(&text).iter().map(ToString::to_string)),
            TokenTree::Punct(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comparison_is_no_call() {
        let only = |text: &str| is_call_free(&text.parse().unwrap());
        assert!(only("x > (x - 2)") && only("x >> (y - 1)") && !only("f::<u8>(x - 1)"));
    }

    #[test]
    fn may_fail_detects_fallible_arithmetic() {
        let fails = |text: &str| may_fail(&text.parse().expect("tokens"));
        for text in
            ["a + b", "f(a - 1)", "a * b", "-x", "a << 1", "xs[0]", "x.pow(2)", "matches!(a % b, 0)", "(a)-b"]
        {
            assert!(fails(text), "{text}");
        }
        for text in ["a < b && c >= d", "x == -1", "*x", "&*x", "f(x)", "[1, 2]", "vec![a]", "!x", "a.b.0"] {
            assert!(!fails(text), "{text}");
        }
    }

    #[test]
    fn calculates_rejects_calls_and_indexing() {
        let calculates = |text: &str| is_call_free(&text.parse().expect("tokens"));
        assert!(calculates("(a + b) * 2 > c.0 && !(d || e != f)"));
        for text in
            ["f(a) + 1", "a.len() + 1", "matches!(a, 1)", "f::<u8>(a)", "xs[0]", "{ a + 1 }", "a? + 1"]
        {
            assert!(!calculates(text), "{text}");
        }
    }
}
