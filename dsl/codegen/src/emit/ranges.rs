//! Generates the code that reads a range of an ordered index, and that stops after a page.

use super::access::{Candidates, key_of};
use super::context::Cx;
use crate::analysis::storage::AccessPath;
use crate::tokens::{field, field_ref, tuple};
use anabranch_lang::plan::{Access, Col, Op, PExpr, Range, RelIx, Tail, Variable, Version};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

impl<'a> Cx<'a> {
    /// The field and the columns of each ordered index of a relation.
    pub(crate) fn trees(&self, rel: RelIx) -> impl Iterator<Item = (Ident, &'a [usize])> + use<'a> {
        let all = self.rel(rel).ordered.iter().enumerate();
        all.map(move |(at, columns)| (format_ident!("__tree{}_{at}", rel.0), &columns[..]))
    }

    /// Generates code that inserts all rows of a relation into the ordered index `__index`.
    pub(crate) fn fill_tree(&self, rel: RelIx, order: &[usize]) -> TokenStream {
        let insert = |row: &[TokenStream]| {
            let columns = order.iter().map(|&c| &row[c]);
            quote!(__index.insert((#(::core::clone::Clone::clone(#columns),)*));)
        };
        self.scan_columns(rel, insert).expect("a probed relation has storage")
    }

    /// The rows of a range, given a reference to each `known` column.
    pub(crate) fn range_rows(
        &self,
        vars: &[Variable],
        access: &Access,
        range: &Range,
        known: &[(usize, TokenStream)],
    ) -> Candidates {
        let rel = access.rel;
        let (tree, order) = self.trees(rel).nth(range.index).expect("the plan has the index");
        let (entries, entry) = (self.fresh("entries"), self.fresh("e"));
        let is_before = self.outside(vars, access, order, known, &range.lower, quote!(is_lt));
        let is_after = self.outside(vars, access, order, known, &range.upper, quote!(is_gt));
        let direction = match range.page {
            Some(page) if page.is_descending => quote!(descending),
            _ => quote!(ascending),
        };
        // The index is built only if a match gets this far, so a range behind a rare condition costs writes nothing.
        let fill = self.fill_tree(rel, order);
        let mut prelude = quote!(let mut #entries = self.#tree.built(|__index| { #fill }).#direction(#is_before, #is_after););
        let mut next = quote!(let ::core::option::Option::Some(#entry) = #entries.next() else { break };);
        if let Some(page) = range.page {
            let leading = tuple((known.len()..page.columns).map(|at| field_ref(&entry, at)));
            prelude.extend(quote!(let mut __paging = __core::tables::Paging::default();));
            next.extend(quote!(if __paging.is_full(#leading) { break; }));
        }
        let (lookup, columns) = self.columns_of_entry(rel, order, &entry);
        let is_old = access.version == Version::Old;
        if is_old || (0..columns.len()).any(|c| !order.contains(&c) && !matches!(access.cols[c], Col::Skip)) {
            next.extend(lookup);
        }
        let covered = Vec::from_iter(known.iter().map(|(column, _)| *column));
        if !is_old {
            return Candidates::until(prelude, next, columns, covered);
        }
        // The removed rows come first, in any order. Then come the entries, without the added rows.
        let (net, row_ty, removed, row) =
            (field("o", rel), self.row_ty(rel), self.fresh("olds"), self.fresh("t"));
        let fill = self.push_disappeared(rel, &removed, known, &covered);
        prelude.extend(quote! {
            let mut #removed: __core::tables::Few<#row_ty> = ::core::default::Default::default();
            #fill
        });
        let copy = tuple(columns.iter().map(|column| quote!(::core::clone::Clone::clone(#column))));
        let next = quote! {
            let #row: #row_ty = match #removed.pop() {
                ::core::option::Option::Some(__row) => __row,
                ::core::option::Option::None => {
                    #next
                    let __row: #row_ty = #copy;
                    if self.#net.sign(&__row) > 0 { continue; }
                    __row
                }
            };
        };
        Candidates::until(prelude, next, (0..columns.len()).map(|c| field_ref(&row, c)).collect(), covered)
    }

    /// A closure that says whether an entry is outside the range on one side. `side` is the method of `Ordering` that
    /// says so for its known columns.
    fn outside(
        &self,
        vars: &[Variable],
        access: &Access,
        order: &[usize],
        known: &[(usize, TokenStream)],
        bounds: &[PExpr],
        side: TokenStream,
    ) -> TokenStream {
        let (entry, entry_ty) = (format_ident!("__entry"), self.columns_ty(access.rel, order));
        let equal = known.iter().enumerate().map(|(at, (_, value))| {
            let column = field_ref(&entry, at);
            quote! {
                let __order = ::core::cmp::Ord::cmp(#column, #value);
                if __order.is_ne() { return __order.#side(); }
            }
        });
        let tests = bounds.iter().map(|bound| {
            self.attempt(|| {
                let holds = self.value(vars, bound);
                quote!(if !(#holds) { return true; })
            })
        });
        let slots = Vec::from_iter(bounds.iter().flat_map(PExpr::slots));
        let is_read = |c: &usize| matches!(&access.cols[*c], Col::Bind(slot) if slots.contains(slot));
        let cols = order.iter().enumerate().filter(|(_, c)| is_read(c)).map(|(at, c)| (at, &access.cols[*c]));
        let fields = Vec::from_iter((0..order.len()).map(|at| field_ref(&entry, at)));
        let is_shared = |at: usize| self.is_shared(access.rel, order[at]);
        let tests = self.bind(vars, &Vec::from_iter(cols), &fields, &is_shared, quote!(#(#tests)*));
        quote!(|#entry: &#entry_ty| { #(#equal)* { #tests } false })
    }

    /// A reference to each column of an entry's row, and the lookup that those outside the index need.
    fn columns_of_entry(
        &self,
        rel: RelIx,
        order: &[usize],
        entry: &Ident,
    ) -> (TokenStream, Vec<TokenStream>) {
        let own = Vec::from_iter(order.iter().enumerate().map(|(at, c)| (*c, field_ref(entry, at))));
        let in_entry = |c: usize| own.iter().find(|own| own.0 == c).map(|own| own.1.clone());
        let all = 0..self.rel(rel).columns.len();
        if let Some(columns) = all.clone().map(in_entry).collect() {
            return (quote!(), columns);
        }
        let Some(AccessPath::Scan(first)) = self.store(rel).scan() else {
            unreachable!("only the index of a keyed table lacks columns")
        };
        let (storage, key, values) = (first.read(), key_of(&own, &first.prefix), self.fresh("s"));
        let columns = all.map(|c| in_entry(c).unwrap_or_else(|| first.in_rest(&values, c))).collect();
        (quote!(let #values = #storage.get(&#key).expect("an index has only rows of its table");), columns)
    }

    /// If a tail reads a page: the statement that counts its contribution to the aggregate `rel`.
    pub(crate) fn count_for_page(&self, tail: &Tail, rel: RelIx) -> Option<TokenStream> {
        let is_page =
            |op: &Op| matches!(op, Op::Probe(Access { range: Some(Range { page: Some(_), .. }), .. }));
        tail.ops.iter().any(is_page).then(|| match self.aggregate(rel).functions[0].function.is_list() {
            true => quote!(__paging.contributed(__core::tables::fold::length(__arg0_0));),
            false => quote!(__paging.contributed(1);),
        })
    }
}
