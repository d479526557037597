//! Generates the protocol's descriptor, through which the runtime, tools and tests inspect the protocol.

use super::facts;
use crate::tokens::{ident, struct_name};
use anabranch_lang::ir::{self, Constant, Head, Protocol, RelId, RelationKind};
use anabranch_lang::plan::lower::translate::with_strings;
use anabranch_lang::print;
use proc_macro2::TokenStream;
use quote::{format_ident, quote};

/// A message's tag: its number in the IR.
pub(crate) fn message_tag(_: &Protocol, rel: RelId) -> u16 {
    rel.0 as u16
}
/// A request's tag: its number in the IR.
pub(crate) fn request_tag(_: &Protocol, rel: RelId) -> u16 {
    rel.0 as u16
}
/// A timer's tag: its number in the IR.
pub(crate) fn timer_tag(rel: RelId) -> u16 {
    rel.0 as u16
}

/// Generates the address types and type aliases at the top of the module.
pub fn types(protocol: &Protocol) -> TokenStream {
    let addresses = protocol.roles.iter().enumerate().map(|(i, role)| {
        let (name, text, number) =
            (ident(&role.name), &role.name, proc_macro2::Literal::u16_unsuffixed(i as u16));
        let first = format!("The address of an instance of `{}`.", role.name);
        let docs = &role.docs;
        if let Some(whole) = role.part_of {
            let whole = ident(&protocol.role(whole).name);
            return quote!(#[doc = #first] #(#[doc = #docs])* pub type #name = #whole;);
        }
        if let Some(import) =
            protocol.uses.iter().find(|u| anabranch_lang::resolve::addressed(protocol, u) == Some(i))
        {
            let import = import.stream();
            let wrong =
                format!("`{text}` is imported from a protocol where it has another place among the roles");
            return quote! {
                pub #import;
                const _: () = assert!(<#name as __core::data::Address>::ROLE == #number, #wrong);
            };
        }
        quote!(__core::address!(#[doc = #first] #(#[doc = #docs])* #name, #text, #number);)
    });
    let aliases = protocol.aliases.iter().map(|alias| {
        let (name, ty) = (ident(&alias.name), alias.ty.stream());
        let doc = format!("`{}` of the protocol.", alias.name);
        quote!(#[doc = #doc] pub type #name = #ty;)
    });
    quote!(#(#addresses)* #(#aliases)*)
}

/// Generates the struct that holds the parameters.
pub fn params(protocol: &Protocol) -> TokenStream {
    let names: Vec<_> = protocol.params.iter().map(|p| ident(&p.name)).collect();
    let texts: Vec<_> = protocol.params.iter().map(|p| &p.name).collect();
    let types: Vec<_> = protocol.params.iter().map(|p| p.ty.stream()).collect();
    let defaults: Vec<_> = protocol.params.iter().map(|p| default(protocol, p)).collect();
    quote! {
        #[derive(Clone, Debug)]
        pub(crate) struct __Params { #(pub #names: #types,)* }
        impl __Params {
            pub fn new(__given: &::std::collections::BTreeMap<::std::string::String, __core::value::Value>) -> __Params {
                let _ = __given;
                __Params { #(#names: __core::code::param::<#types>(__given, #texts, || #defaults),)* }
            }
        }
    }
}

fn default(protocol: &Protocol, param: &ir::Param) -> TokenStream {
    constant(protocol, param.default.as_ref(), &param.ty)
}

fn constant(protocol: &Protocol, value: Option<&Constant>, ty: &ir::Tokens) -> TokenStream {
    match value {
        None => quote!(None),
        Some(Constant::Millis(n)) => quote!(Some(::core::time::Duration::from_millis(#n))),
        Some(Constant::Rust(tokens)) => {
            let tokens =
                with_strings(protocol, tokens, ty).unwrap_or_else(|| tokens.clone()).stream().clone();
            quote!(Some(#tokens))
        }
    }
}

/// Columns as a constant of the type `describe::Columns`.
fn column_table<'a>(columns: impl Iterator<Item = &'a ir::Column>) -> TokenStream {
    let all = columns.map(|c| {
        let (name, ty) = (&c.name, c.ty.stream());
        quote!((#name, <#ty as __core::data::Data>::schema))
    });
    quote!(&[#(#all),*])
}

fn columns<'a>(columns: impl Iterator<Item = &'a ir::Column>) -> TokenStream {
    let table = column_table(columns);
    quote!(__core::describe::columns(#table))
}

/// A relation as a constant of the type `describe::Relation`. Its tag is its number.
fn entry(number: usize, relation: &ir::Relation) -> Option<TokenStream> {
    let (name, tag, role) = (&relation.name, number as u16, relation.role?.0 as u16);
    let columns = column_table(relation.columns.iter());
    Some(quote!((#name, #tag, #role, #columns)))
}

/// Generates the descriptor and `protocol()`. `protocol` is the expansion of `written`.
pub fn descriptor(written: &Protocol, protocol: &Protocol) -> TokenStream {
    let (name, text) = (&protocol.name, print::print(protocol));
    let declaration =
        |relation: &ir::Relation| print::declaration_text(protocol, relation).unwrap_or_default();
    let roles = protocol.roles.iter().map(|r| &r.name);
    let role_count = protocol.roles.len();
    let of = |f: &dyn Fn(usize, &ir::Relation) -> Option<TokenStream>| -> Vec<TokenStream> {
        protocol.relations.iter().enumerate().filter_map(|(i, r)| f(i, r)).collect()
    };
    let requests = of(&|i, r| {
        let RelationKind::Request(request) = &r.kind else { return None };
        let id = RelId(i as u32);
        let (name, tag, role) = (&r.name, request_tag(protocol, id), r.role?.0 as u16);
        let (resend, early) = (request.resend, request.early);
        // The first column is the `Req`.
        let by = match request.by {
            Some(column) => {
                let argument = column.saturating_sub(1);
                quote!(Some(#argument))
            }
            None => quote!(None),
        };
        let route = super::routing::request(r, protocol.is_sharded());
        let (args, reply) = (columns(r.columns[1..].iter()), columns(request.reply.iter()));
        let error = match &request.error {
            Some(ty) => {
                let ty = ty.stream();
                quote!(Some(<#ty as __core::data::Data>::schema()))
            }
            None => quote!(None),
        };
        let mut answered: Vec<u16> = protocol
            .rules
            .iter()
            .filter(|rule| match &rule.head {
                Head::Reply { rel, .. } | Head::Refuse { rel, .. } | Head::Redirect { rel, .. } => *rel == id,
                _ => false,
            })
            .map(|rule| rule.role.0 as u16)
            .collect();
        answered.sort_unstable();
        answered.dedup();
        let gone = protocol
            .watched()
            .find(|(request, _)| *request == id)
            .map(|(_, gone)| message_tag(protocol, gone));
        let gone = gone.map_or(quote!(None), |tag| quote!(Some(#tag)));
        let docs =
            Vec::from_iter(r.docs.iter().map(|line| line.strip_prefix(' ').unwrap_or(line))).join("\n");
        let declaration = declaration(r);
        Some(quote!(__core::node::RequestInfo {
            name: #name, docs: #docs, declaration: #declaration, tag: #tag, role: #role, resend: #resend, early: #early, by: #by, route: #route, args: #args, reply: #reply,
            error: #error, gone: #gone, answered_by: ::std::vec![#(#answered),*],
        }))
    });
    let declared = |i: usize, r: &ir::Relation| {
        let (entry, declaration) = (entry(i, r)?, r.call.map_or_else(|| declaration(r), |_| String::new()));
        Some(quote!((#entry, #declaration)))
    };
    let messages = of(&|i, r| matches!(r.kind, RelationKind::Message).then(|| declared(i, r))?);
    let timers = of(&|i, r| entry(i, r).filter(|_| matches!(r.kind, RelationKind::Timer(_))));
    let events = of(&|i, r| (matches!(r.kind, RelationKind::Event) && r.durable).then(|| declared(i, r))?);
    let purposes = facts::Purposes::of(written);
    let calls = of(&|i, r| {
        let part = |part| protocol.of_call(r, part).map(|rel| (rel.0 as u16, protocol.relation(rel)));
        if r.call != Some(ir::Call::Made) {
            return None;
        }
        let ((done, answer), (failed, _)) = (part(ir::Call::Done)?, part(ir::Call::Failed)?);
        let (name, tag, role) = (&r.name, i as u16, r.role?.0 as u16);
        let key = r.key.unwrap_or(r.columns.len());
        let (args, reply) = (columns(r.columns.iter()), columns(answer.columns[key..].iter()));
        Some(quote!(__core::node::CallInfo {
            name: #name, tag: #tag, role: #role, key: #key, args: #args, reply: #reply, done: #done, failed: #failed,
        }))
    });
    let tables = of(&|i, r| {
        let state = r.is_table() || matches!(r.kind, RelationKind::View | RelationKind::MachineNext(_));
        if !state {
            return None;
        }
        let (entry, durable, ghost, routing) = (entry(i, r)?, r.durable, r.ghost, super::routing::table(r));
        let equations = super::routing::equations(r);
        Some(quote!((#entry, #durable, #ghost, #routing, #equations)))
    });
    let logged = of(&|i, r| {
        let id = RelId(i as u32);
        let machine = protocol.machines.iter().any(|m| m.durable && m.writes().contains(&id));
        let event = matches!(r.kind, RelationKind::Event);
        if !(machine || r.durable && (event || r.is_table())) {
            return None;
        }
        // Only rows of tables are deleted.
        let key = if r.is_table() { r.key.unwrap_or(r.columns.len()) } else { 0 };
        let (name, tag, role, columns) = (&r.name, i as u16, r.role?.0 as u16, columns(r.columns.iter()));
        let firsts = r.columns.iter().map(|c| {
            let (ty, value) = (c.ty.stream(), constant(protocol, c.first.as_ref(), &c.ty));
            quote! {{
                let __first: Option<#ty> = #value;
                __first.map(|__first| __core::data::Data::to_value(&__first))
            }}
        });
        let purpose = purposes.of_relation(protocol, id);
        Some(quote!(__core::node::LoggedInfo {
            purpose: #purpose,
            name: #name, tag: #tag, role: #role, key: #key, columns: #columns, firsts: ::std::vec![#(#firsts),*],
        }))
    });
    let params = protocol.params.iter().map(|p| {
        let (name, ty, text, default) =
            (&p.name, p.ty.stream(), p.ty.stream().to_string(), default(protocol, p));
        quote! {{
            let __default: Option<#ty> = #default;
            __core::node::ParamInfo {
                name: #name,
                ty: #text,
                schema: <#ty as __core::data::Data>::schema(),
                default: __default.map(|__d| __core::data::Data::to_value(&__d)),
            }
        }}
    });
    let checks = protocol.params.iter().map(|p| {
        let (name, text, ty, shown, default) =
            (ident(&p.name), &p.name, p.ty.stream(), p.ty.stream().to_string(), default(protocol, p));
        quote! {
            let #name: Option<#ty> =
                __core::code::check_param::<#ty>(__params, #text, #shown, #default, &mut __problems);
        }
    });
    let names: Vec<_> = protocol.params.iter().map(|p| ident(&p.name)).collect();
    let texts: Vec<_> = protocol.params.iter().map(|p| &p.name).collect();
    let role_numbers: Vec<_> = (0..role_count as u16).collect();
    let role_names: Vec<_> = protocol.roles.iter().map(|r| ident(&r.name)).collect();
    let requires = protocol.requires.iter().map(|e| {
        let (tokens, text) = (e.tokens.stream(), e.tokens.stream().to_string());
        let holes = (0..e.holes.len()).map(|i| format_ident!("__hole{i}"));
        let params = super::expr::copies(protocol, tokens);
        quote! {{
            #(let #holes = ();)*
            #params
            let __holds: bool = #tokens;
            if !__holds { __problems.push(::std::format!("the protocol requires `{}`", #text)); }
        }}
    });
    // An initial value belongs to no match that could be abandoned, so check it in advance.
    let firsts = protocol.relations.iter().filter_map(|r| {
        let (RelationKind::Var(Some(first)), Some(role)) = (&r.kind, r.role) else { return None };
        let (name, leaf, role) = (&r.name, first.leaf.0, role.0 as u16);
        anabranch_lang::expr::may_fail(first.tokens.stream()).then(|| {
            quote! {
                let __all = [#((::std::string::String::from(#texts), __core::data::Data::to_value(&#names))),*];
                __core::code::check_first(self.leaves(), #leaf, #name, #role, __layout, __all.into(), &mut __problems);
            }
        })
    });
    let nodes = (0..role_count).map(|i| {
        let (node, number) = (struct_name(i), i as u16);
        quote!(#number => ::std::boxed::Box::new(__nodes::#node::new(&setup)),)
    });
    let (facts, rules_hash) = (facts::fields(written, protocol), facts::rules_hash(protocol));
    let check_shards = protocol
        .is_sharded()
        .then(|| quote!(__core::code::check_shards(__DESCRIPTOR.roles, __layout, &mut __problems);));
    quote! {
        static __DESCRIPTOR: ::std::sync::LazyLock<__core::node::Descriptor> = ::std::sync::LazyLock::new(|| {
            __core::code::with_fingerprint(#rules_hash, __core::node::Descriptor {
                name: #name,
                module: ::core::module_path!(),
                text: #text,
                rule_places: __RULES,
                fingerprint: 0,
                roles: &[#(#roles),*],
                requests: ::std::vec![#(#requests),*],
                messages: __core::describe::messages(const { &[#(#messages),*] }),
                timers: __core::describe::timers(const { &[#(#timers),*] }),
                events: __core::describe::messages(const { &[#(#events),*] }),
                calls: ::std::vec![#(#calls),*],
                logged: ::std::vec![#(#logged),*],
                params: ::std::vec![#(#params),*],
                tables: __core::describe::tables(const { &[#(#tables),*] }),
                request_time: None,
                functions: None,
                #facts
            })
        });
        struct __Protocol;
        impl __core::node::Protocol for __Protocol {
            fn descriptor(&self) -> &__core::node::Descriptor { &__DESCRIPTOR }
            fn check(
                &self,
                __layout: &__core::node::Layout,
                __params: &::std::collections::BTreeMap<::std::string::String, __core::value::Value>,
            ) -> ::std::vec::Vec<::std::string::String> {
                let mut __problems = ::std::vec::Vec::new();
                __core::code::check_names(__params, &[#(#texts),*], &mut __problems);
                if __layout.roles.len() != #role_count {
                    __problems.push(::std::format!("the layout has {} roles, the protocol {}", __layout.roles.len(), #role_count));
                }
                #check_shards
                #(#checks)*
                if !__problems.is_empty() { return __problems; }
                #(let Some(#names) = #names else { return __problems };)*
                #(let #role_names = __core::code::Instances::<#role_names>::of_layout(__layout, #role_numbers);)*
                let _ = (#(&#names,)* #(&#role_names,)*);
                #(#requires)*
                #(#firsts)*
                __problems
            }
            fn node(&self, setup: __core::node::Setup) -> ::std::boxed::Box<dyn __core::node::Node> {
                match setup.position.role {
                    #(#nodes)*
                    role => panic!("the protocol has no role number {role}"),
                }
            }
            fn leaves(&self) -> &dyn __core::node::Leaves { &__leaves::__Leaves }
        }
        /// The compiled protocol.
        pub fn protocol() -> &'static dyn __core::node::Protocol { &__Protocol }
    }
}

/// Generates `__rules`, which gives the file and line of each rule for messages.
pub(crate) fn rule_texts(places: &[TokenStream]) -> TokenStream {
    quote! {
        const __RULES: &[&str] = &[#(#places),*];
        #[cold]
        fn __rules(__rule: u32) -> &'static str {
            __RULES.get(__rule as usize).copied().unwrap_or("a rule of the language's own")
        }
    }
}
