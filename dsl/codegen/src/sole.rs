//! What need not be done since nothing else can happen: deletions that wait in the events which ask for them, losses that
//! nobody notices.

use super::context::Cx;
use super::heads::given;
use super::storage::{Accumulator, Kind, Shape, event_field, field};
use anabranch_lang::ir::Lattice;
use anabranch_lang::plan::{
    Class, Col, Emit, InputKind, Op, PExpr, Pipeline, RelIx, Source, Start, Step, Version,
};
use proc_macro2::TokenStream;
use quote::quote;

/// A pipeline that deletes what the rows of an event say.
pub struct Late {
    /// The event.
    pub event: RelIx,
    /// By column for which a value is given: the event's column.
    pub from: Vec<usize>,
    /// The table.
    pub table: RelIx,
    /// The index, and the columns for which values are given.
    pub by: (u32, Vec<usize>),
}

/// Whether an operation asks no more than whether there is a row to delete.
fn asks_for_itself(op: &Op, table: RelIx, args: &[Option<PExpr>]) -> bool {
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
    /// Whether a pipeline only deletes, what the rows of an event say: the rows then wait where they are. (A table only
    /// grows until then, so that there is no need to ask before.)
    pub fn deletes_late(&self, p: &Pipeline) -> Option<Late> {
        let (Start::Rows { rel: event, source: Source::All, cols }, [tail]) = (&p.start, &p.tails[..]) else {
            return None;
        };
        let Emit::Delete { rel: table, index, args, forget: false } = &tail.emit else { return None };
        let listed = matches!(self.store(*event).shape, Shape::Event { .. }) && !self.in_fixpoint(*event);
        let plain = cols.iter().all(|c| matches!(c, Col::Bind(_) | Col::Skip));
        let all = p.ops.iter().chain(&tail.ops).all(|op| asks_for_itself(op, *table, args));
        if !listed || !plain || !all || self.scheduled(*table) {
            return None;
        }
        let columns = given(args);
        let from = columns.iter().map(|&c| match &args[c] {
            Some(PExpr::Var(s)) => cols.iter().position(|c| matches!(c, Col::Bind(x) if x == s)),
            _ => None,
        });
        let from = from.collect::<Option<Vec<_>>>()?;
        let at_once = self.whole_rows(*table, &columns) || self.delete_groups(*table, &columns).is_some();
        at_once.then_some(Late { event: *event, from, table: *table, by: (index.0, columns) })
    }
    /// Whether columns are all that a table has, without a key that would do.
    pub fn whole_rows(&self, table: RelIx, columns: &[usize]) -> bool {
        let relation = self.rel(table);
        columns.len() == relation.columns.len() && relation.key.is_none()
    }
    /// `__again`: the rows that a table will have by `<+`, which a deletion therefore leaves where they are.
    pub fn scheduled_rows(&self, table: RelIx) -> TokenStream {
        let (relation, next, row_ty) = (self.rel(table), field("x", table), self.row_ty(table));
        let mut rows = quote!(self.#next.iter().map(|__x| ::core::clone::Clone::clone(&__x.0)));
        let columns = relation.columns.iter().enumerate().map(|(i, c)| (syn::Index::from(i), c.lattice));
        let (merged, key): (Vec<_>, Vec<_>) = columns.partition(|(_, lattice)| lattice.is_some());
        if !merged.is_empty() {
            let key = key.iter().map(|(i, _)| i);
            let merges = merged.iter().map(|(i, lattice)| {
                let beats = if *lattice == Some(Lattice::Max) { quote!(>) } else { quote!(<) };
                quote!(if __b.#i #beats __a.#i { ::core::mem::swap(&mut __a.#i, &mut __b.#i); })
            });
            rows = quote!({
                let mut __all: ::std::vec::Vec<#row_ty> = #rows.collect();
                __all.sort_unstable();
                __all.dedup_by(|__b, __a| true #(&& __a.#key == __b.#key)* && { #(#merges)* true });
                __all.into_iter()
            });
        }
        quote!(let mut __again: __core::store::EventSet<#row_ty> = #rows.collect();)
    }
    /// All such pipelines.
    pub fn late_deletions(&self) -> Vec<Late> {
        let run = self.plan.steps.iter().filter_map(|step| match step {
            Step::Run(pipelines) => Some(pipelines),
            _ => None,
        });
        run.flatten().filter_map(|p| self.deletes_late(p)).collect()
    }
    /// `each` for each row of the event, with what it gives as `name`.
    pub fn for_late(&self, late: &Late, name: &TokenStream, each: &TokenStream) -> TokenStream {
        let events = event_field(late.event);
        let slice = match self.store(late.event).shape {
            Shape::Event { set: true } => quote!(.as_slice()),
            _ => quote!(),
        };
        let ty = self.columns_ty(late.table, &late.by.1);
        let values = super::storage::tuple(late.from.iter().map(|&c| {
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

    /// Whether nobody but an onlooker notices that a view loses rows while a tick's deletions are made: nothing
    /// is kept of it, what it leads to does not notice either, and nothing in that phase gives it rows, which a loss
    /// might have to take back.
    pub fn loses_unnoticed(&self, view: RelIx) -> bool {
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
                        super::storage::only_delta(self.plan, *rel).is_some_and(|(of, _)| of == view)
                            && self.loses_unnoticed(*rel)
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
    /// Whether rows of a table are only ever deleted by whole groups of its first index: then sizes of groups
    /// only ever fall to nothing while deletions are made.
    pub fn goes_by_groups(&self, table: RelIx) -> bool {
        let Shape::State { indexes, .. } = &self.store(table).shape else { return false };
        let Some(first) = indexes.first() else { return false };
        matches!(first.kind, Kind::Multi | Kind::Ranges)
            && self.goes_for_good(table)
            && self.deleted(table).iter().all(|(_, columns)| *columns == first.prefix)
    }
}
