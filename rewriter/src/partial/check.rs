//! The precondition of partial partitioning and of sealing.

use super::build::{fires, is_switched};
use super::divide::{Division, Kind, driven, edge, local_head};
use super::totals::{Write, is_placed, is_sum};
use crate::analysis::rust;
use crate::analysis::{Violation, walk};
use crate::cohash::uses::Uses;
use crate::keys::{Closure, Mode, Term, aggregates_of};
use crate::obligations::{self, Cutting, Node, Run, Ticks};
use crate::routing::{Routings, is_input};
use crate::verdict::{Assumption, Evidence, Item, Justification, Refusal};
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::ir::{
    Aggregate, AggregateFn, Atom, Combination, Head, Hole, Literal, Pattern, Place, Protocol, Reconstruction,
    RelId, RelationKind, RoleId, Routing, Rule, RuleId, Schedule, Version,
};
use std::collections::BTreeSet;

fn refuse(
    rewrite: &'static str,
    name: &'static str,
    place: Place,
    message: impl Into<String>,
    here: impl Into<String>,
    notes: &[(Place, String)],
    help: &str,
) -> Box<Refusal> {
    let mut diagnostic = Diagnostic::error(rewrite, place.0, message).here(here).help(help);
    for (place, text) in notes {
        diagnostic = diagnostic.label(place.0, text.clone());
    }
    Box::new(Refusal { item: Item { rewrite, name }, diagnostic })
}

/// Checks every item, and returns the evidence.
pub(super) fn check(p: &Protocol, role: RoleId, d: &Division) -> Result<Justification, Box<Refusal>> {
    let uses = Uses::of_part(p, role, &d.known);
    whole(p, role, d)?;
    independent(p, &uses, d)?;
    left(p, role, d)?;
    let refuse = |why: Violation| why.refuse(super::NAME);
    let led = led(p, d);
    // A view holds in its partition regardless of what changed it.
    let in_step = |id: RuleId| led.contains(&id) && walk::is_driven(p, &p.rules[id.index()]);
    let taken =
        d.shared.iter().filter(|rel| is_input(p.relation(**rel))).map(|rel| (*rel, Node::Moves)).collect();
    let cutting =
        Cutting { sequenced: true, taken, ..Cutting::running(p, role, |id| run(d.kinds[&id], in_step(id))) };
    obligations::check(&cutting).map_err(refuse)?;
    sequencer(p, &uses, d)?;
    replicated(p, &uses, d)?;
    let masked = d.partitions(p, role);
    let mut partitions = Uses::of_part(&masked, role, &d.known);
    applied(p, &uses, d, &partitions.everywhere())?;
    durable(p, &led)?;
    sealed(p, role, &uses, d)?;
    totals(p, role, &partitions, d, &led)?;
    let mut inner = crate::cohash::check::meet(&mut partitions, &d.routings)?;
    let (owed, assumed) = obligations::answers(&cutting, super::NAME).map_err(refuse)?;
    inner.established.splice(0..0, owed);
    inner.assumptions.extend(assumed);
    Ok(justify(p, role, d, &mut inner))
}

/// Where and when a rule runs. If a step triggers it (`led`), it runs in all partitions, as part of one tick.
fn run(kind: Kind, led: bool) -> Run {
    let (node, ticks) = match kind {
        // The decision is a tick of the original.
        Kind::Sequencer => (Node::Moves, Ticks::Own),
        Kind::Sealed => (Node::Moves, Ticks::Sealed),
        Kind::Partition if !led => (Node::Partition, Ticks::Own),
        Kind::Partition | Kind::Applied | Kind::Part => (Node::Partition, Ticks::Steps),
    };
    Run { node, ticks }
}

/// The rules of the partitions that a step triggers, directly or indirectly.
fn led(p: &Protocol, d: &Division) -> BTreeSet<RuleId> {
    let of_kinds = |kinds: &[Kind]| -> Vec<RuleId> {
        d.kinds.iter().filter(|(_, kind)| kinds.contains(kind)).map(|(id, _)| *id).collect()
    };
    let first = of_kinds(&[Kind::Applied, Kind::Part]);
    let changed = first.iter().filter_map(|id| local_head(&p.rules[id.index()])).collect();
    walk::triggered_by(p, &of_kinds(&[Kind::Partition]), changed).into_iter().chain(first).collect()
}

/// A crash between a decision and its application must not keep half of a tick.
fn durable(p: &Protocol, led: &BTreeSet<RuleId>) -> Result<(), Box<Refusal>> {
    for rule in led.iter().map(|id| &p.rules[id.index()]) {
        let head = local_head(rule).filter(|head| p.relation(*head).durable && !p.relation(*head).ghost);
        if let (Some(head), false) = (head, matches!(rule.head, Head::Delete { forget: true, .. })) {
            return Err(refuse(
                "partial",
                "durable",
                rule.place,
                format!(
                    "a step would be durable at the sequencer before its effect on `{}` is",
                    p.relation(head).name
                ),
                "a crash between the two keeps one without the other",
                &[],
                "if it only cleans up, use `forget`; otherwise make it volatile, or trigger it with one of the partition's own events",
            ));
        }
    }
    Ok(())
}

pub(super) fn without_machine(p: &Protocol, role: RoleId) -> Result<(), Box<Refusal>> {
    let r = p.role(role);
    if let Some(machine) = p.machines.iter().find(|m| m.role == role) {
        return Err(refuse(
            "partial",
            "machine",
            machine.place,
            format!("`{}` runs the state machine `{}`", r.name, machine.name),
            "",
            &[],
            "split off the rules that feed the state machine, and partition the rest",
        ));
    }
    Ok(())
}

fn whole(p: &Protocol, role: RoleId, d: &Division) -> Result<(), Box<Refusal>> {
    let r = p.role(role);
    if d.shared.is_empty() && d.parts.is_empty() {
        return Err(refuse(
            "partial",
            "needless",
            r.place,
            format!("`{}` has nothing for a sequencer to hold: all of its state carries the key", r.name),
            "",
            &[],
            "partition it by co-hashing; if that is refused, change the rule that it names",
        ));
    }
    if r.held {
        return Err(refuse(
            "partial",
            "held",
            r.place,
            format!("`{}` is held: its output waits for its stream", r.name),
            "",
            &[],
            "partition it by co-hashing",
        ));
    }
    for (_, rule) in p.rules_of(role) {
        for m in walk::mentions(rule) {
            let relation = p.relation(m.rel);
            let travels = relation.delivery;
            if is_input(relation) && (travels.ordered || travels.logged || travels.sealed) {
                return Err(refuse(
                    "partial",
                    "ordered",
                    m.place,
                    format!("`{}` arrives in a stream, in parts, or logged", relation.name),
                    "its units would be split across partitions",
                    &[],
                    "partition before the sender is split by streams",
                ));
            }
        }
        if let Head::Send { rel, .. } = &rule.head
            && p.relation(*rel).delivery.ordered
        {
            return Err(refuse(
                "partial",
                "ordered",
                rule.place,
                format!("the stream of `{}` would come from several nodes", p.relation(*rel).name),
                "nothing orders them",
                &[],
                "partition before splitting by streams",
            ));
        }
    }
    Ok(())
}

/// Checks that some input is left for the partitions.
fn left(p: &Protocol, role: RoleId, d: &Division) -> Result<(), Box<Refusal>> {
    let r = p.role(role);
    let read = |rel: RelId| walk::readers(p, rel).iter().any(|id| p.rules[id.index()].role == role);
    let mut inputs = (0..p.relations.len() as u32).map(RelId).filter(|i| p.relation(*i).role == Some(role));
    if !inputs.any(|i| is_input(p.relation(i)) && !d.shared.contains(&i) && read(i)) {
        let place = d.pulled.map_or(r.place, |(_, place)| place);
        return Err(refuse(
            "partial",
            "independent",
            place,
            format!("nothing of `{}` is left for partitions", r.name),
            "state without the key depends on state with the key",
            &[],
            "rules that read rows with the key must not write state without it: write that state on a separate request or message that has no key",
        ));
    }
    Ok(())
}

/// Checks the item `independent`: state without the key does not depend on keyed facts.
fn independent(p: &Protocol, uses: &Uses<'_>, d: &Division) -> Result<(), Box<Refusal>> {
    for scope in &uses.scopes {
        let head = match scope.rule {
            Some((id, _)) if !matches!(d.kinds[&id], Kind::Sequencer | Kind::Sealed) => continue,
            Some((_, rule)) => local_head(rule),
            None => scope.writes.filter(|w| d.shared.contains(w)),
        };
        if scope.rule.is_none() && head.is_none() {
            continue;
        }
        if let Some(read) = scope
            .closure
            .reads
            .iter()
            .find(|r| uses.same.contains(&r.rel) && p.relation(r.rel).role.is_some())
        {
            return Err(refuse(
                "partial",
                "static",
                read.place,
                format!("`{}` would be needed at the sequencer", p.relation(read.rel).name),
                "it is stored in the partitions",
                &[],
                "let the sequencer's rules read inputs, parameters and the role's instances alone",
            ));
        }
        if scope.rule.is_some_and(|(id, _)| d.kinds[&id] == Kind::Sealed) {
            continue;
        }
        let foreign =
            scope.closure.reads.iter().find(|r| !d.shared.contains(&r.rel) && !uses.same.contains(&r.rel));
        if let Some(read) = foreign {
            let head = head.map_or("this", |h| p.relation(h).name.as_str());
            if !matches!(d.routings.0.get(&read.rel), Some(Routing::By(_) | Routing::To(_))) {
                let name = &p.relation(read.rel).name;
                return Err(refuse(
                    "partial",
                    "independent",
                    scope.place,
                    format!(
                        "`{head}` has no key, and depends on `{name}`, which the sequencer does not have"
                    ),
                    "the sequencer's state must not be derived from aggregates or from a timer's rows",
                    &[(read.place, "read here".into())],
                    "derive it from each row separately; let a timer send a message to `me`, and act on that message",
                ));
            }
            return Err(refuse(
                "partial",
                "independent",
                scope.place,
                format!(
                    "`{head}` is not partitioned by this key, but depends on `{}`, which is",
                    p.relation(read.rel).name
                ),
                "the sequencer would need rows of all partitions",
                &[(read.place, "stored in the partitions".into())],
                "rules that read rows with the key must not write state without it: write that state on a separate request or message that has no key, and not with an aggregate",
            ));
        }
    }
    // Refuse an input that carries the key but writes shared state, since it would freeze all partitions each time.
    for scope in &uses.scopes {
        let Some((id, rule)) = scope.rule else { continue };
        if d.kinds[&id] != Kind::Applied {
            continue;
        }
        let mut closure = Closure::of_rule(p, rule, &d.known);
        let mut keyed: Vec<(RelId, Vec<Term>)> =
            closure.reads.iter().map(|r| (r.rel, r.columns.clone())).collect();
        if let (Some(head), Some(columns)) =
            (local_head(rule), closure.head.iter().copied().collect::<Option<Vec<_>>>())
        {
            keyed.push((head, columns));
        }
        let reads = closure.reads.clone();
        for (rel, columns) in keyed {
            let Some(Routing::By(e)) = d.routings.0.get(&rel) else { continue };
            let names =
                p.relation(rel).columns.iter().map(|c| c.name.as_str()).zip(columns).collect::<Vec<_>>();
            let key = closure.over(e, &names);
            for read in reads.iter().filter(|r| d.shared.contains(&r.rel) && is_input(p.relation(r.rel))) {
                if closure.determines(&read.columns, key) {
                    let writes = |s: &&crate::cohash::uses::Scope<'_>| {
                        s.closure.reads.iter().any(|r| r.rel == read.rel)
                            && s.writes.is_some_and(|w| d.shared.contains(&w))
                    };
                    let place = uses.scopes.iter().find(writes).map_or(rule.place, |s| s.place);
                    let name = &p.relation(read.rel).name;
                    return Err(refuse(
                        "partial",
                        "keyed-event",
                        place,
                        format!("`{name}` carries the key, and writes state that all keys share"),
                        "each one would freeze all partitions",
                        &[(rule.place, format!("here `{name}` works for its key"))],
                        "a total may only be added to (`n + x`) or raised (`n.max(x)`), and only requests without the key may read it; for other state, only compare here, and write on a separate message",
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks that a decision takes one tick, and that timers can wait for a step.
fn sequencer(p: &Protocol, uses: &Uses<'_>, d: &Division) -> Result<(), Box<Refusal>> {
    for scope in &uses.scopes {
        let Some((id, rule)) = scope.rule else { continue };
        let is_deferred = matches!(rule.head, Head::Next { .. } | Head::Delete { .. });
        if d.kinds[&id] == Kind::Sequencer && is_deferred && !only_replaces(p, rule, d) {
            return Err(refuse(
                "partial",
                "deferred",
                rule.place,
                "a step of the sequencer would take two ticks",
                "partitions apply a step atomically",
                &[],
                "let keyless state only grow, or write it with `<+` alone and trigger no rule with the change; do not delete",
            ));
        }
    }
    for rel in uses.own() {
        let relation = p.relation(rel);
        let RelationKind::Timer(timer) = &relation.kind else { continue };
        if d.shared.contains(&rel) {
            let read = uses.scopes.iter().any(|s| {
                s.closure.reads.iter().any(|r| r.rel == rel)
                    && s.rule.is_some_and(|(id, _)| d.kinds[&id] != Kind::Sequencer)
            });
            let backs_off = matches!(timer.schedule, Schedule::Every { to: Some(_), .. });
            let can_wait = timer.rows.is_empty() && !backs_off && d.stepped.contains(&rel);
            if (read || d.leads.contains(&rel)) && !can_wait {
                return Err(refuse(
                    "partial",
                    "timer",
                    relation.place,
                    format!("the timer `{}` would have to wait for a step", relation.name),
                    "only a timer without `while` and with one fixed delay can",
                    &[],
                    "let the timer send a message to `me`, and act on that",
                ));
            }
        } else if matches!(timer.schedule, Schedule::After { .. }) {
            return Err(refuse(
                "partial",
                "timer",
                relation.place,
                format!("the timer `{}` fires once, perhaps while its partition is frozen", relation.name),
                "it would be lost",
                &[],
                "let it repeat: `every`",
            ));
        }
    }
    Ok(())
}

/// Whether a rule writes a table by `<+`, and no rule fires in the tick that shows the new row.
fn only_replaces(p: &Protocol, rule: &Rule, d: &Division) -> bool {
    let Head::Next { rel, .. } = rule.head else { return false };
    let own: Vec<RuleId> = p.rules_of(rule.role).map(|(id, _)| id).collect();
    let head = |id: &RuleId| &p.rules[id.index()].head;
    let is_view = |id: &RuleId| head(id).relation().is_some_and(|h| p.relation(h).kind == RelationKind::View);
    p.relation(rel).is_table()
        && walk::triggered_by(p, &own, BTreeSet::from([rel])).iter().all(is_view)
        && (!d.copied.contains(&rel)
            || walk::writers(p, rel).iter().all(|id| matches!(head(id), Head::Next { .. })))
}

/// Checks that the sequencer's state that partitions read is in tables, and is read only by rules with an event.
fn replicated(p: &Protocol, uses: &Uses<'_>, d: &Division) -> Result<(), Box<Refusal>> {
    for rel in &d.copied {
        let relation = p.relation(*rel);
        let read = uses
            .scopes
            .iter()
            .flat_map(|s| &s.closure.reads)
            .find(|r| r.rel == *rel)
            .map_or(relation.place, |r| r.place);
        if !relation.is_table() {
            return Err(refuse(
                "partial",
                "replicated",
                read,
                format!("partitions would read `{}`, which is derived", relation.name),
                "only tables are copied",
                &[(relation.place, "declared here".into())],
                "keep what partitions read in a table",
            ));
        }
    }
    for scope in &uses.scopes {
        let kind = scope.rule.map(|(id, _)| d.kinds[&id]);
        if matches!(kind, Some(Kind::Sequencer | Kind::Sealed))
            || scope.rule.is_none() && scope.writes.is_some_and(|w| d.shared.contains(&w))
        {
            continue;
        }
        if driven(p, scope) {
            continue;
        }
        if let Some(read) = scope.closure.reads.iter().find(|r| d.shared.contains(&r.rel)) {
            return Err(refuse(
                "partial",
                "view",
                scope.place,
                format!(
                    "this holds as long as `{}` does, which is copied again after a crash",
                    p.relation(read.rel).name
                ),
                "it would then trigger `new` a second time",
                &[(read.place, "state of the sequencer".into())],
                "compare with it in rules that have an event",
            ));
        }
    }
    Ok(())
}

/// Checks the rules that run when a step is applied.
fn applied(
    p: &Protocol,
    uses: &Uses<'_>,
    d: &Division,
    everywhere: &BTreeSet<RelId>,
) -> Result<(), Box<Refusal>> {
    for scope in &uses.scopes {
        let Some((id, rule)) = scope.rule else { continue };
        if matches!(d.kinds[&id], Kind::Applied | Kind::Part) {
            // A row is in one partition, but its absence holds in all others.
            let keyed = scope
                .closure
                .reads
                .iter()
                .filter(|r| !d.shared.contains(&r.rel) && !uses.same.contains(&r.rel));
            let keyed: Vec<_> = keyed.collect();
            // A row that all partitions have must not be counted in a sum, or cause a deletion.
            let counted =
                |rel: RelId| (d.kinds[&id] == Kind::Part || scope.deletes()) && everywhere.contains(&rel);
            let lies = keyed.iter().any(|r| r.mode == Mode::Positive && !counted(r.rel));
            if keyed.is_empty() && d.kinds[&id] == Kind::Part {
                return Err(refuse(
                    "partial",
                    "outputs",
                    rule.place,
                    "every partition would aggregate the same rows, so they would be counted once per partition",
                    "all that this reads is known to all partitions",
                    &[],
                    "aggregate something that has the key, or handle each row separately",
                ));
            }
            if let Some(read) = keyed.first().filter(|_| !lies) {
                return Err(refuse(
                    "partial",
                    "outputs",
                    rule.place,
                    format!(
                        "this would happen in every partition that has no such `{}`",
                        p.relation(read.rel).name
                    ),
                    "all partitions see the event",
                    &[(read.place, "its rows are in only one of them".into())],
                    "let an event with the key ask for it, or aggregate over the keys and seal the sum",
                ));
            }
        }
        // These bodies are rebuilt, and their atoms are then evaluated in a different order.
        let rebuilt = match d.kinds[&id] {
            Kind::Applied | Kind::Part => rule.body.iter().any(|l| fires(l, &d.copied)),
            kind => kind == Kind::Sealed,
        };
        let reads =
            |l: &Literal| matches!(l, Literal::NewJoin(..)) || matches!(l, Literal::Atom(a) if !a.negated);
        if let Some(last) = rule.body.iter().rposition(reads).filter(|_| rebuilt)
            && let Some(e) = walk::body_exprs(&rule.body[..last]).into_iter().find(|e| rust::may_panic(e))
        {
            return Err(refuse(
                "partial",
                "view",
                e.place,
                "this may panic, and would be evaluated where an atom to its right has no rows",
                "only the atoms to its left guard it",
                &[],
                "write it after all atoms of the rule, and not in the prefix of an `on` block",
            ));
        }
        // Either a step or the partition's own tick may make such a join `new`, whichever comes last. Everything inside
        // a `new (..)` counts, including look-ups.
        let edges = scope.closure.reads.iter().filter(|r| r.version == Version::New || r.named.is_some());
        let (shared, own): (Vec<_>, Vec<_>) =
            edges.filter(|r| !uses.same.contains(&r.rel)).partition(|r| d.shared.contains(&r.rel));
        if let Some(read) = shared.first()
            && d.kinds[&id] != Kind::Sequencer
            && (!own.is_empty() || !shared.iter().any(|r| r.drives(p)))
        {
            return Err(refuse(
                "partial",
                "view",
                rule.place,
                format!(
                    "this `new` depends both on `{}`, which the sequencer holds, and on other state",
                    p.relation(read.rel).name
                ),
                "a step would not report every change, and the copy is sent again after a crash",
                &[(read.place, "state of the sequencer".into())],
                "write two rules: one with `new` of the keyed state, which compares it with the rest, and one the other way round",
            ));
        }
        if d.kinds[&id] != Kind::Applied {
            continue;
        }
        if let Some(read) =
            scope.closure.reads.iter().find(|r| {
                r.mode == Mode::Negated && d.shared.contains(&r.rel) && p.relation(r.rel).is_event()
            })
        {
            return Err(refuse(
                "partial",
                "negated",
                read.place,
                format!("`{}` happens at the sequencer", p.relation(read.rel).name),
                "only the sequencer knows that it did not happen",
                &[],
                "negate it where it is derived",
            ));
        }
    }
    Ok(())
}

/// Checks sealing, which combines an aggregate over all keys from partial results.
fn sealed(p: &Protocol, role: RoleId, uses: &Uses<'_>, d: &Division) -> Result<(), Box<Refusal>> {
    for scope in &uses.scopes {
        let Some((id, rule)) = scope.rule else { continue };
        match d.kinds[&id] {
            Kind::Part => part(p, role, id, d)?,
            Kind::Sealed => {
                let is_total =
                    |rel: &RelId| d.totals.partial.contains(rel) || d.totals.combined.contains(rel);
                if let Some(read) =
                    scope.closure.reads.iter().find(|r| is_total(&r.rel) && r.version != Version::Now)
                {
                    let message =
                        format!("`{}` is combined only when it is asked for", p.relation(read.rel).name);
                    let here = "no node has its old value, or sees it change";
                    return Err(refuse(
                        "sealing",
                        "total",
                        read.place,
                        message,
                        here,
                        &[],
                        "read it without `old` and `new`, in a rule that an input without the key triggers",
                    ));
                }
                let sends = matches!(
                    rule.head,
                    Head::Send { .. } | Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. }
                );
                let whole = |r: &&crate::keys::Read| {
                    !d.shared.contains(&r.rel) && !d.parts.contains(&r.rel) && !uses.same.contains(&r.rel)
                };
                let keyed = scope.closure.reads.iter().find(whole);
                if let Some(read) = keyed {
                    return Err(refuse(
                        "sealing",
                        "keyless",
                        rule.place,
                        format!(
                            "`{}` is stored in the partitions, but the sum is not",
                            p.relation(read.rel).name
                        ),
                        "this reads both",
                        &[(read.place, "by the key".into())],
                        "send the keyed data separately",
                    ));
                }
                let combined = local_head(rule).filter(|head| d.totals.combined.contains(head));
                if !sends && (combined.is_none() || !matches!(rule.head, Head::Now { .. })) {
                    return Err(refuse(
                        "sealing",
                        "head",
                        rule.place,
                        "the sum is known only when all partitions have answered",
                        "this needs it within the tick",
                        &[],
                        "use the aggregate in what is sent, and nowhere else",
                    ));
                }
                let asks = |rel: &RelId| d.shared.contains(rel) || d.totals.combined.contains(rel);
                let drives = scope.closure.reads.iter().any(|r| asks(&r.rel) && r.drives(p));
                if !drives && combined.is_none_or(|head| p.relation(head).is_event()) {
                    return Err(refuse(
                        "sealing",
                        "trigger",
                        rule.place,
                        "no event of the sequencer triggers this",
                        "",
                        &[],
                        "join the event that asks for it",
                    ));
                }
                for read in scope.closure.reads.iter().filter(|r| d.shared.contains(&r.rel)) {
                    if read.mode == Mode::Lookup || edge(p, read) && read.wild.iter().any(|w| *w) {
                        return Err(refuse(
                            "sealing",
                            "lookup",
                            read.place,
                            format!(
                                "`{}` is looked up when the partial results are combined, and may have changed by then",
                                p.relation(read.rel).name
                            ),
                            "",
                            &[],
                            "bind its value by an atom",
                        ));
                    }
                }
                kept(p, rule, d)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// The partial results of a total must add up to the original's value.
fn totals(
    p: &Protocol,
    role: RoleId,
    partitions: &Uses<'_>,
    d: &Division,
    led: &BTreeSet<RuleId>,
) -> Result<(), Box<Refusal>> {
    for (id, rule) in p.rules_of(role) {
        let Some(head) = local_head(rule).filter(|head| d.totals.is_local(*head)) else { continue };
        let name = &p.relation(head).name;
        let wrong = |message: String, help: &str| {
            Err(refuse(
                "sealing",
                "total",
                rule.place,
                message,
                "each partition has only a partial result",
                &[],
                help,
            ))
        };
        if Write::of(p, rule) == Some(Write::Resets) {
            let is_known =
                |m: &walk::Mention<'_>| d.shared.contains(&m.rel) || p.relation(m.rel).role.is_none();
            if d.kinds[&id] != Kind::Applied || !walk::mentions(rule).iter().all(is_known) {
                return wrong(
                    format!("this sets `{name}` in only one partition"),
                    "set it on a request or timer without the key, and read no rows there",
                );
            }
            continue;
        }
        let is_view = p.relation(head).kind == RelationKind::View;
        if !is_placed(partitions, p, &d.totals, id, 0) || !is_view && led.contains(&id) {
            return wrong(
                format!("every partition would add this to `{name}`"),
                "derive it from a row or an input that has the key",
            );
        }
        if is_view {
            part(p, role, id, d)?;
        }
    }
    Ok(())
}

/// A sealed rule runs in two halves: its atoms over the sequencer's state at the decision, and the rest when the
/// partial results are complete. In between, only the matches of the first half are stored, and only in memory.
fn kept(p: &Protocol, rule: &Rule, d: &Division) -> Result<(), Box<Refusal>> {
    let first = |a: &Atom| p.relation(a.rel).role.is_some() && !d.parts.contains(&a.rel);
    let mut bound = BTreeSet::new();
    for literal in &rule.body {
        let (place, here, help) = match literal {
            Literal::Atom(a) if first(a) && !a.negated => {
                bound.extend(
                    a.args.iter().filter_map(|x| if let Pattern::Var(v) = x { Some(&*v.name) } else { None }),
                );
                continue;
            }
            Literal::Atom(a)
                if first(a) && !a.args.iter().flat_map(walk::pattern_vars).all(|v| bound.contains(v)) =>
            {
                (
                    a.place,
                    "evaluated at the decision, when its variables are not bound yet",
                    "negate only with variables that atoms of the sequencer before it bind",
                )
            }
            // The atoms of the first half move ahead of this literal, which generates a value for each binding of the
            // literals before it.
            Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e)
                if walk::holes(e).iter().any(|hole| matches!(hole, Hole::Unique | Hole::Random)) =>
            {
                (
                    e.place,
                    "it would be generated for other bindings",
                    "generate it in an event, and read that event here",
                )
            }
            Literal::NewJoin(_, place) => {
                (*place, "new at the decision alone", "derive an event from it, and read that here")
            }
            _ => continue,
        };
        let message = "this cannot be kept until the partial results are combined";
        return Err(refuse("sealing", "lookup", place, message, here, &[], help));
    }
    let head = anabranch_lang::ir::query::head_exprs(&rule.head);
    if let Some(e) = head.into_iter().find(|e| walk::holes(e).contains(&&Hole::Unique)) {
        let (message, here) = (
            "this cannot be kept until the partial results are combined",
            "the id would be routed by another value",
        );
        return Err(refuse(
            "sealing",
            "lookup",
            e.place,
            message,
            here,
            &[],
            "generate it in an event, and read that event here",
        ));
    }
    if let Head::Send { rel, .. } = &rule.head
        && p.relation(*rel).delivery.logged
    {
        return Err(refuse(
            "partial",
            "durable",
            rule.place,
            format!(
                "`{}` is logged, and would be sent later than the rest of its tick",
                p.relation(*rel).name
            ),
            "a crash before the partial results are combined keeps one without the other",
            &[],
            "remove `logged`, and let the receiver ask again",
        ));
    }
    Ok(())
}

fn part(p: &Protocol, role: RoleId, id: RuleId, d: &Division) -> Result<(), Box<Refusal>> {
    let masked = d.partitions(p, role);
    let rule = &p.rules[id.index()];
    aggregates_of(&rule.head).into_iter().try_for_each(|aggregate| combines(&masked, rule, aggregate, d))
}

fn combines(masked: &Protocol, rule: &Rule, aggregate: &Aggregate, d: &Division) -> Result<(), Box<Refusal>> {
    let apart = |here: &str, help: &str| {
        Err(refuse(
            "sealing",
            "aggregate",
            aggregate.place,
            "this aggregate cannot be computed from partial results",
            here,
            &[],
            help,
        ))
    };
    // Partial results are added or compared unchanged.
    let head = anabranch_lang::ir::query::head_exprs(&rule.head);
    if !head.iter().any(|e| walk::aggregate(e).is_some_and(|whole| std::ptr::eq(whole, aggregate))) {
        return apart(
            "each partition would compute this with its own part",
            "derive the aggregate alone, and compute with it in what is sent",
        );
    }
    // Groups are defined by the head's variables, but partial results are combined by its columns.
    let is_column = |var: &String| head.iter().any(|e| e.var.as_ref() == Some(var));
    if !head
        .iter()
        .filter(|e| walk::aggregate(e).is_none())
        .flat_map(|e| walk::expr_vars(e))
        .all(|var| is_column(&var))
    {
        return apart(
            "two groups may have the same columns, and would be merged",
            "bind what it groups by with `let`, and write that variable into the head",
        );
    }
    match aggregate.function {
        AggregateFn::Min | AggregateFn::Max => {}
        function @ (AggregateFn::Count | AggregateFn::Sum | AggregateFn::CountDistinct) => {
            let mut closure = Closure::of_rule(masked, rule, &d.known);
            let counted =
                (function == AggregateFn::CountDistinct).then(|| vec![closure.expr(&aggregate.args[0])]);
            if !tells_partition(masked, d, &mut closure, counted.as_deref(), &[]) {
                return apart(
                    "two partitions may count the same value",
                    "count something that determines the key",
                );
            }
        }
        AggregateFn::MinBy | AggregateFn::MaxBy => {
            return apart(
                "each partition would report the value, but not the column that it was chosen by",
                "take the minimum or maximum of pairs: `max((b, v))` for `max(b => v)`",
            );
        }
        _ => {
            return apart(
                "only counts, sums, minima and maxima can be combined",
                "use `count`, `sum`, `min` or `max`",
            );
        }
    }
    if matches!(rule.head, Head::Next { .. }) {
        return apart("derived at the next tick", "derive it with `<=`");
    }
    Ok(())
}

/// Whether these terms of a rule, or else its whole match, can occur in only one partition. A row of an event without
/// the key may be in several. `through` has the events that the recursion has already followed.
fn tells_partition(
    p: &Protocol,
    d: &Division,
    closure: &mut Closure<'_>,
    terms: Option<&[Term]>,
    through: &[RelId],
) -> bool {
    closure.reads.clone().iter().filter(|read| read.mode == Mode::Positive).any(|read| {
        let relation = p.relation(read.rel);
        if let Some(Routing::By(e)) = d.routings.0.get(&read.rel) {
            let names: Vec<_> =
                relation.columns.iter().map(|c| c.name.as_str()).zip(read.columns.iter().copied()).collect();
            let key = closure.over(e, &names);
            return terms.is_none_or(|terms| closure.determines(terms, key));
        }
        // Two rules may give one row for two keys.
        let [writer] = walk::writers(p, read.rel)[..] else { return false };
        if relation.kind != RelationKind::Event || through.contains(&read.rel) {
            return false;
        }
        let mut inner = Closure::of_rule(p, &p.rules[writer.index()], &d.known);
        let told = inner
            .head
            .iter()
            .zip(&read.columns)
            .filter(|(_, column)| terms.is_none_or(|terms| closure.determines(terms, **column)));
        let told: Vec<Term> = told.filter_map(|(term, _)| *term).collect();
        tells_partition(p, d, &mut inner, Some(&told), &[through, &[read.rel]].concat())
    })
}

fn justify(p: &Protocol, role: RoleId, d: &Division, inner: &mut Justification) -> Justification {
    let names = |rels: &mut dyn Iterator<Item = &RelId>| {
        rels.map(|r| format!("`{}`", p.relation(*r).name)).collect::<Vec<_>>().join(", ")
    };
    let rules = |kind: Kind| -> Vec<RuleId> {
        d.kinds.iter().filter(|(_, k)| **k == kind).map(|(id, _)| *id).collect()
    };
    let item = |rewrite: &'static str, name: &'static str| Item { rewrite, name };
    let mut established = vec![
        Evidence {
            item: item("partial", "independent"),
            because: format!(
                "the sequencer holds {}, and reads nothing that is stored in partitions",
                names(&mut d.shared.iter())
            ),
            rules: rules(Kind::Sequencer),
        },
        Evidence {
            item: item("partial", "replicated"),
            because: format!(
                "partitions read {}, which {}, and never change it",
                names(&mut d.copied.iter()),
                if d.copied.iter().any(|rel| is_switched(p, *rel)) {
                    "changes in steps"
                } else {
                    "only grows"
                }
            ),
            rules: rules(Kind::Partition),
        },
        Evidence {
            item: item("partial", "outputs"),
            because: format!(
                "on {} each partition updates its own rows; only `forget` affects durable state",
                names(&mut d.seen.iter())
            ),
            rules: rules(Kind::Applied),
        },
        Evidence {
            item: item("partial", "fate"),
            because:
                "queued, frozen and copied state is volatile, so the sequencer and the partitions share fate"
                    .into(),
            rules: Vec::new(),
        },
    ];
    // Omit evidence about empty sets.
    established.retain(|e| match e.item.name {
        "replicated" => !d.copied.is_empty(),
        "outputs" => !d.seen.is_empty(),
        _ => true,
    });
    if d.shared.iter().any(|rel| is_switched(p, *rel)) {
        established.push(Evidence {
            item: item("partial", "switched"),
            because: "no rule fires in the tick in which a `<+` of the sequencer takes effect".into(),
            rules: Vec::new(),
        });
    }
    if !d.parts.is_empty() {
        established.push(Evidence {
            item: item("sealing", "aggregate"),
            because: format!(
                "{} combined from the partial results of all partitions before anything is sent",
                names(&mut d.parts.iter())
            ),
            rules: rules(Kind::Part).into_iter().chain(rules(Kind::Sealed)).collect(),
        });
    }
    if !d.totals.partial.is_empty() {
        established.push(Evidence {
            item: item("sealing", "total"),
            because: format!(
                "each partition keeps a partial result of {}, which only steps read",
                names(&mut d.totals.partial.iter())
            ),
            rules: Vec::new(),
        });
    }
    let timers = Vec::from_iter(d.stepped.iter().filter(|rel| !is_input(p.relation(**rel))));
    if !timers.is_empty() {
        established.push(Evidence {
            item: item("partial", "timed-step"),
            because: format!(
                "{} fires in a step, and its next period begins after that step",
                names(&mut timers.into_iter())
            ),
            rules: Vec::new(),
        });
    }
    // The `fate` evidence of co-hashing ignores the sequencer, and so does not apply.
    established.extend(inner.established.drain(..).filter(|e| e.item.name != "fate"));
    let mut assumptions: Vec<Assumption> = std::mem::take(&mut inner.assumptions);
    // A partition whose sum overflows reports nothing, and the others' results would pass for the total.
    for id in rules(Kind::Part) {
        let rule = &p.rules[id.index()];
        if aggregates_of(&rule.head).iter().any(|a| a.function == AggregateFn::Sum) {
            let text = anabranch_lang::print::rule_text(p, rule);
            assumptions.push(Assumption::Other(format!("`{text}` does not overflow in any partition")));
        }
    }
    for total in &d.totals.partial {
        let sums = |id: &RuleId| {
            aggregates_of(&p.rules[id.index()].head).iter().any(|a| a.function == AggregateFn::Sum)
        };
        if is_sum(p, *total) || walk::writers(p, *total).iter().any(sums) {
            let name = &p.relation(*total).name;
            assumptions
                .push(Assumption::Other(format!("`{name}` does not overflow, in any partition or in total")));
        }
    }
    assumptions.sort();
    let inputs: Vec<String> =
        Routings(d.routings.0.clone()).inputs(p).into_iter().map(|(n, t)| format!("{n} {t}")).collect();
    let sealing = if d.parts.is_empty() { "" } else { " with sealing" };
    let shares = d.totals.partial.iter().filter_map(|total| {
        let combination = match super::accumulated(p, *total)? {
            AggregateFn::Max => Combination::Max,
            AggregateFn::Min => Combination::Min,
            _ => Combination::Sum,
        };
        Some((p.relation(*total).name.clone(), Reconstruction::Shares(combination)))
    });
    Justification {
        tables: shares.chain(inner.tables.drain(..)).collect(),
        title: format!("partial{sealing}: partition {}, {}", p.role(role).name, inputs.join(", ")),
        established,
        assumptions,
    }
}
