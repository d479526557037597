//! Finds the parts of rules: atoms, expressions, holes and variables.

use super::summary::body_mentions;
use super::visit::Visit;
use super::{
    Aggregate, Atom, Expr, Head, Hole, Invariant, Literal, Pattern, Place, Protocol, RelId, RelationKind,
    Rule, Var,
};

/// All atoms of a body, each with whether it is inside `new (..)`. In properties, those of aggregates are included.
pub fn atoms(body: &[Literal]) -> Vec<(&Atom, bool)> {
    body_mentions(body).into_iter().filter_map(|mention| Some((mention.atom?, mention.joined))).collect()
}

/// All literals of a body at any depth; a literal comes after those inside it.
pub fn nested_literals(body: &[Literal]) -> Vec<&Literal> {
    struct Literals<'ir>(Vec<&'ir Literal>);
    impl<'ir> Visit<'ir> for Literals<'ir> {
        fn literal(&mut self, literal: &'ir Literal) {
            self.walk_literal(literal);
            self.0.push(literal);
        }
    }
    let mut found = Literals(Vec::new());
    found.body(body);
    found.0
}

/// Collects expressions, outer before inner.
struct Exprs<'ir> {
    all: Vec<&'ir Expr>,
    into_holes: bool,
}

impl<'ir> Exprs<'ir> {
    fn collect(into_holes: bool, visit: impl FnOnce(&mut Exprs<'ir>)) -> Vec<&'ir Expr> {
        let mut found = Exprs { all: Vec::new(), into_holes };
        visit(&mut found);
        found.all
    }
}

impl<'ir> Visit<'ir> for Exprs<'ir> {
    fn expr(&mut self, expr: &'ir Expr) {
        self.all.push(expr);
        if self.into_holes {
            self.walk_expr(expr);
        }
    }
    // `at p` names a node, not a value of the row.
    fn atom(&mut self, atom: &'ir Atom) {
        match self.into_holes {
            true => self.walk_atom(atom),
            false => atom.args.iter().for_each(|pattern| self.pattern(pattern)),
        }
    }
}

/// The outermost expressions of a body.
pub fn body_exprs(body: &[Literal]) -> Vec<&Expr> {
    Exprs::collect(false, |found| found.body(body))
}

/// The outermost expressions of a head.
pub fn head_exprs(head: &Head) -> Vec<&Expr> {
    Exprs::collect(false, |found| found.head(head))
}

/// [`head_exprs`], mutable.
pub fn head_exprs_mut(head: &mut Head) -> Vec<&mut Expr> {
    match head {
        Head::Now { args, .. } | Head::Next { args, .. } => args.iter_mut().collect(),
        Head::Delete { args, .. } => args.iter_mut().flatten().collect(),
        Head::Send { args, to, .. } => args.iter_mut().chain([to]).collect(),
        Head::Reply { req, args, .. } => [req].into_iter().chain(args).collect(),
        Head::Refuse { req, error, .. } => vec![req, error],
        Head::Redirect { req, to, .. } => vec![req, to],
        Head::Nothing => Vec::new(),
    }
}

/// The outermost expressions of a rule: body, then head.
pub fn exprs(rule: &Rule) -> Vec<&Expr> {
    Exprs::collect(false, |found| found.rule(rule))
}

/// All expressions of a body, with those inside holes.
pub fn nested_body_exprs(body: &[Literal]) -> Vec<&Expr> {
    Exprs::collect(true, |found| found.body(body))
}

/// All expressions of a rule, with those inside holes.
pub fn nested_exprs(rule: &Rule) -> Vec<&Expr> {
    Exprs::collect(true, |found| found.rule(rule))
}

/// The outermost expressions outside of rules: `require`, initial values, the rows of timers, and properties.
pub fn other_exprs(p: &Protocol) -> Vec<&Expr> {
    Exprs::collect(false, |found| {
        found.exprs(&p.requires);
        for relation in &p.relations {
            match &relation.kind {
                RelationKind::Var(Some(first)) => found.expr(first),
                RelationKind::Timer(timer) => found.body(&timer.rows),
                _ => {}
            }
        }
        for Invariant { body, args, .. } in &p.invariants {
            found.body(body);
            found.exprs(args);
        }
    })
}

/// All holes of an expression, outer before inner.
pub fn holes(expr: &Expr) -> Vec<&Hole> {
    struct Holes<'ir>(Vec<&'ir Hole>);
    impl<'ir> Visit<'ir> for Holes<'ir> {
        fn hole(&mut self, hole: &'ir Hole) {
            self.0.push(hole);
            self.walk_hole(hole);
        }
    }
    let mut found = Holes(Vec::new());
    found.expr(expr);
    found.0
}

/// The lookups of an expression, outer before inner.
pub fn lookups(expr: &Expr) -> Vec<(RelId, &[Expr], Place)> {
    let all = holes(expr).into_iter();
    all.filter_map(|h| {
        if let Hole::Lookup { rel, args, place } = h { Some((*rel, &args[..], *place)) } else { None }
    })
    .collect()
}

/// The aggregates of a rule's head.
pub fn aggregates(rule: &Rule) -> Vec<&Aggregate> {
    let all = head_exprs(&rule.head).into_iter().flat_map(holes);
    all.filter_map(|h| if let Hole::Aggregate(a) = h { Some(a) } else { None }).collect()
}

/// Whether one of an expression's own holes is an aggregate.
pub fn has_aggregate(expr: &Expr) -> bool {
    expr.holes.iter().any(|h| matches!(h, Hole::Aggregate(_)))
}

/// The variables that an expression uses, with those in the arguments of its lookups and aggregates.
pub fn expr_vars(expr: &Expr) -> Vec<String> {
    struct Vars(Vec<String>);
    impl Visit<'_> for Vars {
        fn expr(&mut self, expr: &Expr) {
            self.0.extend_from_slice(&expr.vars);
            self.walk_expr(expr);
        }
        // The body of a property's aggregate is a scope of its own.
        fn body(&mut self, _: &[Literal]) {}
    }
    let mut found = Vars(Vec::new());
    found.expr(expr);
    found.0
}

/// Whether a pattern matches every value: `_`, or a variable that is not in `seen`.
pub fn is_fresh(pattern: &Pattern, seen: &[String]) -> bool {
    match pattern {
        Pattern::Wild(_) => true,
        Pattern::Var(v) => !seen.contains(&v.name),
        Pattern::Value(_) | Pattern::Nested(_) => false,
    }
}

/// The variables of a pattern.
pub fn bound(pattern: &Pattern) -> Vec<&Var> {
    match pattern {
        Pattern::Var(v) => vec![v],
        Pattern::Nested(n) => n.vars.iter().collect(),
        Pattern::Wild(_) | Pattern::Value(_) => Vec::new(),
    }
}

/// The names of a pattern's variables.
pub fn pattern_vars(pattern: &Pattern) -> Vec<&str> {
    bound(pattern).into_iter().map(|v| v.name.as_str()).collect()
}

/// [`pattern_vars`] as owned strings.
pub fn vars(pattern: &Pattern) -> Vec<String> {
    bound(pattern).into_iter().map(|v| v.name.clone()).collect()
}

/// The variables that a body binds or compares in patterns, once for each occurrence.
pub fn body_vars(body: &[Literal]) -> Vec<&Var> {
    struct Bound<'ir>(Vec<&'ir Var>);
    impl<'ir> Visit<'ir> for Bound<'ir> {
        fn atom(&mut self, atom: &'ir Atom) {
            atom.args.iter().for_each(|pattern| self.pattern(pattern));
        }
        fn pattern(&mut self, pattern: &'ir Pattern) {
            self.0.extend(bound(pattern));
        }
        fn expr(&mut self, _: &Expr) {}
    }
    let mut found = Bound(Vec::new());
    found.body(body);
    found.0
}

/// The names of the variables that a literal binds or compares in patterns.
pub fn literal_vars(literal: &Literal) -> Vec<&str> {
    body_vars(std::slice::from_ref(literal)).into_iter().map(|v| v.name.as_str()).collect()
}
