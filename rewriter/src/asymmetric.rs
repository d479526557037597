//! Asymmetric decoupling: the upstream part holds its outputs until the downstream part has processed its facts.
//!
//! The functional and monotone rewrites let facts cross the split and arrive at any time. Here the downstream part may
//! depend on order, have inputs of its own, count, negate and delete. In return, no output of an upstream tick leaves
//! until the downstream part has processed that tick's facts. The cut decides which part is upstream: either the new
//! part (a collector that moves out), or the remaining part (as with the ender of two-phase commit).
//!
//! **Precondition**, in addition to the obligations of every cut ([`crate::obligations`]):
//!
//! | item | requires |
//! |---|---|
//! | `independent` | the upstream part reads nothing that the downstream part derives |
//! | `level` | no state crosses: only events, and edges that are evaluated upstream |
//! | `first-tick` | facts cross only in the first tick of a macro-step: the downstream part could take an input of its own before a fact that crosses later |
//! | `kept` | the upstream part has no durable state, receives no `logged` message and does not notify the application, so losing a unit in a crash equals never running its tick |
//! | `ordered` | the upstream part sends no other ordered message, and is not already held; no held part waits for the role's inputs, which the downstream part would then receive later |
//! | `general` | the upstream part only accumulates and maps, unless the plan says `general = true` (below) |
//!
//! An input that both parts read is received upstream, and crosses.
//!
//! **Mechanism.** The facts that cross in one tick form one unit of an `ordered` stream. The downstream part takes one
//! unit per macro-step, and acknowledges it in the same tick. The upstream part is `held`: a tick's outputs wait until
//! all units up to and including its own are acknowledged. The parts share fate, so streams restart with each
//! incarnation.
//!
//! **Argument.** Delay each upstream macro-step to the tick in which the downstream part took its unit. Move a
//! macro-step without a unit to the time of the previous one, or leave it if its own time is later. This is
//! unobservable:
//!
//! - The step's outputs had not left, since they waited for that tick. Its inputs are merely taken later.
//! - Upstream steps keep their order, since units are taken in order. The downstream part's own inputs do not move.
//! - The step reads nothing of the downstream part, so it behaves the same at its new time.
//! - Nothing crosses in the later ticks of the step, so these ticks follow the unit's tick together with the later
//!   downstream ticks, as in the original.
//!
//! The published precondition also requires the upstream part to be monotone or functional. This argument does not use
//! that, and model checking has found no counterexample. As there is no proof, a plan must opt in with
//! `general = true`, and the header of the result lists that as an assumption.

use crate::analysis::walk::{self, Form};
use crate::analysis::{Cone, CrossingKind, Sides, Violation, units};
use crate::cut::Cut;
use crate::decouple::{Carries, Established, Method};
use crate::verdict::{Assumption, Outcome};
use anabranch_lang::ir::{Head, Literal, Protocol, RelId, RuleId, Version};

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "asymmetric";

const METHOD: Method = Method { name: NAME, carries: Carries::HeldUnits, check_precondition };

/// Splits off a part, and makes the upstream part wait for the downstream part. [`Cut::general`] allows an upstream
/// part that deletes, replaces or negates.
pub fn asymmetric(p: &Protocol, cut: &Cut) -> Outcome {
    METHOD.split(p, cut)
}

fn check_precondition(s: &Sides<'_>, _: &Cone, cut: &Cut) -> Result<Established, Violation> {
    units::levels(s, "move it too, or send the value in an event")?;
    let feeds: Vec<RuleId> = s.rules_on(s.up).collect();
    for id in &feeds {
        kept(s, *id)?;
        units::streams(s, *id, "keep it in the downstream part")?;
    }
    awaited(s)?;
    first_ticks(s)?;
    let mut established = Established { pure: feeds.clone(), ..Established::default() };
    let how = match feeds.iter().try_for_each(|id| accumulates(s, *id)) {
        Ok(()) => "the upstream part does not delete, replace or negate",
        Err(why) if !cut.general => return Err(why),
        Err(_) => {
            established.assumptions.push(Assumption::Other(
                "the upstream part need not be monotone, because its units are processed in order and its outputs wait for them (requested by `general`)"
                    .into(),
            ));
            "as requested, the upstream part may delete, replace or negate"
        }
    };
    established.record("level", "no state crosses the split", &feeds);
    established.record("first-tick", "facts cross the split only in the first tick of a macro-step", &feeds);
    established.record("kept", "the upstream part has no durable state", &feeds);
    established.record("ordered", "the upstream part sends no other ordered messages", &feeds);
    established.record("general", how, &feeds);
    Ok(established)
}

/// Checks that no held sender gets the acknowledgement for a unit before both parts have processed that unit.
fn awaited(s: &Sides<'_>) -> Result<(), Violation> {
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
    Err(Violation::new("ordered", s.relation(rel).place, message)
        .here("received in units")
        .label(rule.place, "sent in units, by a held part")
        .help("split off this part first, and then its upstream part"))
}

fn kept(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
    if let Some(m) = s.reads(id).into_iter().find(|m| s.relation(m.rel).delivery.logged) {
        let message = format!(
            "`{}` is logged, and a crash may lose the unit of the tick that received it",
            s.name(m.rel)
        );
        return Err(Violation::new("kept", m.place, message)
            .here("received by the upstream part")
            .help("receive it in the downstream part"));
    }
    let Some(head) = units::durable_head(s, id) else { return Ok(()) };
    Err(Violation::new(
        "kept",
        s.rule(id).place,
        format!("`{}` is durable, and a crash may lose the unit of the tick that wrote it", s.name(head)),
    )
    .here("written by the upstream part")
    .help("keep it in the downstream part"))
}

/// Checks that facts cross only in the first tick of a macro-step.
fn first_ticks(s: &Sides<'_>) -> Result<(), Violation> {
    let events = units::first_events(s);
    for c in s.crossings.iter().filter(|c| c.to != s.up) {
        let rules = c.rules.iter().map(|id| s.rule(*id));
        let edges: Vec<&[Literal]> = rules
            .flat_map(|r| r.body.iter())
            .filter(|l| walk::body_mentions(std::slice::from_ref(*l)).iter().any(|m| m.rel == c.rel))
            .map(std::slice::from_ref)
            .collect();
        let right = match &c.kind {
            CrossingKind::Event => events.contains(&c.rel),
            CrossingKind::Edge(_) | CrossingKind::Join(_) => {
                let reader = *c.rules.first().expect("an edge is read by rules");
                edges.iter().all(|body| units::first_edge(s, &events, reader, body))
            }
            CrossingKind::Level => false,
        };
        if !right {
            let mut why = Violation::new(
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

/// Checks that a rule is monotone or a map: no deletion, no `<+`, no negation, no exact count.
fn accumulates(s: &Sides<'_>, id: RuleId) -> Result<(), Violation> {
    let rule = s.rule(id);
    let not = |place, what: &str| {
        Err(Violation::new("general", place, format!("the upstream part {what}"))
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
