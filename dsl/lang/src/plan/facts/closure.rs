//! Finds functional dependencies in a lowered rule or pipeline: which of its variables determine which others.
//!
//! The planner asks two questions:
//! - Can two matches give the same output? If not, the output needs no deduplication and no derivation counts
//!   ([`Body::determined_by`]).
//! - Which columns of the output are keys (`Body::keys_of_row`, `Body::keys_of_groups`)?
//!
//! For example, take `out(k) <= request(k), table(k, v)`, where `k` is the key of `table`. Then `k` determines `v`, and
//! so both matched rows. No two matches give the same `out(k)`.
//!
//! [`crate::keys::body`] computes the closure of the dependencies. This module only translates into its input: a
//! variable ([`Slot`]) becomes a [`Term`], a matched column a [`Cell`], and an expression a [`Value`]. Every question
//! includes the term [`NOW`], so the answers hold within one tick.

use crate::keys::body::{Body as Constraints, Cell, Columns, Dependency, NOW, Term, Value};
use crate::keys::{is_lossless, is_range, recoverable_names};
use crate::plan::lower::logical::{Lit, Pat, Rule};
use crate::plan::pipeline::*;
use crate::plan::types::{AggregateSpec, RelIx, Relation};
use std::collections::BTreeMap;

/// The dependencies among the variables of one rule body.
pub struct Body<'r> {
    /// The plan's relations, which supply the dependencies among their own columns.
    relations: &'r [Relation],
    /// The rows that the body matches, and what its expressions and patterns imply.
    constraints: Constraints<RelIx>,
    /// The term of each variable that has occurred so far.
    terms: BTreeMap<Slot, Term>,
}

impl<'r> Body<'r> {
    fn new(relations: &'r [Relation]) -> Body<'r> {
        Body { relations, constraints: Constraints::default(), terms: BTreeMap::new() }
    }

    /// Translates a rule. Negations and conditions only remove matches, so they are ignored.
    pub(crate) fn of_rule(relations: &'r [Relation], rule: &Rule) -> Body<'r> {
        let mut body = Body::new(relations);
        for lit in &rule.body {
            match lit {
                Lit::Atom(a) if a.negated => {}
                Lit::Atom(a) => {
                    let cells = a.cols.iter().map(|p| body.pattern_cell(p)).collect();
                    body.constraints.read(a.rel, cells, false);
                }
                // While changes are applied, this view may have two rows for a key (see `Relation::checked_key`). So the
                // key alone does not determine the result, and the lookup counts as a matched row.
                Lit::Lookup { rel, key, values, result } if relations[rel.index()].checked_key.is_some() => {
                    // `Cell::Of` lets the key determine the row's columns, but not the reverse: there may be no row.
                    let (key, values, result) =
                        (body.terms_of(key), body.terms_of(values), body.term_of(*result));
                    let cells =
                        key.iter().map(|k| Cell::Of(vec![*k])).chain(values.iter().copied().map(Cell::Is));
                    body.constraints.read(*rel, cells.collect(), false);
                    body.constraints.fixes([key, values].concat(), vec![result]);
                }
                Lit::Lookup { key, result, .. } => {
                    let (key, result) = (body.terms_of(key), body.term_of(*result));
                    body.constraints.fixes(key, vec![result]);
                }
                Lit::If(_) => {}
                Lit::Let(p, e) => {
                    let (cell, value) = (body.pattern_cell(p), body.value(e));
                    body.constraints.bind(cell, value);
                }
                Lit::For(p, e) => {
                    let cell = body.pattern_cell(p);
                    body.constraints.item(cell, range(e));
                }
            }
        }
        body
    }

    /// Translates the path from a pipeline's start to one of its heads: the shared operations, then those of `tail`.
    pub(crate) fn of_tail(relations: &'r [Relation], p: &Pipeline, tail: &Tail) -> Body<'r> {
        Body::of_ops(relations, p, &p.ops, &tail.ops)
    }

    /// Translates a pipeline's start, followed by `ops` and `more`. A probe that stops at its first row (`once`) is
    /// ignored, because it cannot multiply the matches.
    pub(crate) fn of_ops(relations: &'r [Relation], p: &Pipeline, ops: &[Op], more: &[Op]) -> Body<'r> {
        let mut body = Body::new(relations);
        let read = |body: &mut Body<'r>, rel: RelIx, cols: &[Col]| {
            let cells = cols.iter().map(|c| body.column_cell(c)).collect();
            body.constraints.read(rel, cells, false);
        };
        if let Start::Rows { rel, cols, .. } = &p.start {
            read(&mut body, *rel, cols);
        }
        for op in ops.iter().chain(more) {
            match op {
                Op::Probe(a) if !a.once => read(&mut body, a.rel, &a.cols),
                Op::Probe(_) | Op::Absent(_) | Op::If(_) => {}
                Op::Let(c, e) => {
                    let (cell, value) = (body.column_cell(c), body.value(e));
                    body.constraints.bind(cell, value);
                }
                Op::For(c, e) => {
                    let cell = body.column_cell(c);
                    body.constraints.item(cell, range(e));
                }
            }
        }
        body
    }

    /// Whether at most one match of the body has any given values of the variables `known`.
    pub(crate) fn determined_by(&self, known: impl IntoIterator<Item = Slot>) -> bool {
        let known = known.into_iter().filter_map(|s| self.terms.get(&s).copied());
        self.constraints.single(
            &self.constraints.fixed(|rel| &self.relations[rel.index()].dependencies, known.chain([NOW])),
        )
    }

    /// The keys of the relation that has a row with the columns `args` for each match.
    pub(crate) fn keys_of_row(mut self, args: &[PExpr]) -> Vec<Dependency> {
        let head = args.iter().map(|e| self.value(e)).collect::<Vec<_>>();
        let head = head.into_iter().map(|value| self.constraints.value(value)).collect();
        self.keys_of(head)
    }

    /// The keys of an aggregate's output. `group` has the variables that it groups by, `args` the arguments of each
    /// aggregate function, and `binding` all variables of a match. No key is found if the head computes any column.
    pub(crate) fn keys_of_groups(
        mut self,
        spec: &AggregateSpec,
        group: &[Slot],
        args: &[Vec<PExpr>],
        binding: &[Slot],
    ) -> Vec<Dependency> {
        let (group, binding) = (self.terms_of(group), self.terms_of(binding));
        let mut outputs = group.clone();
        for (function, args) in spec.functions.iter().zip(args) {
            let args: Vec<Value> = args.iter().map(|e| self.value(e)).collect();
            let args: Vec<Term> = args.into_iter().map(|value| self.constraints.value(value)).collect();
            outputs.push(self.constraints.aggregate(function.function, &group, &args, &binding));
        }
        match &spec.plain {
            Some(plain) => self.keys_of(plain.iter().map(|slot| outputs[*slot]).collect()),
            None => vec![],
        }
    }

    /// The minimal sets of columns that determine all of `head`, except the set of all columns.
    fn keys_of(&self, head: Vec<Term>) -> Vec<Dependency> {
        if head.len() >= Columns::WIDEST {
            return vec![];
        }
        let all = Columns::all(head.len());
        let keys = crate::keys::smallest(head.len(), |columns| {
            let given = (0..head.len()).filter(|c| columns.contains(*c)).map(|c| head[c]);
            let fixed =
                self.constraints.fixed(|rel| &self.relations[rel.index()].dependencies, given.chain([NOW]));
            head.iter().all(|t| fixed.has(*t))
        });
        let proper = keys.into_iter().filter(|key| *key != all);
        proper.map(|key| Dependency { from: key.and(Columns::NOW), to: all }).collect()
    }

    /// The term of a variable, which is created on first use.
    fn term_of(&mut self, slot: Slot) -> Term {
        let constraints = &mut self.constraints;
        *self.terms.entry(slot).or_insert_with(|| constraints.term())
    }

    fn terms_of(&mut self, slots: &[Slot]) -> Vec<Term> {
        slots.iter().map(|s| self.term_of(*s)).collect()
    }

    /// An expression's value: the variables that determine it, and those that it determines.
    fn value(&mut self, e: &PExpr) -> Value {
        Value { of: self.terms_of(&e.slots()), determines: self.terms_of(&recoverable_slots(e)) }
    }

    /// How a rule's pattern matches a value.
    fn pattern_cell(&mut self, p: &Pat) -> Cell {
        match p {
            Pat::Wild => Cell::Any,
            Pat::Const(_) => Cell::Of(vec![]),
            Pat::Var(s) => Cell::Is(self.term_of(*s)),
            Pat::Nested(n, vars) => Cell::Parts(self.terms_of(vars), is_lossless(n)),
        }
    }

    /// How a pipeline matches a column.
    fn column_cell(&mut self, c: &Col) -> Cell {
        match c {
            Col::Skip => Cell::Any,
            Col::Bind(s) | Col::Same(s) | Col::Check(PExpr::Var(s)) => Cell::Is(self.term_of(*s)),
            Col::Check(e) => Cell::Of(self.terms_of(&e.slots())),
            Col::Match(n, vars) => {
                let vars: Vec<Slot> = vars.iter().map(|(s, _)| *s).collect();
                Cell::Parts(self.terms_of(&vars), is_lossless(n))
            }
        }
    }
}

fn range(e: &PExpr) -> bool {
    matches!(e, PExpr::Rust(e) if e.expr.tokens.expr().is_some_and(is_range))
}

/// The variables that can be recovered from an expression's value. An id from `unique()` determines its binding.
pub(crate) fn recoverable_slots(e: &PExpr) -> Vec<Slot> {
    match e {
        PExpr::Var(s) => vec![*s],
        PExpr::Found(..) | PExpr::Missing(_) | PExpr::Sound(_) => vec![],
        PExpr::Rust(e) => {
            if let ([Hole::Unique { binding, .. }], "__hole0") =
                (&e.holes[..], e.expr.tokens.stream().to_string().as_str())
            {
                return binding.clone();
            }
            let parsed = e.expr.tokens.expr();
            let names = parsed.map(|parsed| recoverable_names(parsed, &|_, _| false)).unwrap_or_default();
            let slot = |n: &String| e.expr.vars.iter().position(|v| v == n).map(|i| e.vars[i]);
            names.iter().filter_map(slot).collect()
        }
    }
}
