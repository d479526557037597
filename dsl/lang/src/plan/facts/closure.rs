//! Adapts lowered rules and pipelines to the closure of [`crate::keys`]. Variables are slots, relations are those of
//! the plan, and all dependencies are within one tick.

use crate::keys::body::{Body as Steps, Cell, Columns, Dependency, NOW, Term, Value};
use crate::keys::{is_range, told, whole};
use crate::plan::lower::logical::{Lit, Pat, Rule};
use crate::plan::pipeline::*;
use crate::plan::types::{AggregateSpec, RelIx, Relation};
use std::collections::BTreeMap;

/// A lowered body in the form that the closure needs.
pub struct Body<'r> {
    relations: &'r [Relation],
    steps: Steps<RelIx>,
    slots: BTreeMap<Slot, Term>,
}

impl<'r> Body<'r> {
    fn new(relations: &'r [Relation]) -> Body<'r> {
        Body { relations, steps: Steps::default(), slots: BTreeMap::new() }
    }

    /// The body of a rule.
    pub(crate) fn of_rule(relations: &'r [Relation], rule: &Rule) -> Body<'r> {
        let mut body = Body::new(relations);
        for lit in &rule.body {
            match lit {
                Lit::Atom(a) if a.negated => {}
                Lit::Atom(a) => {
                    let cells = a.cols.iter().map(|p| body.pattern(p)).collect();
                    body.steps.read(a.rel, cells, false);
                }
                // A key that is only checked may have two rows while changes are applied.
                Lit::Lookup { rel, key, values, result } if relations[rel.index()].checked_key.is_some() => {
                    // There may be no row, so the view's dependencies must not determine the key.
                    let (key, values, result) = (body.all(key), body.all(values), body.slot(*result));
                    let cells =
                        key.iter().map(|k| Cell::Of(vec![*k])).chain(values.iter().copied().map(Cell::Is));
                    body.steps.read(*rel, cells.collect(), false);
                    body.steps.fixes([key, values].concat(), vec![result]);
                }
                Lit::Lookup { key, result, .. } => {
                    let (key, result) = (body.all(key), body.slot(*result));
                    body.steps.fixes(key, vec![result]);
                }
                Lit::If(_) => {}
                Lit::Let(p, e) => {
                    let (cell, value) = (body.pattern(p), body.value(e));
                    body.steps.bind(cell, value);
                }
                Lit::For(p, e) => {
                    let cell = body.pattern(p);
                    body.steps.item(cell, range(e));
                }
            }
        }
        body
    }

    /// The body formed by a pipeline up to the head of `tail`. Probes that stop at the first match add no matches.
    pub(crate) fn of_tail(relations: &'r [Relation], p: &Pipeline, tail: &Tail) -> Body<'r> {
        Body::of_ops(relations, p, &p.ops, &tail.ops)
    }

    /// The body formed by a pipeline's start, followed by `ops` and `more`.
    pub(crate) fn of_ops(relations: &'r [Relation], p: &Pipeline, ops: &[Op], more: &[Op]) -> Body<'r> {
        let mut body = Body::new(relations);
        let read = |body: &mut Body<'r>, rel: RelIx, cols: &[Col]| {
            let cells = cols.iter().map(|c| body.column(c)).collect();
            body.steps.read(rel, cells, false);
        };
        if let Start::Rows { rel, cols, .. } = &p.start {
            read(&mut body, *rel, cols);
        }
        for op in ops.iter().chain(more) {
            match op {
                Op::Probe(a) if !a.once => read(&mut body, a.rel, &a.cols),
                Op::Probe(_) | Op::Absent(_) | Op::If(_) => {}
                Op::Let(c, e) => {
                    let (cell, value) = (body.column(c), body.value(e));
                    body.steps.bind(cell, value);
                }
                Op::For(c, e) => {
                    let cell = body.column(c);
                    body.steps.item(cell, range(e));
                }
            }
        }
        body
    }

    /// Whether a combination of matched rows follows from the values of some variables.
    pub fn determined_by(&self, known: impl IntoIterator<Item = Slot>) -> bool {
        let known = known.into_iter().filter_map(|s| self.slots.get(&s).copied());
        self.steps.single(&self.steps.fixed(|rel| &self.relations[rel.index()].known, known.chain([NOW])))
    }

    /// The keys of rows with these columns, one row for each binding.
    pub(crate) fn keys_of_row(mut self, args: &[PExpr]) -> Vec<Dependency> {
        let head = args.iter().map(|e| self.value(e)).collect::<Vec<_>>();
        let head = head.into_iter().map(|value| self.steps.value(value)).collect();
        self.keys_of(head)
    }

    /// The keys of an aggregate's rows.
    pub(crate) fn keys_of_groups(
        mut self,
        spec: &AggregateSpec,
        group: &[Slot],
        args: &[Vec<PExpr>],
        binding: &[Slot],
    ) -> Vec<Dependency> {
        let (group, binding) = (self.all(group), self.all(binding));
        let mut slots = group.clone();
        for (function, args) in spec.functions.iter().zip(args) {
            let args: Vec<Value> = args.iter().map(|e| self.value(e)).collect();
            let args: Vec<Term> = args.into_iter().map(|value| self.steps.value(value)).collect();
            slots.push(self.steps.aggregate(function.function, &group, &args, &binding));
        }
        match &spec.plain {
            Some(plain) => self.keys_of(plain.iter().map(|slot| slots[*slot]).collect()),
            None => vec![],
        }
    }

    fn keys_of(&self, head: Vec<Term>) -> Vec<Dependency> {
        if head.len() >= Columns::WIDEST {
            return vec![];
        }
        let all = Columns::all(head.len());
        let keys = crate::keys::smallest(head.len(), |columns| {
            let given = (0..head.len()).filter(|c| columns.contains(*c)).map(|c| head[c]);
            let fixed = self.steps.fixed(|rel| &self.relations[rel.index()].known, given.chain([NOW]));
            head.iter().all(|t| fixed.has(*t))
        });
        let proper = keys.into_iter().filter(|key| *key != all);
        proper.map(|key| Dependency { from: key.and(Columns::NOW), to: all }).collect()
    }

    fn slot(&mut self, slot: Slot) -> Term {
        let steps = &mut self.steps;
        *self.slots.entry(slot).or_insert_with(|| steps.term())
    }

    fn all(&mut self, slots: &[Slot]) -> Vec<Term> {
        slots.iter().map(|s| self.slot(*s)).collect()
    }

    fn value(&mut self, e: &PExpr) -> Value {
        Value { of: self.all(&e.slots()), tells: self.all(&visible(e)) }
    }

    fn pattern(&mut self, p: &Pat) -> Cell {
        match p {
            Pat::Wild => Cell::Any,
            Pat::Const(_) => Cell::Of(vec![]),
            Pat::Var(s) => Cell::Is(self.slot(*s)),
            Pat::Nested(n, vars) => Cell::Parts(self.all(vars), whole(n)),
        }
    }

    fn column(&mut self, c: &Col) -> Cell {
        match c {
            Col::Skip => Cell::Any,
            Col::Bind(s) | Col::Same(s) | Col::Check(PExpr::Var(s)) => Cell::Is(self.slot(*s)),
            Col::Check(e) => Cell::Of(self.all(&e.slots())),
            Col::Match(n, vars) => {
                let vars: Vec<Slot> = vars.iter().map(|(s, _)| *s).collect();
                Cell::Parts(self.all(&vars), whole(n))
            }
        }
    }
}

fn range(e: &PExpr) -> bool {
    matches!(e, PExpr::Rust(e) if syn::parse2(e.expr.tokens.0.clone()).is_ok_and(|e| is_range(&e)))
}

/// The variables that can be recovered from an expression's value. An id from `unique()` determines its binding.
pub fn visible(e: &PExpr) -> Vec<Slot> {
    match e {
        PExpr::Var(s) => vec![*s],
        PExpr::Found(..) | PExpr::Missing(_) | PExpr::Sound(_) => vec![],
        PExpr::Rust(e) => {
            if let ([Hole::Unique { binding, .. }], "__hole0") =
                (&e.holes[..], e.expr.tokens.0.to_string().as_str())
            {
                return binding.clone();
            }
            let parsed = syn::parse2::<syn::Expr>(e.expr.tokens.0.clone());
            let names = parsed.map(|parsed| told(&parsed, &|_, _| false)).unwrap_or_default();
            let slot = |n: &String| e.expr.vars.iter().position(|v| v == n).map(|i| e.vars[i]);
            names.iter().filter_map(slot).collect()
        }
    }
}
