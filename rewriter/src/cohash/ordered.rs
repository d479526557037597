//! Item 6: streams keep what their receivers rely on.
//!
//! An ordered *input* is sliced: each partition takes its part of a unit, at its own time. That is right if there is one
//! stream and nothing else tells the partitions apart (the receiver has no other inputs), or if the sender might as well have
//! sent the slices one by one, since it is partitioned by the same key. In the first case what a unit sets off must not last, since a crash
//! may keep one slice and lose another; nor may it draw, number or send `once`, which each partition would do by itself.
//!
//! An ordered *output* becomes one stream from each partition, and nothing orders the streams among each other. That is right in two cases:
//! - *Nobody sees an order between keys.* Each receiver could be partitioned by the key, or is; and the sender is `held`, or nothing
//!   but its streams reaches them.
//! - *One node sees it, and its order counts.* The sender is `held`, has one receiver, which is not partitioned, and streams in the
//!   first tick of a macro-step only: a unit of another partition could come before that of a second one.
//!
//! Calls and durable events do not wait for a stream. So a role that has any does not count as `held` here.
//!
//! A role that takes a stream and sends one would pass on in any order what it got in one.

use super::check::{acts_outside, keeps_apart, refuse, sends};
use super::uses::Uses;
use crate::analysis::{units, walk};
use crate::keys::{Closure, Mode, Term};
use crate::obligations::Deeds;
use crate::routing::{Routings, is_input, over_columns, routable};
use crate::verdict::Refusal;
use anabranch_dsl::ir::{Head, Protocol, RelId, Relation, RelationKind, RoleId, Routing, Rule, RuleId};

pub(crate) fn check(uses: &mut Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    taken(uses, routings)?;
    sent(uses, routings)?;
    slices(uses, routings)
}

fn inputs(p: &Protocol, role: RoleId, ordered: bool) -> impl Iterator<Item = RelId> {
    (0..p.relations.len() as u32).map(RelId).filter(move |rel| {
        let relation = p.relation(*rel);
        relation.role == Some(role) && is_input(relation) && relation.delivery.ordered == ordered
    })
}

/// The rules of a role that send ordered messages, each with its message and who takes that.
fn streams(p: &Protocol, role: RoleId) -> impl Iterator<Item = (&Rule, RelId, RoleId)> {
    p.rules_of(role).filter_map(|(_, rule)| {
        let Head::Send { rel, .. } = rule.head else { return None };
        let message = p.relation(rel);
        (message.delivery.ordered && !message.delivery.sealed).then_some((rule, rel, message.role?))
    })
}

/// What shows a tick of a role outside at once, even if the role is `held`.
fn unheld(p: &Protocol, role: RoleId) -> Option<&Relation> {
    p.relations.iter().find(|r| r.role == Some(role) && acts_outside(r))
}

/// Whether nobody hears of a tick of a role before its units are taken.
fn waits(p: &Protocol, role: RoleId) -> bool {
    p.role(role).held && unheld(p, role).is_none()
}

fn taken(uses: &Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    let own = inputs(p, uses.role, false).next().map(|own| p.relation(own));
    for stream in inputs(p, uses.role, true) {
        let name = &p.relation(stream).name;
        if let Some((rule, ..)) = streams(p, uses.role).next() {
            return Err(refuse(
                "ordered",
                rule.place,
                format!("the order of `{name}` would not be passed on"),
            )
            .here("each partition would send this at its own time")
            .help("partition a role at the end of the streams, or before it is split by them"));
        }
        // An input beside the stream could see a later unit without an earlier one, unless the sender waits for each.
        let fine = |r: &Rule| agrees(p, r, routings.0.get(&stream)) && (own.is_none() || waits(p, r.role));
        for rule in p.rules.iter().filter(|r| sends(r, stream) && !fine(r)) {
            let sender = p.role(rule.role);
            let (place, sees) = match own {
                Some(own) => (
                    own.place,
                    format!("`{}` reaches them beside it, and could see one and not the other", own.name),
                ),
                None if sender.partitioned => {
                    (sender.place, "the units of its partitions could come in another order at each".into())
                }
                None => continue,
            };
            return Err(refuse("ordered", rule.place, format!("a unit of `{name}` would come apart"))
                .here("its facts go to several partitions, each at its own time")
                .note(place, sees)
                .help(
                    "partition the sender by the same key first; beside other inputs it must be `held`, too, without calls or durable events",
                ));
        }
    }
    Ok(())
}

fn sent(uses: &Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let (p, held) = (uses.p, waits(uses.p, uses.role));
    let Some((_, _, first_to)) = streams(p, uses.role).next() else { return Ok(()) };
    let first = units::first_tick(p, uses.role, |events, id| units::driven(p, events, id));
    let at_once = |rule: &Rule| walk::mentions(rule).iter().any(|m| m.drives(p) && first.contains(&m.rel));
    let one_order =
        |(rule, _, to): (&Rule, RelId, RoleId)| to == first_to && !p.role(to).partitioned && at_once(rule);
    if held && streams(p, uses.role).all(one_order) {
        return Ok(());
    }
    for (rule, rel, to) in streams(p, uses.role) {
        let receiver = p.role(to);
        let beside = inputs(p, to, false).next().map(|own| p.relation(own));
        let (place, sees) = match beside {
            _ if !held && !receiver.partitioned => (receiver.place, "it takes them all".into()),
            Some(own) if !held => {
                (own.place, format!("`{}` could see a later one without an earlier one", own.name))
            }
            _ if !by_key(p, uses.role, to, routings) => {
                (receiver.place, "its rules may see in which order keys come".into())
            }
            _ => continue,
        };
        let (place, sees) = match unheld(p, uses.role).filter(|_| p.role(uses.role).held) {
            Some(shows) => {
                (shows.place, format!("`{}` is not held, and shows which tick came first", shows.name))
            }
            None => (place, sees),
        };
        let name = &p.relation(rel).name;
        return Err(refuse(
            "ordered",
            rule.place,
            format!("the stream of `{name}` would come from several partitions"),
        )
        .here("nothing orders their streams among each other")
        .note(place, sees)
        .help(match held {
            true => {
                "let the receivers work on each key by itself, or stream to one of them, at once on an input"
            }
            false => {
                "partition the receiver by the same key first, or split with acknowledgements (`asymmetric`)"
            }
        }));
    }
    Ok(())
}

/// Whether what a role streams to another one for a key meets nothing there of other keys.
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

/// A unit that comes apart is a tick in each partition. Nothing may show that it was one.
fn slices(uses: &Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    let sending = inputs(p, uses.role, true)
        .flat_map(|rel| p.rules.iter().filter(move |r| sends(r, rel)).map(move |r| (rel, r)));
    let sending: Vec<(RelId, &Rule)> = sending.collect();
    let Some(&(stream, first)) = sending.iter().find(|(rel, rule)| !agrees(p, rule, routings.0.get(rel)))
    else {
        return Ok(());
    };
    let own: Vec<RuleId> = p.rules_of(uses.role).map(|(id, _)| id).collect();
    let deeds = Deeds::of(p);
    let shows = |id: RuleId| {
        let rule = &p.rules[id.index()];
        let lasts =
            rule.head.relation().map(|rel| p.relation(rel)).is_some_and(|r| r.durable || r.delivery.logged);
        match () {
            () if lasts => {
                Some((rule.place, "this lasts, and one partition may crash before it has done its share"))
            }
            () if deeds[id.index()].is_of_tick(p) => {
                Some((rule.place, "this draws, numbers or sends `once` for the whole unit"))
            }
            () => None,
        }
    };
    let other = sending.iter().find(|(_, rule)| rule.role != first.role);
    let other = other.map(|(_, rule)| {
        (rule.place, "two partitions may take the units of two senders in different orders")
    });
    let set_off = walk::set_off(p, &own, inputs(p, uses.role, true).collect());
    let Some((place, why)) = other.or_else(|| set_off.into_iter().find_map(shows)) else { return Ok(()) };
    Err(refuse("ordered", place, format!("a unit of `{}` would come apart", p.relation(stream).name))
        .here(why)
        .note(p.relation(stream).place, "the stream")
        .help("partition the sender by the same key first"))
}

/// Whether a sender that is partitioned already sends facts of one key from rules of that key.
fn agrees(p: &Protocol, rule: &Rule, routing: Option<&Routing>) -> bool {
    let (Some(routing), true) = (routing, p.role(rule.role).partitioned) else { return false };
    let Some(mut all) = keeps_apart(p, rule.role, Routings::written(p, rule.role)) else { return false };
    if Deeds::of(p).iter().any(|deeds| deeds.rule.role == rule.role && ties_keys(p, deeds, &all)) {
        return false;
    }
    if let Some(rel) = rule.head.relation() {
        all.0.insert(rel, routing.clone());
    }
    alike(p, rule.role, rule, &all)
}

/// Whether a rule may show that two keys were in one tick: it numbers them, or does once for both what it would do for each.
fn ties_keys(p: &Protocol, deeds: &Deeds<'_>, routings: &Routings) -> bool {
    let Some(rel) = deeds.rule.head.relation().filter(|_| deeds.is_of_tick(p)) else { return false };
    let relation = p.relation(rel);
    let carries = |i: usize| {
        let mut all = routings.clone();
        all.0.extend(over_columns(relation, &relation.columns[i].name).map(|by| (rel, Routing::By(by))));
        alike(p, deeds.rule.role, deeds.rule, &all)
    };
    let keyed = || {
        deeds.answers.is_some()
            || routings.0.contains_key(&rel)
            || routable(relation).into_iter().any(carries)
    };
    deeds.numbers.is_some() || !keyed()
}

/// Whether what a rule derives or sends is routed like what the rule reads.
fn alike(p: &Protocol, role: RoleId, rule: &Rule, routings: &Routings) -> bool {
    let mut closure = Closure::of_rule(p, rule, &crate::dependencies::Dependencies::of(p));
    let term = |closure: &mut Closure<'_>, rel: RelId, columns: &[Term]| {
        let Some(Routing::By(e)) = routings.0.get(&rel) else { return None };
        let columns: Vec<(&str, Term)> =
            p.relation(rel).columns.iter().map(|c| c.name.as_str()).zip(columns.iter().copied()).collect();
        let key = closure.over(e, &columns);
        Some(closure.route(key))
    };
    let Some(sent) = rule.head.relation() else { return false };
    let columns: Vec<Term> = closure.head.iter().flatten().copied().collect();
    let Some(sent) = term(&mut closure, sent, &columns) else { return false };
    // Only a row that lies in one partition tells which one runs the rule.
    let uses = Uses::of(p, role);
    let everywhere = uses.everywhere();
    let mut reads = closure.reads.clone();
    reads.retain(|r| r.mode == Mode::Positive && !uses.same.contains(&r.rel) && !everywhere.contains(&r.rel));
    let own = |rel: RelId| p.relation(rel).role == Some(role);
    // All that a rule reads here meets; one routing found stands for all.
    let told = reads
        .iter()
        .filter(|r| own(r.rel))
        .any(|r| term(&mut closure, r.rel, &r.columns).is_some_and(|read| closure.equal(read, sent)));
    if told {
        return true;
    }
    // An event that needs no routing lies where its rules derive it.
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
