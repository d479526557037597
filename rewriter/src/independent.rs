//! Mutually independent decoupling: the two parts share nothing.
//!
//! **Precondition**, in addition to the obligations of every cut ([`crate::obligations`]):
//!
//! | item | requires |
//! |---|---|
//! | `nothing-crosses` | neither part reads what the other derives, including in the rows of timers |
//! | `own-inputs` | no message, request or timer is read by both |
//!
//! **Mechanism.** The new part's inputs are redirected to it; nothing is sent between the parts.
//!
//! **Argument.** Every tick of a part corresponds to a tick of the original at the same moment, in which the other part
//! has no event and therefore does nothing. Deletion, negation and aggregates are unrestricted.
//!
//! A timer that both parts read cannot be copied. In the original, one firing affects both parts, so a client that has
//! seen one effect also sees the other. Copies would fire at different times.

use crate::analysis::{Cone, Side, Sides, Violation};
use crate::cut::Cut;
use crate::decouple::{Carries, Established, Method};
use crate::verdict::Outcome;
use anabranch_lang::ir::{Protocol, RelationKind};

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "independent";

const METHOD: Method = Method { name: NAME, carries: Carries::Nothing, check_precondition };

/// Splits off a part that shares nothing with the rest of its role.
pub fn independent(p: &Protocol, cut: &Cut) -> Outcome {
    METHOD.split(p, cut)
}

fn check_precondition(s: &Sides<'_>, _: &Cone, _: &Cut) -> Result<Established, Violation> {
    own_inputs(s)?;
    if let Some(c) = s.crossings.first() {
        let there = if c.to == Side::Moves { "stays" } else { "moves" };
        let mut why = Violation::new(
            "nothing-crosses",
            c.place,
            format!("`{}` {there}, and the other part reads it", s.name(c.rel)),
        )
        .here("read by the other part");
        if let Some(id) = s.written_at(c.rel) {
            why = why.label(s.rule(id).place, "derived here");
        }
        return Err(why.help(
            "also move the rules that derive it; or use the functional or monotone rewrite, which let facts cross the split",
        ));
    }
    let mut established = Established::default();
    established.record("nothing-crosses", "neither part reads what the other derives", &[]);
    established.record("own-inputs", "no input is read by both parts", &[]);
    Ok(established)
}

fn own_inputs(s: &Sides<'_>) -> Result<(), Violation> {
    let Some(rel) = s.shared.iter().next() else { return Ok(()) };
    let relation = s.relation(*rel);
    let reader = |side: Side| s.rules_on(side).find(|id| s.reads(*id).iter().any(|m| m.rel == *rel));
    let place = reader(Side::Moves).map_or(relation.place, |id| s.rule(id).place);
    let mut why = Violation::new("own-inputs", place, format!("both parts read `{}`", relation.name))
        .here("read by the part that moves");
    if let Some(id) = reader(Side::Stays) {
        why = why.label(s.rule(id).place, "read by the part that stays");
    }
    Err(why.help(match relation.kind {
        RelationKind::Timer(_) => "one firing drives both parts, and copies of the timer would fire separately: give each part its own timer, if the protocol stays correct",
        _ => "receive it in one part, and forward what the other needs with the functional rewrite",
    }))
}
