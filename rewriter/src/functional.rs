//! Functional decoupling: the downstream part maps one fact at a time.
//!
//! **Precondition**, in addition to the obligations of every cut ([`crate::obligations`]):
//!
//! | item | requires |
//! |---|---|
//! | `independent` | the remaining part reads nothing that the new part derives |
//! | `one-atom` | a rule of the cone reads one fact that crosses or derives from a crossing fact, and nothing else that changes |
//! | `pure` | the rule does not aggregate either |
//! | `head` | the rule derives an event without a key of its own, a message or a response; no timer's rows depend on crossing facts |
//!
//! **Mechanism.** Events cross, and so does `new r(..)`, which is evaluated upstream. The part stores none of them.
//!
//! **Argument.** Move the part's step for a crossing fact back into the tick that sent the fact. A map reads nothing
//! else, so it derives the same facts, only earlier; outputs that leave earlier in the original may still arrive as
//! late. Equal facts that merge in one tick of the part come from different ticks of the original, whose receivers may
//! also take them in one tick. If a map makes facts of one tick equal, the message has several derivations, so it may
//! arrive as often in the original. The same holds for a fact that crosses more than once because it had several
//! derivations. The rest of the part reads only its own inputs, so it is mutually independent of everything else.

use crate::analysis::{Cone, Side, Sides, Violation, maps};
use crate::cut::Cut;
use crate::decouple::{Carries, Established, Method};
use crate::verdict::Outcome;
use anabranch_lang::ir::{Head, Protocol, RelationKind, RuleId};

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "functional";

const METHOD: Method = Method { name: NAME, carries: Carries::Facts { once: false }, check_precondition };

/// Splits off a part that maps each crossing fact.
pub fn functional(p: &Protocol, cut: &Cut) -> Outcome {
    METHOD.split(p, cut)
}

fn check_precondition(s: &Sides<'_>, cone: &Cone, _: &Cut) -> Result<Established, Violation> {
    timers(s, cone)?;
    let rules: Vec<RuleId> = cone.rules.iter().chain(&cone.timed).copied().collect();
    rules.iter().try_for_each(|id| map(s, *id))?;
    let mut established = Established { pure: rules.clone(), ..Established::default() };
    established.record("one-atom", "each rule that depends on a crossing fact reads only that fact", &rules);
    established.record("head", "each such rule derives an event, a message or a response", &rules);
    Ok(established)
}

fn timers(s: &Sides<'_>, cone: &Cone) -> Result<(), Violation> {
    let on = |rel: &&anabranch_lang::ir::RelId| {
        matches!(s.relation(**rel).kind, RelationKind::Timer(_)) && s.side(**rel) == Some(Side::Moves)
    };
    match cone.relations.iter().find(on) {
        None => Ok(()),
        Some(timer) => Err(Violation::new(
            "head",
            s.relation(*timer).place,
            format!("the rows of timer `{}` depend on facts that cross the split", s.name(*timer)),
        )
        .here("a stateless part cannot hold such rows")
        .help("leave the timer upstream, or use the monotone rewrite")),
    }
}

/// Checks that a rule of the cone is a map, and that its head needs no state in the part.
pub(crate) fn map(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
    maps::source(s, id)?;
    leaves(s, id)
}

/// Checks that the head is an event, a message or a response.
pub(crate) fn leaves(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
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
    Err(Violation::new("head", rule.place, message)
        .here("derived from facts that cross the split")
        .help(format!("leave this rule upstream{help}")))
}
