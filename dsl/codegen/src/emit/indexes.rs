//! Generates the types and tuples that indexes store, and the methods that build lazy indexes.

use super::context::Cx;
use crate::analysis::containers::Physical;
use crate::analysis::indexes::payloads;
use crate::analysis::storage::Shape;
use crate::tokens::tuple;
use anabranch_lang::plan::RelIx;
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

impl Physical {
    /// The tuple of the columns `rest`, given a reference to each column.
    pub(crate) fn rest_of(&self, column: impl Fn(usize) -> TokenStream) -> TokenStream {
        tuple(self.rest.iter().map(|&c| {
            let column = column(c);
            match self.unhashed.contains(&c) {
                true => quote!(__core::tables::Unhashed(::core::clone::Clone::clone(#column))),
                false => quote!(::core::clone::Clone::clone(#column)),
            }
        }))
    }
    /// A reference to a column in the tuple `rest`.
    pub(crate) fn in_rest(&self, rest: &Ident, column: usize) -> TokenStream {
        let at = syn::Index::from(self.rest.iter().position(|&c| c == column).expect("every column"));
        if self.unhashed.contains(&column) { quote!(&(#rest.#at).0) } else { quote!(&#rest.#at) }
    }
}

fn builder(index: &Ident) -> Ident {
    format_ident!("__build{index}")
}

impl Cx<'_> {
    /// The type of [`Physical::rest_of`].
    pub(crate) fn rest_ty(&self, rel: RelIx, index: &Physical) -> TokenStream {
        tuple(index.rest.iter().map(|c| {
            let ty = self.ty(&self.rel(rel).columns[*c]);
            if index.unhashed.contains(c) { quote!(__core::tables::Unhashed<#ty>) } else { ty }
        }))
    }

    /// The type of a view's counts.
    pub(crate) fn counted_ty(&self, rel: RelIx) -> TokenStream {
        let key = payloads(self.protocol, self.rel(rel)).iter().fold(u16::MAX, |key, c| key & !(1 << c));
        let row = self.row_ty(rel);
        quote!(__core::tables::Counted<#row, #key>)
    }

    /// Generates code that builds the lazy indexes which the code since the last call reads.
    pub(crate) fn build_read_indexes(&self) -> TokenStream {
        let fields = Vec::from_iter(self.lazy_reads.take());
        let builders = fields.iter().map(builder);
        quote!(#(if self.#fields.read() { self.#builders(); })*)
    }

    /// Generates the methods that build the lazy indexes, and the statements that review them at the end of a tick.
    pub(crate) fn lazy_indexes(&self) -> (TokenStream, TokenStream) {
        let (mut methods, mut reviews) = (quote!(), quote!());
        for rel in self.all() {
            let Shape::State { indexes, .. } = &self.store(rel).shape else { continue };
            let hashed = indexes.iter().filter(|index| index.is_lazy).map(|index| {
                let insert = self.scan_columns(rel, |columns| {
                    let key = index.prefix.iter().map(|&c| &columns[c]);
                    let rest = index.rest_of(|c| columns[c].clone());
                    quote!(__index.insert((#(::core::clone::Clone::clone(#key),)*), #rest);)
                });
                (index.field.clone(), insert)
            });
            let ordered = self.trees(rel).map(|(tree, order)| (tree, Some(self.fill_tree(rel, order))));
            for (field, insert) in hashed.chain(ordered) {
                let build = builder(&field);
                methods.extend(
                    quote!(#[cold] fn #build(&mut self) { let __index = self.#field.build(); #insert }),
                );
                reviews.extend(quote!(if self.#field.rest() { self.#build(); }));
            }
        }
        (methods, reviews)
    }
}
