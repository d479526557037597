//! Code generation: translates a protocol's plans into Rust tokens.
//!
//! The result is one module with address types, a descriptor, a typed client and, in `__nodes`, a struct for each role
//! that implements the runtime's `Node`. Generated names begin with `__`, so that they cannot collide with the user's.
//! The user's expressions keep their spans.
//!
//! Generated code and the plan executor run the same plan, and differ only in implementation. Read [`storage`] first
//! (the choice of containers), then [`state`] (inserting and deleting rows), [`steps`] (phase C of a tick) and [`node`]
//! (phases A and B, timers, the trait).

mod access;
mod aggregate;
mod arith;
mod client;
mod computed;
mod context;
mod descriptor;
mod durability;
mod entry;
mod expr;
mod facts;
mod heads;
mod indexes;
mod joint;
mod leaves;
mod node;
mod pipeline;
mod probes;
mod routing;
mod shared;
mod sole;
mod state;
mod steps;
mod storage;

mod uses;

use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir::Protocol;
use anabranch_lang::plan::Col;
use anabranch_lang::plan::{Hole, Op, PExpr, Pipeline, RelIx, RolePlan, Start};
pub use entry::{generate, protocol};

use context::{Cx, ident};
use proc_macro2::TokenStream;
use quote::quote;

/// Options for code generation.
#[derive(Clone, Debug)]
pub struct Options {
    /// The path of the core crate as seen from the generated code.
    pub core: TokenStream,
    /// Whether to generate a typed client, which needs the runtime crate.
    pub client: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { core: quote!(::anabranch::core), client: true }
    }
}

/// Generates the module of `written`, given its expansion `protocol` and the plans of that.
fn module(
    written: &Protocol,
    protocol: &Protocol,
    plans: &[RolePlan],
    options: &Options,
    probes: Option<&probes::Written>,
) -> Result<TokenStream, Vec<Diagnostic>> {
    let core = &options.core;
    let mut nodes = quote!();
    let mut errors = Vec::new();
    for plan in plans {
        let families = shared::Family::shared_in(protocol, plan);
        let plan = shared::retyped(protocol, plan, &families);
        let mut cx = Cx::new(protocol, &plan);
        (cx.probes, cx.families) = (probes, families);
        nodes.extend(cx.node());
        errors.extend(cx.errors.into_inner());
    }
    if !errors.is_empty() {
        errors.dedup_by(|a, b| a.message == b.message);
        return Err(errors);
    }
    let name = ident(&protocol.name);
    let docs = &protocol.docs;
    let uses = protocol
        .uses
        .iter()
        .filter(|u| anabranch_lang::resolve::addressed(protocol, u).is_none())
        .map(|u| u.stream());
    let (types, params, rules) =
        (descriptor::types(protocol), descriptor::params(protocol), descriptor::rule_texts(protocol));
    let (descriptor, leaves) = (descriptor::descriptor(written, protocol), leaves::leaves(protocol));
    let client = if options.client { client::client(protocol) } else { quote!() };
    Ok(quote! {
        #(#[doc = #docs])*
        #[allow(
            unused, missing_docs, non_camel_case_types, non_snake_case, unreachable_patterns, irrefutable_let_patterns,
            non_shorthand_field_patterns,
            clippy::all, clippy::pedantic
        )]
        pub mod #name {
            use #core as __core;
            #[allow(unused_imports)]
            use #core::prelude::*;
            #[allow(unused_imports)]
            use #core::arith::{
                Checks as _, Passes as _, PassesToo as _, Powers as _, Reaches as _, Shifts as _,
            };
            #(#uses;)*
            #types
            #params
            #rules
            #descriptor
            #client
            #leaves
            mod __nodes {
                use super::*;
                use super::__core::tables::shared::{Shared as __Shared, Stored as __Stored};
                #nodes
            }
        }
    })
}

/// Generates a stub for a protocol that has errors. The stub declares the public names, so that code which uses them
/// causes no follow-on errors. `roles` pairs each role with the role that it is a part of, if any.
pub fn stub(name: &str, roles: &[(String, Option<String>)], options: &Options) -> TokenStream {
    let core = &options.core;
    let name = ident(name);
    let addresses = roles.iter().enumerate().map(|(i, (role, whole))| {
        let (ty, number) = (ident(role), proc_macro2::Literal::u16_unsuffixed(i as u16));
        match whole.as_ref().filter(|whole| *whole != role && roles.iter().any(|(r, _)| r == *whole)) {
            Some(whole) => {
                let whole = ident(whole);
                quote!(pub type #ty = #whole;)
            }
            None => quote!(#core::address!(#ty, #role, #number);),
        }
    });
    let client = match options.client {
        true => quote! {
            #[derive(Clone)]
            pub struct Client(pub ::anabranch::client::Client);
        },
        false => quote!(),
    };
    quote! {
        #[allow(unused, missing_docs)]
        pub mod #name {
            #(#addresses)*
            #client
            pub fn protocol() -> &'static dyn #core::node::Protocol {
                unreachable!("the program has mistakes")
            }
        }
    }
}

/// The relations that a pipeline probes, including lookups.
fn accesses(p: &Pipeline) -> impl Iterator<Item = RelIx> + '_ {
    let ops = || p.ops.iter().chain(p.tails.iter().flat_map(|t| &t.ops));
    let probed = ops().filter_map(|op| match op {
        Op::Probe(a) | Op::Absent(a) => Some(a.rel),
        Op::If(_) | Op::Let(..) | Op::For(..) => None,
    });
    let compared = |cols: &'_ [Col]| -> Vec<RelIx> {
        cols.iter()
            .filter_map(|c| if let Col::Check(e) = c { Some(e) } else { None })
            .flat_map(|e| looked_up([e]))
            .collect()
    };
    let mut out: Vec<RelIx> = probed.collect();
    if let Start::Rows { cols, .. } = &p.start {
        out.extend(compared(cols));
    }
    for op in ops() {
        match op {
            Op::Probe(a) | Op::Absent(a) => out.extend(compared(&a.cols)),
            Op::If(e) => out.extend(looked_up([e])),
            Op::Let(c, e) | Op::For(c, e) => {
                out.extend(looked_up([e]));
                out.extend(compared(std::slice::from_ref(c)));
            }
        }
    }
    out.extend(p.tails.iter().flat_map(|t| looked_up(t.emit.exprs())));
    out.into_iter()
}

/// The relations that evaluating `exprs` looks up.
fn looked_up<'e>(exprs: impl IntoIterator<Item = &'e PExpr>) -> Vec<RelIx> {
    let mut out = Vec::new();
    let mut open: Vec<&PExpr> = exprs.into_iter().collect();
    while let Some(e) = open.pop() {
        let PExpr::Rust(rust) = e else { continue };
        for hole in &rust.holes {
            if let Hole::Lookup { rel, key, .. } = hole {
                out.push(*rel);
                open.extend(key);
            }
        }
    }
    out
}
