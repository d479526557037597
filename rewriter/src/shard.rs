//! `shard`: independent copies of a whole protocol, with requests routed by a key.
//!
//! The rules stay as they are. The result is declared `sharded`, so its messages stay within a shard, and each request gets a
//! routing. The preconditions are:
//!
//! - **`whole`**: no role is partitioned or shares fate, no message is `ordered`, and no rule reads its partition. A node has one
//!   partition number, which becomes its shard.
//! - **`keyed`**: every request has the key, with the same type, or is sent to one shard by number.
//! - **`call-ids`**: the key of each call and durable event has a `Req`, an `Id` or the request's key. Otherwise two shards produce equal keys.
//! - **`created-key`**: no per-shard request stores a row that other requests look for by their key.
//!
//! The rewrite [assumes](Assumption::Commute) that the original is linearizable, and that a response depends only on requests with
//! the same key. The rules cannot show that: a log compares ballots that all keys share, and a state machine sees every slot. The
//! verifier tests it instead.
//!
//! **Why that suffices.** Each shard runs the original rules on a subset of the requests, so it is linearizable. Linearizability is
//! local, so the merged history is linearizable too. The original produces that history if each request arrives alone at its
//! linearization point. Where the original permits stale reads, only its guarantees for each single key remain.

mod columns;
mod key;
mod rows;

pub use key::{ShardKey, candidates};

use crate::analysis::{Violation, rust};
use crate::{Assumption, Evidence, Item, Justification, Outcome, Rewritten};
use anabranch_lang::expr;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::visit::VisitMut;
use anabranch_lang::ir::{
    Atom, Column, Expr, Pattern, Protocol, RelId, Relation, RelationKind, Routing, Tokens, query,
};
use key::Key;

/// The rewrite's name in plans.
pub(crate) const NAME: &str = "shard";
/// The request by which `anabranch member` changes the voting members. It is always sent to one shard.
const MEMBERSHIP: &str = "membership";

/// The arguments of the rewrite.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Shard {
    /// What selects the shard of a request.
    pub key: ShardKey,
    /// Requests without the key. They get the number of a shard as their last argument.
    pub per_shard: Vec<String>,
}

impl Shard {
    /// Shards by a key that all requests have.
    pub fn by(key: impl Into<ShardKey>) -> Shard {
        Shard { key: key.into(), per_shard: Vec::new() }
    }
}

/// Shards a protocol.
pub fn shard(p: &Protocol, step: &Shard) -> Outcome {
    sharded(p, step).map_err(|against| against.refuse(NAME))
}

fn sharded(p: &Protocol, step: &Shard) -> Result<Rewritten, Violation> {
    is_whole(p)?;
    let key = Key::find(p, &step.key)?;
    if let Some(name) = step.per_shard.iter().find(|name| requests(p).all(|(_, r)| r.name != **name)) {
        let names = Vec::from_iter(requests(p).map(|(_, r)| &*r.name)).join("`, `");
        return Err(Violation::new(
            "keyed",
            p.place,
            format!("`per_shard` lists `{name}`, which is no request"),
        )
        .help(format!("the requests are `{names}`")));
    }
    let (per_shard, keyed): (Vec<_>, Vec<_>) =
        requests(p).partition(|(_, r)| r.name == MEMBERSHIP || step.per_shard.contains(&r.name));
    if let Some((_, request)) =
        per_shard.iter().find(|request| request.1.name != MEMBERSHIP && key.columns(p, &[**request]).is_ok())
    {
        let message =
            format!("`{}` has the key, so callers could send it to another key's shard", request.name);
        return Err(Violation::new("keyed", request.place, message).help("remove it from `per_shard`"));
    }
    let columns = key.columns(p, &keyed)?;
    let keys = if key.is_column() { &columns[..] } else { &[] };
    columns::have_distinct_ids(p, keys)?;
    columns::create_no_keys(p, keys, &step.per_shard)?;

    let mut out = p.clone();
    out.declare_sharded();
    for &(request, column) in &columns {
        out.relations[request.index()].routing =
            Some(Routing::By(key.expression(&p.relation(request).columns[column])));
    }
    per_shard.iter().for_each(|(request, _)| add_shard_argument(&mut out, *request));
    let mut routed = |by_name| {
        for (table, routing) in rows::routings(p, keys, by_name) {
            out.relations[table.index()].routing = Some(routing);
        }
        anabranch_lang::driver::reread(&out).map_err(|errors| crate::split::no_protocol(p, &errors))
    };
    let mut protocol = routed(true)?;
    if !anabranch_lang::placement::check(&protocol).is_empty() {
        protocol = routed(false)?;
    }

    let evidence =
        |name, because| Evidence { item: Item { rewrite: NAME, name }, because, rules: Vec::new() };
    let names = Vec::from_iter(keyed.iter().map(|(_, r)| &*r.name)).join("`, `");
    let mut established = vec![
        evidence("whole", "no role is partitioned or shares fate, and no rule reads its partition".into()),
        evidence("keyed", format!("the key routes `{names}`")),
    ];
    if p.relations.iter().any(|r| r.call == Some(anabranch_lang::ir::Call::Made)) {
        established
            .push(evidence("call-ids", "each call's key has a `Req`, an `Id` or the request's key".into()));
    }
    let title = format!("{NAME}: independent copies of `{}`, by {key}", p.name);
    let assumptions = vec![Assumption::Commute { key: key.to_string() }];
    Ok(Rewritten {
        protocol,
        justification: Justification { title, established, assumptions, tables: Vec::new() },
        queued_inputs: Vec::new(),
    })
}

/// What changes for the clients and operators of a sharded protocol, one sentence each. Empty if it is not sharded.
pub fn consequences(p: &Protocol) -> Vec<String> {
    if !p.is_sharded() {
        return Vec::new();
    }
    let named = |which: &dyn Fn(&Relation) -> bool| {
        let names = Vec::from_iter(requests(p).filter(|(_, r)| which(r)).map(|(_, r)| &*r.name));
        (!names.is_empty()).then(|| format!("`{}`", names.join("`, `")))
    };
    let is_computed = |r: &Relation| matches!(&r.routing, Some(Routing::By(e)) if e.var.is_none());
    let all = [
        Some("Guarantees hold for each key. Nothing is atomic across keys, and stale reads of two keys may be of different times.".into()),
        named(&is_computed).map(|names| {
            format!("A command without a key (`Machine::key` gives `None`) fails with `NotSent`. That applies to {names}.")
        }),
        named(&|r| p.is_per_shard(r)).map(|names| {
            format!("These requests take the number of a shard as their last argument, and concern only that shard: {names}.")
        }),
        p.relations.iter().any(|r| ["alarm", "warning"].contains(&&*r.name)).then(|| {
            "Each shard raises its own alarms and warnings, and sees only its own rows: a limit applies to each.".into()
        }),
        Some("Once a deployment has data, its number of shards can only be multiplied.".into()),
    ];
    all.into_iter().flatten().collect()
}

fn requests(p: &Protocol) -> impl Iterator<Item = (RelId, &Relation)> {
    (0..).map(RelId).zip(&p.relations).filter(|(_, r)| matches!(r.kind, RelationKind::Request(_)))
}

fn is_whole(p: &Protocol) -> Result<(), Violation> {
    let refuse = |place, message: String| {
        Err(Violation::new("whole", place, message)
            .help("shard the original protocol, without other rewrites"))
    };
    if let Some(role) = p.roles.iter().find(|role| role.partitioned) {
        return refuse(role.place, format!("`{}` is already partitioned", role.name));
    }
    if let Some(role) = p.roles.iter().find(|role| role.shares_fate || role.held || role.sequencer) {
        return refuse(role.place, format!("`{}` depends on the other parts of its instance", role.name));
    }
    if let Some(message) = p.relations.iter().find(|r| r.delivery.ordered) {
        return refuse(message.place, format!("`{}` is `ordered`", message.name));
    }
    let reads_partition = |e: &&Expr| {
        let tokens = e.tokens.stream();
        let has_variable =
            |parsed: &syn::Expr| expr::free(parsed).iter().any(|free| free.ident == "partition");
        let calls = |method| p.roles.iter().any(|role| rust::calls_method(tokens, &role.name, method));
        rust::words(tokens).contains("partition") && e.tokens.expr().is_none_or(has_variable)
            || calls("partitions")
            || calls("partition_of")
    };
    match p.rules.iter().flat_map(query::nested_exprs).chain(query::other_exprs(p)).find(reads_partition) {
        Some(e) => Err(Violation::new(
            "whole",
            e.place,
            "this depends on partitions, which become the shards",
        )
        .help(
            "a protocol without partitioned roles has one partition, with the number 0: write that instead",
        )),
        None => Ok(()),
    }
}

/// Gives a request a last column with the number of its shard. The rules ignore it.
fn add_shard_argument(p: &mut Protocol, request: RelId) {
    struct Ignore(Vec<RelId>);
    impl VisitMut for Ignore {
        fn atom(&mut self, atom: &mut Atom) {
            atom.args.extend(self.0.contains(&atom.rel).then_some(Pattern::Wild(atom.place)));
            self.walk_atom(atom);
        }
    }
    let (columns, place) = (&p.relation(request).columns, p.relation(request).place);
    let name =
        Names::of(p).variables(columns.iter().map(|c| &*c.name).chain([NAME])).pop().unwrap_or_default();
    let gone = p.watched().filter(|(watched, _)| *watched == request).map(|(_, gone)| gone);
    let mut changed = Ignore(gone.chain([request]).collect());
    for rel in &changed.0 {
        let column =
            Column { name: name.clone(), ty: Tokens::name("u64"), lattice: None, first: None, place };
        p.relations[rel.index()].columns.push(column);
    }
    p.relations[request.index()].routing = Some(Routing::To(Expr::variable(&name, place)));
    changed.protocol(p);
}
