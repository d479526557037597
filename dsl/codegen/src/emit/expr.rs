//! Generates expressions: the user's tokens, in a block that binds the variables that they use.
//!
//! A slot is a local such as `__v3: &T`. The user's tokens keep their spans, so that type errors point at them.

use super::arith;
use super::context::Cx;
use super::shared::{compare_stored, user_clone, user_ty, user_value};
use crate::analysis::shared::{holds_shared, is_shared, shared_var};
use crate::tokens::{begin, block, ident, slot, slot_span, tuple};
use anabranch_lang::expr::{idents, may_fail};
use anabranch_lang::ir;
use anabranch_lang::plan::{Hole, IndexIx, PExpr, RelIx, RustExpr, Slot, Variable, Version};
use anabranch_lang::resolve::types::INTEGERS;
use anabranch_lang::token::cursor::{is_member, is_pair, is_punct, is_word};
use proc_macro2::{Delimiter, Group, Ident, Span, TokenStream, TokenTree};
use quote::{format_ident, quote, quote_spanned};
use std::collections::BTreeSet;

impl Cx<'_> {
    /// The value of an expression, owned, and of the type that users' code sees.
    pub fn value(&self, vars: &[Variable], expr: &PExpr) -> TokenStream {
        match expr {
            PExpr::Var(s) => {
                let (name, span) = (slot(*s), slot_span(vars, *s));
                match holds_shared(vars, *s) {
                    true => quote_spanned!(span=> __Stored::to_user(#name)),
                    false => quote_spanned!(span=> ::core::clone::Clone::clone(#name)),
                }
            }
            PExpr::Rust(rust) => self.rust(vars, rust, false),
            PExpr::Found(_, slots) => {
                let value = self.found(vars, slots);
                quote!(::core::option::Option::Some(#value))
            }
            PExpr::Missing(rel) => {
                let ty = self.value_ty(*rel);
                quote!(::core::option::Option::<#ty>::None)
            }
            PExpr::Sound(all) => {
                let all = all.iter().map(|c| {
                    let conditions = c.conditions.iter().map(|e| self.value(vars, e));
                    let (value, ty) = (self.value(vars, &c.value), c.ty.stream());
                    quote!(if true #(&& #conditions)* { let _: #ty = #value; })
                });
                quote!({ #(#all)* true })
            }
        }
    }
    fn found(&self, vars: &[Variable], slots: &[Slot]) -> TokenStream {
        let values = slots.iter().map(|s| user_value(vars, *s));
        if slots.len() == 1 { quote!(#(#values)*) } else { quote!((#(#values),*)) }
    }
    /// The type `V` of a lookup's result `Option<V>`.
    pub(crate) fn value_ty(&self, rel: RelIx) -> TokenStream {
        let relation = self.rel(rel);
        let key = relation.key.or(relation.checked_key).expect("look-ups are keyed");
        let types: Vec<_> = relation.columns[key..].iter().map(|c| user_ty(self.ty(c))).collect();
        if let [one] = &types[..] { one.clone() } else { quote!((#(#types),*)) }
    }
    /// Returns the statements that evaluate an expression, and a reference to its value. It has the type `shared`, if
    /// there is one, or else the type that users' code sees.
    pub fn reference(
        &self,
        vars: &[Variable],
        expr: &PExpr,
        shared: Option<&TokenStream>,
    ) -> (TokenStream, TokenStream) {
        let value = match (expr, shared) {
            (PExpr::Var(s), _) if holds_shared(vars, *s) == shared.is_some() => {
                let name = slot(*s);
                return (quote!(), quote!(#name));
            }
            (_, Some(ty)) => self.value_as(vars, expr, ty),
            (_, None) => self.value(vars, expr),
        };
        let name = self.fresh("c");
        (quote!(let #name = #value;), quote!(&#name))
    }
    /// The value of an expression that must have a given type.
    pub(crate) fn value_as(&self, vars: &[Variable], expr: &PExpr, ty: &TokenStream) -> TokenStream {
        match expr {
            PExpr::Var(s) => {
                let (name, span) = (slot(*s), slot_span(vars, *s));
                match (holds_shared(vars, *s), is_shared(ty)) {
                    (true, false) => self.value(vars, expr),
                    (false, true) => quote_spanned!(span=> <#ty as __Stored>::copy_of(#name)),
                    _ => quote_spanned!(span=> <#ty as ::core::clone::Clone>::clone(#name)),
                }
            }
            PExpr::Rust(rust) if let Some(stored) = self.stored_value(vars, rust, ty) => stored,
            _ if is_shared(ty) => {
                let (value, declared) = (self.value(vars, expr), user_ty(ty.clone()));
                quote!({ let __value: #declared = #value; <#ty as __Stored>::from_user(__value) })
            }
            _ => self.value(vars, expr),
        }
    }

    /// The value of an expression that only selects a value of the shared type `ty`, which then needs no conversion.
    fn stored_value(&self, vars: &[Variable], rust: &RustExpr, ty: &TokenStream) -> Option<TokenStream> {
        let is_same = |other: &&TokenStream| other.to_string() == ty.to_string();
        let variable = |word: &Ident| {
            let (_, s) = rust.expr.vars.iter().zip(&rust.vars).find(|(name, _)| *word == ident(name))?;
            shared_var(vars, *s).filter(is_same).map(|_| slot(*s))
        };
        let tokens = Vec::from_iter(rust.expr.tokens.stream().clone());
        let [TokenTree::Ident(receiver), dot, TokenTree::Ident(method), TokenTree::Group(args)] = &tokens[..]
        else {
            return None;
        };
        match (&*method.to_string(), &Vec::from_iter(args.stream())[..], &rust.holes[..]) {
            _ if !is_punct(Some(dot), '.') => None,
            ("min" | "max", [TokenTree::Ident(other)], []) => {
                let (a, b) = (variable(receiver)?, variable(other)?);
                Some(quote!(<#ty as ::core::clone::Clone>::clone(::core::cmp::Ord::#method(#a, #b))))
            }
            ("unwrap_or_default", [], [Hole::Lookup { rel, index, key }]) if receiver == "__hole0" => {
                self.shared_column(*rel, key.len()).filter(is_same)?;
                let found = (self.rel(*rel).columns.len() == key.len() + 1)
                    .then(|| self.lookup(vars, *rel, *index, key, Some(ty)))?;
                Some(quote!((#found).unwrap_or_default()))
            }
            _ => None,
        }
    }

    /// The items of a `for`. A lazy iterator is collected at once, because it may borrow locals of its expression.
    pub fn items(&self, vars: &[Variable], expr: &PExpr) -> TokenStream {
        match expr {
            PExpr::Rust(rust) => self.rust(vars, rust, arith::is_lazy(rust.expr.tokens.stream())),
            PExpr::Var(s) if holds_shared(vars, *s) => {
                let name = slot(*s);
                quote!(__Stored::view(#name).iter().cloned())
            }
            _ => self.value(vars, expr),
        }
    }

    fn rust(&self, vars: &[Variable], rust: &RustExpr, collect: bool) -> TokenStream {
        let RustExpr { expr, vars: slots, holes, early, stops } = rust;
        let mut tokens = whole(expr.tokens.stream());
        let params = copies(self.protocol, &tokens);
        if slots.is_empty() && holes.is_empty() && params.is_empty() && !may_fail(&tokens) {
            return tokens;
        }
        tokens = compare_stored(&tokens, &|word| {
            let (_, s) = expr.vars.iter().zip(slots).find(|(name, _)| *word == ident(name))?;
            Some((slot(*s), shared_var(vars, *s)?.to_string()))
        });
        let (mut views, mut used) = (Vec::new(), BTreeSet::new());
        idents(&tokens, &mut used);
        let binds = expr.vars.iter().zip(slots).map(|(name, s)| {
            if holds_shared(vars, *s) && !used.contains(name) && !used.contains(&format!("r#{name}")) {
                return quote!();
            }
            let (mut local, variable) = (slot(*s), ident(name));
            let Some(borrowed) = borrowed(&tokens, name) else {
                let value = user_value(vars, *s);
                return quote!(let #variable = #value;);
            };
            tokens = borrowed;
            if holds_shared(vars, *s) {
                let view = self.fresh("view");
                views.push((std::mem::replace(&mut local, view.clone()), view));
            }
            quote!(let #variable = #local;)
        });
        let binds: Vec<_> = binds.collect();
        let holes = holes.iter().enumerate().map(|(i, hole)| {
            let name = format_ident!("__hole{i}");
            let value = self.hole(vars, expr, i, hole);
            quote!(let #name = #value;)
        });
        let holes: Vec<_> = holes.collect();
        let place = begin(expr.tokens.stream());
        // Initial values of variables are constants, and belong to no match.
        let lost =
            if may_fail(&tokens) { self.abandon_match(!early, stops.then_some(expr.leaf)) } else { quote!() };
        let guarded = if lost.is_empty() { None } else { arith::guarded(&tokens, &lost) };
        // Evaluate holes first, because their lookups may use names that the bindings shadow.
        let value = |tokens: TokenStream| {
            let tokens = if collect { arith::collected(tokens) } else { tokens };
            block(quote!(#(#holes)* #params #(#binds)* #tokens), place)
        };
        let value = match guarded {
            None => value(tokens),
            Some(tokens) => arith::watched(value(tokens), place, &lost),
        };
        // A `match` keeps each view alive until the end of the statement, since the items of a `for` may borrow it.
        views.iter().fold(
            value,
            |value, (shared, view)| quote_spanned!(place=> (match &*__Stored::view(#shared) { #view => #value })),
        )
    }

    fn hole(&self, vars: &[Variable], expr: &ir::Expr, number: usize, hole: &Hole) -> TokenStream {
        let (leaf, number) = (expr.leaf.0, number as u64);
        let feed = |binding: &[Slot]| {
            let feeds = binding.iter().map(|s| {
                let name = slot(*s);
                quote!(__core::data::Data::stable_hash(#name, __h);)
            });
            quote!(|__h: &mut __core::data::StableHasher| { #(#feeds)* let _ = __h; })
        };
        match hole {
            Hole::Slot(s) => user_value(vars, *s),
            Hole::NowMs => quote!(__args.now_ms),
            Hole::Random { binding } => {
                let feed = feed(binding);
                quote!(__core::code::random(__args.seed, #leaf, #number, #feed))
            }
            Hole::Unique { binding, route, fresh } => {
                let feed = feed(binding);
                let route = match route {
                    Some(s) => {
                        let name = slot(*s);
                        quote!(__core::data::Data::route(#name))
                    }
                    None => quote!(0),
                };
                if *fresh {
                    return quote!(self.__minter.unique(#leaf, #number, #route, #feed));
                }
                // The binding may recur in this tick, and must then get the same id.
                quote!(self.__minter.unique_again(#leaf, #number, #route, #feed))
            }
            Hole::Lookup { rel, index, key } => self.lookup(vars, *rel, *index, key, None),
        }
    }

    /// Generates the lookup `r[k]` in an event rule. With `stored`, its only value column keeps that shared type.
    fn lookup(
        &self,
        vars: &[Variable],
        rel: RelIx,
        index: IndexIx,
        key: &[PExpr],
        stored: Option<&TokenStream>,
    ) -> TokenStream {
        let relation = self.rel(rel);
        let n = relation.key.or(relation.checked_key).expect("look-ups are keyed");
        let label = self.label();
        let ty = stored.cloned().unwrap_or_else(|| self.value_ty(rel));
        let mut prelude = quote!();
        let known: Vec<(usize, TokenStream)> = key
            .iter()
            .enumerate()
            .map(|(column, expr)| {
                let (before, reference) = self.reference(vars, expr, self.shared_column(rel, column));
                prelude.extend(before);
                (column, reference)
            })
            .collect();
        let rows = self.candidates(rel, Version::Now, index, &known);
        let values: Vec<_> = (n..relation.columns.len())
            .map(|c| user_clone(&rows.columns[c], self.is_shared(rel, c) && stored.is_none()))
            .collect();
        let value = if let [one] = &values[..] { one.clone() } else { quote!((#(#values),*)) };
        let found = quote!(break #label Some(#value););
        let filtered = rows.filtered(&known, found);
        let looped = rows.open(filtered);
        quote!({ #prelude let __found: ::core::option::Option<#ty> = #label: { #looped ::core::option::Option::None }; __found })
    }

    /// A new label for a block.
    pub fn label(&self) -> syn::Lifetime {
        syn::Lifetime::new(&format!("'{}", self.fresh("f")), Span::call_site())
    }

    /// A row of expressions for a relation.
    pub fn row(&self, vars: &[Variable], rel: RelIx, args: &[PExpr]) -> TokenStream {
        let relation = self.rel(rel);
        tuple(args.iter().zip(&relation.columns).map(|(arg, column)| {
            let ty = self.ty(column);
            self.value_as(vars, arg, &ty)
        }))
    }
}

/// Parenthesises an expression if it needs that at the end of a block. There, Rust would parse `match x { … } && y` as
/// a statement followed by `&& y`.
pub fn whole(tokens: &TokenStream) -> TokenStream {
    let needs_parentheses = match tokens.clone().into_iter().next() {
        Some(TokenTree::Ident(word)) => word == "if" || word == "match",
        first => matches!(first, Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Brace),
    };
    if needs_parentheses { quote_spanned!(begin(tokens)=> (#tokens)) } else { tokens.clone() }
}

/// Generates statements that clone the params that an expression consumes, since it runs for many rows and later
/// expressions need them too.
pub fn copies(protocol: &ir::Protocol, tokens: &TokenStream) -> TokenStream {
    fn consumes(tokens: &TokenStream, name: &str) -> bool {
        // Other methods are assumed to borrow, because a clone for each row may be expensive.
        const TAKE: [&str; 5] = ["into", "unwrap", "map", "and_then", "is_some_and"];
        let all = Vec::from_iter(tokens.clone());
        let compares = |at: usize| is_pair(&all, at, ['=', '=']) || is_pair(&all, at, ['!', '=']);
        all.iter().enumerate().any(|(at, token)| match (token, &all[at + 1..]) {
            (TokenTree::Group(group), _) => consumes(&group.stream(), name),
            _ if !is_word(Some(token), name) || is_member(&all, at) => false,
            (_, [dot, TokenTree::Ident(method), TokenTree::Group(_), ..]) if is_punct(Some(dot), '.') => {
                TAKE.iter().any(|first| method.to_string().starts_with(first))
            }
            (_, [TokenTree::Group(index), ..]) if index.delimiter() == Delimiter::Bracket => false,
            (_, behind) => {
                let is_borrowed = is_punct(all[..at].last(), '&') || is_punct(behind.first(), '.');
                !(is_borrowed || compares(at + 1) || at > 1 && compares(at - 2))
            }
        })
    }
    let is_copy = |ty: &str| INTEGERS.contains(&ty) || ty == "bool" || ty == "Duration";
    let all =
        protocol.params.iter().filter(|p| !is_copy(&p.ty.stream().to_string()) && consumes(tokens, &p.name));
    let names = all.map(|param| ident(&param.name));
    quote!(#(let #names = ::core::clone::Clone::clone(&#names);)*)
}

/// Whether the tokens after a variable call a method that takes `&self` by convention, on the variable or on one of its
/// fields.
fn only_reads(behind: &[TokenTree]) -> bool {
    const READ: [&str; 12] = [
        "as_ref",
        "len",
        "is_empty",
        "iter",
        "contains",
        "contains_key",
        "starts_with",
        "ends_with",
        "is_some",
        "is_none",
        "is_ok",
        "is_err",
    ];
    match behind {
        [dot, ..] if !is_punct(Some(dot), '.') => false,
        [_, TokenTree::Ident(method), TokenTree::Group(args), ..]
            if args.delimiter() == Delimiter::Parenthesis =>
        {
            READ.iter().any(|known| method == known)
        }
        [_, TokenTree::Ident(_) | TokenTree::Literal(_), rest @ ..] => only_reads(rest),
        _ => false,
    }
}

/// If every use of the variable is an argument `&x` or [only reads](only_reads) it, a reference can replace the clone:
/// returns the tokens without those `&`. Otherwise returns `None`.
fn borrowed(tokens: &TokenStream, name: &str) -> Option<TokenStream> {
    let all: Vec<TokenTree> = tokens.clone().into_iter().collect();
    let is = |at: usize, sign: char| matches!(all.get(at), Some(TokenTree::Punct(p)) if p.as_char() == sign);
    let mut out = Vec::new();
    let mut at = 0;
    while let Some(token) = all.get(at) {
        match token {
            // `f(&x)`, `(&x, ..)`: the argument is exactly `&x`.
            TokenTree::Punct(p) if p.as_char() == '&' => {
                let alone = at == 0 || is(at - 1, ',');
                let ends = at + 2 >= all.len() || is(at + 2, ',');
                let of = matches!(all.get(at + 1), Some(TokenTree::Ident(i)) if i == name);
                at += usize::from(of && alone && ends);
                out.push(all[at].clone());
            }
            TokenTree::Ident(i) if i == name && !only_reads(&all[at + 1..]) => return None,
            // A macro may use the variable in any way.
            TokenTree::Ident(_)
                if is(at + 1, '!') && matches!(all.get(at + 2), Some(TokenTree::Group(_))) =>
            {
                return None;
            }
            TokenTree::Group(group) => {
                let mut inner = Group::new(group.delimiter(), borrowed(&group.stream(), name)?);
                inner.set_span(group.span());
                out.push(TokenTree::Group(inner));
            }
            other => out.push(other.clone()),
        }
        at += 1;
    }
    Some(out.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_param_is_cloned_only_where_it_is_consumed() {
        let protocol = anabranch_lang::reparse("protocol p; role a; param w: Vec<u64>;").unwrap();
        let is_cloned = |text: &str| !copies(&protocol, &text.parse().unwrap()).is_empty();
        assert!(["w", "f(w, 1)", "w.into_iter()", "match w { _ => 1 }"].into_iter().all(is_cloned));
        assert!(
            !["w[i]", "f(&w.all)", "f(&w)", "w.binary_search(&x)", "x == w", "x.w"]
                .into_iter()
                .any(is_cloned)
        );
    }

    #[test]
    fn shared_variables_of_one_type_are_compared_as_stored() {
        // Variables have the type of their first letter, and `n` is not shared.
        let stored = |name: &Ident| {
            (name != "n").then(|| (format_ident!("_{name}"), name.to_string()[..1].to_owned()))
        };
        let compared =
            |text: &str| compare_stored(&text.parse().unwrap(), &stored).to_string().replace(' ', "");
        assert_eq!(compared("a1 > a2 && (f(a1) || a1 <= a3)"), "_a1>_a2&&(f(a1)||_a1<=_a3)");
        for same in ["a1<b", "a1==n", "a1+a2", "a1<a2.0", "*a1==a2", "f(a1<a2)", "(|a1|n&&a1<a2)", "{a1<a2}"]
        {
            assert_eq!(compared(same), same);
        }
    }

    #[test]
    fn arguments_by_reference_are_not_copied() {
        let borrowed = |text: &str| {
            let tokens: TokenStream = text.parse().expect("tokens");
            borrowed(&tokens, "x").map(|t| t.to_string().replace(' ', ""))
        };
        assert_eq!(borrowed("f(&x)").as_deref(), Some("f(x)"));
        assert_eq!(borrowed("a.f(1, &x, &x) && g(&y)").as_deref(), Some("a.f(1,x,x)&&g(&y)"));
        assert_eq!(borrowed("x.as_ref().map(f)").as_deref(), Some("x.as_ref().map(f)"));
        for same in ["!x.is_empty()&&x.len()!=y", "x.1.names.contains(&y)", "f(&x.len())"] {
            assert_eq!(borrowed(same).as_deref(), Some(same));
        }
        for other in [
            "f(x)",
            "x.0",
            "x.len",
            "x.f().len()",
            "x..y.len()",
            "f(|x| x.len())",
            "f(&x[1])",
            "&x == y",
            "f(&mut x)",
            "x",
            "f(&x) + x",
            "h!(&x)",
            "f(&&x)",
        ] {
            assert_eq!(borrowed(other), None, "{other}");
        }
    }
}
