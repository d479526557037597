//! Generates the types of the [maps that tables share](crate::analysis::joint), and the expressions that reach an
//! index, whether or not it is in such a map.

use super::context::Cx;
use crate::analysis::containers::{Kind, Physical, Place};
use crate::analysis::storage::Shape;
use crate::tokens::tuple;
use anabranch_lang::plan::RelIx;
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

impl Physical {
    /// An expression for read access to the index.
    pub fn read(&self) -> TokenStream {
        self.reach(false)
    }
    /// An expression for write access to the index.
    pub fn write(&self) -> TokenStream {
        self.reach(true)
    }
    fn reach(&self, change: bool) -> TokenStream {
        let Some(place) = &self.place else {
            let field = &self.field;
            return quote!(self.#field);
        };
        let kind = match self.kind {
            _ if place.split => "split",
            Kind::Multi => "several",
            Kind::Ranges => "spans",
            _ => "single",
        };
        let accessor = format_ident!("{kind}{}", if change { "_mut" } else { "" });
        let (joint, part) = (joint_field(place.joint), place.part);
        quote!(self.#joint.#accessor::<#part>())
    }
    /// The field that stores the index. Tables that share a map have the same field.
    pub fn whole(&self) -> Ident {
        self.place.as_ref().map_or_else(|| self.field.clone(), |p| joint_field(p.joint))
    }
}

fn joint_field(number: usize) -> Ident {
    format_ident!("__j{number}")
}

impl Cx<'_> {
    /// Names and types of the maps that tables share.
    pub(crate) fn joint_fields(&self) -> Vec<(Ident, TokenStream)> {
        let families = self.joints.iter().enumerate();
        families
            .map(|(number, members)| {
                let mut key = quote!();
                let parts = members.iter().map(|&rel| {
                    let Shape::State { indexes, .. } = &self.store(rel).shape else { return quote!() };
                    let p = &indexes[0];
                    let place = p.place.as_ref().expect("it is joint");
                    key = self.columns_ty(rel, &p.prefix[..place.key]);
                    self.part_ty(rel, p, place)
                });
                let parts = tuple(parts.collect::<Vec<_>>());
                (joint_field(number), quote!(__core::tables::Joint<#key, #parts>))
            })
            .collect()
    }

    /// The type of a table's entry in a shared map.
    fn part_ty(&self, rel: RelIx, p: &Physical, place: &Place) -> TokenStream {
        let columns = &self.rel(rel).columns;
        let rest = p.rest.iter().map(|&c| self.ty(&columns[c]));
        let handles = p.handles.iter().map(|_| quote!(__core::tables::timer::Handle));
        let value = match (p.kind, p.handles.is_empty()) {
            (Kind::Set, true) => quote!(()),
            _ => tuple(rest.chain(handles)),
        };
        match p.kind {
            _ if place.split => {
                let tail = self.columns_ty(rel, &p.prefix[place.key..]);
                quote!(__core::tables::Pairs<#tail, #value>)
            }
            Kind::Multi => {
                let rest = self.rest_ty(rel, p);
                quote!(__core::tables::Group<#rest>)
            }
            Kind::Ranges => {
                let last = self.ty(&columns[p.rest[0]]);
                quote!(__core::tables::RangeSet<#last>)
            }
            _ => quote!(::core::option::Option<#value>),
        }
    }
}
