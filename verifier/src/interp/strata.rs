//! Stratification: orders relations so that a relation is final before any rule reads it strictly.
//!
//! Strict reads are negation, aggregates, lookups, the exact value of a lattice column, and the outputs of a state
//! machine. These reads are not strict:
//! - plain atoms;
//! - `new`, which is *now* minus a constant set;
//! - `old`, which is constant and adds no edge;
//! - a lattice column that is only compared monotonically, since such a condition stays true for the rest of the tick.
//!
//! Each relation gets the least stratum number that satisfies all edges. The numbers are raised until they do.

use anabranch_lang::ir::*;
use std::collections::BTreeMap;

/// The rules and state machine outputs that are evaluated together.
#[derive(Clone, Default, Debug)]
pub(crate) struct Stratum {
    /// `<=` rules.
    pub rules: Vec<RuleId>,
    /// The output relations of state machines.
    pub outputs: Vec<RelId>,
}

/// The relation of this name depends on itself through a strict read.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` reads itself strictly")]
pub(crate) struct NotStratified(String);

/// Groups the `<=` rules of a role by the stratum of their heads. An error names a relation that reads itself strictly.
pub fn strata(protocol: &Protocol, role: RoleId) -> Result<Vec<Stratum>, NotStratified> {
    let mut edges = Vec::new();
    for (_, rule) in protocol.rules_of(role) {
        if let Head::Now { rel, args } = &rule.head {
            let mut reads =
                Reads { protocol, rule, strict: args.iter().any(has_aggregate), edges: Vec::new() };
            reads.body(&rule.body);
            reads.exprs(args);
            edges.extend(reads.edges.into_iter().map(|(read, strict)| (read, *rel, strict)));
        }
    }
    for machine in &protocol.machines {
        for input in machine.writes() {
            edges.extend(machine.outputs().map(|output| (input, output, true)));
        }
        for question in [machine.save, machine.ask] {
            edges.extend([machine.saved, machine.answer].map(|output| (question, output, true)));
        }
    }
    let mut number: BTreeMap<RelId, usize> = BTreeMap::new();
    loop {
        let mut changed = false;
        for (read, head, strict) in &edges {
            let least = number.get(read).copied().unwrap_or(0) + usize::from(*strict);
            let own = number.entry(*head).or_default();
            if *own < least {
                *own = least;
                changed = true;
            }
            if least > protocol.relations.len() {
                return Err(NotStratified(protocol.relation(*head).name.clone()));
            }
        }
        if !changed {
            break;
        }
    }
    let count = number.values().max().map_or(1, |n| n + 1);
    let mut strata = vec![Stratum::default(); count];
    for (id, rule) in protocol.rules_of(role) {
        if let Head::Now { rel, .. } = &rule.head {
            strata[number.get(rel).copied().unwrap_or(0)].rules.push(id);
        }
    }
    for machine in protocol.machines.iter().filter(|m| m.role == role) {
        for output in machine.outputs() {
            strata[number[&output]].outputs.push(output);
        }
    }
    Ok(strata)
}

/// Whether a rule calls `unique()` or `random()`.
fn generates_values(rule: &Rule) -> bool {
    fn in_expr(e: &Expr) -> bool {
        e.holes.iter().any(|hole| match hole {
            Hole::Unique | Hole::Random => true,
            Hole::Lookup { args, .. } => args.iter().any(in_expr),
            Hole::Aggregate(a) => a.args.iter().any(in_expr),
            Hole::NowMs => false,
        })
    }
    fn in_body(body: &[Literal]) -> bool {
        body.iter().any(|literal| match literal {
            Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) => in_expr(e),
            Literal::NewJoin(body, _) => in_body(body),
            Literal::Atom(_) => false,
        })
    }
    let in_head = match &rule.head {
        Head::Now { args, .. } => args.iter().any(in_expr),
        _ => false,
    };
    in_head || in_body(&rule.body)
}

fn has_aggregate(e: &Expr) -> bool {
    e.holes.iter().any(|hole| match hole {
        Hole::Aggregate(_) => true,
        Hole::Lookup { args, .. } => args.iter().any(has_aggregate),
        Hole::Unique | Hole::NowMs | Hole::Random => false,
    })
}

/// Collects the relations that a rule reads, each with whether the read is strict.
struct Reads<'a> {
    protocol: &'a Protocol,
    rule: &'a Rule,
    /// Whether the head is aggregated, which makes all reads strict.
    strict: bool,
    edges: Vec<(RelId, bool)>,
}

impl Reads<'_> {
    fn body(&mut self, body: &[Literal]) {
        for literal in body {
            match literal {
                Literal::Atom(atom) if atom.version == Version::Old => {}
                Literal::Atom(atom) => {
                    let strict = self.strict || atom.negated || self.reads_exactly(atom);
                    self.edges.push((atom.rel, strict));
                }
                Literal::NewJoin(body, _) => self.body(body),
                Literal::If(e) | Literal::Let(_, e) | Literal::For(_, e) => {
                    self.exprs(std::slice::from_ref(e))
                }
            }
        }
    }

    fn exprs(&mut self, exprs: &[Expr]) {
        for hole in exprs.iter().flat_map(|e| &e.holes) {
            match hole {
                Hole::Lookup { rel, args, .. } => {
                    self.edges.push((*rel, true));
                    self.exprs(args);
                }
                Hole::Aggregate(aggregate) => self.exprs(&aggregate.args),
                Hole::Unique | Hole::NowMs | Hole::Random => {}
            }
        }
    }

    /// Whether an atom uses a lattice column other than by ignoring it or comparing it monotonically.
    fn reads_exactly(&self, atom: &Atom) -> bool {
        let columns = &self.protocol.relation(atom.rel).columns;
        atom.args.iter().zip(columns).any(|(pattern, column)| match (column.lattice, pattern) {
            (None, _) | (_, Pattern::Wild(_)) => false,
            // A generated value depends on all variables, including this one.
            (Some(_), Pattern::Var(_)) if generates_values(self.rule) => true,
            (Some(lattice), Pattern::Var(var)) => !only_upwards(self.rule, &var.name, lattice),
            (Some(_), Pattern::Value(_) | Pattern::Nested(_)) => true,
        })
    }
}

/// Whether a variable occurs once as a pattern, and elsewhere only in `if v >= e` and the like.
fn only_upwards(rule: &Rule, var: &str, lattice: Lattice) -> bool {
    let mut bound = 0;
    let mut exact = false;
    fn patterns<'a>(body: &'a [Literal], var: &str, lattice: Lattice, bound: &mut usize, exact: &mut bool) {
        let mut pattern = |p: &'a Pattern| match p {
            Pattern::Var(v) => *bound += usize::from(v.name == var),
            Pattern::Nested(n) => *bound += n.vars.iter().filter(|v| v.name == var).count(),
            Pattern::Wild(_) | Pattern::Value(_) => {}
        };
        for literal in body {
            match literal {
                Literal::Atom(atom) => atom.args.iter().for_each(&mut pattern),
                Literal::Let(p, e) | Literal::For(p, e) => {
                    pattern(p);
                    *exact |= mentions(e, var);
                }
                Literal::If(e) => {
                    // A variable inside a lookup's key is read exactly. The lookup's result is final.
                    let inside = in_holes(e, var);
                    let upward = || e.tokens.expr().is_some_and(|e| upward(e, var, lattice));
                    *exact |= inside || mentions(e, var) && !upward();
                }
                Literal::NewJoin(_, _) => {}
            }
        }
        for literal in body {
            if let Literal::NewJoin(body, _) = literal {
                patterns(body, var, lattice, bound, exact);
            }
        }
    }
    patterns(&rule.body, var, lattice, &mut bound, &mut exact);
    let head: Vec<&Expr> = match &rule.head {
        Head::Now { args, .. } => args.iter().collect(),
        _ => unreachable!("only `<=` rules have edges"),
    };
    bound == 1 && !exact && !head.iter().any(|e| mentions(e, var))
}

fn mentions(e: &Expr, var: &str) -> bool {
    e.vars.iter().any(|v| v == var) || in_holes(e, var)
}

fn in_holes(e: &Expr, var: &str) -> bool {
    e.holes.iter().any(|hole| match hole {
        Hole::Lookup { args, .. } => args.iter().any(|e| mentions(e, var)),
        Hole::Aggregate(a) => a.args.iter().any(|e| mentions(e, var)),
        Hole::Unique | Hole::NowMs | Hole::Random => false,
    })
}

/// Whether a condition, once true, stays true while the variable rises (`Max`) or falls (`Min`).
fn upward(e: &syn::Expr, var: &str, lattice: Lattice) -> bool {
    use syn::BinOp::*;
    let free = |e: &syn::Expr| {
        let tokens = quote::quote!(#e).into_iter();
        fn has(tokens: impl Iterator<Item = proc_macro2::TokenTree>, var: &str) -> bool {
            tokens.into_iter().any(|t| match t {
                proc_macro2::TokenTree::Ident(i) => i == var,
                proc_macro2::TokenTree::Group(g) => has(g.stream().into_iter(), var),
                _ => false,
            })
        }
        !has(tokens, var)
    };
    let is = |e: &syn::Expr| matches!(e, syn::Expr::Path(p) if p.path.is_ident(var));
    match e {
        syn::Expr::Paren(e) => upward(&e.expr, var, lattice),
        syn::Expr::Binary(b) => match b.op {
            And(_) => upward(&b.left, var, lattice) && upward(&b.right, var, lattice),
            Ge(_) | Gt(_) if lattice == Lattice::Max => free(e) || is(&b.left) && free(&b.right),
            Le(_) | Lt(_) if lattice == Lattice::Max => free(e) || is(&b.right) && free(&b.left),
            Le(_) | Lt(_) => free(e) || is(&b.left) && free(&b.right),
            Ge(_) | Gt(_) => free(e) || is(&b.right) && free(&b.left),
            _ => free(e),
        },
        _ => free(e),
    }
}
