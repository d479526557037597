//! Generates the membership tests of [views that are computed on demand](crate::analysis::computed).

use super::context::Cx;
use crate::analysis::computed::{Derivation, source};
use crate::analysis::plan::only_delta;
use crate::analysis::storage::{AccessPath, Shape};
use crate::tokens::{field_ref, slot};
use anabranch_lang::plan::{Class, Col, Emit, Op, PExpr, RelIx, Slot, Start, Tail, ViewStorage};
use proc_macro2::{Ident, TokenStream};
use quote::quote;

impl Cx<'_> {
    /// Generates a test of whether a computed view has the row `row`.
    pub fn computed(&self, view: RelIx, row: &Ident) -> TokenStream {
        let Some((table, derivations)) = source(self.plan, view) else {
            return self.by_group_size(view, row);
        };
        let Shape::State { indexes, .. } = &self.store(table).shape else { unreachable!("a table is state") };
        let (label, blamed) = (self.label(), self.blamed.get());
        let tests = derivations.iter().map(|Derivation { pipeline: p, tail, head, key }| {
            self.blamed.set(tail.rule.or(p.rule));
            let known = Vec::from_iter(key.iter().map(|&c| field_ref(row, c)).enumerate());
            let rows = self.rows_by_path(table, AccessPath::Index(&indexes[0]), &known, false);
            let (values, asked) = (head.iter().map(|s| slot(*s)), (0..head.len()).map(|c| field_ref(row, c)));
            let found = quote!(if true #(&& *(#asked) == *#values)* { break #label true; });
            let ops = Vec::from_iter(p.ops.iter().chain(&tail.ops).cloned());
            rows.open(self.bind_start(p, &rows.columns, self.ops(&p.vars, &ops, &rows.columns, found)))
        });
        let test = quote!(#label: { #(#tests)* false });
        self.blamed.set(blamed);
        test
    }

    /// Generates a test of whether a computed view has the row `key`, by applying the rule's filters to the size of its
    /// group.
    fn by_group_size(&self, view: RelIx, key: &Ident) -> TokenStream {
        let (of, p) = only_delta(self.plan, view).expect("a computed view has one rule");
        let Start::Rows { cols, .. } = &p.start else { unreachable!("a delta starts from a row") };
        let [Tail { ops, emit: Emit::Row { args, .. }, .. }] = &p.tails[..] else {
            unreachable!("a computed view has one head")
        };
        let Class::View { storage: ViewStorage::GroupSize { rel: table, columns, .. }, .. } =
            &self.rel(of).class
        else {
            unreachable!("a computed view is about a group's size")
        };
        let Shape::State { indexes, .. } = &self.store(*table).shape else {
            unreachable!("a table is state")
        };
        let storage = indexes[0].read();
        let place = |s: &Slot| {
            let at =
                args.iter().position(|a| matches!(a, PExpr::Var(x) if x == s)).expect("the row tells it");
            field_ref(key, at)
        };
        let group = indexes[0].prefix.iter().map(|c| {
            let at = columns.iter().position(|x| *x == Some(*c)).expect("a group's column");
            let Col::Bind(s) = &cols[at] else { unreachable!("the row tells the group") };
            let value = place(s);
            quote!(::core::clone::Clone::clone(#value))
        });
        let size = self.fresh("n");
        let binds = cols.iter().zip(columns).filter_map(|(col, column)| match (col, column) {
            (Col::Bind(s), Some(_)) => {
                let (name, value) = (slot(*s), place(s));
                Some(quote!(let #name = #value;))
            }
            (Col::Bind(s), None) => {
                let name = slot(*s);
                Some(quote!(let #name = &#size;))
            }
            _ => None,
        });
        let label = self.label();
        let all: Vec<Op> = p.ops.iter().chain(ops).cloned().collect();
        let filters = self.ops(&p.vars, &all, &[], quote!(break #label true;));
        quote!(#label: {
            let #size = #storage.count(&(#(#group,)*)) as u64;
            if #size > 0 { #(#binds)* #filters }
            false
        })
    }
}
