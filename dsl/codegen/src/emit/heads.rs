//! Generates rule heads: the effect of each binding.
//!
//! A row is inserted into a table directly if the enclosing loops hold no reference into the node. Otherwise it is
//! buffered, as all scheduled changes are.

use super::context::Cx;
use super::routing::{row_columns, sent_columns};
use crate::analysis::aggregate::only_numbers;
use crate::analysis::plan::given;
use crate::analysis::shared::shared_var;
use crate::analysis::storage::{Accumulator, Shape};
use crate::tokens::{event_field, field, ident, slot, slot_span, tuple};
use anabranch_lang::ir;
use anabranch_lang::plan::{Class, Dedup, Emit, PExpr, RelIx, Tail, Variable};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

/// Where a pipeline runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// In a step of the tick.
    Step,
    /// As the delta pipeline of a change, with the weight `__w`.
    Delta,
    /// In a recomputation.
    Work,
    /// In a recursive stratum, whose events are read while they grow.
    Fix,
}

impl Cx<'_> {
    /// Generates the statements of a head.
    ///
    /// `distinct` means that no two bindings give equal heads.
    pub fn emit(&self, vars: &[Variable], tail: &Tail, mode: Mode, distinct: bool) -> TokenStream {
        let rule = tail.rule.map_or(u32::MAX, |r| r.0);
        match &tail.emit {
            Emit::Row { rel, args } if self.unread(*rel) => {
                let emit = self.emit_row(*rel, self.row(vars, *rel, args), rule, mode);
                quote!(if self.__trace { #emit })
            }
            Emit::Row { rel, args } => {
                let row = self.row(vars, *rel, args);
                if let (Shape::Event { set: true }, Mode::Step, true) =
                    (&self.store(*rel).shape, mode, distinct)
                {
                    let events = event_field(*rel);
                    return quote!(self.#events.insert_distinct(#rule, #row););
                }
                self.emit_row(*rel, row, rule, mode)
            }
            Emit::Contribute { rel, group, args, binding } => {
                let (contribution, paging) = (
                    self.contribute(vars, *rel, group, args, binding, mode),
                    self.count_for_page(tail, *rel),
                );
                quote!({ #contribution #paging })
            }
            Emit::Next { rel, args } => {
                let (row, next) = (self.row(vars, *rel, args), field("x", *rel));
                if !self.rel(*rel).ghost {
                    return quote!(self.#next.push((#row, #rule)););
                }
                // Ghost rows are kept only for tracing or checking. Build the row anyway: it may generate an id.
                let row_ty = self.row_ty(*rel);
                quote!({ let __row: #row_ty = #row; if self.__trace || self.__ghosts { self.#next.push((__row, #rule)); } })
            }
            Emit::Delete { rel, index, args, forget } => {
                let relation = self.rel(*rel);
                let given = given(args);
                let key = tuple(given.iter().map(|&c| {
                    let ty = self.ty(&relation.columns[c]);
                    self.value_as(vars, args[c].as_ref().expect("it is given"), &ty)
                }));
                let list = self.delete_list(*rel, index.0, &given);
                if !*forget {
                    return quote!(self.#list.push(#key););
                }
                let number = relation.source.expect("what rules delete from is declared").0;
                let fields = (0..given.len()).map(syn::Index::from);
                quote! {{
                    let __key = #key;
                    if !self.__lazy
                        || __core::code::may_forget(__args.seed, #number, |__h: &mut __core::data::StableHasher| {
                            #(__core::data::Data::stable_hash(&__key.#fields, __h);)*
                            let _ = __h;
                        })
                    {
                        self.#list.push(__key);
                    }
                }}
            }
            Emit::Send { rel, args, to } => self.send(vars, *rel, args, to, None),
            Emit::Reply { rel, req, args } => {
                let ir::RelationKind::Request(request) = &self.protocol.relation(*rel).kind else {
                    unreachable!("only requests are answered")
                };
                let types: Vec<_> = request.reply.iter().map(|c| self.stored_ty(&c.ty)).collect();
                let values: Vec<_> =
                    args.iter().zip(&types).map(|(a, ty)| self.value_as(vars, a, ty)).collect();
                let tag = super::descriptor::request_tag(self.protocol, *rel);
                let req = self.value_as(vars, req, &quote!(__core::id::Req));
                let encode = (0..values.len()).map(|i| {
                    let i = syn::Index::from(i);
                    quote!(__core::data::Data::encode(&__a.#i, __b);)
                });
                let once = self.answer_once(*rel, "replied", &tuple(types.clone()));
                let row = tuple(values);
                let row_ty = tuple(types);
                quote! {{
                    let __req: __core::id::Req = #req;
                    let __a: #row_ty = #row;
                    if #once { self.__answers.reply(__out, __req, #tag, |__b| { #(#encode)* let _ = __b; }); }
                }}
            }
            Emit::Refuse { rel, req, error } => {
                let ir::RelationKind::Request(request) = &self.protocol.relation(*rel).kind else {
                    unreachable!("only requests are answered")
                };
                let ty = request.error.as_ref().map_or_else(|| quote!(()), |t| self.stored_ty(t));
                let tag = super::descriptor::request_tag(self.protocol, *rel);
                let req = self.value_as(vars, req, &quote!(__core::id::Req));
                let error = self.value_as(vars, error, &ty);
                let once = self.answer_once(*rel, "refused", &ty);
                quote! {{
                    let __req: __core::id::Req = #req;
                    let __a: #ty = #error;
                    if #once { self.__answers.refuse(__out, __req, #tag, |__b| __core::data::Data::encode(&__a, __b)); }
                }}
            }
            Emit::Redirect { rel, req, to } => {
                let role = self.protocol.relation(*rel).role.expect("requests reach a role");
                let ty = ident(&self.protocol.role(role).name);
                let tag = super::descriptor::request_tag(self.protocol, *rel);
                let req = self.value_as(vars, req, &quote!(__core::id::Req));
                let to = self.value_as(vars, to, &quote!(#ty));
                let once = self.answer_once(*rel, "redirected", &quote!(#ty));
                quote! {{
                    let __req: __core::id::Req = #req;
                    let __a: #ty = #to;
                    if #once { __core::code::redirect(__out, __req, #tag, __core::data::Address::to_index(__a)); }
                }}
            }
        }
    }

    /// Generates a condition that is true once for each distinct response, if the rules can derive duplicates.
    fn answer_once(&self, rel: ir::RelId, kind: &str, ty: &TokenStream) -> TokenStream {
        match self.plan.answers.get(&rel) {
            None | Some(Dedup::Never) => quote!(true),
            Some(_) => {
                let seen = format_ident!("__{kind}{}", rel.0);
                self.add_field(&seen, quote!(__core::tables::EventSet<(__core::id::Req, #ty)>));
                quote!(self.#seen.insert((__req, ::core::clone::Clone::clone(&__a))))
            }
        }
    }

    /// Generates code that adds a row to an event, a table or a view.
    pub(crate) fn emit_row(&self, rel: RelIx, row: TokenStream, rule: u32, mode: Mode) -> TokenStream {
        let relation = self.rel(rel);
        match (&self.store(rel).shape, &relation.class) {
            (Shape::Event { .. }, _) if mode == Mode::Fix && self.in_fixpoint(rel) => {
                let buffer = field("eb", rel);
                quote!(self.#buffer.push(#row);)
            }
            (Shape::Event { set: true }, _) => {
                let events = event_field(rel);
                quote!(self.#events.insert(#row);)
            }
            (Shape::Event { set: false }, _) => {
                let events = event_field(rel);
                quote!(self.#events.push(#row);)
            }
            (_, Class::View { .. }) => match self.accumulator(rel) {
                Accumulator::Counted | Accumulator::Pending | Accumulator::GroupsCounted => {
                    let counts = field("c", rel);
                    let weight = if mode == Mode::Delta { quote!(__w) } else { quote!(1) };
                    quote!(self.#counts.add(#row, #weight);)
                }
                Accumulator::Direct => {
                    let add = format_ident!("__add{}", rel.0);
                    let del = format_ident!("__del{}", rel.0);
                    let weight = if mode == Mode::Delta { quote!(__w) } else { quote!(1i64) };
                    quote!({ let __row = #row; if #weight > 0 { self.#add(&__row); } else { self.#del(&__row); } })
                }
                Accumulator::Candidates => {
                    let candidates = field("cand", rel);
                    quote!(self.#candidates.push(#row);)
                }
                Accumulator::Recomputed => {
                    let queue = field("q", rel);
                    quote!(self.#queue.push(#row);)
                }
                Accumulator::None | Accumulator::Groups | Accumulator::Sizes => {
                    unreachable!("rows are not emitted into groups")
                }
            },
            _ if mode == Mode::Step && self.direct.get() => {
                let put = format_ident!("__put{}", rel.0);
                // Build the row first, because it may generate an id.
                let row_ty = self.row_ty(rel);
                let put = quote!({ let __row: #row_ty = #row; self.#put(__row, #rule)?; });
                // Ghost rows are kept only for tracing or for checking properties.
                if relation.ghost { quote!(if self.__trace || self.__ghosts { #put }) } else { put }
            }
            _ => {
                self.buffered.borrow_mut().insert(rel);
                let buffer = field("b", rel);
                let push = quote!(self.#buffer.push((#row, #rule)););
                if relation.ghost && mode == Mode::Step {
                    quote!(if self.__trace || self.__ghosts { #push })
                } else {
                    push
                }
            }
        }
    }

    fn contribute(
        &self,
        vars: &[Variable],
        rel: RelIx,
        group: &[anabranch_lang::plan::Slot],
        args: &[Vec<PExpr>],
        binding: &[anabranch_lang::plan::Slot],
        mode: Mode,
    ) -> TokenStream {
        let spec = self.aggregate(rel);
        let groups = field("g", rel);
        let group =
            tuple(group.iter().zip(&spec.group).map(|(s, (_, ty))| self.slot_as(vars, *s, ty.as_ref())));
        let weight = if mode == Mode::Delta { quote!(__w) } else { quote!(1i64) };
        let mut values = Vec::new();
        let mut adds = Vec::new();
        for (j, (function, args)) in spec.functions.iter().zip(args).enumerate() {
            let names: Vec<_> = (0..args.len()).map(|i| format_ident!("__arg{j}_{i}")).collect();
            for (i, (name, arg)) in names.iter().zip(args).enumerate() {
                let value = match function.args.get(i).and_then(|t| t.as_ref()) {
                    Some(ty) => self.value_as(vars, arg, ty.stream()),
                    None => self.value(vars, arg),
                };
                values.push(quote!(let #name = #value;));
            }
            adds.push(self.add_to(function, j, &names, &weight, binding));
        }
        let class = &self.rel(rel).class;
        let open = match class {
            Class::View { .. } => quote!(let __acc = self.#groups.change(#group, #weight);),
            _ if spec.enumerates => {
                let list = field("en", rel);
                let keys = self.enumerated(vars, spec, binding);
                let acc = if only_numbers(spec) { quote!(()) } else { quote!(self.#groups.group(#group)) };
                quote!(self.#list.push((#group, #keys)); let __acc = #acc;)
            }
            _ => quote!(let __acc = self.#groups.group(#group);),
        };
        quote!(#(#values)* #open #(#adds)* let _ = __acc;)
    }

    /// Generates the sending of a message. The local `encoded` serves all matches that send the same one.
    pub fn send(
        &self,
        vars: &[Variable],
        rel: ir::RelId,
        args: &[PExpr],
        to: &PExpr,
        encoded: Option<&Ident>,
    ) -> TokenStream {
        let message = self.protocol.relation(rel);
        let role = message.role.expect("messages reach a role");
        let address = ident(&self.protocol.role(role).name);
        let tag = super::descriptor::message_tag(self.protocol, rel);
        let to = self.value_as(vars, to, &quote!(#address));
        if self.compared(rel) {
            let types: Vec<_> = message.columns.iter().map(|c| self.stored_ty(&c.ty)).collect();
            let row = tuple(args.iter().zip(&types).map(|(a, ty)| self.value_as(vars, a, ty)));
            let fields = (0..args.len()).map(syn::Index::from);
            let (hash, send, receiver) = self.one(rel, &row_columns(&types), encoded);
            let (seen, row_ty) = (format_ident!("__sent{}", rel.0), tuple(types));
            self.add_field(&seen, quote!(__core::tables::EventSet<(u32, #row_ty)>));
            return quote! {{
                let __to: #address = #to;
                let __row: #row_ty = #row;
                if self.#seen.insert((__to.index, ::core::clone::Clone::clone(&__row))) {
                    #hash
                    __core::code::#send(__out, #receiver |__b| {
                        __core::wire::put_varint(#tag as u64, __b);
                        #(__core::data::Data::encode(&__row.#fields, __b);)*
                    });
                }
            }};
        }
        let (before, encode) = self.encode_args(vars, rel, args);
        let (hash, send, receiver) = self.one(rel, &sent_columns(vars, args), encoded);
        quote! {{
            let __to: #address = #to;
            #before
            #hash
            __core::code::#send(__out, #receiver |__b| {
                __core::wire::put_varint(#tag as u64, __b);
                #encode
            });
        }}
    }

    /// Whether a message needs deduplication: it is declared `once`, and a tick might derive it twice.
    pub fn compared(&self, rel: ir::RelId) -> bool {
        self.plan.sends.get(&rel).is_some_and(|d| *d != Dedup::Never)
    }

    /// Generates a broadcast to all instances of the receiving role. The message must not need deduplication.
    pub(crate) fn send_all(&self, vars: &[Variable], rel: ir::RelId, args: &[PExpr]) -> TokenStream {
        let role = self.protocol.relation(rel).role.expect("messages reach a role");
        let route = format_ident!("__route_{}", role.index());
        let tag = super::descriptor::message_tag(self.protocol, rel);
        let (before, encode) = self.encode_args(vars, rel, args);
        let (hash, broadcast, by) = self.every(rel, &sent_columns(vars, args));
        quote! {{
            #before
            #hash
            __core::code::#broadcast(__out, self.#route, #by |__b| {
                __core::wire::put_varint(#tag as u64, __b);
                #encode
            });
        }}
    }

    /// Returns the statements that evaluate a message's columns, and those that encode them into `__b`. Variables are
    /// not cloned.
    fn encode_args(&self, vars: &[Variable], rel: ir::RelId, args: &[PExpr]) -> (TokenStream, TokenStream) {
        let (mut before, mut encode) = (quote!(), quote!());
        for (i, (arg, column)) in args.iter().zip(&self.protocol.relation(rel).columns).enumerate() {
            let ty = column.ty.stream();
            match arg {
                PExpr::Var(s) => {
                    let (name, span) = (slot(*s), slot_span(vars, *s));
                    let ty = shared_var(vars, *s).unwrap_or(ty);
                    encode.extend(
                        quote::quote_spanned!(span=> <#ty as __core::data::Data>::encode(#name, __b);),
                    );
                }
                _ => {
                    let (name, value) = (format_ident!("__a{i}"), self.value(vars, arg));
                    before.extend(quote!(let #name: #ty = #value;));
                    encode.extend(quote!(__core::data::Data::encode(&#name, __b);));
                }
            }
        }
        (before, encode)
    }
}
