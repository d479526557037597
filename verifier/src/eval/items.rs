//! The Rust items around a program: the types and functions that its rules use.
//!
//! A program is only a part of a file. Values of the types declared beside it are destructured as in compiled code. A
//! function is interpreted if its body is in the subset that [`super::parse`] supports. Anything declared elsewhere, or
//! outside the subset, is a symbol ([`super::symbol`]). Paths are not resolved, so a name is used only if it is
//! unambiguous.

use super::ty::Ty;
use anabranch_core::data::Schema;
use anabranch_lang::expr::idents;
use anabranch_lang::ir::Protocol;
use anabranch_lang::names::imported;
use anabranch_lang::print::print;
use proc_macro2::{Group, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// The syntax of a function.
#[derive(Clone, Debug)]
pub(crate) struct FunctionSyntax {
    /// The parameters. A `self` receiver is renamed to `this`.
    pub params: Vec<(syn::Pat, syn::Type)>,
    /// The return type.
    pub output: Option<syn::Type>,
    /// The body.
    pub body: syn::Block,
}

/// The items of a file, by name; a method's is `Type::name`. A constant is a function without parameters.
#[derive(Clone, Debug, Default)]
pub struct Items {
    types: BTreeMap<String, Fields<syn::Type>>,
    pub(super) functions: BTreeMap<String, FunctionSyntax>,
    /// The source tokens of each item.
    texts: BTreeMap<String, TokenStream>,
    /// Functions (`f`) and methods (`.f`) whose results have a type that their caller chooses.
    pub generic: BTreeSet<String>,
    modules: BTreeSet<String>,
    imports: Vec<TokenStream>,
    /// The names that cannot be interpreted reliably, each with the reason.
    doubts: BTreeMap<String, String>,
    /// The called functions that cannot be interpreted, each with the reason.
    pub(super) failures: RefCell<BTreeMap<String, String>>,
    /// The return types of functions declared elsewhere, inferred from the first use of their results. All programs of
    /// a comparison share them, so that a function means the same in each.
    pub(super) returns: RefCell<BTreeMap<String, Ty>>,
    /// The shapes of types declared elsewhere, inferred from the variants and fields that programs mention.
    pub(super) mentioned: RefCell<BTreeMap<String, Shape>>,
    /// Expressions that would have panicked in some run so far.
    pub(crate) panics: Arc<Mutex<BTreeSet<String>>>,
    /// Expressions and functions that could be evaluated only for some arguments.
    pub(crate) guessed: Arc<Mutex<BTreeSet<String>>>,
}

/// The fields or variants of a type.
#[derive(Clone, Debug)]
pub enum Fields<T> {
    /// A struct's fields; `0`, `1` and so on in a tuple struct.
    Struct(Vec<(String, T)>),
    /// An enum's variants with their fields.
    Enum(Vec<(String, Vec<(String, T)>)>),
}

/// The fields or variants of a type, with the evaluator's types.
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
    /// Collects the items of a Rust file. A file that does not parse has none.
    pub fn of_file(text: &str) -> Items {
        let mut out = Items::default();
        out.add_file(text);
        out
    }

    /// Whether a type has a method; `None` if the type is not declared in these files.
    pub fn has_method(&self, ty: &str, method: &str) -> Option<bool> {
        self.types.contains_key(ty).then(|| self.texts.contains_key(&format!("{ty}::{method}")))
    }

    /// Adds the items of another file.
    pub fn add_file(&mut self, text: &str) {
        syn::parse_file(&anabranch_core::saved::normalize(text))
            .iter()
            .for_each(|file| self.take(&file.items));
    }

    fn take(&mut self, items: &[syn::Item]) {
        for item in items {
            match item {
                syn::Item::Mod(module)
                    if !has(&module.attrs, "cfg", "test") || has(&module.attrs, "cfg", "not") =>
                {
                    self.modules.insert(module.ident.to_string());
                    module.content.iter().for_each(|(_, items)| self.take(items));
                }
                syn::Item::Struct(syn::ItemStruct { attrs, ident, fields: parts, .. }) => {
                    self.declare(ident, quote!(#parts));
                    self.types.entry(ident.to_string()).or_insert(Fields::Struct(fields(parts)));
                    if has(attrs, "derive", "Default") {
                        let members = parts.members();
                        self.derived_default(ident, quote!(#ident { #(#members: Default::default()),* }));
                    }
                }
                syn::Item::Enum(syn::ItemEnum { ident, variants, .. }) => {
                    self.declare(ident, quote!(#variants));
                    if variants.iter().any(|variant| variant.discriminant.is_some()) {
                        self.doubt(ident, "its variants have explicit discriminants");
                    }
                    let is_default = |v: &&syn::Variant| v.attrs.iter().any(|a| a.path().is_ident("default"));
                    if let Some(syn::Variant { ident: variant, .. }) = variants.iter().find(is_default) {
                        self.derived_default(ident, quote!(#ident::#variant));
                    }
                    let variants = variants.iter().map(|v| (v.ident.to_string(), fields(&v.fields)));
                    self.types.entry(ident.to_string()).or_insert(Fields::Enum(variants.collect()));
                }
                syn::Item::Type(alias) => {
                    self.doubt(&alias.ident, "it is an alias outside of the protocol");
                    self.declare(&alias.ident, alias.ty.to_token_stream());
                }
                syn::Item::Use(import) => {
                    let tree = &import.tree;
                    self.imports.push(quote!(use #tree));
                    renamed(import.to_token_stream()).iter().for_each(|name| self.doubt(name, RENAMED));
                }
                syn::Item::Fn(item) => {
                    self.function(item.sig.ident.to_string(), &item.sig, &item.block, None)
                }
                syn::Item::Const(item) => self.constant(item.ident.to_string(), &item.ty, &item.expr),
                syn::Item::Impl(item) => self.methods(item),
                _ => {}
            }
        }
    }

    fn methods(&mut self, item: &syn::ItemImpl) {
        let syn::Type::Path(own) = &*item.self_ty else { return };
        let Some(own) = own.path.segments.last().map(|s| &s.ident) else { return };
        for part in item.items.iter().filter_map(|part| syn::parse2(spell_self(quote!(#part), own)).ok()) {
            match part {
                syn::ImplItem::Fn(syn::ImplItemFn { sig, block, .. }) => {
                    if item.trait_.is_some() && IMPLICIT.iter().any(|method| sig.ident == method) {
                        self.doubt(own, format!("its `{}` is written by hand", sig.ident));
                    }
                    self.function(format!("{own}::{}", sig.ident), &sig, &block, Some(&item.self_ty));
                }
                syn::ImplItem::Const(part) => {
                    self.constant(format!("{own}::{}", part.ident), &part.ty, &part.expr)
                }
                _ => {}
            }
        }
    }

    fn derived_default(&mut self, ty: &syn::Ident, value: TokenStream) {
        self.constant(format!("{ty}::default"), &syn::parse_quote!(#ty), &syn::parse_quote!(#value));
    }

    fn constant(&mut self, name: String, ty: &syn::Type, value: &syn::Expr) {
        self.function(name, &syn::parse_quote!(fn constant() -> #ty), &syn::parse_quote!({ #value }), None);
    }

    fn function(
        &mut self,
        name: String,
        signature: &syn::Signature,
        body: &syn::Block,
        own: Option<&syn::Type>,
    ) {
        self.declare(&name, quote!(#signature #body));
        if signature.generics.type_params().any(|ty| words(&signature.output).contains(&ty.ident.to_string()))
        {
            let dot = if signature.receiver().is_some() { "." } else { "" };
            self.generic.insert(format!("{dot}{}", signature.ident));
        }
        let mut params = Vec::new();
        for input in &signature.inputs {
            match (input, own) {
                (syn::FnArg::Typed(param), _) => params.push(((*param.pat).clone(), (*param.ty).clone())),
                (_, Some(own))
                    if !words(input).contains("mut") || quote!(#input).to_string() == "mut self" =>
                {
                    params.push((syn::parse_quote!(this), own.clone()))
                }
                _ => return self.doubt(name, "it mutates its receiver"),
            }
        }
        let output = match &signature.output {
            syn::ReturnType::Default => None,
            syn::ReturnType::Type(_, ty) => Some((**ty).clone()),
        };
        self.functions.entry(name).or_insert(FunctionSyntax { params, output, body: body.clone() });
    }

    fn declare(&mut self, name: &impl ToString, text: TokenStream) {
        let (name, written) = (name.to_string(), text.to_string());
        let dense = written.replace(' ', "");
        if dense.contains("#[cfg(") || dense.contains("cfg!(") {
            self.doubt(name.clone(), "it depends on a `cfg`");
        }
        if self.texts.entry(name.clone()).or_insert(text).to_string() != written {
            self.doubt(name, "there are several of that name");
        }
    }

    fn doubt(&mut self, name: impl ToString, why: impl ToString) {
        self.doubts.entry(name.to_string()).or_insert(why.to_string());
    }

    /// The function or constant that `name` refers to, if that is unambiguous.
    pub(super) fn written(&self, name: &str, protocol: &Protocol) -> Option<&FunctionSyntax> {
        let is_other = |import: &TokenStream| {
            let root = import.clone().into_iter().map(|token| token.to_string()).find(|word| word != "use");
            imported(import).contains(name) && !root.is_some_and(|root| self.has_module(&root))
                || renamed(import.clone()).iter().any(|other| other == name)
        };
        if let Some(why) = self.doubts.get(name) {
            self.failures.borrow_mut().insert(name.into(), why.clone());
            return None;
        }
        let mut imports = protocol.uses.iter().map(|import| import.stream()).chain(&self.imports);
        self.functions.get(name).filter(|_| !imports.any(is_other))
    }

    /// Whether a path through this module may lead to these items.
    pub(super) fn has_module(&self, name: &str) -> bool {
        ["crate", "super", "self"].contains(&name) || self.modules.contains(name)
    }

    /// The identifiers in a protocol, and in all items that it may use.
    fn reached(&self, protocol: &Protocol) -> BTreeSet<String> {
        let mut named = BTreeSet::new();
        idents(&print(protocol).parse().unwrap_or_default(), &mut named);
        let mut texts = self.texts.clone();
        while let Some(name) = texts.keys().find(|name| is_among(name, &named)).cloned() {
            texts.remove(&name).iter().for_each(|text| idents(text, &mut named));
        }
        named
    }

    /// The identifiers in the items that a protocol may use. Empty unless those items or an import name the protocol's
    /// module.
    pub fn named_in_rust(&self, protocol: &Protocol) -> BTreeSet<String> {
        let reached = self.reached(protocol);
        let used = self.texts.iter().filter(|(name, _)| is_among(name, &reached)).map(|(_, text)| text);
        let has_path = |text: &TokenStream| {
            words(text).contains(&protocol.name)
                && text.to_string().contains(&format!("{} ::", protocol.name))
        };
        let is_named = used.clone().chain(&self.imports).any(has_path);
        used.filter(|_| is_named).flat_map(words).collect()
    }

    /// The items that a protocol may use but that cannot be interpreted exactly, each with the reason. The protocol
    /// must have been [parsed](super::Closed::with_symbols) first.
    pub(super) fn doubts(&self, protocol: &Protocol) -> BTreeMap<String, String> {
        let named = self.reached(protocol);
        let mut all = self.doubts.clone();
        // A type counts wherever it is named. A function counts only if it is called, and is then in `failures`.
        all.retain(|name, _| name.starts_with(char::is_uppercase) && !name.contains("::"));
        for (name, shape) in self.mentioned.borrow().iter() {
            let why = match shape {
                _ if !self.types.contains_key(name) => {
                    "its declaration was not found; add its file with `--rust FILE`".into()
                }
                _ if !self.shapes(protocol).contains_key(name) => "it is a recursive type".into(),
                Fields::Enum(variants) => format!("`{}` does not fit its declaration", variants[0].0),
                Fields::Struct(_) => "a field does not fit its declaration".into(),
            };
            all.insert(name.clone(), why);
        }
        all.extend(
            protocol
                .uses
                .iter()
                .flat_map(|import| renamed(import.stream().clone()))
                .map(|name| (name, RENAMED.into())),
        );
        all.extend(self.failures.borrow().clone());
        all.retain(|name, _| is_among(name, &named));
        all
    }

    /// The bodies of the functions and constants that a protocol imports, and of all that they use transitively.
    pub(crate) fn used_by(&self, protocol: &Protocol) -> Vec<TokenStream> {
        let (mut named, mut bodies) = (BTreeSet::new(), BTreeMap::new());
        protocol.uses.iter().for_each(|import| idents(import.stream(), &mut named));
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
        // The values of a recursive type cannot be enumerated, so treat it as unknown.
        let recursive: Vec<String> = all.keys().filter(|name| holds_itself(name, &all)).cloned().collect();
        all.retain(|name, _| !recursive.contains(name));
        all
    }
}

/// Trait methods that operators, tables and routing call implicitly. The evaluator always uses the derived behaviour.
const IMPLICIT: [&str; 7] = ["eq", "cmp", "partial_cmp", "hash", "clone", "deref", "encode"];

const RENAMED: &str = "it is imported under another name";

fn is_among(path: &str, words: &BTreeSet<String>) -> bool {
    path.split("::").all(|part| words.contains(part))
}

fn words(of: &impl ToTokens) -> BTreeSet<String> {
    let mut words = BTreeSet::new();
    idents(&of.to_token_stream(), &mut words);
    words
}

/// Whether an attribute called `name` contains the identifier `word`.
fn has(attributes: &[syn::Attribute], name: &str, word: &str) -> bool {
    attributes.iter().any(|attribute| attribute.path().is_ident(name) && words(attribute).contains(word))
}

/// The names that follow `as` in an import.
fn renamed(import: TokenStream) -> Vec<String> {
    let text = import.to_string();
    let name = |rest: &str| rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    text.split(" as ").skip(1).map(name).filter(|name| name != "_").collect()
}

/// Replaces `Self` with the type name `own`.
fn spell_self(tokens: TokenStream, own: &syn::Ident) -> TokenStream {
    let spell = |token| match token {
        TokenTree::Ident(word) if word == "Self" => TokenTree::Ident(own.clone()),
        TokenTree::Group(group) => Group::new(group.delimiter(), spell_self(group.stream(), own)).into(),
        other => other,
    };
    tokens.into_iter().map(spell).collect()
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

/// The schema from which values of a type are generated. An unknown type supports only equality, and gets two values.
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
