//! Generates the code for WAL records, snapshots and recovery.
//!
//! A record is a list of entries. Each has the table's number, the operation and the row (only the key, for a deletion
//! from a keyed table). A snapshot is a record too, with all rows, the snapshots of state machines, and their buffered
//! commands.

use super::context::Cx;
use crate::analysis::containers::{Kind, Place};
use crate::analysis::storage::Shape;
use crate::tokens::{blamed, name_of, tuple};
use anabranch_lang::ir;
use anabranch_lang::plan::{Class, PExpr, RelIx};
use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use std::collections::BTreeSet;

impl Cx<'_> {
    /// Durable tables.
    pub fn durable(&self) -> Vec<RelIx> {
        self.all().filter(|&r| self.is_table(r) && self.rel(r).durable).collect()
    }
    /// The durable state machines of this role.
    fn durable_machines(&self) -> Vec<(ir::MachineId, &ir::Machine)> {
        self.machines().into_iter().filter(|(_, m)| m.durable).collect()
    }
    /// The state machines of this role.
    pub fn machines(&self) -> Vec<(ir::MachineId, &ir::Machine)> {
        let all = self.protocol.machines.iter().enumerate();
        all.filter(|(_, m)| m.role == self.plan.role).map(|(i, m)| (ir::MachineId(i as u32), m)).collect()
    }
    fn tag(&self, rel: RelIx) -> u64 {
        u64::from(self.rel(rel).source.expect("durable tables are declared").0)
    }

    /// Generates code that appends the insertion or deletion of the row `__r` to the WAL record.
    pub(crate) fn log_entry(&self, rel: RelIx, put: bool) -> TokenStream {
        let relation = self.rel(rel);
        let tag = self.tag(rel);
        let columns =
            if put { relation.columns.len() } else { relation.key.unwrap_or(relation.columns.len()) };
        let fields = (0..columns).map(|i| {
            let i = syn::Index::from(i);
            quote!(__core::data::Data::encode(&__r.#i, &mut self.__log);)
        });
        let operation = if put { quote!(PUT) } else { quote!(DELETE) };
        quote!(__core::code::log(&mut self.__log, #tag, __core::code::#operation); #(#fields)*)
    }

    /// Logs the variables whose initial values depend on the deployment. Otherwise an unmodified variable would change
    /// with the deployment. A replaced node skips this, because `replaced()` must recur until its rules write something
    /// durable.
    pub(crate) fn log_firsts(&self) -> TokenStream {
        let all = self.durable().into_iter().filter_map(|rel| {
            let Class::Var(Some(PExpr::Rust(first))) = &self.rel(rel).class else { return None };
            if self.locals(first.expr.tokens.stream()).is_empty() {
                return None;
            }
            let (row_ty, entry) = (self.row_ty(rel), self.log_entry(rel, true));
            let logged = self.scan_row(rel, |row| quote!(let __r: #row_ty = #row; #entry))?;
            Some(quote!(if self.__logging && !self.__replaced { #logged }))
        });
        quote!(#(#all)*)
    }

    fn decode_columns(&self, rel: RelIx, columns: usize) -> TokenStream {
        let relation = self.rel(rel);
        tuple(relation.columns[..columns].iter().map(|c| {
            let ty = self.ty(c);
            quote!(<#ty as __core::data::Data>::decode(__input)?)
        }))
    }

    /// Inserts a restored row, replacing any row with the same key.
    fn restore_row(&self, rel: RelIx) -> TokenStream {
        let (delete, add) = (self.remove_by_key(rel, quote!(__row)), format_ident!("__add{}", rel.0));
        let absent = self.holds(rel, &format_ident!("__row"));
        quote! {
            if !(#absent) {
                #delete
                self.#add(&__row);
            }
        }
    }
    /// Deletes the row with the key of a row (or prefix of one); for sets the row itself.
    fn remove_by_key(&self, rel: RelIx, row: TokenStream) -> TokenStream {
        let relation = self.rel(rel);
        let Shape::State { indexes, .. } = &self.store(rel).shape else { return quote!() };
        let (first, delete) = (&indexes[0], self.delete_restored(rel, quote!(__old)));
        let storage = first.read();
        let key_of = |columns: &[usize]| {
            tuple(columns.iter().map(|&c| {
                let c = syn::Index::from(c);
                quote!(::core::clone::Clone::clone(&#row.#c))
            }))
        };
        match (relation.key, first.kind) {
            (Some(n), Kind::Map | Kind::One) => {
                let key = key_of(&first.prefix);
                let old = tuple(
                    (0..n)
                        .map(|i| {
                            let i = syn::Index::from(i);
                            quote!(::core::clone::Clone::clone(&#row.#i))
                        })
                        .chain((0..first.rest.len()).map(|i| {
                            let i = syn::Index::from(i);
                            quote!(__old.#i)
                        })),
                );
                quote! {
                    if let Some(__old) = #storage.get(&#key).cloned() {
                        let __old = #old;
                        #delete
                    }
                }
            }
            _ => quote!(),
        }
    }

    /// Deletes a restored row. An insert-only recursive view would keep what it has derived from the row, so the WAL of
    /// a version that could delete it is refused.
    fn delete_restored(&self, rel: RelIx, row: TokenStream) -> TokenStream {
        let units = self.plan.recursive.iter().filter(|unit| unit.insert_only);
        let mut read =
            BTreeSet::from_iter(units.flat_map(|unit| &unit.members).filter_map(|m| self.rel(*m).source));
        let mut open = Vec::from_iter(read.clone());
        while let Some(view) = open.pop() {
            let rules = self.protocol.rules.iter().filter(|rule| rule.head.relation() == Some(view));
            let new =
                rules.flat_map(ir::summary::mentions).map(|mention| mention.rel).filter(|r| read.insert(*r));
            open.extend(new.filter(|r| self.protocol.relation(*r).kind == ir::RelationKind::View));
        }
        let (relation, delete) = (self.rel(rel), format_ident!("__del{}", rel.0));
        if !relation.source.is_some_and(|id| read.contains(&id)) {
            return quote!(self.#delete(&#row););
        }
        let what = format!(
            "deletion from `{}`, which feeds a recursive view: the earlier version deleted from it, so keep a rule \
             that can delete from it",
            relation.name
        );
        quote!(let _ = &#row; return Err(__core::wire::WireError::Invalid(#what));)
    }

    /// Whether a relation's rows are calls of external functions.
    fn is_called(&self, rel: RelIx) -> bool {
        self.rel(rel).source.is_some_and(|id| self.protocol.relation(id).call == Some(ir::Call::Made))
    }
    /// The durable events and calls, whose rows are output to the application.
    fn external_events(&self) -> Vec<RelIx> {
        let event = |r: &RelIx| matches!(self.rel(*r).class, Class::Event { .. });
        self.all().filter(|r| event(r) && self.rel(*r).durable).collect()
    }
    /// Generates code that outputs the tick's durable events and calls. Events are also written to the WAL. Calls are
    /// not, so a crash loses them.
    pub(crate) fn output_external(&self) -> TokenStream {
        let all = self.external_events().into_iter().map(|rel| {
            let (rows, tag) = (self.slice(rel), self.tag(rel));
            let fields: Vec<_> = (0..self.rel(rel).columns.len()).map(syn::Index::from).collect();
            let (to, log) = match self.is_called(rel) {
                true => (quote!(calls), quote!()),
                false => (
                    quote!(events),
                    quote! {
                        if self.__logging {
                            __core::code::log(&mut self.__log, #tag, __core::code::PUT);
                            #(__core::data::Data::encode(&__r.#fields, &mut self.__log);)*
                        }
                        if __out.discards_events { continue; }
                    },
                ),
            };
            quote! {
                for __r in #rows.iter() {
                    #log
                    __core::wire::put_varint(#tag, &mut __out.#to.bytes);
                    #(__core::data::Data::encode(&__r.#fields, &mut __out.#to.bytes);)*
                    __out.#to.ends.push(__out.#to.bytes.len() as u32);
                }
            }
        });
        quote! {
            if !self.__external.ends.is_empty() {
                __core::code::append(&mut self.__external, &mut __out.events);
            }
            #(#all)*
        }
    }

    /// Generates the `Node` methods for snapshots and WAL replay.
    pub fn durability(&self) -> TokenStream {
        let mut save = quote!();
        let mut entries = quote!();
        let (mut counts, mut tables) = (Vec::new(), Vec::new());
        for rel in self.durable() {
            let relation = self.rel(rel);
            let columns = relation.columns.len();
            let row_ty = self.row_ty(rel);
            let Shape::State { indexes, .. } = &self.store(rel).shape else { continue };
            let tag = self.tag(rel);
            let save_row = |columns: &[TokenStream]| quote!(__core::tables::erased::save_row(#tag, &[#(#columns),*], __out, __put););
            let rows = self.scan_columns(rel, save_row).expect("tables have storage");
            save.extend(rows);
            tables.push(tag);
            let whole = indexes[0].whole();
            match (&indexes[0].place, indexes[0].kind) {
                (_, Kind::One | Kind::Ranges) => {}
                (Some(Place { part, .. }), _) => counts.push(quote!(self.#whole.keys::<#part>())),
                (None, _) => counts.push(quote!(self.#whole.len())),
            }
            let (row, put) = (self.decode_columns(rel, columns), self.restore_row(rel));
            let key = relation.key.unwrap_or(columns);
            let (part, delete) = (self.decode_columns(rel, key), self.delete_restored(rel, quote!(__row)));
            let delete = if key < columns && indexes[0].kind != Kind::Set {
                let remove = self.remove_by_key(rel, quote!(__row));
                quote!(let __row = #part; let _ = &__row; #remove)
            } else {
                let holds = self.holds(rel, &format_ident!("__row"));
                quote!(let __row: #row_ty = #part; if #holds { #delete })
            };
            entries.extend(quote! {
                (#tag, __core::code::PUT) => { let __row: #row_ty = #row; #put }
                (#tag, _) => { #delete }
            });
        }
        let (mut runs, mut incoming) = (quote!(), quote!());
        let (mut images, mut loads) = (Vec::new(), Vec::new());
        let (mut clones, mut save_clones) = (quote!(), quote!());
        for (id, machine) in self.durable_machines() {
            let runner = format_ident!("__machine{}", id.0);
            let place = name_of(machine.implementation.stream());
            let command = self.protocol.relation(machine.feed).columns[1].ty.stream().clone();
            let (feed, jump) = (u64::from(machine.feed.0), u64::from(machine.load.0));
            let part: Vec<u64> = machine.part.iter().map(|part| part.0.into()).collect();
            let arguments = quote!(#jump, &[#(#part),*], #feed, __out, __put);
            save.extend(blamed(quote!(self.#runner.snapshot(#arguments);), place));
            clones.extend(blamed(quote!(let #runner = ::core::clone::Clone::clone(&self.#runner);), place));
            save_clones.extend(blamed(quote!(#runner.snapshot(#arguments);), place));
            entries.extend(blamed(
                quote! {
                    (#feed, _) => {
                        let __slot = <u64 as __core::data::Data>::decode(__input)?;
                        let __command = <#command as __core::data::Data>::decode(__input)?;
                        if self.#runner.feed(__slot, __command) == Err(__core::tables::machine::Unfed::Later) {
                            return Err(__core::wire::WireError::Invalid("command: a later version of the program has written it"));
                        }
                        self.#runner.run(|_, _| {});
                    }
                    (#jump, _) => {
                        let __n = <u64 as __core::data::Data>::decode(__input)?;
                        if !self.#runner.load(__n, __input.bytes()?) { return Err(__core::wire::WireError::Invalid("state machine snapshot")); }
                    }
                    #((#part, _) => {
                        if !self.#runner.load_part(&__core::data::Data::decode(__input)?) { return Err(__core::wire::WireError::Invalid("state machine snapshot")); }
                    })*
                },
                place,
            ));
            images.push(jump);
            loads.push(blamed(quote!(self.#runner.load_part(__part)), place));
            // As in a tick, buffered commands are applied after all snapshot loads of the record.
            runs.extend(blamed(quote!(self.#runner.run(|_, _| {});), place));
            incoming.extend(machine.part.map(|_| blamed(quote!(+ self.#runner.incoming()), place)));
        }
        for rel in self.external_events().into_iter().filter(|rel| !self.is_called(*rel)) {
            let (tag, row_ty) = (self.tag(rel), self.row_ty(rel));
            let row = self.decode_columns(rel, self.rel(rel).columns.len());
            let fields: Vec<_> = (0..self.rel(rel).columns.len()).map(syn::Index::from).collect();
            entries.extend(quote! {
                (#tag, _) => {
                    let __r: #row_ty = #row;
                    __core::wire::put_varint(#tag, &mut self.__external.bytes);
                    #(__core::data::Data::encode(&__r.#fields, &mut self.__external.bytes);)*
                    self.__external.ends.push(self.__external.bytes.len() as u32);
                }
            });
        }
        let split = (!tables.is_empty()).then(|| {
            quote! {
                fn split_snapshot(&self) -> ::core::option::Option<__core::node::SplitSnapshot> {
                    #clones
                    let __machines = move |__put: &mut dyn ::core::ops::FnMut(&[u8])| {
                        let __out = &mut ::std::vec::Vec::<u8>::new();
                        #save_clones
                        __put(__out);
                    };
                    Some(__core::node::SplitSnapshot { tables: &[#(#tables),*], machines: ::std::boxed::Box::new(__machines) })
                }
            }
        });
        quote! {
            #split
            fn snapshot(&self, __put: &mut dyn ::core::ops::FnMut(&[u8])) {
                let __out = &mut ::std::vec::Vec::<u8>::new();
                #save
                __put(__out);
            }
            fn durable_rows(&self) -> usize { 0 #(+ #counts)* }
            fn incoming_snapshot_bytes(&self) -> u64 { 0 #incoming }
            fn restore(&mut self, __snapshot: __core::wal::SnapshotChunks) -> ::core::result::Result<(), __core::wire::WireError> {
                self.set_restoring(true);
                __snapshot.replay(self, &[#(#images),*])?;
                self.set_restoring(false);
                Ok(())
            }
            fn set_restoring(&mut self, __on: bool) {
                self.__restoring = __on;
                if !__on {
                    self.__catch_up();
                    self.__free_changes();
                }
            }
            fn load_part(&mut self, __tag: u64, __part: &__core::tables::machine::Part) -> bool {
                match __tag { #(#images => #loads,)* _ => false }
            }
            fn replay(&mut self, __unread: &mut __core::wire::Reader<'_>) -> ::core::result::Result<(), __core::wire::WireError> {
                // A chunk of a snapshot usually ends in an error, at an incomplete entry.
                if self.__restoring { self.__catch_up(); }
                let __input = &mut ::core::clone::Clone::clone(__unread);
                while !__input.is_empty() {
                    match __core::code::read_log(__input)? {
                        #entries
                        _ => return Err(__core::wire::WireError::Invalid("table in a WAL record")),
                    }
                    *__unread = ::core::clone::Clone::clone(__input);
                }
                #runs
                self.__catch_up();
                Ok(())
            }
        }
    }

    /// Generates the methods by which the runtime compares the state machines of replicas, and prunes those of shards.
    pub(crate) fn machine_methods(&self) -> Option<TokenStream> {
        let (mut records, mut histories, mut prunes) = (Vec::new(), Vec::new(), Vec::new());
        for (id, machine) in self.machines() {
            let (runner, place) =
                (format_ident!("__machine{}", id.0), name_of(machine.implementation.stream()));
            let is_sharded = self.protocol.is_sharded_by(machine);
            let shard = match is_sharded {
                true => quote!((self.__partition, self.__route_0.partitions())),
                false => quote!((0, 1)),
            };
            if machine.replicated {
                records.push(blamed(quote!(self.#runner.record_history(#shard);), place));
                histories.push(blamed(quote!(self.#runner.history()), place));
            }
            if is_sharded && machine.durable {
                prunes.push(blamed(quote!(self.#runner.retain(#shard)), place));
            }
        }
        (records.len() + prunes.len() > 0).then(|| {
            quote! {
                fn record_histories(&mut self) { #(#records)* }
                fn histories(&self) -> ::std::vec::Vec<&__core::machine::History> {
                    ::std::iter::empty()#(.chain(#histories))*.collect()
                }
                fn prune_machines(&mut self) -> bool { true #(& #prunes)* }
            }
        })
    }

    /// Generates code that sets each state machine's `next` to the slot at which it resumes after recovery.
    pub(crate) fn resume_machines(&self) -> TokenStream {
        let resumed = self.machines().into_iter().filter_map(|(id, machine)| {
            let next = self.plan.of.get(&machine.next)?;
            let Class::MachineNext(_) = self.rel(*next).class else { return None };
            let (runner, last) = (format_ident!("__machine{}", id.0), format_ident!("__next{}", id.0));
            let add = format_ident!("__add{}", next.0);
            let resume = quote! {
                self.#last = self.#runner.next();
                let __n = (self.#last,);
                self.#add(&__n);
            };
            Some(blamed(resume, name_of(machine.implementation.stream())))
        });
        quote!(#(#resumed)*)
    }
}
