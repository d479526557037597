//! Refines the indexes of a role: which columns they hash, and which are maintained only while they are read.

use super::context::{Cx, consists_of_scalars};
use super::storage::{Accumulator, Kind, Physical, Shape, Stored, tuple};
use anabranch_lang::ir::Protocol;
use anabranch_lang::plan::{Class, RelIx, Relation, RolePlan};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

/// The columns of a relation that may be costly to hash, and that its other columns determine.
pub fn payloads(protocol: &Protocol, relation: &Relation) -> Vec<usize> {
    let is_costly = |c: &usize| {
        relation.columns[*c].ty.as_ref().is_some_and(|ty| !consists_of_scalars(protocol, ty, &[]))
    };
    let costly: Vec<usize> = (0..relation.columns.len()).filter(is_costly).collect();
    let keys = match relation.key.or(relation.checked_key) {
        _ if costly.is_empty() => Vec::new(),
        Some(key) => vec![Vec::from_iter(0..key)],
        None => relation.keys(),
    };
    let outside = |key: &Vec<usize>| Vec::from_iter(costly.iter().copied().filter(|c| !key.contains(c)));
    keys.iter().map(outside).max_by_key(Vec::len).unwrap_or_default()
}

/// Keeps [`payloads`] out of the hashes of indexes. Call it before timers are attached and tables are joined.
pub fn skip_payloads(protocol: &Protocol, plan: &RolePlan, stored: &mut [Stored]) {
    for (relation, stored) in plan.relations.iter().zip(stored) {
        let Shape::State { accumulator, indexes } = &mut stored.shape else { continue };
        let is_recursive = matches!(accumulator, Accumulator::Candidates | Accumulator::Recomputed);
        if is_recursive || !indexes.iter().any(|index| matches!(index.kind, Kind::Set | Kind::Multi)) {
            continue;
        }
        let payloads = payloads(protocol, relation);
        for index in indexes {
            if index.kind == Kind::Set && !payloads.is_empty() && payloads.len() < relation.columns.len() {
                index.prefix.retain(|c| !payloads.contains(c));
                (index.kind, index.rest) = (Kind::Multi, payloads.clone());
            }
            if index.kind == Kind::Multi {
                index.unhashed.clone_from(&payloads);
            }
        }
    }
}

/// Makes the secondary indexes of tables `LazyIndex`es. Those of a table with a key leave its payloads to the first.
pub fn make_lazy(plan: &RolePlan, stored: &mut [Stored]) {
    for (relation, stored) in plan.relations.iter().zip(stored) {
        let (Class::Table, Shape::State { indexes, .. }) = (&relation.class, &mut stored.shape) else {
            continue;
        };
        let Some((first, others)) = indexes.split_first_mut() else { continue };
        for index in others.iter_mut().filter(|index| index.kind == Kind::Multi) {
            index.is_lazy = true;
            if relation.key.is_some() && first.kind == Kind::Map {
                let payloads = std::mem::take(&mut index.unhashed);
                index.rest.retain(|c| !payloads.contains(c));
            }
        }
    }
}

impl Physical {
    /// The tuple of the columns `rest`, given a reference to each column.
    pub fn rest_of(&self, column: impl Fn(usize) -> TokenStream) -> TokenStream {
        tuple(self.rest.iter().map(|&c| {
            let column = column(c);
            match self.unhashed.contains(&c) {
                true => quote!(__core::tables::Unhashed(::core::clone::Clone::clone(#column))),
                false => quote!(::core::clone::Clone::clone(#column)),
            }
        }))
    }
    /// A reference to a column in the tuple `rest`.
    pub fn in_rest(&self, rest: &Ident, column: usize) -> TokenStream {
        let at = syn::Index::from(self.rest.iter().position(|&c| c == column).expect("every column"));
        if self.unhashed.contains(&column) { quote!(&(#rest.#at).0) } else { quote!(&#rest.#at) }
    }
}

fn builder(index: &Ident) -> Ident {
    format_ident!("__build{index}")
}

impl Cx<'_> {
    /// The type of [`Physical::rest_of`].
    pub fn rest_ty(&self, rel: RelIx, index: &Physical) -> TokenStream {
        tuple(index.rest.iter().map(|c| {
            let ty = self.ty(&self.rel(rel).columns[*c]);
            if index.unhashed.contains(c) { quote!(__core::tables::Unhashed<#ty>) } else { ty }
        }))
    }

    /// The type of a view's counts.
    pub fn counted_ty(&self, rel: RelIx) -> TokenStream {
        let key = payloads(self.protocol, self.rel(rel)).iter().fold(u16::MAX, |key, c| key & !(1 << c));
        let row = self.row_ty(rel);
        quote!(__core::tables::Counted<#row, #key>)
    }

    /// Generates code that builds the lazy indexes which the code since the last call reads.
    pub fn build_read_indexes(&self) -> TokenStream {
        let fields = Vec::from_iter(self.lazy_reads.take());
        let builders = fields.iter().map(builder);
        quote!(#(if self.#fields.read() { self.#builders(); })*)
    }

    /// Generates the methods that build the lazy indexes, and the statements that review them at the end of a tick.
    pub fn lazy_indexes(&self) -> (TokenStream, TokenStream) {
        let (mut methods, mut reviews) = (quote!(), quote!());
        for rel in self.all() {
            let Shape::State { indexes, .. } = &self.store(rel).shape else { continue };
            for index in indexes.iter().filter(|index| index.is_lazy) {
                let (field, build) = (&index.field, builder(&index.field));
                let insert = self.scan_columns(rel, |columns| {
                    let key = index.prefix.iter().map(|&c| &columns[c]);
                    let rest = index.rest_of(|c| columns[c].clone());
                    quote!(__index.insert((#(::core::clone::Clone::clone(#key),)*), #rest);)
                });
                methods.extend(
                    quote!(#[cold] fn #build(&mut self) { let __index = self.#field.build(); #insert }),
                );
                reviews.extend(quote!(if self.#field.rest() { self.#build(); }));
            }
        }
        (methods, reviews)
    }
}
