//! Partitions a role although some of its inputs have two keys, as a transfer between two accounts has.
//!
//! **Mechanism** (`carry.anabranch`). Such an input goes to the partition of its lesser key. That partition marks the key as *away*,
//! and moves the key's rows, with the input, to the partition of the greater key. There the original rules run, and the rows return.
//! Inputs wait while their key is away.
//!
//! **Precondition.** The rules that need no such input pass [co-hashing](crate::cohash), and all rules meet the common obligations.
//!
//! | item | requires |
//! |---|---|
//! | `two-keys` | the keys of an input are at most two of its columns, and all keys of carried tables have one type |
//! | `one-row` | each table that such an input uses has one row for a key, and holds no `Req` |
//! | `carried-key` | every rule takes the key of a carried table from an input of the same tick |
//! | `unwatched` | no `new` and no timer reads a carried table, or a view over one |
//! | `view` | a view over carried tables has their key, is no alarm, and all its tables travel together |
//! | `carried-effect` | such an input leads to no call and no `ordered` message |
//! | `one-clock` | such an input leads to no rule that reads the clock |
//! | `waits` | no input that uses carried tables is `ordered` or `logged`, or has a `gone` |
//! | `durable` | all carried tables are durable, or none |
//!
//! **Argument.** The rows of a key are in one partition or in one message. An input runs only in a partition that has the rows of all
//! its keys, so each tick that runs the original rules is a tick of the original. A key waits only for a greater key, so there is no
//! deadlock.
//!
//! **Crashes.** With durable tables, both messages are `logged`, and the marks and the waiting visits are durable. A visit may then run
//! after a crash, like any input that was in flight. With volatile tables the partitions share fate, and a crash loses all rows.

mod build;
mod check;
mod flow;

use crate::analysis::Violation;
use crate::cohash::infer::Start;
use crate::cohash::uses::Uses;
use crate::cohash::{self, Assume, ghosts};
use crate::dependencies::Dependencies;
use crate::routing::{Routings, over_columns, routable};
use crate::verdict::{Evidence, Item, Justification, Outcome, Rewritten};
use anabranch_lang::ir::{Protocol, RelId, RoleId, Routing};
use check::Carried;
use std::collections::BTreeSet;

/// The rewrite's name in precondition items and plans.
pub(crate) const NAME: &str = "carry";

/// The inputs that use rows under several keys, each with those columns.
pub(crate) fn inputs(p: &Protocol, role: RoleId, key: &str) -> Vec<(RelId, BTreeSet<usize>)> {
    check::several_keys(p, &flow::Flow::of(p, role, Some(key)).accesses()).into_iter().collect()
}

/// The key to try: the key column of the first table that an input uses under two keys.
pub(crate) fn candidate(p: &Protocol, role: RoleId) -> Option<String> {
    let accesses = flow::Flow::of(p, role, None).accesses();
    let tables = BTreeSet::from_iter(
        accesses.iter().map(|access| access.rel).filter(|rel| p.relation(*rel).is_table()),
    );
    let several = check::several_keys(p, &accesses);
    let is_used = |table: &RelId| {
        let sources = accesses
            .iter()
            .filter(|access| access.rel == *table)
            .flat_map(|access| access.sources.iter().flatten());
        sources
            .into_iter()
            .any(|source| matches!(source, flow::Source::Input(input, _) if several.contains_key(input)))
    };
    let table = p.relation(tables.into_iter().find(is_used)?);
    Some(table.columns[*routable(table).first()?].name.clone())
}

/// Partitions a role by the column `key` of its tables.
pub fn carry(p: &Protocol, role: RoleId, key: &str, assume: Assume) -> Outcome {
    with_all_ghosts(p, role, key, assume).or_else(|refusal| {
        let without_ghost = ghosts::without_ghost(p, &refusal).ok_or(refusal)?;
        let mut done = carry(&without_ghost.protocol, role, key, assume)?;
        done.justification.assumptions.push(without_ghost.assumption);
        Ok(done)
    })
}

fn with_all_ghosts(p: &Protocol, role: RoleId, key: &str, assume: Assume) -> Outcome {
    let refuse = |why: Violation| why.refuse(NAME);
    let has_key = |r: &&anabranch_lang::ir::Relation| {
        r.role == Some(role) && r.columns.iter().any(|column| column.name == key)
    };
    if p.relations.iter().find(has_key).is_none() {
        let message = format!("no relation of `{}` has a column `{key}`", p.role(role).name);
        return Err(refuse(
            Violation::new("key", p.role(role).place, message)
                .help("the key of `carry` is a column of the tables"),
        ));
    }
    let carried = Carried::of(p, role, key).map_err(refuse)?;
    let whole = Uses { assume, ..Uses::of(p, role) };
    let divided_role = cohash::check::key_independent_checks(&whole)?;
    if assume.crashes && !carried.is_durable {
        let message = "a crash of one partition would lose volatile rows that are in flight, and their keys would stay away";
        return Err(refuse(
            Violation::new("durable", p.role(role).place, message)
                .help("do not assume `crashes`, or make the carried tables durable"),
        ));
    }
    check::outlives_no_message(p, role, &carried).map_err(refuse)?;

    let mut out = p.clone();
    let installed = build::install(&mut out, role, &carried);
    let mut rest = out.clone();
    carried.rules.iter().for_each(|id| cohash::nearest_key::blank(&mut rest.rules[id.index()]));
    let by = |rel: RelId, text: &str| Some((rel, Routing::By(over_columns(p.relation(rel), text)?)));
    let name = |rel: RelId, column: usize| &p.relation(rel).columns[column].name;
    let keyed = carried.tables.iter().map(|table| (*table, 0)).chain(carried.waiting.clone());
    let given = Routings(keyed.filter_map(|(rel, column)| by(rel, name(rel, column))).collect());
    let mut uses = Uses { assume, ..Uses::of_part(&rest, role, &Dependencies::of(p)) };
    let (mut routings, mut justification) =
        cohash::route(&mut uses, &divided_role, &Start { given, keys: vec![key.into()] })?;
    for visit in &carried.visits {
        let [a, b] = visit.keys.map(|column| name(visit.input, column));
        routings.0.extend(by(visit.input, &format!("{a}.min({b})")));
    }

    let shares_fate = !carried.is_durable || cohash::check::lost(&whole).is_some() && !assume.crashes;
    justification.assumptions.extend(ghosts::unchecked(&mut out, &uses.everywhere()));
    cohash::declare(&mut out, role, &routings, shares_fate);
    let protocol = build::build(out, p, role, &carried, &installed).map_err(refuse)?;
    Ok(Rewritten {
        protocol,
        justification: justify(p, role, &carried, &routings, justification),
        queued_inputs: Vec::new(),
    })
}

/// Extends what co-hashing has established.
fn justify(
    p: &Protocol,
    role: RoleId,
    carried: &Carried,
    routings: &Routings,
    mut inner: Justification,
) -> Justification {
    let names = |rels: &mut dyn Iterator<Item = RelId>| {
        Vec::from_iter(rels.map(|rel| format!("`{}`", p.relation(rel).name))).join(", ")
    };
    let (inputs, tables) = (
        names(&mut carried.visits.iter().map(|visit| visit.input)),
        names(&mut carried.tables.iter().copied()),
    );
    let evidence = |name, because: String| Evidence {
        item: Item { rewrite: NAME, name },
        because,
        rules: Vec::from_iter(carried.rules.iter().copied()),
    };
    // Co-hashing has not seen the routings of the inputs with two keys.
    inner.established.retain(|evidence| evidence.item.name != "needs");
    inner.established.extend([
        evidence("carried-key", format!("{inputs} may move the row of the lesser key in {tables} to the partition of the greater key; every rule takes their keys from an input of its tick")),
        evidence("unwatched", "no `new` and no timer reads these tables; properties over them are checked only while no key is away".into()),
        evidence("durable", match carried.is_durable {
            true => "rows travel in `logged` messages, so no crash loses them".into(),
            false => "a crash loses the rows that are in flight, together with all others".into(),
        }),
    ]);
    let routed = Routings(
        routings
            .0
            .iter()
            .filter(|(rel, _)| rel.index() < p.relations.len())
            .map(|(rel, by)| (*rel, by.clone()))
            .collect(),
    );
    let routed = Vec::from_iter(routed.inputs(p).into_iter().map(|(name, by)| format!("{name} {by}")));
    Justification {
        title: format!("{NAME}: partition {}, {}", p.role(role).name, routed.join(", ")),
        ..inner
    }
}
