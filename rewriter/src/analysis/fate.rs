//! Decides whether the parts of a split share fate, and which crossing facts are logged.
//!
//! Parts may restart independently if a crash loses no volatile state whose effects the other part would remember. They
//! share fate if any of these holds:
//!
//! - The role has a volatile table, a state machine without durable state, or a call.
//! - A rule reads `start` or `gone`, or records the loss of a disk.
//! - An `after` timer keeps rows that have fired, which fire again after the original restarts.
//! - Both parts continue for further ticks, and the sender's ticks write durable state.
//!
//! Facts that lead to a durable table are logged until they are durable there. If durable and volatile tables are
//! mixed, a logged fact must not be joined with tables that a crash has emptied.
//!
//! Not implemented: the exception for a part without tables whose sender keeps each event until it is fully
//! acknowledged.

use super::sides::{Crossing, CrossingKind, Side, Sides};
use super::violation::Violation;
use super::walk;
use anabranch_lang::ir::{
    AggregateFn, Atom, Call, Column, Expr, Head, Literal, Pattern, Place, Protocol, RelId, RelationKind,
    RoleId, Rule, RuleId, Schedule, Timer, Version,
};
use std::collections::{BTreeMap, BTreeSet};

/// How the parts of a cut must handle crashes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fate {
    /// The parts restart together.
    pub shared: bool,
    /// The reason, as text.
    pub because: String,
    /// Crossings (by number) whose facts are logged.
    pub logged: BTreeSet<usize>,
    /// Crossings of state that are kept in durable tables.
    pub durable: BTreeSet<usize>,
}

impl Fate {
    /// Shared fate, with nothing logged.
    pub fn shared(because: &str) -> Fate {
        Fate { shared: true, because: because.into(), logged: BTreeSet::new(), durable: BTreeSet::new() }
    }
}

/// Decides the fate of the parts.
pub fn fate(s: &Sides<'_>) -> Result<Fate, Violation> {
    let (shared, because) = match lost(s.p, s.role, |r| s.is_static(r)) {
        Some(what) => (true, format!("{what}, so the parts share fate")),
        // Only one part records a lost disk. The other parts must then have lost their disks too, and nothing more.
        None if s.p.role(s.role).replaced.is_some() => (
            true,
            "a rule records the loss of a disk, so the parts share fate and lose their disks together".into(),
        ),
        // The caller makes both ends of a stream share fate.
        None if s.streamed => {
            (false, "a stream restarts with each incarnation, so the parts share fate".into())
        }
        None if s.p.role(s.role).shares_fate => {
            (false, "the role already shares fate, so its parts do too".into())
        }
        None => (
            false,
            "no other part depends on state that a crash loses, so the parts may restart independently"
                .into(),
        ),
    };
    let mut out = Fate { shared, because, logged: BTreeSet::new(), durable: BTreeSet::new() };
    for (n, crossing) in s.crossings.iter().enumerate() {
        if crossing.kind == CrossingKind::Level {
            match durability(s, crossing.rel) {
                Durability::Durable => {
                    new_at_once(s, crossing)?;
                    out.durable.insert(n);
                }
                Durability::Mixed => {
                    return Err(Violation::new(
                        "durable",
                        crossing.place,
                        format!("a crash loses only some rows of `{}`", s.name(crossing.rel)),
                    )
                    .here("it crosses the split as state")
                    .help("derive it from durable tables alone, or from volatile ones alone"));
                }
                Durability::Volatile if !reached(s, crossing).1.is_empty() => {
                    let name = s.name(crossing.rel);
                    let message = format!(
                        "`{name}` feeds a durable table, so it is sent again after a crash that has emptied it"
                    );
                    return Err(Violation::new("durable", crossing.place, message)
                        .here("it crosses the split as state")
                        .help(format!("make `{name}` durable, or let an event cross to the durable table")));
                }
                Durability::Volatile => {}
            }
        }
        if out.durable.contains(&n) || !reached(s, crossing).1.is_empty() {
            out.logged.insert(n);
        }
    }
    for n in &out.logged {
        at_once(s, &s.crossings[*n])?;
    }
    for n in &out.logged {
        unmixed(s, &s.crossings[*n])?;
    }
    for (n, crossing) in s.crossings.iter().enumerate().filter(|_| !s.streamed) {
        let Some((ahead, lasts)) = runs_ahead(s, crossing, &out.logged) else { continue };
        let name = s.name(crossing.rel);
        if out.logged.contains(&n) {
            let message =
                format!("after a crash, the receiver of `{name}` would run a tick that its sender never ran");
            return Err(Violation::new("durable", s.rule(ahead).place, message)
                .here("this happens in a later tick")
                .label(lasts, "and so does this, which the crash prevents")
                .help("write durable state in the first tick, or keep these rules together"));
        }
        if !std::mem::replace(&mut out.shared, true) {
            out.because = format!(
                "both parts continue after the tick in which `{name}` crosses the split, so they share fate"
            );
        }
    }
    Ok(out)
}

/// All parts of a role that share fate lose their disks together. So if a disk may be lost, this refuses a step that
/// adds a part to others that already share fate.
pub(crate) fn keeps_durable_state(before: &Protocol, after: &Protocol) -> Result<(), Violation> {
    let all = || before.roles.iter().zip((0..).map(RoleId));
    let shares = |name: &str| after.roles.iter().any(|role| role.name == name && role.shares_fate);
    for (role, id) in all().filter(|(role, _)| !role.shares_fate && shares(&role.name)) {
        let mut siblings =
            all().filter(|(other, of)| other.shares_fate && before.family(*of) == before.family(id));
        if let Some((other, _)) = siblings.find(|(other, _)| role.replaced.or(other.replaced).is_some()) {
            let message = format!(
                "`{}` would share fate with `{}`, and both would lose their disks together",
                role.name, other.name
            );
            return Err(Violation::new("durable", role.place, message)
                .label(other.place, "shares fate already")
                .help("declare both `shares fate`, and verify that with `--faults all,replace`"));
        }
    }
    Ok(())
}

/// Describes state that a crash of one node of a role loses, and whose effects other nodes would remember: volatile
/// tables and state machines, pending calls and clients, and which rows of `after` timers have fired.
pub fn lost(p: &Protocol, role: RoleId, harmless: impl Fn(RelId) -> bool) -> Option<String> {
    let own = (0..p.relations.len() as u32).map(RelId).filter(|r| p.relation(*r).role == Some(role));
    let own: Vec<RelId> = own.filter(|r| !harmless(*r)).collect();
    let table = |r: &&RelId| {
        let relation = p.relation(**r);
        relation.is_table() && !relation.durable && !relation.ghost
    };
    let once = |r: &&RelId| match &p.relation(**r).kind {
        RelationKind::Timer(t) => matches!(t.schedule, Schedule::After { .. }) && !is_spent(p, **r, t),
        _ => false,
    };
    let machine = p.machines.iter().find(|m| m.role == role && !m.durable);
    let taken = own.iter().find(table).map(|r| format!("`{}` is lost in a crash", p.relation(*r).name));
    let starts = !walk::readers(p, p.role(role).start).is_empty();
    taken
        .or_else(|| Some(format!("state machine `{}` is lost in a crash", machine?.name)))
        .or_else(|| {
            let (request, _) = p.watched().find(|(request, _)| p.relation(*request).role == Some(role))?;
            Some(format!("a crash loses the waiting clients of `{}`", p.relation(request).name))
        })
        .or_else(|| starts.then(|| "a rule reads `start`".to_owned()))
        .or_else(|| {
            let name = &p.relation(*own.iter().find(once)?).name;
            Some(format!("timer `{name}` fires again after a crash (an `every` timer would anyway)"))
        })
        .or_else(|| {
            let call = p.relations.iter().find(|r| r.role == Some(role) && r.call == Some(Call::Made))?;
            Some(format!("a crash aborts all calls of `{}`", call.name))
        })
}

/// Whether a timer's row always disappears when it fires, so that it cannot fire again after a crash. The timer must
/// wait on the rows of one table, a rule must delete the row at every firing, and no rule may keep the row with `<+` or
/// restore it without an event.
fn is_spent(p: &Protocol, rel: RelId, timer: &Timer) -> bool {
    let [Literal::Atom(rows)] = timer.parts().0 else { return false };
    let name = |pattern: &Pattern| match pattern {
        Pattern::Var(v) => Some(v.name.clone()),
        _ => None,
    };
    let deletes = |rule: &&Rule| {
        let (Head::Delete { args, forget: false, .. }, [Literal::Atom(fired), rest @ ..]) =
            (&rule.head, &rule.body[..])
        else {
            return false;
        };
        // For each variable of the rule, the table column whose value it has.
        let mut columns: BTreeMap<String, Option<usize>> = BTreeMap::new();
        let mut matches = |pattern: &Pattern, column: Option<usize>| match name(pattern) {
            Some(v) => columns.insert(v, column).is_none_or(|before| before == column && column.is_some()),
            None => matches!(pattern, Pattern::Wild(_)),
        };
        let column = |of: &Column| rows.args.iter().position(|x| name(x).as_ref() == Some(&of.name));
        let plain = |atom: &Atom, of: RelId| atom.rel == of && !atom.negated && atom.version == Version::Now;
        let always = plain(fired, rel)
            && fired.args.iter().zip(&p.relation(rel).columns).all(|(x, of)| matches(x, column(of)))
            && rest.iter().all(|literal| {
                matches!(literal, Literal::Atom(a) if plain(a, rows.rel) && a.args.iter().enumerate().all(|(i, x)| matches(x, Some(i))))
            });
        let same = |i: usize, e: &Expr| e.var.as_ref().is_some_and(|v| columns.get(v) == Some(&Some(i)));
        always
            && args.iter().enumerate().all(|(i, e)| e.as_ref().is_none_or(|e| same(i, e)))
            && !rule.on.is_some_and(|(block, _)| crate::obligations::all_or_nothing(p, block))
    };
    let writers: Vec<&Rule> = p.rules.iter().filter(|rule| rule.head.relation() == Some(rows.rel)).collect();
    !rows.negated && writers.iter().any(deletes) && !writers.iter().any(|rule| keeps(p, rule))
}

/// Whether a table is empty at the end of each macro-step, like the table of the module `turns`. While it has rows,
/// some of them are new in a view, and a rule deletes these, which causes another tick.
pub(crate) fn drains(p: &Protocol, table: RelId) -> bool {
    let writers = |rel: RelId| walk::writers(p, rel).into_iter().map(|id| &p.rules[id.index()]);
    let deletes = |rule: &Rule| {
        let (mut rule, mut edge) = (rule, false);
        for _ in &p.rules {
            let Some(from) = selects(p, rule) else { return false };
            edge |= from.version == Version::New;
            if from.rel == table {
                return edge;
            }
            let [only] = writers(from.rel).collect::<Vec<_>>()[..] else { return false };
            // A row is new only once and must be deleted then, so only views may omit rows.
            let all = p.relation(from.rel).kind == RelationKind::Event && !walk::aggregates(only);
            if !matches!(only.head, Head::Now { .. })
                || !all && p.relation(from.rel).kind != RelationKind::View
            {
                return false;
            }
            rule = only;
        }
        false
    };
    p.relation(table).kind == RelationKind::Table
        && !writers(table).any(|rule| keeps(p, rule))
        && writers(table).filter(|rule| matches!(rule.head, Head::Delete { forget: false, .. })).any(deletes)
}

/// The atom whose rows a rule copies unchanged: either all rows, or each group's row with the least or greatest value.
fn selects<'p>(p: &Protocol, rule: &'p Rule) -> Option<&'p Atom> {
    let [Literal::Atom(from), rest @ ..] = &rule.body[..] else { return None };
    let is_empty =
        |rel: RelId| p.relation(rel).kind == RelationKind::View && walk::writers(p, rel).is_empty();
    let always = |literal: &Literal| matches!(literal, Literal::Atom(a) if a.negated && is_empty(a.rel));
    let (head, mut seen) = (anabranch_lang::ir::query::head_exprs(&rule.head), BTreeSet::new());
    let same = |(pattern, e): (&'p Pattern, &&Expr)| {
        let extreme =
            walk::aggregate(e).filter(|a| matches!(a.function, AggregateFn::Min | AggregateFn::Max));
        let e = extreme.map_or(*e, |a| &a.args[0]);
        matches!(pattern, Pattern::Var(v) if e.var.as_ref() == Some(&v.name) && seen.insert(&v.name))
    };
    let plain = !from.negated && from.version != Version::Old && rule.on.is_none() && rest.iter().all(always);
    let merges = p.relation(from.rel).columns.iter().any(|column| column.lattice.is_some());
    let whole = head.len() == from.args.len() && head.iter().filter(|e| e.var.is_none()).count() <= 1;
    (plain && !merges && whole && from.args.iter().zip(&head).all(same)).then_some(from)
}

/// Whether a rule can keep a row that is being deleted, or restore it without an event.
fn keeps(p: &Protocol, rule: &Rule) -> bool {
    matches!(rule.head, Head::Next { .. }) || !walk::is_driven(p, rule)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Durability {
    Durable,
    Volatile,
    Mixed,
}

/// The stored relations behind a relation: the relation itself or, for a view, the state that it reads.
pub(crate) fn stored(s: &Sides<'_>, rel: RelId) -> Vec<RelId> {
    let (mut seen, mut todo, mut out) = (BTreeSet::new(), vec![rel], Vec::new());
    while let Some(rel) = todo.pop() {
        if s.is_static(rel) || !seen.insert(rel) {
            continue;
        }
        if s.relation(rel).kind != RelationKind::View {
            out.push(rel);
            continue;
        }
        for id in walk::writers(s.p, rel) {
            todo.extend(walk::mentions(s.rule(id)).iter().map(|m| m.rel));
        }
    }
    out
}

/// Durable state is sent when it is `new`, and rows that survive a crash are not `new`. So this checks that a row is
/// `new` in the tick that makes it durable.
fn new_at_once(s: &Sides<'_>, crossing: &Crossing) -> Result<(), Violation> {
    let writers = stored(s, crossing.rel).into_iter().flat_map(|rel| walk::writers(s.p, rel));
    let Some(defers) = writers.map(|id| s.rule(id)).find(|rule| matches!(rule.head, Head::Next { .. }))
    else {
        return Ok(());
    };
    let message = format!(
        "a crash between two ticks would keep a row of `{}` that was never sent",
        s.name(crossing.rel)
    );
    Err(Violation::new("durable", defers.place, message)
        .here("durable in this tick, but visible only in the next")
        .label(crossing.place, "it crosses the split as state")
        .help("write it with `<=`, or move it together with the rules that read it"))
}

fn durability(s: &Sides<'_>, rel: RelId) -> Durability {
    let lasts = |rel: &RelId| match s.relation(*rel).kind {
        RelationKind::MachineNext(m) => s.p.machines[m.index()].durable,
        _ => s.relation(*rel).durable,
    };
    let stored = stored(s, rel);
    let (durable, lost) = (stored.iter().any(lasts), !stored.iter().all(lasts));
    match (durable, lost) {
        (true, true) => Durability::Mixed,
        (true, false) => Durability::Durable,
        _ => Durability::Volatile,
    }
}

/// The relations that depend on a crossing on the receiving side, and the dependent rules with a durable head.
fn reached(s: &Sides<'_>, crossing: &Crossing) -> (BTreeSet<RelId>, BTreeSet<RuleId>) {
    reached_from(s, crossing.to, crossing.rel)
}

fn reached_from(s: &Sides<'_>, there: Side, from: RelId) -> (BTreeSet<RelId>, BTreeSet<RuleId>) {
    let mut relations = BTreeSet::from([from]);
    let mut durable = BTreeSet::new();
    loop {
        let before = relations.len();
        for id in s.rules_on(there) {
            let rule = s.rule(id);
            if !s.reads(id).iter().any(|m| relations.contains(&m.rel)) {
                continue;
            }
            if super::units::durable_head(s, id).is_some() {
                durable.insert(id);
            }
            relations.extend(walk::changes(s.p, rule));
        }
        for (rel, _) in s.relations.iter().filter(|(_, side)| **side == there) {
            if s.timer_reads(*rel).iter().any(|m| relations.contains(&m.rel)) {
                relations.insert(*rel);
            }
        }
        if before == relations.len() {
            return (relations, durable);
        }
    }
}

/// Finds a rule that a crossing fact triggers in a later tick, and a location where its sender makes something durable
/// in a later tick, by a durable head or a `logged` crossing. A crash between two ticks of the sender prevents only the
/// latter.
fn runs_ahead(s: &Sides<'_>, crossing: &Crossing, logged: &BTreeSet<usize>) -> Option<(RuleId, Place)> {
    let deferred = |rules: &mut dyn Iterator<Item = &RuleId>| -> BTreeSet<RelId> {
        let written = rules.filter_map(|id| match s.rule(*id).head {
            Head::Next { rel, .. } | Head::Delete { rel, forget: false, .. } => Some(rel),
            _ => None,
        });
        written.collect()
    };
    let [there, here] = [crossing.to, crossing.to.other()].map(|side| s.rules_on(side).collect::<Vec<_>>());
    let taken = walk::triggered_by(s.p, &there, BTreeSet::from([crossing.rel]));
    let ahead = walk::triggered_by(s.p, &there, deferred(&mut taken.iter())).into_iter().next()?;
    let mut changed = deferred(&mut here.iter());
    let later = walk::triggered_by(s.p, &here, changed.clone());
    changed.extend(later.iter().flat_map(|id| walk::changes(s.p, s.rule(*id))));
    let writes = later.iter().find(|id| super::units::durable_head(s, **id).is_some());
    let is_late = |other: &&Crossing| {
        let mut joined = other
            .rules
            .iter()
            .flat_map(|id| s.reads(*id))
            .filter(|_| matches!(other.kind, CrossingKind::Join(_)));
        other.to == crossing.to && (changed.contains(&other.rel) || joined.any(|m| changed.contains(&m.rel)))
    };
    let sends = logged.iter().map(|n| &s.crossings[*n]).find(is_late);
    Some((ahead, writes.map(|id| s.rule(*id).place).or(sends.map(|other| other.place))?))
}

/// A logged fact is not resent once the tick that received it is durable. So this checks that its durable effects
/// happen in that tick.
fn at_once(s: &Sides<'_>, crossing: &Crossing) -> Result<(), Violation> {
    let there: Vec<RuleId> = s.rules_on(crossing.to).collect();
    let led = walk::triggered_by(s.p, &there, BTreeSet::from([crossing.rel]));
    let lasts = |id: &RuleId| {
        super::units::durable_head(s, *id).is_some()
            && !matches!(s.rule(*id).head, Head::Delete { forget: true, .. })
    };
    for defers in led.into_iter().map(|id| s.rule(id)) {
        let (Head::Next { rel, .. } | Head::Delete { rel, .. }) = defers.head else { continue };
        if let Some(id) = walk::triggered_by(s.p, &there, BTreeSet::from([rel])).into_iter().find(lasts) {
            let message =
                format!("a crash after the tick that receives `{}` would lose this", s.name(crossing.rel));
            return Err(Violation::new("durable", s.rule(id).place, message)
                .here("durable only with a later tick")
                .label(defers.place, "takes effect in the next tick")
                .help(
                    "write durable state in the tick in which the fact arrives, or do not move these rules",
                ));
        }
    }
    Ok(())
}

/// Checks that the effects of a logged fact involve only durable state.
fn unmixed(s: &Sides<'_>, crossing: &Crossing) -> Result<(), Violation> {
    let (relations, durable) = reached(s, crossing);
    let lost = |rel: RelId| {
        let relation = s.relation(rel);
        !relation.ghost
            && match relation.kind {
                RelationKind::View => durability(s, rel) != Durability::Durable,
                _ => {
                    (relation.is_table() && !relation.durable)
                        || matches!(relation.kind, RelationKind::MachineNext(_))
                }
            }
    };
    let name = s.name(crossing.rel);
    // A rule that leads to a durable head is treated like a rule with that head.
    let leads = |id: &RuleId| {
        let changed = walk::changes(s.p, s.rule(*id))
            .into_iter()
            .filter(|rel| s.relation(*rel).kind != RelationKind::View);
        s.reads(*id).iter().any(|m| relations.contains(&m.rel))
            && (durable.contains(id)
                || changed.into_iter().any(|rel| !reached_from(s, crossing.to, rel).1.is_empty()))
    };
    for id in &s.rules_on(crossing.to).filter(leads).collect::<Vec<_>>() {
        if let Some(m) = s.reads(*id).into_iter().find(|m| lost(m.rel) && m.rel != crossing.rel) {
            return Err(Violation::new(
                "durable",
                m.place,
                format!("`{name}` is sent again after a crash, and `{}` is then empty", s.name(m.rel)),
            )
            .here("lost in a crash")
            .label(s.rule(*id).place, "this rule leads to a durable table")
            .help(format!("make `{}` durable", s.name(m.rel))));
        }
    }
    // A crash drops all messages in flight between nodes that share fate.
    let shares_fate = |role: RoleId| s.p.role(role).shares_fate && s.p.family(role) == s.p.family(s.role);
    let to_sibling = |id: &RuleId| {
        matches!(s.rule(*id).head, Head::Send { rel, .. } if s.relation(rel).role.is_some_and(shares_fate))
            && s.reads(*id).iter().any(|m| relations.contains(&m.rel))
    };
    if let Some(id) = s.rules_on(crossing.to).find(to_sibling).filter(|_| shares_fate(s.role)) {
        let message = format!("`{name}` is sent again after a crash that would have dropped this message");
        return Err(Violation::new("durable", s.rule(id).place, message)
            .here("its receiver shares fate with the sender")
            .help("keep this rule in the part that stays"));
    }
    let written = relations.iter().find(|r| **r != crossing.rel && s.relation(**r).is_table() && lost(**r));
    // A row that was derived from volatile rows before the crash would be `new` again after it.
    let view = relations.iter().find(|r| s.relation(**r).kind == RelationKind::View && lost(**r));
    if let (None, Some(view)) = (written, view) {
        let message =
            format!("`{name}` may arrive only after a crash, which loses some rows of `{}`", s.name(*view));
        return Err(Violation::new("durable", s.relation(*view).place, message)
            .here("derived from both durable and volatile rows")
            .help("derive it from durable tables alone, or from volatile ones alone"));
    }
    match written {
        None => Ok(()),
        Some(table) => {
            let by = walk::writers(s.p, *table)
                .into_iter()
                .find(|id| !matches!(s.rule(*id).head, Head::Delete { .. }));
            let place = by.map_or(s.relation(*table).place, |id| s.rule(id).place);
            Err(Violation::new(
                "durable",
                place,
                format!("`{name}` feeds a durable table, so it is sent again after a crash, and this rule also receives it again"),
            )
            .here(format!("`{}` is lost in a crash", s.name(*table)))
            .help(format!("make `{}` durable, or send a separate fact across the split for it", s.name(*table))))
        }
    }
}
