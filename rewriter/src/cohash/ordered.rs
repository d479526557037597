//! The item `ordered`: partitioning must preserve the order that the receivers of streams rely on.
//!
//! An ordered *input* is sliced: each partition takes its slice of a unit, at its own time. That is sound in two cases:
//! - *There is one stream, and the receiver has no other inputs,* so nothing observes that partitions differ in their
//!   progress. The effects of a unit must not be durable, since a crash may keep one slice and lose another. Nor may
//!   they generate values, number rows or send `once`, which each partition would do separately.
//! - *The sender is partitioned by the same key,* so it could equally have sent the slices one by one.
//!
//! An ordered *output* becomes one stream per partition, with no order between the streams. That is sound in two cases:
//! - *Nothing observes an order between keys.* Each receiver is partitioned by the key, or could be. It has no inputs
//!   except these streams, and their effects are not durable.
//! - *The order in which the receiver takes units defines the order of ticks.* The sender is `held`, has one receiver,
//!   and streams only in the first tick of a macro-step; otherwise a unit of another partition could come before the
//!   unit of a later tick. If the receiver is partitioned, it has the same key.
//!
//! Calls and durable events do not wait for a stream. So a role that has any does not count as `held` here.
//!
//! A role that both receives and sends a stream is refused, since its partitions would not pass on the order.

use super::check::{acts_outside, keeps_apart, refuse, sends};
use super::uses::Uses;
use crate::analysis::{Sides, units, walk};
use crate::keys::{Closure, Mode, Term};
use crate::obligations::Effects;
use crate::routing::{Routings, is_input, over_columns, routable};
use crate::verdict::{Assumption, Refusal};
use anabranch_lang::ir::{Head, Protocol, RelId, Relation, RelationKind, RoleId, Routing, Rule, RuleId};

/// Checks the item, and returns its assumptions: a timer at either end may fire for a key whose unit was overtaken.
pub(crate) fn check(uses: &mut Uses<'_>, routings: &Routings) -> Result<Vec<Assumption>, Box<Refusal>> {
    taken(uses, routings)?;
    sent(uses, routings)?;
    slices(uses, routings)?;
    let p = uses.p;
    let all = (0..p.roles.len() as u32)
        .map(RoleId)
        .flat_map(|from| streams(p, from).map(move |(.., to)| [from, to]));
    let ends = all.filter(|ends| ends.contains(&uses.role)).flatten();
    let rules: Vec<RuleId> = ends.flat_map(|end| p.rules_of(end).map(|(id, _)| id)).collect();
    Ok(crate::obligations::timer_assumptions(p, &rules))
}

fn inputs(p: &Protocol, role: RoleId, ordered: bool) -> impl Iterator<Item = RelId> {
    (0..p.relations.len() as u32).map(RelId).filter(move |rel| {
        let relation = p.relation(*rel);
        relation.role == Some(role) && is_input(relation) && relation.delivery.ordered == ordered
    })
}

/// The rules of a role that send ordered messages, each with its message and the receiving role.
fn streams(p: &Protocol, role: RoleId) -> impl Iterator<Item = (&Rule, RelId, RoleId)> {
    p.rules_of(role).filter_map(|(_, rule)| {
        let Head::Send { rel, .. } = rule.head else { return None };
        let message = p.relation(rel);
        (message.delivery.ordered && !message.delivery.sealed).then_some((rule, rel, message.role?))
    })
}

/// A relation that reveals a role's tick externally without waiting, even if the role is `held`.
fn unheld_output(p: &Protocol, role: RoleId) -> Option<&Relation> {
    p.relations.iter().find(|r| r.role == Some(role) && acts_outside(r))
}

/// Whether a role's ticks stay invisible until their units are taken.
fn waits(p: &Protocol, role: RoleId) -> bool {
    p.role(role).held && unheld_output(p, role).is_none()
}

/// Whether a role's macro-step can be regarded as happening when its unit is taken: the role [`waits`], and the step
/// has one unit, for one receiver.
fn is_prompt(p: &Protocol, role: RoleId) -> bool {
    let sides = Sides::whole(p, role);
    let first = units::first_events(&sides);
    let one_tick =
        !p.rules_of(role).any(|(_, rule)| matches!(rule.head, Head::Next { .. } | Head::Delete { .. }));
    let streaming =
        |(_, rule): &(RuleId, &Rule)| streams(p, role).any(|(sends, ..)| std::ptr::eq(sends, *rule));
    let receiver = streams(p, role).next().map(|(.., to)| to);
    waits(p, role)
        && streams(p, role).all(|(.., to)| Some(to) == receiver)
        && (one_tick
            || p.rules_of(role).filter(streaming).all(|(id, _)| units::comes_first(&sides, &first, id)))
}

/// An input of a role other than the streams from `sender`.
fn beside(p: &Protocol, role: RoleId, sender: RoleId) -> Option<&Relation> {
    let of_others =
        inputs(p, role, true).filter(|rel| p.rules.iter().any(|r| sends(r, *rel) && r.role != sender));
    inputs(p, role, false).chain(of_others).next().map(|rel| p.relation(rel))
}

/// The rules of a role that its incoming streams trigger.
fn triggered_by_streams(p: &Protocol, role: RoleId) -> impl Iterator<Item = RuleId> {
    let own: Vec<RuleId> = p.rules_of(role).map(|(id, _)| id).collect();
    walk::triggered_by(p, &own, inputs(p, role, true).collect()).into_iter()
}

/// A stream-triggered rule with a durable effect. A crash may keep that effect, and lose an earlier unit of another
/// partition.
fn lasting(p: &Protocol, role: RoleId) -> Option<&Rule> {
    let lasts = |rel: RelId| p.relation(rel).durable || p.relation(rel).delivery.logged;
    triggered_by_streams(p, role)
        .map(|id| &p.rules[id.index()])
        .find(|rule| rule.head.relation().is_some_and(lasts))
}

fn taken(uses: &Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    for stream in inputs(p, uses.role, true) {
        let name = &p.relation(stream).name;
        if let Some((rule, ..)) = streams(p, uses.role).next() {
            return Err(refuse(
                "ordered",
                rule.place,
                format!("the order of `{name}` would not be preserved"),
            )
            .here("each partition would send this at its own time")
            .help("partition a role at the end of the streams, or before it is split by them"));
        }
        // An input beside the stream could see a later unit without an earlier one, unless the sender waits for each.
        let own = |r: &Rule| beside(p, uses.role, r.role);
        let fine =
            |r: &Rule| agrees(p, r, routings.0.get(&stream)) && (own(r).is_none() || is_prompt(p, r.role));
        for rule in p.rules.iter().filter(|r| sends(r, stream) && !fine(r)) {
            let sender = p.role(rule.role);
            let (place, sees) = match own(rule) {
                Some(own) => (
                    own.place,
                    format!(
                        "`{}` also reaches the partitions, and could observe one fact of the unit without the other",
                        own.name
                    ),
                ),
                None if sender.partitioned => (
                    sender.place,
                    "the units from its partitions could arrive in a different order at each receiver".into(),
                ),
                None => continue,
            };
            return Err(refuse("ordered", rule.place, format!("a unit of `{name}` would be split across partitions"))
                .here("its facts go to several partitions, each at its own time")
                .note(place, sees)
                .help(
                    "first partition the sender by the same key; if this role has other inputs, the sender must also be `held`, have no calls or durable events, and stream only to this role, in the tick of an input",
                ));
        }
    }
    Ok(())
}

fn sent(uses: &Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let (p, held, prompt) = (uses.p, waits(uses.p, uses.role), is_prompt(uses.p, uses.role));
    for (rule, rel, to) in streams(p, uses.role) {
        let receiver = p.role(to);
        let (place, sees) = match (beside(p, to, uses.role), lasting(p, to)) {
            _ if prompt && !receiver.partitioned => continue,
            _ if !held && !receiver.partitioned => {
                (receiver.place, "it receives all of these streams".into())
            }
            (Some(own), _) if !prompt => {
                (own.place, format!("`{}` could observe a later unit without an earlier one", own.name))
            }
            (_, Some(lasts)) if !prompt => (
                lasts.place,
                "a crash could keep this effect of a later unit, and lose an earlier unit".into(),
            ),
            _ if receiver.partitioned
                && let Some(ties) = tying(p, uses.role, routings) =>
            {
                (
                    ties.place,
                    "this reveals which keys shared a tick, and the units of ticks are ordered".into(),
                )
            }
            _ if !by_key(p, uses.role, to, routings) => {
                (receiver.place, "its rules may observe the order in which keys arrive".into())
            }
            _ => continue,
        };
        let (place, sees) = match unheld_output(p, uses.role).filter(|_| p.role(uses.role).held) {
            Some(shows) => {
                (shows.place, format!("`{}` is not held, and reveals which tick came first", shows.name))
            }
            None => (place, sees),
        };
        let name = &p.relation(rel).name;
        return Err(refuse(
            "ordered",
            rule.place,
            format!("the stream of `{name}` would come from several partitions"),
        )
        .here("their streams are not ordered relative to each other")
        .note(place, sees)
        .help(match held {
            true => {
                "stream to one receiver, in the tick of an input; if the receiver is partitioned, use the same key"
            }
            false => {
                "partition the receiver by the same key first, or split with acknowledgements (`asymmetric`)"
            }
        }));
    }
    Ok(())
}

/// Whether the facts that a role streams to `to` for one key never interact there with other keys.
fn by_key(p: &Protocol, role: RoleId, to: RoleId, routings: &Routings) -> bool {
    let mut there = Routings::written(p, to);
    for (_, rel, _) in streams(p, role).filter(|(.., receiver)| *receiver == to) {
        let relation = p.relation(rel);
        let columns = routable(relation).into_iter();
        let keys: Vec<Routing> = match there.0.get(&rel) {
            Some(written) => vec![written.clone()],
            None => columns
                .filter_map(|i| over_columns(relation, &relation.columns[i].name))
                .map(Routing::By)
                .collect(),
        };
        let is_senders = |key: &Routing| {
            let mut all = routings.clone();
            all.0.insert(rel, key.clone());
            p.rules
                .iter()
                .filter(|r| sends(r, rel))
                .all(|rule| rule.role == role && alike(p, role, rule, &all))
        };
        let Some(key) = keys.into_iter().find(is_senders) else { return false };
        there.0.insert(rel, key);
    }
    streams(p, to).next().is_none() && keeps_apart(p, to, there).is_some()
}

/// A sliced unit becomes one tick in each partition. Checks that nothing can reveal that it was a single tick.
fn slices(uses: &Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    let sending = inputs(p, uses.role, true)
        .flat_map(|rel| p.rules.iter().filter(move |r| sends(r, rel)).map(move |r| (rel, r)));
    let sending: Vec<(RelId, &Rule)> = sending.collect();
    let apart = sending.iter().find(|(rel, rule)| !agrees(p, rule, routings.0.get(rel)));
    // Even if the routings agree, a crash may keep only the later of two units, and others may have seen that two keys
    // shared a unit.
    let Some(&(stream, first)) = apart.or(sending.iter().find(|(_, rule)| !is_prompt(p, rule.role))) else {
        return Ok(());
    };
    let effects = Effects::of(p);
    let other = sending.iter().find(|(_, rule)| rule.role != first.role);
    let other = other.map(|(_, rule)| {
        (rule.place, "two partitions may receive the units of two senders in different orders")
    });
    // Even a timer's rule may detect the tick of a unit, through rows that are not yet `old`.
    let whole = p.rules_of(uses.role).map(|(id, _)| id).find(|id| effects[id.index()].is_of_tick(p));
    let whole = whole.map(|id| {
        (p.rules[id.index()].place, "this generates a value, numbers rows or sends `once` for the whole unit")
    });
    let lasts = lasting(p, uses.role).map(|rule| {
        (rule.place, "this survives crashes, and one partition may crash before it has done its share")
    });
    let Some((place, why)) = apart.and(other).or(lasts).or(whole) else { return Ok(()) };
    Err(refuse("ordered", place, format!("a unit of `{}` would be split across partitions", p.relation(stream).name))
        .here(why)
        .note(p.relation(stream).place, "the stream")
        .help("first partition the sender by the same key; for effects that survive crashes, the sender must also be `held`"))
}

/// Whether a sender that is partitioned already sends facts of one key from rules of that key.
fn agrees(p: &Protocol, rule: &Rule, routing: Option<&Routing>) -> bool {
    let (Some(routing), true) = (routing, p.role(rule.role).partitioned) else { return false };
    // A unit that the sender itself receives is one tick for all its keys.
    if inputs(p, rule.role, true).next().is_some() {
        return false;
    }
    let Some(mut all) = keeps_apart(p, rule.role, Routings::written(p, rule.role)) else { return false };
    if tying(p, rule.role, &all).is_some() {
        return false;
    }
    if let Some(rel) = rule.head.relation() {
        all.0.insert(rel, routing.clone());
    }
    alike(p, rule.role, rule, &all)
}

/// A rule of a role that [`ties_keys`].
fn tying<'p>(p: &'p Protocol, role: RoleId, routings: &Routings) -> Option<&'p Rule> {
    Effects::of(p)
        .into_iter()
        .find(|effects| effects.rule.role == role && ties_keys(p, effects, routings))
        .map(|effects| effects.rule)
}

/// Whether a rule may reveal that two keys shared a tick: it numbers them, or acts once for both instead of once for
/// each.
fn ties_keys(p: &Protocol, effects: &Effects<'_>, routings: &Routings) -> bool {
    let Some(rel) = effects.rule.head.relation().filter(|_| effects.is_of_tick(p)) else { return false };
    let relation = p.relation(rel);
    let carries = |i: usize| {
        let mut all = routings.clone();
        all.0.extend(over_columns(relation, &relation.columns[i].name).map(|by| (rel, Routing::By(by))));
        alike(p, effects.rule.role, effects.rule, &all)
    };
    let keyed = || {
        effects.answers.is_some()
            || routings.0.contains_key(&rel)
            || routable(relation).into_iter().any(carries)
    };
    effects.numbers.is_some() || !keyed()
}

/// Whether a rule's head is routed like the facts that the rule reads.
fn alike(p: &Protocol, role: RoleId, rule: &Rule, routings: &Routings) -> bool {
    let mut closure = Closure::of_rule(p, rule, &crate::dependencies::Dependencies::of(p));
    let term = |closure: &mut Closure<'_>, rel: RelId, columns: &[Term]| {
        let Some(Routing::By(e)) = routings.0.get(&rel) else { return None };
        if closure.mistypes(p.relation(rel), columns, e) {
            return None;
        }
        let columns: Vec<(&str, Term)> =
            p.relation(rel).columns.iter().map(|c| c.name.as_str()).zip(columns.iter().copied()).collect();
        let key = closure.over(e, &columns);
        Some(closure.route(key))
    };
    let Some(sent) = rule.head.relation() else { return false };
    let columns: Vec<Term> = closure.head.iter().flatten().copied().collect();
    let Some(sent) = term(&mut closure, sent, &columns) else { return false };
    // Only a row that is in a single partition determines which partition runs the rule.
    let uses = Uses::of(p, role);
    let everywhere = uses.everywhere();
    let mut reads = closure.reads.clone();
    reads.retain(|r| r.mode == Mode::Positive && !uses.same.contains(&r.rel) && !everywhere.contains(&r.rel));
    let own = |rel: RelId| p.relation(rel).role == Some(role);
    // All atoms of the rule are in one partition, so one matching routing suffices.
    let is_revealed = reads
        .iter()
        .filter(|r| own(r.rel))
        .any(|r| term(&mut closure, r.rel, &r.columns).is_some_and(|read| closure.equal(read, sent)));
    if is_revealed {
        return true;
    }
    // An event without a routing is in the partition in which its rules derive it.
    let derived = |rel: RelId| matches!(p.relation(rel).kind, RelationKind::Event) && own(rel);
    for read in reads.iter().filter(|r| derived(r.rel) && !routings.0.contains_key(&r.rel)) {
        let relation = p.relation(read.rel);
        for i in routable(relation) {
            let key = closure.route(read.columns[i]);
            let Some(by) = over_columns(relation, &relation.columns[i].name) else { continue };
            if !closure.equal(key, sent) {
                continue;
            }
            let mut routings = routings.clone();
            routings.0.insert(read.rel, Routing::By(by));
            let mut writers =
                p.rules.iter().filter(|w| w.head.relation() == Some(read.rel) && w.role == role);
            if writers.all(|w| alike(p, role, w, &routings)) {
                return true;
            }
        }
    }
    false
}
