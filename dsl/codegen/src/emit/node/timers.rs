//! Scheduling and firing a role's timers.

use super::row_value;
use crate::emit::context::Cx;
use crate::tokens::{field, ident, inbox_field, tuple};
use anabranch_lang::ir::{self, Delay, RelationKind, Schedule};
use anabranch_lang::plan::{Class, InputKind, RelIx};
use proc_macro2::TokenStream;
use quote::quote;

pub(super) fn most_of(schedule: &Schedule) -> Option<&Delay> {
    match schedule {
        Schedule::After { .. } => None,
        Schedule::Every { from, to, .. } => Some(to.as_ref().unwrap_or(from)),
    }
}

impl Cx<'_> {
    /// Whether a timer's rows may become due in a different order than they were inserted in.
    pub(super) fn jitters(&self, timer: RelIx) -> bool {
        let source = self.rel(timer).source.expect("timers are declared");
        match &self.protocol.relation(source).kind {
            RelationKind::Timer(timer) => match &timer.schedule {
                Schedule::After { jitter, .. } | Schedule::Every { jitter, .. } => {
                    jitter.is_some() || timer.schedule.computed() > 0
                }
            },
            _ => false,
        }
    }

    pub(super) fn timer_rels(&self) -> Vec<(RelIx, RelIx, &ir::Timer, u16)> {
        self.all()
            .filter_map(|rel| match &self.rel(rel).class {
                Class::Input(InputKind::Timer { rows }) => {
                    let source = self.rel(rel).source.expect("timers are declared");
                    match &self.protocol.relation(source).kind {
                        RelationKind::Timer(timer) => {
                            Some((rel, *rows, timer, crate::emit::descriptor::timer_tag(source)))
                        }
                        _ => None,
                    }
                }
                _ => None,
            })
            .collect()
    }

    /// A duration that all rows share, converted to milliseconds by the runtime function `by`. It is 0 if each row has
    /// its own duration.
    pub(super) fn delay(&self, delay: &Delay, by: &str) -> TokenStream {
        match delay {
            Delay::Millis(n) => quote!(#n),
            Delay::Param(name) => {
                let (name, by) = (ident(name), ident(by));
                quote!(__core::code::#by(&self.__params.#name))
            }
            Delay::Column(_) => quote!(0),
        }
    }

    /// Generates a closure that reads a row's own durations. Returns `None` if no duration comes from a column.
    pub(super) fn own(&self, timer: RelIx, durations: [(&str, Option<&Delay>); 3]) -> Option<TokenStream> {
        let source = self.protocol.relation(self.rel(timer).source?);
        let own = durations.into_iter().filter_map(|(name, duration)| {
            let Delay::Column(column) = duration? else { return None };
            let (i, by) =
                (syn::Index::from(source.carried(column)), if name == "jitter" { "millis" } else { "wait" });
            let (name, by) = (ident(name), ident(by));
            Some(quote!(#name: Some(__core::code::#by(&__row.#i)),))
        });
        let own: Vec<_> = own.collect();
        let row = self.row_ty(timer);
        (!own.is_empty()).then(|| {
            quote!(|__row: &#row| __core::tables::timer::Own { #(#own)* ..::core::default::Default::default() })
        })
    }

    /// Generates `__end`, which updates the timers and the lazy indexes at the end of a tick.
    pub(super) fn timers_end(&self) -> TokenStream {
        let timers = self.timer_rels().into_iter().map(|(rel, _, timer, _)| {
            let queue = field("timer", rel);
            let most = match most_of(&timer.schedule) {
                Some(most) => {
                    let most = self.delay(most, "wait");
                    quote!(Some(#most))
                }
                None => quote!(None),
            };
            quote!(self.#queue.rest(#most);)
        });
        let (builders, reviews) = self.lazy_indexes();
        quote! {
            #builders
            #[inline]
            fn __end(&mut self) {
                #(#timers)*
                #reviews
            }
        }
    }

    /// Generates the timer methods of `Node`.
    pub(super) fn timers(&self) -> TokenStream {
        let mut due = quote!();
        let mut fire = quote!();
        let mut waiting = quote!();
        let mut one = quote!();
        for (rel, _, _, tag) in self.timer_rels() {
            let (queue, inbox) = (field("timer", rel), inbox_field(rel));
            let columns = self.rel(rel).columns.len();
            due.extend(quote! {
                if let Some(__at) = self.#queue.next_due() { __due = Some(__due.map_or(__at, |__d: u64| __d.min(__at))); }
            });
            fire.extend(quote! {
                while __n < __limit {
                    let Some(__row) = self.#queue.fire_next(__now) else { break };
                    self.#inbox.push(__row);
                    __n += 1;
                }
            });
            let value = row_value(columns, &quote!(__row));
            waiting.extend(quote! {
                __all.extend(self.#queue.waiting().map(|(__due, __row)| {
                    let _ = __row;
                    __core::node::TimerRow { due_ms: __due, timer: #tag, row: #value }
                }));
            });
            let parse = self.row_of_value(rel);
            let fire_one = match self.attached(rel) {
                None => quote!(self.#queue.fire(&__row)),
                Some((_, first, place)) => {
                    let storage = first.read();
                    let key = tuple(first.prefix.iter().map(|c| {
                        let columns = &first.handles[place].columns;
                        let i = syn::Index::from(columns.iter().position(|x| x == c).expect("the key"));
                        quote!(::core::clone::Clone::clone(&__row.#i))
                    }));
                    let handle = syn::Index::from(first.rest.len() + place);
                    quote!(#storage.get(&#key).is_some_and(|__s| self.#queue.fire(__s.#handle)))
                }
            };
            one.extend(quote! {
                #tag => {
                    let Some(__row) = #parse else { return false };
                    if !(#fire_one) { return false; }
                    self.#inbox.push(__row);
                    self.__input += 1;
                    true
                }
            });
        }
        quote! {
            fn next_due_ms(&mut self) -> ::core::option::Option<u64> {
                let mut __due: ::core::option::Option<u64> = None;
                #due
                let _ = &mut __due;
                __due
            }
            fn fire_due(&mut self, __now: u64, __limit: usize) -> usize {
                let mut __n = 0;
                #fire
                let _ = (__now, __limit, &mut __n);
                self.__input += __n;
                __n
            }
            fn waiting(&self) -> ::std::vec::Vec<__core::node::TimerRow> {
                let mut __all: ::std::vec::Vec<__core::node::TimerRow> = ::std::vec::Vec::new();
                #waiting
                __all.sort_unstable();
                __all
            }
            fn fire(&mut self, __timer: u16, __value: &__core::value::Value) -> bool {
                let _ = __value;
                match __timer {
                    #one
                    _ => false,
                }
            }
        }
    }
}
