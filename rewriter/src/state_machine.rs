//! State-machine decoupling: the part sees whole ticks, in order, and nothing else.
//!
//! **Precondition**, in addition to the obligations of every cut ([`crate::obligations`]):
//!
//! | item | requires |
//! |---|---|
//! | `independent` | the remaining part reads nothing that the new part derives |
//! | `level` | no state crosses: only events, and edges evaluated upstream |
//! | `sub-ticks` | facts cross only in the first tick of a macro-step, or the part is idle between units (below) |
//! | `kept` | the part has no durable state, and does not notify the application: units are lost with the incarnation |
//! | `ordered` | the part sends no ordered messages itself |
//!
//! The mechanism, not the precondition, ensures that the part has no inputs of its own, which could overtake their
//! causes. The remaining part receives them, and they cross in the unit of the tick that received them. Timers stay
//! with the part.
//!
//! **Mechanism.** The facts that cross in one tick form one unit of an `ordered` stream. The part takes one unit per
//! macro-step. The parts share fate, so the stream restarts with each incarnation.
//!
//! **Argument.** Move the part's step for a unit back to the tick that sent the unit: same facts, same order, same
//! batches, hence the same state. A unit is a tick, not a macro-step. So the part processes its deferred facts *before*
//! the next unit, whereas the original processes them *together with* the facts that cross in the next sub-tick. That
//! is unobservable in three cases:
//!
//! 1. Nothing crosses in later sub-ticks.
//! 2. A tick without a unit only changes tables: the part defers no event, reads neither `new` nor `old`, has no rule
//!    that writes a table without an event, and has no view whose key may be violated.
//! 3. The part defers nothing.
//!
//! In cases 2 and 3 the part must have no timer and no alarm, which could fire or show between the units of one macro-step.

use crate::analysis::accumulate::keeps_key;
use crate::analysis::walk::Form;
use crate::analysis::{Cone, CrossingKind, Side, Sides, Violation, units, walk};
use crate::cut::Cut;
use crate::decouple::{Carries, Established, Method};
use crate::verdict::Outcome;
use anabranch_lang::ir::{Head, Protocol, RelationKind, RuleId, Version};

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "state_machine";

const METHOD: Method = Method { name: NAME, carries: Carries::Units, check_precondition };

/// Splits off a part that sees whole ticks in order.
pub fn state_machine(p: &Protocol, cut: &Cut) -> Outcome {
    METHOD.split(p, cut)
}

fn check_precondition(s: &Sides<'_>, _: &Cone, _: &Cut) -> Result<Established, Violation> {
    units::levels(s, "move it too, or join it upstream into an event")?;
    let moved: Vec<RuleId> = s.rules_on(Side::Moves).collect();
    for id in &moved {
        keeps(s, *id)?;
        units::streams(s, *id, "leave this rule upstream")?;
    }
    let why = sub_ticks(s, &moved)?;
    let mut established = Established { pure: moved.clone(), ..Established::default() };
    established.record("level", "no state crosses the split", &moved);
    established.record("sub-ticks", why, &moved);
    established.record("kept", "the part has no durable state", &moved);
    established.record("ordered", "the part sends no ordered messages", &moved);
    Ok(established)
}

fn keeps(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
    let Some(head) = units::durable_head(s, id) else { return Ok(()) };
    Err(Violation::new(
        "kept",
        s.rule(id).place,
        format!("`{}` is durable, and would miss any unit that a crash loses", s.name(head)),
    )
    .here("written in the part")
    .help("keep durable state in the part that stays"))
}

/// Finds which of the three cases in the module documentation makes units of one tick sufficient.
fn sub_ticks(s: &Sides<'_>, moved: &[RuleId]) -> Result<&'static str, Violation> {
    let first = units::first_tick(s.p, s.role, |events, id| units::driven(s.p, events, id));
    let late = s
        .crossings
        .iter()
        .find(|c| c.to == Side::Moves && !(c.kind == CrossingKind::Event && first.contains(&c.rel)));
    let later = |rel| format!("`{}` may cross the split in a later tick of a macro-step", s.name(rel));
    let own_timer = |m: &walk::Mention<'_>| {
        matches!(s.relation(m.rel).kind, RelationKind::Timer(_)) && s.crossings.iter().all(|c| c.rel != m.rel)
    };
    if let Some((late, timer)) = late.zip(moved.iter().flat_map(|id| s.reads(*id)).find(own_timer)) {
        let message = format!("`{}` might fire between two ticks of one macro-step", s.name(timer.rel));
        return Err(Violation::new("sub-ticks", timer.place, message)
            .here("a timer of the part")
            .label(late.place, later(late.rel))
            .help(
                "also move the rules that derive it, so that all facts cross the split in the first tick",
            ));
    }
    if let Some((late, alarm)) = late.zip(units::alarm(s)) {
        let message = "the part might raise this between two ticks of one macro-step";
        return Err(Violation::new("sub-ticks", alarm, message)
            .label(late.place, later(late.rel))
            .help("keep alarms, and the state that they read, in the part that stays"));
    }
    let defers = |id: &&RuleId| matches!(s.rule(**id).head, Head::Next { .. } | Head::Delete { .. });
    let Some(deferring) = moved.iter().find(defers) else {
        return Ok("the part defers nothing");
    };
    let Some(late) = late else {
        return Ok("facts cross the split only in the first tick of a macro-step");
    };
    let not_quiescent = |place, what: &str, help: &str| {
        Err(Violation::new("sub-ticks", place, "the part's deferred facts would no longer share a tick with the facts that cross the split in the next tick of the same macro-step")
            .here(what)
            .label(s.rule(*deferring).place, "the part defers here")
            .label(late.place, later(late.rel))
            .help(help))
    };
    for id in moved {
        let rule = s.rule(*id);
        if let Head::Next { rel, .. } = &rule.head
            && s.relation(*rel).is_event()
        {
            return not_quiescent(rule.place, "it defers an event", "let a message to itself carry it");
        }
        for m in s.reads(*id).iter().filter(|m| s.side(m.rel) == Some(Side::Moves)) {
            match m.form {
                _ if m.joined || matches!(m.form, Form::Atom { version: Version::New, .. }) => {
                    return not_quiescent(
                        m.place,
                        "it waits for something to become true",
                        "trigger it with a fact that crosses the split",
                    );
                }
                Form::Atom { version: Version::Old, .. } => {
                    return not_quiescent(
                        m.place,
                        "it reads the state from the start of the tick",
                        "read the current state",
                    );
                }
                _ => {}
            }
        }
        if let Head::Now { rel, .. } = &rule.head
            && s.relation(*rel).is_table()
            && !walk::mentions(rule).iter().any(|m| m.drives(s.p))
        {
            return not_quiescent(rule.place, "a table that follows other state", "make it a view");
        }
        if let Head::Now { rel, .. } = &rule.head
            && s.relation(*rel).kind == RelationKind::View
            && !keeps_key(s.p, *rel)
        {
            return not_quiescent(
                rule.place,
                "this may temporarily give two rows for a key",
                "declare the view without a key",
            );
        }
    }
    Ok("between units, the part only updates tables")
}
