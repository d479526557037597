//! Optimisations for deletions. A *late* deletion reads its keys directly from the event that requests it, without a
//! buffer. Deletions that no rule observes are not propagated.

use super::context::Cx;
use crate::analysis::containers::Kind;
use crate::analysis::plan::{given, only_delta};
use crate::analysis::storage::{Accumulator, Shape};
use crate::tokens::{event_field, field, tuple};
use anabranch_lang::ir::Lattice;
use anabranch_lang::plan::{
    Class, Col, Emit, InputKind, Op, PExpr, Pipeline, RelIx, Source, Start, Step, Version,
};
use proc_macro2::TokenStream;
use quote::quote;

/// A late deletion: a pipeline that only deletes the table rows named by an event's rows.
pub(crate) struct LateDeletion {
    /// The event that requests the deletions.
    pub event: RelIx,
    /// For each table column that is given a value, the event's column that supplies it.
    pub from: Vec<usize>,
    /// The table to delete from.
    pub table: RelIx,
    /// The index, and the columns for which values are given.
    pub by: (u32, Vec<usize>),
}

/// Whether an operation only tests that the row to delete exists.
fn tests_deleted_row(op: &Op, table: RelIx, args: &[Option<PExpr>]) -> bool {
    let Op::Probe(access) = op else { return false };
    let given = |(col, arg): (&Col, &Option<PExpr>)| match (col, arg) {
        (Col::Skip | Col::Bind(_), _) => true,
        (Col::Check(PExpr::Var(asked)), Some(PExpr::Var(given))) => asked == given,
        _ => false,
    };
    access.rel == table
        && access.version == Version::Now
        && !access.exclude_start
        && access.cols.iter().zip(args).all(given)
}

impl Cx<'_> {
    /// Returns the late deletion that a pipeline amounts to, if any. The keys then stay in the event until deletions
    /// are applied. The table only grows until then, so no earlier existence test is needed.
    pub(crate) fn deletes_late(&self, p: &Pipeline) -> Option<LateDeletion> {
        let (Start::Rows { rel: event, source: Source::All, cols }, [tail]) = (&p.start, &p.tails[..]) else {
            return None;
        };
        let Emit::Delete { rel: table, index, args, forget: false } = &tail.emit else { return None };
        let listed = matches!(self.store(*event).shape, Shape::Event { .. }) && !self.in_fixpoint(*event);
        let plain = cols.iter().all(|c| matches!(c, Col::Bind(_) | Col::Skip));
        let all = p.ops.iter().chain(&tail.ops).all(|op| tests_deleted_row(op, *table, args));
        if !listed || !plain || !all || self.scheduled(*table) {
            return None;
        }
        let columns = given(args);
        let from = columns.iter().map(|&c| match &args[c] {
            Some(PExpr::Var(s)) => cols.iter().position(|c| matches!(c, Col::Bind(x) if x == s)),
            _ => None,
        });
        let from = from.collect::<Option<Vec<_>>>()?;
        if columns
            .iter()
            .zip(&from)
            .any(|(c, from)| self.is_shared(*table, *c) != self.is_shared(*event, *from))
        {
            return None;
        }
        let at_once = self.whole_rows(*table, &columns) || self.delete_groups(*table, &columns).is_some();
        at_once.then_some(LateDeletion { event: *event, from, table: *table, by: (index.0, columns) })
    }
    /// Whether `columns` are all columns of a table that has no key.
    pub(crate) fn whole_rows(&self, table: RelIx, columns: &[usize]) -> bool {
        let relation = self.rel(table);
        columns.len() == relation.columns.len() && relation.key.is_none()
    }
    /// Declares `__again`: the rows that `<+` will insert into a table, which a deletion must therefore keep.
    pub(crate) fn scheduled_rows(&self, table: RelIx) -> TokenStream {
        let (relation, next, row_ty) = (self.rel(table), field("x", table), self.row_ty(table));
        let mut rows = quote!(self.#next.iter().map(|__x| ::core::clone::Clone::clone(&__x.0)));
        let columns = relation.columns.iter().enumerate().map(|(i, c)| (syn::Index::from(i), c.lattice));
        let (merged, key): (Vec<_>, Vec<_>) = columns.partition(|(_, lattice)| lattice.is_some());
        if !merged.is_empty() {
            let key = key.iter().map(|(i, _)| i);
            let merges = merged.iter().map(|(i, lattice)| {
                let supersedes = if *lattice == Some(Lattice::Max) { quote!(>) } else { quote!(<) };
                quote!(if __b.#i #supersedes __a.#i { ::core::mem::swap(&mut __a.#i, &mut __b.#i); })
            });
            rows = quote!({
                let mut __all: ::std::vec::Vec<#row_ty> = #rows.collect();
                __all.sort_unstable();
                __all.dedup_by(|__b, __a| true #(&& __a.#key == __b.#key)* && { #(#merges)* true });
                __all.into_iter()
            });
        }
        quote!(let mut __again: __core::tables::EventSet<#row_ty> = #rows.collect();)
    }
    /// All late deletions of the plan.
    pub(crate) fn late_deletions(&self) -> Vec<LateDeletion> {
        let run = self.plan.steps.iter().filter_map(|step| match step {
            Step::Run(pipelines) => Some(pipelines),
            _ => None,
        });
        run.flatten().filter_map(|p| self.deletes_late(p)).collect()
    }
    /// Runs `each` for every row of the event, with the key to delete bound to `name`.
    pub(crate) fn for_late(
        &self,
        late: &LateDeletion,
        name: &TokenStream,
        each: &TokenStream,
    ) -> TokenStream {
        let events = event_field(late.event);
        let slice = match self.store(late.event).shape {
            Shape::Event { set: true } => quote!(.as_slice()),
            _ => quote!(),
        };
        let ty = self.columns_ty(late.table, &late.by.1);
        let values = tuple(late.from.iter().map(|&c| {
            let c = syn::Index::from(c);
            quote!(::core::clone::Clone::clone(&__t.#c))
        }));
        quote! {
            let __list = ::core::mem::take(&mut self.#events);
            for __t in __list #slice.iter() {
                let #name: #ty = #values;
                #each
            }
            self.#events = __list;
        }
    }

    /// Whether only tracing can observe that a view loses rows while a tick's deletions are applied. This holds if the
    /// view stores no rows, the same is true of the views derived from it, and it gains no rows in that phase that a
    /// deletion might have to retract.
    pub(crate) fn deletions_are_unobserved(&self, view: RelIx) -> bool {
        let relation = self.rel(view);
        let kept = match &self.store(view).shape {
            Shape::State { accumulator: Accumulator::Sizes | Accumulator::Pending, indexes } => {
                !indexes.is_empty()
            }
            _ => true,
        };
        let timed =
            |t: RelIx| matches!(self.rel(t).class, Class::Input(InputKind::Timer { rows }) if rows == view);
        let passes_on = |p: &Pipeline| {
            !p.negated
                && p.tails.iter().all(|t| match &t.emit {
                    Emit::Row { rel, .. } => {
                        only_delta(self.plan, *rel).is_some_and(|(of, _)| of == view)
                            && !self.rel(*rel).may_overflow
                            && self.deletions_are_unobserved(*rel)
                    }
                    _ => false,
                })
        };
        !kept
            && !relation.track.old
            && relation.dirties.is_empty()
            && relation.watchers.is_empty()
            && relation.checked_key.is_none()
            && !self.in_fixpoint(view)
            && !self.plan.standing.iter().any(|s| s.view == view)
            && !self.all().any(timed)
            && relation.deltas.iter().all(passes_on)
    }
    /// Whether a table's rows are only ever deleted in whole groups of its first index. During deletions, the size of a
    /// group can then only drop to zero.
    pub(crate) fn is_deleted_by_groups(&self, table: RelIx) -> bool {
        let Shape::State { indexes, .. } = &self.store(table).shape else { return false };
        let Some(first) = indexes.first() else { return false };
        matches!(first.kind, Kind::Multi | Kind::Ranges)
            && self.deletions_are_final(table)
            && self.deleted(table).iter().all(|(_, columns)| *columns == first.prefix)
    }
}
