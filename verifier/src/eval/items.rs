//! What the Rust around a program says: types and functions that its rules name.
//!
//! A program is only a part of a file. Types that are declared beside it get their values taken apart as compiled code
//! does; functions whose bodies lie in the subset that [`super::parse`] knows are run. What is declared elsewhere, or
//! lies outside of the subset, is a symbol ([`super::symbol`]).

use super::ty::Ty;
use anabranch_core::data::Schema;
use anabranch_dsl::check::walk::idents;
use anabranch_dsl::ir::Protocol;
use proc_macro2::TokenStream;
use quote::ToTokens;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// A function as it is written.
#[derive(Clone, Debug)]
pub struct Written {
    /// Its parameters; a receiver is called `self`.
    pub params: Vec<(syn::Pat, syn::Type)>,
    /// What it returns.
    pub output: Option<syn::Type>,
    /// What it does.
    pub body: syn::Block,
    /// The type whose method it is.
    pub own: Option<String>,
}

/// The items of a file, by name; a method's is `Type::name`. A constant is a function without parameters.
#[derive(Clone, Debug, Default)]
pub struct Items {
    types: BTreeMap<String, Fields<syn::Type>>,
    pub(super) functions: BTreeMap<String, Written>,
    /// What functions return that are declared elsewhere, as learned from where their results first go. Shared by all
    /// programs that are compared, so that a function means the same in each.
    pub(super) returns: RefCell<BTreeMap<String, Ty>>,
    /// The same for the variants and fields that programs mention.
    pub(super) mentioned: RefCell<BTreeMap<String, Shape>>,
    /// Expressions that would have panicked in some run so far.
    pub(crate) panics: Arc<Mutex<BTreeSet<String>>>,
    /// Expressions and functions that could be run for some arguments only.
    pub(crate) guessed: Arc<Mutex<BTreeSet<String>>>,
}

/// The parts of a type.
#[derive(Clone, Debug)]
pub enum Fields<T> {
    /// A struct's fields; `0`, `1` and so on in a tuple struct.
    Struct(Vec<(String, T)>),
    /// An enum's variants with their fields.
    Enum(Vec<(String, Vec<(String, T)>)>),
}

/// The parts of a type as the evaluator knows them.
pub type Shape = Fields<Ty>;

impl<T> Fields<T> {
    fn map<U>(&self, f: &dyn Fn(&T) -> U) -> Fields<U> {
        let fields = |all: &Vec<(String, T)>| all.iter().map(|(name, t)| (name.clone(), f(t))).collect();
        match self {
            Fields::Struct(all) => Fields::Struct(fields(all)),
            Fields::Enum(all) => {
                Fields::Enum(all.iter().map(|(name, all)| (name.clone(), fields(all))).collect())
            }
        }
    }
}

impl Items {
    /// The items of a file of Rust; none if it cannot be parsed.
    pub fn of_file(text: &str) -> Items {
        let mut out = Items::default();
        if let Ok(file) = syn::parse_file(text) {
            out.take(&file.items);
        }
        out
    }

    /// Adds the types of another file: the order of their variants cannot be guessed.
    pub fn learn_types(&mut self, text: &str) {
        for (name, fields) in Items::of_file(text).types {
            self.types.entry(name).or_insert(fields);
        }
    }

    fn take(&mut self, items: &[syn::Item]) {
        for item in items {
            match item {
                syn::Item::Mod(module) => {
                    if let Some((_, items)) = &module.content {
                        self.take(items);
                    }
                }
                syn::Item::Struct(item) => {
                    self.types.entry(item.ident.to_string()).or_insert(Fields::Struct(fields(&item.fields)));
                }
                syn::Item::Enum(item) => {
                    let variants = item.variants.iter().map(|v| (v.ident.to_string(), fields(&v.fields)));
                    self.types.entry(item.ident.to_string()).or_insert(Fields::Enum(variants.collect()));
                }
                syn::Item::Fn(item) => self.function(None, &item.sig, &item.block),
                syn::Item::Const(item) => {
                    let stmts = vec![syn::Stmt::Expr((*item.expr).clone(), None)];
                    let (body, output) =
                        (syn::Block { brace_token: Default::default(), stmts }, Some((*item.ty).clone()));
                    let written = Written { params: Vec::new(), output, body, own: None };
                    self.functions.entry(item.ident.to_string()).or_insert(written);
                }
                syn::Item::Impl(item) => {
                    let syn::Type::Path(own) = &*item.self_ty else { continue };
                    let Some(own) = own.path.segments.last().map(|s| s.ident.to_string()) else { continue };
                    for part in &item.items {
                        if let syn::ImplItem::Fn(part) = part {
                            self.function(Some(&own), &part.sig, &part.block);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn function(&mut self, own: Option<&String>, signature: &syn::Signature, body: &syn::Block) {
        let mut params = Vec::new();
        for input in &signature.inputs {
            match input {
                syn::FnArg::Typed(param) => params.push(((*param.pat).clone(), (*param.ty).clone())),
                // What changes its receiver is no function.
                syn::FnArg::Receiver(receiver) if receiver.mutability.is_some() => return,
                syn::FnArg::Receiver(_) => params.push((syn::parse_quote!(this), syn::parse_quote!(Self))),
            }
        }
        let output = match &signature.output {
            syn::ReturnType::Default => None,
            syn::ReturnType::Type(_, ty) => Some((**ty).clone()),
        };
        let name = signature.ident.to_string();
        let full = own.map_or(name.clone(), |own| format!("{own}::{name}"));
        let written = Written { params, output, body: body.clone(), own: own.cloned() };
        self.functions.entry(full).or_insert(written);
    }

    /// The bodies of the functions and constants that a protocol imports, and of those that these name.
    pub fn used_by(&self, protocol: &Protocol) -> Vec<TokenStream> {
        let (mut named, mut bodies) = (BTreeSet::new(), BTreeMap::new());
        protocol.uses.iter().for_each(|import| idents(&import.0, &mut named));
        while let Some((name, written)) =
            self.functions.iter().find(|(name, _)| named.contains(*name) && !bodies.contains_key(name))
        {
            idents(bodies.entry(name).or_insert(written.body.to_token_stream()), &mut named);
        }
        bodies.into_values().collect()
    }

    /// The shapes of all types that are known.
    pub fn shapes(&self, protocol: &Protocol) -> BTreeMap<String, Shape> {
        let mut all = self.mentioned.borrow().clone();
        all.extend(
            self.types.iter().map(|(name, parts)| (name.clone(), parts.map(&|ty| Ty::of(ty, protocol)))),
        );
        // Values of a type that holds itself cannot be listed: it counts as not known.
        let recursive: Vec<String> = all.keys().filter(|name| holds_itself(name, &all)).cloned().collect();
        all.retain(|name, _| !recursive.contains(name));
        all
    }
}

fn holds_itself(name: &str, shapes: &BTreeMap<String, Shape>) -> bool {
    let parts = |name: &str| -> Vec<&Ty> {
        match shapes.get(name) {
            Some(Fields::Struct(fields)) => fields.iter().map(|field| &field.1).collect(),
            Some(Fields::Enum(variants)) => {
                variants.iter().flat_map(|v| &v.1).map(|field| &field.1).collect()
            }
            None => Vec::new(),
        }
    };
    let (mut open, mut seen) = (parts(name), BTreeSet::new());
    while let Some(ty) = open.pop() {
        match ty {
            Ty::Named(other) if other == name => return true,
            Ty::Named(other) if seen.insert(other) => open.extend(parts(other)),
            Ty::Tuple(items) => open.extend(items),
            Ty::Option(item) | Ty::List(item) => open.push(item),
            _ => {}
        }
    }
    false
}

/// The shape of a type's values, for making some up. Of a type that is not known only equality is: it has two values.
pub fn schema(ty: &Ty, shapes: &BTreeMap<String, Shape>) -> Schema {
    let each = |all: &[(String, Ty)]| -> Vec<(String, Schema)> {
        all.iter().map(|(name, ty)| (name.clone(), schema(ty, shapes))).collect()
    };
    let opaque = |name: &str| {
        let variant = |i: u32| (format!("{name}#{i}"), Vec::new());
        Schema::Enum(name.to_string(), (0..2).map(variant).collect())
    };
    match ty {
        Ty::Unit => Schema::Unit,
        Ty::Bool => Schema::Bool,
        Ty::Int(width) => Schema::Int { signed: width.signed, bits: width.bits },
        Ty::Duration => Schema::Duration,
        Ty::Str => Schema::Str,
        Ty::Bytes => Schema::Bytes,
        Ty::Addr(role) => Schema::Addr(*role),
        Ty::Id => Schema::Id,
        Ty::Req => Schema::Req,
        Ty::Tuple(items) => Schema::Tuple(items.iter().map(|ty| schema(ty, shapes)).collect()),
        Ty::Option(item) => Schema::Option(Box::new(schema(item, shapes))),
        Ty::List(item) => Schema::List(Box::new(schema(item, shapes))),
        Ty::Unknown => opaque("value"),
        Ty::Named(name) => match shapes.get(name) {
            Some(Fields::Struct(fields)) => Schema::Struct(name.clone(), each(fields)),
            Some(Fields::Enum(variants)) => Schema::Enum(
                name.clone(),
                variants.iter().map(|(name, all)| (name.clone(), each(all))).collect(),
            ),
            None => opaque(name),
        },
    }
}

fn fields(fields: &syn::Fields) -> Vec<(String, syn::Type)> {
    let name = |(i, f): (usize, &syn::Field)| f.ident.as_ref().map_or(i.to_string(), |name| name.to_string());
    fields.iter().enumerate().map(|(i, f)| (name((i, f)), f.ty.clone())).collect()
}
