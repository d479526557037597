//! The fields of a role's struct, and their initial values.

use crate::analysis::containers::{Kind, Physical};
use crate::analysis::storage::{Accumulator, Shape};
use crate::emit::context::Cx;
use crate::emit::heads::Mode;
use crate::emit::shared::user_ty;
use crate::tokens::{blamed, chain_field, event_field, field, inbox_field, name_of, nested, tuple};
use anabranch_lang::ir;
use anabranch_lang::plan::{Class, Emit, InputKind, RelIx};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};
use std::collections::BTreeSet;

impl Cx<'_> {
    fn storage_ty(&self, rel: RelIx, p: &Physical) -> TokenStream {
        let prefix = self.columns_ty(rel, &p.prefix);
        if !p.handles.is_empty() {
            let rest = p.rest.iter().map(|&c| self.ty(&self.rel(rel).columns[c]));
            let handles = p.handles.iter().map(|_| quote!(__core::tables::timer::Handle));
            let rest = tuple(rest.chain(handles));
            return quote!(__core::tables::Map<#prefix, #rest>);
        }
        match p.kind {
            Kind::Set => quote!(__core::tables::Map<#prefix, ()>),
            Kind::Ranges => {
                let last = self.ty(&self.rel(rel).columns[p.rest[0]]);
                quote!(__core::tables::Ranges<#prefix, #last>)
            }
            kind => {
                let rest = self.rest_ty(rel, p);
                let numbered =
                    matches!(p.prefix[..], [c] if self.ty(&self.rel(rel).columns[c]).to_string() == "u64");
                match kind {
                    Kind::One => quote!(__core::tables::One<#rest>),
                    // Durable tables use a `Map`, because a snapshot can share its rows.
                    Kind::Map if numbered && self.is_table(rel) && !self.rel(rel).durable => {
                        quote!(__core::tables::Ring<#rest>)
                    }
                    Kind::Map => quote!(__core::tables::Map<#prefix, #rest>),
                    _ if p.is_lazy => {
                        quote!(__core::tables::LazyIndex<__core::tables::Multi<#prefix, #rest>>)
                    }
                    _ => quote!(__core::tables::Multi<#prefix, #rest>),
                }
            }
        }
    }

    /// Names and types of all fields that are initialised with `Default`.
    pub(super) fn all_fields(&self) -> Vec<(Ident, TokenStream)> {
        let mut out: Vec<(Ident, TokenStream)> = Vec::new();
        for rel in self.all() {
            let (relation, stored) = (self.rel(rel), self.store(rel));
            if let Shape::Instances(_) = stored.shape {
                continue;
            }
            let row = self.row_ty(rel);
            match &stored.shape {
                Shape::Instances(_) => {}
                Shape::Event { set } => {
                    let list = if *set {
                        quote!(__core::tables::EventSet<#row>)
                    } else {
                        quote!(::std::vec::Vec<#row>)
                    };
                    out.push((event_field(rel), list));
                    for (i, index) in relation.indexes.iter().enumerate() {
                        if !index.columns.is_empty() {
                            let prefix = self.columns_ty(rel, &index.columns);
                            let chain = chain_field(rel, anabranch_lang::plan::IndexIx(i as u32));
                            out.push((chain, quote!(__core::tables::EventIndex<#prefix>)));
                        }
                    }
                    match &relation.class {
                        Class::Input(kind) => {
                            out.push((inbox_field(rel), quote!(::std::vec::Vec<#row>)));
                            if let InputKind::Timer { .. } = kind {
                                let kind = match self.attached(rel) {
                                    Some((table, ..))
                                        if self.deletions_are_final(table) && !self.jitters(rel) =>
                                    {
                                        quote!(__core::tables::timer::Line<#row>)
                                    }
                                    Some(_) => quote!(__core::tables::timer::Queue<#row>),
                                    None => quote!(__core::tables::timer::Timer<#row>),
                                };
                                out.push((field("timer", rel), kind));
                            }
                        }
                        Class::Event { aggregate: Some(spec) } => {
                            let (group, accumulators) = self.aggregate_types(rel);
                            let groups = quote!(__core::tables::EventGroups<#group, #accumulators>);
                            out.push((field("g", rel), groups));
                            if spec.enumerates {
                                let keys = self.enumerated_ty(rel);
                                out.push((field("en", rel), quote!(::std::vec::Vec<(#group, #keys)>)));
                            }
                        }
                        _ => {}
                    }
                    if self.in_fixpoint(rel) {
                        out.push((field("eb", rel), quote!(::std::vec::Vec<#row>)));
                    }
                }
                Shape::State { accumulator, indexes } => {
                    for p in indexes {
                        let ty = self.storage_ty(rel, p);
                        if *accumulator == Accumulator::Recomputed {
                            let work = format_ident!("{}", p.field.to_string().replacen("__t", "__w", 1));
                            out.push((work, ty.clone()));
                        }
                        if p.place.is_none() {
                            out.push((p.field.clone(), ty));
                        }
                    }
                    for (tree, columns) in self.trees(rel) {
                        let entry = self.columns_ty(rel, columns);
                        out.push((tree, quote!(__core::tables::LazyIndex<__core::tables::Tree<#entry>>)));
                    }
                    match accumulator {
                        Accumulator::None | Accumulator::Direct => {}
                        Accumulator::Counted => out.push((field("c", rel), self.counted_ty(rel))),
                        Accumulator::Pending => {
                            out.push((field("c", rel), quote!(__core::tables::Pending<#row>)))
                        }
                        Accumulator::Candidates => {
                            out.push((field("cand", rel), quote!(::std::vec::Vec<#row>)))
                        }
                        Accumulator::Sizes => {
                            let (group, _) = self.aggregate_types(rel);
                            out.push((field("gs", rel), quote!(::std::vec::Vec<(#group, u64, u64)>)));
                        }
                        Accumulator::Recomputed => out.push((field("q", rel), quote!(::std::vec::Vec<#row>))),
                        Accumulator::Groups | Accumulator::GroupsCounted => {
                            let (group, accumulators) = self.aggregate_types(rel);
                            let spec = self.aggregate(rel);
                            let results = tuple((0..spec.functions.len()).map(|j| self.result_ty(rel, j)));
                            out.push((
                                field("g", rel),
                                quote!(__core::tables::Aggregated<#group, #accumulators, #results>),
                            ));
                            if *accumulator == Accumulator::GroupsCounted {
                                out.push((field("c", rel), self.counted_ty(rel)));
                            }
                        }
                    }
                    for (on, kind) in [(relation.track.new, "n"), (relation.track.old, "o")] {
                        if on {
                            out.push((field(kind, rel), quote!(__core::tables::Net<#row>)));
                        }
                    }
                    if self.in_fixpoint(rel) {
                        out.push((field("fq", rel), quote!(::std::vec::Vec<#row>)));
                    }
                    if let Some(key) = relation.checked_key {
                        let key = self.columns_ty(rel, &(0..key).collect::<Vec<_>>());
                        out.push((field("kc", rel), quote!(__core::tables::Map<#key, u32>)));
                        out.push((field("over", rel), quote!(::std::vec::Vec<#key>)));
                    }
                    if !stored.enumerable {
                        out.push((field("sh", rel), quote!(__core::tables::erased::Traced)));
                    }
                    if self.is_table(rel) {
                        out.push((field("b", rel), quote!(::std::vec::Vec<(#row, u32)>)));
                        out.push((field("gone", rel), quote!(::std::vec::Vec<#row>)));
                    }
                }
            }
            if self.scheduled(rel) {
                out.push((field("x", rel), quote!(::std::vec::Vec<(#row, u32)>)));
            }
            for (index, given) in self.deleted(rel) {
                let key = self.columns_ty(rel, &given);
                out.push((self.delete_list(rel, index, &given), quote!(::std::vec::Vec<#key>)));
            }
        }
        for i in 0..self.plan.recursive.len() {
            out.push((format_ident!("__dirty{i}"), quote!(bool)));
        }
        for (i, standing) in self.plan.standing.iter().enumerate() {
            let row = self.row_ty(standing.view);
            out.push((format_ident!("__stand{i}"), quote!(::std::vec::Vec<#row>)));
        }
        for (id, machine) in self.machines() {
            let ty = machine.implementation.stream();
            let runner = blamed(quote!(__core::tables::machine::Runner<#ty>), name_of(ty));
            out.push((format_ident!("__machine{}", id.0), runner));
            out.push((format_ident!("__next{}", id.0), quote!(u64)));
        }
        out.extend(self.joint_fields());
        out.extend(self.fields.borrow().iter().map(|(n, t)| (format_ident!("{n}"), t.clone())));
        out
    }

    /// The type of the sort key of the `index` aggregate.
    fn enumerated_ty(&self, rel: RelIx) -> TokenStream {
        let spec = self.aggregate(rel);
        let contribution = self.uses.pipelines.iter().find_map(|p| {
            p.tails.iter().find_map(|t| match &t.emit {
                Emit::Contribute { rel: r, binding, .. } if *r == rel => Some((p, binding)),
                _ => None,
            })
        });
        let Some((p, binding)) = contribution else { return quote!(()) };
        tuple(spec.functions.iter().filter_map(|f| match f.function {
            ir::AggregateFn::Index => Some(nested(binding.iter().map(|s| {
                let var = &p.vars[s.index()];
                self.stored_ty(&ir::Tokens::new(self.known(var.ty.as_ref(), &format!("`{}`", var.name))))
            }))),
            ir::AggregateFn::IndexBy => {
                let x = self.known(f.args.first().and_then(|t| t.as_ref()), crate::emit::context::ARGUMENT);
                Some(quote!((#x,)))
            }
            _ => None,
        }))
    }

    /// The rule heads that write `rel` in the plan's steps.
    fn emits(&self, rel: RelIx) -> impl Iterator<Item = &Emit> {
        self.uses.heads(rel).iter().map(|&(p, tail)| &p.tails[tail].emit)
    }

    /// Whether a `<+` rule writes `rel`.
    pub fn scheduled(&self, rel: RelIx) -> bool {
        self.emits(rel).any(|e| matches!(e, Emit::Next { .. }))
    }

    /// The deletion patterns of a table: for each, the index used and the columns whose values are given.
    pub(crate) fn deleted(&self, rel: RelIx) -> BTreeSet<(u32, Vec<usize>)> {
        self.emits(rel)
            .filter_map(|e| match e {
                Emit::Delete { index, args, .. } => Some((index.0, crate::analysis::plan::given(args))),
                _ => None,
            })
            .collect()
    }

    /// The field that collects the pending deletions for one pattern of `deleted`.
    pub(crate) fn delete_list(&self, rel: RelIx, index: u32, given: &[usize]) -> proc_macro2::Ident {
        let columns = &self.rel(rel).indexes[index as usize].columns;
        let more: String = given.iter().filter(|c| !columns.contains(c)).map(|c| format!("_{c}")).collect();
        format_ident!("__d{}_{index}{more}", rel.0)
    }

    /// Generates `__construct`, which initialises the empty node before any state is restored.
    pub(super) fn construct(&self) -> TokenStream {
        let init = self.plan.init.iter().map(|p| self.pipeline(p, Mode::Step));
        let init = quote!(#(#init)*);
        let mut out = quote!();
        for rel in self.all() {
            assert!(!self.rel(rel).read_by_host || self.store(rel).enumerable, "the host can read alarms");
            out.extend(self.add_first(rel));
        }
        let dirty = (0..self.plan.recursive.len()).map(|i| format_ident!("__dirty{i}"));
        let body = quote!(#init #out);
        let locals = self.locals(&body);
        quote! {
            fn __construct(&mut self) {
                let __args = &__core::node::TickArgs { now_ms: 0, seed: 0 };
                let _ = __args;
                #locals
                #body
                #(self.#dirty = true;)*
            }
        }
    }

    /// Generates the code that gives a variable its initial value.
    pub(super) fn add_first(&self, rel: RelIx) -> Option<TokenStream> {
        let relation = self.rel(rel);
        let Class::Var(first) = &relation.class else { return None };
        let row = match first {
            None => tuple(relation.columns.iter().map(|_| quote!(::core::default::Default::default()))),
            Some(value) => {
                let value = self.value(&[], value);
                let row = if relation.columns.len() == 1 { quote!((#value,)) } else { value };
                let types = tuple(relation.columns.iter().map(|c| user_ty(self.ty(c))));
                let columns = tuple((0..relation.columns.len()).map(|c| {
                    let field = syn::Index::from(c);
                    match self.shared_column(rel, c) {
                        Some(ty) => quote!(<#ty as __Stored>::from_user(__first.#field)),
                        None => quote!(__first.#field),
                    }
                }));
                quote!({ let __first: #types = #row; #columns })
            }
        };
        let (row_ty, add) = (self.row_ty(rel), format_ident!("__add{}", rel.0));
        Some(quote!(let __row: #row_ty = #row; self.#add(&__row);))
    }
}
