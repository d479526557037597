//! Derives the schemas of columns from a program's source text alone.

use super::Constants;
use super::Request;
use crate::eval::Items;
use crate::eval::items::schema;
use crate::eval::ty::Ty;
use anabranch_core::data::Schema;
use anabranch_lang::ir::{Column, Protocol, RelId};

/// The schema of a column. A type that is declared in Rust, outside the program, becomes an enum of the variants that
/// the program mentions, with opaque fields. If the program mentions none, the type has two distinct values.
pub fn column(column: &Column, protocol: &Protocol, constants: &Constants) -> Schema {
    match syn::parse2::<syn::Type>(column.ty.stream().clone()) {
        Ok(ty) => of(&ty, protocol, constants),
        Err(_) => opaque(&column.ty.stream().to_string()),
    }
}

fn of(ty: &syn::Type, protocol: &Protocol, constants: &Constants) -> Schema {
    let inner = |ty: &syn::Type| of(ty, protocol, constants);
    match (ty, Ty::of(ty, protocol)) {
        (_, Ty::Unit) => Schema::Unit,
        (_, Ty::Bool) => Schema::Bool,
        (_, Ty::Int(width)) => Schema::Int { signed: width.signed, bits: width.bits },
        (_, Ty::Duration) => Schema::Duration,
        (_, Ty::Str) => Schema::Str,
        (_, Ty::Bytes) => Schema::Bytes,
        (_, Ty::Addr(role)) => Schema::Addr(role),
        (_, Ty::Id) => Schema::Id,
        (_, Ty::Req) => Schema::Req,
        (syn::Type::Tuple(t), _) => Schema::Tuple(t.elems.iter().map(inner).collect()),
        (syn::Type::Paren(t), _) => inner(&t.elem),
        (syn::Type::Group(t), _) => inner(&t.elem),
        (syn::Type::Path(path), known) => {
            let Some(last) = path.path.segments.last() else { return opaque("") };
            let name = last.ident.to_string();
            if let Some(alias) = protocol.aliases.iter().find(|a| a.name == name) {
                return match syn::parse2::<syn::Type>(alias.ty.stream().clone()) {
                    Ok(ty) => inner(&ty),
                    Err(_) => opaque(&name),
                };
            }
            let argument = || match &last.arguments {
                syn::PathArguments::AngleBracketed(all) => match all.args.first() {
                    Some(syn::GenericArgument::Type(ty)) => inner(ty),
                    _ => opaque(&name),
                },
                _ => opaque(&name),
            };
            match known {
                Ty::Option(_) => Schema::Option(Box::new(argument())),
                Ty::List(_) => Schema::List(Box::new(argument())),
                _ => match constants.variants.get(&name) {
                    Some(variants) => {
                        let field = |i: usize| (i.to_string(), opaque(&name));
                        let variant =
                            |(name, n): (&String, &usize)| (name.clone(), (0..*n).map(field).collect());
                        Schema::Enum(name.clone(), variants.iter().map(variant).collect())
                    }
                    None => opaque(&name),
                },
            }
        }
        _ => opaque("value"),
    }
}

/// An opaque type: it has two values, and supports only equality.
fn opaque(name: &str) -> Schema {
    let variant = |i: u32| (format!("{name}#{i}"), Vec::new());
    Schema::Enum(name.to_string(), (0..2).map(variant).collect())
}

impl Items {
    /// A protocol's requests, with schemas from the type declarations among these items.
    pub fn requests(&self, protocol: &Protocol) -> Vec<Request> {
        let shapes = self.shapes(protocol);
        Request::of_columns(protocol, &|column| schema(&Ty::parse(&column.ty, protocol), &shapes))
    }

    /// A protocol's durable tables and variables, with the schemas of their columns.
    pub(crate) fn durable_tables(&self, protocol: &Protocol) -> Vec<(RelId, Vec<Schema>)> {
        let shapes = self.shapes(protocol);
        let tables =
            (0..).map(RelId).zip(&protocol.relations).filter(|(_, r)| r.durable && r.is_table() && !r.ghost);
        let of = |column: &Column| schema(&Ty::parse(&column.ty, protocol), &shapes);
        tables.map(|(rel, table)| (rel, table.columns.iter().map(of).collect())).collect()
    }
}
