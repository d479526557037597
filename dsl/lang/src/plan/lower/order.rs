//! Chooses join orders: turns a rule and a starting atom into a pipeline.
//!
//! The order is greedy by bound variables. After each atom, every literal that has become ready runs, filters before
//! further joins. The next atom is the one with the fewest expected rows: one with at most one match, then one with
//! known columns (the more the better), then event lists, then role instances, then scans.
//!
//! `if`, `let` and `for` keep their relative order, since one may guard the next. An atom may be a guard too, so an
//! expression that calls a function or may fail waits for the atoms to its left, except for scans unrelated to the
//! bound variables.

use super::super::pipeline::*;
use super::super::types::*;
use super::builder::Builder;
use super::logical::{Atom, Lit, Pat, Rule};
use super::ranges::Probe;
use crate::expr;
use std::collections::BTreeSet;

/// The kind of evaluation that a pipeline performs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// One evaluation. Heads are sets, unless `count` is set: an aggregate over matches must not skip any.
    Once {
        /// Every combination counts.
        count: bool,
    },
    /// A term of a view's change: every combination counts, and later occurrences of the start's relation leave
    /// out the row.
    Delta,
    /// Recomputation of a recursive unit; the members are read in version `Work`.
    Work(Vec<RelIx>),
}

/// Where a pipeline starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum From {
    /// Without a row.
    Unit,
    /// At the atom that is this literal of the body.
    Atom(usize, Source),
}

struct Planner<'b, 'a> {
    b: &'b mut Builder<'a>,
    rule: &'b Rule,
    purpose: Purpose,
    start: Option<(usize, RelIx)>,
    bound: BTreeSet<Slot>,
    ops: Vec<Op>,
}

/// Builds the pipeline. `body` is the rule's body without [`Lit::Lookup`]s (see `views::expand`). The leading `first`
/// literals (a shared prefix) run before the others.
pub fn pipeline(
    b: &mut Builder<'_>,
    rule: &Rule,
    body: &[Lit],
    from: From,
    purpose: Purpose,
    first: usize,
) -> Pipeline {
    let mut p = Planner { b, rule, purpose, start: None, bound: BTreeSet::new(), ops: vec![] };
    let mut left: Vec<usize> = (0..body.len()).collect();
    let mut negated = false;
    let start = match from {
        From::Unit => Start::Unit,
        From::Atom(at, source) => {
            let Lit::Atom(atom) = &body[at] else { panic!("pipelines start at atoms") };
            if source == Source::Change {
                p.start = Some((at, atom.rel));
            }
            let cols = p.cols(&atom.cols);
            left.retain(|i| *i != at);
            if atom.negated {
                // The change matters only if no other row matches.
                negated = true;
                if !atom.cols.iter().all(Pat::determines) {
                    let mut access = p.access(atom, at, &[]);
                    access.exclude_start = true;
                    p.ops.push(Op::Absent(access));
                }
            }
            Start::Rows { rel: atom.rel, source, cols }
        }
    };
    // An error that stops the node counts exactly if the rule's first event and the literals to its left match.
    let event = body.iter().position(
        |lit| matches!(lit, Lit::Atom(a) if !a.negated && (a.version == Version::New || p.b.is_event(a.rel))),
    );
    let stages =
        (0..body.len()).filter(|at| stops(&body[*at])).flat_map(|at| [at, at + 1]).chain([first, body.len()]);
    let (is_staged, mut now) = (body.iter().any(stops), Vec::new());
    for end in BTreeSet::from_iter(stages) {
        now.extend(left.extract_if(.., |at| *at < end || is_staged && Some(*at) == event));
        now.sort_unstable();
        p.schedule(body, &mut now);
    }
    if !now.is_empty() {
        let names: Vec<&str> = rule.vars.iter().map(|v| v.name.as_str()).collect();
        panic!("range restriction: a rule over {names:?} uses a variable that nothing binds");
    }
    let mut pipeline = Pipeline {
        rule: rule.id,
        vars: rule.vars.clone(),
        start,
        ops: p.ops,
        tails: vec![Tail { rule: rule.id, ops: vec![], emit: rule.emit.clone(), distinct: false }],
        negated,
    };
    forget_unused(&mut pipeline, p.purpose == Purpose::Once { count: false });
    pipeline
}

impl Planner<'_, '_> {
    /// Schedules as many of the literals in `left` as possible, in greedy order.
    fn schedule(&mut self, body: &[Lit], left: &mut Vec<usize>) {
        loop {
            let ready = |p: &Self, i: usize| body[i].needs().iter().all(|s| p.bound.contains(s));
            // Whether a literal to the left is still unscheduled.
            let early = |i: usize| left.iter().any(|j| *j < i);
            let last = |i: usize| matches!(&body[i], Lit::If(PExpr::Sound(_))) && early(i);
            let is_atom = |i: usize| matches!(body[i], Lit::Atom(_));
            // Filters and bindings, in order.
            let next = left.iter().copied().find(|i| !is_atom(*i)).filter(|i| ready(self, *i) && !last(*i));
            let vars = |j: usize| match &body[j] {
                Lit::Atom(atom) => [atom.cols.iter().flat_map(Pat::vars).collect(), body[j].needs()].concat(),
                _ => Vec::new(),
            };
            // A scan may bind what another guard needs.
            let leads = |j: usize, i: usize| {
                left.iter().any(|k| *k < i && *k != j && vars(*k).iter().any(|s| vars(j).contains(s)))
            };
            let guards = |j: &usize| {
                let Some(i) = next.filter(|i| j < i && !harmless(&body[*i])) else { return false };
                matches!(&body[*j], Lit::Atom(atom) if ready(self, *j) && (self.may_guard(atom) || leads(*j, i)))
            };
            let guards: Vec<usize> = left.iter().copied().filter(guards).collect();
            if let Some(i) = next.filter(|_| guards.is_empty()) {
                self.expression(&body[i], early(i));
                left.retain(|j| *j != i);
                continue;
            }
            let negated = |i: usize| matches!(&body[i], Lit::Atom(a) if a.negated);
            if let Some(i) = left.iter().copied().find(|i| negated(*i) && ready(self, *i)) {
                let Lit::Atom(atom) = &body[i] else { unreachable!("an atom") };
                let access = self.access(atom, i, &[]);
                self.ops.push(Op::Absent(access));
                left.retain(|j| *j != i);
                continue;
            }
            let among = if guards.is_empty() { &*left } else { &guards };
            let mut atoms = among.iter().copied().filter(|i| is_atom(*i) && !negated(*i)).collect::<Vec<_>>();
            atoms.sort_by_key(|i| match &body[*i] {
                Lit::Atom(atom) => (self.cost(atom), *i),
                _ => unreachable!("an atom"),
            });
            let Some(i) = atoms.first().copied() else { return };
            let Lit::Atom(atom) = &body[i] else { unreachable!("an atom") };
            let access = self.access(atom, i, &Vec::from_iter(left.iter().map(|j| &body[*j])));
            self.ops.push(Op::Probe(access));
            left.retain(|j| *j != i);
        }
    }

    /// Whether an atom may guard an expression: it is not a scan, or it shares a bound variable.
    fn may_guard(&self, atom: &Atom) -> bool {
        self.cost(atom).0 < SCAN || atom.cols.iter().flat_map(Pat::vars).any(|s| self.bound.contains(&s))
    }

    fn expression(&mut self, lit: &Lit, early: bool) {
        let mut op = match lit {
            Lit::If(e) => Op::If(e.clone()),
            Lit::Let(p, e) => Op::Let(self.value(p), e.clone()),
            Lit::For(p, e) => Op::For(self.value(p), e.clone()),
            Lit::Lookup { .. } => panic!("look-ups are expanded before"),
            Lit::Atom(_) => unreachable!("not an expression"),
        };
        if let Op::If(PExpr::Rust(e)) | Op::Let(_, PExpr::Rust(e)) | Op::For(_, PExpr::Rust(e)) = &mut op {
            e.early = early && !e.stops;
        }
        self.ops.push(op);
    }

    /// What to do with the value of a `let` or `for`.
    fn value(&mut self, p: &Pat) -> Col {
        self.cols(std::slice::from_ref(p)).remove(0)
    }

    /// The operation for each column. Marks the variables that it binds as bound.
    fn cols(&mut self, pats: &[Pat]) -> Vec<Col> {
        let before = self.bound.clone();
        pats.iter()
            .map(|p| match p {
                Pat::Wild => Col::Skip,
                Pat::Const(e) => Col::Check(e.clone()),
                Pat::Var(s) if before.contains(s) => Col::Check(PExpr::Var(*s)),
                Pat::Var(s) if !self.bound.insert(*s) => Col::Same(*s),
                Pat::Var(s) => Col::Bind(*s),
                Pat::Nested(n, vars) => {
                    Col::Match(n.clone(), vars.iter().map(|s| (*s, self.bound.insert(*s))).collect())
                }
            })
            .collect()
    }

    /// `pending` has the unscheduled literals, whose conditions may bound the access.
    fn access(&mut self, atom: &Atom, at: usize, pending: &[&Lit]) -> Access {
        let known = self.bound.clone();
        let cols = self.cols(&atom.cols);
        let probe = Probe { rule: self.rule, atom, cols: &cols, known: &known };
        let is_event_rule = matches!(self.purpose, Purpose::Once { .. });
        let range = if is_event_rule { probe.range(self.b, pending) } else { None };
        let index = self.b.index(atom.rel, if range.is_some() { Vec::new() } else { probe.checked() });
        let version = match &self.purpose {
            Purpose::Work(members) if members.contains(&atom.rel) => Version::Work,
            _ => atom.version,
        };
        let relation = &mut self.b.relations[atom.rel.index()];
        // `news` is stored separately from the rows.
        relation.probed |= version != Version::New;
        relation.probed_by_deltas |=
            self.purpose == Purpose::Delta || matches!(self.purpose, Purpose::Work(_));
        let own = &mut relation.indexes[index.index()];
        own.old |= version == Version::Old;
        own.new |= version == Version::New;
        let unique = own.unique;
        let binds = cols.iter().any(|c| match c {
            Col::Bind(_) => true,
            Col::Match(_, vars) => vars.iter().any(|(_, b)| *b),
            _ => false,
        });
        let once = !atom.negated
            && !binds
            && match &self.purpose {
                Purpose::Once { count } => !count,
                Purpose::Delta => false,
                Purpose::Work(_) => true,
            };
        let exclude_start = self.purpose == Purpose::Delta
            && self.start.is_some_and(|(start, rel)| rel == atom.rel && at > start);
        Access { rel: atom.rel, version, index, cols, exclude_start, unique, once, range, place: atom.place }
    }

    /// The sort key of an atom, where smaller is earlier: its class, then the negated number of known columns.
    fn cost(&self, atom: &Atom) -> (u8, i32) {
        let known: Vec<usize> = (0..atom.cols.len())
            .filter(|c| match &atom.cols[*c] {
                Pat::Const(_) => true,
                Pat::Var(s) => self.bound.contains(s),
                _ => false,
            })
            .collect();
        let relation = self.b.at(atom.rel);
        let keyed = relation.key.is_some_and(|k| (0..k).all(|c| known.contains(&c)));
        let class = if keyed || known.len() == atom.cols.len() {
            0
        } else if !known.is_empty() {
            1
        } else if atom.version == Version::New || self.b.is_event(atom.rel) {
            2
        } else if matches!(relation.class, Class::Instances(_)) {
            3
        } else {
            SCAN
        };
        (class, -(known.len() as i32))
    }
}

/// The class of an atom with no known columns.
const SCAN: u8 = 4;

/// Whether an arithmetic error in a literal stops the node.
pub(super) fn stops(lit: &Lit) -> bool {
    matches!(lit, Lit::If(e) | Lit::Let(_, e) | Lit::For(_, e) if error_stops(e))
}

/// Whether an arithmetic error in an expression stops the node.
pub(super) fn error_stops(e: &PExpr) -> bool {
    match e {
        PExpr::Rust(e) => e.stops,
        PExpr::Sound(all) => all.iter().any(|calculated| error_stops(&calculated.value)),
        _ => false,
    }
}

/// Whether a literal is cheap and cannot fail, for any input.
fn harmless(lit: &Lit) -> bool {
    fn expr(e: &PExpr) -> bool {
        let PExpr::Rust(e) = e else { return true };
        let keys = |hole: &Hole| !matches!(hole, Hole::Lookup { key, .. } if !key.iter().all(expr));
        expr::is_call_free(e.expr.tokens.stream())
            && !expr::may_fail(e.expr.tokens.stream())
            && e.holes.iter().all(keys)
    }
    matches!(lit, Lit::If(e) | Lit::Let(_, e) if expr(e))
}

/// Columns that bind a variable which nothing reads are skipped instead.
/// Where heads are sets, a probe that binds nothing then needs one match only.
fn forget_unused(pipeline: &mut Pipeline, sets: bool) {
    let mut used: BTreeSet<Slot> = BTreeSet::new();
    let mut col = |c: &Col| match c {
        Col::Check(e) => used.extend(e.slots()),
        Col::Same(s) => {
            used.insert(*s);
        }
        Col::Match(_, vars) => used.extend(vars.iter().map(|(s, _)| *s)),
        Col::Skip | Col::Bind(_) => {}
    };
    if let Start::Rows { cols, .. } = &pipeline.start {
        cols.iter().for_each(&mut col);
    }
    for op in pipeline.ops.iter().chain(pipeline.tails.iter().flat_map(|t| &t.ops)) {
        match op {
            Op::Probe(a) | Op::Absent(a) => a.cols.iter().for_each(&mut col),
            Op::If(_) => {}
            Op::Let(c, _) | Op::For(c, _) => col(c),
        }
    }
    for op in pipeline.ops.iter().chain(pipeline.tails.iter().flat_map(|t| &t.ops)) {
        if let Op::If(e) | Op::Let(_, e) | Op::For(_, e) = op {
            used.extend(e.slots());
        }
    }
    pipeline.tails.iter().for_each(|t| used.extend(t.emit.slots()));
    let skip = |cols: &mut Vec<Col>| {
        for c in cols {
            if matches!(c, Col::Bind(s) if !used.contains(s)) {
                *c = Col::Skip;
            }
        }
    };
    if let Start::Rows { cols, .. } = &mut pipeline.start {
        skip(cols);
    }
    for op in pipeline.ops.iter_mut().chain(pipeline.tails.iter_mut().flat_map(|t| &mut t.ops)) {
        if let Op::Probe(a) = op {
            skip(&mut a.cols);
            let binds = |c: &Col| match c {
                Col::Bind(_) => true,
                Col::Match(_, vars) => vars.iter().any(|(_, b)| *b),
                _ => false,
            };
            a.once |= sets && !a.cols.iter().any(binds);
        }
    }
}
