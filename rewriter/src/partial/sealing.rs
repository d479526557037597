//! The precondition of sealing, and of totals.

use super::check::refuse;
use super::divide::{Division, Placement, is_state_edge, local_head};
use super::totals::{Write, is_placed};
use crate::analysis::walk;
use crate::cohash::uses::Uses;
use crate::keys::{Closure, Mode, Read, Term, aggregates_of};
use crate::verdict::Refusal;
use anabranch_lang::ir::{
    Aggregate, AggregateFn, Atom, Combination, Head, Hole, Literal, Pattern, Protocol, RelId, RelationKind,
    RoleId, Routing, Rule, RuleId, Version,
};
use std::collections::BTreeSet;

/// Checks sealing, which combines an aggregate over all keys from partial results.
pub(super) fn sealed(p: &Protocol, role: RoleId, uses: &Uses<'_>, d: &Division) -> Result<(), Box<Refusal>> {
    for scope in &uses.scopes {
        let Some((id, rule)) = scope.rule else { continue };
        match d.placements[&id] {
            Placement::PartialResult => part(p, role, id, d)?,
            Placement::Sealed => {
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
                let whole = |r: &&Read| {
                    !d.at_sequencer.contains(&r.rel)
                        && !d.aggregates.contains(&r.rel)
                        && !uses.same.contains(&r.rel)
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
                let asks = |rel: &RelId| d.at_sequencer.contains(rel) || d.totals.combined.contains(rel);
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
                for read in scope.closure.reads.iter().filter(|r| d.at_sequencer.contains(&r.rel)) {
                    if read.mode == Mode::Lookup || is_state_edge(p, read) && read.wild.iter().any(|w| *w) {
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

/// A sealed rule runs in two halves: its atoms over the sequencer's state at the decision, and the rest when the
/// partial results are complete. In between, only the matches of the first half are stored, and only in memory.
fn kept(p: &Protocol, rule: &Rule, d: &Division) -> Result<(), Box<Refusal>> {
    let first = |a: &Atom| p.relation(a.rel).role.is_some() && !d.aggregates.contains(&a.rel);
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
    let masked = d.as_seen_by_partitions(p, role);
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
            let mut closure = Closure::of_rule(masked, rule, &d.dependencies);
            let counted =
                (function == AggregateFn::CountDistinct).then(|| vec![closure.expr(&aggregate.args[0])]);
            if !determines_partition(masked, d, &mut closure, counted.as_deref(), &[]) {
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
fn determines_partition(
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
        let mut inner = Closure::of_rule(p, &p.rules[writer.index()], &d.dependencies);
        let known_terms = inner
            .head
            .iter()
            .zip(&read.columns)
            .filter(|(_, column)| terms.is_none_or(|terms| closure.determines(terms, **column)));
        let known_terms: Vec<Term> = known_terms.filter_map(|(term, _)| *term).collect();
        determines_partition(p, d, &mut inner, Some(&known_terms), &[through, &[read.rel]].concat())
    })
}

/// Every rule that reads or writes a total, or an event that feeds one, must have one of these forms:
///
/// | rule | requires |
/// |---|---|
/// | reads a total | it is sealed, or adds to that total |
/// | resets a variable | a step triggers it, and it reads no rows |
/// | derives a view | its aggregates [combine](combines), over rows that are in one partition |
/// | merges into a lattice, without an event | it takes each row by itself, or aggregates by the lattice's own merge |
/// | adds to a variable, or feeds one | it runs in a partition's own tick, and an event with the key selects all rows that it reads |
pub(super) fn totals(
    p: &Protocol,
    role: RoleId,
    uses: &Uses<'_>,
    partitions: &Uses<'_>,
    d: &Division,
    led: &BTreeSet<RuleId>,
) -> Result<(), Box<Refusal>> {
    for scope in &uses.scopes {
        let Some((id, rule)) = scope.rule else { continue };
        let (reads, written) = (&scope.closure.reads, local_head(rule));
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
        let is_total =
            |read: &&Read| d.totals.partial.contains(&read.rel) || d.totals.combined.contains(&read.rel);
        let accumulates =
            |read: &Read| Some(read.rel) == written && matches!(Write::of(p, rule), Some(Write::Adds(_)));
        if let Some(read) = reads
            .iter()
            .filter(is_total)
            .find(|read| d.placements[&id] != Placement::Sealed && !accumulates(read))
        {
            let message =
                format!("this would read only one partition's share of `{}`", p.relation(read.rel).name);
            return wrong(
                message,
                "read a total only to compute what is sent, on a request or timer without the key",
            );
        }
        let Some(head) = written.filter(|head| d.totals.is_local(*head)) else { continue };
        let (name, write) = (&p.relation(head).name, Write::of(p, rule));
        let is_known =
            |read: &&Read| d.at_sequencer.contains(&read.rel) || p.relation(read.rel).role.is_none();
        if write == Some(Write::Resets) {
            if d.placements[&id] == Placement::InStep && reads.iter().all(|read| is_known(&read)) {
                continue;
            }
            return wrong(
                format!("this sets `{name}` in only one partition"),
                "set it on a request or timer without the key, and read no rows there",
            );
        }
        let is_view = p.relation(head).kind == RelationKind::View;
        if !is_placed(partitions, p, &d.totals, id, 0) || !is_view && led.contains(&id) {
            return wrong(
                format!("every partition would add this to `{name}`"),
                "derive it from a row or an input that has the key",
            );
        }
        let is_keyed =
            |read: &&Read| !is_known(read) && !d.totals.is_local(read.rel) && !uses.same.contains(&read.rel);
        let mut keyed = reads.iter().filter(is_keyed);
        if is_view {
            part(p, role, id, d)?;
        } else if !walk::is_driven(p, rule) {
            let merge = if write == Some(Write::Adds(Combination::Max)) {
                AggregateFn::Max
            } else {
                AggregateFn::Min
            };
            if aggregates_of(&rule.head).iter().any(|aggregate| aggregate.function != merge) {
                let message =
                    format!("`{name}` would merge an aggregate of each partition, and not that of all rows");
                return wrong(
                    message,
                    "derive the aggregate in a view, and read that view in a request without the key",
                );
            }
            part(p, role, id, d)?;
        } else if !keyed.clone().any(|read| read.drives(p))
            && let Some(read) = keyed.next()
        {
            let message = format!(
                "this would see only one partition's rows of `{}`, since its event has no key",
                p.relation(read.rel).name
            );
            return wrong(message, "keep the key in the event, and join the rows by it");
        }
    }
    Ok(())
}
