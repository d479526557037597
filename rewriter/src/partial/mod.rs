//! Partial partitioning, with sealing: what has no key is held by a sequencer, a part of the role, and copied to the
//! partitions; a change of it is decided while all of them are frozen.
//!
//! **Precondition**, beside what every cut owes (`crate::obligations`; items as refusals name them):
//! - `independent`: the sequencer's rules read nothing that lies in partitions; `keyed-event`: and no input that
//!   carries the key writes what the sequencer has. `static`: nor do they read tables that are alike everywhere.
//! - every item of [co-hashing](crate::cohash) for the rest, where what the sequencer has counts as alike everywhere.
//! - `outputs`: a rule that an event of the sequencer triggers reads a row that lies in one partition, not only the absence
//!   of such; or it is *sealed*: `sealing.aggregate` (`count`, `sum`, `min`, `max`; what is counted tells the key), `sealing.keyless`,
//!   `sealing.head`, `sealing.trigger`, `sealing.lookup`.
//! - `replicated`, `deferred`: what partitions read of the sequencer is in tables, and a step takes one tick: the
//!   sequencer neither deletes nor defers events. It may write a table by `<+` if no rule fires on the change: the second
//!   tick is then empty, and each partition writes its copy by `<+` in the same way, before it thaws.
//! - `view`: partitions compare with copies in rules that have an event. A copy is brought anew after a crash, and a
//!   view over it would become new again. Nor is there a `new (..)` over a copy and what has the key, which either can make true, be the copy
//!   only looked up.
//! - `durable`: a step leads to nothing durable at the partitions, at any distance, deletions by `forget` excepted: a crash between the
//!   decision and its application would keep half of a tick.
//! - `timer`: a timer of the sequencer that partitions notice has no `while` and no backoff. It waits for a step, and its next period
//!   begins after that step. The timers of the partitions repeat.
//! - `sealing.total`: totals (`totals.rs`) grow only in a partition's own ticks, are reset only by a step, and are read without `old` or
//!   `new`.
//! - `negated`, `ordered`, `machine`, `needless`: cases that are not treated.
//!
//! **Mechanism**: see [`build`]; all of it is rules of the language, so that evaluators and checks know nothing of it.
//! Sealing differs from the published form: the parts go to the sequencer, which sends the whole, rather than to the
//! receivers. That costs a message more where it is rare, and leaves receivers as they are.
//!
//! **Why it is right.** Put each decision into the original where it happens at the sequencer: a tick that takes all
//! the inputs that waited. Ticks of a partition before it answered `frozen` saw the state before, and those after it
//! thawed the state after; in between it takes nothing, and what it does when it applies the step belongs to the
//! decision's own tick and to those that follow it at once: the copies are as at the decision, and its own state as
//! then, since it was frozen. Inputs are taken later, never earlier; outputs of a step leave later, never earlier.
//! A step's own effects come before what was kept, in ticks of their own. Inputs of the sequencer that partitions
//! cannot notice need no step. A step begins when all partitions have applied the one before, so nothing overtakes.
//!
//! **Crashes.** Sequencer and partitions share fate: copies, marks and what is kept are volatile, and what was kept
//! was in flight. What a partition answers with `frozen` is durable there, and a decision is durable before it leaves,
//! so the durable state is one that a single node could have left.

mod build;
mod check;
mod divide;
mod totals;

pub(crate) use totals::accumulated;

use crate::cohash::uses::Uses;
use crate::cohash::{ghosts, params};
use crate::routing::Key;
use crate::verdict::{Item, Outcome, Refusal, Rewritten};
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::fresh::Names;
use anabranch_lang::ir::{Protocol, RelId, RoleId};
use divide::Division;

/// The rewrite's name in items.
pub const NAME: &str = "partial";

/// Partitions a role by a key, with a sequencer of the given name for what has no key.
pub fn partial(p: &Protocol, role: RoleId, key: &str, sequencer: &str) -> Outcome {
    let by = |p: &Protocol, key: &str| partition(p, role, key, sequencer);
    by(p, key).or_else(|refusal| params::with_fixed(p, role, (NAME, key), false, by).unwrap_or(Err(refusal)))
}

fn partition(p: &Protocol, role: RoleId, key: &str, sequencer: &str) -> Outcome {
    check::without_machine(p, role)?;
    // A plan that needs no totals has the same result as in earlier releases.
    divided(p, role, key, sequencer, divide(p, role, key, false)?).or_else(|refusal| {
        match divide(p, role, key, true)? {
            d if d.totals.is_empty() => Err(refusal),
            d => divided(p, role, key, sequencer, d),
        }
    })
}

fn divided(p: &Protocol, role: RoleId, key: &str, sequencer: &str, d: Division) -> Outcome {
    // The rules that copy state are no ghosts, and may not read one.
    if let Some(ghost) = d.copied.iter().chain(&d.seen).chain(&d.parts).find(|rel| p.relation(**rel).ghost) {
        let rest = ghosts::without(p, *ghost, ghosts::SPANS).ok_or_else(|| crossing_ghost(p, *ghost))?;
        let mut done = partition(&rest.protocol, role, key, sequencer)?;
        done.justification.assumptions.push(rest.said);
        return Ok(done);
    }
    let mut p = p.clone();
    let unchecked = ghosts::unchecked(&mut p, &(&d.copied | &d.parts));
    let mut justification = check::check(&p, role, &d)?;
    let strays = Uses::of_part(&d.partitions(&p, role), role, &d.known).everywhere();
    justification.assumptions.extend([unchecked, ghosts::unchecked(&mut p, &strays)].concat());
    let p = &p;
    crate::split::named(&Names::of(p), sequencer, p.role(role).place).map_err(|why| why.refuse(NAME))?;
    let protocol = build::build(p, role, &d, sequencer).map_err(|e| failed(p, role, e))?;
    Ok(Rewritten { protocol, justification })
}

/// The same without asking whether it is right, for tests that must find out that it is not.
#[doc(hidden)]
pub fn force_partial(
    p: &Protocol,
    role: RoleId,
    key: &str,
    sequencer: &str,
) -> Result<Protocol, Box<Refusal>> {
    let d = divide(p, role, key, true)?;
    build::build(p, role, &d, sequencer).map_err(|e| failed(p, role, e))
}

fn divide(p: &Protocol, role: RoleId, key: &str, with_totals: bool) -> Result<Division, Box<Refusal>> {
    let r = p.role(role);
    let item = |name| Item { rewrite: "partial", name };
    if r.partitioned || r.sequencer {
        let diagnostic =
            Diagnostic::error("partial", r.place.0, format!("`{}` is partitioned already", r.name))
                .help("to change the key, partition the original");
        return Err(Box::new(Refusal { item: item("divided"), diagnostic }));
    }
    Division::of(p, role, &Key::parse(p, role, key), with_totals).ok_or_else(|| {
        let message = format!("no relation of `{}` can be routed by `{key}`", r.name);
        let diagnostic = Diagnostic::error("partial", r.place.0, message)
            .help("a key is a column, `relation.column` or `relation by expression`");
        Box::new(Refusal { item: item("key"), diagnostic })
    })
}

fn crossing_ghost(p: &Protocol, ghost: RelId) -> Box<Refusal> {
    let ghost = p.relation(ghost);
    let message =
        format!("the ghost `{}` spans keys, and cannot be left out: its `on` block calculates", ghost.name);
    let diagnostic = Diagnostic::error("partial", ghost.place.0, message)
        .help("write the ghost's rules, and those of ghosts that read it, outside of the block");
    Box::new(Refusal { item: Item { rewrite: "partial", name: "checks" }, diagnostic })
}

fn failed(p: &Protocol, role: RoleId, error: String) -> Box<Refusal> {
    let place = p.role(role).place;
    let diagnostic =
        Diagnostic::error("partial", place.0, format!("the result is not a valid protocol: {error}"))
            .help("this may be a bug in the rewriter: please report it with the protocol");
    Box::new(Refusal { item: Item { rewrite: "partial", name: "checks" }, diagnostic })
}
