//! Generates the code for `routed ..`, which selects the partition of a message, a request or a table row.

use super::arith;
use super::context::Cx;
use crate::analysis::shared::{holds_shared, is_shared, shared_ty};
use crate::tokens::{begin, block, ident, slot};
use anabranch_lang::expr::idents;
use anabranch_lang::ir::{Expr, RelId, Relation, Routing, Tokens};
use anabranch_lang::plan::{PExpr, Variable};
use proc_macro2::{Ident, TokenStream};
use quote::{ToTokens, format_ident, quote};
use std::collections::BTreeSet;

/// The parts of a send: the statements before the call, the function to call, and its extra argument.
type Call = (TokenStream, Ident, TokenStream);

/// A reference to a column, and whether it is [shared](crate::analysis::shared).
type Column = (TokenStream, bool);

/// The columns of `__row`, which has these types.
pub(crate) fn row_columns(types: &[TokenStream]) -> Vec<Column> {
    let column = |(i, ty)| {
        let i = syn::Index::from(i);
        (quote!((&__row.#i)), is_shared(ty))
    };
    types.iter().enumerate().map(column).collect()
}

/// The columns of a message that is encoded without building a row.
pub(crate) fn sent_columns(vars: &[Variable], args: &[PExpr]) -> Vec<Column> {
    args.iter()
        .enumerate()
        .map(|(i, arg)| match arg {
            PExpr::Var(s) => {
                let name = slot(*s);
                (quote!(#name), holds_shared(vars, *s))
            }
            _ => {
                let name = format_ident!("__a{i}");
                (quote!((&#name)), false)
            }
        })
        .collect()
}

impl Cx<'_> {
    /// The call that sends a message to the instance `__to`, with all arguments that name the receiver.
    pub fn one(&self, rel: RelId, columns: &[Column], encoded: Option<&Ident>) -> Call {
        let (hash, send, by) = self.call(rel, columns, ["send", "send_routed", "send_every"]);
        let role = self.protocol.relation(rel).role.expect("messages reach a role");
        let route = format_ident!("__route_{}", role.index());
        match encoded.filter(|_| send != "send_every") {
            Some(encoded) => {
                let node = if by.is_empty() { quote!(node) } else { quote!(partition) };
                (hash, format_ident!("send_same"), quote!(self.#route.#node(__to.index, #by), &mut #encoded,))
            }
            None => (hash, send, quote!(self.#route, __to.index, #by)),
        }
    }
    /// The call that sends a message to all instances.
    pub fn every(&self, rel: RelId, columns: &[Column]) -> Call {
        self.call(rel, columns, ["broadcast", "broadcast_routed", "broadcast_every"])
    }
    fn call(&self, rel: RelId, columns: &[Column], [plain, routed, every]: [&str; 3]) -> Call {
        let message = self.protocol.relation(rel);
        match &message.routing {
            None if self.protocol.is_sharded() => {
                (quote!(), format_ident!("{routed}"), quote!(u64::from(self.__partition),))
            }
            None => (quote!(), format_ident!("{plain}"), quote!()),
            Some(Routing::All) => (quote!(), format_ident!("{every}"), quote!()),
            Some(routing) => {
                let value = value(routing, message, columns, &quote!());
                (quote!(let __by: u64 = #value;), format_ident!("{routed}"), quote!(__by,))
            }
        }
    }
}

/// The routing value of a row as `u64`, given references to its columns. `check` may inspect a computed key, `__value`.
fn value(routing: &Routing, relation: &Relation, columns: &[Column], check: &TokenStream) -> TokenStream {
    let (e, number) = match routing {
        Routing::By(e) => (e, false),
        Routing::To(e) => (e, true),
        Routing::All | Routing::Own => return quote!(0u64),
    };
    let of = |name: &String| relation.columns.iter().position(|c| c.name == *name);
    if let (Some(column), false) = (e.var.as_ref().and_then(of), number) {
        let ((column, is_shared), ty) = (&columns[column], &relation.columns[column].ty);
        let ty = if *is_shared { shared_ty(ty) } else { ty.stream().clone() };
        return quote!(u64::from(<#ty as __core::data::Data>::route(#column)));
    }
    let binds = relation.columns.iter().zip(columns).filter(|(c, _)| e.vars.contains(&c.name)).map(
        |(c, (at, is_shared))| {
            let (name, ty) = (ident(&c.name), c.ty.stream());
            match is_shared {
                true => quote!(let #name: #ty = __Stored::to_user(#at);),
                false => quote!(let #name: #ty = <#ty as ::core::clone::Clone>::clone(#at);),
            }
        },
    );
    // An arithmetic error routes by 0, wherever the routing is computed.
    let lost = quote!(break '__by 0;);
    let tokens = match arith::guarded(e.tokens.stream(), &lost) {
        Some(tokens) => {
            let place = begin(&tokens);
            arith::watched(block(apart(&tokens, &e.vars), place), place, &lost)
        }
        None => apart(e.tokens.stream(), &e.vars),
    };
    match number {
        true => quote!('__by: { #(#binds)* let __number: u64 = { #tokens }; __number }),
        false => {
            quote!('__by: { #(#binds)* let __value = { #tokens }; #check u64::from(__core::data::Data::route(&__value)) })
        }
    }
}

/// Gives each field of a tuple expression its own clones of the columns that later fields also use. The rewriter builds
/// such tuples from expressions that may each consume their variables.
pub fn apart(tokens: &TokenStream, columns: &[String]) -> TokenStream {
    let Ok(syn::Expr::Tuple(tuple)) = syn::parse2::<syn::Expr>(tokens.clone()) else {
        return tokens.clone();
    };
    let mut parts: Vec<TokenStream> = tuple.elems.iter().map(|part| part.to_token_stream()).collect();
    let mut later: BTreeSet<String> = BTreeSet::new();
    for part in parts.iter_mut().rev() {
        let mut named: BTreeSet<String> = BTreeSet::new();
        idents(part, &mut named);
        let shared: Vec<Ident> =
            columns.iter().filter(|c| named.contains(*c) && later.contains(*c)).map(|c| ident(c)).collect();
        let inner = apart(part, columns);
        *part = if shared.is_empty() {
            inner
        } else {
            quote!({ #(let #shared = ::core::clone::Clone::clone(&#shared);)* (#inner) })
        };
        later.extend(named);
    }
    crate::tokens::tuple(parts)
}

/// A request's routing as `Option<RequestRoute>`. In a sharded protocol, a computed key of `None` has no route.
pub fn request(relation: &Relation, is_sharded: bool) -> TokenStream {
    let Some(routing) = &relation.routing else { return quote!(None) };
    let names: Vec<_> = (0..relation.columns.len()).map(|i| format_ident!("__c{i}")).collect();
    let types = relation.columns.iter().map(|c| c.ty.stream()).skip(1);
    let (first, rest) = names.split_first().expect("a request has its `req`");
    let columns: Vec<_> = names.iter().map(|name| (quote!((&#name)), false)).collect();
    let check = is_sharded.then(|| {
        quote! {{
            #[allow(unused_imports)]
            use __core::code::AnyKey as _;
            if __core::code::Key(&__value).is_missing() { return None; }
        }}
    });
    let value = value(routing, relation, &columns, &quote!(#check));
    quote!(Some({
        fn __route(#first: __core::id::Req, __input: &mut __core::wire::Reader<'_>) -> Option<u64> {
            #(let #rest = <#types as __core::data::Data>::decode(__input).ok()?;)*
            Some(#value)
        }
        __route
    }))
}

/// A table's routing.
pub fn table(relation: &Relation) -> TokenStream {
    match &relation.routing {
        None | Some(Routing::Own) => quote!(__core::node::TableRouting::Undeclared),
        Some(Routing::All) => quote!(__core::node::TableRouting::All),
        Some(routing) => {
            let route = row_route(routing, relation);
            quote!(__core::node::TableRouting::By(#route))
        }
    }
}

/// A table's equations. Each is evaluated like `routed to u64::from(..)`, so one with an arithmetic error does not hold.
pub fn equations(relation: &Relation) -> TokenStream {
    let all = relation.equations.iter().map(|e| {
        let (condition, text) = (e.tokens.stream(), anabranch_lang::print::expr_text(e));
        let tokens = Tokens::new(quote!(<u64 as ::core::convert::From<bool>>::from(#condition)));
        let value = row_route(&Routing::To(Expr { tokens, var: None, ..e.clone() }), relation);
        quote!(__core::node::Equation { text: #text, value: #value })
    });
    quote!(&[#(#all),*])
}

/// A routing as a `RowRoute`.
fn row_route(routing: &Routing, relation: &Relation) -> TokenStream {
    let names: Vec<_> = (0..relation.columns.len()).map(|i| format_ident!("__c{i}")).collect();
    let types = relation.columns.iter().map(|c| c.ty.stream());
    let (columns, at): (Vec<_>, Vec<_>) =
        names.iter().enumerate().map(|(i, n)| ((quote!((&#n)), false), i)).unzip();
    let (value, n) = (value(routing, relation, &columns, &quote!()), names.len());
    quote!({
        fn __route(__row: &__core::value::Value) -> Option<u64> {
            let __items = __core::code::items(__row, #n)?;
            #(let #names = <#types as __core::data::Data>::from_value(&__items[#at])?;)*
            Some(#value)
        }
        __route
    })
}
