//! Dependencies between relations within a tick, and the order of evaluation (stratification).
//!
//! An edge goes from a relation that a rule reads to the relation that it derives with `<=`. The edge is *strict* if
//! the rule needs the final contents: for negation, aggregates, lookups, the exact value of a lattice column, or a
//! state machine's output. No strict edge may be on a cycle. `old`, `<+`, `<-` and `<~` create no edges, because they
//! read or write another version of the state.
//!
//! [`reads`] lists what one rule reads, [`Dependencies`] is the graph of one role, and [`Strata`] holds its strongly
//! connected components in an order of evaluation.

use crate::components::components;
use crate::expr::{branches, is_call_free, may_fail};
use crate::ir::query::{body_exprs, body_vars, expr_vars, has_aggregate, head_exprs, holes};
use crate::ir::summary::{Generated, Mention, mentions};
use crate::ir::{
    AggregateFn, Atom, Expr, Head, Hole, Indexed, Lattice, Literal, MachineId, Pattern, Place, Protocol,
    RelId, RoleId, Rule, RuleId, Version,
};
use petgraph::algo::dijkstra;
use petgraph::graph::{DiGraph, NodeIndex};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Why a read needs the final contents of a relation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Strict {
    /// `!r(..)`.
    Negation,
    /// The rule's head aggregates over its body.
    Aggregate,
    /// `r[k]`.
    Lookup,
    /// The exact value of a lattice column.
    Lattice,
    /// The output of a state machine.
    Machine,
}

impl Strict {
    /// A verb phrase for diagnostics.
    pub fn describe(self) -> &'static str {
        match self {
            Strict::Negation => "negates",
            Strict::Aggregate => "aggregates over",
            Strict::Lookup => "looks up",
            Strict::Lattice => "reads the exact value of",
            Strict::Machine => "is a result of",
        }
    }
}

/// One read of a relation by a rule.
#[derive(Clone, Debug)]
pub struct Read {
    /// The relation.
    pub rel: RelId,
    /// The version that is read. `Old` creates no edge.
    pub version: Version,
    /// Whether and why it must be final.
    pub strict: Option<Strict>,
    /// The span of the atom or lookup.
    pub place: Place,
}

/// Where an edge comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// A rule with `<=`.
    Rule(RuleId),
    /// A state machine, whose outputs depend on its inputs.
    Machine(MachineId),
}

/// A dependency within a tick.
#[derive(Clone, Debug)]
pub struct Edge {
    /// The relation that is read.
    pub from: RelId,
    /// The relation that is derived.
    pub to: RelId,
    /// Whether and why `from` must be final.
    pub strict: Option<Strict>,
    /// The rule or state machine that creates the edge.
    pub cause: Cause,
    /// The span of the read.
    pub place: Place,
}

/// The dependencies of one role.
#[derive(Clone, Debug)]
pub struct Dependencies {
    /// All relations of the role and all that its rules read or derive.
    pub relations: BTreeSet<RelId>,
    /// All edges, in the order of rules and bodies.
    pub edges: Vec<Edge>,
}

/// Relations that depend on each other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Component {
    /// Its relations, ascending.
    pub relations: Vec<RelId>,
    /// Whether a relation depends on itself, directly or not.
    pub recursive: bool,
}

/// Components in an order of evaluation: each comes after the components that it reads. Ties go to the component with
/// the smallest relation id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Strata {
    /// The components.
    pub components: Vec<Component>,
    /// The component of each relation.
    pub of: BTreeMap<RelId, usize>,
}

/// Everything that a rule reads, in order: body, then look-ups in the head.
pub fn reads(p: &Protocol, rule: &Rule) -> Vec<Read> {
    reads_with(p, rule, &with_block(p, rule, &rule.body))
}

/// [`reads`], given the result of [`with_block`].
fn reads_with(p: &Protocol, rule: &Rule, whole: &[Literal]) -> Vec<Read> {
    let aggregated = head_exprs(&rule.head).iter().any(|e| has_aggregate(e));
    let read = |mention: Mention<'_>| {
        let strict = match mention.atom {
            None => Some(Strict::Lookup),
            Some(atom) if atom.negated => Some(Strict::Negation),
            Some(atom) if reads_exactly(p, atom, &rule.head, whole) => Some(Strict::Lattice),
            Some(_) => aggregated.then_some(Strict::Aggregate),
        };
        let version = mention.atom.map_or(Version::Now, |atom| atom.version);
        Read { rel: mention.rel, version, strict, place: mention.place }
    };
    mentions(rule).into_iter().map(read).collect()
}

/// A rule's body, extended with the fallible expressions that other rules of its `on` block compute from the prefix. An
/// arithmetic error in one of those cancels this rule too. Conditions that decide whether such an expression is
/// evaluated are added as `let`: they are not monotone thresholds, since passing one may cancel the block.
pub fn with_block<'r>(p: &Protocol, rule: &Rule, body: &'r [Literal]) -> Cow<'r, [Literal]> {
    let Some((block, _)) = rule.on else { return Cow::Borrowed(body) };
    with_rules(p.rules.iter().filter(|r| r.on.is_some_and(|(b, _)| b == block)), rule, body)
}

/// [`with_block`], given the rules of the block.
fn with_rules<'p, 'r>(
    block: impl Iterator<Item = &'p Rule>,
    rule: &Rule,
    body: &'r [Literal],
) -> Cow<'r, [Literal]> {
    let mut body = Cow::Borrowed(body);
    for other in block.filter(|r| !std::ptr::eq(*r, rule)) {
        let guards = fallible_prefix_exprs(other);
        let (Some(last), Some((_, prefix))) = (guards.last(), other.on) else { continue };
        let conditions =
            other.body[prefix..].iter().filter_map(|l| if let Literal::If(e) = l { Some(e) } else { None });
        let before = conditions.take_while(|e| !std::ptr::eq(*e, *last) && e.holes.is_empty());
        let deciding = before.chain(guards.iter().copied().filter(|e| branches(e.tokens.stream())));
        body.to_mut().extend(deciding.map(|e| Literal::Let(Pattern::Wild(e.place), e.clone())));
        body.to_mut().extend(guards.into_iter().map(|e| Literal::If(e.clone())));
    }
    body
}

/// The expressions that a rule of an `on` block computes from the prefix alone, and that may cause an arithmetic error.
pub fn fallible_prefix_exprs(rule: &Rule) -> Vec<&Expr> {
    let Some((_, n)) = rule.on else { return Vec::new() };
    let (bound, own) = (body_vars(&rule.body[..n]), &rule.body[n..]);
    let is_bound = |name: &String| bound.iter().any(|b| b.name == *name);
    let is_of_prefix =
        |e: &Expr| e.holes.is_empty() && e.vars.iter().all(is_bound) && is_call_free(e.tokens.stream());
    // After any other literal, an error cancels only this rule.
    let first = own.iter().take_while(|literal| match literal {
        Literal::If(e) => is_of_prefix(e),
        Literal::Let(Pattern::Var(variable), _) => !is_bound(&variable.name),
        _ => false,
    });
    let mut all =
        Vec::from_iter(first.clone().filter_map(|l| if let Literal::If(e) = l { Some(e) } else { None }));
    if first.count() == own.len() {
        all.extend(head_exprs(&rule.head));
    }
    all.retain(|e| may_fail(e.tokens.stream()) && is_of_prefix(e));
    all
}

/// Whether a rule uses a lattice column other than in a monotone comparison.
fn reads_exactly(p: &Protocol, atom: &Atom, head: &Head, body: &[Literal]) -> bool {
    let columns = &p.relation(atom.rel).columns;
    atom.args.iter().zip(columns).any(|(pattern, column)| match (column.lattice, pattern) {
        (None, _) | (Some(_), Pattern::Wild(_)) => false,
        (Some(lattice), Pattern::Var(v)) => !only_upwards(&v.name, lattice, head, body),
        (Some(_), _) => true,
    })
}

/// Whether a variable occurs once in an atom and otherwise only in comparisons that, once true, stay true
/// while its column grows.
///
/// `unique()`, `random()` and `index()` generate a value for each binding, so with them every variable counts.
fn only_upwards(name: &str, lattice: Lattice, head: &Head, body: &[Literal]) -> bool {
    let in_head = head_exprs(head);
    let numbers = |hole: &Hole| matches!(hole, Hole::Aggregate(a) if a.function == AggregateFn::Index);
    if Generated::by(body_exprs(body).into_iter().chain(in_head.iter().copied())).per_binding.is_some()
        || in_head.iter().any(|e| uses(e, name) || holes(e).into_iter().any(numbers))
    {
        return false;
    }
    let mut bound = 0;
    only_upwards_in(name, lattice, body, &mut bound) && bound == 1
}

fn only_upwards_in(name: &str, lattice: Lattice, body: &[Literal], bound: &mut usize) -> bool {
    body.iter().all(|literal| match literal {
        Literal::Atom(atom) => {
            for pattern in &atom.args {
                match pattern {
                    Pattern::Var(v) => *bound += (v.name == name) as usize,
                    Pattern::Nested(n) => *bound += 2 * n.vars.iter().any(|v| v.name == name) as usize,
                    Pattern::Wild(_) | Pattern::Value(_) => {}
                }
            }
            true
        }
        Literal::NewJoin(inner, _) => only_upwards_in(name, lattice, inner, bound),
        Literal::If(e) if !uses(e, name) => true,
        Literal::If(e) => is_upward(e, name, lattice),
        Literal::Let(p, e) | Literal::For(p, e) => {
            !uses(e, name) && !crate::ir::query::vars(p).iter().any(|v| v == name)
        }
    })
}

fn uses(expr: &Expr, name: &str) -> bool {
    expr_vars(expr).iter().any(|v| v == name)
}

/// Whether a condition stays true while the variable `name` grows. It must be a conjunction that uses the variable only
/// in monotone comparisons, and not as a lookup key.
pub fn is_upward(condition: &Expr, name: &str, lattice: Lattice) -> bool {
    !uses(&Expr { vars: Vec::new(), ..condition.clone() }, name)
        && condition.tokens.expr().is_some_and(|e| upward(e, name, lattice))
}

fn upward(expr: &syn::Expr, name: &str, lattice: Lattice) -> bool {
    let is_var = |e: &syn::Expr| matches!(e, syn::Expr::Path(p) if p.path.is_ident(name));
    let free = |e: &syn::Expr| !crate::expr::free(e).iter().any(|f| f.ident == name);
    match expr {
        syn::Expr::Paren(p) => upward(&p.expr, name, lattice),
        syn::Expr::Binary(b) => match b.op {
            syn::BinOp::And(_) => upward(&b.left, name, lattice) && upward(&b.right, name, lattice),
            syn::BinOp::Ge(_) | syn::BinOp::Gt(_) | syn::BinOp::Le(_) | syn::BinOp::Lt(_) => {
                let greater = matches!(b.op, syn::BinOp::Ge(_) | syn::BinOp::Gt(_));
                let on_left = greater == (lattice == Lattice::Max);
                let (var, other) = if on_left { (&b.left, &b.right) } else { (&b.right, &b.left) };
                is_var(var) && free(other) || (free(&b.left) && free(&b.right))
            }
            _ => free(expr),
        },
        _ => free(expr),
    }
}

impl Dependencies {
    /// The graph of a role.
    pub fn of(p: &Protocol, role: RoleId) -> Dependencies {
        let owned = p.relations.iter().enumerate().filter(|(_, r)| r.role == Some(role));
        let mut relations: BTreeSet<RelId> = owned.map(|(i, _)| RelId(i as u32)).collect();
        let mut edges = Vec::new();
        let indexed = Indexed::new(p);
        for (id, rule) in p.rules_of(role) {
            let block = indexed.in_block(rule.on.map(|(block, _)| block));
            let reads = reads_with(p, rule, &with_rules(block, rule, &rule.body));
            relations.extend(reads.iter().map(|r| r.rel));
            let Head::Now { rel, .. } = &rule.head else { continue };
            relations.insert(*rel);
            for read in reads.into_iter().filter(|r| r.version != Version::Old) {
                edges.push(Edge {
                    from: read.rel,
                    to: *rel,
                    strict: read.strict,
                    cause: Cause::Rule(id),
                    place: read.place,
                });
            }
        }
        for (i, machine) in p.machines.iter().enumerate().filter(|(_, m)| m.role == role) {
            let pairs = machine.inputs().into_iter().flat_map(|from| machine.outputs().map(|to| (from, to)));
            for (from, to) in pairs {
                // Queries run after the commands, so they cannot affect the commands' results.
                if [machine.save, machine.ask].contains(&from) && [machine.done, machine.next].contains(&to) {
                    continue;
                }
                let cause = Cause::Machine(MachineId(i as u32));
                edges.push(Edge { from, to, strict: Some(Strict::Machine), cause, place: machine.place });
            }
        }
        Dependencies { relations, edges }
    }

    /// The strongly connected components, each with its relations ascending.
    fn groups(&self) -> Vec<Vec<RelId>> {
        let relations: Vec<RelId> = self.relations.iter().copied().collect();
        let number = |rel: RelId| relations.binary_search(&rel).expect("edges join the graph's relations");
        let mut needs = vec![Vec::new(); relations.len()];
        self.edges.iter().for_each(|edge| needs[number(edge.to)].push(number(edge.from)));
        components(&needs)
            .into_iter()
            .map(|group| group.into_iter().map(|i| relations[i]).collect())
            .collect()
    }

    /// The components in an order of evaluation.
    pub fn strata(&self) -> Strata {
        let mut found = self.groups();
        found.sort();
        let index: BTreeMap<RelId, usize> =
            found.iter().enumerate().flat_map(|(i, c)| c.iter().map(move |r| (*r, i))).collect();
        let pairs: BTreeSet<(usize, usize)> =
            self.edges.iter().map(|e| (index[&e.from], index[&e.to])).collect();
        let mut waits = vec![0usize; found.len()];
        pairs.iter().filter(|(a, b)| a != b).for_each(|(_, b)| waits[*b] += 1);
        let mut ready: BTreeSet<usize> = (0..found.len()).filter(|i| waits[*i] == 0).collect();
        let mut strata = Strata { components: Vec::new(), of: BTreeMap::new() };
        while let Some(next) = ready.pop_first() {
            for (_, to) in pairs.range((next, 0)..(next + 1, 0)).filter(|(a, b)| a != b) {
                waits[*to] -= 1;
                if waits[*to] == 0 {
                    ready.insert(*to);
                }
            }
            let relations = std::mem::take(&mut found[next]);
            strata.of.extend(relations.iter().map(|r| (*r, strata.components.len())));
            let recursive = relations.len() > 1 || pairs.contains(&(next, next));
            strata.components.push(Component { relations, recursive });
        }
        strata
    }

    /// A cycle through a strict edge for every component that has one: the strict edge first, each edge
    /// ending where the next begins. Empty if the role is stratified.
    pub fn strict_cycles(&self) -> Vec<Vec<&Edge>> {
        let strata = self.strata();
        let mut cycles = Vec::new();
        for (i, component) in strata.components.iter().enumerate().filter(|(_, c)| c.recursive) {
            let inside = |e: &&Edge| strata.of[&e.from] == i && strata.of[&e.to] == i;
            // Prefer a rule's edge, which is more informative than a state machine's.
            let mut strict: Vec<&Edge> =
                self.edges.iter().filter(inside).filter(|e| e.strict.is_some()).collect();
            strict.sort_by_key(|e| matches!(e.cause, Cause::Machine(_)));
            if let Some(first) = strict.first() {
                let edges: Vec<&Edge> = self.edges.iter().filter(inside).collect();
                let mut cycle = vec![*first];
                cycle.extend(path(&edges, first.to, first.from));
                cycles.push(cycle);
            }
            assert!(!component.relations.is_empty(), "a component has relations");
        }
        cycles
    }
}

/// A shortest path, empty if both ends are the same. Of parallel edges it takes the first.
fn path<'a>(edges: &[&'a Edge], from: RelId, to: RelId) -> Vec<&'a Edge> {
    let mut graph = DiGraph::<(), ()>::from_edges(edges.iter().map(|edge| (edge.to.0, edge.from.0)));
    graph.extend_with_edges([(to.0, to.0)]);
    let remaining = dijkstra(&graph, to.0.into(), None, |_| 1u32);
    let distance = |rel: RelId| remaining.get(&NodeIndex::new(rel.index())).copied();
    let closer = |at: RelId| {
        let next = distance(at)?.checked_sub(1)?;
        edges.iter().copied().find(|edge| edge.from == at && distance(edge.to) == Some(next))
    };
    std::iter::successors(closer(from), |edge| closer(edge.to)).collect()
}
