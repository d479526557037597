//! The emitters, which generate a protocol's module from its plans and the results of the analyses.
//!
//! The code of a role comes from methods of [`Cx`]. Read [`state`] first (inserting and deleting rows), then [`steps`]
//! (phase C of a tick) and [`node`] (phases A and B, timers, the trait).

mod access;
mod aggregate;
mod arith;
mod client;
mod computed;
mod context;
mod descriptor;
mod durability;
mod expr;
mod facts;
mod heads;
mod indexes;
mod joint;
mod leaves;
mod node;
mod pipeline;
pub(crate) mod probes;
mod ranges;
mod routing;
mod shared;
mod sole;
mod state;
mod steps;

use crate::Options;
use crate::analysis::shared::{Family, retyped};
use crate::tokens::ident;
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir::Protocol;
use anabranch_lang::plan::RolePlan;
use context::Cx;
use proc_macro2::TokenStream;
use quote::quote;

/// Generates the module of `written`, given its expansion `protocol` and the plans of that. `places` has
/// the file and line of each of its rules.
pub fn module(
    written: &Protocol,
    protocol: &Protocol,
    plans: &[RolePlan],
    places: &[TokenStream],
    options: &Options,
    probes: Option<&probes::Written>,
) -> Result<TokenStream, Vec<Diagnostic>> {
    let core = &options.core;
    let mut nodes = quote!();
    let mut errors = Vec::new();
    for plan in plans {
        let families = Family::shared_in(protocol, plan);
        let plan = retyped(protocol, plan, &families);
        let mut cx = Cx::new(protocol, &plan);
        (cx.probes, cx.places, cx.families) = (probes, places, families);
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
        (descriptor::types(protocol), descriptor::params(protocol), descriptor::rule_texts(places));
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
pub(crate) fn stub(name: &str, roles: &[(String, Option<String>)], options: &Options) -> TokenStream {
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
