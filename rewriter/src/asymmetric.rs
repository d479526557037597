//! Asymmetric decoupling: the half that feeds the other waits until the other has taken what it was fed.
//!
//! Where the functional and monotone rewrites let facts cross and arrive whenever they like, here the receiving half may be
//! order-sensitive, have inputs of its own, count, negate and forget: what a tick of the feeding half sends to anybody
//! leaves only when the other half has taken that tick's facts. Which half feeds follows from the cut: either the new part
//! feeds what stays (a collector that moves out), or what stays feeds the new part (two-phase commit's ender).
//!
//! **Precondition**, beside what every cut owes ([`crate::obligations`]):
//!
//! | item | asks |
//! |---|---|
//! | `independent` | the half that feeds reads nothing that the other derives |
//! | `level` | no state crosses: only events, and edges evaluated where they are derived |
//! | `first-tick` | what crosses does so in the first tick of a macro-step: the other half may take an input of its own before what crosses later |
//! | `kept` | the half that feeds has nothing durable, takes nothing `logged` and tells the application nothing: a unit that a crash takes is a tick that never was |
//! | `ordered` | it sends nothing else that is ordered, and is not held already; and no held part waits for what it takes, which the other half would then take later |
//! | `general` | it only accumulates and maps; otherwise the plan says `general = true` (below) |
//!
//! Inputs that both halves read are taken by the half that feeds, and cross.
//!
//! **Mechanism.** All that crosses in a tick is a unit of an `ordered` stream; the other half takes one unit in a
//! macro-step and acknowledges it in the same tick. The half that feeds is `held`: what a tick sends waits for the
//! acknowledgements of all units up to and including its own. Both share fate, so streams begin anew with each incarnation.
//!
//! **Argument.** Push the feeding half's macro-step down to the tick in which the other half took its unit; one without a
//! unit to the one before, or its own time if that is later. Its outputs had not left, since they waited for
//! that tick; its inputs are merely taken later; its own order is kept, since units are taken in order; the other half's
//! own inputs stay where they are. It reads nothing of the other half, so it does the same there. Since nothing crosses
//! in the later ticks of its macro-step, those come after the unit's tick with the other half's, as in the original.
//!
//! The published precondition also wants the feeding half monotone or functional. The argument does not use that, and no
//! search of ours has found a need; but until somebody proves it, such a half must be asked for by `general = true`,
//! and the plan's header says so under what was taken on trust.

use crate::analysis::walk::{self, Form};
use crate::analysis::{Against, Cone, Sides, Way, units};
use crate::cut::Cut;
use crate::decouple::{Carries, Decoupling, Shown};
use crate::verdict::{Assumption, Outcome};
use anabranch_lang::ir::{Head, Literal, Protocol, RelId, RuleId, Version};

/// The rewrite's name in items.
pub const NAME: &str = "asymmetric";

const HOW: Decoupling = Decoupling { name: NAME, carries: Carries::HeldUnits, argue };

/// Splits off a part, one half of which waits for the other. [`Cut::general`] admits a feeding half that forgets, replaces
/// or negates.
pub fn asymmetric(p: &Protocol, cut: &Cut) -> Outcome {
    HOW.split(p, cut)
}

fn argue(s: &Sides<'_>, _: &Cone, cut: &Cut) -> Result<Shown, Against> {
    units::levels(s, "move it too, or send the value in an event")?;
    let feeds: Vec<RuleId> = s.rules_on(s.up).collect();
    for id in &feeds {
        kept(s, *id)?;
        units::streams(s, *id, "keep it in the downstream part")?;
    }
    awaited(s)?;
    first_ticks(s)?;
    let mut shown = Shown { pure: feeds.clone(), ..Shown::default() };
    let how = match feeds.iter().try_for_each(|id| accumulates(s, *id)) {
        Ok(()) => "the upstream part does not delete, replace or negate",
        Err(why) if !cut.general => return Err(why),
        Err(_) => {
            shown.assumptions.push(Assumption::Other(
                "the upstream part need not be monotone, because its units are processed in order and its outputs wait for them (requested by `general`)"
                    .into(),
            ));
            "as requested, the upstream part may delete, replace or negate"
        }
    };
    shown.say("level", "no state crosses the split", &feeds);
    shown.say("first-tick", "facts cross the split only in the first tick of a macro-step", &feeds);
    shown.say("kept", "the upstream part has no durable state", &feeds);
    shown.say("ordered", "the upstream part sends no other ordered messages", &feeds);
    shown.say("general", how, &feeds);
    Ok(shown)
}

/// Nobody is told that a unit was taken before both halves have taken it.
fn awaited(s: &Sides<'_>) -> Result<(), Against> {
    let unit = |rel: RelId| s.relation(rel).role == Some(s.role) && s.relation(rel).delivery.ordered;
    let waits = s.p.rules.iter().find_map(|rule| match &rule.head {
        Head::Send { rel, .. } if unit(*rel) && s.p.role(rule.role).held => Some((*rel, rule)),
        _ => None,
    });
    let Some((rel, rule)) = waits else { return Ok(()) };
    let (role, sender) = (&s.p.role(s.role).name, &s.p.role(rule.role).name);
    let message = format!(
        "`{sender}` waits until `{role}` has received `{}`, and the downstream part would receive it later",
        s.name(rel)
    );
    Err(Against::new("ordered", s.relation(rel).place, message)
        .here("received in units")
        .label(rule.place, "sent in units, by a held part")
        .help("split off this part first, and then its upstream part"))
}

fn kept(s: &Sides<'_>, id: RuleId) -> Result<(), Against> {
    if let Some(m) = s.reads(id).into_iter().find(|m| s.relation(m.rel).delivery.logged) {
        let message = format!(
            "`{}` is logged, and a crash may lose the unit of the tick that received it",
            s.name(m.rel)
        );
        return Err(Against::new("kept", m.place, message)
            .here("received by the upstream part")
            .help("receive it in the downstream part"));
    }
    let Some(head) = units::durable_head(s, id) else { return Ok(()) };
    Err(Against::new(
        "kept",
        s.rule(id).place,
        format!("`{}` is durable, and a crash may lose the unit of the tick that wrote it", s.name(head)),
    )
    .here("written by the upstream part")
    .help("keep it in the downstream part"))
}

/// What crosses does so in the first tick of a macro-step.
fn first_ticks(s: &Sides<'_>) -> Result<(), Against> {
    let events = units::first_events(s);
    for c in s.crossings.iter().filter(|c| c.to != s.up) {
        let rules = c.rules.iter().map(|id| s.rule(*id));
        let edges: Vec<&[Literal]> = rules
            .flat_map(|r| r.body.iter())
            .filter(|l| walk::body_mentions(std::slice::from_ref(*l)).iter().any(|m| m.rel == c.rel))
            .map(std::slice::from_ref)
            .collect();
        let right = match &c.way {
            Way::Event => events.contains(&c.rel),
            Way::Edge(_) | Way::Join(_) => {
                let reader = *c.rules.first().expect("an edge is read by rules");
                edges.iter().all(|body| units::first_edge(s, &events, reader, body))
            }
            Way::Level => false,
        };
        if !right {
            let mut why = Against::new(
                "first-tick",
                c.place,
                format!("`{}` may cross the split in a later tick of a macro-step", s.name(c.rel)),
            )
            .here("read here, where another input may have arrived since the first tick");
            if let Some(id) = s.written_at(c.rel) {
                why = why.label(s.rule(id).place, "derived here");
            }
            return Err(why.help("derive it from inputs, timers and what they alone make true, without `<+`"));
        }
    }
    Ok(())
}

/// A rule of a half that is monotone or maps: no deletion, no `<+`, no negation, no exact count.
fn accumulates(s: &Sides<'_>, id: RuleId) -> Result<(), Against> {
    let rule = s.rule(id);
    let not = |place, what: &str| {
        Err(Against::new("general", place, format!("the upstream part {what}"))
            .here("here")
            .help("no counterexample is known: to allow it, set `general = true` in the plan's step"))
    };
    match &rule.head {
        Head::Delete { .. } => return not(rule.place, "forgets"),
        Head::Next { .. } => return not(rule.place, "defers or replaces"),
        _ => {}
    }
    for m in s.reads(id) {
        match m.form {
            Form::Lookup => return not(m.place, "looks up an exact value"),
            Form::Atom { negated: true, .. } => return not(m.place, "negates"),
            Form::Atom { version: Version::Old, .. } => return not(m.place, "reads `old` state"),
            Form::Atom { .. } => {}
        }
    }
    Ok(())
}
