//! Decoupling by echoes: the part hears, besides what crosses, only answers to it.
//!
//! A collector that counts votes only for what is open joins own events with a state that crosses. That is right if the
//! votes answer what the crossing fact has caused.
//!
//! **Precondition**, beside what every cut owes ([`crate::obligations`]):
//!
//! | item | asks |
//! |---|---|
//! | `independent` | what stays reads nothing that the part derives |
//! | `event` | one event crosses, and no state (what `forget` rules read aside); its key comes once, ever: assumed |
//! | `key` | columns of the event stand, equal, in every atom and every local head of every rule of the cone, and in what an aggregate groups by; before the `=>` where there is one |
//! | `echo` | what the cone reads beyond itself and its timers are echoes ([`crate::analysis::echo`]); nothing fires or is forgotten before the fact, and where something is forgotten the fact takes one tick |
//! | `machine` | it feeds no machine |
//!
//! **Mechanism.** The event crosses; echoes are redirected to the part. Rules of the cone may delete, negate, replace and
//! count exactly.
//!
//! **Argument.** Until the fact for a key has crossed, nothing under that key reaches the part: in the original it waits
//! in its first state, its timers at rest. So the part's step for the fact may be pulled up to the tick that sent it.
//! From then on both do the same, and different keys never meet.

use crate::analysis::rust::may_stop;
use crate::analysis::{Against, Cone, Sides, Way, cone, echo as echoing};
use crate::cut::Cut;
use crate::decouple::{Carries, Decoupling, Shown};
use crate::obligations::prompt;
use crate::verdict::{Assumption, Outcome};
use anabranch_lang::ir::{Head, Protocol, RelId, RelationKind, RuleId, Timer};
use std::collections::BTreeSet;

/// The rewrite's name in items.
pub const NAME: &str = "echo";

const HOW: Decoupling = Decoupling { name: NAME, carries: Carries::Facts { once: true }, argue };

/// Splits off a part that hears only answers to what crosses to it.
pub fn echo(p: &Protocol, cut: &Cut) -> Outcome {
    HOW.split(p, cut)
}

fn argue(s: &Sides<'_>, cone: &Cone, _: &Cut) -> Result<Shown, Against> {
    let rules = echoing::bound_rules(s, cone);
    let event = event(s, &rules)?;
    if let Some(place) = echoing::lookup(s, &rules) {
        return Err(Against::new("key", place, "a look-up cannot be shown to stay within the key")
            .here("looked up here")
            .help("join with an atom instead"));
    }
    for id in &rules {
        if s.rule(*id).head.relation().is_some_and(|h| s.relation(h).kind.is_machine_input()) {
            return Err(Against::new(
                "machine",
                s.rule(*id).place,
                "a state machine processes all keys in a single order",
            )
            .here("fed here")
            .help("keep the state machine in the part that stays"));
        }
    }
    // Each column that holds everything together is part of the key.
    let columns = s.relation(event).columns.len();
    let apart = |places: echoing::Places| match echoing::meets(s, event, &places) {
        None => Ok(places),
        Some(against) => Err(against),
    };
    let column = |c| echoing::column(s, cone, event, c).and_then(apart);
    let found: Vec<Result<_, Against>> = (0..columns).map(column).collect();
    let key: Vec<usize> = (0..columns).filter(|c| found[*c].is_ok()).collect();
    if key.is_empty() {
        return Err(found.into_iter().next().and_then(Result::err).unwrap_or_else(|| {
            Against::new("key", s.relation(event).place, format!("`{}` has no columns", s.name(event)))
                .help("give it a key")
        }));
    }
    let places: Vec<_> = found.into_iter().flatten().collect();
    if let Some(id) = rules.iter().find(|id| !echoing::groups(s, &places, **id)) {
        return Err(Against::new("key", s.rule(*id).place, "this aggregates over several keys at once")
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
                return Err(Against::new(
                    "echo",
                    m.place,
                    format!("`{}` is not derived from the event that crosses the split", s.name(m.rel)),
                )
                .here("read by the part")
                .label(s.rule(*id).place, "in this rule")
                .help("read it in the part that stays, or make it a message that responds to the new part"));
            }
            if echoed.insert(m.rel) {
                echoing::echoes(s, cone, m.rel, &places)
                    .map_err(|why| why.label(m.place, format!("`{}` is read here", s.name(m.rel))))?;
            }
        }
    }
    // A timer only fires late for it, but its rows would meet what came before the fact.
    for timer in &cone.relations {
        let RelationKind::Timer(Timer { rows, .. }) = &s.relation(*timer).kind else { continue };
        if let Some(m) = s.timer_reads(*timer).into_iter().find(|m| !cone.relations.contains(&m.rel))
            && crate::analysis::walk::body_exprs(rows).into_iter().any(may_stop)
        {
            return Err(Against::new(
                "echo",
                m.place,
                format!("`{}` is not derived from the event that crosses the split", s.name(m.rel)),
            )
            .here("read by a timer of the part, which may panic")
            .help("make the timer wait for a row that the event writes"));
        }
    }
    forgets(s, cone, event)?;
    at_rest(s, cone)?;
    let names: Vec<String> = key.iter().map(|c| s.relation(event).columns[*c].name.clone()).collect();
    let mut shown = Shown { pure: rules.clone(), ..Shown::default() };
    shown.assumptions.extend(prompt(s.p, &rules));
    shown.assumptions.push(Assumption::Key {
        relation: s.name(event).to_string(),
        columns: names.clone(),
        once: true,
        because: "the part starts its work for a key only once, across all instances and incarnations".into(),
    });
    let echoed: Vec<&str> = echoed.into_iter().map(|r| s.name(r)).collect();
    let heard = if echoed.is_empty() { "no messages".into() } else { echoed.join(", ") };
    shown.say("event", format!("only `{}` crosses the split", s.name(event)), &rules);
    shown.say("key", format!("every rule of the part concerns a single ({})", names.join(", ")), &rules);
    shown.say("echo", format!("the part receives only responses to its own messages: {heard}"), &rules);
    Ok(shown)
}

/// The one event that crosses.
fn event(s: &Sides<'_>, rules: &[RuleId]) -> Result<RelId, Against> {
    let read: Vec<_> = s
        .crossings
        .iter()
        .filter(|c| !c.timers.is_empty() || c.rules.iter().any(|r| rules.contains(r)))
        .collect();
    for c in &read {
        if c.way != Way::Event {
            return Err(Against::new(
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
        [] => Err(Against::new("event", s.p.role(s.role).place, "nothing crosses the split")
            .help("use the independent rewrite to split off a part that shares nothing")),
        [first, second, ..] => {
            Err(Against::new("event", second.place, "two events cross the split, and may be reordered")
                .here("the second")
                .label(first.place, "the first")
                .help("start each key with a single event"))
        }
    }
}

/// Until its fact has crossed, nothing happens to a key by itself: no timer fires, and nothing is forgotten for what it lacks.
fn at_rest(s: &Sides<'_>, cone: &Cone) -> Result<(), Against> {
    let forgets = |id: &RuleId| matches!(s.rule(*id).head, Head::Delete { forget: true, .. });
    let acts = |rel: &&RelId| {
        matches!(s.relation(**rel).kind, RelationKind::Timer(_))
            || crate::analysis::walk::readers(s.p, **rel).iter().any(forgets)
    };
    let Some(rel) = echoing::stirring(s, cone).iter().find(acts).copied() else { return Ok(()) };
    let message =
        format!("`{}` may have a row for a key before that key's event has crossed the split", s.name(rel));
    Err(Against::new("echo", s.relation(rel).place, message)
        .here("it does not depend on any row that the event writes")
        .help("make it read a row that only the event writes"))
}

/// `forget` rules: one event, and nothing that is negated or exact from across.
fn forgets(s: &Sides<'_>, cone: &Cone, event: RelId) -> Result<(), Against> {
    // Its event may have come after the fact's whole macro-step, and be taken in the first tick of it.
    let meets = |id: &RuleId| match s.rule(*id).head {
        Head::Delete { forget: true, rel, .. } => cone.rules.contains(id) || cone.relations.contains(&rel),
        _ => false,
    };
    if let Some(id) = s.rules_on(cone::down(s)).find(meets)
        && let Some(longer) = echoing::prolongs(s, cone, event)
    {
        let message =
            format!("this may delete rows while the effects of `{}` are still in progress", s.name(event));
        return Err(Against::new("echo", s.rule(id).place, message)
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
            if c.way == Way::Level || seen > 1 {
                return Err(Against::new(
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
