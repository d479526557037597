//! Partial partitioning, with sealing. A sequencer, which is a part of the role, holds the state without a key and
//! copies it to the partitions. The sequencer changes that state only while all partitions are frozen.
//!
//! **Precondition**, in addition to the obligations of every cut (`crate::obligations`), by the names that refusals
//! use:
//! - `independent`: the sequencer's rules read no partitioned state. `static`: nor do they read tables that are the
//!   same in every partition. `keyed-event`: no input that carries the key writes the sequencer's state.
//! - Every item of [co-hashing](crate::cohash) holds for the other rules. The sequencer's state counts as the same in
//!   every partition.
//! - `outputs`: a rule that an event of the sequencer triggers reads a row that is in one partition, and not only the
//!   absence of such a row. Otherwise it must be *sealed*: `sealing.aggregate` (`count`, `sum`, `min`, `max`; a counted
//!   value determines the key), `sealing.keyless`, `sealing.head`, `sealing.trigger`, `sealing.lookup`.
//! - `replicated`, `deferred`: partitions read the sequencer's state only from tables, and a step takes one tick, so
//!   the sequencer neither deletes nor defers events. It may write a table by `<+` if no rule fires on the change: the
//!   second tick is then empty, and each partition also writes its copy by `<+`, before it thaws.
//! - `view`: partitions read copies only in rules that have an event. A copy is sent again after a crash, so a view
//!   over it would become `new` again. No `new (..)` combines a copy with keyed state, even through a look-up in the
//!   copy, since either could make it true.
//! - `durable`: a step has no durable effect in the partitions, even indirectly, except `forget` deletions. A crash
//!   between the decision and its application would otherwise keep half of a tick.
//! - `timer`: a timer of the sequencer that affects partitions has no `while` and no backoff. It waits for a step, and
//!   its next period begins after that step. The timers of the partitions are periodic.
//! - `sealing.total`: each rule that reads or writes a total (`totals.rs`) has one of the forms that `sealing.rs` lists.
//! - `negated`, `ordered`, `machine`, `needless`: unsupported cases.
//!
//! **Mechanism**: see [`build`]. It consists of ordinary rules, so evaluators and checks need no special support.
//! Sealing differs from the published form: partial results go to the sequencer, which sends the combined result,
//! instead of going to the receivers. That costs one more message in a rare case, and leaves the receivers unchanged.
//!
//! **Argument.** Map each decision to a tick of the original that takes all waiting inputs, at the time at which the
//! sequencer decides. A partition's ticks before it answered `frozen` saw the old state, and its ticks after the thaw
//! see the new state. In between it takes no input. Its work in applying the step belongs to the decision's tick and to
//! the ticks that immediately follow it: the copies are as at the decision, and so is the partition's own state, since
//! it was frozen. Inputs are taken later, and the outputs of a step leave later, never earlier. A step's own effects
//! precede the queued inputs, in separate ticks. Inputs of the sequencer that cannot affect partitions need no step. A
//! step begins only when all partitions have applied the previous one, so no step overtakes another.
//!
//! **Crashes.** The sequencer and the partitions share fate. Copies, marks and queued inputs are volatile, and a queued
//! input counts as in flight. A partition's state is durable when it answers `frozen`, and a decision is durable before
//! it leaves. So the durable state is one that a single node could have left.

mod build;
mod check;
mod divide;
mod sealing;
mod totals;

pub(crate) use totals::accumulated;

use crate::Naming;
use crate::analysis::walk;
use crate::cohash::uses::Uses;
use crate::cohash::{ghosts, params};
use crate::routing::Key;
use crate::verdict::{Item, Outcome, Refusal, Rewritten};
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::query::vars;
use anabranch_lang::ir::{Atom, Expr, Head, Literal, Pattern, Protocol, RelId, RoleId, Rule, RuleId, Var};
use divide::Division;

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "partial";

/// Partitions a role by a key, with a sequencer of the given name for the state without that key.
pub fn partial(p: &Protocol, role: RoleId, key: &str, sequencer: &str) -> Outcome {
    let by = |p: &Protocol, key: &str| partition(p, role, key, sequencer);
    let fixed = |p: &Protocol| {
        by(p, key)
            .or_else(|refusal| params::with_fixed(p, role, (NAME, key), false, by).unwrap_or(Err(refusal)))
    };
    fixed(p).or_else(|refusal| {
        let mut done = with_named_aggregates(p, role).and_then(|named| fixed(&named).ok()).ok_or(refusal)?;
        // They are not the rules of `p`.
        done.justification.established.iter_mut().for_each(|evidence| evidence.rules.clear());
        Ok(done)
    })
}

/// Derives the aggregate of each reply in an event, since only events are sealed. `None` if no reply has one.
fn with_named_aggregates(p: &Protocol, role: RoleId) -> Option<Protocol> {
    let name = |(id, rule): (RuleId, &Rule)| {
        let Head::Reply { rel, req, .. } = &rule.head else { return None };
        let is_request = |atom: &&Atom| {
            atom.rel == *rel && !atom.negated && vars(&atom.args[0]).first() == req.var.as_ref()
        };
        let mut request = walk::mentions(rule).into_iter().filter_map(|m| m.atom).find(is_request)?.clone();
        request.args[1..].fill(Pattern::Wild(request.place));
        let number = |p: &Protocol| {
            Vec::from_iter(
                p.rules_of(role).filter(|(_, other)| other.head.relation() == Some(*rel)).map(|(id, _)| id),
            )
        };
        let (head, at) = (p.relation(*rel).name.clone(), number(p).iter().position(|other| *other == id)?);
        let event = Names::of(p).declare(&format!("{head}_result"));
        let mut named =
            crate::naming(p, &Naming { role: p.role(role).name.clone(), head, rules: vec![at], event })
                .ok()?
                .protocol;
        // A sealed rule needs an event of the sequencer.
        let reply = number(&named)[at].index();
        let Head::Reply { req: Expr { var: Some(name), place, .. }, .. } = &named.rules[reply].head else {
            return None;
        };
        request.args[0] = Pattern::Var(Var { name: name.clone(), place: *place });
        named.rules[reply].body.push(Literal::Atom(request));
        Some(named).filter(|named| !walk::aggregates(&named.rules[reply]))
    };
    let named = p.rules_of(role).filter(|(_, rule)| walk::aggregates(rule)).find_map(name)?;
    with_named_aggregates(&named, role).or(Some(named))
}

fn partition(p: &Protocol, role: RoleId, key: &str, sequencer: &str) -> Outcome {
    check::without_machine(p, role)?;
    divided(p, role, key, sequencer, divide(p, role, key, false)?).or_else(|refusal| {
        match divide(p, role, key, true)? {
            d if d.totals.is_empty() => Err(refusal),
            d => divided(p, role, key, sequencer, d),
        }
    })
}

fn divided(p: &Protocol, role: RoleId, key: &str, sequencer: &str, d: Division) -> Outcome {
    // The rules that copy state are not ghost rules, and so may not read a ghost.
    if let Some(ghost) = d
        .copied_state
        .iter()
        .chain(&d.forwarded_events)
        .chain(&d.aggregates)
        .find(|rel| p.relation(**rel).ghost)
    {
        let rest = ghosts::without(p, *ghost, ghosts::SPANS).ok_or_else(|| crossing_ghost(p, *ghost))?;
        let mut done = partition(&rest.protocol, role, key, sequencer)?;
        done.justification.assumptions.push(rest.assumption);
        return Ok(done);
    }
    let mut p = p.clone();
    let unchecked = ghosts::unchecked(&mut p, &(&d.copied_state | &d.aggregates));
    let mut justification = check::check(&p, role, &d)?;
    let stray_rows = Uses::of_part(&d.as_seen_by_partitions(&p, role), role, &d.dependencies).everywhere();
    justification.assumptions.extend([unchecked, ghosts::unchecked(&mut p, &stray_rows)].concat());
    let p = &p;
    crate::split::named(&Names::of(p), sequencer, p.role(role).place).map_err(|why| why.refuse(NAME))?;
    let protocol = build::build(p, role, &d, sequencer).map_err(|e| failed(p, &e))?;
    let queued_inputs = d.queued_inputs.iter().map(|input| p.relation(*input).name.clone()).collect();
    Ok(Rewritten { protocol, justification, queued_inputs })
}

/// Like [`partial`], without checking the precondition, for tests that must detect the wrong result.
#[doc(hidden)]
pub fn force_partial(
    p: &Protocol,
    role: RoleId,
    key: &str,
    sequencer: &str,
) -> Result<Protocol, Box<Refusal>> {
    let d = divide(p, role, key, true)?;
    build::build(p, role, &d, sequencer).map_err(|e| failed(p, &e))
}

fn divide(p: &Protocol, role: RoleId, key: &str, with_totals: bool) -> Result<Division, Box<Refusal>> {
    let r = p.role(role);
    let item = |name| Item { rewrite: "partial", name };
    if r.partitioned || r.sequencer {
        let diagnostic =
            Diagnostic::error("partial", r.place.0, format!("`{}` is partitioned already", r.name))
                .help("to change the key, partition the original");
        return Err(Box::new(Refusal::new(item("divided"), diagnostic)));
    }
    Division::of(p, role, &Key::parse(p, role, key), with_totals).ok_or_else(|| {
        let message = format!("no relation of `{}` can be routed by `{key}`", r.name);
        let diagnostic = Diagnostic::error("partial", r.place.0, message)
            .help("a key is a column, `relation.column` or `relation by expression`");
        Box::new(Refusal::new(item("key"), diagnostic))
    })
}

fn crossing_ghost(p: &Protocol, ghost: RelId) -> Box<Refusal> {
    let ghost = p.relation(ghost);
    let message =
        format!("the ghost `{}` spans keys, and cannot be left out: its `on` block calculates", ghost.name);
    let diagnostic = Diagnostic::error("partial", ghost.place.0, message)
        .help("write the ghost's rules, and those of ghosts that read it, outside of the block");
    Box::new(Refusal::new(Item { rewrite: "partial", name: "checks" }, diagnostic))
}

fn failed(p: &Protocol, error: &build::BuildError) -> Box<Refusal> {
    crate::split::bug(p, &format!("the result is not a valid protocol: {error}")).refuse(NAME)
}
