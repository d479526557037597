//! Aggregates over all keys that only inputs without a key read, and rules that clear all keys.
//!
//! A *total* is a view with `max`, `min`, `sum` or `count`, a lattice variable, or a variable that is only added to, raised or lowered. Each partition
//! maintains it over its own rows and ticks. Every step gathers these partial results, and the sequencer combines them.

use crate::analysis::{local_head, rust, walk};
use crate::cohash::uses::Uses;
use crate::routing::{Routings, is_input};
use anabranch_lang::ir::query::{body_vars, expr_vars, head_exprs, nested_body_exprs};
use anabranch_lang::ir::{
    AggregateFn, Combination, Expr, Head, Hole, Lattice, Literal, Pattern, Protocol, RelId, Relation,
    RelationKind, Routing, Rule, RuleId, Tokens, Version,
};
use anabranch_lang::resolve::types::INTEGERS;
use quote::{ToTokens, quote};
use std::collections::BTreeSet;

/// The totals of a role, and the relations that depend on them.
#[derive(Clone, Default)]
pub(crate) struct Totals {
    /// The views and variables of which each partition has a partial result.
    pub partial: BTreeSet<RelId>,
    /// The events without the key that only feed such variables. Each partition derives them from its own tick.
    pub(crate) feeding: BTreeSet<RelId>,
    /// The events and views that the sequencer derives from combined results.
    pub combined: BTreeSet<RelId>,
    /// The relations that trigger reading a total or clearing all keys, and so belong to the sequencer.
    pub(crate) asking: BTreeSet<RelId>,
}

/// How a rule writes a variable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Write {
    /// `v(n + e) <+ .., v(n)` or `v(n.max(e)) <+ .., v(n)`, where `n` occurs nowhere else; or a merge into a lattice.
    Adds(Combination),
    /// `v(e) <+ ..`, without reading `v`.
    Resets,
}

impl Write {
    pub fn of(p: &Protocol, rule: &Rule) -> Option<Write> {
        let (Head::Now { rel, args } | Head::Next { rel, args }) = &rule.head else { return None };
        let (relation, [value]) = (p.relation(*rel), &args[..]) else { return None };
        let own = Vec::from_iter(walk::mentions(rule).into_iter().filter(|m| m.rel == *rel));
        if !matches!(relation.kind, RelationKind::Var(_)) {
            return None;
        }
        if let Some(lattice) = relation.columns[0].lattice {
            let function = if lattice == Lattice::Max { Combination::Max } else { Combination::Min };
            return own.is_empty().then_some(Write::Adds(function));
        }
        let ty = integer(p, relation)
            .filter(|_| matches!(rule.head, Head::Next { .. }) && walk::is_driven(p, rule))?;
        match own[..] {
            [] => {
                // Every partition must compute the same value.
                let is_extreme = |hole: &&Hole| matches!(hole, Hole::Aggregate(a) if matches!(a.function, AggregateFn::Min | AggregateFn::Max));
                (walk::holes(value).iter().all(is_extreme) && rust::fails(value).is_none())
                    .then_some(Write::Resets)
            }
            [walk::Mention { atom: Some(atom), joined: false, .. }]
                if !atom.negated && atom.version != Version::New =>
            {
                let [Pattern::Var(variable)] = &atom.args[..] else { return None };
                let combination = operation(rule, value, &variable.name, ty.starts_with('i'))?;
                // These shares are added in 128 bits. `rescale` adds stored shares without wrapping.
                let is_exact = match combination {
                    Combination::WrappingSum => !relation.durable,
                    Combination::SaturatingSum => ty.starts_with('u'),
                    _ => return Some(Write::Adds(combination)),
                };
                (is_exact && !ty.ends_with("128") && initial(relation).is_none())
                    .then_some(Write::Adds(combination))
            }
            _ => None,
        }
    }
}

/// The type of a variable, if it is an integer.
pub(crate) fn integer(p: &Protocol, variable: &Relation) -> Option<String> {
    let name = variable.columns[0].ty.stream().to_string();
    let name =
        p.aliases.iter().find(|alias| alias.name == name).map_or(name, |alias| alias.ty.stream().to_string());
    INTEGERS.contains(&&*name).then_some(name)
}

/// The one operation by which a value combines a variable with other terms, if the rule uses that variable in no other way.
fn operation(rule: &Rule, value: &Expr, variable: &str, is_signed: bool) -> Option<Combination> {
    use Combination::{Max, Min, SaturatingSum, Sum, WrappingSum};
    fn has_term(e: &syn::Expr, expected: Combination, variable: &str, is_signed: bool) -> bool {
        let has = |e: &syn::Expr| has_term(e, expected, variable, is_signed);
        match e {
            syn::Expr::Paren(inner) => has(&inner.expr),
            syn::Expr::Binary(syn::ExprBinary { left, op, right, .. }) if expected == Sum => match op {
                syn::BinOp::Add(_) => has(left) || has(right),
                // An unsigned share could fall below zero although the total does not.
                syn::BinOp::Sub(_) => is_signed && has(left),
                _ => false,
            },
            syn::Expr::MethodCall(call) if call.args.len() == 1 => {
                match (&*call.method.to_string(), expected) {
                    ("max", Max)
                    | ("min", Min)
                    | ("wrapping_add", WrappingSum)
                    | ("saturating_add", SaturatingSum) => has(&call.receiver) || has(&call.args[0]),
                    ("wrapping_sub", WrappingSum) => has(&call.receiver),
                    _ => false,
                }
            }
            other => other.to_token_stream().to_string() == variable,
        }
    }
    let text = value.tokens.stream().to_string();
    let in_text = words(&text).filter(|word| *word == variable).count();
    let in_head =
        head_exprs(&rule.head).into_iter().flat_map(expr_vars).filter(|name| name == variable).count();
    let is_alone = (in_text, in_head) == (1, 1)
        && body_vars(&rule.body).iter().filter(|bound| bound.name == variable).count() == 1
        && nested_body_exprs(&rule.body).iter().all(|e| e.vars.iter().all(|name| name != variable));
    let value = value.tokens.expr().filter(|_| is_alone)?;
    [Sum, WrappingSum, SaturatingSum, Max, Min]
        .into_iter()
        .find(|expected| has_term(value, *expected, variable, is_signed))
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// The function that combines the partial results of a variable, if each of its rules applies that operation or resets
/// it.
pub(crate) fn accumulated(p: &Protocol, rel: RelId) -> Option<Combination> {
    let writes = walk::writers(p, rel)
        .iter()
        .map(|id| Write::of(p, &p.rules[id.index()]))
        .collect::<Option<Vec<_>>>()?;
    let function = writes
        .iter()
        .find_map(|write| if let Write::Adds(function) = write { Some(*function) } else { None })?;
    // Partitions subtract the initial value from what they have stored, so it must be the same after a restart.
    let is_param = |word: &str| p.params.iter().any(|param| param.name == word);
    let varies =
        initial(p.relation(rel)).is_some_and(|e| words(&e.tokens.stream().to_string()).any(is_param));
    let agree = writes.iter().all(|write| [Write::Resets, Write::Adds(function)].contains(write));
    (agree && !(varies && p.relation(rel).durable)).then_some(function)
}

/// Whether a relation is a variable whose partial results are added up.
pub(crate) fn is_sum(p: &Protocol, rel: RelId) -> bool {
    accumulated(p, rel).is_some_and(|combination| !matches!(combination, Combination::Max | Combination::Min))
}

/// The initial value of a variable, unless it is 0. Every partition starts with it, but only the first may count it into a sum.
pub fn initial(relation: &Relation) -> Option<&Expr> {
    let RelationKind::Var(Some(value)) = &relation.kind else { return None };
    (value.tokens.stream().to_string() != "0").then_some(value)
}

/// The value that a partition writes to reset a sum: the new value in the first partition, and the initial value in the
/// others.
pub(crate) fn reset(relation: &Relation, value: &Expr) -> Expr {
    let (new, initial) =
        (value.tokens.stream(), initial(relation).map_or(quote!(0), |e| e.tokens.stream().clone()));
    match new.to_string() == initial.to_string() {
        true => value.clone(),
        false => Expr {
            tokens: Tokens::new(quote!(if partition == 0 { #new } else { #initial })),
            var: None,
            ..value.clone()
        },
    }
}

impl Totals {
    /// `routings` are those that the key gives the undivided role.
    pub fn of(uses: &Uses<'_>, routings: &Routings) -> Totals {
        let p = uses.p;
        let rule = |id: &RuleId| &p.rules[id.index()];
        let reads = |id: &RuleId| {
            walk::mentions(rule(id)).into_iter().map(|m| m.rel).filter(|rel| !uses.same.contains(rel))
        };
        let keyed = keyed(uses, routings);
        let mut totals = Totals::default();
        for rel in uses.own().filter(|rel| !routings.0.contains_key(rel) && !p.relation(*rel).is_alarm()) {
            let writers = walk::writers(p, rel);
            let aggregates = p.relation(rel).kind == RelationKind::View
                && writers.iter().any(|id| walk::aggregates(rule(id)));
            if !(aggregates || accumulated(p, rel).is_some())
                || !writers.iter().flat_map(reads).any(|read| keyed.contains(&read))
            {
                continue;
            }
            let (combined, readers) = dependents(p, rel);
            let asking = Vec::from_iter(
                readers.iter().flat_map(reads).filter(|read| *read != rel && !combined.contains(read)),
            );
            let is_timed = combined.iter().chain([&rel]).any(|read| !walk::timers_on(p, *read).is_empty());
            if !is_timed && asking.iter().all(|read| !keyed.contains(read)) {
                totals.partial.insert(rel);
                totals.combined.extend(combined);
                totals.asking.extend(asking);
            }
        }
        totals.partial.retain(|rel| !totals.combined.contains(rel));
        loop {
            let feeds = |id: &RuleId| {
                local_head(p, rule(id)).is_some_and(|head| {
                    totals.feeding.contains(&head)
                        || totals.partial.contains(&head) && p.relation(head).is_table()
                })
            };
            let is_feeding = |rel: &&RelId| {
                let readers = walk::readers(p, **rel);
                is_internal(p, **rel)
                    && !routings.0.contains_key(rel)
                    && !readers.is_empty()
                    && readers.iter().all(feeds)
            };
            match keyed
                .iter()
                .filter(is_feeding)
                .find(|rel| p.relation(**rel).is_event() && !totals.feeding.contains(rel))
            {
                Some(rel) => totals.feeding.insert(*rel),
                None => break,
            };
        }
        for (id, rule) in p.rules_of(uses.role) {
            let resets = local_head(p, rule).is_some_and(|head| totals.partial.contains(&head))
                && Write::of(p, rule) == Some(Write::Resets);
            if resets || clears(p, rule, routings) {
                totals.asking.extend(reads(&id).filter(|read| !keyed.contains(read)));
            }
        }
        totals.asking.retain(|rel| !totals.partial.contains(rel) && !totals.combined.contains(rel));
        totals
    }

    pub fn is_empty(&self) -> bool {
        self.partial.is_empty() && self.asking.is_empty()
    }

    /// Whether each partition has its own rows of a relation, without a routing.
    pub fn is_local(&self, rel: RelId) -> bool {
        self.partial.contains(&rel) || self.feeding.contains(&rel)
    }
}

/// The relations that have the key, and the events that follow from them.
fn keyed(uses: &Uses<'_>, routings: &Routings) -> BTreeSet<RelId> {
    let p = uses.p;
    // An input that needs no routing has an arbitrary one.
    let is_by_key =
        |rel: RelId| matches!(routings.0.get(&rel), Some(Routing::By(key)) if key.vars != ["req"]);
    let writes_key = |rel: RelId| {
        walk::readers(p, rel).iter().any(|id| local_head(p, &p.rules[id.index()]).is_some_and(is_by_key))
    };
    let has_key = |rel: &RelId| {
        uses.needs.contains_key(rel) || !is_input(p.relation(*rel)) || is_by_key(*rel) && writes_key(*rel)
    };
    let mut keyed: BTreeSet<RelId> = routings.0.keys().copied().filter(has_key).collect();
    loop {
        let follows =
            |rule: &&Rule| walk::mentions(rule).iter().any(|m| m.drives(p) && keyed.contains(&m.rel));
        let heads = p
            .rules_of(uses.role)
            .map(|(_, rule)| rule)
            .filter(follows)
            .filter_map(|rule| local_head(p, rule));
        let more = Vec::from_iter(heads.filter(|head| p.relation(*head).is_event() && !keyed.contains(head)));
        if more.is_empty() {
            return keyed;
        }
        keyed.extend(more);
    }
}

/// Whether a relation is an event or view that only rules and properties read.
fn is_internal(p: &Protocol, rel: RelId) -> bool {
    let relation = p.relation(rel);
    matches!(relation.kind, RelationKind::Event | RelationKind::View)
        && !relation.durable
        && relation.call.is_none()
        && !relation.is_alarm()
}

/// The events and views that follow from a total, and all other rules that read or derive any of these.
fn dependents(p: &Protocol, total: RelId) -> (BTreeSet<RelId>, BTreeSet<RuleId>) {
    let (mut derived, mut rules, mut open) = (BTreeSet::new(), BTreeSet::new(), vec![total]);
    while let Some(rel) = open.pop() {
        for id in walk::readers(p, rel) {
            let head = local_head(p, &p.rules[id.index()]);
            if rel == total && head == Some(total) {
                continue;
            }
            rules.insert(id);
            if let Some(head) = head.filter(|head| is_internal(p, *head) && derived.insert(*head)) {
                rules.extend(walk::writers(p, head));
                open.push(head);
            }
        }
    }
    (derived, rules)
}

/// Whether a rule deletes the rows of all keys, with `_` in place of the key.
fn clears(p: &Protocol, rule: &Rule, routings: &Routings) -> bool {
    let Head::Delete { rel, args, forget: false } = &rule.head else { return false };
    let Some(Routing::By(key)) = routings.0.get(rel) else { return false };
    p.relation(*rel)
        .columns
        .iter()
        .zip(args)
        .any(|(column, arg)| arg.is_none() && key.vars.contains(&column.name))
}

/// Whether a body reads a row or an input that is in one partition only.
pub(crate) fn is_placed(
    uses: &Uses<'_>,
    original: &Protocol,
    totals: &Totals,
    id: RuleId,
    depth: usize,
) -> bool {
    let scope = uses.scopes.iter().find(|scope| scope.rule.is_some_and(|(other, _)| other == id));
    let is_fed = |literal: &Literal| {
        matches!(literal, Literal::Atom(atom) if !atom.negated && totals.feeding.contains(&atom.rel)
            && walk::writers(original, atom.rel).iter().all(|writer| is_placed(uses, original, totals, *writer, depth + 1)))
    };
    scope.is_some_and(|scope| uses.placed(scope, &uses.everywhere()))
        || depth <= totals.feeding.len() && original.rules[id.index()].body.iter().any(is_fed)
}
