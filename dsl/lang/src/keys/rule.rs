//! Translates rules of the IR into bodies for the closure.

use super::body::{Body, Cell, HERE, NOW, Term, Value};
use super::injective;
use crate::expr;
use crate::ir::query::{has_aggregate, head_exprs};
use crate::ir::{
    AggregateFn, Atom, Expr, Head, Hole, Literal, Pattern, Protocol, RelId, RelationKind, Rule, Version,
};
use crate::resolve::types;
use std::collections::{BTreeMap, BTreeSet};

/// A rule in the form that the closure needs.
#[derive(Clone, Debug)]
pub struct Compiled {
    /// Its body, with what its head computes.
    pub body: Body<RelId>,
    /// Its variables.
    pub vars: BTreeMap<String, Term>,
    /// The terms of the head, in the order of [`head_exprs`].
    pub head: Vec<Term>,
    /// For each column of the head, a mark that may distinguish it from another rule's.
    pub marks: Vec<Option<Mark>>,
    /// The terms that the bindings of a group share. Empty if the rule has no aggregate.
    group: Vec<Term>,
    /// Aggregate results that are the value of some binding, each paired with that value.
    chosen: Vec<(Term, Term)>,
}

/// The source of a column's value. Two rules with different marks of the same kind never derive equal values there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Mark {
    /// This literal.
    Literal(String),
    /// An id that `unique()` generates at this position: in the prefix of an `on` block (`true`), or in a rule.
    Generated(bool, u32, usize),
}

impl Mark {
    /// Whether two columns never have the same value.
    pub fn apart(a: &Option<Mark>, b: &Option<Mark>) -> bool {
        match (a, b) {
            (Some(Mark::Literal(a)), Some(Mark::Literal(b))) => a != b,
            (Some(Mark::Generated(..)), Some(Mark::Generated(..))) => a != b,
            _ => false,
        }
    }
}

impl Compiled {
    /// Translates a rule.
    pub fn rule(p: &Protocol, number: usize, rule: &Rule) -> Compiled {
        let mut scope = Scope::new(p);
        scope.literals(&rule.body);
        let exprs = head_exprs(&rule.head);
        scope.head(&exprs);
        scope.out.marks = exprs.iter().map(|e| mark(number, rule, e)).collect();
        scope.out
    }

    /// Translates a timer's rows, or any other body whose head is a list of variables.
    pub fn rows<'v>(p: &Protocol, body: &[Literal], head: impl Iterator<Item = &'v String>) -> Compiled {
        let mut scope = Scope::new(p);
        scope.literals(body);
        for name in head {
            let term = scope.var(name);
            scope.out.head.push(term);
            scope.out.marks.push(None);
        }
        scope.out
    }

    /// All terms that `given` determines, among the rule's bindings or, for an aggregated head, among its groups.
    pub fn fixed<'k>(
        &self,
        known: impl Fn(RelId) -> &'k [super::body::Dependency] + Copy,
        mut given: Vec<Term>,
    ) -> super::body::Fixed {
        loop {
            let fixed = self.body.fixed(known, given.iter().copied());
            // A chosen value comes from some binding of the group, which may determine the group or the tick.
            let shared = || self.group.iter().chain([&HERE, &NOW]).copied();
            let more = self.chosen.iter().filter(|(result, _)| fixed.has(*result)).flat_map(|(_, value)| {
                let from = shared().filter(|t| fixed.has(*t)).chain([*value]);
                let found = self.body.fixed(known, from);
                shared().filter(|t| found.has(*t) && !fixed.has(*t)).collect::<Vec<_>>()
            });
            let more: Vec<Term> = more.collect();
            if more.is_empty() {
                return fixed;
            }
            given.extend(more);
        }
    }

    /// Whether a fact of the head has at most one derivation in a tick: one combination of matched rows, or one group.
    pub fn once<'k>(&self, known: impl Fn(RelId) -> &'k [super::body::Dependency] + Copy) -> bool {
        let fixed = self.fixed(known, self.head.iter().copied().chain([NOW]).collect());
        match &self.group[..] {
            [] => self.body.single(&fixed),
            group => group.iter().all(|t| fixed.has(*t)),
        }
    }
}

fn mark(number: usize, rule: &Rule, e: &Expr) -> Option<Mark> {
    let is_unique_call =
        |e: &Expr| matches!(e.holes[..], [Hole::Unique]) && e.tokens.stream().to_string() == "__hole0";
    if is_unique_call(e) {
        return Some(Mark::Generated(false, number as u32, rule.body.len() + e.leaf.0 as usize));
    }
    if let Some(name) = &e.var {
        let by = |l: &Literal| matches!(l, Literal::Let(Pattern::Var(v), e) if v.name == *name && is_unique_call(e));
        let at = rule.body.iter().position(by)?;
        return Some(match rule.on {
            Some((group, n)) if at < n => Mark::Generated(true, group.0, at),
            _ => Mark::Generated(false, number as u32, at),
        });
    }
    match e.tokens.expr() {
        Some(syn::Expr::Lit(l)) => match &l.lit {
            syn::Lit::Int(i) => Some(Mark::Literal(i.base10_digits().to_owned())),
            syn::Lit::Bool(b) => Some(Mark::Literal(b.value.to_string())),
            syn::Lit::Str(s) => Some(Mark::Literal(format!("{:?}", s.value()))),
            _ => None,
        },
        _ => None,
    }
}

struct Scope<'p> {
    p: &'p Protocol,
    out: Compiled,
    /// Variables in binding order. A generated value is specific to the variables bound before it.
    bound: Vec<Term>,
    /// The declared types of variables that appear in a column.
    types: BTreeMap<String, String>,
    /// The first column of the first event, by which ids are routed: `None` if there is none.
    route: Option<Option<Term>>,
}

impl<'p> Scope<'p> {
    fn new(p: &'p Protocol) -> Scope<'p> {
        let out = Compiled {
            body: Body::default(),
            vars: BTreeMap::new(),
            head: vec![],
            marks: vec![],
            group: vec![],
            chosen: vec![],
        };
        Scope { p, out, bound: vec![], types: BTreeMap::new(), route: None }
    }

    fn var(&mut self, name: &str) -> Term {
        if let Some(term) = self.out.vars.get(name) {
            return *term;
        }
        let term = self.out.body.term();
        self.out.vars.insert(name.to_owned(), term);
        self.bound.push(term);
        term
    }

    fn literals(&mut self, body: &[Literal]) {
        for literal in body {
            match literal {
                Literal::Atom(a) if a.negated => {}
                Literal::Atom(a) => self.atom(a),
                Literal::NewJoin(inner, _) => {
                    // The join is projected to its variables.
                    let (matched, before) = (self.out.body.matched(), self.bound.len());
                    self.route.get_or_insert(None);
                    self.literals(inner);
                    let named = self.bound[before..].to_vec();
                    self.out.body.project(matched, named);
                }
                Literal::If(e) => self.condition(e),
                Literal::Let(pattern, e) => {
                    let value = self.expr(e);
                    let cell = self.pattern(pattern);
                    self.out.body.bind(cell, value);
                }
                Literal::For(pattern, e) => {
                    self.expr(e);
                    let range = e.tokens.expr().is_some_and(injective::is_range);
                    let cell = self.pattern(pattern);
                    self.out.body.item(cell, range);
                }
            }
        }
    }

    fn atom(&mut self, atom: &Atom) {
        let columns = &self.p.relation(atom.rel).columns;
        for (pattern, column) in atom.args.iter().zip(columns) {
            if let Pattern::Var(v) = pattern {
                self.types.entry(v.name.clone()).or_insert_with(|| column.ty.stream().to_string());
            }
        }
        let cells = atom.args.iter().map(|p| self.pattern(p)).collect();
        let new = atom.version == Version::New;
        let terms = self.out.body.read(atom.rel, cells, new);
        if new || self.p.relation(atom.rel).is_event() {
            let projected = new && atom.args.iter().any(|p| matches!(p, Pattern::Wild(_)));
            self.route.get_or_insert(terms.first().copied().filter(|_| !projected));
        }
    }

    fn pattern(&mut self, pattern: &Pattern) -> Cell {
        match pattern {
            Pattern::Wild(_) => Cell::Any,
            Pattern::Var(v) => Cell::Is(self.var(&v.name)),
            Pattern::Value(e) => Cell::Of(self.expr(e).of),
            Pattern::Nested(n) => {
                Cell::Parts(n.vars.iter().map(|v| self.var(&v.name)).collect(), injective::is_lossless(n))
            }
        }
    }

    /// Records each `a == b` in a conjunction: its two sides determine each other.
    fn condition(&mut self, e: &Expr) {
        fn equal<'e>(e: &'e syn::Expr, out: &mut Vec<(&'e syn::Expr, &'e syn::Expr)>) {
            match e {
                syn::Expr::Paren(p) => equal(&p.expr, out),
                syn::Expr::Binary(b) => match b.op {
                    syn::BinOp::And(_) => [&b.left, &b.right].into_iter().for_each(|e| equal(e, out)),
                    syn::BinOp::Eq(_) if plain(&b.left) && plain(&b.right) => out.push((&b.left, &b.right)),
                    _ => {}
                },
                _ => {}
            }
        }
        // `==` on columns is true equality. On other user-defined types it may not be.
        fn plain(e: &syn::Expr) -> bool {
            match e {
                syn::Expr::Paren(p) => plain(&p.expr),
                syn::Expr::Reference(r) => plain(&r.expr),
                syn::Expr::Unary(u) => matches!(u.op, syn::UnOp::Deref(_)) && plain(&u.expr),
                syn::Expr::Field(f) => plain(&f.base),
                syn::Expr::Tuple(t) => t.elems.iter().all(plain),
                _ => matches!(e, syn::Expr::Path(_) | syn::Expr::Lit(_)),
            }
        }
        let holes = self.holes(e);
        let Some(parsed) = e.tokens.expr() else { return };
        let mut sides = vec![];
        equal(parsed, &mut sides);
        for (left, right) in sides {
            let (left, right) = (self.rust(left, &e.vars, &holes), self.rust(right, &e.vars, &holes));
            let left = self.out.body.value(left);
            self.out.body.bind(Cell::Is(left), right);
        }
    }

    fn expr(&mut self, e: &Expr) -> Value {
        // Most expressions are a single variable, and need no parsing.
        if let Some(name) = &e.var {
            let term = self.var(name);
            return Value { of: vec![term], determines: vec![term] };
        }
        let holes = self.holes(e);
        match e.tokens.expr() {
            Some(parsed) => self.rust(parsed, &e.vars, &holes),
            None => Value { of: vec![self.out.body.term()], determines: vec![] },
        }
    }

    /// The value of a subexpression, given the variables and holes of the whole expression.
    fn rust(&mut self, e: &syn::Expr, vars: &[String], holes: &[Term]) -> Value {
        let mut of = BTreeSet::new();
        for free in expr::free(e) {
            let name = free.ident.to_string();
            if let Some(hole) = hole(&name, holes) {
                of.insert(hole);
            } else if vars.contains(&name) {
                of.insert(self.var(&name));
            } else if self.ambient(&name) {
                of.insert(HERE);
            }
        }
        let types = &self.types;
        let is_injective = |name: &str, method: &str| {
            let Some(ty) = types.get(name) else { return false };
            let address = self.p.roles.iter().any(|r| r.name == *ty);
            match method {
                "index" => address,
                "clone" => address || types::is_builtin(self.p, ty),
                _ => false,
            }
        };
        let names = injective::recoverable_names(e, &is_injective);
        let determines = names.iter().filter_map(|n| {
            hole(n, holes).or_else(|| vars.contains(n).then(|| self.out.vars.get(n).copied()).flatten())
        });
        let determines = determines.collect();
        Value { of: of.into_iter().collect(), determines }
    }

    /// Whether the value of a name can differ between nodes, or between incarnations of one node.
    fn ambient(&self, name: &str) -> bool {
        name == "me"
            || name == "partition"
            || self.p.params.iter().any(|x| x.name == name)
            || self.p.roles.iter().any(|x| x.name == name)
    }

    fn holes(&mut self, e: &Expr) -> Vec<Term> {
        e.holes.iter().map(|hole| self.hole(hole)).collect()
    }

    fn hole(&mut self, hole: &Hole) -> Term {
        let term = self.out.body.term();
        match hole {
            Hole::Lookup { args, .. } => {
                let mut key = vec![NOW];
                for arg in args {
                    let value = self.expr(arg);
                    key.push(self.out.body.value(value));
                }
                self.out.body.fixes(key, vec![term]);
            }
            Hole::NowMs => self.out.body.fixes(vec![NOW], vec![term]),
            // There is one value for each binding of the preceding variables. Ids never repeat.
            Hole::Unique | Hole::Random => {
                let mut all = match self.out.group.is_empty() {
                    true => self.bound.clone(),
                    false => self.out.group.clone(),
                };
                all.push(NOW);
                if *hole == Hole::Unique {
                    self.out.body.fixes(vec![term], all.clone());
                    all.extend(self.route.flatten());
                }
                self.out.body.fixes(all, vec![term]);
            }
            Hole::Aggregate(a) => {
                // A value generated in an argument belongs to the binding, not to the group.
                let group = std::mem::take(&mut self.out.group);
                let args: Vec<Term> = (a.args.iter())
                    .map(|e| {
                        let value = self.expr(e);
                        self.out.body.value(value)
                    })
                    .collect();
                self.out.group = group;
                let (group, bound) = (&self.out.group, &self.bound);
                let term = self.out.body.aggregate(a.function, group, &args, bound);
                use AggregateFn as F;
                if let F::Choose | F::Min | F::Max | F::MinBy | F::MaxBy = a.function {
                    self.out.chosen.extend(args.last().map(|value| (term, *value)));
                }
                return term;
            }
        }
        term
    }

    fn head(&mut self, exprs: &[&Expr]) {
        if exprs.iter().any(|e| has_aggregate(e)) {
            let mut names = BTreeSet::new();
            exprs.iter().for_each(|e| outside(e, &mut names));
            self.out.group = names.into_iter().map(|n| self.var(n)).collect();
            // A value generated in an aggregated head belongs to the group. `HERE` keeps `group` from being empty.
            self.out.group.push(HERE);
        }
        for e in exprs {
            let value = self.expr(e);
            let term = self.out.body.value(value);
            self.out.head.push(term);
        }
    }
}

/// Variables of an expression outside of its aggregates.
fn outside<'e>(e: &'e Expr, names: &mut BTreeSet<&'e str>) {
    names.extend(e.vars.iter().map(String::as_str));
    for hole in &e.holes {
        if let Hole::Lookup { args, .. } = hole {
            args.iter().for_each(|e| outside(e, names));
        }
    }
}

fn hole(name: &str, holes: &[Term]) -> Option<Term> {
    holes.get(name.strip_prefix("__hole")?.parse::<usize>().ok()?).copied()
}

/// The translated rules that derive rows of a relation.
pub fn writers(p: &crate::ir::Indexed<'_>, rel: RelId) -> Vec<Compiled> {
    let relation = p.relation(rel);
    if let RelationKind::Timer(timer) = &relation.kind {
        return vec![Compiled::rows(p, &timer.rows, relation.columns.iter().map(|c| &c.name))];
    }
    let rules = p.ids_with_head(rel).iter().map(|id| (id.index(), &p.rules[id.index()]));
    let rules =
        rules.filter(|(_, r)| matches!(r.head, Head::Now { .. } | Head::Next { .. } | Head::Send { .. }));
    rules.map(|(i, r)| Compiled::rule(p, i, r)).collect()
}
