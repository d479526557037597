//! Lists all rules that prevent partitioning a role, for roles that no key partitions.
//!
//! The rule that a refusal points at is removed, and the rest is checked again. That is meaningful only if the rule
//! alone is the reason, such as a rule that uses two keys. Otherwise later refusals might merely result from the
//! removal. A rule that reads the clock is kept, since it would remain after the advised change.

use super::check;
use super::uses::Uses;
use super::{Assume, candidate, keys_of, known};
use crate::analysis::arguments::sent_by_clients;
use crate::analysis::walk;
use crate::routing::is_input;
use crate::verdict::{Justification, Refusal};
use anabranch_lang::ir::{Head, Place, Protocol, RelId, Relation, RelationKind, RoleId, Rule, RuleId};
use proc_macro2::Span;
use std::cmp::Reverse;

/// The key that comes closest to partitioning a role, with its obstacles.
#[derive(Clone, Debug)]
pub struct NearestKey {
    /// The key that partitions the role once the refused rules are removed; `None` if no such key is known.
    pub key: Option<String>,
    /// The key that the refusals concern, unless they rule out every key.
    pub tried: Option<String>,
    /// The obstacles.
    pub refusals: Vec<Refusal>,
}

/// Keys are compared by at most this many obstacles.
const MOST: usize = 6;
/// The maximum number of keys to try.
const KEYS: usize = 16;
/// Items that a single rule violates, regardless of the other rules.
const ALONE: [&str; 6] = ["start", "clock", "ends", "place", "agree", "head"];

/// Finds the key that the fewest rules prevent, or examines the `given` key. Call this only if no such key partitions
/// the role.
pub fn near(p: &Protocol, role: RoleId, given: Option<&str>) -> NearestKey {
    let (mut rest, mut bare) = (p.clone(), p.clone());
    let mut refusals = Vec::new();
    // First, the obstacles that do not depend on the key.
    loop {
        let found = check::key_independent_checks(&Uses::of(&bare, role)).err();
        let Some(refusal) = found else { break };
        if let Some(without_ghost) = super::ghosts::without_ghost(&bare, &refusal) {
            bare = without_ghost.protocol;
            continue;
        }
        if refusal.item.name != "clock" {
            leave_out(&mut rest, role, refusal.diagnostic.primary.0);
        }
        if !put(&mut refusals, &mut bare, role, *refusal) {
            return NearestKey { key: None, tried: None, refusals };
        }
    }
    if let Some(key) = given {
        return all_obstacles(&rest, role, along(rest.clone(), role, key.into(), refusals.clone()), refusals);
    }
    let found = keys_of(with_clocks(&rest, role));
    if let Some(can) = found.iter().find(|c| c.verdict.is_ok()) {
        // Without the removed rules there may be no joins left, so that even `req` passes. With them it would not.
        let before = if is_natural(p, role, &can.key) { Vec::new() } else { keys_of(with_clocks(p, role)) };
        let mut keys = before.into_iter().flat_map(|c| std::iter::once(c.key).chain(c.also));
        let key = keys.find(|key| is_natural(p, role, key) && matches!(judge(&rest, role, key), Some(Ok(_))));
        return NearestKey { key: key.or(Some(can.key.clone())), tried: None, refusals };
    }
    // Obstacles only matter for keys that a user would want: first a column of all inputs, then one that requests are
    // spread by; never `req`.
    let mut keys: Vec<String> =
        found.into_iter().flat_map(|c| std::iter::once(c.key).chain(c.also)).collect();
    let spreads = |r: &Relation, key: &str| {
        r.role == Some(role)
            && matches!(&r.kind, RelationKind::Request(q) if q.by.is_some_and(|by| r.columns[by].name == key))
    };
    let inputs = p.relations.iter().filter(|r| r.role == Some(role) && is_input(r)).count();
    let everywhere = |key: &str| key != "req" && known(p, role, key).0 == inputs && is_natural(p, role, key);
    keys.sort_by_cached_key(|key| {
        Reverse((
            everywhere(key),
            p.relations.iter().filter(|r| spreads(r, key)).count(),
            is_natural(p, role, key),
            known(p, role, key),
        ))
    });
    // An internal counter is tried only if clients send no key.
    let sent = sent_by_clients(p, role);
    let is_sent = |key: &String| sent.contains(key) && is_natural(p, role, key);
    if keys.iter().any(is_sent) {
        keys.retain(|key| is_sent(key) || p.relations.iter().any(|r| spreads(r, key)));
    }
    let all: Vec<NearestKey> =
        keys.into_iter().take(KEYS).map(|key| along(rest.clone(), role, key, refusals.clone())).collect();
    let is_requested = |near: &&NearestKey| {
        near.tried.as_ref().is_some_and(|key| p.relations.iter().any(|r| spreads(r, key)))
    };
    let natural = |near: &&NearestKey| near.key.as_ref().is_some_and(|key| is_natural(p, role, key));
    let nearest = all.iter().filter(natural).min_by_key(|near| near.refusals.len());
    let other = || all.iter().find(|near| near.key.as_ref().is_some_and(|key| keys_a_table(p, role, key)));
    let best = all.first().filter(is_requested).or(nearest).or_else(other);
    // If no key comes close, the user most likely wants the key that requests are spread by.
    match best.or(all.iter().find(is_requested)).or(all.first()) {
        Some(near) => all_obstacles(&rest, role, near.clone(), refusals),
        None => NearestKey { key: None, tried: None, refusals },
    }
}

/// Extends the obstacles of a key beyond those that one rule causes. `known` has those that do not depend on the key.
///
/// A relation that lacks the key is taken to be available in every partition, and the rest is looked at again.
fn all_obstacles(p: &Protocol, role: RoleId, near: NearestKey, mut known: Vec<Refusal>) -> NearestKey {
    let (None, Some(key)) = (&near.key, &near.tried) else { return near };
    let (mut p, mut has_copies) = (p.clone(), false);
    while let Some(Err(refusal)) = judge(&p, role, key) {
        let diagnostic = &refusal.diagnostic;
        let is_named = |r: &Relation| {
            let mut places = diagnostic.labels.iter().map(|(at, _)| *at).chain([diagnostic.primary.0]);
            r.role == Some(role)
                && !r.replicated
                && places.any(|at| start(at) == start(r.place.0))
                && refusal.unrouted.as_ref() == Some(&r.name)
        };
        let lacking =
            p.relations.iter().position(is_named).filter(|_| matches!(refusal.item.name, "needs" | "timer"));
        // These refusals only result from treating other relations as replicated.
        let follows = has_copies && matches!(refusal.item.name, "same" | "divided" | "start");
        let goes_on = match lacking {
            Some(rel) => {
                has_copies = true;
                set_aside(&mut p, RelId(rel as u32));
                true
            }
            None => leave_out(&mut p, role, diagnostic.primary.0),
        };
        known.extend((!follows).then_some(*refusal));
        if !goes_on {
            break;
        }
    }
    NearestKey { refusals: known, ..near }
}

fn set_aside(p: &mut Protocol, rel: RelId) {
    p.relations[rel.index()].replicated = true;
    if let RelationKind::Timer(timer) = &mut p.relations[rel.index()].kind {
        timer.rows.clear();
    }
    let is_writer = |rule: &&mut Rule| matches!(rule.head, Head::Now { rel: head, .. } | Head::Next { rel: head, .. } | Head::Delete { rel: head, .. } if head == rel);
    p.rules.iter_mut().filter(is_writer).for_each(|rule| rule.head = Head::Nothing);
}

/// Whether a user would think of a column as a role's key: it comes with an input, and the role's tables are organised by it.
/// A checksum that every message carries, and that no table keeps, is no such column.
pub(crate) fn is_natural(p: &Protocol, role: RoleId, key: &str) -> bool {
    let mut tables = p.relations.iter().filter(|r| r.is_table() && r.role == Some(role)).peekable();
    let has_key = |r: &Relation| {
        r.columns.iter().position(|c| c.name == key).is_some_and(|place| r.key.is_none_or(|key| place < key))
    };
    key != "req" && known(p, role, key).0 > 0 && (tables.peek().is_none() || tables.any(has_key))
}

/// Whether a column is before the `=>` in one of a role's tables.
fn keys_a_table(p: &Protocol, role: RoleId, key: &str) -> bool {
    let mut tables = p.relations.iter().filter(|r| r.is_table() && r.role == Some(role));
    key != "req" && tables.any(|r| r.columns[..r.key.unwrap_or(0)].iter().any(|c| c.name == key))
}

/// Collects the obstacles to one key.
fn along(mut p: Protocol, role: RoleId, key: String, mut refusals: Vec<Refusal>) -> NearestKey {
    let does = loop {
        match judge(&p, role, &key) {
            Some(Err(refusal)) => {
                if !put(&mut refusals, &mut p, role, *refusal) {
                    break false;
                }
            }
            verdict => break verdict.is_some(),
        }
    };
    NearestKey { key: does.then(|| key.clone()), tried: Some(key), refusals }
}

fn with_clocks(p: &Protocol, role: RoleId) -> Uses<'_> {
    Uses { assume: Assume { clocks: true, ..Assume::default() }, ..Uses::of(p, role) }
}

fn judge(p: &Protocol, role: RoleId, key: &str) -> Option<Result<Justification, Box<Refusal>>> {
    let mut uses = with_clocks(p, role);
    let key_independent_checks = check::key_independent_checks(&uses);
    let found = candidate(p, &mut uses, &key_independent_checks, key)?;
    Some(found.verdict)
}

/// Records a refusal, and removes the rules that it points at. Returns whether to continue.
fn put(refusals: &mut Vec<Refusal>, p: &mut Protocol, role: RoleId, refusal: Refusal) -> bool {
    let alone = ALONE.contains(&refusal.item.name);
    let gone = alone && leave_out(p, role, refusal.diagnostic.primary.0);
    if alone || refusal.is_keyless || refusals.is_empty() {
        refusals.push(refusal);
    }
    gone && refusals.len() < MOST
}

fn leave_out(p: &mut Protocol, role: RoleId, at: Span) -> bool {
    let rules: Vec<RuleId> = p.rules_of(role).filter(|(_, r)| holds(r, at)).map(|(id, _)| id).collect();
    rules.iter().for_each(|id| blank(&mut p.rules[id.index()]));
    !rules.is_empty()
}

/// Empties a rule, so that the other rules keep their ids.
pub(crate) fn blank(rule: &mut Rule) {
    (rule.head, rule.body, rule.on) = (Head::Nothing, Vec::new(), None);
}

/// Whether a source location is in a rule, or in the prefix of its `on` block.
pub(crate) fn holds(rule: &Rule, at: Span) -> bool {
    let begins = |place: Place| start(place.0) == start(at);
    let end = (rule.place.0.end().line, rule.place.0.end().column);
    let inside = start(rule.place.0) <= start(at) && start(at) < end;
    let left_out = rule.head == Head::Nothing && rule.body.is_empty();
    !left_out
        && (inside
            || walk::mentions(rule).iter().any(|m| begins(m.place))
            || walk::exprs(rule).iter().any(|e| begins(e.place)))
}

pub(crate) fn start(span: Span) -> (usize, usize) {
    (span.start().line, span.start().column)
}
