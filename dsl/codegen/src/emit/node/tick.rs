//! What every tick does before and after its rules run.

use super::timers::most_of;
use crate::analysis::containers::Kind;
use crate::analysis::storage::Shape;
use crate::emit::context::Cx;
use crate::tokens::{chain_field, event_field, field, inbox_field, tuple};
use anabranch_lang::ir::Schedule;
use anabranch_lang::plan::{Class, Pipeline, Source, Start};
use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};

impl Cx<'_> {
    /// Generates `__begin`, which makes restored rows visible. Rules see them as rows of an earlier tick, not as `new`.
    pub(super) fn begin(&self) -> TokenStream {
        let resume = self.resume_machines();
        // Give each empty durable variable its initial value. A variable can be empty after an upgrade that turned a
        // table into that variable, because replaying the WAL may delete its row.
        let firsts = self.durable().into_iter().filter_map(|rel| {
            let (add, look) = (self.add_first(rel)?, self.scan_row(rel, |_| quote!(__empty = false;))?);
            Some(quote!(let mut __empty = true; #look if __empty { #add }))
        });
        let firsts = quote!(#(#firsts)*);
        let locals = self.locals(&firsts);
        let nets = self.all().flat_map(|rel| {
            let track = self.rel(rel).track;
            [(track.new, "n"), (track.old, "o")]
                .into_iter()
                .filter(|(on, _)| *on)
                .map(move |(_, kind)| field(kind, rel))
        });
        let nets: Vec<_> = nets.collect();
        let standing = self.refill_standing();
        quote! {
            fn __begin(&mut self) {
                let __args = &__core::node::TickArgs { now_ms: 0, seed: 0 };
                { #locals #firsts }
                #resume
                self.__release(__args);
                #(self.#nets.clear();)*
                #standing
                self.__free_changes();
            }
        }
    }

    /// Generates an early return for a tick in which no rule has any input. Every change is followed by a tick, and
    /// most of those ticks are idle.
    pub(super) fn idle(&self, check_keys: &TokenStream) -> TokenStream {
        let is_driven = |p: &&Pipeline| {
            self.has_rows(p).is_some() || matches!(p.start, Start::Rows { source: Source::Change, .. })
        };
        if !self.uses.pipelines.iter().all(is_driven) {
            return quote!();
        }
        let next =
            self.all().filter(|&rel| self.scheduled(rel) && !self.is_table(rel)).map(|rel| field("x", rel));
        let waiting = next.chain((0..self.plan.standing.len()).map(|i| format_ident!("__stand{i}")));
        let news: Vec<_> = self.all().filter(|&r| self.rel(r).track.new).map(|r| field("n", r)).collect();
        quote! {
            if self.__input == 0 #(&& self.#waiting.is_empty())* #(&& self.#news.appeared().next().is_none())* {
                #check_keys
                if self.__trace {
                    self.__clear();
                    self.__collect();
                }
                #(self.#news.clear();)*
                self.__deferred = false;
                self.__minter.end();
                return Ok(());
            }
        }
    }

    /// Generates `__clear`, which discards the previous tick's events.
    pub(super) fn clears(&self) -> TokenStream {
        let mut out = quote!();
        for rel in self.all() {
            if let Shape::Event { set } = self.store(rel).shape {
                let list = event_field(rel);
                out.extend(match set {
                    true => quote!(self.#list.clear();),
                    false => quote!(__core::tables::clear(&mut self.#list);),
                });
                for (i, index) in self.rel(rel).indexes.iter().enumerate() {
                    if !index.columns.is_empty() {
                        let chain = chain_field(rel, anabranch_lang::plan::IndexIx(i as u32));
                        out.extend(quote!(if !self.#chain.is_empty() { self.#chain.clear(); }));
                    }
                }
                if let Class::Event { aggregate: Some(spec) } = &self.rel(rel).class {
                    let groups = field("g", rel);
                    out.extend(quote!(if !self.#groups.is_empty() { self.#groups.clear(); }));
                    if spec.enumerates {
                        let list = field("en", rel);
                        out.extend(quote!(self.#list.clear();));
                    }
                }
            }
            if self.rel(rel).track.old {
                let net = field("o", rel);
                out.extend(quote!(self.#net.clear();));
            }
        }
        for name in self.fields.borrow().keys() {
            let name = format_ident!("{name}");
            out.extend(quote!(if !self.#name.is_empty() { self.#name.clear(); }));
        }
        quote!(#[inline] fn __clear(&mut self) { #out })
    }

    /// Generates `__open`, which turns inputs and the events that the previous tick scheduled with `<+` into this
    /// tick's events.
    pub(super) fn open(&self) -> TokenStream {
        let mut out = quote!();
        for rel in self.all() {
            let Shape::Event { set } = self.store(rel).shape else { continue };
            let list = event_field(rel);
            if let Class::Input(_) = self.rel(rel).class {
                let inbox = inbox_field(rel);
                out.extend(match set {
                    true => quote!(if !self.#inbox.is_empty() { self.#list.take(&mut self.#inbox); }),
                    false => quote!(::core::mem::swap(&mut self.#list, &mut self.#inbox);),
                });
            }
            if self.scheduled(rel) {
                let next = field("x", rel);
                let put = if set { quote!(insert) } else { quote!(push) };
                out.extend(quote!(for (__row, _) in self.#next.drain(..) { self.#list.#put(__row); }));
            }
        }
        for (rel, _, timer, _) in self.timer_rels() {
            let queue = field("timer", rel);
            let (Schedule::After { delay, jitter } | Schedule::Every { from: delay, jitter, .. }) =
                &timer.schedule;
            let most = most_of(&timer.schedule);
            let own = self.own(rel, [("delay", Some(delay)), ("most", most), ("jitter", jitter.as_ref())]);
            let delay = self.delay(delay, "wait");
            let jitter = jitter.as_ref().map_or_else(|| quote!(0), |j| self.delay(j, "millis"));
            let tick = quote!(__core::tables::timer::Tick {
                now: __args.now_ms, delay: #delay, jitter: #jitter, seed: __args.seed,
            });
            out.extend(match own {
                None => quote!(self.#queue.open(#tick);),
                Some(own) => quote!(self.#queue.open_own(#tick, #own);),
            });
        }
        quote!(#[inline] fn __open(&mut self, __args: &__core::node::TickArgs) { let _ = __args; #out })
    }

    /// Generates `__after`, which applies scheduled deletions (phase A) and insertions (phase B).
    pub(super) fn after(&self) -> TokenStream {
        let release = self.release_all();
        let news: Vec<_> = self.all().filter(|&r| self.rel(r).track.new).map(|r| field("n", r)).collect();
        let mut pending = quote!(false);
        let mut collect = quote!();
        let mut remove = quote!();
        let mut insert = quote!();
        let mut events = quote!(false);
        let late = self.late_deletions();
        let mut methods = quote!();
        let mut unless_empty =
            |list: &Ident, body| self.when(quote!(!self.#list.is_empty()), body, false, &mut methods);
        for rel in self.all() {
            let next = field("x", rel);
            if self.scheduled(rel) && !self.is_table(rel) {
                events.extend(quote!(|| !self.#next.is_empty()));
            }
            if !self.is_table(rel) {
                continue;
            }
            let Shape::State { indexes, .. } = &self.store(rel).shape else { continue };
            let relation = self.rel(rel);
            let row_ty = self.row_ty(rel);
            let gone = field("gone", rel);
            let scheduled = self.scheduled(rel);
            let deleted = self.deleted(rel);
            let lattice = relation.columns.iter().any(|c| c.lattice.is_some());
            let mut listed = false;
            if scheduled {
                pending.extend(quote!(|| !self.#next.is_empty()));
                if let (Some(n), false, Kind::Map | Kind::One) = (relation.key, lattice, indexes[0].kind) {
                    let storage = indexes[0].read();
                    let key = tuple((0..n).map(|i| {
                        let i = syn::Index::from(i);
                        quote!(::core::clone::Clone::clone(&__row.#i))
                    }));
                    let old = tuple(
                        (0..n)
                            .map(|i| {
                                let i = syn::Index::from(i);
                                quote!(::core::clone::Clone::clone(&__row.#i))
                            })
                            .chain((0..indexes[0].rest.len()).map(|i| {
                                let i = syn::Index::from(i);
                                quote!(::core::clone::Clone::clone(&__old.#i))
                            })),
                    );
                    let same = (0..indexes[0].rest.len()).map(|i| {
                        let (a, b) = (syn::Index::from(i), syn::Index::from(n + i));
                        quote!(__old.#a == __row.#b)
                    });
                    listed = true;
                    let is_numbered = n == 1 && self.is_copy(&relation.columns[0]);
                    let is_map = indexes[0].kind == Kind::Map && indexes[0].place.is_none() && !is_numbered;
                    let (pattern, get, reuse_key) = if is_map && !relation.ordered.is_empty() {
                        // An ordered index keeps the entry of a replaced row, so the new row shares its key's memory.
                        let at = (0..n).map(syn::Index::from);
                        let reuse = quote!(#(::core::clone::Clone::clone_from(&mut __row.#at, &__key.#at);)*);
                        (quote!((__key, __old)), quote!(get_key_value), reuse)
                    } else {
                        (quote!(__old), quote!(get), quote!())
                    };
                    collect.extend(unless_empty(
                        &next,
                        quote! {
                            for (__row, _) in &mut self.#next {
                                if let Some(#pattern) = #storage.#get(&#key)
                                    && !(true #(&& #same)*)
                                {
                                    #reuse_key
                                    self.#gone.push(#old);
                                }
                            }
                        },
                    ));
                }
            }
            for (index, columns) in &deleted {
                let list = self.delete_list(rel, *index, columns);
                pending.extend(quote!(|| !self.#list.is_empty()));
                let events: Vec<_> =
                    late.iter().filter(|l| l.table == rel && l.by == (*index, columns.clone())).collect();
                for l in &events {
                    let list = event_field(l.event);
                    pending.extend(quote!(|| !self.#list.is_empty()));
                }
                // Whole rows and whole groups can be deleted directly, without a search.
                let del = format_ident!("__del{}", rel.0);
                let at_once = match () {
                    () if scheduled => None,
                    () if self.whole_rows(rel, columns) => {
                        Some(quote!(if self.#del(&__key) { self.__deferred = true; }))
                    }
                    () => self.delete_groups(rel, columns),
                };
                if let Some(each) = at_once {
                    for l in &events {
                        remove.extend(unless_empty(
                            &event_field(l.event),
                            self.for_late(l, &quote!(__key), &each),
                        ));
                    }
                    remove.extend(unless_empty(
                        &list,
                        quote! {
                            let mut __keys = ::core::mem::take(&mut self.#list);
                            for __key in __keys.drain(..) { #each }
                            self.#list = __keys;
                        },
                    ));
                    continue;
                }
                let known: Vec<_> = columns
                    .iter()
                    .enumerate()
                    .map(|(i, &c)| {
                        let i = syn::Index::from(i);
                        (c, quote!(&__key.#i))
                    })
                    .collect();
                let rows = self.candidates(
                    rel,
                    anabranch_lang::plan::Version::Now,
                    anabranch_lang::plan::IndexIx(*index),
                    &known,
                );
                let values = tuple(rows.columns.iter().map(|c| quote!(::core::clone::Clone::clone(#c))));
                let indexes = self.build_read_indexes();
                if !scheduled {
                    // Each group is deleted at once, so a repeated request finds it empty.
                    let looped = rows.open(rows.filtered(&known, quote!(__rows.push(#values);)));
                    remove.extend(unless_empty(
                        &list,
                        quote! {
                            #indexes
                            let mut __keys = ::core::mem::take(&mut self.#list);
                            let mut __rows = ::core::mem::take(&mut self.#gone);
                            for __key in __keys.drain(..) {
                                #looped
                                for __row in __rows.drain(..) {
                                    if self.#del(&__row) { self.__deferred = true; }
                                }
                            }
                            (self.#list, self.#gone) = (__keys, __rows);
                        },
                    ));
                    continue;
                }
                let keep = quote!(let __row: #row_ty = #values; if !__again.contains(&__row) { self.#gone.push(__row); });
                let (again, looped) = (self.scheduled_rows(rel), rows.open(rows.filtered(&known, keep)));
                // Every row of a group may have requested the group's deletion. Deduplicate, to scan it once.
                let one_row =
                    (0..relation.key.unwrap_or(relation.columns.len())).all(|c| columns.contains(&c));
                let distinct = (!one_row).then(|| quote!(self.#list.sort_unstable(); self.#list.dedup();));
                listed = true;
                collect.extend(unless_empty(
                    &list,
                    quote! {
                        #indexes
                        #distinct
                        #again
                        for __key in self.#list.iter() { let _ = __key; #looped }
                        self.#list.clear();
                    },
                ));
            }
            if listed {
                let del = format_ident!("__del{}", rel.0);
                remove.extend(unless_empty(
                    &gone,
                    quote! {
                        let mut __rows = ::core::mem::take(&mut self.#gone);
                        for __row in __rows.drain(..) {
                            if self.#del(&__row) { self.__deferred = true; }
                        }
                        self.#gone = __rows;
                    },
                ));
            }
            if scheduled {
                let put = format_ident!("__put{}", rel.0);
                insert.extend(unless_empty(
                    &next,
                    quote! {
                        let mut __rows = ::core::mem::take(&mut self.#next);
                        for (__row, __rule) in __rows.drain(..) {
                            if self.#put(__row, __rule)? { self.__deferred = true; }
                        }
                        self.#next = __rows;
                    },
                ));
            }
        }
        quote! {
            #methods
            fn __release(&mut self, __args: &__core::node::TickArgs) { let _ = __args; #release }
            fn __after(&mut self, __args: &__core::node::TickArgs) -> ::core::result::Result<(), __core::node::Broken> {
                #(self.#news.clear();)*
                self.__deferred = false;
                if #pending {
                    self.__phase_a = true;
                    #collect
                    #remove
                    if self.__deferred { self.__release(__args); }
                    self.__phase_a = false;
                    #insert
                    if self.__deferred { self.__release(__args); }
                }
                self.__deferred |= #events;
                Ok(())
            }
        }
    }
}
