//! Finds harmless deletions, which only remove rows that can no longer matter. There are two patterns.
//!
//! *Spent*: `r(k, ..) <- new d(k)`, where `d` is an insert-only table of keys, and everything derived from `r` ends in
//! `d`. Once `d(k)` holds, rows of `r` for `k` derive nothing new, whenever they arrive.
//!
//! *Answered*: a view joins `r` with its result, and negates a tombstone. The view's edges send the response, write the
//! tombstone and delete the row of `r`. Each `k` is answered once, in whichever order the two sides of the join arrive.
//!
//! Not supported: a timer that also reads `r`.

use super::accumulate::{Monotonicity, grows, keeps_key};
use super::rust;
use super::sides::Sides;
use super::violation::Violation;
use super::walk::{self, Form};
use crate::verdict::Assumption;
use anabranch_lang::ir::{Atom, Expr, Head, Literal, Pattern, RelId, RelationKind, Rule, RuleId, Version};
use anabranch_lang::keys::{Keys, Span};
use std::collections::{BTreeMap, BTreeSet};

/// Describes a relation whose rows may be deleted harmlessly.
#[derive(Clone, Debug)]
pub(crate) struct Spent {
    /// The table that marks rows as spent or answered.
    pub by: RelId,
    /// The columns of the relation that are the key.
    pub key: Vec<usize>,
    /// The columns of `by` that hold the key, in the same order.
    pub by_key: Vec<usize>,
    /// Whether the order of a key's rows matters, because only the first row is answered.
    pub(crate) is_order_sensitive: bool,
}

/// All harmless deletions of a cut.
#[derive(Clone, Debug, Default)]
pub(crate) struct Forgetting {
    /// The rules that delete.
    pub rules: BTreeSet<RuleId>,
    /// Relations with spent rows.
    pub spent: BTreeMap<RelId, Spent>,
    /// Views that trigger responses. Each of their rows appears once, and later disappears.
    pub answers: BTreeSet<RelId>,
    /// The assumptions that these deletions need.
    pub assumptions: Vec<Assumption>,
    /// Why other deletions are not harmless.
    pub against: BTreeMap<RuleId, Violation>,
}

/// Classifies all deletions from relations of the cone.
pub(crate) fn forgetting(s: &Sides<'_>, cone: &BTreeSet<RelId>) -> Forgetting {
    let mut out = Forgetting::default();
    let deletions: Vec<(RuleId, RelId)> = s
        .rules
        .keys()
        .filter_map(|id| match &s.rule(*id).head {
            Head::Delete { rel, .. } if cone.contains(rel) => Some((*id, *rel)),
            _ => None,
        })
        .collect();
    // Deletions with the same trigger are checked together, since each may read rows that another deletes.
    let candidates: Vec<(RuleId, RelId, RelId)> =
        deletions.iter().filter_map(|(id, rel)| Some((*id, *rel, trigger(s, *id)?.rel))).collect();
    for (id, rel) in &deletions {
        let Some(trigger) = trigger(s, *id) else {
            out.against.insert(
                *id,
                Violation::new(
                    "forgets",
                    s.rule(*id).place,
                    format!("rows of `{}` may be deleted too early", s.name(*rel)),
                )
                .here("a rule may still be waiting for the deleted rows")
                .help("delete when an insert-only table says that the row is spent, or answered"),
            );
            continue;
        };
        let together: BTreeSet<RuleId> =
            candidates.iter().filter(|(_, _, by)| *by == trigger.rel).map(|(id, _, _)| *id).collect();
        let found = if s.relation(trigger.rel).kind == RelationKind::View {
            answered(s, *id, *rel, trigger, &together)
        } else {
            spent(s, *id, *rel, trigger, &together)
        };
        match found {
            Ok((spent, answers, assumptions)) => {
                out.rules.insert(*id);
                out.answers.extend(answers);
                out.assumptions.extend(assumptions);
                out.spent.insert(*rel, spent);
            }
            Err(why) => {
                out.against.insert(*id, why);
            }
        }
    }
    // Each check assumed that the other deletions with the same trigger are harmless.
    for (id, _, by) in &candidates {
        let mut others = candidates.iter().filter(|(_, _, other)| other == by);
        if let Some(why) = others.find_map(|(other, ..)| out.against.get(other)).cloned()
            && out.rules.remove(id)
        {
            out.against.insert(*id, why);
            out.answers.remove(by);
        }
    }
    out
}

/// The `new d(..)` of a deletion that reads nothing else but the row itself.
fn trigger<'p>(s: &Sides<'p>, id: RuleId) -> Option<&'p Atom> {
    let rule = s.rule(id);
    let rel = rule.head.relation()?;
    let mut found = None;
    for literal in &rule.body {
        match literal {
            Literal::Atom(a) if a.version == Version::New && !a.negated && found.is_none() => found = Some(a),
            Literal::Atom(a) if a.rel == rel && a.version == Version::Now && !a.negated => {}
            Literal::Atom(a) if s.is_static(a.rel) => {}
            _ => return None,
        }
    }
    found
}

fn var(pattern: &Pattern) -> Option<&str> {
    match pattern {
        Pattern::Var(v) => Some(&v.name),
        _ => None,
    }
}

/// The columns of the deleted relation that the trigger fixes, and the matching columns of the trigger. The deletion
/// must match any value in the other columns.
fn key_of(s: &Sides<'_>, id: RuleId, trigger: &Atom) -> Result<(Vec<usize>, Vec<usize>), Violation> {
    let rule = s.rule(id);
    let Head::Delete { rel, args, .. } = &rule.head else { unreachable!("a deletion") };
    let own = rule.body.iter().find_map(|l| match l {
        Literal::Atom(a) if a.rel == *rel && a.version == Version::Now => Some(a),
        _ => None,
    });
    let (mut key, mut by_key) = (Vec::new(), Vec::new());
    let imprecise = |e: &Expr| {
        Violation::new(
            "forgets",
            e.place,
            format!("this deletes only some of the rows of `{}` under its key", s.name(*rel)),
        )
        .here("not a variable of the key")
        .label(rule.place, "in this rule")
        .help("delete all rows under the key: `_` in the other columns")
    };
    for (i, arg) in args.iter().enumerate() {
        let Some(e) = arg else { continue };
        let Some(name) = &e.var else { return Err(imprecise(e)) };
        match trigger.args.iter().position(|p| var(p) == Some(name)) {
            Some(j) => {
                key.push(i);
                by_key.push(j);
            }
            // Bound by the deleted row itself, so it matches any value.
            None if own.is_some_and(|a| var(&a.args[i]) == Some(name)) => {}
            None => return Err(imprecise(e)),
        }
    }
    if key.is_empty() {
        return Err(Violation::new(
            "forgets",
            rule.place,
            format!(
                "this deletes rows of `{}` that have no key in common with `{}`",
                s.name(*rel),
                s.name(trigger.rel)
            ),
        )
        .here("deleted here")
        .help("join them on the key"));
    }
    Ok((key, by_key))
}

fn assume(s: &Sides<'_>, rel: RelId, key: &[usize], because: &str, out: &mut Vec<Assumption>) {
    let relation = s.relation(rel);
    // No assumption is needed if a key provably has one row ever: in an insert-only table with that key, or because a
    // request determines the row.
    if !Keys::of(s.p).keyed(rel, key, Span::Incarnation) {
        let columns = key.iter().map(|i| relation.columns[*i].name.clone()).collect();
        out.push(Assumption::Key {
            relation: relation.name.clone(),
            columns,
            once: false,
            because: because.into(),
        });
    }
}

/// Whether a relation can be a tombstone: a set whose rows never change. A lattice column grows, and so changes its
/// rows.
fn stays(s: &Sides<'_>, rel: RelId) -> bool {
    let relation = s.relation(rel);
    relation.is_table() && grows(s.p, rel) && relation.columns.iter().all(|column| column.lattice.is_none())
}

fn apart(s: &Sides<'_>, rel: RelId) -> String {
    format!("`{}` has a key, and rows that the deletion kept apart may conflict on it", s.name(rel))
}

type Found = (Spent, Vec<RelId>, Vec<Assumption>);

fn spent(
    s: &Sides<'_>,
    id: RuleId,
    rel: RelId,
    trigger: &Atom,
    together: &BTreeSet<RuleId>,
) -> Result<Found, Violation> {
    let by = trigger.rel;
    let rule = s.rule(id);
    let not = |place: anabranch_lang::ir::Place, message: String| {
        Violation::new("forgets", place, message)
            .label(rule.place, "deleted here")
            .help("everything derived from it must feed the table that the deletion waits for")
    };
    if !stays(s, by) {
        return Err(not(
            trigger.place,
            format!(
                "`{}` is not permanent, so it cannot record that rows of `{}` are spent",
                s.name(by),
                s.name(rel)
            ),
        ));
    }
    let (key, by_key) = key_of(s, id, trigger)?;
    if (0..s.relation(by).columns.len()).any(|column| !by_key.contains(&column)) {
        let message = format!(
            "`{}` has columns besides the key, and their values depend on which rows arrive first",
            s.name(by)
        );
        return Err(not(trigger.place, message));
    }
    // The position of the key in each relation that is derived from `rel`.
    let mut at: BTreeMap<RelId, Vec<usize>> = BTreeMap::from([(rel, key.clone())]);
    let mut todo = vec![rel];
    let components = anabranch_lang::strata::Dependencies::of(s.p, s.role).strata().components;
    let recursive: Vec<RelId> =
        components.into_iter().filter(|c| c.recursive).flat_map(|c| c.relations).collect();
    let mut growing = Monotonicity::new(s);
    growing.harmless.extend(together);
    while let Some(read) = todo.pop() {
        let counts = walk::writers(s.p, read).iter().any(|writer| walk::aggregates(s.rule(*writer)));
        if s.relation(read).key.is_some()
            && !(counts && s.relation(read).kind == RelationKind::View && keeps_key(s.p, read))
        {
            return Err(not(s.relation(read).place, apart(s, read)));
        }
        if let Some(timer) = walk::timers_on(s.p, read).first() {
            return Err(not(
                s.relation(*timer).place,
                format!("timer `{}` waits for rows of `{}`", s.name(*timer), s.name(read)),
            ));
        }
        for reader in walk::readers(s.p, read) {
            let rule = s.rule(reader);
            if matches!(rule.head, Head::Delete { .. }) && together.contains(&reader) {
                continue;
            }
            let to = match &rule.head {
                Head::Now { rel: to, .. } | Head::Next { rel: to, .. } if *to == by => *to,
                Head::Now { rel: to, .. } if s.relation(*to).kind == RelationKind::View => *to,
                _ => {
                    return Err(not(
                        rule.place,
                        format!("`{}` is also read for something other than `{}`", s.name(rel), s.name(by)),
                    ));
                }
            };
            // After the split, this rule may join rows that the deletion kept apart, or that the tombstone excluded.
            if let Some(e) = walk::exprs(rule).into_iter().find(|e| rust::may_stop(e)) {
                return Err(not(
                    e.place,
                    "this may panic, or not terminate, for rows that the deletion kept apart".into(),
                ));
            }
            if recursive.contains(&to) {
                return Err(not(
                    rule.place,
                    "this recursion may not terminate for rows that the deletion kept apart".into(),
                ));
            }
            let places = carried(rule, read, &at[&read]).ok_or_else(|| {
                not(rule.place, format!("this rule does not carry the key of `{}`", s.name(rel)))
            })?;
            for m in walk::mentions(rule) {
                if m.rel != read && !at.contains_key(&m.rel) && !s.is_static(m.rel) {
                    growing
                        .relation(m.rel)
                        .map_err(|why| why.label(rule.place, "read together with the deleted rows"))?;
                }
            }
            match at.get(&to) {
                Some(known) if *known != places => {
                    return Err(not(
                        rule.place,
                        format!("the key is in different columns of `{}` here", s.name(to)),
                    ));
                }
                Some(_) => {}
                None => {
                    at.insert(to, places);
                    if to != by {
                        todo.push(to);
                    }
                }
            }
        }
    }
    if at.get(&by).is_some_and(|places| *places != by_key) {
        return Err(not(trigger.place, format!("`{}` is reached under another key", s.name(by))));
    }
    Ok((Spent { by, key, by_key, is_order_sensitive: false }, Vec::new(), Vec::new()))
}

/// The positions in the head at which the key columns of `read` appear unchanged.
fn carried(rule: &Rule, read: RelId, key: &[usize]) -> Option<Vec<usize>> {
    let (Head::Now { args, .. } | Head::Next { args, .. }) = &rule.head else { return None };
    let atoms: Vec<&Atom> = walk::body_mentions(&rule.body)
        .into_iter()
        .filter(|m| m.rel == read)
        .map(|m| m.atom)
        .collect::<Option<_>>()?;
    let first = atoms.first()?;
    // An edge may be the trigger that writes the table of spent keys.
    let plain = |a: &&Atom| {
        !a.negated && (a.version == Version::Now || (a.version == Version::New && atoms.len() == 1))
    };
    if !atoms.iter().all(plain) {
        return None;
    }
    let names: Vec<&str> = key.iter().map(|k| var(&first.args[*k])).collect::<Option<_>>()?;
    let same = atoms.iter().all(|a| key.iter().zip(&names).all(|(k, n)| var(&a.args[*k]) == Some(n)));
    same.then(|| {
        names
            .iter()
            .map(|n| args.iter().position(|e| e.var.as_deref() == Some(n)))
            .collect::<Option<Vec<usize>>>()
    })?
}

fn answered(
    s: &Sides<'_>,
    id: RuleId,
    rel: RelId,
    trigger: &Atom,
    together: &BTreeSet<RuleId>,
) -> Result<Found, Violation> {
    let view = trigger.rel;
    let rule = s.rule(id);
    let not = |place: anabranch_lang::ir::Place, message: String| {
        Violation::new("forgets", place, message).label(rule.place, "deleted here").help(
            "answer through a view that joins the request with its result and negates a tombstone; write the tombstone with the response",
        )
    };
    let rules = walk::writers(s.p, view);
    let [joins] = rules[..] else {
        return Err(not(trigger.place, format!("`{}` has several rules", s.name(view))));
    };
    let join = s.rule(joins);
    let Head::Now { args, .. } = &join.head else { return Err(not(join.place, "this is not a view".into())) };
    // The tombstone.
    let negated: Vec<&Atom> = join
        .body
        .iter()
        .filter_map(|l| if let Literal::Atom(a) = l { Some(a) } else { None })
        .filter(|a| a.negated)
        .collect();
    let [tomb] = negated[..] else {
        return Err(not(
            join.place,
            format!("`{}` has no tombstone: a response may be sent twice, or be lost", s.name(view)),
        ));
    };
    let done = tomb.rel;
    if !stays(s, done) {
        return Err(not(tomb.place, format!("`{}` is not permanent", s.name(done))));
    }
    let names: Option<Vec<&str>> = tomb.args.iter().map(var).collect();
    let Some(names) = names.filter(|n| !n.is_empty()) else {
        return Err(not(tomb.place, format!("the columns of `{}` are not the key", s.name(done))));
    };
    // Only the view's edge may write the tombstone, with the key of the view's row.
    let column = |name: &str| args.iter().position(|e| e.var.as_deref() == Some(name));
    let view_key: Option<Vec<usize>> = names.iter().map(|n| column(n)).collect();
    let Some(view_key) = view_key else {
        return Err(not(join.place, format!("`{}` does not determine the key", s.name(view))));
    };
    let mut raised = false;
    for writer in walk::writers(s.p, done) {
        let w = s.rule(writer);
        let right = match (&w.head, &w.body[..]) {
            (Head::Next { args, .. }, [Literal::Atom(a)])
                if a.rel == view && a.version == Version::New && !a.negated =>
            {
                let mut seen = BTreeSet::new();
                let any = |x: &Pattern| {
                    matches!(x, Pattern::Wild(_)) || var(x).is_some_and(|v| seen.insert(v.to_owned()))
                };
                a.args.iter().all(any)
                    && !w.on.is_some_and(|(block, _)| crate::obligations::all_or_nothing(s.p, block))
                    && args.len() == view_key.len()
                    && args
                        .iter()
                        .zip(&view_key)
                        .all(|(e, k)| e.var.is_some() && e.var.as_deref() == var(&a.args[*k]))
            }
            _ => false,
        };
        if !right {
            return Err(not(
                w.place,
                format!("`{}` is also written by something other than the response", s.name(done)),
            ));
        }
        raised = true;
    }
    if !raised {
        return Err(not(tomb.place, format!("no rule writes `{}`", s.name(done))));
    }
    // The view joins on the key, and is the only reader.
    let (mut assumptions, mut own_key) = (Vec::new(), None);
    let (deleted, by_key) = key_of(s, id, trigger)?;
    let imprecise = || not(rule.place, "the deletion does not use the key".into());
    if walk::aggregates(join) {
        return Err(not(join.place, format!("`{}` aggregates what has arrived so far", s.name(view))));
    }
    let several = |l: &Literal| match l {
        Literal::Atom(a) => !a.negated && s.is_static(a.rel),
        l => matches!(l, Literal::For(..)),
    };
    if join.body.iter().any(several) && join.body.iter().any(|l| matches!(l, Literal::If(_))) {
        let why = format!("the rows of `{}` for one key may arrive in different ticks", s.name(view));
        return Err(not(join.place, why));
    }
    for m in walk::mentions(join) {
        let atom = match (m.form, m.atom) {
            (Form::Atom { negated: false, version: Version::Now, .. }, Some(atom)) if !s.is_static(m.rel) => {
                atom
            }
            (_, atom) if atom.is_some_and(|atom| std::ptr::eq(atom, tomb)) || s.is_static(m.rel) => continue,
            _ => return Err(not(m.place, format!("`{}` is not simply joined", s.name(m.rel)))),
        };
        let key: Option<Vec<usize>> =
            names.iter().map(|n| atom.args.iter().position(|p| var(p) == Some(n))).collect();
        let Some(key) = key else {
            return Err(not(atom.place, format!("`{}` is not joined on the key", s.name(m.rel))));
        };
        assume(s, m.rel, &key, &format!("`{}` answers once for each", s.name(view)), &mut assumptions);
        if m.rel != rel {
            continue;
        }
        if !key.iter().zip(&view_key).all(|pair| deleted.iter().zip(&by_key).any(|fixed| fixed == pair)) {
            return Err(imprecise());
        }
        own_key = Some(key);
    }
    // Rows of two responses may coexist, and so may rows that arrive after their response.
    for (rel, columns) in [(rel, own_key.as_ref()), (view, Some(&view_key))] {
        if s.relation(rel)
            .key
            .is_some_and(|length| columns.is_none_or(|all| all.iter().any(|column| *column >= length)))
        {
            return Err(not(s.relation(rel).place, apart(s, rel)));
        }
    }
    // Apart from the tombstone, this is an ordinary join. Its inputs may be deleted with the response, but in no other
    // way.
    let mut growing = Monotonicity::new(s);
    growing.harmless.extend(together);
    let mut halves = join.body.clone();
    halves.retain(|literal| !matches!(literal, Literal::Atom(a) if a.negated));
    growing.body(joins, &halves)?;
    let reads_row = |r: &RuleId| *r != joins && *r != id && !deletes(s.rule(*r), rel);
    if let Some(other) = walk::readers(s.p, rel).into_iter().find(reads_row) {
        return Err(not(
            s.rule(other).place,
            format!("`{}` has readers other than `{}`", s.name(rel), s.name(view)),
        ));
    }
    if let Some(timer) = walk::timers_on(s.p, rel).into_iter().chain(walk::timers_on(s.p, view)).next() {
        return Err(not(
            s.relation(timer).place,
            format!("timer `{}` waits for what is answered", s.name(timer)),
        ));
    }
    for reader in walk::readers(s.p, view) {
        let r = s.rule(reader);
        let edge = walk::mentions(r).into_iter().filter(|m| m.rel == view).all(|m| {
            // Rows appear and disappear, so an edge without the key may fire for each row, or once for several.
            let names_key = m.atom.is_some_and(|atom| {
                view_key.iter().all(|k| matches!(atom.args[*k], Pattern::Var(_) | Pattern::Value(_)))
            });
            names_key && m.form == Form::Atom { version: Version::New, negated: false, joined: false }
        });
        if !edge {
            return Err(not(
                r.place,
                format!("`{0}` is read in a form other than `new {0}(..)` with its key", s.name(view)),
            ));
        }
    }
    if !view_key.iter().all(|k| by_key.contains(k)) {
        return Err(imprecise());
    }
    let done_key = (0..s.relation(done).columns.len()).collect();
    Ok((
        Spent { by: done, key: own_key.unwrap_or(deleted), by_key: done_key, is_order_sensitive: true },
        vec![view],
        assumptions,
    ))
}

fn deletes(rule: &Rule, rel: RelId) -> bool {
    matches!(&rule.head, Head::Delete { rel: r, .. } if *r == rel)
}
