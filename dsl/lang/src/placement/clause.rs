//! A rule, or the rows of a timer, as terms: the rows that it reads, the row that it derives, and what is equal in each match.

use super::rust::{Rust, numbered};
use super::terms::{Formula, Op, Term, Terms};
use crate::ir::{
    AggregateFn, Atom, Call, Expr, Head, Hole, Literal, Pattern, Place, RelId, RelationKind, RoleId, Version,
};
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Access {
    Match,
    Negate,
    Lookup,
    Delete,
}

/// The rows of a relation that a clause uses.
pub struct Read {
    pub rel: RelId,
    pub access: Access,
    pub row: Vec<Term>,
    /// The columns that are `_`.
    pub open: Vec<usize>,
    /// Under `new`: rows that agree in these terms fire once.
    pub edge: Option<Vec<Term>>,
    pub place: Place,
}

pub struct Clause<'a> {
    rust: &'a Rust<'a>,
    pub role: RoleId,
    pub place: Place,
    pub terms: Terms,
    pub reads: Vec<Read>,
    /// The relation that it derives or sends, with the row.
    pub head: Option<(RelId, Vec<Term>)>,
    /// The terms by which an aggregated head groups.
    pub group: Option<Vec<Term>>,
    /// Terms whose key is in this partition if those of some others are, such as the item of a `for` over an array.
    pub choices: Vec<(Term, Vec<Term>)>,
    pub has_event: bool,
    /// Whether it uses `partition` or `random()`. Copies may differ in their clocks and in the ids that they generate.
    pub varies: bool,
    variables: BTreeMap<String, Term>,
    /// The term whose hash a new id inherits.
    parent: Option<Term>,
}

impl<'a> Clause<'a> {
    pub fn new(rust: &'a Rust<'a>, role: RoleId, body: &[Literal], place: Place) -> Clause<'a> {
        let mut clause = Clause {
            rust,
            role,
            place,
            terms: Terms::new(),
            reads: Vec::new(),
            head: None,
            group: None,
            choices: Vec::new(),
            has_event: false,
            varies: false,
            variables: BTreeMap::new(),
            parent: None,
        };
        rust.p.requires.iter().for_each(|condition| clause.condition(condition));
        body.iter().for_each(|literal| clause.literal(literal));
        clause
    }

    pub fn with_head(mut self, head: &Head) -> Clause<'a> {
        let exprs = crate::ir::query::head_exprs(head);
        if exprs.iter().any(|e| aggregates(e)) {
            let names = Vec::from_iter(exprs.iter().flat_map(|e| grouping(e)));
            (self.group, self.parent) = (Some(names.iter().map(|name| self.variable(name)).collect()), None);
        }
        // The first `min`, `max` or `choose` takes its value from the match that the terms describe.
        let mut may_pick = true;
        let mut row = Vec::from_iter(exprs.into_iter().map(|e| self.expr(e, &mut may_pick)));
        match head {
            Head::Now { rel, .. } | Head::Next { rel, .. } => self.head = Some((*rel, row)),
            Head::Send { rel, args, .. } => {
                row.truncate(args.len());
                self.head = Some((*rel, row));
            }
            Head::Delete { rel, args, .. } => {
                let mut given = row.into_iter();
                let row = args.iter().map(|arg| arg.as_ref().and_then(|_| given.next())).collect();
                self.read(*rel, Access::Delete, row, self.place);
            }
            Head::Reply { .. } | Head::Refuse { .. } | Head::Redirect { .. } | Head::Nothing => {}
        }
        self
    }

    /// Derives the rows of a timer, whose columns are named like variables.
    pub fn with_timer(mut self, timer: RelId) -> Clause<'a> {
        let columns = &self.rust.p.relation(timer).columns;
        self.head = Some((timer, columns.iter().map(|column| self.variable(&column.name)).collect()));
        self
    }

    /// Derives the result of a call, or the notice that a client has gone. It repeats the key of its cause.
    pub fn with_outcome(mut self, cause: RelId, outcome: RelId) -> Clause<'a> {
        let [from, to] = [cause, outcome].map(|rel| self.rust.p.relation(rel));
        let mut row = self.read(cause, Access::Match, vec![None; from.columns.len()], self.place);
        row.truncate(from.key.unwrap_or(row.len()));
        row.resize_with(to.columns.len(), || self.terms.unknown());
        self.head = Some((outcome, row));
        self
    }

    fn literal(&mut self, literal: &Literal) {
        match literal {
            Literal::Atom(atom) => self.atom(atom),
            Literal::NewJoin(inner, _) => {
                let first = self.reads.len();
                self.has_event = true;
                inner.iter().for_each(|literal| self.literal(literal));
                let names = crate::ir::query::body_vars(inner);
                let edge = Vec::from_iter(names.into_iter().map(|variable| self.variable(&variable.name)));
                self.reads[first..].iter_mut().for_each(|read| read.edge = Some(edge.clone()));
            }
            Literal::If(e) => self.condition(e),
            Literal::Let(pattern, e) => {
                let value = self.expr(e, &mut false);
                self.pattern(pattern).into_iter().for_each(|matched| self.terms.merge(matched, value));
            }
            Literal::For(pattern, e) => {
                let (list, arguments) = self.formula(e, &mut false);
                let Some(item) = self.pattern(pattern) else { return };
                if list.0 == Op::Pure("[]".into()) {
                    let items = list.1.iter().map(|item| self.terms.add(item, &arguments)).collect();
                    self.choices.push((item, items));
                } else {
                    let each = self.terms.add(&Formula(Op::Item, vec![list]), &arguments);
                    self.follows(item, each);
                }
            }
        }
    }

    /// Notes that an item has its keys in this shard if another one has. A key is the item, or a field of a tuple.
    fn follows(&mut self, item: Term, other: Term) {
        const FIELDS: usize = 12;
        if self.rust.p.is_sharded() {
            self.choices.push((item, vec![other]));
            for field in (0..FIELDS).map(|at| Op::Field(at.to_string().into())) {
                let [own, other] = [item, other].map(|whole| self.terms.apply(field.clone(), &[whole]));
                self.choices.push((own, vec![other]));
            }
        }
    }

    fn atom(&mut self, atom: &Atom) {
        let relation = self.rust.p.relation(atom.rel);
        let mut given = Vec::from_iter(atom.args.iter().map(|pattern| self.pattern(pattern)));
        given.resize(relation.columns.len(), None);
        let access = if atom.negated { Access::Negate } else { Access::Match };
        let row = self.read(atom.rel, access, given.clone(), atom.place);
        if atom.negated {
            return;
        }
        if let (Version::New, Some(read)) = (atom.version, self.reads.last_mut()) {
            read.edge = Some(given.iter().flatten().copied().collect());
        }
        if (atom.version == Version::New || relation.is_event())
            && !std::mem::replace(&mut self.has_event, true)
        {
            // `new` projects out the columns that are `_`.
            self.parent = row.first().copied().filter(|_| relation.is_event() || !given.contains(&None));
        }
        // A key has one value in a tick. That of a message is not enforced, and a lattice may still grow.
        let is_final = relation.columns.iter().all(|column| column.lattice.is_none());
        if let Some(key) = relation.key.filter(|_| is_final && relation.kind != RelationKind::Message) {
            let mut values = Vec::from_iter((key..row.len()).map(|at| Formula::leaf(Op::Argument(at))));
            let value = if values.len() == 1 { values.remove(0) } else { numbered("", values) };
            let found = self.terms.add(&numbered("Some", vec![value]), &row);
            let lookup = self.terms.apply(Op::Lookup(atom.rel, atom.version == Version::Old), &row[..key]);
            self.terms.merge(found, lookup);
        }
    }

    fn read(&mut self, rel: RelId, access: Access, given: Vec<Option<Term>>, place: Place) -> Vec<Term> {
        let open = (0..given.len()).filter(|at| given[*at].is_none()).collect();
        let row = Vec::from_iter(given.into_iter().map(|term| term.unwrap_or_else(|| self.terms.unknown())));
        self.reads.push(Read { rel, access, row: row.clone(), open, edge: None, place });
        row
    }

    /// The value that a pattern matches. `None` for `_`.
    fn pattern(&mut self, pattern: &Pattern) -> Option<Term> {
        match pattern {
            Pattern::Wild(_) => None,
            Pattern::Var(variable) => Some(self.variable(&variable.name)),
            Pattern::Value(e) => Some(self.expr(e, &mut false)),
            Pattern::Nested(nested) => {
                let variables =
                    Vec::from_iter(nested.vars.iter().map(|variable| self.variable(&variable.name)));
                Some(self.terms.add(&self.rust.pattern(nested), &variables))
            }
        }
    }

    fn condition(&mut self, e: &Expr) {
        let (formula, arguments) = self.formula(e, &mut false);
        let mut open = vec![&formula];
        while let Some(Formula(op, operands)) = open.pop() {
            match (op, &operands[..]) {
                (Op::Pure(name), _) if &**name == "&&" => open.extend(operands),
                (Op::Pure(name), [a, b]) if &**name == "==" => {
                    let [a, b] = [a, b].map(|side| self.terms.add(side, &arguments));
                    // Values of two types may be equal and have different hashes, as a `Vec` and an array do.
                    if self.type_of(a).zip(self.type_of(b)).is_none_or(|(a, b)| a == b) {
                        self.terms.merge(a, b);
                    }
                }
                _ => {}
            }
        }
    }

    /// The type of a column that has this value. The addresses of all parts of a role have one type.
    fn type_of(&mut self, term: Term) -> Option<String> {
        let p = self.rust.p;
        let mut columns =
            self.reads.iter().flat_map(|read| read.row.iter().zip(&p.relation(read.rel).columns));
        let ty = p.resolved(&columns.find(|(value, _)| self.terms.are_equal(**value, term))?.1.ty);
        Some(ty).filter(|ty| p.roles.iter().all(|role| role.name != *ty))
    }

    fn variable(&mut self, name: &str) -> Term {
        *self.variables.entry(name.to_owned()).or_insert_with(|| self.terms.unknown())
    }

    fn expr(&mut self, e: &Expr, may_pick: &mut bool) -> Term {
        let (formula, arguments) = self.formula(e, may_pick);
        self.terms.add(&formula, &arguments)
    }

    fn formula(&mut self, e: &Expr, may_pick: &mut bool) -> (Formula, Vec<Term>) {
        let (mut names, mut arguments) =
            (e.vars.clone(), Vec::from_iter(e.vars.iter().map(|v| self.variable(v))));
        for (number, hole) in e.holes.iter().enumerate() {
            names.push(format!("__hole{number}"));
            arguments.push(self.hole(hole, may_pick));
        }
        let formula = self.rust.expr(e, (&names, Some(self.role)));
        self.varies |=
            formula.has(&|op| *op == Op::Here) || e.holes.iter().any(|hole| matches!(hole, Hole::Random));
        (formula, arguments)
    }

    fn hole(&mut self, hole: &Hole, may_pick: &mut bool) -> Term {
        use AggregateFn::{Choose, Max, MaxBy, Min, MinBy};
        match hole {
            Hole::Lookup { rel, args, place } => {
                let key = Vec::from_iter(args.iter().map(|e| self.expr(e, may_pick)));
                let mut given = Vec::from_iter(key.iter().copied().map(Some));
                given.resize(self.rust.p.relation(*rel).columns.len(), None);
                let row = self.read(*rel, Access::Lookup, given, *place);
                let lookup = self.terms.apply(Op::Lookup(*rel, false), &key);
                if let [value] = row[key.len()..] {
                    let list = self.terms.apply(Op::Pure(".unwrap_or_default".into()), &[lookup]);
                    let [found, stored] = [list, value].map(|list| self.terms.apply(Op::Item, &[list]));
                    self.terms.merge(found, stored);
                }
                lookup
            }
            Hole::Aggregate(aggregate) => {
                let last = Vec::from_iter(aggregate.args.iter().map(|e| self.expr(e, &mut false))).pop();
                let picks = matches!(aggregate.function, Choose | Min | Max | MinBy | MaxBy);
                let result = last
                    .filter(|_| picks && std::mem::take(may_pick))
                    .unwrap_or_else(|| self.terms.unknown());
                if let Some(item) = last.filter(|_| aggregate.function.is_list()) {
                    let each = self.terms.apply(Op::Item, &[result]);
                    self.follows(each, item);
                }
                result
            }
            Hole::Unique => {
                let id = self.terms.unknown();
                if let Some(parent) = self.parent {
                    let [own, inherited] = [id, parent].map(|term| self.terms.apply(Op::Hash, &[term]));
                    self.terms.merge(own, inherited);
                }
                id
            }
            Hole::NowMs | Hole::Random => self.terms.unknown(),
        }
    }

    /// Whether the head leaves the node in every partition that derives it.
    pub fn is_output(&self) -> bool {
        let Some((rel, _)) = &self.head else {
            return self.reads.iter().all(|read| read.access != Access::Delete);
        };
        let head = self.rust.p.relation(*rel);
        head.kind == RelationKind::Message
            || head.call == Some(Call::Made)
            || head.durable && head.is_event()
            || head.is_alarm()
    }
}

fn aggregates(e: &Expr) -> bool {
    crate::ir::query::holes(e).iter().any(|hole| matches!(hole, Hole::Aggregate(_)))
}

/// The variables of an expression outside its aggregates.
fn grouping(e: &Expr) -> Vec<String> {
    let keys =
        e.holes.iter().flat_map(|hole| if let Hole::Lookup { args, .. } = hole { &args[..] } else { &[] });
    e.vars.iter().cloned().chain(keys.flat_map(grouping)).collect()
}
