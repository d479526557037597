//! Key agreement: which terms of a rule are equal in every binding, and which have the same routing value. Functional
//! dependencies are left to [`anabranch_lang::keys`], which treats an e-graph like any other body.
//!
//! The terms of a rule are stored in an e-graph (Willsey and others: *egg: fast and extensible equality saturation*,
//! POPL 2021). Its congruence closure derives the equalities, and its explanations give their reasons. Equalities come
//! from:
//!
//! - variables that occur twice, constants in atoms, `let P = e`, `if a == b`;
//! - functions of equal arguments, which are assumed to be pure;
//! - destructuring: equal tuples and constructors have equal fields;
//! - keys: within a tick, two rows of a keyed relation with equal keys have equal values;
//! - `unique()`: the id equals no other term, but is *routed* like the first column of the event that generated it;
//! - requests: a `Req` permanently determines its arguments, so each argument is a function of it;
//! - `choose`, `min` and `max`, if alone in a head: the row comes from a single binding;
//! - equations that hold in every row of a relation ([`Dependencies`]).

mod op;
mod proof;
mod terms;

pub(crate) use terms::{is_untyped, takes_its_type};

use crate::analysis::rust;
use crate::dependencies::{Dependencies, kept};
use anabranch_lang::ir::{
    Aggregate, Atom, Call, Expr, Head, Hole, Literal, Pattern, Place, Protocol, RelId, RelationKind, Rule,
    Version,
};
use anabranch_lang::token::cursor::is_punct;
use egg::EGraph;
use op::{ARGUMENT, Node, Op};
use proc_macro2::TokenTree;
use std::collections::{BTreeMap, BTreeSet};

/// Whether an expression uses the arguments of a `Req`.
pub(crate) fn needs_request(e: &Expr) -> bool {
    names_argument(e, "")
}

/// Whether an expression uses an argument of a `Req` whose name begins with `prefix`.
fn names_argument(e: &Expr, prefix: &str) -> bool {
    let member = format!("{ARGUMENT}{prefix}");
    rust::has_sequence(e.tokens.stream(), &|rest| {
        is_punct(rest.first(), '.')
            && matches!(rest.get(1), Some(TokenTree::Ident(name)) if name.to_string().starts_with(&member))
    })
}

/// An expression for reports, with `req's k` for an argument.
pub(crate) fn in_words(e: &Expr) -> String {
    crate::routing::plain(e).replace(&format!(".{ARGUMENT}"), "'s ")
}

/// The terms that an expression may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Using {
    /// Only the given names, so that a node can compute the expression.
    Columns,
    /// Also the arguments of a `Req` among them.
    Arguments,
}

/// A term of one rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Term(pub(crate) egg::Id);

/// How a relation is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// A positive atom.
    Positive,
    /// `!r(..)`.
    Negated,
    /// `r[k]`. The columns outside the key get fresh terms.
    Lookup,
}

/// One read of a relation: an atom, possibly inside `new (..)`, or a look-up.
#[derive(Clone, Debug)]
pub struct Read {
    /// The relation.
    pub rel: RelId,
    /// How it is read.
    pub mode: Mode,
    /// `old` or `new`; atoms inside of `new (..)` count as `new`.
    pub version: Version,
    /// One term for each column.
    pub columns: Vec<Term>,
    /// Which columns are `_`.
    pub(crate) wild: Vec<bool>,
    /// For an edge, the terms that it names. Rows that agree in these fire the edge only once.
    pub named: Option<Vec<Term>>,
    /// The source location.
    pub place: Place,
}

impl Read {
    /// Whether it drives a rule: a positive event or edge.
    pub(crate) fn drives(&self, p: &Protocol) -> bool {
        self.mode == Mode::Positive && (self.version == Version::New || p.relation(self.rel).is_event())
    }
}

/// The arguments of an operation, each with the text that [`Closure`] stripped before and after it.
type Shape = (Vec<Term>, Vec<(String, String)>);

/// The terms of one rule, closed under congruence.
pub struct Closure<'p> {
    p: &'p Protocol,
    graph: EGraph<Node, ()>,
    vars: BTreeMap<String, Term>,
    /// All reads, in source order, with the head's look-ups last.
    pub reads: Vec<Read>,
    /// The head's columns; `None` for `_` in deletions. For responses the `Req` comes first.
    pub head: Vec<Option<Term>>,
    /// The receiver of a message.
    pub to: Option<Term>,
    /// Variables that an aggregated head groups by; `None` if nothing is aggregated.
    pub group: Option<Vec<Term>>,
    /// Whether the rule reads the clock.
    pub(crate) reads_clock: bool,
    /// The reasons of the equations that hold in every row of a relation, as [`Closure::because`] gives them.
    pub(crate) row_equations: BTreeSet<String>,
    functions: BTreeSet<String>,
    /// Injective operations: the language's own constructors, and those that occur in a pattern. Any other function may
    /// map two values to one, even if its name is capitalized.
    constructors: BTreeSet<Op>,
    /// By operation, each use of it.
    shapes: BTreeMap<Op, Vec<Shape>>,
    fresh: u32,
    /// The term by which an id that is generated here is routed.
    driver: Option<Term>,
    driven: bool,
    /// Whether the head has one aggregate. Two may take their values from two bindings.
    picks: bool,
    /// Its numbers of nodes, classes and constructors when it was last closed: any change alters one of them.
    closed: [usize; 3],
}

impl<'p> Closure<'p> {
    fn empty(p: &'p Protocol) -> Closure<'p> {
        Closure {
            p,
            graph: EGraph::default().with_explanations_enabled(),
            vars: BTreeMap::new(),
            reads: Vec::new(),
            head: Vec::new(),
            to: None,
            group: None,
            reads_clock: false,
            row_equations: BTreeSet::new(),
            functions: BTreeSet::new(),
            constructors: ["Some", "Ok", "Err"]
                .into_iter()
                .map(|name| Op::Constructor(name.into()))
                .chain([Op::Tuple])
                .collect(),
            shapes: BTreeMap::new(),
            fresh: 0,
            driver: None,
            driven: false,
            picks: false,
            closed: [0; 3],
        }
    }

    /// The closure of a rule, head included.
    pub fn of_rule(p: &'p Protocol, rule: &Rule, known: &Dependencies) -> Closure<'p> {
        let mut c = Closure::empty(p);
        c.find_driver(&rule.body);
        c.literals(&rule.body, false);
        c.head(&rule.head);
        if let Head::Delete { rel, .. } = rule.head {
            known.fill(p, &mut c, rel);
        }
        c.depend(known);
        c
    }

    /// The closure of a timer's `while`, with its columns as head.
    pub(crate) fn of_timer(p: &'p Protocol, timer: RelId, known: &Dependencies) -> Closure<'p> {
        let mut c = Closure::empty(p);
        let relation = p.relation(timer);
        if let RelationKind::Timer(t) = &relation.kind {
            c.literals(&t.rows, false);
        }
        for column in &relation.columns {
            let term = c.variable(&column.name);
            c.head.push(Some(term));
        }
        c.depend(known);
        c
    }

    /// Adds the known dependencies of each row that is read.
    fn depend(&mut self, known: &Dependencies) {
        self.close();
        for read in self.reads.clone() {
            known.state(self.p, self, &read);
        }
        self.close();
    }

    /// The first positive event in source order drives the rule. Ids inherit the routing of its first column.
    fn find_driver(&mut self, body: &[Literal]) {
        for literal in body {
            match literal {
                Literal::Atom(a) if !a.negated => {
                    if a.version != Version::New && !self.p.relation(a.rel).is_event() {
                        continue;
                    }
                    // `_` columns are projected out before `new`, so the first column is then unknown here.
                    let projected =
                        a.version == Version::New && a.args.iter().any(|p| matches!(p, Pattern::Wild(_)));
                    self.driven = !projected && !a.args.is_empty();
                    return;
                }
                Literal::NewJoin(..) => return,
                _ => {}
            }
        }
    }

    fn literals(&mut self, body: &[Literal], new: bool) {
        for literal in body {
            match literal {
                Literal::Atom(atom) => self.atom(atom, new),
                Literal::NewJoin(inner, _) => {
                    let first = self.reads.len();
                    self.literals(inner, true);
                    let vars = inner.iter().flat_map(crate::analysis::walk::literal_vars);
                    let named: Vec<Term> = vars.map(|v| self.variable(v)).collect();
                    self.reads[first..].iter_mut().for_each(|read| read.named = Some(named.clone()));
                }
                Literal::If(e) => self.condition(e),
                Literal::Let(pattern, e) => {
                    let value = self.expr(e);
                    self.unify(pattern, value, "`let`");
                }
                Literal::For(pattern, e) => {
                    self.expr(e);
                    let item = self.unknown();
                    self.unify(pattern, item, "`for`");
                }
            }
        }
    }

    fn atom(&mut self, atom: &Atom, new: bool) {
        let relation = self.p.relation(atom.rel);
        let mut columns = Vec::new();
        let mut wild = Vec::new();
        for pattern in &atom.args {
            wild.push(matches!(pattern, Pattern::Wild(_)));
            let term = match pattern {
                Pattern::Var(v) => self.variable(&v.name),
                Pattern::Wild(_) => self.unknown(),
                // `k @ 1` implies that `k` is 1, but not in a negated atom, which does not match.
                Pattern::Nested(n) if atom.negated && rust::has_punct(n.tokens.stream(), '@') => {
                    self.fresh(Op::Column)
                }
                Pattern::Value(_) | Pattern::Nested(_) => {
                    let term = self.fresh(Op::Column);
                    self.unify(pattern, term, &format!("`{}`", relation.name));
                    term
                }
            };
            columns.push(term);
        }
        let version = if new { Version::New } else { atom.version };
        let mode = if atom.negated { Mode::Negated } else { Mode::Positive };
        let known = columns.iter().zip(&wild).filter(|(_, wild)| !**wild).map(|(term, _)| *term);
        let named = (version == Version::New).then(|| known.collect());
        let read = Read { rel: atom.rel, mode, version, columns, wild, named, place: atom.place };
        if read.drives(self.p) && self.driven && self.driver.is_none() {
            self.driver = read.columns.first().copied();
        }
        let asked = matches!(relation.kind, RelationKind::Request(_)) || relation.call == Some(Call::Gone);
        if mode == Mode::Positive && asked {
            for (column, term) in relation.columns.iter().zip(&read.columns).skip(1) {
                let argument = self.node(Op::Argument(column.name.as_str().into()), &read.columns[..1]);
                self.merge(argument, *term, "a `Req` determines its arguments");
            }
        }
        // Within a tick a key has one value. Lattice columns may be read before they are final.
        let lattice = relation.columns.iter().any(|c| c.lattice.is_some());
        if let (Some(k), Mode::Positive, false) = (relation.key, mode, lattice) {
            let lookup = if version == Version::Old { Op::OldLookup(atom.rel) } else { Op::Lookup(atom.rel) };
            let row = self.node(lookup, &read.columns[..k]);
            let values = &read.columns[k..];
            let value = if let [one] = values { *one } else { self.node(Op::Tuple, values) };
            let some = self.node(Op::Constructor("Some".into()), &[value]);
            self.merge(row, some, &format!("the key of `{}`", relation.name));
            if kept(self.p, atom.rel) {
                for (i, value) in values.iter().enumerate() {
                    let permanent = self.kept(atom.rel, i, &read.columns[..k]);
                    self.merge(*value, permanent, &format!("the key of `{}`", relation.name));
                }
            }
        }
        self.reads.push(read);
    }

    fn head(&mut self, head: &Head) {
        let mut all: Vec<&Expr> = Vec::new();
        match head {
            Head::Now { args, .. } | Head::Next { args, .. } => all.extend(args),
            Head::Delete { args, .. } => {
                for arg in args {
                    let term = arg.as_ref().map(|e| self.expr(e));
                    self.head.push(term);
                }
            }
            Head::Send { args, to, .. } => {
                all.extend(args);
                let to = self.expr(to);
                self.to = Some(to);
            }
            Head::Reply { req, args, .. } => {
                all.push(req);
                all.extend(args);
            }
            Head::Refuse { req, error: other, .. } | Head::Redirect { req, to: other, .. } => {
                all.extend([req, other])
            }
            Head::Nothing => {}
        }
        if all.iter().any(|e| aggregates(e)) {
            // An aggregated head has no driving event: a generated id belongs to the group.
            self.driver = None;
            let names: BTreeSet<String> = all.iter().flat_map(|e| outside_aggregates(e)).collect();
            let group = names.iter().map(|n| self.variable(n)).collect();
            self.group = Some(group);
            self.picks = aggregates_of(head).len() == 1;
        }
        for e in all {
            let term = self.expr(e);
            self.head.push(Some(term));
        }
    }

    fn condition(&mut self, e: &Expr) {
        self.expr(e);
        self.equations(e);
    }
}

/// Whether an aggregate occurs in an expression.
fn aggregates(e: &Expr) -> bool {
    e.holes.iter().any(|h| match h {
        Hole::Aggregate(_) => true,
        Hole::Lookup { args, .. } => args.iter().any(aggregates),
        Hole::Unique | Hole::NowMs | Hole::Random => false,
    })
}

/// Variables of an expression outside of its aggregates.
pub(crate) fn outside_aggregates(e: &Expr) -> Vec<String> {
    let mut out = e.vars.clone();
    for hole in &e.holes {
        if let Hole::Lookup { args, .. } = hole {
            out.extend(args.iter().flat_map(outside_aggregates));
        }
    }
    out
}

/// The aggregates of a head.
pub(crate) fn aggregates_of(head: &Head) -> Vec<&Aggregate> {
    fn within<'a>(e: &'a Expr, out: &mut Vec<&'a Aggregate>) {
        for hole in &e.holes {
            match hole {
                Hole::Aggregate(a) => out.push(a),
                Hole::Lookup { args, .. } => args.iter().for_each(|e| within(e, out)),
                Hole::Unique | Hole::NowMs | Hole::Random => {}
            }
        }
    }
    let mut out = Vec::new();
    for e in anabranch_lang::ir::query::head_exprs(head) {
        within(e, &mut out);
    }
    out
}
