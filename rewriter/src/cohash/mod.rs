//! Partitioning by co-hashing: an instance of a role becomes several nodes. Facts that a rule joins are routed by the
//! same key, and so meet in one partition.
//!
//! **Precondition**, in addition to the obligations of every cut (`crate::obligations`), by the names that refusals
//! use:
//! - `agree`: in every binding, the atoms of a rule have the same routing value, including negated atoms and look-ups.
//!   Relations that are the same in every partition are exempt: instances of roles, replicated tables, and volatile
//!   relations derived only from these. So are the events of `forget` rules, which may see them late or never, unless the rule
//!   otherwise reads only absences.
//! - `timer`: a timer has the key as a column, and is routed like its `while`.
//! - `head`: a local head is routed like its body. That includes deletions, whose key must not be `_`.
//! - `same`: a rule whose body holds in every partition does not send, write a routed relation, or wait for an edge.
//! - `group`: the groups of aggregates, `choose` and `index` determine the key. So do the columns that an edge names:
//!   `new kv(_)` fires once for all rows.
//! - `needs`: a relation has a routing if it is joined, negated, aggregated, read under `new` or keyed, if it has a
//!   lattice column, is durable, or if rules delete from it. Other unread tables, and events that rules read
//!   alone, need none: senders then route by the first column.
//! - `value`: a routing uses only key columns. If no node has to compute it, it may also use the arguments of a `Req`
//!   among them.
//! - `total`: a routing cannot fail for any message, since senders compute it for all messages, and not only for those
//!   that pass a rule's condition.
//! - `all`: only `forget` rules read a message that is sent to all partitions.
//! - `machine`: the role has no state machine.
//! - `ordered`: incoming and outgoing streams keep their order where it matters; see [`ordered`].
//! - `divided`: the role is neither partitioned yet nor a sequencer.
//!
//! **Argument.** The ticks of all partitions, in real-time order, are ticks of the original: a partition has all the
//! rows that the original's tick would join with its events, and none that it would not. No step moves in time, so
//! responses keep their order. An id from `unique()` carries the routing value of the event that generated it. An
//! invariant reads the union of the partitions' rows, which is the original's state.
//!
//! **Crashes.** No facts cross between partitions. They share fate if a crash loses a table, since the original loses
//! the whole table at once, or if `start` or an `after` timer would fire again for all keys. Otherwise they restart
//! independently. Durable tables keep their routing, so that rows can move when the number of partitions changes.
//!
//! **Optional assumptions** ([`Assume`]). Keys never interact, so they share only the node's clock and its crashes. If
//! a plan assumes that the protocol does not rely on one of these, each key gets its own. Clients may be able to
//! distinguish that result from the original.
//!
//! The item `same` goes beyond the published conditions. Some cases that it refuses could be accepted, but none is
//! known to be needed.

pub(crate) mod check;
pub(crate) mod ghosts;
pub(crate) mod infer;
mod literals;
pub(crate) mod nearest_key;
pub(crate) mod ordered;
pub(crate) mod params;
pub(crate) mod uses;

pub use nearest_key::near;

use crate::analysis::walk;
use crate::obligations::DividedRole;
use crate::routing::{Key, Routings, is_input, is_written, routable};
use crate::verdict::{Justification, Outcome, Refusal, Rewritten};
use anabranch_lang::ir::{Expr, Head, Hole, Protocol, RelId, Relation, RoleId, Routing};
use infer::{Proposal, Start};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use uses::Uses;

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "cohash";

/// The plan's assumptions about what the keys of a role need not share.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Assume {
    /// Each key may have its own clock.
    pub clocks: bool,
    /// A crash, and the `start` after it, may affect only some keys.
    pub crashes: bool,
}

/// Partitions a role. Routings that are not given are inferred from those that are.
pub fn cohash(p: &Protocol, role: RoleId, routings: &Routings) -> Outcome {
    let mut uses = Uses::of(p, role);
    finish(p, &mut uses, &Start { given: routings.clone(), keys: Vec::new() })
}

/// Partitions a role by a key, as [`Key::parse`] reads it: `txn`, `prepare.txn`, `put by hash(&key)`.
pub fn cohash_by(p: &Protocol, role: RoleId, key: &str) -> Outcome {
    assuming(p, role, key, Assume::default())
}

/// Like [`cohash_by`], with the plan's assumptions. Rules that are unrelated to the key may use further columns:
/// `run, row`.
pub fn assuming(p: &Protocol, role: RoleId, key: &str, assume: Assume) -> Outcome {
    let by = |p: &Protocol, key: &str| {
        let mut uses = Uses { assume, ..Uses::of(p, role) };
        let start = start(p, &uses, key)?;
        finish(p, &mut uses, &start)
    };
    by(p, key).or_else(|refusal| params::with_fixed(p, role, (NAME, key), true, by).unwrap_or(Err(refusal)))
}

fn start(p: &Protocol, uses: &Uses<'_>, key: &str) -> Result<Start, Box<Refusal>> {
    let role = p.role(uses.role);
    let is_column = |name: &str| syn::parse_str::<syn::Ident>(name).is_ok();
    let (mut first, mut further) = (key, Vec::new());
    while let Some((before, last)) = first.rsplit_once(',').filter(|(_, last)| is_column(last)) {
        first = before;
        further.insert(0, last.trim().to_owned());
    }
    let of = |key: &str| {
        let parsed = Key::parse(p, uses.role, key);
        if syn::parse_str(&parsed.expression).is_ok_and(|e| crate::keys::takes_its_type(&e)) {
            let message = format!(
                "the type of `{}` is inferred from its context, so senders might compute a different value than the rules",
                parsed.expression
            );
            return Err(check::refuse("key", role.place, message)
                .help("write the type, here and in the rules: `parse::<u64>()`, `u64::from(x)`, `1u64`"));
        }
        Start::of(p, uses, &parsed).ok_or_else(|| {
            let message = format!("no relation of `{}` can be routed by `{key}`", role.name);
            check::refuse("key", role.place, message).help(
                "a key is a column, `relation.column` or `relation by expression`; columns after `=>` and lattice columns cannot be keys; further keys, after a comma, are plain columns",
            )
        })
    };
    let mut start = of(first)?;
    for key in further {
        start.keys.extend(of(&key)?.keys);
    }
    Ok(start)
}

fn finish(p: &Protocol, uses: &mut Uses<'_>, start: &Start) -> Outcome {
    with_all_ghosts(p, uses, start).or_else(|refusal| {
        let without_ghost = ghosts::without_ghost(p, &refusal).ok_or(refusal)?;
        let mut uses = Uses { assume: uses.assume, ..Uses::of(&without_ghost.protocol, uses.role) };
        let mut done = finish(&without_ghost.protocol, &mut uses, start)?;
        done.justification.assumptions.push(without_ghost.assumption);
        Ok(done)
    })
}

fn with_all_ghosts(p: &Protocol, uses: &mut Uses<'_>, start: &Start) -> Outcome {
    let divided_role = check::key_independent_checks(uses)?;
    let (routings, mut justification) = route(uses, &divided_role, start)?;
    let shares_fate = check::lost(uses).is_some() && !uses.assume.crashes;
    let mut p = p.clone();
    justification.assumptions.extend(ghosts::unchecked(&mut p, &uses.everywhere()));
    Ok(Rewritten {
        protocol: apply(&p, uses.role, &routings, shares_fate),
        justification,
        queued_inputs: Vec::new(),
    })
}

/// Routings that pass the check, as they are written into the result.
pub(crate) fn route(
    uses: &mut Uses<'_>,
    divided_role: &DividedRole<'_>,
    start: &Start,
) -> Result<(Routings, Justification), Box<Refusal>> {
    let mut found = None;
    let judge = |uses: &mut Uses<'_>, routings: &Routings| {
        found = Some(check::check(uses, divided_role, routings)?);
        Ok(())
    };
    let (Proposal { mut routings, typed }, verdict) = infer::search(uses, start, judge);
    verdict.map_err(|e: Box<Refusal>| e)?;
    routings.0.extend(typed.0);
    Ok((routings, found.expect("the verdict was favourable")))
}

/// The routings that a key suggests, unchecked.
pub(crate) fn suggested(uses: &mut Uses<'_>, key: &str) -> Option<Routings> {
    let start = Start::of(uses.p, uses, &Key::parse(uses.p, uses.role, key))?;
    Some(infer::search(uses, &start, |_, _| Ok::<(), ()>(())).0.routings)
}

/// Infers all routings that follow from `given`, unchecked. For a partitioned role, `given` has those of its inputs.
pub fn complete(p: &Protocol, role: RoleId, given: Routings) -> Routings {
    let mut uses = Uses::of(p, role);
    infer::search(&mut uses, &Start { given, keys: Vec::new() }, |_, _| Ok::<(), ()>(())).0.routings
}

/// Partitions a role without checking the precondition, for tests that must detect the wrong result.
#[doc(hidden)]
pub fn force(p: &Protocol, role: RoleId, routings: &Routings) -> Protocol {
    let routings = complete(p, role, routings.clone());
    let uses = Uses::of(p, role);
    let shares_fate = check::lost(&uses).is_some();
    let mut all = routings;
    for rel in uses.own().filter(|r| is_input(p.relation(*r))) {
        all.0.entry(rel).or_insert_with(|| infer::first_column(p, rel));
    }
    apply(p, role, &all, shares_fate)
}

/// [`force`] by a key.
#[doc(hidden)]
pub fn force_by(p: &Protocol, role: RoleId, key: &str) -> Result<Protocol, Box<Refusal>> {
    let mut uses = Uses::of(p, role);
    let start = start(p, &uses, key)?;
    let routings = infer::search(&mut uses, &start, |_, _| Ok::<(), ()>(())).0.routings;
    Ok(force(p, role, &routings))
}

/// Declares a role as partitioned, with its routings.
pub(crate) fn declare(out: &mut Protocol, role: RoleId, routings: &Routings, shares_fate: bool) {
    let r = &mut out.roles[role.index()];
    r.partitioned = true;
    r.shares_fate |= shares_fate;
    for (rel, routing) in &routings.0 {
        let relation = &mut out.relations[rel.index()];
        if is_written(relation) {
            relation.routing = Some(crate::routing::typed(routing));
        }
    }
}

fn apply(p: &Protocol, role: RoleId, routings: &Routings, shares_fate: bool) -> Protocol {
    let mut out = p.clone();
    declare(&mut out, role, routings, shares_fate);
    anabranch_lang::print::prune(&mut out);
    anabranch_lang::ir::number_leaves(&mut out);
    // The result's source locations refer to its own text. If that does not parse, the caller that prints it reports
    // the error.
    crate::split::finish(&out).unwrap_or(out)
}

/// A candidate key for partitioning a role, with its verdict.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The key, as a plan writes it.
    pub key: String,
    /// Other keys that fail for the same reason at the same place.
    pub also: Vec<String>,
    /// The routings of all relations that have one.
    pub(crate) routings: Routings,
    /// Why the partitioning is sound, or the rule that prevents it.
    pub verdict: Result<Justification, Box<Refusal>>,
}

/// All candidate keys of a role. Accepted keys come first, finest first: ids and requests, then numbers and strings,
/// then addresses and booleans; several columns before one.
///
/// Candidates are the names of routable columns, and pairs of accepted columns. Two names that lead to the same
/// routings count as one key, under the name that the most inputs and relations have.
pub fn find_keys(p: &Protocol, role: RoleId) -> Vec<Candidate> {
    find_keys_assuming(p, role, Assume::default())
}

/// Like [`find_keys`], with the plan's assumptions.
pub(crate) fn find_keys_assuming(p: &Protocol, role: RoleId, assume: Assume) -> Vec<Candidate> {
    keys_of(Uses { assume, ..Uses::of(p, role) })
}

/// What a plan must assume to partition a role by any key; nothing if no assumption suffices.
pub(crate) fn needed_assumptions(p: &Protocol, role: RoleId) -> Assume {
    let run = crate::obligations::Run {
        node: crate::obligations::Node::Partition,
        ticks: crate::obligations::Ticks::Own,
    };
    let mut divided_role = DividedRole::running(p, role, |_| run);
    let options = [(false, false), (true, false), (false, true), (true, true)];
    let suffices = |assume: &Assume| {
        divided_role.assume = *assume;
        crate::obligations::check(&divided_role).is_ok()
    };
    options.into_iter().map(|(clocks, crashes)| Assume { clocks, crashes }).find(suffices).unwrap_or_default()
}

fn keys_of(mut uses: Uses<'_>) -> Vec<Candidate> {
    let (p, role) = (uses.p, uses.role);
    let key_independent_checks = check::key_independent_checks(&uses);
    let mut names: Vec<String> = Vec::new();
    for rel in uses.own().filter(|r| !uses.same.contains(r) && uses.needs.contains_key(r)) {
        let relation = p.relation(rel);
        for column in routable(relation) {
            let name = &relation.columns[column].name;
            if !names.contains(name) && column < relation.named() {
                names.push(name.clone());
            }
        }
    }
    if names.is_empty() {
        // No relation needs a routing, so any input column works. The finest spreads best.
        let mut inputs = uses.own().map(|r| p.relation(r)).filter(|r| is_input(r));
        let first = inputs.find(|r| !routable(r).is_empty());
        let finest = first.and_then(|r| {
            let columns = routable(r).into_iter().map(|c| &r.columns[c]);
            columns.min_by_key(|c| rank(p, &c.ty.stream().to_string()))
        });
        names.extend(finest.map(|c| c.name.clone()));
    }
    let mut out: Vec<Candidate> =
        names.iter().filter_map(|key| best_candidate(p, &mut uses, &key_independent_checks, key)).collect();
    // Adding a boolean hardly makes a key finer.
    let fine =
        |c: &&Candidate| c.verdict.is_ok() && !c.key.contains('.') && coarseness(p, c).0 < rank(p, "bool");
    let can: Vec<String> = out.iter().filter(fine).map(|c| c.key.clone()).collect();
    for (i, a) in can.iter().enumerate() {
        for b in &can[i + 1..] {
            let pair = candidate(p, &mut uses, &key_independent_checks, &format!("({a}, {b})"));
            out.extend(pair.filter(|c| c.verdict.is_ok()));
        }
    }
    out.sort_by_key(|c| Reverse(if c.verdict.is_ok() { known(p, role, &c.key) } else { (0, 0) }));
    let mut seen: Vec<BTreeMap<RelId, String>> = Vec::new();
    out.retain(|c| {
        let routed = c.routings.0.iter().filter(|(r, _)| uses.needs.contains_key(r));
        let routed: BTreeMap<RelId, String> = routed.map(|(r, x)| (*r, crate::routing::text(x))).collect();
        let known = c.verdict.is_ok() && seen.contains(&routed);
        seen.push(routed);
        !known
    });
    out.sort_by_key(|c| (c.verdict.is_err(), coarseness(p, c)));
    let mut merged: Vec<Candidate> = Vec::new();
    for candidate in out {
        let reason = |c: &Candidate| {
            let refusal = c.verdict.as_ref().err()?;
            let start = refusal.diagnostic.primary.0.start();
            Some((refusal.item, start.line, start.column))
        };
        let known = merged.iter_mut().find(|c| reason(c).is_some() && reason(c) == reason(&candidate));
        match known {
            Some(known) => known.also.push(candidate.key),
            None => merged.push(candidate),
        }
    }
    merged
}

/// How many inputs of a role, and relations in all, have a column of this name.
pub(crate) fn known(p: &Protocol, role: RoleId, column: &str) -> (usize, usize) {
    let has = |r: &&Relation| r.role == Some(role) && r.columns.iter().any(|c| c.name == column);
    let all = p.relations.iter().filter(has);
    (all.clone().filter(|r| is_input(r)).count(), all.count())
}

/// A column as a key. Inputs may have a column of that name from which a table's key is only computed, as in `kv[k + 1]`;
/// then the table's column is the key.
fn best_candidate(
    p: &Protocol,
    uses: &mut Uses<'_>,
    key_independent_checks: &Result<DividedRole<'_>, Box<Refusal>>,
    column: &str,
) -> Option<Candidate> {
    let plain = candidate(p, uses, key_independent_checks, column)?;
    if key_independent_checks.is_err() || plain.verdict.is_ok() {
        return Some(plain);
    }
    let is_computed = |table: &RelId| {
        let relation = p.relation(*table);
        let at = routable(relation).into_iter().find(|i| relation.columns[*i].name == column);
        let computes = |args: &[Expr]| at.and_then(|i| args.get(i)).is_some_and(|e| e.var.is_none());
        let looks_up =
            |hole: &Hole| matches!(hole, Hole::Lookup { rel, args, .. } if rel == table && computes(args));
        relation.is_table()
            && p.rules_of(uses.role).any(|(_, rule)| {
                matches!(&rule.head, Head::Now { rel, args } | Head::Next { rel, args } if rel == table && computes(args))
                    || walk::exprs(rule).into_iter().flat_map(walk::holes).any(looks_up)
            })
    };
    let table = uses.own().find(is_computed);
    let of_table = table.and_then(|table| {
        candidate(p, uses, key_independent_checks, &format!("{}.{column}", p.relation(table).name))
    });
    Some(of_table.filter(|found| found.verdict.is_ok()).unwrap_or(plain))
}

/// Checks one key. If `key_independent_checks` is a refusal, no key can help, and the first proposal only shows how the role would be
/// routed.
fn candidate(
    p: &Protocol,
    uses: &mut Uses<'_>,
    key_independent_checks: &Result<DividedRole<'_>, Box<Refusal>>,
    key: &str,
) -> Option<Candidate> {
    let start = Start::of(p, uses, &Key::parse(p, uses.role, key))?;
    let mut found = None;
    let (Proposal { routings, .. }, verdict) = infer::search(uses, &start, |uses, routings| {
        if let Ok(divided_role) = key_independent_checks {
            found = Some(check::check(uses, divided_role, routings)?);
        }
        Ok(())
    });
    let verdict = match key_independent_checks {
        Ok(_) => verdict.map(|()| found.expect("the verdict was favourable")),
        Err(refusal) => Err(refusal.clone()),
    };
    if let Some(without_ghost) = verdict.as_ref().err().and_then(|refusal| ghosts::without_ghost(p, refusal))
    {
        let mut uses = Uses { assume: uses.assume, ..Uses::of(&without_ghost.protocol, uses.role) };
        let key_independent_checks = check::key_independent_checks(&uses);
        let mut found = candidate(&without_ghost.protocol, &mut uses, &key_independent_checks, key)?;
        found.verdict.iter_mut().for_each(|why| why.assumptions.push(without_ghost.assumption.clone()));
        return Some(found);
    }
    Some(Candidate { key: key.to_owned(), also: Vec::new(), routings, verdict })
}

/// The rank of the coarsest routing column. A pair ranks as its finer column, and sorts before that column.
fn coarseness(p: &Protocol, c: &Candidate) -> (usize, bool) {
    let of = |rel: &RelId, routing: &Routing| {
        let Routing::By(e) = routing else { return None };
        let columns = &p.relation(*rel).columns;
        let ranks = e.vars.iter().filter_map(|v| columns.iter().find(|c| c.name == *v));
        ranks.map(|c| rank(p, &c.ty.stream().to_string())).min()
    };
    let worst = c.routings.0.iter().filter_map(|(rel, routing)| of(rel, routing)).max().unwrap_or(0);
    (worst, !c.key.starts_with('('))
}

fn rank(p: &Protocol, ty: &str) -> usize {
    match ty {
        "Id" | "Req" => 0,
        "bool" | "()" => 3,
        _ if p.roles.iter().any(|r| r.name == ty) => 2,
        _ => 1,
    }
}
