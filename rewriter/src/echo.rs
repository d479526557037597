//! Echo decoupling: apart from the crossing facts, the part receives only responses to messages that they caused.
//!
//! A collector that counts votes only for open rounds joins its own inputs with state that crosses the split. That is
//! sound if the votes respond to messages that the crossing fact caused.
//!
//! **Precondition**, in addition to the obligations of every cut ([`crate::obligations`]):
//!
//! | item | requires |
//! |---|---|
//! | `independent` | the remaining part reads nothing that the new part derives |
//! | `event` | one event crosses, and no state, not counting what `forget` rules read; each key is assumed to occur only once, ever |
//! | `key` | the event's key columns appear unchanged in every atom and local head of the cone's rules, and in the groups of every aggregate; before the `=>`, if there is one |
//! | `echo` | outside itself and its timers, the cone reads only echoes ([`crate::analysis::echo`]); no timer or `forget` fires for a key before its fact has crossed; if rows are forgotten, the fact is processed in one tick |
//! | `machine` | the cone feeds no state machine |
//!
//! **Mechanism.** The event crosses; echoes are redirected to the part. Rules of the cone may delete, negate, replace
//! and count exactly.
//!
//! **Argument.** Until the fact for a key has crossed, no input with that key reaches the part: as in the original, the
//! key stays in its initial state and its timers are idle. So the part's step for the fact can be moved back to the
//! tick that sent the fact. From then on both protocols behave the same, and different keys never interact.

use crate::analysis::rust::may_stop;
use crate::analysis::{Cone, CrossingKind, Sides, Violation, cone, echo as analysis};
use crate::cut::Cut;
use crate::decouple::{Carries, Established, Method};
use crate::obligations::timer_assumptions;
use crate::verdict::{Assumption, Outcome};
use anabranch_lang::ir::{Head, Protocol, RelId, RelationKind, RuleId, Timer};
use std::collections::BTreeSet;

/// The rewrite's name in precondition items.
pub(crate) const NAME: &str = "echo";

const METHOD: Method = Method { name: NAME, carries: Carries::Facts { once: true }, check_precondition };

/// Splits off a part that receives only the crossing facts, and responses to its own messages.
pub fn echo(p: &Protocol, cut: &Cut) -> Outcome {
    METHOD.split(p, cut)
}

fn check_precondition(s: &Sides<'_>, cone: &Cone, _: &Cut) -> Result<Established, Violation> {
    let rules = analysis::key_preserving_rules(s, cone);
    let event = event(s, &rules)?;
    if let Some(place) = analysis::find_lookup(s, &rules) {
        return Err(Violation::new("key", place, "a look-up cannot be shown to stay within the key")
            .here("looked up here")
            .help("join with an atom instead"));
    }
    for id in &rules {
        if s.rule(*id).head.relation().is_some_and(|h| s.relation(h).kind.is_machine_input()) {
            return Err(Violation::new(
                "machine",
                s.rule(*id).place,
                "a state machine processes all keys in a single order",
            )
            .here("fed here")
            .help("keep the state machine in the part that stays"));
        }
    }
    // The key consists of every column that all of the part's rules preserve.
    let columns = s.relation(event).columns.len();
    let without_collision =
        |positions: analysis::KeyPositions| match analysis::key_collision(s, event, &positions) {
            None => Ok(positions),
            Some(violation) => Err(violation),
        };
    let column = |c| analysis::key_positions(s, cone, event, c).and_then(without_collision);
    let found: Vec<Result<_, Violation>> = (0..columns).map(column).collect();
    let key: Vec<usize> = (0..columns).filter(|c| found[*c].is_ok()).collect();
    if key.is_empty() {
        return Err(found.into_iter().next().and_then(Result::err).unwrap_or_else(|| {
            Violation::new("key", s.relation(event).place, format!("`{}` has no columns", s.name(event)))
                .help("give it a key")
        }));
    }
    let positions: Vec<_> = found.into_iter().flatten().collect();
    if let Some(id) = rules.iter().find(|id| !analysis::groups_by_key(s, &positions, **id)) {
        return Err(Violation::new("key", s.rule(*id).place, "this aggregates over several keys at once")
            .here("facts of two keys may arrive here in one tick, although the original has them in two")
            .help("let the head carry the key"));
    }
    let mut echoed = BTreeSet::new();
    for id in &rules {
        for m in s.reads(*id) {
            if cone.relations.contains(&m.rel) {
                continue;
            }
            if s.relation(m.rel).kind != RelationKind::Message {
                return Err(Violation::new(
                    "echo",
                    m.place,
                    format!("`{}` is not derived from the event that crosses the split", s.name(m.rel)),
                )
                .here("read by the part")
                .label(s.rule(*id).place, "in this rule")
                .help("read it in the part that stays, or make it a message that responds to the new part"));
            }
            if echoed.insert(m.rel) {
                analysis::check_echo(s, cone, m.rel, &positions)
                    .map_err(|why| why.label(m.place, format!("`{}` is read here", s.name(m.rel))))?;
            }
        }
    }
    // Such a read only delays the timer, but its expressions could be evaluated on inputs that precede the fact.
    for timer in &cone.relations {
        let RelationKind::Timer(Timer { rows, .. }) = &s.relation(*timer).kind else { continue };
        if let Some(m) = s.timer_reads(*timer).into_iter().find(|m| !cone.relations.contains(&m.rel))
            && crate::analysis::walk::body_exprs(rows).into_iter().any(may_stop)
        {
            return Err(Violation::new(
                "echo",
                m.place,
                format!("`{}` is not derived from the event that crosses the split", s.name(m.rel)),
            )
            .here("read by a timer of the part, which may panic")
            .help("make the timer wait for a row that the event writes"));
        }
    }
    forgets(s, cone, event)?;
    is_idle(s, cone)?;
    let names: Vec<String> = key.iter().map(|c| s.relation(event).columns[*c].name.clone()).collect();
    let mut established = Established { pure: rules.clone(), ..Established::default() };
    established.assumptions.extend(timer_assumptions(s.p, &rules));
    established.assumptions.push(Assumption::Key {
        relation: s.name(event).to_string(),
        columns: names.clone(),
        once: true,
        because: "the part starts its work for a key only once, across all instances and incarnations".into(),
    });
    let echoed: Vec<&str> = echoed.into_iter().map(|r| s.name(r)).collect();
    let heard = if echoed.is_empty() { "no messages".into() } else { echoed.join(", ") };
    established.record("event", format!("only `{}` crosses the split", s.name(event)), &rules);
    established.record(
        "key",
        format!("every rule of the part concerns a single ({})", names.join(", ")),
        &rules,
    );
    established.record(
        "echo",
        format!("the part receives only responses to its own messages: {heard}"),
        &rules,
    );
    Ok(established)
}

/// The one event that crosses.
fn event(s: &Sides<'_>, rules: &[RuleId]) -> Result<RelId, Violation> {
    let read: Vec<_> = s
        .crossings
        .iter()
        .filter(|c| !c.timers.is_empty() || c.rules.iter().any(|r| rules.contains(r)))
        .collect();
    for c in &read {
        if c.kind != CrossingKind::Event {
            return Err(Violation::new(
                "event",
                c.place,
                format!("`{}` crosses the split as state", s.name(c.rel)),
            )
            .here("read here")
            .help("send an event across the split, once for each key"));
        }
    }
    match read[..] {
        [one] => Ok(one.rel),
        [] => Err(Violation::new("event", s.p.role(s.role).place, "nothing crosses the split")
            .help("use the independent rewrite to split off a part that shares nothing")),
        [first, second, ..] => {
            Err(Violation::new("event", second.place, "two events cross the split, and may be reordered")
                .here("the second")
                .label(first.place, "the first")
                .help("start each key with a single event"))
        }
    }
}

/// Checks that a key is idle until its fact has crossed: no timer fires, and no `forget` acts on a missing row.
fn is_idle(s: &Sides<'_>, cone: &Cone) -> Result<(), Violation> {
    let forgets = |id: &RuleId| matches!(s.rule(*id).head, Head::Delete { forget: true, .. });
    let acts = |rel: &&RelId| {
        matches!(s.relation(**rel).kind, RelationKind::Timer(_))
            || crate::analysis::walk::readers(s.p, **rel).iter().any(forgets)
    };
    let Some(rel) = analysis::active_before_crossing(s, cone).iter().find(acts).copied() else {
        return Ok(());
    };
    let message =
        format!("`{}` may have a row for a key before that key's event has crossed the split", s.name(rel));
    Err(Violation::new("echo", s.relation(rel).place, message)
        .here("it does not depend on any row that the event writes")
        .help("make it read a row that only the event writes"))
}

/// Checks that each `forget` rule has one event, and neither negates nor reads the exact state of the other part.
fn forgets(s: &Sides<'_>, cone: &Cone, event: RelId) -> Result<(), Violation> {
    // The rule's event may have come after the fact's whole macro-step, yet be taken in the first tick of that step.
    let meets = |id: &RuleId| match s.rule(*id).head {
        Head::Delete { forget: true, rel, .. } => cone.rules.contains(id) || cone.relations.contains(&rel),
        _ => false,
    };
    if let Some(id) = s.rules_on(cone::down(s)).find(meets)
        && let Some(longer) = analysis::second_tick_rule(s, cone, event)
    {
        let message =
            format!("this may delete rows while the effects of `{}` are still in progress", s.name(event));
        return Err(Violation::new("echo", s.rule(id).place, message)
            .label(s.rule(longer).place, "they continue in the next tick")
            .help("make the event write with `<=` only"));
    }
    for id in cone.rules.union(&cone.timed) {
        let rule = s.rule(*id);
        if !matches!(rule.head, Head::Delete { forget: true, .. }) {
            continue;
        }
        cone::forgets_early(s, cone, *id, "key")?;
        let crossing = s.crossings.iter().filter(|c| c.to == cone::down(s) && c.rules.contains(id));
        let mut seen = 0;
        for c in crossing {
            seen += 1;
            if c.kind == CrossingKind::Level || seen > 1 {
                return Err(Violation::new(
                    "event",
                    c.place,
                    "a `forget` rule may read one event from the other part, and none of its state",
                )
                .here("read here")
                .label(rule.place, "in this rule")
                .help("do the join in the part that sends the event"));
            }
        }
    }
    Ok(())
}
