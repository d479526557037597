//! Decoding requests and messages into a node, and reading its rows back.

use crate::analysis::containers::Physical;
use crate::analysis::storage::{AccessPath, Shape};
use crate::emit::context::Cx;
use crate::tokens::{field, inbox_field, tuple};
use anabranch_lang::ir::{self, RelationKind};
use anabranch_lang::plan::{Class, InputKind, RelIx};
use proc_macro2::TokenStream;
use quote::{format_ident, quote};

/// The match arm that decodes a message. It has its own copy of the reader, which stays in registers unless this very
/// message passes it to a function.
fn arm(tag: u64, decode: TokenStream) -> TokenStream {
    quote! {
        #tag => *__input = {
            let mut __own = ::core::clone::Clone::clone(&*__input);
            let __input = &mut __own;
            #decode
            let _ = __input;
            __own
        },
    }
}

impl Cx<'_> {
    /// Generates an expression that converts a type-erased tuple to an `Option` of a row.
    pub(super) fn row_of_value(&self, rel: RelIx) -> TokenStream {
        let n = self.rel(rel).columns.len();
        let columns = self.rel(rel).columns.iter().enumerate().map(|(i, c)| {
            let ty = self.ty(c);
            quote!(<#ty as __core::data::Data>::from_value(&__items[#i])?)
        });
        let row = tuple(columns);
        let row_ty = self.row_ty(rel);
        quote!((|| -> ::core::option::Option<#row_ty> {
            let __items = __core::code::items(__value, #n)?;
            let _ = __items;
            Some(#row)
        })())
    }

    /// Generates `Node::deliver` and `Node::request`.
    pub(super) fn input(&self) -> TokenStream {
        let mut marks = quote!();
        let mut undo = quote!();
        let mut arms = quote!();
        let mut requests = quote!();
        for rel in self.all() {
            let inbox = inbox_field(rel);
            let Some(id) = self.rel(rel).source else { continue };
            match &self.rel(rel).class {
                Class::Input(InputKind::Message) => {
                    let tag = crate::emit::descriptor::message_tag(self.protocol, id) as u64;
                    let mark = format_ident!("__mark{}", rel.0);
                    marks.extend(quote!(let #mark = self.#inbox.len();));
                    undo.extend(quote!(self.#inbox.truncate(#mark);));
                    let columns = tuple(self.rel(rel).columns.iter().map(|c| {
                        let ty = self.ty(c);
                        quote!(<#ty as __core::data::Data>::decode(__input)?)
                    }));
                    arms.extend(arm(tag, quote!(let __row = #columns; self.#inbox.push(__row);)));
                }
                Class::Input(InputKind::Request { .. }) => {
                    let tag = crate::emit::descriptor::request_tag(self.protocol, id);
                    let columns = self.rel(rel).columns.iter().enumerate().map(|(i, c)| {
                        let ty = self.ty(c);
                        if i == 0 {
                            quote!(__req)
                        } else {
                            quote!(<#ty as __core::data::Data>::decode(__input)?)
                        }
                    });
                    let row = tuple(columns);
                    requests.extend(quote!(#tag => { let __row = #row; self.#inbox.push(__row); }));
                }
                _ => {}
            }
        }
        // Messages to this role that no rule reads are still valid.
        let mut skipped = quote!();
        for (i, relation) in self.protocol.relations.iter().enumerate() {
            let id = ir::RelId(i as u32);
            if relation.role != Some(self.plan.role) || self.plan.of.contains_key(&id) {
                continue;
            }
            let types: Vec<_> = relation.columns.iter().map(|c| c.ty.stream().clone()).collect();
            match relation.kind {
                RelationKind::Message => {
                    let tag = crate::emit::descriptor::message_tag(self.protocol, id) as u64;
                    skipped.extend(arm(tag, quote!(#(<#types as __core::data::Data>::decode(__input)?;)*)));
                }
                RelationKind::Request(_) => {
                    let tag = crate::emit::descriptor::request_tag(self.protocol, id);
                    let types = &types[1..];
                    requests.extend(quote!(#tag => { let _ = __req; #(<#types as __core::data::Data>::decode(__input)?;)* }));
                }
                _ => {}
            }
        }
        quote! {
            fn deliver(&mut self, __input: &mut __core::wire::Reader<'_>) -> ::core::result::Result<u32, __core::wire::WireError> {
                #marks
                let mut __n = 0u32;
                let __all = (|| -> ::core::result::Result<(), __core::wire::WireError> {
                    let (__input, __given) = (&mut ::core::clone::Clone::clone(&*__input), &mut *__input);
                    while !__input.is_empty() {
                        match __input.small_varint()? {
                            #arms
                            #skipped
                            __tag => return Err(__core::wire::WireError::UnknownTag(u16::try_from(__tag).unwrap_or(u16::MAX))),
                        }
                        __n += 1;
                    }
                    *__given = ::core::clone::Clone::clone(&*__input);
                    Ok(())
                })();
                match __all {
                    Ok(()) => {
                        self.__input += __n as usize;
                        Ok(__n)
                    }
                    Err(__error) => {
                        #undo
                        Err(__error)
                    }
                }
            }
            fn request(
                &mut self,
                __tag: u16,
                __req: __core::id::Req,
                __input: &mut __core::wire::Reader<'_>,
            ) -> ::core::result::Result<(), __core::wire::WireError> {
                let _ = (&__req, &__input);
                match __tag {
                    #requests
                    _ => return Err(__core::wire::WireError::UnknownTag(__tag)),
                }
                self.__input += 1;
                Ok(())
            }
        }
    }

    /// Generates statements that write a relation's rows to `__page`.
    fn fill_page(&self, rel: RelIx) -> Option<TokenStream> {
        if !self.store(rel).enumerable {
            let traced = field("sh", rel);
            return Some(quote!(self.#traced.fill(__page); return self.__trace;));
        }
        let offer = |columns: &[TokenStream]| quote!(if !__page.offer(&[#(#columns),*]) { return true; });
        let scan = self.scan_columns(rel, offer)?;
        let Some(index) = self.first_index(rel).filter(|index| !index.prefix.is_empty()) else {
            return Some(scan);
        };
        let names = Vec::from_iter(index.prefix.iter().map(|c| format_ident!("__key{c}")));
        let values = index.prefix.iter().map(|&c| {
            let ty = self.ty(&self.rel(rel).columns[c]);
            quote!(__page.key.get(#c).and_then(<#ty as __core::data::Data>::from_value))
        });
        let known = Vec::from_iter(index.prefix.iter().zip(&names).map(|(&c, name)| (c, quote!(&#name))));
        let rows = self.rows_by_path(rel, AccessPath::Index(index), &known, false);
        let lookup = rows.open(offer(&rows.columns));
        Some(quote! {
            if let (#(::core::option::Option::Some(#names),)*) = (#(#values,)*) { #lookup } else { #scan }
        })
    }

    /// The index that holds the rows of a declared table.
    fn first_index(&self, rel: RelIx) -> Option<&Physical> {
        match (&self.rel(rel).class, self.rel(rel).source, &self.store(rel).shape) {
            (Class::Table, Some(_), Shape::State { indexes, .. }) => indexes.first(),
            _ => None,
        }
    }

    /// Generates `Node::table_sizes`.
    pub(super) fn table_sizes(&self) -> TokenStream {
        let sizes = self.all().filter_map(|rel| {
            let (name, index) = (self.name(rel), self.first_index(rel)?.read());
            Some(quote!((#name, #index.len())))
        });
        quote!(
            fn table_sizes(&self) -> ::std::vec::Vec<(&'static str, usize)> {
                ::std::vec![#(#sizes),*]
            }
        )
    }

    /// Generates `__scan`, which lists the rows of a named relation (state relations are numbered first), and
    /// `__collect`, which records the facts at the fixpoint.
    pub(super) fn collect_facts(&self) -> TokenStream {
        let is_named = |rel: &RelIx| {
            self.rel(*rel).source.is_some() && !matches!(self.store(*rel).shape, Shape::Instances(_))
        };
        let all = self.all().filter(is_named).filter_map(|rel| Some((rel, self.fill_page(rel)?)));
        let (states, events): (Vec<_>, Vec<_>) =
            all.partition(|(rel, _)| matches!(self.store(*rel).shape, Shape::State { .. }));
        let names = states.iter().chain(&events).map(|(rel, _)| self.name(*rel));
        let arms =
            states.iter().chain(&events).enumerate().map(|(number, (_, fill))| quote!(#number => { #fill }));
        let states = states.len();
        quote! {
            const __NAMES: &'static [&'static str] = &[#(#names),*];
            const __STATES: usize = #states;
            fn __scan(&self, __relation: usize, __page: &mut __core::tables::erased::Page) -> bool {
                match __relation {
                    #(#arms)*
                    _ => {}
                }
                true
            }
            #[cold]
            fn __collect(&mut self) {
                self.__facts = __core::tables::erased::facts(Self::__NAMES, &|__r, __p| self.__scan(__r, __p));
            }
        }
    }
}
