//! The precondition of partial partitioning and of sealing.

use super::build::{fires, is_switched};
use super::divide::{Division, Placement, is_driven, local_head};
use super::sealing::{sealed, totals};
use super::totals::accumulated;
use crate::analysis::rust;
use crate::analysis::{Violation, walk};
use crate::cohash::uses::Uses;
use crate::keys::{Closure, Mode, Term};
use crate::obligations::{self, DividedRole, Node, Run, Ticks};
use crate::routing::{Routings, is_input};
use crate::verdict::{Assumption, Evidence, Item, Justification, Refusal};
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::effects::Ranges;
use anabranch_lang::ir::query::head_exprs;
use anabranch_lang::ir::{
    AggregateFn, Combination, Head, Hole, Literal, Place, Protocol, Reconstruction, RelId, RelationKind,
    RoleId, Routing, Rule, RuleId, Schedule, Version,
};
use std::collections::BTreeSet;

pub(super) fn refuse(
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
    Box::new(Refusal::new(Item { rewrite, name }, diagnostic))
}

/// Checks every item, and returns the evidence.
pub(super) fn check(p: &Protocol, role: RoleId, d: &Division) -> Result<Justification, Box<Refusal>> {
    let uses = Uses::of_part(p, role, &d.dependencies);
    whole(p, role, d)?;
    independent(p, &uses, d)?;
    left(p, role, d)?;
    let refuse = |why: Violation| why.refuse(super::NAME);
    let led = led(p, d);
    // A view holds in its partition regardless of what changed it.
    let in_step = |id: RuleId| led.contains(&id) && walk::is_driven(p, &p.rules[id.index()]);
    let taken = d
        .at_sequencer
        .iter()
        .filter(|rel| is_input(p.relation(**rel)))
        .map(|rel| (*rel, Node::Moves))
        .collect();
    let divided_role = DividedRole {
        sequenced: true,
        combined: d
            .placements
            .iter()
            .filter(|(_, kind)| **kind == Placement::PartialResult)
            .map(|(id, _)| *id)
            .collect(),
        taken,
        ..DividedRole::running(p, role, |id| run(d.placements[&id], in_step(id)))
    };
    obligations::check(&divided_role).map_err(refuse)?;
    sequencer(p, &uses, d)?;
    replicated(p, &uses, d)?;
    let masked = d.as_seen_by_partitions(p, role);
    let mut partitions = Uses::of_part(&masked, role, &d.dependencies);
    applied(p, &uses, d, &partitions.everywhere())?;
    durable(p, &led)?;
    sealed(p, role, &uses, d)?;
    totals(p, role, &uses, &partitions, d, &led)?;
    let mut inner = crate::cohash::check::meet(&mut partitions, &d.routings)?;
    let (obligations_met, assumed) = obligations::answers(&divided_role, super::NAME).map_err(refuse)?;
    inner.established.splice(0..0, obligations_met);
    inner.assumptions.extend(assumed);
    Ok(justify(p, role, d, &mut inner))
}

/// Where and when a rule runs. If a step triggers it (`led`), it runs in all partitions, as part of one tick.
fn run(kind: Placement, led: bool) -> Run {
    let (node, ticks) = match kind {
        // The decision is a tick of the original.
        Placement::Sequencer => (Node::Moves, Ticks::Own),
        Placement::Sealed => (Node::Moves, Ticks::Sealed),
        Placement::Partition if !led => (Node::Partition, Ticks::Own),
        Placement::Partition | Placement::InStep | Placement::PartialResult => {
            (Node::Partition, Ticks::Steps)
        }
    };
    Run { node, ticks }
}

/// The rules of the partitions that a step triggers, directly or indirectly.
fn led(p: &Protocol, d: &Division) -> BTreeSet<RuleId> {
    let of_kinds = |kinds: &[Placement]| -> Vec<RuleId> {
        d.placements.iter().filter(|(_, kind)| kinds.contains(kind)).map(|(id, _)| *id).collect()
    };
    let first = of_kinds(&[Placement::InStep, Placement::PartialResult]);
    let changed = first.iter().filter_map(|id| local_head(&p.rules[id.index()])).collect();
    walk::triggered_by(p, &of_kinds(&[Placement::Partition]), changed).into_iter().chain(first).collect()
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
    if d.at_sequencer.is_empty() && d.aggregates.is_empty() {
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
    if !inputs.any(|i| is_input(p.relation(i)) && d.routings.0.contains_key(&i) && read(i)) {
        let place = d.keyed_writer.map_or(r.place, |(_, place)| place);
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
            Some((id, _)) if !matches!(d.placements[&id], Placement::Sequencer | Placement::Sealed) => {
                continue;
            }
            Some((_, rule)) => local_head(rule),
            None => scope.writes.filter(|w| d.at_sequencer.contains(w)),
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
        if scope.rule.is_some_and(|(id, _)| d.placements[&id] == Placement::Sealed) {
            continue;
        }
        let foreign = scope
            .closure
            .reads
            .iter()
            .find(|r| !d.at_sequencer.contains(&r.rel) && !uses.same.contains(&r.rel));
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
        if d.placements[&id] != Placement::InStep {
            continue;
        }
        let mut closure = Closure::of_rule(p, rule, &d.dependencies);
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
            for read in
                reads.iter().filter(|r| d.at_sequencer.contains(&r.rel) && is_input(p.relation(r.rel)))
            {
                if closure.determines(&read.columns, key) {
                    let writes = |s: &&crate::cohash::uses::Scope<'_>| {
                        s.closure.reads.iter().any(|r| r.rel == read.rel)
                            && s.writes.is_some_and(|w| d.at_sequencer.contains(&w))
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
        if d.placements[&id] == Placement::Sequencer && is_deferred && !only_replaces(p, rule, d) {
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
        if d.at_sequencer.contains(&rel) {
            let read = uses.scopes.iter().any(|s| {
                s.closure.reads.iter().any(|r| r.rel == rel)
                    && s.rule.is_some_and(|(id, _)| d.placements[&id] != Placement::Sequencer)
            });
            let backs_off = matches!(timer.schedule, Schedule::Every { to: Some(_), .. });
            let can_wait = timer.rows.is_empty() && !backs_off && d.queued_inputs.contains(&rel);
            if (read || d.affects_partitions.contains(&rel)) && !can_wait {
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
        && (!d.copied_state.contains(&rel)
            || walk::writers(p, rel).iter().all(|id| matches!(head(id), Head::Next { .. })))
}

/// Checks that the sequencer's state that partitions read is in tables, and is read only by rules with an event.
fn replicated(p: &Protocol, uses: &Uses<'_>, d: &Division) -> Result<(), Box<Refusal>> {
    for rel in &d.copied_state {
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
        let kind = scope.rule.map(|(id, _)| d.placements[&id]);
        if matches!(kind, Some(Placement::Sequencer | Placement::Sealed))
            || scope.rule.is_none() && scope.writes.is_some_and(|w| d.at_sequencer.contains(&w))
        {
            continue;
        }
        if is_driven(p, scope) {
            continue;
        }
        if let Some(read) = scope.closure.reads.iter().find(|r| d.at_sequencer.contains(&r.rel)) {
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
        if matches!(d.placements[&id], Placement::InStep | Placement::PartialResult) {
            // A row is in one partition, but its absence holds in all others.
            let keyed = scope
                .closure
                .reads
                .iter()
                .filter(|r| !d.at_sequencer.contains(&r.rel) && !uses.same.contains(&r.rel));
            let keyed: Vec<_> = keyed.collect();
            // A row that all partitions have must not be counted in a sum, or cause a deletion.
            let counted = |rel: RelId| {
                (d.placements[&id] == Placement::PartialResult || scope.deletes())
                    && everywhere.contains(&rel)
            };
            let lies = keyed.iter().any(|r| r.mode == Mode::Positive && !counted(r.rel));
            if keyed.is_empty() && d.placements[&id] == Placement::PartialResult {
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
        let rebuilt = match d.placements[&id] {
            Placement::InStep | Placement::PartialResult => {
                rule.body.iter().any(|l| fires(l, &d.copied_state))
            }
            kind => kind == Placement::Sealed,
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
            edges.filter(|r| !uses.same.contains(&r.rel)).partition(|r| d.at_sequencer.contains(&r.rel));
        if let Some(read) = shared.first()
            && d.placements[&id] != Placement::Sequencer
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
        if d.placements[&id] != Placement::InStep {
            continue;
        }
        if let Some(read) = scope.closure.reads.iter().find(|r| {
            r.mode == Mode::Negated && d.at_sequencer.contains(&r.rel) && p.relation(r.rel).is_event()
        }) {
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

fn justify(p: &Protocol, role: RoleId, d: &Division, inner: &mut Justification) -> Justification {
    let names = |rels: &mut dyn Iterator<Item = &RelId>| {
        rels.map(|r| format!("`{}`", p.relation(*r).name)).collect::<Vec<_>>().join(", ")
    };
    let rules = |kind: Placement| -> Vec<RuleId> {
        d.placements.iter().filter(|(_, k)| **k == kind).map(|(id, _)| *id).collect()
    };
    let item = |rewrite: &'static str, name: &'static str| Item { rewrite, name };
    let mut established = vec![
        Evidence {
            item: item("partial", "independent"),
            because: format!(
                "the sequencer holds {}, and reads nothing that is stored in partitions",
                names(&mut d.at_sequencer.iter())
            ),
            rules: rules(Placement::Sequencer),
        },
        Evidence {
            item: item("partial", "replicated"),
            because: format!(
                "partitions read {}, which {}, and never change it",
                names(&mut d.copied_state.iter()),
                if d.copied_state.iter().any(|rel| is_switched(p, *rel)) {
                    "changes in steps"
                } else {
                    "only grows"
                }
            ),
            rules: rules(Placement::Partition),
        },
        Evidence {
            item: item("partial", "outputs"),
            because: format!(
                "on {} each partition updates its own rows; only `forget` affects durable state",
                names(&mut d.forwarded_events.iter())
            ),
            rules: rules(Placement::InStep),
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
        "replicated" => !d.copied_state.is_empty(),
        "outputs" => !d.forwarded_events.is_empty(),
        _ => true,
    });
    if d.at_sequencer.iter().any(|rel| is_switched(p, *rel)) {
        established.push(Evidence {
            item: item("partial", "switched"),
            because: "no rule fires in the tick in which a `<+` of the sequencer takes effect".into(),
            rules: Vec::new(),
        });
    }
    if !d.aggregates.is_empty() {
        established.push(Evidence {
            item: item("sealing", "aggregate"),
            because: format!(
                "{} combined from the partial results of all partitions before anything is sent",
                names(&mut d.aggregates.iter())
            ),
            rules: rules(Placement::PartialResult).into_iter().chain(rules(Placement::Sealed)).collect(),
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
    let timers = Vec::from_iter(d.queued_inputs.iter().filter(|rel| !is_input(p.relation(**rel))));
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
    // Whether a sum overflows depends on how its terms are grouped.
    let ranges = std::cell::LazyCell::new(|| Ranges::strict(p));
    for rel in &d.aggregates - &d.totals.combined {
        let is_sum = |hole: &Hole| matches!(hole, Hole::Aggregate(a) if a.function == AggregateFn::Sum);
        let sums = |id: RuleId, at: usize| head_exprs(&p.rules[id.index()].head)[at].holes.iter().any(is_sum);
        let is_added = |at: &usize| match accumulated(p, rel) {
            Some(combination) => combination == Combination::Sum,
            None => walk::writers(p, rel).into_iter().any(|id| sums(id, *at)),
        };
        if (0..p.relation(rel).columns.len()).filter(is_added).any(|at| ranges.is_unbounded(rel, at)) {
            assumptions.push(Assumption::Overflow { total: p.relation(rel).name.clone() });
        }
    }
    assumptions.sort();
    let inputs: Vec<String> =
        Routings(d.routings.0.clone()).inputs(p).into_iter().map(|(n, t)| format!("{n} {t}")).collect();
    let sealing = if d.aggregates.is_empty() { "" } else { " with sealing" };
    let shares = d.totals.partial.iter().filter_map(|total| {
        Some((p.relation(*total).name.clone(), Reconstruction::Shares(accumulated(p, *total)?)))
    });
    Justification {
        tables: shares.chain(inner.tables.drain(..)).collect(),
        title: format!("partial{sealing}: partition {}, {}", p.role(role).name, inputs.join(", ")),
        established,
        assumptions,
    }
}
