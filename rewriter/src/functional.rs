//! Functional decoupling: downstream maps one fact at a time.
//!
//! **Precondition**, beside what every cut owes ([`crate::obligations`]):
//!
//! | item | asks |
//! |---|---|
//! | `independent` | what stays reads nothing that the part derives |
//! | `one-atom` | a rule of the cone reads one fact that crosses or comes of one that did, and nothing else that changes |
//! | `pure` | it does not aggregate either |
//! | `head` | it derives an event without a key of its own, a message or an answer; no timer's rows depend on what crosses |
//!
//! **Mechanism.** Events cross, and `new r(..)` evaluated upstream; the part keeps nothing of them.
//!
//! **Argument.** Pull the part's step for a crossing fact up into the tick that sent it. A map reads nothing else, so it
//! gives the same facts, earlier; what leaves earlier in the original is no loss. Equal facts that melt in one tick of the
//! part stem from different ticks of the original, whose receivers may take them in one tick. Facts of one tick that a map
//! makes equal give a message in several ways, so that it may arrive as often in the original; the same is true of a fact that
//! crosses more than once, because it was given in several ways.
//! The rest of the part reads its own inputs only: it is mutually independent of everything else.

use crate::analysis::{Against, Cone, Side, Sides, maps};
use crate::cut::Cut;
use crate::decouple::{Carries, Decoupling, Shown};
use crate::verdict::Outcome;
use anabranch_lang::ir::{Head, Protocol, RelationKind, RuleId};

/// The rewrite's name in items.
pub const NAME: &str = "functional";

const HOW: Decoupling = Decoupling { name: NAME, carries: Carries::Facts { once: false }, argue };

/// Splits off a part that maps what crosses to it.
pub fn functional(p: &Protocol, cut: &Cut) -> Outcome {
    HOW.split(p, cut)
}

fn argue(s: &Sides<'_>, cone: &Cone, _: &Cut) -> Result<Shown, Against> {
    timers(s, cone)?;
    let rules: Vec<RuleId> = cone.rules.iter().chain(&cone.timed).copied().collect();
    rules.iter().try_for_each(|id| map(s, *id))?;
    let mut shown = Shown { pure: rules.clone(), ..Shown::default() };
    shown.say("one-atom", "each rule that depends on a crossing fact reads only that fact", &rules);
    shown.say("head", "each such rule derives an event, a message or a response", &rules);
    Ok(shown)
}

fn timers(s: &Sides<'_>, cone: &Cone) -> Result<(), Against> {
    let on = |rel: &&anabranch_lang::ir::RelId| {
        matches!(s.relation(**rel).kind, RelationKind::Timer(_)) && s.side(**rel) == Some(Side::Moves)
    };
    match cone.relations.iter().find(on) {
        None => Ok(()),
        Some(timer) => Err(Against::new(
            "head",
            s.relation(*timer).place,
            format!("the rows of timer `{}` depend on facts that cross the split", s.name(*timer)),
        )
        .here("a stateless part cannot hold such rows")
        .help("leave the timer upstream, or use the monotone rewrite")),
    }
}

/// Whether a rule of the cone is a map whose head may leave the part.
pub(crate) fn map(s: &Sides<'_>, id: RuleId) -> Result<(), Against> {
    maps::source(s, id)?;
    leaves(s, id)
}

/// The head is an event, a message or an answer.
pub(crate) fn leaves(s: &Sides<'_>, id: RuleId) -> Result<(), Against> {
    let rule = s.rule(id);
    let to = match rule.head {
        Head::Now { rel, .. } | Head::Next { rel, .. } => Some(s.relation(rel)),
        Head::Delete { .. } => None,
        _ => return Ok(()),
    };
    let keeps = |what| format!("a functional part must be stateless, but this rule {what}");
    let (message, help) = match to {
        None => (keeps("deletes"), ""),
        Some(to) if !matches!(to.kind, RelationKind::Event) => (
            keeps("stores facts that cross the split"),
            "; for state that only grows, use the monotone rewrite",
        ),
        Some(to) if to.durable => (keeps("notifies the application in tick order"), ""),
        Some(to) if to.key.is_some_and(|key| key < to.columns.len()) => {
            let message = format!(
                "`{}` allows one row per key in a tick, but facts from two ticks may arrive together",
                to.name
            );
            (message, "; or remove the `=>`, if its readers do not need the key")
        }
        _ => return Ok(()),
    };
    Err(Against::new("head", rule.place, message)
        .here("derived from facts that cross the split")
        .help(format!("leave this rule upstream{help}")))
}
