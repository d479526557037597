//! Finds all bindings that satisfy a rule's body.
//!
//! A body is a conjunction. Its positive literals are matched from left to right by nested loops. A negated atom binds
//! nothing, and is checked only once its variables are bound, so its position does not matter.
//!
//! The result is a list, not a set. It has one element for each *combination* of matched rows, because `count()`, `sum`
//! and `collect` aggregate over combinations. An item of a `for` counts as a row; `if` and `let` do not.

use super::Program;
use super::derivations::{Derivations, add};
use super::walk::{self, exprs_of, head_exprs};
use crate::engine::MAX_DERIVATIONS;
use crate::engine::{Facts, Row};
use crate::tick_values::{self, Minter};
use anabranch_core::node::TickArgs;
use anabranch_core::value::Value;
use anabranch_lang::expr;
use anabranch_lang::ir::*;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The versions of state that are fixed during a tick.
#[derive(Clone, Copy)]
pub struct Versions<'a> {
    /// The version that `old` reads.
    pub before: &'a Facts,
    /// The state at the last tick's fixpoint. A row in both `last` and `kept` is not `new`.
    pub last: &'a Facts,
    /// That state after the last tick's deletions.
    pub kept: &'a Facts,
    pub errors: &'a Errors,
}

pub(crate) type Errors = std::cell::RefCell<BTreeSet<(LeafId, anabranch_core::arith::Error)>>;

/// All versions of state at some point of a tick.
#[derive(Clone, Copy)]
pub struct World<'a> {
    /// The rows derived so far in this tick, including events and instances.
    pub now: &'a Facts,
    pub before: &'a Facts,
    pub last: &'a Facts,
    pub kept: &'a Facts,
    /// The derivation counts of events, where needed.
    pub derivations: &'a Derivations,
    /// The expressions that have had an arithmetic error in this tick.
    pub errors: &'a Errors,
}

/// A tick's arguments.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub args: TickArgs,
    pub incarnation: u64,
    pub tick: u64,
}

/// The variables of one combination, in the order in which they were bound.
#[derive(Clone, Debug)]
pub(crate) struct Binding<'p> {
    vars: Vec<(&'p str, Value)>,
    /// The number of derivations: the product of the counts of the matched rows.
    pub(crate) derivations: u32,
    /// The first column of the first positive event, from which generated ids take their route.
    key: Option<Value>,
    /// Whether that event has been matched yet.
    driven: bool,
}

impl<'p> Binding<'p> {
    fn empty() -> Binding<'p> {
        Binding { vars: Vec::new(), derivations: 1, key: None, driven: false }
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.vars.iter().find(|(n, _)| *n == name).map(|(_, v)| v)
    }

    /// Binds a variable or, if it is already bound, compares its value.
    fn unify(&mut self, name: &'p str, value: &Value) -> bool {
        match self.get(name) {
            Some(bound) => bound == value,
            None => {
                self.vars.push((name, value.clone()));
                true
            }
        }
    }

    /// The binding for values generated in an aggregated head: the group's variables, sorted by name. It has no driving
    /// event.
    pub(crate) fn of_group(&self, group: &BTreeSet<&str>) -> Binding<'p> {
        let mut vars: Vec<_> = self.vars.iter().filter(|(n, _)| group.contains(n)).cloned().collect();
        vars.sort_by_key(|(n, _)| *n);
        Binding { vars, key: None, driven: true, derivations: 1 }
    }

    /// The values of all variables.
    pub fn tuple(&self) -> Vec<Value> {
        self.vars.iter().map(|(_, v)| v.clone()).collect()
    }
}

/// Whether a binding has all variables of an atom.
fn is_bound(atom: &Atom, binding: &Binding<'_>) -> bool {
    atom.args.iter().all(|pattern| {
        let mut names = walk::vars(pattern);
        if let Pattern::Value(e) = pattern {
            let keys = walk::lookups(e).into_iter().flat_map(|(_, args)| args);
            names.extend(keys.chain([e]).flat_map(|e| e.vars.clone()));
        }
        names.iter().all(|name| binding.get(name).is_some())
    })
}

const NO_ROWS: &BTreeSet<Row> = &BTreeSet::new();

pub(crate) fn rows_of(facts: &Facts, rel: RelId) -> &BTreeSet<Row> {
    facts.get(&rel).unwrap_or(NO_ROWS)
}

/// Whether a rule can be skipped: one of its leading atoms has no rows, so it derives and evaluates nothing. That is
/// true of most rules in a tick.
pub(crate) fn is_idle(rule: &Rule, now: &Facts) -> bool {
    let mut atoms = rule
        .body
        .iter()
        .map_while(|literal| if let Literal::Atom(atom) = literal { Some(atom) } else { None });
    atoms.any(|atom| !atom.negated && atom.version != Version::Old && rows_of(now, atom.rel).is_empty())
}

impl Program {
    /// All combinations that satisfy a rule's body.
    ///
    /// If the prefix of an `on` block generates a value, the prefix acts as one event that all rules of the block see.
    /// Its bindings are then a set, and its expressions generate the same values as in the block's first rule.
    pub(crate) fn solve_rule<'p>(
        &'p self,
        rule: &'p Rule,
        world: &World<'_>,
        moment: Moment,
    ) -> Vec<Binding<'p>> {
        if is_idle(rule, world.now) || self.lacks_event(rule, world, moment) {
            return Vec::new();
        }
        let start = vec![Binding::empty()];
        let Some((group, n)) = rule.on else {
            return self.solve_from(start, &rule.body, world, moment);
        };
        let found = self.solve_from(start, &rule.body[..n], world, moment);
        let mut found = match generates_values(&rule.body[..n]) {
            false => found,
            true => {
                let mut seen: BTreeMap<_, usize> = BTreeMap::new();
                let mut first: Vec<Binding<'p>> = Vec::new();
                for b in found {
                    match seen.get(&(b.tuple(), b.key.clone())) {
                        Some(at) => add(&mut first[*at].derivations, b.derivations),
                        None => {
                            seen.insert((b.tuple(), b.key.clone()), first.len());
                            first.push(b);
                        }
                    }
                }
                first
            }
        };
        let rules = || self.protocol.rules.iter().filter(|r| r.on.is_some_and(|(other, _)| other == group));
        found.retain(|b| rules().all(|r| self.has_values(r, n, b, world, moment)));
        self.solve_from(found, &rule.body[n..], world, moment)
    }

    /// Whether a rule's first event has no row. The expressions to its left then have no errors that count.
    fn lacks_event(&self, rule: &Rule, world: &World<'_>, moment: Moment) -> bool {
        let is_event = |literal: &&Literal| match literal {
            Literal::Atom(atom) => {
                !atom.negated && (atom.version == Version::New || self.protocol.relation(atom.rel).is_event())
            }
            other => matches!(other, Literal::NewJoin(..)),
        };
        let first = rule.body.iter().find(is_event).filter(|event| !std::ptr::eq(*event, &rule.body[0]));
        first.is_some_and(|event| self.solve(std::slice::from_ref(event), world, moment).is_empty())
    }

    /// Whether a rule of an `on` block has no arithmetic error in the expressions that depend only on the block's
    /// prefix, and are preceded only by conditions. If it has one, the whole block does nothing for that match.
    fn has_values(&self, rule: &Rule, n: usize, b: &Binding<'_>, world: &World<'_>, moment: Moment) -> bool {
        let is_evaluable = |e: &Expr| {
            e.holes.is_empty()
                && e.vars.iter().all(|v| b.get(v).is_some())
                && expr::is_call_free(e.tokens.stream())
        };
        for literal in &rule.body[n..] {
            match literal {
                Literal::If(e) if is_evaluable(e) => match self.eval(e, b, &[], world, moment) {
                    Some(Value::Bool(true)) => {}
                    Some(_) => return true,
                    None => return false,
                },
                Literal::Let(Pattern::Var(v), _) if b.get(&v.name).is_none() => {}
                _ => return true,
            }
        }
        let exprs = head_exprs(&rule.head);
        exprs.into_iter().filter(|e| is_evaluable(e)).all(|e| self.eval(e, b, &[], world, moment).is_some())
    }

    /// All combinations that satisfy a body.
    pub(crate) fn solve<'p>(
        &'p self,
        body: &'p [Literal],
        world: &World<'_>,
        moment: Moment,
    ) -> Vec<Binding<'p>> {
        self.solve_from(vec![Binding::empty()], body, world, moment)
    }

    fn solve_from<'p>(
        &'p self,
        mut found: Vec<Binding<'p>>,
        body: &'p [Literal],
        world: &World<'_>,
        moment: Moment,
    ) -> Vec<Binding<'p>> {
        let absent = |atom: &'p Atom, found: &mut Vec<Binding<'p>>| {
            let rows = self.version_rows(atom, world);
            found.retain(|b| !rows.iter().any(|row| self.match_atom(atom, row, b).is_some()));
        };
        // A negated atom guards what follows it, once its variables are bound.
        let mut waiting: Vec<&'p Atom> = Vec::new();
        for literal in body {
            let Some(some) = found.first() else { return found };
            let ready: Vec<&Atom> = waiting.extract_if(.., |atom| is_bound(atom, some)).collect();
            ready.into_iter().for_each(|atom| absent(atom, &mut found));
            if let Literal::Atom(atom) = literal
                && atom.negated
            {
                waiting.push(atom);
                continue;
            }
            let rows = self.choices(literal, world, moment);
            let mut next = Vec::new();
            for binding in &found {
                self.extend(literal, &rows, binding, world, moment, &mut next);
            }
            found = next;
        }
        waiting.into_iter().for_each(|atom| absent(atom, &mut found));
        found
    }

    /// The candidate rows of a positive atom or a join, regardless of bindings. Other literals have none.
    fn choices<'w>(&self, literal: &Literal, world: &World<'w>, moment: Moment) -> Cow<'w, BTreeSet<Row>> {
        match literal {
            Literal::Atom(atom) if !atom.negated => self.version_rows(atom, world),
            Literal::NewJoin(body, _) => {
                // Treat the join as a view of its named variables, and apply `new` to the rows of that view.
                let names = names_of(body);
                let project = |now: &Facts| -> BTreeSet<Row> {
                    let world = World { now, ..*world };
                    let value = |b: &Binding<'_>, n: &str| {
                        b.get(n).cloned().expect("a positive join binds its variables")
                    };
                    let found = self.solve(body, &world, moment);
                    found.iter().map(|b| names.iter().map(|n| value(b, n)).collect()).collect()
                };
                let mut rows = project(world.now);
                if !rows.is_empty() {
                    let (last, kept) = (project(world.last), project(world.kept));
                    rows.retain(|row| !(last.contains(row) && kept.contains(row)));
                }
                Cow::Owned(rows)
            }
            _ => Cow::Borrowed(NO_ROWS),
        }
    }

    /// Appends all extensions of `binding` by one literal to `out`. `rows` are the literal's [`Program::choices`].
    fn extend<'p>(
        &'p self,
        literal: &'p Literal,
        rows: &BTreeSet<Row>,
        binding: &Binding<'p>,
        world: &World<'_>,
        moment: Moment,
        out: &mut Vec<Binding<'p>>,
    ) {
        match literal {
            Literal::Atom(atom) => {
                for row in rows {
                    if let Some(mut found) = self.match_atom(atom, row, binding) {
                        let event =
                            atom.version == Version::New || self.protocol.relation(atom.rel).is_event();
                        if event && !found.driven {
                            found.driven = true;
                            found.key = routing_value(atom, row);
                        }
                        if let Some(derivations) = world.derivations.get(&atom.rel) {
                            let given = derivations.get(row).copied().unwrap_or(0);
                            found.derivations = found.derivations.saturating_mul(given).min(MAX_DERIVATIONS);
                        }
                        out.push(found);
                    }
                }
            }
            Literal::NewJoin(body, _) => {
                let names = names_of(body);
                for row in rows {
                    let mut found = binding.clone();
                    if names.iter().zip(row).all(|(name, value)| found.unify(name, value)) {
                        if !found.driven {
                            found.driven = true;
                            found.key = row.first().cloned();
                        }
                        out.push(found);
                    }
                }
            }
            // An expression with an arithmetic error matches nothing.
            Literal::If(e) => match self.eval(e, binding, &[], world, moment) {
                Some(Value::Bool(true)) => out.push(binding.clone()),
                Some(Value::Bool(false)) | None => {}
                Some(other) => panic!("`if` on {other:?}"),
            },
            Literal::Let(pattern, e) => {
                let value = self.eval(e, binding, &[], world, moment);
                out.extend(value.and_then(|value| self.match_pattern(pattern, &value, binding)));
            }
            Literal::For(pattern, e) => match self.eval(e, binding, &[], world, moment) {
                Some(Value::List(items)) => {
                    out.extend(items.iter().filter_map(|item| self.match_pattern(pattern, item, binding)));
                }
                None => {}
                Some(other) => panic!("`for` on {other:?}"),
            },
        }
    }

    /// The rows that an atom may match, in its version. For `new`, columns matched by `_` are projected out
    /// first: `new r(x, _)` is `new` of a view of all x. In the rows, such columns then hold `()`.
    fn version_rows<'w>(&self, atom: &Atom, world: &World<'w>) -> Cow<'w, BTreeSet<Row>> {
        match atom.version {
            Version::Now => Cow::Borrowed(rows_of(world.now, atom.rel)),
            Version::Old => Cow::Borrowed(rows_of(world.before, atom.rel)),
            Version::New => {
                let [now, last, kept] = [world.now, world.last, world.kept].map(|f| rows_of(f, atom.rel));
                // A row that is carried over is also carried over in every projection.
                let rows = now.iter().filter(|row| !(last.contains(*row) && kept.contains(*row)));
                if !atom.args.iter().any(|p| matches!(p, Pattern::Wild(_))) {
                    return Cow::Owned(rows.cloned().collect());
                }
                let project = |row: &Row| -> Row {
                    let column = |(p, v): (&Pattern, &Value)| {
                        if matches!(p, Pattern::Wild(_)) { Value::Unit } else { v.clone() }
                    };
                    atom.args.iter().zip(row).map(column).collect()
                };
                let mut rows: BTreeSet<Row> = rows.map(project).collect();
                if !rows.is_empty() {
                    let [last, kept] =
                        [last, kept].map(|rows| rows.iter().map(project).collect::<BTreeSet<Row>>());
                    rows.retain(|row| !(last.contains(row) && kept.contains(row)));
                }
                Cow::Owned(rows)
            }
        }
    }

    fn match_atom<'p>(&'p self, atom: &'p Atom, row: &Row, binding: &Binding<'p>) -> Option<Binding<'p>> {
        // Most rows conflict with the bound variables. Reject those before cloning the binding.
        let differs = |(pattern, value): (&Pattern, &Value)| match pattern {
            Pattern::Var(var) => binding.get(&var.name).is_some_and(|bound| bound != value),
            _ => false,
        };
        if atom.args.iter().zip(row).any(differs) {
            return None;
        }
        let mut found = binding.clone();
        let mut columns = atom.args.iter().zip(row);
        columns.all(|(p, v)| self.unify(p, v, &mut found)).then_some(found)
    }

    fn match_pattern<'p>(
        &'p self,
        pattern: &'p Pattern,
        value: &Value,
        binding: &Binding<'p>,
    ) -> Option<Binding<'p>> {
        let mut found = binding.clone();
        self.unify(pattern, value, &mut found).then_some(found)
    }

    fn unify<'p>(&'p self, pattern: &'p Pattern, value: &Value, binding: &mut Binding<'p>) -> bool {
        match pattern {
            Pattern::Wild(_) => true,
            Pattern::Var(var) => binding.unify(&var.name, value),
            Pattern::Value(e) => {
                let constant = self.leaves.eval(e.leaf.0, &[], &self.env).ok();
                constant.unwrap_or_else(|| panic!("{:?}: no constant", e.place)) == *value
            }
            Pattern::Nested(nested) => {
                let matched = self.leaves.matches(nested.leaf.0, value, &self.env);
                match matched
                    .unwrap_or_else(|| panic!("{:?}: the pattern does not fit {value:?}", nested.place))
                {
                    None => false,
                    Some(values) => {
                        nested.vars.iter().zip(&values).all(|(var, value)| binding.unify(&var.name, value))
                    }
                }
            }
        }
    }

    /// Evaluates an expression, or returns `None` on an arithmetic error. `results` holds the values of a head's
    /// aggregates: see [`super::head`].
    pub fn eval(
        &self,
        e: &Expr,
        binding: &Binding<'_>,
        results: &[(LeafId, usize, Value)],
        world: &World<'_>,
        moment: Moment,
    ) -> Option<Value> {
        let var = |v: &String| {
            binding.get(v).cloned().unwrap_or_else(|| panic!("{:?}: `{v}` is not bound", e.place))
        };
        let mut values: Vec<Value> = e.vars.iter().map(var).collect();
        for (i, hole) in e.holes.iter().enumerate() {
            values.push(match hole {
                Hole::Lookup { rel, args, .. } => {
                    let key: Option<Vec<Value>> =
                        args.iter().map(|e| self.eval(e, binding, results, world, moment)).collect();
                    self.look_up(*rel, &key?, world.now)
                }
                Hole::Aggregate(_) => {
                    let own = results.iter().find(|(leaf, hole, _)| (*leaf, *hole) == (e.leaf, i));
                    own.expect("aggregates occur only in heads").2.clone()
                }
                // One value for each binding of the variables that precede the expression.
                Hole::Unique => {
                    let minter =
                        Minter::new(self.ids, self.node, moment.incarnation, moment.tick, moment.args.seed);
                    Value::Id(tick_values::unique(
                        minter,
                        self.generating_leaf(e.leaf),
                        i,
                        &self.identity(binding),
                        binding.key.as_ref(),
                    ))
                }
                Hole::Random => Value::Int(i128::from(tick_values::random(
                    moment.args.seed,
                    self.generating_leaf(e.leaf),
                    i,
                    &self.identity(binding),
                ))),
                Hole::NowMs => Value::Int(i128::from(moment.args.now_ms)),
            });
        }
        let value = self.leaves.eval(e.leaf.0, &values, &self.env);
        value.inspect_err(|error| _ = world.errors.borrow_mut().insert((e.leaf, *error))).ok()
    }

    /// The leaf id from which an expression's generated values are derived.
    fn generating_leaf(&self, leaf: LeafId) -> LeafId {
        if self.generating.is_some() {
            LeafId(0)
        } else {
            self.same_generator.get(&leaf).copied().unwrap_or(leaf)
        }
    }

    /// The values of a binding on which generated values depend.
    pub fn identity(&self, binding: &Binding<'_>) -> Vec<Value> {
        match &self.generating {
            Some(names) => names.iter().filter_map(|name| binding.get(name).cloned()).collect(),
            None => binding.tuple(),
        }
    }

    /// Evaluates `r[key]`, which always reads *now*.
    fn look_up(&self, rel: RelId, key: &[Value], now: &Facts) -> Value {
        let row = rows_of(now, rel).iter().find(|row| row.starts_with(key));
        Value::Option(row.map(|row| {
            Box::new(match &row[key.len()..] {
                [value] => value.clone(),
                values => Value::tuple(values.iter().cloned()),
            })
        }))
    }
}

/// The value from which generated ids take their route: the first column of the driving event. If `new` projects
/// columns out, the first column counts only if a variable matches it.
fn routing_value(atom: &Atom, row: &Row) -> Option<Value> {
    let projects = atom.version == Version::New && atom.args.iter().any(|p| matches!(p, Pattern::Wild(_)));
    match atom.args.first() {
        Some(Pattern::Var(_)) => row.first().cloned(),
        _ if projects => None,
        _ => row.first().cloned(),
    }
}

/// Whether a body calls `unique()` or `random()`.
fn generates_values(body: &[Literal]) -> bool {
    let mut all = Vec::new();
    exprs_of(body, &mut all);
    all.iter().any(|e| e.holes.iter().any(|h| matches!(h, Hole::Unique | Hole::Random)))
}

/// Maps each expression in an `on` block's prefix to the same expression in the block's first rule. Every rule has its
/// own copy of the prefix, with its own leaf ids.
pub(crate) fn same_generators(protocol: &Protocol) -> BTreeMap<LeafId, LeafId> {
    let mut first: BTreeMap<GroupId, Vec<&Expr>> = BTreeMap::new();
    let mut same = BTreeMap::new();
    for rule in &protocol.rules {
        if let Some((group, n)) = rule.on {
            let mut own = Vec::new();
            exprs_of(&rule.body[..n], &mut own);
            let first = first.entry(group).or_insert_with(|| own.clone());
            same.extend(own.iter().zip(first.iter()).map(|(own, first)| (own.leaf, first.leaf)));
        }
    }
    same
}

/// The named variables of a body, in order of first appearance.
fn names_of(body: &[Literal]) -> Vec<&str> {
    let mut patterns: Vec<&Pattern> = Vec::new();
    for literal in body {
        match literal {
            Literal::Atom(atom) => patterns.extend(&atom.args),
            Literal::Let(pattern, _) | Literal::For(pattern, _) => patterns.push(pattern),
            Literal::If(_) | Literal::NewJoin(..) => {}
        }
    }
    let mut names: Vec<&str> = Vec::new();
    for pattern in patterns {
        match pattern {
            Pattern::Var(var) => names.push(&var.name),
            Pattern::Nested(nested) => names.extend(nested.vars.iter().map(|v| v.name.as_str())),
            Pattern::Wild(_) | Pattern::Value(_) => {}
        }
    }
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(*name));
    names
}
