//! Generates thunks: each Rust expression and pattern of the protocol becomes a function over type-erased values.
//!
//! A macro cannot see types, so a variable gets its type from a *witness*, a closure that is never called (see `pin`).
//! The witness names the type of the variable's column, or repeats the expression of its `let`.

use super::arith;
use super::expr::whole;
use super::routing::apart;
use crate::tokens::{begin, blamed, block, distinct, ident, name_of};
use anabranch_lang::expr::idents;
use anabranch_lang::ir::{
    AggregateFn as F, Atom, Expr, Head, Hole, LeafId, Literal, NestedPattern, Pattern, Protocol, RelId,
    RelationKind, RoleId, Routing, Tokens, Var,
};
use anabranch_lang::plan::lower::translate::owned_text;
use anabranch_lang::resolve::typed::{Known, Vars, arguments, typed};
use anabranch_lang::resolve::types::INTEGERS;
use proc_macro2::{TokenStream, TokenTree};
use quote::{format_ident, quote, quote_spanned};
use std::collections::{BTreeMap, BTreeSet};

struct Walk<'a> {
    protocol: &'a Protocol,
    role: Option<RoleId>,
    /// The witness of each variable: a closure body of type `Option<T>`.
    scope: BTreeMap<String, TokenStream>,
    /// The types of the current rule's variables.
    types: Vars,
    /// Types of the arguments of aggregates, as the plan has them.
    args: BTreeMap<LeafId, Tokens>,
    /// Witnesses for the arguments of aggregates in properties, whose variables leave `scope` after the aggregate.
    inner: BTreeMap<LeafId, TokenStream>,
    /// Statements that compile only if each variable of a property has one type. For rules, the node's code checks
    /// this.
    joins: Vec<TokenStream>,
    /// The bodies of thunks, each with the leaves that share it. Most bodies are shared by many leaves.
    evals: Vec<(Vec<u32>, TokenStream)>,
    /// Positions in `evals`, by the text of the body.
    known: BTreeMap<String, usize>,
    matches: Vec<TokenStream>,
    done: BTreeSet<u32>,
    /// Whether the expression is a routing.
    routes: bool,
}

/// Generates the module `__leaves`.
pub fn leaves(protocol: &Protocol) -> TokenStream {
    let typed = typed(protocol);
    let mut walk = Walk {
        routes: false,
        protocol,
        role: None,
        scope: BTreeMap::new(),
        types: Vars::new(),
        args: typed.args,
        inner: BTreeMap::new(),
        joins: Vec::new(),
        evals: Vec::new(),
        known: BTreeMap::new(),
        matches: Vec::new(),
        done: BTreeSet::new(),
    };
    for (relation, types) in protocol.relations.iter().zip(typed.relations) {
        (walk.role, walk.types) = (relation.role, types);
        walk.scope.clear();
        match &relation.kind {
            RelationKind::Var(Some(first)) => {
                let types: Vec<_> = relation.columns.iter().map(|c| c.ty.stream()).collect();
                let ty = if let [one] = &types[..] { quote!(#one) } else { quote!((#(#types),*)) };
                walk.expr(first, Some(ty));
            }
            RelationKind::Timer(timer) => walk.body(&timer.rows),
            _ => {}
        }
        let routing = match &relation.routing {
            Some(Routing::By(e)) => Some((e, None)),
            Some(Routing::To(e)) => Some((e, Some(quote!(u64)))),
            _ => None,
        };
        for (e, ty) in routing.into_iter().chain(relation.equations.iter().map(|e| (e, Some(quote!(bool))))) {
            walk.role = None;
            for column in &relation.columns {
                let ty = column.ty.stream();
                walk.scope.insert(column.name.clone(), quote!(None::<#ty>));
            }
            walk.routes = true;
            walk.expr(e, ty);
            walk.routes = false;
        }
    }
    for (rule, types) in protocol.rules.iter().zip(typed.rules) {
        (walk.role, walk.types) = (Some(rule.role), types);
        // The plan annotates the types of aggregated variables, so treat them as certain.
        for name in arguments(&rule.head).into_iter().filter_map(|arg| arg.var.as_ref()) {
            walk.types
                .get_mut(name)
                .into_iter()
                .filter(|t| t.known == Known::Guessed)
                .for_each(|t| t.known = Known::Sure);
        }
        walk.scope.clear();
        walk.body(&rule.body);
        walk.head(&rule.head);
    }
    walk.types.clear();
    for invariant in &protocol.invariants {
        walk.role = None;
        walk.scope.clear();
        walk.body(&invariant.body);
        invariant.args.iter().for_each(|e| walk.expr(e, None));
    }
    let Walk { evals, matches, joins, .. } = &walk;
    // One function per thunk, because a single large function takes far longer to optimise.
    let evals = evals.iter().map(|(leaves, body)| {
        quote!(#(#leaves)|* => {
            #[inline(never)]
            fn __eval(__values: &[__core::value::Value], __env: &__core::node::Env, __error: &::core::cell::Cell<__core::arith::Error>)
                -> ::core::option::Option<__core::value::Value> #body
            __eval(__values, __env, __error)
        })
    });
    let machines = protocol.machines.iter().enumerate().map(|(i, m)| {
        let (i, ty) = (i as u32, m.implementation.stream());
        let machine = quote!(#i => Some(::std::boxed::Box::new(__core::machine::Erased(<#ty as ::core::default::Default>::default()))),);
        blamed(machine, name_of(ty))
    });
    quote! {
        #[allow(unused, clippy::all)]
        mod __leaves {
            use super::*;
            pub(crate) struct __Leaves;
            impl __core::node::Leaves for __Leaves {
                fn eval(&self, __leaf: u32, __values: &[__core::value::Value], __env: &__core::node::Env)
                    -> ::core::result::Result<__core::value::Value, __core::arith::Error>
                {
                    // A sum that does not fit its type fails without a check.
                    let __error = &::core::cell::Cell::new(__core::arith::Error::Overflow);
                    let __eval = || -> ::core::option::Option<__core::value::Value> {
                        #(#joins)*
                        match __leaf {
                            #(#evals)*
                            _ => None,
                        }
                    };
                    __eval().ok_or_else(|| __error.get())
                }
                fn matches(&self, __leaf: u32, __value: &__core::value::Value, __env: &__core::node::Env)
                    -> ::core::option::Option<::core::option::Option<::std::vec::Vec<__core::value::Value>>>
                {
                    match __leaf {
                        #(#matches)*
                        _ => None,
                    }
                }
                fn machine(&self, __machine: u32) -> ::core::option::Option<::std::boxed::Box<dyn __core::machine::ErasedMachine>> {
                    match __machine {
                        #(#machines)*
                        _ => None,
                    }
                }
            }
        }
    }
}

/// Converts `__values[at]` to the type of `witness`. Most witnesses are `None::<T>`, and need no closure.
fn pinned(witness: &TokenStream, at: usize) -> TokenStream {
    let mut tokens = witness.clone().into_iter();
    match tokens.next().is_some_and(|first| matches!(first, TokenTree::Ident(name) if name == "None")) {
        true => quote_spanned!(begin(witness)=> __core::code::typed #(#tokens)* (__values.get(#at))),
        false => quote_spanned!(begin(witness)=> __core::code::pin(|| #witness, __values.get(#at))),
    }
}

impl Walk<'_> {
    /// Declares the locals that `tokens` use from the environment: `me`, `partition`, parameters and roles.
    fn environment(&self, tokens: &TokenStream) -> TokenStream {
        let mut used = BTreeSet::new();
        idents(tokens, &mut used);
        let mut out = quote!();
        if let (true, Some(role)) = (used.contains("me"), self.role) {
            let role = ident(&self.protocol.role(role).name);
            out.extend(
                quote!(let me = <#role as __core::data::Address>::from_index(__env.position.instance);),
            );
        }
        for param in self.protocol.params.iter().filter(|p| used.contains(&p.name)) {
            let (name, text, ty) = (ident(&param.name), &param.name, param.ty.stream());
            out.extend(quote!(let #name = __core::code::typed::<#ty>(__env.params.get(#text))?;));
        }
        if used.contains("partition") && self.role.is_some() {
            out.extend(quote!(let partition = u64::from(__env.position.partition);));
        }
        for (i, role) in self.protocol.roles.iter().enumerate().filter(|(_, r)| used.contains(&r.name)) {
            let (name, number) = (ident(&role.name), i as u16);
            out.extend(
                quote!(let #name = __core::code::Instances::<#name>::of_layout(&__env.layout, #number);),
            );
        }
        out
    }
    fn column_ty(&self, rel: RelId, column: usize) -> TokenStream {
        self.protocol.relation(rel).columns[column].ty.stream().clone()
    }

    /// The type of an expression's value as a closure body of type `Option<T>`.
    fn witness(&self, e: &Expr) -> TokenStream {
        if let Some(bound) = e.var.as_ref().and_then(|v| self.scope.get(v)) {
            return bound.clone();
        }
        let tokens = &whole(e.tokens.stream());
        let environment = self.environment(tokens);
        let vars = e.vars.iter().map(|v| {
            let (name, witness) = (ident(v), self.scope.get(v).cloned().unwrap_or_else(|| quote!(None)));
            quote_spanned!(begin(&witness)=> let #name = (|| #witness)()?;)
        });
        let holes = e.holes.iter().enumerate().map(|(i, h)| {
            let (name, witness) = (format_ident!("__hole{i}"), self.hole(h));
            quote!(let #name = (|| #witness)()?;)
        });
        quote!({ #environment #(#holes)* #(#vars)* Some({ #tokens }) })
    }
    /// The type of an aggregate's argument, if it is an integer type. Without an annotation, rustc might infer `i32`.
    fn integer(&self, arg: &Expr) -> Option<TokenStream> {
        self.args
            .get(&arg.leaf)
            .map(|ty| ty.stream().clone())
            .filter(|ty| INTEGERS.contains(&ty.to_string().as_str()))
    }
    fn argument(&self, arg: &Expr) -> TokenStream {
        let known = self.integer(arg).map(|ty| quote!(None::<#ty>)).or(self.inner.get(&arg.leaf).cloned());
        known.unwrap_or_else(|| self.witness(arg))
    }
    fn hole(&self, hole: &Hole) -> TokenStream {
        match hole {
            Hole::Lookup { rel, .. } => {
                let relation = self.protocol.relation(*rel);
                let types: Vec<_> =
                    relation.columns[relation.key.unwrap_or(0)..].iter().map(|c| c.ty.stream()).collect();
                let ty = if let [one] = &types[..] { quote!(#one) } else { quote!((#(#types),*)) };
                quote!(None::<Option<#ty>>)
            }
            Hole::Aggregate(a) => match a.function {
                F::Count | F::CountDistinct | F::Index | F::IndexBy => quote!(None::<u64>),
                F::Sum | F::Min | F::Max | F::Choose | F::FirstGap => self.argument(&a.args[0]),
                F::MinBy | F::MaxBy => self.argument(&a.args[1]),
                F::Collect | F::Least | F::Greatest => {
                    let item = self.argument(&a.args[a.args.len() - 1]);
                    quote!(Some(::std::vec![(|| #item)()?]))
                }
            },
            Hole::Unique => quote!(None::<__core::id::Id>),
            Hole::NowMs | Hole::Random => quote!(None::<u64>),
        }
    }

    /// Registers an expression.
    fn expr(&mut self, e: &Expr, expected: Option<TokenStream>) {
        self.expr_with(e, expected, false, None);
    }
    /// Registers an expression. `items` means that a `for` iterates over it. `fits` holds statements that constrain the
    /// type of `__value`, which is the expression's value or one of its items.
    fn expr_with(&mut self, e: &Expr, expected: Option<TokenStream>, items: bool, fits: Option<TokenStream>) {
        // A bare aggregate has the expected type, which rustc may need, as in `min(r.and(Err(e)))`.
        let given = expected.as_ref().filter(|_| e.tokens.stream().to_string() == "__hole0");
        let mut witnessed = None;
        for hole in &e.holes {
            match hole {
                Hole::Lookup { rel, args, .. } => {
                    for (i, arg) in args.iter().enumerate() {
                        let ty = self.column_ty(*rel, i);
                        self.expr(arg, Some(ty));
                    }
                }
                Hole::Aggregate(a) => {
                    let outside = (!a.over.is_empty()).then(|| self.scope.clone());
                    self.body(&a.over);
                    let picks = matches!(a.function, F::Min | F::Max | F::Choose | F::MinBy | F::MaxBy);
                    witnessed = given.filter(|_| picks);
                    for (i, arg) in a.args.iter().enumerate() {
                        let given = witnessed.filter(|_| i + 1 == a.args.len()).cloned();
                        self.expr(arg, given.or_else(|| self.integer(arg)));
                    }
                    if let Some(outside) = outside {
                        self.inner.extend(a.args.first().map(|arg| (arg.leaf, self.witness(arg))));
                        self.scope = outside;
                    }
                }
                _ => {}
            }
        }
        if !self.done.insert(e.leaf.0) {
            return;
        }
        let declared = expected.clone().map(anabranch_lang::ir::Tokens::new);
        let owned = declared.and_then(|ty| owned_text(self.protocol, e, &ty));
        let (leaf, tokens) = (e.leaf.0, &whole(owned.as_ref().unwrap_or(e).tokens.stream()));
        let lost = quote!({
            __error.set(__fault.error());
            return ::core::option::Option::None;
        });
        let lazy = items && arith::is_lazy(tokens);
        let parted = |tokens: TokenStream| if self.routes { apart(&tokens, &e.vars) } else { tokens };
        let guarded = arith::guarded(tokens, &lost).map(parted).map(|tokens| {
            let place = begin(&tokens);
            let tokens = if lazy { arith::collected(tokens) } else { tokens };
            arith::watched(block(tokens, place), place, &lost)
        });
        let environment = self.environment(tokens);
        let n = e.vars.len();
        let vars = e.vars.iter().enumerate().map(|(i, v)| {
            let (name, witness) = (ident(v), self.scope.get(v).cloned().unwrap_or_else(|| quote!(None)));
            let value = pinned(&witness, i);
            quote_spanned!(begin(&witness)=> let #name = #value?;)
        });
        let holes = e.holes.iter().enumerate().map(|(i, h)| {
            let witness = witnessed.map_or_else(|| self.hole(h), |ty| quote!(None::<#ty>));
            let (name, value) = (format_ident!("__hole{i}"), pinned(&witness, n + i));
            quote!(let #name = #value?;)
        });
        let tokens = &guarded.unwrap_or_else(|| parted(tokens.clone()));
        let value = match (&expected, items) {
            (_, true) => {
                let place = begin(tokens);
                let mut items = block(tokens.clone(), place);
                if let Some(fits) = fits {
                    items = quote_spanned!(place=> ::core::iter::IntoIterator::into_iter(#items).map(|__value| { #fits __value }));
                }
                let list = quote_spanned!(place=> __core::code::list(#items));
                quote!(Some(#list))
            }
            (Some(ty), _) => {
                quote!({ let __value: #ty = { #tokens }; Some(__core::data::Data::to_value(&__value)) })
            }
            (None, _) => {
                let erased =
                    quote_spanned!(begin(e.tokens.stream())=> __core::data::Data::to_value(&__value));
                quote!({ let __value = { #tokens }; #fits Some(#erased) })
            }
        };
        let body = quote!({ #environment #(#holes)* #(#vars)* #value });
        let place = *self.known.entry(body.to_string()).or_insert(self.evals.len());
        match self.evals.get_mut(place) {
            Some((leaves, _)) => leaves.push(leaf),
            None => self.evals.push((vec![leaf], body)),
        }
    }

    /// The type of a variable, if it is certain enough to be annotated, as in the node's code.
    fn sure(&self, name: &str) -> Option<&TokenStream> {
        self.types
            .get(name)
            .filter(|inferred| inferred.known == Known::Sure)
            .map(|inferred| inferred.ty.stream())
    }
    /// Statements that give `__value` the types of a pattern's variables.
    fn fits(&self, p: &Pattern) -> Option<TokenStream> {
        match p {
            Pattern::Var(v) => {
                self.sure(&v.name).map(|ty| quote_spanned!(v.place.0=> let _: &#ty = &__value;))
            }
            Pattern::Nested(nested) => {
                let (tokens, names) = distinct(nested);
                let typed = names.iter().zip(&nested.vars);
                let typed =
                    typed.filter_map(|(name, v)| self.sure(&v.name).map(|ty| quote!(let _: &#ty = #name;)));
                Some(quote!(if let #tokens = &__value { #(#typed)* }))
            }
            Pattern::Wild(_) | Pattern::Value(_) => None,
        }
    }

    fn bind(&mut self, pattern: &NestedPattern, witness: &TokenStream, var: &Var) {
        let ((tokens, _), local) = (distinct(pattern), ident(&var.name));
        // A variable that is already bound is only compared, and keeps its type.
        let entry = quote!({ #[allow(unreachable_patterns)] match (|| #witness)()? { #tokens => Some(#local), _ => None } });
        self.name(var, entry);
    }
    fn name(&mut self, Var { name, place }: &Var, witness: TokenStream) {
        let witness = self.sure(name).map_or(witness, |ty| quote!(None::<#ty>));
        if let (None, Some(first)) = (self.role, self.scope.get(name)) {
            self.joins.push(
                quote_spanned!(place.0=> let _ = || [(|| #first)().unwrap(), (|| #witness)().unwrap()];),
            );
        }
        self.scope.entry(name.to_string()).or_insert(witness);
    }

    /// Registers a pattern against values of a type, and binds its variables.
    fn pattern(&mut self, p: &Pattern, witness: TokenStream, ty: Option<TokenStream>) {
        match p {
            Pattern::Wild(_) => {}
            Pattern::Var(v) => self.name(v, witness),
            Pattern::Value(e) if ty.is_some() => self.expr(e, ty),
            Pattern::Value(e) if syn::parse2::<syn::LitStr>(e.tokens.stream().clone()).is_ok() => {
                self.expr(e, Some(quote!(String)))
            }
            Pattern::Value(e) => {
                let fits = quote!(let _ = || [(|| #witness)(), Some(::core::clone::Clone::clone(&__value))];);
                self.expr_with(e, None, false, Some(fits));
            }
            Pattern::Nested(nested) => {
                nested.vars.iter().for_each(|v| self.bind(nested, &witness, v));
                if !self.done.insert(nested.leaf.0) {
                    return;
                }
                let (leaf, (tokens, names)) = (nested.leaf.0, distinct(nested));
                let fits = self.fits(p);
                self.matches.push(quote!(#leaf => {
                    let __typed = __core::code::pin(|| #witness, Some(__value))?;
                    let __typed = { let __value = __typed; #fits __value };
                    #[allow(unreachable_patterns)]
                    match &__typed {
                        #tokens => Some(Some(::std::vec![#(__core::data::Data::to_value(#names)),*])),
                        _ => Some(None),
                    }
                }));
            }
        }
    }

    fn atom(&mut self, atom: &Atom) {
        for (i, p) in atom.args.iter().enumerate() {
            let ty = self.column_ty(atom.rel, i);
            self.pattern(p, quote!(None::<#ty>), Some(ty));
        }
        if let (Some(at), Some(role)) = (&atom.at, self.protocol.relation(atom.rel).role) {
            let ty = ident(&self.protocol.role(role).name);
            self.pattern(at, quote!(None::<#ty>), Some(quote!(#ty)));
        }
    }

    fn body(&mut self, body: &[Literal]) {
        // Atoms bind in any order. An expression uses the variables bound to its left.
        for literal in body {
            match literal {
                Literal::Atom(atom) => self.atom(atom),
                Literal::NewJoin(inner, _) => self.body(inner),
                Literal::If(e) => self.expr(e, Some(quote!(bool))),
                Literal::Let(p, e) => {
                    self.expr_with(e, None, false, self.fits(p));
                    let witness = self.witness(e);
                    self.pattern(p, witness, None);
                }
                Literal::For(p, e) => {
                    self.expr_with(e, None, true, self.fits(p));
                    let mut collected = e.clone();
                    if arith::is_lazy(e.tokens.stream()) {
                        collected.tokens = Tokens::new(arith::collected(collected.tokens.stream().clone()));
                    }
                    let items = self.witness(&collected);
                    let item = quote_spanned!(begin(e.tokens.stream())=> __core::code::item((|| #items)()?));
                    self.pattern(p, item, None);
                }
            }
        }
    }

    fn head(&mut self, head: &Head) {
        let columns = |walk: &Self, rel: RelId| -> Vec<TokenStream> {
            walk.protocol.relation(rel).columns.iter().map(|c| c.ty.stream().clone()).collect()
        };
        match head {
            Head::Now { rel, args } | Head::Next { rel, args } => {
                let types = columns(self, *rel);
                args.iter().zip(types).for_each(|(e, ty)| self.expr(e, Some(ty)));
            }
            Head::Delete { rel, args, .. } => {
                let types = columns(self, *rel);
                args.iter()
                    .zip(types)
                    .filter_map(|(e, ty)| Some((e.as_ref()?, ty)))
                    .for_each(|(e, ty)| self.expr(e, Some(ty)));
            }
            Head::Send { rel, args, to } => {
                let types = columns(self, *rel);
                args.iter().zip(types).for_each(|(e, ty)| self.expr(e, Some(ty)));
                let role = self.protocol.relation(*rel).role.expect("messages reach a role");
                let ty = ident(&self.protocol.role(role).name);
                self.expr(to, Some(quote!(#ty)));
            }
            Head::Reply { rel, req, args } => {
                self.expr(req, Some(quote!(__core::id::Req)));
                let RelationKind::Request(request) = &self.protocol.relation(*rel).kind else { return };
                let types: Vec<_> = request.reply.iter().map(|c| c.ty.stream().clone()).collect();
                args.iter().zip(types).for_each(|(e, ty)| self.expr(e, Some(ty)));
            }
            Head::Refuse { rel, req, error } => {
                self.expr(req, Some(quote!(__core::id::Req)));
                let RelationKind::Request(request) = &self.protocol.relation(*rel).kind else { return };
                let ty = request.error.as_ref().map(|t| t.stream().clone());
                self.expr(error, ty);
            }
            Head::Redirect { rel, req, to } => {
                self.expr(req, Some(quote!(__core::id::Req)));
                let role = self.protocol.relation(*rel).role.expect("requests reach a role");
                let ty = ident(&self.protocol.role(role).name);
                self.expr(to, Some(quote!(#ty)));
            }
            Head::Nothing => {}
        }
    }
}
