//! Writes the [facts](anabranch_lang::facts) about a protocol into its descriptor.
//!
//! They are those of the protocol as `written`. Tags are those of its expansion, `plain`, which has the same roles.

use anabranch_lang::expand::logged::{Channel, channels};
use anabranch_lang::facts::{self, Derivation, RoleFacts, Term};
use anabranch_lang::ir::{AggregateFn, Protocol, RelId, RoleId};
use proc_macro2::TokenStream;
use quote::{ToTokens, quote};

/// The descriptor's fields that hold facts.
pub fn fields(written: &Protocol, plain: &Protocol) -> TokenStream {
    let roles = (0..).map(RoleId).zip(&written.roles).map(|(id, role)| {
        let RoleFacts { uses_majority, votes, is_chosen_by_key, is_sequencer } = RoleFacts::of(written, id);
        let whole = optional(role.part_of.map(|whole| whole.0 as u16));
        let (partitioned, shares_fate, reads_replaced) = (role.partitioned, role.shares_fate, role.replaced.is_some());
        let has_machine = written.machines.iter().any(|machine| machine.role == id);
        quote!(__core::node::RoleInfo {
            whole: #whole, partitioned: #partitioned, shares_fate: #shares_fate, uses_majority: #uses_majority,
            votes: #votes, has_machine: #has_machine, reads_replaced: #reads_replaced,
            is_chosen_by_key: #is_chosen_by_key, is_sequencer: #is_sequencer,
        })
    });
    let copies = facts::durable_copies(written, plain).into_iter().map(|copy| {
        let (role, source, outbox) = (copy.role.0 as u16, &copy.source, &copy.outbox);
        let (stored, rules) = (&copy.stored, &copy.rules);
        quote!(__core::node::CopyInfo { role: #role, source: #source, outbox: #outbox, stored: &[#(#stored),*], rules: &[#(#rules),*] })
    });
    let totals = facts::durable_totals(written).into_iter().map(|total| {
        let function = match total.function {
            AggregateFn::Max => "max",
            AggregateFn::Min => "min",
            _ => "sum",
        };
        let (role, name) = (total.role.0 as u16, &total.name);
        quote!(__core::node::TotalInfo { role: #role, name: #name, function: #function })
    });
    let migrations = plain.migrations.iter().map(|m| {
        let (role, relation) = (&m.role, &m.relation);
        let (column, to) = (optional(m.column.as_ref()), optional(m.to.as_ref()));
        quote!(__core::node::Migration { role: #role, relation: #relation, column: #column, to: #to })
    });
    let machines = plain.machines.iter().map(|m| {
        let (name, role, next) = (&m.name, m.role.0 as u16, m.next.0 as u16);
        let (is_sharded, has_sessions) = (plain.is_sharded_by(m), facts::has_sessions(plain, m));
        quote!(__core::node::MachineInfo { name: #name, role: #role, is_sharded: #is_sharded, has_sessions: #has_sessions, next: #next })
    });
    let agreed = plain.params.iter().filter(|param| param.agreed).map(|param| &param.name);
    let per_shard = (0u16..).zip(&plain.relations).filter(|(_, r)| plain.is_per_shard(r)).map(|(tag, _)| tag);
    let spread = facts::spread_requests(plain).into_iter().map(|request| request.0 as u16);
    let (is_sharded, timestamps) = (plain.is_sharded(), facts::request_numbers_are_timestamps(written));
    let derivations = facts::derivations(plain).into_iter().map(|one| derivation(plain, one));
    quote! {
        derivations: const { &[#(#derivations),*] },
        role_infos: &[#(#roles),*],
        copies: &[#(#copies),*],
        totals: &[#(#totals),*],
        migrations: &[#(#migrations),*],
        machines: &[#(#machines),*],
        agreed_params: &[#(#agreed),*],
        is_sharded: #is_sharded,
        per_shard_requests: &[#(#per_shard),*],
        spread_requests: &[#(#spread),*],
        request_numbers_are_timestamps: #timestamps,
    }
}

fn derivation(
    plain: &Protocol,
    Derivation { rule, head, needs, patterns, values }: Derivation,
) -> TokenStream {
    let (rule, name, head) = (optional(rule), &plain.relation(head).name, head.0 as u16);
    let needs = needs.iter().map(|rel| rel.0 as u16);
    let patterns = patterns.iter().map(|(rel, ty, variant)| {
        let (tag, ty) = (rel.0 as u16, ty.stream());
        quote!((#tag, <#ty as __core::data::Data>::schema, #variant))
    });
    let values = values.iter().map(|(ty, value)| {
        let (ty, value) = (ty.stream(), term(value));
        quote!((<#ty as __core::data::Data>::schema, #value))
    });
    quote!(__core::node::Derivation {
        rule: #rule, name: #name, head: #head, needs: &[#(#needs),*], patterns: &[#(#patterns),*], values: &[#(#values),*],
    })
}

fn term(value: &Term) -> TokenStream {
    match value {
        Term::Read(rel) => {
            let tag = rel.0 as u16;
            quote!(__core::node::Term::Read(#tag))
        }
        Term::Opaque(what) => quote!(__core::node::Term::Opaque(#what)),
        Term::Build(name, fields) => {
            let (names, terms) =
                (fields.iter().map(|field| &field.0), fields.iter().map(|field| term(&field.1)));
            quote!(__core::node::Term::Build(#name, &[#((#names, #terms)),*]))
        }
        Term::Any(terms) => {
            let terms = terms.iter().map(term);
            quote!(__core::node::Term::Any(&[#(#terms),*]))
        }
    }
}

/// The part of the fingerprint that the compiler knows: a hash of the rules, without comments and layout.
pub(crate) fn rules_hash(plain: &Protocol) -> u64 {
    let tokens = anabranch_lang::print::tokens_without_comments(plain);
    const { crc::Crc::<u64>::new(&crc::CRC_64_XZ) }.checksum(tokens.join(" ").as_bytes())
}

/// The durable tables that serve `logged` messages and `carry`.
pub(crate) struct Purposes {
    channels: Vec<Channel>,
    carried: Vec<(Option<RoleId>, String)>,
}

impl Purposes {
    pub fn of(written: &Protocol) -> Purposes {
        let carried = facts::carried_tables(written).into_iter().map(|table| written.relation(table));
        let carried = carried.map(|table| (table.role, table.name.clone())).collect();
        Purposes { channels: channels(written), carried }
    }

    /// The `Purpose` of a relation that is written to the WAL.
    pub(crate) fn of_relation(&self, plain: &Protocol, id: RelId) -> TokenStream {
        let relation = plain.relation(id);
        let named = |variant: TokenStream, name: &str| quote!(__core::node::Purpose::#variant(#name.into()));
        if let Some(machine) = relation.kind.machine().map(|machine| &plain.machines[machine.index()]) {
            let variant = match id {
                id if id == machine.feed => quote!(MachineCommands),
                id if id == machine.load => quote!(MachineSnapshots),
                _ => quote!(MachineParts),
            };
            return named(variant, &machine.name);
        }
        for channel in &self.channels {
            if [channel.outbox(), channel.loopback()].contains(&relation.name) {
                return named(quote!(Outbox), &channel.name);
            } else if channel.receipts().contains(&relation.name) {
                return named(quote!(Receipts), &channel.name);
            }
        }
        match self.carried.contains(&(relation.role, relation.name.clone())) {
            true => quote!(__core::node::Purpose::Carried),
            false => quote!(__core::node::Purpose::Data),
        }
    }
}

fn optional(value: Option<impl ToTokens>) -> TokenStream {
    value.map_or(quote!(None), |value| quote!(Some(#value)))
}
