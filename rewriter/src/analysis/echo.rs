//! The analyses behind the [echo rewrite](mod@crate::echo), which moves rules to a new part although they join an event
//! of the remaining part with messages from other nodes.
//!
//! Take a coordinator that derives `opened(txn)`, sends `prepare(txn)`, and counts each `vote(txn)` of an open
//! transaction. If the sending and the counting move, `opened` becomes a message, and may be late. That is harmless, because
//! no vote for a transaction can exist before the new part has received its `opened`.
//!
//! | term | meaning | in the example |
//! |---|---|---|
//! | crossing event | the one event that is sent to the new part | `opened` |
//! | [cone](Cone) | the new part's rules and relations that depend on the crossing event | sending and counting |
//! | key column | a column of the crossing event whose value is in every atom and local head of the cone's rules | `txn` |
//! | echo | a message that is sent only in response to a message of the cone, or to another echo, with the same key | `vote` |
//!
//! [`key_positions`] follows a key column through the cone, and [`check_echo`] follows a message back to the cone. The other
//! functions find the cases in which two keys could interact, or a key could have state before its event has crossed.

use super::cone::Cone;
use super::sides::{Sides, local_head};
use super::violation::Violation;
use super::walk::{self, Form};
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{Head, Literal, Pattern, Place, RelId, RelationKind, RuleId, Version};
use std::collections::{BTreeMap, BTreeSet};

/// For one key column: its index in each relation that the cone's rules read or write locally, echoes included.
pub(crate) type KeyPositions = BTreeMap<RelId, usize>;

/// A relation as an atom or a head names it. `args` has the variable in each column, or `None` for any other term.
struct Occurrence {
    rel: RelId,
    args: Vec<Option<String>>,
    place: Place,
}

/// The rules that must preserve the key: those of the cone, and those that write its relations, which could otherwise
/// change a key's state before its fact has crossed. `forget` rules are exempt.
pub(crate) fn key_preserving_rules(s: &Sides<'_>, cone: &Cone) -> Vec<RuleId> {
    let forgets = |id: &RuleId| matches!(s.rule(*id).head, Head::Delete { forget: true, .. });
    let writes = |id: &RuleId| local_head(s.p, s.rule(*id)).is_some_and(|h| cone.relations.contains(&h));
    let inside = |id: &RuleId| cone.rules.contains(id) || cone.timed.contains(id) || writes(id);
    s.rules_on(super::cone::down(s)).filter(|id| inside(id) && !forgets(id)).collect()
}

/// Finds the position of a column of the crossing event in every relation of the cone. Fails if a rule or timer does not
/// preserve the column's value.
///
/// If a rule has one relation whose position is known, the variable there is the key. The rule's other relations must
/// have the same variable, which gives their positions.
pub(crate) fn key_positions(
    s: &Sides<'_>,
    cone: &Cone,
    event: RelId,
    column: usize,
) -> Result<KeyPositions, Violation> {
    let rules = key_preserving_rules(s, cone);
    let mut positions = KeyPositions::from([(event, column)]);
    let name = &s.relation(event).columns[column].name;
    let key_lost = |place: Place, what: String| {
        Violation::new(
            "key",
            place,
            format!("`{name}` of `{}` is not a common key of the part's rules", s.name(event)),
        )
        .here(what)
        .help("put the key into every relation that the part keeps or reads")
    };
    let mut pending: BTreeSet<RuleId> = rules.iter().copied().collect();
    let mut timers: BTreeSet<RelId> = cone
        .relations
        .iter()
        .copied()
        .filter(|r| matches!(s.relation(*r).kind, RelationKind::Timer(_)) && *r != event)
        .collect();
    loop {
        let before = (pending.len(), timers.len());
        for id in pending.clone() {
            let rule = s.rule(id);
            let reads = occurrences(s, walk::mentions(rule));
            let head = head_occurrence(s, id);
            let Some(variable) =
                key_variable(&reads, &positions).or_else(|| key_variable(head.as_slice(), &positions))
            else {
                continue;
            };
            for occurrence in &reads {
                record_position(&mut positions, occurrence.rel, &occurrence.args, &variable)
                    .ok_or_else(|| key_lost(occurrence.place, format!("`{variable}` is not read here")))?;
            }
            if let Some(occurrence) = &head {
                record_position(&mut positions, occurrence.rel, &occurrence.args, &variable)
                    .ok_or_else(|| key_lost(rule.place, format!("`{variable}` is not written here")))?;
            }
            pending.remove(&id);
        }
        for timer in timers.clone() {
            let relation = s.relation(timer);
            let mut reads = occurrences(s, walk::timer_mentions(s.p, timer));
            let columns = relation.columns.iter().map(|c| Some(c.name.clone())).collect();
            reads.push(Occurrence { rel: timer, args: columns, place: relation.place });
            let Some(variable) = key_variable(&reads, &positions) else { continue };
            for occurrence in &reads {
                record_position(&mut positions, occurrence.rel, &occurrence.args, &variable).ok_or_else(
                    || key_lost(occurrence.place, format!("`{variable}` is not among the timer's columns")),
                )?;
            }
            timers.remove(&timer);
        }
        if pending.is_empty() && timers.is_empty() {
            return check_reads(s, &rules, positions, key_lost);
        }
        if before == (pending.len(), timers.len()) {
            let place = pending.first().map_or_else(
                || s.relation(*timers.first().expect("one is open")).place,
                |id| s.rule(*id).place,
            );
            return Err(key_lost(place, "nothing here determines the key".into()));
        }
    }
}

/// Checks the atoms of all rules once more, against the complete `positions`.
fn check_reads(
    s: &Sides<'_>,
    rules: &[RuleId],
    mut positions: KeyPositions,
    key_lost: impl Fn(Place, String) -> Violation,
) -> Result<KeyPositions, Violation> {
    for id in rules {
        let reads = occurrences(s, walk::mentions(s.rule(*id)));
        let head = head_occurrence(s, *id);
        let variable = key_variable(&reads, &positions)
            .or_else(|| key_variable(head.as_slice(), &positions))
            .expect("every rule was settled");
        for occurrence in &reads {
            record_position(&mut positions, occurrence.rel, &occurrence.args, &variable)
                .ok_or_else(|| key_lost(occurrence.place, format!("`{variable}` is not read here")))?;
        }
    }
    Ok(positions)
}

/// Finds a relation that has the key column after its `=>`. Facts with two values of the key could conflict there.
pub(crate) fn key_collision(s: &Sides<'_>, event: RelId, positions: &KeyPositions) -> Option<Violation> {
    let is_outside_key = |(rel, column): &(&RelId, &usize)| {
        **rel != event && s.relation(**rel).key.is_some_and(|key| **column >= key)
    };
    let (rel, column) = positions.iter().find(is_outside_key)?;
    let relation = s.relation(*rel);
    let name = &relation.columns[*column].name;
    let message = format!("`{}` has one row for several values of `{name}`", relation.name);
    let why = Violation::new("key", relation.place, message);
    Some(
        why.here(
            "the first and the last value may arrive here in one tick, although the original has them in two",
        )
        .help(format!("put `{name}` before the `=>`")),
    )
}

/// The local head of a rule.
fn head_occurrence(s: &Sides<'_>, id: RuleId) -> Option<Occurrence> {
    let rule = s.rule(id);
    let args = match &rule.head {
        Head::Delete { args, .. } => args.iter().map(|e| e.as_ref().and_then(|e| e.var.clone())).collect(),
        head => head_exprs(head).iter().map(|e| e.var.clone()).collect(),
    };
    local_head(s.p, rule).map(|rel| Occurrence { rel, args, place: rule.place })
}

/// The variable that holds the key, in the first occurrence that has a variable at a known position.
fn key_variable(reads: &[Occurrence], positions: &KeyPositions) -> Option<String> {
    reads.iter().find_map(|occurrence| occurrence.args.get(*positions.get(&occurrence.rel)?)?.clone())
}

/// Records the position of `variable` in a relation. Returns `None` if it is absent, or not at the position that is
/// already known.
fn record_position(
    positions: &mut KeyPositions,
    rel: RelId,
    args: &[Option<String>],
    variable: &str,
) -> Option<()> {
    let is = |i: &usize| args.get(*i).is_some_and(|a| a.as_deref() == Some(variable));
    match positions.get(&rel) {
        Some(i) => is(i).then_some(()),
        None => {
            let i = (0..args.len()).find(is)?;
            positions.insert(rel, i);
            Some(())
        }
    }
}

/// The occurrences for these reads, except those of static relations, which need no key.
fn occurrences(s: &Sides<'_>, mentions: Vec<walk::Mention<'_>>) -> Vec<Occurrence> {
    let of = |m: &walk::Mention<'_>| -> Vec<Option<String>> {
        let atom = m.atom.map(|a| &a.args[..]).unwrap_or_default();
        let var =
            |p: &Pattern| if let Pattern::Var(variable) = p { Some(variable.name.clone()) } else { None };
        atom.iter().map(var).collect()
    };
    let moving = mentions.into_iter().filter(|m| !s.is_static(m.rel));
    moving.map(|m| Occurrence { rel: m.rel, args: of(&m), place: m.place }).collect()
}

/// The relations of the cone that may have rows for a key before its fact has crossed. Messages do not count: they must be echoes.
pub(crate) fn active_before_crossing(s: &Sides<'_>, cone: &Cone) -> BTreeSet<RelId> {
    let mut found = BTreeSet::new();
    loop {
        // Whether a body can match only after the crossing: it needs an echo, or a row that only exists by then.
        let needs_crossing = |reads: Vec<walk::Mention<'_>>| {
            reads.iter().filter(|m| matches!(m.form, Form::Atom { negated: false, .. })).any(|m| {
                cone.relations.contains(&m.rel) && !found.contains(&m.rel)
                    || s.relation(m.rel).kind == RelationKind::Message
            })
        };
        let is_active = |rel: &&RelId| match s.relation(**rel).kind {
            _ if found.contains(*rel) || s.side(**rel) != Some(super::cone::down(s)) => false,
            RelationKind::Var(_) => true,
            RelationKind::Timer(_) => !needs_crossing(s.timer_reads(**rel)),
            _ => walk::writers(s.p, **rel)
                .into_iter()
                .any(|id| !matches!(s.rule(id).head, Head::Delete { .. }) && !needs_crossing(s.reads(id))),
        };
        match cone.relations.iter().find(is_active) {
            Some(rel) => found.insert(*rel),
            None => return found,
        };
    }
}

/// Finds a rule that may run in the tick of the crossing event and defers a write, which takes a second tick. Rules that
/// need an echo or a timer do not count, since they run in a later macro-step.
pub(crate) fn second_tick_rule(s: &Sides<'_>, cone: &Cone, event: RelId) -> Option<RuleId> {
    let mut found = active_before_crossing(s, cone);
    found.insert(event);
    let rules = key_preserving_rules(s, cone);
    loop {
        let runs = |id: &RuleId| {
            let mut positive =
                s.reads(*id).into_iter().filter(|m| matches!(m.form, Form::Atom { negated: false, .. }));
            positive.all(|m| found.contains(&m.rel) || s.is_static(m.rel))
        };
        let running: Vec<RuleId> = rules.iter().copied().filter(runs).collect();
        if let Some(id) =
            running.iter().find(|id| matches!(s.rule(**id).head, Head::Next { .. } | Head::Delete { .. }))
        {
            return Some(*id);
        }
        let before = found.len();
        found.extend(running.iter().filter_map(|id| local_head(s.p, s.rule(*id))));
        if found.len() == before {
            return None;
        }
    }
}

/// Finds a look-up in these rules. The analysis cannot follow a look-up's key, which is an expression.
pub(crate) fn find_lookup(s: &Sides<'_>, rules: &[RuleId]) -> Option<Place> {
    let all = rules.iter().flat_map(|id| walk::mentions(s.rule(*id)));
    all.filter(|m| m.form == Form::Lookup && !s.is_static(m.rel)).map(|m| m.place).next()
}

/// Checks that a message is an echo. `keys` has the positions of each key column.
pub(crate) fn check_echo(
    s: &Sides<'_>,
    cone: &Cone,
    message: RelId,
    keys: &[KeyPositions],
) -> Result<(), Violation> {
    /// Checks that every rule which sends `message` is in the cone, or is triggered by another echo with the same key.
    /// `positions` are the key's columns in `message`, and `echo` is the message that the check started from. Messages may
    /// form a cycle, so those that are being checked are `assumed` to be echoes.
    fn check_senders(
        s: &Sides<'_>,
        cone: &Cone,
        message: RelId,
        positions: &[usize],
        keys: &[KeyPositions],
        assumed: &mut BTreeSet<(RelId, Vec<usize>)>,
        echo: RelId,
    ) -> Result<(), Violation> {
        // No rule sends a call's result or a `gone` notice, so they may arrive without any trigger.
        if s.relation(message).call.is_some() {
            let text = format!("`{}` may arrive before the message that it responds to", s.name(message));
            return Err(Violation::new("echo", s.relation(message).place, text)
                .here("it is an external input")
                .help("read it in the part that stays"));
        }
        if !assumed.insert((message, positions.to_vec())) {
            return Ok(());
        }
        for id in walk::writers(s.p, message) {
            let rule = s.rule(id);
            let Head::Send { args, .. } = &rule.head else { continue };
            let mut why = Violation::new(
                "echo",
                rule.place,
                format!("`{}` may arrive before the message that it responds to", s.name(echo)),
            )
            .here("sent without a preceding message with the same key")
            .help("trigger it with a message that the part sends with this key");
            if message != echo {
                why = why.label(s.relation(echo).place, format!("through `{}`", s.name(message)));
            }
            let vars: Option<Vec<&String>> = positions.iter().map(|i| args[*i].var.as_ref()).collect();
            let Some(vars) = vars else { return Err(why) };
            if cone.rules.contains(&id) || cone.timed.contains(&id) {
                // The part sends the initial message, which must carry the key itself in these columns.
                let read = occurrences(s, walk::mentions(rule));
                if keys
                    .iter()
                    .zip(&vars)
                    .all(|(key, variable)| key_variable(&read, key).as_ref() == Some(*variable))
                {
                    continue;
                }
                return Err(why);
            }
            let mut triggers = rule
                .body
                .iter()
                .filter_map(|l| if let Literal::Atom(a) = l { Some(a) } else { None })
                .filter(|a| {
                    !a.negated && a.version == Version::Now && s.relation(a.rel).kind == RelationKind::Message
                });
            let is_triggered = triggers.any(|t| {
                let place = |variable: &&String| {
                    t.args.iter().position(|p| matches!(p, Pattern::Var(w) if w.name == **variable))
                };
                let Some(places) = vars.iter().map(place).collect::<Option<Vec<usize>>>() else {
                    return false;
                };
                // Discard the hypotheses of a branch that fails.
                let mut hypotheses = assumed.clone();
                let found = check_senders(s, cone, t.rel, &places, keys, &mut hypotheses, echo).is_ok();
                if found {
                    *assumed = hypotheses;
                }
                found
            });
            if !is_triggered {
                return Err(why);
            }
        }
        Ok(())
    }
    let positions: Option<Vec<usize>> = keys.iter().map(|k| k.get(&message).copied()).collect();
    let Some(positions) = positions else {
        let place = s.relation(message).place;
        return Err(Violation::new("echo", place, format!("`{}` does not carry the key", s.name(message)))
            .help("add the key's columns"));
    };
    check_senders(s, cone, message, &positions, keys, &mut BTreeSet::new(), message)
}

/// Whether a rule keeps keys apart: it has no aggregate, or groups by all key columns.
pub(crate) fn groups_by_key(s: &Sides<'_>, keys: &[KeyPositions], id: RuleId) -> bool {
    let rule = s.rule(id);
    if !walk::aggregates(rule) {
        return true;
    }
    let reads = occurrences(s, walk::mentions(rule));
    let args = head_exprs(&rule.head);
    keys.iter().all(|positions| {
        key_variable(&reads, positions)
            .is_some_and(|variable| args.iter().any(|e| e.vars.contains(&variable)))
    })
}
