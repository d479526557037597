//! The precondition, item by item, for given routings.

use super::uses::{Need, Scope, Uses};
use crate::analysis::{Violation, rust};
use crate::dependencies::Dependencies;
use crate::keys::{Closure, Mode, Read, Term, aggregates_of, in_words, needs_request};
use crate::obligations::{self, DividedRole, Node, Run, Ticks};
use crate::routing::{Routings, is_input, is_written, plain, routable};
use crate::verdict::{Assumption, Evidence, Item, Justification, Refusal};
use anabranch_lang::diag::Diagnostic;
use anabranch_lang::expr::branches;
use anabranch_lang::ir::query::{is_fresh, vars};
use anabranch_lang::ir::{
    AggregateFn, Call, Expr, Head, Literal, Place, Protocol, RelId, Relation, RelationKind, RoleId, Routing,
    Rule, RuleId, Version,
};
use std::collections::{BTreeMap, BTreeSet};

/// The precondition item with this name.
pub(crate) fn item(name: &'static str) -> Item {
    Item { rewrite: "cohash", name }
}

pub(crate) fn refuse(name: &'static str, place: Place, message: String) -> RefusalBuilder {
    RefusalBuilder(Refusal::new(item(name), Diagnostic::error("cohash", place.0, message)))
}

/// A builder for a refusal.
pub(crate) struct RefusalBuilder(Refusal);

impl RefusalBuilder {
    pub(crate) fn here(mut self, text: impl Into<String>) -> RefusalBuilder {
        self.0.diagnostic = self.0.diagnostic.here(text);
        self
    }
    pub(crate) fn note(mut self, place: Place, text: impl Into<String>) -> RefusalBuilder {
        self.0.diagnostic = self.0.diagnostic.label(place.0, text);
        self
    }
    /// Sets [`Refusal::unrouted`].
    fn unrouted(self, relation: &Relation) -> RefusalBuilder {
        RefusalBuilder(Refusal { unrouted: Some(relation.name.clone()), ..self.0 })
    }
    /// Sets [`Refusal::help_warns`].
    fn help_warns(self, help_warns: bool) -> RefusalBuilder {
        RefusalBuilder(Refusal { help_warns, ..self.0 })
    }
    pub(crate) fn help(mut self, text: impl Into<String>) -> Box<Refusal> {
        self.0.diagnostic = self.0.diagnostic.help(text);
        Box::new(self.0)
    }
}

/// The partition in which the rows of a scope meet, as a term. Equal terms mean the same partition.
struct Meeting {
    at: Term,
    /// The variable that holds the key, where one does.
    key: Option<String>,
    /// A description of the term, for reports.
    text: String,
    place: Place,
}

/// The evidence that the check has collected.
#[derive(Default)]
struct Findings {
    rules: BTreeMap<&'static str, BTreeSet<RuleId>>,
    reasons: BTreeSet<String>,
    /// Whether one of the reasons is an equation that holds in every row of a relation.
    uses_row_equation: bool,
    assumptions: BTreeSet<Assumption>,
    /// The relations whose rows may be derived in every partition.
    everywhere: BTreeSet<RelId>,
}

impl Findings {
    /// Records why two terms are equal.
    fn add_reasons(&mut self, closure: &mut Closure<'_>, a: Term, b: Term) {
        let reasons = closure.because(a, b);
        self.uses_row_equation |= !reasons.is_disjoint(&closure.row_equations);
        self.reasons.extend(reasons);
    }
}

/// Checks the preconditions that do not depend on the key. Returns the role in the form that the obligations use.
pub(crate) fn key_independent_checks<'p>(uses: &Uses<'p>) -> Result<DividedRole<'p>, Box<Refusal>> {
    let run = Run { node: Node::Partition, ticks: Ticks::Own };
    let divided_role =
        DividedRole { assume: uses.assume, ..DividedRole::running(uses.p, uses.role, |_| run) };
    whole(uses)?;
    let role = uses.p.role(uses.role);
    if uses.assume.crashes && role.shares_fate {
        let message = format!(
            "`{}` shares fate with other parts, so its partitions cannot restart independently",
            role.name
        );
        return Err(refuse("divided", role.place, message)
            .help("partition the role before it is split, or do not assume `crashes`"));
    }
    // Sealed messages and edges of replicated tables involve all partitions, and need the steps that `partial` adds.
    for scope in &uses.scopes {
        let sent = scope
            .rule
            .and_then(|(_, rule)| rule.head.relation())
            .filter(|rel| uses.p.relation(*rel).delivery.sealed);
        let edges =
            scope.closure.reads.iter().filter(|read| read.version == Version::New).map(|read| read.rel);
        if let Some(rel) =
            edges.chain(sent).find(|rel| sent == Some(*rel) || uses.p.relation(*rel).replicated)
        {
            let message = format!("`{}` is shared among partitions already", uses.p.relation(rel).name);
            return Err(refuse("divided", scope.place, message).help(
                "write the role without `replicated` and `sealed`, and partition it with a sequencer",
            ));
        }
    }
    obligations::check(&divided_role).map_err(|why: Violation| why.refuse(super::NAME))?;
    Ok(divided_role)
}

/// Checks the remaining items, and returns the evidence for all items.
pub(crate) fn check(
    uses: &mut Uses<'_>,
    divided_role: &DividedRole<'_>,
    routings: &Routings,
) -> Result<Justification, Box<Refusal>> {
    let mut justification = meet(uses, routings)?;
    let refuse = |why: Violation| why.refuse(super::NAME);
    let (obligations_met, assumed) = obligations::answers(divided_role, super::NAME).map_err(refuse)?;
    justification.established.splice(0..0, obligations_met);
    justification.assumptions.extend(assumed);
    let role = || uses.p.role(uses.role).name.clone();
    if uses.assume.clocks
        && divided_role.runs.keys().any(|id| divided_role.effects[id.index()].clock.is_some())
    {
        justification.assumptions.push(Assumption::Clocks { role: role() });
    }
    if uses.assume.crashes && lost(uses).is_some() {
        justification.assumptions.push(Assumption::Crashes { role: role() });
    }
    Ok(justification)
}

/// Whether a relation's rows leave the protocol: calls, and durable events.
pub(super) fn acts_outside(r: &Relation) -> bool {
    r.call == Some(Call::Made) || r.is_event() && r.durable
}

/// Checks that joined rows are in the same partition.
pub(crate) fn meet(uses: &mut Uses<'_>, routings: &Routings) -> Result<Justification, Box<Refusal>> {
    whole(uses)?;
    let mut findings = rules(uses, routings)?;
    findings.assumptions.extend(super::ordered::check(uses, routings)?);
    // These rows leave each node directly, so no join with a routed row removes the extra ones.
    let leaves = |r: &&Relation| r.is_alarm() || acts_outside(r);
    if let Some(output) = findings.everywhere.iter().map(|rel| uses.p.relation(*rel)).find(leaves) {
        return Err(refuse(
            "same",
            output.place,
            format!("`{}` may get a row in every partition", output.name),
        )
        .here("it depends on a negation, and a row of one partition is absent from all others")
        .help("let its rules read a row with the key, or keep it in a part that is not partitioned"));
    }
    Ok(justify(uses, routings, findings))
}

fn rules(uses: &mut Uses<'_>, routings: &Routings) -> Result<Findings, Box<Refusal>> {
    inputs(uses, routings)?;
    present(uses, routings)?;
    let mut findings = Findings { everywhere: uses.everywhere(), ..Findings::default() };
    for i in 0..uses.scopes.len() {
        scope(uses, i, routings, &mut findings)?;
    }
    let everywhere = &findings.everywhere;
    stray_rows(uses, everywhere)?;
    for guard in &mut uses.guards {
        // A missing row only removes matches of a positive atom, but may add matches of a negation.
        let adds = |read: &Read| read.mode != Mode::Positive || everywhere.contains(&read.rel);
        let mut reads = guard.closure.reads.clone();
        reads.retain(|read| {
            let has_place = routings.0.get(&read.rel).map_or(adds(read), |routing| *routing != Routing::All);
            has_place && !uses.same.contains(&read.rel)
        });
        let Some(absent) = reads.iter().find(|read| adds(read)) else { continue };
        let help =
            "what follows may panic or not terminate: first read a row with the key, and compare the keys";
        if reads.iter().all(adds) {
            let message = format!(
                "`{}` would be read in partitions that do not hold it",
                uses.p.relation(absent.rel).name
            );
            return Err(refuse("same", absent.place, message)
                .here("no earlier atom determines which partition runs this")
                .help(help));
        }
        agree(uses.p, guard, &reads, routings, &mut Findings::default()).map_err(|mut refusal| {
            refusal.diagnostic.help = Some(help.into());
            refusal
        })?;
    }
    Ok(findings)
}

/// A rule that depends on an absence also fires in partitions that lack its key. There it may join replicated rows that
/// it never sees together in the original. No client observes that, but it may stop the node by a key violation, a
/// panic or an endless loop.
fn stray_rows(uses: &Uses<'_>, everywhere: &BTreeSet<RelId>) -> Result<(), Box<Refusal>> {
    // Replicated relations, and those derived only from them.
    let mut copies: BTreeSet<RelId> = uses.own().filter(|rel| uses.p.relation(*rel).replicated).collect();
    loop {
        let before = copies.len();
        for scope in uses.scopes.iter().filter(|scope| !scope.deletes() && !uses.placed(scope, everywhere)) {
            let Some(copy) = scope.closure.reads.iter().find(|read| copies.contains(&read.rel)) else {
                continue;
            };
            let Some(rel) = scope.writes else { continue };
            if uses.meeting(scope).iter().any(|read| !copies.contains(&read.rel)) {
                let message = format!(
                    "`{}` would be derived in partitions that lack its key",
                    uses.p.relation(rel).name
                );
                return Err(refuse("same", copy.place, message)
                    .here("this keeps changing there, while the rule depends on a negation")
                    .help("let the rule read a row with the key"));
            }
            copies.insert(rel);
        }
        if copies.len() == before {
            return Ok(());
        }
    }
}

/// Completes `given` to routings under which a role processes each key independently. A role that is partitioned by
/// hand may have none.
pub(super) fn keeps_apart(p: &Protocol, role: RoleId, given: Routings) -> Option<Routings> {
    let mut undivided = p.clone();
    undivided.roles[role.index()].partitioned = false;
    let mut uses = Uses::of(&undivided, role);
    let judge = |uses: &mut Uses<'_>, routings: &Routings| {
        rules(uses, routings).ok().filter(|findings| findings.assumptions.is_empty()).map(drop).ok_or(())
    };
    // A `forget` rule may see an event with another key, or miss it.
    if uses.scopes.iter().any(Scope::forgets) {
        return None;
    }
    key_independent_checks(&uses).ok()?;
    let (proposal, verdict) =
        super::infer::search(&mut uses, &super::Start { given, keys: Vec::new() }, judge);
    verdict.ok().map(|()| proposal.routings)
}

/// Checks the items that concern the whole role, whatever the key.
fn whole(uses: &Uses<'_>) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    let role = p.role(uses.role);
    if role.partitioned {
        return Err(refuse("divided", role.place, format!("`{}` is partitioned already", role.name)).help(
            "choose the number of partitions in the deployment; to change the key, partition the original",
        ));
    }
    if role.sequencer {
        return Err(refuse(
            "divided",
            role.place,
            format!("`{}` is a sequencer, which all partitions share", role.name),
        )
        .help("partition the role that it is a part of"));
    }
    if let Some(machine) = p.machines.iter().find(|m| m.role == uses.role) {
        return Err(refuse(
            "machine",
            machine.place,
            format!("`{}` runs the state machine `{}`", role.name, machine.name),
        )
        .here("each partition would see only some of its slots")
        .help("split off the rules that feed the state machine, and partition the rest"));
    }
    for scope in &uses.scopes {
        for read in &scope.closure.reads {
            // A row that is the same everywhere becomes true everywhere, so its edge would fire in each partition.
            let edge = read.version == Version::New && !p.relation(read.rel).replicated;
            if edge && uses.same.contains(&read.rel) {
                let name = &p.relation(read.rel).name;
                return Err(refuse("same", read.place, format!("`{name}` becomes true in every partition"))
                    .here("this would happen once in each")
                    .help("keep this rule in a part that is not partitioned"));
            }
        }
    }
    Ok(())
}

/// Checks that the routings of inputs and other relations use only permitted expressions.
fn inputs(uses: &Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    // Call results and `gone` notices have no sender that could route them.
    for (cause, rel) in uses.own().filter_map(|rel| Some((p.cause(rel)?, rel))) {
        let [there, here] = [cause, rel].map(|rel| routings.0.get(&rel).map(crate::routing::text));
        if let (Some(there), Some(here)) = (there, here)
            && there != here
        {
            let (cause, relation) = (&p.relation(cause).name, p.relation(rel));
            let item = if relation.call == Some(Call::Gone) { "gone" } else { "calls" };
            return Err(refuse(
                item,
                relation.place,
                format!("`{}` would have to be routed {here}", relation.name),
            )
            .here(format!("it arrives at the node of `{cause}`, which is routed {there}"))
            .help(format!("let the rules that read it use the key of `{cause}`")));
        }
    }
    for rel in uses.own() {
        let relation = p.relation(rel);
        match routings.0.get(&rel) {
            Some(Routing::By(e)) => {
                let allowed = routable(relation);
                let value = |v: &String| {
                    let at = relation.columns.iter().position(|c| c.name == *v);
                    at.is_none_or(|i| !allowed.contains(&i))
                };
                if let Some(v) = e.vars.iter().find(|v| value(v)) {
                    return Err(refuse(
                        "value",
                        relation.place,
                        format!("`{}` cannot be routed by `{}`", relation.name, plain(e)),
                    )
                    .here(format!(
                        "`{v}` is a value column or a lattice column: two partitions might each hold a value"
                    ))
                    .help("route by columns of the key"));
                }
                if is_written(relation) && needs_request(e) {
                    let message = format!("`{}` cannot be routed by {}", relation.name, in_words(e));
                    return Err(refuse("value", relation.place, message)
                        .here("its sender does not have the request")
                        .help("give it the key as a column"));
                }
            }
            Some(Routing::All) => only_forgotten(uses, rel)?,
            Some(Routing::To(_) | Routing::Own) | None => {}
        }
        if let (Some(Routing::By(e)), true) = (routings.0.get(&rel), is_input(relation)) {
            total(uses, rel, e)?;
        }
        if is_input(relation) && relation.delivery.sealed {
            return Err(refuse(
                "ordered",
                relation.place,
                format!("`{}` arrives in parts that are then combined", relation.name),
            )
            .help("partition before the sender's responses are sealed, or do not partition its reader"));
        }
    }
    Ok(())
}

/// A routing is computed for every message. So it must not fail, unless the original also computes it for every
/// message.
fn total(uses: &Uses<'_>, rel: RelId, e: &Expr) -> Result<(), Box<Refusal>> {
    let Some(fails) = rust::fails(e) else { return Ok(()) };
    let relation = uses.p.relation(rel);
    let mut guarded = None;
    for (_, rule) in uses.p.rules_of(uses.role) {
        let mut closure = Closure::of_rule(uses.p, rule, &Dependencies::default());
        let columns = closure
            .reads
            .iter()
            .find(|r| r.rel == rel && r.mode == Mode::Positive)
            .map(|r| r.columns.clone());
        let Some(columns) = columns else { continue };
        let named: Vec<(&str, Term)> =
            relation.columns.iter().map(|c| c.name.as_str()).zip(columns).collect();
        if !closure.computes(e, &named) {
            continue;
        }
        // A branch may skip it. An arithmetic error in the rule or its block may also spare the original a panic.
        let branching = |e: &Expr| rust::fails(e).is_some() && branches(e.tokens.stream());
        let skipped =
            rust::may_panic_itself(e) || crate::analysis::walk::exprs(rule).into_iter().any(branching);
        // `(k, 1 / j).0` counts as equal to `k`, so rules that never divide would rely on it.
        if always(rule, rel) && !skipped && !rust::selects_tuple_field(e.tokens.stream()) {
            return Ok(());
        }
        guarded.get_or_insert(rule.place);
    }
    let name = &relation.name;
    let refusing = refuse(
        "total",
        guarded.unwrap_or(relation.place),
        format!("`{fails}` may fail with an arithmetic error, and every `{name}` would be routed by it"),
    );
    let refusing = match guarded {
        Some(_) => refusing.here("this rule may skip it").note(relation.place, "senders have no such guard"),
        None => refusing,
    };
    Err(refusing.help("use an expression that cannot fail: `checked_div`, `saturating_sub`, or a divisor that is not a column"))
}

/// Whether a rule matches every row of an input.
fn always(rule: &Rule, rel: RelId) -> bool {
    let [Literal::Atom(atom), rest @ ..] = &rule.body[..] else { return false };
    let mut seen = Vec::new();
    let mut binds = |pattern| {
        let fresh = is_fresh(pattern, &seen);
        seen.extend(vars(pattern));
        fresh
    };
    atom.rel == rel
        && atom.args.iter().all(&mut binds)
        && rest.iter().all(|l| matches!(l, Literal::Let(pattern, _) if binds(pattern)))
}

/// `routed to all` is allowed if the only readers are `forget` rules that generate no values. These tolerate any number
/// of copies, at any time.
fn only_forgotten(uses: &Uses<'_>, rel: RelId) -> Result<(), Box<Refusal>> {
    let effects = obligations::Effects::of(uses.p);
    let generates_value =
        |scope: &Scope<'_>| scope.rule.is_some_and(|(id, _)| effects[id.index()].is_of_tick(uses.p));
    for scope in &uses.scopes {
        let read = scope.closure.reads.iter().find(|r| r.rel == rel);
        if let Some(read) =
            read.filter(|r| !scope.forgets() || r.mode != Mode::Positive || generates_value(scope))
        {
            let name = &uses.p.relation(rel).name;
            return Err(refuse("all", read.place, format!("`{name}` would reach every partition"))
                .here("each would act on it, at different times")
                .help("only `forget` rules that generate no values may read such a message; partial partitioning sends it through a sequencer"));
        }
    }
    Ok(())
}

/// Checks that every relation that needs a routing has one. State without a routable column is reported first, since no
/// key helps there.
fn present(uses: &mut Uses<'_>, routings: &Routings) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    let mut open: Vec<RelId> = uses.needs.keys().copied().filter(|r| !routings.0.contains_key(r)).collect();
    let aggregate =
        |rel: RelId| uses.scopes.iter().any(|s| s.writes == Some(rel) && s.closure.group.is_some());
    let keyless =
        |rel: RelId| routable(p.relation(rel)).is_empty() && (p.relation(rel).is_table() || !aggregate(rel));
    let timer = |rel: RelId| matches!(p.relation(rel).kind, RelationKind::Timer(_));
    open.sort_by_key(|rel| (timer(*rel), !keyless(*rel), *rel));
    let Some(rel) = open.first() else { return Ok(()) };
    // An aggregate over several keys may be the reason why its result has no routing.
    let groups = if keyless(*rel) { 0 } else { uses.scopes.len() };
    for i in 0..groups {
        let scope = &uses.scopes[i];
        let aggregated = scope.writes.is_some() && scope.closure.group.is_some();
        let reads = uses.meeting(scope).into_iter().next().cloned();
        if let (true, Some(read)) = (aggregated, reads) {
            let scope = &mut uses.scopes[i];
            let meeting = at(p, scope, read.rel, &read.columns, read.place, routings);
            group(scope, &meeting, &mut Findings::default())?;
        }
    }
    let (need, relation) = (&uses.needs[rel], p.relation(*rel));
    let name = &relation.name;
    if matches!(relation.kind, RelationKind::Timer(_)) {
        return Err(refuse("timer", relation.place, format!("the timer `{name}` lacks the key"))
            .here("it would fire in every partition")
            .unrouted(relation)
            .help("give the timer the key as a column, bound by a `while`; if it concerns all keys, split the role so that it stays in a part of its own"));
    }
    let routable = routable(relation);
    let message = match routable.is_empty() {
        true => format!("all keys share `{name}`, so no single partition can hold it"),
        false => format!("nothing determines which partition holds `{name}`"),
    };
    let mut refusing = refuse("needs", need.place, message)
        .here(format!("`{name}` {}", need.why))
        .note(
            relation.place,
            if routable.is_empty() { "it has no column to route by" } else { "declared here" },
        )
        .unrouted(relation)
        .help_warns(routable.is_empty());
    refusing.0.is_keyless = routable.is_empty();
    // Label the relations that it is joined with, and their routings.
    let scope = uses
        .scopes
        .iter()
        .find(|s| s.closure.reads.iter().any(|r| r.rel == *rel && start(r.place) == start(need.place)));
    for read in scope.iter().flat_map(|s| &s.closure.reads) {
        if let Some(routing) = routings.0.get(&read.rel).filter(|_| start(read.place) != start(need.place)) {
            let other = &p.relation(read.rel).name;
            refusing =
                refusing.note(read.place, format!("`{other}` is routed {}", crate::routing::text(routing)));
        }
    }
    Err(refusing.help(if routable.is_empty() {
        "add the key as a column. That changes behaviour: each key gets its own copy, so nothing is ordered or counted across keys any more. State that all keys must share needs a sequencer"
    } else if relation.key.is_some_and(|key| key < relation.columns.len())
        && relation.columns.iter().all(|c| c.lattice.is_none())
    {
        "add the key to it, before `=>`, and to every atom that is joined with it"
    } else {
        "add the key to it, and to every atom that is joined with it"
    }))
}

/// The line and column of a `Place`. `Place` values themselves always compare equal.
fn start(place: Place) -> (usize, usize) {
    (place.0.start().line, place.0.start().column)
}

/// Checks `agree`, `group` and `head` for one rule or timer.
fn scope(
    uses: &mut Uses<'_>,
    i: usize,
    routings: &Routings,
    findings: &mut Findings,
) -> Result<(), Box<Refusal>> {
    let p = uses.p;
    let reads: Vec<Read> = uses.meeting(&uses.scopes[i]).into_iter().cloned().collect();
    let placed = uses.placed(&uses.scopes[i], &findings.everywhere);
    let scope = &mut uses.scopes[i];
    let meeting = agree(p, scope, &reads, routings, findings)?;
    group(scope, &meeting, findings)?;
    let aggregates = scope.rule.iter().flat_map(|(_, rule)| aggregates_of(&rule.head));
    let mut numbers = aggregates.filter(|a| matches!(a.function, AggregateFn::Index | AggregateFn::IndexBy));
    if let Some(numbers) = numbers.next().filter(|_| !placed) {
        return Err(refuse("same", numbers.place, "this would number rows of other partitions, too".into())
            .here("it depends on a negation, and a row of one partition is absent from all others")
            .help("let the rule read a row with the key"));
    }
    // A derived row may hold in too many partitions, as long as each reader also reads a row that is in only one.
    let derived = scope.writes.is_some_and(|rel| !p.relation(rel).is_table()) && !reads.is_empty();
    // A body that holds in too many partitions deletes in too many, unless it deletes by its own key.
    let deletes = scope.deletes() && !reads.is_empty();
    head(p, scope, &uses.needs, meeting, placed || derived || deletes, routings, findings)
}

/// Checks the item `agree`, and returns the partition in which these reads meet.
fn agree(
    p: &Protocol,
    scope: &mut Scope<'_>,
    reads: &[Read],
    routings: &Routings,
    findings: &mut Findings,
) -> Result<Option<Meeting>, Box<Refusal>> {
    let id = scope.rule.map(|(id, _)| id);
    let mut meeting: Option<Meeting> = None;
    // The driving event comes first, so that reports name the atom that disagrees with the event.
    let mut order: Vec<&Read> = reads.iter().filter(|r| r.drives(p)).collect();
    order.extend(reads.iter().filter(|r| !r.drives(p)));
    for read in order {
        let found = at(p, scope, read.rel, &read.columns, read.place, routings);
        if let (Some(found), Some(named)) = (&found, &read.named)
            && !scope.closure.determines(named, found.at)
        {
            let name = &p.relation(read.rel).name;
            return Err(refuse(
                "group",
                read.place,
                format!("rows of `{name}` that trigger one `new` are in several partitions"),
            )
            .here("`new` would fire separately in each partition")
            .note(p.relation(read.rel).place, found.text.clone())
            .help("include the key, so that each firing belongs to one partition"));
        }
        match (found, &meeting) {
            (Some(found), None) => meeting = Some(found),
            (Some(found), Some(first)) => {
                if !scope.closure.equal(found.at, first.at) {
                    return Err(apart(p, read, &found, first, routings));
                }
                findings.add_reasons(&mut scope.closure, first.at, found.at);
                findings.assumptions.extend(scope.closure.assumed());
            }
            // The relation is read alone, and needs no routing.
            (None, _) => {}
        }
        if let Some(id) = id {
            findings.rules.entry("agree").or_default().insert(id);
        }
    }
    Ok(meeting)
}

/// The term of a relation's routing over given columns.
fn at(
    p: &Protocol,
    scope: &mut Scope<'_>,
    rel: RelId,
    columns: &[Term],
    place: Place,
    routings: &Routings,
) -> Option<Meeting> {
    let relation = p.relation(rel);
    let named: Vec<(&str, Term)> =
        relation.columns.iter().zip(columns).map(|(c, t)| (c.name.as_str(), *t)).collect();
    let routing = routings.0.get(&rel)?;
    let mut text = format!("`{}` is routed {}", relation.name, crate::routing::text(routing));
    let column = match routing {
        Routing::By(e) => e.var.as_deref().and_then(|v| named.iter().find(|(name, _)| *name == v)),
        _ => None,
    };
    let key = column.and_then(|(_, term)| scope.closure.called(*term)).map(str::to_owned);
    if let (Some(key), Some((column, _))) = (&key, column)
        && key != column
    {
        text += &format!(", here `{key}`");
    }
    let at = match routing {
        Routing::By(e) | Routing::To(e) if scope.closure.mistypes(relation, columns, e) => {
            scope.closure.unknown()
        }
        Routing::By(e) => {
            let key = scope.closure.over(e, &named);
            scope.closure.route(key)
        }
        Routing::To(e) => {
            let number = scope.closure.over(e, &named);
            scope.closure.partition(number)
        }
        Routing::All | Routing::Own => return None,
    };
    Some(Meeting { at, key, text, place })
}

/// The message and advice for a rule that uses two keys, with the rule's own variable names.
fn two_keys(one: &Meeting, other: &Meeting) -> Option<(String, String)> {
    let (one, other) = (one.key.as_deref()?, other.key.as_deref()?);
    let message =
        format!("this rule touches two keys, `{one}` and `{other}`, which may be in different partitions");
    let help = format!(
        "use the rewrite `carry` if it applies. Otherwise handle `{one}` here, and send the rest in a message that another rule handles under `{other}`. That changes behaviour, unless the module `transactions` hides the intermediate state"
    );
    (one != other).then_some((message, help))
}

fn apart(p: &Protocol, read: &Read, found: &Meeting, first: &Meeting, routings: &Routings) -> Box<Refusal> {
    let leaves_open = matches!(routings.0.get(&read.rel), Some(Routing::By(e))
        if p.relation(read.rel).columns.iter().zip(&read.wild).any(|(c, wild)| *wild && e.vars.contains(&c.name)));
    let name = &p.relation(read.rel).name;
    let how = match read.mode {
        Mode::Positive => "meets",
        Mode::Negated => "is tested against",
        Mode::Lookup => "is looked up for",
    };
    let two = two_keys(first, found);
    let help_warns = two.is_some();
    let (message, help) = two.unwrap_or_else(|| {
        if leaves_open {
            let message = format!(
                "this atom of `{name}` does not bind its partition key, so its rows may be in any partition"
            );
            return (message, "name the key in it and in the other atoms, in place of `_` or `..`".into());
        }
        let message = format!("`{name}` {how} rows that may be in another partition");
        (
            message,
            "let both carry the key and join on it, or split these rules off and partition the rest".into(),
        )
    });
    refuse("agree", read.place, message)
        .help_warns(help_warns)
        .here(found.text.clone())
        .note(first.place, first.text.clone())
        .help(help)
}

/// Checks the item `group`.
fn group(
    scope: &mut Scope<'_>,
    meeting: &Option<Meeting>,
    findings: &mut Findings,
) -> Result<(), Box<Refusal>> {
    let (Some(group), Some(meeting)) = (scope.closure.group.clone(), meeting) else { return Ok(()) };
    if !scope.closure.determines(&group, meeting.at) {
        return Err(refuse(
            "group",
            scope.place,
            "the rows that are aggregated here may be in several partitions".into(),
        )
        .here("each partition would aggregate its own rows")
        .note(meeting.place, meeting.text.clone())
        .help("if one result per key is enough, add the key to the head; for a response, aggregate into an event that has the request and the key, or only the request to aggregate over all keys"));
    }
    if let Some((id, _)) = scope.rule {
        findings.rules.entry("group").or_default().insert(id);
    }
    Ok(())
}

/// Checks the item `head`.
fn head(
    p: &Protocol,
    scope: &mut Scope<'_>,
    needs: &BTreeMap<RelId, Need>,
    meeting: Option<Meeting>,
    reads: bool,
    routings: &Routings,
    findings: &mut Findings,
) -> Result<(), Box<Refusal>> {
    let Some(rel) = scope.writes else {
        let leaves = scope.rule.is_some_and(|(_, r)| !matches!(r.head, Head::Nothing));
        if leaves && !reads {
            return Err(refuse("same", scope.place, "this happens in every partition".into())
                .here("it would be sent once by each")
                .help("keep this rule in a part that is not partitioned"));
        }
        return Ok(());
    };
    let name = &p.relation(rel).name;
    let deletes = scope.deletes();
    if !routings.0.contains_key(&rel) {
        assert!(!needs.contains_key(&rel), "`{name}` was seen to have a routing");
        return Ok(());
    }
    if !reads {
        // A deletion is sound in every partition: it removes the local rows. A relation that is the same everywhere
        // needs no routing. Any other row would appear in each partition.
        if deletes {
            return Ok(());
        }
        return Err(refuse("same", scope.place, format!("this puts rows of `{name}` into every partition"))
            .here("its body holds in each")
            .help(
                "derive it from something with the key, or keep this rule in a part that is not partitioned",
            ));
    }
    // A deletion without the key would have to reach all partitions.
    if let (Some(Routing::By(e) | Routing::To(e)), true) = (routings.0.get(&rel), deletes) {
        let columns = &p.relation(rel).columns;
        let missing =
            |v: &&String| columns.iter().zip(&scope.closure.head).any(|(c, t)| c.name == **v && t.is_none());
        if let Some(v) = e.vars.iter().find(missing) {
            return Err(refuse(
                "head",
                scope.place,
                format!("this deletes rows of `{name}` from several partitions"),
            )
            .here(format!("`_` is in the place of its key `{v}`"))
            .help("partition with a sequencer (`partial`), which clears volatile rows in all partitions at once"));
        }
    }
    let columns: Vec<Term> = (0..scope.closure.head.len())
        .map(|i| scope.closure.head[i])
        .collect::<Vec<_>>()
        .into_iter()
        .map(|t| t.unwrap_or_else(|| scope.closure.unknown()))
        .collect();
    let place = scope.place;
    let Some(found) = at(p, scope, rel, &columns, place, routings) else { return Ok(()) };
    let Some(meeting) = meeting else {
        let read = scope.closure.reads.first().map_or(scope.place, |r| r.place);
        return Err(refuse(
            "head",
            scope.place,
            format!("this may write rows of `{name}` that belong to another partition"),
        )
        .here(found.text)
        .note(read, "the rows that are read here may be in any partition")
        .help("route what is read by the same key"));
    };
    if !scope.closure.equal(found.at, meeting.at) {
        let verb = if deletes { "delete" } else { "write" };
        let timer = matches!(p.relation(rel).kind, RelationKind::Timer(_));
        let two = two_keys(&meeting, &found).filter(|_| !timer);
        let help_warns = two.is_some();
        let (message, help) = two.unwrap_or_else(|| {
            let message = format!("this may {verb} rows of `{name}` that belong to another partition");
            (message, "let the head carry the key that the body is routed by".into())
        });
        if p.relation(rel).call.is_some() {
            let message = format!(
                "the response to `{name}` arrives at this partition, but its key may belong to another"
            );
            return Err(refuse("calls", scope.place, message)
                .here(found.text)
                .help_warns(help_warns)
                .help(help));
        }
        return Err(refuse(if timer { "timer" } else { "head" }, scope.place, message)
            .here(found.text)
            .note(meeting.place, meeting.text)
            .unrouted(p.relation(rel))
            .help_warns(help_warns)
            .help(help));
    }
    findings.add_reasons(&mut scope.closure, meeting.at, found.at);
    if let Some((id, _)) = scope.rule {
        findings.rules.entry("head").or_default().insert(id);
    }
    Ok(())
}

fn justify(uses: &Uses<'_>, routings: &Routings, mut findings: Findings) -> Justification {
    let tables = crate::plan::tables::of_partitions(uses, routings, &findings.everywhere);
    let p = uses.p;
    let mut rules =
        |name| findings.rules.remove(name).unwrap_or_default().into_iter().collect::<Vec<RuleId>>();
    let inputs: Vec<String> =
        routings.inputs(p).into_iter().map(|(name, text)| format!("`{name}` {text}")).collect();
    let reasons: Vec<String> = findings.reasons.into_iter().collect();
    let because = if reasons.is_empty() { String::new() } else { format!(" ({})", reasons.join(", ")) };
    let mut established = vec![
        Evidence {
            item: item("agree"),
            because: format!("all joined atoms of a rule are routed to the same partition{because}"),
            rules: rules("agree"),
        },
        Evidence {
            item: item("head"),
            because: "local heads are routed like their bodies".into(),
            rules: rules("head"),
        },
        Evidence {
            item: item("group"),
            because: "the grouping columns of each aggregate determine the key".into(),
            rules: rules("group"),
        },
        Evidence {
            item: item("needs"),
            because: format!("senders route by columns that they send: {}", inputs.join(", ")),
            rules: Vec::new(),
        },
        Evidence { item: item("machine"), because: "there is no state machine".into(), rules: Vec::new() },
        Evidence {
            item: item("ordered"),
            because: "streams keep their order for every key".into(),
            rules: Vec::new(),
        },
        Evidence { item: item("fate"), because: fate(uses), rules: Vec::new() },
    ];
    if routings.0.values().any(|routing| matches!(routing, Routing::By(e) if e.vars.is_empty())) {
        let because = "an input that meets only one constant key is routed by that constant".into();
        established.push(Evidence { item: item("constant"), because, rules: Vec::new() });
    }
    let role = &p.role(uses.role).name;
    // Use the published name `dependencies` if more than equal columns was needed.
    let columns = |r: &Routing| matches!(r, Routing::By(e) if e.var.is_none() && !e.vars.is_empty() && !needs_request(e));
    let dependent = routings.0.values().any(columns) || findings.uses_row_equation;
    let name = if dependent { "dependencies" } else { "cohash" };
    let mut assumptions = findings.assumptions;
    for routing in routings.0.values() {
        if let Routing::By(e) = routing {
            let called = rust::functions(e).into_iter().chain(rust::unknown_methods(e));
            assumptions.extend(called.map(|function| Assumption::Pure { function }));
        }
    }
    // A message to all partitions reaches some of them late.
    let statics = crate::analysis::sides::statics(p);
    for Scope { closure, rule, .. } in uses.scopes.iter().filter(|scope| scope.forgets()) {
        if closure.reads.iter().any(|read| matches!(routings.0.get(&read.rel), Some(Routing::All)))
            && closure.reads.iter().filter(|read| !statics.contains(&read.rel)).count() > 1
        {
            assumptions.extend(
                rule.map(|(_, rule)| Assumption::Late { rule: anabranch_lang::print::rule_text(p, rule) }),
            );
        }
    }
    for output in p.relations.iter().filter(|r| r.role == Some(uses.role) && r.is_event() && r.durable) {
        let output = &output.name;
        assumptions.insert(Assumption::Other(format!(
            "each partition delivers its own `{output}` events to its local application, unordered relative to other partitions"
        )));
    }
    Justification {
        tables,
        title: format!("{name}: partition {role}, {}", inputs.join(", ").replace('`', "")),
        established,
        assumptions: assumptions.into_iter().collect(),
    }
}

/// Describes state that a crash of one partition loses, and whose effects the others remember. State that is the same
/// everywhere, unread, or empty between macro-steps does not count.
pub(crate) fn lost(uses: &Uses<'_>) -> Option<String> {
    crate::analysis::fate::lost(uses.p, uses.role, |rel| {
        let read = uses.scopes.iter().any(|s| s.closure.reads.iter().any(|x| x.rel == rel));
        uses.same.contains(&rel)
            || !read && uses.p.relation(rel).key.is_none()
            || crate::analysis::fate::drains(uses.p, rel)
    })
}

fn fate(uses: &Uses<'_>) -> String {
    match lost(uses) {
        Some(what) if uses.assume.crashes => {
            format!("{what}; partitions still restart independently, because the plan assumes `crashes`")
        }
        Some(what) => format!("{what}, so the partitions of an instance share fate"),
        None if uses.p.role(uses.role).shares_fate => {
            "the role already shares fate, so its partitions do too".into()
        }
        None => {
            "no other partition depends on state that a crash loses, so partitions may restart independently"
                .into()
        }
    }
}

/// Whether a rule sends this message.
pub(crate) fn sends(rule: &Rule, rel: RelId) -> bool {
    matches!(rule.head, Head::Send { rel: sent, .. } if sent == rel)
}
