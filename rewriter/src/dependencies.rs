//! Functional dependencies between the columns of a relation that hold in every row, over all time.
//!
//! Two kinds are found, by induction over the rules that derive a relation:
//!
//! - A column is a pure function of other columns: `hashed(.., digest(&payload), payload) <= ..`.
//! - A column is the value that a never-overwritten table stores under other columns: `owner(k, s)` in every body.
//!
//! Dependencies let facts with different columns meet in one partition. Such facts are routed by the *coarser* value,
//! as in `store routed by digest(&payload)` and `seen routed by hash`. Routing by the finer value would separate two
//! payloads with the same hash.
//!
//! A table's contents hold only within its instance. Messages come from several instances, so they have only
//! dependencies of the first kind. The table must be durable, or facts derived from it could outlive it. The client
//! chooses a request's arguments, but the `Req` determines them: in `turn(k, req) <= put(req, k, _)`, `k` is a function
//! of `req`.
//!
//! The induction says nothing about rows that an earlier version has stored. So an equation of a durable table is written
//! into the result, where nodes test it, and a `logged` message has none.
//!
//! Tables that are overwritten or deleted from give no dependency: data stored under one value of `owner(k)` would not
//! be found under the next.

use crate::analysis::walk;
use crate::keys::{Closure, Mode, Read, Term, Using, in_words, needs_request};
use crate::routing::over_columns;
use anabranch_lang::ir::{Column, Expr, Head, Protocol, RelId, Relation, RelationKind, Rule, Tokens};
use quote::quote;
use std::collections::{BTreeMap, BTreeSet};

/// What a column equals in every row of its relation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Equal {
    /// An expression over other columns.
    To(Expr),
    /// A value stored in a table: the table, the index among its value columns, and the columns that form the key.
    Kept(RelId, usize, Vec<usize>),
}

/// One dependency.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Equation {
    /// The column that is determined.
    pub column: usize,
    /// The value that determines it.
    pub equal: Equal,
}

impl Equation {
    /// Whether the equation gives an argument of a `Req`. A column has at most one such equation.
    fn is_argument(&self) -> bool {
        matches!(&self.equal, Equal::To(expr) if needs_request(expr))
    }

    /// Whether the equation can be trusted for stored rows, which earlier rules may have written. It must be possible to
    /// state it after `where`, so that nodes test it, and it must not use a column that old rows have only as a default.
    fn can_be_tested(&self, relation: &Relation) -> bool {
        let is_written = |e: &Expr| {
            let is_used = |(at, column): (usize, &Column)| at == self.column || e.vars.contains(&column.name);
            relation.columns.iter().enumerate().all(|column| !is_used(column) || column.1.first.is_none())
        };
        let is_stored = relation.durable && relation.is_table();
        !relation.delivery.logged
            && (!is_stored || matches!(&self.equal, Equal::To(e) if !needs_request(e) && is_written(e)))
    }

    /// Whether the equation determines a `_` column from a `Req` column that is not `_`.
    fn fills(&self, p: &Protocol, rel: RelId, wild: &[bool]) -> bool {
        let Equal::To(expr) = &self.equal else { return false };
        let mut columns = p.relation(rel).columns.iter().zip(wild);
        self.is_argument()
            && wild[self.column]
            && columns.all(|(c, wild)| !wild || !expr.vars.contains(&c.name))
    }
}

/// All dependencies that were found.
#[derive(Clone, Default, Debug)]
pub struct Dependencies(pub BTreeMap<RelId, Vec<Equation>>);

/// A source of a relation's rows.
enum Writer<'p> {
    Rule(&'p Rule),
    Timer(RelId),
}

impl Dependencies {
    /// Finds the dependencies of a protocol.
    pub fn of(p: &Protocol) -> Dependencies {
        let (mut known, all) = (Dependencies::default(), writers(p));
        let mut open: BTreeSet<RelId> = (0..all.len() as u32).map(RelId).collect();
        let mut dependents = Vec::from_iter(open.iter().map(|rel| vec![*rel]));
        for (rel, writers) in (0..).map(RelId).zip(&all) {
            let reads = writers.iter().flat_map(|writer| match writer {
                Writer::Rule(rule) => walk::mentions(rule),
                Writer::Timer(timer) => walk::timer_mentions(p, *timer),
            });
            reads.for_each(|read| dependents[read.rel.index()].push(rel));
        }
        // The first equation found for a column is kept, so relations are processed in ascending rounds. A round skips
        // the relations whose inputs have no new equations.
        let mut next = RelId(0);
        while let Some(rel) = open.range(next..).next().or(open.first()).copied() {
            open.remove(&rel);
            next = RelId(rel.0 + 1);
            let writers = &all[rel.index()];
            for equation in candidates(p, rel, writers, &known) {
                if known.has(rel, &equation) || !equation.can_be_tested(p.relation(rel)) {
                    continue;
                }
                // Induction hypothesis: the equation holds for the rows that a rule reads, which were derived earlier.
                known.0.entry(rel).or_default().push(equation.clone());
                if writers.iter().all(|w| proves(p, rel, w, &equation, &known)) {
                    open.extend(&dependents[rel.index()]);
                } else if known.0.get_mut(&rel).is_some_and(|all| all.pop().is_some() && all.is_empty()) {
                    known.0.remove(&rel);
                }
            }
        }
        known
    }

    /// A column needs at most one equation that gives a request argument, and one other equation.
    fn has(&self, rel: RelId, new: &Equation) -> bool {
        let kind = |e: &Equation| (e.column, e.is_argument());
        self.0.get(&rel).is_some_and(|all| all.iter().any(|e| kind(e) == kind(new)))
    }

    /// The equations of a relation as text, for reports: `hash = digest(&payload)`.
    pub fn text(&self, p: &Protocol, rel: RelId) -> Vec<String> {
        let columns = &p.relation(rel).columns;
        let one = |e: &Equation| match &e.equal {
            Equal::To(expr) => format!("{} = {}", columns[e.column].name, in_words(expr)),
            Equal::Kept(table, _, key) => {
                let key: Vec<&str> = key.iter().map(|k| columns[*k].name.as_str()).collect();
                format!("{} = {}[{}]", columns[e.column].name, p.relation(*table).name, key.join(", "))
            }
        };
        self.0.get(&rel).into_iter().flatten().map(one).collect()
    }

    /// The equations of durable tables, as they are written after `where`.
    pub(crate) fn of_stored_rows(&self, p: &Protocol) -> Vec<(RelId, Expr)> {
        let stored =
            self.0.iter().filter(|(rel, _)| p.relation(**rel).durable && p.relation(**rel).is_table());
        let written = |rel: &RelId, equation: &Equation| {
            let Equal::To(value) = &equation.equal else { return None };
            let (table, value) = (p.relation(*rel), value.tokens.expr()?);
            let column = Tokens::name(&table.columns[equation.column].name).stream().clone();
            let is_tight = |op| {
                matches!(
                    op,
                    syn::BinOp::Add(_)
                        | syn::BinOp::Sub(_)
                        | syn::BinOp::Mul(_)
                        | syn::BinOp::Div(_)
                        | syn::BinOp::Rem(_)
                )
            };
            let text = match value {
                syn::Expr::Binary(binary) if !is_tight(binary.op) => quote!(#column == (#value)),
                _ => quote!(#column == #value),
            };
            Some((*rel, over_columns(table, &text.to_string())?))
        };
        stored.flat_map(|(rel, all)| all.iter().filter_map(move |equation| written(rel, equation))).collect()
    }

    /// Adds the equations of a row that is read to the closure.
    pub(crate) fn state(&self, p: &Protocol, closure: &mut Closure<'_>, read: &Read) {
        for equation in self.0.get(&read.rel).into_iter().flatten() {
            // A negated or looked-up row may not exist. An equation then only gives the value that a `_` must have.
            if read.mode == Mode::Positive || equation.fills(p, read.rel, &read.wild) {
                let value = value(p, closure, read.rel, &read.columns, &equation.equal);
                let name = &p.relation(read.rel).name;
                let source = if equation.is_argument() { "the `Req` in" } else { "every row of" };
                let reason = format!("{source} `{name}`");
                closure.state(read.columns[equation.column], value, &reason);
                closure.row_equations.extend((!equation.is_argument()).then_some(reason));
            }
        }
    }

    /// Fills each `_` in the head of a deletion that can have only one value.
    pub(crate) fn fill(&self, p: &Protocol, closure: &mut Closure<'_>, rel: RelId) {
        let wild: Vec<bool> = closure.head.iter().map(Option::is_none).collect();
        for equation in self.0.get(&rel).into_iter().flatten().filter(|e| e.fills(p, rel, &wild)) {
            let head = closure.head.clone();
            let columns: Vec<Term> =
                head.into_iter().map(|t| t.unwrap_or_else(|| closure.unknown())).collect();
            closure.head[equation.column] = Some(value(p, closure, rel, &columns, &equation.equal));
        }
    }
}

/// Whether a durable keyed table never changes or loses a row, so that its values are a function of its key.
pub fn kept(p: &Protocol, rel: RelId) -> bool {
    let relation = p.relation(rel);
    let touched =
        |r: &Rule| matches!(&r.head, Head::Delete { rel: x, .. } | Head::Next { rel: x, .. } if *x == rel);
    relation.kind == RelationKind::Table
        && relation.durable
        && relation.key.is_some()
        && relation.columns.iter().all(|c| c.lattice.is_none())
        && !p.rules.iter().any(touched)
}

fn value(p: &Protocol, closure: &mut Closure<'_>, rel: RelId, columns: &[Term], equal: &Equal) -> Term {
    match equal {
        Equal::To(expr) => {
            let names = p.relation(rel).columns.iter().map(|c| c.name.as_str());
            let named: Vec<(&str, Term)> = names.zip(columns.iter().copied()).collect();
            closure.over(expr, &named)
        }
        Equal::Kept(table, i, key) => {
            let key: Vec<Term> = key.iter().map(|k| columns[*k]).collect();
            closure.kept(*table, *i, &key)
        }
    }
}

/// The writers of each relation.
fn writers(p: &Protocol) -> Vec<Vec<Writer<'_>>> {
    let timer =
        |rel: RelId| matches!(p.relation(rel).kind, RelationKind::Timer(_)).then_some(Writer::Timer(rel));
    let mut all: Vec<Vec<Writer<'_>>> =
        (0..p.relations.len() as u32).map(|rel| Vec::from_iter(timer(RelId(rel)))).collect();
    for rule in &p.rules {
        if let Head::Now { rel, .. } | Head::Next { rel, .. } | Head::Send { rel, .. } = rule.head {
            all[rel.index()].push(Writer::Rule(rule));
        }
    }
    all
}

fn closure<'p>(
    p: &'p Protocol,
    writer: &Writer<'p>,
    known: &Dependencies,
) -> Option<(Closure<'p>, Vec<Term>)> {
    let closure = match writer {
        Writer::Rule(rule) => Closure::of_rule(p, rule, known),
        Writer::Timer(rel) => Closure::of_timer(p, *rel, known),
    };
    let head: Option<Vec<Term>> = closure.head.iter().copied().collect();
    head.map(|head| (closure, head))
}

/// The equations that the first writer of a relation suggests.
fn candidates<'p>(p: &'p Protocol, rel: RelId, all: &[Writer<'p>], known: &Dependencies) -> Vec<Equation> {
    let relation = p.relation(rel);
    let derived = matches!(
        relation.kind,
        RelationKind::Message
            | RelationKind::Event
            | RelationKind::Table
            | RelationKind::View
            | RelationKind::Timer(_)
    );
    let lattice = relation.columns.iter().any(|c| c.lattice.is_some());
    // One writer suffices, since every writer must prove an equation.
    let Some((closure, head)) =
        all.first().filter(|_| derived && !lattice).and_then(|w| closure(p, w, known))
    else {
        return Vec::new();
    };
    let mut out = Vec::new();
    for (column, term) in head.iter().enumerate() {
        let others: Vec<(&str, Term)> = (0..head.len())
            .filter(|i| *i != column && !closure.equal(head[*i], *term))
            .map(|i| (relation.columns[i].name.as_str(), head[i]))
            .collect();
        let over = |names: &[(&str, Term)], using| {
            over_columns(relation, &closure.express_value(*term, names, using)?)
        };
        let arguments = others.chunks(1).filter_map(|req| over(req, Using::Arguments).filter(needs_request));
        out.extend(arguments.map(|expr| Equation { column, equal: Equal::To(expr) }));
        if let Some(expr) = over(&others, Using::Columns) {
            out.push(Equation { column, equal: Equal::To(expr) });
            continue;
        }
        if relation.kind == RelationKind::Message {
            continue;
        }
        for read in closure.reads.clone().iter().filter(|r| r.mode == Mode::Positive && kept(p, r.rel)) {
            let n = p.relation(read.rel).key.unwrap_or(0);
            let at = |t: &Term, closure: &Closure<'_>| {
                (0..head.len()).find(|i| *i != column && closure.equal(head[*i], *t))
            };
            let key: Option<Vec<usize>> = read.columns[..n].iter().map(|t| at(t, &closure)).collect();
            let value = (n..read.columns.len()).find(|v| closure.equal(read.columns[*v], *term));
            if let (Some(key), Some(value)) = (key, value) {
                out.push(Equation { column, equal: Equal::Kept(read.rel, value - n, key) });
                break;
            }
        }
    }
    out
}

fn proves(p: &Protocol, rel: RelId, writer: &Writer<'_>, equation: &Equation, known: &Dependencies) -> bool {
    let Some((mut closure, head)) = closure(p, writer, known) else { return false };
    if head.len() != p.relation(rel).columns.len() {
        return false;
    }
    let value = value(p, &mut closure, rel, &head, &equation.equal);
    let ty = &p.relation(rel).columns[equation.column].ty;
    closure.equal(value, head[equation.column]) && !closure.has_two_types(value, ty, false)
}
