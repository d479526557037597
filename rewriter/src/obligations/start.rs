//! The obligation `start`: each node of a role that is cut has a first tick of its own.
//!
//! The macro-step with `start` takes no other input, and the nodes of a role that reads `start` share fate. So each
//! node's share of that step can be moved before everything that the other nodes do, provided that none of it crosses
//! the split or reads the clock. A crash may prevent one node's share after another node has responded, so that share
//! must have no durable effect. There are two exceptions:
//!
//! - **A passive part** has no inputs and no timers. It acts only on facts from the remaining part, which sends none
//!   before its own start. That part's start is then a tick like any other, and the rewrite's argument about order
//!   covers it.
//! - **A seed** writes a constant row, or an id into an empty table, and no rule observes when. If a crash prevents the
//!   write, the next start makes it before its node takes any input. In the original, that second start changes
//!   nothing.

use super::{DividedRole, Effects, Node, Run, Ticks};
use crate::analysis::{Violation, walk};
use crate::routing::is_input;
use anabranch_lang::ir::{
    Atom, Expr, Head, Hole, Literal, Pattern, Protocol, RelId, RelationKind, RuleId, Version,
};
use std::collections::BTreeSet;

/// The exceptions that a check may use.
#[derive(Clone, Copy)]
struct Exceptions {
    passive: bool,
    seeds: bool,
}

pub(super) fn check(c: &DividedRole<'_>) -> Result<(), Violation> {
    first_tick(c, Exceptions { passive: is_passive(c), seeds: true })
}

/// The exception that an accepted cut needs, as an item and its reason.
pub(super) fn exception(c: &DividedRole<'_>) -> Option<(&'static str, &'static str)> {
    let holds = |seeds| first_tick(c, Exceptions { passive: false, seeds }).is_ok();
    match (holds(false), is_passive(c)) {
        (true, _) => None,
        (false, true) => {
            Some(("passive", "the new part has no inputs, so it does nothing before the role starts"))
        }
        (false, false) => {
            Some(("seed", "`start` writes only durable rows that a later start would also write"))
        }
    }
}

fn is_passive(c: &DividedRole<'_>) -> bool {
    let is_spontaneous = |rel: RelId| {
        let relation = c.p.relation(rel);
        is_input(relation) || matches!(relation.kind, RelationKind::Timer(_) | RelationKind::Start)
    };
    let reads_start =
        |effects: &Effects<'_>| effects.reads.iter().any(|m| c.p.relation(m.rel).kind == RelationKind::Start);
    !c.taken.is_empty()
        && !c.taken.iter().any(|(rel, node)| *node == Node::Moves && is_spontaneous(*rel))
        && c.rules().all(|(_, effects, run)| match run.node {
            Node::Stays => run.ticks == Ticks::Own,
            Node::Moves => run.ticks != Ticks::Held && !reads_start(effects),
            Node::Partition => false,
        })
}

/// Whether a rule is `t(constants) <= start(_)`, perhaps with `!old t(..)`, and no rule notices in which start it wrote.
fn is_seed(p: &Protocol, id: RuleId, role: &[RuleId]) -> bool {
    let rule = &p.rules[id.index()];
    let (Head::Now { rel, args }, [Literal::Atom(start), guards @ ..]) = (&rule.head, &rule.body[..]) else {
        return false;
    };
    let is_wild = |atom: &Atom| atom.args.iter().all(|x| matches!(x, Pattern::Wild(_)));
    let guard = match guards {
        [] => None,
        [Literal::Atom(a)] if a.rel == *rel && a.negated && a.version == Version::Old => Some(a),
        _ => return false,
    };
    let is_fixed = |e: &Expr| {
        e.vars.is_empty() && e.holes.iter().all(|hole| *hole == Hole::Unique && guard.is_some_and(is_wild))
    };
    let is_view = |id: &RuleId| {
        p.rules[id.index()].head.relation().is_some_and(|head| p.relation(head).kind == RelationKind::View)
    };
    let at_start = walk::triggered_by(p, role, BTreeSet::from([start.rel]));
    let followers = walk::triggered_by(p, role, BTreeSet::from([*rel]));
    let follows = |read: RelId| {
        read == *rel || followers.iter().any(|id| p.rules[id.index()].head.relation() == Some(read))
    };
    // A negated `new` triggers nothing, but still distinguishes the start that wrote the row from later ones.
    let distinguishes_starts = |m: &walk::Mention<'_>| match m.atom.map(|atom| atom.version) {
        Some(Version::Old) => true,
        Some(Version::New) => follows(m.rel),
        _ => false,
    };
    let touches = |other: &RuleId| {
        let other = &p.rules[other.index()];
        other.head.relation() == Some(*rel) || walk::mentions(other).iter().any(distinguishes_starts)
    };
    start.rel == p.role(rule.role).start
        && is_wild(start)
        && rule.on.is_none()
        && p.relation(*rel).is_table()
        && args.iter().all(is_fixed)
        && followers.iter().all(is_view)
        && !at_start.iter().filter(|other| **other != id).any(touches)
}

/// The loss of a disk may be recorded by the remaining part, or by a sequencer, since partitions take no input before
/// it starts. Parts of a role that records losses share fate, and so lose their disks together. The record therefore
/// exists whenever it would exist in the original.
fn first_tick(c: &DividedRole<'_>, exceptions: Exceptions) -> Result<(), Violation> {
    let sequenced = c.runs.values().any(|run| run.node == Node::Partition);
    let noted = if sequenced { Node::Moves } else { Node::Stays };
    let detects_start = |(_, effects, run): (RuleId, &Effects<'_>, Run)| {
        let harmless = effects.records_replacement && run == Run { node: noted, ticks: Ticks::Own };
        let of_loss = effects.reads.iter().any(|m| c.p.role(c.role).replaced == Some(m.rel));
        let harmless = harmless || exceptions.passive && run.node == Node::Stays && !of_loss;
        effects.starts.filter(|_| !harmless).map(|place| (place, of_loss))
    };
    let Some((place, of_loss)) = c.rules().find_map(detects_start) else {
        return if exceptions.passive { Ok(()) } else { first_step(c, exceptions.seeds) };
    };
    if of_loss {
        let why =
            "this runs when the role starts without its disk, and each of its nodes will start separately";
        return Err(Violation::new("start", place, why).here("read here").help(
            "only record the loss, with `lost(unique()) <= replaced()` into a durable table that is read without `old` and `new`; keep that rule in place, or at a sequencer",
        ));
    }
    Err(Violation::new(
        "start",
        place,
        "this also runs whenever the role starts, and each of its nodes will start separately",
    )
    .here("read here")
    .help(
        "rows that event-free rules derive from durable or constant rows are `new` at each start. Use a view if they hold forever; otherwise give the deriving rule an event: `start(_)`, a timer or a message",
    ))
}

/// Checks the rules that `start` triggers.
fn first_step(c: &DividedRole<'_>, seeds: bool) -> Result<(), Violation> {
    let start = c.p.role(c.role).start;
    let all: Vec<RuleId> = c.runs.keys().copied().collect();
    let read = c.rules().find_map(|(_, effects, _)| effects.reads.iter().find(|m| m.rel == start));
    let Some(place) = read.map(|m| m.place) else { return Ok(()) };
    let readers = walk::readers(c.p, start);
    for id in walk::triggered_by(c.p, &all, BTreeSet::from([start])).into_iter().chain(readers) {
        let lasts = |rel: RelId| {
            let relation = c.p.relation(rel);
            relation.durable
                || relation.delivery.logged
                || relation.delivery.ordered
                || relation.kind.machine().is_some()
        };
        let effects = &c.effects[id.index()];
        let number = |m: &walk::Mention<'_>| {
            m.rel == start && m.atom.is_some_and(|a| a.args.iter().any(|x| !matches!(x, Pattern::Wild(_))))
        };
        // If keys may crash independently, the durable effects of a start may also differ between keys.
        let seeded = seeds && c.runs[&id].node == Node::Stays && is_seed(c.p, id, &all);
        let written = c.p.rules[id.index()].head.relation().filter(|_| !c.assume.crashes && !seeded);
        let lasting = written.filter(|rel| lasts(*rel)).map(|rel| {
            let name = &c.p.relation(rel).name;
            format!("`start` leads to a change of `{name}`, which survives crashes: a crash could keep that change on one node and lose it on another")
        });
        let (message, there) = if let Some(lasting) = &lasting {
            (lasting.as_str(), "this survives crashes")
        } else if effects.clock.is_some() && c.runs[&id].node != Node::Partition {
            (
                "another node of the role may have answered before this one starts",
                "this reveals when it started",
            )
        } else if effects.is_of_tick(c.p) && c.runs[&id].node == Node::Partition {
            (
                "a start is one tick for all keys, and would be one in each partition",
                "this generates a value, numbers rows or sends `once` for the whole tick",
            )
        } else if effects.reads.iter().any(number) && c.runs[&id].node == Node::Partition {
            ("each partition numbers its starts separately", "this needs one number for all keys")
        } else if c.sequenced || c.runs[&id].node == Node::Moves || c.runs[&id].ticks != Ticks::Own {
            (
                "the effects of a start would happen later or on another node, and requests could overtake them",
                "this follows from it",
            )
        } else {
            continue;
        };
        let or = match lasting.is_some() && c.runs[&id].node == Node::Partition && !c.sequenced {
            true => {
                "; if each key may crash and restart independently, set `assume = [\"crashes\"]` in the plan's `cohash`"
            }
            false => "",
        };
        return Err(Violation::new("start", place, message)
            .here("read here")
            .label(c.place(id), there)
            .help(format!("let a timer do it, or the first message that needs it{or}")));
    }
    Ok(())
}
