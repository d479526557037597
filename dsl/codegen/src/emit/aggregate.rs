//! Generates the code for aggregates: accumulators, contributions and results.

use super::context::{ARGUMENT, Cx};
use crate::analysis::aggregate::{chosen_ty, only_numbers, spec_of};
use crate::analysis::shared::{holds_shared, is_shared};
use crate::tokens::{field, nested, tuple};
use anabranch_lang::ir::{self, AggregateFn as F};
use anabranch_lang::plan::{AggregateColumn, AggregateSpec, Class, PExpr, RelIx, Slot, Variable};
use proc_macro2::{Ident, TokenStream};
use quote::{ToTokens, format_ident, quote};
use std::collections::BTreeSet;

impl Cx<'_> {
    /// The aggregate of an event or view.
    pub fn aggregate(&self, rel: RelIx) -> &AggregateSpec {
        spec_of(self.rel(rel)).expect("only aggregated relations take contributions")
    }
    /// The variables of an aggregated head: those of the group, then the results. Only shared ones have a type.
    pub(crate) fn head_vars(&self, rel: RelIx) -> Vec<Variable> {
        let spec = self.aggregate(rel);
        let group = spec.group.iter().map(|(_, ty)| ty.clone());
        let results = spec.functions.iter().enumerate().map(|(j, f)| {
            self.shared_list(rel, j).map(|ty| ir::Tokens::new(ty.clone())).or_else(|| chosen_ty(f).cloned())
        });
        let variable = |ty: Option<ir::Tokens>| Variable {
            name: String::new(),
            place: ir::Place(proc_macro2::Span::call_site()),
            ty: ty.filter(|ty| is_shared(ty.stream())),
            sure: false,
        };
        group.chain(results).map(variable).collect()
    }
    /// A clone of a variable, for a place of type `ty`.
    pub(crate) fn slot_as(&self, vars: &[Variable], s: Slot, ty: Option<&ir::Tokens>) -> TokenStream {
        match ty.map(|ty| self.stored_ty(ty)).filter(|ty| is_shared(ty) || holds_shared(vars, s)) {
            Some(ty) => self.value_as(vars, &PExpr::Var(s), &ty),
            None => super::shared::user_value(vars, s),
        }
    }
    /// The sort key of a contribution, with one element for each `index` in the head.
    pub(crate) fn enumerated(
        &self,
        vars: &[Variable],
        spec: &AggregateSpec,
        binding: &[Slot],
    ) -> TokenStream {
        tuple(spec.functions.iter().enumerate().filter_map(|(j, f)| match f.function {
            F::Index => {
                Some(nested(binding.iter().map(|s| self.slot_as(vars, *s, vars[s.index()].ty.as_ref()))))
            }
            F::IndexBy => {
                let name = format_ident!("__arg{j}_0");
                Some(quote!((::core::clone::Clone::clone(&#name),)))
            }
            _ => None,
        }))
    }
    fn argument(&self, function: &AggregateColumn, i: usize) -> TokenStream {
        self.known(function.args.get(i).and_then(|t| t.as_ref()), ARGUMENT)
    }
    /// The types of the group key and of the accumulators.
    pub(crate) fn aggregate_types(&self, rel: RelIx) -> (TokenStream, TokenStream) {
        let spec = self.aggregate(rel);
        let group = tuple(spec.group.iter().map(|(name, ty)| self.known(ty.as_ref(), &format!("`{name}`"))));
        let is_event = matches!(self.rel(rel).class, Class::Event { .. }) && !spec.enumerates;
        let accumulators = tuple(spec.functions.iter().map(|f| {
            let arg = |i| self.argument(f, i);
            match f.function {
                F::Count => quote!(i64),
                F::CountDistinct if f.each_once => quote!(i64),
                F::CountDistinct => {
                    let x = arg(0);
                    quote!(__core::tables::fold::Distinct<#x>)
                }
                F::Sum => {
                    let x = arg(0);
                    quote!(__core::tables::fold::Total<#x>)
                }
                F::Min | F::Max if !f.retracts => {
                    let x = arg(0);
                    quote!(::core::option::Option<#x>)
                }
                F::MinBy | F::MaxBy if !f.retracts => {
                    let (b, v) = (arg(0), arg(1));
                    quote!(::core::option::Option<(#b, #v)>)
                }
                F::MinBy | F::MaxBy => {
                    let (b, v) = (arg(0), arg(1));
                    quote!(__core::tables::fold::Bag<(#b, #v)>)
                }
                // Only without grouping: most groups are small, and a tree for each would waste memory.
                F::Min | F::Max if spec.group.is_empty() && arg(0).to_string() == "u64" => {
                    quote!(__core::tables::fold::Ends)
                }
                F::Collect if is_event => {
                    let x = arg(0);
                    quote!(__core::tables::fold::Gathered<#x>)
                }
                F::Min | F::Max | F::Collect | F::Choose => {
                    let x = arg(0);
                    quote!(__core::tables::fold::Bag<#x>)
                }
                F::Least | F::Greatest => {
                    let (x, values) = (arg(1), if is_event { quote!(Gathered) } else { quote!(Bag) });
                    quote!(__core::tables::fold::Page<__core::tables::fold::#values<#x>>)
                }
                F::FirstGap => {
                    let x = arg(0);
                    quote!(__core::tables::fold::Gaps<#x>)
                }
                F::Index | F::IndexBy => quote!(()),
            }
        }));
        (group, accumulators)
    }
    /// If aggregate `j` of a view collects a list that is read as a shared column: the type of that column.
    pub(crate) fn shared_list(&self, rel: RelIx, j: usize) -> Option<&TokenStream> {
        let spec = self.aggregate(rel);
        let column = spec.plain.as_ref()?.iter().position(|slot| *slot == spec.group.len() + j)?;
        let is_view = matches!(self.rel(rel).class, Class::View { .. });
        self.shared_column(rel, column).filter(|_| is_view && spec.functions[j].function.is_list())
    }
    /// The type of the result of aggregate `j`.
    pub(crate) fn result_ty(&self, rel: RelIx, j: usize) -> TokenStream {
        let f = &self.aggregate(rel).functions[j];
        match f.function {
            F::Count | F::CountDistinct | F::Index | F::IndexBy => quote!(u64),
            F::MinBy | F::MaxBy => self.argument(f, 1),
            F::Collect | F::Least | F::Greatest => {
                let x = self.argument(f, f.args.len() - 1);
                self.shared_list(rel, j).cloned().unwrap_or_else(|| quote!(::std::vec::Vec<#x>))
            }
            _ => self.argument(f, 0),
        }
    }
    /// Adds a contribution to accumulator `j` of `__acc`.
    pub(crate) fn add_to(
        &self,
        f: &AggregateColumn,
        j: usize,
        args: &[Ident],
        weight: &TokenStream,
        _binding: &[Slot],
    ) -> TokenStream {
        let j = syn::Index::from(j);
        match f.function {
            F::Count => quote!(__acc.#j += #weight;),
            F::CountDistinct if f.each_once => {
                let x = &args[0];
                quote!(__acc.#j += #weight; let _ = #x;)
            }
            F::Min if !f.retracts => {
                let x = &args[0];
                quote!(__core::tables::fold::keep_min(&mut __acc.#j, #x);)
            }
            F::Max if !f.retracts => {
                let x = &args[0];
                quote!(__core::tables::fold::keep_max(&mut __acc.#j, #x);)
            }
            F::MinBy if !f.retracts => {
                let (b, v) = (&args[0], &args[1]);
                quote!(__core::tables::fold::keep_min(&mut __acc.#j, (#b, #v));)
            }
            F::MaxBy if !f.retracts => {
                let (b, v) = (&args[0], &args[1]);
                quote!(__core::tables::fold::keep_max(&mut __acc.#j, (#b, #v));)
            }
            F::MinBy | F::MaxBy => {
                let (b, v) = (&args[0], &args[1]);
                quote!(__acc.#j.add((#b, #v), #weight);)
            }
            F::CountDistinct | F::Sum | F::Min | F::Max | F::Collect | F::Choose | F::FirstGap => {
                let x = &args[0];
                quote!(__acc.#j.add(#x, #weight);)
            }
            F::Least | F::Greatest => {
                let (n, x) = (&args[0], &args[1]);
                quote!(__acc.#j.add(__core::tables::fold::length(#n), #x, #weight);)
            }
            // Numbers are assigned later, in `finish`.
            F::Index | F::IndexBy => quote!(),
        }
    }
    /// The result of accumulator `j` of `__acc`. If the result overflows its type, the code runs `lost`, which must
    /// exit the enclosing block.
    pub(crate) fn result_of(&self, f: &AggregateColumn, j: usize, lost: &TokenStream) -> TokenStream {
        let j = syn::Index::from(j);
        let some = quote!(.expect("a group has members"));
        match f.function {
            F::Count => quote!(__acc.#j as u64),
            F::CountDistinct if f.each_once => quote!(__acc.#j as u64),
            F::CountDistinct => quote!(__acc.#j.count()),
            F::Sum => quote!(match __acc.#j.get() {
                ::core::option::Option::Some(__sum) => __sum,
                ::core::option::Option::None => #lost
            }),
            F::Min | F::Max if !f.retracts => quote!(::core::clone::Clone::clone(&__acc.#j)#some),
            F::MinBy | F::MaxBy if !f.retracts => quote!(::core::clone::Clone::clone(&__acc.#j)#some.1),
            F::Min => quote!(__acc.#j.least()#some),
            F::Max => quote!(__acc.#j.greatest()#some),
            F::MinBy => quote!(__core::tables::fold::min_by(&__acc.#j)#some),
            F::MaxBy => quote!(__core::tables::fold::max_by(&__acc.#j)#some),
            F::Collect => quote!(__acc.#j.collect()),
            F::Least => quote!(__acc.#j.least()),
            F::Greatest => quote!(__acc.#j.greatest()),
            F::Choose => quote!(__core::tables::fold::choose(&__acc.#j, __args.seed)#some),
            F::FirstGap => quote!(match __acc.#j.first() {
                ::core::option::Option::Some(__gap) => __gap,
                ::core::option::Option::None => #lost
            }),
            F::Index | F::IndexBy => quote!(()),
        }
    }

    /// The head's row for a group of an event. A collected list that is a column of its own is moved there.
    fn finished_row(&self, rel: RelIx, spec: &AggregateSpec) -> TokenStream {
        let vars = self.head_vars(rel);
        tuple(spec.head.iter().zip(&self.rel(rel).columns).map(|(e, column)| {
            let ty = self.ty(column);
            let uses =
                |s: &Slot| spec.head.iter().filter(|e| crate::analysis::plan::slots(e).contains(s)).count();
            let result = match e {
                PExpr::Var(s) if uses(s) == 1 => s.index().checked_sub(spec.group.len()),
                _ => None,
            };
            match result
                .filter(|j| spec.functions[*j].function.is_list())
                .map(|j| format_ident!("__result{j}"))
            {
                Some(list) if is_shared(&ty) => quote!(<#ty as __Stored>::from_user(#list)),
                Some(list) => quote!(#list),
                None => self.value_as(&vars, e, &ty),
            }
        }))
    }

    /// Appends the rows of an aggregated event.
    pub fn finish(&self, rel: RelIx) -> TokenStream {
        self.blamed.set(Some(self.aggregate(rel).rule));
        let spec = self.aggregate(rel);
        let groups = field("g", rel);
        let group_binds: Vec<_> = (0..spec.group.len())
            .map(|i| {
                let (name, i) = (format_ident!("__v{i}"), syn::Index::from(i));
                quote!(let #name = &__group.#i;)
            })
            .collect();
        let len = spec.group.len();
        let results = || {
            let functions = spec.functions.iter().enumerate();
            let binds = functions.map(|(j, f)| {
                let name = format_ident!("__v{}", len + j);
                if let F::Index | F::IndexBy = f.function {
                    let number = format_ident!("__number{j}");
                    return quote!(let #name = &#number;);
                }
                let lost = if matches!(f.function, F::Sum | F::FirstGap) {
                    self.abandon_match(true, f.stops)
                } else {
                    quote!()
                };
                let value = self.result_of(f, j, &lost);
                let owned = format_ident!("__result{j}");
                quote!(let #owned = #value; let #name = &#owned;)
            });
            quote!(#(#binds)*)
        };
        let unused: Vec<_> = (0..len + spec.functions.len()).map(|i| format_ident!("__v{i}")).collect();
        let row_ty = self.row_ty(rel);
        let emit = self.emit_row(rel, quote!(__row), spec.rule.0, super::heads::Mode::Step);
        if !spec.enumerates {
            let body = self.attempt(|| {
                let (results, row) = (results(), self.finished_row(rel, spec));
                quote! {
                    #(#group_binds)* #results
                    #(let _ = #unused;)*
                    let __row: #row_ty = #row;
                    #emit
                }
            });
            return quote!(for (__group, __acc) in self.#groups.iter_mut() { #body });
        }
        // `index()` numbers all bindings of the tick, across all groups.
        let list = field("en", rel);
        let mut orders = Vec::new();
        let mut numbers = Vec::new();
        for (place, (j, f)) in spec
            .functions
            .iter()
            .enumerate()
            .filter(|(_, f)| matches!(f.function, F::Index | F::IndexBy))
            .enumerate()
        {
            let (all, number, place) =
                (format_ident!("__numbers{j}"), format_ident!("__number{j}"), syn::Index::from(place));
            let key = match f.function {
                F::Index => quote!((__core::tables::fold::lot(__args.seed, &__k.#place), &__k.#place)),
                _ => quote!(&__k.#place),
            };
            orders.push(quote!(let #all = __core::code::ranks(__list.iter().map(|(_, __k)| #key));));
            numbers.push(quote!(let #number = #all[__at];));
        }
        let body = match &spec.plain {
            // The group is not needed afterwards, so its values can be moved.
            Some(slots)
                if only_numbers(spec) && slots.iter().collect::<BTreeSet<_>>().len() == slots.len() =>
            {
                let row = tuple(slots.iter().map(|&slot| match slot.checked_sub(len) {
                    Some(j) => format_ident!("__number{j}").into_token_stream(),
                    None => {
                        let slot = syn::Index::from(slot);
                        quote!(__group.#slot)
                    }
                }));
                // Rows are equal exactly if their bindings have the same number, so they need not be hashed.
                match slots
                    .iter()
                    .filter_map(|slot| slot.checked_sub(len))
                    .find(|j| spec.functions[*j].function == F::Index)
                {
                    Some(j) => {
                        let number = format_ident!("__number{j}");
                        orders.push(quote!(let mut __seen = ::std::vec![false; __list.len()];));
                        quote!(if !::core::mem::replace(&mut __seen[#number as usize], true) { __rows.insert_distinct(0, #row); })
                    }
                    None => quote!(__rows.insert(#row);),
                }
            }
            _ => self.attempt(|| {
                let (results, row) = (results(), self.row(&self.head_vars(rel), rel, &spec.head));
                quote! {
                    #(#group_binds)* #results
                    #(let _ = #unused;)*
                    __rows.insert(#row);
                }
            }),
        };
        // Rows in ascending order need no hashing, either here or in the relations derived from them.
        let sort = spec.functions.iter().all(|f| f.function != F::Index);
        let sort =
            sort.then(|| quote!(__list.sort_unstable_by(|__a, __b| ::core::cmp::Ord::cmp(&__a.1, &__b.1));));
        let acc = (!only_numbers(spec))
            .then(|| quote!(let __acc = self.#groups.get(&__group).expect("every group was made");));
        quote! {{
            let mut __list = ::core::mem::take(&mut self.#list);
            #sort
            #(#orders)*
            let mut __rows = __core::tables::EventSet::<#row_ty>::with_capacity(__list.len());
            for (__at, (__group, _)) in __list.drain(..).enumerate() {
                #(#numbers)*
                #acc
                #body
            }
            self.#list = __list;
            let __rows = __rows.into_rows();
            for __row in __rows { #emit }
        }}
    }
}
