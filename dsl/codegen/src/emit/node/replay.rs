//! Keeps the changes of replayed rows from accumulating before the first tick.
//!
//! A tick consumes the changes that rows cause. Before it, a node may restore millions of rows, and a standby replays
//! records without end. So views and large indexes are brought up to date after each record and each chunk of a
//! snapshot, and the changes that only a tick reads are dropped.

use crate::analysis::storage::{Accumulator, Shape};
use crate::emit::context::Cx;
use crate::emit::state::release_name;
use crate::tokens::field;
use anabranch_lang::plan::{Emit, RelIx, Unit};
use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use std::collections::BTreeSet;

impl Cx<'_> {
    /// The views that may lose rows as tables gain rows. Over half a snapshot, these could have rows that no state of
    /// the node ever had. Recursive views are included without analysis.
    fn non_monotone(&self) -> BTreeSet<RelIx> {
        let mut found = BTreeSet::from_iter(self.plan.recursive.iter().flat_map(|u| &u.members).copied());
        let mut open = Vec::from_iter(self.all());
        while let Some(rel) = open.pop() {
            for (p, tail) in self.rel(rel).deltas.iter().flat_map(|p| p.tails.iter().map(move |t| (p, t))) {
                let view = match &tail.emit {
                    Emit::Contribute { rel: view, .. } => *view,
                    Emit::Row { rel: view, .. } if p.negated || found.contains(&rel) => *view,
                    _ => continue,
                };
                if found.insert(view) {
                    open.push(view);
                }
            }
        }
        found
    }

    /// Generates `__catch_up`, which consumes the changes of replayed rows, and `__free_changes`, which then frees the
    /// lists that held them.
    pub(super) fn replay_methods(&self) -> TokenStream {
        if self.durable().is_empty() {
            return quote!(
                fn __catch_up(&mut self) {}
                fn __free_changes(&mut self) {}
            );
        }
        let (non_monotone, mut consume, mut free) = (self.non_monotone(), quote!(), quote!());
        for &unit in &self.plan.units {
            let release = release_name(unit);
            consume.extend(match unit {
                // A recomputed unit accumulates nothing, and its release would read all its inputs for each record.
                Unit::Recursive(i) if !self.plan.recursive[i].insert_only => continue,
                Unit::View(view) if !non_monotone.contains(&view) => quote!(self.#release(__args);),
                _ => quote!(if !self.__restoring { self.#release(__args); }),
            });
        }
        for rel in self.all() {
            let Shape::State { accumulator, .. } = self.store(rel).shape else { continue };
            let (relation, counts, groups) = (self.rel(rel), field("c", rel), field("g", rel));
            let lists = [(relation.track.new, "n"), (relation.track.old, "o"), (self.in_fixpoint(rel), "fq")];
            for list in lists.into_iter().filter(|(is_kept, _)| *is_kept).map(|(_, kind)| field(kind, rel)) {
                consume.extend(quote!(self.#list.clear();));
                free.extend(quote!(self.#list = ::core::default::Default::default();));
            }
            if relation.checked_key.is_some() {
                let (keys, over) = (field("kc", rel), field("over", rel));
                consume.extend(quote! {
                    let __keys = &self.#keys;
                    self.#over.retain(|__key| __keys.get(__key).is_some_and(|__n| *__n > 1));
                });
            }
            if matches!(accumulator, Accumulator::Counted | Accumulator::Pending | Accumulator::GroupsCounted)
            {
                free.extend(quote!(if !self.#counts.is_dirty() { let _ = self.#counts.take(); }));
            }
            if matches!(accumulator, Accumulator::Groups | Accumulator::GroupsCounted) {
                free.extend(quote!(if !self.#groups.is_dirty() { let _ = self.#groups.take_dirty(); }));
            }
            if matches!(accumulator, Accumulator::Sizes | Accumulator::Candidates) {
                let list = field(if accumulator == Accumulator::Sizes { "gs" } else { "cand" }, rel);
                free.extend(quote!(self.#list.shrink_to_fit();));
            }
        }
        let standing = self.refilled().map(|i| format_ident!("__stand{i}"));
        let (_, reviews) = self.lazy_indexes();
        quote! {
            fn __catch_up(&mut self) {
                if self.__begun { return; }
                let __args = &__core::node::TickArgs { now_ms: 0, seed: 0 };
                #consume
                #(self.#standing.clear();)*
                #reviews
                // The ticks that wrote the rows have counted their arithmetic errors.
                self.__lost.take();
            }
            fn __free_changes(&mut self) { #free }
        }
    }

    /// The standing rules whose queues `__catch_up` drops.
    fn refilled(&self) -> impl Iterator<Item = usize> {
        let replays = !self.durable().is_empty();
        (0..self.plan.standing.len()).filter(move |&i| {
            let view = self.store(self.plan.standing[i].view);
            replays && view.enumerable && view.scan().is_some()
        })
    }

    /// Generates code that queues the rows which standing rules derive and their tables lack.
    pub(super) fn refill_standing(&self) -> TokenStream {
        let all = self.refilled().map(|i| {
            let (rule, queue) = (&self.plan.standing[i], format_ident!("__stand{i}"));
            let (row_ty, holds) = (self.row_ty(rule.view), self.holds(rule.table, &format_ident!("__row")));
            let fill = self.scan_row(
                rule.view,
                |row| quote!(let __row: #row_ty = #row; if !(#holds) { self.#queue.push(__row); }),
            );
            quote!(self.#queue = ::std::vec::Vec::new(); #fill)
        });
        quote!(#(#all)*)
    }
}
