//! How large the values of a column are, and how well they spread as a partition key.
//!
//! A profile has samples of the original's inputs only. Any other column is traced back through the rules that derive it.

use super::profile::{Profile, Values};
use crate::analysis::walk;
use anabranch_lang::ir::query::{atoms, head_exprs};
use anabranch_lang::ir::{
    AggregateFn, Expr, Head, Hole, Literal, Protocol, RelId, RelationKind, Routing, Rule, RuleId,
};
use anabranch_lang::resolve::types::INTEGERS;
use std::collections::BTreeMap;

/// A number that does not change while requests are served.
const CONSTANT: Values = Values { commonest: 1.0, bytes: 4.0 };
/// A number that differs for each request.
const DISTINCT: Values = Values { commonest: 0.0, bytes: 4.0 };
/// The assumed size of a request argument that is not a number.
const PAYLOAD_BYTES: f64 = 16.0;

pub(super) struct Columns<'a> {
    p: &'a Protocol,
    profile: &'a Profile,
    /// By rule. Rules that the workload does not fire are not followed.
    firings: &'a [f64],
    /// `None` while a column is being traced, which ends cycles.
    known: BTreeMap<(RelId, usize), Option<Values>>,
}

impl<'a> Columns<'a> {
    pub fn new(p: &'a Protocol, profile: &'a Profile, firings: &'a [f64]) -> Columns<'a> {
        Columns { p, profile, firings, known: BTreeMap::new() }
    }

    /// The size of a row.
    pub fn bytes(&mut self, rel: RelId) -> f64 {
        (0..self.p.relation(rel).columns.len()).map(|i| self.column(rel, i).unwrap_or(CONSTANT).bytes).sum()
    }

    /// The share of inputs that go to one partition, however many partitions there are, given each relation's routing and
    /// rate. `None` if there are no inputs.
    pub fn skew<'r>(&mut self, routings: impl Iterator<Item = (RelId, &'r Routing, f64)>) -> Option<f64> {
        let (p, mut skewed, mut all) = (self.p, 0.0, 0.0);
        for (rel, routing, rate) in routings.filter(|(rel, ..)| crate::routing::is_input(p.relation(*rel))) {
            skewed += rate * self.commonest(rel, routing);
            all += rate;
        }
        (all > 0.0).then(|| skewed / all)
    }

    fn commonest(&mut self, rel: RelId, routing: &Routing) -> f64 {
        let (Routing::By(e) | Routing::To(e)) = routing else { return 1.0 };
        let columns = self.p.relation(rel).columns.iter().enumerate();
        let used = columns.filter(|(_, column)| e.vars.contains(&column.name));
        used.filter_map(|(i, _)| self.column(rel, i)).map(|values| values.commonest).fold(1.0, f64::min)
    }

    pub fn column(&mut self, rel: RelId, i: usize) -> Option<Values> {
        if let Some(known) = self.known.get(&(rel, i)) {
            return *known;
        }
        self.known.insert((rel, i), None);
        let found = self.trace(rel, i);
        self.known.insert((rel, i), found);
        found
    }

    fn trace(&mut self, rel: RelId, i: usize) -> Option<Values> {
        let (p, relation) = (self.p, self.p.relation(rel));
        let sampled = self.profile.inputs.get(&relation.name).filter(|_| crate::routing::is_input(relation));
        if let Some(values) = sampled.and_then(|input| input.columns.get(i)) {
            return Some(*values);
        }
        let ty = relation.columns[i].ty.stream().to_string();
        if ty == "bool" || p.roles.iter().any(|role| role.name == ty) {
            return Some(Values { commonest: 1.0, bytes: 1.0 });
        }
        let found = match &relation.kind {
            RelationKind::Request(_) | RelationKind::MachineDone(_) | RelationKind::MachineAnswer(_) => {
                Some(Values { commonest: 0.0, bytes: PAYLOAD_BYTES })
            }
            RelationKind::MachineNext(_) => Some(DISTINCT),
            RelationKind::Timer(timer) => self.variable(&timer.rows, &relation.columns[i].name),
            _ => self.written(rel, i),
        };
        found.map(
            |values| {
                if INTEGERS.contains(&&*ty) { Values { bytes: DISTINCT.bytes, ..values } } else { values }
            },
        )
    }

    /// The mean over the rules that write a column, weighted by their firings.
    fn written(&mut self, rel: RelId, i: usize) -> Option<Values> {
        let (p, relation) = (self.p, self.p.relation(rel));
        let adds = |id: &RuleId| !matches!(p.rules[id.index()].head, Head::Delete { .. });
        let (mut sum, mut weights) = (Values::default(), 0.0);
        for id in walk::writers(p, rel).into_iter().filter(adds) {
            let rule = &p.rules[id.index()];
            // Compiled views need not count their firings.
            let weight = if relation.kind == RelationKind::View { 1.0 } else { self.firings[id.index()] };
            let e = head_exprs(&rule.head)[i];
            let values = match relation.is_table() && relation.key == Some(0) {
                _ if weight <= 0.0 => None,
                true if weight > 0.01 && counts_up(rule, rel, e) => Some(DISTINCT),
                true => Some(CONSTANT),
                false => self.expression(&rule.body, e),
            };
            if let Some(values) = values {
                sum.commonest += weight * values.commonest;
                sum.bytes += weight * values.bytes;
                weights += weight;
            }
        }
        match weights > 0.0 {
            true => Some(Values { commonest: sum.commonest / weights, bytes: sum.bytes / weights }),
            false => matches!(relation.kind, RelationKind::Var(_)).then_some(CONSTANT),
        }
    }

    fn expression(&mut self, body: &[Literal], e: &Expr) -> Option<Values> {
        let mut parts: Vec<Option<Values>> = e.vars.iter().map(|name| self.variable(body, name)).collect();
        for hole in &e.holes {
            match hole {
                Hole::Aggregate(a) if matches!(a.function, AggregateFn::Index | AggregateFn::IndexBy) => {
                    parts.push(Some(DISTINCT));
                }
                Hole::Aggregate(a) => parts.extend(a.args.iter().map(|e| self.expression(body, e))),
                Hole::Lookup { args, .. } => parts.extend(args.iter().map(|e| self.expression(body, e))),
                // An id is routed like the first column of its event.
                Hole::Unique => {
                    let event = walk::body_mentions(body).into_iter().find(|m| m.drives(self.p));
                    let event = event.filter(|m| !self.p.relation(m.rel).columns.is_empty());
                    let first = event.and_then(|m| self.column(m.rel, 0)).unwrap_or(CONSTANT);
                    parts.push(Some(Values { bytes: PAYLOAD_BYTES, ..first }));
                }
                Hole::NowMs | Hole::Random => parts.push(Some(DISTINCT)),
            }
        }
        if parts.is_empty() {
            return Some(CONSTANT);
        }
        let joined = |a: Values, b: Values| Values {
            commonest: a.commonest.min(b.commonest),
            bytes: a.bytes + b.bytes,
        };
        parts.into_iter().flatten().reduce(joined)
    }

    fn variable(&mut self, body: &[Literal], name: &str) -> Option<Values> {
        let mut sources: Vec<(RelId, usize)> = Vec::new();
        for (atom, _) in atoms(body).into_iter().filter(|(atom, _)| !atom.negated) {
            let column = atom.args.iter().position(|pattern| walk::pattern_vars(pattern).contains(&name));
            sources.extend(column.map(|i| (atom.rel, i)));
        }
        sources.sort_by_key(|(rel, _)| !self.p.relation(*rel).is_event());
        sources.into_iter().find_map(|(rel, i)| self.column(rel, i)).or_else(|| {
            let (at, e) = body.iter().enumerate().find_map(|(at, literal)| match literal {
                Literal::Let(pattern, e) | Literal::For(pattern, e) => {
                    walk::pattern_vars(pattern).contains(&name).then_some((at, e))
                }
                _ => None,
            })?;
            self.expression(&body[..at], e)
        })
    }
}

/// Whether a rule computes a variable's next value from its present one.
fn counts_up(rule: &Rule, variable: RelId, e: &Expr) -> bool {
    e.var.is_none() && walk::mentions(rule).iter().any(|m| m.rel == variable)
}
