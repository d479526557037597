//! Analyses for the echo rewrite: the key of a crossing fact, and the messages that only respond to that fact.
//!
//! A *key column* of the crossing event is a column whose value appears unchanged in every atom and every local head of
//! the cone's rules. An *echo* is a message that is only triggered by a message with the same key that the cone sends,
//! or by another echo. So an echo cannot arrive before the fact that caused it has crossed.

use super::against::Violation;
use super::cone::Cone;
use super::sides::{Sides, local_head};
use super::walk::{self, Form};
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{Head, Literal, Pattern, Place, RelId, RelationKind, RuleId, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The position of one key column in each relation of the cone, in echoes, and in the messages that the cone sends.
pub type Places = BTreeMap<RelId, usize>;

/// An atom or head, with the variable in each column that has one.
struct Seen {
    rel: RelId,
    args: Vec<Option<String>>,
    place: Place,
}

/// The rules that must preserve the key: those of the cone, and those that write its relations, which could otherwise
/// change a key's state before its fact has crossed. `forget` rules are exempt.
pub fn bound_rules(s: &Sides<'_>, cone: &Cone) -> Vec<RuleId> {
    let forgets = |id: &RuleId| matches!(s.rule(*id).head, Head::Delete { forget: true, .. });
    let writes = |id: &RuleId| local_head(s.p, s.rule(*id)).is_some_and(|h| cone.relations.contains(&h));
    let inside = |id: &RuleId| cone.rules.contains(id) || cone.timed.contains(id) || writes(id);
    s.rules_on(super::cone::down(s)).filter(|id| inside(id) && !forgets(id)).collect()
}

/// Follows a column of the crossing event through the cone.
pub fn column(s: &Sides<'_>, cone: &Cone, event: RelId, column: usize) -> Result<Places, Violation> {
    let rules = bound_rules(s, cone);
    let mut at = Places::from([(event, column)]);
    let name = &s.relation(event).columns[column].name;
    let lost = |place: Place, what: String| {
        Violation::new(
            "key",
            place,
            format!("`{name}` of `{}` is not a common key of the part's rules", s.name(event)),
        )
        .here(what)
        .help("put the key into every relation that the part keeps or reads")
    };
    let mut open: BTreeSet<RuleId> = rules.iter().copied().collect();
    let mut timers: BTreeSet<RelId> = cone
        .relations
        .iter()
        .copied()
        .filter(|r| matches!(s.relation(*r).kind, RelationKind::Timer(_)) && *r != event)
        .collect();
    loop {
        let before = (open.len(), timers.len());
        for id in open.clone() {
            let rule = s.rule(id);
            let seen = seen(s, walk::mentions(rule));
            let head = written(s, id);
            let Some(v) = known(&seen, &at).or_else(|| known(head.as_slice(), &at)) else { continue };
            for one in &seen {
                settle(&mut at, one.rel, &one.args, &v)
                    .ok_or_else(|| lost(one.place, format!("`{v}` is not read here")))?;
            }
            if let Some(one) = &head {
                settle(&mut at, one.rel, &one.args, &v)
                    .ok_or_else(|| lost(rule.place, format!("`{v}` is not written here")))?;
            }
            open.remove(&id);
        }
        for timer in timers.clone() {
            let relation = s.relation(timer);
            let mut seen = seen(s, walk::timer_mentions(s.p, timer));
            let columns = relation.columns.iter().map(|c| Some(c.name.clone())).collect();
            seen.push(Seen { rel: timer, args: columns, place: relation.place });
            let Some(v) = known(&seen, &at) else { continue };
            for one in &seen {
                settle(&mut at, one.rel, &one.args, &v)
                    .ok_or_else(|| lost(one.place, format!("`{v}` is not among the timer's columns")))?;
            }
            timers.remove(&timer);
        }
        if open.is_empty() && timers.is_empty() {
            // Check all rules again, with the positions that were found later.
            return again(s, &rules, at, lost);
        }
        if before == (open.len(), timers.len()) {
            let place = open.first().map_or_else(
                || s.relation(*timers.first().expect("one is open")).place,
                |id| s.rule(*id).place,
            );
            return Err(lost(place, "nothing here determines the key".into()));
        }
    }
}

fn again(
    s: &Sides<'_>,
    rules: &[RuleId],
    mut at: Places,
    lost: impl Fn(Place, String) -> Violation,
) -> Result<Places, Violation> {
    for id in rules {
        let seen = seen(s, walk::mentions(s.rule(*id)));
        let head = written(s, *id);
        let v = known(&seen, &at).or_else(|| known(head.as_slice(), &at)).expect("every rule was settled");
        for one in &seen {
            settle(&mut at, one.rel, &one.args, &v)
                .ok_or_else(|| lost(one.place, format!("`{v}` is not read here")))?;
        }
    }
    Ok(at)
}

/// Finds a relation in which facts of two keys could conflict, because its own key does not include the key column.
pub fn meets(s: &Sides<'_>, event: RelId, at: &Places) -> Option<Violation> {
    let beside = |(rel, column): &(&RelId, &usize)| {
        **rel != event && s.relation(**rel).key.is_some_and(|key| **column >= key)
    };
    let (rel, column) = at.iter().find(beside)?;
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
fn written(s: &Sides<'_>, id: RuleId) -> Option<Seen> {
    let rule = s.rule(id);
    let args = match &rule.head {
        Head::Delete { args, .. } => args.iter().map(|e| e.as_ref().and_then(|e| e.var.clone())).collect(),
        head => head_exprs(head).iter().map(|e| e.var.clone()).collect(),
    };
    local_head(s.p, rule).map(|rel| Seen { rel, args, place: rule.place })
}

fn known(seen: &[Seen], at: &Places) -> Option<String> {
    seen.iter().find_map(|one| one.args.get(*at.get(&one.rel)?)?.clone())
}

fn settle(at: &mut Places, rel: RelId, args: &[Option<String>], v: &str) -> Option<()> {
    let is = |i: &usize| args.get(*i).is_some_and(|a| a.as_deref() == Some(v));
    match at.get(&rel) {
        Some(i) => is(i).then_some(()),
        None => {
            let i = (0..args.len()).find(is)?;
            at.insert(rel, i);
            Some(())
        }
    }
}

fn seen(s: &Sides<'_>, mentions: Vec<walk::Mention<'_>>) -> Vec<Seen> {
    let of = |m: &walk::Mention<'_>| -> Vec<Option<String>> {
        let atom = m.atom.map(|a| &a.args[..]).unwrap_or_default();
        let var = |p: &Pattern| if let Pattern::Var(v) = p { Some(v.name.clone()) } else { None };
        atom.iter().map(var).collect()
    };
    let moving = mentions.into_iter().filter(|m| !s.is_static(m.rel));
    moving.map(|m| Seen { rel: m.rel, args: of(&m), place: m.place }).collect()
}

/// The relations of the cone that may have rows for a key before its fact has crossed. Messages do not count: they must be echoes.
pub fn active_before_crossing(s: &Sides<'_>, cone: &Cone) -> BTreeSet<RelId> {
    let mut found = BTreeSet::new();
    loop {
        let waits = |reads: Vec<walk::Mention<'_>>| {
            reads.iter().filter(|m| matches!(m.form, Form::Atom { negated: false, .. })).any(|m| {
                cone.relations.contains(&m.rel) && !found.contains(&m.rel)
                    || s.relation(m.rel).kind == RelationKind::Message
            })
        };
        let stirs = |rel: &&RelId| match s.relation(**rel).kind {
            _ if found.contains(*rel) || s.side(**rel) != Some(super::cone::down(s)) => false,
            RelationKind::Var(_) => true,
            RelationKind::Timer(_) => !waits(s.timer_reads(**rel)),
            _ => walk::writers(s.p, **rel)
                .into_iter()
                .any(|id| !matches!(s.rule(id).head, Head::Delete { .. }) && !waits(s.reads(id))),
        };
        match cone.relations.iter().find(stirs) {
            Some(rel) => found.insert(*rel),
            None => return found,
        };
    }
}

/// A rule that may give the crossing fact's macro-step a second tick. Echoes and timers come after that step.
pub fn prolongs(s: &Sides<'_>, cone: &Cone, event: RelId) -> Option<RuleId> {
    let mut found = active_before_crossing(s, cone);
    found.insert(event);
    let rules = bound_rules(s, cone);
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
pub fn lookup(s: &Sides<'_>, rules: &[RuleId]) -> Option<Place> {
    let all = rules.iter().flat_map(|id| walk::mentions(s.rule(*id)));
    all.filter(|m| m.form == Form::Lookup && !s.is_static(m.rel)).map(|m| m.place).next()
}

/// Checks that a message is an echo. `keys` has the positions of each key column.
pub fn echoes(s: &Sides<'_>, cone: &Cone, message: RelId, keys: &[Places]) -> Result<(), Violation> {
    fn go(
        s: &Sides<'_>,
        cone: &Cone,
        message: RelId,
        at: &[usize],
        keys: &[Places],
        seen: &mut BTreeSet<(RelId, Vec<usize>)>,
        top: RelId,
    ) -> Result<(), Violation> {
        // No rule sends a call's result or a `gone` notice, so they may arrive without any trigger.
        if s.relation(message).call.is_some() {
            let text = format!("`{}` may arrive before the message that it responds to", s.name(message));
            return Err(Violation::new("echo", s.relation(message).place, text)
                .here("it is an external input")
                .help("read it in the part that stays"));
        }
        if !seen.insert((message, at.to_vec())) {
            return Ok(());
        }
        for id in walk::writers(s.p, message) {
            let rule = s.rule(id);
            let Head::Send { args, .. } = &rule.head else { continue };
            let mut why = Violation::new(
                "echo",
                rule.place,
                format!("`{}` may arrive before the message that it responds to", s.name(top)),
            )
            .here("sent without a preceding message with the same key")
            .help("trigger it with a message that the part sends with this key");
            if message != top {
                why = why.label(s.relation(top).place, format!("through `{}`", s.name(message)));
            }
            let vars: Option<Vec<&String>> = at.iter().map(|i| args[*i].var.as_ref()).collect();
            let Some(vars) = vars else { return Err(why) };
            if cone.rules.contains(&id) || cone.timed.contains(&id) {
                // The part sends the initial message, which must carry the key itself in these columns.
                let read = self::seen(s, walk::mentions(rule));
                if keys.iter().zip(&vars).all(|(key, v)| known(&read, key).as_ref() == Some(*v)) {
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
            let fits = triggers.any(|t| {
                let place =
                    |v: &&String| t.args.iter().position(|p| matches!(p, Pattern::Var(w) if w.name == **v));
                let Some(places) = vars.iter().map(place).collect::<Option<Vec<usize>>>() else {
                    return false;
                };
                // Discard the hypotheses of a branch that fails.
                let mut further = seen.clone();
                let found = go(s, cone, t.rel, &places, keys, &mut further, top).is_ok();
                if found {
                    *seen = further;
                }
                found
            });
            if !fits {
                return Err(why);
            }
        }
        Ok(())
    }
    let at: Option<Vec<usize>> = keys.iter().map(|k| k.get(&message).copied()).collect();
    let Some(at) = at else {
        let place = s.relation(message).place;
        return Err(Violation::new("echo", place, format!("`{}` does not carry the key", s.name(message)))
            .help("add the key's columns"));
    };
    go(s, cone, message, &at, keys, &mut BTreeSet::new(), message)
}

/// Whether a rule that aggregates groups by the key.
pub fn groups(s: &Sides<'_>, keys: &[Places], id: RuleId) -> bool {
    let rule = s.rule(id);
    if !walk::aggregates(rule) {
        return true;
    }
    let seen = seen(s, walk::mentions(rule));
    let args = head_exprs(&rule.head);
    keys.iter().all(|at| known(&seen, at).is_some_and(|v| args.iter().any(|e| e.vars.contains(&v))))
}
