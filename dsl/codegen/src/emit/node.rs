//! Generates the struct of a role, and its implementation of the runtime's `Node` trait.

mod fields;
mod input;
mod replay;
mod tick;
mod timers;

use super::context::Cx;
use crate::tokens::{ident, inbox_field, struct_name};
use anabranch_lang::expr::idents;
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};
use std::collections::BTreeSet;

impl Cx<'_> {
    /// Generates all code for the role: its struct, its methods and its `Node` implementation.
    pub fn node(&self) -> TokenStream {
        let name = struct_name(self.plan.role.index());
        let mut methods = quote!();
        let mut calls = Vec::new();
        for (i, step) in self.plan.steps.iter().enumerate() {
            let (step_name, method) = self.step(i, step);
            methods.extend(method);
            calls.push(quote!(self.#step_name(__args, __out)?;));
        }
        for rel in self.all() {
            methods.extend(self.changes(rel));
            if self.is_table(rel) {
                methods.extend(self.put(rel));
            }
        }
        for unit in &self.plan.units {
            methods.extend(self.release(*unit));
        }
        let after = self.after();
        let (begin, replay) = (self.begin(), self.replay_methods());
        let open = self.open();
        let (facts, sizes) = (self.collect_facts(), self.table_sizes());
        let timers_end = self.timers_end();
        let (durability, output_external) = (self.durability(), self.output_external());
        let input = self.input();
        let (timers, machines) = (self.timers(), self.machine_methods());
        let clears = self.clears();
        let keys = self.check_keys();
        let check = self.if_lasting(quote!(self.__overflows.check()?;));
        let overflows = self.if_lasting(quote!(if !self.__deferred { #check }));
        let recovered = self.if_lasting(quote!(self.__overflows.recovered(&self.__lost);));
        let (idle, sampled) = (self.idle(&quote!(#keys #check)), self.sampled());
        let scheduled = self.all().filter(|rel| self.scheduled(*rel) && !self.is_table(*rel));
        let scheduled = scheduled.map(|rel| self.keyed_next(rel));
        let new = self.construct();
        let fields = self.all_fields();
        let defaults: Vec<_> = fields.iter().map(|(n, _)| n.clone()).collect();
        let types: Vec<_> = fields.iter().map(|(_, t)| t.clone()).collect();
        let copies =
            fields.iter().map(|(name, ty)| match ty.to_string().starts_with(":: std :: vec :: Vec") {
                true => quote!(#name: __core::tables::clone_rows(&self.#name)),
                false => quote!(#name: ::core::clone::Clone::clone(&self.#name)),
            });
        let role_ty = ident(&self.protocol.role(self.plan.role).name);
        let roles: Vec<Ident> =
            (0..self.protocol.roles.len()).map(|i| format_ident!("__roles_{i}")).collect();
        let routes: Vec<Ident> =
            (0..self.protocol.roles.len()).map(|i| format_ident!("__route_{i}")).collect();
        let addresses: Vec<Ident> = self.protocol.roles.iter().map(|r| ident(&r.name)).collect();
        let numbers: Vec<u16> = (0..self.protocol.roles.len() as u16).collect();
        let start = self.plan.of.get(&self.protocol.role(self.plan.role).start).map(|rel| {
            let inbox = inbox_field(*rel);
            quote!(self.#inbox.push((self.__incarnation,));)
        });
        let firsts = self.log_firsts();
        let replaced = self.protocol.role(self.plan.role).replaced.and_then(|rel| self.plan.of.get(&rel));
        let replaced = replaced.map(|rel| {
            let inbox = inbox_field(*rel);
            quote!(if self.__replaced { self.#inbox.push(()); })
        });
        let rules = self.protocol.rules.len();
        quote! {
            pub struct #name {
                __me: #role_ty,
                __partition: u32,
                __incarnation: u64,
                __replaced: bool,
                __params: __Params,
                __minter: __core::code::Minter,
                #(#roles: __core::code::Instances<#addresses>,)*
                #(#routes: __core::code::Route,)*
                __answers: __core::code::Answers,
                __log: ::std::vec::Vec<u8>,
                __external: __core::node::Batch,
                __logging: bool,
                __keep_log: bool,
                __begun: bool,
                __restoring: bool,
                __deferred: bool,
                __phase_a: bool,
                __input: usize,
                __trace: bool,
                __ghosts: bool,
                __lazy: bool,
                __fired: [bool; #rules],
                __facts: __core::tables::erased::Facts,
                __lost: __core::arith::Lost,
                __overflows: __core::arith::Overflows,
                #(#defaults: #types,)*
            }
            impl #name {
                pub fn new(__setup: &__core::node::Setup) -> #name {
                    let __layout = &*__setup.layout;
                    let mut __node = #name {
                        __me: <#role_ty as __core::data::Address>::from_index(__setup.position.instance),
                        __partition: __setup.position.partition,
                        __incarnation: __setup.incarnation,
                        __replaced: __setup.replaced,
                        __params: __Params::new(&__setup.params),
                        __minter: __core::code::Minter::new(__setup),
                        #(#roles: __core::code::Instances::of_layout(__layout, #numbers),)*
                        #(#routes: __core::code::Route::new(__layout, #numbers),)*
                        __answers: ::core::default::Default::default(),
                        __log: ::std::vec::Vec::new(),
                        __external: ::core::default::Default::default(),
                        __logging: false,
                        __keep_log: true,
                        __begun: false,
                        __restoring: false,
                        __deferred: false,
                        __phase_a: false,
                        __input: 0,
                        __trace: false,
                        __ghosts: false,
                        __lazy: false,
                        __fired: [false; #rules],
                        __facts: ::core::default::Default::default(),
                        __lost: ::core::default::Default::default(),
                        __overflows: ::core::default::Default::default(),
                        #(#defaults: ::core::default::Default::default(),)*
                    };
                    __node.__construct();
                    __node
                }
                #new
                #begin
                #replay
                #open
                #clears
                #after
                #timers_end
                #facts
                #methods
            }
            impl __core::node::Node for #name {
                #input
                fn tick(
                    &mut self,
                    __args: &__core::node::TickArgs,
                    __out: &mut __core::node::Outbox,
                ) -> ::core::result::Result<(), __core::node::Broken> {
                    if !self.__begun { __core::node::Node::begin(self); }
                    #idle
                    self.__clear();
                    self.__open(__args);
                    self.__minter.begin(__args.seed);
                    self.__input = 0;
                    __core::code::begin(__out);
                    #(#calls)*
                    self.__lost.check()?;
                    __core::code::finish(__out);
                    #keys
                    #(#scheduled)*
                    if self.__trace { self.__collect(); }
                    #sampled
                    self.__lost.settle();
                    self.__after(__args)?;
                    self.__lost.settle();
                    self.__end();
                    #overflows
                    self.__answers.finish(__out);
                    __out.lost.join(&self.__lost);
                    #output_external
                    if !self.__log.is_empty() {
                        __core::wire::move_bytes(&mut self.__log, &mut __out.log);
                    }
                    self.__minter.end();
                    Ok(())
                }
                fn deferred(&self) -> bool { self.__deferred }
                fn has_input(&self) -> bool { self.__input > 0 }
                #timers
                #durability
                #machines
                fn begin(&mut self) {
                    if self.__begun { return; }
                    self.__begun = true;
                    self.__begin();
                    #recovered
                    #start
                    #replaced
                    self.__input += 1;
                    self.__logging = self.__keep_log;
                    #firsts
                }
                fn renew(&mut self, __setup: &__core::node::Setup) {
                    self.__incarnation = __setup.incarnation;
                    self.__minter = __core::code::Minter::new(__setup);
                }
                fn take_replayed_events(&mut self) -> __core::node::Batch { ::core::mem::take(&mut self.__external) }
                fn without_log(&mut self) {
                    self.__keep_log = false;
                    self.__logging = false;
                }
                fn ids_generated(&self) -> u64 { self.__minter.generated() }
                fn skip_ids(&mut self, __upto: u64) { self.__minter.skip(__upto); }
                fn fork(&self) -> ::std::boxed::Box<dyn __core::node::Node> {
                    use ::core::clone::Clone as _;
                    ::std::boxed::Box::new(#name {
                        __params: self.__params.clone(),
                        __minter: self.__minter.clone(),
                        #(#routes: self.#routes.clone(),)*
                        __answers: self.__answers.clone(),
                        __log: self.__log.clone(),
                        __external: self.__external.clone(),
                        __facts: self.__facts.clone(),
                        __lost: self.__lost.clone(),
                        __overflows: self.__overflows.clone(),
                        #(#copies,)*
                        ..*self
                    })
                }
                fn some_rows(&self, __name: &str, __skip: usize, __most: usize)
                    -> ::core::option::Option<::std::vec::Vec<__core::value::Value>>
                {
                    __core::node::Node::candidate_rows(self, __name, &[], __skip, __most)
                }
                fn candidate_rows(&self, __name: &str, __key: &[__core::value::Value], __skip: usize, __most: usize)
                    -> ::core::option::Option<::std::vec::Vec<__core::value::Value>>
                {
                    let __names = &Self::__NAMES[..Self::__STATES];
                    __core::tables::erased::candidate_rows(__names, &|__r, __p| self.__scan(__r, __p), __name, __key, __skip, __most)
                }
                #sizes
                fn facts(&self) -> __core::tables::erased::Facts {
                    ::core::clone::Clone::clone(&self.__facts)
                }
                fn trace(&mut self, __on: bool) { self.__trace = __on; }
                fn ghosts(&mut self, __on: bool) { self.__ghosts = __on; }
                fn lazy(&mut self, __on: bool) { self.__lazy = __on; }
                fn fired(&mut self) -> ::std::vec::Vec<u32> { __core::code::fired(&mut self.__fired) }
            }
        }
    }

    /// Declares the locals that the user's expressions in `body` refer to: `me`, `partition`, parameters and roles.
    pub fn locals(&self, body: &TokenStream) -> TokenStream {
        let mut used = BTreeSet::new();
        idents(body, &mut used);
        let mut out = quote!();
        if used.contains("me") {
            out.extend(quote!(let me = self.__me;));
        }
        if used.contains("partition") {
            out.extend(quote!(let partition = u64::from(self.__partition);));
        }
        for param in &self.protocol.params {
            if used.contains(&param.name) {
                let name = ident(&param.name);
                out.extend(quote!(let #name = ::core::clone::Clone::clone(&self.__params.#name);));
            }
        }
        for (i, role) in self.protocol.roles.iter().enumerate() {
            if used.contains(&role.name) {
                let (name, field) = (ident(&role.name), format_ident!("__roles_{i}"));
                out.extend(quote!(let #name = self.#field;));
            }
        }
        out
    }
}

/// Converts a row to a type-erased tuple.
fn row_value(columns: usize, row: &TokenStream) -> TokenStream {
    let columns = erased_columns(columns, row);
    quote!(__core::tables::erased::row(#columns))
}

/// A row's columns, in the form that `store::erased` takes.
pub(super) fn erased_columns(columns: usize, row: &TokenStream) -> TokenStream {
    let numbers = (0..columns).map(syn::Index::from);
    quote!(&[#(&#row.#numbers),*])
}
