//! The precondition of `carry`, as far as it goes beyond co-hashing.

use super::flow::{Access, Flow, Source};
use crate::analysis::{Violation, walk};
use crate::obligations::has_req;
use crate::routing::routable;
use anabranch_lang::ir::summary::Generated;
use anabranch_lang::ir::{Head, Place, Protocol, RelId, RelationKind, RoleId, RuleId, Tokens, Version};
use std::collections::{BTreeMap, BTreeSet};

/// A row travels as a tuple.
const MOST_COLUMNS: usize = 12;

/// An input with two keys.
pub(super) struct Visit {
    pub input: RelId,
    pub keys: [usize; 2],
    /// The tables that it carries.
    pub tables: BTreeSet<RelId>,
}

/// The carried tables of a role, and the inputs that use them.
pub(super) struct Carried {
    pub(crate) visits: Vec<Visit>,
    /// The inputs with one key that use carried tables, each with the column of that key.
    pub waiting: BTreeMap<RelId, usize>,
    pub tables: BTreeSet<RelId>,
    /// These tables, and the views over them.
    pub state: BTreeSet<RelId>,
    /// The rules that fire only for inputs with two keys.
    pub rules: BTreeSet<RuleId>,
    pub(crate) key_type: Tokens,
    pub is_durable: bool,
}

/// By input, the columns that select the rows of these accesses.
fn keys<'a>(accesses: impl Iterator<Item = &'a Access>) -> BTreeMap<RelId, BTreeSet<usize>> {
    let mut keys: BTreeMap<RelId, BTreeSet<usize>> = BTreeMap::new();
    for source in accesses.flat_map(|access| access.sources.iter().flatten()) {
        if let Source::Input(input, column) = source {
            keys.entry(*input).or_default().insert(*column);
        }
    }
    keys
}

/// The inputs whose rules use rows under several keys, each with those columns.
pub(super) fn several_keys(p: &Protocol, accesses: &[Access]) -> BTreeMap<RelId, BTreeSet<usize>> {
    let is_real = |access: &&Access| {
        p.rules[access.rule.index()].head.relation().is_none_or(|head| !p.relation(head).ghost)
    };
    keys(accesses.iter().filter(is_real)).into_iter().filter(|(_, columns)| columns.len() > 1).collect()
}

impl Carried {
    pub fn of(p: &Protocol, role: RoleId, key: &str) -> Result<Carried, Violation> {
        let flow = Flow::of(p, role, Some(key));
        let accesses = flow.accesses();
        let several = several_keys(p, &accesses);
        let rules = flow.needing(several.keys().copied().collect());
        let mut visits = Vec::new();
        for (input, columns) in &several {
            let relation = p.relation(*input);
            let Ok(keys) = Vec::from_iter(columns.iter().copied()).try_into() else {
                let names =
                    Vec::from_iter(columns.iter().map(|i| format!("`{}`", relation.columns[*i].name)));
                let message = format!("`{}` has more than two keys: {}", relation.name, names.join(", "));
                return Err(Violation::new("two-keys", relation.place, message)
                    .help("keep related rows under one key, or use the module `transactions`"));
            };
            let dependent = flow.dependent(*input);
            dependent.iter().try_for_each(|id| stays_local(p, *id))?;
            has_one_clock(p, role, *input)?;
            let mut tables = BTreeSet::new();
            for access in accesses.iter().filter(|access| dependent.contains(&access.rule)) {
                let is_single_key = |source: &Source| matches!(source, Source::Input(other, _) if !several.contains_key(other));
                if rules.contains(&access.rule)
                    || !access.sources.as_ref().is_some_and(|all| all.iter().all(is_single_key))
                {
                    tables.extend(flow.tables(access.rel));
                    flow.tables(access.rel).iter().try_for_each(|table| can_move(p, *table, access.place))?;
                    if access.sources.as_ref().is_some_and(|all| all.contains(&Source::Fresh)) {
                        return Err(unknown_key(p, access));
                    }
                }
            }
            visits.push(Visit { input: *input, keys, tables });
        }
        let Some(first) = visits.first() else {
            let message = format!("no input of `{}` uses rows under two keys", p.role(role).name);
            return Err(Violation::new("needless", p.role(role).place, message)
                .help("partition it by co-hashing; if that is refused, change the rule that it names"));
        };
        let key_type = p.relation(first.input).columns[first.keys[0]].ty.clone();
        let tables: BTreeSet<RelId> = visits.iter().flat_map(|visit| visit.tables.clone()).collect();
        let own = (0..p.relations.len() as u32).map(RelId).filter(|rel| p.relation(*rel).role == Some(role));
        let state: BTreeSet<RelId> = own.filter(|rel| !flow.tables(*rel).is_disjoint(&tables)).collect();
        is_unwatched(p, role, &state)?;
        state.iter().try_for_each(|rel| moves_with_its_rows(p, &flow, *rel, &visits))?;
        let carried = || accesses.iter().filter(|access| state.contains(&access.rel));
        if let Some(access) = carried().find(|access| access.sources.is_none()) {
            return Err(unknown_key(p, access));
        }
        let mut waiting = BTreeMap::new();
        for (input, columns) in keys(carried()).into_iter().chain(several.clone()) {
            can_wait(p, input)?;
            columns.iter().try_for_each(|column| has_type(p, input, *column, &key_type))?;
            match several.get(&input) {
                None if columns.len() == 1 => waiting.extend(columns.first().map(|column| (input, *column))),
                Some(known) if columns.is_subset(known) => {}
                // Only a ghost's rule can use a further key.
                _ => {
                    let is_ghost = |access: &&Access| {
                        p.rules[access.rule.index()]
                            .head
                            .relation()
                            .is_some_and(|head| p.relation(head).ghost)
                    };
                    carried().find(is_ghost).map_or(Ok(()), |access| Err(unknown_key(p, access)))?;
                }
            }
        }
        tables.iter().try_for_each(|table| has_type(p, *table, 0, &key_type))?;
        let is_durable = durability(p, role, &tables)?;
        for exposed in anabranch_lang::effects::exposed(p, role) {
            // The rows of the other key would stay away.
            let reads_carried = || {
                walk::mentions(&p.rules[exposed.rule.index()]).iter().any(|read| state.contains(&read.rel))
            };
            let causes = |visit: &&Visit| {
                flow.dependent(visit.input).contains(&exposed.rule) || exposed.is_lasting && reads_carried()
            };
            if let Some(visit) = visits.iter().find(causes) {
                return Err(crate::obligations::separated(&exposed, &p.relation(visit.input).name));
            }
        }
        Ok(Carried { visits, waiting, tables, state, rules, key_type, is_durable })
    }
}

/// An input with two keys runs at the greater one, so the lesser key would get times from two clocks.
fn has_one_clock(p: &Protocol, role: RoleId, input: RelId) -> Result<(), Violation> {
    let own = Vec::from_iter(p.rules_of(role).map(|(id, _)| id));
    let rules = walk::triggered_by(p, &own, [input].into()).into_iter().map(|id| &p.rules[id.index()]);
    let Some(place) = rules.filter_map(|rule| Generated::by(walk::exprs(rule)).clock).next() else {
        return Ok(());
    };
    let message =
        format!("`{}` would read the clock of another partition for one of its keys", p.relation(input).name);
    Err(Violation::new("one-clock", place, message)
        .here("the times of that key could run backwards, which `clocks` does not permit")
        .help("let the client send the time, or read it only for inputs with one key"))
}

fn unknown_key(p: &Protocol, access: &Access) -> Violation {
    let name = &p.relation(access.rel).name;
    Violation::new("carried-key", access.place, format!("`{name}` is carried, and this key is no column of an input of the same tick"))
        .here("its row may be in another partition")
        .help("use the table in the tick in which a request or message names the key; let a timer send a message to `me`, and act on that")
}

/// A rule that runs at the partition of the greater key must need nothing else of that partition.
fn stays_local(p: &Protocol, id: RuleId) -> Result<(), Violation> {
    let rule = &p.rules[id.index()];
    let Some(head) = rule.head.relation().map(|rel| p.relation(rel)) else { return Ok(()) };
    let is_call = head.call.is_some() && !matches!(rule.head, Head::Send { .. });
    match is_call || head.delivery.ordered {
        true => Err(Violation::new(
            "carried-effect",
            rule.place,
            format!("`{}` is a call or `ordered`, and follows from an input with two keys", head.name),
        )
        .help("send a message with one key to `me`, and act on that")),
        false => Ok(()),
    }
}

fn can_move(p: &Protocol, table: RelId, place: Place) -> Result<(), Violation> {
    let relation = p.relation(table);
    let (why, help) = if relation.ghost {
        ("is a ghost", "leave it out")
    } else if routable(relation).is_empty() {
        ("has no key", "keep it in another role")
    } else if routable(relation) != [0] {
        (
            "may have several rows for a key",
            "keep one row for each key in it, or write it in a message with one key",
        )
    } else if relation.columns.iter().any(|column| has_req(p, &column.ty)) {
        (
            "holds a `Req`, which two partitions could then answer",
            "keep requests in a table that inputs with two keys do not use",
        )
    } else if relation.columns.len() > MOST_COLUMNS {
        ("has more than twelve columns", "group columns into a tuple")
    } else {
        return Ok(());
    };
    Err(Violation::new("one-row", place, format!("`{}` cannot be carried: it {why}", relation.name))
        .here("an input with two keys uses it here")
        .label(relation.place, "declared here")
        .help(help))
}

/// A view is evaluated all the time, also while a key is away. It must then have no rows for that key, and no observer.
fn moves_with_its_rows(p: &Protocol, flow: &Flow<'_>, rel: RelId, visits: &[Visit]) -> Result<(), Violation> {
    let (relation, tables) = (p.relation(rel), flow.tables(rel));
    let mut carrying = visits.iter().filter(|visit| !visit.tables.is_disjoint(&tables));
    let (message, help) = if relation.ghost {
        return Ok(());
    } else if relation.is_alarm() {
        (
            format!("`{}` would change while a key is away", relation.name),
            "write it to a table that inputs with two keys do not use",
        )
    } else if let Some((visit, stays)) =
        carrying.find_map(|visit| Some((visit, tables.difference(&visit.tables).next()?)))
    {
        let (input, stays) = (&p.relation(visit.input).name, &p.relation(*stays).name);
        (
            format!("`{}` combines rows that `{input}` carries with `{stays}`, which stays", relation.name),
            "read both tables in the rules that need the view",
        )
    } else if relation.kind == RelationKind::View && flow.key_column(rel).is_none() {
        (
            format!("`{}` reads carried rows, and does not have their key", relation.name),
            "give the view the key as a column",
        )
    } else {
        return Ok(());
    };
    let place = walk::writers(p, rel).first().map_or(relation.place, |id| p.rules[id.index()].place);
    Err(Violation::new("view", place, message)
        .here("this would see only a part of the key's rows")
        .help(help))
}

/// Refuses `new` and timers over carried state, since arriving rows would look new.
fn is_unwatched(p: &Protocol, role: RoleId, state: &BTreeSet<RelId>) -> Result<(), Violation> {
    let is_edge = |m: &walk::Mention<'_>| m.joined || m.atom.is_some_and(|atom| atom.version == Version::New);
    let edges = p.rules_of(role).flat_map(|(_, rule)| walk::mentions(rule)).filter(is_edge);
    let timers = (0..p.relations.len() as u32).flat_map(|rel| walk::timer_mentions(p, RelId(rel)));
    match edges.chain(timers).find(|m| state.contains(&m.rel)) {
        Some(m) => Err(Violation::new(
            "unwatched",
            m.place,
            format!("`{}` is carried, and `new` or a timer watches it", p.relation(m.rel).name),
        )
        .here("a row that arrives from another partition would count as new")
        .help("derive an event in the rules that write it, and read that event")),
        None => Ok(()),
    }
}

/// An input waits in memory while its key is away.
fn can_wait(p: &Protocol, input: RelId) -> Result<(), Violation> {
    let relation = p.relation(input);
    let why = if relation.delivery.ordered || relation.delivery.logged || relation.delivery.sealed {
        "is `ordered` or `logged`"
    } else if p.watched().any(|(request, _)| request == input) {
        "could be overtaken by its `gone`"
    } else if relation.columns.len() > MOST_COLUMNS {
        "has more than twelve columns"
    } else {
        return Ok(());
    };
    Err(Violation::new(
        "waits",
        relation.place,
        format!("`{}` cannot wait for a key that is away: it {why}", relation.name),
    )
    .help("let another input use the carried tables"))
}

fn has_type(p: &Protocol, rel: RelId, column: usize, expected: &Tokens) -> Result<(), Violation> {
    let (relation, column) = (p.relation(rel), &p.relation(rel).columns[column]);
    match column.ty == *expected {
        true => Ok(()),
        false => Err(Violation::new(
            "two-keys",
            column.place,
            format!(
                "the key `{}` of `{}` is no `{}`, as other keys are",
                column.name,
                relation.name,
                expected.stream()
            ),
        )
        .help("give all keys of the carried tables one type")),
    }
}

/// Whether the carried tables are durable. A crash must keep all rows that are in flight, or none.
fn durability(p: &Protocol, role: RoleId, tables: &BTreeSet<RelId>) -> Result<bool, Violation> {
    let find =
        |durable: bool| tables.iter().map(|rel| p.relation(*rel)).find(|table| table.durable == durable);
    if let Some((durable, volatile)) = find(true).zip(find(false)) {
        let message = format!(
            "`{}` and `{}` are carried together, but only one is durable",
            durable.name, volatile.name
        );
        return Err(Violation::new("durable", volatile.place, message)
            .here("its rows would survive a crash while they are in flight")
            .help(format!("make `{}` durable", volatile.name)));
    }
    if let Some(replaced) = p.role(role).replaced {
        let place =
            walk::readers(p, replaced).first().map_or(p.role(role).place, |id| p.rules[id.index()].place);
        return Err(Violation::new(
            "durable",
            place,
            "a partition that loses its disk would lose the rows of other partitions",
        )
        .help("do not read `replaced()` in this role"));
    }
    Ok(find(true).is_some())
}

/// A crash loses the messages between nodes that share fate, so a durable visit must not keep one.
pub(super) fn outlives_no_message(p: &Protocol, role: RoleId, carried: &Carried) -> Result<(), Violation> {
    let messages =
        carried.visits.iter().filter(|visit| p.relation(visit.input).kind == RelationKind::Message);
    let mut senders = messages.flat_map(|visit| walk::writers(p, visit.input)).map(|id| &p.rules[id.index()]);
    match senders
        .find(|rule| carried.is_durable && p.family(rule.role) == p.family(role) && p.role(role).shares_fate)
    {
        Some(rule) => Err(Violation::new(
            "durable",
            rule.place,
            "this message is lost when its role restarts, but would survive while it is carried",
        )
        .help("partition the role before it is split")),
        None => Ok(()),
    }
}
