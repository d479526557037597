//! Decides which probes read a range of an ordered index, and by which columns that index sorts.
//!
//! Only tables and views that some rule reads by range have such an index. It holds the compared columns and the key,
//! and each write updates it. Up to 131,072 rows, or 16,384 if it holds strings or lists, it is dropped while no rule
//! reads it, and the next read builds it again. Rows in the range that other conditions reject are still read.

use super::super::pipeline::*;
use super::super::types::*;
use super::bounds::{Bound, Bounds};
use super::builder::Builder;
use super::logical::{Atom, Lit, Rule};
use super::order::{error_stops, stops};
use crate::ir::AggregateFn as F;
use std::collections::BTreeSet;

/// An access that is being planned, in a rule with an event.
pub(super) struct Probe<'a> {
    pub rule: &'a Rule,
    pub atom: &'a Atom,
    pub cols: &'a [Col],
    /// The variables that are bound before it.
    pub known: &'a BTreeSet<Slot>,
}

/// The order in which a head's only aggregate wants the rows.
struct Wanted {
    columns: Vec<usize>,
    function: F,
}

impl Probe<'_> {
    /// The columns with known values.
    pub fn checked(&self) -> Vec<usize> {
        (0..self.cols.len()).filter(|c| matches!(self.cols[*c], Col::Check(_))).collect()
    }

    /// The column that binds a variable.
    pub fn column(&self, slot: Slot) -> Option<usize> {
        self.cols.iter().position(|col| matches!(col, Col::Bind(bound) if *bound == slot))
    }

    /// The range that the `pending` literals and the head allow, if any. Adds its index to the relation.
    pub fn range(&self, b: &mut Builder<'_>, pending: &[&Lit]) -> Option<Range> {
        let (relation, checked) = (b.at(self.atom.rel), self.checked());
        let is_stored = matches!(
            relation.class,
            Class::Table | Class::View { kind: ViewKind::Counted | ViewKind::Aggregate(_), .. }
        );
        // A view's own list is not complete yet.
        let dependencies = relation.source.map_or(&[][..], |source| b.keys.dependencies(source));
        if !is_stored
            || self.atom.negated
            || self.atom.version == Version::New
            || relation.has_few(b.protocol, dependencies, checked.iter().copied())
        {
            return None;
        }
        // A row that is skipped must not hide an error that stops the node.
        let conditions = pending.iter().take_while(|lit| !stops(lit)).filter_map(|lit| match lit {
            Lit::If(PExpr::Rust(condition)) => Some(condition),
            _ => None,
        });
        let mut bounds: Vec<Bound> =
            conditions.flat_map(|condition| Bounds { b, probe: self, condition }.all()).collect();
        // `min` and `max` alone do not justify an index: a view maintains them for less.
        let agree = |a: &[usize], b: &[usize]| a.starts_with(b) || b.starts_with(a);
        let wanted = self.wanted(b).filter(|wanted| {
            wanted.function.is_list() || bounds.iter().any(|bound| agree(&bound.columns, &wanted.columns))
        });
        let mut order = match &wanted {
            Some(wanted) => wanted.columns.clone(),
            None => bounds.first()?.columns.clone(),
        };
        bounds.retain(|bound| {
            if bound.columns.starts_with(&order) {
                order.clone_from(&bound.columns);
            }
            order.starts_with(&bound.columns)
        });
        let page = wanted.map(|wanted| Page {
            columns: checked.len() + wanted.columns.len(),
            is_descending: matches!(wanted.function, F::Greatest | F::Max | F::MaxBy),
        });
        let mut columns = [checked, order].concat();
        let key = relation.key.filter(|_| matches!(relation.class, Class::Table));
        let rest = Vec::from_iter((0..key.unwrap_or(self.cols.len())).filter(|c| !columns.contains(c)));
        columns.extend(rest);
        let ordered = &mut b.relations[self.atom.rel.index()].ordered;
        let index = ordered.iter().position(|other| *other == columns).unwrap_or(ordered.len());
        if index == ordered.len() {
            ordered.push(columns);
        }
        let side = |is_lower: bool| {
            let own = bounds.iter().filter(|bound| bound.is_lower == is_lower);
            own.map(|bound| PExpr::Rust(bound.condition.clone())).collect()
        };
        Some(Range { index, lower: side(true), upper: side(false), page })
    }

    /// The order of the head's aggregate, if all rows of this access contribute to one group, with one length.
    fn wanted(&self, b: &Builder<'_>) -> Option<Wanted> {
        let Emit::Contribute { rel, group, args, .. } = &self.rule.emit else { return None };
        let Class::Event { aggregate: Some(spec) } = &b.at(*rel).class else { return None };
        let ([aggregate], [args]) = (&spec.functions[..], &args[..]) else { return None };
        let (length, value) = match aggregate.function {
            F::Least | F::Greatest => (args[0].slots(), &args[1]),
            F::Min | F::Max | F::MinBy | F::MaxBy => (Vec::new(), &args[0]),
            _ => return None,
        };
        if !group.iter().chain(&length).all(|slot| self.known.contains(slot))
            || self.rule.body.iter().any(stops)
            || args.iter().any(error_stops)
        {
            return None;
        }
        let key = b.at(self.atom.rel).key.unwrap_or(self.cols.len());
        let mut columns: Vec<usize> = Vec::new();
        for slot in leading_variables(value).into_iter().filter(|slot| !self.known.contains(slot)) {
            let is_unique = (0..key).all(|c| columns.contains(&c) || matches!(self.cols[c], Col::Check(_)));
            match self.column(slot) {
                Some(column) if !is_unique && !columns.contains(&column) => columns.push(column),
                _ => break,
            }
        }
        (!columns.is_empty()).then_some(Wanted { columns, function: aggregate.function })
    }
}

/// The variable that a value is, or the variables with which it begins if it is a tuple.
fn leading_variables(value: &PExpr) -> Vec<Slot> {
    match value {
        PExpr::Var(slot) => vec![*slot],
        PExpr::Rust(rust) => match syn::parse2(rust.expr.tokens.stream().clone()) {
            Ok(syn::Expr::Tuple(tuple)) => tuple.elems.iter().map_while(|e| rust.variable(e)).collect(),
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}
